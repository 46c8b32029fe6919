//! Data directories that were copied file by file, with a write between the segments and the other files (C-225).

use std::collections::BTreeMap;
use std::fs;

use testkit::wait_for;

use crate::harness::{Cluster, LONG};
use crate::snapshots::{BY_HAND, cluster};

const SAFETY_COPY: &str = "snapshot-safety.copy";
const MARK: &str = "log-end.mark";
const WARNING: &str = "was copied from a node that had not stopped cleanly";

/// The contents of files, by name.
pub type Files = BTreeMap<String, Vec<u8>>;

pub fn is_segment(name: &str) -> bool {
    name.starts_with("log-0")
}

/// Reads the files with these names. The reserves are large and never read, and a temporary file may vanish.
pub fn read(cluster: &Cluster, node: usize, is_wanted: impl Fn(&str) -> bool) -> Files {
    let all = fs::read_dir(cluster.data(node)).expect("a directory").flatten();
    let named = all.map(|file| (file.file_name().to_string_lossy().into_owned(), file.path()));
    let wanted = named.filter(|(name, path)| is_wanted(name) && path.is_file() && !name.starts_with("reserve-"));
    wanted.filter_map(|(name, path)| Some((name, fs::read(path).ok()?))).collect()
}

/// Replaces a node's directory. The new files may get the inode numbers of the old ones.
pub fn put_back(cluster: &Cluster, node: usize, files: &Files) {
    let data = cluster.data(node);
    fs::remove_dir_all(&data).expect("it is there");
    fs::create_dir(&data).expect("it is gone");
    files.iter().for_each(|(name, bytes)| fs::write(data.join(name), bytes).expect("there is space"));
}

/// Writes `count` keys of 2 kB, and returns the revision of the last one.
fn write(cluster: &Cluster, prefix: &str, count: usize) -> u64 {
    let mut client = cluster.client(LONG);
    let keys = Vec::from_iter((0..count).map(|number| format!("{prefix}{number}")));
    for key in &keys {
        client.update(key.as_bytes(), &[b'v'; 2_000]).expect("it is written");
    }
    client.get(keys[count - 1].as_bytes()).expect("an answer").expect("it is there").revision.0
}

fn has(cluster: &Cluster, key: &str) -> bool {
    cluster.client(LONG).get(key.as_bytes()).expect("an answer").is_some()
}

/// The index of the entry that a mark names.
fn marked(mark: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*mark.get(48..)?.first_chunk()?))
}

fn wait_for_mark(cluster: &Cluster, node: usize, revision: u64) {
    wait_for(LONG, "the end is marked", || {
        let mark = fs::read(cluster.data(node).join(MARK)).ok()?;
        (marked(&mark)? >= revision).then_some(())
    });
}

/// A stopped sole member, and a copy from the time when it ran. The copy's segments lack the key `later39`.
fn copied_sole_member(name: &str) -> (Cluster, Files) {
    let mut cluster = cluster(name, 1, &BY_HAND);
    write(&cluster, "early", 2);
    let mut files = read(&cluster, 0, is_segment);
    let last = write(&cluster, "later", 40);
    wait_for_mark(&cluster, 0, last);
    files.extend(read(&cluster, 0, |name| !is_segment(name)));
    // A stop makes a safety copy due at once.
    cluster.stop(0, LONG);
    files.extend(read(&cluster, 0, |name| name == SAFETY_COPY));
    (cluster, files)
}

/// The exit code of `status`, and the texts of its findings of one kind.
pub fn findings(cluster: &Cluster, kind: &str) -> (Option<i32>, Vec<String>) {
    let output = cluster.cli(&["status", "-o", "json", "--timeout", "2s"]);
    let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let found = status["findings"].as_array().into_iter().flatten().filter(|finding| finding["kind"] == kind);
    (
        output.status.code(),
        found.map(|finding| format!("{} {}", finding["nodes"], finding["text"].as_str().unwrap_or(""))).collect(),
    )
}

/// Waits until `status` succeeds with one warning about a loss, and follows its advice to dismiss that.
pub fn dismiss_loss(cluster: &Cluster) -> String {
    let text = wait_for(LONG, "a warning about the loss", || match findings(cluster, "past_loss") {
        (Some(0), texts) if texts.len() == 1 => texts.into_iter().next(),
        _ => None,
    });
    fs::remove_file(text.rsplit_once("To dismiss this warning, remove ").expect("a remedy").1).expect("it exists");
    assert_eq!(findings(cluster, "past_loss").1, [""; 0]);
    text
}

