//! The steps between the states, with a crash at each operation. Restores have such tests of their own. The names and
//! contents of files are spelled out, because every release must understand them.

use std::collections::BTreeMap;

use base::disk::VirtualDisk;
use protocol::{ClusterId, Incarnation};

use super::*;

const FORMER: FormerIdentity = FormerIdentity { cluster: ClusterId(7), incarnation: Incarnation(0xab) };
const CAUSE: &str = "0000000000000007 00000000000000ab\nbit rot\n";

/// The text of each file, by its path in the data directory.
type Files = BTreeMap<String, String>;

fn files(groups: &[(&str, &[&str], &str)]) -> Files {
    let mut files = Files::new();
    for (folder, names, text) in groups {
        files.extend(names.iter().map(|name| (format!("{folder}{name}"), (*text).to_owned())));
    }
    files
}

const NODE: &[&str] = &["log-0000000000000001", "meta-a", "snapshot-0000000000000009", "starts"];

fn open(disk: &VirtualDisk) -> DataDirectory {
    DataDirectory::new(&Disk::virtual_(disk.clone()), Path::new("/node"))
}

fn disk_with(files: &Files) -> VirtualDisk {
    let disk = VirtualDisk::new();
    let directory = open(&disk);
    for (name, text) in files {
        let path = directory.join(name);
        let file = directory.disk.create(&path).expect("a new file");
        file.write_at(0, text.as_bytes()).and_then(|()| file.sync()).expect("the disk works");
        directory.disk.sync_dir(path.parent().expect("a directory")).expect("the disk works");
    }
    disk
}

/// Returns the files, without a marker that was still being written.
fn files_on(disk: &VirtualDisk) -> Files {
    let read = |(path, _): (PathBuf, u64)| {
        let text = String::from_utf8_lossy(&disk.contents(&path).expect("it was listed")).into_owned();
        (path.strip_prefix("/node").expect("it is inside").display().to_string(), text)
    };
    disk.files().into_iter().map(read).filter(|(name, _)| !name.ends_with(".tmp")).collect()
}

/// Crashes `step` at each of its operations, by a kill and by power cuts, and lets `restart` continue. The result must
/// be `before` or `after`, and a step that has ended must be durable.
fn crash_everywhere(before: &Files, after: &Files, step: fn(&DataDirectory), restart: fn(&DataDirectory)) {
    let whole = disk_with(before);
    let first = whole.operations() + 1;
    step(&open(&whole));
    let operations = first..=whole.operations();
    assert!(!operations.is_empty());
    whole.power_cut(0);
    assert_eq!(&files_on(&whole), after);
    for operation in operations {
        let crashed = disk_with(before);
        crashed.crash_at(operation);
        step(&open(&crashed));
        for power_cut in [None].into_iter().chain((0..16).map(Some)) {
            let disk = crashed.duplicate();
            if let Some(seed) = power_cut {
                disk.power_cut(seed);
            }
            restart(&open(&disk));
            let found = files_on(&disk);
            assert!(found == *before || found == *after, "operation {operation}, cut {power_cut:?}: {found:#?}");
        }
    }
}

#[test]
fn damaged_data_is_set_aside_whole_or_not_at_all_c34() {
    let before = files(&[("", NODE, "old"), ("", &["members"], "kept")]);
    let after = files(&[("damaged/", NODE, "old"), ("", &["members"], "kept"), ("", &["REJOINS"], CAUSE)]);
    let set_aside = |directory: &DataDirectory| {
        let _ = directory.mark_damaged(FORMER, "bit rot").and_then(|()| directory.finish_setting_aside());
    };
    crash_everywhere(&before, &after, set_aside, |directory| {
        let former = directory.finish_setting_aside().expect("the disk works");
        let is_set_aside = directory.state().expect("the disk works") == State::Rejoins;
        assert_eq!(former, is_set_aside.then_some(FORMER));
    });
}

#[test]
fn the_marker_outlasts_the_damaged_files_c34() {
    let before = files(&[("", NODE, "new"), ("damaged/", NODE, "old"), ("", &["REJOINS"], CAUSE)]);
    crash_everywhere(&before, &files(&[("", NODE, "new")]), DataDirectory::forget_damaged, |directory| {
        if directory.finish_setting_aside().expect("the disk works").is_some() {
            directory.forget_damaged();
        }
    });
}

#[test]
fn a_swap_never_mixes_old_and_new_files_c137() {
    let record = &["REJOINS", "members"][..];
    let new = &["members", "meta-a"][..];
    let before =
        files(&[("", NODE, "old"), ("", record, "old"), ("damaged/", NODE, "older"), ("forced.tmp/", new, "new")]);
    let after = files(&[
        ("", new, "new"),
        ("before-force-0000000000000007/", NODE, "old"),
        ("before-force-0000000000000007/", record, "old"),
        ("before-force-0000000000000007/damaged/", NODE, "older"),
    ]);
    let swap = |directory: &DataDirectory| drop(directory.swap(FORMER.cluster));
    crash_everywhere(&before, &after, swap, |directory| directory.finish_swap().expect("the disk works"));
}

#[test]
fn a_marker_that_stops_a_node_is_durable_and_outranks_that_of_rejoining() {
    for (state, marker) in [(State::Removed, "REMOVED"), (State::Diverged, "DIVERGED"), (State::Stale, "STALE")] {
        let disk = disk_with(&files(&[("", &["REJOINS"], CAUSE)]));
        open(&disk).check_usable().expect("a node that rejoins may start");
        assert!(open(&disk).mark_unusable(state, "the cause").starts_with("the cause"));
        disk.power_cut(0);
        assert_eq!(files_on(&disk)[marker], "the cause");
        let refusal = open(&disk).check_usable().expect_err("it is marked").to_string();
        assert!(refusal.contains(&format!("/node/{marker}")), "{refusal}");
    }
}

#[test]
fn a_directory_that_cannot_be_listed_is_not_taken_for_an_unmarked_one() {
    let disk = disk_with(&files(&[("", &["DIVERGED"], "")]));
    disk.crash_at(disk.operations() + 1);
    open(&disk).sync().expect_err("the disk has failed");
    assert!(matches!(open(&disk).check_usable(), Err(WalError::Disk(_))));
}
