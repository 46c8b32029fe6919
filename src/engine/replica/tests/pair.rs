//! Two voters and a witness (C-380 to C-389). The simulator has the faults, and these tests the timing and the copies
//! that its oracle would reject.

use std::sync::Arc;

use protocol::format::HardState;
use protocol::pair::{Pairing, Witness};

use super::members::member;
use super::*;
use crate::limits::WITNESS_CHANGE_MS;

mod links;
mod stalls;
mod stops;
mod trust;

const ELECTION_TIMEOUT: Span = Span::millis(300);
const STEP: Span = Span::millis(10);
/// The only bucket that exists.
const BUCKET: &str = "example";

/// A rig with a bucket, which answers at the next step. A node that is cut off does not reach it.
struct PairRig {
    rig: Rig,
    objects: BTreeMap<(u64, BucketObject), Holder>,
    /// The node whose requests land, although it gets no answers.
    deaf: Option<usize>,
    is_down: bool,
    /// The entries whose loss a node was to record.
    losses: Vec<EntryId>,
}

/// A copy of a data directory.
#[derive(Clone)]
struct Image {
    hard_state: HardState,
    log: Vec<Entry>,
    mark: Option<EntryId>,
}

fn witness(bucket: &str) -> Option<Witness> {
    Some(Witness { bucket: bucket.to_owned(), ..Witness::default() })
}

impl PairRig {
    fn of(rig: Rig) -> PairRig {
        PairRig { rig, objects: BTreeMap::new(), deaf: None, is_down: false, losses: Vec::new() }
    }

    /// Node 0 leads, and both nodes could claim epoch 1.
    fn armed() -> PairRig {
        let mut rig = Rig::unformed_with(2, |settings| settings.replace_lost_after = Some(Span::secs(5)));
        rig.lead();
        let mut pair = PairRig::of(rig);
        pair.arm();
        pair
    }

    fn arm(&mut self) {
        self.set_witness(witness(BUCKET)).expect("node 0 leads");
        self.run_until("the pair is armed", PairRig::is_tolerant);
        self.run(ELECTION_TIMEOUT);
    }

    fn set_witness(&mut self, witness: Option<Witness>) -> Result<(), NotChanged> {
        self.rig.replicas[0].set_witness(self.rig.now, witness)
    }

    fn raft(&self, node: usize) -> &Raft {
        self.rig.replicas[node].raft().expect("formed")
    }

    fn pairing(&self, node: usize) -> Pairing {
        self.raft(node).committed_configuration().pairing.clone()
    }

    fn is_tolerant(&self) -> bool {
        [0, 1]
            .into_iter()
            .all(|node| raft::safety::pair::claimable_ticket(self.raft(node)).is_some() && self.pairing(node).is_armed)
    }

    fn leads_alone(&self, node: usize) -> bool {
        self.rig.leads(node) && self.raft(node).committed_configuration().voters.len() == 1
    }

    fn tickets(&self) -> usize {
        self.objects.keys().filter(|(_, object)| matches!(object, BucketObject::Ticket(_))).count()
    }

    fn step(&mut self) {
        for (node, BucketRequest { number, witness, action, lost }) in std::mem::take(&mut self.rig.bucket_requests) {
            self.losses.extend(lost);
            let answer = match action {
                _ if self.is_down || witness.bucket != BUCKET || self.rig.cut.contains(&node) => BucketAnswer::Failed,
                BucketAction::Read(object) => {
                    self.objects.get(&(witness.id, object)).copied().map_or(BucketAnswer::Absent, BucketAnswer::Found)
                }
                BucketAction::Create(object, _) if self.objects.contains_key(&(witness.id, object)) => {
                    BucketAnswer::Exists
                }
                BucketAction::Create(object, holder) => {
                    self.objects.insert((witness.id, object), holder);
                    BucketAnswer::Created
                }
            };
            if self.deaf != Some(node) {
                self.rig.replicas[node].step(self.rig.now, Input::Bucket { number, answer });
            }
        }
        self.rig.pass(STEP);
    }