/// A stopped cluster in which only the leader has the key `later39`. One follower has missed it, and the other has
/// acknowledged it, and is replaced by a short copy. Returns the nodes in that order.
fn with_short_copy(name: &str) -> (Cluster, [usize; 3]) {
    let mut cluster = cluster(name, 3, &BY_HAND);
    write(&cluster, "early", 2);
    cluster.wait_caught_up();
    let intact = cluster.wait_for_leader();
    let [behind, copied] = [1, 2].map(|step| (intact + step) % 3);
    cluster.kill(behind);
    let mut files = read(&cluster, copied, is_segment);
    wait_for_mark(&cluster, copied, write(&cluster, "later", 40));
    files.extend(read(&cluster, copied, |name| !is_segment(name)));
    cluster.kill_all();
    put_back(&cluster, copied, &files);
    (cluster, [intact, behind, copied])
}

/// Waits until the copy has heard from all voters but `awaited`, and returns what `status` says about it.
fn wait_for_withheld_vote(cluster: &Cluster, awaited: usize) -> String {
    let words = format!("until it has heard from node {awaited}.");
    wait_for(LONG, &words, || findings(cluster, "short_copy").1.into_iter().find(|text| text.contains(&words)))
}

#[test]
fn a_short_copy_waits_for_the_intact_member_also_after_a_restart_c280() {
    let (mut cluster, [intact, behind, copied]) = with_short_copy("short-copy-waits");
    cluster.start_node(behind);
    cluster.start_node(copied);
    wait_for_withheld_vote(&cluster, intact);
    cluster.kill(copied);
    cluster.start_node(copied);
    assert!(wait_for_withheld_vote(&cluster, intact).starts_with(&format!("[{copied}]")));
    assert_eq!(cluster.leader(), None);

    cluster.start_node(intact);
    cluster.assert_same_state();
    assert!(has(&cluster, "later39"));
    assert!(dismiss_loss(&cluster).contains("later ones may be"));
    assert!(!cluster.data(copied).join(storage::wal::KEPT_MARK).exists());
}

#[test]
fn a_short_copy_whose_kept_mark_is_damaged_starts_only_once_that_is_removed_c280() {
    let (mut cluster, [_, behind, copied]) = with_short_copy("short-copy-damaged");
    let mark = cluster.data(copied).join(storage::wal::KEPT_MARK);
    cluster.start_node(copied);
    wait_for(LONG, "the mark is kept", || mark.exists().then_some(()));
    cluster.stop(copied, LONG);
    let length = fs::read(&mark).expect("it stays").len();
    for damaged in [vec![0; length], Vec::new()] {
        fs::write(&mark, damaged).expect("it can be written");
        cluster.start_node(copied);
        assert_eq!(cluster.wait_exit(copied, LONG), Some(78));
    }
    assert!(cluster.log(copied).contains(&format!("{} is damaged", mark.display())), "{}", cluster.log(copied));
    let saved = cluster.dir.join("saved").display().to_string();
    cluster.ok(&["recover", "save", &cluster.data(copied).display().to_string(), &saved]);

    fs::remove_file(&mark).expect("it exists");
    cluster.start_node(behind);
    cluster.start_node(copied);
    write(&cluster, "new", 1);
}

#[test]
fn the_mark_of_a_node_that_never_rests_moves_too_c200() {
    let cluster = cluster("mark-under-load", 1, &[]);
    let first = write(&cluster, "early", 2);
    let mut client = cluster.client(LONG);
    wait_for(LONG, "the mark passes the first writes", || {
        client.update(b"key", b"value").expect("it is written");
        (marked(&fs::read(cluster.data(0).join(MARK)).ok()?)? > first).then_some(())
    });
    let segments = read(&cluster, 0, is_segment);
    assert!(segments.len() <= 2, "a new segment may have moved the mark: {:?}", segments.keys());
}

#[test]
fn the_printed_steps_accept_the_loss_of_a_short_copy_c281() {
    let (mut cluster, [intact, behind, copied]) = with_short_copy("short-copy-accepts");
    cluster.start_node(behind);
    cluster.start_node(copied);
    let text = wait_for_withheld_vote(&cluster, intact);
    let name = text.split_once("stop this node, remove ").and_then(|(_, rest)| rest.split(' ').next());
    cluster.stop(copied, LONG);
    fs::remove_file(cluster.data(copied).join(name.expect("a remedy"))).expect("it exists");
    cluster.start_node(copied);
    write(&cluster, "new", 1);
    // The voter that had the writes is gone for good. With its directory, it would refuse the leader (C-284).
    fs::remove_dir_all(cluster.data(intact)).expect("it is there");
    cluster.start_node(intact);
    cluster.retry(LONG, &["member", "replace", &intact.to_string()]);
    assert!(has(&cluster, "early1") && !has(&cluster, "later39"));
    let loss = dismiss_loss(&cluster);
    assert!(loss.starts_with(&format!("[{copied}]")) && loss.contains("are missing"), "{loss}");
}

