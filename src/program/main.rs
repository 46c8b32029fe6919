//! The entry point of raftkv: parses the command line and dispatches to the subcommands.

mod as_etcd;
mod backups;
mod endpoints;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches as _, Parser, Subcommand};
use config::{ConfigCommand, ServeArgs};
use notation::{forget_empty_variables, forget_variables_of_clients};
use protocol::reply::Build;
use raftkv::logging;
use raftkv::runtime::{self, Hooks};
use raftkv::system;

use backups::archives::{self, ArchiveVerb};
use backups::reader::read_backup;
use backups::{RECOVER_EXAMPLES, RecoverVerb, SNAPSHOT_EXAMPLES, SnapshotVerb, open_backup, recover, run_snapshot};

#[global_allocator]
static ALLOCATOR: base::pool::Allocator = base::pool::Allocator;

/// A strongly consistent, replicated key-value store on Raft
#[derive(Parser)]
#[command(name = "raftkv", version, long_version = LONG_VERSION.as_str(), before_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
struct Line {
    #[command(flatten)]
    globals: cli::Globals,
    #[command(subcommand)]
    command: Command,
}

/// A [`Line`] with only the client's commands. Its help and its errors are never printed.
#[derive(Parser)]
struct ClientLine {
    #[command(flatten)]
    globals: cli::Globals,
    #[command(subcommand)]
    command: cli::ClientCommand,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node of a cluster
    #[command(before_help = SERVE_EXAMPLES)]
    Serve(Box<ServeArgs>),
    /// Create, check or show a node's settings
    #[command(subcommand, before_help = CONFIG_EXAMPLES)]
    Config(ConfigCommand),
    /// Measure a cluster under load
    #[command(before_help = BENCH_EXAMPLES)]
    Bench(bench::BenchArgs),
    /// Profile a running node's CPU time and draw a flame graph
    #[command(before_help = FLAMEGRAPH_EXAMPLES)]
    Flamegraph(bench::flamegraph::FlamegraphArgs),
    /// Back up and restore a cluster; inspect and verify snapshot files
    #[command(subcommand, before_help = SNAPSHOT_EXAMPLES)]
    Snapshot(SnapshotVerb),
    /// Back up continuously, so that any second can be restored
    #[command(subcommand, before_help = archives::EXAMPLES)]
    Archive(ArchiveVerb),
    /// Recover data from the surviving nodes after a majority is permanently lost
    #[command(subcommand, before_help = RECOVER_EXAMPLES)]
    Recover(RecoverVerb),
    /// Move from etcd, or back to it
    #[command(subcommand, before_help = migration_commands::EXAMPLES)]
    Move(migration_commands::MoveVerb),
    #[command(flatten)]
    Client(cli::ClientCommand),
}

impl Command {
    /// Whether the command connects to the cluster that the endpoints or the profile name.
    fn connects(&self, globals: &cli::Globals) -> bool {
        match self {
            Command::Serve(_) | Command::Config(_) | Command::Recover(_) | Command::Move(_) => false,
            Command::Bench(args) => args.connects(),
            Command::Flamegraph(_) => true,
            Command::Snapshot(verb) => matches!(verb, SnapshotVerb::Save(_) | SnapshotVerb::Take(_)),
            Command::Archive(verb) => matches!(verb, ArchiveVerb::Run(_)),
            Command::Client(command) => command.connects(globals),
        }
    }

    /// The ids of the arguments that may name an archive.
    fn archives(&self) -> &'static [&'static str] {
        match self {
            Command::Snapshot(SnapshotVerb::Save(_)) => &[],
            Command::Snapshot(_) => &["file"],
            _ => &["location", "backup", "from"],
        }
    }
}

const PROGRAM: cli::Program = cli::Program { whole: || cli::fit(Line::command()), open_backup, read_backup };

/// Set by `build.rs`.
const COMMIT: &str = env!("RAFTKV_COMMIT");

/// The output of `--version`; `-V` prints only its first line.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    let Build { version, commit, formats } = runtime::build(COMMIT);
    let formats: Vec<String> = formats.iter().map(|(name, version)| format!("{name} {version}")).collect();
    format!("{version}\ncommit: {commit}\nformats: {}", formats.join(", "))
});

const EXAMPLES: &str = "\
Examples:
  raftkv dev                       run a local cluster; Ctrl-C stops it
  raftkv put hello raftkv          create a key
  raftkv get hello                 show its value
  raftkv status                    show one line per node
  raftkv serve --id 0 --data d0    run a single node";

