//! The work of a leader's raft thread for a write that arrives alone, without its sockets and mailboxes.
//!
//! Such a write wakes the thread four times: for the request, for its own sync, and for the reply of each follower. The
//! followers' replies are made up here, so that only the leader's instructions count.

use std::collections::VecDeque;
use std::hint::black_box;

use base::time::{Span, Time};
use bytes::Bytes;
use engine::replica::{
    Completion, Effect, Effects, Input, PeerMessage, ProcessMemory, Replica, ReplyTo, Request, WriteResult,
};
use protocol::message::{AppendReply, Envelope, Message};
use protocol::{Entry, Incarnation, Index, LogTime, Sequence, SessionId, UserId};
use support::cluster::MemoryCluster;
use support::rig::WALL_CLOCK_MS;

use crate::{Run, key, mixed, update};

/// The time between two turns of the thread.
const TURN: Span = Span::micros(100);
const KEYS: u64 = 200;

struct Leader {
    replica: Replica,
    now: Time,
    /// The disk ids of the nodes, by node id.
    disks: Vec<Incarnation>,
    effects: Effects,
    /// The answers of the wal thread and of the followers that are on their way, oldest first.
    answers: VecDeque<Input>,
    completed: u64,
}

/// Updates a key on the leader of three nodes with history, and waits until all three have the entry.
pub(crate) fn lone_write() -> Run {
    let mut cluster = MemoryCluster::new(3);
    for number in 0..KEYS {
        cluster.execute(&update(&key(number)));
    }
    let mut leader = Leader {
        disks: cluster.nodes.iter().map(|node| node.replica.hello().incarnation).collect(),
        replica: cluster.nodes.swap_remove(0).replica,
        now: cluster.now,
        effects: Effects::default(),
        answers: VecDeque::new(),
        completed: 0,
    };
    // An io thread encodes the commands and computes their checksums.
    let commands: Vec<(Bytes, u32)> = (0..KEYS).map(encoded_update).collect();
    Box::new(move |times| {
        for number in 0..times {
            let (body, checksum) = commands[(mixed(number) % KEYS) as usize].clone();
            leader.write(body, checksum);
        }
        assert_eq!(leader.completed, times);
        assert_eq!(leader.replica.store().keys(), KEYS);
    })
}

fn encoded_update(number: u64) -> (Bytes, u32) {
    let mut body = Vec::new();
    update(&key(number)).encode(&mut body);
    let checksum = Entry::checksum(&body);
    (body.into(), checksum)
}

impl Leader {
    fn write(&mut self, body: Bytes, body_checksum: u32) {
        self.turn(Input::Request(Request::Propose {
            may_forward: false,
            reply_to: ReplyTo::default(),
            body,
            body_checksum,
            session: SessionId(0),
            sequence: Sequence(0),
            user: UserId::ANONYMOUS,
            credential: Default::default(),
            deadline: self.now + Span::secs(1),
        }));
        while let Some(answer) = self.answers.pop_front() {
            self.turn(answer);
        }
    }

    /// Makes the calls of one iteration of the server's raft loop.
    fn turn(&mut self, input: Input) {
        self.now += TURN;
        let now = self.now;
        self.replica.set_process_memory(black_box(ProcessMemory::default()));
        self.replica.set_wall_clock(now, LogTime(WALL_CLOCK_MS + now.since(Time(0)).as_millis()));
        self.replica.step(now, input);
        self.replica.step(now, Input::Tick);
        while self.dispatch() {}
        self.replica.set_unsent_results(|_| 0);
        black_box((self.replica.offer_to_clients(), self.replica.hold(now), self.replica.next_deadline()));
    }

    /// Returns whether there are more effects.
    fn dispatch(&mut self) -> bool {
        let Leader { replica, now, disks, effects, answers, completed } = self;
        replica.set_undelivered(0);
        replica.effects(*now, effects);
        effects.deliver(|effect| match effect {
            Effect::Append(append) => {
                answers.push_back(Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 100 });
                replica.recycle(append.entries);
            }
            Effect::Messages(messages) => answers.extend(messages.filter_map(|sent| acknowledge(sent, disks, replica))),
            Effect::Completions(completions) => {
                for (_, completion) in completions {
                    assert!(matches!(completion, Completion::Write { result: WriteResult::Done(_, Index(1..)), .. }));
                    *completed += 1;
                }
            }
            _ => panic!("a write has no other effect"),
        })
    }
}

/// The reply of a follower that has all entries.
fn acknowledge(sent: PeerMessage, disks: &[Incarnation], replica: &mut Replica) -> Option<Input> {
    let PeerMessage::Envelope(Envelope { cluster, from, to, term, message, .. }) = sent else { return None };
    let Message::AppendEntries(append) = message else { return None };
    let matched = append.entries.last().map_or(append.previous.index, |entry| entry.header.id.index);
    let reply = AppendReply { round: append.round, matched, sync_us: 100, ..AppendReply::default() };
    replica.recycle(append.entries);
    let incarnation = disks[to.0 as usize];
    Some(Input::Peer(Envelope { cluster, incarnation, from: to, to: from, term, message: Message::AppendReply(reply) }))
}
