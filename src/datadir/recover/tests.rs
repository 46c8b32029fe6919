//! Tests of recovery after a lost majority.

use std::path::{Path, PathBuf};

use base::disk::{Disk, VirtualDisk};
use kv::Store;
use protocol::command::Command;
use protocol::configuration::{Configuration, Learner};
use protocol::format::{ClusterIdentity, HardState, Member};
use protocol::pair::{WITNESS_LEVEL, Witness};
use protocol::{ClusterId, Entry, EntryKind, Incarnation, Index, NodeId, Position, Term};
use serde_json::json;
use storage::wal::{Options, Wal};
use storage::{losses, snapshot};

use super::plan::plan_on;
use super::save::save_on;
use super::survivor::Survivor;
use super::*;
use crate::data_directory::{DataDirectory, State};

const CLUSTER: ClusterId = ClusterId(5);

fn identity() -> ClusterIdentity {
    let member = |id: u32| Member {
        id: NodeId(id),
        incarnation: Incarnation(u64::from(id) + 100),
        client_address: format!("h{id}:1"),
        peer_address: format!("h{id}:2"),
    };
    ClusterIdentity { cluster: CLUSTER, members: (0..3).map(member).collect() }
}

/// Creates the data directory of a stopped node whose log has one update of the key `k` for each element of `terms`.
fn node(disk: &Disk, id: u32, terms: &[u64]) -> PathBuf {
    node_in(identity(), disk, id, terms)
}

fn node_in(identity: ClusterIdentity, disk: &Disk, id: u32, terms: &[u64]) -> PathBuf {
    node_with(identity, disk, id, &Vec::from_iter(terms.iter().map(|term| (*term, None))))
}

/// Each element of `entries` is a term, and a configuration in place of the update.
fn node_with(
    mut identity: ClusterIdentity,
    disk: &Disk,
    id: u32,
    entries: &[(u64, Option<&Configuration>)],
) -> PathBuf {
    let dir = PathBuf::from(format!("/node-{id}"));
    let (mut wal, found) = Wal::open(disk, &dir, Options::new(NodeId(id), u64::from(id) + 1)).expect("a log");
    identity.members[id as usize].incarnation = found.meta.incarnation;
    let hard_state = HardState { term: Term(9), ..HardState::default() };
    wal.push(Some(hard_state), Some(&identity), &[]).expect("it is new");
    wal.commit().expect("there is space");
    let mut before = Position::origin(CLUSTER);
    for (term, configuration) in entries {
        let value = format!("{term}");
        let mut body = Vec::new();
        match configuration {
            Some(configuration) => configuration.encode(&mut body),
            None => Command::Update { key: b"k", value: value.as_bytes() }.encode(&mut body),
        }
        let kind = if configuration.is_some() { EntryKind::Configuration } else { EntryKind::Command };
        let entry = Entry::after(&before, Term(*term), kind, body);
        before = entry.header.position();
        wal.push(None, None, &[entry]).expect("it follows");
    }
    wal.commit().expect("there is space");
    dir
}

/// Returns the plan for a cluster of three whose logs have these terms. No directory shows that it is a copy.
fn plan_for(logs: [&[u64]; 3]) -> Plan {
    let (disk, dirs) = three_nodes(logs);
    plan_on(&disk, &dirs).expect("all can be read")
}

fn identity_with_disks() -> ClusterIdentity {
    // A node's disk id is the same on every virtual disk.
    let scratch = disk();
    let mut identity = identity();
    for member in &mut identity.members {
        let dir = node(&scratch, member.id.0, &[1]);
        member.incarnation = Survivor::open(&scratch, &dir).expect("it can be read").meta().incarnation;
    }
    identity
}

fn three_nodes(logs: [&[u64]; 3]) -> (Disk, Vec<PathBuf>) {
    let identity = identity_with_disks();
    let disk = disk();
    let dirs = Vec::from_iter(logs.iter().zip(0..).map(|(terms, id)| node_in(identity.clone(), &disk, id, terms)));
    (disk, dirs)
}

fn disk() -> Disk {
    Disk::virtual_(VirtualDisk::new())
}

/// Returns the value and revision of `k` in a saved file.
fn value(disk: &Disk, file: &Path) -> (Vec<u8>, Index) {
    let store = Store::restore(snapshot::load(disk, file).expect("it is whole"));
    let found = store.get(b"k").expect("it was written");
    (found.value.to_vec(), found.revision)
}