const SERVE_EXAMPLES: &str = "\
Examples:
  raftkv serve --id 0 --data data-0        a single-node cluster
  raftkv serve --config node-0.toml        settings are named like the flags
  RAFTKV_DATA=data-0 raftkv serve --id 0   so are environment variables
Flags override variables, and variables override the file.

Three nodes, one terminal each; --peers is the same, --id and --data differ:
  PEERS=0=127.0.0.1:7400/127.0.0.1:7401
  PEERS=$PEERS,1=127.0.0.1:7410/127.0.0.1:7411
  PEERS=$PEERS,2=127.0.0.1:7420/127.0.0.1:7421
  raftkv serve --id 0 --data data-0 --peers $PEERS";

const CONFIG_EXAMPLES: &str = "\
Examples:
  raftkv config template > raftkv.toml    all settings with their defaults
  raftkv config check --config raftkv.toml --id 0
                                          exit code 78 if the file is invalid
  raftkv config show --config raftkv.toml --id 0 --origin
  raftkv config etcd --config-file etcd.yml
                                          what etcd's settings become";

const BENCH_EXAMPLES: &str = "\
Examples:
  raftkv bench put                   one request at a time: latency
  raftkv bench put -c 8 -d 16        8 connections, 16 in flight on each
  raftkv bench get -c 8 -d 16        linearizable reads
  raftkv bench update --rate 5000    open loop at 5000 requests per second
  raftkv bench mix --ycsb b -c 64    a mix of reads and updates
  raftkv bench compare --repeats 5   compare with etcd and Redis, run locally
  raftkv bench kubernetes --nodes 5000
  raftkv bench sweep get --report sweep.html
  raftkv bench limits                measure this machine's baseline limits
  raftkv bench storage --dir .       measure the disk; needs no cluster
  raftkv bench restart               restart time with a million keys
  raftkv bench snapshot              the effect of a snapshot on writes";

const FLAMEGRAPH_EXAMPLES: &str = "\
Examples:
  raftkv flamegraph                  the leader, for 10 s, into flamegraph.svg
  raftkv flamegraph --node 1 --seconds 30 --out follower.svg";

fn main() -> ExitCode {
    let empty = forget_empty_variables();
    system::fail_beyond_file_size_limit();
    let typed: Vec<OsString> = std::env::args_os().collect();
    if let Some(code) = as_etcd::run(&typed, &empty) {
        return code;
    }
    if typed.get(1).is_some_and(|command| command == "serve" || command == "config") {
        forget_variables_of_clients();
    }
    let (Line { mut globals, command }, matches) = match parse(&typed) {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() && wants_json(typed.iter().cloned()) => {
            return cli::usage_as_json(&one_line(&error.to_string()));
        }
        Err(error) if error.kind() == ErrorKind::MissingSubcommand => return list_commands(typed),
        Err(error) => error.exit(),
    };
    let as_json = globals.output == cli::Output::Json;
    // A node's settings have their own check, which keeps a path that already holds data.
    let has_settings = matches!(command, Command::Serve(_) | Command::Config(_));
    if let Some(Err(code)) =
        (!has_settings).then(|| cli::check_paths(&globals, last_command(&matches), command.archives()))
    {
        return code;
    }
    if let Err(code) = choose_cluster(&command, &mut globals, last_command(&matches)) {
        return code;
    }
    match command {
        Command::Serve(mut args) => {
            args.note_variables(last_command(&matches), &empty);
            serve(*args, as_json)
        }
        Command::Config(command) => match config::run(command, last_command(&matches), &empty, as_json) {
            Ok(text) => cli::print(&text),
            Err(error) => refuse(error.exit_code(), "CONFIG", &error.to_string(), as_json),
        },
        Command::Bench(args) => {
            cli::note_build(&globals);
            measure(&globals, |environment| bench::run(args, environment))
        }
        Command::Flamegraph(args) => measure(&globals, |environment| bench::flamegraph::run(&args, environment)),
        Command::Snapshot(mut verb) => {
            if let SnapshotVerb::Restore { node, .. } = &mut verb {
                node.note_variables(last_command(&matches), &empty);
            }
            run_snapshot(&verb, &globals)
        }
        Command::Archive(verb) => archives::run(&verb, &globals),
        Command::Recover(verb) => recover(&verb, &globals),
        Command::Move(verb) => {
            let hooks = migration_commands::Hooks {
                check_snapshot: backups::check_snapshot,
                choose_endpoints: endpoints::choose_only_one,
            };
            migration_commands::run(&verb, &globals, last_command(&matches), hooks)
        }
        Command::Client(command) => cli::run(command, &globals, PROGRAM),
    }
}

