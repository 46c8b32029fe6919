//! Keys, values and records as people type, save and pipe them, from the command line to the store and back.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use testkit::wait_for;

use crate::harness::{Cluster, assert_refused, succeeded, text};

/// Runs the client with `input` on its standard input.
fn piped(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = cluster.client_command(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the client runs");
    // The client may exit before it has read everything.
    let _ = child.stdin.take().expect("a pipe").write_all(input);
    child.wait_with_output().expect("it ends")
}

fn file(cluster: &Cluster, name: &str, content: &[u8]) -> String {
    let path = cluster.dir.join(name);
    fs::write(&path, content).expect("written");
    path.display().to_string()
}

#[test]
fn every_command_accepts_the_output_of_the_others() {
    let cluster = Cluster::start("input-printed", 1);
    let config = "port = 80\n\n[names]\n\tfirst = 'a'\n";
    let certificate = "-----BEGIN CERTIFICATE-----\nMII=\n-----END CERTIFICATE-----\n";
    for (key, value) in [
        ("text:@a", "x"),
        ("-5", "-6"),
        ("text:-x", "- item"),
        ("app.toml", config),
        ("cert", certificate),
        ("two\nlines", "\t"),
        ("hex:00ff", "b64:AP8="),
        ("{\"a\":1}", "{\"b\":2}"),
        (" blank", ""),
    ] {
        cluster.ok(&["put", key, value]);
    }
    assert_eq!(cluster.ok(&["increment", "-7", "-3"]), "-3\n");
    // A file name in a legacy encoding is a valid key.
    let older = OsStr::from_bytes(b"caf\xe9");
    succeeded(&cluster.client_command(&["put"]).args([older, older]).output().expect("it runs"));
    assert_eq!(cluster.cli(&["get", "hex:636166e9"]).stdout, older.as_bytes());
    cluster.ok(&["remove", "hex:636166e9"]);
    assert_eq!(cluster.ok(&["get", "app.toml"]), config);
    assert_eq!(cluster.ok(&["get", "cert"]), certificate);
    let rows = cluster.ok(&["scan"]);
    assert!(rows.contains("\napp.toml\t$'port = 80\\n\\n[names]\\n\\tfirst = \\'a\\'\\n'\n"), "{rows}");
    let keys = cluster.ok(&["scan", "--keys-only"]);
    assert_eq!(keys.lines().count(), 10);
    for key in keys.lines() {
        assert!(cluster.cli(&["get", key]).status.success(), "{key}");
        assert!(cluster.cli(&["explain", "get", key]).status.success(), "{key}");
        assert_eq!(cluster.ok(&["scan", key, "--limit", "1", "--keys-only"]), format!("{key}\n"));
        assert_eq!(cluster.ok(&["scan", "--from", key, "--limit", "1", "--keys-only"]), format!("{key}\n"));
    }
    // Every output format that shows keys with their values can be imported.
    let export = cluster.ok(&["export"]);
    for (shown, option) in [(rows, "--scan-rows"), (cluster.ok(&["scan", "-o", "json"]), "-"), (export.clone(), "-")] {
        for key in keys.lines() {
            cluster.ok(&["remove", key]);
        }
        assert_eq!(cluster.ok(&["export"]), "");
        assert!(succeeded(&piped(&cluster, &["import", option], shown.as_bytes())).starts_with("imported 10 keys"));
        assert_eq!(cluster.ok(&["export"]), export);
    }
    let got = cluster.ok(&["get", "-o", "json", "app.toml"]);
    cluster.ok(&["remove", "app.toml"]);
    succeeded(&piped(&cluster, &["import", "--create"], got.as_bytes()));
    assert_eq!(cluster.ok(&["get", "app.toml"]), config);
}

#[test]
fn a_key_from_a_pipe_or_a_file_loses_its_line_end_and_names_no_other_key() {
    let cluster = Cluster::start("input-line-end", 1);
    let named = format!("@{}", file(&cluster, "key", b"mykey\r\n"));
    succeeded(&piped(&cluster, &["put", "-", "one"], b"mykey\n"));
    assert_eq!(cluster.ok(&["get", "mykey"]), "one");
    assert_eq!(cluster.ok(&["get", &named]), "one");
    assert_eq!(succeeded(&piped(&cluster, &["get", "-"], b"\xef\xbb\xbfmykey\r\n")), "one");
    // A value keeps its bytes.
    succeeded(&piped(&cluster, &["update", "mykey", "-"], b"two\n"));
    assert_eq!(cluster.ok(&["get", "mykey"]), "two\n");
    cluster.ok(&["put", "hex:6d796b65790a", "old"]);
    assert!(succeeded(&piped(&cluster, &["remove", "-"], b"mykey\n")).starts_with("removed mykey "));
    for verb in ["get", "remove"] {
        assert_refused(&piped(&cluster, &[verb, "-"], b"mykey\n"), 3, "there is no key `mykey`");
    }
    assert_eq!(cluster.ok(&["get", "hex:6d796b65790a"]), "old");
}

#[test]
fn a_file_is_validated_before_its_first_record_is_written() {
    let cluster = Cluster::start("input-looked-through", 1);
    let lines = b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n{\"key\":\"c\",\"value\":3}\n";
    let path = file(&cluster, "keys.jsonl", lines);
    let opened = File::open(&path).expect("the file");
    let redirected = cluster.client_command(&["import"]).stdin(opened).output().expect("the client runs");
    for refused in [cluster.cli(&["import", &path]), redirected, cluster.cli(&["batch", &path])] {
        assert_refused(&refused, 2, "effect: not applied");
        assert_eq!(cluster.ok(&["export"]), "");
    }
    // A pipe cannot be validated first, so the error reports how many records were written.
    let partly = piped(&cluster, &["import"], lines);
    let words = text(&partly.stderr);
    assert_eq!(partly.status.code(), Some(2), "{words}");
    assert!(words.contains("line 3: \"value\": 3 is neither") && words.contains("2 records were imported"), "{words}");
    assert!(words.contains("effect: applied") && words.contains("import all of it again"), "{words}");
    assert_eq!(cluster.ok(&["scan"]), "a\t1\nb\t2\n");
    // The same for a record that the cluster refuses.
    let all = b"{\"key\":\"d\",\"value\":\"4\"}\n";
    assert!(succeeded(&piped(&cluster, &["import"], all)).starts_with("imported 1 key in"));
}

#[test]
fn an_export_fails_on_a_full_disk_but_not_on_a_closed_pipe() {
    let cluster = Cluster::start("input-cut-off", 1);
    let value = "x".repeat(100_000);
    let lines: String = (0..40).map(|key| format!("{{\"key\":\"{key:02}\",\"value\":\"{value}\"}}\n")).collect();
    succeeded(&piped(&cluster, &["import"], lines.as_bytes()));
    let export =
        |out: Stdio| cluster.client_command(&["export"]).stdout(out).stderr(Stdio::piped()).spawn().expect("it runs");
    let mut cut = export(Stdio::piped());
    cut.stdout.take().expect("a pipe").read_exact(&mut [0; 1000]).expect("the first record");
    let cut = cut.wait_with_output().expect("it ends");
    assert_eq!((cut.status.code(), text(&cut.stderr)), (Some(0), String::new()));
    let full = fs::OpenOptions::new().write(true).open(Path::new("/dev/full")).expect("a device without room");
    let full = export(full.into()).wait_with_output().expect("it ends");
    assert_eq!(full.status.code(), Some(1));
    let said = text(&full.stderr);
    assert!(said.contains("the export is not complete") && said.contains("No space left on device"), "{said}");
}

#[test]
fn the_survivor_of_a_lost_quorum_warns_that_its_export_may_lack_writes() {
    let mut cluster = Cluster::start("input-survivor", 3);
    cluster.ok(&["put", "a", "1"]);
    cluster.wait_caught_up();
    let node = cluster.ports.client(0);
    let before = succeeded(&cluster.cli_at(&node, &["export", "--local"]));
    assert_eq!(before, "{\"key\":\"a\",\"value\":\"1\"}\n");
    let without_leader = |cluster: &Cluster| {
        wait_until_leaderless(cluster);
        cluster.cli_at(&node, &["export", "--local"])
    };
    cluster.kill(1);
    cluster.kill(2);
    let survivor = without_leader(&cluster);
    assert_eq!((survivor.status.code(), text(&survivor.stdout)), (Some(9), before));
    assert!(text(&survivor.stderr).contains("exported 1 key as of"), "{}", text(&survivor.stderr));
    // Without its end mark, a restarted node does not even know which of its entries were committed.
    cluster.kill(0);
    fs::remove_file(cluster.data(0).join("log-end.mark")).expect("removed");
    cluster.start_node(0);
    let restarted = without_leader(&cluster);
    assert_refused(&restarted, 9, "entries of its own log took effect");
}

#[test]
fn the_survivor_of_a_lost_quorum_warns_that_its_backup_may_lack_writes() {
    let mut cluster = Cluster::start("input-survivor-backup", 3);
    cluster.ok(&["put", "a", "1"]);
    cluster.wait_caught_up();
    cluster.kill(1);
    cluster.kill(2);
    wait_until_leaderless(&cluster);
    let backup = cluster.dir.join("backup.snap");
    let save = ["snapshot", "save", "--local", backup.to_str().expect("it is UTF-8")];
    let saved = cluster.cli(&save);
    assert_refused(&saved, 9, "later writes may be missing");
    assert_refused(&saved, 9, "\neffect: applied\n");
    cluster.ok(&["snapshot", "verify", save[3]]);
    // After a restart without a snapshot and an end mark, the node has nothing to save, and says so at once.
    cluster.kill(0);
    fs::remove_file(cluster.data(0).join("log-end.mark")).expect("removed");
    let files = fs::read_dir(cluster.data(0)).expect("its directory").map(|file| file.expect("a file").path());
    let is_snapshot =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("snapshot-"));
    files.filter(is_snapshot).for_each(|path| fs::remove_file(path).expect("removed"));
    cluster.start_node(0);
    wait_until_leaderless(&cluster);
    let nothing = cluster.cli(&save);
    assert_refused(&nothing, 5, "has not applied any entries");
}

fn wait_until_leaderless(cluster: &Cluster) {
    wait_for(Duration::from_secs(20), "no leader is known", || {
        let is_so = |node: &serde_json::Value| node["id"] == 0 && node["role"] != "down" && node["leader"].is_null();
        cluster.status().iter().any(is_so).then_some(())
    });
}

#[test]
fn a_table_without_the_header_is_refused_with_the_way_to_save_it() {
    let cluster = Cluster::start("input-tables", 1);
    let tables: [&[u8]; 7] = [
        b"key\tvalue\nmask\thex:ff\n",
        b"Country\tCapital\nFrance\tParis\n",
        b"app/city\t\"Old Town\"\n",
        b"Settings of the shop;\r\nkey;value\r\na;1\r\n",
        b"key,value,note\na,1,x\n",
        b"PK\x03\x04\x14\0\0\0\x08\0",
        b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1\0\0",
    ];
    for table in tables {
        let path = file(&cluster, "table", table);
        for refused in [cluster.cli(&["import", &path]), piped(&cluster, &["import"], table)] {
            assert_refused(&refused, 2, "save a table as CSV");
        }
    }
    assert_eq!(cluster.ok(&["export"]), "");
}

#[test]
fn csv_loses_its_quotes_and_an_unclosed_one_stops_the_whole_file() {
    let cluster = Cluster::start("input-csv", 1);
    let table = "Key;Value\r\ncity;\"Old Town\"\r\nhosts;\"db0;db1\"\r\nmask;hex:ff\r\n";
    let unclosed = file(&cluster, "unclosed.csv", format!("{table}a;\"1\r\nb;2\r\n").as_bytes());
    assert_refused(&cluster.cli(&["import", &unclosed]), 2, "line 5: a quote is not closed");
    assert_eq!(cluster.ok(&["export"]), "");
    cluster.ok(&["import", &file(&cluster, "table.csv", table.as_bytes())]);
    assert_eq!(cluster.ok(&["scan"]), "city\tOld Town\nhosts\tdb0;db1\nmask\ttext:hex:ff\n");
}

#[test]
fn a_first_key_is_printed_and_imported_like_any_other() {
    let cluster = Cluster::start("input-first-keys", 1);
    for (key, value) in [("BZh91AY&SY", "1"), ("Export", ""), ("Setting", "Value"), ("key", "value"), ("{a", "1")] {
        cluster.ok(&["put", key, value]);
        let rows = cluster.ok(&["scan"]);
        assert_eq!(rows, format!("{key}\t{value}\n"));
        cluster.ok(&["remove", key]);
        succeeded(&piped(&cluster, &["import", "--scan-rows"], rows.as_bytes()));
        assert_eq!(cluster.ok(&["scan"]), rows);
        cluster.ok(&["remove", key]);
    }
}

#[test]
fn an_imported_key_does_not_expire_with_the_one_that_it_replaces() {
    let cluster = Cluster::start("input-replaced-expiry", 1);
    let lease = cluster.ok(&["lease", "open", "--ttl", "1h"]);
    let record = "{\"key\":\"a\",\"value\":\"kept\"}\n";
    for (command, input) in
        [(&["import"][..], record), (&["import"], "key,value\na,kept\n"), (&["import", "--scan-rows"], "a\tkept\n")]
    {
        for [option, expiry] in [["--ttl", "1h"], ["--lease", lease.trim()]] {
            cluster.ok(&["update", "a", "old", option, expiry]);
            succeeded(&piped(&cluster, command, input.as_bytes()));
            assert_eq!(cluster.ok(&["export"]), record, "{input:?} over {option}");
        }
    }
}

#[test]
fn a_key_with_a_lease_is_imported_only_as_an_option_says() {
    let cluster = Cluster::start("input-leases", 1);
    cluster.ok(&["history", "on"]);
    let lease = cluster.ok(&["lease", "open", "--ttl", "1h"]);
    cluster.ok(&["put", "a", "1"]);
    cluster.ok(&["put", "lock", "2", "--lease", lease.trim()]);
    let revision = cluster.json(&["put", "z", "3"])["revision"].to_string();
    let [export, scan] = [&["export"][..], &["scan", "-o", "json"]].map(|line| cluster.ok(line));
    cluster.ok(&["lease", "close", lease.trim()]);
    for records in [export, scan] {
        cluster.ok(&["remove", "a"]);
        cluster.ok(&["remove", "z"]);
        let path = file(&cluster, "keys.jsonl", records.as_bytes());
        assert_refused(&cluster.cli(&["import", &path]), 2, "line 2: the key `lock` has a lease");
        assert_eq!(cluster.ok(&["export"]), "");

        let partly = piped(&cluster, &["import"], records.as_bytes());
        for words in ["1 record was imported", "`--leased skip`", "import all of it again"] {
            assert_refused(&partly, 2, words);
        }
        let finished = succeeded(&piped(&cluster, &["import", "--leased", "skip"], records.as_bytes()));
        assert!(finished.ends_with("keys with a lease left out: 1\n"), "{finished}");
        assert_eq!(cluster.ok(&["scan"]), "a\t1\nz\t3\n");

        cluster.ok(&["put", "lock", "old", "--ttl", "1h"]);
        cluster.ok(&["import", "--leased", "permanent", &path]);
        assert_eq!(cluster.ok(&["export", "lock"]), "{\"key\":\"lock\",\"value\":\"2\"}\n");
        cluster.ok(&["remove", "lock"]);
    }
    // A past version has the lease that it had then.
    let past = cluster.ok(&["get", "lock", "-o", "json", "--at", &revision]);
    assert_refused(&piped(&cluster, &["import"], past.as_bytes()), 2, "the key `lock` has a lease");
    // Rows do not say which keys have a lease, so none could be skipped.
    assert_refused(&piped(&cluster, &["import", "--scan-rows", "--leased", "skip"], b"lock\t2\n"), 2, "--leased");
}

#[test]
fn a_closed_pipe_keeps_the_exit_code() {
    let mut cluster = Cluster::start("input-closed-pipe", 3);
    cluster.kill(2);
    for command in ["status", "verify", "doctor", "clients"] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let ended = cluster.client_command(&[command]).stdout(writer).output().expect("it ends");
        assert_eq!(ended.status.code(), Some(base::exit_code::PROBLEMS.into()), "{command}: {}", text(&ended.stderr));
    }
}