    /// Runs while the bucket refuses all writes.
    fn run_read_only(&mut self, span: Span) {
        for _ in 0..span.0 / STEP.0 {
            for (_, request) in &mut self.rig.bucket_requests {
                if matches!(request.action, BucketAction::Create(..)) {
                    request.witness.bucket = "refused".to_owned();
                }
            }
            self.step();
        }
    }

    fn link(&mut self, a: usize, b: usize) {
        if self.rig.cut_links.contains(&[a, b]) {
            self.rig.cut_links.retain(|link| *link != [a, b]);
            if self.rig.connect(a, b).is_err() {
                self.rig.cut_links.push([a, b]);
            }
        }
    }

    fn add_third(&mut self, is_to_vote: bool) {
        let leader = usize::from(self.rig.leads(1));
        self.rig.waiting(2, 102);
        self.rig.change(leader, MemberChange::Admit { member: member(2, 102), is_to_vote });
        self.rig.connect(leader, 2).expect("admitted");
        self.run(ELECTION_TIMEOUT);
    }

    fn run(&mut self, span: Span) {
        (0..span.0 / STEP.0).for_each(|_| self.step());
    }

    /// Returns the time that has passed until the condition holds.
    fn run_until(&mut self, what: &str, holds: impl Fn(&PairRig) -> bool) -> Span {
        let began = self.rig.now;
        while !holds(self) {
            assert!(self.rig.now.since(began) < Span::secs(15), "never: {what}");
            self.step();
        }
        self.rig.now.since(began)
    }

    /// Cuts a node off, and waits until the other one leads alone.
    fn fail(&mut self, node: usize) {
        self.rig.cut.insert(node);
        self.rig.replicas[node].step(self.rig.now, Input::Disconnected(NodeId(1 - node as u32)));
        self.rig.cut_off(node as u32);
        self.run_until("the other node leads alone", |pair| pair.leads_alone(1 - node));
    }

    fn reconnect(&mut self) {
        self.rig.cut.clear();
        self.rig.cut_links.clear();
        self.rig.connect(0, 1).expect("both are members");
    }

    /// Returns the time that has passed until the demoted member has its vote back.
    fn heal(&mut self) -> Span {
        self.reconnect();
        let wait = self.run_until("the pair is armed again", PairRig::is_tolerant);
        self.run(ELECTION_TIMEOUT);
        wait
    }

    fn image(&self, node: usize) -> Image {
        let raft = self.raft(node);
        let entry = |index| {
            let id = EntryId { term: raft.term_at(Index(index)).expect("nothing is compacted"), index: Index(index) };
            self.rig.handed.iter().find(|entry| entry.header.id == id).expect("it is durable").clone()
        };
        Image { hard_state: raft.hard_state(), log: (1..=raft.last().index.0).map(entry).collect(), mark: None }
    }

    /// Starts another process of a node, which reaches the bucket but not the other node.
    fn restart(&mut self, node: usize, Image { hard_state, log, mark }: Image) {
        let local = &self.rig.replicas[node].local;
        let identity = local.formation.identity().expect("formed").clone();
        let settings = Settings { boot: local.settings.boot + 10, ..local.settings.clone() };
        let mut recovered = raft::Recovered { hard_state, mark, ..raft::Recovered::empty(&identity) };
        for Entry { header, body } in &log {
            if recovered.last.id.term < header.id.term {
                recovered.runs.push(raft::TermRun { term: header.id.term, first: header.id.index });
            }
            if header.kind == EntryKind::Configuration {
                recovered.changes.push((header.id.index, Arc::new(Configuration::decode(body).expect("it is sound"))));
            }
            if header.is_growth() {
                recovered.growth = header.id.index;
            }
            recovered.last = header.position();
        }
        recovered.tail = log;
        let recovered = Recovered {
            identity: Some(identity),
            log: recovered,
            snapshot: None,
            predicted_users: None,
            is_known_copy: false,
        };
        self.rig.replicas[node] = Replica::new(self.rig.now, settings, recovered, Store::new());
        self.rig.bucket_requests.retain(|(from, _)| *from != node);
        self.rig.cut.clear();
        self.rig.cut_links.push([0, 1]);
        self.rig.cut_off(node as u32);
    }

