//! The queues in which queries for reports wait for the threads `inspect` and `survey`.

use crossbeam_channel::{Receiver, Sender, bounded};
use diagnostics::Query;
use engine::service::{Caller, Refusal};
use protocol::reply::Reason;

use crate::limits::diagnostics::QUERIES_WAITING_MAX;

/// A report in JSON.
pub(in crate::runtime) type Reported = Result<String, Refusal>;

#[derive(Default)]
pub(in crate::runtime) struct Queries {
    /// The queries that read keys.
    pub(in crate::runtime) inspect: Queue,
    /// The queries about the cluster.
    pub(in crate::runtime) survey: Queue,
}

pub(in crate::runtime) struct Queue {
    sender: Sender<Job>,
    pub(in crate::runtime) jobs: Receiver<Job>,
}

pub(in crate::runtime) struct Job {
    pub(in crate::runtime) query: Query,
    pub(in crate::runtime) caller: Caller,
    pub(in crate::runtime) report: Box<dyn FnOnce(Reported) + Send>,
}

impl Queries {
    /// Queues a query. Unless this returns an error, another thread will call `report`.
    pub(in crate::runtime) fn ask(
        &self,
        query: Query,
        caller: Caller,
        report: impl FnOnce(Reported) + Send + 'static,
    ) -> Result<(), Refusal> {
        let reads_keys = matches!(
            query,
            Query::Usage { .. }
                | Query::MoreUsage { .. }
                | Query::Keys { .. }
                | Query::Key { .. }
                | Query::Value { .. }
                | Query::Revisions { .. }
                | Query::Changes { .. }
        );
        let queue = if reads_keys { &self.inspect } else { &self.survey };
        let queued = queue.sender.try_send(Job { query, caller, report: Box::new(report) });
        queued.map_err(|_| {
            Refusal::not_now(Reason::Overload, "too many reports are being asked for: try again in a moment")
        })
    }
}

impl Default for Queue {
    fn default() -> Queue {
        let (sender, jobs) = bounded(QUERIES_WAITING_MAX);
        Queue { sender, jobs }
    }
}
