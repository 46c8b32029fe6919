//! Fetches another node's snapshot: sends HELLO, requests the file's size and hash, and loads the file as it arrives. The caller owns the
//! connection and passes frames in and out. Failures are reported to the replica. Received bytes are kept, and the next attempt resumes after them.

use std::fmt;
use std::sync::Arc;

use base::metrics::Counter;
use base::time::{Span, Time};
use kv::Restored;
use log::info;
use protocol::configuration::Configuration;
use protocol::format::{Hello, HelloReply, Purpose, negotiate};
use protocol::snapshot::{Chunk, Transfer};
use protocol::{Frame, Index, NodeId, snapshot as wire};
use storage::snapshot::{Offer, Progress, SnapshotReceiver};

use super::snapshot_worker::Shared;
use crate::limits;
use crate::replica::{FetchSnapshot, Input};

/// The maximum number of outstanding chunk requests, which keep the link busy while the receiver writes.
const CHUNKS_IN_FLIGHT_MAX: u64 = limits::SNAPSHOT_FETCH_BYTES_MAX / limits::SNAPSHOT_CHUNK_BYTES_MAX as u64;

/// A snapshot to fetch, and its source.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The node that offered the snapshot.
    from: NodeId,
    /// This node's HELLO on the connection.
    hello: Hello,
    /// The offered snapshot. Its hash is known only after the sender has described the file.
    offer: Offer,
    /// The configuration from which the snapshot's must have come.
    settled: Arc<Configuration>,
}

/// Fetches one snapshot at a time.
pub struct SnapshotFetcher {
    /// The number of bytes requested per frame.
    chunk_bytes: usize,
    active: Option<Active>,
    is_sender_deposed: bool,
    /// The memory beside the node's state at the last review. A snapshot that needs more is stored but not loaded.
    memory_max: u64,
    /// Frames for the connection, in order.
    output: Vec<u8>,
}

struct Active {
    wanted: Wanted,
    stage: Step,
    /// The fetch fails if no frame arrives before this time.
    deadline: Time,
}

enum Step {
    /// There is no connection yet.
    Connecting,
    /// The TCP connection is established, and the TLS handshake is not complete.
    Securing,
    /// Waiting for the reply to HELLO.
    Greeting,
    /// Waiting for the file's size and hash.
    Describing,
    /// Verifying the partial file of an earlier attempt. Holds the time of the last request to the sender.
    Resuming(SnapshotReceiver, Time),
    /// Receiving chunks. All bytes up to this offset have been requested.
    Pulling(SnapshotReceiver, u64),
    /// The file is complete and durable. Holds its state, unless that does not fit into memory.
    Done(Option<Box<Restored>>),
}

impl Wanted {
    /// Converts the replica's request. `hello` is the HELLO that the replica sends to peers.
    pub fn new(wanted: &FetchSnapshot, hello: Hello) -> Wanted {
        let FetchSnapshot { from, last, chain, bytes, .. } = *wanted;
        let offer = Offer { last, chain, bytes, hash: None };
        Wanted { from, hello: Hello { purpose: Purpose::Snapshot, ..hello }, offer, settled: wanted.settled.clone() }
    }
}

impl SnapshotFetcher {
    pub(super) fn new(chunk_bytes: usize) -> SnapshotFetcher {
        SnapshotFetcher { chunk_bytes, active: None, is_sender_deposed: false, memory_max: 0, output: Vec::new() }
    }

    /// Starts a fetch, abandoning any fetch in progress. The caller connects, and then calls [`SnapshotFetcher::connected`].
    pub fn begin(&mut self, now: Time, wanted: Wanted) {
        self.output.clear();
        self.is_sender_deposed = false;
        let deadline = now + Span::millis(limits::PEER_GREETING_MS);
        self.active = Some(Active { wanted, stage: Step::Connecting, deadline });
    }

    /// Adapts the fetch to the replica's published state. Call this in each iteration.
    pub fn review(&mut self, now: Time, applied: Index, leader: Option<NodeId>, memory_max: u64, shared: &mut Shared) {
        self.memory_max = memory_max;
        let Some(Active { wanted, deadline, stage }) = &mut self.active else { return };
        // The node's own state may grow during a fetch, as in the replay after a start (C-95).
        if let Step::Resuming(receiving, _) | Step::Pulling(receiving, _) = stage {
            receiving.limit_loading(memory_max);
        }
        if applied >= wanted.offer.last.index {
            // The node takes no snapshot during a fetch, so its log would grow until the file is complete (C-41b).
            info!("{wanted} is no longer needed, because its entries have arrived");
            self.active = None;
            self.output.clear();
            shared.inputs.push(Input::FetchOvertaken);
        } else if leader.is_some_and(|leader| leader != wanted.from) {
            // The new leader can send its own snapshot, so the timeout is short. A sender that works may finish.
            self.is_sender_deposed = true;
            *deadline = (*deadline).min(now + Span::millis(limits::SNAPSHOT_DEPOSED_IDLE_MS));
        }
    }