    /// Returns a pair in which node 1 leads alone in epoch 2, and a copy of node 0 from its time alone in epoch 1.
    fn after_turns_alone() -> (PairRig, Image) {
        let mut pair = PairRig::armed();
        pair.fail(1);
        let copy = pair.image(0);
        pair.heal();
        pair.fail(0);
        (pair, copy)
    }

    /// Connects node 0, which runs on a copy. It must exit, and node 1 must go on.
    fn assert_only_the_copy_stops(&mut self) {
        self.rig.may_stop = Some((0, false));
        self.reconnect();
        self.run_until("the copy exits", |pair| pair.rig.may_stop == Some((0, true)));
        self.run(ELECTION_TIMEOUT.times(4));
        assert!(self.leads_alone(1));
    }
}

impl Image {
    /// The copy after this many further starts, each of which has begun a term.
    fn after_starts(mut self, starts: u64) -> Image {
        self.hard_state.term.0 += starts;
        self
    }
}

#[test]
fn a_copy_from_before_the_witness_does_not_end_the_member_that_has_gone_on_alone_c387() {
    for starts in [0, 1, 5] {
        let mut pair = PairRig::of(Rig::led(1));
        pair.rig.waiting(1, 101);
        pair.rig.change(0, MemberChange::Admit { member: member(1, 101), is_to_vote: true });
        let copy = pair.image(0);
        pair.reconnect();
        pair.run_until("node 1 votes", |pair| pair.rig.voters(0).len() == 2);
        pair.arm();
        pair.fail(0);
        pair.restart(0, copy.after_starts(starts));
        pair.run_until("the copy leads", |pair| pair.leads_alone(0));
        pair.assert_only_the_copy_stops();
    }
}

#[test]
fn of_two_members_that_lead_alone_the_one_with_the_earlier_epoch_stops_c387() {
    for starts in [0, 1, 5] {
        let (mut pair, copy) = PairRig::after_turns_alone();
        pair.restart(0, copy.after_starts(starts));
        assert!(pair.rig.replicas[0].vouch_for_directory(pair.rig.now));
        pair.run_until("the copy leads", |pair| pair.leads_alone(0));
        pair.assert_only_the_copy_stops();
    }
}

#[test]
fn a_copy_that_finds_the_next_notice_never_leads_and_stops_when_it_meets_the_leader_c388() {
    let (mut pair, copy) = PairRig::after_turns_alone();
    pair.restart(0, copy);
    pair.run(ELECTION_TIMEOUT.times(10));
    let PairCondition { awaits_proof, epoch, .. } = pair.rig.replicas[0].local.witness.condition();
    assert_eq!((pair.rig.leads(0), awaits_proof, epoch), (false, true, Some(EpochState::Begun)));
    pair.assert_only_the_copy_stops();
}

#[test]
fn the_late_messages_of_the_old_leader_do_not_end_the_sole_voter_c381() {
    let mut pair = PairRig::armed();
    pair.rig.write(0, 1, TIMEOUT);
    let mut effects = Effects::default();
    pair.rig.replicas[0].effects(pair.rig.now, &mut effects);
    let late = Vec::from_iter(envelopes(&effects).cloned());
    assert!(late.iter().any(|envelope| matches!(envelope.message, Message::AppendEntries(_))));
    pair.rig.unwritten.extend(effects.append.map(|append| (0, append)));
    pair.fail(0);
    late.into_iter().for_each(|envelope| pair.rig.replicas[1].step(pair.rig.now, Input::Peer(envelope)));
    pair.heal();
    assert!(pair.rig.leads(1));
    assert!(!pair.rig.warnings.iter().any(|warning| warning.contains("rolled back")), "{:?}", pair.rig.warnings);
}