#[test]
fn a_lost_start_history_is_a_warning_until_a_reload_c281() {
    let mut cluster = cluster("lost-starts", 1, &BY_HAND);
    cluster.stop(0, LONG);
    fs::write(cluster.data(0).join("starts"), "damaged").expect("there is space");
    cluster.start_node(0);
    let reports = |is_reported: bool| {
        let (code, texts) = findings(&cluster, "weakened");
        (code == Some(0) && texts.iter().any(|text| text.contains("starts is reset")) == is_reported).then_some(())
    };
    wait_for(LONG, "the warning", || reports(true));
    cluster.signal(0, libc::SIGHUP);
    wait_for(LONG, "it is dismissed", || reports(false));
}

#[test]
fn a_sole_member_starts_from_a_live_copy_and_says_what_may_be_missing_c225() {
    let (mut cluster, whole) = copied_sole_member("live-copy-sole");
    let mut without = whole.clone();
    let safety_copy = without.remove(SAFETY_COPY).expect("the stop has written it");
    let mut truncated = without.clone();
    truncated.insert(SAFETY_COPY.to_owned(), safety_copy[..safety_copy.len() / 2].to_vec());
    let lacking = format!(" to {} are missing", marked(&whole[MARK]).expect("it is whole"));
    for (files, has_later, warning) in
        [(whole, true, " on may be missing"), (without, false, &lacking), (truncated, false, &lacking)]
    {
        put_back(&cluster, 0, &files);
        let logged = cluster.log(0).len();
        // The second start finds a directory that is no copy any more.
        for is_second in [false, true] {
            cluster.start_node(0);
            cluster.wait_for_leader();
            assert!(has(&cluster, "early1"));
            assert_eq!(has(&cluster, "later39"), has_later);
            wait_for(LONG, "the warning", || cluster.log(0)[logged..].contains(warning).then_some(()));
            if is_second {
                assert!(dismiss_loss(&cluster).contains(warning), "the status keeps the warning");
            }
            cluster.kill(0);
        }
        assert_eq!(cluster.log(0)[logged..].matches(WARNING).count(), 1, "{}", cluster.log(0));
    }
}

#[test]
fn three_members_start_from_their_live_copies_c225() {
    let mut cluster = cluster("live-copy-three", 3, &BY_HAND);
    write(&cluster, "early", 2);
    cluster.wait_caught_up();
    let mut copies = [0, 1, 2].map(|node| read(&cluster, node, is_segment));
    let last = write(&cluster, "later", 1);
    for (node, files) in copies.iter_mut().enumerate() {
        wait_for_mark(&cluster, node, last);
        files.extend(read(&cluster, node, |name| !is_segment(name)));
    }
    cluster.kill_all();
    copies.iter().enumerate().for_each(|(node, files)| put_back(&cluster, node, files));
    cluster.start_all();
    cluster.wait_for_leader();
    assert!(has(&cluster, "early1") && !has(&cluster, "later0"));
    for node in 0..3 {
        cluster.wait_for_log(node, LONG, WARNING);
        assert!(!cluster.data(node).join("damaged").exists(), "{}", cluster.log(node));
    }
}

#[test]
fn a_stopped_nodes_copy_with_an_outdated_segment_is_refused_c225() {
    let mut cluster = cluster("stopped-copy", 1, &BY_HAND);
    write(&cluster, "early", 2);
    let mut files = read(&cluster, 0, is_segment);
    write(&cluster, "later", 1);
    cluster.stop(0, LONG);
    // The safety copy of a clean stop would stand in for the log (C-200).
    files.extend(read(&cluster, 0, |name| !is_segment(name) && name != SAFETY_COPY));
    put_back(&cluster, 0, &files);
    cluster.start_node(0);
    assert_eq!(cluster.wait_exit(0, LONG), Some(78), "{}", cluster.log(0));
    assert!(cluster.log(0).contains("is missing or damaged at its end"), "{}", cluster.log(0));
}

/// The snapshots that have replaced the first segments were written after the tool had listed the directory.
#[test]
fn a_live_copy_with_a_gap_is_refused_c225() {
    let mut cluster = cluster("live-copy-gap", 1, &BY_HAND);
    write(&cluster, "key", 100);
    cluster.kill(0);
    let files = read(&cluster, 0, |name| name != "log-0000000000000001" && name != SAFETY_COPY);
    put_back(&cluster, 0, &files);
    cluster.start_node(0);
    assert_eq!(cluster.wait_exit(0, LONG), Some(78), "{}", cluster.log(0));
    assert!(cluster.log(0).contains("there is no snapshot"), "{}", cluster.log(0));
}
