//! The worker that writes, fetches and serves a node's snapshot files. Each call to [`SnapshotWorker::step`] reads or writes one block
//! per task, so the caller can do other work in between.

use base::metrics::Recorder;
use base::time::{Span, Time};
use kv::{Reader, Retired};
use log::warn;
use protocol::Index;
use storage::snapshot::{Snapshots, Taker};

use super::pace::Pace;
use super::snapshot_fetcher::SnapshotFetcher;
use super::snapshot_server::SnapshotServer;
use super::snapshot_writer::SnapshotWriter;
use crate::limits;
use crate::replica::Input;

/// Options for writing and transferring snapshots.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotOptions {
    /// The author recorded in this node's snapshots.
    pub taker: Taker,
    /// A fixed rate limit in bytes per second, or `None` for an adaptive one. The limit applies separately to writing, to sending to nodes and
    /// to sending to clients.
    pub bytes_per_second: Option<u64>,
    /// The number of bytes per fetch request, at most [`limits::SNAPSHOT_CHUNK_BYTES_MAX`].
    pub chunk_bytes: usize,
}

/// A node's snapshot files and all tasks that work on them.
pub struct SnapshotWorker {
    /// The state shared by the writer, the server and the fetcher.
    pub shared: Shared,
    /// Writes this node's snapshots.
    pub writer: SnapshotWriter,
    /// Sends snapshots to other nodes and to clients.
    pub server: SnapshotServer,
    /// Fetches another node's snapshot.
    pub fetcher: SnapshotFetcher,
    /// Replaced states that may still have readers (C-20).
    retired: Vec<Retired>,
}

/// The snapshot files, and the outputs of the tasks that work on them.
pub struct Shared {
    pub snapshots: Snapshots,
    pub(super) taker: Taker,
    pub recorder: Recorder,
    /// The rate limit. The caller reports the log's activity to it.
    pub pace: Pace,
    /// Inputs for the replica, in order. The caller drains them.
    pub inputs: Vec<Input>,
    /// The fallback is yielding, and the snapshot in progress waits for its space.
    pub(super) is_yielding: bool,
    /// The snapshot would fail without that space, so it waits even if it is urgent.
    pub(super) needs_all_space: bool,
}

impl SnapshotWorker {
    /// Creates an idle worker. Snapshots are written from the state that `reader` reads.
    pub fn new(snapshots: Snapshots, reader: Reader, options: SnapshotOptions, recorder: Recorder) -> SnapshotWorker {
        SnapshotWorker {
            shared: Shared {
                snapshots,
                taker: options.taker,
                recorder,
                pace: Pace::new(options.bytes_per_second),
                inputs: Vec::new(),
                is_yielding: false,
                needs_all_space: false,
            },
            writer: SnapshotWriter::new(reader),
            server: SnapshotServer::default(),
            fetcher: SnapshotFetcher::new(options.chunk_bytes),
            retired: Vec::new(),
        }
    }

    /// Runs one step of each task that is not waiting for a connection. Returns when to call this again; a past time means at once.
    pub fn step(&mut self, now: Time) -> Time {
        let Self { shared, writer, server, fetcher, .. } = self;
        let next = [writer.step(now, shared), server.step(now, shared), fetcher.step(now, shared)];
        next.into_iter().fold(self.free_retired(now), Time::min)
    }

    /// Frees a replaced state once it has no readers (C-20).
    pub fn free(&mut self, state: Retired) {
        self.retired.push(state);
    }

    fn free_retired(&mut self, now: Time) -> Time {
        self.retired =
            std::mem::take(&mut self.retired).into_iter().filter_map(|state| state.try_free().err()).collect();
        match self.retired.as_slice() {
            [] => Time::NEVER,
            states if states.iter().any(Retired::has_no_readers) => now,
            _ => now + Span::millis(limits::RETIRED_POLL_MS),
        }
    }
}

impl Shared {
    /// Reports that the file of the snapshot that ends at `last` is unreadable or damaged.
    pub(super) fn damaged(&mut self, last: Index, why: String) {
        self.snapshots.mark_suspect(last);
        self.inputs.push(Input::SnapshotDamaged { last, why });
    }

    /// Removes the safety copy, which is outdated or in the way.
    pub(super) fn remove_copy(&mut self) {
        if self.snapshots.copy_bytes() == 0 {
            return;
        }
        if let Err(error) = self.snapshots.remove_copy() {
            warn!("the safety copy cannot be removed: {error}");
        }
        // After an error, the file may be gone too.
        self.inputs.push(Input::CopyRemoved);
    }

    /// Removes all but the newest snapshots. A failure only leaves a surplus file, and is logged.
    pub(super) fn prune(&mut self) {
        self.remove_copy();
        if let Err(error) = self.snapshots.prune(limits::SNAPSHOTS_KEPT) {
            warn!("an old snapshot cannot be removed: {error}");
        }
    }
}