/// The longer log may belong to a deposed leader.
#[test]
fn the_last_term_counts_before_the_length() {
    let disk = disk();
    let dirs = [node(&disk, 0, &[1, 1, 1, 1, 1]), node(&disk, 1, &[1, 1, 2])];
    let plan = plan_on(&disk, &dirs[..]).expect("both can be read");
    assert!(plan.json()["use"] == "/node-1" && plan.json()["last_index"] == 3, "{plan}");
    let plan = plan_on(&disk, &[node(&disk, 2, &[1, 2, 2, 2])]).expect("it can be read");
    assert!(!plan.is_majority() && plan.to_string().contains("recover save /node-2"), "{plan}");
    assert!(plan.to_string().contains("move each old data directory aside"), "{plan}");
}

#[test]
fn only_a_best_log_can_win_although_the_others_look_like_originals_c283() {
    let cases: [([&[u64]; 3], _); 4] = [
        ([&[1], &[1], &[1, 1]], json!([[0, 2], [1]])),
        ([&[1], &[1, 1], &[1, 1, 2]], json!([[1, 2], [0]])),
        ([&[1], &[1, 1], &[1, 1]], json!([[0, 1, 2], []])),
        ([&[1], &[1], &[1]], json!([[0, 1, 2], []])),
    ];
    for (logs, order) in cases {
        let plan = plan_for(logs);
        let start = &plan.json()["start"];
        assert_eq!(json!([start["first"], start["later"]]), order, "{plan}");
        assert_eq!(plan.is_majority(), start["later"] == json!([]), "{plan}");
        assert!(start["is_lossless"] == true && start["condition"] == "no directory is an older copy", "{start}");
        assert!(plan.to_string().contains("Nothing is lost, provided that no directory is an older copy."), "{plan}");
    }
}

#[test]
fn entries_that_the_best_log_lacks_are_listed_and_saved_before_the_start_c283() {
    let plan = plan_for([&[1, 2], &[1, 2], &[1, 1, 1]]);
    let json = plan.json();
    assert_eq!(json["discarded"], json!([{ "directory": "/node-2", "first_index": 2, "last_index": 3 }]), "{plan}");
    assert!(json["start"]["is_lossless"] == false && !plan.is_majority(), "{json}");
    let text = plan.to_string();
    let parts = ["discards the revisions 2 to 3 of /node-2", "3  update k", "recover save /node-2", "Start the nodes"];
    let places = parts.map(|part| text.find(part));
    assert!(places[0].is_some() && places.is_sorted() && !text.contains("Nothing is lost"), "{text}");
}

#[test]
fn a_new_cluster_is_not_said_to_have_entries_that_its_log_lacks_c283() {
    let disk = disk();
    let dirs = [node(&disk, 0, &[1, 1, 1]), node(&disk, 1, &[1, 2])];
    let text = plan_on(&disk, &dirs).expect("both can be read").to_string();
    assert!(text.contains("A new cluster discards the revisions 2 to 3 of /node-0"), "{text}");
    assert!(!text.contains("every committed write"), "{text}");
}

/// Copies repeat the terms that their originals have had. Both logs may then even end with the same term and index.
#[test]
fn a_term_with_two_leaders_is_a_fork_c283() {
    for intact in [&[1, 1, 2][..], &[1, 1, 2, 2], &[1, 1, 2, 3]] {
        let plan = plan_for([&[1, 2, 2], &[1, 2, 2], intact]);
        assert!(plan.json()["start"].is_null() && plan.to_string().contains("The histories have forked"), "{plan}");
    }
    let plan = plan_for([&[1, 2, 3], &[1, 2, 3], &[1, 2, 2]]);
    assert_eq!(plan.json()["forks"], json!([]), "they have parted within the term: {plan}");
}

/// The record may be from a start long ago, and the longer log may be a deposed leader's.
#[test]
fn a_fork_that_only_the_record_of_a_copy_suggests_is_not_called_certain_c283() {
    let cases: [(&[u64], bool); 2] = [(&[1, 1, 1], false), (&[1, 1, 2], true)];
    for (third, is_certain) in cases {
        let (disk, dirs) = three_nodes([&[1, 2, 2], &[1, 2, 2], third]);
        assert!(losses::record(&disk, &dirs[0], losses::Cause::Copy, Index(1), "it was a copy"));
        let text = plan_on(&disk, &dirs).expect("all can be read").to_string();
        assert!(text.contains("Do not start the nodes"), "{text}");
        assert_eq!(text.contains("The histories have forked"), is_certain, "{text}");
        assert_eq!(text.contains("remove that file"), !is_certain, "{text}");
    }
}

