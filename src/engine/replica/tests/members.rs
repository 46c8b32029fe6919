//! Membership changes, from the request to the promotion.

use protocol::configuration::RemovedDisk;
use protocol::member_calls::MemberCall;

use super::*;
use crate::replica::{Change, MemberChange, NotChanged, NotLed};

/// The member record of node `id` with the disk id `disk`.
pub(super) fn member(id: u32, disk: u64) -> Member {
    Member {
        id: NodeId(id),
        incarnation: Incarnation(disk),
        client_address: format!("node-{id}:7400"),
        peer_address: format!("node-{id}:7401"),
    }
}

impl Rig {
    pub(super) fn change(&mut self, node: usize, change: MemberChange) -> Vec<Completion> {
        let change = Change { change, is_rehearsal: false };
        self.ask(node, Request::Change { reply_to: reply_to(1), change });
        self.take_done()
    }

    /// Adds an unconnected replica that waits for admission.
    pub(super) fn waiting(&mut self, id: u32, disk: u64) {
        self.waiting_at(member(id, disk));
    }

    /// Adds an unconnected replica that waits for admission and advertises these addresses.
    fn waiting_at(&mut self, member: Member) {
        self.unformed_beside(member, None);
    }

    /// Adds a node without data, which joins unless it has another initial member.
    fn unformed_beside(&mut self, member: Member, other: Option<Member>) {
        let (id, disk) = (member.id.0, member.incarnation.0);
        let settings = Settings {
            id: member.id,
            incarnation: member.incarnation,
            joins: other.is_none(),
            initial_members: [Member { incarnation: Incarnation(0), ..member }].into_iter().chain(other).collect(),
            seed: disk,
            ..Settings::for_tests()
        };
        let empty = raft::Recovered::empty(&ClusterIdentity { cluster: ClusterId(0), members: Vec::new() });
        let replica = Replica::new(
            self.now,
            settings,
            Recovered { identity: None, log: empty, snapshot: None, predicted_users: None, is_known_copy: false },
            Store::new(),
        );
        match self.replicas.get_mut(id as usize) {
            Some(place) => *place = replica,
            None => self.replicas.push(replica),
        }
    }

    /// Exchanges HELLOs between two nodes. An error is the text with which the first refuses the second.
    pub(super) fn connect(&mut self, a: usize, b: usize) -> Result<(), String> {
        let (to_b, to_a) = (self.replicas[a].hello(), self.replicas[b].hello());
        if let Err(refusal) = self.replicas[a].admit(&to_a) {
            let finding = Box::new(refusal.finding_for(&to_a));
            self.replicas[a].step(self.now, Input::Refused { hello: to_a, finding });
            self.settle();
            return Err(refusal.to_string());
        }
        self.replicas[b].admit(&to_b).map_err(|refusal| refusal.to_string())?;
        self.replicas[a].step(self.now, Input::Connected(to_a));
        self.replicas[b].step(self.now, Input::Connected(to_b));
        self.settle();
        Ok(())
    }

    pub(super) fn voters(&self, node: usize) -> Vec<(u32, u64)> {
        let configuration = self.replicas[node].raft().expect("formed").configuration();
        configuration.voters.iter().map(|voter| (voter.id.0, voter.incarnation.0)).collect()
    }

    pub(super) fn cut_off(&mut self, node: u32) {
        for other in (0..self.replicas.len()).filter(|other| *other != node as usize) {
            self.replicas[other].step(self.now, Input::Disconnected(NodeId(node)));
        }
        self.settle();
    }
}

fn done(result: Result<(), NotChanged>) -> [Completion; 1] {
    [Completion::Changed { reply_to: reply_to(1), result }]
}

