//! The two meta files (C-7), and the ownership of a data directory.

use super::*;

const A: &str = "meta-a";
const B: &str = "meta-b";

/// A node that voted for 1 in term 5, after term 4.
fn rig_that_voted() -> Rig {
    let mut rig = Rig::new();
    for state in [voted(4, Some(0)), voted(5, None), voted(5, Some(1))] {
        rig.wal().push(Some(state), None, &[]).unwrap();
        let synced = rig.commit();
        assert_eq!((synced.syncs, synced.last), (2, None), "both files, nothing else");
    }
    rig.wal = None;
    rig
}

fn used_bytes(rig: &Rig, name: &str) -> u64 {
    let bytes = rig.disk.contents(&Rig::file(name)).unwrap();
    u32::from_le_bytes(bytes[12..16].try_into().unwrap()).into()
}

/// C-7: the vote survives damage to either file. If updates alternated between the files, the intact file could still hold term 4, and the
/// node could vote twice in term 5.
#[test]
fn either_file_may_rot_at_any_byte() {
    let rig = rig_that_voted();
    for (rotten, other) in [(A, B), (B, A)] {
        for at in 0..used_bytes(&rig, rotten) {
            let mut twin = rig.copy();
            twin.disk.flip_bits(&Rig::file(rotten), at, 0x04);
            let recovered = twin.open().unwrap();
            assert_eq!(recovered.meta.hard_state, voted(5, Some(1)));
            assert_eq!(recovered.meta.identity, Some(identity()));
            assert_eq!(
                twin.disk.contents(&Rig::file(rotten)),
                twin.disk.contents(&Rig::file(other)),
                "the rotten one is rewritten"
            );
            // After the repair, damage to the other file is survivable too.
            twin.disk.flip_bits(&Rig::file(other), at, 0x04);
            assert_eq!(twin.open().unwrap().meta, recovered.meta);
        }
    }
}

#[test]
fn either_file_may_be_cut_short() {
    let rig = rig_that_voted();
    for name in [A, B] {
        let mut twin = rig.copy();
        twin.files().open(&Rig::file(name)).unwrap().truncate(10).unwrap();
        assert_eq!(twin.open().unwrap().meta.hard_state, voted(5, Some(1)));
        assert_eq!(twin.disk.contents(&Rig::file(A)), twin.disk.contents(&Rig::file(B)));
    }
}

#[test]
fn both_files_bad_is_refused_and_never_term_0() {
    let rig = rig_that_voted();
    for at in (0..used_bytes(&rig, A)).step_by(7) {
        let mut twin = rig.copy();
        twin.disk.flip_bits(&Rig::file(A), at, 1);
        twin.disk.flip_bits(&Rig::file(B), at, 1);
        twin.assert_refused("neither meta-a nor meta-b");
    }
}

/// Tears the write of each file at every byte. Recovery may find the old state only if the write of file A was torn. At that point no message
/// that depends on the new state had been sent.
#[test]
fn a_torn_write_of_either_file_says_the_old_or_the_new_state() {
    let rig = rig_that_voted();
    let old = [A, B].map(|name| rig.disk.contents(&Rig::file(name)).unwrap());
    let mut later = rig.copy();
    later.open().unwrap();
    later.wal().push(Some(voted(6, Some(2))), None, &[]).unwrap();
    later.commit();
    let new = later.disk.contents(&Rig::file(A)).unwrap();
    for at in 0..used_bytes(&rig, A) as usize {
        for (torn, rest) in [(A, &old[1]), (B, &new)] {
            let mut twin = rig.copy();
            let other = if torn == A { B } else { A };
            twin.disk.overwrite(&Rig::file(torn), 0, &new[..at]);
            twin.disk.overwrite(&Rig::file(other), 0, rest);
            let state = twin.open().unwrap().meta.hard_state;
            let allowed = if torn == A { vec![voted(5, Some(1)), voted(6, Some(2))] } else { vec![voted(6, Some(2))] };
            assert!(allowed.contains(&state), "{torn} torn at {at}: {state:?}");
        }
    }
}

