//! The commit rule (paper sections 5.3 and 5.4.2): when an entry can no longer be lost, and may be applied.
//!
//! ```text
//! index      1   2   3   4
//! leader    t1  t2  t4  t4    leads term 4, which began at index 3
//! node 1    t1  t2  t4
//! node 2    t1  t2
//! ```
//!
//! The voters have synced up to 4, 3 and 2. A majority has 3, and that entry is of the leader's term, so entries 1 to 3
//! are committed. Without node 1's entry 3, the leader would commit nothing, although all nodes have entry 2.

use protocol::Index;

use crate::safety::{pair, rollbacks};
use crate::{Raft, Role, quorum};

impl Raft {
    /// Leader: commits the last entry that is durable on a majority, if that entry is of the current term.
    pub(crate) fn commit_by_quorum(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        // The leader counts like any voter, with what it has synced. It sends entries before that (thesis 10.2.1).
        let own = self.log.durable();
        // A follower acknowledges only entries that it has synced, and has verified against this leader's log (C-11).
        let others = leader.voters().map(|peer| peer.matched);
        let on_majority = quorum::reached_by_majority_with(own, others);
        if on_majority <= self.commit {
            return;
        }
        // An entry of an earlier term can be replaced although a majority has it, because a node with a later last
        // term may still win (paper figure 8). An entry of this term rules that out, and commits all before it.
        if on_majority < leader.term_start {
            return;
        }
        assert_eq!(self.log.term_at(on_majority), Some(self.term()), "after the term's start, entries are of the term");
        self.commit_up_to(on_majority);
        // The rule ends here. Two extensions take such a commit as evidence that this log is no older copy.
        rollbacks::end_refusal(self);
        pair::note_own_commit(self);
    }

    /// Follower: commits what the leader has committed.
    pub(crate) fn follow_commit(&mut self, leader_commit: Index) {
        let Role::Follower(follower) = &self.role else { unreachable!("only a follower has a leader") };
        // Entries after the verified ones may be an old leader's, so the commit index stops there (C-11, T-37).
        let verified = follower.matched;
        self.commit = self.commit.max(leader_commit.min(verified));
        self.heard_commit = self.heard_commit.max(leader_commit);
    }

    /// Sets the commit index to `index`. On a leader, this frees capacity for new proposals.
    pub(crate) fn commit_up_to(&mut self, index: Index) {
        if index > self.log.durable() {
            base::mark!("raft: committed by the others before the own sync");
        }
        self.commit = index;
        let Role::Leader(leader) = &mut self.role else { return };
        while let Some(&(oldest, bytes)) = leader.uncommitted.front()
            && oldest <= index
        {
            leader.uncommitted.pop_front();
            leader.uncommitted_bytes -= bytes;
        }
    }

    /// Whether this leader has committed an entry of its term. Until then, its commit index may be below that of an
    /// earlier leader, so reads and membership changes wait (C-18, C-29).
    pub(crate) fn has_committed_in_own_term(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if self.commit >= leader.term_start)
    }

    /// Leader: whether too few followers have acknowledged new entries, so that its own sync would commit nothing.
    pub fn waits_for_followers(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let last = self.log.last().index;
        let on_majority = quorum::reached_by_majority_with(last, leader.voters().map(|peer| peer.matched));
        last > self.commit && on_majority <= self.commit && !rollbacks::withholds_entries(self)
    }
}
