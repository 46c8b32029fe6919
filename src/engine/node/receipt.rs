//! Builds a receipt (a timing breakdown) for a request that asks for one, by tracing the request from its arrival to its reply. One request
//! is traced at a time. While no request is traced, the cost is one `Option` check per batch, and the clock is not read.

use base::time::{Span, Time};
use protocol::message::{Envelope, Message};
use protocol::receipt::{MemberTimes, Receipt, Stage};
use protocol::{EntryId, NodeId};
use raft::{Append, AppendSequence};

use crate::limits;
use crate::replica::{Completion, ReplyTo};

/// A request that asks for a receipt, as passed from an io thread to the raft thread.
#[derive(Clone, Copy, Debug)]
pub struct Explained {
    pub reply_to: ReplyTo,
    pub what: What,
    /// The request's position in its batch.
    pub position: usize,
    /// When the io thread woke up to read the request.
    pub woken: Time,
    /// When the io thread had decoded the request.
    pub decoded: Time,
}

/// The kind of a traced request, used to recognise its reply among the replica's completions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// A write, answered by its own completion.
    Write,
    /// A read. The token identifies its read permit within its io loop.
    Read(u64),
}

/// A receipt that is being returned to the io thread, and still lacks its last stage.
#[derive(Debug)]
pub struct OpenReceipt {
    /// The request that the receipt belongs to.
    pub reply_to: ReplyTo,
    receipt: Receipt,
    released: Time,
}

#[derive(Debug)]
pub struct Trace {
    own: NodeId,
    traced: Option<TracedRequest>,
}

#[derive(Debug)]
struct TracedRequest {
    explained: Explained,
    taken: Time,
    /// The log entry, if the request is a write.
    entry: Option<EntryId>,
    /// The append that holds the entry, and the time at which it was passed to the log and the followers.
    handed: Option<(AppendSequence, Time)>,
    /// The members that have the entry on disk, each once, in the order of their acknowledgements.
    acks: Vec<Ack>,
    answered: Option<Answered>,
}

#[derive(Clone, Copy, Debug)]
struct Ack {
    node: NodeId,
    at: Time,
    queue_us: u32,
    sync_us: u32,
}

/// A reply that is held back briefly, so that the receipt can include the other members' times.
#[derive(Debug)]
struct Answered {
    completion: Completion,
    /// When the loop iteration that produced the reply started to compute its effects.
    derives: Time,
    at: Time,
}

impl Trace {
    pub fn new(own: NodeId) -> Trace {
        Trace { own, traced: None }
    }

    /// Starts tracing a request. Returns false if another request is being traced, in which case this one gets no receipt.
    pub fn begin(&mut self, explained: Explained, taken: Time) -> bool {
        let longest = Span::millis(limits::REQUEST_DEADLINE_MS_MAX);
        let is_lost = |other: &TracedRequest| other.answered.is_none() && taken.since(other.taken) > longest;
        let is_free = self.traced.as_ref().is_none_or(is_lost);
        if is_free {
            let (acks, answered) = (Vec::new(), None);
            self.traced = Some(TracedRequest { explained, taken, entry: None, handed: None, acks, answered });
        }
        is_free
    }

    /// Whether a request is being traced. Its receipt needs a separate timestamp for each event.
    pub fn is_following(&self) -> bool {
        self.traced.is_some()
    }

    /// Records the log entry of the traced write. `None` means that the write was not appended, and stops the trace.
    pub fn proposed(&mut self, entry: Option<EntryId>) {
        match (&mut self.traced, entry) {
            (Some(traced), Some(_)) => traced.entry = entry,
            _ => self.traced = None,
        }
    }

    /// Records that an append was passed to the log.
    pub fn handed(&mut self, append: &Append, now: impl Fn() -> Time) {
        let Some(traced) = &mut self.traced else { return };
        let holds = |id: EntryId| append.entries.iter().any(|entry| entry.header.id == id);
        if traced.handed.is_none() && traced.entry.is_some_and(holds) {
            traced.handed = Some((append.sequence, now()));
        }
    }

    /// Records that an append of this node is durable.
    pub fn persisted(&mut self, sequence: AppendSequence, queue_us: u32, sync_us: u32, now: impl Fn() -> Time) {
        let own = self.own;
        let Some(traced) = &mut self.traced else { return };
        if traced.handed.is_some_and(|(handed, _)| handed == sequence) {
            traced.note(Ack { node: own, at: now(), queue_us, sync_us });
        }
    }

