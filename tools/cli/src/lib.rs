//! The client commands of raftkv, and local clusters for development.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a command line has clocks, processes and files"
)]

use std::path::PathBuf;
use std::process::ExitCode;

mod args;
mod backup;
mod cluster;
mod connection;
mod coordination;
mod dev;
mod diagnosis;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod history;
mod keys;
mod long_values;
mod output;
mod process;
mod security;
mod text;
pub mod toolkit;
mod transfer;
mod undo;

use std::time::Duration;

use client::{Client, Settings};
use protocol::reply::Effect;
use protocol::transaction::Ttl;

pub use args::dashes::as_text;
pub use args::groups::COMMAND_GROUPS;
use args::manual;
pub use args::options::{abridge, fit};
pub use args::synonyms::suggest;
pub use args::{ClientCommand, Globals, Output};
use backup::snapshot;
pub use backup::snapshot::{SaveArgs, SnapshotCheck, TakeArgs, WholeSnapshot};
pub use backup::{ArchiveArgs, ReadBackup, ReaderRequest, S3Args};
pub use cluster::upgrade::UpgradeVerb;
pub use cluster::witness::WitnessVerb;
use cluster::{log_level, member, status, verify};
pub use connection::etcdctl::{EtcdTarget, EtcdctlArgs};
pub use connection::socket::socket_if_needed;
use connection::{profile, turned_away};
use coordination::{lease, lock};
use diagnosis::{clients, doctor, explain, top, usage};
use history::source::Source;
use keys::verbs::Verb;
use keys::{batch, edit, ls, outcome, scan, transaction, ttl, verbs, watch};
use output::report::Report;
pub use output::{build_warning, is_confirmed, note, note_build};
use process::signals;
use security::{certificate, role, user};
use transfer::{export, import};
pub use undo::{BackupKeys, OpenBackup};

/// The maximum number of nodes in a local cluster of `raftkv dev`.
const LOCAL_NODES: u16 = 9;
const LOCAL_BASE_PORT: u16 = 7400;
/// The timeout for asking a local node which cluster it belongs to.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(500);
/// The bounds of the time for one connection with its handshake, which gets a fifth of `--timeout`. The upper one
/// limits the wait of a command that asks every node, if one of them hangs.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// How long all endpoints must be unreachable before a command fails.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(2);

const HINT_URL: &str =
    "name a local path, or `-` and a pipe; `raftkv archive run` writes to S3; `./` makes this a local name";

/// Prints a usage error as JSON and returns the exit code.
pub fn usage_as_json(what: &str) -> ExitCode {
    Report::usage(what).show(Output::Json)
}

/// Reports why `bench` or `flamegraph` has no result, and returns the exit code. The report states whether any data may have changed. If
/// `error` does not show this, the report uses `effect`.
pub fn not_measured(what: &str, error: &std::io::Error, effect: protocol::reply::Effect, as_json: bool) -> ExitCode {
    Report::not_measured(what, error, effect).show(if as_json { Output::Json } else { Output::Text })
}

/// Prints a result. A closed pipe is not an error.
pub fn print(text: &str) -> ExitCode {
    output::line(text).map_or_else(|report| report.show(Output::Text), |()| ExitCode::SUCCESS)
}

/// Formats a node's status like its entry in `raftkv status -o json`.
pub fn status_as_json(status: &protocol::reply::NodeStatus) -> String {
    status::node_as_json(status).to_string()
}

/// Fills in the endpoints and credentials from the profile. On failure, prints the error and returns the exit code.
pub fn apply_profile(globals: &mut Globals, matches: &clap::ArgMatches) -> Result<(), ExitCode> {
    profile::apply(globals, matches).map_err(|report| report.show(globals.output))
}

