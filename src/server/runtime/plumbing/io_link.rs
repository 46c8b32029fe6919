//! The batches that an io thread and the raft thread exchange.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use base::mailbox::{Batch, Receiver, Sender};
use base::time::Time;
use engine::node::receipt::{Explained, OpenReceipt};
use engine::replica::{Completion, Request};

use crate::limits;

/// A batch of requests from an io thread.
#[derive(Default)]
pub(in crate::runtime) struct Requests {
    /// The time of the iteration in which the first request was decoded.
    pub(in crate::runtime) at: Option<Time>,
    pub(in crate::runtime) requests: Vec<Request>,
    /// The request in this batch that asked for a receipt (a breakdown of its latency), if any.
    pub(in crate::runtime) explained: Option<Explained>,
}

/// A batch of replies for an io thread.
#[derive(Default)]
pub(in crate::runtime) struct Completions {
    pub(in crate::runtime) completions: Vec<Completion>,
    /// The latency breakdown for one of the completions, if its request asked for a breakdown.
    pub(in crate::runtime) receipt: Option<OpenReceipt>,
    /// The sum of [`Completion::applied_bytes`].
    pub(in crate::runtime) applied_bytes: u64,
}

/// The links to and from one io thread.
pub(in crate::runtime) struct IoLink {
    pub(in crate::runtime) requests: Receiver<Requests>,
    pub(in crate::runtime) completions: Sender<Completions>,
    /// The sum of [`Completions::applied_bytes`] of all batches so far, and of those that the io thread has taken.
    pub(in crate::runtime) produced_bytes: u64,
    pub(in crate::runtime) taken_bytes: Arc<AtomicU64>,
}

impl Requests {
    /// Returns the list of requests, for appending.
    pub(in crate::runtime) fn requests(&mut self) -> &mut Vec<Request> {
        &mut self.requests
    }

    /// Marks a request to get a breakdown of its latency. Only the first request marked in a batch gets the breakdown.
    pub(in crate::runtime) fn explain(&mut self, explained: Explained) {
        self.explained.get_or_insert(explained);
    }

    /// Returns the number of writes in the batch, counting a large write as several. Returns `None` if the batch must wake the raft thread at
    /// once: it has requests other than writes, a request asks for a latency breakdown, or the batch is too large.
    pub(in crate::runtime) fn deferrable_writes(&self) -> Option<usize> {
        let bytes = |request: &Request| match request {
            Request::Propose { body, .. } => Some(body.len()),
            Request::Relay { write, .. } => Some(write.body.len()),
            _ => None,
        };
        let bytes = self.requests.iter().map(bytes).sum::<Option<usize>>()?;
        let writes = self
            .requests
            .len()
            .max(bytes / (engine::limits::PROPOSALS_WAITING_BYTES_MAX / engine::limits::PROPOSALS_WAITING_MAX));
        (self.explained.is_none() && bytes < limits::PROPOSALS_DEFERRED_BYTES_MAX).then_some(writes)
    }

    /// Records the time of the first attempt to send this batch.
    pub(in crate::runtime) fn note_turn(&mut self, now: Time) {
        self.at.get_or_insert(now);
    }
}

impl Batch for Requests {
    fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    fn clear(&mut self) {
        self.requests.clear();
        (self.at, self.explained) = (None, None);
    }
}

impl Batch for Completions {
    fn is_empty(&self) -> bool {
        self.completions.is_empty()
    }

    fn clear(&mut self) {
        self.completions.clear();
        self.receipt = None;
        self.applied_bytes = 0;
    }
}

impl IoLink {
    pub(in crate::runtime) fn push(&mut self, completion: Completion) {
        let bytes = completion.applied_bytes() as u64;
        let batch = self.completions.batch();
        batch.completions.push(completion);
        batch.applied_bytes += bytes;
        self.produced_bytes += bytes;
    }
}
