//! A sole member with one damaged, emptied or removed file (C-200 to C-202). The node starts with every acknowledged
//! write, or it refuses, and `recover save` saves what is left and says what is missing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use protocol::Index;
use testkit::wait_for;

use crate::harness::load::parse_export;
use crate::harness::{Cluster, LONG, listens, wait_until};
use crate::snapshots::{BY_HAND, cluster};
use crate::stalls::{have_strace, pause_thread};

const COPY: &str = "snapshot-safety.copy";
const MARK: &str = "log-end.mark";
const SECTOR: usize = 512;

/// The revision of each acknowledged key.
type Written = BTreeMap<String, u64>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    FirstSector,
    MiddleSector,
    LastSector,
    Emptied,
    Removed,
}

const HARMS: [Harm; 5] = [Harm::FirstSector, Harm::MiddleSector, Harm::Emptied, Harm::Removed, Harm::LastSector];

impl Harm {
    fn apply(self, path: &Path) {
        let mut bytes = fs::read(path).expect("it is there");
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let mut spoil = |from: usize| bytes.iter_mut().skip(from).take(SECTOR).for_each(|byte| *byte = 0xff);
        match self {
            Harm::FirstSector => spoil(0),
            Harm::MiddleSector => spoil(last / 2),
            Harm::LastSector => spoil((last + 1).saturating_sub(SECTOR)),
            Harm::Emptied => bytes.clear(),
            Harm::Removed => return fs::remove_file(path).expect("it is there"),
        }
        fs::write(path, bytes).expect("there is space");
    }
}

fn value_of(key: &str) -> String {
    format!("{key:.<2000}")
}

fn write(cluster: &Cluster, count: usize, written: &mut Written) {
    let mut client = cluster.client(LONG);
    for _ in 0..count {
        let key = format!("key{}", written.len());
        client.update(key.as_bytes(), value_of(&key).as_bytes()).expect("it is written");
        let Index(revision) = client.get(key.as_bytes()).expect("an answer").expect("it is there").revision;
        written.insert(key, revision);
    }
}

/// Starts a node with several segments and this many snapshots.
fn filled(name: &str, snapshots: usize) -> (Cluster, Written) {
    let cluster = cluster(name, 1, &BY_HAND);
    let mut written = Written::new();
    for _ in 0..snapshots {
        write(&cluster, 40, &mut written);
        cluster.succeed("snapshot take");
    }
    write(&cluster, 50, &mut written);
    (cluster, written)
}

/// The node's files, except for the reserves, which are large and never read.
fn files(cluster: &Cluster) -> BTreeMap<PathBuf, Vec<u8>> {
    let all = fs::read_dir(cluster.data(0)).expect("a directory").flatten();
    let read = all.filter(|file| file.path().is_file() && !file.file_name().to_string_lossy().starts_with("reserve-"));
    read.map(|file| (file.path(), fs::read(file.path()).expect("it was listed"))).collect()
}

