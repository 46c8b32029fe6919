//! The raft thread: an event loop that owns the peer sockets and the replica.
//! It blocks only in its poll, and touches a file only when the node must stop.
//! Each iteration passes all input from sockets and mailboxes to the replica before running timers (C-15), and then dispatches
//! the resulting effects in one place.

mod snapshots;

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use base::mailbox::{Receiver, Sender};
use base::metrics::{Counter, Measure, Recorder};
use base::time::{Span, Time};
use datadir::data_directory::{FormerIdentity, State};
use diagnostics::EventKind;
use engine::node::receipt::{Explained, Trace, What};
use engine::replica::{
    ConditionChange, Effect, Effects, Enrolment, Input, LastCopy, Mark, PeerMessage, Published, Replica, Request, Stop,
};
use kv::memory_policy::Offer;
use log::{info, warn};
use mio::{Events, Poll};
use protocol::configuration::Configuration;
use protocol::format::Member;
use protocol::message::Message;
use protocol::reply::Role;
use protocol::{ClusterId, Index, LogTime, NodeId, Term};
use raft::{Append, Raft};

use super::bulk_worker::Job;
use super::names::{Found, LookUp, Purpose};
use super::wal_loop::{Appends, Persisted};
use crate::net::sockets::WAKER;
use crate::runtime::connections::peers::Peers;
use crate::runtime::diagnostics::Diagnostics;
use crate::runtime::lifecycle::start;
use crate::runtime::lifecycle::stop::{end, report_missing_copy};
use crate::runtime::plumbing::errands::Inbox;
use crate::runtime::plumbing::io_link::IoLink;
use crate::runtime::plumbing::threads::{Running, ThreadHandle, spawn};
use crate::runtime::shared::gauges::PeerGauges;
use crate::runtime::shared::live::Copied;
use crate::runtime::shared::process::Process;
use crate::runtime::witness::WitnessThreads;
use crate::supervisor::Watchdog;
use crate::{limits, system};

/// The raft thread's ends of its links.
pub(super) struct Links {
    /// Indexed by io thread.
    pub(super) io: Vec<IoLink>,
    pub(super) appends: Appends,
    pub(super) persisted: Receiver<Vec<Persisted>>,
    pub(super) jobs: Sender<Vec<Job>>,
    /// Results from the bulk worker.
    pub(super) done: Receiver<Vec<Input>>,
    pub(super) names: Sender<Vec<LookUp>>,
    pub(super) found: Receiver<Vec<Found>>,
    pub(super) errands: Inbox<Replica>,
    pub(super) witness: Arc<WitnessThreads>,
    /// Takes over the connections of members that ask for reports.
    pub(super) diagnostics: Arc<Diagnostics>,
}

pub(super) struct RaftLoop {
    replica: Replica,
    peers: Peers,
    handle: ThreadHandle<Poll>,
    links: Links,
    fetch: snapshots::Source,
    recorder: Recorder,
    process: Arc<Process>,
    /// The arrival time of the oldest write that is held for batching.
    waiting_since: Option<Time>,
    watchdog: Watchdog,
    /// Notifies the main thread during shutdown, once this node has given up leadership or no other node can take over.
    handed_over: Option<mpsc::Sender<()>>,
    has_begun_to_hand_over: bool,
    /// The time at which the thread ends at the latest, once it has been asked to stop.
    ends_by: Option<Time>,
    /// The cluster that this node belonged to when its damaged files were moved aside. The files are kept until the node is a voter there
    /// again (C-34).
    set_aside: Option<ClusterId>,
    /// Whether recovery truncated a torn tail of the log when this process started.
    is_torn: bool,
}

impl RaftLoop {
    pub(super) fn new(
        handle: ThreadHandle<Poll>,
        replica: Replica,
        peers: Peers,
        links: Links,
        process: Arc<Process>,
        watchdog: Watchdog,
        handed_over: mpsc::Sender<()>,
    ) -> RaftLoop {
        RaftLoop {
            replica,
            peers,
            handle,
            links,
            fetch: snapshots::Source::default(),
            recorder: process.recorder(),
            process,
            waiting_since: None,
            watchdog,
            handed_over: Some(handed_over),
            has_begun_to_hand_over: false,
            ends_by: None,
            set_aside: None,
            is_torn: false,
        }
    }

