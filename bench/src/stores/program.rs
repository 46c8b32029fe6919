//! Child processes. The kernel kills them when the thread that started them exits, so a killed benchmark leaves none.

use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{set_parent_process_death_signal, Signal};

/// The Debian package of each program.
const PACKAGES: [(&str, &str); 4] = [
    ("etcd", "etcd-server"),
    ("etcdctl", "etcd-client"),
    ("redis-server", "redis-server"),
    ("redis-benchmark", "redis-tools"),
];

/// Starts a program. If it is missing, the error names the package to install.
pub(super) fn spawn(command: &mut Command) -> io::Result<Child> {
    let end_with_parent = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure makes one system call, allocates nothing and takes no lock.
    unsafe { command.pre_exec(end_with_parent) };
    command.spawn().map_err(|error| {
        let program = command.get_program().to_string_lossy();
        let why = match PACKAGES.iter().find(|(name, _)| *name == program) {
            Some((_, package)) if error.kind() == ErrorKind::NotFound => format!(
                "{program} is not installed; `RUNLEVEL=1 apt-get install {package}` installs it without starting a \
                 service, or leave it out"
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
