//! Keeps a linearizable read from returning a key whose time to live has passed (C-50).
//!
//! The read submits an entry that names the key; applying that entry removes the expired key. The read waits for the entry, and then requests
//! a new permit. A read waits only once. If the entry fails, or the leader's clock is behind this node's estimate, the read returns whatever
//! the store holds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv::Found;
use protocol::command::Command;
use protocol::downtime::KeyClock;
use protocol::forward::Write;
use protocol::transaction::{Condition, TransactionBuilder};
use protocol::{Entry, RequestId, UserId};

use super::reads::{Read, ReadKind};
use super::{Call, Connection, Service};
use crate::limits;
use crate::replica::{ConnectionId, Request};

/// The connection id in the `ReplyTo` of the entries that remove overdue keys. No real connection has this id.
pub(super) const OVERDUE: ConnectionId = ConnectionId { slot: u32::MAX, generation: 1 };

/// Reads that wait for the removal of keys.
#[derive(Debug, Default)]
pub(super) struct Overdue {
    /// The overdue keys that this iteration's reads have found. The reads share the entries that remove them.
    keys: BTreeSet<Bytes>,
    gathered: Vec<Read>,
    /// The waiting reads, keyed by the last entry that they wait for. The last entry is enough, because forwarded writes complete in order.
    waiting: BTreeMap<RequestId, Vec<Read>>,
}

impl Overdue {
    pub(super) fn reads(&mut self) -> impl Iterator<Item = &mut Vec<Read>> {
        self.waiting.values_mut().chain([&mut self.gathered])
    }

    /// The number of reads for which the queues have memory.
    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.gathered.capacity()
            + if self.waiting.is_empty() { 0 } else { self.waiting.values().map(Vec::capacity).sum() }
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }
}

/// Whether the key's time to live has passed.
#[inline]
pub fn is_overdue(found: Option<Found<'_>>, clock: impl FnOnce() -> KeyClock) -> bool {
    found.is_some_and(|found| found.ends.has_deadline() && clock().has_passed(found.ends))
}

impl Service {
    /// Like [`Service::permit`], but first waits for the removal of these expired keys.
    pub fn permit_without<'k>(
        &mut self,
        connection: &mut Connection,
        call: Call,
        keys: impl Iterator<Item = &'k [u8]>,
    ) {
        let read = self.begin_read(connection, call, ReadKind::Permit);
        self.await_removal(read, keys.map(Bytes::copy_from_slice));
    }

    #[cold]
    pub(super) fn await_removal(&mut self, read: Read, keys: impl IntoIterator<Item = Bytes>) {
        base::mark!("node: read waited for an overdue key");
        self.reads.next_deadline = self.reads.next_deadline.min(read.deadline);
        self.overdue.keys.extend(keys);
        self.overdue.gathered.push(Read { removes_overdue: false, ..read });
    }

    /// Removes the expired keys that this iteration's reads have found, by submitting transactions that only test those keys.
    pub(super) fn remove_overdue(&mut self) {
        if self.overdue.keys.is_empty() {
            return;
        }
        let keys = Vec::from_iter(std::mem::take(&mut self.overdue.keys));
        let reads = std::mem::take(&mut self.overdue.gathered);
        let Some(deadline) = reads.iter().map(|read| read.deadline).max() else { return };
        // The reads are already authorised. A named user would raise the feature level of a cluster that has no users.
        let user = if self.known_users().users.are_initial() { UserId::ANONYMOUS } else { UserId::LOCAL };
        for keys in keys.chunks(limits::OVERDUE_KEYS_PER_ENTRY) {
            let (mut transaction, mut body) = (TransactionBuilder::default(), Vec::new());
            keys.iter().for_each(|key| _ = transaction.condition(Condition::missing(key)));
            Command::Transaction(transaction.transaction()).encode(&mut body);
            let (token, body_checksum) = (RequestId(self.next_token()), Entry::checksum(&body));
            let (reply_to, write) =
                (self.reply_to(OVERDUE, token), Write { user, body: body.into(), ..Write::default() });
            self.batch.bytes += write.body.len();
            self.batch.requests.push(Request::Relay {
                reply_to,
                write,
                body_checksum,
                deadline,
                waits_for_apply: false,
            });
        }
        self.overdue.waiting.insert(RequestId(self.last_token), reads);
    }

    /// Resumes the reads that waited for this entry, whether it was applied or has failed.
    pub(super) fn removed_overdue(&mut self, entry: RequestId) {
        self.overdue.waiting.remove(&entry).into_iter().flatten().for_each(|read| self.reads.collect(read));
    }
}
