//! Nodes with little disk space: what yields, what waits, and what is refused (C-41d, C-41e).

use protocol::disk::MemberVolume;

use super::*;

/// No follower restricts writes yet: the history must yield before any write is refused.
#[test]
fn the_history_yields_to_the_disks_that_a_write_needs_c41d() {
    let history_with = |limits: [Option<u64>; 3], is_last_down: bool| {
        let mut rig = cluster(&[8 * MIB; 3]);
        for (replica, snapshot_bytes_max_now) in rig.replicas.iter_mut().zip(limits) {
            replica.step(rig.now, Input::SpaceLimits(SpaceLimits { snapshot_bytes_max_now, ..SpaceLimits::default() }));
        }
        if is_last_down {
            rig.cut.insert(2);
            rig.replicas[0].step(rig.now, Input::Disconnected(NodeId(2)));
        }
        (0..100).for_each(|_| assert!(is_done(rig.put(0, 10_000))));
        rig.run_for(2 * crate::limits::HISTORY_TRIM_MS);
        rig.replicas[0].published().state().snapshot_bytes
    };
    let all = history_with([None; 3], false);
    let (small, large) = (all / 4, all / 2);
    let table = [
        ([None, Some(small), None], false, all),
        ([None, Some(small), Some(large)], false, large),
        ([None, Some(small), None], true, small),
        ([Some(large), None, None], false, large),
    ];
    for (limits, is_last_down, expected) in table {
        let kept = history_with(limits, is_last_down);
        assert!((expected / 4 * 3..=expected).contains(&kept), "{kept} of {all} bytes with {limits:?}");
    }
}

/// Counterexample: waiting writes take every place that a commit frees, and the history grows until they are refused.
#[test]
fn a_compaction_passes_the_writes_that_wait_c41d() {
    let mut rig = cluster(&[8 * MIB; 3]);
    (0..100).for_each(|_| assert!(is_done(rig.put(0, 10_000))));
    rig.run_for(2 * crate::limits::HISTORY_TRIM_MS);
    let limits =
        SpaceLimits { snapshot_bytes_max_now: Some(100_000), log_bytes_per_second: Some(1), ..SpaceLimits::default() };
    let before = rig.replicas[0].local.store.applied();
    rig.replicas[0].step(rig.now, Input::SpaceLimits(limits));
    (0..20).for_each(|request| rig.write(0, 1_000 + request, TIMEOUT));
    rig.settle();
    let is_compaction = |entry: &&Entry| matches!(Command::decode(&entry.body), Ok(Command::History(_)));
    let compaction = rig.handed.iter().filter(is_compaction).last().expect("history is on").header.id.index;
    assert!((before.0 + 1..=before.0 + 2).contains(&compaction.0), "{compaction} after {before}");
}

/// Counterexample: the keys leave little memory or disk space for history. Once they are removed by mistake, they count
/// both as keys and as history, so the history is compacted, and the removal cannot be undone.
#[test]
fn a_removal_whose_history_fits_is_kept_c41d_c98() {
    for (keys, snapshot_bytes_max_now) in [(450, None), (100, Some(MIB / 4 * 5))] {
        let mut rig = cluster(&[8 * MIB; 3]);
        for replica in &mut rig.replicas {
            replica.step(rig.now, Input::SpaceLimits(SpaceLimits { snapshot_bytes_max_now, ..SpaceLimits::default() }));
        }
        (0..keys).for_each(|number| assert!(is_done(rig.put(number, 10_000))));
        rig.run_for(2 * crate::limits::HISTORY_TRIM_MS);
        let before = rig.replicas[0].local.store.applied();
        assert!(is_done(rig.remove_range(0, keys)));
        rig.run_for(2 * crate::limits::HISTORY_TRIM_MS);
        assert!(rig.compacted(0) <= before, "{keys} keys");
    }
}