    /// Records a peer's message if it acknowledges the traced entry.
    pub fn received(&mut self, envelope: &Envelope, now: impl Fn() -> Time) {
        let Some(traced) = &mut self.traced else { return };
        let (Message::AppendReply(reply), Some(entry)) = (&envelope.message, traced.entry) else { return };
        if envelope.term == entry.term && reply.matched >= entry.index {
            let (queue_us, sync_us) = (reply.queue_us, reply.sync_us);
            traced.note(Ack { node: envelope.from, at: now(), queue_us, sync_us });
        }
    }

    /// Keeps `completion` if it answers the traced request, until [`Trace::release`] returns it. Returns whether it was kept.
    pub fn keep(&mut self, io_loop: u16, completion: &Completion, derives: Time, now: impl Fn() -> Time) -> bool {
        let Some(traced) = &mut self.traced else { return false };
        let Explained { reply_to, what, .. } = traced.explained;
        // A client may give several requests the same id. Only the first reply is kept, because replacing it would lose its
        // credit (C-26).
        let is_its = traced.answered.is_none()
            && match completion {
                Completion::Write { reply_to: answered, .. } => what == What::Write && *answered == reply_to,
                Completion::Read { token, .. } => what == What::Read(*token) && io_loop == reply_to.io_loop,
                // Transactions and watch events get no receipt.
                Completion::TransactionResult { .. } | Completion::Changes(_) | Completion::RecentChanges(_) => false,
                Completion::Relayed { .. }
                | Completion::Credit(_)
                | Completion::View { .. }
                | Completion::Snapshot { .. }
                | Completion::Changed { .. }
                | Completion::Leases { .. }
                | Completion::NamedLeases { .. }
                | Completion::Called { .. }
                | Completion::Led { .. } => false,
            };
        if is_its {
            traced.answered = Some(Answered { completion: completion.clone(), derives, at: now() });
        }
        is_its
    }

    /// The latest time at which [`Trace::release`] returns the kept reply.
    pub fn next_deadline(&self) -> Time {
        let answered = self.traced.as_ref().and_then(|traced| traced.answered.as_ref());
        answered.map_or(Time::NEVER, |answered| answered.at + Span::millis(limits::RECEIPT_HELD_MS))
    }

    /// Returns the kept reply and its receipt, once all connected members have acknowledged the entry or the wait has timed out. `others`
    /// yields each other member and whether it is connected.
    pub fn release(
        &mut self,
        now: Time,
        others: impl Iterator<Item = (NodeId, bool)> + Clone,
    ) -> Option<(ReplyTo, Completion, Option<OpenReceipt>)> {
        let traced = self.traced.as_ref()?;
        traced.answered.as_ref()?;
        let connected = 1 + others.clone().filter(|(_, is_connected)| *is_connected).count();
        let waits = traced.handed.is_some() && traced.acks.len() < connected;
        if waits && now < self.next_deadline() {
            return None;
        }
        let traced = self.traced.take().expect("looked at above");
        let completion = traced.answered.as_ref().expect("looked at above").completion.clone();
        let members = others.map(|(node, _)| node).chain([self.own]).collect();
        Some((traced.explained.reply_to, completion, traced.open_receipt(self.own, members, now)))
    }
}

impl TracedRequest {
    fn note(&mut self, ack: Ack) {
        if self.acks.iter().all(|other| other.node != ack.node) {
            self.acks.push(ack);
        }
    }

    /// Builds the receipt. Returns `None` for a write that never reached the log.
    fn open_receipt(&self, own: NodeId, members: Vec<NodeId>, now: Time) -> Option<OpenReceipt> {
        let Explained { reply_to, what, woken, decoded, .. } = self.explained;
        let answered = self.answered.as_ref()?;
        let mut stages = vec![(Stage::Decode, between(woken, decoded)), (Stage::Queue, between(decoded, self.taken))];
        let mut receipt = Receipt { node: own, ..Receipt::default() };
        if what == What::Write {
            let (_, handed) = self.handed?;
            stages.push((Stage::Propose, between(self.taken, handed)));
            stages.push((Stage::Quorum, between(handed, answered.derives)));
            stages.push((Stage::Apply, between(answered.derives, answered.at)));
            stages.push((Stage::Held, between(answered.at, now)));
            receipt.closed_by = self.closed_by(members.len() / 2 + 1, answered.derives);
            receipt.members = self.member_times(members, handed);
        } else {
            stages.push((Stage::Permission, between(self.taken, now)));
        }
        receipt.stages = stages;
        Some(OpenReceipt { reply_to, receipt, released: now })
    }

