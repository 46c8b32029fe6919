//! The consequences of a stalled disk, and of all else that keeps a member from carrying writes (C-175).

use crate::limits::SYNC_HUNG_MS;
use base::limits::thresholds::DISK_WAIT_MS;
use health::Kind;
use protocol::message::{Capacity, Envelope, Message};

use super::*;
use crate::limits::SYNC_OVERDUE_MS;
use crate::replica::membership::would_leave_quorum;
use crate::replica::{Change, MemberChange, NotChanged, NotLed};

impl Rig {
    pub(super) fn pass_ms(&mut self, ms: u64) {
        (0..ms / 20).for_each(|_| self.pass(Span::millis(20)));
    }

    /// For each node, whether it reports a stall, and whether it is ready.
    fn stalled_and_ready(&self) -> Vec<(bool, bool)> {
        let of = |replica: &Replica| {
            let findings = replica.local.published.findings(self.now);
            (findings.iter().any(|finding| finding.kind == Kind::Stalled), replica.local.published.ready().is_ok())
        };
        self.replicas.iter().map(of).collect()
    }

    fn tolerated_by(&self, node: usize) -> Option<usize> {
        self.replicas[node].local.published.voters(NodeId(node as u32), self.now).failures_tolerated()
    }

    fn rehearse_removal(&mut self, node: u32) -> Result<(), NotChanged> {
        let change = MemberChange::Remove { node: NodeId(node), incarnation: Incarnation(u64::from(node) + 100) };
        self.replicas[0].change_members(self.now, &Change { change, is_rehearsal: true }).map(drop)
    }
}

const WELL: (bool, bool) = (false, true);

#[test]
fn an_idle_cluster_finds_a_hung_disk_and_does_not_rely_on_it_c175() {
    let mut rig = Rig::idle();
    rig.disk_held.insert(1);
    rig.check_disks(0);
    rig.pass_ms(SYNC_OVERDUE_MS + 100);
    assert_eq!(rig.stalled_and_ready(), [WELL, (true, false), WELL]);
    assert_eq!([0, 1, 2].map(|node| rig.tolerated_by(node)), [Some(0); 3]);
    let warned = rig.warnings.iter().filter(|text| text.starts_with("node 1 is stalled"));
    assert_eq!(warned.count(), 3, "each node logs it once");
    assert_eq!(rig.rehearse_removal(2), Err(NotChanged::NoQuorum));
    assert_eq!(rig.rehearse_removal(1), Ok(()));
    rig.ask(0, Request::Lead { reply_to: reply_to(1), member: Some(NodeId(1)) });
    assert_eq!(rig.take_done(), [Completion::Led { reply_to: reply_to(1), result: Err(NotLed::Unfit) }]);

    // A new connection starts from the default report.
    let hellos = [0, 1].map(|node| rig.replicas[node].hello());
    rig.replicas[0].step(rig.now, Input::Connected(hellos[1].clone()));
    rig.replicas[1].step(rig.now, Input::Connected(hellos[0].clone()));
    rig.pass_ms(100);
    assert_eq!(rig.tolerated_by(0), Some(0));

    rig.disk_held.clear();
    rig.pass_ms(100);
    assert_eq!((rig.stalled_and_ready(), rig.tolerated_by(0)), (vec![WELL; 3], Some(1)));
}

#[test]
fn a_leader_that_is_needed_beside_a_hung_disk_refuses_its_own_removal_c175() {
    let mut rig = Rig::idle();
    rig.disk_held.insert(1);
    rig.check_disks(0);
    rig.pass_ms(SYNC_OVERDUE_MS + 100);
    for is_rehearsal in [true, false] {
        let change = MemberChange::Remove { node: NodeId(0), incarnation: Incarnation(100) };
        rig.ask(0, Request::Change { reply_to: reply_to(1), change: Change { change, is_rehearsal } });
        assert_eq!(rig.take_done(), [Completion::Changed { reply_to: reply_to(1), result: Err(NotChanged::NoQuorum) }]);
        assert!(!rig.replicas[0].is_handing_over());
    }
}

#[test]
fn a_stall_of_the_majority_is_reported_but_held_against_nobody_c175() {
    let mut rig = Rig::led(3);
    rig.disk_held.extend([1, 2]);
    rig.write(0, 1, Span::secs(60));
    rig.pass_ms(SYNC_OVERDUE_MS + 100);
    assert_eq!(rig.stalled_and_ready(), [WELL, (true, true), (true, true)]);
    assert_eq!(rig.tolerated_by(0), Some(0));
    assert_eq!(rig.rehearse_removal(2), Ok(()));
}

