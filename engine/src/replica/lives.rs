//! Which process has run last with each member's disk (C-38). A data directory that was copied, or restored from a backup, has
//! forgotten what was acknowledged since: it must not vote.

use protocol::configuration::Configuration;
use protocol::format::{Hello, Life};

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

    /// The disk has run since, elsewhere: this is a copy, or an old one.
    pub(super) fn is_outrun(&self, hello: &Hello) -> bool {
        let seen = self.seen.iter().find(|seen| (seen.node, seen.incarnation) == (hello.node, hello.incarnation));
        sabotage!(OldDiskAccepted, seen.is_some_and(|seen| !hello.life.includes(seen.start)), false)
    }

    /// The disk is known, and this is another process.
    pub(super) fn is_another_start(&self, hello: &Hello) -> bool {
        let mut seen = self.seen.iter();
        let known = seen.find(|seen| (seen.node, seen.incarnation) == (hello.node, hello.incarnation));
        known.is_some_and(|known| hello.life.now().is_some_and(|now| now != known.start))
    }

    /// A disk is here. What strangers' disks live through is not remembered.
    pub(super) fn note(&mut self, hello: &Hello, configuration: &Configuration) {
        if !configuration.names(hello.node, hello.incarnation) {
            return;
        }
        let seen = hello.life.now().map(|start| Seen { node: hello.node, incarnation: hello.incarnation, start });
        if seen == self.seen.iter().find(|seen| seen.node == hello.node).copied() {
            return;
        }
        // Without a start it is of an earlier version, or cannot tell: nothing is to be expected of its next one.
        self.seen.retain(|known| configuration.names(known.node, known.incarnation) && known.node != hello.node);
        self.seen.extend(seen);
        self.is_news = true;
    }

    /// For the disk, if there is something new.
    pub(super) fn take_news(&mut self) -> Option<Vec<Seen>> {
        std::mem::take(&mut self.is_news).then(|| self.seen.clone())
    }
}
