//! The disks of a search, the possible membership changes, and the membership invariants of a node.

use std::sync::Arc;

use engine::replica::{MemberChange, changed};
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::message::{Envelope, Message};
use protocol::pair::{WITNESS_LEVEL, Witness};
use protocol::{ClusterId, Entry, EntryKind, Incarnation, Index, NodeId};

use super::node::Node;

/// Maximum number of disks in one search.
pub const DISKS_MAX: usize = 4;

/// The disks of a search. Disk `i` belongs to node `i`, except for the last disk of [`Topology::Replaced`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Topology {
    #[default]
    Three,
    /// Three voters, and node 3, which is not a member yet.
    ThreeAndOne,
    Four,
    /// Three voters, and disk 3, which is a second disk of node 2. Writes are instant, so every reply is sent as soon as its request arrives.
    Replaced,
    /// Two voters, which may set a witness.
    Pair,
    /// Like `Pair`, with node 2, which is not a member yet.
    PairAndOne,
}

/// A membership change for one disk that can be requested from the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the disk as a learner, replacing its node's other disk.
    Admit(u8),
    /// Promotes a learner to a voter.
    Promote(u8),
    Remove(u8),
    /// Sets the witness, and begins an epoch.
    Arm,
    Disarm,
    /// Takes the vote of a pair's member without a ticket.
    Demote(u8),
}

impl Topology {
    pub fn disks(self) -> usize {
        match self {
            Self::Pair => 2,
            Self::Three | Self::PairAndOne => 3,
            Self::ThreeAndOne | Self::Four | Self::Replaced => 4,
        }
    }

    pub fn is_pair(self) -> bool {
        matches!(self, Self::Pair | Self::PairAndOne)
    }

    /// Returns the member that a disk represents.
    pub fn member(self, disk: usize) -> Member {
        let (id, incarnation) = if (self, disk) == (Self::Replaced, 3) { (2, 2) } else { (disk as u32, 1) };
        let (client_address, peer_address) = (String::new(), String::new());
        Member { id: NodeId(id), incarnation: Incarnation(incarnation), client_address, peer_address }
    }

    /// Returns the disks that a message may reach. A connection belongs to one disk (C-31), so a reply goes to the disk that sent the
    /// request. Any other message may go to either disk of the node.
    pub fn receivers(self, envelope: &Envelope, asker: Option<usize>) -> impl Iterator<Item = usize> {
        let node = envelope.to;
        let is_answer = matches!(
            envelope.message,
            Message::PreVoteReply { .. } | Message::RequestVoteReply { .. } | Message::AppendReply(_)
        );
        let asker = asker.filter(|disk| is_answer && self.member(*disk).id == node);
        (0..self.disks()).filter(move |disk| self.member(*disk).id == node && asker.is_none_or(|asker| asker == *disk))
    }

    pub fn identity(self) -> ClusterIdentity {
        let founders = match self {
            Self::Pair | Self::PairAndOne => 2,
            Self::Three | Self::ThreeAndOne | Self::Replaced => 3,
            Self::Four => 4,
        };
        ClusterIdentity { cluster: ClusterId(1), members: (0..founders).map(|disk| self.member(disk)).collect() }
    }

    /// Returns the disks that are voters.
    pub fn voters(self, configuration: &Configuration) -> Vec<usize> {
        let votes = |disk: &usize| configuration.voters.contains(&self.member(*disk));
        (0..self.disks()).filter(votes).collect()
    }

    /// Returns every valid change that keeps `leader` as a voter.
    pub fn changes(self, leader: usize, current: &Configuration) -> Vec<Change> {
        let disks = (0..self.disks() as u8).filter(|disk| usize::from(*disk) != leader);
        let changes = disks
            .flat_map(|disk| [Change::Admit(disk), Change::Promote(disk), Change::Remove(disk), Change::Demote(disk)]);
        let is_possible = |change: &Change| {
            change.after(self, current).is_some_and(|next| next.voters.contains(&self.member(leader)))
        };
        let of_pair = [Change::Arm, Change::Disarm].into_iter().filter(|_| self.is_pair());
        changes.chain(of_pair).filter(is_possible).collect()
    }
}

