//! Paths that are URLs or links, and files that are too large.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

use crate::harness::{Cluster, Setup, raftkv, wait_until};

fn run_in(dir: &Path, line: &str) -> Output {
    Command::new(raftkv()).env_clear().current_dir(dir).args(line.split(' ')).output().expect("it runs")
}

/// No cluster runs, so each command must be refused before it does anything. An earlier version has left the directory.
#[test]
fn every_kind_of_path_argument_refuses_a_url() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::create_dir_all(dir.path().join("s3:/bucket")).expect("a directory");
    for line in [
        "snapshot save --to s3://bucket",
        "snapshot save s3://bucket/x",
        "snapshot save --to db1:/backups",
        "snapshot restore https://host/x --data d --id 0",
        "snapshot restore x --data s3://bucket --id 0",
        "snapshot verify gs://bucket/x",
        "recover save d s3://bucket/x",
        "import s3://bucket/x",
        "update k @s3://bucket/x",
        "certificate new-authority --dir s3://bucket",
        "man s3://bucket",
        "bench put --report s3://bucket/x",
        "flamegraph --out s3://bucket/x",
        "doctor --dir s3://bucket",
        "config check --id 0 --data s3://bucket",
        "config check --id 0 --data d --log-file s3://bucket/x",
    ] {
        let output = run_in(dir.path(), &format!("{line} --endpoints unix:nowhere"));
        assert!(matches!(output.status.code(), Some(2 | 78)), "{line}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("is a URL or a remote path"), "{line}: {output:?}");
    }
    let count = |path: &str| fs::read_dir(dir.path().join(path)).expect("a directory").count();
    assert_eq!([count("."), count("s3:/bucket")], [1, 0]);
}

#[test]
fn a_renewed_certificate_replaces_the_files_behind_its_links() {
    let dir = tempfile::tempdir().expect("a directory");
    let succeed = |line| assert!(run_in(dir.path(), line).status.success(), "{line}");
    succeed("certificate new-authority");
    fs::create_dir(dir.path().join("deployed")).expect("a directory");
    succeed("certificate new app");
    let before = ["app.crt", "app.key"].map(|name| {
        let deployed = dir.path().join("deployed").join(name);
        fs::rename(dir.path().join(name), &deployed)
            .and_then(|()| symlink(&deployed, dir.path().join(name)))
            .expect("a link");
        (fs::read(&deployed).expect("a file"), deployed)
    });
    succeed("certificate new app --force");
    assert!(before.iter().all(|(old, deployed)| fs::read(deployed).expect("a file") != *old));
}

#[test]
fn the_log_is_rotated_behind_its_link() {
    let mut cluster = Cluster::prepare("paths-log", 1, Setup::default());
    let (link, volume) = (cluster.dir.join("linked.log"), cluster.dir.join("volume"));
    fs::create_dir(&volume).and_then(|()| fs::write(volume.join("log"), "x\n".repeat(1 << 20))).expect("a file");
    symlink(volume.join("log"), &link).expect("a link");
    cluster.set_flags(&["--log-sinks", &format!("file={},rotate=1MiB", link.display())]);
    cluster.start_all();
    let is_rotated = || fs::read_dir(&volume).expect("a directory").count() > 1;
    wait_until(std::time::Duration::from_secs(60), "the log is rotated", is_rotated);
    assert!(link.is_symlink());
}

#[test]
fn an_endless_file_is_refused_at_its_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    for (line, code) in [("update k @/dev/zero", 8), ("get @/dev/zero", 8), ("config check --config /dev/zero", 78)] {
        // Without the limit, the command would run out of memory.
        let script = format!("ulimit -d 500000; exec \"$0\" {line} --endpoints unix:nowhere");
        let mut shell = Command::new("sh");
        let output =
            shell.env_clear().current_dir(dir.path()).args(["-c", &script, raftkv()]).output().expect("it runs");
        let is_named = String::from_utf8_lossy(&output.stderr).contains("is larger than");
        assert!(output.status.code() == Some(code) && is_named, "{line}: {output:?}");
    }
}
