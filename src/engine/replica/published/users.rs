//! Publishes the user table, against which the io threads check connections (C-59).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kv::{Store, Users};
use raft::Raft;

use crate::replica::Published;

/// The newest user table that a node knows. Logins, status and administration use this table; reads and writes use the
/// state machine's.
#[derive(Clone, Debug, Default)]
pub struct KnownUsers {
    pub users: Arc<Users>,
    /// The table includes changes that were in the log at startup and have not been applied since. Those changes may
    /// never be applied, so user ids from this table must not be written to the log (C-59).
    pub are_foreseen: bool,
    generation: u64,
}

/// [`KnownUsers`], shared with all threads.
#[derive(Debug, Default)]
pub struct PublishedUsers {
    /// The generation of `known`. The lock provides the memory ordering.
    generation: AtomicU64,
    known: Mutex<KnownUsers>,
}

impl PublishedUsers {
    pub fn known(&self) -> KnownUsers {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Updates the caller's copy of the user table. Costs only one comparison if the table has not changed.
    #[inline]
    pub fn refresh(&self, copy: &mut KnownUsers) {
        if self.generation.load(Ordering::Relaxed) != copy.generation {
            *copy = self.known();
        }
    }

    /// Publishes the users, and returns a copy that is up to date.
    pub fn set(&self, users: Arc<Users>, are_foreseen: bool) -> KnownUsers {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        *known = KnownUsers { users, are_foreseen, generation: known.generation + 1 };
        self.generation.store(known.generation, Ordering::Relaxed);
        known.clone()
    }
}

impl KnownUsers {
    /// Publishes the user table at startup, including changes that are logged but not applied yet. The state machine
    /// holds only the last snapshot until a leader reports the commit index. In that snapshot, the user `default` may
    /// have permissions that were since revoked.
    pub(in crate::replica) fn predict(&mut self, predicted: Option<Arc<Users>>, published: &Published) {
        if let Some(users) = predicted {
            *self = published.users.set(users, true);
        }
    }

    /// Publishes the state machine's table if it is newer than this one, which was published last.
    pub(in crate::replica) fn publish(&mut self, raft: Option<&Raft>, store: &Store, published: &Published) {
        let KnownUsers { users, are_foreseen, .. } = &*self;
        let is_outdated = match raft {
            Some(raft) if *are_foreseen => store.applied() >= users.revision().min(raft.last().index),
            _ => !Arc::ptr_eq(users, store.users()),
        };
        if is_outdated {
            *self = published.users.set(Arc::clone(store.users()), false);
        }
    }
}

#[cfg(test)]
mod tests {
    use base::time::Time;
    use kv::{Prediction, Store};
    use protocol::command::Command;
    use protocol::format::ClusterIdentity;
    use protocol::users::{UserAction, UserChange};
    use protocol::{ClusterId, Entry, EntryKind, Index, Position, Term};
    use raft::TermRun;

    use super::*;
    use crate::replica::{Recovered, Replica, Settings};

    #[test]
    fn a_node_that_restarts_knows_the_users_in_its_log_c59() {
        let identity = ClusterIdentity { cluster: ClusterId(1), members: Vec::new() };
        let mut log = raft::Recovered::empty(&identity);
        let mut body = Vec::new();
        Command::ChangeUsers(UserChange { name: "app", action: UserAction::Add(None) }).encode(&mut body);
        let entry = Entry::after(&Position::origin(identity.cluster), Term(1), EntryKind::Command, body);
        log.last = entry.header.position();
        log.hard_state.term = Term(1);
        log.runs.push(TermRun { term: Term(1), first: Index(1) });
        let mut prediction = Prediction::new(Arc::default());
        prediction.add(&entry);
        let predicted_users = Some(prediction.users().clone());
        let recovered =
            Recovered { identity: Some(identity), log, snapshot: None, predicted_users, is_known_copy: false };
        let replica = Replica::new(Time(0), Settings::for_tests(), recovered, Store::new());
        let known = replica.local.published.users.known();
        assert!(
            known.are_foreseen && known.users.named("app").is_some() && replica.local.store.users().are_initial(),
            "C-59: the users in the log must be known before they are applied"
        );
    }
}
