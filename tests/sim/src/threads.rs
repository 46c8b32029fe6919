//! The raft thread and the wal thread of a simulated process. They run the production logic, driven by events.

use base::exit;
use base::time::{Span, Time};
use engine::node::log_reads;
use engine::replica::{Effect, Input, Mark, Stop};
use storage::wal::WalError;

use crate::oracle::violated;
use crate::phases::Phase;
use crate::world::{ProcessEvent, World};

impl World {
    /// Ensures that the node runs at `time` or earlier, or as soon as its pause is over.
    pub fn wake(&mut self, id: u32, time: Time) {
        let node = &mut self.nodes[id as usize];
        let time = time.max(node.paused_until).max(self.queue.now());
        let Some(process) = &mut node.process else { return };
        if time < process.next_run {
            process.next_run = time;
            if !process.queued_runs.contains(&time) {
                process.queued_runs.push(time);
                self.schedule(id, time, ProcessEvent::Run);
            }
        }
    }

    /// Runs one iteration of a raft thread: all input, then the timers, then the effects.
    pub fn run_node(&mut self, id: u32) {
        let now = self.queue.now();
        let node = &self.nodes[id as usize];
        let local = node.local(now);
        let wall_clock = node.wall_clock(now);
        let is_paused = now < node.paused_until;
        let process = self.process(id);
        process.queued_runs.retain(|queued| *queued != now);
        if is_paused {
            process.next_run = Time::NEVER;
            return self.wake(id, now);
        }
        if process.next_run != now {
            return;
        }
        process.next_run = Time::NEVER;
        process.replica.set_wall_clock(local, wall_clock);
        self.read_peers(id, local);
        let has_faults = self.phase == Phase::Safety;
        let process = self.nodes[id as usize].process.as_mut().expect("it runs");
        if self.profile.begins_at_base_level() {
            process.replica.set_level_held(process.replica.store().level() == 0);
        }
        process.memory.run(id, local, has_faults, &mut process.replica);
        process.replica.step(local, Input::Tick);
        process.connections.run_local_clients(local, id, has_faults, &mut self.oracle);
        let mut outgoing = Vec::new();
        for request in process.connections.turn(local, &mut outgoing) {
            process.replica.step(local, Input::Request(request));
        }
        outgoing.into_iter().for_each(|reply| self.send_reply(id, reply));
        for round in 0.. {
            assert!(round < 10_000, "effects come to an end");
            if !self.take_effects(id, local) {
                break;
            }
            if has_faults && self.profile.slice > Span::ZERO && self.process(id).replica.store().is_unfinished() {
                self.nodes[id as usize].paused_until = now + self.profile.slice;
                return self.wake(id, now);
            }
        }
        let node = &self.nodes[id as usize];
        let Some(process) = &node.process else { return };
        let deadlines = [process.connections.next_deadline(), process.links.next_deadline()];
        let deadline = node.global(deadlines.into_iter().fold(process.replica.next_deadline(), Time::min));
        // Completed requests have returned their credits, so more requests can be read.
        if process.connections.wants_turn() {
            self.wake(id, now + Span(1_000));
        }
        self.wake(id, deadline.max(now + Span(1)));
    }

    /// Delivers one round of effects. Returns whether the process still runs and has more of them.
    fn take_effects(&mut self, id: u32, local: Time) -> bool {
        let mut effects = std::mem::take(&mut self.effects);
        // The other runs show that nothing relies on the batch that this check adds.
        let checks_further_batch = self.profile.seed % 2 == 1;
        let replica = &mut self.process(id).replica;
        let before = replica.store().applied();
        replica.effects(local, &mut effects);
        if effects.stop.is_none() {
            replica.assert_invariants();
            if checks_further_batch && !effects.more && replica.store().applied() > before {
                replica.assert_no_work(local);
            }
        }
        // A removed node sends its last replies before it exits (C-35).
        let removal = effects.stop.take_if(|stop| matches!(stop, Stop { mark: Some(Mark::Removed), .. }));
        if effects.stop.is_none() {
            self.observe_effects(id, &effects);
        }
        let has_more = effects.deliver(|effect| {
            if self.nodes[id as usize].process.is_some() {
                self.handle_effect(id, local, effect);
            }
        });
        self.effects = effects;
        if let Some(stop) = removal {
            self.exit(id, &stop, None);
        }
        has_more && self.nodes[id as usize].process.is_some()
    }

