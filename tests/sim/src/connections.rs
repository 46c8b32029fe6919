//! A node's ends of its clients' connections, without sockets. What is decided about a request is decided by the shipped table.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use engine::kv::Reader;
use engine::limits;
use engine::node::caller::Caller;
use engine::node::checks::SizeLimits;
use engine::node::requests::{self, Answer, Owed, RequestTable, Taken};
use engine::replica::{Completion, ConnectionId, Published, Request};
use engine::time::Time;
use protocol::split;

use crate::oracle::violated;
use crate::random::Random;
use crate::redis::{self, RedisClient};

/// Generous: the simulator's frames are small.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// Of 1,000 reads so many find their client busy with earlier replies.
const BUSY_CLIENTS: u64 = 20;

pub struct Connections {
    table: RequestTable,
    reader: Reader,
    credits_max: u32,
    /// By slot.
    open: BTreeMap<u32, Open>,
    generation: u32,
    /// Frames that were not taken yet, in the order in which they came.
    unread: VecDeque<(ConnectionId, Vec<u8>)>,
    /// For the replica.
    batch: Vec<Request>,
    due: Vec<Answer>,
    random: Random,
    pub redis: Option<RedisClient>,
}

struct Open {
    generation: u32,
    owed: Owed,
}

/// An encoded reply on its way out.
pub struct Outgoing {
    pub connection: ConnectionId,
    pub frame: Vec<u8>,
}

impl Connections {
    pub fn new(
        reader: Reader,
        published: Arc<Published>,
        credits: u32,
        random: Random,
        redis: Option<RedisClient>,
    ) -> Self {
        let sizes = SizeLimits { key_bytes_max: limits::KEY_BYTES_MAX, value_bytes_max: limits::VALUE_BYTES_MAX };
        Self {
            table: RequestTable::new(0, published, credits, sizes),
            reader,
            credits_max: credits,
            open: BTreeMap::new(),
            generation: 0,
            unread: VecDeque::new(),
            batch: Vec::new(),
            due: Vec::new(),
            random,
            redis,
        }
    }

    pub fn accept(&mut self, caller: Caller) -> ConnectionId {
        self.generation += 1;
        // Slots are used again as soon as they are free: late completions must not reach the new connection.
        let slot = (0..).find(|slot| !self.open.contains_key(slot)).expect("connections are few");
        let owed = Owed::to(caller);
        self.open.insert(slot, Open { generation: self.generation, owed });
        ConnectionId { slot, generation: self.generation }
    }

    pub fn close(&mut self, connection: ConnectionId) {
        if find(&mut self.open, connection).is_some() {
            let closed = self.open.remove(&connection.slot).expect("just seen");
            self.table.closed(connection, &closed.owed, &mut self.batch);
        }
    }

    pub fn receive(&mut self, connection: ConnectionId, frame: Vec<u8>) {
        self.unread.push_back((connection, frame));
    }

    pub fn has_all_credits(&self) -> bool {
        self.table.credits() == self.credits_max && self.redis.as_ref().is_none_or(RedisClient::is_idle)
    }

    /// Whether a turn would do something now.
    pub fn wants_turn(&self) -> bool {
        let mut seen = Vec::new();
        let mut is_first = |connection: &ConnectionId| {
            let is_first = !seen.contains(connection);
            seen.push(*connection);
            is_first
        };
        !self.batch.is_empty()
            || self.table.has_unasked_reads()
            || self.redis.as_ref().is_some_and(RedisClient::wants_turn)
            || self.open.values().any(|open| open.owed.has_postponed())
            || self.unread.iter().any(|(connection, frame)| is_first(connection) && self.table.may_take(frame))
    }

    /// When it has something to refuse.
    pub fn next_deadline(&self) -> Time {
        self.table.next_deadline()
    }

