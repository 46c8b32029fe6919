//! The directories that hold backups: shares that lack locks or syncs, files from a wrong clock, and simultaneous
//! saves.
//! `strace` makes the system calls fail.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::harness::{Cluster, Killed, LONG, assert_refused, raftkv, succeeded, text, wait_until};

/// A node with one key, and a directory with empty backups of it from these years.
fn with_backups(name: &str, years: &[u32]) -> (Cluster, PathBuf, Vec<PathBuf>) {
    let cluster = Cluster::start(name, 1);
    cluster.succeed("put k v");
    let dir = cluster.dir.join("backups");
    fs::create_dir(&dir).expect("a directory");
    let id = cluster.status()[0]["cluster"].as_str().expect("an id").to_owned();
    let files = Vec::from_iter(years.iter().map(|year| dir.join(format!("raftkv-{year}-01-01T00-00-00Z-{id}.snap"))));
    files.iter().for_each(|file| fs::write(file, "").expect("a file"));
    (cluster, dir, files)
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(fs::read_dir(dir).expect("a directory").flatten().map(|file| file.path()));
    files.sort();
    files
}

fn have_strace() -> bool {
    testkit::is_installed_for("backups on shares", "strace")
}

/// Builds a command whose system call `call` fails with `error`. If there are `paths`, it fails only on those.
fn failing(cluster: &Cluster, call: &str, error: &str, paths: &[&Path], line: &str) -> Command {
    let mut command = Command::new("strace");
    // With -D, raftkv itself is the child, and so ends with the test.
    command.args(["-D", "-f", "-o", "/dev/null", "-e", &format!("trace={call}")]);
    command.args(["-e", &format!("inject={call}:error={error}")]);
    for path in paths {
        command.arg("-P").arg(path);
    }
    command.arg(raftkv()).args(line.split(' ')).current_dir(&cluster.dir);
    command.env("RAFTKV_ENDPOINTS", cluster.endpoints()).env("RAFTKV_TIMEOUT", "60s");
    command
}

fn run(mut command: Command) -> Output {
    command.output().expect("it runs")
}

#[test]
fn backups_with_future_dates_are_neither_counted_nor_removed() {
    let (cluster, dir, files) = with_backups("backups-future", &[2001, 2002, 2998, 2999]);
    let saved = cluster.cli(&["snapshot", "save", "--keep", "2", "--to", &dir.display().to_string()]);
    succeeded(&saved);
    assert_eq!(Vec::from_iter(files.iter().map(|file| file.exists())), [false, true, true, true]);
    assert!(text(&saved.stderr).contains("2 backups dated in the future"), "{saved:?}");
}

#[test]
fn saves_in_the_same_second_get_different_names() {
    let (cluster, dir, _) = with_backups("backups-same-second", &[]);
    let start = |_| {
        let mut save = cluster.client_command(&["snapshot", "save", "--timeout", "60s", "--to"]);
        save.arg(&dir).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs")
    };
    for save in [(); 3].map(start) {
        succeeded(&save.wait_with_output().expect("it ends"));
    }
    assert_eq!(files_in(&dir).len(), 3);
}

#[test]
fn a_save_without_locks_touches_no_partial_file_of_another() {
    if !have_strace() {
        return;
    }
    let (cluster, dir, files) = with_backups("backups-no-locks", &[2001, 2002]);
    let others = [files[1].with_extension("snap.partial"), dir.join("busy.partial")];
    others.iter().for_each(|file| fs::write(file, "another save").expect("a file"));
    for (error, place) in
        [("ENOLCK", "--to backups --keep 1"), ("EOPNOTSUPP", "backups/busy"), ("ENOSYS", "backups/free")]
    {
        succeeded(&run(failing(&cluster, "flock", error, &[], &format!("snapshot save {place}"))));
    }
    assert!(others.iter().all(|file| fs::read(file).is_ok_and(|bytes| bytes == b"another save")));
    let saved = Vec::from_iter(files_in(&dir).into_iter().filter(|file| !others.contains(file)));
    assert_eq!(saved.len(), 3, "{saved:?}");
    saved.iter().for_each(|file| drop(cluster.ok(&["snapshot", "verify", &file.display().to_string()])));

    for place in ["--to backups", "backups/other"] {
        let refused = run(failing(&cluster, "flock", "EIO", &[], &format!("snapshot save {place}")));
        assert_refused(&refused, 1, "Input/output error");
    }
    assert_eq!(files_in(&dir).len(), saved.len() + others.len());
}

#[test]
fn a_save_to_a_directory_ends_although_every_lock_is_busy() {
    if !have_strace() {
        return;
    }
    let (cluster, dir, _) = with_backups("backups-busy-locks", &[]);
    let mut save = failing(&cluster, "flock", "EAGAIN", &[], "snapshot save --to backups");
    let mut save = Killed(save.stdout(Stdio::null()).spawn().expect("it runs"));
    assert!(testkit::wait_for(LONG, "the save ends", || save.0.try_wait().expect("a child")).success());
    assert_eq!(files_in(&dir).len(), 1);
}

#[test]
fn only_an_unsupported_sync_of_the_directory_is_tolerated() {
    if !have_strace() {
        return;
    }
    let (cluster, dir, files) = with_backups("backups-no-syncs", &[2001]);
    let save = "snapshot save --to backups --keep 1";
    assert_refused(&run(failing(&cluster, "fsync", "EIO", &[&dir], save)), 1, "its directory cannot be synced");
    assert_refused(&run(failing(&cluster, "fsync", "EINVAL", &[], save)), 1, "was not saved");
    assert!(files[0].exists());
    succeeded(&run(failing(&cluster, "fsync", "EINVAL", &[&dir], save)));
    assert_eq!((files[0].exists(), files_in(&dir).len()), (false, 1));
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn other_commands_also_write_to_a_directory_that_cannot_be_synced() {
    if !have_strace() {
        return;
    }
    let (mut cluster, dir, _) = with_backups("backups-other-commands", &[]);
    let archive = dir.join("archive");
    let line = archive.join(cluster.status()[0]["cluster"].as_str().expect("an id"));
    let mut archiver = failing(&cluster, "fsync", "EINVAL", &[&dir, &archive, &line], "archive run backups/archive");
    let mut archiver = Killed(archiver.stderr(Stdio::null()).spawn().expect("it runs"));
    wait_until(LONG, "the archive works", || {
        assert_eq!(archiver.0.try_wait().expect("a child can be asked"), None);
        cluster.succeed("status").contains("backups/archive is")
    });
    drop(archiver);

    cluster.succeed("history on");
    let mistake = cluster.json(&["update", "k", "wrong"])["revision"].clone();
    let succeed =
        |cluster: &Cluster, line: &str| succeeded(&run(failing(cluster, "fsync", "EOPNOTSUPP", &[&dir], line)));
    succeed(&cluster, &format!("undo {mistake} --yes --plan backups/plan"));
    succeed(&cluster, "snapshot save backups/b.snap");
    succeed(&cluster, "snapshot convert --to etcd backups/b.snap backups/etcd.db");
    succeed(&cluster, "certificate new-authority --dir backups");
    cluster.stop(0, LONG);
    succeed(&cluster, &format!("recover save {} backups/recovered.snap", cluster.data(0).display()));
}