#[test]
fn a_member_keeps_its_log_from_a_founder_that_was_rolled_back_to_before_its_promotion_c38() {
    // The founder leads the member's term with other entries, or a later term.
    for terms_ahead in [0, 1] {
        let mut rig = Rig::led(1);
        rig.waiting(1, 101);
        assert_eq!(rig.change(0, MemberChange::Admit { member: member(1, 101), is_to_vote: true }), done(Ok(())));
        rig.connect(0, 1).expect("it is a member");
        for _ in 0..40 {
            rig.pass(Span::millis(50));
        }
        assert_eq!(rig.voters(1), [(0, 100), (1, 101)]);
        rig.cut.insert(0);
        let last = rig.replicas[1].raft().expect("admitted").last();
        let term = Term(last.term.0 + terms_ahead);
        for heartbeat in [false, true] {
            let append = AppendEntries {
                round: Round(1),
                lease_span_us: 0,
                heartbeat,
                previous: EntryId { term, index: last.index },
                previous_chain: protocol::Chain(1),
                commit: last.index,
                digest: Default::default(),
                entries: Vec::new(),
            };
            let envelope = rig.replicas[0].local.formation.envelope(NodeId(1), Message::AppendEntries(append));
            rig.replicas[1].step(rig.now, Input::Peer(Envelope { term, ..envelope }));
            rig.settle();
            let raft = rig.replicas[1].raft().expect("admitted");
            assert_eq!((raft.term(), raft.leader(), raft.last()), (last.term, None, last));
        }
        let notes = rig.replicas[1].published().notes(rig.now);
        assert!(notes.iter().any(|note| note.contains("node 1 has writes that a leader lacks")), "{notes:?}");
    }
}

/// Random changes, with few removals and with more than the configuration keeps.
#[test]
fn every_configuration_can_follow_all_earlier_ones_c38() {
    let mut random = 1_u64;
    let mut below = |bound: usize| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(random >> 40).expect("it is small") % bound
    };
    let mut history = vec![Configuration::clone(Rig::led(1).replicas[0].raft().expect("formed").configuration())];
    for disk in 200..700 {
        let current = history.last().expect("there is one");
        let id = u32::try_from(below(3)).expect("it is small");
        let node = NodeId(id);
        let incarnation = current.member(node).map_or(Incarnation(0), |member| member.incarnation);
        let former = current.removed.iter().rfind(|disk| disk.node == node).map_or(disk, |disk| disk.incarnation.0);
        let change = match below(5) {
            0 => MemberChange::Admit { member: member(id, disk), is_to_vote: true },
            1 => MemberChange::Admit { member: member(id, former), is_to_vote: true },
            2 => MemberChange::Remove { node, incarnation },
            _ => MemberChange::Promote { node, incarnation },
        };
        let Ok(Some(next)) = crate::replica::membership::changed(current, &change) else { continue };
        assert!(
            history.iter().all(|earlier| raft::safety::rollbacks::can_follow(earlier, &next)),
            "{change:?} gives {next:?}"
        );
        let is_promotion = next.voters.len() > current.voters.len();
        assert!(
            !is_promotion || !raft::safety::rollbacks::can_follow(&next, current),
            "C-38: {change:?} must not be undone"
        );
        history.push(next);
    }
    assert!(history.last().is_some_and(raft::safety::rollbacks::may_lack_removals));
}

#[test]
fn a_node_waits_is_admitted_catches_up_and_votes_c32() {
    let mut rig = Rig::led(3);
    rig.write(0, 1, TIMEOUT);
    rig.waiting(3, 103);
    assert_eq!(
        rig.connect(0, 3).expect_err("not yet"),
        "refused node 3: it is not a member of this cluster yet; `raftkv member add 3` admits it"
    );
    rig.take_done();
    let waiting = rig.replicas[0].published().membership(rig.now).waiting;
    assert_eq!(waiting.iter().map(|node| &node.member).collect::<Vec<_>>(), [&member(3, 103)]);

    let admit = MemberChange::Admit { member: member(3, 103), is_to_vote: true };
    assert_eq!(rig.change(0, admit.clone()), done(Ok(())));
    assert_eq!(rig.change(0, admit), done(Ok(())), "once is enough");
    assert!(rig.replicas[0].published().membership(rig.now).waiting.is_empty());
    assert!(rig.replicas[3].raft().is_none(), "it has not been told");
    for node in 0..3 {
        rig.connect(node, 3).expect("it is a member");
    }
    assert_eq!(rig.replicas[3].hello().cluster, ClusterId(7));
    for _ in 0..40 {
        rig.pass(Span::millis(50));
    }
    let all = [(0, 100), (1, 101), (2, 102), (3, 103)];
    assert!((0..4).all(|node| rig.voters(node) == all), "{:?}", rig.voters(0));
    assert_eq!(rig.replicas[3].store().applied(), rig.replicas[0].store().applied());
    assert_eq!(rig.replicas[3].store().digest(), rig.replicas[0].store().digest());
}

