//! Divergence detection (C-43). The leader asks the voters for the digest of their state at one index. The digest of
//! the majority counts as correct, and a node with a different digest stops.
//!
//! The exchange is piggybacked on replication messages:
//!
//! ```text
//!  leader    AppendEntries  index, request    to voters that have not answered, until a majority agrees
//!  follower  AppendReply    index, digest     in every second reply; the others report the capacity
//!  leader    AppendEntries  index, result     to all, until the next comparison
//! ```
//!
//! States are comparable only within one history. A follower therefore takes part only through appends which show that
//! the leader has its settled entries, and forgets the exchange with that leader's term (C-284).

use std::collections::VecDeque;

use base::time::{Span, Time};
use protocol::message::{AppendReply, Attachment, DIGEST_BITS, DigestCheck};
use protocol::{Index, NodeId};

use crate::{Follower, Raft, Role, Stop, limits, quorum};

/// How long the leader waits for a majority to agree before it may start the next comparison.
const TIMEOUT: Span = Span::secs(10);

/// The digest of a state machine, as nodes compare it; never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(u64);

/// This node's recent digests, and the results of comparing them with the majority's.
#[derive(Clone, Debug, Default)]
pub(crate) struct Digests {
    /// This node's most recent digests, oldest first. All nodes compute digests at the same log indexes.
    own: VecDeque<(Index, Digest)>,
    /// The last index at which this node's state is known to equal the majority's.
    equal: Index,
    /// The index at which this node's state was found to differ from the majority's.
    diverged: Option<Index>,
    /// Comparisons in which nodes differed and no majority agreed.
    undecided: u64,
    warnings: Vec<String>,
}

/// A leader's comparison at one index.
#[derive(Clone, Debug)]
pub(crate) struct Comparison {
    index: Index,
    answers: Vec<(NodeId, Digest)>,
    agreed: Option<Digest>,
    /// The earliest time at which the next comparison may start.
    deadline: Time,
}

/// A follower's part in the comparisons of one leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exchange {
    /// The index for which the leader requests a digest, or 0 for none.
    asked: Index,
    /// The last reply carried a digest, and therefore did not report this node's capacity.
    has_reported: bool,
    /// The majority's digest, at an index that this node has not applied yet.
    agreed: Option<(Index, Digest)>,
}

impl Digest {
    /// Reduces the state machine's 64-bit hash to a digest.
    pub fn new(state: u64) -> Self {
        Self((state >> (64 - DIGEST_BITS)).max(1))
    }

    /// The digest as a 48-bit number.
    pub fn number(self) -> u64 {
        self.0
    }
}

impl Digests {
    fn own_at(&self, index: Index) -> Option<Digest> {
        self.own.iter().find(|(at, _)| *at == index).map(|(_, digest)| *digest)
    }
}

impl Comparison {
    /// The digest that a majority of `voters` has reported, if any.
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

/// Records the state machine's digest after the entry at `index`. Call this at each index at which all nodes compute a
/// digest.
pub fn keep(raft: &mut Raft, index: Index, digest: Digest) {
    let own = &mut raft.digests.own;
    if own.len() == limits::DIGESTS_KEPT {
        own.pop_front();
    }
    own.push_back((index, digest));
    compare_if_reached(raft);
}

/// Discards this node's digests, because a snapshot has replaced the state.
pub(crate) fn forget(raft: &mut Raft) {
    raft.digests.own.clear();
}

/// The last index at which this node's state is known to equal a majority's, or 0 if no comparison has matched since
/// the node started.
pub fn equal_index(raft: &Raft) -> Index {
    raft.digests.equal
}

/// The index at which this node's state was found to differ from the majority's. The node stops in that case.
pub fn diverged_index(raft: &Raft) -> Option<Index> {
    raft.digests.diverged
}

/// Stops the node, which must not start again until its state is replaced (C-43).
pub(crate) fn halt_diverged(raft: &mut Raft, index: Index, text: String) {
    raft.digests.diverged = Some(index);
    raft.stop.get_or_insert(Stop(text));
}

/// The number of comparisons led by this node in which the digests differed and no majority agreed.
pub fn undecided_comparisons(raft: &Raft) -> u64 {
    raft.digests.undecided
}

/// Drains the operator warnings that comparisons have produced.
pub fn take_warnings(raft: &mut Raft) -> std::vec::Drain<'_, String> {
    raft.digests.warnings.drain(..)
}

/// Leader: starts a comparison at the index of its newest digest, once the previous comparison has finished.
pub(crate) fn compare_if_due(raft: &mut Raft, now: Time) {
    let Some(&(index, own)) = raft.digests.own.back() else { return };
    let voters = raft.configuration().voters.len();
    let Role::Leader(leader) = &mut raft.role else { return };
    if voters == 1 {
        raft.digests.equal = index; // a majority by itself
        return;
    }
    if let Some(last) = &leader.comparison
        && (index <= last.index || now < last.deadline)
    {
        return;
    }
    let next = Comparison { index, answers: vec![(raft.settings.id, own)], agreed: None, deadline: now + TIMEOUT };
    if let Some(last) = leader.comparison.replace(next) {
        // Not all voters answered, so `answered` has not warned about this comparison.
        let is_open = last.agreed.is_none() && last.answers.len() < voters;
        if is_open && last.differs() {
            warn_undecided(raft, &last);
        }
    }
}