/// Node 0 leads alone, and restarts as a short copy that lacks its last write.
fn short_sole_voter(has_learner_the_write: bool) -> (PairRig, Image) {
    let mut pair = PairRig::armed();
    pair.fail(1);
    let copy = pair.image(0);
    pair.rig.write(0, 1, TIMEOUT);
    pair.rig.settle();
    if has_learner_the_write {
        pair.restart(1, pair.image(0));
    }
    pair.restart(0, Image { mark: Some(pair.raft(0).last()), ..copy.clone() });
    pair.run(ELECTION_TIMEOUT.times(10));
    (pair, copy)
}

#[test]
fn a_short_copy_refuses_an_operators_word_and_leads_once_its_learner_has_no_more_c388() {
    let (mut pair, _) = short_sole_voter(false);
    assert!(!pair.rig.replicas[0].vouch_for_directory(pair.rig.now));
    pair.run(ELECTION_TIMEOUT.times(10));
    assert!(!pair.rig.leads(0));
    pair.heal();
    assert!(pair.rig.leads(0));
}

#[test]
fn a_short_copy_whose_learner_has_more_names_a_remedy_that_works_c388() {
    let (mut pair, without_mark) = short_sole_voter(true);
    pair.reconnect();
    pair.run(ELECTION_TIMEOUT.times(10));
    assert!(!pair.rig.leads(0));
    let notes = pair.rig.replicas[0].published().notes(pair.rig.now);
    assert!(notes.iter().any(|note| note.contains("node 1") && note.contains(storage::wal::KEPT_MARK)), "{notes:?}");
    pair.restart(0, without_mark);
    pair.run_until("node 0 leads", |pair| pair.leads_alone(0));
}

#[test]
fn a_follower_that_restarts_in_an_idle_cluster_is_current_at_once_c383() {
    let mut pair = PairRig::armed();
    let last = pair.raft(0).last();
    pair.restart(1, pair.image(1));
    assert!(!raft::safety::pair::is_current(pair.raft(1)));
    pair.reconnect();
    assert!(pair.run_until("both could claim", PairRig::is_tolerant) < ELECTION_TIMEOUT.half());
    assert_eq!(pair.raft(0).last(), last);
}

#[test]
fn a_member_that_keeps_failing_gets_its_vote_back_later_each_time() {
    let mut pair = PairRig::armed();
    for timeouts in [0, 1, 2, 4, 8] {
        pair.fail(1);
        let wait = pair.heal();
        let probation = ELECTION_TIMEOUT.times(timeouts);
        assert!((probation..probation + ELECTION_TIMEOUT.times(2)).contains(&wait), "{timeouts}: {wait:?}");
    }
}

#[test]
fn a_demoted_member_has_the_whole_time_to_mount_its_volume_c33() {
    let mut pair = PairRig::armed();
    pair.fail(1);
    pair.rig.waiting(1, 999);
    let mut disk_after = |calls| {
        for _ in 0..calls {
            let _ = pair.rig.connect(0, 1);
            pair.run(Span::millis(200));
        }
        pair.raft(0).configuration().member(NodeId(1)).map(|member| member.incarnation.0)
    };
    assert_eq!([disk_after(24), disk_after(2)], [Some(101), Some(999)]);
}

#[test]
fn both_members_are_current_and_only_one_that_is_alone_announces_that_c389() {
    use raft::safety::pair::{is_current, time_alone_to_announce};
    let announces = |pair: &PairRig| [0, 1].map(|node| time_alone_to_announce(pair.raft(node)).is_some());
    let mut pair = PairRig::armed();
    assert!(is_current(pair.raft(0)) && is_current(pair.raft(1)));
    assert_eq!(announces(&pair), [false, false]);
    pair.fail(0);
    assert_eq!(announces(&pair), [false, true]);
}