    fn handle_effect(&mut self, id: u32, local: Time, effect: Effect<'_>) {
        match effect {
            Effect::Stop(stop, record) => self.exit(id, &stop, record),
            Effect::Notice(text) | Effect::Warning(text) => self.log(|| format!("node {id} logs: {text}")),
            Effect::Condition(change) => self.log(|| format!("node {id} logs: {change:?}")),
            Effect::Append(append) => {
                self.process(id).appends.push_back(append);
                self.start_sync(id);
            }
            Effect::Messages(messages) => messages.for_each(|message| self.send(id, message)),
            Effect::Completions(completions) if self.profile.deploys => {
                completions.for_each(|(_, completion)| self.answer_deployer(id, completion));
            }
            Effect::Completions(completions) => {
                let mut outgoing = Vec::new();
                self.process(id).connections.complete(completions, &mut outgoing);
                outgoing.into_iter().for_each(|reply| self.send_reply(id, reply));
            }
            Effect::ReadLog(wanted) => {
                let delay = Span::micros(self.random.between(10, 2_000));
                self.schedule(id, self.queue.now() + delay, ProcessEvent::LogRead(wanted));
            }
            Effect::TakeSnapshot(wanted) => self.bulk_job(id, |bulk| bulk.take_snapshot(wanted)),
            Effect::Retired(state) => {
                self.bulk_job(id, |bulk| bulk.free(state));
                self.observe_installed(id);
            }
            Effect::Discarded(state) => drop(state),
            Effect::FetchSnapshot(wanted) => self.fetch_snapshot(id, local, &wanted),
            Effect::Seen(seen) => self.process(id).starts.remember(seen),
            Effect::Clock(record) => {
                let files = self.nodes[id as usize].files();
                let _ = engine::node::clock_record::write(&files, std::path::Path::new(crate::node::DATA), record);
            }
            Effect::SuspectedCopy(is_suspected) => {
                let files = self.nodes[id as usize].files();
                let _ =
                    engine::node::suspected_copy::write(&files, std::path::Path::new(crate::node::DATA), is_suspected);
            }
            Effect::Enrolment(record) => self.bulk_job(id, |bulk| bulk.unstored = Some(record)),
            Effect::Members(members) => {
                let process = self.process(id);
                process.links.set_members(local, &members, &process.replica);
                self.nodes[id as usize].forget_damaged_files();
            }
            Effect::Bucket(request) => self.send_to_bucket(id, &request),
            Effect::Disconnect(peer) => self.disconnect(id, local, peer),
        }
    }

    /// Starts a sync of the queued appends, unless the wal thread is busy.
    fn start_sync(&mut self, id: u32) {
        let healed = self.is_healed(id);
        let node = &mut self.nodes[id as usize];
        let time = node.sync_time(&self.profile, healed);
        let Some(process) = &mut node.process else { return };
        if process.group.is_empty() && !process.appends.is_empty() {
            match process.join_group() {
                Ok(()) => {}
                // The append replaces entries, and the data before them is corrupt. The process exits when this sync completes.
                Err(error) if node.damage.harmed && follows_from_damage(&error) => {
                    base::mark!("simulation: rot found by a read");
                }
                Err(error) => violated("what is queued fits the log", id, error),
            }
            let time = time + node.slow_group_time();
            self.schedule(id, self.queue.now() + time, ProcessEvent::Synced);
            self.note_writing(id);
        }
    }

    pub fn synced(&mut self, id: u32) {
        let node = &mut self.nodes[id as usize];
        let until = node.paused_until.max(node.disk_hangs_until);
        if self.queue.now() < until {
            return self.schedule(id, until, ProcessEvent::Synced);
        }
        if let Some(back_after) = node.power_goes_in_sync.take() {
            return self.crash(id, true, back_after);
        }
        let process = node.process.as_mut().expect("it runs");
        let is_quiet = self.random.chance(300);
        let steps = self.random.below(4);
        match process.commit_group(self.queue.now(), is_quiet).and_then(|()| process.prepare_segment(steps)) {
            Ok(()) => {}
            Err(error) if error.is_no_space() && node.disk_is_full => {
                base::mark!("simulation: no space for the log");
                // C-41a: the disk is full, so the appends wait and more join them. Segments covered by snapshots are
                // removed. Sometimes space is freed.
                let joined = process.writer.free_space(&mut process.appends).and_then(|()| process.join_group());
                match joined {
                    Err(WalError::Disk(_)) if node.disk_fails => return self.crash(id, false, Span::millis(100)),
                    Err(error) if !error.is_no_space() => violated("a full disk harms no log", id, error),
                    _ => {}
                }
                if node.random.chance(20) {
                    node.empty_disk();
                    self.report_free_space(id);
                }
                return self.schedule(id, self.queue.now() + Span::millis(100), ProcessEvent::Synced);
            }
            // C-6: a failed sync stops the process, and the next process must not trust the page cache.
            Err(WalError::Disk(_)) if node.disk_fails => {
                base::mark!("simulation: sync failed");
                return self.crash(id, false, Span::millis(100));
            }
            // The wal read corrupt data, during this commit or earlier.
            Err(error) if node.damage.harmed && follows_from_damage(&error) => {
                return self.crash(id, false, Span::millis(100));
            }
            Err(error) => violated("a healthy disk takes what it is given", id, error),
        }
        let group = std::mem::take(&mut process.group);
        self.note_written_pages(id);
        let sync_us = u32::try_from(self.note_written(id).as_micros()).unwrap_or(u32::MAX);
        for append in group {
            self.observe_persisted(id, &append);
            append.waiting.into_iter().for_each(|envelope| self.send(id, envelope.into()));
            self.input(id, Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us });
        }
        self.start_sync(id);
    }

    pub fn log_read(&mut self, id: u32, wanted: raft::LogReadRequest) {
        let node = &self.nodes[id as usize];
        match log_reads::read(&node.running().log_reader, wanted) {
            Ok(read) => self.input(id, Input::LogRead(read)),
            Err(error) if node.damage.harmed && error.exit_code() == exit::REFUSED => {
                base::mark!("simulation: rot found by a read");
                self.crash(id, false, Span::millis(100));
            }
            Err(error) => violated("a healthy disk can be read", id, error),
        }
    }
}

/// Whether the wal has read corrupt data, now or in an earlier call.
fn follows_from_damage(error: &WalError) -> bool {
    error.exit_code() == exit::REFUSED || matches!(error, WalError::Poisoned)
}
