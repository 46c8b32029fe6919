//! Operator tasks whose output must not mislead, and which must not lock users out.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::{Cluster, LONG, Setup, raftkv, said, wait_until};

/// Runs a line of `sh` in which `$0` is the program. Returns the exit code and all output.
fn shell(dir: &Path, line: &str) -> (i32, String) {
    let output = Command::new("sh").args(["-c", line, raftkv()]).current_dir(dir).stdin(Stdio::null()).output();
    let output = output.expect("the shell runs");
    said(output)
}

#[track_caller]
fn expect(dir: &Path, line: &str, code: i32, words: &str) {
    let (exit, said) = shell(dir, line);
    assert!(exit == code && said.contains(words), "{line}: exit code {exit}: {said}");
}

#[test]
fn backups_pass_through_pipes_and_a_restore_refuses_the_settings_of_an_added_node() {
    let cluster = Cluster::start("operators-pipes", 1);
    let (dir, kv) = (&cluster.dir, format!("$0 --endpoints {}", cluster.endpoints()));
    expect(dir, &format!("{kv} update k v --ttl 1h && {kv} snapshot save b"), 0, "");
    expect(dir, &format!("{kv} member add 0"), 4, "is already a member");
    expect(dir, "$0 snapshot inspect b", 0, "file date    20");
    assert!(!shell(dir, "$0 snapshot inspect b").1.contains("last write"), "log time is no date");
    expect(dir, "cat b | $0 snapshot verify /dev/stdin", 0, "every byte");
    expect(dir, "cat b b | $0 snapshot verify -", 9, "DAMAGED");
    expect(dir, "head -c 100 b | $0 snapshot inspect -", 9, "DAMAGED");
    expect(dir, "cat b | $0 snapshot restore /dev/stdin --data new --id 0", 0, "restored 1 keys");
    expect(dir, "$0 snapshot restore /dev/zero --data endless --id 0", 9, "DAMAGED");
    fs::write(dir.join("added.toml"), "id = 3\ndata = \"added\"\njoin = [\"127.0.0.1:1\"]\n").expect("a file");
    expect(dir, "$0 snapshot restore b --config added.toml", 78, "`peers`");
    expect(dir, "$0 config check --config added.toml", 0, "node 3, which joins");
    expect(dir, "$0 config check --id 0 --data d --listen-probes 127.0.0.1:7400", 78, "7400");
}

#[test]
fn times_to_live_are_shown_and_survive_export_and_import() {
    let cluster = Cluster::start("operators-ttl", 1);
    let (dir, kv) = (&cluster.dir, format!("$0 --endpoints {}", cluster.endpoints()));
    expect(dir, &format!("{kv} put k v --ttl 1h && {kv} put forever v && {kv} export >all && {kv} remove k"), 0, "");
    expect(dir, "head -n 1 all", 0, "{\"key\":\"forever\",\"value\":\"v\"}\n");
    expect(dir, &format!("{kv} import all"), 0, "");
    for command in ["get k", "scan k", "export k"] {
        expect(dir, &format!("{kv} {command} -o json"), 0, "\"ttl_ms\":3");
    }
}

