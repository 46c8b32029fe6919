//! The logged warnings that say that a protection is not in full force, kept for the node's status (C-281).
//!
//! Like the server log, the table belongs to the process, because these warnings arise in every layer. It has the
//! newest text of each [`Caution`]. A text stays until its cause is seen to be gone, or the operator reloads the settings.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caution {
    /// The states of the nodes differ, and no majority agrees (C-43).
    UndecidedComparison,
    /// A revocation list has lost certificates (C-220).
    ShrunkRevocations,
    /// The start history was lost, so copies of data directories may go unnoticed (C-38).
    StartHistoryReset,
    /// The other members' starts are not stored, with the same effect.
    StartHistoryUnstored,
    /// The log was read through the page cache, which may hide a failed sync (C-6).
    UnverifiedReads,
    /// A sole member has no current safety copy (C-201).
    NoSafetyCopy,
    /// A start on a full disk may fail (C-41a).
    NoRestartFiles,
}

static RAISED: Mutex<BTreeMap<Caution, String>> = Mutex::new(BTreeMap::new());

/// Logs a warning, and raises it as a [`Caution`].
#[macro_export]
macro_rules! caution {
    ($caution:ident, $($format:tt)+) => {{
        let text = format!($($format)+);
        log::warn!("{text}");
        $crate::cautions::raise($crate::cautions::Caution::$caution, &text);
    }};
}

/// Keeps a warning that the caller logs itself.
pub fn raise(caution: Caution, text: &str) {
    raised().insert(caution, text.to_owned());
}

/// Drops a warning whose cause is gone.
pub fn clear(caution: Caution) {
    raised().remove(&caution);
}

pub fn is_raised(caution: Caution) -> bool {
    raised().contains_key(&caution)
}

pub fn dismiss_all() {
    raised().clear();
}

pub fn texts() -> Vec<String> {
    raised().values().cloned().collect()
}

/// Ignores poisoning, because no change of the table can be left half-done.
fn raised() -> MutexGuard<'static, BTreeMap<Caution, String>> {
    RAISED.lock().unwrap_or_else(PoisonError::into_inner)
}