    /// How long the fetch waits for the next frame, and the reason with which it then fails.
    fn timeout(&self) -> (Span, &'static str) {
        match self.is_sender_deposed {
            true => (Span::millis(limits::SNAPSHOT_DEPOSED_IDLE_MS), "it no longer leads, and does not answer"),
            false => (Span::millis(limits::SNAPSHOT_IDLE_MS), "the sender timed out"),
        }
    }

    /// Gives the TLS handshake its own deadline once it has begun. Further calls have no effect.
    pub fn securing(&mut self, now: Time) {
        if let Some(active @ Active { stage: Step::Connecting, .. }) = &mut self.active {
            active.stage = Step::Securing;
            active.deadline = now + Span::millis(limits::PEER_GREETING_MS);
        }
    }

    /// Queues the HELLO once the connection is open.
    pub fn connected(&mut self, now: Time) {
        let Some(active) = &mut self.active else { return };
        active.wanted.hello.encode(&mut self.output);
        active.stage = Step::Greeting;
        active.deadline = now + Span::millis(limits::PEER_GREETING_MS);
    }

    /// Fails the fetch because the connection has closed or could not be opened.
    pub fn disconnected(&mut self, why: &str, shared: &mut Shared) {
        if let Some(active) = self.active.take() {
            self.fail(&active.wanted, why, shared);
        }
    }

    /// Whether the connection must stay open.
    pub fn needs_connection(&self) -> bool {
        self.active.is_some()
    }

    /// The bytes received so far and the size of the file, if a fetch is in progress.
    pub(super) fn progress(&self) -> Option<(u64, u64)> {
        let Active { wanted, stage, .. } = self.active.as_ref()?;
        let received = match stage {
            Step::Resuming(receiving, _) | Step::Pulling(receiving, _) => receiving.wants(),
            _ => 0,
        };
        // The size is a peer's claim, and must not overflow any sum.
        Some((received, wanted.offer.bytes.min(limits::HISTORY_BYTES.max)))
    }

    /// The maximum size of the next incoming frame.
    pub fn frame_bytes_max(&self) -> usize {
        match &self.active {
            Some(Active { stage: Step::Greeting, .. }) => Hello::FRAME_BYTES_MAX,
            _ => limits::SNAPSHOT_FRAME_BYTES_MAX,
        }
    }

