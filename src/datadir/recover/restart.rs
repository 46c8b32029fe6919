//! Finds an order in which the surviving nodes can be started, so that only a best log can win the election (C-283).
//!
//! Raft would let a worse log win if a majority lacks the later entries, because those cannot have been committed. An
//! older copy has forgotten what its original acknowledged, so it breaks that reasoning. A volume snapshot is a copy
//! that nothing reveals, so no directory is trusted to be an original.

use protocol::format::Member;
use protocol::{EntryId, NodeId};

use super::survivor::Survivor;

/// The order in which the nodes can be started.
#[derive(Debug)]
pub(super) struct Restart {
    /// The nodes that may be started in any order.
    pub(super) first: Vec<NodeId>,
    /// The nodes that may be started once those have a leader.
    pub(super) later: Vec<NodeId>,
    /// Whether so many voters lack a committed entry that some of them must be older copies.
    pub(super) proves_copies: bool,
}

/// A voter that would start, and that no other directory's node would refuse.
pub(super) struct Voter<'a> {
    files: &'a Survivor,
    last: EntryId,
    /// The voters of its own newest configuration.
    voters: Vec<Member>,
}

impl<'a> Voter<'a> {
    pub(super) fn of(files: &'a Survivor) -> Option<Voter<'a>> {
        Some(Voter { files, last: files.last_at_start()?, voters: files.voters() })
    }

    pub(super) fn id(&self) -> NodeId {
        self.files.meta().node
    }

    /// The running nodes that are voters in this node's configuration.
    fn electorate<'b>(&'b self, running: &'b [Voter<'a>]) -> impl Iterator<Item = &'b Voter<'a>> {
        running.iter().filter(|other| self.voters.iter().any(|voter| other.files.is(voter)))
    }

    fn would_vote_for(&self, candidate: &Voter<'a>, running: &[Voter<'a>]) -> bool {
        let knows_all = self.electorate(running).count() == self.voters.len();
        let best = self.electorate(running).map(|voter| voter.last).max().filter(|_| knows_all);
        candidate.last
            >= raft::safety::short_copy::worst_electable(self.last, self.files.copy.map(|copy| copy.mark), best)
    }

    fn can_win(&self, running: &[Voter<'a>]) -> bool {
        let votes = self.electorate(running).filter(|voter| voter.would_vote_for(self, running)).count();
        self.would_vote_for(self, running) && votes > self.voters.len() / 2
    }
}

impl Restart {
    /// Returns `None` if no start is both safe and able to elect a leader. `best` has the most recent log of all
    /// directories, and `present` are its voters.
    pub(super) fn find(best: &Survivor, mut present: Vec<Voter<'_>>) -> Option<Restart> {
        // The operator may start these nodes in any order, so every node that they could elect counts.
        let is_safe = |running: &[Voter<'_>]| {
            let mut leaders = running.iter().filter(|voter| voter.can_win(running)).peekable();
            leaders.peek().is_some() && leaders.all(|leader| leader.last >= best.log.last.id)
        };
        // The fewer nodes run, the more an election needs the votes of the best logs.
        present.sort_by_key(|voter| std::cmp::Reverse(voter.last));
        let count = (1..=present.len()).rev().find(|count| is_safe(&present[..*count]))?;
        let (first, later) = present.split_at(count);
        // Nodes with an old configuration may form a majority of their own.
        let later = if later.iter().any(|voter| voter.can_win(later)) { &[] } else { later };
        let voters = best.voters().len();
        let lacking_committed = present.iter().filter(|voter| voter.last < best.certain().id).count();
        let proves_copies = voters - lacking_committed <= voters / 2;
        Some(Restart { first: sorted_ids(first), later: sorted_ids(later), proves_copies })
    }
}

pub(super) fn sorted_ids(voters: &[Voter<'_>]) -> Vec<NodeId> {
    let mut ids = Vec::from_iter(voters.iter().map(Voter::id));
    ids.sort();
    ids
}
