//! Bugs that a test can plant in the client.

use std::cell::Cell;
use std::sync::OnceLock;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The client forgets that an earlier attempt may have been executed (C-24).
    UncertainIsDefinite,
    /// An attempt of a keep-alive has no timeout (C-44).
    KeepAliveWaits,
}

thread_local! {
    static HERE: Cell<Option<Bug>> = const { Cell::new(None) };
}
static EVERYWHERE: OnceLock<Bug> = OnceLock::new();

/// Plants a bug in this thread, or none.
pub fn arm(bug: Option<Bug>) {
    HERE.set(bug);
}

/// Plants a bug in the whole process, for good.
pub fn arm_everywhere(bug: Bug) {
    EVERYWHERE.get_or_init(|| bug);
}

fn is_armed(bug: Bug) -> bool {
    HERE.get() == Some(bug) || EVERYWHERE.get() == Some(&bug)
}

pub(crate) fn forgets() -> bool {
    is_armed(Bug::UncertainIsDefinite)
}

pub(crate) fn keep_alive_waits() -> bool {
    is_armed(Bug::KeepAliveWaits)
}