    /// Removes and returns the frames to send.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    pub fn receive(&mut self, now: Time, frame: &Frame<'_>, shared: &mut Shared) {
        let Some(Active { mut wanted, stage, .. }) = self.active.take() else { return };
        let stage = self.take_frame(now, &mut wanted, stage, frame, shared);
        self.advance(now, wanted, stage, shared);
    }

    /// Verifies one block, or fails the fetch on a timeout. Returns when to call this again.
    pub(super) fn step(&mut self, now: Time, shared: &mut Shared) -> Time {
        let (_, why) = self.timeout();
        match self.active.take() {
            Some(Active { wanted, stage: Step::Resuming(receiving, last_request), .. }) => {
                let stage = self.resume(now, &wanted, receiving, last_request, shared);
                self.advance(now, wanted, stage, shared);
            }
            Some(active) if now >= active.deadline => self.fail(&active.wanted, why, shared),
            waiting => self.active = waiting,
        }
        match &self.active {
            None => Time::NEVER,
            Some(_) if !self.output.is_empty() => now,
            Some(Active { stage: Step::Resuming(..), .. }) => now,
            Some(active) => active.deadline,
        }
    }

    fn take_frame(
        &mut self,
        now: Time,
        wanted: &mut Wanted,
        stage: Step,
        frame: &Frame<'_>,
        shared: &mut Shared,
    ) -> Result<Step, String> {
        match stage {
            Step::Greeting => {
                wanted.check_greeting(HelloReply::decode(frame).map_err(text)?)?;
                self.ask(wanted, 0, 0);
                Ok(Step::Describing)
            }
            Step::Describing => {
                let chunk = wanted.chunk(frame)?;
                wanted.offer = Offer { bytes: chunk.total, hash: Some(chunk.hash), ..wanted.offer };
                let receiving =
                    SnapshotReceiver::begin_or_resume(&shared.snapshots, wanted.hello.cluster, wanted.offer);
                Ok(Step::Resuming(receiving.map_err(text)?.loading_within(self.memory_max), now))
            }
            Step::Resuming(..) | Step::Pulling(..) if wanted.chunk(frame)?.bytes.is_empty() => Ok(stage),
            Step::Pulling(mut receiving, asked) => {
                let chunk = wanted.chunk(frame)?;
                receiving.push(chunk.offset, chunk.bytes).map_err(text)?;
                shared.recorder.add(Counter::SnapshotBytesReceived, chunk.bytes.len() as u64);
                self.pull(wanted, receiving, asked, shared)
            }
            Step::Connecting | Step::Securing | Step::Resuming(..) => {
                Err("it sent data that was not requested".to_owned())
            }
            Step::Done(_) => Ok(stage),
        }
    }

    /// Verifies one block of an earlier attempt's partial file, and requests the rest after the last block. Verifying a large file takes longer
    /// than the sender's idle timeout, so the request for the file's description is repeated as a keep-alive.
    fn resume(
        &mut self,
        now: Time,
        wanted: &Wanted,
        mut receiving: SnapshotReceiver,
        mut last_request: Time,
        shared: &mut Shared,
    ) -> Result<Step, String> {
        let Progress::Done(offset) = receiving.step().map_err(text)? else {
            if now >= last_request + Span::millis(limits::SNAPSHOT_IDLE_MS / 3) {
                last_request = now;
                self.ask(wanted, 0, 0);
            }
            return Ok(Step::Resuming(receiving, last_request));
        };
        if offset > 0 {
            base::mark!("node: transfer resumed");
            shared.recorder.add(Counter::SnapshotBytesKept, offset);
            info!(
                "{offset} bytes of the snapshot at index {} were kept from an earlier attempt",
                wanted.offer.last.index
            );
        }
        self.pull(wanted, receiving, offset, shared)
    }

    /// Requests more chunks, up to the limit of outstanding requests. Finishes the file once it is complete.
    fn pull(
        &mut self,
        wanted: &Wanted,
        receiving: SnapshotReceiver,
        mut asked: u64,
        shared: &mut Shared,
    ) -> Result<Step, String> {
        // The check must precede the rename, because a start loads the newest snapshot that it finds.
        let is_forked =
            receiving.configuration().is_some_and(|later| !raft::safety::rollbacks::can_follow(&wanted.settled, later));
        if is_forked {
            base::mark!("node: a snapshot of another history was refused");
            shared.inputs.push(Input::SnapshotRefuted(wanted.from));
            return Err("it lacks a membership change that is committed".to_owned());
        }
        if receiving.is_whole() {
            let (_, restored) = receiving.finish(&mut shared.snapshots).map_err(text)?;
            shared.prune();
            return Ok(Step::Done(restored.map(Box::new)));
        }
        let chunk = self.chunk_bytes as u64;
        while asked < wanted.offer.bytes && asked + chunk <= receiving.wants() + CHUNKS_IN_FLIGHT_MAX * chunk {
            self.ask(wanted, asked, self.chunk_bytes);
            asked += chunk;
        }
        Ok(Step::Pulling(receiving, asked))
    }

    fn ask(&mut self, wanted: &Wanted, offset: u64, bytes_max: usize) {
        let bytes_max = u32::try_from(bytes_max).expect("a chunk is small");
        let Offer { last, chain, .. } = wanted.offer;
        Transfer::Fetch(wire::Fetch { last, chain, offset, bytes_max }).encode(&mut self.output);
    }

    fn advance(&mut self, now: Time, wanted: Wanted, stage: Result<Step, String>, shared: &mut Shared) {
        let (timeout, _) = self.timeout();
        let deadline = now + timeout;
        match stage {
            Ok(Step::Done(None)) => shared.inputs.push(Input::SnapshotStored),
            Ok(Step::Done(Some(restored))) => {
                base::mark!("node: snapshot fetched");
                shared.inputs.push(Input::SnapshotFetched(Ok((restored, wanted.offer.bytes))));
            }
            Ok(stage) => self.active = Some(Active { wanted, stage, deadline }),
            Err(why) => self.fail(&wanted, &why, shared),
        }
    }

    fn fail(&mut self, wanted: &Wanted, why: &str, shared: &mut Shared) {
        self.output.clear();
        shared.inputs.push(Input::SnapshotFetched(Err(format!("cannot fetch {wanted}: {why}"))));
    }
}

impl Wanted {
    /// Checks that the peer is the node that made the offer, and belongs to this node's cluster.
    fn check_greeting(&self, reply: HelloReply) -> Result<(), String> {
        let theirs = match reply {
            HelloReply::Accepted(hello) => hello,
            HelloReply::Refused(refusal) => return Err(refusal.text),
        };
        negotiate(&self.hello, &theirs).map_err(text)?;
        if theirs.node != self.from {
            return Err(format!("node {} answers at its address", theirs.node));
        }
        if theirs.cluster != self.hello.cluster {
            return Err(format!("it belongs to cluster {:016x}", theirs.cluster.0));
        }
        Ok(())
    }

    /// Decodes the frame, and checks that it is a chunk of the requested file.
    fn chunk<'a>(&self, frame: &Frame<'a>) -> Result<Chunk<'a>, String> {
        let Offer { last, hash, .. } = self.offer;
        match Transfer::decode(frame).map_err(text)? {
            Transfer::Chunk(chunk) if chunk.index == last.index && hash.is_none_or(|hash| hash == chunk.hash) => {
                Ok(chunk)
            }
            Transfer::Chunk(_) => Err("it sent a part of another file".to_owned()),
            Transfer::Gone(gone) => Err(gone.text.to_owned()),
            Transfer::Fetch(_) => Err("it sent an unexpected request".to_owned()),
        }
    }
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the snapshot at index {} from node {}", self.offer.last.index, self.from)
    }
}

fn text(error: impl fmt::Display) -> String {
    error.to_string()
}