/// Harms each file of the stopped node in each way. Returns the number of starts that were refused.
fn harm_each_file(cluster: &mut Cluster, written: &Written, harms: &[Harm]) -> usize {
    let intact = files(cluster);
    let is_snapshot = |path: &&PathBuf| path.to_string_lossy().contains("/snapshot-");
    let snapshots = intact.keys().filter(is_snapshot).filter_map(|path| load(path));
    let in_snapshot = snapshots.map(|store| store.applied().0).max().unwrap_or(0);
    // A new file in the mark's place would make the directory a copy (C-225).
    let mark = cluster.data(0).join(MARK);
    let kept_mark = cluster.dir.join(MARK);
    fs::hard_link(&mark, &kept_mark).expect("it is there");
    let mut refusals = 0;
    for (path, harm) in intact.keys().flat_map(|path| harms.iter().map(move |harm| (path, harm))) {
        println!("{harm:?}: {}", path.display());
        files(cluster).keys().for_each(|path| fs::remove_file(path).expect("it was listed"));
        fs::hard_link(&kept_mark, &mark).expect("it was kept");
        intact.iter().for_each(|(path, bytes)| fs::write(path, bytes).expect("there is space"));
        harm.apply(path);
        let remedies = cluster.log(0).matches("raftkv recover plan").count();
        cluster.start_node(0);
        wait_until(LONG, "it starts or exits", || listens(&cluster.ports.client(0)) || !cluster.is_running(0));
        if cluster.is_running(0) {
            cluster.client(LONG).update(b"after", b"1").expect("it takes writes");
            let state = parse_export(&cluster.local_export(0));
            assert!(written.keys().all(|key| state.get(key) == Some(&value_of(key))), "an acknowledged write is lost");
            cluster.kill(0);
            continue;
        }
        assert_eq!(cluster.wait_exit(0, LONG), Some(78), "{}", cluster.log(0));
        assert!(cluster.log(0).matches("raftkv recover plan").count() > remedies, "{}", cluster.log(0));
        assert!(path.to_string_lossy().contains("/log-0"), "only a segment has no substitute");
        // A write may be lost only from the first one on that no other file has.
        let segment = String::from_utf8_lossy(&intact[path]);
        let only_here = written.iter().filter(|(key, at)| **at > in_snapshot && segment.contains(&value_of(key)));
        check_saved(cluster, written, only_here.map(|(_, at)| *at).min().unwrap_or(u64::MAX));
        refusals += 1;
    }
    refusals
}

fn load(path: &Path) -> Option<kv::Store> {
    storage::snapshot::load(&base::disk::Disk::real(), path).ok().map(kv::Store::restore)
}

fn check_saved(cluster: &Cluster, written: &Written, may_lack_from: u64) {
    let file = cluster.dir.join("saved.snap");
    let saved = cluster.json(&["recover", "save", &cluster.data(0).to_string_lossy(), &file.to_string_lossy()]);
    let after = saved["missing"]["after"].as_u64().expect("it says what is missing");
    assert!(saved["damage"].is_string() && saved["missing"]["is_exact"] == false, "{saved}");
    let store = load(&file).expect("the file is whole");
    for (key, revision) in written {
        let is_saved = store.get(key.as_bytes()).is_some_and(|found| found.value == value_of(key).as_bytes());
        assert_eq!(is_saved, *revision <= after, "{key}: {saved}");
        assert!(is_saved || *revision >= may_lack_from, "an intact file has {key}: {saved}");
    }
    fs::remove_file(file).expect("it is there");
}

#[test]
fn after_a_clean_stop_a_node_starts_without_any_one_file_c200() {
    for snapshots in [0, 2] {
        let (mut cluster, written) = filled(&format!("sole-stopped-{snapshots}"), snapshots);
        cluster.stop(0, LONG);
        assert_eq!(harm_each_file(&mut cluster, &written, &HARMS), 0);
        assert!(!cluster.log(0).contains("must not vote"), "a repair needs no remedy: {}", cluster.log(0));
    }
}

#[test]
fn after_a_kill_at_rest_the_safety_copy_stands_in_for_the_log_c201() {
    let (mut cluster, written) = filled("sole-at-rest", 0);
    let last = *written.values().max().expect("there are keys");
    wait_for(LONG, "the end is marked, and there is a copy", || {
        let mark = fs::read(cluster.data(0).join(MARK)).ok()?;
        let marked = u64::from_le_bytes(*mark.get(48..)?.first_chunk()?);
        (marked >= last && cluster.data(0).join(COPY).exists()).then_some(())
    });
    cluster.kill(0);
    assert!(harm_each_file(&mut cluster, &written, &HARMS) > 0);
}

/// Damage to the last write before such a kill looks like a torn write (C-3).
#[test]
fn after_a_kill_under_load_no_write_is_lost_silently_c202() {
    let (mut cluster, mut written) = filled("sole-under-load", 2);
    let mut client = cluster.client(std::time::Duration::from_secs(1));
    let load = std::thread::spawn(move || while client.update(b"other", b"1").is_ok() {});
    write(&cluster, 10, &mut written);
    cluster.kill(0);
    load.join().expect("it only writes");
    assert!(harm_each_file(&mut cluster, &written, &HARMS[..4]) > 0);
}

