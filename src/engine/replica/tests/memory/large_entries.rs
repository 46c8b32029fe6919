//! Entries that take much memory or time to apply are refused, or stay within the limit (C-95).

use super::*;

#[test]
fn a_lease_that_fills_the_store_expires_within_its_memory_c95() {
    let mut rig = cluster(&[2 * MIB]);
    rig.execute(&Command::OpenNamedLease { name: 1, ttl_ms: 10_000 });
    let keys = rig.fill_with_tiny_keys(Ttl::Named(1));
    let ledger = rig.replicas[0].local.published.memory.ledger();
    rig.run_for(25_000);
    assert!(
        rig.replicas[0].local.store.keys() == 0 && rig.peaks[&0] <= 2 * MIB,
        "C-95: {keys} keys took {}",
        rig.peaks[&0]
    );
    assert!(
        ledger.keys + ledger.reserve + ledger.overhead > 3 * MIB / 2 && ledger.keys < 3 * MIB / 2,
        "memory is full first: {ledger:?}"
    );
}

#[test]
fn a_range_that_is_too_large_is_refused_and_can_be_removed_in_parts_c95() {
    let mut rig = cluster(&[4 * MIB]);
    rig.replicas[0].set_state_bytes_max(5 * MIB / 2);
    let keys = rig.fill_with_tiny_keys(Ttl::AsBefore);
    let too_large = WriteResult::NotExecuted { reason: Reason::RemovalTooLarge, leader: None };
    assert_eq!(rig.remove_range(0, keys), too_large, "C-95");
    assert_eq!(rig.replicas[0].local.store.keys(), u64::from(keys));
    // The first part fits only once the history has made way.
    let compacted = rig.compacted(0);
    for to in [5_000, 15_000, 25_000, keys] {
        assert!(is_done(rig.remove_range(0, to)) && rig.compacted(0) > compacted, "up to {to}");
    }
    assert!(rig.replicas[0].local.store.keys() == 0 && rig.peaks[&0] <= 4 * MIB, "{}", rig.peaks[&0]);
}

#[test]
fn a_write_whose_ranges_would_stop_applying_for_minutes_is_refused_c95() {
    let mut rig = cluster(&[64 * MIB]);
    let keys: Vec<_> = (0..2_000).map(key).collect();
    let mut updates = transaction(keys.iter().map(|key| Step::change(Operation::Update { key, value: b"" })));
    assert!(is_done(rig.execute(&Command::Transaction(updates.transaction()))));
    assert!(is_done(rig.remove_range(0, 2_000)), "the history keeps them in the list");
    let too_large = WriteResult::NotExecuted { reason: Reason::RemovalTooLarge, leader: None };
    for (ranges, is_refused) in [(20, false), (4_000, true)] {
        let mut removals = transaction((0..ranges).map(|_| Step::new(Action::RemoveRange { from: &[0], to: &[1] })));
        rig.send(1, &Command::Transaction(removals.transaction()));
        rig.run_for(2_000);
        let (_, result) = rig.results().pop().expect("a result");
        assert!(if is_refused { result == too_large } else { is_done(result) }, "{ranges}: {result:?}");
    }
}

/// The removal is counted a second time once the write before it is applied, and is refused only then.
#[test]
fn a_refused_removal_leaves_the_history_alone_c95() {
    let mut rig = cluster(&[4 * MIB; 3]);
    let keys = rig.fill_with_tiny_keys(Ttl::AsBefore);
    rig.run_for(100);
    let history = rig.replicas[0].local.store.history_size().memory;
    rig.cut.extend([1, 2]);
    let (from, to) = (key(0), key(keys));
    let mut removal = transaction([Step::new(Action::RemoveRange { from: &from, to: &to })]);
    rig.send(1, &Command::Remove { key: &from });
    rig.send(2, &Command::Transaction(removal.transaction()));
    rig.run_for(50);
    rig.cut.clear();
    rig.run_for(1_000);
    let too_large = WriteResult::NotExecuted { reason: Reason::RemovalTooLarge, leader: None };
    assert_eq!(rig.results().pop(), Some((2, too_large)));
    assert!(rig.replicas[0].local.store.history_size().memory > history / 2, "C-95: the history is lost");
}

/// Small commands can create much more than their own size, so the limit on uncommitted bytes does not bound them.
#[test]
fn writes_in_flight_do_not_take_a_store_over_its_memory_c95() {
    let mut rig = cluster(&[2 * MIB]);
    for first in (0..60_000).step_by(100) {
        let keys: Vec<_> = (first..first + 100).map(key).collect();
        let steps = keys.iter().map(|key| Step::change(Operation::Update { key, value: b"" }));
        rig.send(first, &Command::Transaction(transaction(steps).transaction()));
    }
    rig.run_for(1_000);
    let results = rig.results();
    assert!(results.len() == 600 && results.iter().all(|(_, result)| is_done(*result) || *result == NO_SPACE));
    assert!(rig.peaks[&0] <= 2 * MIB + MIB / 8, "{}", rig.peaks[&0]);
}

