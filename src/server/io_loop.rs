//! One io thread: its own poll and its clients' sockets. In each iteration: poll; take what came back from the raft
//! thread; read and decode; ask one permission for all reads and send one batch; one write per connection with replies;
//! then events and postponed answers, up to a budget.
//!
//! Only the reading of a client's socket can refuse work (C-26): a request takes a credit when it is decoded, and without
//! a credit, a buffer or room for replies the connection waits in a FIFO and its socket stays unread.

mod clients;
mod process;
mod threads;
mod unsent;

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use engine::kv::Reader;
use engine::limits;
use engine::mailbox::{Batch as _, Flush, Receiver, Sender};
use engine::metrics::{Counter, Measure, Recorder};
use engine::node::caller::Caller;
use engine::node::checks::SizeLimits;
use engine::node::receipt::What;
use engine::node::redis::FrontEnd;
use engine::node::requests::{Answer, ExplainedRead, RequestTable};
use engine::pool::Buffers;
use engine::time::{Span, Time};
use log::warn;
use mio::event::Event;
use mio::{Events, Poll};

use super::process::Process;
use super::raft_loop::{Completions, Requests};
use super::settings::Live;
use super::threads::Place;
use crate::net::accept::Listeners;
use crate::net::patience::Patience;
use crate::net::peer::PeerConnection;
use crate::net::port::Port;
use crate::net::refusals::Cause;
use crate::net::sockets::{Key, Ready, Sockets, WAKER};
use crate::net::stream::{Origin, Stream};
use crate::system;
use clients::{id_of, Backlog, Client, Verdicts};
pub(super) use threads::{spawn_all, IoThreads};
use unsent::Unsent;

/// How clients' sockets come to the io threads.
enum Source {
    /// Io-0 accepts, and hands each socket to the loop with the fewest connections: to io-1, io-2, ...
    Accepts(Vec<Sender<Vec<Stream>>>),
    /// The others are given theirs.
    HandedOver(Receiver<Vec<Stream>>),
}

/// An io thread's ends of its links.
struct Links {
    requests: Sender<Requests>,
    completions: Receiver<Completions>,
    /// To the bulk worker: connections of clients that save a snapshot.
    fetchers: Sender<Vec<(PeerConnection, Caller)>>,
}

/// What an io thread is made of.
pub(super) struct IoLoop {
    /// Which of the io threads.
    number: u16,
    place: Place<Poll>,
    source: Source,
    links: Links,
    reader: Reader,
    buffers: Buffers,
    /// The largest frame that a client may send.
    frame_bytes_max: usize,
    /// Only io-0 listens.
    clients: Sockets<Client>,
    /// Checks, admits and answers the clients' requests.
    table: RequestTable,
    redis: FrontEnd,
    process: Arc<Process>,
    recorder: Recorder,
    /// Connections that may have something to read.
    readable: Vec<Key>,
    /// Connections with replies to send.
    unsent: Unsent,
    /// Output that is written after the replies.
    backlog: Backlog,
    verdicts: Verdicts,
    /// Connections that wait for a credit, a buffer, or room; each once, in the order in which they came.
    paused: VecDeque<Key>,
    /// Since they were last looked at, something has come back that paused connections wait for.
    resumable: bool,
    /// Paused connections are being tried again.
    resuming: bool,
    /// When connections are looked at for their patience.
    next_sweep: Time,
    /// Answers in hand; empty between iterations.
    due: Vec<Answer>,
}

impl IoLoop {
    fn new(
        number: u16,
        place: Place<Poll>,
        listeners: Listeners,
        source: Source,
        links: Links,
        reader: Reader,
        process: Arc<Process>,
    ) -> io::Result<IoLoop> {
        let Process { published, config, live, pool, .. } = &*process;
        Ok(IoLoop {
            number,
            clients: Sockets::new(place.wait.registry().try_clone()?, listeners)?,
            place,
            source,
            links,
            reader,
            buffers: pool.buffers(),
            frame_bytes_max: live.frame_bytes_max(),
            table: RequestTable::new(number, published.clone(), config.credits, size_limits(live))
                .with_batch_bytes_max(config.budgets.batch),
            redis: FrontEnd::new(process.redis.clone(), system::random()?),
            recorder: process.recorder(),
            unsent: Unsent::new(config.budgets.unsent),
            process,
            readable: Vec::new(),
            backlog: Backlog::default(),
            verdicts: Verdicts::default(),
            paused: VecDeque::new(),
            resumable: false,
            resuming: false,
            next_sweep: Time(0),
            due: Vec::new(),
        })
    }

    fn run(mut self) {
        let mut events = Events::with_capacity(1024);
        while !self.place.stop.is_asked() {
            self.turn(&mut events);
        }
        self.finish(&mut events);
    }

