//! Which disks take part, how the members may change, and what a node must make of it.

use std::sync::Arc;

use engine::replica::{changed, MemberChange};
use protocol::configuration::Configuration;
use protocol::format::{Format, Member};
use protocol::message::{Envelope, Message};
use protocol::{ClusterId, Entry, EntryKind, Incarnation, Index, NodeId};

use super::node::Node;

/// Disks in one search, at most.
pub const DISKS_MAX: usize = 4;

/// The disks of a search. Each belongs to the node of its number, except the last one of [`Cast::Replaced`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cast {
    /// Three voters.
    #[default]
    Three,
    /// Three voters, and node 3, which is no member yet.
    ThreeAndOne,
    /// Four voters.
    Four,
    /// Three voters, and disk 3, a second one of node 2. Disks take no time, so that each answer leaves when it is asked for.
    Replaced,
}

/// What a leader may be asked for, of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It becomes a learner, in place of the node's other disk.
    Admit(u8),
    /// The learner gets its vote.
    Promote(u8),
    Remove(u8),
}

impl Cast {
    pub fn disks(self) -> usize {
        if self == Self::Three {
            3
        } else {
            4
        }
    }

    /// Whose disk it is.
    pub fn member(self, disk: usize) -> Member {
        let (id, incarnation) = if (self, disk) == (Self::Replaced, 3) { (2, 2) } else { (disk as u32, 1) };
        let (client_address, peer_address) = (String::new(), String::new());
        Member { id: NodeId(id), incarnation: Incarnation(incarnation), client_address, peer_address }
    }

    /// The disks that a message may reach. A connection belongs to a disk (C-31), so an answer finds the one that has asked; anything
    /// else goes to whichever disk of the node is connected then.
    pub fn receivers(self, envelope: &Envelope, asker: Option<usize>) -> impl Iterator<Item = usize> {
        let node = envelope.to;
        let is_answer = matches!(
            envelope.message,
            Message::PreVoteReply { .. } | Message::RequestVoteReply { .. } | Message::AppendReply(_)
        );
        let asker = asker.filter(|disk| is_answer && self.member(*disk).id == node);
        (0..self.disks()).filter(move |disk| self.member(*disk).id == node && asker.is_none_or(|asker| asker == *disk))
    }

    pub fn format(self) -> Format {
        let founders = if self == Self::Four { 4 } else { 3 };
        Format { cluster: ClusterId(1), members: (0..founders).map(|disk| self.member(disk)).collect() }
    }

    /// The disks with a vote.
    pub fn voters(self, configuration: &Configuration) -> Vec<usize> {
        let votes = |disk: &usize| configuration.voters.contains(&self.member(*disk));
        (0..self.disks()).filter(votes).collect()
    }

    /// Every change that can follow while `leader` leads, which stays.
    pub fn changes(self, leader: usize, current: &Configuration) -> Vec<Change> {
        let disks = (0..self.disks() as u8).filter(|disk| usize::from(*disk) != leader);
        let changes = disks.flat_map(|disk| [Change::Admit(disk), Change::Promote(disk), Change::Remove(disk)]);
        let is_possible = |change: &Change| {
            change.after(self, current).is_some_and(|next| next.voters.contains(&self.member(leader)))
        };
        changes.filter(is_possible).collect()
    }
}

impl Change {
    /// The configuration that it makes. None: it changes nothing, or is refused.
    pub fn after(self, cast: Cast, current: &Configuration) -> Option<Configuration> {
        let of = |disk: u8| cast.member(disk.into());
        let change = match self {
            Self::Admit(disk) => MemberChange::Admit { member: of(disk), is_to_vote: true },
            Self::Promote(disk) => MemberChange::Promote { node: of(disk).id, incarnation: of(disk).incarnation },
            Self::Remove(disk) => MemberChange::Remove { node: of(disk).id, incarnation: of(disk).incarnation },
        };
        changed(current, &change).ok().flatten()
    }
}

/// The configurations of a log, ascending.
pub fn configurations(log: &[Entry]) -> impl DoubleEndedIterator<Item = (Index, Arc<Configuration>)> + '_ {
    let changes = log.iter().filter(|entry| entry.header.kind == EntryKind::Configuration);
    changes.map(|entry| {
        let configuration = Configuration::decode(&entry.body).expect("it was encoded");
        (entry.header.id.index, Arc::new(configuration))
    })
}

impl Node {
    /// The newest configuration of the log counts (C-28), that of the committed part decides who is told of a removal (C-35), and
    /// only a voter campaigns (C-30).
    pub fn check_members(&self) -> Result<(), String> {
        let newest = |end: Index| {
            let found = configurations(&self.log).rfind(|(index, _)| *index <= end);
            found.map_or_else(
                || Arc::new(Configuration::of(&self.setting.cast.format())),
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
        if self.asks_for_votes() && !current.voters.contains(&self.setting.cast.member(id)) {
            return Err(format!("node {id} campaigns without a vote"));
        }
        Ok(())
    }
}