#[test]
fn a_missing_file_is_made_again_and_two_missing_files_are_refused() {
    for missing in [A, B] {
        let mut rig = rig_that_voted();
        rig.files().unlink(&Rig::file(missing)).unwrap();
        assert_eq!(rig.open().unwrap().meta.hard_state, voted(5, Some(1)));
        assert_eq!(rig.disk.contents(&Rig::file(A)), rig.disk.contents(&Rig::file(B)));
    }
    let mut rig = rig_that_voted();
    rig.files().unlink(&Rig::file(A)).unwrap();
    rig.files().unlink(&Rig::file(B)).unwrap();
    rig.assert_refused("no meta files");
}

#[test]
fn another_nodes_directory_is_refused_by_name() {
    let mut rig = rig_that_voted();
    rig.options.node = NodeId(0);
    let error = rig.open().unwrap_err();
    assert_eq!(error.exit_code(), 78);
    assert_eq!(error.to_string(), "/node is the data directory of node 2, this is node 0: give each node its own");
}

#[test]
fn the_incarnation_is_drawn_once() {
    let mut rig = Rig::on(VirtualDisk::new());
    let first = rig.open().unwrap().meta.incarnation;
    assert_ne!(first, Incarnation(0));
    rig.disk.power_cut(3);
    assert_eq!(rig.open().unwrap().meta.incarnation, first, "it was durable before it could be shown (C-17)");
    let mut other = Rig::on(VirtualDisk::new());
    other.starts = 55;
    assert_ne!(other.open().unwrap().meta.incarnation, first);
}

#[test]
fn a_lower_term_a_changed_vote_and_another_cluster_identity_are_refused() {
    for bad in [voted(4, Some(1)), voted(5, Some(0)), voted(5, None)] {
        let mut rig = rig_that_voted();
        rig.open().unwrap();
        assert_eq!(rig.wal().push(Some(bad), None, &[]).unwrap_err().exit_code(), 70);
    }
    let mut rig = rig_that_voted();
    rig.open().unwrap();
    rig.wal().push(Some(voted(5, Some(1))), Some(&identity()), &[]).unwrap();
    assert_eq!(rig.commit(), Synced::default(), "nothing changed");
    let other = ClusterIdentity { cluster: ClusterId(78), ..identity() };
    assert_eq!(rig.wal().push(None, Some(&other), &[]).unwrap_err().exit_code(), 70);
}

#[test]
fn a_group_with_a_vote_and_entries_is_three_syncs() {
    let mut rig = Rig::new();
    let entry = rig.next(0, 3, b"x");
    rig.wal().push(Some(voted(3, Some(2))), None, &[]).unwrap();
    rig.wal().push(None, None, &[entry]).unwrap();
    assert_eq!(rig.commit().syncs, 3);
    rig.append(3, b"y");
    let recovered = rig.reopen();
    assert_eq!(recovered.meta.hard_state, voted(3, Some(2)));
}

#[test]
fn entries_before_the_cluster_identity_are_refused() {
    let mut rig = Rig::on(VirtualDisk::new());
    rig.open().unwrap();
    assert!(!rig.wal().wants_idle() && !rig.wal().idle().unwrap());
    let entry = rig.next(0, 1, b"x");
    assert_eq!(rig.wal().push(None, None, &[entry]).unwrap_err().exit_code(), 70);
}

/// A crash between creating the first segment and writing the meta files leaves an uninitialised node with a segment. Formation starts over.
#[test]
fn an_interrupted_formation_is_started_over() {
    let mut rig = Rig::on(VirtualDisk::new());
    rig.open().unwrap();
    let uninitialised = rig.disk.duplicate();
    rig.form();
    let meta = uninitialised.contents(&Rig::file(A)).unwrap();
    for name in [A, B] {
        rig.disk.overwrite(&Rig::file(name), 0, &meta);
    }
    assert_eq!(rig.open().unwrap().meta.identity, None);
    assert_eq!(rig.disk.contents(&Rig::segment_path(1)), None);
    rig.form();
    rig.append(1, b"x");
    rig.reopen();
    // A log with entries on an uninitialised node is refused, however.
    for name in [A, B] {
        rig.disk.overwrite(&Rig::file(name), 0, &meta);
    }
    assert_eq!(rig.open().unwrap_err().exit_code(), 78);
}

