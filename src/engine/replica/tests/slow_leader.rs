//! A leader whose own disk is slow or hangs (C-13, C-39), one rule at a time. The simulator combines them.

use super::*;

impl Rig {
    /// An election timeout of 1 s, with ten heartbeats in it.
    pub(super) fn led_slowly(nodes: u32) -> Rig {
        let mut rig = Rig::unformed_with(nodes, |settings| {
            settings.tuning.election_timeout_min = Span::secs(1);
            settings.tuning.heartbeat = Span::millis(100);
        });
        rig.lead();
        rig.pass_ms(100);
        rig
    }

    pub(super) fn raft_of(&self, node: usize) -> &Raft {
        self.replicas[node].raft().expect("formed")
    }

    /// Returns the milliseconds after which the condition holds, or `None` if that takes more than `limit_ms`.
    pub(super) fn ms_until(&mut self, limit_ms: u64, holds: impl Fn(&Rig) -> bool) -> Option<u64> {
        for ms in (0..=limit_ms).step_by(20) {
            if holds(self) {
                return Some(ms);
            }
            self.pass_ms(20);
        }
        None
    }

    /// Appends an entry at once, whatever group commit is waiting for.
    fn append_entry(&mut self, node: usize) {
        self.write(node, 1, Span::secs(600));
        self.replicas[node].propose_all(self.now);
        self.settle();
    }

    /// Returns a cluster whose leader's disk has just hung. Its followers have committed an entry without it.
    fn with_hung_leader() -> Rig {
        let mut rig = Rig::led_slowly(3);
        rig.disk_held.insert(0);
        rig.append_entry(0);
        assert!(rig.raft_of(0).commit_index() > rig.raft_of(0).durable_index());
        rig
    }
}

#[test]
fn a_leader_that_nobody_could_replace_leads_on_and_serves_reads_c13() {
    // One fast follower is no majority of three.
    for (nodes, held) in [(1, 1), (3, 3), (3, 2)] {
        let mut rig = Rig::led_slowly(nodes);
        let commit = rig.raft_of(0).commit_index();
        rig.disk_held.extend(0..held);
        rig.append_entry(0);
        rig.pass_ms(20_000);
        assert!(rig.leads(0) && rig.raft_of(0).term() == Term(1), "{held} of {nodes}");
        rig.take_done();
        rig.ask(0, Request::Read { io_loop: 0, token: 9, deadline: Time::NEVER, is_for_watches: false });
        assert_eq!(rig.take_done(), [Completion::Read { token: 9, result: Ok(commit) }], "no sync is needed");
    }
}

/// Counterexample: every winner has a probe of its slow disk in flight, takes the voters that it has not yet heard from
/// for faster, and steps down before its first message.
#[test]
fn a_new_leader_hears_the_others_before_it_leaves_for_its_disk_c13() {
    let mut rig = Rig::led_slowly(3);
    // Node 1 stores its own vote, and then waits an election timeout for both its probe and the others' votes.
    rig.disk_held.extend([0, 2]);
    rig.replicas[0].hand_over(rig.now);
    rig.pass_ms(40);
    assert_eq!(rig.raft_of(1).term(), Term(2));
    rig.disk_held.insert(1);
    rig.appender(1).raft.probe_disk();
    rig.settle();
    rig.pass_ms(1_000);
    rig.disk_held.remove(&2);
    rig.sync(2);
    assert!(rig.leads(1));
    rig.replicas[1].step(rig.now, Input::Tick);
    assert!(rig.leads(1));
}

/// On shared storage, all disks hang together, and the followers are often an entry ahead.
#[test]
fn followers_that_hang_just_after_the_leader_are_not_faster_c13() {
    let mut rig = Rig::with_hung_leader();
    let commit = rig.raft_of(0).commit_index();
    rig.disk_held.extend([1, 2]);
    rig.append_entry(0);
    rig.pass_ms(20_000);
    assert!(rig.leads(0));
    assert_eq!((rig.raft_of(0).term(), rig.raft_of(0).commit_index()), (Term(1), commit));
}

