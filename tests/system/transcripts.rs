//! Transcripts of commands and their exact output. `RAFTKV_BLESS=1 cargo test --workspace transcripts::` regenerates them; review the
//! diff like any other change.
//!
//! ```text
//! > file.toml          a file in the working directory; its lines follow, each after a bar
//! | id = 0
//! $ raftkv get k       a command; a trailing `>FILE` or `<FILE` redirects its standard output or input
//! : text               what it writes to standard output,
//! ! text               to standard error,
//! ? 3                  and its exit code, if that is not 0
//! ```

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use testkit::wait_for;

use crate::harness::{Cluster, LONG, Relay, Setup, wait_until};

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/transcripts")
}

/// The environment in which commands run, with what is needed to normalise their output.
struct Stage<'a> {
    dir: &'a Path,
    cluster: Option<&'a Cluster>,
    /// The nodes in the transcript's numbering. Commands are sent to the first.
    order: &'a [usize],
}

impl Stage<'_> {
    /// Runs one command line (split at spaces) and returns its output in transcript form.
    fn run(&self, line: &str) -> String {
        let mut words = line.split_whitespace();
        assert_eq!(words.next(), Some("raftkv"), "{line}");
        // Limits and budgets follow the memory, so every machine must offer the same 4 GiB.
        let mut command = Command::new("sh");
        command.args(["-c", r#"ulimit -d 4194304 && exec "$0" "$@""#]).arg(crate::harness::raftkv());
        command.current_dir(self.dir).stdin(Stdio::null());
        let file = |path: &str, options: &OpenOptions| options.open(self.dir.join(path)).expect("the file opens");
        for word in words {
            match (word.strip_prefix('>'), word.strip_prefix('<')) {
                (Some(path), _) => command.stdout(file(path, OpenOptions::new().write(true))),
                (_, Some(path)) => command.stdin(file(path, OpenOptions::new().read(true))),
                (None, None) => command.arg(word),
            };
        }
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("RAFTKV_")) {
            command.env_remove(name);
        }
        // Neither the developer's profile nor an installed node may lead these commands to a real cluster.
        command.env("RAFTKV_PROFILE", "none");
        command.env_remove("COLUMNS").env("NO_COLOR", "1").env("XDG_CONFIG_HOME", "/nonexistent");
        command.env("TZ", "UTC0").env("XDG_STATE_HOME", self.dir);
        if let Some(cluster) = self.cluster {
            command.env("RAFTKV_ENDPOINTS", cluster.ports.client(self.order[0]));
        }
        use_two_cores();
        let output = command.output().expect("the command runs");
        let mut said = String::new();
        for (mark, bytes) in [(": ", &output.stdout), ("! ", &output.stderr)] {
            let printed = self.normalise(&String::from_utf8_lossy(bytes));
            // The transcripts are those of a release build.
            for text in printed.lines().filter(|line| !line.contains("not for measuring or production")) {
                let _ = writeln!(said, "{}", format!("{mark}{text}").trim_end());
            }
        }
        let code = output.status.code().expect("it ends by itself");
        if code != 0 {
            let _ = writeln!(said, "? {code}");
        }
        said
    }

    /// Normalises output: replaces ports with those in the documentation, and durations with "...".
    fn normalise(&self, text: &str) -> String {
        let text: String = text.split_inclusive('\n').map(|line| mask_memory_default(mask_timings(line))).collect();
        let text = mask_times(text);
        let Some(cluster) = self.cluster else { return text };
        let address = |text: String, (number, node): (usize, &usize)| {
            text.replace(&cluster.ports.client(*node), &format!("127.0.0.1:{}", 7400 + 10 * number))
        };
        self.order.iter().enumerate().fold(text, address)
    }
}

/// Limits this thread and its children to two cores, because the default of `io-threads` follows the CPU affinity.
fn use_two_cores() {
    let (allowed, mut two) = (sched_getaffinity(None).expect("the affinity"), CpuSet::new());
    (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).take(2).for_each(|cpu| two.set(cpu));
    sched_setaffinity(None, &two).expect("a subset is allowed");
}

