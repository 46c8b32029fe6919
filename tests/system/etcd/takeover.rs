//! Members of Debian's etcd are frozen, and started again as raftkv.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;
use testkit::wait_for;

use super::real_etcd::{RARE_COMMITS, RealEtcd};
use super::text;
use crate::harness::{Killed, LONG, assert_refused, raftkv, succeeded, wait_until};

/// The keys that acknowledged writes have left, each with its lease or 0.
type Ledger = BTreeMap<String, i64>;

fn freeze(etcd: &RealEtcd) {
    succeeded(&etcd.run_move(&["freeze", "--yes", "--accept-unprotected-users"]));
}

fn swap(etcd: &mut RealEtcd, member: usize) {
    etcd.kill(member);
    fs::remove_file(etcd.log_file(member)).expect("removed");
    etcd.start_raftkv(member);
}

fn log(etcd: &RealEtcd, member: usize) -> String {
    fs::read_to_string(etcd.log_file(member)).expect("a log")
}

fn wait_for_line(etcd: &RealEtcd, member: usize, line: &str) {
    wait_until(LONG, line, || log(etcd, member).contains(line));
}

fn status(etcd: &RealEtcd) -> String {
    let output = Command::new(raftkv()).args(["status", "-o", "json", "--endpoints", &etcd.ports.etcd(0)]).output();
    String::from_utf8(output.expect("raftkv runs").stdout).expect("text")
}

fn exit_code(etcd: &mut RealEtcd, member: usize) -> Option<i32> {
    wait_for(LONG, "the member ends", || etcd.ended(member)).code()
}

fn call(etcd: &RealEtcd, member: usize, line: &str) -> Value {
    try_call(etcd, member, line).expect("etcd is not frozen")
}

/// Returns `None` if the freeze has refused the call.
fn try_call(etcd: &RealEtcd, member: usize, line: &str) -> Option<Value> {
    let output = etcd.etcdctl(member, &Vec::from_iter(line.split(' ').chain(["-w", "json"])));
    let is_refused = String::from_utf8_lossy(&output.stderr).contains("corrupt cluster");
    (!is_refused).then(|| serde_json::from_str(&succeeded(&output)).expect("JSON"))
}

/// Returns all keys with their values, revisions, versions and leases.
fn keys(etcd: &RealEtcd, member: usize) -> Value {
    etcd.wait_until_serving(member);
    call(etcd, member, "get --prefix k")["kvs"].take()
}

/// Puts keys with and without leases, and removes some by a delete and by a revocation. Returns `None` at the freeze.
fn write_round(etcd: &RealEtcd, member: usize, round: usize, ledger: &mut Ledger) -> Option<()> {
    let call = |line: String| try_call(etcd, member, &line);
    let key = |name| format!("k/{member}/{round}/{name}");
    let grant = || call("lease grant 3600".to_owned()).map(|lease| lease["ID"].as_i64().expect("an id"));
    let revoked = grant()?;
    for (name, lease) in [("plain", 0), ("deleted", 0), ("leased", grant()?), ("revoked", revoked)] {
        call(format!("put {} {name} --lease {lease:x}", key(name)))?;
        ledger.insert(key(name), lease);
    }
    call(format!("del {}", key("deleted")))?;
    ledger.remove(&key("deleted"));
    call(format!("lease revoke {revoked:x}"))?;
    ledger.remove(&key("revoked"));
    Some(())
}

/// Freezes etcd while a client writes through each member.
fn freeze_under_load(etcd: &RealEtcd, size: usize) -> Ledger {
    let busy = &AtomicUsize::new(0);
    let deadline = std::time::Instant::now() + 2 * LONG;
    let write = move |member| {
        let mut ledger = Ledger::new();
        let mut round = 0;
        while write_round(etcd, member, round, &mut ledger).is_some() {
            assert!(std::time::Instant::now() < deadline, "the freeze ends the writes");
            busy.fetch_add(usize::from(round == 0), Ordering::Relaxed);
            round += 1;
        }
        ledger
    };
    std::thread::scope(|scope| {
        let writers = Vec::from_iter((0..size).map(|member| scope.spawn(move || write(member))));
        wait_until(LONG, "all clients write", || busy.load(Ordering::Relaxed) == size);
        freeze(etcd);
        writers.into_iter().flat_map(|writer| writer.join().expect("no write fails")).collect()
    })
}