#[test]
fn only_a_leader_that_is_set_to_admits_new_nodes_by_itself_c32() {
    for admits in [false, true] {
        let mut rig = Rig::unformed_with(3, |settings| settings.admits_new_nodes = admits);
        rig.lead();
        rig.waiting_at(Member { peer_address: member(1, 0).peer_address, ..member(3, 103) });
        rig.waiting(4, 104);
        rig.connect(0, 3).expect_err("not a member");
        rig.connect(0, 4).expect_err("not yet");
        rig.pass(Span::millis(50));
        assert_eq!(rig.connect(0, 4).is_ok(), admits, "a node with a member's address does not hold up the next");
        assert!(rig.connect(0, 3).is_err());
        for _ in 0..40 {
            rig.pass(Span::millis(50));
        }
        assert_eq!(rig.voters(0).len(), 3 + usize::from(admits));
    }
}

#[test]
fn an_initial_member_of_another_cluster_is_not_admitted_by_itself_c32() {
    let mut rig = Rig::unformed_with(3, |settings| settings.admits_new_nodes = true);
    rig.lead();
    rig.unformed_beside(member(3, 103), Some(member(0, 0)));
    for _ in 0..10 {
        rig.connect(0, 3).expect_err("it has a wrong address in its peers");
        rig.pass(Span::millis(200));
    }
    assert_eq!(rig.replicas[0].raft().expect("formed").configuration().members().count(), 3);
}

#[test]
fn a_removed_node_is_not_admitted_again_with_its_old_data_directory_c32() {
    let mut rig = Rig::unformed_with(3, |settings| settings.admits_new_nodes = true);
    rig.lead();
    assert_eq!(rig.change(0, MemberChange::Remove { node: NodeId(2), incarnation: Incarnation(102) }), done(Ok(())));
    for _ in 0..10 {
        rig.connect(0, 2).expect_err("removed");
        rig.pass(Span::millis(200));
    }
    assert_eq!(rig.replicas[0].raft().expect("formed").configuration().members().count(), 2);
}

/// The admission entry reaches no other node, and is replaced.
#[test]
fn an_uncommitted_admission_lets_no_node_join_c32() {
    let mut rig = Rig::led(3);
    rig.waiting(3, 103);
    rig.cut.extend([1, 2]);
    rig.change(0, MemberChange::Admit { member: member(3, 103), is_to_vote: true });
    rig.connect(0, 3).expect("as far as node 0 knows");
    for _ in 0..4 {
        rig.pass(Span::millis(50));
    }
    assert_eq!(rig.replicas[3].hello().cluster, ClusterId(0), "C-32: it belongs to no cluster");
}

#[test]
fn a_lost_disk_is_replaced_when_it_was_missed_for_long_enough_c33() {
    let mut rig = Rig::unformed_with(3, |settings| settings.replace_lost_after = Some(Span::secs(5)));
    rig.lead();
    rig.waiting(2, 999);
    rig.cut_off(2);
    for _ in 0..24 {
        rig.connect(0, 2).expect_err("its disk is another one");
        rig.pass(Span::millis(200));
    }
    assert_eq!(rig.voters(0), [(0, 100), (1, 101), (2, 102)], "it may come back");
    while rig.voters(0).len() == 3 {
        rig.connect(0, 2).expect_err("its disk is another one");
        rig.pass(Span::millis(200));
    }
    assert_eq!(rig.voters(0), [(0, 100), (1, 101)]);
    rig.connect(0, 2).expect("a member without a vote");
    rig.connect(1, 2).expect("a member without a vote");
    for _ in 0..40 {
        rig.pass(Span::millis(50));
    }
    assert_eq!(rig.voters(1), [(0, 100), (1, 101), (2, 999)]);
    let configuration = rig.replicas[0].raft().expect("formed").configuration().clone();
    let removed = RemovedDisk { node: NodeId(2), incarnation: Incarnation(102), is_final: true };
    assert_eq!(configuration.removed, [removed]);
    assert!(configuration.has_removed(NodeId(2), Incarnation(102)), "the old disk is told when it comes back");
}