    /// The member whose acknowledgement completed the majority, if it arrived before the reply was computed.
    fn closed_by(&self, quorum: usize, derives: Time) -> Option<NodeId> {
        self.acks.get(quorum - 1).filter(|ack| ack.at <= derives).map(|ack| ack.node)
    }

    fn member_times(&self, mut members: Vec<NodeId>, handed: Time) -> Vec<MemberTimes> {
        members.retain(|node| self.acks.iter().all(|ack| ack.node != *node));
        members.sort();
        let silent = members.into_iter().map(|node| MemberTimes { node, ..MemberTimes::default() });
        let acknowledged = self.acks.iter().map(|ack| MemberTimes {
            node: ack.node,
            durable_us: Some(between(handed, ack.at)),
            queue_us: ack.queue_us,
            sync_us: ack.sync_us,
        });
        acknowledged.chain(silent).collect()
    }
}

impl OpenReceipt {
    /// Ends the last stage at `now`, and encodes the receipt as a reply trailer.
    pub fn into_trailer(mut self, now: Time) -> Vec<u8> {
        self.receipt.stages.push((Stage::Reply, between(self.released, now)));
        let mut trailer = Vec::new();
        self.receipt.encode(&mut trailer);
        trailer
    }
}

/// The encoded receipt of a read under the read lease. The read never leaves its io thread, so the stages between threads take no time.
pub(crate) fn of_lease_read(node: NodeId, woken: Time, permitted: Time) -> Vec<u8> {
    let mut stages = vec![(Stage::Decode, between(woken, permitted))];
    stages.extend([Stage::Queue, Stage::Permission, Stage::Reply].map(|stage| (stage, 0)));
    let mut trailer = Vec::new();
    Receipt { node, stages, ..Receipt::default() }.encode(&mut trailer);
    trailer
}

