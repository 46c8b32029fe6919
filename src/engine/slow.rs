//! The log of slow requests: lines in the server log under the name `slow`, and the latest ones for reports (C-140).

use core::net::SocketAddr;
use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use base::bucket::Bucket;
use base::time::{Span, Time};

use crate::audit::{LogKeys, Who};
use crate::limits::{SLOW_LINES_BURST, SLOW_LINES_INTERVAL_MS, SLOW_REQUEST_MS, SLOW_REQUESTS_KEPT};
use crate::replica::{Wait, Waits};

/// The activity of a request, as its io thread sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The request waits for earlier ones of its connection, for a credit, or for memory.
    Queue,
    /// The request waits for the replica.
    Cluster,
    /// The request visits keys, or waits for its turn to do so.
    Scan,
    /// The reply waits for its client to read.
    Send,
}

/// The time that one request has spent in each phase. Times are those of the loop's iterations, so no clock is read.
#[derive(Clone, Copy, Debug)]
pub struct Timer {
    /// When the last byte of the request was received.
    arrived: Time,
    entered: Time,
    /// The time in each phase after [`Phase::Queue`], which has the rest. The unit is `1 << TICK_BITS` nanoseconds.
    ticks: [u32; 3],
    phase: Phase,
}

/// A tick is about a microsecond, so a phase can last over an hour.
const TICK_BITS: u32 = 10;

/// The state of a request at the time of its report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    #[default]
    Done,
    Failed,
    /// The write may have been executed.
    Unknown,
    /// The request has no answer yet.
    Pending,
    /// The client has cancelled the request, or the connection was closed.
    Abandoned,
    /// The request has begun a wait for a rate limit, whose length is known.
    Delayed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowRequest {
    pub arrived: Time,
    pub took: Span,
    /// The name of the stage that took the largest part of that time.
    pub stage: &'static str,
    pub ending: Ending,
    pub user: String,
    pub address: Option<SocketAddr>,
    /// The number of the connection at this node.
    pub connection: u64,
    pub protocol: &'static str,
    pub operation: &'static str,
    /// The start of the first key, or nothing.
    pub key: Box<[u8]>,
    pub request_bytes: usize,
    pub reply_bytes: usize,
}

/// The slow requests of a node. Its lock is taken only for a request that is recorded.
#[derive(Debug)]
pub struct SlowLog {
    /// In nanoseconds.
    threshold: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Oldest first.
    recent: VecDeque<SlowRequest>,
    lines: Bucket,
    /// The number of slow requests without a line since the last line.
    omitted: u64,
}

impl Timer {
    /// The timer of a request that is never slow.
    pub const OFF: Timer = Timer::new(Time::NEVER);

    #[inline]
    pub const fn new(arrived: Time) -> Timer {
        Timer { arrived, entered: arrived, ticks: [0; 3], phase: Phase::Queue }
    }

    /// The timer of a request that is passed to the replica now.
    #[inline]
    pub fn submitted(arrived: Time, now: Time) -> Timer {
        Timer { entered: now, phase: Phase::Cluster, ..Timer::new(arrived) }
    }

    #[inline]
    pub fn arrived(&self) -> Time {
        self.arrived
    }

    /// When the request entered its current phase.
    #[inline]
    pub(crate) fn entered(&self) -> Time {
        self.entered
    }

    #[inline]
    pub fn enter(&mut self, phase: Phase, now: Time) {
        if let Some(index) = (self.phase as usize).checked_sub(1) {
            let ticks = u32::try_from(now.since(self.entered).0 >> TICK_BITS).unwrap_or(u32::MAX);
            self.ticks[index] = self.ticks[index].saturating_add(ticks);
        }
        self.entered = now;
        self.phase = phase;
    }

    /// Names the stage that has taken the most time until `now`.
    pub fn stage(mut self, now: Time, is_write: bool, waits: &Waits) -> &'static str {
        self.enter(Phase::Queue, now);
        let [cluster, scan, send] = self.ticks.map(|ticks| Span(u64::from(ticks) << TICK_BITS));
        let queue = now.since(self.arrived + cluster + scan + send);
        let others = [("queue", queue), ("scan", scan), ("send", send)];
        let (name, longest) = others.into_iter().max_by_key(|(_, spent)| *spent).expect("there are three");
        if longest > cluster {
            return name;
        }
        let submitted = self.arrived + queue;
        cluster_stage(waits.longest(submitted, submitted + cluster), is_write)
    }
}