    /// Sets the cluster whose damaged files were set aside, if any.
    pub(super) fn with_data_set_aside(self, set_aside: Option<ClusterId>) -> RaftLoop {
        RaftLoop { set_aside, ..self }
    }

    /// Sets whether recovery truncated a torn tail of the log when this process started.
    pub(super) fn with_torn_tail(self, is_torn: bool) -> RaftLoop {
        RaftLoop { is_torn, ..self }
    }

    pub(super) fn spawn(self) -> io::Result<Running> {
        spawn("raft", self.handle.stop.clone(), move || self.run())
    }

    /// Runs until the thread is asked to stop. Each turn takes all input, runs the replica's batches, and then flushes
    /// the peers' sockets, so that load makes the batches larger instead of more frequent.
    fn run(mut self) {
        self.process.cores.pin_raft_thread();
        let mut events = Events::with_capacity(256);
        let mut effects = Effects::default();
        let mut seen = Seen::new(&self.replica.published());
        self.note_configuration(&mut seen);
        let mut offer = Offer::default();
        let mut settings = Copied::default();
        let mut busy = true; // a new replica may already have effects
        loop {
            if self.handle.stop.is_asked() {
                // The first call of `may_end` can make a safety copy due.
                busy |= self.ends_by.is_none();
                if self.may_end() {
                    break;
                }
            }
            self.sleep(&mut events, busy);
            let now = system::now();
            self.process.gauges.set_raft_turned(now);
            self.watchdog.turned(now);
            // This precedes the settings, because a new memory limit changes the default of `state-bytes-max`.
            super::memory::inform(now, &mut self.replica, &self.process);
            self.process.live.inform(now, &mut settings, &mut self.replica);
            self.replica.set_reachable(self.process.addresses.is_reachable());
            self.replica.set_wall_clock(now, LogTime(system::wall_clock_ms()));
            // Peers and the disk come before clients. Their acknowledgements commit the group in flight, so that new
            // writes need not wait for it.
            events.iter().filter(|event| event.token() != WAKER).for_each(|event| self.peers.ready(event));
            self.peers.read(now, &mut self.replica);
            self.hand_over_fetchers();
            self.take_persisted(now);
            self.take_requests(now);
            self.take_done(now);
            self.take_found(now);
            // Timers come after all input. If this thread has not run for a while, the heartbeat that proves the leader
            // alive may already be in a socket (C-15).
            self.peers.timers(now, &mut self.replica, self.links.names.batch());
            self.replica.step(now, Input::Tick);
            // Read the clock again. A follower's promise not to vote, on which read leases rely, must run from after the message arrived (C-14).
            let now = system::now();
            busy = self.dispatch(now, &mut effects, &mut seen);
            if self.process.gauges.is_stopping() {
                busy |= self.hand_over(now);
            }
            self.release_explained();
            seen.observe(now, &mut self.recorder, &self.process);
            // Each peer gets one write for the whole turn. The append has left already, so the disk works meanwhile.
            self.peers.flush(now, &mut self.replica);
            busy |= self.replica.set_unsent_results(|node| self.peers.unsent_results(node));
            self.flush_links();
            if super::memory::renew_offer(&mut offer, &self.replica, &self.process) {
                self.links.io.iter().for_each(|io| io.completions.wake_consumer());
            }
            self.publish_peers();
            // Other threads look at the replica between turns, when its state is that which it has published.
            if let Some(errand) = self.links.errands.take() {
                errand(&mut self.replica);
                // The errand may have given the replica work, such as the next request of a claim.
                busy = true;
            }
        }
        // The process is about to exit, and freeing the state machine key by key would only delay that.
        std::mem::forget(self);
    }

    /// The io threads have ended before this is called, so the log gets no more writes.
    fn may_end(&mut self) -> bool {
        let now = system::now();
        let is_first_call = self.ends_by.is_none();
        let ends_by = *self.ends_by.get_or_insert(now + Span::millis(limits::LAST_COPY_MS_MAX));
        let last_copy = self.replica.finish();
        if last_copy == LastCopy::Pending && now < ends_by {
            if is_first_call {
                self.links.jobs.batch().push(Job::Hurry);
            }
            return false;
        }
        report_missing_copy(last_copy);
        true
    }

