//! Whether the replicas' states are equal (C-43): a leader asks the others for the digest of their state at one index, a majority
//! decides, and a node that has another one stops.
//!
//! All of it rides on messages that are sent anyway. A digest field says which definition of the digest it means, so a node keeps
//! silent on those that it does not know, and versions that know none leave the fields 0:
//!
//! ```text
//!  leader    AppendEntries  index, question   to those who have not answered, until a majority agrees
//!  follower  AppendReply    index, digest     to every second message, so that its room is told too
//!  leader    AppendEntries  index, verdict    to all, until the next comparison
//! ```

use std::collections::VecDeque;

use protocol::message::{AppendEntries, AppendReply};
use protocol::{Index, NodeId};

use super::{quorum, Raft, Role, Stop};
use crate::limits;
use crate::time::{Span, Time};

/// The number of the definition by which states are digested (docs/protocol.md, section 7.3), in a field's upper bits.
const DEFINITION: u64 = 1 << DIGEST_BITS;
/// Bits of a digest; 0 is the question for one.
const DIGEST_BITS: u32 = 48;
/// How long a majority may take to agree before the next comparison.
const PATIENCE: Span = Span::secs(10);

/// The digest of a state machine, as nodes compare it; never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(u64);

/// What a node knows of its own state and of that of the majority.
#[derive(Clone, Debug, Default)]
pub(super) struct Digests {
    /// The own ones, oldest first, of the last indexes at which all nodes take one.
    own: VecDeque<(Index, Digest)>,
    /// The majority's at an index where the own state may not be yet.
    verdict: Option<(Index, Digest)>,
    /// The last index at which the own state is known to be that of the majority.
    equal: Index,
    /// Where it is known not to be.
    diverged: Option<Index>,
    /// Comparisons in which nodes differed and no majority agreed.
    undecided: u64,
    warnings: Vec<String>,
}

/// A leader's comparison at one index.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    index: Index,
    answers: Vec<(NodeId, Digest)>,
    verdict: Option<Digest>,
    /// The next one may begin.
    ends: Time,
}

impl Digest {
    /// Of the state machine's own number.
    pub fn new(state: u64) -> Self {
        Self((state >> (64 - DIGEST_BITS)).max(1))
    }

    /// As a number of 48 bits.
    pub fn number(self) -> u64 {
        self.0
    }

    /// None: a question, or nothing that this version knows.
    fn of_field(field: u64) -> Option<Self> {
        Some(Self(field ^ DEFINITION)).filter(|digest| (1..DEFINITION).contains(&digest.0))
    }

    fn field(self) -> u64 {
        DEFINITION | self.0
    }
}

impl Digests {
    fn own_at(&self, index: Index) -> Option<Digest> {
        self.own.iter().find(|(at, _)| *at == index).map(|(_, digest)| *digest)
    }
}

impl Comparison {
    /// What a majority of `voters` has.
    fn majority(&self, voters: usize) -> Option<Digest> {
        let count = |digest: Digest| self.answers.iter().filter(|(_, answer)| *answer == digest).count();
        self.answers.iter().map(|(_, digest)| *digest).find(|digest| count(*digest) >= quorum::majority(voters))
    }

    fn has_answered(&self, node: NodeId) -> bool {
        self.answers.iter().any(|(answered, _)| *answered == node)
    }

    fn differs(&self) -> bool {
        self.answers.windows(2).any(|pair| pair[0].1 != pair[1].1)
    }

    fn list(&self) -> String {
        let answers = self.answers.iter().map(|(node, digest)| format!("node {node} has {:012x}", digest.0));
        answers.collect::<Vec<_>>().join(", ")
    }
}

impl Raft {
    /// The state machine has this digest after the entry at `index`: at each index where all nodes take one.
    pub fn keep_digest(&mut self, index: Index, digest: Digest) {
        let own = &mut self.digests.own;
        if own.len() == limits::DIGESTS_KEPT {
            own.pop_front();
        }
        own.push_back((index, digest));
        self.compare_with_verdict();
    }

    /// Another state has taken the state machine's place.
    pub(super) fn forget_digests(&mut self) {
        self.digests.own.clear();
    }

    /// The last index at which this node's state is known to be that of a majority; 0 = none since it started.
    pub fn equal_index(&self) -> Index {
        self.digests.equal
    }

    /// Where this node's state is known to differ from the majority's: it stops.
    pub fn diverged_index(&self) -> Option<Index> {
        self.digests.diverged
    }

    /// Comparisons of this leader in which nodes differed and no majority agreed.
    pub fn undecided_comparisons(&self) -> u64 {
        self.digests.undecided
    }

