//! All work on a node's snapshot files: one is written, one is fetched, several are served. Each call of
//! [`SnapshotWorker::step`] reads or writes one block of each, so whoever calls it can do other work in between.

use log::warn;
use protocol::Index;

use super::fetch::SnapshotFetcher;
use super::serve::SnapshotServer;
use super::take::SnapshotWriter;
use crate::kv::{Reader, Retired};
use crate::limits;
use crate::metrics::Recorder;
use crate::replica::Input;
use crate::snapshot::{Snapshots, Taker};
use crate::time::{Span, Time};

/// How snapshots are written and sent.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotOptions {
    /// Who writes this node's snapshots.
    pub taker: Taker,
    /// Bytes that are written in a second, at most; as many may be sent to nodes, and as many to clients.
    pub bytes_per_second: u64,
    /// Bytes of a file that are asked for at a time; [`limits::SNAPSHOT_CHUNK_BYTES_MAX`] at most.
    pub chunk_bytes: usize,
}

/// A node's snapshot files and everything that is being done with them.
pub struct SnapshotWorker {
    /// What the three below work on.
    pub shared: Shared,
    /// Writes this node's snapshots.
    pub writer: SnapshotWriter,
    /// Sends them to other nodes and to clients.
    pub server: SnapshotServer,
    /// Fetches another node's.
    pub fetcher: SnapshotFetcher,
    /// Replaced states in which there may be readers (C-20).
    retired: Vec<Retired>,
}

/// The files, and where results go.
pub struct Shared {
    /// The snapshots on this node's disk.
    pub snapshots: Snapshots,
    /// Counts bytes.
    pub recorder: Recorder,
    /// For the replica, in order. The caller takes them.
    pub inputs: Vec<Input>,
}

impl SnapshotWorker {
    /// Nothing is under way. Snapshots are written from the state that `reader` reads.
    pub fn new(snapshots: Snapshots, reader: Reader, options: SnapshotOptions, recorder: Recorder) -> SnapshotWorker {
        SnapshotWorker {
            shared: Shared { snapshots, recorder, inputs: Vec::new() },
            writer: SnapshotWriter::new(reader, options.taker, options.bytes_per_second),
            server: SnapshotServer::new(options.bytes_per_second),
            fetcher: SnapshotFetcher::new(options.chunk_bytes),
            retired: Vec::new(),
        }
    }

    /// One step of everything that waits for no connection. Returns when to call this again; a time that has come: at once.
    pub fn step(&mut self, now: Time) -> Time {
        let Self { shared, writer, server, fetcher, .. } = self;
        let next = [writer.step(now, shared), server.step(now, shared), fetcher.step(now, shared)];
        next.into_iter().fold(self.free_retired(now), Time::min)
    }

    /// Frees a replaced state once no reader is in it (C-20).
    pub fn free(&mut self, state: Retired) {
        self.retired.push(state);
    }

    fn free_retired(&mut self, now: Time) -> Time {
        self.retired =
            std::mem::take(&mut self.retired).into_iter().filter_map(|state| state.try_free().err()).collect();
        match self.retired.as_slice() {
            [] => Time::NEVER,
            states if states.iter().any(Retired::is_left) => now,
            _ => now + Span::millis(limits::RETIRED_LOOK_MS),
        }
    }
}

impl Shared {
    /// The file of the snapshot that ends at `last` cannot be read, or is not what it should be.
    pub(super) fn damaged(&mut self, last: Index, why: String) {
        self.snapshots.doubt(last);
        self.inputs.push(Input::SnapshotDamaged { last, why });
    }

    /// Removes all but the newest snapshots. If that fails, there is one more than there need be.
    pub(super) fn prune(&mut self) {
        if let Err(error) = self.snapshots.prune(limits::SNAPSHOTS_KEPT) {
            warn!("an old snapshot cannot be removed: {error}");
        }
    }
}