fn keeps_the_ledger(order: &[usize]) {
    let Some(etcd) = RealEtcd::prepare("takeover-ledger", order.len()) else { return };
    let mut etcd = etcd.with_tls().with_flags(&RARE_COMMITS).started().with_users();
    let ledger = freeze_under_load(&etcd, order.len());
    let before = keys(&etcd, 0);
    for &member in order {
        // The flags know no other member, as on kubeadm's first host.
        let state = if member == 0 { "new" } else { "existing" };
        etcd.more_flags = vec![
            format!("--initial-cluster=m{member}={}", etcd.peer_url(member)),
            format!("--initial-cluster-state={state}"),
        ];
        swap(&mut etcd, member);
        wait_for_line(&etcd, member, "listens for clients");
    }
    for &member in order {
        let after = keys(&etcd, member);
        let entry = |pair: &Value| (text(&pair["key"]), pair["lease"].as_i64().unwrap_or(0));
        assert_eq!(Ledger::from_iter(after.as_array().expect("keys").iter().map(entry)), ledger);
        assert_eq!(after, before);
        call(&etcd, member, "put new value");
    }
    let (key, lease) = ledger.iter().find(|(_, lease)| **lease != 0).expect("a lease");
    call(&etcd, 0, &format!("lease revoke {lease:x}"));
    assert_eq!(succeeded(&etcd.etcdctl(0, &["get", key])), "");
    assert_eq!(succeeded(&etcd.etcdctl(0, &["role", "list"])), "root\n", "C-214: the substitutes are gone");
    let rejected = etcd.client("etcdctl", 0).env_remove("ETCDCTL_USER").args(["get", "new"]).output();
    assert!(!rejected.expect("etcdctl runs").status.success(), "authentication stays on");
}

#[test]
fn a_sole_member_keeps_every_acknowledged_write_c210() {
    keeps_the_ledger(&[0]);
}

#[test]
fn three_members_keep_every_acknowledged_write_c210() {
    keeps_the_ledger(&[1, 0, 2]);
}

#[test]
#[ignore = "slow"]
fn the_members_can_be_swapped_in_any_order_c211() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        keeps_the_ledger(&order);
    }
}