/// Pushes a configuration entry after index `after`, and returns the configuration.
fn change(rig: &mut Rig, after: u64, term: u64, level: u32) -> Configuration {
    let mut configuration = Configuration::of(&identity());
    configuration.level = level;
    // A sound configuration has no disk id 0.
    configuration.voters[0].incarnation = Incarnation(9);
    let mut body = Vec::new();
    configuration.encode(&mut body);
    let next = rig.next(after, term, b"");
    let previous = rig.entries.iter().rev().nth(1).map_or(Position::origin(CLUSTER), |entry| entry.header.position());
    let entry = Entry::after(&previous, next.header.id.term, EntryKind::Configuration, body);
    *rig.entries.last_mut().unwrap() = entry.clone();
    rig.wal().push(None, None, &[entry]).unwrap();
    configuration
}

#[test]
fn recovery_finds_the_configurations_that_were_not_overwritten_c28() {
    let mut rig = Rig::new();
    rig.append(1, b"one");
    let first = change(&mut rig, 1, 1, 2);
    rig.commit();
    rig.append(1, b"three");
    change(&mut rig, 3, 1, 2);
    rig.commit();
    assert_eq!(rig.reopen().configurations.len(), 2);
    rig.push(3, 2, b"in its place");
    rig.commit();
    assert_eq!(rig.reopen().configurations, [(Index(2), first)]);
}

/// An older release that knows only the initial members could elect a second leader. Such a release must therefore refuse a data directory
/// that contains a membership change.
#[test]
fn the_meta_version_is_raised_before_a_membership_change_is_durable_c36() {
    let mut rig = Rig::on(VirtualDisk::new());
    let own = rig.open().unwrap().meta.incarnation;
    let mut first = identity();
    first.members[NODE.0 as usize].incarnation = own;
    rig.wal().push(None, Some(&first), &[]).unwrap();
    rig.commit();
    let versions = |rig: &Rig| ["meta-a", "meta-b"].map(|name| rig.disk.contents(&Rig::file(name)).unwrap()[8]);
    rig.append(1, b"one");
    assert_eq!(versions(&rig), [1, 1]);
    // Cut the power at each operation of the commit.
    for operations in 0..12 {
        let mut other = rig.copy();
        other.open().unwrap();
        change(&mut other, 1, 1, 2);
        other.disk.crash_at(other.disk.operations() + operations);
        let committed = other.wal().commit().is_ok();
        other.disk.power_cut(operations);
        let recovered = other.open().unwrap();
        assert!(recovered.configurations.len() == 1 || !committed);
        assert!(recovered.configurations.is_empty() || versions(&other) == [2, 2], "{operations}");
    }
}

#[test]
fn what_a_later_version_wrote_is_no_damage_c34() {
    let mut rig = Rig::new();
    change(&mut rig, 0, 1, protocol::FEATURE_LEVEL + 1);
    rig.commit();
    rig.assert_refused("a later version of raftkv");
}

#[test]
fn versions_that_keep_no_promises_refuse_a_directory_with_a_lease_span_c14() {
    let mut rig = Rig::new();
    let hard_state = protocol::format::HardState { lease_span_us: 1, ..rig.wal().meta().hard_state };
    rig.wal().push(Some(hard_state), None, &[]).unwrap();
    rig.commit();
    rig.disk.power_cut(1);
    let meta = rig.open().unwrap().meta;
    assert_eq!(
        (meta.hard_state, meta.level),
        (hard_state, protocol::message::READ_LEASE_LEVEL),
        "C-14: a promise must raise the level"
    );
}