fn keep_all(keys: &[[u8; 4]]) -> TransactionBuilder {
    transaction(keys.iter().map(|key| Step::new(Action::Keep { key }).with_ttl(Ttl::For(3_600_000))))
}

/// Each command has a few bytes, and copies 100 kB.
#[test]
fn a_burst_of_appends_stays_within_every_members_memory_c95() {
    let mut rig = cluster(&[4 * MIB; 3]);
    (0..20).for_each(|number| assert!(is_done(rig.put(number, 100_000))));
    let mut builder = ProgramBuilder::default();
    builder.push(Instruction { key: &key(0), op: Op::Append(b"line", u64::MAX), when: When::Always, reports: true });
    let append = Command::Program(builder.program().expect("a program"));
    assert!(is_done(rig.execute(&append)));
    // This member gets all entries at once, as in a replay.
    rig.cut.insert(2);
    (0..100).for_each(|connection| rig.send(connection, &append));
    rig.run_for(500);
    rig.cut.clear();
    rig.run_for(1_000);
    assert_eq!(rig.results().into_iter().filter(|(_, result)| is_done(*result)).count(), 100);
    assert_eq!(rig.replicas[2].local.store.get(&key(0)).map(|found| found.value.len()), Some(100_404));
    assert!(rig.peaks.values().all(|peak| *peak <= 4 * MIB + MIB / 6), "C-95: {:?}", rig.peaks);
    assert_eq!(rig.replicas[0].local.published.memory.counts().sheds, 0, "the leader trims in time");
}

#[test]
fn a_transaction_that_copies_too_much_is_refused_also_if_the_values_are_still_in_flight_c95() {
    let mut rig = cluster(&[8 * MIB; 3]);
    let keys: Vec<_> = (0..50).map(key).collect();
    (0..50).for_each(|number| assert!(is_done(rig.put(number, 0))));
    assert!(is_done(rig.execute(&Command::Transaction(keep_all(&keys).transaction()))));
    (0..50).for_each(|number| rig.send(1, &Command::Update { key: &key(number), value: &[7; 100_000] }));
    rig.send(2, &Command::Transaction(keep_all(&keys).transaction()));
    rig.run_for(500);
    let too_large = WriteResult::NotExecuted { reason: Reason::RemovalTooLarge, leader: None };
    assert_eq!(rig.results().pop(), Some((2, too_large)), "C-95");
    for part in keys.chunks(10) {
        assert!(is_done(rig.execute(&Command::Transaction(keep_all(part).transaction()))));
    }
    assert!(rig.peaks.values().all(|peak| *peak <= 8 * MIB + MIB / 3), "{:?}", rig.peaks);
}

/// The leader of an earlier version logs such an entry.
#[test]
fn a_committed_entry_that_exceeds_the_account_borrows_and_gives_back_c95() {
    let mut rig = with_a_small_member_behind();
    let budgets = &mut rig.replicas[2].local.settings.budgets;
    budgets.clients = 2 * MIB;
    let keys: Vec<_> = (0..70).map(key).collect();
    (0..70).for_each(|number| assert!(is_done(rig.put(number, 10_000))));
    assert!(is_done(rig.execute(&Command::Transaction(keep_all(&keys).transaction()))));
    assert!(is_done(rig.put(0, 10_000)));
    rig.cut.clear();
    rig.run_for(2_000);
    let [leader, small] =
        [0, 2].map(|node| (rig.replicas[node].local.store.applied(), rig.replicas[node].local.store.digest()));
    assert!(leader == small && rig.peaks[&2] > MIB + MIB / 8, "{}", rig.peaks[&2]);
    assert!(rig.replicas[2].local.store.memory().pages() <= MIB);
}

/// While the snapshot is open, a renewal may copy much of the table of leases. Afterwards it needs next to nothing.
#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn a_step_that_has_waited_for_a_snapshot_is_measured_again_c95() {
    let mut rig = cluster(&[MIB; 3]);
    let open = |name| {
        let WriteResult::Done(_, Index(id)) = rig.execute(&Command::OpenNamedLease { name, ttl_ms: 60_000 }) else {
            panic!("a lease")
        };
        SessionId(id)
    };
    let leases: Vec<_> = (1..=500).map(open).collect();
    rig.fill(5_000);
    rig.run_for(100);
    let file = rig.begin_snapshot(1);
    let captured = rig.replicas[1].local.store.capture_sessions();
    let before = *rig.replicas[1].budgets();
    let store = rig.replicas[1].local.store.memory().pages();
    rig.replicas[1].set_budgets(Budgets { store, margin: 30_000, ..before });
    let mut renewal = Vec::new();
    Command::encode_keep_leases(&leases, &mut renewal);
    assert!(is_done(rig.execute(&Command::decode(&renewal).unwrap())));
    rig.run_for(100);
    assert!(rig.replicas[1].do_entries_wait());

    drop(captured);
    rig.replicas[1].step(rig.now, Input::SnapshotTaken(Ok(file)));
    rig.run_for(500);
    assert_eq!(rig.replicas[1].local.store.applied(), rig.replicas[0].local.store.applied());
    assert_eq!(rig.replicas[1].local.published.memory.counts().sheds, 0, "C-95");
}
