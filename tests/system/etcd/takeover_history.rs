//! What the clients and the operator of Debian's etcd meet in a takeover: its history, a missing member, and the files
//! of another user.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::real_etcd::RealEtcd;
use crate::harness::{Killed, LONG, raftkv, succeeded, wait_until};

const NOBODY: u32 = 65_534;

fn run(etcd: &RealEtcd, line: &str) -> String {
    succeeded(&etcd.etcdctl(0, &Vec::from_iter(line.split(' '))))
}

/// Freezes etcd, kills all its `size` members, and starts the first `swapped` of them as raftkv.
fn swap(etcd: &mut RealEtcd, size: usize, swapped: usize) {
    succeeded(&etcd.run_move(&["freeze", "--yes"]));
    (0..size).for_each(|member| etcd.kill(member));
    (0..swapped).for_each(|member| etcd.start_raftkv(member));
}

/// A running `etcdctl`, whose output goes to a file.
struct Client {
    _process: Killed,
    output: std::path::PathBuf,
}

impl Client {
    fn start(etcd: &RealEtcd, name: &str, line: &str) -> Client {
        let output = etcd.dir.join(name);
        let file = fs::File::create(&output).expect("a file");
        let process = etcd.client("etcdctl", 0).args(line.split(' ')).stdout(file).spawn().expect("etcdctl runs");
        Client { _process: Killed(process), output }
    }

    /// Returns the output once it has `text`.
    fn wait_for(&self, text: &str) -> String {
        let read = || fs::read_to_string(&self.output).ok().filter(|output| output.contains(text));
        testkit::wait_for(LONG, text, read)
    }
}

#[test]
fn a_watch_and_the_waiter_for_a_lock_live_through_the_way_back_c340() {
    let Some(mut etcd) = RealEtcd::prepare("move-back-history", 1) else { return };
    etcd.start_raftkv(0);
    etcd.wait_until_serving(0);
    run(&etcd, "put k before");
    let watch = Client::start(&etcd, "watch", "watch k --rev=1 --prev-kv");
    watch.wait_for("before");
    let holder = Client::start(&etcd, "holder", "lock --ttl=600 door");
    let held = holder.wait_for("\n");
    let waiter = Client::start(&etcd, "waiter", "lock --ttl=600 door");
    wait_until(LONG, "the waiter queues", || run(&etcd, "get --prefix door --keys-only").matches("door").count() == 2);
    run(&etcd, "put other 1");

    succeeded(&etcd.run_move(&["back", "restore.db", "--yes"]));
    etcd.kill(0);
    fs::remove_dir_all(etcd.data(0)).expect("removed");
    let url = etcd.peer_url(0);
    let member = format!("--name=m0 --initial-cluster=m0={url} --initial-advertise-peer-urls={url}");
    run(&etcd, &format!("snapshot restore restore.db --data-dir=data-0 {member}"));
    etcd.start(0);
    etcd.wait_until_serving(0);
    let is_warned = || succeeded(&etcd.run_move(&["check"])).contains("no write since its restore");
    assert!(is_warned());
    run(&etcd, "put k after");
    assert!(!is_warned());
    assert_eq!(watch.wait_for("after\n"), "PUT\nk\nbefore\nPUT\nk\nbefore\nk\nafter\n");
    run(&etcd, &format!("del {}", held.trim()));
    waiter.wait_for("door/");
}