#[test]
fn an_outpaced_leader_hands_over_and_waits_twice_as_long_the_next_time_c13() {
    let mut rig = Rig::led_slowly(3);
    for wait_ms in [1_000, 2_000, 4_000] {
        rig.disk_held.insert(0);
        rig.append_entry(0);
        // Without a transfer, the followers would wait for one more election timeout.
        let took_ms = rig.ms_until(wait_ms + 200, |rig| rig.leads(1));
        assert!(took_ms >= Some(wait_ms), "{took_ms:?} of {wait_ms}");
        rig.disk_held.clear();
        rig.pass_ms(200);
        rig.ask(1, Request::Lead { reply_to: reply_to(2), member: Some(NodeId(0)) });
        assert!(rig.ms_until(1_000, |rig| rig.leads(0)).is_some());
        rig.pass_ms(100);
    }
    assert_eq!(rig.replicas[0].sync_timeout(), Span::secs(8));
    rig.pass_ms(60_000);
    rig.append_entry(0);
    assert_eq!(rig.replicas[0].sync_timeout(), Span::secs(1));
}

/// Node 1 echoes the leader's rounds and refuses node 2's PreVote, so only the leader itself can end its term.
#[test]
fn a_hung_leader_steps_down_if_a_voter_that_it_cannot_hear_could_complete_a_majority_c13() {
    let mut rig = Rig::led_slowly(3);
    rig.disconnect([0, 2]);
    rig.disk_held.insert(0);
    rig.append_entry(0);
    let waiting = rig.raft_of(0).last().index;
    assert!(rig.ms_until(5_000, |rig| rig.raft_of(2).commit_index() > waiting).is_some(), "a commit without node 0");
}

/// Counterexample: the successor needs the same disk for each commit, cuts off the other follower, and yields again.
#[test]
fn a_slow_leader_keeps_its_role_while_its_followers_are_cut_off_from_each_other_c13() {
    let mut rig = Rig::led_slowly(3);
    rig.disconnect([1, 2]);
    rig.disk_held.insert(0);
    rig.append_entry(0);
    assert_eq!(rig.ms_until(10_000, |rig| !rig.leads(0)), None);
    assert_eq!(rig.raft_of(0).commit_index(), rig.raft_of(0).last().index);

    rig.cut_links.clear();
    rig.connect(1, 2).expect("both are members");
    assert!(rig.ms_until(1_000, |rig| !rig.leads(0)).is_some());
}

/// Node 2 can no longer tell the leader that its link to node 1 is back.
#[test]
fn a_hung_leader_does_not_stay_for_the_last_report_of_a_silent_voter_c13() {
    let mut rig = Rig::led_slowly(3);
    rig.disconnect([1, 2]);
    rig.pass_ms(200);
    rig.cut_links = vec![[0, 2]];
    rig.connect(1, 2).expect("both are members");
    rig.disk_held.insert(0);
    rig.append_entry(0);
    let waiting = rig.raft_of(0).last().index;
    assert!(rig.ms_until(5_000, |rig| rig.raft_of(2).commit_index() > waiting).is_some(), "a commit without node 0");
}

/// Counterexample: the leader waits for a transfer that needs its disk, which delays the election by that timeout.
#[test]
fn a_hung_leader_waits_for_no_transfer_once_the_followers_have_ceased_to_commit_c13() {
    for has_begun_one in [false, true] {
        let mut rig = Rig::with_hung_leader();
        rig.pass_ms(300);
        rig.cut_links.push([0, 2]);
        rig.append_entry(0);
        rig.pass_ms(600);
        if has_begun_one {
            rig.replicas[0].hand_over(rig.now);
            assert_eq!(rig.raft_of(0).transferring(), Some(NodeId(1)));
        }
        assert!(rig.ms_until(600, |rig| !rig.leads(0)).is_some(), "{has_begun_one}");
    }
}

#[test]
fn a_hung_leader_hands_over_to_its_last_follower_if_its_whole_log_is_committed_c13() {
    let mut rig = Rig::with_hung_leader();
    rig.disconnect([0, 2]);
    assert!(rig.ms_until(1_200, |rig| rig.leads(1)).is_some());
}

#[test]
fn a_transfer_outlasts_the_syncs_of_a_leader_that_each_commit_needs_c39() {
    let mut rig = Rig::led_slowly(3);
    rig.disconnect([0, 2]);
    rig.disk_held.insert(0);
    let complete_oldest_append = |rig: &mut Rig| {
        rig.pass_ms(900);
        let (_, append) = rig.unwritten.remove(0);
        rig.replicas[0].step(rig.now, Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 900_000 });
        rig.settle();
    };
    (0..3).for_each(|_| rig.append_entry(0));
    complete_oldest_append(&mut rig);
    rig.replicas[0].hand_over(rig.now);
    (0..2).for_each(|_| complete_oldest_append(&mut rig));
    assert!(rig.ms_until(100, |rig| rig.leads(1)).is_some());
}