/// Prints the help for a command line that lacks its command. clap does that only while no flag has a value, and a
/// variable such as `RAFTKV_ENDPOINTS` gives it one.
fn list_commands(mut typed: Vec<OsString>) -> ExitCode {
    typed.push("-h".into());
    if let Err(help) = parse(&typed) {
        let _ = write!(std::io::stderr(), "{help}");
    }
    ExitCode::from(base::exit::USAGE as u8)
}

/// Completes the endpoints and the credentials. On failure, prints the error and returns the exit code.
fn choose_cluster(command: &Command, globals: &mut cli::Globals, matches: &ArgMatches) -> Result<(), ExitCode> {
    let connects = command.connects(globals);
    if connects {
        cli::apply_profile(globals, matches)?;
    }
    let chosen = match command {
        Command::Client(cli::ClientCommand::Status { config, .. }) => endpoints::choose(globals, config.as_deref()),
        // A claim vouches for one data directory (C-383).
        Command::Client(cli::ClientCommand::Witness(cli::WitnessVerb::Claim)) => {
            endpoints::choose_own_node(globals);
            Ok(())
        }
        // A benchmark must not put load on a real cluster that nobody has named.
        Command::Bench(_) => Ok(()),
        _ if connects => endpoints::choose(globals, None),
        _ => Ok(()),
    };
    chosen.map_err(|error| refuse(error.exit_code(), "CONFIG", &error.to_string(), globals.output == cli::Output::Json))
}

/// Parses the command line. A key or value may look like an unknown flag or contain invalid UTF-8. If clap reports either error, parsing is
/// retried with such arguments escaped.
fn parse(words: &[OsString]) -> Result<(Line, ArgMatches), clap::Error> {
    let parse = |words: &[OsString]| {
        // Fitting the help of all commands takes most of the start, and matters only if help or an error is printed.
        let with_fitted_help = |_| cli::abridge(cli::fit(Line::command())).try_get_matches_from(words);
        let matches = commands_for(words).try_get_matches_from(words).or_else(with_fitted_help)?;
        Ok((Line::from_arg_matches(&matches)?, matches))
    };
    let takes_text = |line: &Line| matches!(&line.command, Command::Client(command) if command.takes_text());
    parse(words).or_else(|mut error: clap::Error| {
        cli::suggest(&mut error, &Line::command(), words.iter().skip(1).map(OsString::as_os_str));
        let may_be_text = matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidUtf8);
        let again = cli::as_text(words).filter(|_| may_be_text);
        again.and_then(|words| parse(&words).ok()).filter(|(line, _)| takes_text(line)).ok_or(error)
    })
}

/// Returns the commands that the words can name. The flags of nodes and benchmarks take a third of a start to define,
/// and scripts run the client's commands in loops.
fn commands_for(words: &[OsString]) -> clap::Command {
    let is_other = |word: &str| Command::has_subcommand(word) && !cli::ClientCommand::has_subcommand(word);
    if words.iter().filter_map(|word| word.to_str()).any(is_other) { Line::command() } else { ClientLine::command() }
}

/// Returns the matches of the innermost subcommand.
fn last_command(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, inner)| last_command(inner))
}

/// Whether the arguments contain `-o json`. Used when the command line cannot be parsed.
fn wants_json(arguments: impl Iterator<Item = OsString>) -> bool {
    let mut after_flag = false;
    for argument in arguments {
        let is_form = argument == "json" && after_flag;
        if is_form || ["-ojson", "-o=json", "--output=json"].iter().any(|form| argument == *form) {
            return true;
        }
        after_flag = argument == "-o" || argument == "--output";
    }
    false
}

/// Reduces a clap error to one line: its first paragraph and its tip, without the usage text.
fn one_line(words: &str) -> String {
    let Some(words) = words.strip_prefix("error: ") else { return "a command is missing".to_owned() };
    let what = words.lines().map(str::trim).take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    match words.lines().find_map(|line| line.trim().strip_prefix("tip: ")) {
        Some(tip) => format!("{what}; {tip}"),
        None => what,
    }
}

