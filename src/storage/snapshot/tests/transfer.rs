//! Tests of chunked snapshot transfers between nodes.

use kv::snapshot::{Damaged, Reason};

use super::*;

pub(super) fn offer(summary: &Summary) -> Offer {
    let Position { id, chain, .. } = summary.position;
    Offer { last: id, chain, bytes: summary.bytes, hash: Some(summary.hash) }
}

/// Receives the rest of a snapshot in chunks of `piece` bytes. Also returns the offset at which the transfer resumed.
pub(super) fn receive(
    source: &SnapshotSender,
    snapshots: &mut Snapshots,
    piece: usize,
) -> Result<(Summary, u64), SnapshotError> {
    let mut receiving = SnapshotReceiver::begin_or_resume(snapshots, CLUSTER, offer(&source.summary()))?;
    let from = resume(&mut receiving)?;
    while !receiving.is_whole() {
        let bytes = source.read_at(receiving.wants(), piece)?;
        receiving.push(receiving.wants(), &bytes)?;
    }
    Ok((receiving.finish(snapshots)?.0, from))
}

fn begin(snapshots: &Snapshots, offer: Offer) -> SnapshotReceiver {
    SnapshotReceiver::begin_or_resume(snapshots, CLUSTER, offer).expect("the disk works")
}

fn resume(receiving: &mut SnapshotReceiver) -> Result<u64, SnapshotError> {
    loop {
        if let Progress::Done(offset) = receiving.step()? {
            assert_eq!(offset, receiving.wants());
            return Ok(offset);
        }
    }
}

/// A node that serves a snapshot, and an empty node.
fn pair() -> (Rig, SnapshotSender, Rig, Snapshots) {
    let mut from = Rig::new();
    let mut snapshots = from.open().expect("an empty directory");
    from.fill(2_000, 300);
    let index = from.take(&mut snapshots).expect("the disk works").position.id.index;
    let serving = SnapshotSender::open(&snapshots, index).expect("it was taken");
    let to = Rig::new();
    let received = to.open().expect("an empty directory");
    (from, serving, to, received)
}

#[test]
fn a_snapshot_is_received_in_chunks_of_any_size() {
    let (mut from, serving, _, _) = pair();
    let state = from.state();
    for piece in [1, 7, 4_096, 300_000, 10_000_000] {
        let to = Rig::new();
        let mut snapshots = to.open().expect("an empty directory");
        // Tiny chunks are too slow for the whole file, so use them only for its beginning.
        if piece < 100 {
            let mut receiving = begin(&snapshots, offer(&serving.summary()));
            while receiving.wants() < 2_000 {
                let bytes = serving.read_at(receiving.wants(), piece).expect("the disk works");
                receiving.push(receiving.wants(), &bytes).expect("it is good");
            }
        }
        let (summary, _) = receive(&serving, &mut snapshots, piece.max(1_000)).expect("the disk works");
        assert_eq!((summary, snapshots.newest()), (serving.summary(), Some(summary)));
        to.disk.power_cut(piece as u64);
        let mut snapshots = to.open().expect("good");
        let (_, restored) = snapshots.load_newest(Some(CLUSTER)).expect("good").expect("one");
        assert_eq!(state_of(restored), state);
    }
    assert_eq!(serving.read_at(serving.summary().bytes, 100).expect("nothing is there"), Vec::<u8>::new());
    assert_eq!(serving.read_at(u64::MAX, 100).expect("nothing is there"), Vec::<u8>::new());
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn the_state_is_loaded_as_it_arrives_unless_it_does_not_fit() {
    let (mut from, serving, _, _) = pair();
    let (state, summary) = (from.state(), serving.summary());
    // A state that is being loaded is counted exactly like the store that it becomes (C-185).
    let mut first = Rig::new().open().expect("an empty directory");
    receive(&serving, &mut first, 50_000).expect("the disk works");
    let (_, restored) = first.load_newest(Some(CLUSTER)).expect("good").expect("one");
    let needed = Store::restore(restored).memory().pages();
    for (memory_max, interrupted_at) in [(needed, 0), (needed, summary.bytes / 2), (needed - 1, 0), (0, 0)] {
        let mut snapshots = Rig::new().open().expect("an empty directory");
        let receive_to = |end: u64| {
            let receiving = SnapshotReceiver::begin_or_resume(&snapshots, CLUSTER, offer(&summary)).expect("a file");
            let mut receiving = receiving.loading_within(memory_max);
            resume(&mut receiving).expect("the disk works");
            while receiving.wants() < end {
                let bytes = serving.read_at(receiving.wants(), 10_000).expect("the disk works");
                receiving.push(receiving.wants(), &bytes).expect("it is good");
            }
            receiving
        };
        drop(receive_to(interrupted_at));
        let (_, restored) = receive_to(summary.bytes).finish(&mut snapshots).expect("whole");
        assert!(restored.map(state_of).as_ref() == (memory_max == needed).then_some(&state), "{memory_max}");
        assert_eq!(snapshots.newest(), Some(summary));
    }
}

/// The file is small, but each session has a whole ring for its one result.
#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn sessions_count_while_their_snapshot_is_loaded_c185() {
    let mut rig = Rig::new();
    let mut snapshots = rig.open().expect("an empty directory");
    let last_slot = Sequence(kv::limits::SESSION_WINDOW as u64 - 1);
    for _ in 0..100 {
        rig.write(Command::OpenSession);
        rig.write(Command::QueryOutcome { session: SessionId(rig.store.applied().0), sequence: last_slot });
    }
    let summary = rig.take(&mut snapshots).expect("the disk works");
    let needed = rig.store.memory().pages();
    assert!(needed > 50 * summary.bytes, "{needed} bytes for a file of {}", summary.bytes);

    let loader = || SnapshotLoader::begin(&snapshots, summary.position.id.index).expect("it was taken");
    let fits = |memory_max| loader().run_within(memory_max, None, in_turn).expect("it is intact").is_some();
    assert_eq!([needed / 10, needed - 1, needed].map(fits), [false, false, true], "C-185");
    let surveyed = loader().survey().expect("it is intact").bytes();
    assert!((needed..needed + needed / 10).contains(&surveyed), "C-99: {surveyed} bytes for {needed}");
}