/// The node has been down for a long time, and then boots without its data volume.
#[test]
fn the_time_to_mount_a_volume_begins_when_the_empty_disk_appears_c33() {
    let mut rig = Rig::unformed_with(3, |settings| settings.replace_lost_after = Some(Span::secs(5)));
    rig.lead();
    let old = rig.replicas[2].hello();
    rig.waiting(2, 999);
    rig.cut_off(2);
    (0..200).for_each(|_| rig.pass(Span::millis(50)));
    let call_for = |rig: &mut Rig, calls| {
        for _ in 0..calls {
            rig.connect(0, 2).expect_err("C-33: its disk is another one");
            rig.pass(Span::millis(200));
        }
    };
    call_for(&mut rig, 10);
    let countdown = |left| format!("node 2 has a new data directory, which replaces its former one in {left} s;");
    assert!(rig.warnings.iter().any(|warning| warning.starts_with(&countdown(5))), "{:?}", rig.warnings);
    let notes = rig.replicas[0].published().notes(rig.now);
    assert!(notes.iter().any(|note| note.starts_with(&countdown(3))), "{notes:?}");
    call_for(&mut rig, 15);
    assert_eq!(rig.voters(0), [(0, 100), (1, 101)]);

    rig.connect(0, 2).expect("a member without a vote");
    (0..40).for_each(|_| rig.pass(Span::millis(50)));
    assert_eq!(
        rig.replicas[0].admit(&old),
        Err(NotAdmitted::Replaced { node: NodeId(2), by: Incarnation(999), absent: Vec::new() })
    );
    let mut retired = old.clone();
    retired.initial_members.iter_mut().for_each(|member| member.peer_address = "retired:1".to_owned());
    assert_eq!(rig.replicas[0].admit(&retired), Err(NotAdmitted::Removed(NodeId(2))));
}

#[test]
fn a_node_that_is_due_to_vote_is_ready_only_with_its_vote_c32() {
    for is_to_vote in [true, false] {
        let mut rig = Rig::led(3);
        rig.waiting(3, 103);
        rig.change(0, MemberChange::Admit { member: member(3, 103), is_to_vote });
        rig.connect(0, 3).expect("it is a member");
        for _ in 0..40 {
            rig.pass(Span::millis(50));
            let is_ready = rig.replicas[3].published().ready().is_ok();
            assert!(
                !is_ready || !is_to_vote || rig.replicas[3].is_committed_voter(),
                "C-32: the node is ready before it votes"
            );
        }
        assert_eq!(rig.replicas[3].published().ready(), Ok(()));
    }
}

#[test]
fn a_member_that_is_listed_as_a_voter_gets_its_vote_at_once_and_no_read_permit_before_c177() {
    let mut rig = Rig::led(3);
    let call = MemberCall::Add { peer_urls: vec!["http://node-3:7401".to_owned()], is_learner: false };
    let request = Request::Call { reply_to: reply_to(1), call: Box::new(call), deadline: Time::NEVER };
    rig.replicas[0].step(rig.now, Input::Request(request));
    rig.settle();
    rig.waiting(3, 103);
    rig.change(0, MemberChange::Admit { member: member(3, 103), is_to_vote: true });
    rig.connect(0, 3).expect("it is a member");
    rig.ask(3, Request::Read { io_loop: 0, token: 9, deadline: Time::NEVER, is_for_watches: false });
    let began = rig.now;
    while rig.take_done().is_empty() {
        assert!(rig.now.since(began) < Tuning::default().election_timeout_min, "the vote is overdue");
        rig.pass(Span::millis(10));
    }
    assert!(rig.replicas[3].is_committed_voter());
}

#[test]
fn a_learner_is_promoted_on_request_as_soon_as_it_is_in_sync_c177() {
    let mut rig = Rig::led(3);
    rig.waiting(3, 103);
    rig.change(0, MemberChange::Admit { member: member(3, 103), is_to_vote: false });
    let promote = MemberChange::Promote { node: NodeId(3), incarnation: Incarnation(103) };
    rig.pass(Span::millis(10));
    assert_eq!(rig.change(0, promote.clone()), done(Err(NotChanged::Behind)));
    rig.connect(0, 3).expect("it is a member");
    rig.pass(Span::millis(10));
    assert_eq!(rig.change(0, promote), done(Ok(())));
}

/// The vote of node 1 would make every write need its disk.
#[test]
fn a_learner_that_is_short_of_space_gets_no_vote_and_holds_up_no_other_c175() {
    use protocol::message::Capacity;

    let mut rig = Rig::led(1);
    for id in [1, 2] {
        let disk = u64::from(id) + 100;
        rig.waiting(id, disk);
        rig.replicas[1].step(rig.now, Input::Capacity(Capacity::NoGrowth));
        assert_eq!(rig.change(0, MemberChange::Admit { member: member(id, disk), is_to_vote: true }), done(Ok(())));
        rig.connect(0, id as usize).expect("it is a member");
    }
    let votes_later = |rig: &mut Rig| {
        (0..60).for_each(|_| rig.pass(Span::millis(50)));
        [1, 2].map(|node| rig.replicas[node].is_committed_voter())
    };
    assert_eq!(votes_later(&mut rig), [false, true]);
    rig.replicas[1].step(rig.now, Input::Capacity(Capacity::Enough));
    assert_eq!(votes_later(&mut rig), [true, true]);
}