fn measure(globals: &cli::Globals, run: impl FnOnce(&bench::Environment) -> ExitCode) -> ExitCode {
    let access = match cli::access(globals) {
        Ok(access) => access,
        Err(code) => return code,
    };
    run(&bench::Environment {
        access,
        endpoints: cli::endpoints(globals),
        has_named_endpoints: !globals.endpoints.is_empty(),
        timeout: globals.timeout(),
        json: globals.output == cli::Output::Json,
        fail: cli::not_measured,
    })
}

fn serve(args: ServeArgs, as_json: bool) -> ExitCode {
    system::exit_on_signals();
    let wait = |why: &str| logging::write_stderr(format_args!("{why}; the node starts once that has changed"));
    let mut config = match config::load_when_names_are_known(&args, wait) {
        Ok(config) => config,
        Err(error) => {
            let name = if matches!(error, config::ConfigError::PortTaken(_)) { "START" } else { "CONFIG" };
            return refuse(error.exit_code(), name, &error.to_string(), as_json);
        }
    };
    config.warnings.extend(cli::build_warning().map(str::to_owned));
    // The server log would drop the text of these warnings, including the one that says so.
    if !config.logging.pattern.has_message() {
        for warning in &config.warnings {
            logging::write_stderr(format_args!("warning: {warning}"));
        }
    }
    // A reload reads the file again; flags and variables keep their values from startup.
    let reload = Box::new(move || config::load(args.clone()).map_err(|error| error.to_string()));
    match runtime::serve(config, Hooks { commit: COMMIT, status_as_json: cli::status_as_json, reload }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => refuse(error.exit_code, "START", &error.text, as_json),
    }
}

