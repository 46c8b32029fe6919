//! The Redis front end with two connections, a request table and a store, turned by hand: for tests, fuzzing and instruction counts.

use std::sync::Arc;

use engine::kv::sessions::Origin;
use engine::kv::{Reader, Reply, Store};
use engine::node::checks::SizeLimits;
use engine::node::redis::{Client, FrontEnd, Mode, Settings, Shared, Step, Turn};
use engine::node::requests::{Answer, Connection, Owed, RequestTable};
use engine::replica::{Completion, ConnectionId, Published, Request};
use engine::time::{Span, Time};
use protocol::command::Command;
use protocol::forward::{Verdict, Write};
use protocol::reply::Reason;
use protocol::LogTime;

use crate::resp;

/// Far from log time, which begins at 0.
pub const WALL_CLOCK_MS: u64 = 2_000_000_000_000;
const CREDITS: u32 = 16;

pub struct Rig {
    pub store: Store,
    pub table: RequestTable,
    pub log_time: LogTime,
    /// The end of all writes, in place of their execution.
    pub verdict: Option<Verdict>,
    /// Why no read is permitted.
    pub refusal: Option<Reason>,
    /// More bytes wait in the socket, behind the packet.
    pub has_unread: bool,
    /// The last packet made the front end close its connection.
    pub is_closed: bool,
    /// The most requests that were under way at a time.
    pub most_under_way: usize,
    credits: u32,
    reader: Reader,
    /// Each as on an io thread of its own.
    connections: [(FrontEnd, Client, Owed); 2],
    out: Vec<u8>,
    batch: Vec<Request>,
    due: Vec<Answer>,
}

impl Default for Rig {
    fn default() -> Rig {
        Rig::new()
    }
}

impl Rig {
    pub fn new() -> Rig {
        Rig::with_credits(CREDITS)
    }

    pub fn with_credits(credits: u32) -> Rig {
        let (store, shared) = (Store::new(), Arc::new(Shared::new(Settings::default(), Time(0), 0)));
        let sizes = SizeLimits { key_bytes_max: 4096, value_bytes_max: 1 << 20 };
        let connect = |_| {
            let front = FrontEnd::new(shared.clone(), 0);
            let client = front.open(Time(0), Mode::Plain, "here".to_owned());
            (front, client, Owed::default())
        };
        Rig {
            reader: store.reader(),
            store,
            table: RequestTable::new(0, Arc::new(Published::new(Time(0))), credits, sizes),
            log_time: LogTime(0),
            verdict: None,
            refusal: None,
            has_unread: false,
            is_closed: false,
            most_under_way: 0,
            credits,
            connections: std::array::from_fn(connect),
            out: Vec::new(),
            batch: Vec::new(),
            due: Vec::new(),
        }
    }

    /// Commands, separated by `; `, in one packet; their replies likewise.
    pub fn ask(&mut self, who: usize, commands: &str) -> String {
        replies(self.send(who, &resp::packet(&commands.split("; ").collect::<Vec<_>>()))).join("; ")
    }

    /// Turns until the packet is answered.
    pub fn send(&mut self, who: usize, mut packet: &[u8]) -> &[u8] {
        self.out.clear();
        self.connections[who].1.received();
        loop {
            let step = self.take(who, &mut packet);
            self.table.end_turn(&mut self.batch);
            self.table.batch_sent();
            self.most_under_way = self.most_under_way.max(self.batch.len());
            if self.batch.is_empty() && step != Step::Again {
                assert!(matches!(step, Step::Needs(_) | Step::Close), "{step:?} for nothing");
                assert_eq!(self.table.credits(), self.credits);
                self.is_closed = step == Step::Close;
                if packet.is_empty() && !self.has_unread {
                    self.connections[who].1.all_taken();
                }
                return &self.out;
            }
            self.complete(who, !packet.is_empty() || self.has_unread);
        }
    }

    fn take(&mut self, who: usize, packet: &mut &[u8]) -> Step {
        let (front, client, owed) = &mut self.connections[who];
        let mut turn = Turn {
            now: Time(0) + Span::millis(self.log_time.0),
            wall_clock: || WALL_CLOCK_MS,
            table: &mut self.table,
            batch: &mut self.batch,
            pinned: &self.reader.pin(),
            connection: Connection { id: ConnectionId::default(), owed, out: &mut self.out },
            has_unread: self.has_unread,
        };
        loop {
            match front.take(client, packet, &mut turn) {
                Step::Taken { bytes, .. } => *packet = &packet[bytes..],
                step => return step,
            }
        }
    }

    /// A permission overtakes the writes before it, as under a lease.
    fn complete(&mut self, who: usize, has_more: bool) {
        let first = if matches!(self.batch.last(), Some(Request::Read { .. })) { self.batch.len() - 1 } else { 0 };
        for request in self.batch.drain(first..) {
            let completion = match request {
                Request::Read { token, .. } => {
                    let result = self.refusal.map_or(Ok(self.store.applied()), |reason| Err((reason, None)));
                    Completion::Read { token, result }
                }
                Request::Relay { reply_to, write, .. } => {
                    let verdict = self.verdict.clone().unwrap_or_else(|| apply(&mut self.store, write, self.log_time));
                    Completion::Relayed { reply_to, verdict }
                }
                other => panic!("{other:?}"),
            };
            self.table.complete(completion, &mut self.due);
        }
        let (_, client, owed) = &mut self.connections[who];
        for answer in self.due.drain(..) {
            client.hear(self.table.hear(answer, owed).expect("nobody logs in"), has_more, &mut self.out);
        }
    }
}

/// Shorthands for tests.
impl Rig {
    #[track_caller]
    pub fn check(&mut self, commands: &str, expected: &str) {
        resp::assert_replies(&self.ask(0, commands), expected);
    }

    pub fn refusing(reason: Reason) -> Rig {
        let mut rig = Rig::new();
        (rig.refusal, rig.verdict) = (Some(reason), Some(Verdict::NotExecuted(reason)));
        rig
    }

    pub fn fill(&mut self, prefix: &str, thousands: usize) {
        for thousand in 0..thousands {
            let pairs: String = (0..1000).map(|n| format!(" {prefix}{thousand:02}{n:03} v")).collect();
            self.check(&format!("MSET{pairs}"), "+OK");
        }
    }

    pub fn scan(&mut self, who: usize, arguments: &str) -> (String, Vec<String>) {
        let reply = self.ask(who, &format!("SCAN {arguments}")).replace(['[', ']'], "");
        let mut words = reply.split_whitespace().map(str::to_owned);
        (words.next().expect("a cursor"), words.collect())
    }
}

fn apply(store: &mut Store, Write { user, session, sequence, body }: Write, log_time: LogTime) -> Verdict {
    let body = if Command::is_dated(&body) { engine::replica::as_of(&body, WALL_CLOCK_MS) } else { body };
    let (revision, command) = (store.applied().next(), Command::decode(&body).expect("a command"));
    let Reply::Executed(executed) = store.execute(revision, Origin { session, sequence, user, log_time }, &command)
    else {
        panic!("nobody asks for a fate")
    };
    store.publish(revision);
    store.take_results().map_or_else(|| executed.verdict(), |results| Verdict::Many(results.to_vec().into()))
}

pub fn replies(mut bytes: &[u8]) -> Vec<String> {
    std::iter::from_fn(|| (!bytes.is_empty()).then(|| resp::reply(&mut bytes).expect("a whole reply"))).collect()
}
