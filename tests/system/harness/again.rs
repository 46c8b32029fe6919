//! Reruns the current test in a separate process, for tests that need their own logger, allocator or network.

use std::process::{Command, Stdio};

use clap::Parser;
use config::ServeArgs;
use raftkv::runtime::{self, Hooks};

use super::Cluster;

const ROLE: &str = "TEST_ROLE";
const SERVE_ARGUMENTS: &str = "TEST_SERVE_ARGUMENTS";

/// The role that [`again`] gave this process; `None` in the original test process.
pub fn role() -> Option<String> {
    std::env::var(ROLE).ok()
}

/// The command that runs the current test again, with this [`role`].
pub fn again(role: &str) -> Command {
    testkit::await_turn();
    let mut command = Command::new(std::env::current_exe().expect("the test binary"));
    // The test harness names each thread after its test.
    let test = std::thread::current().name().expect("the thread of a test").to_owned();
    command.args(["--exact", &test, "--include-ignored", "--nocapture"]).env(ROLE, role).stdin(Stdio::null());
    command
}

/// Runs the command of [`again`], whose test must pass.
#[track_caller]
fn must_pass(command: &mut Command) {
    let output = command.output().expect("the test runs");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && said.contains(" 1 passed"), "{said}");
    for (check, reason) in said.lines().filter_map(|line| line.split_once("SKIPPED ")?.1.split_once(": ")) {
        testkit::skip(check, reason);
    }
}

/// Returns true in a process that runs only this test. In the original test process, starts such a process and returns false once it has passed.
pub fn in_own_process() -> bool {
    if role().is_none() {
        must_pass(&mut again("alone"));
    }
    role().is_some()
}

/// Like [`in_own_process`], but with private network and mount namespaces and an empty working directory. The shell script `setup`
/// runs there first; if it fails, the test is skipped.
pub fn in_own_network(setup: &str) -> bool {
    if role().is_some() {
        return true;
    }
    let (test, directory) = (again("alone"), tempfile::tempdir().expect("a directory"));
    let in_namespaces = |then: &str| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "--mount", "sh", "-c"]);
        command.arg(format!("ip link set lo up && {setup} && {then}")).arg(test.get_program()).args(test.get_args());
        command.env(ROLE, "alone").current_dir(&directory).stdin(Stdio::null());
        command
    };
    match in_namespaces("true").output() {
        Ok(output) if output.status.success() => must_pass(&mut in_namespaces(r#"exec "$0" "$@""#)),
        _ => testkit::skip("network namespaces", &format!("a test needs unshare, ip, and the right to run `{setup}`")),
    }
    false
}

/// The command that runs the current test again as a node of `cluster`. With a [`role`], the test must call [`serve`].
pub fn as_node(cluster: &Cluster, node: usize) -> Command {
    let program = cluster.command(node);
    let arguments: Vec<_> = program.get_args().map(|word| word.to_str().expect("text")).collect();
    let mut command = again("node");
    command.env(SERVE_ARGUMENTS, arguments.join("\n"));
    command
}

/// Makes this process the node that [`as_node`] describes, until it is killed.
pub fn serve() {
    #[derive(Parser)]
    struct Serve {
        #[command(flatten)]
        args: ServeArgs,
    }
    let arguments = std::env::var(SERVE_ARGUMENTS).expect("`as_node` has started this process");
    let config = config::load(Serve::parse_from(arguments.lines()).args).expect("a configuration");
    let reload = Box::new(|| Err("this node does not reload".to_owned()));
    runtime::serve(config, Hooks { commit: "test", status_as_json: cli::status_as_json, reload }).expect("it starts");
}
