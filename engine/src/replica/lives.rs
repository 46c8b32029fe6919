//! The newest start of each member's disk that a leader has accepted (C-38). A data directory that was copied, or restored from a backup, has
//! forgotten what was acknowledged since: it must not vote.

use protocol::configuration::Configuration;
use protocol::format::{Hello, Life, Start};
use protocol::NodeId;

use super::effects::Seen;

/// What this disk has lived through, and what is known of the others'.
#[derive(Debug)]
pub(super) struct Lives {
    pub(super) own: Life,
    seen: Vec<Seen>,
    is_news: bool,
}

impl Lives {
    pub(super) fn new(own: Life, seen: Vec<Seen>) -> Self {
        Self { own, seen, is_news: false }
    }

    /// The recorded start of this disk, if the process lacks it: then the disk is a copy, or was restored from a backup.
    pub(super) fn missing_start(&self, hello: &Hello) -> Option<Seen> {
        let missing = self.of(hello).filter(|seen| lacks(&hello.life, seen.start));
        sabotage!(OldDiskAccepted, missing, None)
    }

    /// Whether the disk is known, and this is another process than the recorded one.
    pub(super) fn is_another_start(&self, hello: &Hello) -> bool {
        self.of(hello).is_some_and(|known| hello.life.now().is_some_and(|now| now != known.start))
    }

    /// Whether this process is the recorded one.
    pub(super) fn is_recorded(&self, hello: &Hello) -> bool {
        self.of(hello).is_some_and(|known| hello.life.now() == Some(known.start))
    }

    /// Records the start of a process that a leader has accepted. A start that the process lacks is never overwritten.
    pub(super) fn accept(&mut self, hello: &Hello, configuration: &Configuration) {
        if configuration.names(hello.node, hello.incarnation) && self.missing_start(hello).is_none() {
            let seen = hello.life.now().map(|start| Seen { node: hello.node, incarnation: hello.incarnation, start });
            self.record(hello.node, seen, configuration);
        }
    }

    /// Replaces what is recorded of a member. None: its version counts no starts, so nothing is to be expected of its next one.
    pub(super) fn record(&mut self, node: NodeId, seen: Option<Seen>, configuration: &Configuration) {
        if seen == self.seen.iter().find(|seen| seen.node == node).copied() {
            return;
        }
        self.seen.retain(|known| configuration.names(known.node, known.incarnation) && known.node != node);
        self.seen.extend(seen);
        self.is_news = true;
    }

    /// The records to store, if they have changed.
    pub(super) fn take_news(&mut self) -> Option<Vec<Seen>> {
        std::mem::take(&mut self.is_news).then(|| self.seen.clone())
    }

    fn of(&self, hello: &Hello) -> Option<Seen> {
        self.seen.iter().find(|seen| (seen.node, seen.incarnation) == (hello.node, hello.incarnation)).copied()
    }
}

/// Whether a disk has provably not had this start. A list of one start was begun anew, and proves nothing.
pub(super) fn lacks(life: &Life, start: Start) -> bool {
    life.numbers.len() > 1 && !life.includes(start)
}
