//! This node's part in a pair, as all reports state it. `health::PairStatus` combines the parts of both members.

use std::sync::Arc;

use base::time::{Span, Time};
use engine::replica::{EpochState, Holder, PairCondition};
use health::{Finding, Kind, Side, named};
use protocol::cause::FindingCause;
use protocol::configuration::Configuration;
use protocol::{Incarnation, NodeId};

use super::{CheckResult, WitnessThreads, place_of};
use crate::runtime::shared::time_alone::is_alone;

/// The way out if both members run, and the latest directory of one cannot be put back (C-389).
const RECOVER_BOTH: &str = "If that is lost, or if a clone of the pair has used the witness instead, stop both nodes, \
                            and give their directories to `raftkv recover plan`";
const CLOSED: &str = "a recovery or a restore has closed the witness";

/// The facts about a node that knows a witness.
pub(in crate::runtime) struct PairFacts {
    own: NodeId,
    /// The newest configuration in the log.
    configuration: Arc<Configuration>,
    condition: PairCondition,
    check: CheckResult,
    leader: Option<NodeId>,
    /// The members whose known data directories are connected.
    connected: Vec<NodeId>,
    is_frozen: bool,
    is_short_copy: bool,
    alone_for: Span,
}

/// The reason why a node could not go on alone if the other voter failed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    /// The node is no voter of an armed configuration.
    Disarmed,
    /// The witness shows a time alone, which this node's log lacks.
    TimeAlone,
    OtherHasTicket,
    /// The ticket names neither member, so not even an operator's claim can win it (C-393).
    Closed,
    NoMarker,
    Frozen,
    Unreachable,
    /// A claim in an emptied bucket ends so, although the ticket names this node's disk.
    LostClaim,
    /// The ticket names this node's disk, so an operator's claim wins it.
    EarlierTicket,
    Unchecked,
    NotCurrent,
}

impl PairFacts {
    /// Returns `None` without a witness.
    pub(in crate::runtime) fn of(threads: &WitnessThreads, now: Time) -> Option<PairFacts> {
        let process = &threads.process;
        let published = &process.published;
        let (configuration, condition) = published.pair();
        configuration.pairing.witness.as_ref()?;
        let connected = published.membership(now).members.into_iter().filter(|state| state.is_connected);
        Some(PairFacts {
            own: process.config.id,
            configuration,
            condition,
            check: threads.checks.result(),
            leader: published.leader(),
            connected: connected.map(|state| state.member.id).collect(),
            is_frozen: process.freeze.id().is_some(),
            is_short_copy: published.is_short_copy(),
            alone_for: process.time_alone.span(now),
        })
    }

    pub(in crate::runtime) fn can_take_over(&self) -> bool {
        self.obstacle().is_none()
    }

    pub(in crate::runtime) fn reaches_witness(&self) -> bool {
        self.check == CheckResult::Works
    }

    /// Whether the witness shows that this node lacks its own time alone, or as a sole voter a later epoch. A ticket
    /// for nobody shows only a closing.
    pub(in crate::runtime) fn is_outdated_copy(&self) -> bool {
        let has_moved_on = match self.condition.epoch {
            Some(EpochState::Alone(holder)) => return self.configuration.names(self.own, holder.disk),
            Some(EpochState::Begun) => true,
            Some(EpochState::Decided(disk)) => disk != Holder::NOBODY.disk,
            Some(EpochState::Open | EpochState::NoMarker) | None => false,
        };
        self.condition.awaits_proof && has_moved_on
    }

    /// Whether this node is about to learn that from the witness.
    pub(in crate::runtime) fn awaits_witness(&self) -> bool {
        !self.condition.is_current && self.condition.epoch.is_none() && !self.check.is_failure()
    }

    /// Whether this node is one of two voters, or was until one of them went on alone.
    pub(in crate::runtime) fn is_member(&self) -> bool {
        self.partner().is_some()
    }