/// Leader: the step of the comparison for `peer`.
pub(crate) fn check_for(raft: &Raft, peer: NodeId) -> DigestCheck {
    let Role::Leader(leader) = &raft.role else { return DigestCheck::None };
    let votes = raft.configuration().is_voter(peer);
    match &leader.comparison {
        Some(Comparison { index, agreed: Some(agreed), .. }) => DigestCheck::Agreed { index: *index, digest: agreed.0 },
        Some(comparison) if votes && !comparison.has_answered(peer) => DigestCheck::Request(comparison.index),
        _ => DigestCheck::None,
    }
}

/// Leader: handles the digest in a follower's reply.
pub(crate) fn answered(raft: &mut Raft, now: Time, from: NodeId, reply: &AppendReply) {
    let voters = raft.configuration().voters.len();
    // A learner does not count: it may have copied its state from the diverged node.
    if !raft.configuration().is_voter(from) {
        return;
    }
    let Role::Leader(leader) = &mut raft.role else { return };
    let Attachment::Digest { index, digest } = reply.attachment else { return };
    let Some(comparison) = &mut leader.comparison else { return };
    if comparison.index != index || comparison.has_answered(from) {
        return;
    }
    comparison.answers.push((from, Digest(digest)));
    if comparison.agreed.is_some() {
        return;
    }
    if let Some(agreed) = comparison.majority(voters) {
        comparison.agreed = Some(agreed);
        // Two heartbeats are enough to deliver the result to every connected peer.
        comparison.deadline = now + raft.settings.tuning.heartbeat.times(2);
        compare_with_majority(raft, index, agreed);
    } else if comparison.answers.len() == voters {
        let undecided = comparison.clone();
        warn_undecided(raft, &undecided);
    }
}

/// Follower: handles a request for a digest, or the majority's digest.
pub(crate) fn receive(raft: &mut Raft, check: DigestCheck) {
    let Role::Follower(Follower { exchange, .. }) = &mut raft.role else { return };
    exchange.asked = if let DigestCheck::Request(index) = check { index } else { Index(0) };
    // Keep a pending result until this node reaches its index. If newer results replaced it, a lagging node would never
    // compare.
    if let DigestCheck::Agreed { index, digest } = check
        && exchange.agreed.is_none()
        && index > raft.digests.equal
    {
        exchange.agreed = Some((index, Digest(digest)));
        compare_if_reached(raft);
    }
}

/// Follower: the digest that the leader requested. Returns `None` if this node lacks that digest, or if the previous
/// reply carried a digest.
pub(crate) fn to_report(raft: &mut Raft) -> Option<Attachment> {
    let Role::Follower(Follower { exchange, .. }) = &mut raft.role else { return None };
    if std::mem::take(&mut exchange.has_reported) {
        return None;
    }
    let own = raft.digests.own_at(exchange.asked)?;
    exchange.has_reported = true;
    Some(Attachment::Digest { index: exchange.asked, digest: own.0 })
}

/// Follower: compares the pending result, if this node has a digest for its index or a later one.
fn compare_if_reached(raft: &mut Raft) {
    let Role::Follower(Follower { exchange, .. }) = &mut raft.role else { return };
    let Some(&(newest, _)) = raft.digests.own.back() else { return };
    if let Some((index, agreed)) = exchange.agreed.take_if(|(index, _)| *index <= newest) {
        compare_with_majority(raft, index, agreed);
    }
}

/// Stops this node if its digest differs from the majority's. A minority cannot stop a node, so a healthy cluster keeps
/// running.
fn compare_with_majority(raft: &mut Raft, index: Index, agreed: Digest) {
    match raft.digests.own_at(index) {
        // The state was restored from a snapshot after that index.
        None => {}
        Some(own) if own == agreed => raft.digests.equal = raft.digests.equal.max(index),
        Some(own) => {
            let equal = match raft.digests.equal {
                Index(0) => "it was not compared before".to_owned(),
                equal => format!("at index {equal} they were equal"),
            };
            let text = format!(
                "the state of this node differs from that of the majority at index {index} ({:012x}, not {:012x}; {equal}): \
                 it has applied a write incorrectly, or its memory or disk is damaged. The other nodes continue without it",
                own.0, agreed.0
            );
            halt_diverged(raft, index, text);
        }
    }
}

/// Warns about a comparison without a majority. The correct state is unknown, so no node is stopped.
fn warn_undecided(raft: &mut Raft, comparison: &Comparison) {
    raft.digests.undecided += 1;
    raft.digests.warnings.push(format!(
        "the states of the nodes differ at index {}, and no majority agrees: {}. No node is stopped; compare them with \
         `raftkv verify`",
        comparison.index,
        comparison.list()
    ));
}
