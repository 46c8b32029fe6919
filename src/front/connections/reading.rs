//! Reads sockets, lets the front ends decode, and pauses the connections that cannot continue.

use base::metrics::Counter;
use base::time::Time;
use engine::replica::ConnectionId;
use engine::service::Permitted;
use log::debug;

use super::Connections;
use crate::protocols::{Step, Turn};
use crate::rates::Gate;
use crate::{limits, Closed, Host, Received};

impl Connections {
    /// Serves the readable connections. Any that become readable meanwhile wait for the next iteration.
    pub(super) fn read_clients(&mut self, host: &mut dyn Host) {
        let count = self.readable.len();
        for position in 0..count {
            let id = self.readable[position];
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.is_readable = false;
            if let Some(counter) = self.read_client(id, host) {
                self.recorder.count(counter);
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
            (client.is_paused, client.is_starved) = (false, false);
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

    pub(super) fn pause(&mut self, id: ConnectionId) {
        if self.clients.get_mut(id).is_some_and(|client| !std::mem::replace(&mut client.is_paused, true)) {
            self.paused.push_back(id);
        }
    }

    pub(super) fn permit_by_lease(&mut self, host: &dyn Host) {
        match self.service.permit_by_lease(|| host.now()) {
            None => {}
            Some(Permitted::ByRound(reads)) => self.recorder.add(Counter::ReadsByRound, reads as u64),
            Some(Permitted::ByLease(reads)) => self.recorder.add(Counter::ReadsByLease, reads as u64),
        }
    }

    /// Alternates between decoding requests and reading the socket, until the connection has used its share of this iteration. If the connection
    /// has to pause, returns the metrics counter to increment.
    fn read_client(&mut self, id: ConnectionId, host: &mut dyn Host) -> Option<Counter> {
        let counter = self.read_and_decode(id, host);
        self.settle_input(id);
        self.settle_buffers();
        counter
    }

    fn read_and_decode(&mut self, id: ConnectionId, host: &mut dyn Host) -> Option<Counter> {
        let mut requests_left = limits::CLIENT_FRAMES_PER_TURN;
        for reads in 0.. {
            let step = self.take_input(id, &mut requests_left, host)?;
            let step = self.plan_next_turn(id, step)?;
            let client = self.clients.get_mut(id)?;
            client.awaits_input = matches!(step, Step::Needs(_));
            match step {
                Step::Needs(_) if client.is_drained && !client.is_ending => self.note_drained(id),
                Step::Needs(bytes) if reads < limits::CLIENT_READS_PER_TURN => {
                    client.state.will_receive();
                    let Some(bytes_max) = client.admit_input(&mut self.service, &mut self.buffers, bytes) else {
                        (client.awaits_input, client.input_deadline) = (false, Time::NEVER);
                        self.pause(id);
                        return Some(Counter::BuffersPaused);
                    };
                    let Some(buffer) = client.input.reserve(&mut self.buffers, bytes) else {
                        (client.is_starved, client.awaits_input) = (true, false);
                        self.start_input_timeout(id);
                        self.pause(id);
                        return Some(Counter::BuffersPaused);
                    };
                    let spare = buffer.spare_mut();
                    let bytes_max = bytes_max.min(spare.len());
                    let received = host.receive(id, &mut spare[..bytes_max]);
                    client.has_partial_input = host.has_partial_input(id);
                    match received {
                        Ok(Received::More(bytes) | Received::All(bytes)) => {
                            buffer.advance(bytes);
                            client.count_received(self.service.now(), bytes);
                            client.is_drained = matches!(received, Ok(Received::All(_)));
                            continue;
                        }
                        Ok(Received::Nothing) => self.note_drained(id),
                        Ok(Received::End) => {
                            client.is_closing = true;
                            self.close_if_finished(id, host);
                        }
                        Err(error) => {
                            debug!("lost a client: {error}");
                            client.is_closing = true;
                            client.is_lost = true;
                            self.unsent.note(client);
                        }
                    }
                }
                Step::Needs(_) | Step::Continues(_) | Step::Retries(_) | Step::Again => {
                    client.note_readable(&mut self.readable)
                }
                Step::Waits => {}
                Step::Limited => client.wait_for_limit(self.service.now(), &mut self.buffers),
                Step::Paused => {
                    self.pause(id);
                    return Some(Counter::CreditsPaused);
                }
                Step::Close | Step::ClosePeer => {
                    client.is_closing = true;
                    client.is_peer |= step == Step::ClosePeer;
                    self.unsent.note(client); // The flush closes it, even if there is nothing to send.
                }
                Step::OtherProtocol => {
                    self.recorder.count(Counter::ClientConnectionsRefused);
                    host.close(id, Closed::OtherProtocol(self.remove(id)?.input.untaken()));
                }
                Step::Backup => {
                    let client = self.remove(id)?;
                    let (received, unsent) = (client.input.untaken(), client.output.unsent());
                    host.close(id, Closed::Backup { caller: client.connection.caller, received, unsent });
                }
            }
            break;
        }
        None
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
                self.recorder.add(Counter::CreditsPaused, (!self.clients.get_mut(id)?.is_paused).into());
                self.pause(id);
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
        if client.is_closing {
            return Some(Step::Close);
        }
        let (untaken, unsent) = (client.input.untaken().len(), client.output.unsent().len());
        let affordable_bytes = client.unsent_max(&self.service.ledger);
        let mut turn = Turn {
            is_barred: client.needs_restricted_default && !self.service.known_users().users.is_restricted(),
            has_unread: !client.is_drained || client.has_partial_input,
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
            client.abandoned_since = None;
        }
        // The input deadline does not apply while the connection is waiting for this node.
        if has_taken || matches!(step, Step::Waits | Step::Again) {
            client.input_deadline = Time::NEVER;
        }
        client.limited_since.take_if(|_| step != Step::Limited);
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
        client.is_drained = true;
        client.input.release(&mut self.buffers);
        if client.holds_input() {
            return self.start_input_timeout(id);
        }
        client.state.all_taken();
        if !client.state.is_greeting() {
            client.input_deadline = Time::NEVER;
        }
    }

    fn start_input_timeout(&mut self, id: ConnectionId) {
        if let Some(client) = self.clients.get_mut(id).filter(|client| client.holds_input()) {
            client.input_deadline = client.input_deadline.min(self.service.now() + self.settings.input_timeout);
        }
    }
}
