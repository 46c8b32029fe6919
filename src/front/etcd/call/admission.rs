//! The conditions under which a call may begin and continue: its deadline, a leader, a login, and memory for its
//! request.

use base::account::{LIGHT_BYTES, PREPAID_BYTES, Share};
use base::time::{Span, Time};
use engine::service::{Call as ServiceCall, Identity};

use super::context::{Context, Halt, Operation};
use super::inbox::Inbox;
use super::work::Task;
use super::{Call, Outlet};
use crate::etcd::auth::{Recognised, check_gateway_caller};
use crate::etcd::cluster::check_not_learner;
use crate::etcd::limits::{REFUSAL_DELAY_MS, STALL_MS, TIMEOUT_MS};
use crate::etcd::methods::{Method, Shape};
use crate::etcd::status::Status;
use crate::etcd::watch::Watches;
use crate::http::INITIAL_WINDOW;

/// The facts by which all calls are judged once a second.
#[derive(Clone, Copy)]
pub struct Sweep {
    pub now: Time,
    pub has_given_up_on_leader: bool,
    pub is_second_cluster: bool,
}

impl Call {
    /// Checks what must hold before the call runs, and returns the login of its token.
    #[inline]
    pub fn admit(&mut self, context: &mut Context<'_>, recognised: &mut Recognised) -> Result<Identity, Halt> {
        let now = context.service.now();
        context.stream = self.stream;
        context.timeout = self.deadline.unwrap_or(Time::NEVER).since(now).min(Span::millis(TIMEOUT_MS));
        self.failure.take().map_or(Ok(()), Err)?;
        if self.is_late(now) {
            return Err(Status::DEADLINE_EXCEEDED.into());
        }
        if let Some(login) = self.login {
            return Ok(login);
        }
        if self.headers.needs_leader {
            self.wait_for_leader(context)?;
        }
        match check_not_learner(context) {
            Err(status) if !self.method.is_some_and(Method::serves_learners) => return Err(status.into()),
            _ => {}
        }
        // A call that has asked for a permit must take it, even if the node has caught up since.
        let may_begin = self.is_served_at_once(context) && matches!(self.work.operation, Operation::None);
        let needs_state = self.method.is_some_and(Method::needs_state);
        // A stopped second cluster serves no data. An operator can still log in, for its status or a backup (C-135).
        let may_log_in = || may_begin && self.method.is_some_and(Method::ignores_token);
        if needs_state && context.service.published().is_second_cluster() && !may_log_in() {
            return Err(Status::NO_LEADER.into());
        }
        if needs_state && context.service.published().is_left_behind() {
            return Err(Status::LEFT_BEHIND.into());
        }
        if needs_state && !may_begin {
            self.wait_for_start(context)?;
        }
        if !self.headers.is_grpc && self.method.is_some_and(|method| !method.is_probe()) {
            check_gateway_caller(context)?;
        }
        let has_token = !self.headers.token.is_empty() && !self.method.is_some_and(Method::ignores_token);
        let login = if has_token { self.log_in(context, recognised)? } else { Identity::NONE };
        Ok(*self.login.insert(login))
    }

    /// Returns the reason to end a call that has waited for too long, if it has.
    pub fn overdue(&self, sweep: Sweep) -> Option<Status> {
        let has_passed =
            |since: Option<Time>, ms| since.is_some_and(|since| sweep.now.since(since) >= Span::millis(ms));
        let is_stalled =
            has_passed(self.stalled_since, if self.failure.is_some() { REFUSAL_DELAY_MS } else { STALL_MS });
        let needs_leader = self.headers.needs_leader && self.method.is_some_and(Method::is_stream);
        if self.is_late(sweep.now) {
            return Some(Status::DEADLINE_EXCEEDED);
        }
        let lacks_leader = needs_leader && sweep.has_given_up_on_leader;
        // A stopped node never serves again, so its watches and lock waiters would never receive a reply (C-135).
        let is_stranded =
            sweep.is_second_cluster && self.is_open_ended() && self.method.is_some_and(Method::needs_state);
        if (lacks_leader || is_stranded) && !self.is_answered {
            return Some(Status::NO_LEADER);
        }
        // Replies that wait for their conversion to JSON can together leave too little for the first of them (C-180).
        let waits_with_memory = self.reservation.is_awaited() && self.charged(Share::Replies) > PREPAID_BYTES;
        if waits_with_memory && !self.is_open_ended() && has_passed(Some(self.opened), TIMEOUT_MS) {
            return Some(Status::REPLY_NOT_HELD);
        }
        if is_stalled && self.has_output() {
            // A slow reader is ended when its memory is needed (C-181). A backup also holds a file that others need.
            return matches!(self.work.task, Task::Saving(_)).then_some(Status::TIMED_OUT);
        }
        is_stalled.then_some(Status::REQUEST_STALLED)
    }

    /// The earliest time at which the call may be overdue or have work, unless it runs before.
    pub fn next_sweep(&self) -> Time {
        self.deadline.into_iter().chain(self.stalled_since).fold(self.work.timer(), Time::min)
    }