    /// One turn of an io loop: answers what was postponed, and takes the frames that may be taken.
    pub fn turn(&mut self, now: Time, out: &mut Vec<Outgoing>) -> Vec<Request> {
        self.answer_postponed(out);
        let mut waiting = Vec::new();
        for (id, bytes) in std::mem::take(&mut self.unread) {
            let Some(open) = find(&mut self.open, id) else { continue };
            if waiting.contains(&id) || !open.owed.has_room(0, false) || !self.table.may_take(&bytes) {
                waiting.push(id);
                self.unread.push_back((id, bytes));
                continue;
            }
            let (frame, _) = split(&bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole");
            let mut replies = Vec::new();
            let mut connection = requests::Connection { id, owed: &mut open.owed, out: &mut replies };
            let taken = self.table.take(now, &frame, &mut connection, &mut self.reader, &mut self.batch);
            assert_eq!(taken, Taken::Done, "the simulator's clients ask nothing of a process");
            send(id, &replies, out);
        }
        if let Some(redis) = &mut self.redis {
            redis.take(now, &mut self.table, &mut self.batch, &self.reader.pin());
        }
        self.table.permit_by_lease(|| now, &mut self.due);
        self.table.tend_watches(now, &mut self.batch);
        self.table.end_turn(&mut self.batch);
        self.table.batch_sent();
        self.table.expire(now, &mut self.due);
        self.write_answers(out);
        std::mem::take(&mut self.batch)
    }

    /// Writes the answers that the replica's completions bring.
    pub fn complete(&mut self, completions: impl Iterator<Item = Completion>, out: &mut Vec<Outgoing>) {
        completions.for_each(|completion| self.table.complete(completion, &mut self.due));
        self.write_answers(out);
        let credits = self.table.credits();
        if credits > self.credits_max {
            violated("C-26: a credit comes back once", u32::MAX, format!("{credits} of {}", self.credits_max));
        }
    }

    fn write_answers(&mut self, out: &mut Vec<Outgoing>) {
        let pinned = self.reader.pin();
        for answer in self.due.drain(..) {
            let id = answer.connection();
            if let Some(redis) = self.redis.as_mut().filter(|_| id == redis::CONNECTION) {
                redis.hear(answer, &mut self.table);
                continue;
            }
            let Some(open) = find(&mut self.open, id) else {
                self.table.discard(answer, &mut self.batch);
                continue;
            };
            let unsent = if self.random.chance(BUSY_CLIENTS) { limits::CLIENT_OUT_BYTES_MAX } else { 0 };
            let has_room = open.owed.has_room(unsent, false);
            let mut replies = Vec::new();
            let mut connection = requests::Connection { id, owed: &mut open.owed, out: &mut replies };
            let end = self.table.answer(answer, &mut connection, has_room, &pinned, &mut self.batch);
            assert_eq!(end, None, "no client asks for a snapshot");
            send(id, &replies, out);
        }
    }

    fn answer_postponed(&mut self, out: &mut Vec<Outgoing>) {
        for (slot, Open { generation, owed }) in &mut self.open {
            if owed.has_postponed() {
                engine::mark!("simulation: read waited for its client");
                let (id, mut replies) = (ConnectionId { slot: *slot, generation: *generation }, Vec::new());
                let mut connection = requests::Connection { id, owed, out: &mut replies };
                self.table.answer_postponed(&mut connection, &self.reader.pin(), &mut self.batch);
                send(id, &replies, out);
            }
        }
    }
}

impl std::fmt::Debug for Connections {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} credits, {} unread", self.table.credits(), self.credits_max, self.unread.len())
    }
}

fn find(open: &mut BTreeMap<u32, Open>, connection: ConnectionId) -> Option<&mut Open> {
    open.get_mut(&connection.slot).filter(|open| open.generation == connection.generation)
}

/// Each reply travels alone.
fn send(connection: ConnectionId, mut replies: &[u8], out: &mut Vec<Outgoing>) {
    while let Some((_, length)) = split(replies, FRAME_BYTES_MAX).expect("undamaged") {
        let (frame, rest) = replies.split_at(length);
        out.push(Outgoing { connection, frame: frame.to_vec() });
        replies = rest;
    }
}
