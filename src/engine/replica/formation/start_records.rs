//! Records each member's latest *run* (process start) that a leader has accepted, in order to detect copied or restored
//! data directories (C-38). A node must not vote with such a directory, because it lacks everything acknowledged since
//! the copy was made.

use protocol::NodeId;
use protocol::configuration::Configuration;
use protocol::format::{Hello, Life, Start};

use crate::replica::Seen;

/// This node's start history, and the recorded runs of the other members.
#[derive(Debug)]
pub(super) struct StartRecords {
    pub(super) own: Life,
    seen: Vec<Seen>,
    has_changed: bool,
}

impl StartRecords {
    pub(super) fn new(own: Life, seen: Vec<Seen>) -> Self {
        Self { own, seen, has_changed: false }
    }

    /// The peer's recorded process start, if it is missing from the peer's own history. The peer then runs on a copy or
    /// a restored backup.
    pub(super) fn missing_start(&self, hello: &Hello) -> Option<Seen> {
        self.of(hello).filter(|seen| lacks_start(&hello.life, seen.start))
    }

    /// Whether the run recorded for the peer's disk id differs from the peer's current run.
    pub(super) fn is_another_start(&self, hello: &Hello) -> bool {
        self.of(hello).is_some_and(|known| hello.life.now().is_some_and(|now| now != known.start))
    }

    /// Whether the peer's current run is the recorded one.
    pub(super) fn is_recorded(&self, hello: &Hello) -> bool {
        self.of(hello).is_some_and(|known| hello.life.now() == Some(known.start))
    }

    /// Records a peer's process start after a leader has accepted it. Keeps the old record instead if the peer's
    /// history lacks that record.
    pub(super) fn accept(&mut self, hello: &Hello, configuration: &Configuration) {
        if configuration.names(hello.node, hello.incarnation) && self.missing_start(hello).is_none() {
            let seen = hello.life.now().map(|start| Seen { node: hello.node, incarnation: hello.incarnation, start });
            self.record(hello.node, seen, configuration);
        }
    }

    /// Replaces a member's record. Pass `None` if the member has no start history. Its next start is then not checked.
    pub(super) fn record(&mut self, node: NodeId, seen: Option<Seen>, configuration: &Configuration) {
        if seen == self.seen.iter().find(|seen| seen.node == node).copied() {
            return;
        }
        self.seen.retain(|known| configuration.names(known.node, known.incarnation) && known.node != node);
        self.seen.extend(seen);
        self.has_changed = true;
    }

    /// The records to store, if they have changed.
    pub(super) fn take_if_changed(&mut self) -> Option<Vec<Seen>> {
        std::mem::take(&mut self.has_changed).then(|| self.seen.clone())
    }

    fn of(&self, hello: &Hello) -> Option<Seen> {
        self.seen.iter().find(|seen| (seen.node, seen.incarnation) == (hello.node, hello.incarnation)).copied()
    }
}

/// Whether a start history provably lacks `start`. A history with a single record has been reset, and proves nothing.
pub(crate) fn lacks_start(life: &Life, start: Start) -> bool {
    life.numbers.len() > 1 && !life.includes(start)
}