#[test]
fn a_cancelled_move_is_repeated_with_the_writes_since_c211() {
    let Some(mut etcd) = RealEtcd::prepare("takeover-again", 3).map(RealEtcd::started) else { return };
    call(&etcd, 0, "put k first");
    freeze(&etcd);
    for member in [0, 1] {
        swap(&mut etcd, member);
        wait_for_line(&etcd, member, "listens for clients");
    }
    wait_for_line(&etcd, 0, "connected with node 1");
    assert!(status(&etcd).contains(r#""keys":1,"#), "a waiting founder shows its data: {}", status(&etcd));
    for member in [0, 1] {
        etcd.kill(member);
        etcd.start(member);
    }
    (0..3).for_each(|member| etcd.wait_until_serving(member));
    succeeded(&etcd.run_move(&["cancel"]));
    call(&etcd, 0, "put k second");

    swap(&mut etcd, 0);
    assert_eq!(exit_code(&mut etcd, 0), Some(78));
    assert!(log(&etcd, 0).contains("raftkv move freeze"), "{}", log(&etcd, 0));
    etcd.start(0);
    (0..3).for_each(|member| etcd.wait_until_serving(member));
    freeze(&etcd);
    // etcd has ignored this flag since its first start.
    etcd.more_flags = vec![format!("--initial-advertise-peer-urls=http://{}", etcd.ports.client(0))];
    (0..3).for_each(|member| swap(&mut etcd, member));
    assert_eq!(text(&keys(&etcd, 0)[0]["value"]), "second");
    assert_refused(&etcd.run_move(&["cancel"]), 4, "raftkv");
}

#[test]
fn a_watch_resumes_and_etcd_no_longer_starts_c213() {
    let Some(mut etcd) = RealEtcd::prepare("takeover-watch", 1).map(RealEtcd::started) else { return };
    call(&etcd, 0, "put other compacted");
    call(&etcd, 0, "put other kept");
    succeeded(&etcd.etcdctl(0, &["compact", "3"]));
    call(&etcd, 0, "put k before");
    let watch = |etcd: &RealEtcd, from: &str| {
        let file = fs::File::options().create(true).append(true).open(etcd.dir.join("events")).expect("a file");
        let mut command = etcd.client("etcdctl", 0);
        command.args(["watch", "k", "--rev", from]).stdout(file.try_clone().expect("a file")).stderr(file);
        Killed(command.spawn().expect("etcdctl runs"))
    };
    let path = etcd.dir.join("events");
    let expect = |text| wait_until(LONG, text, || fs::read_to_string(&path).expect("a file").contains(text));
    let _current = watch(&etcd, "3");
    expect("k\nbefore");
    freeze(&etcd);
    swap(&mut etcd, 0);
    etcd.wait_until_serving(0);
    call(&etcd, 0, "put k after");
    expect("k\nafter");
    let _outdated = watch(&etcd, "2");
    expect("has been compacted");

    let copy = etcd.data(0).join("member/etcd-copy");
    assert!(status(&etcd).contains(copy.to_str().expect("text")), "{}", status(&etcd));
    fs::remove_dir_all(copy).expect("removed");
    assert!(!status(&etcd).contains("etcd_copy"), "{}", status(&etcd));

    etcd.stop(0);
    etcd.start(0);
    assert_ne!(exit_code(&mut etcd, 0), Some(0));
    etcd.start_raftkv(0);
    assert_eq!(text(&keys(&etcd, 0)[0]["value"]), "after");
}

#[test]
fn founders_whose_files_differ_wait_and_can_go_back_c211() {
    let Some(mut etcd) = RealEtcd::prepare("takeover-differ", 2).map(RealEtcd::started) else { return };
    call(&etcd, 0, "put k precious");
    freeze(&etcd);
    // A script that restarts one service after the other must not wait for the cluster.
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("notify");
    let manager = UnixDatagram::bind(&path).expect("a socket");
    manager.set_read_timeout(Some(LONG)).expect("a timeout");
    let mut service = Command::new(etcd.dir.join("etcd"));
    service.env("NOTIFY_SOCKET", &path);
    etcd.kill(0);
    etcd.start_with(0, service);
    let mut message = [0; 1024];
    wait_until(LONG, "the start ends", || manager.recv(&mut message).is_ok() && message.starts_with(b"READY=1"));

    etcd.kill(1);
    let database = etcd.data(1).join("member/snap/db");
    let mut bytes = fs::read(&database).expect("a file");
    while let Some(at) = bytes.windows(8).position(|window| window == b"precious") {
        bytes[at] ^= 1;
    }
    fs::write(database, bytes).expect("written");
    etcd.start_raftkv(1);
    wait_for_line(&etcd, 0, "their files differ");
    (0..2).for_each(|member| etcd.kill(member));
    (0..2).for_each(|member| etcd.start(member));
    assert_eq!(text(&keys(&etcd, 0)[0]["value"]), "precious");
    etcd.wait_until_serving(1);
    let report = etcd.run_move(&["check"]);
    assert!(String::from_utf8_lossy(&report.stdout).contains("the keys of the members"), "{report:?}");
}

#[test]
fn a_member_goes_on_alone_if_another_is_lost_c211() {
    let Some(mut etcd) = RealEtcd::prepare("takeover-forced", 2).map(RealEtcd::started) else { return };
    call(&etcd, 0, "put k value");
    freeze(&etcd);
    etcd.kill(1);
    etcd.more_flags = vec!["--force-new-cluster".to_owned()];
    swap(&mut etcd, 0);
    assert_eq!(text(&keys(&etcd, 0)[0]["value"]), "value");
    call(&etcd, 0, "put k newer");
    etcd.more_flags.clear();
    swap(&mut etcd, 0);
    assert_eq!(text(&keys(&etcd, 0)[0]["value"]), "newer");
}

/// Kills a member just before each step that changes a name in its directory, and starts it again.
fn survives_a_kill_at_each_step(size: usize, victim: usize) {
    let Some(mut etcd) = RealEtcd::prepare("takeover-kills", size).map(RealEtcd::started) else { return };
    call(&etcd, 0, "put k value");
    freeze(&etcd);
    let before = keys(&etcd, 0);
    (0..size).for_each(|member| etcd.kill(member));
    (0..size).for_each(|member| fs::rename(etcd.data(member), etcd.data(size + member)).expect("moved"));
    for (calls, name) in [
        ("mkdir", "member.tmp"),
        ("rename", "member.tmp"),
        ("mkdir", "etcd-copy"),
        ("link", "wal/0000000000000000-0000000000000000.wal"),
        ("rename", "snap/db.tmp.raftkv"),
        ("unlink", "wal/0000000000000000-0000000000000000.wal"),
        ("unlink", "raftkv/FROM-ETCD"),
    ] {
        for member in 0..size {
            let copy = Command::new("cp").arg("-a").arg(etcd.data(size + member)).arg(etcd.data(member)).output();
            succeeded(&copy.expect("cp runs"));
        }
        // With -D, the member itself is the child, and so ends with the test.
        let mut traced = Command::new("strace");
        traced.args(["-D", "-f", "-e", &format!("inject=/^{calls}:signal=KILL"), "-o", "/dev/null", "-P"]);
        traced.arg(etcd.data(victim).join("member").join(name)).arg(etcd.dir.join("etcd"));
        etcd.start_with(victim, traced);
        (0..size).filter(|member| *member != victim).for_each(|member| etcd.start_raftkv(member));
        assert_eq!(exit_code(&mut etcd, victim), None, "{calls} {name}");
        etcd.start_raftkv(victim);
        (0..size).for_each(|member| assert_eq!(keys(&etcd, member), before, "{calls} {name}"));
        for member in 0..size {
            etcd.kill(member);
            fs::remove_dir_all(etcd.data(member)).expect("removed");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_member_may_be_killed_at_each_step_c212() {
    if testkit::is_installed_for("takeover-kills", "strace") {
        survives_a_kill_at_each_step(1, 0);
        // The first founder creates the cluster identity, and the others receive it.
        survives_a_kill_at_each_step(3, 0);
        survives_a_kill_at_each_step(3, 2);
    }
}
