//! Sample generators for peer messages.

use super::*;
use raftkv_protocol::forward::{ForwardResult, Write};
use raftkv_protocol::message::{Attachment, Capacity, DIGEST_BITS, DigestCheck};
use raftkv_protocol::reply::Reason;
use raftkv_protocol::transaction::StepResult;
use raftkv_protocol::{Sequence, SessionId, UserId};

prop_compose! {
    fn append_entries()(
        numbers: [u64; 3],
        digest in digest_check(),
        previous in (0..1000_u64, 0..1000_u64),
        previous_chain: u64,
        heartbeat: bool,
        parts in vec((0..3_u64, value().prop_map(Vec::from)), 0..6),
    ) -> AppendEntries {
        let previous = EntryId { term: Term(previous.0), index: Index(previous.1) };
        let parts = if heartbeat { Vec::new() } else { parts };
        AppendEntries {
            round: Round(numbers[0]),
            lease_span_us: numbers[1],
            heartbeat,
            previous,
            previous_chain: Chain(previous_chain),
            commit: Index(numbers[2]),
            digest,
            entries: chained(previous, Chain(previous_chain), parts),
        }
    }
}

prop_compose! {
    fn append_reply()(
        numbers: [u64; 3],
        attachment in attachment(),
        times: (u32, u32),
        reject in option::of((any::<u64>(), entry_id())),
    ) -> AppendReply {
        let is_refutation = matches!(attachment, Attachment::Refutation { .. });
        AppendReply {
            round: Round(if is_refutation { 0 } else { numbers[0] % u64::MAX }),
            lease_span_us: numbers[1],
            matched: Index(numbers[2]),
            reject: reject.map(|(rejected, hint)| RejectHint { rejected: Index(rejected), hint }),
            attachment,
            queue_us: times.0,
            sync_us: times.1,
        }
    }
}

fn digest_at_index() -> impl Strategy<Value = (Index, u64)> {
    ((1..=u64::MAX).prop_map(Index), 1..1_u64 << DIGEST_BITS)
}

fn digest_check() -> impl Strategy<Value = DigestCheck> {
    prop_oneof![
        Just(DigestCheck::None),
        digest_at_index().prop_map(|(index, _)| DigestCheck::Request(index)),
        digest_at_index().prop_map(|(index, digest)| DigestCheck::Agreed { index, digest }),
    ]
}

fn attachment() -> impl Strategy<Value = Attachment> {
    let capacities = vec![Capacity::Enough, Capacity::NoGrowth, Capacity::Removals, Capacity::None];
    prop_oneof![
        prop::sample::select(capacities).prop_map(Attachment::Capacity),
        digest_at_index().prop_map(|(index, digest)| Attachment::Digest { index, digest }),
        any::<u64>().prop_map(|epoch| Attachment::Refutation { epoch }),
    ]
}