#[test]
fn an_interrupted_transfer_resumes() {
    let (_, serving, to, mut snapshots) = pair();
    let half = serving.summary().bytes / 2;
    let mut receiving = begin(&snapshots, offer(&serving.summary()));
    while receiving.wants() < half {
        receiving.push(receiving.wants(), &serving.read_at(receiving.wants(), 50_000).unwrap()).expect("it is good");
    }
    let received = receiving.wants();
    drop(receiving);
    let (summary, from) = receive(&serving, &mut snapshots, 50_000).expect("the disk works");
    assert!((half / 2..=received).contains(&from), "from {from}, {received} were received");
    assert_eq!(summary, serving.summary());
    assert_eq!(names(&to.disk).len(), 1, "nothing else is left");
}

/// A partial file is harmless, however badly a power cut has garbled it.
#[test]
fn a_garbled_part_is_received_again_from_there() {
    let (_, serving, to, mut snapshots) = pair();
    let mut receiving = begin(&snapshots, offer(&serving.summary()));
    let some = serving.summary().bytes as usize - 1_000;
    receiving.push(0, &serving.read_at(0, some).unwrap()).expect("it is good");
    drop(receiving);
    let part = dir().join(&names(&to.disk)[0]);
    let mut last = u64::MAX;
    for offset in [some as u64 - 1, some as u64 / 2, 1_000, 90, 3] {
        to.disk.flip_bits(&part, offset, 4);
        let mut receiving = begin(&snapshots, offer(&serving.summary()));
        let from = resume(&mut receiving).expect("damage in a part is no error");
        assert!(from <= offset && from <= last, "from {from}, damaged at {offset}");
        last = from;
    }
    assert_eq!(last, 0);
    assert_eq!(receive(&serving, &mut snapshots, 50_000).expect("the disk works").0, serving.summary());
}

