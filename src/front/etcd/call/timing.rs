//! Times a call from the end of its request to its status, and makes it wait for its rate limit (C-140, C-142).
//!
//! A call waits on its own, so the connection's other calls, such as renewals of leases, pass it.

use engine::service::{Connection, Described, Identity, Service};
use engine::slow::{Ending, Phase, Timer};
use engine::time::Time;

use super::context::{Context, Halt, Operation};
use super::pool::Pool;
use super::{Call, Line};
use crate::rates::Gate;
use crate::RequestKind;

impl Call {
    /// Like [`Call::run`], on a node that has rate limits. The events of a watch are not charged.
    #[cold]
    pub fn run_limited(
        &mut self,
        gate: &mut Gate<'_>,
        context: &mut Context<'_>,
        line: &mut Line<'_>,
    ) -> Result<(), Halt> {
        // The error of a gateway call is sent like a reply, and must not wait.
        if !self.is_answered {
            self.pass_gate(gate, context, line.pool)?;
        }
        let (now, before) = (context.service.now(), line.out.len());
        let result = self.run(context, line);
        if self.pass.is_admitted() && self.kind() != RequestKind::Watch {
            gate.charge_reply(context.service, context.connection, line.out.len() - before);
        }
        if result.is_ok() {
            let request_bytes = self.inbox.announced(self.headers.is_grpc, None).unwrap_or_default();
            gate.finish(now, &mut self.pass, 1, request_bytes);
        }
        result
    }

    /// Halts the call until its rate limit lets it begin. That is before memory is reserved for a large request.
    fn pass_gate(&mut self, gate: &mut Gate<'_>, context: &mut Context<'_>, pool: &Pool) -> Result<(), Halt> {
        let is_limited = self.method.is_some_and(|method| !method.is_exempt());
        let bytes = self.inbox.announced(self.headers.is_grpc, self.headers.content_length);
        // A stream is charged when it is opened. Any other call gets here again when its length has arrived.
        let bytes = bytes.or(self.method.filter(|method| method.takes_stream()).map(|_| 0));
        let Some(bytes) = bytes.filter(|_| is_limited) else { return Ok(()) };
        let has_waited = self.pass.waits();
        if gate.admit(context.service, context.connection, (&mut self.pass, self.stream), bytes) {
            if has_waited && self.inbox.is_ended {
                self.timer = Timer::new(context.service.now());
            }
            return Ok(());
        }
        self.timer = Timer::OFF;
        self.stalled_since = None;
        pool.check_waiting()?;
        Err(Halt::Wait)
    }

    /// Notes what a call that has halted waits for.
    #[inline]
    pub fn note_halt(&mut self, halt: &Halt, line: &Line<'_>, now: Time) {
        let phase = match halt {
            Halt::Yield => Phase::Scan,
            _ if matches!(self.work.operation, Operation::Started) => Phase::Cluster,
            _ if self.has_output() || line.out.len() >= line.out_max => Phase::Send,
            _ => Phase::Queue,
        };
        self.timer.enter(phase, now);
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

    pub fn report_unfinished(&mut self, service: &mut Service, connection: &mut Connection, ending: Ending) {
        let is_repeated = ending == Ending::Pending && self.is_reported;
        if !is_repeated && service.is_unfinished_slow(self.timer.arrived(), ending) {
            self.is_reported = true;
            self.report_slow(service, connection, ending);
        }
    }
}
