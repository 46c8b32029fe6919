//! Bugs that a test can plant in the client.

use std::cell::Cell;
use std::sync::OnceLock;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The client forgets that an earlier attempt may have been executed.
    UncertainIsDefinite,
    /// Keep-alive attempts have no timeout, so one hung node can make a lease expire.
    KeepAliveWaits,
}

thread_local! {
    static HERE: Cell<Option<Bug>> = const { Cell::new(None) };
}
static EVERYWHERE: OnceLock<Bug> = OnceLock::new();

/// Plants a bug in the current thread. `None` removes it.
pub fn arm(bug: Option<Bug>) {
    HERE.set(bug);
}

/// Plants a bug in the whole process, permanently.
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