    /// Lets the client send the rest of its only request, once there is memory for all of it.
    #[cold]
    pub(super) fn await_request(&mut self, context: &mut Context<'_>, outlet: &mut Outlet<'_>) -> Result<(), Halt> {
        let now = context.service.now();
        let (length, missing) = self.inbox.expected(self.headers.is_grpc, self.headers.content_length)?;
        if length > INITIAL_WINDOW && !self.inbox.is_reserved() {
            context.service.check_logged_in(context.connection)?;
            self.stalled_since = None;
            self.reserve_request(context, length, missing)?;
        }
        self.stalled_since.get_or_insert(now);
        // The window has a byte to spare, because nginx holds back the empty frame that ends a request while it is 0.
        if self.inbox.len() <= length {
            outlet.transport.open_window(self.stream, missing + 1, outlet.out);
        }
        Err(Halt::Wait)
    }

    fn reserve_request(&mut self, context: &mut Context<'_>, length: usize, missing: usize) -> Result<(), Halt> {
        let needed = Inbox::memory_for(length, self.headers.is_grpc);
        let bytes = needed.min(context.service.ledger.largest(Share::Requests));
        let is_length_known = self.headers.is_grpc || self.headers.content_length.is_some();
        if is_length_known && needed > bytes {
            return Err(Status::REQUEST_ABOVE_MEMORY.into());
        }
        // The share's headroom is left to the read buffers, through which the reserved requests arrive.
        if !context.holder().admits(Share::Requests, LIGHT_BYTES, bytes) {
            return Err(Halt::Paused);
        }
        self.inbox.begin_reservation(bytes, missing);
        Ok(())
    }

    /// Lets the client of a stream send its next messages, which are small.
    pub(super) fn await_messages(&mut self, outlet: &mut Outlet<'_>) -> Result<(), Status> {
        self.inbox.has_changed = false;
        let missing = if self.headers.is_grpc { self.inbox.expected(true, None)?.1 } else { 0 };
        outlet.transport.open_window(self.stream, missing.max(INITIAL_WINDOW / 2), outlet.out);
        Ok(())
    }

    #[inline]
    fn is_late(&self, now: Time) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Holds the call during an election. Clients take `no leader` as final, and they reconnect just when a leader has
    /// died.
    fn wait_for_leader(&mut self, context: &mut Context<'_>) -> Result<(), Halt> {
        let gives_up_at = context.gives_up_on_leader_at();
        if !self.is_held && (gives_up_at.is_none() || !matches!(self.work.operation, Operation::None)) {
            return Ok(());
        }
        self.is_held = true;
        // A read permit is granted as soon as there is a leader.
        let start = || {
            let Some(until) = gives_up_at.filter(|until| *until > context.service.now()) else {
                return Err(Status::NO_LEADER.into());
            };
            context.check_credit()?;
            context.service.permit(context.connection, ServiceCall::new(context.call(0).tag, until));
            Ok(())
        };
        match self.work.operation.result(start) {
            Err(Halt::Failed(_)) if gives_up_at.is_some() => return Err(Status::NO_LEADER.into()),
            Ok(_) | Err(Halt::Failed(_)) => self.is_held = false,
            Err(halt) => return Err(halt),
        }
        Ok(())
    }

    /// Whether the node's start is over, as far as this call is concerned (C-177). This needs no leader.
    #[inline]
    fn is_served_at_once(&self, context: &Context<'_>) -> bool {
        let published = context.service.published();
        let may_serve = !published.awaits_vote() || self.method.is_some_and(Method::serves_learners);
        may_serve && context.has_replayed() && context.history.is_some()
    }

    /// Waits until a node that has just started has history and gets a read permit, which shows that it has applied its
    /// log and has the vote that the member list promises. A watch would otherwise begin at an old revision.
    #[cold]
    fn wait_for_start(&mut self, context: &mut Context<'_>) -> Result<(), Halt> {
        let now = context.service.now();
        if context.history.is_none() && now.since(*self.stalled_since.get_or_insert(now)) < context.timeout {
            return Err(Halt::Paused);
        }
        self.stalled_since = None;
        context
            .history()
            .map_err(|off| if context.service.published().is_outsider() { Status::OUTSIDE } else { off })?;
        self.work.confirm_before_login(context)
    }

    #[inline]
    fn log_in(&mut self, context: &mut Context<'_>, recognised: &mut Recognised) -> Result<Identity, Halt> {
        let is_watch = self.method.is_some_and(|method| matches!(method.shape, Shape::Watch));
        match recognised.login(context, &self.headers.token, &mut self.work) {
            // Clients give up all watches of a stream that fails, so each watch is refused instead.
            Err(Halt::Failed(status)) if is_watch && status == Status::INVALID_TOKEN => {
                self.work.task = Task::Watching(Box::new(Watches::with_invalid_token()));
                Ok(Identity::NONE)
            }
            other => other,
        }
    }
}