/// Each directory's member list has a wrong disk id for the other node, so only the chosen directory counts as a surviving voter.
#[test]
fn a_node_with_another_disk_id_does_not_count_towards_the_majority() {
    let disk = disk();
    let dirs = [node(&disk, 0, &[1, 1]), node(&disk, 1, &[1, 1, 1])];
    let plan = plan_on(&disk, &dirs[..]).expect("both can be read");
    assert_eq!(plan.json()["present"], json!([1]), "{plan}");
}

/// The log of a node that was rolled back has no damage, but starting the node does not bring its vote back.
#[test]
fn a_node_that_has_given_up_its_files_does_not_count_towards_the_majority() {
    for state in [State::Unmarked, State::Damaged, State::Rejoins, State::Removed] {
        let disk = disk();
        let first = node(&disk, 0, &[1, 1]);
        let identity = Survivor::open(&disk, &first).expect("it can be read").identity;
        let second = node_in(identity, &disk, 1, &[1, 1, 1]);
        let directory = DataDirectory::new(&disk, &first);
        match state {
            State::Unmarked => {}
            State::Rejoins => assert!(directory.set_aside("it was rolled back").is_ok()),
            marked => assert!(directory.create_marker(marked).is_ok()),
        }
        let plan = plan_on(&disk, &[first, second]).expect("both can be read");
        assert_eq!(plan.is_majority(), state == State::Unmarked, "{state:?}: {plan}");
        assert_eq!(plan.to_string().contains("it cannot vote"), state != State::Unmarked, "{state:?}: {plan}");
    }
}

#[test]
fn the_files_that_were_set_aside_are_used_until_the_new_copy_has_caught_up() {
    for (new_terms, newest) in [(&[1][..], "2"), (&[1, 1, 2, 3], "3")] {
        let disk = disk();
        let dir = node(&disk, 0, &[1, 1, 2]);
        DataDirectory::new(&disk, &dir).set_aside("it was rolled back").expect("there is space");
        node(&disk, 0, new_terms);
        let file = Path::new("/out/saved.snap");
        save_on(&disk, &dir, file, None, 1).expect("it can be read");
        assert_eq!(value(&disk, file).0, newest.as_bytes());
    }
}

#[test]
fn an_output_that_cannot_be_written_is_not_blamed_on_the_data() {
    let disk = disk();
    let dir = node(&disk, 0, &[1]);
    for file in ["/out/", "/out/.", "/out/..", "-"] {
        let refused = save_on(&disk, &dir, Path::new(file), None, 1);
        assert!(matches!(refused, Err(RecoverError::NotAFile(_))), "{file}: {refused:?}");
    }
    let denied = Failed::to("create", Path::new("/out/all.snap.partial"))(std::io::ErrorKind::PermissionDenied.into());
    let hint = RecoverError::Snapshot(denied.into()).hint();
    assert!(hint.starts_with("see the system's message"), "{hint}");
}

#[test]
fn the_whole_log_is_saved_or_a_part_of_it_and_the_directory_stays() {
    let disk = disk();
    let dir = node(&disk, 0, &[1, 1, 2, 3]);
    let names = disk.list(&dir).expect("it is there");
    let file = Path::new("/out/all.snap");
    let saved = save_on(&disk, &dir, file, None, 1).expect("it can be read");
    assert!(saved.json()["revision"] == 4, "{saved}");
    assert_eq!(value(&disk, file), (b"3".to_vec(), Index(4)));
    assert!(matches!(save_on(&disk, &dir, file, None, 1), Err(RecoverError::Exists(_))));
    let part = Path::new("/out/part.snap");
    save_on(&disk, &dir, part, Some(&notation::Point::Revision(Index(2))), 1).expect("it can be read");
    assert_eq!(value(&disk, part), (b"1".to_vec(), Index(2)));
    for until in [0, 5] {
        let refused =
            save_on(&disk, &dir, Path::new("/out/none.snap"), Some(&notation::Point::Revision(Index(until))), 1);
        assert!(matches!(refused, Err(RecoverError::Until { possible: (Index(1), Index(4)) })), "{refused:?}");
    }
    assert_eq!(disk.list(&dir).expect("it is there"), names);
    assert_eq!(disk.list(Path::new("/out")).expect("it is there").len(), 2, "nothing half-done is left");

    // Replaying from a snapshot gives the same state as replaying from the beginning.
    let own = dir.join("snapshot-0000000000000002");
    assert!(matches!(
        save_on(&disk, &dir, &own, Some(&notation::Point::Revision(Index(2))), 1),
        Err(RecoverError::Name(_))
    ));
    let from = disk.open(part).expect("it is there");
    let mut bytes = vec![0; from.size().expect("it can be read") as usize];
    from.read_at(0, &mut bytes).expect("it can be read");
    disk.create(&own).expect("it is new").write_at(0, &bytes).expect("there is space");
    let again = Path::new("/out/again.snap");
    save_on(&disk, &dir, again, None, 1).expect("it can be read");
    assert_eq!(value(&disk, again), (b"3".to_vec(), Index(4)));
    let plan = plan_on(&disk, &[dir]).expect("it can be read").json();
    assert!(plan["certain_index"] == 2 && plan["uncertain_writes"] == 2, "{plan}");
}