#[test]
fn the_member_with_the_higher_priority_wins_when_the_link_fails() {
    for preferred in [0, 1] {
        let mut pair = PairRig::armed();
        pair.rig.replicas[preferred].set_leader_priority(60);
        pair.run(ELECTION_TIMEOUT);
        pair.rig.cut_links.push([0, 1]);
        pair.run(ELECTION_TIMEOUT.times(4));
        assert_eq!([preferred, 1 - preferred].map(|node| pair.leads_alone(node)), [true, false]);
    }
}

#[test]
fn a_member_that_receives_nothing_leaves_the_ticket_to_the_other_c380() {
    let mut pair = PairRig::armed();
    pair.rig.replicas[0].set_leader_priority(60);
    pair.run(ELECTION_TIMEOUT);
    pair.deaf = Some(0);
    pair.rig.cut_links.push([0, 1]);
    pair.run_until("the other node leads alone", |pair| pair.leads_alone(1));
}

#[test]
fn a_mistyped_witness_is_given_up_and_leaves_the_present_one_armed_c386() {
    let mut pair = PairRig::armed();
    let before = pair.pairing(0);
    pair.set_witness(witness("mistyped")).expect("nothing else is being set");
    assert_eq!(pair.set_witness(witness(BUCKET)), Err(NotChanged::Busy));
    let wait = pair.run_until("the leader gives up", |pair| !pair.rig.replicas[0].is_setting_witness());
    assert_eq!((wait, pair.pairing(0)), (Span::millis(WITNESS_CHANGE_MS), before.clone()));

    pair.set_witness(witness(BUCKET)).expect("the mistyped one is given up");
    pair.run_until("the next epoch begins", |pair| pair.pairing(1).epoch == 2);
    assert_ne!(pair.pairing(1).witness, before.witness);
}

#[test]
fn a_witness_is_removed_without_its_bucket_and_the_epoch_stays_c386() {
    let mut pair = PairRig::armed();
    pair.set_witness(None).expect("node 0 leads");
    pair.run_until("the witness is gone", |pair| pair.pairing(1).witness.is_none());
    assert_eq!((pair.pairing(1).epoch, pair.rig.bucket_requests.len()), (1, 0));
    pair.arm();
    assert_eq!(pair.pairing(1).epoch, 2);
}

#[test]
fn a_pair_whose_epochs_have_run_out_stays_unarmed_c385() {
    let mut pair = PairRig::armed();
    pair.fail(1);
    let mut image = pair.image(0);
    let mut worn = Configuration::clone(pair.raft(0).configuration());
    worn.pairing.epoch = u64::MAX - 1;
    let mut body = Vec::new();
    worn.encode(&mut body);
    let last = image.log.last().expect("it has led").header;
    image.log.push(Entry::after(&last.position(), last.id.term, EntryKind::Configuration, body));
    pair.restart(0, image);
    pair.reconnect();
    pair.run_until("node 1 votes", |pair| pair.rig.voters(0).len() == 2);
    let last = pair.raft(0).last();
    pair.run(ELECTION_TIMEOUT.times(4));
    assert_eq!((pair.raft(0).last(), pair.pairing(1).is_armed), (last, false));
}

