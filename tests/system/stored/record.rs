//! Makes the recordings with a released program. `.ci/record` runs this.

use std::process::Output;

use serde_json::Value;

use super::*;
use crate::harness::Killed;

/// Opening a recording dials its addresses, so they are outside the range of `Ports`.
const FIRST_PORT: u16 = 19_000;

struct Recorder<'a> {
    cluster: &'a mut Cluster,
    program: String,
    version: &'a str,
    /// The recording uses the features up to this level.
    expected: Expected,
}

#[test]
#[ignore = "it rewrites committed files: `.ci/record` runs it"]
fn record() {
    let name = std::env::var("RECORDING").expect("`.ci/record` sets it");
    let (version, variant) = name.split_once('-').unwrap_or((&name, ""));
    let level = match (variant.strip_prefix("level-"), version) {
        (Some(level), _) => level.parse().expect("a level"),
        (None, "0.1.0") => 0,
        (None, "0.2.0") => 4,
        (None, "0.3.0") => 6,
        (None, "0.4.0" | "0.5.0" | "0.6.0") => 7,
        (None, "0.7.0" | "0.8.0" | "0.9.0") => 9,
        (None, _) => 11,
    };
    match variant {
        "etcd" => record_deployed(&name, version),
        "pair" => record_pair(&name, version),
        _ => record_cluster(&name, version, level),
    }
}

fn record_cluster(name: &str, version: &str, level: u32) {
    let mut cluster = Cluster::prepare("record", 3, Setup::default());
    let mut recorder = Recorder::start(&mut cluster, version, level);
    // An archiver raises the level to 7.
    let archiver = (level >= 7 && version != "0.4.0").then(|| recorder.start_archiver());
    recorder.write_around_snapshots();
    if version == "0.1.0" {
        std::fs::write(recorder.cluster.dir.join("export"), recorder.run("export").stdout).expect("a file");
    } else {
        recorder.ok("snapshot save backup");
    }
    if archiver.is_some() {
        wait_until(LONG, "the archive is complete", || {
            let export = recorder.run("export --backup archive");
            export.status.success() && parse_export(&export.stdout) == recorder.expected.keys
        });
    }
    drop(archiver);
    recorder.finish(name);
}

/// The pair has failed over once, so its bucket has a ticket.
fn record_pair(name: &str, version: &str) {
    let mut pair = Pair::prepare("record", 2, &[], start_witness());
    let Pair { cluster, store } = &mut pair;
    let mut recorder = Recorder::start(cluster, version, 4);
    recorder.ok(&format!("witness set {} --s3-endpoint={} --region=us-east-1", pair::LOCATION, store.endpoint()));
    let wait_until_armed = |cluster: &Cluster| wait_until(LONG, "armed", || pair::fails_over(&cluster.ports.client(0)));
    wait_until_armed(recorder.cluster);
    recorder.cluster.kill(1);
    recorder.set("put", "alone", "1");
    recorder.start_node(1);
    wait_until_armed(recorder.cluster);
    recorder.write_around_snapshots();
    let as_text = |(name, bytes)| (name, String::from_utf8(bytes).expect("the objects are text"));
    // A stop of one node would let the other go on alone.
    recorder.cluster.kill_all();
    recorder.expected.objects = store.objects().into_iter().map(as_text).collect();
    recorder.expected.level = 10;
    pack(name, recorder.cluster, &recorder.expected);
}

/// From 0.5.0 on, the login raises the level to 8.
fn record_deployed(name: &str, version: &str) {
    let mut deployed = Deployed::prepare("record", 1);
    deployed.cluster.ports.base = FIRST_PORT;
    deployed.install(&releases::program(version));
    deployed.start_plain("--auth-token-ttl=7200");
    wait_until_ready(&deployed.cluster, 0);
    let mut etcd = Gateway::connect(&deployed.cluster, 0);
    etcd.put("anonymous", "1");
    etcd.call("auth/user/add", json!({ "name": "root", "password": PASSWORD }));
    etcd.call("auth/role/add", json!({ "name": "root" }));
    etcd.call("auth/user/grant", json!({ "user": "root", "role": "root" }));
    etcd.call("auth/enable", json!({}));
    etcd.log_in("root", PASSWORD);
    etcd.put("root", "1");
    deployed.cluster.stop(0, LONG);
    let keys = ["anonymous", "root"].map(|key| (key.to_owned(), "1".to_owned())).into();
    let level = if version == "0.4.0" { 7 } else { 8 };
    pack(name, &deployed.cluster, &Expected { level, keys, ..Expected::default() });
}