    /// Advances the leadership transfer at shutdown. Returns true if there are effects to dispatch.
    fn hand_over(&mut self, now: Time) -> bool {
        let begins = !std::mem::replace(&mut self.has_begun_to_hand_over, true);
        if begins {
            self.replica.about_to_stop(now);
        }
        if self.replica.may_stop()
            && let Some(handover_done) = self.handed_over.take()
        {
            let _ = handover_done.send(()); // the main thread may have stopped waiting
        }
        begins
    }

    /// Waits for a socket event, a wakeup or a deadline. Does not block if work is pending.
    fn sleep(&mut self, events: &mut Events, busy: bool) {
        let now = system::now();
        let hold = self.replica.hold(now);
        // While writes are held for batching, an io thread need not wake this thread until it has its share of the writes still missing.
        let share = hold.map_or(0, |hold| hold.missing.div_ceil(self.links.io.len()));
        self.links.io.iter().for_each(|io| io.requests.defer_below(share));
        let waits_for_followers = hold.is_some() && self.replica.raft().is_some_and(Raft::waits_for_followers);
        self.links.persisted.defer_below((waits_for_followers && !self.peers.trace.is_following()).into());
        let timeout = if busy || self.peers.wants_turn() || !self.may_sleep() {
            Duration::ZERO
        } else {
            let timers =
                [self.peers.next_deadline(), self.watchdog.deadline(), hold.map_or(Time::NEVER, |hold| hold.until)];
            let deadline = timers.into_iter().chain(self.ends_by).fold(self.replica.next_deadline(), Time::min);
            Duration::from(deadline.since(now)).min(Duration::from_millis(limits::RAFT_SLEEP_MS_MAX))
        };
        self.handle.poll(events, Some(timeout), "the raft thread");
    }

    fn may_sleep(&self) -> bool {
        self.handle.parking.may_sleep(|| {
            self.links.io.iter().all(|io| io.requests.is_empty() && !io.completions.can_flush())
                && self.links.persisted.is_empty()
                && self.links.done.is_empty()
                && self.links.found.is_empty()
                && self.links.errands.is_empty()
                && !self.peers.has_mail()
                && !self.links.jobs.can_flush()
                && !self.links.names.can_flush()
                && (self.ends_by.is_some() || !self.handle.stop.is_asked())
                && (self.has_begun_to_hand_over || !self.process.gauges.is_stopping())
        })
    }

    /// Passes client requests to the replica. Reads start immediately, while writes may be held for batching.
    fn take_requests(&mut self, now: Time) {
        let mut begun = None;
        let Self { links, replica, peers, recorder, waiting_since, .. } = self;
        for io in &mut links.io {
            while let Some(mut batch) = io.requests.take() {
                recorder.measure(Measure::BatchRequests, batch.requests.len() as u64);
                let (came, begun) = (batch.at.unwrap_or(now), *begun.get_or_insert_with(system::now));
                if let Some(explained) = batch.explained.take() {
                    begin_trace(now, explained, &mut batch.requests, replica, &mut peers.trace);
                }
                for request in batch.requests.drain(..) {
                    replica.step(now, Input::Request(request));
                }
                if replica.has_waiting() {
                    waiting_since.get_or_insert(came);
                } else {
                    recorder.measure(Measure::BatchQueueUs, begun.since(came).as_micros());
                }
            }
        }
        self.propose_waiting(now, &mut begun);
        if let Some(begun) = begun {
            self.recorder.measure(Measure::ProposeUs, system::now().since(begun).as_micros());
        }
    }

    /// Proposes the held writes, if they are due.
    fn propose_waiting(&mut self, now: Time, begun: &mut Option<Time>) {
        let Some(since) = self.waiting_since else { return };
        let before = begun.unwrap_or_else(system::now);
        if self.replica.propose_waiting(now) {
            begun.get_or_insert(before);
            self.waiting_since = None;
            self.recorder.measure(Measure::BatchQueueUs, before.since(since).as_micros());
        }
    }