/// Replaces "in 0.3 s (12345/s)" with "in ... s (.../s)".
fn mask_timings(line: &str) -> String {
    let parts = || {
        let (before, rest) = line.split_once(" in ")?;
        let (seconds, rest) = rest.split_once(" s (")?;
        let (rate, after) = rest.split_once("/s)")?;
        let are_numbers = seconds.parse::<f64>().is_ok() && rate.parse::<f64>().is_ok();
        are_numbers.then(|| format!("{before} in ... s (.../s){after}"))
    };
    parts().unwrap_or_else(|| line.to_owned())
}

/// Replaces the time of a revision with one from the documentation.
fn mask_times(text: String) -> String {
    let mut bytes = text.into_bytes();
    for example in ["2027-01-31 14:05:00", "2027-01-31T14:05:00"].map(str::as_bytes) {
        let is_like = |(own, other): (&u8, &u8)| own == other || own.is_ascii_digit() && other.is_ascii_digit();
        for end in example.len()..=bytes.len() {
            let window = &mut bytes[end - example.len()..end];
            if window[0].is_ascii_digit() && window.iter().zip(example).all(is_like) {
                window.copy_from_slice(example);
            }
        }
    }
    String::from_utf8(bytes).expect("only digits have changed")
}

/// Replaces the default of `state-bytes-max`, which depends on the machine's memory, with "...", and drops the padding
/// after it.
fn mask_memory_default(mut line: String) -> String {
    let before_number = [
        "the state is limited to ",
        "\"state_bytes_max\":",
        "\"state-bytes-max\":{\"origin\":\"default\",\"value\":\"",
    ];
    for before in before_number {
        let Some(start) = line.find(before).map(|start| start + before.len()) else { continue };
        let end = line[start..].find([' ', ',', '"']).unwrap_or(0);
        line.replace_range(start..start + end, "...");
    }
    match line.split_once("state-bytes-max = \"") {
        Some((before, after)) => {
            let origin = after.split_once('#').map_or("\n".to_owned(), |(_, origin)| format!(" #{origin}"));
            format!("{before}state-bytes-max = \"...\"{origin}")
        }
        None => line,
    }
}

/// Replays a transcript's files and commands, and returns the transcript with the current output. `run` gets each
/// command with its recorded output.
fn replay(text: &str, dir: &Path, mut run: impl FnMut(&str, &str) -> String) -> String {
    let is_output = |line: &&str| line.starts_with([':', '!', '?']);
    let mut now = String::new();
    let mut file = None;
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let _ = writeln!(now, "{line}");
        if let Some(name) = line.strip_prefix("> ") {
            std::fs::write(dir.join(name), "").expect("a file");
            file = Some(dir.join(name));
        } else if let (Some(content), Some(path)) = (line.strip_prefix("| "), &file) {
            let before = std::fs::read_to_string(path).expect("begun above");
            std::fs::write(path, format!("{before}{content}\n")).expect("a file");
        } else if let Some(command) = line.strip_prefix("$ ") {
            let recorded =
                String::from_iter(std::iter::from_fn(|| lines.next_if(is_output)).flat_map(|line| [line, "\n"]));
            now.push_str(&run(command, &recorded));
        }
    }
    now
}