#[test]
fn an_old_copy_does_not_end_a_sole_voter_whose_demoted_member_was_removed_c387() {
    let mut pair = PairRig::of(Rig::led(1));
    pair.rig.waiting(1, 101);
    pair.rig.change(0, MemberChange::Admit { member: member(1, 101), is_to_vote: true });
    let copy = pair.image(0);
    pair.reconnect();
    pair.run_until("node 1 votes", |pair| pair.rig.voters(0).len() == 2);
    pair.arm();
    pair.fail(0);
    pair.add_third(true);
    pair.run_until("node 2 votes", |pair| pair.pairing(1).epoch == 2);
    pair.run(ELECTION_TIMEOUT);
    pair.rig.cut.insert(2);
    pair.rig.cut_off(2);
    pair.run_until("node 1 is alone", |pair| pair.leads_alone(1));
    pair.rig.change(1, MemberChange::Remove { node: NodeId(2), incarnation: Incarnation(102) });
    pair.restart(0, copy.after_starts(5));
    pair.rig.cut.insert(2);
    pair.run_until("the copy leads", |pair| pair.leads_alone(0));
    pair.rig.may_stop = Some((0, false));
    pair.link(0, 1);
    pair.run(Span::secs(3));
    assert!(pair.leads_alone(1));
}

#[test]
fn a_holder_that_gets_the_others_vote_does_not_campaign_again_c381() {
    let mut pair = PairRig::armed();
    pair.rig.cut.extend([0, 1]);
    pair.run(Span::secs(1));
    pair.rig.cut.clear();
    let (term, ticket) = (pair.raft(0).term(), raft::safety::pair::claimable_ticket(pair.raft(0)).expect("armed"));
    pair.rig.turns_max = Some(200);
    raft::safety::pair::hold_ticket(pair.rig.appender(0).raft, ticket);
    pair.rig.settle();
    assert!(pair.raft(0).term().0 <= term.0 + 2, "{term:?} -> {:?}", pair.raft(0).term());
}

#[test]
fn a_witness_whose_marker_cannot_be_written_again_can_be_removed_c386() {
    let mut pair = PairRig::armed();
    pair.objects.clear();
    pair.run_read_only(Span::secs(11));
    pair.set_witness(None).expect("the renewal gives way");
    pair.run_read_only(ELECTION_TIMEOUT);
    assert_eq!(pair.pairing(1).witness, None);
}

/// Node 1 has gone on alone, and has restarted on a copy from its time in the pair. Node 0 runs on, and has not heard
/// of that. Returns the latest directory of node 1 too.
fn reverted_survivor() -> (PairRig, Image) {
    let mut pair = PairRig::armed();
    let copy = pair.image(1);
    pair.fail(0);
    pair.run(ELECTION_TIMEOUT.times(4));
    let latest = pair.image(1);
    pair.restart(1, copy);
    (pair, latest)
}

#[test]
fn a_reverted_survivor_stops_the_pair_until_its_latest_directory_is_back_c389() {
    // Node 0 reads after its lost claim, and node 1 after its start.
    for deaf in [None, Some(0), Some(1)] {
        let (mut pair, latest) = reverted_survivor();
        pair.deaf = deaf;
        if deaf == Some(1) {
            pair.run_until("node 0 has lost", |pair| pair.rig.replicas[0].local.witness.condition().has_lost);
        }
        pair.reconnect();
        pair.run(Span::secs(5));
        assert_eq!([0, 1].map(|node| pair.raft(node).term()), [Term(1); 2], "{deaf:?}");
        pair.deaf = None;
        pair.restart(1, latest);
        pair.heal();
        assert_eq!(pair.losses, []);
    }
}

#[test]
fn an_operators_word_does_not_let_a_reverted_survivor_use_its_ticket_again_c389() {
    let (mut pair, _) = reverted_survivor();
    pair.deaf = Some(1);
    assert!(pair.rig.replicas[1].vouch_for_directory(pair.rig.now));
    pair.run(Span::secs(3));
    pair.deaf = None;
    pair.run_until("the claim is lost", |pair| pair.rig.replicas[1].local.witness.condition().has_lost);
    pair.run(ELECTION_TIMEOUT.times(4));
    assert!(!pair.rig.leads(1));
}