#[test]
fn a_disk_that_stays_slow_is_stalled_between_its_syncs_too_c175() {
    let mut rig = Rig::led(3);
    let mut is_stalled_after = |request, sync_ms| {
        rig.disk_held.insert(1);
        rig.write(0, request, Span::secs(60));
        rig.pass_ms(sync_ms);
        rig.disk_held.clear();
        rig.pass_ms(100);
        rig.stalled_and_ready()[1].0
    };
    let slow = SYNC_OVERDUE_MS + 300;
    assert_eq!(
        [(1, slow), (2, slow), (3, 20)].map(|(request, ms)| is_stalled_after(request, ms)),
        [false, true, false]
    );
}

/// A second candidate asks while node 1 stores its vote. The refusal is an append without a sync.
#[test]
fn an_election_does_not_end_the_stall_of_a_slow_disk_c175() {
    let mut rig = Rig::led(3);
    for request in [1, 2] {
        rig.sync(1);
        rig.disk_held.insert(1);
        rig.write(0, request, Span::secs(60));
        rig.pass_ms(SYNC_OVERDUE_MS + 300);
        rig.disk_held.clear();
    }
    rig.disk_held.insert(1);
    rig.cut.insert(0);
    rig.pass_ms(4_000);
    let raft = rig.replicas[1].raft().expect("it is a member");
    let message = Message::RequestVote { last: raft.last(), transfer: false };
    let request = Envelope { term: raft.term(), ..rig.replicas[0].local.formation.envelope(NodeId(1), message) };
    rig.replicas[1].step(rig.now, Input::Peer(request));
    rig.pass_ms(20);
    let mut appends: Vec<_> = rig.unwritten.extract_if(.., |(node, _)| *node == 1).map(|(_, append)| append).collect();
    let vote = appends.iter().rposition(|append| append.hard_state.is_some()).expect("a vote");
    let replies = appends.split_off(vote + 1);
    assert!(!replies.is_empty());
    for group in [appends, replies] {
        for append in group {
            rig.replicas[1].step(rig.now, Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 0 });
        }
        rig.pass_ms(20);
        assert!(rig.stalled_and_ready()[1].0);
    }
}

/// Node 1's disk has hung for long. The leader's is merely slow, so writes still complete with node 2.
#[test]
fn a_voter_that_fails_reads_is_not_counted_on_even_if_the_majority_is_stalled_c175() {
    let mut rig = Rig::unformed_with(3, |settings| settings.tuning.inflight_messages_max = 2);
    rig.lead();
    rig.disk_held.insert(1);
    for request in 1..=4 {
        rig.write(0, request, Span::secs(60));
        rig.pass_ms(100);
    }
    rig.disk_held.insert(0);
    rig.write(0, 5, Span::secs(60));
    rig.pass_ms(SYNC_OVERDUE_MS + 100);
    assert_eq!(rig.stalled_and_ready(), [(true, true), (true, false), WELL]);
    assert_eq!(rig.rehearse_removal(2), Err(NotChanged::NoQuorum));
    assert_eq!(rig.rehearse_removal(1), Ok(()));
}

/// Both followers are reported as stalled, but writes complete only with node 2.
#[test]
fn a_hung_voter_is_not_counted_on_beside_a_slow_one_c175() {
    let mut rig = Rig::led(3);
    rig.disk_held.insert(1);
    rig.write(0, 1, Span::secs(60));
    rig.pass_ms(SYNC_HUNG_MS - SYNC_OVERDUE_MS);
    rig.disk_held.insert(2);
    rig.write(0, 2, Span::secs(60));
    rig.pass_ms(SYNC_OVERDUE_MS + 300);
    assert_eq!(rig.stalled_and_ready(), [WELL, (true, false), (true, true)]);
    assert_eq!(rig.rehearse_removal(2), Err(NotChanged::NoQuorum));
    assert_eq!(rig.rehearse_removal(1), Ok(()));
}

