//! Records the newest start of each member's disk that a leader has accepted (C-38). A data directory that was copied, or restored from a
//! backup, lacks everything that was acknowledged since, so it must not vote.

use protocol::configuration::Configuration;
use protocol::format::{Hello, Life, Start};
use protocol::NodeId;

use super::effects::Seen;

/// The start history of this disk, and the recorded starts of the other members.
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

    /// The recorded start of the peer's disk, if the peer's history lacks it. Such a disk is a copy, or was restored from a backup.
    pub(super) fn missing_start(&self, hello: &Hello) -> Option<Seen> {
        let missing = self.of(hello).filter(|seen| lacks(&hello.life, seen.start));
        sabotage!(OldDiskAccepted, missing, None)
    }

    /// Whether the peer's disk is recorded with a different start than the peer's current one.
    pub(super) fn is_another_start(&self, hello: &Hello) -> bool {
        self.of(hello).is_some_and(|known| hello.life.now().is_some_and(|now| now != known.start))
    }

    /// Whether the peer's current start is the recorded one.
    pub(super) fn is_recorded(&self, hello: &Hello) -> bool {
        self.of(hello).is_some_and(|known| hello.life.now() == Some(known.start))
    }

    /// Records the start of a process that a leader has accepted. A recorded start that the process lacks is never overwritten.
    pub(super) fn accept(&mut self, hello: &Hello, configuration: &Configuration) {
        if configuration.names(hello.node, hello.incarnation) && self.missing_start(hello).is_none() {
            let seen = hello.life.now().map(|start| Seen { node: hello.node, incarnation: hello.incarnation, start });
            self.record(hello.node, seen, configuration);
        }
    }

    /// Replaces a member's record. `None` means that the member's version does not count starts, so its next start is not checked.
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

/// Whether a disk's history provably lacks `start`. A history of a single start was reset, and proves nothing.
pub(super) fn lacks(life: &Life, start: Start) -> bool {
    life.numbers.len() > 1 && !life.includes(start)
}