/// Once the history has outgrown a voter's disk, that voter can take no snapshot, and no write commits after the next
/// failure. Not even a compaction does.
#[test]
fn the_history_fits_the_whole_volume_of_every_member_c41d() {
    let state_with = |snapshot_bytes_max: Option<u64>, is_down: bool| {
        let mut rig = cluster(&[8 * MIB; 3]);
        rig.replicas[2].step(rig.now, Input::SpaceLimits(SpaceLimits { snapshot_bytes_max, ..SpaceLimits::default() }));
        assert!(is_done(rig.put(0, 10_000)));
        if is_down {
            rig.cut.insert(2);
            rig.replicas[0].step(rig.now, Input::Disconnected(NodeId(2)));
        }
        (0..100).for_each(|_| assert!(is_done(rig.put(0, 10_000))));
        rig.run_for(200);
        let findings = rig.replicas[0].local.published.findings(rig.now);
        let named =
            findings.iter().filter(|found| found.kind == health::Kind::DiskShort && found.text.contains("node 2"));
        assert_eq!(named.count(), usize::from(is_down), "a connected member reports its own disk: {findings:?}");
        rig.replicas[0].published().state().snapshot_bytes
    };
    let all = state_with(None, false);
    for is_down in [false, true] {
        let kept = state_with(Some(all / 4), is_down);
        assert!((all / 6..=all / 4).contains(&kept), "{kept} of {all} bytes, down: {is_down}");
    }
    assert_eq!(state_with(Some(1_000), false), all, "no compaction helps a volume that cannot hold the keys");
}

/// A snapshot repeats the key in each change, which the memory does not. No snapshot has shown that yet.
#[test]
fn a_history_of_long_keys_fits_the_volume_c41d() {
    let key = [7; 2_000];
    let snapshot_max = 500_000;
    for is_removed in [false, true] {
        let mut rig = cluster(&[8 * MIB; 3]);
        let limits = SpaceLimits { snapshot_bytes_max: Some(snapshot_max), ..SpaceLimits::default() };
        rig.replicas[2].step(rig.now, Input::SpaceLimits(limits));
        for number in 0..1_200 {
            let update = Command::Update { key: &key, value: b"" };
            let remove = Command::Remove { key: &key };
            assert!(is_done(rig.execute(if is_removed && number % 2 == 1 { &remove } else { &update })));
        }
        rig.run_for(2 * crate::limits::HISTORY_TRIM_MS);
        let in_file = rig.replicas[0].local.store.history_size().changes * key.len() as u64;
        assert!((snapshot_max / 2..=snapshot_max).contains(&in_file), "{in_file} bytes, removed: {is_removed}");
    }
}

/// The older changes are large in a file and small in memory, and the newer ones are as large in both.
#[test]
fn a_history_of_long_keys_and_of_values_is_cut_only_as_far_as_the_volume_demands_c41d() {
    let mut rig = cluster(&[8 * MIB; 3]);
    (0..1_024).for_each(|_| assert!(is_done(rig.execute(&Command::Update { key: &[7; 2_000], value: b"" }))));
    (0..30).for_each(|_| assert!(is_done(rig.put(0, 10_000))));
    let limits = SpaceLimits { snapshot_bytes_max: Some(MIB), ..SpaceLimits::default() };
    rig.replicas[2].step(rig.now, Input::SpaceLimits(limits));
    rig.run_for(4 * crate::limits::HISTORY_TRIM_MS);
    let state = rig.replicas[0].published().state();
    assert!(state.snapshot_bytes <= MIB && state.is_held_at(MIB), "{state:?}");
}

/// Counterexample: another process takes the free space, and writes are refused until the compaction has committed.
#[test]
fn a_write_waits_briefly_for_the_history_to_yield_c41d() {
    let mut rig = cluster(&[8 * MIB; 3]);
    let set_capacity = |rig: &mut Rig, capacity| {
        rig.replicas.iter_mut().for_each(|replica| replica.step(rig.now, Input::Capacity(capacity)));
        rig.run_for(200);
    };
    for (number, is_enough) in [(1, true), (2, false), (3, true)] {
        set_capacity(&mut rig, Capacity::NoGrowth);
        rig.send(number, &Command::Put { key: &key(number), value: b"new" });
        rig.run_for(crate::limits::HISTORY_YIELD_WAIT_MS / 2);
        assert_eq!(rig.results(), []);
        if !is_enough {
            rig.run_for(crate::limits::HISTORY_YIELD_WAIT_MS / 2 + 10);
            assert_eq!(rig.results(), [(number.into(), NO_SPACE)]);
            rig.send(number, &Command::Put { key: &key(number), value: b"new" });
            rig.settle();
            assert_eq!(rig.results(), [(number.into(), NO_SPACE)], "only the first writes of a shortage wait");
        }
        set_capacity(&mut rig, Capacity::Enough);
        assert_eq!(rig.results().pop().is_some_and(|(_, result)| is_done(result)), is_enough);
    }
}