/// Node 1's syncs do complete, but each one only after the clients have given up.
#[test]
fn a_disk_counts_as_hung_until_a_sync_is_faster_c175() {
    let mut rig = Rig::idle();
    rig.disk_held.insert(1);
    rig.check_disks(0);
    rig.pass_ms(SYNC_HUNG_MS + 100);
    rig.disk_held.clear();
    rig.pass_ms(100);
    assert_eq!(rig.stalled_and_ready(), [WELL; 3], "an idle disk that has recovered proves it at once");

    rig.disk_held.insert(1);
    rig.write(0, 1, Span::secs(60));
    rig.pass_ms(SYNC_HUNG_MS + 100);
    rig.disk_held.clear();
    rig.sync(1);
    rig.disk_held.extend([1, 2]);
    rig.write(0, 2, Span::secs(60));
    rig.pass_ms(SYNC_OVERDUE_MS + 300);
    assert_eq!(rig.stalled_and_ready(), [WELL, (true, false), (true, true)]);
    assert_eq!(rig.rehearse_removal(2), Err(NotChanged::NoQuorum));
    assert_eq!(rig.rehearse_removal(1), Ok(()));
}

/// Writes that only node 2 can store would use up its reserve, and no removal could be committed afterwards.
#[test]
fn the_free_space_of_a_hung_disk_admits_no_write_c41e() {
    let mut rig = Rig::led(3);
    let capacity_after = |rig: &mut Rig, ms| {
        rig.pass_ms(ms);
        rig.capacity_of(0)
    };
    rig.replicas[2].step(rig.now, Input::Capacity(Capacity::NoGrowth));
    rig.disk_held.insert(1);
    rig.write(0, 1, Span::secs(60));
    assert_eq!(capacity_after(&mut rig, SYNC_OVERDUE_MS + 300), Capacity::Enough, "a slow disk still stores writes");
    assert_eq!(capacity_after(&mut rig, SYNC_HUNG_MS), Capacity::NoGrowth);
    rig.cut.insert(2);
    let timeout = rig.replicas[0].local.settings.tuning.election_timeout_min;
    assert_ne!(capacity_after(&mut rig, timeout.as_millis() + 40), Capacity::None, "no disk is known to be full");
}

/// The ways in which a node can be unable to carry writes while it stays connected.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Disk {
        held_ms: u64,
    },
    Short(Capacity),
    /// Only this node has a `state-bytes-max`, and has reached it.
    StateLimit,
    /// The node stores entries, but has no memory to apply them.
    Memory,
    Silent,
    Stopping,
}

impl Rig {
    fn inject(&mut self, node: usize, fault: Fault) {
        let mut lasts_ms = 200;
        match fault {
            Fault::Disk { held_ms } => {
                self.disk_held.insert(node);
                lasts_ms += held_ms;
            }
            Fault::Short(capacity) => self.replicas[node].step(self.now, Input::Capacity(capacity)),
            Fault::StateLimit => self.replicas[node].set_state_bytes_max(1),
            Fault::Memory => {
                self.replicas[node].set_undelivered(u64::MAX);
                lasts_ms += SYNC_OVERDUE_MS;
            }
            Fault::Silent => {
                self.cut.insert(node);
                lasts_ms += self.replicas[0].local.settings.tuning.election_timeout_min.as_millis();
            }
            Fault::Stopping => self.replicas[node].about_to_stop(self.now),
        }
        self.write(0, 1, Span::secs(60));
        self.pass_ms(lasts_ms + 200);
        self.done.clear();
    }
}

#[test]
fn nothing_relies_on_a_voter_that_cannot_carry_writes_c175() {
    let disks = [SYNC_OVERDUE_MS, SYNC_HUNG_MS].map(|held_ms| Fault::Disk { held_ms });
    let shortages = [Capacity::NoGrowth, Capacity::Removals, Capacity::None].map(Fault::Short);
    let others = [Fault::StateLimit, Fault::Memory, Fault::Silent, Fault::Stopping];
    for fault in disks.into_iter().chain(shortages).chain(others) {
        let mut rig = Rig::led(3);
        rig.inject(1, fault);
        assert_eq!(rig.tolerated_by(0), Some(0), "{fault:?}");
        assert_eq!(rig.rehearse_removal(2), Err(NotChanged::NoQuorum), "{fault:?}");
        assert_eq!(rig.rehearse_removal(1), Ok(()), "{fault:?}");
        assert!(!would_leave_quorum(rig.now, &rig.appender(0)), "{fault:?}");
        let successors = rig.successors_of(0);
        assert_eq!(successors, [NodeId(2)], "{fault:?}");
    }
}