    fn take_persisted(&mut self, now: Time) {
        while let Some(mut batch) = self.links.persisted.take() {
            for Persisted { sequence, waiting, entries, queue_us, sync_us } in batch.drain(..) {
                waiting.iter().for_each(|envelope| self.peers.send(envelope));
                self.peers.trace.persisted(sequence, queue_us, sync_us, system::now);
                self.replica.recycle(entries);
                self.replica.step(now, Input::Persisted { sequence, queue_us, sync_us });
            }
        }
    }

    fn take_done(&mut self, now: Time) {
        while let Some(mut batch) = self.links.done.take() {
            for input in batch.drain(..) {
                if let Input::SnapshotFetched(result) = &input {
                    self.fetch.ended(now, result.is_ok());
                }
                self.replica.step(now, input);
            }
        }
    }

    fn take_found(&mut self, now: Time) {
        let mut all = Vec::new(); // allocates only if a lookup has completed
        while let Some(mut batch) = self.links.found.take() {
            all.append(&mut batch);
        }
        for Found { purpose, address, answer } in all {
            match purpose {
                Purpose::Peer(node) => self.peers.resolved(now, node, &address, answer),
                Purpose::Snapshot(node) => self.resolved(now, node, &address, answer),
            }
        }
    }

    /// Dispatches the replica's effects. Returns true if some remain for the next iteration.
    fn dispatch(&mut self, now: Time, effects: &mut Effects, seen: &mut Seen) -> bool {
        for _ in 0..limits::EFFECT_ROUNDS_MAX {
            // The counter publishes no other data.
            let undelivered = |io: &IoLink| io.produced_bytes - io.taken_bytes.load(Ordering::Relaxed);
            self.replica.set_undelivered(self.links.io.iter().map(undelivered).max().unwrap_or(0));
            self.replica.effects(now, effects);
            let has_more = effects.deliver(|effect| self.handle(now, effect, seen));
            if !has_more {
                return false;
            }
            // The replies do not wait for the further batch. Their state is published already (C-19).
            self.flush_completions();
            self.replica.set_unsent_results(|node| self.peers.unsent_results(node));
            // The peers get their turn after each slice of a large entry (C-85).
            if self.replica.store().is_unfinished() {
                break;
            }
        }
        true
    }

    fn handle(&mut self, now: Time, effect: Effect<'_>, seen: &mut Seen) {
        match effect {
            Effect::Stop(stop @ Stop { mark: Some(Mark::Removed), .. }, _) => self.retire(stop),
            Effect::Stop(stop, record) => self.stop(stop, record),
            Effect::Notice(text) | Effect::Condition(ConditionChange::Ended(text)) => info!("{text}"),
            Effect::Condition(ConditionChange::Begun(text)) => warn!("{text}"),
            Effect::Warning(text) => self.peers.complain(now, text),
            Effect::Append(append) => {
                seen.observe_append(&append);
                self.append(append);
            }
            Effect::Messages(messages) => messages.for_each(|message| self.send(message)),
            Effect::Completions(completions) => {
                for (io_loop, completion) in completions {
                    if !self.peers.trace.keep(io_loop, &completion, now, system::now) {
                        self.links.io[usize::from(io_loop)].push(completion);
                    }
                }
            }
            Effect::ReadLog(wanted) => self.links.jobs.batch().push(Job::ReadLog(wanted)),
            Effect::TakeSnapshot(wanted) => self.links.jobs.batch().push(Job::Take(Box::new(wanted))),
            Effect::Retired(state) => self.installed(state),
            Effect::Discarded(state) => self.links.jobs.batch().push(Job::Drop(state)),
            Effect::FetchSnapshot(wanted) => self.fetch(now, wanted),
            Effect::Seen(starts) => self.links.jobs.batch().push(Job::Remember(starts)),
            Effect::Clock(record) => self.links.jobs.batch().push(Job::StoreClock(record)),
            Effect::SuspectedCopy(is_suspected) => self.links.jobs.batch().push(Job::StoreSuspicion(is_suspected)),
            Effect::Enrolment(record) => self.links.jobs.batch().push(Job::Enrol(record)),
            Effect::Members(members) => self.set_members(now, &members, seen),
            Effect::Bucket(request) => self.links.witness.request(request),
            Effect::Disconnect(node) => self.peers.disconnect(now, node, &mut self.replica),
        }
    }