/// Counterexample: another process takes the free space, and writes are refused while the whole history is written.
#[test]
fn a_snapshot_that_the_disk_needs_waits_briefly_for_the_history_to_yield_c41d() {
    // The leader compacts for its own disk, and not for that of one follower.
    for (node, yields) in [(0, true), (2, false)] {
        let mut rig = cluster(&[8 * MIB; 3]);
        (0..100).for_each(|_| assert!(is_done(rig.put(0, 10_000))));
        let outdated = Some(Index(0));
        let snapshot_bytes_max_now = Some(250_000);
        let limits = SpaceLimits { outdated, snapshot_bytes_max_now, ..SpaceLimits::default() };
        rig.replicas[node].step(rig.now, Input::SpaceLimits(limits));
        rig.run_for(if yields { 100 } else { crate::limits::HISTORY_YIELD_WAIT_MS + 100 });
        let taking_bytes = rig.replicas[node].published().state().taking_bytes;
        assert!(taking_bytes > 0 && (taking_bytes <= 250_000) == yields, "node {node}: {taking_bytes}");
    }
}

fn volume_of(node: u32, snapshot_max: u64) -> MemberVolume {
    MemberVolume { node: NodeId(node), incarnation: Incarnation(100 + u64::from(node)), starts: 2, snapshot_max }
}

#[test]
fn the_history_fits_a_volume_that_was_reported_before_a_restart_c41d() {
    let mut rig = cluster(&[8 * MIB; 3]);
    let volume = volume_of(2, 250_000);
    rig.cut.insert(2);
    rig.replicas[0].step(rig.now, Input::Disconnected(NodeId(2)));
    rig.replicas[0].step(rig.now, Input::VolumesRemembered(vec![volume]));
    (0..100).for_each(|_| assert!(is_done(rig.put(0, 10_000))));
    rig.run_for(200);
    let state = rig.replicas[0].published().state();
    assert!(state.snapshot_bytes <= volume.snapshot_max, "{state:?}");
}

/// Counterexample: the leader has joined later, or was down when the member moved to another volume.
#[test]
fn the_history_fits_the_newest_figure_of_a_volume_that_only_a_follower_knows_c41d() {
    let volume = volume_of(2, 250_000);
    let earlier = |snapshot_max| Some(MemberVolume { starts: 1, snapshot_max, ..volume });
    let of_former_disk = Some(MemberVolume { incarnation: Incarnation(9), starts: 9, ..volume_of(2, 100 * MIB) });
    for known_to_leader in [None, earlier(100 * MIB), earlier(50_000), earlier(1), of_former_disk] {
        let mut rig = cluster(&[8 * MIB; 3]);
        rig.cut.insert(2);
        for (id, known) in [known_to_leader, Some(volume)].into_iter().enumerate() {
            rig.replicas[id].step(rig.now, Input::Disconnected(NodeId(2)));
            rig.replicas[id].step(rig.now, Input::VolumesRemembered(Vec::from_iter(known)));
        }
        rig.run_for(500);
        (0..100).for_each(|_| assert!(is_done(rig.put(0, 10_000))));
        rig.run_for(200);
        let state = rig.replicas[0].published().state();
        assert!((150_000..=250_000).contains(&state.snapshot_bytes), "{known_to_leader:?}: {state:?}");
    }
}

#[test]
fn an_outdated_volume_is_corrected_even_if_the_new_one_is_not_the_smallest_c41d() {
    let mut rig = cluster(&[8 * MIB; 3]);
    let enlarged = volume_of(2, 100 * MIB);
    let outdated = MemberVolume { starts: 1, snapshot_max: 250_000, ..enlarged };
    rig.cut.insert(2);
    for (replica, known) in rig.replicas.iter_mut().zip([outdated, enlarged]) {
        let limits = SpaceLimits { snapshot_bytes_max: Some(MIB), ..SpaceLimits::default() };
        replica.step(rig.now, Input::SpaceLimits(limits));
        replica.step(rig.now, Input::Disconnected(NodeId(2)));
        replica.step(rig.now, Input::VolumesRemembered(vec![known]));
    }
    rig.run_for(1_000);
    for replica in &rig.replicas[..2] {
        let known = replica.local.published.volumes().expect("the record was read");
        assert!(known.contains(&enlarged), "{known:?}");
    }
}

/// Counterexample: this node's volume is enlarged, or a peak of keys passes, while the member is down.
#[test]
fn the_volumes_to_record_include_those_that_limit_nothing_now_c41d() {
    let mut rig = cluster(&[8 * MIB; 3]);
    let too_small_for_keys = volume_of(1, 1);
    let larger_than_own = volume_of(2, 2 * MIB);
    assert!(is_done(rig.put(0, 10_000)));
    let own = SpaceLimits { snapshot_bytes_max: Some(MIB), ..SpaceLimits::default() };
    rig.replicas[0].step(rig.now, Input::SpaceLimits(own));
    rig.run_for(200);
    assert_eq!(rig.replicas[0].local.published.volumes(), None, "the record has not been read yet");
    rig.replicas[0].step(rig.now, Input::VolumesRemembered(vec![too_small_for_keys, larger_than_own]));
    rig.run_for(200);
    assert_eq!(rig.replicas[0].local.published.volumes(), Some(vec![too_small_for_keys, larger_than_own]));
}