/// Refuses a URL in any argument that is a path, except for one of S3 in the arguments `archives`. On failure, prints
/// the error and returns the exit code.
pub fn check_paths(globals: &Globals, matches: &clap::ArgMatches, archives: &[&str]) -> Result<(), ExitCode> {
    let path_of = |id: &str| matches.try_get_one::<PathBuf>(id).ok().flatten();
    let is_in_s3 = |id: &str| path_of(id).is_some_and(|path| path.to_string_lossy().starts_with("s3://"));
    // Other backup tools write `s3:BUCKET/PREFIX`, which here would become a directory without encryption.
    for path in archives.iter().filter(|id| !is_in_s3(id)).filter_map(|id| path_of(id)) {
        if let Some(rest) = path.to_string_lossy().strip_prefix("s3:").filter(|_| !path.exists()) {
            let rest = rest.trim_start_matches('/').escape_debug();
            return Err(Report::usage(format!("a location in S3 is written as s3://{rest}")).show(globals.output));
        }
    }
    let is_typed = |id: &&str| matches.value_source(id) == Some(clap::parser::ValueSource::CommandLine);
    let typed =
        matches.ids().map(clap::Id::as_str).filter(is_typed).filter(|id| !(archives.contains(id) && is_in_s3(id)));
    let mut paths = typed.filter_map(|id| matches.try_get_many::<PathBuf>(id).ok().flatten()).flatten();
    paths
        .try_for_each(|path| notation::refuse_url(&path.to_string_lossy()))
        .map_err(|why| Report::usage(why).with_hint(HINT_URL).show(globals.output))
}

/// The parts of the binary that some client commands need.
#[derive(Clone, Copy)]
pub struct Program {
    /// Builds the complete command line, for `completion` and `man`.
    pub whole: fn() -> clap::Command,
    /// Opens the file of `undo --from`.
    pub open_backup: OpenBackup,
    /// Opens the file or the archive of `--backup`.
    pub read_backup: ReadBackup,
}

/// Runs one client command.
pub fn run(command: ClientCommand, globals: &Globals, program: Program) -> ExitCode {
    dispatch(command, globals, program)
        .unwrap_or_else(|report| turned_away::explain(report, globals).show(globals.output))
}

/// Runs `snapshot take`.
pub fn take_snapshot(arguments: &TakeArgs, globals: &Globals) -> ExitCode {
    let taken = connect(globals).and_then(|mut client| snapshot::take(&mut client, globals, arguments));
    taken.unwrap_or_else(|report| turned_away::explain(report, globals).show(globals.output))
}

/// Runs `snapshot save`. `check` creates a checker for the downloaded file.
pub fn save_snapshot(arguments: &SaveArgs, globals: &Globals, check: fn() -> SnapshotCheck) -> ExitCode {
    let saved = connect(globals).and_then(|mut client| snapshot::save(&mut client, globals, arguments, check));
    saved.unwrap_or_else(|report| turned_away::explain(report, globals).show(globals.output))
}

/// Reports that a command on local files failed without effect, and returns the exit code.
pub fn refuse(name: &str, exit: u8, what: String, hint: String, globals: &Globals) -> ExitCode {
    fail(name, exit, Effect::None, what, &hint, globals)
}

/// Reports that a command failed with this effect, and returns the exit code.
pub fn fail(name: &str, exit: u8, effect: Effect, what: String, hint: &str, globals: &Globals) -> ExitCode {
    Report { effect, ..Report::new(name, exit, what, hint) }.show(globals.output)
}

/// Makes a line safe for a terminal, and wraps it into 80 columns. Its continuations are indented.
pub fn paragraph(line: &str) -> String {
    text::wrap(&text::printable(line), terminal::table::COLUMNS)
}

fn dispatch(command: ClientCommand, globals: &Globals, program: Program) -> Result<ExitCode, Report> {
    if command.backup().is_some() {
        return backup::run(&command, globals, program.read_backup);
    }
    let whole = program.whole;
    match command {
        ClientCommand::Dev(arguments) => return dev::run(&arguments, globals),
        ClientCommand::Certificate(arguments) => return certificate::run(&arguments, globals),
        ClientCommand::Completion { shell } => {
            let mut whole = whole();
            let name = whole.get_name().to_owned();
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut whole, name, &mut script);
            output::check(std::io::Write::write_all(&mut std::io::stdout(), &script))?;
            return Ok(ExitCode::SUCCESS);
        }
        ClientCommand::Man { dir } => return manual::write(whole(), &dir).map(|()| ExitCode::SUCCESS),
        ClientCommand::Watch(arguments) => return watch::run(globals, &arguments),
        ClientCommand::Lock(arguments) => return lock::lock(globals, &arguments),
        ClientCommand::Elect(arguments) => return lock::elect(globals, &arguments),
        ClientCommand::Doctor { dir } => return doctor::run(globals, dir.as_deref()),
        _ => {}
    }
    let mut settings = settings_of(globals, checked_endpoints(globals)?);
    // `explain` sends its request without a session, because opening one would distort the timings.
    settings.sessions = !matches!(command, ClientCommand::Explain(_));
    let client = &mut client_with(globals, settings)?;
    if globals.endpoints.is_empty() {
        client.pipeline().stay_in_one_cluster();
    }
    if !matches!(command, ClientCommand::Import(_)) {
        client.pipeline().expect_single_write();
    }
    match command {
        ClientCommand::Undo(arguments) => undo::run(client, globals, &arguments, program),
        command => ask(client, command, globals),
    }
}

