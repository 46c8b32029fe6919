//! Reads sockets, lets the front ends decode, and pauses the connections that cannot continue.

use std::ops::ControlFlow::{self, Break, Continue};

use base::metrics::Counter;
use engine::replica::ConnectionId;
use engine::service::Permitted;
use log::debug;

use super::Connections;
use super::life::{Life, Pause, Queue};
use super::timers::Timer;
use crate::protocols::{Step, Turn};
use crate::rates::Gate;
use crate::{Closed, Host, Received, limits};

/// The way in which a connection's turn has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TurnEnd {
    /// The connection has nothing more to do now, has had its share of this iteration, or is gone.
    Done,
    LacksBuffer,
    LacksCredit,
}

impl Connections {
    /// Serves the readable connections. Any that become readable meanwhile wait for the next iteration.
    pub(super) fn read_clients(&mut self, host: &mut dyn Host) {
        let count = self.readable.len();
        for position in 0..count {
            let id = self.readable[position];
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.queues.leave(Queue::Readable);
            match self.read_client(id, host) {
                TurnEnd::Done => {}
                TurnEnd::LacksBuffer => self.recorder.count(Counter::BuffersPaused),
                TurnEnd::LacksCredit => self.recorder.count(Counter::CreditsPaused),
            }
        }
        self.readable.drain(..count);
    }

    /// Gives each paused connection another try, in the order in which they were paused. The next round begins after
    /// the last one that has started a request, because the first would otherwise take every credit that comes back.
    pub(super) fn resume_paused(&mut self, host: &mut dyn Host) {
        self.may_resume = false;
        // The connections that have been paused again, up to the last one that has started a request.
        let mut served = 0;
        for untried in (0..self.paused.len()).rev() {
            let Some(id) = self.paused.pop_front() else { break };
            let Some(client) = self.clients.get_mut(id) else { continue };
            if client.waits_for_others() {
                self.unsent.note(client); // Its flush resumes the postponed answers if there is capacity now.
                self.paused.push_back(id);
                continue;
            }
            client.pause = None;
            let credits = self.service.credits();
            // If each connection took all that its pipeline can use, the last would wait for the backlogs of all
            // others.
            let share = (credits / (untried as u32 + 1)).max(limits::CREDITS_SHARE_MIN);
            let withheld = credits.saturating_sub(share);
            self.service.withdraw_credits(withheld);
            self.read_client(id, host);
            let has_used_share = self.service.credits() == 0;
            self.service.restore_credits(withheld);
            self.may_resume |= has_used_share && self.service.credits() > 0;
            if self.service.credits() < credits {
                served = self.paused.len().saturating_sub(untried);
            }
        }
        self.paused.rotate_left(served.min(self.paused.len()));
    }

    /// Queues a connection for [`Connections::resume_paused`]. The lack of a buffer is remembered until then.
    pub(super) fn pause(&mut self, id: ConnectionId, pause: Pause) {
        let Some(client) = self.clients.get_mut(id) else { return };
        if client.pause.is_none() {
            self.paused.push_back(id);
        }
        if client.pause != Some(Pause::ForBuffer) {
            client.pause = Some(pause);
        }
    }

    pub(super) fn permit_by_lease(&mut self, host: &dyn Host) {
        match self.service.permit_by_lease(|| host.now()) {
            None => {}
            Some(Permitted::ByRound(reads)) => self.recorder.add(Counter::ReadsByRound, reads as u64),
            Some(Permitted::ByLease(reads)) => self.recorder.add(Counter::ReadsByLease, reads as u64),
        }
    }

    /// Gives a connection its turn, and brings its charges up to date.
    fn read_client(&mut self, id: ConnectionId, host: &mut dyn Host) -> TurnEnd {
        let end = self.read_and_decode(id, host).unwrap_or(TurnEnd::Done);
        self.settle_input(id);
        self.settle_buffers();
        end
    }

    /// Alternates between decoding requests and reading the socket, until the connection has used its share of this
    /// iteration. Returns `None` if the connection is gone.
    fn read_and_decode(&mut self, id: ConnectionId, host: &mut dyn Host) -> Option<TurnEnd> {
        let mut requests_left = limits::CLIENT_FRAMES_PER_TURN;
        for reads in 0.. {
            let step = self.take_input(id, &mut requests_left, host)?;
            let step = self.plan_next_turn(id, step)?;
            let client = self.clients.get_mut(id)?;
            client.activity.awaits_input = matches!(step, Step::Needs(_));
            match step {
                Step::Needs(_) if !client.readiness.is_worth_reading() => self.note_drained(id),
                Step::Needs(bytes) if reads < limits::CLIENT_READS_PER_TURN => match self.receive(id, bytes, host) {
                    Continue(()) => continue,
                    Break(end) => return Some(end),
                },
                Step::Needs(_) | Step::Continues(_) | Step::Retries(_) | Step::Again => {
                    client.note_readable(&mut self.readable)
                }
                Step::Waits => {}
                Step::Limited => client.wait_for_limit(self.service.now(), &mut self.buffers),
                Step::Paused => {
                    self.pause(id, Pause::ForNode);
                    return Some(TurnEnd::LacksCredit);
                }
                Step::Close | Step::ClosePeer => {
                    client.life.end(if step == Step::ClosePeer { Life::ClosingPeer } else { Life::Closing });
                    self.unsent.note(client); // The flush closes it, even if there is nothing to send.
                }
                Step::OtherProtocol => {
                    self.recorder.count(Counter::ClientConnectionsRefused);
                    host.close(id, Closed::OtherProtocol(self.remove(id)?.input.untaken()));
                }
                Step::Backup => {
                    let client = self.remove(id)?;
                    let received = client.input.untaken();
                    let unsent = client.output.unsent();
                    host.close(id, Closed::Backup { caller: client.connection.caller, received, unsent });
                }
            }
            break;
        }
        Some(TurnEnd::Done)
    }

