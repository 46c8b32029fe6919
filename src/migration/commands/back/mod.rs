//! `raftkv move back`: freezes the cluster, and writes a snapshot for etcd with every acknowledged write (C-314).
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a command has clocks and files")]

mod files;
pub(crate) mod freeze;
mod needs;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::exit_code;
use cli::toolkit::{self, Report};
use cli::{Globals, Output, SnapshotCheck};
use client::Client;
use diagnostics::FreezeStep;
use protocol::Index;
use protocol::reply::{Effect, MemberStatus, NodeStatus};
use serde_json::{Value, json};

use crate::convert::{self, ConvertArgs, Converted, Format, Keep};
use files::WorkFiles;
use freeze::{Freezer, FrozenMembers, InPlaceOfEtcd, KnownFreeze};
use needs::EtcdNeeds;

const CONSEQUENCES: &str = "\
The cluster will refuse writes until etcd has taken its place, or until
`raftkv move cancel`. Reads, watches and leases go on meanwhile. If Patroni uses
the cluster, run `patronictl pause --wait` first, because pausing is a write.";
const WAYS_ON: &str = "repeat this command, or run `raftkv move cancel`";

/// One run of the command.
struct Move<'a> {
    freezer: Freezer<'a>,
    globals: &'a Globals,
    files: &'a WorkFiles,
    check_snapshot: fn() -> SnapshotCheck,
    needs: EtcdNeeds,
}

/// Runs `move back`.
pub(crate) fn run(
    file: &Path,
    is_confirmed: bool,
    globals: &Globals,
    check_snapshot: fn() -> SnapshotCheck,
) -> ExitCode {
    let moved = toolkit::connect_to_one(globals)
        .and_then(|mut client| move_back(&mut client, globals, file, is_confirmed, check_snapshot));
    moved.unwrap_or_else(|report| toolkit::explain(report, globals).show(globals.output))
}

/// Runs `move cancel` for a cluster of raftkv. Returns `None` if the failure to reach etcd is the better answer.
pub(crate) fn cancel(globals: &Globals, found: InPlaceOfEtcd) -> Option<ExitCode> {
    let cancelled = match toolkit::connect_to_one(globals) {
        Err(_) if found != InPlaceOfEtcd::NotTried => return None,
        client => client.and_then(|mut client| freeze::cancel(&mut client, globals, found)),
    };
    cancelled.unwrap_or_else(|report| Some(report.show(globals.output)))
}

fn move_back(
    client: &mut Client,
    globals: &Globals,
    file: &Path,
    is_confirmed: bool,
    check_snapshot: fn() -> SnapshotCheck,
) -> Result<ExitCode, Report> {
    if file == Path::new("-") || file.symlink_metadata().is_ok() {
        let what = format!("{} exists, or is no file", file.display());
        return Err(Report::new("EXISTS", exit_code::CONFLICT, what, "name a new file, or remove that one"));
    }
    check_one_cluster(client)?;
    let mut freezer = Freezer::new(client, globals);
    let known = freezer.known();
    let files = WorkFiles::beside(file);
    let with_state = |report: Report| {
        let hint = if known.is_thawed() { report.hint } else { format!("{}. Then {WAYS_ON}", report.hint) };
        Report { what: format!("{}. {}", report.what, state(&files, &known)), hint, ..report }
    };
    let members = freezer.step_of_all(FreezeStep::Look, Duration::ZERO).and_then(|_| freezer.statuses());
    // Until every member has answered, an earlier attempt may have frozen one that is not known.
    let members = members.map_err(|report| if known.is_thawed() { report } else { with_state(report) })?;
    clean_up_on_signals(&files, &known, globals);
    let mut moving = Move { freezer, globals, files: &files, check_snapshot, needs: EtcdNeeds::of(&members) };
    let moved = moving.rehearse_and_freeze(&members, is_confirmed);
    files.remove();
    let (converted, frozen) = moved.map_err(with_state)?;
    moving.print_result(&converted, &frozen)
}

/// Has Ctrl-C remove the files, and say what it leaves behind.
fn clean_up_on_signals(files: &WorkFiles, known: &KnownFreeze, globals: &Globals) {
    let files = files.clone();
    let known = known.clone();
    let globals = globals.clone();
    toolkit::before_stop(move || {
        files.remove();
        let way_on = if known.is_thawed() { String::new() } else { format!("; {WAYS_ON}") };
        cli::note(&globals, &format!("the command was stopped. {}{way_on}", state(&files, &known)));
    });
}

/// Describes what an unfinished command leaves behind.
fn state(files: &WorkFiles, known: &KnownFreeze) -> String {
    match (known.is_thawed(), files.result.exists()) {
        (true, _) => "The cluster is not frozen".to_owned(),
        (false, false) => format!("No file was written, and {known}"),
        (false, true) => format!("The file {} exists, and {known}", files.result.display()),
    }
}