    /// One iteration.
    fn turn(&mut self, events: &mut Events) {
        self.sleep(events);
        let now = system::now();
        events.iter().filter(|event| event.token() != WAKER).for_each(|event| self.ready(event));
        self.take_completions();
        self.announce_leader();
        self.adopt(now);
        self.frame_bytes_max = self.process.live.frame_bytes_max();
        self.table.set_sizes(size_limits(&self.process.live));
        self.resume_paused(now);
        self.measured(Measure::DecodeUs, !self.readable.is_empty(), |this| this.read_clients(now));
        self.answer_by_lease();
        self.send_requests(now);
        self.links.fetchers.flush();
        self.refuse_late_reads(now);
        self.verify_logins(now);
        self.measured(Measure::ReplyUs, !self.unsent.keys.is_empty(), |this| this.flush_clients(now));
        self.send_backlog(now);
        self.process.gauges.set_credits(self.number, self.table.credits());
        self.sweep(now);
    }

    /// Sends the batch of this turn, with one permission for its reads.
    fn send_requests(&mut self, now: Time) {
        let was_full = self.table.is_full();
        let batch = self.links.requests.batch();
        self.table.tend_watches(now, batch.requests());
        if let Some(ExplainedRead { reply_to, token, taken }) = self.table.end_turn(batch.requests()) {
            batch.explain_last(reply_to, What::Read(token), taken);
        }
        if !batch.is_empty() {
            batch.note_turn(now);
        }
        if self.links.requests.flush_deferrable(Requests::deferrable_writes) != Flush::Busy {
            self.table.batch_sent();
        }
        self.resumable |= was_full && !self.table.is_full() && !self.paused.is_empty();
    }

    /// Does it, and measures how long that takes if there is something to do.
    fn measured(&mut self, measure: Measure, has_work: bool, work: impl FnOnce(&mut IoLoop)) {
        if !has_work {
            return work(self);
        }
        let begun = system::now();
        work(self);
        self.recorder.measure(measure, system::now().since(begun).as_micros());
    }

    /// One more turn: what waited in sockets while the lead was handed over is told who leads now. Then everybody who is owed an
    /// answer may still get it, for a moment; nothing new is read.
    fn finish(&mut self, events: &mut Events) {
        let begun = system::now();
        let end = begun + Span::millis(limits::STOP_PATIENCE_MS);
        self.read_clients(begun);
        self.resume_paused(begun);
        self.send_requests(begun);
        self.readable.clear();
        self.paused.clear();
        loop {
            let now = system::now();
            self.take_completions();
            self.flush_clients(now);
            self.send_backlog(now);
            let owed = self.clients.iter_mut().any(|(_, client)| client.is_owed_something());
            if !owed || now >= end {
                return;
            }
            if let Err(error) = self.place.wait.poll(events, Some(Duration::from_millis(5))) {
                warn!("an io thread cannot poll while it stops: {error}");
                return;
            }
            events.iter().filter(|event| event.token() != WAKER).for_each(|event| self.ready(event));
        }
    }

    fn sleep(&mut self, events: &mut Events) {
        let accepts = self.clients.listeners.due();
        let has_output = !self.unsent.keys.is_empty() || !self.backlog.is_empty() || self.table.has_logins();
        let busy = accepts == Time(0)
            || !self.readable.is_empty()
            || has_output
            || self.resumable
            || self.table.has_unasked_reads();
        let alarm = self.table.next_deadline();
        let timeout = if busy || !self.may_sleep() {
            Some(Duration::ZERO)
        } else if alarm != Time::NEVER {
            let left = Duration::from(alarm - system::now()).max(Duration::from_millis(1));
            let look_ms = if self.paused.is_empty() { limits::SWEEP_MS } else { limits::PAUSED_LOOK_MS };
            Some(left.min(Duration::from_millis(look_ms)))
        } else if !self.paused.is_empty() {
            // Buffers come back, and the bound of uncommitted bytes is left, without a wake.
            Some(Duration::from_millis(limits::PAUSED_LOOK_MS))
        } else if !self.clients.is_empty() {
            Some(Duration::from_millis(limits::SWEEP_MS))
        } else {
            None
        };
        let timeout = match accepts {
            Time::NEVER => timeout,
            again => {
                let left = Duration::from(again.since(system::now())).max(Duration::from_millis(1));
                Some(timeout.unwrap_or(left).min(left))
            }
        };
        match timeout {
            Some(Duration::ZERO) => {}
            Some(_) => self.buffers.rest(),
            None => {
                self.buffers.trim();
                self.table.release_memory();
                self.backlog = Backlog::default(); // it is empty: only its memory goes
            }
        }
        if let Err(error) = self.place.wait.poll(events, timeout) {
            if error.kind() != io::ErrorKind::Interrupted {
                panic!("an io thread cannot poll: {error}");
            }
            events.clear();
        }
        self.place.parking.awake();
    }

    fn may_sleep(&self) -> bool {
        self.place.parking.may_sleep(|| {
            let handed_over = match &self.source {
                Source::Accepts(others) => {
                    others.iter().any(Sender::can_flush) || self.clients.listeners.has_arrivals()
                }
                Source::HandedOver(sockets) => !sockets.is_empty(),
            };
            let can_flush = self.links.requests.can_flush() || self.links.fetchers.can_flush();
            !handed_over
                && self.links.completions.is_empty()
                && self.verdicts.is_empty()
                && !can_flush
                && !self.place.stop.is_asked()
        })
    }