/// The leader decides on the promotion after a tick or a reply, which makes no chore due by itself.
#[test]
fn the_history_yields_to_the_disk_of_a_new_voter_in_the_batch_that_promotes_it_c270() {
    let mut rig = Rig::led(1);
    rig.waiting(1, 101);
    assert_eq!(rig.change(0, MemberChange::Admit { member: member(1, 101), is_to_vote: true }), done(Ok(())));
    rig.connect(0, 1).expect("it is a member");
    rig.propose(0, 0, &Command::History(protocol::history::HistoryAction::On), TIMEOUT);
    for _ in 0..100 {
        rig.write(0, 1, TIMEOUT);
        rig.settle();
    }
    let snapshot_bytes = |rig: &Rig| rig.replicas[0].published().state().snapshot_bytes;
    let half = snapshot_bytes(&rig) / 2;
    let limits = SpaceLimits { snapshot_bytes_max_now: Some(half), ..SpaceLimits::default() };
    rig.replicas[1].step(rig.now, Input::SpaceLimits(limits));
    rig.settle();
    assert!(snapshot_bytes(&rig) > half, "no write needs a learner's disk");
    while rig.voters(0).len() == 1 {
        assert!(rig.now < Time(0) + Span::secs(60), "the learner is promoted");
        rig.pass(Span::millis(1));
    }
    assert!(snapshot_bytes(&rig) <= half, "{} bytes", snapshot_bytes(&rig));
}

#[test]
fn a_restarted_member_publishes_its_cluster_before_its_first_batch_c177() {
    let identity = ClusterIdentity { cluster: ClusterId(7), members: vec![member(0, 100), member(1, 101)] };
    let log = raft::Recovered::empty(&identity);
    let recovered =
        Recovered { identity: Some(identity), log, snapshot: None, predicted_users: None, is_known_copy: false };
    let settings = Settings { id: NodeId(0), incarnation: Incarnation(100), ..Settings::for_tests() };
    let published = Replica::new(Time(0), settings, recovered, Store::new()).published();
    assert_eq!((published.cluster(), published.replayed_at()), (ClusterId(7), None));
}

/// A HELLO from node 5 to node 0. Node 5 belongs to an older cluster, which still lists the nodes in `claimed` (out of 0 to 2) as members.
fn rival(claimed: &[u32], has_leader: bool) -> Hello {
    let founders = claimed.iter().map(|id| member(*id, 500 + u64::from(*id)));
    let members = [member(5, 0)].into_iter().chain(founders).chain(has_leader.then(|| member(5, 505)));
    let (cluster, node, incarnation) = (ClusterId(8), NodeId(5), Incarnation(505));
    Hello { cluster, node, incarnation, initial_members: members.collect(), ..Hello::client() }
}

#[test]
fn founders_wait_while_another_cluster_claims_most_of_them_c40() {
    for (claimed, waits) in [(&[0, 2][..], true), (&[0], false)] {
        let mut rig = Rig::unformed(3);
        rig.replicas[0].called(rig.now, &rival(claimed, false));
        rig.pass(Span::secs(9));
        assert_eq!(rig.replicas[0].raft().is_none(), waits, "C-40: the founders must wait for their rival");
        assert_eq!(rig.replicas[0].published().why_not_formed().contains("node 5 of cluster"), waits);
        rig.pass(Span::secs(1));
        assert!(rig.replicas[0].raft().is_some(), "it has stopped calling");
    }
}

#[test]
fn a_new_cluster_gives_way_in_its_first_minute_and_reports_a_later_claim_c40() {
    for (age_s, has_leader, serves) in [(59, true, false), (59, false, false), (61, true, true), (61, false, true)] {
        let mut rig = Rig::led(3);
        (0..20 * age_s).for_each(|_| rig.pass(Span::millis(50)));
        rig.replicas[0].called(rig.now, &rival(&[0, 1, 2], has_leader));
        rig.write(0, 1, TIMEOUT);
        rig.settle();
        let refused = WriteResult::NotExecuted { reason: Reason::Forming, leader: None };
        assert_eq!(rig.take_done() != [write(1, refused, true)], serves, "{age_s} s, {has_leader}");
        let published = rig.replicas[0].published();
        assert_eq!(published.ready().is_ok(), serves);
        assert_eq!(rig.replicas[0].raft().is_some_and(Raft::is_leader), serves, "C-135: a stopped node does not lead");
        let is_reported = |at| published.notes(at).iter().any(|note| note.contains("a second cluster"));
        assert!(is_reported(rig.now));
        assert_eq!(is_reported(rig.now + Span::secs(10)), !serves, "the old member has stopped calling");
    }
}