/// A damaged log is usable up to the damage, even after a restarted node has moved the log aside.
#[test]
fn what_is_before_the_damage_can_be_saved() {
    let disk = disk();
    let dir = node(&disk, 0, &[1, 1, 2, 3]);
    // Opening the log again records that it was synced up to its end.
    drop(Wal::open(&disk, &dir, Options::new(NodeId(0), 9)).expect("a log"));
    let log = disk.open(&dir.join("log-0000000000000001")).expect("it is there");
    let mut bytes = vec![0; log.size().expect("it can be read") as usize];
    log.read_at(0, &mut bytes).expect("it can be read");
    let last = bytes.windows(4).rposition(|four| four == b"rkvE").expect("an entry");
    log.write_at(last as u64 + 20, &[!bytes[last + 20]]).expect("there is space");
    let plan = plan_on(&disk, std::slice::from_ref(&dir)).expect("it can be read");
    assert!(plan.json()["last_index"] == 3 && plan.to_string().contains("revisions from 4 on are missing"), "{plan}");

    for name in disk.list(&dir).expect("it is there") {
        disk.move_to(&dir.join(name), &dir.join("damaged")).expect("it is there");
    }
    drop(Wal::open(&disk, &dir, Options::new(NodeId(0), 10)).expect("a new disk"));
    let file = Path::new("/out/saved.snap");
    let saved = save_on(&disk, &dir, file, None, 1).expect("it can be read");
    assert_eq!(value(&disk, file), (b"2".to_vec(), Index(3)));
    assert!(
        saved.json()["damage"].is_string() && saved.to_string().contains("revisions from 4 on are missing"),
        "{saved}"
    );
}

#[test]
fn a_start_is_not_said_to_have_the_writes_of_a_log_that_cannot_be_read_c283() {
    let (disk, dirs) = three_nodes([&[1], &[1], &[1, 1]]);
    disk.open(&dirs[2].join("log-0000000000000001")).and_then(|file| file.write_at(0, b"x")).expect("it is there");
    let text = plan_on(&disk, &dirs).expect("two can be read").to_string();
    assert!(text.contains("/node-2 could not be read, so keep it") && !text.contains("writes of them all"), "{text}");
}

#[test]
fn what_cannot_be_used_is_named() {
    let disk = disk();
    let good = node(&disk, 0, &[1, 1]);
    let damaged = node(&disk, 1, &[1, 1]);
    disk.open(&damaged.join("log-0000000000000001")).and_then(|file| file.write_at(0, b"x")).expect("it is there");
    let plan = plan_on(&disk, &[damaged.clone(), good.clone()]).expect("one can be read");
    assert_eq!(plan.json()["use"], "/node-0");
    assert!(plan.to_string().contains("damaged"), "{plan}");
    assert!(matches!(plan_on(&disk, &[damaged]), Err(RecoverError::Log(_))));
    assert!(matches!(plan_on(&disk, &["/none".into()]), Err(RecoverError::NoNode(_))));
    assert!(matches!(plan_on(&disk, &[good.clone(), good.clone()]), Err(RecoverError::Twice(..))));
    let lock = disk.lock_dir(&good).expect("nobody has it");
    assert!(matches!(plan_on(&disk, &[good]), Err(RecoverError::InUse(_))));
    drop(lock);
}