    fn ready(&mut self, event: &Event) {
        let Some(Ready { key, readable, writable, ends }) = self.clients.ready(event) else { return };
        self.clients[key].ends |= ends;
        if readable {
            self.clients[key].is_drained = false;
            self.note_readable(key);
        }
        if writable {
            self.note_unsent(key);
        }
    }

    /// New sockets: accepted here, or handed over by io-0.
    fn adopt(&mut self, now: Time) {
        let mut adopted = Vec::new(); // allocates only when there is something
        match &mut self.source {
            Source::Accepts(others) => {
                let Process { gauges, clients_max, .. } = &*self.process;
                let (refused, accepted) =
                    hand_out(now, &mut self.clients.listeners, others, &self.process, &mut adopted);
                if refused > 0 {
                    self.recorder.add(Counter::ClientConnectionsRefused, refused);
                    let what = || format!("closed a new connection, because {clients_max} are open");
                    gauges.refusals.refused(now, Port::Clients, Cause::Limit, refused, what);
                }
                if let Err(error) = accepted {
                    let what = || format!("cannot accept a client ({error})");
                    gauges.refusals.refused(now, Port::Clients, Cause::Limit, 1, what);
                }
                for other in others {
                    other.flush();
                }
            }
            Source::HandedOver(sockets) => {
                while let Some(mut batch) = sockets.take() {
                    adopted.append(&mut batch);
                }
            }
        }
        for stream in adopted {
            self.add(now, stream);
        }
    }

    fn add(&mut self, now: Time, stream: Stream) {
        if self.clients.len() >= limits::CLIENT_CONNECTIONS_MAX {
            self.recorder.count(Counter::ClientConnectionsRefused);
            self.process.gauges.refusals.closed(now, Port::Clients, Cause::Limit, &stream);
            self.process.gauges.clients[usize::from(self.number)].fetch_sub(1, Ordering::Relaxed);
            return;
        }
        self.recorder.count(Counter::ClientConnections);
        self.recorder.add(Counter::ClientConnectionsPlain, (stream.origin() == Origin::Plain).into());
        match self.clients.insert(Some(Patience::CLIENT), Client::new(now, stream)) {
            Ok(key) => {
                self.open_redis(now, key);
                self.note_readable(key);
            }
            Err((error, _)) => {
                warn!("cannot use a client's connection: {error}");
                self.process.gauges.clients[usize::from(self.number)].fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    fn note_readable(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else { return };
        if !std::mem::replace(&mut client.is_readable, true) {
            self.readable.push(key);
        }
    }

    fn note_unsent(&mut self, key: Key) {
        if let Some(client) = self.clients.get_mut(key) {
            self.unsent.note(key, client);
        }
    }

    fn close(&mut self, key: Key) {
        drop(self.take_out(key));
    }

    /// The client is to be sent a snapshot: the bulk worker has files, and goes on with its connection. What comes faster than it
    /// can look at is closed, because each of these connections holds a buffer.
    fn hand_over(&mut self, key: Key) {
        let Some(client) = self.take_out(key) else { return };
        if self.links.fetchers.batch().len() < limits::BACKUPS_WAITING_MAX {
            self.links.fetchers.batch().push((client.connection.hand_over(), client.owed.caller));
        }
    }

    /// Forgets a client and takes its socket out of the poll.
    fn take_out(&mut self, key: Key) -> Option<Client> {
        let (client, _) = self.clients.take(key)?;
        self.table.closed(id_of(key), &client.owed, self.links.requests.batch().requests());
        if let Some(redis) = &client.redis {
            self.redis.close(redis);
        }
        self.unsent.forget(&client);
        self.process.gauges.clients[usize::from(self.number)].fetch_sub(1, Ordering::Relaxed);
        Some(client)
    }
}

fn size_limits(live: &Live) -> SizeLimits {
    SizeLimits { key_bytes_max: live.key_bytes_max(), value_bytes_max: live.value_bytes_max() }
}

/// Takes waiting sockets; each goes to the loop with the fewest connections. What is beyond the bound is closed, and counted.
fn hand_out(
    now: Time,
    listeners: &mut Listeners,
    others: &mut [Sender<Vec<Stream>>],
    process: &Process,
    adopted: &mut Vec<Stream>,
) -> (u64, io::Result<()>) {
    let (counts, mut refused) = (&process.gauges.clients, 0);
    let accepted = listeners.accept(now, limits::CLIENT_ACCEPTS_PER_TURN, |mut stream| {
        if !process.admits(now, &mut stream) {
            return;
        }
        if process.gauges.clients_open() >= process.clients_max {
            refused += 1;
            return;
        }
        let fewest = (0..counts.len()).min_by_key(|i| counts[*i].load(Ordering::Relaxed)).unwrap_or(0);
        counts[fewest].fetch_add(1, Ordering::Relaxed);
        match fewest.checked_sub(1) {
            None => adopted.push(stream),
            Some(other) => others[other].batch().push(stream),
        }
    });
    (refused, accepted)
}
