//! Charges reads, watches, replies and the results of writes to the clients' account (C-180).

use base::account::{Holder, LIGHT_BYTES, PREPAID_BYTES, Share};
use bytes::Bytes;
use kv::{Pinned, limits};
use protocol::command::Command;

use super::answers::Due;
use super::logs::Submitted;
use super::reads::{Read, ReadKind};
use super::window::Weight;
use super::{Answer, Connection, Service};
use crate::replica::ConnectionId;

/// A read whose request has at most this many bytes is charged only with the queue that it is in.
pub const SHORT_READ_BYTES: usize = 128;
/// A place in a queue of reads.
pub(super) const QUEUED_READ_BYTES: usize = size_of::<Answer>() + SHORT_READ_BYTES;
/// The postponed reads of a connection that need no charge.
const PREPAID_READS: u32 = 4;
const _: () = assert!(PREPAID_READS as usize * QUEUED_READ_BYTES <= PREPAID_BYTES);
/// With fewer postponed reads than this, a lack of memory has another cause, and shorter pipelines would not help.
const FEW_POSTPONED_READS: usize = 1024;
/// A reply without its keys and values.
const REPLY_OVERHEAD_BYTES: usize = 256;
/// The charge for a reply whose size is known only once it is built. A thread builds one reply at a time, and then
/// charges its real size.
const UNKNOWN_REPLY_BYTES: usize = limits::PAGE_BYTES_MAX;
/// The number of a connection's writes in flight that count towards the size of the values that its next one returns.
const RECENT_WRITES_MAX: usize = 32;

/// The writes in flight of a closed connection. They are still executed, and their results are still built.
#[derive(Debug)]
pub(super) struct Orphans {
    count: usize,
    charged: usize,
    /// Their parts of the window.
    weights: Vec<Weight>,
}

impl Service {
    #[inline]
    pub fn holder<'a>(&'a mut self, connection: &'a mut Connection) -> Holder<'a> {
        Holder { ledger: &mut self.ledger, holdings: &mut connection.holdings }
    }

    /// Whether a read that keeps `bytes` of its request may begin now. A connection's only read may use the headroom,
    /// so that it does not wait for input that others have read ahead.
    pub fn admits_read(&self, connection: &Connection, bytes: usize) -> bool {
        let fits_headroom =
            || bytes <= PREPAID_BYTES || self.ledger.fits_headroom(Share::Calls, bytes.min(LIGHT_BYTES));
        bytes <= self.ledger.free(Share::Calls) || connection.in_flight == 0 && fits_headroom()
    }

    /// Whether the connection may begin a further read, which may have to be postponed. Once postponed reads lack
    /// memory, each connection has only a few reads in flight.
    #[inline]
    pub fn may_pipeline(&self, connection: &Connection) -> bool {
        let has_memory = || !self.ledger.is_short(Share::Unasked) && self.ledger.unused() > 0;
        self.credits.postponed_reads() < FEW_POSTPONED_READS || connection.in_flight < PREPAID_READS || has_memory()
    }

    /// Whether there is memory for the reply to `answer`, on a connection whose client has yet to receive `pending`
    /// bytes.
    #[inline]
    pub fn admits_reply(
        &mut self,
        answer: &Answer,
        connection: &mut Connection,
        pending: usize,
        pinned: &Pinned<'_>,
    ) -> bool {
        self.ledger.free(Share::Replies) >= UNKNOWN_REPLY_BYTES
            || self.admits_bytes(self.reply_bytes(answer, pinned), connection, pending)
    }

    /// Like [`Service::admits_reply`], for the connection's oldest postponed answer.
    pub fn admits_postponed(&mut self, connection: &mut Connection, pending: usize, pinned: &Pinned<'_>) -> bool {
        let Some(answer) = connection.postponed.front() else { return true };
        self.ledger.free(Share::Replies) >= UNKNOWN_REPLY_BYTES
            || self.admits_bytes(self.reply_bytes(answer, pinned), connection, pending)
    }

    /// The size of the values that `command` will return. `value_len` looks a key up.
    ///
    /// The size is that of the current values. Other connections may enlarge them before the write is applied (C-181).
    pub fn returned_bytes(
        connection: &Connection,
        command: &Command<'_>,
        mut value_len: impl FnMut(&[u8]) -> usize,
    ) -> usize {
        // Any of the connection's latest writes may have given a key its value by then.
        let latest = connection.writes.iter().rev().take(RECENT_WRITES_MAX);
        let mut written = None;
        let bytes = kv::size::returned(command, |key| {
            let largest = || latest.clone().map(|write| write.body.len()).max().unwrap_or(0);
            value_len(key).max(*written.get_or_insert_with(largest))
        });
        if bytes <= REPLY_OVERHEAD_BYTES { 0 } else { bytes }
    }

    /// Whether a write whose result takes `bytes` may be submitted now. A result cannot wait once its write is
    /// executed.
    #[inline]
    pub fn admits_result(&mut self, connection: &mut Connection, bytes: usize) -> bool {
        let held = connection.holdings.of(Share::Replies);
        bytes == 0 || self.holder(connection).admits(Share::Replies, held, bytes)
    }

