//! The choice of the next leader, and the faults that move the role. The simulator shows that none flaps.

use protocol::disk::DiskReport;
use protocol::message::Capacity;

use super::priority::timeouts_until_it_leads;
use super::*;

const SLOW_SYNC: Span = Span::millis(400);

impl Rig {
    fn with_priorities(priorities: &[u8]) -> Rig {
        let mut rig = Rig::led(priorities.len() as u32);
        // The PreVotes of the first election are forgotten after this time.
        rig.pass_ms(2_000);
        for (replica, priority) in rig.replicas.iter_mut().zip(priorities) {
            replica.set_leader_priority(*priority);
        }
        rig.pass_ms(200);
        rig
    }

    /// Begins the orderly stop of node 0, and returns the node that it has handed over to.
    fn successor_at_stop(&mut self) -> Option<usize> {
        self.pass_ms(200);
        self.replicas[0].about_to_stop(self.now);
        self.pass_ms(200);
        (1..self.replicas.len()).find(|node| self.leads(*node))
    }

    pub(super) fn disconnect(&mut self, link: [usize; 2]) {
        self.cut_links.push(link);
        self.replicas[link[0]].step(self.now, Input::Disconnected(NodeId(link[1] as u32)));
        self.replicas[link[1]].step(self.now, Input::Disconnected(NodeId(link[0] as u32)));
    }

    fn stays_with(&mut self, leader: usize) -> bool {
        let term = self.replicas[leader].raft().map(Raft::term);
        (0..600).for_each(|_| self.pass(Span::millis(100)));
        self.leads(leader) && self.replicas[leader].raft().map(Raft::term) == term
    }

    /// Makes node 0 forget what `node` has reported about its ability to lead.
    fn forget_report(&mut self, node: u32) {
        let message = Control::Disk(DiskReport::default());
        self.replicas[0].step(self.now, Input::Control { from: NodeId(node), message });
    }

    fn leaders_notes(&self) -> String {
        self.replicas[0].local.published.notes(self.now).join("\n")
    }
}

#[test]
fn a_stop_and_a_request_choose_by_priority_at_once() {
    assert_eq!(Rig::with_priorities(&[90, 0, 90]).successor_at_stop(), Some(2));

    let mut rig = Rig::with_priorities(&[90, 0, 10]);
    rig.ask(0, Request::Lead { reply_to: reply_to(1), member: None });
    rig.pass_ms(100);
    assert!(rig.leads(2));
}

#[test]
fn a_leader_with_a_hung_disk_chooses_by_priority() {
    let mut rig = Rig::with_priorities(&[90, 0, 10]);
    rig.disk_held.insert(0);
    rig.write(0, 1, TIMEOUT);
    rig.pass_ms(1_400);
    assert!(rig.leads(2));
}

#[test]
fn service_comes_before_priority_at_a_stop() {
    let faults: [fn(&mut Rig); 4] = [
        |rig| rig.replicas[1].set_read_only(true),
        |rig| rig.replicas[1].set_reachable(false),
        |rig| _ = rig.sync_times.insert(1, SLOW_SYNC),
        |rig| rig.disconnect([1, 4]),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut rig = Rig::with_priorities(&[90, 90, 10, 0, 0]);
        fault(&mut rig);
        rig.write(0, 1, TIMEOUT);
        assert_eq!(rig.successor_at_stop(), Some(2), "fault {number}");
    }
}

#[test]
fn a_slow_successor_is_better_than_an_election() {
    let mut rig = Rig::led(3);
    rig.sync_times.extend([(1, SLOW_SYNC), (2, SLOW_SYNC)]);
    rig.write(0, 1, TIMEOUT);
    assert_eq!(rig.successor_at_stop(), Some(1));
}

#[test]
fn a_preferred_node_waits_while_its_disk_is_slow_even_in_an_idle_cluster() {
    let mut rig = Rig::with_priorities(&[50, 90, 50]);
    rig.sync_times.insert(1, SLOW_SYNC);
    assert!(rig.stays_with(0));
    assert!(rig.leaders_notes().contains("node 1 has a higher leader-priority, but its disk is slow"));
    let notes = rig.replicas[1].local.published.notes(rig.now).join("\n");
    assert!(notes.contains("the disk is slow: a sync takes 400 ms"), "{notes}");

    rig.sync_times.clear();
    assert!(
        timeouts_until_it_leads(&mut rig, 1).is_some_and(|timeouts| (10..=27).contains(&timeouts)),
        "a probe and a wait"
    );
    assert_eq!([0, 1].map(|node| rig.replicas[node].local.published.notes(rig.now).len()), [0, 0]);
}

