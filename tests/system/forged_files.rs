//! Damaged files, most of them with right checksums and impossible contents. None may cause a panic or wrong advice.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use base::disk::Disk;
use base::limits::MEMBERS_MAX;
use kv::snapshot::{Encoder, Header};
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, HardState, Member};
use protocol::{ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, NodeId, Position, Term};
use serde_json::Value;
use storage::wal::{Options, Wal};

use crate::harness::{Cluster, LONG, raftkv, said, succeeded, wait_until};

const CLUSTER: ClusterId = ClusterId(5);
/// The offset of the term, both in a mark and in a meta file.
const TERM_AT: usize = 40;

fn stopped(name: &str) -> Cluster {
    let mut cluster = Cluster::start(name, 1);
    cluster.retry(LONG, &["update", "k", "v"]);
    cluster.stop(0, LONG);
    cluster
}

fn assert_start_refused(cluster: &mut Cluster, words: &str) {
    cluster.start_node(0);
    assert_eq!(cluster.wait_exit(0, LONG), Some(78), "{}", cluster.log(0));
    assert!(cluster.log(0).contains(words), "{}", cluster.log(0));
}

fn run_on(words: &[&str], path: &Path) -> Output {
    Command::new(raftkv()).args(words).arg(path).output().expect("it runs")
}

fn plan_of(dir: &Path) -> Value {
    serde_json::from_str(&succeeded(&run_on(&["recover", "plan", "-o", "json"], dir))).expect("JSON")
}

fn identity_of(size: usize) -> ClusterIdentity {
    let member = |id: u32| Member {
        id: NodeId(id),
        incarnation: Incarnation(u64::from(id) + 1),
        client_address: format!("h{id}:1"),
        peer_address: format!("h{id}:2"),
    };
    ClusterIdentity { cluster: CLUSTER, members: (0..size as u32).map(member).collect() }
}

#[test]
fn a_mark_that_names_the_last_term_is_damaged_c280() {
    let mut cluster = stopped("forged-mark");
    let mut mark = fs::read(cluster.data(0).join("log-end.mark")).expect("a mark");
    mark[TERM_AT..TERM_AT + 8].fill(0xff);
    let checksum = u64::from(crc32c::crc32c(&mark[..72]));
    mark[72..80].copy_from_slice(&checksum.to_le_bytes());
    fs::write(cluster.data(0).join("log-original.mark"), mark).expect("a file");
    assert_start_refused(&mut cluster, "log-original.mark is damaged");
}

#[test]
fn meta_files_that_name_the_last_term_are_damaged_c07() {
    let mut cluster = stopped("forged-meta");
    for path in ["meta-a", "meta-b"].map(|name| cluster.data(0).join(name)) {
        let mut meta = fs::read(&path).expect("a meta file");
        meta[TERM_AT..TERM_AT + 8].fill(0xff);
        let used = u32::from_le_bytes(meta[12..16].try_into().expect("four bytes")) as usize;
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&meta[..16]), &meta[20..used]);
        meta[16..20].copy_from_slice(&checksum.to_le_bytes());
        fs::write(path, meta).expect("a file");
    }
    assert_start_refused(&mut cluster, "its term is impossible");
}

#[test]
fn a_damaged_kept_mark_still_shows_a_copy_to_the_plan_c283() {
    let cluster = stopped("forged-kept-mark");
    fs::write(cluster.data(0).join("log-original.mark"), [0xff; 4096]).expect("a file");
    let plan = plan_of(&cluster.data(0));
    assert!(plan["directories"][0]["is_copy"] == true && plan["start"]["is_lossless"] == false, "{plan}");
}

#[test]
fn a_snapshot_with_too_many_members_is_damaged() {
    let dir = tempfile::tempdir().expect("a directory");
    let verify = |founders: usize, members: usize| {
        let configuration = Configuration { level: 2, ..Configuration::of(&identity_of(members)) };
        let header = Header {
            node: NodeId(0),
            incarnation: Incarnation(1),
            boot: 1,
            position: Position { id: EntryId { term: Term(1), index: Index(1) }, ..Position::origin(CLUSTER) },
            identity: identity_of(founders),
            configuration: Some(Arc::new(configuration)),
            features: Default::default(),
            users: Default::default(),
        };
        let mut bytes = Vec::new();
        Encoder::begin(&header, &mut bytes).finish(&mut bytes);
        let file = dir.path().join("forged.snap");
        fs::write(&file, bytes).expect("a file");
        said(run_on(&["snapshot", "verify"], &file))
    };
    assert_eq!(verify(MEMBERS_MAX, MEMBERS_MAX).0, 0);
    for (code, words) in [verify(1, MEMBERS_MAX + 1), verify(MEMBERS_MAX + 1, 1)] {
        assert!(code != 0 && words.contains("error[DAMAGED]"), "{words}");
    }
}

#[test]
fn a_salvaged_log_ends_before_an_impossible_configuration_c202() {
    for members in [0, MEMBERS_MAX + 1] {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut wal, found) = Wal::open(&Disk::real(), dir.path(), Options::new(NodeId(0), 1)).expect("a log");
        let mut identity = identity_of(1);
        identity.members[0].incarnation = found.meta.incarnation;
        wal.push(Some(HardState { term: Term(1), ..HardState::default() }), Some(&identity), &[]).expect("it is new");
        wal.commit().expect("it syncs");
        let mut body = Vec::new();
        Configuration { level: 2, ..Configuration::of(&identity_of(members)) }.encode(&mut body);
        let first = Entry::after(&Position::origin(CLUSTER), Term(1), EntryKind::Noop, Vec::new());
        let forged = Entry::after(&first.header.position(), Term(1), EntryKind::Configuration, body);
        wal.push(None, None, &[first, forged]).expect("they follow");
        wal.commit().expect("it syncs");
        drop(wal);
        let plan = plan_of(dir.path());
        assert!(plan["last_index"] == 1 && plan["voters"] == serde_json::json!([0]), "{plan}");
    }
}

#[test]
fn nodes_that_have_all_set_their_files_aside_name_the_plan_c34() {
    let mut cluster = Cluster::start("forged-all-logs", 3);
    cluster.retry(LONG, &["update", "k", "v"]);
    cluster.wait_caught_up();
    (0..3).for_each(|node| cluster.stop(node, LONG));
    (0..3).for_each(|node| fs::remove_file(cluster.data(node).join("log-0000000000000001")).expect("a segment"));
    (0..3).for_each(|node| cluster.start_node(node));
    wait_until(LONG, "the status names the plan", || {
        let (_, words) = said(cluster.cli(&["status", "-o", "json"]));
        words.contains("is set aside") && words.contains("raftkv recover plan")
    });
}
