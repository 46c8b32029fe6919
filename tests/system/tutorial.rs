//! Runs the commands of docs/tutorial.md in a shell, and compares their output with the page's.
//!
//! The commands differ from the page only in their ports and in how long they measure. Times, revisions and the leader
//! vary between runs, so lines are compared without their numbers.

use std::fs;
use std::process::{Command, Stdio};

use crate::harness::{Cluster, Killed, LONG, Setup, raftkv, said, wait_until};

const PAGE: &str = include_str!("../../docs/tutorial.md");

/// The page's times, and the shorter ones of this test.
const SHORTENED: [(&str, &str); 3] = [
    ("--duration 5", "--duration 0.5 --warm-up 0.1"),
    ("--duration 10", "--duration 1.5 --warm-up 0.1"),
    ("--seconds 5", "--seconds 1"),
];

/// Commands that are safe to repeat. A reader runs them on a settled cluster, whereas this test may run them while a
/// node is still starting, or while other tests keep the disk busy.
const REPEATABLE: [&str; 6] = ["status", "verify", "member", "explain", "bench", "flamegraph"];

/// A command of the page, and the lines that the page shows after it.
struct Step {
    command: &'static str,
    shown: Vec<&'static str>,
}

impl Step {
    fn subcommand(&self) -> &'static str {
        self.command.split(' ').nth(1).unwrap_or_default()
    }

    fn matches(&self, code: i32, output: &str) -> bool {
        let shows_failure = self.shown.iter().any(|line| line.starts_with("error[") || line.starts_with("down:"));
        let has_failed = code != 0;
        let mut printed = output.lines().map(essence);
        let has_lines_in_order = self.shown.iter().copied().map(essence).all(|shown| printed.any(|line| line == shown));
        has_failed == shows_failure && has_lines_in_order
    }
}

/// Returns the part of a line that is the same in every run: its words without digits.
fn essence(line: &str) -> Vec<&str> {
    let is_row_of_node = line.starts_with(' ') && line.trim_start().starts_with(char::is_numeric);
    if is_row_of_node {
        // The nodes' roles and their order vary, so such rows are only counted.
        return vec!["(a node)"];
    }
    line.split_whitespace().filter(|word| !word.contains(char::is_numeric)).collect()
}

fn steps() -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for block in PAGE.split("```console\n").skip(1) {
        for line in block.lines().take_while(|line| *line != "```") {
            if let Some(command) = line.strip_prefix("$ ") {
                steps.push(Step { command, shown: Vec::new() });
            } else if line != "..." {
                steps.last_mut().expect("a block begins with a command").shown.push(line);
            }
        }
    }
    steps
}

/// The reader's shell: an empty directory, with `raftkv` on the path.
struct Shell {
    /// Provides the directory and the ports. The tutorial starts the nodes itself.
    cluster: Cluster,
}

impl Shell {
    fn open() -> Shell {
        let cluster = Cluster::prepare("tutorial", 7, Setup::default());
        let program = fs::canonicalize(raftkv()).expect("the program exists");
        std::os::unix::fs::symlink(program, cluster.dir.join("raftkv")).expect("a link to the program");
        Shell { cluster }
    }

    /// Builds the command for a line of the page, with this test's ports and times.
    fn command(&self, line: &str) -> Command {
        let ports = &self.cluster.ports;
        let mut line = line.replace("dev start", &format!("dev start --base-port {}", ports.base));
        for node in 0..self.cluster.size {
            line = line.replace(&format!("127.0.0.1:74{node}0"), &ports.client(node));
        }
        for (long, short) in SHORTENED {
            line = line.replace(long, short);
        }
        let dir = &self.cluster.dir;
        let path = format!("{}:{}", dir.display(), std::env::var("PATH").expect("PATH is set"));
        let mut command = Command::new("sh");
        // With `exec`, killing the child kills the program and not only its shell.
        command.arg("-c").arg(format!("exec {line}")).current_dir(dir).stdin(Stdio::null());
        command.env_clear().env("PATH", path).env("HOME", dir);
        command.env("RAFTKV_ENDPOINTS", self.cluster.endpoints()).env("RAFTKV_TIMEOUT", "30s");
        command
    }

    fn run(&self, line: &str) -> (i32, String) {
        said(self.command(line).output().expect("the shell runs"))
    }

    fn check(&self, step: &Step) {
        let what = format!("`{}` prints {:#?}", step.command, step.shown);
        wait_until(LONG, &what, || {
            let (code, output) = self.run(step.command);
            println!("$ {}\n{output}\n(exit code {code})", step.command);
            let is_as_shown = step.matches(code, &output);
            assert!(is_as_shown || REPEATABLE.contains(&step.subcommand()), "the page says that {what}");
            is_as_shown
        });
    }

    fn check_flame_graph(&self, step: &Step) {
        let (code, _) = self.run("perf stat -e cpu-clock true");
        if code != 0 {
            return testkit::skip("flame graph", "perf is not installed, or this user may not use it");
        }
        self.check(step);
        let graph = self.read("flamegraph.svg");
        assert!(graph.contains("</svg>") && graph.contains("(leader)"));
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.cluster.dir.join(file)).expect(file)
    }
}

impl Drop for Shell {
    /// The nodes are not children of the test, so they would outlive a failure.
    fn drop(&mut self) {
        let _ = self.command("raftkv dev stop").output();
    }
}

#[test]
fn the_commands_of_the_tutorial_print_what_it_shows() {
    for (long, _) in SHORTENED {
        assert!(PAGE.contains(long), "the page no longer has `{long}`");
    }
    let steps = steps();
    assert!(steps.len() >= 20, "found only {} commands", steps.len());
    let shell = Shell::open();
    let mut background: Option<Killed> = None;
    for step in &steps {
        if let Some(line) = step.command.strip_suffix(" &") {
            background = Some(Killed(shell.command(line).spawn().expect("the shell runs")));
        } else if step.command == "wait" {
            let mut load = background.take().expect("a load runs in the background");
            testkit::wait_for(LONG, "the load ends", || load.0.try_wait().expect("a child can be asked"));
            let report = shell.read("load.txt");
            assert!(report.contains("p99"), "{report}");
        } else if step.subcommand() == "flamegraph" {
            shell.check_flame_graph(step);
        } else {
            shell.check(step);
        }
    }
    assert!(!shell.cluster.dir.join("raftkv-dev").exists(), "the tutorial leaves no cluster behind");
}

#[test]
fn output_may_differ_from_the_page_only_in_its_numbers() {
    let step = Step { command: "raftkv put a b", shown: vec!["created a (revision 3)"] };
    assert!(step.matches(0, "created a (revision 41)\n"));
    assert!(!step.matches(0, "updated a (revision 3)\n"));
    assert!(!step.matches(1, "created a (revision 3)\n"));
}
