//! A linearizable read does not return a key that this node knows to be past its deadline (C-50).
//!
//! The read waits for an entry that names the key, and so removes it; then it asks for a permission again. It waits once: if the entry fails,
//! or the leader's clock is behind this node's estimate, the read returns what the state holds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protocol::command::Command;
use protocol::forward::Write;
use protocol::transaction::{Condition, Ends, TransactionBuilder};
use protocol::{Entry, LogTime, RequestId, UserId};

use super::{Connection, Read, RequestTable, Want};
use crate::kv::Found;
use crate::limits;
use crate::replica::{ConnectionId, Request};
use crate::time::Time;

/// The connection in the `ReplyTo` of such entries. No client's has this name.
pub(super) const OVERDUE: ConnectionId = ConnectionId { slot: u32::MAX, generation: 1 };

/// Reads that wait for the removal of keys.
#[derive(Debug, Default)]
pub(super) struct Overdue {
    /// The keys of this turn: its reads share their entries.
    keys: BTreeSet<Bytes>,
    gathered: Vec<Read>,
    /// By the last of their entries; relayed writes end in order.
    waiting: BTreeMap<RequestId, Vec<Read>>,
}

impl Overdue {
    pub(super) fn reads(&mut self) -> impl Iterator<Item = &mut Vec<Read>> {
        self.waiting.values_mut().chain([&mut self.gathered])
    }
}

/// Whether a key is past its deadline at `log_time`.
#[inline]
pub fn is_overdue(found: Option<Found<'_>>, log_time: impl FnOnce() -> LogTime) -> bool {
    sabotage!(OverdueKeyRead, matches!(found, Some(Found { ends: Ends::At(time), .. }) if time <= log_time()), false)
}

impl RequestTable {
    /// As [`RequestTable::ask_permit`], but the permission is asked for once these keys are removed.
    pub fn ask_permit_without<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        deadline: Time,
        connection: &mut Connection<'_>,
    ) {
        self.lend_credit(connection.owed);
        self.await_removal(
            Read::new(connection.id, RequestId(0), Want::Permit, deadline),
            keys.map(Bytes::copy_from_slice),
        );
    }

    /// Whether reads are left for [`RequestTable::end_turn`].
    pub fn has_unasked_reads(&self) -> bool {
        !self.collected.is_empty() || !self.overdue.keys.is_empty()
    }

    #[cold]
    pub(super) fn await_removal(&mut self, read: Read, keys: impl IntoIterator<Item = Bytes>) {
        crate::mark!("node: read waited for an overdue key");
        self.next_deadline = self.next_deadline.min(read.deadline);
        self.overdue.keys.extend(keys);
        self.overdue.gathered.push(Read { minds_deadline: false, ..read });
    }

    /// Names this turn's keys in transactions without steps, which raise no feature level. A leader of an earlier version refuses them.
    pub(super) fn remove_overdue(&mut self, batch: &mut Vec<Request>) {
        if self.overdue.keys.is_empty() {
            return;
        }
        let keys = Vec::from_iter(std::mem::take(&mut self.overdue.keys));
        let reads = std::mem::take(&mut self.overdue.gathered);
        let Some(deadline) = reads.iter().map(|read| read.deadline).max() else { return };
        // The reads were authorised. A named user would raise the feature level of a cluster that has none.
        let user = if self.known_users().users.are_initial() { UserId::ANONYMOUS } else { UserId::LOCAL };
        for keys in keys.chunks(limits::OVERDUE_KEYS_PER_ENTRY) {
            let (mut transaction, mut body) = (TransactionBuilder::default(), Vec::new());
            keys.iter().for_each(|key| _ = transaction.condition(Condition::missing(key)));
            Command::Transaction(transaction.transaction()).encode(&mut body);
            let (token, body_checksum) = (RequestId(self.token()), Entry::checksum(&body));
            let write = Write { user, body: body.into(), ..Write::default() };
            self.batch_bytes += write.body.len();
            batch.push(Request::Relay { reply_to: self.reply_to(OVERDUE, token), write, body_checksum, deadline });
        }
        self.overdue.waiting.insert(RequestId(self.next_token), reads);
    }

    /// One of these entries has been applied, or has failed.
    pub(super) fn removed_overdue(&mut self, entry: RequestId) {
        self.collected.extend(self.overdue.waiting.remove(&entry).unwrap_or_default());
    }
}