impl Change {
    /// Returns the configuration after the change, or `None` if the change has no effect or is refused.
    pub fn after(self, topology: Topology, current: &Configuration) -> Option<Configuration> {
        let of = |disk: u8| topology.member(disk.into());
        let mut next = current.clone();
        let change = match self {
            Self::Arm => {
                next.level = WITNESS_LEVEL;
                next.pairing.witness = Some(Witness::default());
                next.pairing.arm();
                return (current.voters.len() == 2).then_some(next);
            }
            Self::Disarm => return std::mem::take(&mut next.pairing.is_armed).then_some(next),
            // Raft makes this configuration itself, so only the voters matter.
            Self::Demote(disk) => {
                let is_pair = current.voters.len() == 2 && current.pairing.witness.is_some();
                next.voters.retain(|voter| *voter != of(disk));
                return (is_pair && next.voters.len() == 1).then_some(next);
            }
            Self::Admit(disk) => MemberChange::Admit { member: of(disk), is_to_vote: true },
            Self::Promote(disk) => MemberChange::Promote { node: of(disk).id, incarnation: of(disk).incarnation },
            Self::Remove(disk) => MemberChange::Remove { node: of(disk).id, incarnation: of(disk).incarnation },
        };
        changed(current, &change).ok().flatten()
    }
}

/// Iterates over the configurations in a log, in index order.
pub fn configurations(log: &[Entry]) -> impl DoubleEndedIterator<Item = (Index, Arc<Configuration>)> + '_ {
    let changes = log.iter().filter(|entry| entry.header.kind == EntryKind::Configuration);
    changes.map(|entry| {
        let configuration = Configuration::decode(&entry.body).expect("it was encoded");
        (entry.header.id.index, Arc::new(configuration))
    })
}

impl Node {
    /// Checks that the node uses the newest configuration in its log (C-28), and that it campaigns only if it is a voter (C-30). Also
    /// checks that its committed configuration matches the committed log, because removal notices depend on that configuration (C-35).
    pub fn check_members(&self) -> Result<(), String> {
        let newest = |end: Index| {
            let found = configurations(&self.log).rfind(|(index, _)| *index <= end);
            found.map_or_else(
                || Arc::new(Configuration::of(&self.setting.topology.identity())),
                |(_, configuration)| configuration,
            )
        };
        let (id, current) = (self.id, newest(Index(u64::MAX)));
        if *self.raft.configuration() != current {
            return Err(format!("node {id} counts with members that its log does not name"));
        }
        if *self.raft.committed_configuration() != newest(self.raft.commit_index()) {
            return Err(format!("node {id} takes other members for committed than its log"));
        }
        if self.asks_for_votes() && !current.voters.contains(&self.setting.topology.member(id)) {
            return Err(format!("node {id} campaigns without a vote"));
        }
        self.check_snapshots(&current)
    }

    /// Checks that a snapshot with `current` would be taken at any earlier point of the log, and that a voter would
    /// refuse one from before its promotion (C-38, C-387).
    fn check_snapshots(&self, current: &Configuration) -> Result<(), String> {
        for (index, earlier) in configurations(&self.log).filter(|_| self.setting.topology.is_pair()) {
            if !raft::safety::rollbacks::can_follow(&earlier, current) {
                return Err(format!("node {} would refuse a rightful snapshot at entry {index}", self.id));
            }
            let has_promoted = earlier.learners.iter().any(|learner| current.is_voter(learner.member.id));
            if has_promoted && raft::safety::rollbacks::can_follow(current, &earlier) {
                return Err(format!(
                    "node {} would take a snapshot from before a promotion, at entry {index}",
                    self.id
                ));
            }
        }
        Ok(())
    }
}