    /// What an operator should know of the comparisons, each thing once.
    pub fn take_warnings(&mut self) -> std::vec::Drain<'_, String> {
        self.digests.warnings.drain(..)
    }

    /// Leader: begins a comparison at the newest index that it has a digest of, once the last one is over.
    pub(super) fn compare_if_due(&mut self, now: Time) {
        let Some(&(index, own)) = self.digests.own.back() else { return };
        let voters = self.configuration().voters.len();
        let Role::Leader(leader) = &mut self.role else { return };
        if voters == 1 {
            self.digests.equal = index; // a majority by itself
            return;
        }
        let last = leader.comparison.as_ref();
        if last.is_some_and(|last| index <= last.index || now < last.ends) {
            return;
        }
        let next = Comparison { index, answers: vec![(self.settings.id, own)], verdict: None, ends: now + PATIENCE };
        if let Some(last) = leader.comparison.replace(next) {
            // Those who were silent until now might have decided it.
            let is_open = last.verdict.is_none() && last.answers.len() < voters;
            if is_open && last.differs() {
                self.warn_undecided(&last);
            }
        }
    }

    /// Leader: what an AppendEntries for `peer` says of digests.
    pub(super) fn digest_for(&self, peer: NodeId) -> (Index, u64) {
        let Role::Leader(leader) = &self.role else { return (Index(0), 0) };
        let votes = self.configuration().is_voter(peer);
        match &leader.comparison {
            Some(Comparison { index, verdict: Some(verdict), .. }) => (*index, verdict.field()),
            Some(comparison) if votes && !comparison.has_answered(peer) => (comparison.index, DEFINITION),
            _ => (Index(0), 0),
        }
    }

    /// Leader: a follower has said what its state is.
    pub(super) fn digest_answered(&mut self, now: Time, from: NodeId, reply: &AppendReply) {
        let (voters, heartbeat) = (self.configuration().voters.len(), self.settings.tuning.heartbeat);
        // A learner may have its state from the node that is wrong.
        if !self.configuration().is_voter(from) {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(comparison) = leader.comparison.as_mut().filter(|asked| asked.index == reply.digest_index) else {
            return;
        };
        let Some(digest) = Digest::of_field(reply.digest).filter(|_| !comparison.has_answered(from)) else { return };
        comparison.answers.push((from, digest));
        if let (None, Some(verdict)) = (comparison.verdict, comparison.majority(voters)) {
            comparison.verdict = Some(verdict);
            // By then, everybody who is connected has been told.
            comparison.ends = now + heartbeat.times(2);
            self.digests.verdict = Some((reply.digest_index, verdict));
            self.compare_with_verdict();
        } else if comparison.verdict.is_none() && comparison.answers.len() == voters {
            let undecided = comparison.clone();
            self.warn_undecided(&undecided);
        }
    }

    /// Follower: its leader asks for a digest, or says what a majority has.
    pub(super) fn hear_digest(&mut self, append: &AppendEntries) {
        let Role::Follower(follower) = &mut self.role else { return };
        let (index, verdict) = (append.digest_index, Digest::of_field(append.digest));
        follower.asked = if append.digest == DEFINITION { index } else { Index(0) };
        // One that the own state has not reached yet stays: later ones may be as far ahead.
        if let (Some(verdict), None) = (verdict, self.digests.verdict) {
            if index > self.digests.equal {
                self.digests.verdict = Some((index, verdict));
                self.compare_with_verdict();
            }
        }
    }

    /// Follower: the digest that it was asked for, if it has it and did not say one in its last reply.
    pub(super) fn digest_to_tell(&mut self) -> Option<(Index, u64)> {
        let Role::Follower(follower) = &mut self.role else { return None };
        let own = self.digests.own_at(follower.asked).filter(|_| !follower.told_digest);
        follower.told_digest = own.is_some();
        own.map(|own| (follower.asked, own.field()))
    }

    /// Stops this node if its state is not that of the majority. A minority never decides, so a healthy cluster goes on.
    fn compare_with_verdict(&mut self) {
        let Some((index, verdict)) = self.digests.verdict else { return };
        let newest = self.digests.own.back().map_or(Index(0), |(newest, _)| *newest);
        match self.digests.own_at(index) {
            None if newest <= index => return,
            // The state was taken from a snapshot behind it.
            None => {}
            Some(own) if own == verdict => self.digests.equal = self.digests.equal.max(index),
            Some(own) => {
                self.digests.diverged = Some(index);
                let equal = match self.digests.equal {
                    Index(0) => "it was not compared before".to_owned(),
                    equal => format!("at index {equal} they were equal"),
                };
                let text = format!(
                    "the state of this node differs from that of the majority at index {index} ({:012x}, not {:012x}; {equal}): \
                     it has applied a write wrongly, or its memory or disk is damaged. The other nodes go on without it",
                    own.0, verdict.0
                );
                self.stop.get_or_insert(Stop(text));
            }
        }
        self.digests.verdict = None;
    }

    /// Who is right is not known, so nobody is stopped.
    fn warn_undecided(&mut self, comparison: &Comparison) {
        self.digests.undecided += 1;
        self.digests.warnings.push(format!(
            "the states of the nodes differ at index {}, and no majority agrees: {}. Nobody is stopped; compare them with \
             `raftkv verify`",
            comparison.index,
            comparison.list()
        ));
    }
}