impl<'a> Recorder<'a> {
    fn start(cluster: &'a mut Cluster, version: &'a str, level: u32) -> Recorder<'a> {
        cluster.ports.base = FIRST_PORT;
        std::fs::write(cluster.dir.join("password"), PASSWORD).expect("a file");
        let expected = Expected { level, ..Expected::default() };
        let mut recorder = Recorder { cluster, program: releases::program(version), version, expected };
        (0..recorder.cluster.size).for_each(|node| recorder.start_node(node));
        wait_until(LONG, "a leader", || recorder.run("get missing").status.code() == Some(3));
        recorder
    }

    fn start_node(&mut self, node: usize) {
        let Expected { level, .. } = self.expected;
        let ports = &self.cluster.ports;
        let mut command = Command::new(&self.program);
        command.args(self.cluster.command(node).get_args());
        if level == 0 && self.version != "0.1.0" {
            command.arg("--cluster-level=hold");
        }
        if level >= 4 {
            command.arg(format!("--listen-redis=127.0.0.1:{}", ports.redis(node)));
        }
        if level >= 6 {
            command.args(["--listen-etcd", &ports.etcd(node)]);
        }
        if level >= 9 {
            command.arg("--etcd-request-bytes-max=2MiB");
        }
        self.cluster.start_as(node, command);
    }

    fn command(&self, endpoints: &str, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["--endpoints", endpoints, "--timeout=60s"]).args(line.split(' ')).current_dir(&self.cluster.dir);
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(&self.cluster.endpoints(), line).output().expect("it runs")
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn start_archiver(&self) -> Killed {
        let mut command = self.command(&self.cluster.endpoints(), "archive run archive --every=1s");
        let archiver = Killed(command.spawn().expect("it starts"));
        wait_until(LONG, "the archive has a base", || self.run("export --backup archive").status.success());
        archiver
    }

    fn expect(&mut self, key: &str, value: &str) {
        self.expected.keys.insert(key.to_owned(), value.to_owned());
    }

    fn set(&mut self, command: &str, key: &str, value: &str) {
        self.ok(&format!("{command} {key} {value}"));
        self.expect(key, value);
    }

    fn write_around_snapshots(&mut self) {
        self.write("snapshot");
        self.count_outage();
        for node in 0..self.cluster.size {
            let taken = self.command(&self.cluster.ports.client(node), "snapshot take").output().expect("it runs");
            succeeded(&taken);
        }
        self.write("log");
        self.count_outage();
    }

    /// From level 11, stops all nodes for long enough that the TTLs count it.
    fn count_outage(&mut self) {
        if self.expected.level < 11 {
            return;
        }
        self.cluster.kill_all();
        let stopped = std::time::Instant::now();
        wait_until(LONG, "the outage is long enough", || stopped.elapsed().as_secs() >= 6);
        (0..self.cluster.size).for_each(|node| self.start_node(node));
        self.ok("get snapshot/plain");
    }

    /// Uses each feature of the level once, on keys that begin with `part`, and waits until all nodes have them.
    fn write(&mut self, part: &str) {
        let level = self.expected.level;
        self.set("put", &format!("{part}/plain"), "first");
        self.set("update", &format!("{part}/plain"), "second");
        self.ok(&format!("put {part}/removed 1"));
        self.ok(&format!("remove {part}/removed"));
        self.ok(&format!("increment {part}/sum 7"));
        self.expect(&format!("{part}/sum"), "7");
        if level >= 3 {
            self.write_with_expiry(part);
        }
        if level >= 4 {
            self.ok(&format!("user add {part} --new-password-file password"));
            self.ok(&format!("user grant {part} admin "));
            self.expected.users.push(part.to_owned());
            let commands = format!("SET {part}/redis a; APPEND {part}/redis b");
            Resp::connect(self.cluster.ports.redis(0)).check(&commands, "+OK; :2");
            self.expect(&format!("{part}/redis"), "ab");
        }
        if level >= 6 {
            self.write_through_etcd(part);
        }
        for node in 0..self.cluster.size {
            let mut export = self.command(&self.cluster.ports.client(node), "export --local");
            let has_all = || parse_export(&export.output().expect("it runs").stdout) == self.expected.keys;
            wait_until(LONG, "the node has all keys", has_all);
        }
    }

    fn write_with_expiry(&mut self, part: &str) {
        let [expiring, leased] = ["expiring", "leased"].map(|key| format!("{part}/{key}"));
        self.set(&format!("put --ttl={TTL_SECONDS}s"), &expiring, "1");
        self.expected.expiring.push(expiring);
        let (command, flag) = if self.version == "0.2.0" { ("session", "owner") } else { ("lease", "lease") };
        let lease = self.ok(&format!("{command} open --ttl=1h"));
        self.set(&format!("put --{flag}={lease}"), &leased, "1");
        self.expected.leases.insert(leased, lease);
    }

    fn write_through_etcd(&mut self, part: &str) {
        wait_until_ready(self.cluster, 0);
        let mut etcd = Gateway::connect(self.cluster, 0);
        let key = format!("{part}/etcd");
        self.expected.past.insert(key.clone(), etcd.put(&key, "first"));
        let lease = etcd.call("lease/grant", json!({ "TTL": 3600 }));
        etcd.call("kv/put", json!({ "key": b64(&key), "value": b64("second"), "lease": lease["ID"] }));
        self.expect(&key, "second");
        if self.expected.level >= 9 {
            let (key, value) = (format!("{part}/large"), "v".repeat(1_600_000));
            etcd.put(&key, &value);
            self.expect(&key, &value);
        }
    }

    fn finish(self, name: &str) {
        let status: Value = serde_json::from_slice(&self.run("status -o json").stdout).expect("it is JSON");
        let level = status["nodes"][0]["counters"]["feature_level"].as_u64();
        assert!(level.is_none_or(|level| level == u64::from(self.expected.level)), "the level is {level:?}");
        self.cluster.kill(2);
        (0..2).for_each(|node| self.cluster.stop(node, LONG));
        pack(name, self.cluster, &self.expected);
    }
}

/// Packs the files. Their preallocated parts become holes, and the reserves of disk space are left out.
fn pack(name: &str, cluster: &Cluster, expected: &Expected) {
    std::fs::write(cluster.dir.join("expected.json"), serde_json::to_vec_pretty(expected).expect("JSON"))
        .expect("a file");
    let script = "find node-? -type f -size +16k -exec fallocate --dig-holes {} ';' && \
        ls -d expected.json node-? backup export archive 2>/dev/null | \
        tar -czf \"$0\" --sparse --owner=0 --group=0 --exclude='reserve-*' --exclude='*.sock' --files-from=-";
    let packed = Command::new("sh").args(["-c", script]).arg(recording(name)).current_dir(&cluster.dir).output();
    succeeded(&packed.expect("it runs"));
}