/// The member has moved to another volume, which has no size or is used by an older version.
#[test]
fn the_volume_of_a_connected_member_that_reports_none_is_forgotten_c41d() {
    let mut rig = cluster(&[8 * MIB; 3]);
    let volume = volume_of(2, 250_000);
    rig.replicas[0].step(rig.now, Input::VolumesRemembered(vec![volume]));
    let known = [REPORT_GRACE_MS / 2, REPORT_GRACE_MS].map(|millis| {
        rig.run_for(millis);
        rig.replicas[0].local.published.volumes()
    });
    assert_eq!(
        known,
        [Some(vec![volume]), Some(Vec::new())],
        "a node that has just started may not have measured its volume"
    );
}

/// Counterexample: clients read in transactions on a full disk, until the next snapshot cannot hold their results.
#[test]
fn results_do_not_take_the_space_of_a_short_disk_c41e() {
    let mut rig = cluster(&[1_024 * MIB]);
    assert!(is_done(rig.execute(&Command::Update { key: b"key", value: &[7; 12_000] })));
    rig.replicas[0].step(rig.now, Input::Capacity(Capacity::NoGrowth));
    rig.run_for(1_000);
    let mut read = transaction([Step::get(b"key"), Step::change(Operation::Remove { key: b"missing" }).or_not()]);
    let read = Command::Transaction(read.transaction());
    let accepted = (0..400).take_while(|_| rig.execute_in_session(&read) != NO_SPACE).count();
    assert!((50..200).contains(&accepted), "{accepted}");
    assert_ne!(rig.execute(&read), NO_SPACE, "no result is kept without a session");
    assert_ne!(rig.execute_in_session(&Command::Remove { key: b"missing" }), NO_SPACE);
    let same_size = Command::Update { key: b"key", value: &[8; 12_000] };
    assert!(is_done(rig.execute_in_session(&same_size)), "its result has no value");
    let mut take = transaction([Step::get(b"key"), Step::change(Operation::Remove { key: b"key" })]);
    assert!(is_done(rig.execute_in_session(&Command::Transaction(take.transaction()))));
}

/// Counterexample: another process fills only the leader's disk, and all clients are told that the cluster is full.
#[test]
fn a_leader_that_alone_lacks_space_refuses_no_write_c41e() {
    for capacity in [Capacity::NoGrowth, Capacity::Removals, Capacity::None] {
        let mut rig = Rig::led(3);
        rig.run_for(200);
        let last = rig.replicas[0].local.published.last_index();
        rig.replicas[0].step(rig.now, Input::Capacity(capacity));
        rig.pass(MILLISECOND);
        rig.write(0, 1, TIMEOUT);
        let leads = (0..400).all(|_| {
            let mut followers = rig.replicas[1..].iter().map(|replica| replica.local.published.capacity());
            assert!(followers.all(|seen| seen == Capacity::Enough), "{capacity:?}");
            rig.run_for(5);
            rig.leads(0)
        });
        assert!(!leads, "{capacity:?}");
        let (_, result) = rig.results().pop().expect("the write has an answer");
        let may_retry = matches!(result, WriteResult::NotExecuted { reason: Reason::NoLeader, .. });
        assert!(if capacity == Capacity::NoGrowth { is_done(result) } else { may_retry }, "{capacity:?}: {result:?}");
        let has_appended = rig.replicas[0].local.published.last_index() > last;
        assert_eq!(has_appended, capacity == Capacity::NoGrowth, "only that capacity leaves a reserve to use");
    }
}

#[test]
fn a_full_leader_refuses_no_write_before_its_voters_have_reported_c41e() {
    let (mut rig, mut effects) = (Rig::formed(3), Effects::default());
    for node in (0..3).cycle() {
        if rig.leads(0) {
            break;
        }
        rig.now += MILLISECOND;
        rig.replicas[0].step(rig.now, Input::Tick);
        rig.turn(node, &mut effects);
    }
    rig.replicas[0].step(rig.now, Input::Capacity(Capacity::None));
    rig.turn(0, &mut effects);
    rig.write(0, 1, TIMEOUT);
    assert_eq!(rig.wait_for_result(), WriteResult::NotExecuted { reason: Reason::NoLeader, leader: None });
}