impl Move<'_> {
    fn rehearse_and_freeze(
        &mut self,
        members: &[NodeStatus],
        is_confirmed: bool,
    ) -> Result<(Converted, FrozenMembers), Report> {
        let budget =
            self.rehearse(members, is_confirmed).map_err(|report| Report { effect: Effect::None, ..report })?;
        let frozen = self.freezer.begin().map_err(|report| Report {
            name: "PARTLY_FROZEN".to_owned(),
            exit: exit_code::UNKNOWN,
            effect: Effect::Unknown,
            ..report
        })?;
        cli::note(self.globals, "the cluster is frozen; if this command is stopped, `raftkv move cancel` ends that");
        let converted = self.finish(&frozen, budget).map_err(|report| Report { effect: Effect::Applied, ..report })?;
        Ok((converted, frozen))
    }

    /// Saves and converts once while writes go on, shows the result, and asks whether to freeze. Returns the budget of
    /// the history, so that the time of the freeze is not spent on choosing it.
    fn rehearse(&mut self, members: &[NodeStatus], is_confirmed: bool) -> Result<u64, Report> {
        let begun = Instant::now();
        let converted = self.save_and_convert(Index(0), Keep::FileBelow(self.needs.mark_bytes()))?;
        let took = toolkit::span(begun.elapsed().as_millis() as u64);
        self.files.remove();
        let findings = format!(
            "a rehearsal has saved and converted a backup in {took}\n{}\n{}\n\n{CONSEQUENCES}",
            cli::paragraph(&list(members)),
            self.describe(&converted)
        );
        match self.globals.output {
            Output::Text => eprintln!("{findings}\n"),
            Output::Json => cli::note(self.globals, &findings),
        }
        if !is_confirmed && !cli::is_confirmed(self.globals) {
            let hint = "answer `y`, or add --yes to freeze without being asked";
            return Err(Report::new("NOT_CONFIRMED", exit_code::OTHER, "the move was not confirmed", hint));
        }
        Ok(converted.history.map_or(0, |history| history.budget))
    }

    /// Writes the result. It gets its name last, because an operator takes a file of that name for complete.
    fn finish(&mut self, frozen: &FrozenMembers, budget: u64) -> Result<Converted, Report> {
        let sealed = self.freezer.seal(frozen)?;
        let converted = self.save_and_convert(sealed, Keep::Budget(budget))?;
        self.freezer.confirm(frozen)?;
        self.files.publish().map_err(|error| {
            Report::local(format!("{} cannot be written: {error}", self.files.result.display()), Effect::None)
        })?;
        Ok(converted)
    }

    /// Converts a new backup that reaches the index `least`.
    fn save_and_convert(&mut self, least: Index, keep: Keep) -> Result<Converted, Report> {
        let WorkFiles { backup, converted, .. } = self.files;
        self.files.remove(); // a killed attempt may have left some
        let index = toolkit::save_quietly(self.freezer.client(), self.globals, backup, self.check_snapshot)?;
        if index < least {
            let what = format!("the backup ends at revision {index}, before the freeze at {least}");
            return Err(Report::new(
                "NOT_SAVED",
                exit_code::OTHER,
                what,
                "give --endpoints the members of one cluster",
            ));
        }
        let args =
            ConvertArgs { file: backup.clone(), new_file: converted.clone(), to: Format::Etcd, bump_revision: None };
        convert::convert(&args, keep).map_err(|error| {
            let (name, exit) = error.code();
            Report::new(name, exit, error.to_string(), &error.hint())
        })
    }

    fn describe(&self, converted: &Converted) -> String {
        let history = first_revision(converted).map(|first| format!("watches can resume from revision {first}"));
        let warnings = self.needs.warnings(converted.bytes, converted.history);
        let warnings = warnings.iter().map(|warning| cli::paragraph(&format!("warning: {warning}")));
        Vec::from_iter([converted.contents()].into_iter().chain(history).chain(warnings)).join("\n")
    }

    fn print_result(&self, converted: &Converted, frozen: &FrozenMembers) -> Result<ExitCode, Report> {
        let name = self.files.result.display().to_string();
        let mut object = converted.json();
        object["file"] = json!(name);
        object["frozen"] = true.into();
        object["members"] = json!(frozen.ids());
        object["history"] = json!(first_revision(converted).map(|first| json!({ "first_revision": first })));
        object["needed_quota_bytes"] = json!(self.needs.larger_quota(converted.bytes));
        if let Some(warnings) = object["warnings"].as_array_mut() {
            warnings.extend(self.needs.warnings(converted.bytes, converted.history).into_iter().map(Value::from));
        }
        let nodes = health::named(&frozen.ids());
        let result = cli::paragraph(&format!("{name} has every acknowledged write; raftkv is frozen on {nodes}"));
        let steps = self.needs.steps(converted.bytes, &notation::quoted(&name));
        toolkit::done(self.globals, &format!("{result}\n{}\n{steps}", self.describe(converted)), &object)
    }
}

fn first_revision(converted: &Converted) -> Option<u64> {
    converted.history.map(|history| history.first.0.max(1))
}

/// Names the members, so that the operator notices a wrong cluster.
fn list(statuses: &[NodeStatus]) -> String {
    let members = statuses.first().map_or(&[][..], |status| &status.members);
    let name = |member: &MemberStatus| format!("node {} at {}", member.id, member.peer_address);
    format!("members: {}", Vec::from_iter(members.iter().map(name)).join(", "))
}

/// Otherwise one cluster could be frozen, and another one saved.
fn check_one_cluster(client: &mut Client) -> Result<(), Report> {
    let reports = client.status_all();
    let mut formed =
        reports.iter().filter_map(|it| Some((&it.address, it.status.as_ref().ok()?.cluster))).filter(|it| it.1.0 != 0);
    let Some((first, cluster)) = formed.next() else { return Ok(()) };
    let Some((other, _)) = formed.find(|(_, own)| *own != cluster) else { return Ok(()) };
    let what = format!("{first} and {other} belong to different clusters, so nothing was changed");
    Err(Report::usage(what).with_hint("give --endpoints the members of one cluster"))
}