fn message(kind: Kind) -> BoxedStrategy<Message> {
    match kind {
        Kind::PreVote => entry_id().prop_map(|last| Message::PreVote { last }).boxed(),
        Kind::PreVoteReply => any::<bool>().prop_map(|granted| Message::PreVoteReply { granted }).boxed(),
        Kind::RequestVote => {
            (entry_id(), any::<bool>()).prop_map(|(last, transfer)| Message::RequestVote { last, transfer }).boxed()
        }
        Kind::RequestVoteReply => any::<bool>().prop_map(|granted| Message::RequestVoteReply { granted }).boxed(),
        Kind::AppendEntries => append_entries().prop_map(Message::AppendEntries).boxed(),
        Kind::AppendReply => append_reply().prop_map(Message::AppendReply).boxed(),
        Kind::ReadIndex => any::<u64>().prop_map(|context| Message::ReadIndex { context }).boxed(),
        Kind::ReadIndexReply => any::<(u64, Option<u64>)>()
            .prop_map(|(context, index)| Message::ReadIndexReply { context, index: index.map(Index) })
            .boxed(),
        Kind::InstallSnapshot => (any::<(u64, u64)>(), 1_u64.., any::<u64>())
            .prop_map(|((term, chain), index, bytes)| {
                let last = EntryId { term: Term(term), index: Index(index) };
                Message::InstallSnapshot(SnapshotOffer { last, chain: Chain(chain), bytes })
            })
            .boxed(),
        Kind::TimeoutNow => Just(Message::TimeoutNow).boxed(),
        Kind::Watched => Just(Message::Watched).boxed(),
        Kind::Forward | Kind::ForwardNative => (any::<(u64, u32, u64, u64)>(), 1..=u32::MAX, value())
            .prop_map(move |((number, user, session, sequence), timeout_ms, body)| {
                let (user, session, sequence) = (UserId(user), SessionId(session), Sequence(sequence));
                let timeout_ms = if kind == Kind::ForwardNative { timeout_ms } else { 0 };
                Message::Forward { number, write: Write { user, session, sequence, body: body.into(), timeout_ms } }
            })
            .boxed(),
        Kind::ForwardReply => (any::<u64>(), result())
            .prop_map(|(number, result)| Message::ForwardReply { number, verdict: result })
            .boxed(),
        Kind::Format => (any::<u64>(), vec(member(), 0..5))
            .prop_map(|(cluster, members)| Message::Format(ClusterIdentity { cluster: ClusterId(cluster), members }))
            .boxed(),
        other => panic!("{other} is not a peer message"),
    }
}

fn result() -> impl Strategy<Value = ForwardResult> {
    prop::sample::select(vec![
        ForwardResult::One(StepResult::Created),
        ForwardResult::One(StepResult::Number { sum: -1, created: true }),
        ForwardResult::One(StepResult::Mismatch(Index(0))),
        ForwardResult::Many(vec![3, 0, 0, 0, 6, 0, 0, 0].into()),
        ForwardResult::Whole(vec![2; 41].into()),
        ForwardResult::Stopped,
        ForwardResult::ResultsGone,
        ForwardResult::NotExecuted(Reason::NotLeader),
        ForwardResult::Unknown(Reason::Deadline),
    ])
}

pub(super) fn transfer(kind: Kind) -> BoxedStrategy<Transfer<'static>> {
    match kind {
        Kind::SnapshotFetch => (entry_id(), any::<(u64, u64, u32)>())
            .prop_map(|(last, (chain, offset, bytes_max))| {
                Transfer::Fetch(Fetch { last, chain: Chain(chain), offset, bytes_max })
            })
            .boxed(),
        Kind::SnapshotChunk => (any::<(u64, u32, u32, u64)>(), value())
            .prop_map(|((index, offset, remaining, hash), bytes)| {
                let offset = u64::from(offset);
                let total = offset + bytes.len() as u64 + u64::from(remaining);
                Transfer::Chunk(Chunk { index: Index(index), offset, total, hash, bytes })
            })
            .boxed(),
        Kind::SnapshotGone => (prop::sample::select(GoneReason::ALL.to_vec()), text(".{0,60}"))
            .prop_map(|(reason, text)| Transfer::Gone(Gone { reason, text }))
            .boxed(),
        other => panic!("{other} is no part of a transfer"),
    }
}

pub(super) fn envelope(kind: Kind) -> impl Strategy<Value = Envelope> {
    (any::<(u64, u64, u32, u32, u64)>(), message(kind)).prop_map(|(ids, message)| {
        // The terms of the entries in an AppendEntries must not exceed the sender's term.
        let term = match &message {
            Message::AppendEntries(append) => {
                append.entries.last().map_or(ids.4, |last| last.header.id.term.0 + ids.4 % 3)
            }
            Message::InstallSnapshot(offer) => offer.last.term.0.max(ids.4),
            _ => ids.4,
        };
        Envelope {
            cluster: ClusterId(ids.0),
            incarnation: Incarnation(ids.1),
            from: NodeId(ids.2),
            to: NodeId(ids.3),
            term: Term(term),
            message,
        }
    })
}