#[test]
fn a_safety_copy_leaves_the_earlier_revisions_within_reach_c201() {
    let (mut cluster, written) = filled("sole-until", 0);
    cluster.stop(0, LONG);
    assert!(cluster.data(0).join(COPY).exists());
    let [data, file] = [cluster.data(0), cluster.dir.join("saved.snap")].map(|path| path.display().to_string());
    let saved = cluster.json(&["recover", "save", &data, &file, "--until", &written["key2"].to_string()]);
    assert_eq!(saved["keys"], 3);
}

/// The mark is removed, because under steady writes it says nothing about the last entries either.
#[test]
fn a_log_that_ends_before_the_safety_copy_is_refused_and_left_as_it_is_c201() {
    let (mut cluster, written) = filled("sole-short-log", 0);
    cluster.stop(0, LONG);
    fs::remove_file(cluster.data(0).join(MARK)).expect("it is there");
    let is_segment = |path: &Path| path.to_string_lossy().contains("/log-0");
    for (path, mut bytes) in files(&cluster).into_iter().filter(|(path, _)| is_segment(path)) {
        if let Some(at) = bytes.windows(5).position(|five| five == b"key49") {
            bytes[at..].fill(0);
            fs::write(path, bytes).expect("there is space");
        }
    }
    let mut before = files(&cluster);
    before.retain(|path, _| is_segment(path) || path.ends_with(COPY));
    for _ in 0..2 {
        cluster.start_node(0);
        assert_eq!(cluster.wait_exit(0, LONG), Some(78), "{}", cluster.log(0));
    }
    assert!(cluster.log(0).contains("the safety copy has entry"), "{}", cluster.log(0));
    assert!(cluster.log(0).contains(&format!("recover plan {}", cluster.data(0).display())), "{}", cluster.log(0));
    let after = files(&cluster);
    assert!(before.iter().all(|(path, bytes)| after.get(path) == Some(bytes)), "{:?}", after.keys());
    check_saved(&cluster, &written, u64::MAX);
    for (key, keys) in [("key2", 3), ("key48", 49)] {
        let [data, file] = [cluster.data(0), cluster.dir.join(key)].map(|path| path.display().to_string());
        let saved = cluster.json(&["recover", "save", &data, &file, "--until", &written[key].to_string()]);
        assert!(saved["keys"] == keys && saved["rewound"].is_null() && saved["damage"].is_null(), "{saved}");
    }
}

/// At this rate, the copy would take 10 s.
#[test]
fn the_last_safety_copy_ignores_the_rate_limit_c201() {
    let mut cluster = cluster("sole-rate", 1, &[&BY_HAND[..], &["--snapshot-bytes-per-second", "64KiB"]].concat());
    cluster.import((0..330).map(|number| (format!("key{number}"), value_of("key"))));
    let last = cluster.applied();
    cluster.stop(0, LONG);
    assert!(load(&cluster.data(0).join(COPY)).is_some_and(|store| store.applied().0 >= last), "{}", cluster.log(0));
    assert!(!cluster.log(0).contains("no safety copy"), "{}", cluster.log(0));
}

#[test]
fn a_stop_that_gives_up_its_safety_copy_says_so_c201() {
    if !have_strace() {
        return;
    }
    let (mut cluster, mut written) = filled("sole-slow-stop", 0);
    let pause = pause_thread(&cluster, 0, "bulk", "rename,renameat,renameat2");
    write(&cluster, 1, &mut written);
    cluster.signal(0, libc::SIGTERM);
    cluster.wait_for_log(0, LONG, "no safety copy is written at this stop: it is not complete after 2 s");
    drop(pause);
    assert_eq!(cluster.wait_exit(0, LONG), Some(0));
}