#[test]
fn a_slow_disk_does_not_unseat_a_leader() {
    let mut rig = Rig::led(3);
    rig.sync_times.insert(0, SLOW_SYNC);
    rig.write(0, 1, TIMEOUT);
    assert!(rig.stays_with(0));
}

#[test]
fn a_preferred_node_that_runs_a_fifth_of_the_time_waits() {
    for period_ms in [200, 500] {
        let mut rig = Rig::with_priorities(&[50, 90, 50]);
        for _ in 0..60 {
            rig.cut.insert(1);
            rig.pass_ms(period_ms / 5 * 4);
            rig.cut.clear();
            rig.pass_ms(period_ms / 5);
            assert!(rig.leads(0), "{period_ms} ms");
        }
        assert!(rig.leaders_notes().contains("node 1 has a higher leader-priority, but"), "{}", rig.leaders_notes());
        assert!(timeouts_until_it_leads(&mut rig, 1).is_some());
    }
}

#[test]
fn a_stop_passes_over_a_preferred_node_that_has_just_hung() {
    let mut rig = Rig::unformed_with(3, |settings| settings.tuning.election_timeout_min = Span::secs(1));
    rig.lead();
    rig.replicas[1].set_leader_priority(90);
    rig.pass_ms(200);
    rig.cut.insert(1);
    rig.pass_ms(200);
    assert_eq!(rig.successor_at_stop(), Some(2));
}

#[test]
fn a_node_that_clients_cannot_reach_neither_gets_nor_keeps_the_role() {
    let mut rig = Rig::with_priorities(&[50, 90, 50]);
    rig.replicas[1].set_reachable(false);
    assert!(rig.stays_with(0));
    assert!(rig.leaders_notes().contains("does not listen at its client address"), "{}", rig.leaders_notes());

    rig.replicas[0].set_reachable(false);
    assert_eq!(timeouts_until_it_leads(&mut rig, 2), Some(10));
    rig.replicas[1].set_leader_priority(50);
    rig.replicas[2].set_reachable(false);
    assert!(rig.stays_with(2), "no other node is better");
}

#[test]
fn a_cut_link_moves_the_role_to_the_node_that_reaches_both_ends() {
    let mut rig = Rig::with_priorities(&[90, 50, 0]);
    rig.disconnect([0, 1]);
    assert!(timeouts_until_it_leads(&mut rig, 2).is_some_and(|timeouts| (10..=12).contains(&timeouts)));
    assert!(rig.stays_with(2));
    let notes = rig.replicas[2].local.published.notes(rig.now).join("\n");
    assert!(notes.contains("node 0 has a higher leader-priority, but it does not reach node 1"), "{notes}");
}

#[test]
fn a_cut_link_moves_the_role_at_once_only_if_it_holds_up_all_writes() {
    let slow: fn(&mut Rig, usize) = |rig, node| _ = rig.sync_times.insert(node, SLOW_SYNC);
    let full: fn(&mut Rig, usize) = |rig, node| rig.replicas[node].step(rig.now, Input::Capacity(Capacity::NoGrowth));
    let dead: fn(&mut Rig, usize) = |rig, node| _ = rig.cut.insert(node);
    for (case, (nodes, faults, timeouts)) in [
        (3, vec![(slow, 0)], 1..=2),
        (3, vec![(full, 0)], 1..=2),
        (5, vec![(slow, 0), (dead, 4)], 1..=2),
        (5, vec![(slow, 3), (full, 4)], 1..=2),
        // Three followers commit without the leader, or two with it.
        (5, vec![(slow, 0)], 10..=12),
        (5, vec![(dead, 4)], 10..=12),
    ]
    .into_iter()
    .enumerate()
    {
        let mut rig = Rig::with_priorities(&[90, 50, 60, 0, 0][..nodes]);
        rig.disconnect([0, 1]);
        faults.into_iter().for_each(|(fault, node)| fault(&mut rig, node));
        rig.write(0, 1, TIMEOUT);
        let waited = timeouts_until_it_leads(&mut rig, 2);
        assert!(waited.is_some_and(|waited| timeouts.contains(&waited)), "case {case}: {waited:?}");
        assert!(rig.stays_with(2), "case {case}");
    }
}

