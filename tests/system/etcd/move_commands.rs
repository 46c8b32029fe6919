//! `raftkv move check`, `freeze` and `cancel` against Debian's etcd 3.4.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use base::disk::Disk;
use etcd_format::{Alarm, Freeze, StoredCluster, read_cluster};
use serde_json::{Value, json};

use super::real_etcd::{RARE_COMMITS, RealEtcd};
use crate::harness::{Killed, LONG, assert_refused, raftkv, said, succeeded, text, wait_until};

const ACCEPT: &str = "--accept-unprotected-users";

fn object(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Runs a check, and returns the sorted kinds of its obstacles.
fn obstacles(etcd: &RealEtcd, words: &[&str]) -> String {
    let output = etcd.run_move(&[&["check", "-o", "json"], words].concat());
    let report = object(&output);
    let all = report["obstacles"].as_array().expect("a list");
    assert_eq!(output.status.code(), Some(if all.is_empty() { 0 } else { 9 }), "{report}");
    assert!(all.iter().all(|obstacle| obstacle["hint"] != ""), "{report}");
    let mut kinds = Vec::from_iter(all.iter().filter_map(|obstacle| obstacle["kind"].as_str()));
    kinds.sort_unstable();
    kinds.join(" ")
}

/// Runs a check, and returns the messages of its warnings.
fn warnings(etcd: &RealEtcd, words: &[&str]) -> Vec<String> {
    let report = object(&etcd.run_move(&[&["check", "-o", "json"], words].concat()));
    let all = report["warnings"].as_array().expect("a list");
    Vec::from_iter(all.iter().filter_map(|warning| warning["message"].as_str().map(str::to_owned)))
}

fn stored(etcd: &RealEtcd, member: usize) -> StoredCluster {
    read_cluster(&Disk::real(), &etcd.data(member).join("member/snap/db")).expect("a file of etcd")
}

fn put(etcd: &RealEtcd, key: &str, bytes: usize) {
    let path = etcd.dir.join("value");
    fs::write(&path, "v".repeat(bytes)).expect("a file");
    let value = File::open(path).expect("a file");
    succeeded(&etcd.client("etcdctl", 0).args(["put", key]).stdin(value).output().expect("etcdctl runs"));
}

fn http(etcd: &RealEtcd, request: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(etcd.ports.etcd(0)).expect("etcd listens");
    write!(stream, "{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("sent");
    let mut reply = String::new();
    stream.read_to_string(&mut reply).expect("a reply");
    assert!(reply.starts_with("HTTP/1.0 20"), "{reply}");
    reply
}

fn alarm(etcd: &RealEtcd, action: &str, kind: &str) {
    http(etcd, "POST /v3/maintenance/alarm", &json!({ "action": action, "memberID": 1, "alarm": kind }).to_string());
}

#[test]
fn a_freeze_and_its_end_are_in_the_file_of_every_member() {
    let Some(etcd) = RealEtcd::prepare("move-freeze", 3) else { return };
    let etcd = etcd.with_tls().with_flags(&RARE_COMMITS).started().with_users();
    put(&etcd, "k", 1);
    succeeded(&etcd.etcdctl(0, &["lease", "grant", "900"]));
    assert_refused(&etcd.run_move(&["freeze", "--yes"]), 9, ACCEPT);
    assert_refused(&etcd.run_move(&["freeze", ACCEPT]), 1, "NOT_CONFIRMED");
    put(&etcd, "k", 2);

    let (code, words) = said(etcd.run_move(&["freeze", "--yes", ACCEPT]));
    assert!(code == 0 && words.contains("is frozen at revision 3, on m0, m1, m2"), "{words}");
    assert!(words.contains("shortest TTL is 900 s") && words.matches("warning").count() == 2, "{words}");
    assert!(words.contains("etcd answers the call Status without a login"), "{words}");
    assert!(words.contains("the ETCD_* variables of m0, m1, m2 were not checked"), "{words}");
    assert!(words.lines().all(|line| line.len() <= 80), "{words}");
    let freeze = Freeze::new(Some(stored(&etcd, 0).auth_revision.expect("authentication is on")));
    for member in 0..3 {
        assert_eq!(stored(&etcd, member).alarms, [Alarm::Freeze(freeze)]);
        assert_refused(&etcd.etcdctl(member, &["del", "k"]), 1, "corrupt cluster");
        assert_eq!(succeeded(&etcd.etcdctl(member, &["get", "k"])), "k\nvv\n");
    }

    let again = object(&etcd.run_move(&["freeze", "-o", "json"]));
    assert_eq!(again["was_frozen"], true);
    assert_eq!(again["alarm_member_id"], freeze.member_id().to_string());
    // A repetition must not bless the users that have changed meanwhile.
    succeeded(&etcd.etcdctl(0, &["role", "add", "late"]));
    assert_refused(&etcd.run_move(&["freeze"]), 9, "UNSAFE_FREEZE");
    assert_eq!(obstacles(&etcd, &[]), "users_changed");
    succeeded(&etcd.etcdctl(0, &["snapshot", "save", "etcd.db"]));
    let restore = etcd.client(raftkv(), 0).args("snapshot restore etcd.db --id 0 --data new".split(' ')).output();
    assert_refused(&restore.expect("it runs"), 9, "USERS_CHANGED");

    for was_frozen in [true, false] {
        assert_eq!(object(&etcd.run_move(&["cancel", "-o", "json"]))["was_frozen"], was_frozen);
        assert!((0..3).all(|member| stored(&etcd, member).alarms.is_empty()));
    }
    assert_eq!(succeeded(&etcd.etcdctl(0, &["role", "list"])), "late\nroot\n", "C-214: the substitutes are gone");
    put(&etcd, "k", 3);
    assert_eq!(fs::read_dir(etcd.dir.join("tmp")).expect("a directory").count(), 0, "no snapshot is left");

    succeeded(&etcd.run_move(&["freeze", "--yes", ACCEPT, "--for-restore"]));
    assert_eq!(obstacles(&etcd, &[]), "passwords", "a freeze for a restore does not prepare a takeover");
}

#[test]
fn a_freeze_and_a_cancel_need_every_member_as_etcd() {
    let Some(etcd) = RealEtcd::prepare("move-absent", 3) else { return };
    let mut etcd = etcd.with_tls().started().with_users();
    let absent = format!("{} is unreachable", etcd.client_url(2));
    assert_eq!(obstacles(&etcd, &[ACCEPT, "--", "--name=m3"]), "not_member");
    etcd.stop(2);
    (0..2).for_each(|member| etcd.wait_until_serving(member));
    assert_refused(&etcd.run_move(&["freeze", "--yes", ACCEPT]), 9, &absent);
    put(&etcd, "k", 1);
    etcd.start(2);
    etcd.wait_until_serving(2);
    succeeded(&etcd.run_move(&["freeze", "--yes", ACCEPT]));

    etcd.kill(2);
    etcd.wait_until_serving(0);
    assert_refused(&etcd.run_move(&["cancel"]), 5, &absent);
    assert_refused(&etcd.run_move(&["freeze"]), 6, "effect: applied");
    etcd.start_raftkv(2);
    wait_until(LONG, "raftkv answers", || etcd.run_move(&["cancel"]).status.code() != Some(5));
    assert_refused(&etcd.run_move(&["cancel"]), 4, &format!("{} already runs raftkv", etcd.client_url(2)));
    assert_refused(&etcd.run_move(&["cancel"]), 4, "hint: if all members have run raftkv together");
    assert_refused(&etcd.etcdctl(0, &["del", "k"]), 1, "corrupt cluster");

    etcd.kill(2);
    etcd.start(2);
    etcd.wait_until_serving(2);
    succeeded(&etcd.run_move(&["cancel"]));
    put(&etcd, "k", 2);
}

#[test]
fn all_obstacles_are_named_at_once() {
    let Some(etcd) = RealEtcd::prepare("move-obstacles", 1) else { return };
    let etcd = etcd.with_flags(&["--enable-v2", "--max-request-bytes=11000000"]).started();
    assert_eq!(obstacles(&etcd, &[]), "");
    for (key, bytes) in [("storable", 1_600_000), (&"k".repeat(5_000), 1)] {
        put(&etcd, key, bytes);
    }
    let report = String::from_utf8(etcd.run_move(&["check"]).stdout).expect("text");
    assert!(report.contains("warning: etcd has a value of 1.5 MiB"), "{report}");
    // etcdctl sends at most 2 MiB.
    for key in ["one", "two"] {
        http(
            &etcd,
            "POST /v3/kv/put",
            &format!(r#"{{"key":"{}","value":"{}"}}"#, super::b64(key), "dnZ2".repeat(3_500_000)),
        );
    }
    let learner = ["member", "add", "late", "--learner", "--peer-urls", &etcd.peer_url(1)];
    for words in [&["user", "add", "a b:c"][..], &["user", "add", "default:c"], &["role", "add", "ä"], &learner] {
        succeeded(&etcd.etcdctl(0, words));
    }
    http(&etcd, "PUT /v2/keys/old?value=1", "");
    alarm(&etcd, "ACTIVATE", "NOSPACE");
    let in_data = [
        ("alarm", "NOSPACE is raised"),
        ("key", "one key has 5,000 bytes"),
        ("role", "the name `ä` is not ASCII"),
        ("user", "the name `a b` has a space"),
        ("user", "the name `default` is reserved"),
        ("value", "the value of `one` has 10 MB"),
        ("value", "the value of `two` has 10 MB"),
    ];
    let in_cluster = [("not_started", "the learner `late` has never run"), ("v2_keys", "the v2 store has a key")];
    let assert_obstacles = |words: &[&str], expected: &[(&str, &str)]| {
        let mut kinds = Vec::from_iter(expected.iter().map(|(kind, _)| *kind));
        kinds.sort_unstable();
        assert_eq!(obstacles(&etcd, words), kinds.join(" "), "expected one obstacle for each of {expected:#?}");
    };
    assert_obstacles(&[], &[&in_data[..], &in_cluster].concat());

    succeeded(&etcd.etcdctl(0, &["snapshot", "save", "etcd.db"]));
    assert_obstacles(&["etcd.db", "--for-restore"], &in_data);
    let etcdutl = format!("{}/etcdutl", etcd.dir.display());
    std::os::unix::fs::symlink(raftkv(), &etcdutl).expect("a link");
    for (program, line) in [(raftkv(), "verify"), (raftkv(), "restore --id 0 --data new"), (&etcdutl, "restore")] {
        let refused = etcd.client(program, 0).arg("snapshot").args(line.split(' ')).arg("etcd.db").output();
        for name in ["`one`", "`two`", "`kkk", "`a b`", "`default`", "the role"] {
            assert_refused(refused.as_ref().expect("it runs"), 2, name);
        }
    }
}

#[test]
fn the_settings_of_a_running_member_are_judged_in_every_form() {
    let Some(etcd) = RealEtcd::prepare("move-settings", 1) else { return };
    let etcd = etcd.with_tls().started();
    ["a", "b"].into_iter().for_each(|key| put(&etcd, key, 1_000_000));
    let write = |name: &str, text: String| fs::write(etcd.dir.join(name), text).expect("a file");
    for (more, kinds) in [
        ("--snapshot-count=10000 --discovery-srv=example.invalid", ""),
        ("--quota-backend-bytes=1500000 --peer-key-file=client.key", "settings state_limit"),
        ("--experimental-enable-v2v3=/v2 --tls-max-version=TLS1.2", "settings settings"),
        (
            "--tls-max-version=TLS1.2 --wal-dir=/fast --auth-token=jwt --peer-key-file=client.key",
            &["settings"; 4].join(" "),
        ),
    ] {
        let usual = etcd.flags(0);
        let flags = Vec::from_iter(usual.iter().map(String::as_str).chain(more.split(' ')));
        let pairs = flags.iter().filter_map(|flag| flag[2..].split_once('='));
        let lines = pairs.map(|(name, value)| format!("ETCD_{}=\"{value}\"", name.to_uppercase().replace('-', "_")));
        write("variables", Vec::from_iter(lines).join("\n"));
        write("pod", format!("spec:\n  containers:\n  - command:\n    - etcd\n    - {}\n", flags.join("\n    - ")));
        write("options", format!("ETCD_OPTS=\"{}\"\n", flags.join(" ")));
        let files = ["--env-file=variables", "--env-file=options", "--manifest=pod"].map(|flag| vec![flag]);
        for words in files.into_iter().chain([[&["--"], &flags[..]].concat()]) {
            assert_eq!(obstacles(&etcd, &words), kinds, "{words:?}");
        }
    }
    assert!(warnings(&etcd, &["--manifest=pod"]).iter().any(|warning| warning.contains("variables of m0")));
    write("etcd.yml", "data-dir: data-0\nquota-backend-bytes: 1500000\n".to_owned());
    write("raftkv.toml", "id = 0\ndata = \"new\"\nstate-bytes-max = \"1MiB\"\n".to_owned());
    for flag in ["--config-file=etcd.yml", "--config=raftkv.toml"] {
        assert_eq!(obstacles(&etcd, &[flag]), "state_limit", "{flag}");
    }
    succeeded(&etcd.etcdctl(0, &["snapshot", "save", "etcd.db"]));
    for verb in ["verify", "restore"] {
        let output = etcd.client(raftkv(), 0).args(["snapshot", verb, "etcd.db", "--config=raftkv.toml"]).output();
        let words = succeeded(&output.expect("it runs"));
        assert!(words.contains("but state-bytes-max is 1 MiB") && words.contains("MiB of disk"), "{words}");
    }
}

#[test]
fn etcdctls_flags_give_access_and_a_refusal_names_its_cause() {
    let Some(etcd) = RealEtcd::prepare("move-access", 1) else { return };
    let etcd = etcd.with_tls().started().with_users();
    let run = |line: &str| {
        let mut command = Command::new(raftkv());
        command.current_dir(&etcd.dir).env("ETCDCTL_CACERT", "absent");
        command.args(["--endpoints", &etcd.ports.etcd(0), "move", "check", ACCEPT, "--command-timeout=30s"]);
        command.args(line.split(' ')).output().expect("it runs")
    };
    let tls = "--cacert client.ca --cert client.cert --key client.key";
    succeeded(&run(&format!("{tls} --user root --password secret")));
    succeeded(&run("--tls-ca client.ca --tls-cert client.cert --tls-key client.key --user root:secret"));
    assert_refused(&run(&format!("{tls} --user root:wrong")), 7, "authentication failed");
    assert_refused(&etcd.run_move(&["freeze", "--yes", "--profile", "staging"]), 2, "reads no profile");
    assert_refused(&run(tls), 7, "--user");
    assert_refused(&run("--user root:secret"), 2, "ETCDCTL_CACERT absent");
}

#[test]
fn a_member_near_its_quota_or_with_old_members_in_its_file_is_an_obstacle() {
    let Some(old) = RealEtcd::prepare("move-old", 1).map(RealEtcd::started) else { return };
    let Some(new) = RealEtcd::prepare("move-restored", 1) else { return };
    succeeded(&old.etcdctl(0, &["snapshot", "save", "etcd.db"]));
    let flags = new.flags(0);
    let is_known = |flag: &&String| ["--name", "--data-dir", "--initial"].iter().any(|start| flag.starts_with(start));
    let mut restore = old.client("etcdctl", 0);
    succeeded(
        &restore
            .args(["snapshot", "restore", "etcd.db"])
            .args(flags.iter().filter(is_known))
            .output()
            .expect("it runs"),
    );
    let mut new = new.started();
    assert_eq!(obstacles(&new, &[]), "stored_members");
    put(&new, "k", 1_000_000);
    let frozen = new.run_move(&["freeze", "--yes", "--for-restore"]);
    assert!(succeeded(&frozen).contains("etcdctl snapshot save"), "{}", text(&frozen.stdout));

    let report = object(&new.run_move(&["check", "-o", "json"]));
    let quota = report["members"][0]["file_bytes"].as_u64().expect("a size") + 100_000;
    new.kill(0);
    let new = new.with_flags(&[&format!("--quota-backend-bytes={quota}")]).started();
    assert_eq!(obstacles(&new, &["--for-restore"]), "quota");
}

#[test]
fn other_alarms_are_noticed_and_never_ended() {
    let Some(etcd) = RealEtcd::prepare("move-alarms", 1).map(RealEtcd::started) else { return };
    let mut command = etcd.client(raftkv(), 0);
    command.args(["move", "freeze"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut asking = Killed(command.spawn().expect("it runs"));
    let mut lines = BufReader::new(asking.0.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == "found no obstacle"));
    alarm(&etcd, "ACTIVATE", "CORRUPT");
    asking.0.stdin.take().expect("a pipe").write_all(b"y\n").expect("an answer");
    assert!(lines.any(|line| line.contains("error[CHANGED]")));
    assert_eq!(object(&etcd.run_move(&["cancel", "-o", "json"]))["alarms"], json!(["CORRUPT"]));
    assert_eq!(stored(&etcd, 0).alarms, [Alarm::Other("CORRUPT")]);
    alarm(&etcd, "DEACTIVATE", "CORRUPT");

    succeeded(&etcd.run_move(&["freeze", "--yes"]));
    alarm(&etcd, "ACTIVATE", "NOSPACE");
    assert_refused(&etcd.run_move(&["freeze"]), 9, "the alarm NOSPACE");
    alarm(&etcd, "DEACTIVATE", "NOSPACE");
    put(&etcd, "thawed", 1);
    assert_refused(&etcd.run_move(&["freeze"]), 9, "accepts writes");
    assert_eq!(obstacles(&etcd, &[]), "thawed");
}

#[test]
fn a_running_members_refused_flag_stops_the_freeze_unless_it_will_change_c219() {
    let Some(mut etcd) = RealEtcd::prepare("move-flags", 2) else { return };
    etcd.start(0);
    etcd.more_flags = vec![format!("--wal-dir={}/fast", etcd.dir.display())];
    etcd.start(1);
    etcd.more_flags.clear();
    (0..2).for_each(|member| etcd.wait_until_serving(member));
    assert_refused(&etcd.run_move(&["freeze", "--yes"]), 9, "on m1, --wal-dir cannot be honoured");
    assert_eq!(obstacles(&etcd, &["--for-restore"]), "");
    put(&etcd, "k", 1);

    let flags = etcd.flags(1);
    let incomplete = Vec::from_iter(["--"].into_iter().chain(flags.iter().map(String::as_str)));
    let lack = "the given settings lack these flags of m1: --wal-dir";
    assert_eq!(warnings(&etcd, &incomplete), [lack, "the ETCD_* variables of m0, m1 were not checked"]);
    let flags = etcd.flags(0);
    let of_first = Vec::from_iter(["--flags-will-change", "--"].into_iter().chain(flags.iter().map(String::as_str)));
    let found = warnings(&etcd, &of_first);
    assert!(found[0].starts_with("on m1, --wal-dir"), "{found:?}");
    assert_eq!(found[1..], ["the ETCD_* variables of m1 were not checked"]);
    succeeded(&etcd.run_move(&["freeze", "--yes", "--flags-will-change"]));
    etcd.more_flags = vec!["--discovery-srv=example.invalid".to_owned()];
    (0..2).for_each(|member| etcd.kill(member));
    (0..2).for_each(|member| etcd.start_raftkv(member));
    etcd.wait_until_serving(1);
    assert_eq!(succeeded(&etcd.etcdctl(1, &["get", "k"])), "k\nv\n");
}

#[test]
fn the_members_files_are_compared_under_writes_and_without_a_scan_by_etcd_c218() {
    let Some(mut etcd) = RealEtcd::prepare("move-compare", 2) else { return };
    etcd.start(0);
    etcd.more_flags = vec!["--election-timeout=5000".to_owned()];
    etcd.start(1);
    (0..2).for_each(|member| etcd.wait_until_serving(member));
    let is_checked = AtomicBool::new(false);
    let (found, uncompared) = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_checked.load(Ordering::Relaxed) {
                http(&etcd, "POST /v3/kv/put", r#"{"key": "aw=="}"#);
            }
        });
        let output = etcd.run_move(&["check"]);
        is_checked.store(true, Ordering::Relaxed);
        (output.status.code(), text(&output.stdout).contains("not compared"))
    });
    assert_eq!((found, uncompared), (Some(0), false));

    // The second member raises this TTL to 8 s. The freeze keeps the lease from expiring.
    let freeze = json!({ "action": "ACTIVATE", "memberID": Freeze::new(None).member_id(), "alarm": "CORRUPT" });
    http(&etcd, "POST /v3/lease/grant", r#"{"ID": 7, "TTL": 7}"#);
    http(&etcd, "POST /v3/maintenance/alarm", &freeze.to_string());
    assert_eq!(obstacles(&etcd, &[]), "lease_ttl");
    succeeded(&etcd.run_move(&["cancel"]));
    let metrics = http(&etcd, "GET /metrics", "");
    for scan in ["hash", "hash_rev"] {
        assert!(metrics.contains(&format!("etcd_mvcc_{scan}_duration_seconds_count 0\n")), "{scan}");
    }
}

/// etcd 3.5.1 to 3.5.19 leave an added member without a name in the file, and a promoted one as a learner.
#[test]
fn outdated_names_and_learners_in_the_files_do_not_prevent_the_move_c218() {
    let Some(mut etcd) = RealEtcd::prepare("move-outdated", 2).map(RealEtcd::started) else { return };
    put(&etcd, "k", 1);
    succeeded(&etcd.run_move(&["freeze", "--yes"]));
    succeeded(&etcd.etcdctl(0, &["snapshot", "save", "etcd.db"]));
    (0..2).for_each(|member| etcd.kill(member));
    let files = (0..2).map(|member| etcd.data(member).join("member/snap/db")).chain([etcd.dir.join("etcd.db")]);
    // The record keeps its length, because the part that has the name and the client URLs is replaced.
    let current = format!(r#""name":"m1","clientURLs":["{}"]"#, etcd.client_url(1));
    let outdated = format!("{:1$}", r#""isLearner":true"#, current.len());
    for file in files {
        let mut bytes = fs::read(&file).expect("a file");
        while let Some(at) = bytes.windows(current.len()).position(|window| window == current.as_bytes()) {
            bytes[at..][..current.len()].copy_from_slice(outdated.as_bytes());
        }
        fs::write(file, bytes).expect("written");
    }
    assert!(stored(&etcd, 0).members.iter().any(|member| member.is_learner && member.name.is_empty()));
    let flags = etcd.flags(1);
    let words = ["etcd.db", "--skip-hash-check", "--"].into_iter().chain(flags.iter().map(String::as_str));
    assert_eq!(obstacles(&etcd, &Vec::from_iter(words)), "");
    (0..2).for_each(|member| etcd.start_raftkv(member));
    etcd.wait_until_serving(1);
    assert_eq!(succeeded(&etcd.etcdctl(1, &["get", "k"])), "k\nv\n");
}
