//! The writer threads, one for each sink. They are the only threads that block on a terminal or log file.

use std::io;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use base::seccomp;
use log::Level;

use super::queue::Queue;
use super::record::Line;
use super::sinks::Sinks;
use crate::limits;

/// Starts a writer thread and waits until it has registered with the queue, so that a flush works even if the process
/// exits immediately.
pub(super) fn start(queue: Queue, sinks: Sinks) -> io::Result<Arc<Queue>> {
    let queue = Arc::new(queue);
    let own = Arc::clone(&queue);
    let attached = Arc::new(Barrier::new(2));
    let there = Arc::clone(&attached);
    std::thread::Builder::new().name("log".to_owned()).spawn(move || {
        own.attach();
        there.wait();
        run(&own, sinks);
    })?;
    attached.wait();
    Ok(queue)
}

/// Drains the queue until the process exits, batching lines into as few writes as the sinks allow.
fn run(queue: &Queue, mut sinks: Sinks) {
    yield_to_others();
    loop {
        if queue.take_reopen() {
            sinks.reopen(super::now());
        }
        let flush = queue.take_flush();
        for _ in 0..queue.len_max() {
            let Some(slot) = queue.pop() else { break };
            if let Some(line) = Line::decode(slot.bytes()) {
                sinks.line(&line);
            }
        }
        let now = super::now();
        let lost = queue.take_dropped();
        if lost > 0 {
            sinks.notice(now, Level::Warn, &format!("{lost} lines dropped: more was logged than could be written"));
        }
        if flush {
            sinks.finish(now);
        } else {
            sinks.tick(now);
            sinks.write();
        }
        queue.swept();
        queue.sleep(Duration::from_millis(limits::LOG_TICK_MS));
    }
}

/// Lowers this thread's priority, so that its frequent wake-ups do not preempt the threads that serve clients. Failure is
/// ignored.
fn yield_to_others() {
    if seccomp::survives(lower_priority) {
        lower_priority();
    }
}

fn lower_priority() {
    // SAFETY: sched_setscheduler reads one valid sched_param; 0 is the calling thread.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &libc::sched_param { sched_priority: 0 }) };
    // On Linux, this too applies only to the calling thread. The log also works at the usual priority.
    let _ = rustix::process::setpriority_process(None, limits::LOG_NICENESS);
}
