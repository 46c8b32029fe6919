//! Times the command at the front of the read buffer, and makes it wait for its rate limit (C-140, C-142).
//!
//! The service times the writes, which leave the buffer when they are submitted. FLUSHDB and all other commands stay
//! there until they are answered.

use base::time::Time;
use engine::service::Described;
use engine::slow::{Ending, Phase, Timer};

use super::call::Call;
use super::compiler::Keyword;
use super::table::{Command, Run};
use super::{Client, Permit, Step};
use crate::RequestKind;
use crate::limits::LIMITED_READ_BYTES;
use crate::resp::{Arguments, Malformed, Parsed};

impl Client {
    /// The timer of the commands that were received at this time.
    #[inline]
    pub(super) fn timer_since(&mut self, received: Time) -> &mut Timer {
        if self.timer.arrived() != received {
            self.timer = Timer::new(received);
        }
        &mut self.timer
    }

    /// Notes what the first command waits for at the end of a turn.
    #[inline]
    pub(super) fn note_halt(&mut self, step: Step, received: Time, now: Time) {
        let phase = match step {
            Step::Needs(_) => return,
            Step::Waits if self.permit == Permit::Asked || self.flush.is_some() => Phase::Cluster,
            Step::Again if self.walk.is_some() => Phase::Scan,
            _ => Phase::Queue,
        };
        self.timer_since(received).enter(phase, now);
    }
}

impl Call<'_, '_> {
    /// Reports a command that has ended late, unless it was submitted as a write or may take any time.
    #[cold]
    pub(super) fn report_slow(
        &mut self,
        command: &Command,
        mut arguments: Arguments<'_>,
        ending: Ending,
        bytes: [usize; 2],
    ) {
        let is_submitted = !self.client.writes.is_empty();
        let is_timed = command.kind != RequestKind::Other || matches!(command.name, "exec" | "watch");
        if is_submitted || !is_timed || self.client.transaction.is_some() {
            return;
        }
        let key = match (command.name, command.run) {
            // These may be in another database, but the pattern is what the operator looks for.
            ("keys" | "kv.range" | "watch", _) => arguments.next(),
            ("scan", _) => arguments.skip_while(|word| !word.eq_ignore_ascii_case(b"match")).nth(1),
            ("exec", _) | (_, Run::Read(_)) if ending == Ending::Done => {
                self.scratch.program.instructions().next().map(|first| first.key)
            }
            _ => arguments.next().filter(|_| command.starts_with_key()),
        };
        let received = self.turn.connection.received;
        // The commands behind this one have only waited for it.
        let timer = std::mem::replace(self.client.timer_since(received), Timer::new(received));
        let [request_bytes, reply_bytes] = bytes;
        let described = Described {
            operation: command.name,
            is_write: command.kind == RequestKind::Write,
            login: self.turn.connection.caller.login(),
            key: key.unwrap_or_default(),
            request_bytes,
            reply_bytes,
            ending,
        };
        self.turn.service.report_slow(self.turn.connection, timer, described);
    }

    /// Returns false if the command must wait for its rate limit. A large one waits before it is read (C-143).
    #[cold]
    pub(super) fn passes_gate(&mut self, parsed: &Result<Parsed<'_>, Malformed>) -> bool {
        let bytes = match parsed {
            Ok(Parsed::Needs(bytes)) if *bytes <= LIMITED_READ_BYTES => return true,
            Ok(Parsed::Command(arguments, bytes)) if *bytes <= LIMITED_READ_BYTES && is_exempt(arguments.clone()) => {
                return true;
            }
            Ok(Parsed::Needs(bytes) | Parsed::Command(_, bytes)) => *bytes,
            Err(_) => 0,
        };
        self.turn.gate.admit(self.turn.service, self.turn.connection, (&mut self.client.pass, 0), bytes)
    }
}

/// Pools and orchestrators probe with PING, and a login decides which limit applies.
fn is_exempt(mut arguments: Arguments<'_>) -> bool {
    arguments.next().is_some_and(|name| matches!(Keyword::of(name).bytes(), b"ping" | b"auth" | b"hello" | b"quit"))
}
