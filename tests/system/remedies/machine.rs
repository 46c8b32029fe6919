//! An operator's machine: an address, a directory with a settings file, and a shell that has no endpoints.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;
use testkit::wait_for;

use crate::harness::again::in_own_network;
use crate::harness::{Killed, LONG, raftkv, said, wait_until};

/// Gives each machine its address, and hides the settings of a node that is installed on the developer's machine.
const NETWORK: &str = "for n in 0 1 2 3; do ip address add 10.77.0.1$n/32 dev lo; done && \
                       { [ ! -d /etc/raftkv ] || mount -t tmpfs none /etc/raftkv; }";

/// The settings with which the package's node is tried.
pub const ON_LOOPBACK: &str = r#"peers = ["0=127.0.0.1:7400/127.0.0.1:7401"]"#;

pub struct Machine {
    number: u32,
    settings: BTreeMap<String, String>,
    pub variables: BTreeMap<String, String>,
    node: Option<Killed>,
}

/// Returns the machines with the ids 0 to `N - 1`, or `None` outside the test's own network, where it has then passed.
pub fn machines<const N: usize>() -> Option<[Machine; N]> {
    in_own_network(NETWORK).then(|| std::array::from_fn(|number| Machine::new(number as u32)))
}

/// Starts a new cluster of all these machines, and waits until it is well.
pub fn found(machines: &mut [&mut Machine]) {
    let all = peers(machines.len() as u32);
    machines.iter_mut().for_each(|machine| machine.set(&all).start());
    machines[0].wait_until_well();
}

/// The `peers` setting that lists the first `count` machines.
pub fn peers(count: u32) -> String {
    let entry = |id| format!("\"{id}={}/{}\"", address(id, 7400), address(id, 7401));
    format!("peers = [{}]", Vec::from_iter((0..count).map(entry)).join(", "))
}

pub fn address(machine: u32, port: u16) -> String {
    format!("10.77.0.1{machine}:{port}")
}

/// The parts of a text that are in backticks and begin with `start`. There must be one.
#[track_caller]
pub fn quoted<'a>(text: &'a str, start: &str) -> Vec<&'a str> {
    let parts = Vec::from_iter(text.split('`').skip(1).step_by(2).filter(|part| part.starts_with(start)));
    assert!(!parts.is_empty(), "`{start}` is missing: {text}");
    parts
}

impl Machine {
    fn new(number: u32) -> Machine {
        let variables = BTreeMap::from([("RAFTKV_CONFIG".to_owned(), "raftkv.toml".to_owned())]);
        let mut machine = Machine { number, settings: BTreeMap::new(), variables, node: None };
        fs::create_dir(machine.path("")).expect("a directory");
        // All addresses are local, so a node cannot find its id in `peers`.
        machine.set(&format!("id = {number}")).set("data = 'node-{id}'").set("insecure = true");
        machine.set("listen-admin = 'off'").set("io-threads = 1").set("segment-bytes = '4MiB'");
        machine
    }

    pub fn path(&self, name: &str) -> PathBuf {
        std::path::absolute(format!("db{}/{name}", self.number)).expect("a working directory")
    }

    /// The data directory, while the machine's number is its id.
    pub fn data(&self) -> PathBuf {
        self.path(&format!("node-{}", self.number))
    }

    /// Adds a line to the settings file, or replaces the line of that setting.
    pub fn set(&mut self, line: &str) -> &mut Machine {
        let (key, _) = line.split_once(" = ").expect("a setting");
        self.settings.insert(key.to_owned(), format!("{line}\n"));
        self.write_settings()
    }

    pub fn unset(&mut self, key: &str) -> &mut Machine {
        self.settings.remove(key).expect("it was set");
        self.write_settings()
    }

    /// Gives the machine the settings of a node that joins the cluster on machine `member`.
    pub fn set_to_join(&mut self, member: u32) -> &mut Machine {
        let own = self.number;
        self.set(&format!("join = ['{}']", address(member, 7401)));
        self.set(&format!("listen-client = '{}'", address(own, 7400)));
        self.set(&format!("listen-peer = '{}'", address(own, 7401)))
    }

    fn write_settings(&mut self) -> &mut Machine {
        fs::write(self.path("raftkv.toml"), String::from_iter(self.settings.values().cloned())).expect("a file");
        self
    }

