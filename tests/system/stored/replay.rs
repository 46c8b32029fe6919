//! An old entry keeps its result.
//!
//! `0.3.0.log` has the entries that 3971c554 wrote, each as its header and body, and `0.3.0.snap` is that
//! program's state after them. A user attaches a key to the lease of another, and an election follows. Both would have
//! another result at feature level 7.

use std::path::Path;

use base::disk::Disk;
use kv::Store;
use protocol::{Entry, EntryHeader};

#[test]
fn a_log_of_0_3_0_replays_to_the_same_state_c36() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/stored");
    let mut log = &include_bytes!("0.3.0.log")[..];
    let mut entries = Vec::new();
    while let Some((header, rest)) = log.split_first_chunk() {
        let header = EntryHeader::decode(header).expect("a header");
        let body;
        (body, log) = rest.split_at(header.body_len as usize);
        entries.push(Entry { header, body: body.into() });
    }
    let mut replayed = Store::new();
    engine::replica::replay(&mut replayed, &entries).expect("the entries are valid");

    let snapshot = storage::snapshot::load(&Disk::real(), &folder.join("0.3.0.snap")).expect("the snapshot loads");
    let stored = Store::restore(snapshot);
    assert_eq!((replayed.applied(), replayed.digest()), (stored.applied(), stored.digest()));
    assert_eq!(replayed.features(), stored.features());
    assert_eq!(replayed.get(b"a/key").map(|found| found.value), Some(&b"acknowledged"[..]));
}
