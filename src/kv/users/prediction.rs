//! Predicts the users after entries that are logged but not applied (C-59).

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::command::Command;
use protocol::{Entry, EntryHeader, EntryKind, Sequence, SessionId, UserId};

use super::Users;

/// The users after the entries so far. A prediction keeps no entry, because every login is a change of the users, and a
/// log can hold more of them than the memory does.
///
/// A prediction ignores the session table, so it may include a change that will be refused, for example because its
/// session has expired.
pub struct Prediction {
    users: Arc<Users>,
    /// The changes that were sent in a session, because a retry is not executed again. No account covers this set: it
    /// takes about 45 bytes for each such entry after the snapshot, until the log has been read.
    seen: BTreeSet<(UserId, SessionId, Sequence)>,
}

impl Prediction {
    pub fn new(users: Arc<Users>) -> Prediction {
        Prediction { users, seen: BTreeSet::new() }
    }

    /// Takes the next entry of the log.
    pub fn add(&mut self, entry: &Entry) {
        let EntryHeader { id, kind, session, sequence, user, log_time, .. } = entry.header;
        if kind != EntryKind::Command || !Command::changes_users(&entry.body) {
            return;
        }
        let Ok(command) = Command::decode(&entry.body) else { return };
        let is_first = session == SessionId(0) || self.seen.insert((user, session, sequence));
        if !is_first || !self.users.is_admin(user) {
            return;
        }
        if let Ok((changed, _)) = self.users.changed((id.index, log_time), user, &command) {
            self.users = Arc::new(changed);
        }
    }

    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }
}