/// The configurations of the nodes 0 and 1 as a pair.
struct Pairings {
    identity: ClusterIdentity,
    armed: Configuration,
    /// By the node that has gone on alone.
    alone: [Configuration; 2],
}

impl Pairings {
    fn new() -> Pairings {
        let mut identity = identity_with_disks();
        identity.members.truncate(2);
        let mut armed = Configuration::of(&identity);
        let [endpoint, region, bucket, prefix] = ["http://store", "here", "b", "p"].map(str::to_owned);
        armed.level = WITNESS_LEVEL;
        armed.pairing.witness = Some(Witness { endpoint, region, bucket, prefix, id: 9 });
        armed.pairing.arm();
        let alone = [0, 1].map(|node| {
            let mut alone = armed.clone();
            let member = alone.voters.remove(1 - node);
            alone.pairing.is_armed = false;
            alone.pairing.demoted = Some(member.id);
            alone.learners.push(Learner { member, is_to_vote: true });
            alone
        });
        Pairings { identity, armed, alone }
    }

    /// Returns the plan for the first nodes, whose logs have these entries after the arming.
    fn plan(&self, logs: &[&[(u64, Option<&Configuration>)]]) -> (serde_json::Value, String) {
        let disk = disk();
        let whole = logs.iter().map(|log| [&[(1, Some(&self.armed))], *log].concat());
        let dirs = Vec::from_iter(whole.zip(0..).map(|(log, id)| node_with(self.identity.clone(), &disk, id, &log)));
        let plan = plan_on(&disk, &dirs).expect("all can be read");
        (plan.json(), plan.to_string())
    }
}

#[test]
fn one_directory_of_an_armed_pair_may_lack_writes_and_claims_first_c283() {
    let pair = Pairings::new();
    let (json, text) = pair.plan(&[&[(1, None)]]);
    assert!(json["start"].is_null() && json["claim"] == 0 && json["witness"]["location"] == "s3://b/p", "{json}");
    let parts = ["witness s3://b/p at http://store", "may have gone on alone", "witness claim", "recover save"];
    let places = parts.map(|part| text.find(part));
    assert!(places[0].is_some() && places.is_sorted() && !text.contains("Nothing is lost"), "{text}");

    let (json, text) = pair.plan(&[&[(1, None)], &[]]);
    assert!(json["start"]["is_lossless"] == true && json["claim"].is_null() && !text.contains("claim"), "{text}");
}

#[test]
fn a_new_cluster_is_not_said_to_have_the_writes_of_a_log_that_cannot_be_read_c283() {
    let (disk, dirs) = three_nodes([&[1], &[1, 1], &[1]]);
    disk.open(&dirs[1].join("log-0000000000000001")).and_then(|file| file.write_at(0, b"x")).expect("it is there");
    let text = plan_on(&disk, &dirs[..2]).expect("one can be read").to_string();
    assert!(text.contains("Use /node-0") && !text.contains("every committed write"), "{text}");
}

#[test]
fn the_member_that_has_gone_on_alone_outranks_a_longer_log_and_both_are_started_c283() {
    let pair = Pairings::new();
    let (json, text) = pair.plan(&[&[(1, None); 4], &[(2, Some(&pair.alone[1])), (2, None)]]);
    assert!(json["use"] == "/node-1" && json["start"]["first"] == json!([0, 1]), "{json}");
    assert!(text.contains("node 1 has gone on alone") && text.contains("Start the nodes that were found"), "{text}");
    assert!(text.contains("recover save /node-0 discarded-1.snap --keep-witness"), "{text}");
}

#[test]
fn the_directory_of_a_demoted_member_may_lack_writes_c283() {
    let pair = Pairings::new();
    let (json, text) = pair.plan(&[&[(2, Some(&pair.alone[1]))]]);
    assert!(json["start"].is_null() && json["claim"].is_null() && json["witness"]["alone"] == 1, "{json}");
    assert!(text.contains("only on its own disk") && text.contains("only the lost nodes had are gone"), "{text}");
}

/// A bucket that is rolled back lets both members win the ticket.
#[test]
fn two_members_that_have_both_gone_on_alone_have_forked_c283() {
    let pair = Pairings::new();
    let (json, text) = pair.plan(&[&[(2, Some(&pair.alone[0])), (2, None)], &[(3, Some(&pair.alone[1]))]]);
    assert!(json["start"].is_null() && text.contains("The histories have forked"), "{text}");
}