#[test]
fn damage_in_transit_is_detected_and_the_file_removed() {
    let (_, serving, to, mut snapshots) = pair();
    let whole = serving.read_at(0, usize::MAX).expect("the disk works");
    for offset in (0..whole.len()).step_by(997).chain(whole.len() - 64..whole.len()) {
        let mut garbled = whole.clone();
        garbled[offset] ^= 1 << (offset % 8);
        let mut receiving = begin(&snapshots, offer(&serving.summary()));
        let error = receiving.push(0, &garbled).expect_err("it is noticed");
        assert!(matches!(error, SnapshotError::Damaged { .. }), "{error}");
        assert_eq!(names(&to.disk), Vec::<String>::new());
        assert!(receiving.push(0, &whole).is_err(), "it was given up");
        assert!(receiving.finish(&mut snapshots).is_err());
        assert_eq!(snapshots.newest(), None);
    }
}

#[test]
fn a_snapshot_that_differs_from_the_offer_is_refused() {
    let (_, serving, to, mut snapshots) = pair();
    let whole = serving.read_at(0, usize::MAX).expect("the disk works");
    let good = offer(&serving.summary());
    let (other, chain) = (EntryId { term: Term(9), ..good.last }, Chain(good.chain.0 + 1));
    let cases = [
        (Offer { last: other, ..good }, "position"),
        (Offer { chain, ..good }, "position"),
        (Offer { bytes: good.bytes + 1, ..good }, "length"),
        (Offer { bytes: good.bytes - 1, ..good }, "length"),
        (Offer { hash: Some(1), ..good }, "hash"),
    ];
    for (offer, what) in cases {
        let mut receiving = begin(&snapshots, offer);
        let error = receiving.push(0, &whole).expect_err("it is something else");
        assert!(error.to_string().contains(what), "{error}");
        assert_eq!(names(&to.disk), Vec::<String>::new());
    }
    let mut receiving = SnapshotReceiver::begin_or_resume(&snapshots, ClusterId(2), good).expect("new");
    let error = receiving.push(0, &whole).expect_err("another cluster's");
    assert!(matches!(error, SnapshotError::Foreign { cluster: CLUSTER, expected: ClusterId(2), .. }), "{error}");
    for offset in [1, good.bytes, u64::MAX] {
        let mut receiving = begin(&snapshots, good);
        assert!(receiving.push(offset, &whole[..100]).is_err(), "not the bytes that are wanted");
    }
    let mut receiving = begin(&snapshots, good);
    receiving.push(0, &whole[..1_000]).expect("good so far");
    assert!(receiving.finish(&mut snapshots).is_err(), "not all is there");
    // The partial file of one offer is never used to resume another offer.
    let mut receiving = begin(&snapshots, good);
    receiving.push(0, &whole[..1_000]).expect("good so far");
    let unknown = Offer { hash: None, ..good };
    let mut other = begin(&snapshots, unknown);
    assert_eq!(resume(&mut other).expect("nothing to check"), 0);
    assert_eq!(names(&to.disk).len(), 1);
    other.push(0, &whole).expect("a hash that is not known is not compared");
    assert_eq!(other.finish(&mut snapshots).expect("whole").0, serving.summary());
}

/// A newer snapshot replaces the partial file of an older one.
#[test]
fn superseded_partial_files_are_removed() {
    let (mut from, serving, to, snapshots) = pair();
    let mut receiving = begin(&snapshots, offer(&serving.summary()));
    receiving.push(0, &serving.read_at(0, 1_000).unwrap()).expect("good so far");
    drop(receiving);
    let mut opened = to.open().expect("a start");
    assert_eq!(names(&to.disk).len(), 1, "a start keeps the part");
    from.fill(1, 1);
    let mut source = from.open().expect("good");
    let newer = from.take(&mut source).expect("the disk works");
    let serving_newer = SnapshotSender::open(&source, newer.position.id.index).expect("it is there");
    assert_eq!(receive(&serving_newer, &mut opened, 50_000).expect("good").1, 0);
    assert_eq!(names(&to.disk).len(), 1, "the part of the older one is gone");
    assert!(matches!(SnapshotSender::open(&opened, serving.summary().position.id.index), Err(SnapshotError::Missing)));
    let stale = Damaged { offset: 0, reason: Reason::Checksum };
    let why = SnapshotError::Damaged { path: dir().to_owned(), damaged: stale };
    assert!(matches!(opened.set_aside(Index(1), &why), Err(SnapshotError::Missing)));
    opened.set_aside(newer.position.id.index, &why).expect("the disk works");
    assert_eq!(opened.newest(), None);
}