    pub(in crate::runtime) fn side(&self) -> Side {
        let pairing = &self.configuration.pairing;
        Side {
            location: pairing.witness.as_ref().map(|witness| place_of(witness).location()).unwrap_or_default(),
            takeover_epoch: if self.can_take_over() { Some(pairing.epoch) } else { None },
        }
    }

    pub(in crate::runtime) fn findings(&self) -> Vec<Finding> {
        let no_leader =
            |why| Finding::new(Kind::NoLeader, format!("no leader: {why}")).because(FindingCause::PairWaits);
        let wait = self.wait().map(no_leader);
        [wait, self.alone(), self.unusable(), self.no_failover()].into_iter().flatten().collect()
    }

    /// The other member of the pair, also while one of the two is demoted.
    fn partner(&self) -> Option<NodeId> {
        let members = match (&self.configuration.voters[..], self.configuration.pairing.demoted) {
            ([one, other], _) => [one.id, other.id],
            ([sole], Some(demoted)) => [sole.id, demoted],
            _ => return None,
        };
        let own = members.iter().position(|member| *member == self.own)?;
        Some(members[1 - own])
    }

    fn serves_as_pair(&self) -> bool {
        self.leader.is_some() && self.configuration.voters.len() == 2
    }

    /// Lasting obstacles come first, so that an operator's claim is advised only where it can succeed.
    fn obstacle(&self) -> Option<Obstacle> {
        let PairCondition { epoch, has_lost, is_current, .. } = self.condition;
        let Some(partner) = self.partner() else { return Some(Obstacle::Disarmed) };
        if !self.configuration.pairing.is_armed {
            return Some(Obstacle::Disarmed);
        }
        match epoch {
            Some(EpochState::Alone(_)) => return Some(Obstacle::TimeAlone),
            Some(EpochState::Decided(disk)) if self.is_disk_of(partner, disk) => return Some(Obstacle::OtherHasTicket),
            Some(EpochState::Decided(disk)) if !self.is_disk_of(self.own, disk) => return Some(Obstacle::Closed),
            Some(EpochState::NoMarker) => return Some(Obstacle::NoMarker),
            _ => {}
        }
        if self.is_frozen {
            Some(Obstacle::Frozen)
        } else if self.check.is_failure() {
            Some(Obstacle::Unreachable)
        } else if has_lost {
            Some(Obstacle::LostClaim)
        } else if matches!(epoch, Some(EpochState::Decided(_))) {
            Some(Obstacle::EarlierTicket)
        } else if epoch != Some(EpochState::Open) || !self.reaches_witness() {
            Some(Obstacle::Unchecked)
        } else if !is_current {
            Some(Obstacle::NotCurrent)
        } else {
            None
        }
    }

    fn is_disk_of(&self, node: NodeId, disk: Incarnation) -> bool {
        self.configuration.member(node).is_some_and(|member| member.incarnation == disk)
    }

    fn alone(&self) -> Option<Finding> {
        let demoted = self.configuration.pairing.demoted?;
        if self.leader != Some(self.own) || !is_alone(&self.configuration, self.own) {
            return None;
        }
        let span = rounded(self.alone_for);
        let effect = format!("new writes are on one disk until node {demoted} has caught up");
        Some(Finding::new(Kind::Alone, format!("node {} has been alone for {span}: {effect}", self.own)))
    }

    fn unusable(&self) -> Option<Finding> {
        let CheckResult::Fails { brief } = &self.check else { return None };
        let partner = self.partner()?;
        let effect = if self.serves_as_pair() { format!(": {}", loss_of(partner)) } else { String::new() };
        Some(Finding::new(Kind::WitnessUnusable, format!("node {} cannot use the witness ({brief}){effect}", self.own)))
    }

