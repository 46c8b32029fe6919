//! A full store gets memory back from unused space, views and history (C-96, C-97).

use super::*;

#[test]
fn a_view_of_tiny_keys_that_are_removed_ends_before_memory_does_c97() {
    let store = 32 * MIB;
    let mut rig = cluster(&[store]);
    let keys = rig.fill_with_tiny_keys(Ttl::AsBefore);
    for from in (0..keys).step_by(200) {
        // A client begins its listing again whenever the node has ended it.
        if rig.replicas[0].local.store.views().open == 0 {
            rig.replicas[0].local.store.open_view(1).expect("a slot is free");
        }
        assert!(is_done(rig.remove_range(from, from + 200)));
    }
    let peak = rig.peaks[&0];
    assert!(rig.replicas[0].local.store.keys() == 0 && peak <= store + store / 16, "C-97: {peak}");
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs many spans")]
fn scattered_removals_cause_no_refusal_and_their_space_is_returned_c96() {
    let mut rig = cluster(&[24 * MIB]);
    let mut kept = 0;
    for bytes in [15_000, 25_000, 40_000] {
        for number in 0..14_000_000 / bytes as u32 {
            kept += u32::from(number % 10 == 0);
            assert!(is_done(rig.put(if number % 10 == 0 { kept } else { 10_000 + number }, bytes)), "C-96: refused");
        }
        assert!(is_done(rig.remove_range(10_000, u32::MAX)));
        rig.execute(&Command::History(HistoryAction::Compact(EVERYTHING)));
    }
    assert!(rig.peaks[&0] <= 27 * MIB, "C-94, C-96: {}", rig.peaks[&0]);
    rig.run_for(10_000);
    assert!(
        rig.replicas[0].local.store.memory().unused <= 8 * MIB,
        "C-94, C-96: {:?}",
        rig.replicas[0].local.store.memory()
    );
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs many spans")]
fn a_cycle_in_the_background_delays_no_write_c96() {
    let mut rig = cluster(&[48 * MIB]);
    rig.execute(&Command::History(HistoryAction::Off));
    let name = |number: u32| if number.is_multiple_of(2) { number } else { 10_000 + number };
    (0..2_300).for_each(|number| assert!(is_done(rig.put(name(number), 15_000))));
    assert!(is_done(rig.remove_range(10_000, u32::MAX)));
    let mut has_overlapped = false;
    for _ in 0..6_000 {
        let (store, used) = (&rig.replicas[0].local.store, rig.replicas[0].local.store.memory());
        has_overlapped |= store.is_defragmenting() && 2 * used.pages() - used.unused > 48 * MIB;
        rig.send(1, &Command::Update { key: &key(1), value: b"" });
        rig.pass(MILLISECOND);
        assert!(rig.results().pop().is_some_and(|(_, result)| is_done(result)), "C-96: a write waits");
    }
    assert!(has_overlapped, "the store and a copy of its keys never exceeded the limit during a cycle");
}

/// Every sparse span has an old version that the snapshot needs, so none can be emptied before the snapshot is
/// finished.
#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs many spans")]
fn unused_space_that_a_snapshot_pins_causes_no_refusal_c96() {
    let mut rig = cluster(&[24 * MIB]);
    rig.execute(&Command::History(HistoryAction::Off));
    let name = |number: u32| if number.is_multiple_of(10) { number } else { 10_000 + number };
    (0..1_000).for_each(|number| assert!(is_done(rig.put(name(number), 15_000))));
    assert!(is_done(rig.remove_range(10_000, u32::MAX)));
    let (file, reader) = (rig.begin_snapshot(0), rig.replicas[0].local.store.reader());
    (0..1_000).step_by(10).for_each(|number| assert!(is_done(rig.put(number, 0))));
    let waiting = (0..30).find(|number| {
        rig.send(1, &Command::Update { key: &key(20_000 + number), value: &vec![7; 500_000] });
        rig.run_for(100);
        !rig.results().pop().is_some_and(|(_, result)| is_done(result) || panic!("C-96: {result:?}"))
    });
    let waiting = waiting.expect("C-96: a write waits");
    assert!(reader.is_snapshot_urgent(), "C-96: the snapshot takes its time");

    rig.replicas[0].step(rig.now, Input::SnapshotTaken(Ok(file)));
    rig.run_for(100);
    assert!(rig.results().pop().is_some_and(|(_, result)| is_done(result)), "C-96: the write that waited is refused");
    (waiting..30).for_each(|number| assert!(is_done(rig.put(20_000 + number, 500_000)), "C-96: refused"));
}

#[test]
fn a_full_store_has_history_and_a_slow_reader_delays_no_write_c97() {
    let mut rig = cluster(&[MIB]);
    let keys = rig.fill(2_500);
    let mut reader = rig.replicas[0].local.store.reader();
    reader.hold_history(Some(Hold::at(rig.compacted(0))));
    for number in 0..keys {
        // A trim follows the last one only after this time, and the history takes the reader's memory meanwhile.
        rig.run_for(crate::limits::HISTORY_TRIM_MS);
        let result = rig.put(number, 2_500);
        let used = rig.replicas[0].local.store.memory();
        let WriteResult::Done(_, revision) = result else {
            panic!("C-97: the same size gets {result:?} with {used:?}")
        };
        let held = reader.pin().history().unwrap().held_from(Index(0)).compacted();
        let compacted = rig.compacted(0);
        let has_history = compacted.0 < revision.0 - 25 && held < compacted;
        assert!(number < 60 || has_history, "C-97: {held} is held and {compacted} compacted at {revision}: {used:?}");
    }
    let counts = rig.replicas[0].local.published.memory.counts();
    assert!(rig.peaks[&0] <= MIB && counts == MemoryCounts::default(), "C-97: {counts:?}");
}

/// The history has most of the free memory, and is then compacted at once.
#[test]
fn a_reader_keeps_the_history_of_a_full_store_across_a_compaction_c97() {
    let mut rig = cluster(&[MIB]);
    rig.fill(2_500);
    let (mut reader, compacted) = (rig.replicas[0].local.store.reader(), rig.compacted(0));
    reader.hold_history(Some(Hold::at(compacted)));
    (0..30).for_each(|number| assert!(is_done(rig.put(number, 2_500))));
    rig.execute(&Command::History(HistoryAction::Compact(EVERYTHING)));
    rig.run_for(100);
    assert_eq!(reader.pin().history().unwrap().held_from(Index(0)).compacted(), compacted, "C-97");
}

#[test]
fn a_change_is_held_until_the_io_threads_have_had_time_to_pass_it_on_c97() {
    let mut rig = cluster(&[MIB]);
    let keys = rig.fill(2_500);
    rig.run_for(500);
    let (mut reader, position) = (rig.replicas[0].local.store.reader(), rig.replicas[0].local.store.applied());
    let mut oldest_state = move || {
        reader.hold_history(Some(Hold::at(position)));
        reader.pin().history().unwrap().held_from(Index(0)).oldest_state()
    };
    assert!(oldest_state() <= position);
    assert!(is_done(rig.put(0, 2_500)) && is_done(rig.remove_range(0, keys)));
    // New keys take the memory of the removed ones.
    let (start, mut number) = (rig.now, 0);
    while oldest_state() <= position {
        assert!(is_done(rig.put(number % 20, 20_000)), "C-97: write {number} is refused");
        number += 1;
        assert!(number < 10 * keys, "C-97: the reader is never ended");
    }
    assert!(rig.now.since(start) >= Span::millis(190), "C-97: the reader has had {:?}", rig.now.since(start));
}