#[test]
fn a_follower_is_ready_only_while_its_disk_takes_entries_c177() {
    let mut rig = Rig::led(3);
    for capacity in [Capacity::NoGrowth, Capacity::Removals, Capacity::None, Capacity::Enough] {
        rig.replicas[1].step(rig.now, Input::Capacity(capacity));
        rig.pass_ms(400);
        rig.write(0, 1, Span::secs(60));
        rig.pass_ms(400);
        let is_ready = rig.replicas[1].local.published.last_index() == rig.replicas[0].local.published.last_index();
        assert_eq!(is_ready, capacity < Capacity::Removals, "whether it gets entries with {capacity:?}");
        let waits =
            rig.replicas[1].local.published.notes(rig.now).iter().any(|note| note.contains("wait for disk space"));
        assert_eq!(waits, !is_ready, "{capacity:?}");
        let counters = rig.replicas[1].local.published.status(NodeId(1)).counters;
        let of_leader = (health::LEADER_COMMIT_COUNTER.to_owned(), rig.replicas[0].local.published.commit().0);
        assert_eq!(counters.contains(&of_leader), !is_ready, "a local backup must learn what it lacks");
        assert_eq!(rig.stalled_and_ready(), [WELL, (false, is_ready), WELL], "{capacity:?}");
    }
}

/// Counterexample: a full follower passes for up to date, because its log is long with entries that were never
/// committed. Or the leader fails, and the follower's backup is taken for a recent one.
#[test]
fn a_full_follower_knows_that_it_lacks_committed_entries_c177() {
    let mut rig = Rig::led(3);
    rig.cut.insert(0);
    (0..20).for_each(|request| rig.write(0, request, Span::secs(60)));
    rig.settle();
    rig.replicas[0].step(rig.now, Input::Capacity(Capacity::None));
    rig.pass_ms(3_000);
    let leader = (1..3).find(|node| rig.leads(*node)).expect("the others elect one");
    rig.cut.clear();
    rig.pass_ms(400);
    let tail = rig.replicas[0].local.published.last_index();
    rig.write(leader, 20, Span::secs(60));
    rig.pass_ms(400);
    let commit = rig.replicas[leader].local.published.commit();
    let published = rig.replicas[0].local.published.clone();
    assert!(published.commit() < commit && commit < tail && tail == published.last_index(), "the tail stays");
    assert!(published.awaits_space() && published.ready().is_err());

    rig.cut.extend([1, 2]);
    rig.pass_ms(3_000);
    assert!(published.leader().is_none() && published.awaits_space());
}

/// Whatever ails both followers, the operator can remove the worse one, and cannot remove the better one.
#[test]
fn of_two_impaired_voters_only_the_worse_can_be_removed_c175() {
    let slow = Fault::Disk { held_ms: SYNC_OVERDUE_MS };
    let hung = Fault::Disk { held_ms: SYNC_HUNG_MS };
    let [no_growth, removals, full] = [Capacity::NoGrowth, Capacity::Removals, Capacity::None].map(Fault::Short);
    let disks = [(no_growth, slow), (removals, no_growth), (full, removals), (hung, no_growth)];
    let lags = [(Fault::Silent, Fault::Memory)];
    for (worse, better) in disks.into_iter().chain(lags) {
        let mut rig = Rig::led(3);
        rig.inject(1, worse);
        rig.inject(2, better);
        assert_eq!(rig.rehearse_removal(2), Err(NotChanged::NoQuorum), "{worse:?} beside {better:?}");
        assert_eq!(rig.rehearse_removal(1), Ok(()), "{worse:?} beside {better:?}");
    }
}

#[test]
fn a_follower_that_waits_for_memory_is_reported_and_never_made_the_leader_c175() {
    let mut rig = Rig::led(3);
    rig.inject(1, Fault::Memory);
    assert_eq!(rig.stalled_and_ready(), [WELL, (false, false), WELL]);
    assert_eq!(rig.replicas[1].local.published.notes(rig.now), ["committed entries wait for memory on this node"]);
    rig.inject(2, Fault::Silent);
    rig.ask(0, Request::Lead { reply_to: reply_to(1), member: Some(NodeId(1)) });
    assert_eq!(rig.take_done(), [Completion::Led { reply_to: reply_to(1), result: Err(NotLed::Unfit) }]);

    rig.replicas[1].set_undelivered(0);
    rig.pass_ms(100);
    let successors = rig.successors_of(0);
    assert_eq!((successors, rig.stalled_and_ready()[1]), (vec![NodeId(1)], WELL));
}