#[test]
fn a_member_that_dials_lists_all_members_and_its_leader_c40() {
    let rig = Rig::led(4);
    let listed = rig.replicas[1].hello_to(NodeId(2)).initial_members;
    assert_eq!(listed.iter().map(|member| member.id.0).collect::<Vec<_>>(), [1, 2, 0, 3, 0]);
}

#[test]
fn a_removed_node_is_notified_and_exits_c35() {
    let mut rig = Rig::led(3);
    let remove = |incarnation| MemberChange::Remove { node: NodeId(2), incarnation: Incarnation(incarnation) };
    assert_eq!(rig.change(0, remove(5)), done(Err(NotChanged::OtherDisk)), "the schedule of C-29");
    assert_eq!(rig.change(0, remove(102)), done(Ok(())));
    assert_eq!(rig.change(0, remove(102)), done(Ok(())), "a repetition");
    let refused = rig.replicas[0].admit(&rig.replicas[2].hello()).expect_err("C-35: removed");
    assert_eq!(refused.reason(), Reason::Removed);
    let (by, reason, text) = (Some(NodeId(0)), refused.reason(), refused.to_string());
    rig.replicas[2].step(rig.now, Input::TurnedAway { by, reason, text });
    let mut effects = Effects::default();
    rig.replicas[2].effects(rig.now, &mut effects);
    let stop = effects.stop.expect("it ends");
    assert_eq!((stop.exit_code, stop.mark), (78, Some(Mark::Removed)));
}

/// A learner cannot become the leader (C-39).
#[test]
fn a_learner_is_not_asked_to_lead_c39() {
    let mut rig = Rig::led(3);
    rig.waiting(3, 103);
    rig.connect(0, 3).expect_err("not yet");
    rig.change(0, MemberChange::Admit { member: member(3, 103), is_to_vote: false });
    for node in 0..3 {
        rig.connect(node, 3).expect("it is a member");
    }
    for _ in 0..20 {
        rig.pass(Span::millis(50));
    }
    assert_eq!(rig.replicas[3].store().applied(), rig.replicas[0].store().applied());
    rig.ask(0, Request::Lead { reply_to: reply_to(1), member: Some(NodeId(3)) });
    assert_eq!(rig.take_done(), [Completion::Led { reply_to: reply_to(1), result: Err(NotLed::Unfit) }]);
    assert!(rig.leads(0));
}

/// The removal entry reaches no other node, and is replaced.
#[test]
fn an_uncommitted_removal_is_not_reported_to_the_node_c35() {
    let mut rig = Rig::led(3);
    rig.cut.extend([1, 2]);
    rig.change(0, MemberChange::Remove { node: NodeId(2), incarnation: Incarnation(102) });
    assert_eq!(rig.voters(0), [(0, 100), (1, 101)]);
    assert_eq!(rig.replicas[0].admit(&rig.replicas[2].hello()), Ok(()), "C-35: the removal is not committed yet");
}

/// The node is removed before it learns that it was admitted.
#[test]
fn a_node_removed_before_it_has_data_also_exits_c35() {
    let mut rig = Rig::led(3);
    rig.waiting(3, 103);
    rig.connect(0, 3).expect_err("not yet");
    assert_eq!(rig.change(0, MemberChange::Admit { member: member(3, 103), is_to_vote: true }), done(Ok(())));
    let remove = MemberChange::Remove { node: NodeId(3), incarnation: Incarnation(103) };
    assert_eq!(rig.change(0, remove), done(Ok(())));
    let refused = rig.replicas[0].admit(&rig.replicas[3].hello()).expect_err("removed");
    let (by, reason, text) = (None, refused.reason(), refused.to_string());
    rig.replicas[3].step(rig.now, Input::TurnedAway { by, reason, text });
    let mut effects = Effects::default();
    rig.replicas[3].effects(rig.now, &mut effects);
    assert_eq!(effects.stop.expect("it waits in vain").mark, Some(Mark::Removed));
}