    /// Reads the socket once, into a buffer of at least `needed` bytes. The turn continues if anything has arrived.
    #[inline]
    fn receive(&mut self, id: ConnectionId, needed: usize, host: &mut dyn Host) -> ControlFlow<TurnEnd> {
        let Some(client) = self.clients.get_mut(id) else { return Break(TurnEnd::Done) };
        client.state.will_receive();
        let Some(bytes_max) = client.admit_input(&mut self.service, &mut self.buffers, needed) else {
            client.activity.awaits_input = false;
            client.timers.stop(Timer::Input);
            self.pause(id, Pause::ForNode);
            return Break(TurnEnd::LacksBuffer);
        };
        let Some(buffer) = client.input.reserve(&mut self.buffers, needed) else {
            client.activity.awaits_input = false;
            self.start_input_timeout(id);
            self.pause(id, Pause::ForBuffer);
            return Break(TurnEnd::LacksBuffer);
        };
        let spare = buffer.spare_mut();
        let bytes_max = bytes_max.min(spare.len());
        let received = host.receive(id, &mut spare[..bytes_max]);
        client.readiness.has_partial_record = host.has_partial_input(id);
        match received {
            Ok(Received::More(bytes) | Received::All(bytes)) => {
                buffer.advance(bytes);
                client.count_received(self.service.now(), bytes);
                client.readiness.is_drained = matches!(received, Ok(Received::All(_)));
                return Continue(());
            }
            Ok(Received::Nothing) => self.note_drained(id),
            Ok(Received::End) => {
                client.life.end(Life::Closing);
                self.close_if_finished(id, host);
            }
            Err(error) => {
                debug!("lost a client: {error}");
                client.life.end(Life::Lost);
                self.unsent.note(client);
            }
        }
        Break(TurnEnd::Done)
    }

    /// Gives another turn to a front end that needs input but also has work left. Returns the step for its input.
    #[inline]
    fn plan_next_turn(&mut self, id: ConnectionId, step: Step) -> Option<Step> {
        match step {
            Step::Continues(bytes) => {
                self.clients.get_mut(id)?.note_readable(&mut self.readable);
                Some(Step::Needs(bytes))
            }
            Step::Retries(bytes) => {
                if self.clients.get_mut(id)?.pause.is_none() {
                    self.recorder.count(Counter::CreditsPaused);
                }
                self.pause(id, Pause::ForNode);
                Some(Step::Needs(bytes))
            }
            other => Some(other),
        }
    }

    /// Lets the connection's front end take requests from the buffered input.
    pub(super) fn take_input(
        &mut self,
        id: ConnectionId,
        requests_left: &mut u32,
        host: &mut dyn Host,
    ) -> Option<Step> {
        let client = self.clients.get_mut(id)?;
        if client.life != Life::Open {
            return Some(Step::Close);
        }
        let untaken = client.input.untaken().len();
        let unsent = client.output.unsent().len();
        let affordable_bytes = client.unsent_max(&self.service.ledger);
        let mut turn = Turn {
            is_barred: client.needs_restricted_default && !self.service.known_users().users.is_restricted(),
            has_unread: client.readiness.has_unread(),
            service: &mut self.service,
            reader: &mut self.reader,
            recorder: &mut self.recorder,
            sampler: &mut self.sampler,
            gate: Gate { limiter: &mut self.limiter, meter: &mut client.meter },
            host,
            connection: &mut client.connection,
            input: &mut client.input,
            output: &mut client.output,
            affordable_bytes,
            unsent_max: affordable_bytes.min(self.settings.unsent_bytes_max),
            requests_left: *requests_left,
        };
        let step = self.front_ends.take(&mut client.state, &mut turn);
        *requests_left = turn.requests_left;
        let has_taken = client.input.untaken().len() < untaken;
        if has_taken {
            client.end_request(&mut self.buffers);
            client.timers.stop(Timer::Abandoned);
        }
        // The input deadline does not apply while the connection is waiting for this node.
        if has_taken || matches!(step, Step::Waits | Step::Again) {
            client.timers.stop(Timer::Input);
        }
        if step != Step::Limited {
            client.timers.stop(Timer::RateLimit);
        }
        if client.output.unsent().len() > unsent || client.waits_for_others() {
            client.count_output(&mut self.service);
            self.unsent.note(client);
        }
        Some(step)
    }

    /// Handles a socket with nothing left to read. An idle connection gives up its buffer. A connection with a partial request gets a deadline
    /// for completing the request.
    fn note_drained(&mut self, id: ConnectionId) {
        let Some(client) = self.clients.get_mut(id) else { return };
        client.readiness.is_drained = true;
        client.input.release(&mut self.buffers);
        if client.owes_input() {
            return self.start_input_timeout(id);
        }
        client.state.all_taken();
        client.timers.stop(Timer::Input);
    }

    fn start_input_timeout(&mut self, id: ConnectionId) {
        if let Some(client) = self.clients.get_mut(id).filter(|client| client.owes_input()) {
            client.timers.start(Timer::Input, self.service.now() + self.settings.input_timeout);
        }
    }
}