    fn no_failover(&self) -> Option<Finding> {
        let partner = self.partner()?;
        let obstacle = self.obstacle()?;
        // An unusable witness has a finding of its own.
        if !self.serves_as_pair() || obstacle == Obstacle::Unreachable {
            return None;
        }
        let text = format!("node {} cannot take over, because {}: {}", self.own, obstacle.cause(), loss_of(partner));
        Some(Finding::new(Kind::NoFailover, text))
    }

    /// Says why a member of a pair has no leader, and what helps. No remedy may need a leader.
    fn wait(&self) -> Option<String> {
        // A short copy has a finding of its own, and refuses a claim.
        if self.leader.is_some() || self.is_short_copy {
            return None;
        }
        if self.condition.awaits_proof {
            return Some(self.wait_for_proof());
        }
        let (own, partner) = (self.own, self.partner()?);
        let is_connected = self.connected.contains(&partner);
        let start = match is_connected {
            true => format!("If that lasts, check the disk of node {partner}, and the link to it"),
            false => format!("Start node {partner} on its own data, or repair the link to it"),
        };
        let recover = "If its data is lost for good, `raftkv recover` saves what is left";
        let was_left = !self.configuration.is_voter(own) || self.obstacle() == Some(Obstacle::TimeAlone);
        if self.is_outdated_copy() {
            let otherwise = match is_connected {
                true => RECOVER_BOTH.to_owned(),
                false => format!("If that is lost, start node {partner}, which may have the writes. {recover}"),
            };
            return Some(format!("{}. {otherwise}", outdated_copy(own, "that it has gone on alone since")));
        }
        if was_left && is_connected {
            let remedy = put_back_if_copy(partner);
            return Some(format!("node {partner} has gone on alone, so node {own} waits for it to lead. {remedy}"));
        }
        if !self.configuration.is_voter(own) {
            return Some(format!(
                "node {partner} has gone on alone, so node {own} may lack writes. {start}. {recover}"
            ));
        }
        if self.configuration.voters.len() == 1 {
            return Some(format!("node {own} is about to elect itself. If that lasts, check its disk"));
        }
        // Members that hear each other hold an ordinary election.
        if is_connected && !self.condition.is_claiming {
            return Some(format!("node {own} waits for an election with node {partner}. {start}"));
        }
        let claim = claim_at(own);
        Some(match self.obstacle() {
            None | Some(Obstacle::Unchecked) => format!("node {own} waits for an answer of the witness. {start}"),
            Some(Obstacle::Unreachable) => format!(
                "node {own} needs the witness to go on alone. {start}. If its data and the witness are lost for good, \
                 `raftkv recover` saves what is left"
            ),
            Some(Obstacle::NotCurrent) if self.condition.will_claim => format!(
                "node {own} has not met node {partner} since its start, and claims by itself when `witness-claim-after` \
                 has passed. To claim sooner, run `raftkv witness claim` on its machine"
            ),
            Some(Obstacle::NotCurrent) => format!("node {own} has not met node {partner} since its start. {claim}"),
            Some(Obstacle::EarlierTicket) => format!("node {own} was restarted while it took over. {claim}"),
            Some(Obstacle::OtherHasTicket | Obstacle::TimeAlone) => {
                format!(
                    "the witness has let node {partner} take over, so node {own} may lack writes. {start}. {recover}"
                )
            }
            Some(Obstacle::Closed) => format!(
                "{CLOSED}, so another cluster may have taken the place of node {own}. If that cluster runs, stop node \
                 {own}. Otherwise it needs node {partner}. {start}. {recover}"
            ),
            Some(obstacle) => {
                format!("node {own} cannot go on alone, because {}. {start}. {recover}", obstacle.cause())
            }
        })
    }