    /// Builds a line of `sh`, in which `raftkv` is the program under test.
    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("raftkv() {{ \"$0\" \"$@\"; }}; {line}"), raftkv()]);
        command.env_clear().envs(std::env::var("PATH").map(|path| ("PATH", path))).envs(&self.variables);
        command.current_dir(self.path("")).stdin(Stdio::null());
        command
    }

    /// Returns the exit code and the output.
    pub fn run(&self, line: &str) -> (i32, String) {
        said(self.shell(line).output().expect("the shell runs"))
    }

    /// Asserts the exit code and a part of the output, and returns the output.
    #[track_caller]
    pub fn expect(&self, line: &str, exit: i32, words: &str) -> String {
        let (code, output) = self.run(line);
        assert!(code == exit && output.contains(words), "{line}: exit code {code}, without `{words}`: {output}");
        output
    }

    /// Runs a line that must succeed, with a timeout that suits a busy machine.
    #[track_caller]
    pub fn succeed(&self, line: &str) -> String {
        self.expect(&format!("export RAFTKV_TIMEOUT=60s; {line}"), 0, "")
    }

    /// Runs the commands in `text` that begin with `start`.
    #[track_caller]
    pub fn follow(&self, text: &str, start: &str) {
        for command in quoted(text, start) {
            self.succeed(command);
        }
    }

    pub fn start(&mut self) {
        self.start_as("\"$0\" serve");
    }

    /// Starts the node with this line of `sh`. The server log begins anew.
    pub fn start_as(&mut self, line: &str) {
        assert!(self.node.is_none(), "the node runs already");
        let log = File::create(self.path("log")).expect("a file");
        self.node = Some(Killed(self.shell(&format!("exec {line}")).stderr(log).spawn().expect("the node starts")));
    }

    /// Asserts that the node exits by itself with `exit`, and returns its last message, which must have these words.
    #[track_caller]
    pub fn wait_for_exit(&mut self, exit: i32, words: &str) -> String {
        let mut node = self.node.take().expect("the node was started");
        let status = wait_for(LONG, "the node exits", || node.0.try_wait().expect("a child can be asked"));
        let log = self.log();
        let message = log.lines().rfind(|line| line.contains(words)).filter(|_| status.code() == Some(exit));
        message.unwrap_or_else(|| panic!("{status}, or without `{words}`: {log}")).to_owned()
    }

    #[track_caller]
    pub fn refused_start(&mut self, exit: i32, words: &str) -> String {
        self.start();
        self.wait_for_exit(exit, words)
    }

    #[track_caller]
    pub fn stop(&mut self) -> &mut Machine {
        self.signal("TERM");
        self.wait_for_exit(0, "");
        self
    }

    pub fn restart(&mut self) {
        self.stop().start();
    }

    pub fn reload(&self) {
        self.signal("HUP");
    }

    fn signal(&self, name: &str) {
        self.succeed(&format!("kill -{name} {}", self.node.as_ref().expect("the node runs").0.id()));
    }

    /// Moves the data directory away, to `away`.
    pub fn move_data_away(&mut self) -> &mut Machine {
        let _ = fs::remove_dir_all(self.path("away"));
        fs::rename(self.data(), self.path("away")).expect("it is there");
        self
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path("log")).expect("the node was started")
    }

    /// The findings of `status` with their remedies, but for those that these machines cannot avoid. Returns `None` if
    /// no node answers.
    pub fn findings(&self) -> Option<Vec<String>> {
        let output = self.shell("raftkv status -o json").output().expect("the shell runs");
        let status: Value = serde_json::from_slice(&output.stdout).ok()?;
        // These machines have no users, no TLS and no bucket.
        let is_expected = |finding: &Value| {
            let lacks_tls = finding["text"].as_str().is_some_and(|text| text.contains("other machines, without TLS"));
            finding["kind"] == "open_to_everyone"
                || finding["kind"] == "no_witness"
                || finding["kind"] == "weakened" && lacks_tls
        };
        let findings = status["findings"].as_array()?.iter().filter(|finding| !is_expected(finding));
        let sentences = |finding: &Value| {
            Vec::from_iter([&finding["text"], &finding["remedy"]].into_iter().filter_map(Value::as_str)).join("; ")
        };
        Some(findings.map(sentences).collect())
    }

    /// Waits for a finding with these words, and returns it.
    #[track_caller]
    pub fn finding(&self, words: &str) -> String {
        self.wait_for_findings(words, |findings| findings.into_iter().find(|finding| finding.contains(words)))
    }

    /// Waits until `status` has no finding.
    #[track_caller]
    pub fn wait_until_well(&self) {
        self.wait_for_findings("all is well", |findings| findings.is_empty().then_some(()));
    }

    /// Waits until the node accepts a write.
    pub fn wait_until_serving(&self) {
        wait_until(LONG, "the node serves", || self.run("raftkv update probe 1").0 == 0);
    }

    /// Prints each change of the findings, so that a failed test shows them.
    #[track_caller]
    fn wait_for_findings<T>(&self, what: &str, select: impl Fn(Vec<String>) -> Option<T>) -> T {
        let mut last = Vec::new();
        wait_for(LONG, what, || {
            let findings = self.findings()?;
            if findings != last {
                println!("db{}: {findings:#?}", self.number);
                last.clone_from(&findings);
            }
            select(findings)
        })
    }
}
