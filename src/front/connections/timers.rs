//! The deadlines of one connection. The sweep in `timeouts.rs` closes a connection that has missed one.

use base::time::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// The client must complete its handshake, or the request that has started to arrive.
    Input,
    /// The client of a finished connection must read more of what the transport holds.
    Linger,
    /// The connection does not fit into the memory, and may stay only for a probe or a renewal.
    Brief,
    /// The next request waits for a rate limit. That ends the connection only if its client has hung up.
    RateLimit,
    /// The client has hung up, and the connection must make some progress.
    Abandoned,
    /// The client must log in. The timer stops while no login is needed or the client is silent, so an old connection
    /// has as long as a new one.
    Login,
}

/// The deadline of each timer, or [`Time::NEVER`] for one that is stopped.
#[derive(Debug)]
pub(super) struct Timers([Time; Timer::Login as usize + 1]);

impl Timers {
    pub(super) const STOPPED: Timers = Timers([Time::NEVER; Timer::Login as usize + 1]);

    /// Starts a timer. One that is running keeps its earlier deadline.
    #[inline]
    pub(super) fn start(&mut self, timer: Timer, deadline: Time) {
        self.restart(timer, deadline.min(self.deadline(timer)));
    }

    #[inline]
    pub(super) fn restart(&mut self, timer: Timer, deadline: Time) {
        self.0[timer as usize] = deadline;
    }

    #[inline]
    pub(super) fn stop(&mut self, timer: Timer) {
        self.restart(timer, Time::NEVER);
    }

    #[inline]
    pub(super) fn deadline(&self, timer: Timer) -> Time {
        self.0[timer as usize]
    }

    pub(super) fn is_running(&self, timer: Timer) -> bool {
        self.deadline(timer) != Time::NEVER
    }
}