    /// The wait of a sole voter after its start (C-388).
    fn wait_for_proof(&self) -> String {
        let own = self.own;
        let all = Vec::from_iter(self.configuration.learners.iter().map(|learner| learner.member.id));
        let absent = Vec::from_iter(all.iter().filter(|learner| !self.connected.contains(learner)));
        let (learners, claim) = (named(&absent), claim_at(own));
        let outdated = outdated_copy(own, "a later state of the cluster");
        // Learners without further entries would have ended the wait.
        if absent.is_empty() {
            let reason = format!("node {own} may lack entries that {} received", named(&all));
            return match self.is_outdated_copy() {
                true => format!("{outdated}. {RECOVER_BOTH}"),
                false => format!("{reason}. {claim}. {}", put_back_if_copy(own)),
            };
        }
        let without_proof = |cause: &str| {
            format!("node {own} has not met {learners} since its start, and {cause}. Start {learners}. {claim}")
        };
        match (self.condition.epoch, &self.check) {
            _ if self.is_outdated_copy() => format!(
                "{outdated}. If that is lost, start only {learners}, and ask `raftkv status` again, which may advise \
                 a recovery. If a clone of the pair has used the witness instead, let node {own} run, and start {learners}"
            ),
            (Some(EpochState::Decided(_)), _) => format!(
                "{CLOSED}, so another cluster may have taken the place of node {own}. That cluster lacks the writes \
                 that node {own} has acknowledged alone. If that cluster runs, stop node {own}. If no such cluster \
                 runs, start {learners}. {claim}"
            ),
            (Some(EpochState::NoMarker), _) => without_proof(Obstacle::NoMarker.cause()),
            (_, CheckResult::Fails { .. }) => without_proof(Obstacle::Unreachable.cause()),
            _ => format!("node {own} waits for an answer of the witness. Start {learners}"),
        }
    }
}

impl Obstacle {
    fn cause(self) -> &'static str {
        match self {
            Obstacle::Disarmed => "the two were in the middle of a change or a stop, which needs both",
            Obstacle::OtherHasTicket | Obstacle::EarlierTicket => "the witness has already allowed a takeover",
            Obstacle::Closed => CLOSED,
            Obstacle::TimeAlone => "the witness shows that a node has gone on alone, and it lacks those writes",
            Obstacle::NoMarker => "the witness's objects were deleted",
            Obstacle::LostClaim => "a takeover was already allowed, or the witness's objects were deleted",
            Obstacle::Frozen => "it is frozen",
            Obstacle::Unreachable => "it cannot use the witness",
            Obstacle::Unchecked => "it has not checked the witness yet",
            Obstacle::NotCurrent => "it has not caught up since its start",
        }
    }
}

fn claim_at(node: NodeId) -> String {
    format!(
        "Unless the disk or data directory of node {node} was restored from an earlier copy, run \
         `raftkv witness claim` on its machine"
    )
}

fn outdated_copy(node: NodeId, shown: &str) -> String {
    format!(
        "the data directory of node {node} is an outdated copy, because the witness shows {shown}. Stop node {node}, \
         and put its latest directory back"
    )
}

fn put_back_if_copy(node: NodeId) -> String {
    format!("If node {node} runs on an older copy, stop it, and put its latest directory back. {RECOVER_BOTH}")
}

fn loss_of(partner: NodeId) -> String {
    format!("the loss of node {partner} would stop the cluster")
}

