//! A test rig with two Redis or etcd connections. Each runs on the production connection loop, with a store in place of the replica. Tests,
//! fuzz targets and instruction counts use the rig.

use std::sync::Arc;

use base::metrics::Metrics;
use base::pool::Pool;
use base::time::{Span, Time};
use engine::replica::{Completion, Credential, Published, Request, WriteResult};
use engine::service::{Caller, SizeLimits};
use front::redis::{self, Mode};
use front::{Accepted, Connections, Protocol, Settings};
use kv::sessions::Origin;
use kv::{Executed, Outcome, Reply, Store};
use protocol::LogTime;
use protocol::command::Command;
use protocol::forward::{ForwardResult, Write};
use protocol::history::HistoryAction;
use protocol::reply::Reason;

use crate::memory::{MemoryHost, unlimited};
use crate::resp;

/// A wall clock that is far from log time, which starts at 0.
pub const WALL_CLOCK_MS: u64 = 2_000_000_000_000;
const CREDITS: u32 = 16;

pub struct Rig {
    pub store: Store,
    pub log_time: LogTime,
    /// If set, every write gets this result and is not executed.
    pub result: Option<ForwardResult>,
    /// If set, every removal of a range is refused for this reason.
    pub range_refusal: Option<Reason>,
    /// If set, every request to serve a read is refused for this reason.
    pub refusal: Option<Reason>,
    /// If set, the server sees more unread input after each packet.
    pub has_unread: bool,
    /// If set, a request that needs more than a store gets no answer. Otherwise it fails the test.
    pub may_leave_unanswered: bool,
    /// The last packet made the server close its connection.
    pub is_closed: bool,
    /// The largest number of requests that were in flight at a time.
    pub most_in_flight: usize,
    /// The number of times that writes were completed together. A log would need a sync for each.
    pub syncs: usize,
    credits: u32,
    /// Each connection has its own loop, as on two io threads.
    loops: [Connections; 2],
    host: MemoryHost,
    requests: Vec<Request>,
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
        Rig::with(Protocol::Redis(Mode::Plain), unlimited(credits))
    }

    /// A rig with the setting `redis-flush-db0`.
    pub fn flushing_db0() -> Rig {
        let settings = redis::Settings { may_flush_db0: true, leader_wait: Span::secs(1), ..Default::default() };
        let redis = Arc::new(redis::Shared::new(settings, Time(0), 0));
        Rig::with(Protocol::Redis(Mode::Plain), Settings { redis, ..unlimited(CREDITS) })
    }

    /// A rig whose store has history, as the etcd port needs.
    pub fn with_history(protocol: Protocol) -> Rig {
        let (mut rig, mut body) = (Rig::with(protocol, unlimited(CREDITS)), Vec::new());
        Command::History(HistoryAction::On).encode(&mut body);
        let (user, session, sequence) = Default::default();
        apply(&mut rig.store, Write { user, session, sequence, body: body.into(), timeout_ms: 0 }, LogTime(0));
        rig
    }

    pub fn native() -> Rig {
        Rig::with(Protocol::Native, unlimited(CREDITS))
    }

    fn with(protocol: Protocol, settings: Settings) -> Rig {
        let (store, mut host, pool) = (Store::new(), MemoryHost::default(), Pool::new(1 << 24));
        let settings = Settings { wall_clock: || WALL_CLOCK_MS, ..settings };
        let published = Arc::new(Published::new(Time(0)));
        published.set_replayed_at(protocol::Index(1));
        let loops = std::array::from_fn(|_| {
            let mut front = Connections::new(
                settings.clone(),
                published.clone(),
                store.reader(),
                pool.buffers(),
                Metrics::default().recorder(),
            );
            let id = host.connect().id;
            front.open(Time(0), Accepted { id, protocol, caller: Caller::default(), needs_restricted_default: false });
            front
        });
        Rig {
            store,
            log_time: LogTime(0),
            result: None,
            range_refusal: None,
            refusal: None,
            has_unread: false,
            may_leave_unanswered: false,
            is_closed: false,
            most_in_flight: 0,
            syncs: 0,
            credits: settings.credits,
            loops,
            host,
            requests: Vec::new(),
        }
    }

    pub fn set_sizes(&mut self, sizes: SizeLimits) {
        self.loops.iter_mut().for_each(|front| front.service_mut().set_sizes(sizes));
    }

    /// Sends commands in one packet, and returns their replies. Both are separated by `; `.
    pub fn ask(&mut self, who: usize, commands: &str) -> String {
        replies(self.send(who, &resp::packet(&commands.split("; ").collect::<Vec<_>>()))).join("; ")
    }

    /// Runs the loop of connection `who` until the packet is answered. Requests complete only when the loop has nothing else to do.
    pub fn send(&mut self, who: usize, packet: &[u8]) -> &[u8] {
        let (now, socket) = (Time(0) + Span::millis(self.log_time.0), &mut self.host.sockets[who]);
        socket.output.clear();
        socket.input.extend(packet);
        socket.has_partial_input = self.has_unread;
        self.loops[who].readable(socket.id, false);
        loop {
            let front = &mut self.loops[who];
            while front.is_busy() {
                front.read(now, &mut self.host);
                front.take_requests(&mut self.requests, &self.host);
                front.batch_sent();
                front.write(now, &mut self.host);
            }
            if self.requests.is_empty() {
                if !self.may_leave_unanswered {
                    assert_eq!(front.service().credits(), self.credits);
                }
                self.is_closed = self.host.sockets[who].is_closed;
                return &self.host.sockets[who].output;
            }
            self.most_in_flight = self.most_in_flight.max(self.requests.len());
            self.complete(who);
        }
    }

    /// Completes pending requests. If the last is a read, it completes before the writes that precede it, as it would under a read lease.
    fn complete(&mut self, who: usize) {
        let first =
            if matches!(self.requests.last(), Some(Request::Read { .. })) { self.requests.len() - 1 } else { 0 };
        self.syncs += usize::from(self.requests[first..].iter().any(|one| matches!(one, Request::Relay { .. })));
        for request in self.requests.drain(first..) {
            let completion = match request {
                Request::Read { token, .. } => {
                    let result = self.refusal.map_or(Ok(self.store.applied()), |reason| Err((reason, None)));
                    Completion::Read { token, result }
                }
                Request::Relay { reply_to, write, waits_for_apply: true, .. } => {
                    match apply(&mut self.store, write, self.log_time) {
                        (Executed { outcome: Outcome::TransactionResult { held }, revision }, Some(results)) => {
                            Completion::TransactionResult { reply_to, held, revision, results }
                        }
                        (Executed { outcome, revision }, _) => {
                            Completion::Write { reply_to, result: WriteResult::Done(outcome, revision), credit: true }
                        }
                    }
                }
                Request::Relay { reply_to, write, .. } => {
                    let refusal = self.range_refusal.filter(|_| has_range(&write)).map(ForwardResult::NotExecuted);
                    let result = refusal.or(self.result.clone()).unwrap_or_else(|| {
                        match apply(&mut self.store, write, self.log_time) {
                            (_, Some(results)) => ForwardResult::Many(results.to_vec().into()),
                            (executed, None) => executed.result(),
                        }
                    });
                    Completion::Relayed { reply_to, result }
                }
                _ if self.may_leave_unanswered => continue,
                other => panic!("{other:?}"),
            };
            self.loops[who].complete(completion);
        }
    }
}