#[test]
fn without_the_bucket_an_election_waits_two_seconds_and_its_leader_reports_the_loss_later_c389() {
    let (mut pair, latest) = reverted_survivor();
    pair.restart(0, pair.image(0));
    pair.reconnect();
    pair.is_down = true;
    let wait = pair.run_until("they elect a leader", |pair| pair.rig.leads(0) || pair.rig.leads(1));
    assert!((Span::secs(2)..Span::secs(2) + ELECTION_TIMEOUT).contains(&wait), "{wait:?}");
    pair.is_down = false;
    pair.run_until("the pair is armed again", |pair| pair.pairing(0).epoch == 2 && pair.is_tolerant());
    assert_eq!(pair.losses, [latest.log.last().expect("the demotion").header.id]);
}

/// Nothing tells this from a crash just after the claim.
#[test]
fn the_leader_only_warns_of_a_used_ticket_whose_time_alone_was_not_announced_c383() {
    let (mut pair, _) = reverted_survivor();
    pair.objects.retain(|(_, object), _| !matches!(object, BucketObject::Alone(_)));
    pair.reconnect();
    pair.run_until("the pair is armed again", |pair| pair.pairing(0).epoch == 2);
    let is_warning = |text: &&String| text.contains("node 1 has taken the ticket of epoch 1");
    assert_eq!(pair.rig.warnings.iter().filter(is_warning).count(), 1, "{:?}", pair.rig.warnings);
    assert_eq!(pair.losses, []);
}

#[test]
fn a_survivor_that_restarts_announces_the_time_alone_that_it_could_not_before_c389() {
    let mut pair = PairRig::armed();
    pair.fail(0);
    pair.is_down = true;
    pair.run(ELECTION_TIMEOUT);
    let is_announced = |pair: &PairRig| pair.objects.keys().any(|(_, object)| *object == BucketObject::Alone(1));
    assert!(!is_announced(&pair));
    pair.restart(1, pair.image(1));
    pair.is_down = false;
    pair.run_until("the time alone is announced", is_announced);
}

#[test]
fn a_restarted_member_claims_nothing_before_it_has_met_the_other_c383() {
    // A learner must not make it look like a sole voter, for whom the witness can vouch (C-388).
    for has_learner in [false, true] {
        let mut pair = PairRig::armed();
        if has_learner {
            pair.add_third(false);
        }
        let copy = pair.image(1);
        pair.rig.write(0, 1, TIMEOUT);
        pair.rig.settle();
        pair.restart(1, copy);
        pair.rig.cut.extend([0, 2]);
        pair.run(ELECTION_TIMEOUT.times(10));
        assert!(!pair.rig.leads(1), "it lacks a committed write");
        assert_eq!(pair.tickets(), 0);
    }
}

#[test]
fn a_member_whose_disk_hangs_leaves_the_ticket_to_the_other_c380() {
    let mut pair = PairRig::armed();
    pair.rig.cut.insert(1);
    pair.rig.disk_held.insert(0);
    pair.run(ELECTION_TIMEOUT.times(10));
    assert_eq!(pair.tickets(), 0);
    pair.rig.cut_links.push([0, 1]);
    pair.rig.cut.clear();
    pair.run_until("the other node leads alone", |pair| pair.leads_alone(1));
}

#[test]
fn a_member_whose_disk_hangs_is_demoted_although_it_answers() {
    let mut pair = PairRig::armed();
    pair.rig.disk_held.insert(1);
    pair.rig.write(0, 1, TIMEOUT);
    let wait = pair.run_until("the leader goes on alone", |pair| pair.leads_alone(0));
    assert!(wait >= Span::millis(crate::limits::SYNC_HUNG_MS), "{wait:?}");
}

#[test]
fn a_pair_moves_to_a_new_id_when_it_finds_its_bucket_emptied_c385() {
    let mut pair = PairRig::armed();
    let before = pair.pairing(0).witness;
    pair.objects.clear();
    pair.run_until("the next epoch begins", |pair| pair.pairing(1).epoch == 2);
    assert_ne!(pair.pairing(1).witness, before);
    pair.run(ELECTION_TIMEOUT);
    pair.fail(0);
}
