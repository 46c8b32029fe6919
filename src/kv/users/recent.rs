//! Publication of user tables to readers. A reader uses the table that was current at its pinned revision (C-59).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use protocol::Index;

use super::Users;

/// The two most recently published user tables. A reader takes the lock only once per change to the users.
#[derive(Default)]
pub(crate) struct RecentUsers {
    /// The revision of the newest table. Relaxed ordering suffices: the writer stores this before it publishes a revision (release),
    /// and a reader loads this after it has read the published revision (acquire).
    revision: AtomicU64,
    /// The tables, newest first.
    tables: Mutex<[Arc<Users>; 2]>,
}

impl RecentUsers {
    /// Stores the user table. Only the writer calls this, before it publishes a revision that uses the table.
    pub(crate) fn put(&self, users: &Arc<Users>) {
        if !self.is_newest(users) {
            let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
            tables[1] = std::mem::replace(&mut tables[0], Arc::clone(users));
            self.revision.store(users.revision().0, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn is_newest(&self, users: &Users) -> bool {
        self.revision.load(Ordering::Relaxed) == users.revision().0
    }

    /// The user table at a published revision. Returns `None` if two newer tables have replaced it. The caller can then use a newer revision.
    #[cold]
    pub(crate) fn at(&self, revision: Index) -> Option<Arc<Users>> {
        let tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        tables.iter().find(|users| users.revision() <= revision).cloned()
    }
}