    fn send(&mut self, message: PeerMessage) {
        match message {
            PeerMessage::Envelope(envelope) => {
                self.peers.send(&envelope);
                if let Message::AppendEntries(append) = envelope.message {
                    self.replica.recycle(append.entries);
                }
            }
            PeerMessage::Control { to, message } => self.peers.send_control(to, &message),
        }
    }

    fn set_members(&mut self, now: Time, members: &[Member], seen: &mut Seen) {
        if self.replica.is_committed_voter() {
            let cluster = self.replica.hello().cluster;
            let is_replaced = self.set_aside.take_if(|theirs| *theirs == cluster).is_some();
            self.links.jobs.batch().extend(is_replaced.then_some(Job::Forget));
        }
        self.peers.set_members(now, members, &self.replica);
        self.note_configuration(seen);
    }

    fn note_configuration(&mut self, seen: &mut Seen) {
        let Some(after) = self.replica.raft().map(Raft::configuration) else { return };
        let own = self.process.config.id;
        self.links.witness.checks.follow(after, own);
        if let Some(record) = self.process.time_alone.follow(after, own) {
            self.links.jobs.batch().push(Job::StoreAlone(record));
        }
        if let Some(before) = seen.configuration.replace(after.clone()) {
            self.process.events.add_member_changes(&before, after);
            super::witness::announce_change(&self.process, &before, after);
        }
    }

    /// Marks the data directory as removed, and has the server stop as on a signal, so that its last replies are sent (C-35).
    fn retire(&self, stop: Stop) {
        if self.process.removal.set(stop.clone()).is_ok() {
            self.process.directory().mark_unusable(State::Removed, &stop.text);
            // The process prints the reason and the remedy when it exits.
            info!("stopping, because this node was removed from the cluster");
            system::ask_for_shutdown();
        }
    }

    /// Marks the data directory and exits the process, or restarts it with a new disk id or node id.
    fn stop(&self, Stop { exit_code, text, mark }: Stop, record: Option<&Enrolment>) -> ! {
        // The files take a while, and the node must not report that it is ready meanwhile (C-177).
        self.process.gauges.set_stopping();
        let directory = self.process.directory();
        let renew = |why: &str| -> ! {
            let own = self.replica.hello();
            let former = FormerIdentity { cluster: own.cluster, incarnation: own.incarnation };
            end(&start::restart_with_new_disk(&self.process, former, why))
        };
        let text = match mark {
            Some(Mark::Diverged) => directory.mark_unusable(State::Diverged, &text),
            Some(Mark::Replaced) => renew(&text),
            Some(Mark::ShortLog) if self.is_torn => {
                renew("the end of the log is damaged: it lacks entries that this node has acknowledged")
            }
            Some(Mark::ShortLog | Mark::Stale) => directory.mark_unusable(State::Stale, &text),
            Some(Mark::Reload) => {
                info!("{text}");
                end(&start::restart(&text))
            }
            Some(Mark::Enrolled) => {
                info!("{text}");
                end(&start::restart_as(&self.process, record.expect("the record has changed"), &text))
            }
            Some(Mark::Removed) | None => text,
        };
        end(&Stop { exit_code, text, mark })
    }

    /// Sends the append to the wal thread before other effects are dispatched, so that its sync runs in parallel with them.
    fn append(&mut self, append: Append) {
        self.peers.trace.handed(&append, system::now);
        self.links.appends.send(append);
    }

    /// Sends the reply that was held back until its latency breakdown was complete.
    fn release_explained(&mut self) {
        let Some((reply_to, completion, receipt)) = self.peers.release_explained(system::now()) else { return };
        let batch = self.links.io[usize::from(reply_to.io_loop)].completions.batch();
        batch.completions.push(completion);
        batch.receipt = receipt;
    }

    fn publish_peers(&self) {
        let matched = |node| {
            let raft = self.replica.raft()?;
            raft.peer(node).map(|peer| peer.matched)
        };
        let queued = self.peers.queued();
        self.process.gauges.set_peers(queued.map(|(node, queued)| PeerGauges { node, queued, matched: matched(node) }));
    }