    /// Charges further bytes of replies until the connection's last write has its result.
    #[inline]
    pub fn charge_result(&mut self, connection: &mut Connection, bytes: usize) {
        if let Some(write) = connection.writes.back_mut().filter(|_| bytes > 0) {
            let mut holder = Holder { ledger: &mut self.ledger, holdings: &mut connection.holdings };
            let charged = write.charged + bytes;
            holder.count(Share::Replies, &mut write.charged, charged);
        }
    }

    #[inline]
    pub(super) fn charge_read(&mut self, read: &mut Read) {
        let bytes = read.kind.request_bytes();
        if bytes > SHORT_READ_BYTES {
            self.ledger.count(Share::Calls, &mut read.charged, bytes + SHORT_READ_BYTES);
        }
    }

    #[inline]
    pub(super) fn release_read(&mut self, read: &mut Read) {
        if read.charged > 0 {
            self.ledger.count(Share::Calls, &mut read.charged, 0);
        }
        if let ReadKind::NamedLeases(_) = read.kind {
            self.end_lease_query(self.reply_to(read.connection, read.tag));
        }
    }

    /// Charges the queues of a connection's writes and postponed answers.
    #[inline]
    pub fn count_queues(&mut self, connection: &mut Connection) {
        let Connection { holdings, writes, postponed, queues_charged, .. } = connection;
        let bytes = writes.capacity() * size_of::<Submitted>() + postponed.capacity() * QUEUED_READ_BYTES;
        let mut holder = Holder { ledger: &mut self.ledger, holdings };
        holder.count(Share::Unasked, queues_charged, bytes.saturating_sub(PREPAID_BYTES));
    }

    /// Keeps a closed connection's writes and their results charged until the last of them has ended.
    pub(super) fn charge_orphans(&mut self, connection: &Connection) {
        let bytes = connection.writes.iter().map(|write| write.charged).sum();
        let weights = connection.writes.iter().map(|write| write.weight);
        let weights: Vec<_> = weights.filter(|weight| *weight != Weight::default()).collect();
        if bytes > 0 || !weights.is_empty() {
            let mut orphans = Orphans { count: connection.writes.len(), charged: 0, weights };
            self.ledger.count(Share::Replies, &mut orphans.charged, bytes);
            self.orphans.insert(connection.id, orphans);
        }
    }

    pub(super) fn end_orphan(&mut self, connection: ConnectionId) {
        let Some(orphans) = self.orphans.get_mut(&connection) else { return };
        orphans.count -= 1;
        if orphans.count == 0 {
            self.ledger.count(Share::Replies, &mut orphans.charged, 0);
            for weight in &orphans.weights {
                self.window.release(*weight);
            }
            self.orphans.remove(&connection);
        }
    }

    /// Brings the charge for the watches up to date.
    pub(super) fn count_watches(&mut self) {
        self.ledger.count(Share::Connections, &mut self.watches_charged, self.watches.bytes());
    }

    fn admits_bytes(&mut self, bytes: usize, connection: &mut Connection, pending: usize) -> bool {
        // A connection that has much to deliver waits for its own client, and takes no place in the queue.
        bytes == 0 || pending <= LIGHT_BYTES && self.holder(connection).admits(Share::Replies, pending, bytes)
    }

    /// The size of the reply to `answer`, or 0 if the answer cannot be postponed.
    #[cold]
    fn reply_bytes(&self, answer: &Answer, pinned: &Pinned<'_>) -> usize {
        let data_bytes = match &answer.0 {
            Due::Read(read, _) => match &read.kind {
                kind if !kind.has_output() => return 0,
                ReadKind::Get(key) => Some(pinned.found(key).map_or(0, |found| found.versioned.value.len())),
                ReadKind::Expiry(_) | ReadKind::History => Some(0),
                _ => None,
            },
            Due::Watch(id) => self.watches.next_batch_bytes(*id),
            Due::Progress(_) => Some(0),
            Due::Finished(..) | Due::View(..) | Due::Refused(..) | Due::Unconfirmed(..) => return 0,
        };
        data_bytes.map_or(UNKNOWN_REPLY_BYTES, |bytes| bytes + REPLY_OVERHEAD_BYTES)
    }
}

impl ReadKind {
    /// The bytes that the read has copied from its request.
    #[inline]
    fn request_bytes(&self) -> usize {
        match self {
            ReadKind::Get(key) | ReadKind::Expiry(key) => key.len(),
            ReadKind::Scan(scan) => scan.from.len() + scan.to.len(),
            ReadKind::Past(read) => read.from.len() + read.to.len(),
            ReadKind::Transaction(pending) => pending.bytes(),
            ReadKind::Watch(watch) => watch.0.key_bytes(),
            _ => 0,
        }
    }

    /// Copies the keys out of the arena. A read that waits for its client would otherwise keep a whole block.
    pub(super) fn detach_keys(&mut self) {
        let detach = |key: &mut Bytes| *key = Bytes::copy_from_slice(key);
        match self {
            ReadKind::Get(key) | ReadKind::Expiry(key) => detach(key),
            ReadKind::Scan(scan) => [&mut scan.from, &mut scan.to].into_iter().for_each(detach),
            ReadKind::Past(read) => [&mut read.from, &mut read.to].into_iter().for_each(detach),
            _ => {}
        }
    }
}
