//! The status of background tasks: whether the last attempt of each task failed, and why. The thread that runs a task records
//! the outcome; replies, `status` and `/metrics` report it.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// Work that no client waits for, or that continues after its client has gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Writing a snapshot of this node's state.
    TakeSnapshot,
    /// Fetching another node's snapshot and loading it.
    FetchSnapshot,
    /// Writing to the Raft log. Fails while the log is waiting for free space.
    WriteLog,
    /// Preparing the log's next segment.
    PrepareSegment,
    /// Keeping a reserve of disk space.
    KeepReserve,
    /// Writing, opening or rotating a file of the server log.
    WriteServerLog,
    /// Compressing rotated files of the server log.
    CompressServerLog,
}

/// The status of all background tasks in the process. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Background {
    tasks: Arc<[State; Task::ALL.len()]>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the last attempt failed. Writers of this flag must hold the lock on `why`.
    is_failing: AtomicBool,
    failures: AtomicU64,
    why: Mutex<String>,
}

impl Task {
    /// All tasks, in declaration order.
    pub const ALL: [Task; 7] = [
        Task::TakeSnapshot,
        Task::FetchSnapshot,
        Task::WriteLog,
        Task::PrepareSegment,
        Task::KeepReserve,
        Task::WriteServerLog,
        Task::CompressServerLog,
    ];

    /// Returns the task's label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Task::TakeSnapshot => "take_snapshot",
            Task::FetchSnapshot => "fetch_snapshot",
            Task::WriteLog => "write_log",
            Task::PrepareSegment => "prepare_segment",
            Task::KeepReserve => "keep_reserve",
            Task::WriteServerLog => "write_text_log",
            Task::CompressServerLog => "compress_text_log",
        }
    }

    /// Returns the prefix of the message that reports a failure of this task.
    fn failure(self) -> &'static str {
        match self {
            Task::TakeSnapshot => "no snapshot could be taken",
            Task::FetchSnapshot => "no snapshot could be fetched",
            Task::WriteLog => "this node is stalled until the log has free space",
            Task::PrepareSegment => "the log's next segment could not be prepared",
            Task::KeepReserve => "disk space",
            Task::WriteServerLog => "the server log is losing lines",
            Task::CompressServerLog => "the server log could not be compressed",
        }
    }
}

impl Background {
    /// Records a failed attempt and its reason.
    pub fn failed(&self, task: Task, why: impl Display) {
        let state = self.state(task);
        let mut text = lock(&state.why);
        *text = why.to_string();
        state.failures.fetch_add(1, Ordering::Relaxed);
        state.is_failing.store(true, Ordering::Release);
    }

    /// Updates the reason for a failure that continues, without counting another attempt.
    pub fn still_fails(&self, task: Task, why: String) {
        *lock(&self.state(task).why) = why;
    }

    /// Records a successful attempt. Costs one atomic load unless the task was failing.
    pub fn succeeded(&self, task: Task) {
        let state = self.state(task);
        if state.is_failing.load(Ordering::Acquire) {
            let mut text = lock(&state.why);
            text.clear();
            state.is_failing.store(false, Ordering::Release);
        }
    }

    /// Returns why the last attempt failed, or `None` if it succeeded.
    pub fn failure(&self, task: Task) -> Option<String> {
        let state = self.state(task);
        let text = lock(&state.why);
        state.is_failing.load(Ordering::Acquire).then(|| format!("{}: {text}", task.failure()))
    }

    /// Returns the number of failed attempts since the process started.
    pub fn failures(&self, task: Task) -> u64 {
        self.state(task).failures.load(Ordering::Relaxed)
    }

    fn state(&self, task: Task) -> &State {
        &self.tasks[task as usize]
    }
}

/// Ignores poisoning: the text is replaced in one assignment, so a panic cannot leave it half-written.
fn lock(text: &Mutex<String>) -> std::sync::MutexGuard<'_, String> {
    text.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_reported_until_an_attempt_succeeds() {
        let background = Background::default();
        let other = background.clone();
        assert_eq!(background.failure(Task::TakeSnapshot), None);
        background.failed(Task::TakeSnapshot, "no space left");
        background.failed(Task::TakeSnapshot, "still none");
        let told = other.failure(Task::TakeSnapshot);
        assert_eq!(told.as_deref(), Some("no snapshot could be taken: still none"));
        assert_eq!(other.failure(Task::FetchSnapshot), None, "each task speaks for itself");
        other.succeeded(Task::TakeSnapshot);
        assert_eq!((background.failure(Task::TakeSnapshot), background.failures(Task::TakeSnapshot)), (None, 2));
    }

    #[test]
    fn all_tasks_are_listed_in_declaration_order() {
        assert!(Task::ALL.iter().enumerate().all(|(position, task)| *task as usize == position));
    }
}