    /// Flushes the links to other threads. If a receiving thread is still busy with the previous batch, the current batch keeps growing.
    /// The receiving thread wakes this thread when it is ready for more.
    fn flush_links(&mut self) {
        self.links.jobs.flush();
        self.links.names.flush();
        self.flush_completions();
    }

    fn flush_completions(&mut self) {
        for io in &mut self.links.io {
            io.completions.flush();
        }
    }
}

/// Passes a batch's requests to the replica, ending with the request that asked for a latency breakdown, and records that request's log
/// position. These requests are proposed immediately, because holding them for batching would add to the measured latency.
fn begin_trace(now: Time, explained: Explained, requests: &mut Vec<Request>, replica: &mut Replica, trace: &mut Trace) {
    let follows = trace.begin(explained, system::now());
    for request in requests.drain(..explained.position) {
        replica.step(now, Input::Request(request));
    }
    replica.propose_all(now);
    let last = |replica: &Replica| replica.raft().map(|raft| raft.last());
    let before = last(replica);
    for request in requests.drain(..1) {
        replica.step(now, Input::Request(request));
    }
    replica.propose_all(now);
    if follows && explained.what == What::Write {
        trace.proposed(last(replica).filter(|after| Some(*after) != before));
    }
}

/// The replica's last observed state, used to log and count changes.
struct Seen {
    published: Arc<Published>,
    term: Term,
    role: Role,
    leader: Option<NodeId>,
    commit: Index,
    is_paused: bool,
    configuration: Option<Arc<Configuration>>,
    /// The append whose time to commit is being measured: its last index, and when it was sent to the wal thread.
    watched: Option<(Index, Time)>,
}

impl Seen {
    fn new(published: &Arc<Published>) -> Seen {
        Seen {
            published: Arc::clone(published),
            term: published.term(),
            role: published.role(),
            leader: None,
            commit: published.commit(),
            is_paused: false,
            configuration: None,
            watched: None,
        }
    }

    /// Starts timing a leader's append, unless another is being timed.
    fn observe_append(&mut self, append: &Append) {
        let last = append.entries.last();
        if let (None, Some(last), Role::Leader) = (self.watched, last, self.published.role()) {
            self.watched = Some((last.header.id.index, system::now()));
        }
    }

    /// Logs and counts changes since the last call. `derives` is the time at which this iteration began to compute effects.
    fn observe(&mut self, derives: Time, recorder: &mut Recorder, process: &Process) {
        self.observe_commit(derives, recorder);
        let is_paused = self.published.paused();
        if is_paused && !self.is_paused {
            recorder.count(Counter::UncommittedPaused);
        }
        self.is_paused = is_paused;
        let (term, role, leader) = (self.published.term(), self.published.role(), self.published.leader());
        if (term, role, leader) == (self.term, self.role, self.leader) {
            return;
        }
        if term != self.term && matches!(role, Role::Candidate | Role::Leader) {
            recorder.count(Counter::Elections);
            process
                .events
                .add(EventKind::Election, format!("node {} stands for election in term {term}", process.config.id));
        }
        if leader != self.leader {
            recorder.add(Counter::LeaderChanges, leader.is_some().into());
            let text = leader.map_or_else(
                || format!("no leader in term {term}"),
                |leader| format!("node {leader} leads in term {term}"),
            );
            info!("{text}");
            // One node that knows no leader says nothing about the cluster, unless it was the leader.
            if leader.is_some() {
                process.events.add(EventKind::Election, text);
            } else if self.leader == Some(process.config.id) {
                process.events.add(EventKind::Election, format!("node {} no longer leads", process.config.id));
            }
        }
        (self.term, self.role, self.leader) = (term, role, leader);
    }

    fn observe_commit(&mut self, derives: Time, recorder: &mut Recorder) {
        if self.published.role() != Role::Leader || self.published.term() != self.term {
            self.watched = None; // what was appended may never be committed
        }
        let commit = self.published.commit();
        if commit == self.commit {
            return;
        }
        self.commit = commit;
        let now = system::now();
        recorder.measure(Measure::ApplyUs, now.since(derives).as_micros());
        if let Some((_, at)) = self.watched.take_if(|(index, _)| *index <= commit) {
            recorder.measure(Measure::QuorumUs, now.since(at).as_micros());
        }
    }
}
