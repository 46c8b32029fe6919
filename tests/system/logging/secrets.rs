//! The part of a key that the server log names, and who may read its files.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use super::wait_for_text;
use crate::harness::{Cluster, LONG, Setup, raftkv, succeeded, wait_until};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("the file exists").mode() & 0o777
}

fn create(path: &Path, mode: u32) {
    fs::write(path, "an earlier line\n").expect("written");
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
}

/// Runs `program` with a umask that withholds no permission.
fn without_umask(program: &Path) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", r#"umask 0; exec "$0" "$@""#]).arg(program);
    command
}

#[test]
fn a_reload_switches_between_prefixes_whole_keys_and_none_c145() {
    let mut cluster = Cluster::prepare("log-keys", 1, Setup::default());
    let file = cluster.dir.join("settings.toml");
    fs::write(&file, "").expect("written");
    cluster.start_node_with(0, &["--config", &file.to_string_lossy(), "--slow-request=0ms"]);
    cluster.wait_for_leader();
    let line_of = |key: &str| {
        let is_of_update = |line: &&str| line.contains("operation=update") && line.contains("result=done");
        let before = cluster.log(0).lines().filter(is_of_update).count();
        cluster.ok(&["update", key, "v"]);
        testkit::wait_for(LONG, "the line", || {
            cluster.log(0).lines().filter(is_of_update).nth(before).map(str::to_owned)
        })
    };
    let mut reloads = 0;
    let mut reload = |settings: &str| {
        fs::write(&file, settings).expect("written");
        cluster.signal(0, libc::SIGHUP);
        reloads += 1;
        wait_until(LONG, "the reload", || cluster.log(0).matches("reloaded: log-keys").count() == reloads);
    };
    assert!(line_of("app/sess:canary").contains(r#" key="app/..." "#));
    assert!(line_of("session:canary:cart").contains(r#" key="session:..." "#));
    assert!(line_of("/sessions/canary/cart").contains(r#" key="/sessions/..." "#));
    assert!(!line_of("canary").contains("key="));
    reload("log-keys = false");
    assert!(!line_of("app/sess:canary").contains("key="));
    assert!(!cluster.log(0).contains("canary"));
    reload("log-keys = true");
    assert!(line_of("app/sess:canary").contains(r#" key="app/sess:canary" "#));
    reload("");
    assert!(line_of("app/sess:canary").contains(r#" key="app/..." "#));
}

#[test]
fn the_audit_log_names_only_the_first_part_of_a_removed_range_c145() {
    let cluster = Cluster::start("log-ranges", 1);
    // The node's socket has an administrator's rights, as has an application that logs in as `root`.
    let socket = format!("unix:{}", cluster.data(0).display());
    cluster.succeed("put cart:canary:1 v");
    succeeded(&cluster.cli_at(&socket, &["remove", "--prefix", "cart:canary:", "--timeout=60s"]));
    cluster.wait_for_log(0, LONG, "removed=1");
    let log = cluster.log(0);
    assert!(log.contains(r#"action="remove range" key="cart:..." to="cart:..." "#) && !log.contains("canary"), "{log}");
}

#[test]
fn new_existing_rotated_and_compressed_files_are_closed_to_others_c145() {
    let mut cluster = Cluster::prepare("log-modes", 1, Setup::default());
    let dir = cluster.dir.clone();
    let before = [("old", 0o666), ("old.000001", 0o644), ("old.000002.gz", 0o644), ("private", 0o600)];
    for (name, mode) in before.into_iter().chain([("new.000001", 0o644), ("foreign", 0o644)]) {
        create(&dir.join(name), mode);
    }
    symlink("foreign", dir.join("old.000003")).expect("a link");
    let mut command = without_umask(Path::new(raftkv()));
    command.args(cluster.command(0).get_args()).current_dir(&dir);
    command.args(["--log-sinks", "file=new,rotate=1MiB,gzip,file=old,rotate=1MiB,file=private"]);
    cluster.start_as(0, command);
    wait_for_text(&dir.join("new"), "listens for clients");
    wait_until(LONG, "the file is compressed", || !dir.join("new.000001").exists());
    for name in ["new", "new.000001.gz", "old", "old.000001", "old.000002.gz"] {
        assert_eq!(mode(&dir.join(name)), 0o640, "{name}");
    }
    assert_eq!(["private", "foreign"].map(|name| mode(&dir.join(name))), [0o600, 0o644]);

    fs::rename(dir.join("new"), dir.join("moved")).expect("moved");
    wait_until(LONG, "the file is opened again", || dir.join("new").exists());
    assert_eq!(mode(&dir.join("new")), 0o640);
}

#[test]
fn a_log_file_in_etcds_flags_is_closed_to_others_c145() {
    let mut cluster = Cluster::prepare("log-modes-etcd", 1, Setup::default());
    let dir = cluster.dir.clone();
    symlink(raftkv(), dir.join("etcd")).expect("a link");
    create(&dir.join("old.log"), 0o644);
    let [client, peer] = [cluster.ports.etcd(0), cluster.ports.peer(0)].map(|address| format!("http://{address}"));
    let mut command = without_umask(&dir.join("etcd"));
    command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--log-outputs=new.log,old.log", &format!("--initial-cluster=default={peer}")]).current_dir(&dir);
    cluster.start_as(0, command);
    wait_for_text(&dir.join("old.log"), "listens for clients");
    assert_eq!(["new.log", "old.log"].map(|name| mode(&dir.join(name))), [0o640; 2]);
}