#[test]
fn commands_name_the_failed_condition_the_blank_in_a_password_and_the_nodes_of_a_settings_file() {
    let cluster = Cluster::start("operators-words", 1);
    let (dir, kv) = (&cluster.dir, format!("$0 --endpoints {}", cluster.endpoints()));
    let conditions = r#"[{"key":"a","value":"1"},{"key":"b","version":1,"is":">="}]"#;
    fs::write(dir.join("t"), format!(r#"{{"if":{conditions},"then":[{{"op":"remove","key":"a"}}]}}"#)).expect("a file");
    expect(dir, &format!("{kv} put a 1 && {kv} transaction t"), 4, "condition 2 in \"if\", about the key `b`");
    expect(dir, &format!("echo 'long enough words ' | {kv} user add u --new-password-file -"), 0, "with whitespace");
    fs::write(dir.join("node.toml"), format!("id = 0\ndata = \"d\"\npeers = [\"{}\"]\n", cluster.peers()))
        .expect("a file");
    expect(dir, "RAFTKV_ENDPOINTS=unix:none $0 status --config node.toml", 0, &cluster.ports.client(0));
    expect(dir, "ulimit -d 160000; $0 config check --config node.toml --state-bytes-max 1GiB", 0, "warning: ");
}

#[test]
fn a_backup_that_is_ended_by_a_signal_leaves_no_file() {
    let cluster =
        Cluster::start_with("operators-signal", 1, Setup::with_flags(&["--snapshot-bytes-per-second", "1MiB"]));
    let fill = format!(
        "for k in 1 2 3 4; do head -c 1000000 /dev/urandom | $0 --endpoints {} put $k -; done",
        cluster.endpoints()
    );
    expect(&cluster.dir, &fill, 0, "");
    let (file, partial) = (cluster.dir.join("b"), cluster.dir.join("b.partial"));
    let mut save = cluster.client_command(&["snapshot", "save"]).arg(&file).spawn().expect("it runs");
    wait_until(LONG, "the transfer begins", || partial.metadata().is_ok_and(|it| it.len() > 0));
    cluster.signal(0, libc::SIGSTOP);
    shell(&cluster.dir, &format!("kill {}", save.id()));
    assert!(!save.wait().expect("it ends").success());
    assert!(!partial.exists() && !file.exists());
}

#[test]
fn a_renewed_certificate_keeps_its_names_or_says_which_it_drops() {
    let cluster = Cluster::prepare("operators-renewal", 1, Setup::default());
    let new = "$0 certificate new db1 --node";
    expect(&cluster.dir, &format!("$0 certificate new-authority && {new} --host kv.example,10.0.0.9"), 0, "");
    expect(&cluster.dir, &format!("{new} --force"), 0, "::1, kv.example, 10.0.0.9");
    expect(&cluster.dir, &format!("{new} --force --host kv.example"), 0, "not valid for 10.0.0.9");
}

#[test]
fn a_new_node_certificate_names_the_settings_that_it_needs() {
    let dir = tempfile::tempdir().expect("a directory");
    expect(dir.path(), "$0 certificate new-authority", 0, "");
    expect(dir.path(), "$0 certificate new db0 --node", 0, "in its settings tls-cert, tls-key and tls-ca\n");
    expect(dir.path(), "$0 certificate new db1 --node --cluster-name kv", 0, "set tls-cluster-name to kv");
}

#[test]
fn a_ca_key_of_another_type_is_refused_with_the_types_that_work() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca =
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -keyout ca.key -out ca.crt -subj /CN=a";
    let (code, words) = shell(dir.path(), &format!("{ca} && $0 certificate new app1"));
    assert!(code != 0 && words.contains("P-384"), "{words}");
}

#[test]
fn a_log_pattern_without_the_message_gets_a_warning_that_can_be_read() {
    let warning = "warning: --log-pattern has no %{message}";
    let cluster = Cluster::start_with("operators-pattern", 1, Setup::with_flags(&["--log-pattern", "%d [%p] %m%n"]));
    assert!(cluster.log(0).contains(warning), "{}", cluster.log(0));
    let check = |pattern| cluster.ok(&["config", "check", "--id=0", "--data=d", "--log-pattern", pattern]);
    assert!(check("{level} {message}").contains(warning));
    assert!(!check("%{message:40}").contains(warning));
}

#[test]
fn a_command_at_the_wrong_port_names_the_ports_that_work() {
    let mut cluster = Cluster::prepare("operators-ports", 1, Setup::default());
    let etcd = cluster.ports.etcd(0);
    cluster.start_node_with(0, &["--listen-etcd", &etcd]);
    cluster.wait_for_leader();
    expect(&cluster.dir, &format!("$0 --endpoints {} get k", cluster.ports.admin(0)), 5, "or the etcd port, not");
    expect(&cluster.dir, &format!("$0 --endpoints {etcd} put k v"), 0, "created");
}

#[test]
fn config_check_warns_if_the_stored_keys_exceed_the_limit() {
    let mut cluster = Cluster::start("operators-stored-keys", 1);
    cluster.wait_for_leader();
    // Only the snapshot and the log together exceed 2 MiB, and the replaced values do not count.
    let records = |prefix: &'static str| (0..12).map(move |number| (format!("{prefix}{number}"), "v".repeat(100_000)));
    cluster.import(records("a"));
    cluster.succeed("snapshot take");
    for _ in 0..3 {
        cluster.import(records("b"));
    }
    let check = |cluster: &Cluster| {
        let node = format!("--id 0 --data {} --peers {}", cluster.data(0).display(), cluster.peers());
        let line = format!("$0 config check {node} --state-bytes-max");
        let warning = "take 3 MiB, but are limited to 2 MiB, so new keys will be refused: raise state-bytes-max";
        expect(&cluster.dir, &format!("{line} 2MiB"), 0, warning);
        expect(&cluster.dir, &format!("{line} 3MiB"), 0, "all is well");
    };
    check(&cluster);
    cluster.stop(0, LONG);
    check(&cluster);
}
