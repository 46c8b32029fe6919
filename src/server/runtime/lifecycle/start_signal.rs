//! Reports the end of the start to a service manager. Under etcd's flags, a thread waits for that moment (C-177),
//! and also reports it in the server log.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::time::{Span, Time};
use engine::replica::readiness::{Outset, StartSignal};
use health::{Finding, Kind};
use log::info;

use crate::net::port::Port;
use crate::runtime::reporter::Reporter;
use crate::supervisor::Supervisor;
use crate::system;

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How often the service manager hears what the node waits for.
const REPORT_INTERVAL: Span = Span::secs(5);
const FAILED_CALL: &str = "no cluster yet, and a call at the peer port has failed; the server log says why";
/// How long a failed call at the peer port counts as a leader's. A leader would have called again by then, even if it
/// first had to give up on two other addresses of this node.
const FAILED_CALL_COUNTS_FOR: Span = Span::secs(10);

/// Watches the number of calls that have failed at the peer port.
#[derive(Default)]
struct FailedCalls {
    count: u64,
    /// The newest of them may be a leader's until this time.
    suspect_until: Time,
}

impl FailedCalls {
    /// Takes the present count, and returns whether a leader may be trying to reach this node.
    fn observe(&mut self, now: Time, count: u64) -> bool {
        if count > self.count {
            *self = FailedCalls { count, suspect_until: now + FAILED_CALL_COUNTS_FOR };
        }
        now < self.suspect_until
    }
}

/// Sends `READY=1`, now or later. Call this once the node listens.
pub(in crate::runtime) fn send(
    outset: Option<Outset>,
    supervisor: &Arc<Supervisor>,
    reporter: &Arc<Reporter>,
) -> io::Result<()> {
    let Some(outset) = outset else {
        supervisor.ready();
        return Ok(());
    };
    let supervisor = supervisor.clone();
    let reporter = reporter.clone();
    let report = move || {
        if supervisor.is_present() {
            wait(outset, &supervisor, &reporter);
        }
        log_when_ready(&reporter);
    };
    std::thread::Builder::new().name("starting".to_owned()).spawn(report).map(drop)
}

/// Logs etcd's words, which test containers wait for. Unlike `READY=1`, they never precede the cluster.
fn log_when_ready(reporter: &Reporter) {
    while !reporter.process.gauges.is_stopping() {
        if reporter.ready(system::now()).is_ok() {
            return info!("ready to serve client requests");
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

fn wait(outset: Outset, supervisor: &Supervisor, reporter: &Reporter) {
    let listening_since = system::now();
    let mut reported = StartSignal::Wait;
    let mut report_due = listening_since + REPORT_INTERVAL;
    let mut failed_calls = FailedCalls::default();
    while !reporter.process.gauges.is_stopping() {
        let now = system::now();
        let failures = reporter.process.gauges.refusals.counts(Port::Peers).map(|(_, count)| count).sum();
        let has_failed_call = failed_calls.observe(now, failures);
        let unready = why_unready(outset, reporter, now, has_failed_call);
        let signal = outset.signal(unready.as_ref().map(|finding| finding.kind), now.since(listening_since));
        let Some(finding) = unready.filter(|_| signal != StartSignal::Ready) else {
            supervisor.ready();
            return supervisor.describe("");
        };
        if signal != reported || now >= report_due {
            if signal == StartSignal::Extend {
                supervisor.extend();
            }
            supervisor.describe(&finding.text);
            reported = signal;
            report_due = now + REPORT_INTERVAL;
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Returns why the node is not ready. That is [`Kind::NotFormed`] for a node without a place only if it waits for its
/// deployer. A call that has just failed at the peer port may have been a leader's.
fn why_unready(outset: Outset, reporter: &Reporter, now: Time, has_failed_call: bool) -> Option<Finding> {
    let finding = reporter.ready(now).err()?;
    let is_uncalled = outset == Outset::AwaitsOthers && finding.kind == Kind::NotFormed;
    Some(match is_uncalled {
        true if has_failed_call => Finding::new(Kind::Refused, FAILED_CALL),
        true if !reporter.process.published.awaits_deployer() => Finding::new(Kind::Refused, finding.text),
        _ => finding,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_calls_delay_the_signal_only_while_they_recur_c177() {
        let mut calls = FailedCalls::default();
        for (seconds, count, is_delayed) in
            [(0, 0, false), (1, 1, true), (9, 2, true), (18, 2, true), (19, 2, false), (60, 3, true)]
        {
            assert_eq!(calls.observe(Time(0) + Span::secs(seconds), count), is_delayed, "after {seconds} s");
        }
    }
}