/// Runs a command that needs one client.
fn ask(client: &mut Client, command: ClientCommand, globals: &Globals) -> Result<ExitCode, Report> {
    match command {
        ClientCommand::Explain(verb) => explain::run(client, globals, &verb),
        ClientCommand::Put { key, value, lasts } => {
            let ttl = lasts.resolve(client, globals)?;
            verbs::write(client, globals, Verb::Put, &key, Some(&value), ttl)
        }
        ClientCommand::Update { key, value, lasts } => {
            let ttl = lasts.resolve(client, globals)?;
            verbs::write(client, globals, Verb::Update, &key, Some(&value), ttl)
        }
        ClientCommand::Remove { key: None, prefix, dry_run, .. } => {
            verbs::remove_prefix(client, globals, &prefix.unwrap_or_default(), dry_run)
        }
        ClientCommand::Remove { key: Some(key), revision: Some(revision), .. } => {
            verbs::remove_unchanged(client, globals, &key, &revision)
        }
        ClientCommand::Remove { key: Some(key), revision: None, .. } => {
            verbs::write(client, globals, Verb::Remove, &key, None, Ttl::AsBefore)
        }
        ClientCommand::History(arguments) => history::run(&mut Source::Cluster(client), globals, &arguments),
        ClientCommand::Ttl { key, ttl } => ttl::ttl(client, globals, &key, ttl),
        ClientCommand::Transaction { file } => transaction::run(client, globals, file.as_deref()),
        ClientCommand::Lease(verb) => lease::run(client, globals, &verb),
        ClientCommand::Get { key, at, .. } => verbs::get(&mut Source::Cluster(client), globals, &key, at.as_ref()),
        ClientCommand::Cas { key, revision, value } => verbs::cas(client, globals, &key, &revision, &value),
        ClientCommand::Increment { key, by } => verbs::increment(client, globals, &key, by),
        ClientCommand::Batch { file } => batch::run(client, globals, file.as_deref()),
        ClientCommand::Outcome { number } => outcome::run(client, globals, number),
        ClientCommand::Scan(arguments) => scan::run(client, globals, &arguments),
        ClientCommand::Ls { prefix } => ls::run(client, globals, prefix.as_deref()),
        ClientCommand::Edit { key } => edit::run(client, globals, &key),
        ClientCommand::Import(arguments) => import::run(client, globals, &arguments),
        ClientCommand::Export(arguments) => export::run(client, globals, &arguments),
        ClientCommand::Status { local: true, .. } => status::run_local(client, globals),
        ClientCommand::Status { watch: None, .. } => status::run(client, globals, globals.endpoints.is_empty()),
        ClientCommand::Status { watch: Some(interval), .. } => status::repeat::run(globals, interval),
        ClientCommand::Usage(arguments) => usage::run(client, globals, &arguments),
        ClientCommand::Top(arguments) => top::run(client, globals, &arguments),
        ClientCommand::Clients(arguments) => clients::run(client, globals, &arguments),
        ClientCommand::Verify => verify::run(client, globals, globals.endpoints.is_empty()),
        ClientCommand::Log(verb) => log_level::run(client, globals, &verb, globals.endpoints.is_empty()),
        ClientCommand::Member(verb) => member::run(client, globals, &verb, globals.endpoints.is_empty()),
        ClientCommand::Witness(verb) => cluster::witness::run(client, globals, &verb),
        ClientCommand::Upgrade(verb) => cluster::upgrade::run(client, globals, &verb),
        ClientCommand::Role(verb) => role::run(client, globals, &verb),
        ClientCommand::User(verb) => user::run(client, globals, &verb),
        ClientCommand::Dev(_)
        | ClientCommand::Certificate(_)
        | ClientCommand::Completion { .. }
        | ClientCommand::Man { .. }
        | ClientCommand::Doctor { .. }
        | ClientCommand::Watch(_)
        | ClientCommand::Undo(_)
        | ClientCommand::Lock(_)
        | ClientCommand::Elect(_) => {
            unreachable!("dispatched above")
        }
    }
}

