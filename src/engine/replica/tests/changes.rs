//! Random sequences of membership changes, compared with a small model.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::limits;
use base::random::SplitMix64;
use protocol::configuration::Configuration;
use protocol::format::Member;
use protocol::{Incarnation, NodeId};

use crate::replica::membership::changed;
use crate::replica::{MemberChange, NotChanged};

/// The length of a sequence of changes, short enough that no removed disk id is forgotten.
const LENGTH: usize = raft::limits::REMOVED_DISKS_KEPT;

/// A member in the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    disk: u64,
    votes: bool,
    port: u64,
}

/// The members by node id, and the removed disk ids, each with whether its removal is final.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    members: BTreeMap<u32, Known>,
    left: BTreeMap<(u32, u64), bool>,
}

impl Model {
    /// The model after `change`, or `None` if nothing changes.
    fn after(&self, change: &MemberChange) -> Result<Option<Model>, NotChanged> {
        let mut next = self.clone();
        match change {
            MemberChange::RaiseLevel => unreachable!("the model has no feature level"),
            MemberChange::Admit { member, .. } => {
                let (id, disk) = (member.id.0, member.incarnation.0);
                let before = self.members.get(&id);
                if before.is_some_and(|known| known.disk == disk) {
                    return Ok(None);
                }
                if self.left.get(&(id, disk)) == Some(&true) {
                    return Err(NotChanged::Removed);
                }
                next.left.extend(before.map(|known| ((id, known.disk), false)));
                next.left.remove(&(id, disk));
                next.members.insert(id, Known { disk, votes: false, port: port(member) });
            }
            MemberChange::Remove { node, incarnation } => match self.members.get(&node.0) {
                None if self.left.get(&(node.0, incarnation.0)) == Some(&true) => return Ok(None),
                None => return Err(NotChanged::NoMember),
                Some(known) if known.disk != incarnation.0 => return Err(NotChanged::OtherDisk),
                Some(known) => {
                    next.members.remove(&node.0);
                    next.left.insert((node.0, known.disk), true);
                    next.settle(node.0);
                }
            },
            MemberChange::Promote { node, incarnation } => match next.members.get_mut(&node.0) {
                None => return Err(NotChanged::NoMember),
                Some(known) if known.disk != incarnation.0 => return Err(NotChanged::OtherDisk),
                Some(known) if known.votes => return Ok(None),
                Some(known) => {
                    known.votes = true;
                    next.settle(node.0);
                }
            },
            MemberChange::Move { member } => match next.members.get_mut(&member.id.0) {
                None => return Err(NotChanged::NoMember),
                Some(known) if known.disk != member.incarnation.0 => return Err(NotChanged::OtherDisk),
                Some(known) if known.port == port(member) => return Ok(None),
                Some(known) => known.port = port(member),
            },
        }
        match next.members.len() {
            members if members > limits::MEMBERS_MAX => Err(NotChanged::TooMany),
            _ if !next.members.values().any(|known| known.votes) => Err(NotChanged::NoQuorum),
            _ => Ok(Some(next)),
        }
    }

    /// Makes the removal of the node's former disk ids final.
    fn settle(&mut self, node: u32) {
        self.left.iter_mut().filter(|((id, _), _)| *id == node).for_each(|(_, is_final)| *is_final = true);
    }

    fn of(configuration: &Configuration) -> Self {
        let known =
            |member: &Member, votes| (member.id.0, Known { disk: member.incarnation.0, votes, port: port(member) });
        let voters = configuration.voters.iter().map(|voter| known(voter, true));
        let learners = configuration.learners.iter().map(|learner| known(&learner.member, false));
        let left = configuration.removed.iter().map(|disk| ((disk.node.0, disk.incarnation.0), disk.is_final));
        Self { members: voters.chain(learners).collect(), left: left.collect() }
    }

    /// The voters, each as node id and disk id.
    fn votes(&self) -> Vec<(u32, u64)> {
        let voters = self.members.iter().filter(|(_, known)| known.votes);
        voters.map(|(id, known)| (*id, known.disk)).collect()
    }
}

fn member(id: u32, disk: u64, port: u64) -> Member {
    let (client_address, peer_address) = (format!("node-{id}:{port}"), format!("node-{id}:{}", port + 1));
    Member { id: NodeId(id), incarnation: Incarnation(disk), client_address, peer_address }
}

fn port(member: &Member) -> u64 {
    let port = member.client_address.rsplit(':').next().expect("it has one");
    port.parse().expect("a number")
}

/// Voters and learners are disjoint, there is always a voter, and each change adds or removes at most one voter.
#[test]
fn random_changes_are_those_of_a_small_model_c29() {
    let (mut random, mut made, mut refused) = (SplitMix64::new(29), 0, 0);
    let (sequences, each_min) = testkit::amount((800, 6_000), (4_000, 30_000));
    for _ in 0..sequences {
        let founders = (0..1 + random.below(5) as u32).map(|id| member(id, 1, 7400));
        let founders = Configuration { voters: founders.collect(), ..Configuration::default() };
        let mut current = Arc::new(founders);
        for _ in 0..LENGTH {
            let id = random.below(limits::MEMBERS_MAX as u64 + 2) as u32;
            let disk = 1 + random.below(3);
            let (node, incarnation) = (NodeId(id), Incarnation(disk));
            let change = match random.below(8) {
                0..=2 => MemberChange::Admit { member: member(id, disk, 7400), is_to_vote: random.below(2) == 0 },
                3..=5 => MemberChange::Promote { node, incarnation },
                6 => MemberChange::Remove { node, incarnation },
                _ => MemberChange::Move { member: member(id, disk, 7400 + 10 * random.below(2)) },
            };
            let before = Model::of(&current);
            let next = changed(&current, &change);
            let compared = next.clone().map(|next| next.as_ref().map(Model::of));
            assert_eq!(compared, before.after(&change), "{change:?} after {current:?}");
            let Ok(Some(next)) = next else {
                refused += 1;
                continue;
            };
            assert!(next.is_valid(), "{next:?}");
            let (old, new) = (before.votes(), Model::of(&next).votes());
            let gone = old.iter().filter(|vote| !new.contains(vote)).count();
            let come = new.iter().filter(|vote| !old.contains(vote)).count();
            assert!(gone + come <= 1, "{change:?}: {old:?}, then {new:?}");
            current = Arc::new(next);
            made += 1;
        }
    }
    assert!(made > each_min && refused > each_min, "{made} made, {refused} refused or as it was");
}
