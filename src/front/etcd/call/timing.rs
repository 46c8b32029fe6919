//! Times a call from the end of its request to its status, and makes it wait for its rate limit (C-140, C-142).
//!
//! A call waits on its own, so the connection's other calls, such as renewals of leases, pass it.

use base::time::Time;
use engine::service::{Connection, Described, Identity, Service};
use engine::slow::{Ending, Phase, Timer};
use protocol::Index;

use super::charges::check_waiting;
use super::context::{Context, Halt, Operation};
use super::{Call, Outlet};
use crate::etcd::methods::{Method, Shape};
use crate::rates::Gate;
use crate::requests::Counts;
use crate::{ErrorKind, RequestKind};

/// The number of requests that a stream may take in one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Ration {
    #[default]
    Any,
    One,
    None,
}

impl Ration {
    #[inline]
    pub(super) fn take(&mut self) {
        if *self == Ration::One {
            *self = Ration::None;
        }
    }
}

impl Call {
    /// Like [`Call::run`], on a node that has rate limits. The events of a watch are not charged.
    #[cold]
    pub fn run_limited(
        &mut self,
        gate: &mut Gate<'_>,
        context: &mut Context<'_>,
        outlet: &mut Outlet<'_>,
    ) -> Result<(), Halt> {
        // The error of a gateway call is sent like a reply, and must not wait.
        match self.method.filter(|method| !self.is_answered && !method.is_exempt()) {
            Some(method) if matches!(method.shape, Shape::Watch) => {
                return self.run_watch(method, gate, context, outlet);
            }
            Some(_) => self.pass_gate(gate, context)?,
            None => {}
        }
        let (now, before) = (context.service.now(), outlet.out.len());
        let result = self.run(context, outlet);
        if self.pass.is_admitted() && self.kind() != RequestKind::Watch {
            gate.charge_reply(context.service, context.connection, outlet.out.len() - before);
        }
        if result.is_ok() {
            let request_bytes = self.inbox.announced(self.headers.is_grpc, None).unwrap_or_default();
            gate.finish(now, &mut self.pass, 1, request_bytes);
        }
        result
    }

    /// Runs a stream of watches, on which each message is a request. Events go on while a message waits.
    fn run_watch(
        &mut self,
        method: &Method,
        gate: &mut Gate<'_>,
        context: &mut Context<'_>,
        outlet: &mut Outlet<'_>,
    ) -> Result<(), Halt> {
        loop {
            let bytes = self.inbox.first(method, self.headers.is_grpc)?.map(<[u8]>::len);
            let admit = |bytes| gate.admit(context.service, context.connection, (&mut self.pass, self.stream), bytes);
            let is_admitted = bytes.is_some_and(admit);
            self.ration = if is_admitted { Ration::One } else { Ration::None };
            let result = self.run(context, outlet);
            let is_taken = std::mem::take(&mut self.ration) == Ration::None && is_admitted;
            if is_taken {
                gate.finish(context.service.now(), &mut self.pass, 1, 0);
            }
            if !is_taken || !matches!(result, Err(Halt::Wait)) {
                return result;
            }
        }
    }

    /// Halts the call until its rate limit lets it begin. That is before memory is reserved for a large request.
    fn pass_gate(&mut self, gate: &mut Gate<'_>, context: &mut Context<'_>) -> Result<(), Halt> {
        // The call gets here again when its length has arrived.
        let Some(bytes) = self.inbox.announced(self.headers.is_grpc, self.headers.content_length) else {
            return Ok(());
        };
        let has_waited = self.pass.waits();
        if gate.admit(context.service, context.connection, (&mut self.pass, self.stream), bytes) {
            if has_waited && self.inbox.is_ended {
                self.timer = Timer::new(context.service.now());
            }
            return Ok(());
        }
        self.timer = Timer::OFF;
        self.stalled_since = None;
        check_waiting(&context.service.ledger)?;
        Err(Halt::Wait)
    }

    /// Notes what a call that has halted waits for.
    #[inline]
    pub fn note_halt(&mut self, halt: &Halt, outlet: &Outlet<'_>, context: &Context<'_>) {
        let phase = match halt {
            Halt::Yield => Phase::Scan,
            _ if matches!(self.work.operation, Operation::Started) => Phase::Cluster,
            _ if self.has_output() || outlet.out.len() >= outlet.out_max => Phase::Send,
            _ => Phase::Queue,
        };
        self.enter(phase, context.service.now(), context.pinned.applied());
    }

    #[inline]
    fn enter(&mut self, phase: Phase, now: Time, revision: Index) {
        self.timer.enter(phase, now);
        self.waits_from = matches!(phase, Phase::Queue | Phase::Send).then(|| self.waits_from.unwrap_or(revision));
    }

    /// Reports a call that is slow, unless it is of a kind that may take any time.
    #[cold]
    pub fn report_slow(&mut self, service: &mut Service, connection: &mut Connection, ending: Ending) {
        let Some(method) = self.method.filter(|method| method.is_timed()) else { return };
        let (timer, reply_bytes) = (self.timer, self.reply_bytes);
        let described = Described {
            operation: method.name(),
            is_write: !method.only_reads(),
            login: self.login.unwrap_or(Identity::NONE),
            request_bytes: self.inbox.announced(self.headers.is_grpc, None).unwrap_or_default(),
            key: self.first_key(),
            reply_bytes,
            ending,
        };
        service.report_slow(connection, timer, described);
    }

    /// Counts a call that its client has given up. A client cancels a write at its deadline, often before this node
    /// notices that time, and never learns the result.
    pub fn count_abandoned(&self, counts: &Counts) {
        if self.kind() == RequestKind::Write && matches!(self.work.operation, Operation::Started) {
            counts.errors(RequestKind::Write, ErrorKind::UnknownOutcome, 1);
        }
    }

    pub fn report_unfinished(&mut self, service: &mut Service, connection: &mut Connection, ending: Ending) {
        let is_repeated = ending == Ending::Pending && self.is_reported;
        if !is_repeated && service.is_unfinished_slow(self.timer.arrived(), ending) {
            self.is_reported = true;
            self.report_slow(service, connection, ending);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_waits_for_its_client_is_overtaken_like_any_reader_c97() {
        let needed =
            |call: &Call| [0, 20, 21].map(|floor| call.history_needed_after(Index(floor)).map(|index| index.0));
        for phase in [Phase::Queue, Phase::Send] {
            let mut call = Call { compacted: Some(Index(5)), ..Call::default() };
            call.enter(phase, Time(0), Index(20));
            call.enter(phase, Time(1), Index(30));
            assert_eq!(needed(&call), [Some(5), Some(20), None], "{phase:?}");
            call.enter(Phase::Cluster, Time(2), Index(40));
            assert_eq!(needed(&call), [Some(5), Some(20), Some(21)], "a write's reply may need its change");
        }
    }
}
