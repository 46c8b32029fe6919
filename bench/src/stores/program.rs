//! Child processes. The kernel kills them when the thread that started them exits, so a killed benchmark leaves none.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Signal, set_parent_process_death_signal};

/// The Debian package of each program.
const PACKAGES: [(&str, &str); 4] = [
    ("etcd", "etcd-server"),
    ("etcdctl", "etcd-client"),
    ("redis-server", "redis-server"),
    ("redis-benchmark", "redis-tools"),
];

/// The prefixes of the variables that give a server the addresses or the files of a real node. The container image
/// sets some of them, and users of a cluster with TLS set those of the certificates for their client.
const PLACING_VARIABLES: [&str; 13] = [
    "RAFTKV_CONFIG",
    "RAFTKV_LISTEN_",
    "RAFTKV_ADVERTISE_",
    "RAFTKV_JOIN",
    "RAFTKV_TLS",
    "RAFTKV_LOG_FILE",
    "RAFTKV_LOG_SINKS",
    "ETCD_LISTEN_",
    "ETCD_ADVERTISE_",
    "ETCD_DATA_DIR",
    "ETCD_WAL_DIR",
    "ETCD_CONFIG_FILE",
    "ETCD_LOG_OUTPUT",
];

/// Keeps a benchmark's server at its own addresses and files. Of the `inherited` variables, those that tune it remain.
pub(super) fn isolate(command: &mut Command, inherited: impl Iterator<Item = OsString>) {
    let places = |name: &OsString| PLACING_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix));
    for name in inherited.filter(places) {
        command.env_remove(name);
    }
}

/// Starts a program. If it is missing, the error names the package to install.
pub(super) fn spawn(command: &mut Command) -> io::Result<Child> {
    let end_with_parent = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure makes one system call, allocates nothing and takes no lock.
    unsafe { command.pre_exec(end_with_parent) };
    command.spawn().map_err(|error| {
        let program = command.get_program().to_string_lossy();
        let why = match PACKAGES.iter().find(|(name, _)| *name == program) {
            Some((_, package)) if error.kind() == ErrorKind::NotFound => format!(
                "{program} is not installed; `RUNLEVEL=1 apt-get install {package}` installs it without starting \
                 its service, which then starts at the next boot unless you disable it; or leave it out"
            ),
            _ => format!("{program} cannot be started: {error}"),
        };
        io::Error::new(error.kind(), why)
    })
}

/// Runs a program, and returns whether it succeeded and what it wrote to stdout and stderr.
pub(crate) fn run(command: &mut Command) -> io::Result<(bool, String)> {
    let output =
        spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))?.wait_with_output()?;
    Ok((output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
}

/// Returns the first line of a program's `--version` output, such as `etcd 3.5.16`.
pub(crate) fn version(program: &Path) -> io::Result<String> {
    let (_, output) = run(Command::new(program).arg("--version"))?;
    Ok(output.lines().next().unwrap_or_default().trim().replace(" Version:", ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_inherits_its_tuning_but_not_the_place_of_a_real_node() {
        let mut command = Command::new("server");
        let placing = ["ETCD_WAL_DIR", "RAFTKV_CONFIG", "RAFTKV_LISTEN_CLIENT", "RAFTKV_LOG_FILE", "RAFTKV_TLS_CERT"];
        let inherited = placing.into_iter().chain(["PATH", "RAFTKV_LOG", "RAFTKV_READS"]);
        isolate(&mut command, inherited.map(OsString::from));
        let removed: Vec<_> = command.get_envs().filter(|(_, value)| value.is_none()).map(|(name, _)| name).collect();
        assert_eq!(removed, placing);
    }
}