#[test]
fn a_leader_that_is_short_of_space_does_not_count_on_itself_c41e() {
    let mut rig = Rig::led(3);
    rig.inject(0, Fault::Short(Capacity::NoGrowth));
    assert_eq!(rig.rehearse_removal(1), Err(NotChanged::NoQuorum));

    rig.replicas[0].step(rig.now, Input::Capacity(Capacity::Enough));
    rig.pass_ms(100);
    assert_eq!((rig.rehearse_removal(1), rig.tolerated_by(0)), (Ok(()), Some(1)));
}

/// Counterexample: a follower with space passes `/health` and lists no alarm, although all its writes are refused.
#[test]
fn a_follower_knows_which_writes_its_leader_refuses_c41e() {
    let mut rig = Rig::led(3);
    for capacity in [Capacity::NoGrowth, Capacity::None, Capacity::Enough] {
        [0, 1].into_iter().for_each(|node| rig.replicas[node].step(rig.now, Input::Capacity(capacity)));
        rig.pass_ms(600);
        let published = &rig.replicas[2].local.published;
        assert_eq!((published.capacity(), published.own_capacity()), (capacity, Capacity::Enough));
    }
}

/// Counterexample: the alarm names the leader, and the operator finds its disk half empty.
#[test]
fn the_alarm_names_the_members_whose_disks_are_short_c41e() {
    let mut rig = Rig::led(3);
    rig.inject(1, Fault::Short(Capacity::NoGrowth));
    assert_eq!(rig.replicas[0].local.published.alarmed(NodeId(0)), [], "all writes succeed");
    rig.inject(2, Fault::Short(Capacity::NoGrowth));
    assert_eq!(rig.replicas[0].local.published.alarmed(NodeId(0)), [NodeId(1), NodeId(2)]);
}

#[test]
fn a_follower_whose_disk_keeps_entries_from_it_is_left_behind_until_it_recovers_c41f() {
    for fault in [Fault::Short(Capacity::None), Fault::Disk { held_ms: SYNC_HUNG_MS }] {
        let mut rig = Rig::unformed_with(3, |settings| settings.tuning.inflight_bytes_max = 4_000);
        rig.lead();
        let published = rig.replicas[1].local.published.clone();
        rig.inject(1, fault);
        rig.pass_ms(2 * DISK_WAIT_MS);
        assert!(!published.is_left_behind(), "{fault:?}: it lacks nothing");
        for request in 0..20 {
            rig.write(0, request, Span::secs(60));
            rig.pass_ms(10);
        }
        rig.pass_ms(DISK_WAIT_MS / 2);
        assert!(!published.is_left_behind(), "{fault:?}");
        rig.pass_ms(DISK_WAIT_MS);
        assert!(published.is_left_behind(), "{fault:?}");
        let shown_as_down = [0, 1, 2].map(|node| rig.replicas[2].local.published.fails_reads(NodeId(node)));
        assert_eq!(shown_as_down, [false, true, false], "{fault:?}: Redis clients must not choose it");

        rig.cut.insert(1);
        rig.disk_held.clear();
        rig.replicas[1].step(rig.now, Input::Capacity(Capacity::Enough));
        rig.pass_ms(3_000);
        assert!(published.has_fallen_behind() && !published.is_left_behind(), "{fault:?}: it may be the last node");
        rig.cut.clear();
        rig.pass_ms(3_000);
        assert!(!published.has_fallen_behind(), "{fault:?}");
    }
}

#[test]
fn a_follower_knows_that_its_leader_cannot_commit_c175() {
    let mut rig = Rig::led(5);
    rig.inject(1, Fault::Disk { held_ms: SYNC_HUNG_MS });
    rig.inject(2, Fault::Disk { held_ms: SYNC_HUNG_MS });
    assert!(!rig.replicas[4].local.published.cannot_commit());
    // Only the leader notices that a connected voter is silent.
    rig.inject(3, Fault::Silent);
    assert!(rig.replicas[4].local.published.cannot_commit());
    rig.cut.clear();
    rig.pass_ms(600);
    assert!(!rig.replicas[4].local.published.cannot_commit());
}

#[test]
fn a_hung_voter_beside_a_silent_one_fails_the_health_check_c175() {
    let mut rig = Rig::led(3);
    rig.inject(1, Fault::Disk { held_ms: SYNC_HUNG_MS });
    assert!(!rig.replicas[0].local.published.cannot_commit());
    rig.inject(2, Fault::Silent);
    assert!(rig.replicas[0].local.published.cannot_commit());
}