/// Returns the initial endpoints: the given ones, or else those of the local cluster.
pub fn endpoints(globals: &Globals) -> Vec<String> {
    if !globals.endpoints.is_empty() {
        return globals.given_endpoints();
    }
    let on_default_port = |node| format!("127.0.0.1:{}", LOCAL_BASE_PORT + 10 * node);
    dev::endpoints_on_other_ports().unwrap_or_else(|| (0..LOCAL_NODES).map(on_default_port).collect())
}

/// Loads the TLS and login settings from the flags. On failure, prints the error and returns the exit code.
pub fn access(globals: &Globals) -> Result<client::Access, ExitCode> {
    globals.access.load().map_err(|report| report.show(globals.output))
}

/// Returns what a client of one cluster needs. On failure, prints the error and returns the exit code.
pub fn connection(globals: &Globals) -> Result<(Settings, client::Access), ExitCode> {
    connection_of(globals).map_err(|report| report.show(globals.output))
}

/// Blocks the signals that stop a program, also in the threads that start later. The returned function waits for one
/// of them, and returns whether it has arrived.
pub fn stop_signals() -> impl Fn(Duration) -> bool {
    let signals = signals::Signals::block();
    move |timeout| signals.is_stopped_within(timeout)
}

fn connection_of(globals: &Globals) -> Result<(Settings, client::Access), Report> {
    Ok((settings_of(globals, endpoints_of_one_cluster(globals)?), globals.access.load()?))
}

fn checked_endpoints(globals: &Globals) -> Result<Vec<String>, Report> {
    globals.check_endpoints().map_err(Report::usage)?;
    Ok(endpoints(globals))
}

/// Returns the endpoints for commands that create several clients. The default endpoints may reach several clusters. In that case, only the
/// endpoints of the first cluster found are kept.
fn endpoints_of_one_cluster(globals: &Globals) -> Result<Vec<String>, Report> {
    let mut endpoints = checked_endpoints(globals)?;
    if globals.endpoints.is_empty() {
        let settings = Settings { timeout: LOCAL_TIMEOUT, ..Settings::new(endpoints.clone()) };
        let reports = client_with(globals, settings)?.status_all();
        let answers = reports.iter().filter_map(|report| Some((&report.address, report.status.as_ref().ok()?.cluster)));
        let formed: Vec<_> = answers.filter(|(_, cluster)| cluster.0 != 0).collect();
        endpoints
            .retain(|endpoint| formed.iter().all(|(address, cluster)| *address != endpoint || *cluster == formed[0].1));
    }
    Ok(endpoints)
}

fn connect(globals: &Globals) -> Result<Client, Report> {
    client_of(globals, checked_endpoints(globals)?)
}

fn client_of(globals: &Globals, endpoints: Vec<String>) -> Result<Client, Report> {
    client_with(globals, settings_of(globals, endpoints))
}

fn client_with(globals: &Globals, settings: Settings) -> Result<Client, Report> {
    let mut client = Client::with_access(settings, globals.access.load()?)
        .map_err(|error| Report::local(format!("cannot create a socket: {error}"), Effect::None))?;
    // A command is one task. It must not carry on with the ids and revisions of one cluster in another.
    client.pipeline().keep_data_in_one_cluster();
    Ok(client)
}

fn settings_of(globals: &Globals, endpoints: Vec<String>) -> Settings {
    Settings {
        timeout: globals.timeout(),
        connect_timeout: (globals.timeout() / 5).clamp(CONNECT_TIMEOUT_MIN, CONNECT_TIMEOUT_MAX),
        follow_redirects: !globals.no_redirect,
        unreachable_patience: Some(UNREACHABLE_TIMEOUT.min(globals.timeout())),
        seed: u64::from(std::process::id()),
        ..Settings::new(endpoints)
    }
}