/// Reports why a server cannot start. The message goes through `logging`, because the server log may already own standard error.
fn refuse(exit: i32, name: &str, why: &str, as_json: bool) -> ExitCode {
    if as_json {
        let object = serde_json::json!({ "ok": false, "code": name, "exit": exit, "message": why });
        logging::write_stderr_untruncated(&object.to_string());
    } else {
        logging::write_stderr(format_args!("{why}"));
    }
    ExitCode::from(u8::try_from(exit).expect("exit codes of the server fit a byte"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_that_cannot_be_read_is_refused_in_the_form_it_asks_for() {
        let typed = |line: &str| wants_json(line.split(' ').map(OsString::from));
        for line in ["get -o json", "-ojson get", "get --output=json", "--output json"] {
            assert!(typed(line), "{line}");
        }
        for line in ["get", "put json -o", "get -o text", "put -o text json"] {
            assert!(!typed(line), "{line}");
        }
        let words = |line: &[&str]| one_line(&Line::try_parse_from(line).err().expect("refused").to_string());
        assert_eq!(words(&["raftkv", "put", "k"]), "the following required arguments were not provided: <VALUE>");
        // Clap answers an empty line with the help, unless a variable such as RAFTKV_ENDPOINTS is set.
        assert_eq!(one_line(&Line::command().render_help().to_string()), "a command is missing");
        let unknown = words(&["raftkv", "gett", "k"]);
        assert_eq!(unknown, "unrecognized subcommand 'gett'; some similar subcommands exist: 'set', 'get'");
    }

    fn typed(line: &str) -> Result<(Line, ArgMatches), clap::Error> {
        parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn a_command_of_the_client_is_read_alike_without_the_other_commands() {
        for (line, needs_all) in [
            ("raftkv --timeout 5s put k v --ttl 1m -o json", false),
            ("raftkv member list --endpoints a:1,b:2", false),
            ("raftkv put serve bench", true),
            ("raftkv -o json snapshot take", true),
        ] {
            let words = Vec::from_iter(line.split(' ').map(OsString::from));
            let commands = commands_for(&words);
            assert_eq!(commands.find_subcommand("serve").is_some(), needs_all, "{line}");
            let matches = commands.try_get_matches_from(&words).expect(line);
            let of_all = Line::command().try_get_matches_from(&words).expect(line);
            assert_eq!(matches.subcommand(), of_all.subcommand(), "{line}");
        }
    }

    #[test]
    fn words_of_other_stores_and_shells_suggest_the_command() {
        for (word, command) in [
            ("delete", "remove"),
            ("DEL", "remove"),
            ("dir", "ls"),
            ("list", "scan"),
            ("SET", "update"),
            ("incr", "increment"),
            ("health", "status"),
            ("endpoint", "status"),
            ("backup", "snapshot"),
            ("session", "lease"),
        ] {
            let said = typed(&format!("raftkv --timeout 5s {word} k")).err().expect("refused").to_string();
            assert!(said.contains(&format!("tip: a similar subcommand exists: '{command}'")), "{word}: {said}");
        }
        let said = typed("raftkv --cacert ca.crt status").err().expect("refused").to_string();
        assert!(said.contains("a similar argument exists: '--tls-ca'"), "{said}");
        let said = typed("raftkv version").err().expect("refused").to_string();
        assert!(said.contains("tip: use `raftkv --version`"), "{said}");
        let said = typed("raftkv log list").err().expect("refused").to_string();
        assert!(!said.contains("scan"), "{said}");
    }

    /// Collects all commands with their paths, starting with the program itself.
    fn commands(command: &clap::Command, path: &str, found: &mut Vec<(String, clap::Command)>) {
        found.push((path.to_owned(), command.clone()));
        for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
            commands(inner, &format!("{path} {}", inner.get_name()), found);
        }
    }

    fn all_commands() -> Vec<(String, clap::Command)> {
        let mut line = cli::fit(Line::command());
        line.build();
        let mut found = Vec::new();
        commands(&line, "raftkv", &mut found);
        found
    }

    #[test]
    fn every_command_is_in_one_group_of_the_help() {
        let line = Line::command();
        let mut known = Vec::from_iter(line.get_subcommands().map(clap::Command::get_name).chain(["help"]));
        let mut grouped = Vec::from_iter(cli::COMMAND_GROUPS.iter().flat_map(|(_, names)| *names).copied());
        known.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, known);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the page is a file")]
    fn the_page_of_commands_is_up_to_date() {
        const MARK: &str = "<!-- commands -->\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/commands.md");
        let page = std::fs::read_to_string(path).expect("the page");
        let mut wanted = page.split_once(MARK).expect("a mark").0.to_owned() + MARK;
        let mut all = all_commands();
        all.retain(|(_, command)| !command.is_hide_set());
        for (heading, names) in cli::COMMAND_GROUPS {
            wanted += &format!("\n## {heading}\n\n| command | purpose |\n|---|---|\n");
            for name in *names {
                for (words, command) in all.iter().filter(|(words, _)| words.split(' ').nth(1) == Some(name)) {
                    let arguments = command.get_positionals().filter(|argument| !argument.is_hide_set());
                    let arguments = arguments
                        .map(|argument| format!("{} {argument}", if argument.is_last_set() { " --" } else { "" }));
                    let about = command.get_about().expect("every command has a purpose");
                    // A bar ends a cell even within backticks.
                    let arguments = String::from_iter(arguments).replace('|', "\\|");
                    wanted += &format!("| `{words}{arguments}` | {about} |\n");
                }
            }
        }
        if std::env::var_os("RAFTKV_BLESS").is_some() {
            return std::fs::write(path, wanted).expect("written");
        }
        assert_eq!(page, wanted, "RAFTKV_BLESS=1 rewrites the page");
    }

    #[test]
    fn examples_fit_into_80_columns() {
        for (path, command) in all_commands() {
            let examples = command.get_before_help().map(ToString::to_string).unwrap_or_default();
            for line in examples.lines() {
                assert!(line.chars().count() <= 80, "{path}: {line}");
            }
        }
    }

    #[test]
    fn each_subcommand_has_examples_of_its_own() {
        for (path, command) in
            all_commands().into_iter().filter(|(path, command)| path.split(' ').count() > 2 && !command.is_hide_set())
        {
            let examples = command.get_before_help().map(ToString::to_string).unwrap_or_default();
            let words = path.trim_start_matches("raftkv");
            let first = examples.lines().nth(1).unwrap_or_default();
            assert!(examples.starts_with("Examples:\n") && first.contains(words), "{path}: {examples}");
        }
    }

    #[test]
    fn common_options_are_accepted_everywhere_and_shown_where_they_apply() {
        for (path, command) in all_commands() {
            for option in ["endpoints", "timeout", "output", "no-redirect"] {
                assert!(command.get_arguments().any(|known| known.get_long() == Some(option)), "{path} --{option}");
            }
        }
        let shown = |path: &str| {
            let (_, command) = all_commands().into_iter().find(|(known, _)| known == path).expect(path);
            let help = command.clone().render_help().to_string();
            ["--endpoints", "--timeout", "--output", "--no-redirect"].map(|option| help.contains(option))
        };
        assert_eq!(shown("raftkv put"), [true; 4]);
        assert_eq!(shown("raftkv get"), [true, true, true, false]);
        assert_eq!(shown("raftkv config check"), [false, false, true, false]);
        assert_eq!(shown("raftkv bench storage"), [false, false, true, false]);
        assert_eq!(shown("raftkv completion"), [false; 4]);
        let line = "raftkv config check --endpoints h:1 --timeout 7s -o json --no-redirect --id 0";
        let (Line { globals, .. }, _) = typed(line).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(globals.timeout(), std::time::Duration::from_secs(7));
        assert_eq!((cli::endpoints(&globals), globals.no_redirect), (vec!["h:1".to_owned()], true));
        assert_eq!(globals.output, cli::Output::Json);
    }

    #[test]
    fn the_manual_shows_each_option_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let (Line { globals, command }, _) = typed(&format!("raftkv man {}", dir.path().display())).expect("a command");
        let Command::Client(command) = command else { panic!("not the client's") };
        let _ = cli::run(command, &globals, PROGRAM);
        let page = std::fs::read_to_string(dir.path().join("raftkv-get.1")).expect("a page");
        assert_eq!(page.matches("\\fB\\-\\-endpoints\\fR").count(), 2, "in the synopsis and in the list: {page}");
    }

    #[test]
    fn the_version_names_commit_and_formats() {
        let said = typed("raftkv --version").err().expect("it is shown").to_string();
        let lines: Vec<&str> = said.lines().collect();
        assert_eq!(lines[0], concat!("raftkv ", env!("CARGO_PKG_VERSION")));
        assert!(lines[1].starts_with("commit: ") && lines[1].len() > 8, "{said}");
        assert_eq!(lines[2], "formats: protocol 1, log 1, meta 2, snapshot 7");
        let short = typed("raftkv -V").err().expect("it is shown").to_string();
        assert_eq!(short.trim_end(), lines[0]);
    }

    #[test]
    fn keys_and_values_may_begin_with_a_dash_and_flags_stay_flags() {
        let parsed = |line: &[&str]| {
            let words: Vec<OsString> =
                std::iter::once("raftkv").chain(line.iter().copied()).map(OsString::from).collect();
            parse(&words).map(|(line, _)| (line.globals.output, line.command)).map_err(|error| error.kind())
        };
        let certificate = "-----BEGIN CERTIFICATE-----\nMII=\n";
        for line in [
            &["put", "-5", "-6", "-o", "json"][..],
            &["put", "-ojson", "-5", "-6"],
            &["put", "-5", "-ojson", "-6"],
            &["--output=json", "put", "-5", "--timeout", "3s", "-6"],
        ] {
            let Ok((cli::Output::Json, Command::Client(cli::ClientCommand::Put { key, value, .. }))) = parsed(line)
            else {
                panic!("{line:?}");
            };
            assert_eq!((key.as_str(), value.as_str()), ("-5", "-6"));
        }
        let Ok((_, Command::Client(cli::ClientCommand::Put { value, .. }))) = parsed(&["put", "k", certificate]) else {
            panic!("a certificate is a value");
        };
        assert_eq!(value, format!("text:{certificate}"));
        for line in [
            &["get", "-5"][..],
            &["remove", "-5"],
            &["update", "t", "-5"],
            &["cas", "-5", "0", "-6"],
            &["increment", "-5", "-6"],
            &["explain", "get", "-5"],
            &["scan", "-5", "--from", "-5", "--to", "-6", "--keys-only"],
            &["export", "-5", "--local"],
        ] {
            assert!(parsed(line).is_ok(), "{line:?}: {:?}", parsed(line).err());
        }
        for line in [&["put", "k", "--wrong"][..], &["get", "-x"], &["dev", "--dir", "- x"], &["dev", "- x"]] {
            assert!(parsed(line).is_err(), "{line:?}");
        }
    }

    #[test]
    fn every_command_s_help_begins_with_examples() {
        let mut line = Line::command();
        line.build();
        for command in line.get_subcommands().filter(|command| command.get_name() != "help") {
            let help = command.clone().render_help().to_string();
            assert!(help.starts_with("Examples:\n  "), "{}: {help}", command.get_name());
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        Line::command().debug_assert();
    }
}
