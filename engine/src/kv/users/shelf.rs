//! The users that readers see: those of the revision that they have pinned (C-59).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use protocol::Index;

use super::Users;

/// The last two tables that were published. A reader takes the lock once per change of the users.
#[derive(Default)]
pub(in crate::kv) struct Shelf {
    /// Of the newest table. Relaxed: it is stored before the revision is published (release), and loaded after that was (acquire).
    revision: AtomicU64,
    /// The newest first.
    tables: Mutex<[Arc<Users>; 2]>,
}

impl Shelf {
    /// Writer only, before it publishes a revision at which these are the users.
    pub(in crate::kv) fn put(&self, users: &Arc<Users>) {
        if !self.is_newest(users) {
            let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
            tables[1] = std::mem::replace(&mut tables[0], Arc::clone(users));
            self.revision.store(users.revision().0, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(in crate::kv) fn is_newest(&self, users: &Users) -> bool {
        self.revision.load(Ordering::Relaxed) == users.revision().0
    }

    /// The users at a published revision. None: they have changed twice since, so a newer revision is published.
    #[cold]
    pub(in crate::kv) fn at(&self, revision: Index) -> Option<Arc<Users>> {
        let tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        tables.iter().find(|users| users.revision() <= revision).cloned()
    }
}