#[test]
fn a_leader_transfers_leadership_before_its_removal() {
    let mut rig = Rig::led(3);
    let remove = MemberChange::Remove { node: NodeId(0), incarnation: Incarnation(100) };
    assert_eq!(rig.change(0, remove.clone()), []);
    rig.pass(Span::millis(60));
    let redirected = rig.take_done();
    let leader = (1..3).find(|node| rig.leads(*node)).expect("another one leads");
    assert_eq!(redirected, done(Err(NotChanged::NotLeader(Some(NodeId(leader as u32))))));
    assert_eq!(rig.change(leader, remove), done(Ok(())));
    assert_eq!(rig.voters(leader), [(1, 101), (2, 102)]);
}

#[test]
fn a_change_that_leaves_no_majority_is_refused() {
    let mut rig = Rig::led(3);
    rig.cut.insert(2);
    rig.pass(Span::millis(200));
    rig.pass(Span::millis(200));
    let remove =
        |node: u32| MemberChange::Remove { node: NodeId(node), incarnation: Incarnation(100 + u64::from(node)) };
    assert_eq!(rig.change(0, remove(1)), done(Err(NotChanged::NoQuorum)), "node 2 does not answer");
    assert_eq!(rig.change(0, remove(2)), done(Ok(())), "the one that does not");
}

/// A client retries the old leader's removal at once at the new leader. So far, only a bare majority has replied to the new leader.
#[test]
fn a_new_leader_answers_busy_until_its_voters_have_replied() {
    let mut rig = Rig::led(3);
    rig.cut.insert(2);
    rig.ask(0, Request::Lead { reply_to: reply_to(1), member: Some(NodeId(1)) });
    rig.pass(Span::ZERO);
    rig.take_done();
    let remove = MemberChange::Remove { node: NodeId(0), incarnation: Incarnation(100) };
    assert_eq!(rig.change(1, remove.clone()), done(Err(NotChanged::Busy)));
    rig.ask(1, Request::Lead { reply_to: reply_to(1), member: Some(NodeId(2)) });
    assert_eq!(rig.take_done(), [Completion::Led { reply_to: reply_to(1), result: Err(NotLed::TooEarly) }]);
    rig.cut.clear();
    rig.pass(Span::millis(100));
    assert_eq!(rig.change(1, remove), done(Ok(())));
}

#[test]
fn a_short_log_counts_as_damage_only_at_the_members_own_addresses_c38() {
    for (address, mark) in [("node-2:7400", Some(Mark::ShortLog)), ("original:7400", Some(Mark::Stale))] {
        let mut rig = Rig::led(3);
        rig.change(0, MemberChange::Move { member: Member { client_address: address.to_owned(), ..member(2, 102) } });
        let refused = Input::TurnedAway { by: Some(NodeId(0)), reason: Reason::ShortLog, text: String::new() };
        rig.replicas[2].step(rig.now, refused);
        let mut effects = Effects::default();
        rig.replicas[2].effects(rig.now, &mut effects);
        assert_eq!(effects.stop.map(|stop| (stop.exit_code, stop.mark)), Some((78, mark)));
    }
}

#[test]
fn a_peer_before_0_10_0_is_refused_with_both_ways_to_upgrade_c36() {
    let mut led = Rig::unformed(3);
    led.lead_at_base_level();
    for rig in [Rig::unformed(3), led] {
        let of_level = |feature_level| Hello { feature_level, ..rig.replicas[1].hello() };
        assert_eq!(rig.replicas[0].admit(&of_level(11)), Ok(()));
        let refusal = rig.replicas[0].admit(&of_level(10)).expect_err("that is the level of 0.9.0").to_string();
        assert!(refusal.contains("to 0.10.0 first") && refusal.contains("stop all nodes"), "{refusal}");
    }
}

#[test]
fn the_first_leader_raises_the_level_despite_a_hold_and_an_absent_member_c36() {
    let mut rig = Rig::formed(3);
    rig.replicas[0].set_level_held(true);
    rig.cut_off(2);
    rig.lead();
    rig.pass_ms(200);
    assert_eq!([0, 1].map(|node| rig.replicas[node].store().level()), [8, 8]);
}

