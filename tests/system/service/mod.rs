//! A node as a systemd service: under common system call filters it starts, reports readiness, and restarts. With
//! RAFTKV_SERVICE_ROOT=DIR (`.ci/package`), the package installed in that root is tested in the same way, using its unit file.

mod launcher;
mod scripts;
mod unit;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use syscalls::Sysno;
use testkit::Ports;

use crate::harness::succeeded;
use launcher::Service;
use unit::{Filter, Unit};

fn is_possible() -> bool {
    testkit::is_installed_for("the systemd unit", "systemd-analyze")
}

fn shipped_unit() -> Unit {
    Unit::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/debian/raftkv.service"))
}

/// Runs the client, using the same program path as the service.
fn client(service: &Service, ports: &Ports, arguments: &[&str]) -> String {
    let mut command = match service.root.as_path() {
        root if root == Path::new("/") => Command::new(&service.command[0]),
        root => {
            let mut command = Command::new("chroot");
            command.arg(root).arg(&service.command[0]);
            command
        }
    };
    command.env_remove("RAFTKV_ENDPOINTS").args(["--endpoints", &ports.client(0), "--timeout", "30s"]).args(arguments);
    succeeded(&command.output().expect("the client runs")).trim_end().to_owned()
}

/// Puts and gets a key, restarts the node and gets the key again, checking the node's notifications throughout.
fn put_get_and_restart(service: &Service, ports: &Ports) {
    for life in ["first", "second"] {
        let mut running = service.start();
        running.wait_for_notification("READY=1");
        if life == "first" {
            client(service, ports, &["put", "hello", "raftkv"]);
        }
        assert_eq!(client(service, ports, &["get", "hello"]), "raftkv", "in its {life} life");
        // Several notifications show that the idle thread wakes up to send them.
        (0..3).for_each(|_| assert_eq!(running.notification(), "WATCHDOG=1"));
        assert_eq!(running.stop().code(), Some(0), "the end of its {life} life");
    }
}

/// Returns the permission bits of a directory and of each of its entries.
fn modes(dir: &Path) -> Vec<(PathBuf, u32)> {
    let files = fs::read_dir(dir).expect("the data directory").map(|file| file.expect("a file").path());
    let mode = |path: PathBuf| {
        let mode = fs::metadata(&path).expect("it exists").permissions().mode() & 0o777;
        (path, mode)
    };
    files.chain([dir.to_owned()]).map(mode).collect()
}

#[test]
fn a_node_starts_again_under_every_filter_that_units_use() {
    if !is_possible() {
        return;
    }
    let own = shipped_unit().filter();
    assert!(!own.allows(Sysno::mincore) && !own.allows(Sysno::chroot) && own.allows(Sysno::fdatasync));
    let hardened = ["@system-service", "~@privileged @resources"];
    let filters = [
        ("the shipped unit", own),
        ("recommended", Filter::new(&hardened[..1], Some(libc::EPERM))),
        ("recommended, ends the process", Filter::new(&hardened[..1], None)),
        ("hardened, ends the process", Filter::new(&hardened, None)),
    ];
    for (name, filter) in filters {
        println!("{name}");
        let (ports, dir) = (Ports::take(), tempfile::tempdir().expect("a directory"));
        let data = dir.path().join("data");
        let peers = format!("0={}/{}", ports.client(0), ports.peer(0));
        let command =
            [crate::harness::raftkv(), "serve", "--id", "0", "--peers", &peers, "--data", data.to_str().expect("text")];
        let command = command.map(str::to_owned).to_vec();
        put_get_and_restart(&Service { command, root: "/".into(), user: None, filter }, &ports);
        for (path, mode) in modes(&data) {
            assert_eq!(mode, if path == data { 0o700 } else { 0o600 }, "{}", path.display());
        }
    }
}

