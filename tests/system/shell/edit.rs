//! `raftkv edit`, with shell scripts as editors.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::harness::{Cluster, LONG, assert_refused, interruptible, raftkv, succeeded, text, wait_until};
use crate::locks::read;

/// Prepares a command that finds `raftkv` and the cluster, and has a temporary directory of its own.
fn prepare<'c>(cluster: &Cluster, command: &'c mut Command) -> &'c mut Command {
    let temporary = cluster.dir.join("the tmp");
    fs::create_dir_all(&temporary).expect("a directory");
    let programs = Path::new(raftkv()).parent().expect("a directory").display();
    command.env("PATH", format!("{programs}:{}", std::env::var("PATH").expect("a variable")));
    command.env("RAFTKV_ENDPOINTS", cluster.endpoints()).env("RAFTKV_TIMEOUT", "60s").env("TMPDIR", temporary);
    command.current_dir(&cluster.dir).process_group(0)
}

/// Builds `raftkv edit KEY`, whose editor runs `script` with the file as `$1`.
fn command(cluster: &Cluster, key: &str, script: &str) -> Command {
    fs::write(cluster.dir.join("editor"), script).expect("a file");
    let mut command = interruptible();
    prepare(cluster, &mut command).args(["edit", key]).env("EDITOR", "sh editor");
    command
}

fn edit(cluster: &Cluster, key: &str, script: &str) -> Output {
    command(cluster, key, script).output().expect("it runs")
}

fn drafts(cluster: &Cluster) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.dir.join("the tmp")).expect("a directory");
    entries.map(|entry| entry.expect("an entry").path()).collect()
}

/// Runs the `raftkv cas` that an error suggests, as a shell would.
#[track_caller]
fn follow_hint(cluster: &Cluster, failed: &Output) {
    let error = text(&failed.stderr);
    let line = error.split('`').find(|part| part.starts_with("raftkv cas ")).expect(&error);
    succeeded(&prepare(cluster, &mut Command::new("sh")).args(["-c", line]).output().expect("sh runs"));
}

#[test]
fn a_value_is_edited_in_a_private_file_and_keeps_its_ttl() {
    let cluster = Cluster::start("edit", 1);
    cluster.ok(&["put", "app/port.txt", "80", "--ttl", "1h"]);
    let script =
        r#"stat -c %a "$1" "${1%/*}" > seen; echo "${1##*/}" $(cat "$1") >> seen; touch "$1~"; echo 8080 > "$1""#;
    assert!(succeeded(&edit(&cluster, "app/port.txt", script)).starts_with("updated app/port.txt"));
    assert_eq!(read(&cluster, "seen"), "600\n700\nport.txt 80");
    let saved = cluster.json(&["get", "app/port.txt"]);
    assert!(saved["value"] == "8080" && saved["ttl_ms"].is_u64(), "{saved}");

    for script in ["true", r#"echo >> "$1""#] {
        assert!(succeeded(&edit(&cluster, "app/port.txt", script)).starts_with("nothing was saved"));
        assert!(succeeded(&edit(&cluster, "missing", script)).starts_with("nothing was saved"));
    }
    assert_eq!(cluster.json(&["get", "app/port.txt"])["revision"], saved["revision"]);
    assert_refused(&cluster.cli(&["get", "missing"]), 3, "NOT_FOUND");
    assert!(succeeded(&edit(&cluster, "missing", r#"echo new > "$1""#)).starts_with("created missing"));

    cluster.ok(&["put", "lines", "a\n"]);
    succeeded(&edit(&cluster, "lines", r#"echo b >> "$1""#));
    assert_eq!(cluster.ok(&["get", "lines"]), "a\nb\n");
    assert_refused(&edit(&cluster, "lines", "exit 1"), 1, "the editor `sh editor` failed");
    assert_refused(&edit(&cluster, "lines", r#"rm "$1""#), 1, "the editor has removed the file");
    assert_eq!(drafts(&cluster), Vec::<PathBuf>::new());

    assert_refused(&edit(&cluster, "lines", r#"echo rescued > "$1.save"; exit 1"#), 1, "it has left files in");
    assert_eq!(fs::read_to_string(drafts(&cluster)[0].join("lines.save")).expect("it is kept"), "rescued\n");
}

#[test]
fn text_that_is_not_saved_is_kept_and_the_hint_saves_it() {
    let cluster = Cluster::start("edit-conflict", 1);
    let key = "it's a key";
    for (meanwhile, code, words, left) in [
        (r#"raftkv update "it's a key" theirs"#, 4, "was changed during the edit", "theirs"),
        (r#"raftkv remove "it's a key""#, 4, "was removed or has expired during the edit", ""),
        ("exit 1", 1, "failed (exit status: 1)", "old"),
    ] {
        cluster.ok(&["update", key, "old"]);
        let failed = edit(&cluster, key, &format!("echo mine > \"$1\"; {meanwhile}"));
        assert_refused(&failed, code, words);
        assert_eq!(text(&cluster.cli(&["get", key]).stdout), left);
        follow_hint(&cluster, &failed);
        assert_eq!(cluster.ok(&["get", key]), "mine");
    }
    let failed = edit(&cluster, "new", r#"echo mine > "$1"; raftkv put new theirs"#);
    assert_refused(&failed, 4, "was changed during the edit");
    for (bytes, code) in [(1_500_000, 8), (3_000_000, 1)] {
        assert_refused(&edit(&cluster, key, &format!("head -c {bytes} /dev/zero > \"$1\"")), code, "your text is in");
    }
    assert_eq!(drafts(&cluster).len(), 6);
}

#[test]
fn an_edit_outlasts_ctrl_c_and_the_death_of_the_leader() {
    let mut cluster = Cluster::start("edit-long", 3);
    cluster.ok(&["put", "k", "old"]);
    let script = r#"trap 'touch interrupted' INT; kill -INT 0; read -r _; echo new > "$1""#;
    let mut command = command(&cluster, "k", script);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    wait_until(LONG, "the editor gets the signal", || cluster.dir.join("interrupted").exists());
    cluster.kill(cluster.wait_for_leader());
    drop(child.stdin.take());
    succeeded(&child.wait_with_output().expect("it ends"));
    assert_eq!(cluster.succeed("get k"), "new");
}