/// A node that lost its data directory returns with wrong settings, and is unreachable at the addresses that it advertises.
#[test]
fn a_new_disk_is_known_at_the_address_of_the_lost_one_c37() {
    let mut rig = Rig::unformed_with(3, |settings| settings.replace_lost_after = Some(Span::secs(5)));
    rig.lead();
    let known = member(2, 999);
    let addresses = ("localhost:7400".to_owned(), "localhost:7401".to_owned());
    rig.waiting_at(Member { client_address: addresses.0, peer_address: addresses.1, ..known.clone() });
    rig.cut_off(2);
    while rig.voters(0).len() == 3 {
        rig.connect(0, 2).expect_err("its disk is another one");
        rig.pass(Span::millis(200));
    }
    let configuration = rig.replicas[0].raft().expect("formed").configuration().clone();
    assert_eq!(configuration.member(NodeId(2)), Some(&known));

    // The node has moved, and a member reaches it at the new address.
    rig.connect(0, 2).expect("a member without a vote");
    let hello = rig.replicas[2].hello();
    rig.replicas[0].step(rig.now, Input::Reached(hello));
    rig.pass(Span::millis(50));
    assert_eq!(rig.replicas[1].published().client_address(NodeId(2)).as_deref(), Some("localhost:7400"));
}

/// The counterexample of C-33: a node starts without its data volume, and the cluster replaces its data directory. The original volume is
/// then mounted again.
#[test]
fn a_disk_that_comes_back_is_a_member_again_c33() {
    let mut rig = Rig::unformed_with(3, |settings| settings.replace_lost_after = Some(Span::secs(5)));
    rig.lead();
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    let old = rig.replicas.swap_remove(2);
    rig.waiting(2, 999);
    rig.cut_off(2);
    rig.cut.insert(2);
    while rig.voters(0).len() == 3 {
        rig.connect(0, 2).expect_err("its disk is another one");
        rig.pass(Span::millis(200));
    }
    rig.replicas[2] = old;
    rig.cut.clear();
    for node in [0, 1] {
        rig.replicas[2].step(rig.now, Input::Disconnected(NodeId(node)));
        rig.connect(node as usize, 2).expect("it belongs to the cluster");
    }
    for _ in 0..60 {
        rig.pass(Span::millis(50));
    }
    assert_eq!(rig.voters(2), [(0, 100), (1, 101), (2, 102)]);
}

/// An initial member has lost its data directory. Its settings name no other node, so it has formed a second cluster.
#[test]
fn a_node_that_another_cluster_expects_serves_no_clients_c40() {
    let cluster = Rig::led(3);
    let mut alone = Rig::led(1);
    alone.replicas[0].local.settings.incarnation = Incarnation(100);
    let mut hello = cluster.replicas[1].hello();
    hello.cluster = ClusterId(8);
    hello.initial_members.push(member(0, 555));
    alone.replicas[0].called(alone.now, &hello);
    alone.write(0, 1, TIMEOUT);
    alone.settle();
    let refused = WriteResult::NotExecuted { reason: Reason::Forming, leader: None };
    assert_eq!(alone.take_done(), [write(1, refused, true)], "C-40: the node must serve no client");
    let why = alone.replicas[0].published().why_not_formed();
    assert!(why.contains("lists it as a member with another data directory"), "{why}");
    assert!(why.contains("after a restore, keep the data"), "{why}");
    assert_eq!(alone.replicas[0].published().ready().map_err(|finding| finding.text), Err(why));
}

#[test]
fn a_healthy_member_is_not_replaced_by_another_disk_with_its_id() {
    let mut rig = Rig::led(3);
    let admit = MemberChange::Admit { member: member(1, 77), is_to_vote: true };
    assert_eq!(rig.change(0, admit), done(Err(NotChanged::IsHere)));
    let to_itself = MemberChange::Admit { member: member(0, 77), is_to_vote: true };
    assert_eq!(rig.change(0, to_itself), done(Err(NotChanged::LeadsAlone)));
}

#[test]
fn a_dry_run_changes_nothing() {
    let mut rig = Rig::led(3);
    let remove =
        |node: u32| MemberChange::Remove { node: NodeId(node), incarnation: Incarnation(100 + u64::from(node)) };
    for node in 0..3 {
        let change = Change { change: remove(node), is_rehearsal: true };
        rig.ask(0, Request::Change { reply_to: reply_to(1), change });
        assert_eq!(rig.take_done(), done(Ok(())));
        rig.pass(Span::millis(100));
    }
    assert!(rig.leads(0) && rig.voters(0).len() == 3);
}