#[test]
fn a_watch_and_the_waiter_for_a_lock_go_on_c215() {
    let Some(mut etcd) = RealEtcd::prepare("takeover-history", 1).map(RealEtcd::started) else { return };
    run(&etcd, "put k old");
    run(&etcd, "put other 1");
    run(&etcd, "compact 2");
    let lease = run(&etcd, "lease grant 600").split(' ').nth(1).expect("an id").to_owned();
    run(&etcd, &format!("put k leased --lease {lease}"));
    run(&etcd, &format!("lease revoke {lease}"));
    run(&etcd, "put k before");
    let replay = "watch k --rev=3 --prev-kv";
    let watch = Client::start(&etcd, "watch", replay);
    watch.wait_for("before");
    let holder = Client::start(&etcd, "holder", "lock --ttl=600 door");
    let held = holder.wait_for("\n");
    let waiter = Client::start(&etcd, "waiter", "lock --ttl=600 door");
    wait_until(LONG, "the waiter queues", || run(&etcd, "get --prefix door --keys-only").matches("door").count() == 2);
    // The watches are now behind the store's revision, although they have missed nothing.
    run(&etcd, "put other 2");
    run(&etcd, "put other 3");
    let read_past = |etcd: &RealEtcd| {
        let reply: serde_json::Value = serde_json::from_str(&run(etcd, "get k --rev=4 -w json")).expect("JSON");
        (reply["kvs"].clone(), reply["header"]["revision"].clone())
    };
    let past = read_past(&etcd);

    swap(&mut etcd, 1, 1);
    etcd.wait_until_serving(0);
    assert_eq!(read_past(&etcd), past);
    run(&etcd, "put k after");
    let events = watch.wait_for("after\n");
    assert_eq!(events, "PUT\nk\nold\nk\nleased\nDELETE\nk\nleased\nk\n\nPUT\nk\nbefore\nPUT\nk\nbefore\nk\nafter\n");
    run(&etcd, &format!("del {}", held.trim()));
    waiter.wait_for("door/");

    etcd.stop(0);
    etcd.start_raftkv(0);
    etcd.wait_until_serving(0);
    assert_eq!(Client::start(&etcd, "again", replay).wait_for("after\n"), events);
}

#[test]
fn a_founder_names_the_missing_member_and_a_way_back_that_works_c217() {
    let Some(mut etcd) = RealEtcd::prepare("takeover-missing", 3).map(RealEtcd::started) else { return };
    let listed = run(&etcd, "member list");
    let lost = listed.lines().find(|line| line.contains(", m2,")).and_then(|line| line.split(',').next());
    swap(&mut etcd, 3, 2);
    let advice = format!("waiting for {}. Start raftkv on every member in etcd's file", etcd.ports.peer(2));
    let says_it = |text: &str| text.contains(&advice) && text.contains("`raftkv move cancel`");
    wait_until(LONG, "the status says it", || {
        let status = Command::new(raftkv()).args(["status", "-o", "json", "--endpoints", &etcd.ports.etcd(0)]).output();
        says_it(&String::from_utf8_lossy(&status.expect("raftkv runs").stdout))
    });
    wait_until(LONG, "a log says it", || {
        (0..2).any(|member| says_it(&fs::read_to_string(etcd.log_file(member)).expect("a log")))
    });

    (0..2).for_each(|member| etcd.kill(member));
    (0..2).for_each(|member| etcd.start(member));
    etcd.wait_until_serving(0);
    let removal = ["member", "remove", lost.expect("it is listed")];
    wait_until(LONG, "the member is removed", || etcd.etcdctl(0, &removal).status.success());
    succeeded(&etcd.run_move(&["cancel"]));
    run(&etcd, "put k value");
}

#[test]
fn a_conversion_that_root_has_left_is_not_taken_for_absent() {
    if !rustix::process::geteuid().is_root() {
        return testkit::skip("takeover-root", "it needs root");
    }
    let Some(mut etcd) = RealEtcd::prepare("takeover-root", 2).map(RealEtcd::started) else { return };
    swap(&mut etcd, 2, 0);
    // Another user may be unable to reach the directory of the build.
    let public = tempfile::tempdir().expect("a directory");
    fs::set_permissions(public.path(), fs::Permissions::from_mode(0o755)).expect("permissions");
    let program = public.path().join("etcd");
    let data = public.path().join("data");
    let shell = |line: &str| succeeded(&Command::new("sh").args(["-c", line]).output().expect("sh runs"));
    shell(&format!("cp '{}' '{}'", raftkv(), program.display()));
    shell(&format!("cp -a '{}' '{1}' && chown -R {NOBODY}:{NOBODY} '{1}'", etcd.data(0).display(), data.display()));
    etcd.more_flags = vec![format!("--data-dir={}", data.display())];
    let mut start = |user: u32, line: &str| {
        fs::remove_file(etcd.log_file(0)).expect("removed");
        let mut command = Command::new(&program);
        command.uid(user).gid(user).current_dir(public.path());
        etcd.start_with(0, command);
        let read = || fs::read_to_string(etcd.log_file(0)).ok().filter(|log| log.contains(line) && log.ends_with('\n'));
        let log = testkit::wait_for(LONG, line, read);
        etcd.kill(0);
        log
    };
    start(0, "listens for clients");
    let refusal = start(NOBODY, "Permission denied");
    let (_, remedy) = refusal.split_once("run as root: ").expect("a remedy");
    shell(remedy.lines().next().expect("a command"));
    start(NOBODY, "converted already");
}