/// Compares the output with the stored transcript, or stores it if `RAFTKV_BLESS` is set.
fn compare_or_bless(path: &Path, now: &str) {
    if std::env::var_os("RAFTKV_BLESS").is_some() {
        return std::fs::write(path, now).expect("written");
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    let differs = written.lines().zip(now.lines()).find(|(written, now)| written != now);
    assert_eq!(written, now, "{}: first difference: {differs:?}; RAFTKV_BLESS=1 writes it anew", path.display());
}

/// Checks the transcript in the file `name`, whose commands `run` executes as in [`replay`]. `order` lists the nodes in
/// the transcript's numbering.
fn check(name: &str, cluster: Option<&Cluster>, order: &[usize], run: impl Fn(&Stage<'_>, &str, &str) -> String) {
    let path = folder().join(name);
    let text = std::fs::read_to_string(&path).expect("the transcript");
    assert!(text.lines().any(|line| line.starts_with("$ ")), "{name} has commands");
    let dir = tempfile::tempdir().expect("a directory");
    let stage = Stage { dir: dir.path(), cluster, order };
    compare_or_bless(&path, &replay(&text, stage.dir, |command, recorded| run(&stage, command, recorded)));
}

fn transcript(name: &str, cluster: Option<&Cluster>, order: &[usize]) {
    check(name, cluster, order, |stage, command, _| stage.run(command));
}

/// Checks a transcript of commands that are refused until their short timeout has passed. They print other words if the
/// node's last answer comes too late. They have no effect, so each is repeated with a doubled timeout until it prints
/// exactly what is recorded.
fn transcript_of_refusals(name: &str, cluster: &Cluster, order: &[usize]) {
    const TIMEOUTS_MS: [u32; 7] = [300, 600, 1_200, 2_400, 4_800, 9_600, 19_200];
    check(name, Some(cluster), order, |stage, command, recorded| {
        let arguments = command.strip_prefix("raftkv --timeout 300ms ").expect("each command has that timeout");
        let mut said = String::new();
        for timeout in TIMEOUTS_MS {
            said = stage.run(&format!("raftkv --timeout {timeout}ms {arguments}"));
            if said == recorded {
                break;
            }
        }
        said
    });
}

/// Checks a transcript that shows revisions, on a fresh single node. A client repeats a write that has no answer after
/// a second, and the further log entry would shift all later revisions. A [`Relay`] keeps such repetitions from the
/// node.
fn transcript_with_revisions(name: &str, flags: &[&str]) {
    let mut cluster = Cluster::prepare(&format!("transcripts-{name}"), 1, Setup::with_flags(flags));
    let hidden = cluster.ports.client(1);
    let relay = Relay::start(&cluster.ports.client(0), &hidden);
    // A sync that outlasts the election timeout stops log time, and the node then logs the time in a further entry.
    cluster.start_node_with(0, &["--listen-client", &hidden, "--election-timeout", "60s"]);
    cluster.wait_for_first_entries();
    check(name, Some(&cluster), &[0], |stage, command, recorded| {
        relay.forget();
        // The refusal of a repeated write leaves its outcome unknown. A further run gets the relay's replies at once.
        let command = command.replacen("raftkv", "raftkv --timeout 60s", 1);
        let is_known = |said: &String| !said.ends_with("? 6\n") || said == recorded;
        wait_for(LONG, "the outcome is known", || Some(stage.run(&command)).filter(is_known))
    });
}

#[test]
fn errors_of_settings() {
    transcript("config.txt", None, &[]);
}

#[test]
fn errors_of_usage_and_of_a_cluster_that_is_not_there() {
    transcript("usage.txt", None, &[]);
}

#[test]
fn errors_of_a_cluster() {
    transcript_with_revisions("errors.txt", &["--key-bytes-max", "8", "--value-bytes-max", "16"]);
}

#[test]
fn history_and_ranges() {
    transcript_with_revisions("history.txt", &[]);
}

#[test]
fn roles_and_their_users() {
    transcript_with_revisions("roles.txt", &[]);
}

/// A follower's errors name the leader. Without a majority there is no leader.
#[test]
fn errors_of_a_node_that_does_not_lead() {
    let mut cluster = Cluster::start("transcripts-follower", 3);
    cluster.wait_caught_up();
    let leader = cluster.wait_for_leader();
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    let order = [others[0], leader, others[1]];
    transcript("follower.txt", Some(&cluster), &order);
    cluster.kill(leader);
    cluster.kill(others[1]);
    wait_until(LONG, "no leader is known", || cluster.status().iter().all(|node| node["leader"].is_null()));
    transcript_of_refusals("no-majority.txt", &cluster, &order);
}

#[test]
fn errors_of_a_cluster_that_waits_for_its_nodes() {
    let mut cluster = Cluster::prepare("transcripts-forming", 3, Setup::default());
    cluster.start_node(0);
    wait_for(LONG, "it serves", || cluster.status().first().map(|_| ()));
    transcript_of_refusals("forming.txt", &cluster, &[0]);
}

/// Checks the help of every command. The commands are discovered through the help itself.
#[test]
fn the_help_of_every_command() {
    let dir = tempfile::tempdir().expect("a directory");
    let stage = Stage { dir: dir.path(), cluster: None, order: &[] };
    let mut transcript = HelpTranscript::default();
    let mut waiting = vec!["raftkv".to_owned()];
    while let Some(command) = waiting.pop() {
        let help = stage.run(&format!("{command} --help"));
        transcript.add(&command, &help);
        let subcommands = Vec::from_iter(commands(&help).map(|word| format!("{command} {word}")));
        waiting.extend(subcommands.into_iter().rev());
    }
    compare_or_bless(&folder().join("help.txt"), &transcript.text);
}

/// The help of many commands, with the text of each option only once. If an option has the same words as in an earlier
/// command, a line that begins with `=` names that command and the option.
#[derive(Default)]
struct HelpTranscript {
    text: String,
    /// The first command that had an option, by the words of that option's help.
    first_commands: BTreeMap<Vec<String>, String>,
}

impl HelpTranscript {
    const FLAGS_PER_LINE: usize = 5;

    fn add(&mut self, command: &str, help: &str) {
        let _ = writeln!(self.text, "$ {command} --help");
        // An item of the help begins within the first columns. Empty lines and its wrapped text belong to it.
        let lines = Vec::from_iter(help.lines());
        let items = lines.chunk_by(|_, line| *line == ":" || line.starts_with(":        "));
        let items = Vec::from_iter(items.map(|item| (self.earlier_command(command, item), item)));
        for run in items.chunk_by(|one, next| one.0 == next.0).flat_map(|run| run.chunks(Self::FLAGS_PER_LINE)) {
            let items = run.iter().map(|(_, item)| item);
            let text = match &run[0].0 {
                Some(earlier) => {
                    let flags = items.filter_map(|item| item[0].split_whitespace().find(|word| word.starts_with("--")));
                    format!("= as in `{earlier}`: {}", Vec::from_iter(flags).join(" "))
                }
                None => Vec::from_iter(items.map(|item| item.join("\n"))).join("\n"),
            };
            let _ = writeln!(self.text, "{text}");
        }
    }

    /// Returns the earlier command that has this item, if the item is an option.
    fn earlier_command(&mut self, command: &str, item: &[&str]) -> Option<String> {
        let words = Vec::from_iter(item.iter().flat_map(|line| line[1..].split_whitespace()).map(str::to_owned));
        let is_option = item[0].starts_with(":  ") && words.first()?.starts_with('-');
        if !is_option {
            return None;
        }
        let first = self.first_commands.entry(words).or_insert_with(|| command.to_owned());
        (first != command).then(|| first.clone())
    }
}

/// Returns the names in a help text's lists of commands.
fn commands(help: &str) -> impl Iterator<Item = &str> {
    let lines = help.lines().map(|line| line.strip_prefix(':').unwrap_or(line));
    let after_usage = lines.skip_while(|line| !line.starts_with(" Usage:"));
    let list = after_usage.take_while(|line| !matches!(line.trim(), "Arguments:" | "Options:"));
    // A name is indented by two columns after the transcript's prefix; wrapped text is indented further.
    let named = list.filter(|line| line.starts_with("   ") && !line.starts_with("    "));
    named.filter_map(|line| line.split_whitespace().next()).filter(|word| *word != "help")
}