fn rounded(span: Span) -> String {
    match span.as_millis() / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use protocol::format::Member;
    use protocol::pair::Witness;

    use super::*;

    type Change = fn(&mut PairFacts);

    /// Node 0 of a healthy pair. The disk of node N has the id N + 1.
    fn healthy() -> PairFacts {
        let member = |id: u32| Member {
            id: NodeId(id),
            incarnation: Incarnation(u64::from(id) + 1),
            client_address: String::new(),
            peer_address: String::new(),
        };
        let mut configuration = Configuration { voters: vec![member(0), member(1)], ..Configuration::default() };
        let [endpoint, region, bucket, prefix] = ["e", "r", "b", "p"].map(String::from);
        configuration.pairing.witness = Some(Witness { endpoint, region, bucket, prefix, id: 1 });
        configuration.pairing.arm();
        PairFacts {
            own: NodeId(0),
            configuration: Arc::new(configuration),
            condition: PairCondition { is_current: true, epoch: Some(EpochState::Open), ..PairCondition::default() },
            check: CheckResult::Works,
            leader: Some(NodeId(1)),
            connected: vec![NodeId(0), NodeId(1)],
            is_frozen: false,
            is_short_copy: false,
            alone_for: Span::ZERO,
        }
    }

    /// Each fault, and whether a claim helps a restarted node that has it.
    const FAULTS: [(Change, bool); 12] = [
        (|facts| facts.condition.epoch = Some(EpochState::Alone(Holder::NOBODY)), false),
        (|facts| Arc::make_mut(&mut facts.configuration).pairing.is_armed = false, false),
        (|facts| facts.condition.epoch = None, false),
        (|facts| facts.condition.epoch = Some(EpochState::NoMarker), false),
        (|facts| facts.condition.epoch = Some(EpochState::Decided(Incarnation(0))), false),
        (|facts| facts.condition.epoch = Some(EpochState::Decided(Incarnation(1))), true),
        (|facts| facts.condition.epoch = Some(EpochState::Decided(Incarnation(2))), false),
        (|facts| facts.condition.has_lost = true, false),
        (|facts| facts.condition.is_current = false, true),
        (|facts| facts.check = CheckResult::Unchecked, false),
        (|facts| facts.check = CheckResult::Fails { brief: "403".to_owned() }, false),
        (|facts| facts.is_frozen = true, false),
    ];

    #[test]
    fn each_obstacle_alone_is_one_problem_c175() {
        assert!(healthy().can_take_over() && healthy().findings().is_empty());
        for (number, (fault, _)) in FAULTS.into_iter().enumerate() {
            let mut facts = healthy();
            fault(&mut facts);
            let findings = facts.findings();
            assert!(!facts.can_take_over(), "{number}");
            assert!(matches!(&findings[..], [one] if one.text.ends_with(&loss_of(NodeId(1)))), "{findings:?}");
        }
    }

    #[test]
    fn a_member_without_a_leader_always_has_a_remedy_and_starts_no_node_that_runs() {
        let shapes: [Change; 4] = [
            |_| {},
            |facts| demote(facts, 0),
            |facts| demote(facts, 1),
            |facts| {
                demote(facts, 1);
                facts.condition.awaits_proof = true;
            },
        ];
        for (shape, (fault, _)) in shapes.into_iter().flat_map(|shape| FAULTS.map(|fault| (shape, fault))) {
            for (is_connected, is_claiming) in [(false, false), (false, true), (true, false), (true, true)] {
                let mut facts = PairFacts { leader: None, ..healthy() };
                facts.connected.truncate(1 + usize::from(is_connected));
                facts.condition.is_claiming = is_claiming;
                shape(&mut facts);
                fault(&mut facts);
                let wait = facts.wait().expect("it has no leader").to_lowercase();
                assert!(wait.contains(". ") && !(is_connected && wait.contains("start node")), "{wait}");
            }
        }
    }

    fn demote(facts: &mut PairFacts, node: usize) {
        let configuration = Arc::make_mut(&mut facts.configuration);
        let member = configuration.voters.remove(node);
        configuration.pairing.is_armed = false;
        configuration.pairing.demoted = Some(member.id);
        configuration.learners.push(protocol::configuration::Learner { member, is_to_vote: true });
    }

    #[test]
    fn a_claim_is_advised_only_where_it_can_succeed_c383() {
        for (fault, helps) in FAULTS {
            let mut facts = PairFacts { leader: None, connected: Vec::new(), ..healthy() };
            facts.condition.is_current = false;
            fault(&mut facts);
            let wait = facts.wait().expect("it has no leader");
            assert_eq!((wait.contains("witness claim"), wait.contains("Start node 1")), (helps, !helps), "{wait}");
        }
    }
}
