//! The facts about a setting that its row in the table states beside its type and help text.

use std::fmt;

use base::limits::SizeLimits;
use notation::{Millis, Size};

#[derive(Clone, Copy, Debug)]
pub(super) struct Traits {
    /// Whether SIGHUP applies a new value.
    pub(super) reloads: bool,
    /// The value that the template shows. Only a setting without a literal default needs one.
    pub(super) example: Option<&'static str>,
    pub(super) bounds: Option<Bounds>,
}

/// A setting whose new value takes effect only at a restart. A row that names no traits has these.
pub(super) const FIXED: Traits = Traits { reloads: false, example: None, bounds: None };
pub(super) const RELOADS: Traits = Traits { reloads: true, ..FIXED };

impl Traits {
    pub(super) fn example(self, value: &'static str) -> Traits {
        Traits { example: Some(value), ..self }
    }

    pub(super) fn bytes(self, limits: SizeLimits) -> Traits {
        self.within(limits.min, limits.max, Unit::Bytes)
    }

    pub(super) fn millis(self, min: u64, max: u64) -> Traits {
        self.within(min, max, Unit::Millis)
    }

    /// Bounds a count, which messages print with `suffix`.
    pub(super) fn count<N: Into<u64>>(self, min: N, max: N, suffix: &'static str) -> Traits {
        self.within(min.into(), max.into(), Unit::Count(suffix))
    }

    fn within(self, min: u64, max: u64, unit: Unit) -> Traits {
        Traits { bounds: Some(Bounds { min, max, unit }), ..self }
    }
}

/// The minimum and maximum of a setting.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) min: u64,
    pub(super) max: u64,
    unit: Unit,
}

/// The unit of a bounded setting.
#[derive(Clone, Copy, Debug)]
enum Unit {
    Bytes,
    Millis,
    /// A count, printed with this suffix. The suffix is empty for plain numbers.
    Count(&'static str),
}

impl Bounds {
    /// Returns the bounds of the setting `key`, if it has any.
    pub(super) fn of(key: &str) -> Option<Bounds> {
        crate::Settings::traits(key).bounds
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Bounds { min, max, unit } = *self;
        match unit {
            Unit::Bytes => write!(f, "from {} to {}", Size(min), Size(max)),
            Unit::Millis => write!(f, "from {} to {}", Millis(min), Millis(max)),
            Unit::Count(name) => write!(f, "from {min} to {max}{name}"),
        }
    }
}
