//! A timer that wakes the poll with microsecond precision. The poll's own timeout is in milliseconds.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::time::{timerfd_create, timerfd_settime, Itimerspec, Timespec};
use rustix::time::{TimerfdClockId, TimerfdFlags, TimerfdTimerFlags};

pub(crate) struct Timer(OwnedFd);

impl Timer {
    /// Creates a timer that makes `token` readable when it fires.
    pub(crate) fn new(token: Token, registry: &Registry) -> io::Result<Timer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = Timer(timerfd_create(TimerfdClockId::Monotonic, flags)?);
        registry.register(&mut SourceFd(&timer.0.as_raw_fd()), token, Interest::READABLE)?;
        Ok(timer)
    }

    /// Arms the timer to fire once after `wait`.
    pub(crate) fn wake_after(&self, wait: Duration) -> io::Result<()> {
        let nanoseconds = wait.as_nanos().clamp(1, 1_000_000_000);
        let it_value =
            Timespec { tv_sec: (nanoseconds / 1_000_000_000) as i64, tv_nsec: (nanoseconds % 1_000_000_000) as i64 };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        Ok(())
    }
}