#[test]
fn the_unit_file_matches_the_nodes_behaviour() {
    let unit = shipped_unit();
    assert_eq!([unit.value("Type"), unit.value("NotifyAccess")], ["notify", "main"]);
    let is_prevented =
        |code: &i32| unit.value("RestartPreventExitStatus").split(' ').any(|word| word == code.to_string());
    use base::exit::{BUSY, IMPOSSIBLE, IO, REFUSED, USAGE};
    assert!([USAGE, IMPOSSIBLE, REFUSED].iter().all(is_prevented), "a restart does not mend these");
    assert!(![BUSY, IO].iter().any(is_prevented), "these may pass");
    let watchdog: u64 = unit.value("WatchdogSec").trim_end_matches('s').parse().expect("seconds");
    assert_eq!(watchdog * 1000, raftkv::limits::RAFT_SILENT_MS, "as /livez");
}

#[test]
#[ignore = "it needs the installed package: `.ci/release package` runs it"]
fn the_installed_package_starts_serves_and_restarts() {
    let root = PathBuf::from(std::env::var_os("RAFTKV_SERVICE_ROOT").expect("RAFTKV_SERVICE_ROOT names a root"));
    let unit = Unit::read(&root.join("lib/systemd/system/raftkv.service"));
    let command: Vec<String> = unit.value("ExecStart").split(' ').map(str::to_owned).collect();
    let passwd = fs::read_to_string(root.join("etc/passwd")).expect("the root's users");
    let entry = passwd.lines().find_map(|line| line.strip_prefix(&format!("{}:x:", unit.value("User"))));
    let mut numbers = entry.expect("the package has made its user").split(':').map(|id| id.parse().expect("a number"));
    let user = (numbers.next().expect("a user"), numbers.next().expect("a group"));

    let state = root.join("var/lib").join(unit.value("StateDirectory"));
    fs::create_dir_all(&state).expect("the state directory");
    let mode = u32::from_str_radix(unit.value("StateDirectoryMode"), 8).expect("a mode");
    fs::set_permissions(&state, fs::Permissions::from_mode(mode)).expect("its mode");
    chown(&state, Some(user.0), Some(user.1)).expect("its owner");

    let (ports, filter) = (Ports::take(), unit.filter());
    let service = Service { command, root: root.clone(), user: Some(user), filter };
    let settings = root.join("etc/raftkv/raftkv.toml");
    let shipped = fs::read_to_string(&settings).expect("the shipped settings");
    // Only the ports differ from the shipped settings, because the chroot shares the machine's network.
    let edited = shipped.replace("127.0.0.1:7400", &ports.client(0)).replace("127.0.0.1:7401", &ports.peer(0));
    assert_ne!(edited, shipped);
    fs::write(&settings, edited).expect("edited");
    put_get_and_restart(&service, &ports);
}

/// Builds a command whose file size is limited to `bytes` (`ulimit -f`, LimitFSIZE=).
fn limited(bytes: u64, arguments: &[&str]) -> Command {
    let mut command = Command::new(crate::harness::raftkv());
    let limit = libc::rlimit { rlim_cur: bytes, rlim_max: bytes };
    // SAFETY: one system call that reads one valid structure.
    let confine = move || match unsafe { libc::setrlimit(libc::RLIMIT_FSIZE, &limit) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    };
    // SAFETY: as above.
    unsafe { command.args(arguments).stdin(Stdio::null()).pre_exec(confine) };
    command
}

#[test]
fn a_file_size_limit_is_an_ordinary_error() {
    let (ports, dir) = (Ports::take(), tempfile::tempdir().expect("a directory"));
    let data = dir.path().join("data");
    let peers = format!("0={}/{}", ports.client(0), ports.peer(0));
    let serve = ["serve", "--id", "0", "--peers", &peers, "--data", data.to_str().expect("text")];
    let output = limited(1 << 19, &serve).output().expect("it runs");
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(base::exit::IO), "{words}");
    assert!(words.contains("log-next.tmp: File too large"), "{words}");

    let file = fs::File::create(dir.path().join("raftkv.toml")).expect("a file");
    let output = limited(100, &["config", "template"]).stdout(file).output().expect("it runs");
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code().is_some_and(|code| code != 0), "{:?}: {words}", output.status);
    assert!(words.contains("File too large"), "{words}");
}