/// Names the stage of a request that has spent most of its time at a replica with this wait.
pub fn cluster_stage(wait: Wait, is_write: bool) -> &'static str {
    match wait {
        Wait::Election => "election",
        Wait::Snapshot => "snapshot",
        Wait::Apply => "apply",
        // A read needs only an exchange of messages, whatever the writes wait for.
        _ if !is_write => "confirm",
        Wait::Memory => "memory",
        Wait::Sync => "sync",
        Wait::Replicate => "replicate",
        Wait::Leader => "forward",
        Wait::Nothing => "cpu",
    }
}

impl Default for Timer {
    fn default() -> Timer {
        Timer::OFF
    }
}

impl Ending {
    pub fn name(self) -> &'static str {
        match self {
            Ending::Done => "done",
            Ending::Failed => "failed",
            Ending::Unknown => "unknown",
            Ending::Pending => "pending",
            Ending::Abandoned => "abandoned",
            Ending::Delayed => "delayed",
        }
    }
}

impl SlowLog {
    /// Sets the time from which a request is slow. With `None`, no request is.
    pub fn set_threshold(&self, threshold: Option<Span>) {
        self.threshold.store(threshold.map_or(u64::MAX, |threshold| threshold.0), Ordering::Relaxed);
    }

    #[inline]
    pub fn threshold(&self) -> Option<Span> {
        Some(Span(self.threshold.load(Ordering::Relaxed))).filter(|threshold| threshold.0 != u64::MAX)
    }

    /// The latest slow requests, oldest first.
    pub fn recent(&self) -> Vec<SlowRequest> {
        self.lock().recent.iter().cloned().collect()
    }

    /// Records a request, and logs it if the rate allows. `omitted` others were not worth recording.
    pub(crate) fn add(&self, request: SlowRequest, omitted: u64, log_keys: LogKeys) {
        let mut state = self.lock();
        state.omitted += omitted;
        if state.lines.take(request.arrived + request.took) {
            log::warn!("{}", Line { request: &request, log_keys, omitted: std::mem::take(&mut state.omitted) });
        } else {
            state.omitted += 1;
        }
        let is_earlier_report = |other: &SlowRequest| {
            other.ending == Ending::Pending
                && (other.connection, other.arrived, &other.key) == (request.connection, request.arrived, &request.key)
        };
        state.recent.retain(|other| !is_earlier_report(other));
        state.keep(request);
    }

    /// Records a request that waits for a rate limit. The operator has asked for that wait, so it gets no line. Only a
    /// client's latest is kept, so that a limited flood does not push out the requests that are slow for other reasons.
    pub(crate) fn add_delayed(&self, request: SlowRequest) {
        let host = |request: &SlowRequest| request.address.map(|address| address.ip());
        let is_of_same_client = |other: &SlowRequest| other.user == request.user && host(other) == host(&request);
        let mut state = self.lock();
        state.recent.retain(|other| other.ending != Ending::Delayed || !is_of_same_client(other));
        state.keep(request);
    }

    /// Logs the number of requests that got no line, once no further line has come to carry that number.
    pub(crate) fn flush(&self, now: Time, omitted: u64) {
        let mut state = self.lock();
        state.omitted += omitted;
        if state.omitted > 0 && state.lines.is_full(now) && state.lines.take(now) {
            log::warn!("further slow requests: omitted={}", std::mem::take(&mut state.omitted));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn keep(&mut self, request: SlowRequest) {
        if self.recent.len() == SLOW_REQUESTS_KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back(request);
    }
}

impl Default for SlowLog {
    fn default() -> SlowLog {
        let lines = Bucket::of_events(SLOW_LINES_BURST, Span::millis(SLOW_LINES_INTERVAL_MS));
        let state = Mutex::new(State { recent: VecDeque::new(), lines, omitted: 0 });
        SlowLog { threshold: AtomicU64::new(Span::millis(SLOW_REQUEST_MS).0), state }
    }
}

struct Line<'a> {
    request: &'a SlowRequest,
    log_keys: LogKeys,
    omitted: u64,
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SlowRequest { took, stage, ending, user, address, protocol, operation, key, .. } = self.request;
        let who = Who { user, address: *address };
        write!(f, "slow request: took={}ms stage={stage} result={} {who}", took.as_millis(), ending.name())?;
        write!(f, " protocol={protocol} operation={operation}")?;
        if let Some(quoted) = self.log_keys.quote(key).filter(|_| !key.is_empty()) {
            write!(f, " key={quoted}")?;
        }
        write!(f, " request_bytes={} reply_bytes={}", self.request.request_bytes, self.request.reply_bytes)?;
        if self.omitted > 0 {
            write!(f, " omitted={}", self.omitted)?;
        }
        Ok(())
    }
}
