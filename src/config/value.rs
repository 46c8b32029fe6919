//! Values of settings: their bounds, and how an error names them. How values are written is `notation`'s.

use std::fmt;

use clap::builder::TypedValueParser;
use engine::limits::{self, SizeLimits};
use notation::{items, plain, truth, variable_or_flag, Millis, Misread, Notation, Size};

use crate::server::ReadsBy;

/// `HOST:PORT`, or `off`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listen {
    /// Do not listen.
    Off,
    /// Listen here.
    At(String),
}

/// The least and the most that a setting may be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) min: u64,
    pub(super) max: u64,
    unit: Unit,
}

/// What a bounded setting counts.
#[derive(Clone, Copy, Debug)]
enum Unit {
    Bytes,
    Millis,
    /// Things of this name; nothing for mere numbers.
    Things(&'static str),
}

impl Bounds {
    /// Those of the setting with this key.
    pub(super) fn of(key: &str) -> Option<Bounds> {
        let things = |min: u64, max: u64, name| Some(Bounds { min, max, unit: Unit::Things(name) });
        let bytes = |limits: SizeLimits| Some(Bounds { min: limits.min, max: limits.max, unit: Unit::Bytes });
        match key {
            "id" => things(0, limits::NODE_ID_MAX.into(), ""),
            "io-threads" => things(1, limits::IO_THREADS_MAX.into(), " threads"),
            "credits" => things(limits::CREDITS_MIN.into(), limits::CREDITS_MAX.into(), " requests"),
            "election-timeout" | "heartbeat" => {
                Some(Bounds { min: 1, max: limits::ELECTION_TIMEOUT_MS_MAX, unit: Unit::Millis })
            }
            // Reads wait for their permission as long, also while there is a leader.
            "redis-leader-wait" => Some(Bounds { min: 100, max: limits::REQUEST_DEADLINE_MS_MAX, unit: Unit::Millis }),
            "replace-lost-disk" => Some(Bounds {
                min: limits::REPLACE_LOST_DISK_MS_MIN,
                max: limits::REPLACE_LOST_DISK_MS_MAX,
                unit: Unit::Millis,
            }),
            "segment-bytes" => bytes(limits::SEGMENT_BYTES),
            "key-bytes-max" => bytes(limits::KEY_BYTES),
            "value-bytes-max" => bytes(limits::VALUE_BYTES),
            "pool-bytes" => bytes(limits::POOL_BYTES),
            "state-bytes-max" => bytes(limits::STATE_BYTES),
            "snapshot-log-bytes" => bytes(limits::SNAPSHOT_LOG_BYTES),
            "snapshot-bytes-per-second" => bytes(limits::SNAPSHOT_BYTES_PER_SECOND),
            _ => None,
        }
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Bounds { min, max, unit } = *self;
        match unit {
            Unit::Bytes => write!(f, "from {} to {}", Size(min), Size(max)),
            Unit::Millis => write!(f, "from {} to {}", Millis(min), Millis(max)),
            Unit::Things(name) => write!(f, "from {min} to {max}{name}"),
        }
    }
}

/// Reads the setting with this key. Err: why it cannot be, and what would do.
pub(super) fn read<T: Notation>(key: &str, text: &str) -> Result<T, String> {
    T::read(text).map_err(|misread| match (misread, Bounds::of(key)) {
        (Misread::Shape(words), _) => words,
        (Misread::Range, Some(bounds)) => format!("{} is out of bounds; it must be {bounds}", text.trim()),
        (Misread::Range, None) => format!("{} is beyond any number here", text.trim()),
    })
}

/// The same for a flag and its variable.
pub(super) fn reader<T: Notation + Clone + Send + Sync + 'static>(
    key: &'static str,
) -> impl TypedValueParser<Value = T> {
    variable_or_flag(move |text, _| read(key, text))
}

/// `HOST:PORT,...`, in any of the ways in which a list is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses(pub Vec<String>);

/// How long something is waited for, if not for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// For ever.
    Never,
    /// For so long.
    For(Millis),
}

/// Whether the cluster's feature level may rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterLevel {
    /// It rises when a request has use for it.
    Auto,
    /// It stays.
    Hold,
}

impl Notation for ClusterLevel {
    fn read(text: &str) -> Result<Self, Misread> {
        match plain(text).to_ascii_lowercase().as_str() {
            "auto" => Ok(ClusterLevel::Auto),
            "hold" => Ok(ClusterLevel::Hold),
            other => Err(Misread::Shape(format!("`{other}` is neither `auto` nor `hold`"))),
        }
    }

    fn show(&self) -> String {
        match self {
            ClusterLevel::Auto => "auto".to_owned(),
            ClusterLevel::Hold => "hold".to_owned(),
        }
    }
}

/// The setting `reads`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reads(pub ReadsBy);

impl Notation for Reads {
    fn read(text: &str) -> Result<Self, Misread> {
        match plain(text).to_ascii_lowercase().as_str() {
            "auto" => Ok(Reads(ReadsBy::Auto)),
            "round" => Ok(Reads(ReadsBy::Round)),
            "lease" => Ok(Reads(ReadsBy::Lease)),
            other => Err(Misread::Shape(format!("`{other}` is none of `auto`, `round` and `lease`"))),
        }
    }

    fn show(&self) -> String {
        match self.0 {
            ReadsBy::Auto => "auto".to_owned(),
            ReadsBy::Round => "round".to_owned(),
            ReadsBy::Lease => "lease".to_owned(),
        }
    }
}

impl Notation for Addresses {
    const IS_LIST: bool = true;

    fn read(text: &str) -> Result<Self, Misread> {
        let text = plain(text);
        let addresses = items(&text);
        let wrong = addresses.iter().find_map(|address| client::check_address(address).err());
        match (wrong, addresses.is_empty()) {
            (Some(why), _) => Err(Misread::Shape(why)),
            (None, true) => Err(Misread::Shape("no address; write HOST:PORT,... for example 10.0.0.1:7401".to_owned())),
            (None, false) => Ok(Addresses(addresses.into_iter().map(str::to_owned).collect())),
        }
    }

    fn show(&self) -> String {
        self.0.join(",")
    }
}

impl Notation for Patience {
    fn read(text: &str) -> Result<Self, Misread> {
        match plain(text).to_ascii_lowercase().as_str() {
            "never" | "off" => Ok(Patience::Never),
            _ => Millis::read(text).map(Patience::For),
        }
    }

    fn show(&self) -> String {
        match self {
            Patience::Never => "never".to_owned(),
            Patience::For(time) => time.show(),
        }
    }
}

impl Notation for Listen {
    fn read(text: &str) -> Result<Self, Misread> {
        Ok(if truth(text) == Ok(false) { Listen::Off } else { Listen::At(text.to_owned()) })
    }

    fn show(&self) -> String {
        match self {
            Listen::Off => "off".to_owned(),
            Listen::At(address) => address.clone(),
        }
    }
}