impl Rig {
    #[track_caller]
    pub fn check(&mut self, commands: &str, expected: &str) {
        resp::assert_replies(&self.ask(0, commands), expected);
    }

    /// Like [`Rig::check`], but a failure cites `rule`.
    #[track_caller]
    pub fn check_rule(&mut self, rule: &str, commands: &str, expected: &str) {
        let replies = self.ask(0, commands);
        assert!(resp::replies_match(&replies, expected), "{rule}:\n{replies:.2000}\nis not\n{expected}");
    }

    pub fn refusing(reason: Reason) -> Rig {
        let mut rig = Rig::new();
        (rig.refusal, rig.result) = (Some(reason), Some(ForwardResult::NotExecuted(reason)));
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

fn has_range(write: &Write) -> bool {
    Command::decode(&write.body).is_ok_and(|command| command.accesses().any(|access| access.to.is_some()))
}

fn apply(
    store: &mut Store,
    Write { user, session, sequence, mut body, .. }: Write,
    log_time: LogTime,
) -> (Executed, Option<Arc<[u8]>>) {
    Credential::take(&mut body);
    let body = if Command::is_dated(&body) { engine::replica::as_of(&body, WALL_CLOCK_MS) } else { body };
    let (revision, command) = (store.applied().next(), Command::decode(&body).expect("a command"));
    let Reply::Executed(executed) = store.execute(revision, Origin { session, sequence, user, log_time }, &command)
    else {
        panic!("nobody asks for a fate")
    };
    store.publish(revision);
    (executed, store.take_results())
}

pub fn replies(mut bytes: &[u8]) -> Vec<String> {
    std::iter::from_fn(|| (!bytes.is_empty()).then(|| resp::reply(&mut bytes).expect("a whole reply"))).collect()
}