fn between(from: Time, to: Time) -> u32 {
    u32::try_from(to.since(from).as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use protocol::message::AppendReply;
    use protocol::reply::Reason;
    use protocol::{ClusterId, Entry, EntryKind, Incarnation, Index, Position, RequestId, Term};

    use super::*;
    use crate::replica::WriteResult;

    fn now() -> Time {
        Time(1_000_000_000)
    }

    const ENTRY: EntryId = EntryId { term: Term(3), index: Index(7) };

    fn explained(what: What) -> Explained {
        let reply_to = ReplyTo { request: RequestId(5), ..ReplyTo::default() };
        let now = now();
        Explained { reply_to, what, position: 0, woken: now, decoded: now }
    }

    fn append() -> Append {
        let id = EntryId { index: ENTRY.index.previous(), ..ENTRY };
        let entry = Entry::after(&Position { id, ..Position::default() }, ENTRY.term, EntryKind::Noop, "");
        Append { entries: vec![entry], ..Append::empty(AppendSequence(9)) }
    }

    fn ack_from(node: u32, term: u64, matched: u64) -> Envelope {
        let reply =
            AppendReply { matched: Index(matched), queue_us: 10 + node, sync_us: 100 + node, ..AppendReply::default() };
        Envelope {
            cluster: ClusterId(1),
            incarnation: Incarnation(1),
            from: NodeId(node),
            to: NodeId(0),
            term: Term(term),
            message: Message::AppendReply(reply),
        }
    }

    fn done(explained: &Explained) -> Completion {
        let result = WriteResult::Unknown { reason: Reason::Deadline };
        Completion::Write { reply_to: explained.reply_to, result, credit: true }
    }

    fn others() -> impl Iterator<Item = (NodeId, bool)> + Clone {
        [(NodeId(1), true), (NodeId(2), true)].into_iter()
    }

    fn receipt(open: Option<OpenReceipt>) -> Receipt {
        Receipt::decode(&open.expect("a receipt").into_trailer(now())).expect("it can be read")
    }

    /// A trace of a write that is in the log, as node 0.
    fn proposed() -> (Trace, Explained) {
        let (mut trace, explained) = (Trace::new(NodeId(0)), explained(What::Write));
        assert!(trace.begin(explained, now()));
        trace.proposed(Some(ENTRY));
        trace.handed(&append(), now);
        (trace, explained)
    }

    #[test]
    fn the_second_ack_of_three_closes_the_quorum_and_the_third_is_awaited() {
        let (mut trace, explained) = proposed();
        trace.received(&ack_from(2, 3, 6), now);
        trace.received(&ack_from(2, 2, 7), now);
        trace.received(&ack_from(2, 3, 8), now);
        trace.received(&ack_from(2, 3, 9), now);
        trace.persisted(AppendSequence(8), 1, 1, now);
        trace.persisted(AppendSequence(9), 4, 40, now);
        assert!(trace.release(now(), others()).is_none(), "it is not answered");
        assert!(trace.keep(0, &done(&explained), now(), now));
        assert!(trace.release(now(), others()).is_none(), "node 1 has not acknowledged it");
        trace.received(&ack_from(1, 3, 7), now);
        let (reply_to, completion, open) = trace.release(now(), others()).expect("all have acknowledged it");
        assert_eq!((reply_to, completion), (explained.reply_to, done(&explained)));
        let receipt = receipt(open);
        assert_eq!((receipt.node, receipt.closed_by), (NodeId(0), Some(NodeId(0))));
        let members: Vec<_> =
            receipt.members.iter().map(|times| (times.node.0, times.queue_us, times.sync_us)).collect();
        assert_eq!(members, [(2, 12, 102), (0, 4, 40), (1, 11, 101)]);
        assert!(receipt.members.is_sorted_by_key(|times| times.durable_us));
        let stages: Vec<Stage> = receipt.stages.iter().map(|(stage, _)| *stage).collect();
        use Stage::{Apply, Decode, Held, Propose, Queue, Quorum, Reply};
        assert_eq!(stages, [Decode, Queue, Propose, Quorum, Apply, Held, Reply]);
        assert!(trace.begin(explained, now()), "it is free again");
    }

    #[test]
    fn a_silent_member_is_listed_after_the_timeout() {
        let (mut trace, explained) = proposed();
        trace.persisted(AppendSequence(9), 4, 40, now);
        trace.received(&ack_from(1, 3, 7), now);
        trace.keep(0, &done(&explained), now(), now);
        assert!(!trace.begin(explained, now()), "one at a time");
        let receipt = receipt(trace.release(trace.next_deadline(), others()).expect("time is up").2);
        assert_eq!(receipt.closed_by, Some(NodeId(1)));
        assert_eq!(receipt.members[2], MemberTimes { node: NodeId(2), ..MemberTimes::default() });
    }

    #[test]
    fn a_write_that_misses_the_log_has_no_receipt_and_is_not_held() {
        let (mut trace, explained) = (Trace::new(NodeId(0)), explained(What::Write));
        assert!(!trace.keep(0, &done(&explained), now(), now), "nothing is followed");
        trace.begin(explained, now());
        trace.proposed(None);
        assert!(!trace.keep(0, &done(&explained), now(), now), "it was refused");
        let (mut trace, explained) = (Trace::new(NodeId(0)), explained);
        trace.begin(explained, now());
        trace.proposed(Some(ENTRY));
        assert!(trace.keep(0, &done(&explained), now(), now));
        let (_, _, open) = trace.release(now(), others()).expect("nothing to wait for");
        assert!(open.is_none());
    }

    /// A client may reuse a request id, and each request with that id must still get its own reply and return its own credit.
    #[test]
    fn only_the_first_reply_with_the_traced_id_is_held() {
        let (mut trace, explained) = proposed();
        assert!(trace.keep(0, &done(&explained), now(), now));
        let result = WriteResult::NotExecuted { reason: Reason::Overload, leader: None };
        let other = Completion::Write { reply_to: explained.reply_to, result, credit: true };
        assert!(!trace.keep(0, &other, now(), now), "it is answered without a receipt");
        let (_, completion, _) = trace.release(trace.next_deadline(), others()).expect("time is up");
        assert_eq!(completion, done(&explained));
    }

    #[test]
    fn a_read_receipt_has_a_permit_stage() {
        let (mut trace, explained) = (Trace::new(NodeId(0)), explained(What::Read(3)));
        trace.begin(explained, now());
        let permission = |token| Completion::Read { token, result: Ok(Index(7)) };
        assert!(!trace.keep(0, &permission(4), now(), now));
        assert!(!trace.keep(1, &permission(3), now(), now), "another io loop's");
        assert!(trace.keep(0, &permission(3), now(), now));
        let receipt = receipt(trace.release(now(), others()).expect("nothing to wait for").2);
        let stages: Vec<Stage> = receipt.stages.iter().map(|(stage, _)| *stage).collect();
        assert_eq!(stages, [Stage::Decode, Stage::Queue, Stage::Permission, Stage::Reply]);
        assert_eq!((receipt.members.len(), receipt.closed_by), (0, None));
    }
}