#[test]
fn a_slow_follower_that_each_commit_needs_relieves_a_leader_with_a_cut_link() {
    let mut rig = Rig::with_priorities(&[90, 50, 0]);
    rig.sync_times.insert(2, SLOW_SYNC);
    rig.disconnect([0, 1]);
    rig.write(0, 1, TIMEOUT);
    assert!(timeouts_until_it_leads(&mut rig, 2).is_some_and(|timeouts| timeouts <= 2));
    assert!(rig.stays_with(2));
}

#[test]
fn slowness_still_bars_a_follower_that_no_commit_needs_or_that_reaches_no_more_voters() {
    let mut rig = Rig::with_priorities(&[50; 5]);
    rig.sync_times.extend([2, 3, 4].map(|node| (node, SLOW_SYNC)));
    rig.disconnect([0, 1]);
    rig.write(0, 1, TIMEOUT);
    assert!(rig.stays_with(0));

    let mut rig = Rig::with_priorities(&[50, 50, 90]);
    rig.sync_times.insert(2, SLOW_SYNC);
    rig.cut.insert(1);
    rig.write(0, 1, TIMEOUT);
    assert!(rig.stays_with(0));
}

#[test]
fn a_slow_leader_stays_if_a_link_soon_returns_or_a_follower_hangs_after_it_has_called() {
    let timeout = Settings::for_tests().tuning.election_timeout_min;
    let faults: [fn(&mut Rig, Span); 2] = [
        |rig, timeout| {
            rig.disconnect([0, 1]);
            rig.pass_ms(timeout.as_millis() / 10 * 8);
            rig.cut_links.clear();
            for (from, to) in [(0, 1), (1, 0)] {
                let hello = rig.replicas[from].hello();
                rig.replicas[to].step(rig.now, Input::Connected(hello));
            }
        },
        |rig, timeout| {
            rig.cut.insert(1);
            rig.pass_ms(timeout.times(2).as_millis());
            // The follower wakes up, and calls before it reads the leader's heartbeats.
            let term = rig.replicas[1].raft().expect("a member").term().next();
            for to in [0, 2] {
                let (cluster, incarnation) = (ClusterId(7), Incarnation(101));
                let message = Message::PreVote { last: EntryId::default() };
                let envelope = Envelope { cluster, incarnation, from: NodeId(1), to: NodeId(to), term, message };
                rig.replicas[to as usize].step(rig.now, Input::Peer(envelope));
            }
            rig.cut.clear();
            rig.pass_ms(timeout.as_millis() / 10 * 3);
            rig.cut.insert(1);
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut rig = Rig::with_priorities(&[50, 50, 50]);
        rig.sync_times.insert(0, SLOW_SYNC);
        rig.write(0, 1, TIMEOUT);
        fault(&mut rig, timeout);
        assert!(rig.stays_with(0), "fault {number}");
    }
}

#[test]
fn a_follower_that_refutes_the_leader_moves_nothing_c284() {
    let mut rig = Rig::with_priorities(&[50, 50, 50]);
    let Phase::Member(member) = &mut rig.replicas[2].phase else { unreachable!("it has a leader") };
    let raft = member.raft_mut();
    let term = raft.term();
    raft::safety::rollbacks::refute(raft, rig.now, NodeId(0), term);
    assert!(rig.stays_with(0));
}

#[test]
fn a_hung_or_dead_follower_moves_nothing() {
    let mut rig = Rig::led(3);
    rig.cut.insert(1);
    assert!(rig.stays_with(0), "its connections are open");
    rig.disconnect([0, 1]);
    assert!(rig.stays_with(0), "only the leader has noticed that it is gone");
}

#[test]
fn a_node_that_would_cut_off_another_voter_does_not_get_the_role() {
    let mut rig = Rig::led(5);
    [[0, 1], [2, 3], [4, 3], [4, 2]].into_iter().for_each(|link| rig.disconnect(link));
    assert!(rig.stays_with(0));
}

#[test]
fn a_read_only_leader_yields_only_to_a_writable_majority_c314() {
    let mut rig = Rig::with_priorities(&[50, 90, 50]);
    [0, 2].into_iter().for_each(|node| rig.replicas[node].set_read_only(true));
    assert!(rig.stays_with(0), "node 1 may be a copy from before the read-only mode");

    rig.replicas[2].set_read_only(false);
    rig.pass_ms(200);
    rig.forget_report(2);
    assert!(rig.stays_with(0), "silence is no report");

    let hello = rig.replicas[0].hello();
    rig.replicas[2].step(rig.now, Input::Connected(hello));
    assert_eq!(timeouts_until_it_leads(&mut rig, 1), Some(10));
}

#[test]
fn a_stop_keeps_the_role_on_its_side_of_the_read_only_mode_c314() {
    let successor = |read_only: &[usize]| {
        let mut rig = Rig::with_priorities(&[90, 90, 0]);
        read_only.iter().for_each(|node| rig.replicas[*node].set_read_only(true));
        rig.successor_at_stop()
    };
    assert_eq!(successor(&[0, 2]), Some(2), "node 1 may be a copy from before the read-only mode");
    assert_eq!(successor(&[0, 1]), Some(1));
    assert_eq!(successor(&[0]), Some(1));
    assert_eq!(successor(&[1]), Some(2));
    assert_eq!(successor(&[1, 2]), None);
}

#[test]
fn a_read_only_leader_prefers_a_read_only_voter_to_a_silent_one_and_that_to_a_writable_one_c314() {
    let successor = |is_other_read_only| {
        let mut rig = Rig::with_priorities(&[50, 50, 50]);
        rig.replicas[0].set_read_only(true);
        rig.replicas[2].set_read_only(is_other_read_only);
        rig.pass_ms(200);
        rig.forget_report(1);
        rig.successor_at_stop()
    };
    assert_eq!([true, false].map(successor), [Some(2), Some(1)]);
}

#[test]
fn a_request_says_that_read_only_mode_leaves_no_successor_c314() {
    let mut rig = Rig::with_priorities(&[50, 50, 50]);
    [1, 2].into_iter().for_each(|node| rig.replicas[node].set_read_only(true));
    rig.pass_ms(200);
    rig.ask(0, Request::Lead { reply_to: reply_to(1), member: None });
    rig.pass_ms(2_000);
    assert_eq!(rig.take_done(), [Completion::Led { reply_to: reply_to(1), result: Err(NotLed::OtherMode) }]);
}

#[test]
fn the_others_name_a_node_that_clients_cannot_reach_c330() {
    let mut rig = Rig::led(3);
    rig.replicas[1].set_reachable(false);
    rig.pass_ms(200);
    let counters = rig.replicas[2].local.published.status(NodeId(2)).counters;
    assert!(counters.contains(&(health::unreachable_counter(1), 1)), "{counters:?}");
}

#[test]
fn a_missing_report_is_not_better_than_a_fault() {
    let mut rig = Rig::with_priorities(&[50, 50, 50]);
    [1, 2].into_iter().for_each(|node| rig.forget_report(node));
    rig.replicas[0].set_reachable(false);
    assert!(rig.stays_with(0));
}

#[test]
fn the_wait_doubles_for_a_fault_that_follows_the_leader_and_is_reset_by_a_quiet_time() {
    let mut rig = Rig::with_priorities(&[50, 50, 50]);
    let wait_of = |rig: &mut Rig, leader: usize| {
        rig.replicas[leader].set_reachable(false);
        let wait = timeouts_until_it_leads(rig, 1 - leader);
        rig.replicas[leader].set_reachable(true);
        rig.pass(Span::millis(1));
        wait
    };
    assert_eq!([0, 1, 0, 1, 0, 1].map(|leader| wait_of(&mut rig, leader)), [10, 10, 20, 20, 40, 40].map(Some));
    (0..10).for_each(|_| assert!(rig.stays_with(0)));
    assert_eq!(wait_of(&mut rig, 0), Some(10));
}

#[test]
fn an_orderly_restart_doubles_no_wait() {
    let mut rig = Rig::with_priorities(&[90, 50, 50]);
    for _ in 0..3 {
        assert_eq!(rig.successor_at_stop(), Some(1));
        rig.replicas[0].local.is_stopping = false;
        rig.pass_ms(200);
        let notes = rig.replicas[1].local.published.notes(rig.now).join("\n");
        assert!(notes.contains("node 0 has a higher leader-priority, and can get the role in"), "{notes}");
        assert_eq!(timeouts_until_it_leads(&mut rig, 0), Some(10));
    }
}
