//! The output of an undo: its plan, the keys that it skips, its progress and its result.

use std::io::ErrorKind;

use base::exit_code;
use client::Index;
use serde_json::{Value, json};
use terminal::ProgressLine;
use terminal::table;

use super::apply::Applied;
use super::console::Console;
use super::plan::{Tally, Write};
use super::rules::Skip;
use crate::args::Output;
use crate::output;
use crate::output::progress::bar;
use crate::output::report::Report;
use crate::text::{self, json};

pub(super) const HIDDEN: &str = "keys that you may not read have changed too; they are left as they are";

/// The number of keys of each kind that a plan shows, except in a dry run.
const SHOWN_MAX: u64 = 10;
/// The number of runs of revisions that the result names.
const RUNS_SHOWN_MAX: usize = 6;
const ACTIONS: [&str; 4] = ["restore", "revert", "remove", "skip"];
const SKIP: usize = 3;

pub(super) struct View<'g> {
    console: &'g mut dyn Console,
    is_dry_run: bool,
    progress: ProgressLine,
    looked_at: u64,
    /// The number of keys so far for each of [`ACTIONS`], and how many of all those were left out.
    listed: [u64; 4],
    left_out: u64,
}

impl<'g> View<'g> {
    pub(super) fn new(console: &'g mut dyn Console, is_dry_run: bool) -> Self {
        Self { console, is_dry_run, progress: ProgressLine::default(), looked_at: 0, listed: [0; 4], left_out: 0 }
    }

    /// Prints a line that only people need.
    pub(super) fn heading(&mut self, line: &str) -> Result<(), Report> {
        if self.console.format() == Output::Text {
            self.print(line)?;
        }
        Ok(())
    }

    pub(super) fn note(&mut self, note: &str) {
        self.progress.clear();
        self.console.note(&text::printable(note));
    }

    pub(super) fn is_confirmed(&mut self) -> bool {
        self.console.is_confirmed()
    }

    pub(super) fn looked_at(&mut self) {
        self.looked_at += 1;
        self.progress.update(|_| format!("planning: {} keys", self.looked_at));
    }

    pub(super) fn planned_write(&mut self, write: &Write) -> Result<(), Report> {
        let action = match write {
            Write { value: None, .. } => 2,
            Write { expected: Index(0), .. } => 0,
            _ => 1,
        };
        let shown_max = if self.console.format() == Output::Text { SHOWN_MAX } else { 0 };
        self.list(action, &write.key, None, shown_max)
    }

    /// Lists a key that the plan skips. Only a terminal gets a part of that list.
    pub(super) fn skipped(&mut self, key: &[u8], skip: Skip) -> Result<(), Report> {
        let is_shortened = self.console.format() == Output::Text && table::is_shortened();
        self.list(SKIP, key, Some(skip), if is_shortened { SHOWN_MAX } else { u64::MAX })
    }

    /// Lists a key whose planned write was not made. No later command could list it.
    pub(super) fn not_written(&mut self, key: &[u8], skip: Skip) -> Result<(), Report> {
        self.list(SKIP, key, Some(skip), u64::MAX)
    }

    /// Ends the list of a plan with its totals and its warnings.
    pub(super) fn planned(&mut self, tally: &Tally) -> Result<(), Report> {
        if self.left_out > 0 {
            self.heading(&format!("  and {} more; --dry-run lists all", self.left_out))?;
        }
        if tally.writes() > 0 {
            self.heading(&format!("would {}", totals(tally)))?;
        }
        if tally.writes() > 0 || tally.is_uncertain {
            tally.warnings.iter().for_each(|warning| self.note(warning));
        }
        if tally.has_hidden {
            self.note(HIDDEN);
        }
        self.clear_progress();
        Ok(())
    }

    pub(super) fn dry_run(&mut self, tally: &Tally) -> Result<u8, Report> {
        let text =
            if tally.writes() == 0 { nothing(tally) } else { "this was a dry run; nothing has changed".to_owned() };
        let line = self.result(text, &object(tally, "planned"));
        self.print(&line).map(|()| exit_code::DONE)
    }

    pub(super) fn begin_writing(&mut self) {
        self.progress.restart();
    }

    pub(super) fn wrote(&mut self, keys: u64, all: u64) {
        self.progress.update(|took| bar(keys, keys, Some(all), took));
    }

    pub(super) fn clear_progress(&self) {
        self.progress.clear();
    }

    /// Prints the result. The exit code is 0 only if every selected key is back.
    pub(super) fn done(&mut self, tally: &Tally, applied: &Applied) -> Result<u8, Report> {
        let is_uncertain = tally.is_uncertain || applied.is_uncertain;
        let is_all_known = !tally.has_hidden && !is_uncertain;
        let is_complete = is_all_known && tally.skipped == tally.spared && applied.conflicts == 0;
        let runs = runs(&applied.revisions);
        let skipped = tally.skipped + applied.not_written;
        let mut object = object(tally, if applied.written == 0 { "nothing" } else { "undone" });
        object["ok"] = json!(is_complete);
        object["written"] = json!(applied.written);
        object["skipped"] = json!(skipped);
        object["deleted_meanwhile"] = json!(applied.deleted);
        object["revisions"] = json!(runs);
        let text = if tally.writes() == 0 {
            nothing(tally)
        } else {
            let skipped = if skipped > 0 { format!(", skipped {skipped}") } else { String::new() };
            let doubt = if is_uncertain { "; other selected keys may not be back" } else { "" };
            let deleted =
                if applied.deleted > 0 { format!("; {} deleted meanwhile", applied.deleted) } else { String::new() };
            format!(
                "wrote {}{}{skipped}{deleted}{doubt}",
                text::counted(applied.written, "key"),
                revisions(applied, &runs)
            )
        };
        let line = self.result(text, &object);
        match self.console.line(&line) {
            Err(error) if error.kind() != ErrorKind::BrokenPipe && applied.written > 0 => {
                Err(Report::result_not_printed(&line, &error))
            }
            Err(error) if error.kind() != ErrorKind::BrokenPipe => output::check(Err(error)),
            _ => Ok(if is_complete { exit_code::DONE } else { exit_code::CONFLICT }),
        }
    }

    fn result(&self, text: String, object: &Value) -> String {
        match self.console.format() {
            Output::Text => text,
            Output::Json => object.to_string(),
        }
    }

    fn list(&mut self, action: usize, key: &[u8], skip: Option<Skip>, shown_max: u64) -> Result<(), Report> {
        self.listed[action] += 1;
        if self.listed[action] > shown_max && !self.is_dry_run {
            self.left_out += 1;
            return Ok(());
        }
        let (action, why) = (ACTIONS[action], skip.map(Skip::describe));
        self.print(&match (self.console.format(), why) {
            (Output::Text, None) => format!("  {action:7}  {}", text::show(key)),
            (Output::Text, Some((_, words))) => format!("  {action:7}  {}  ({words})", text::show(key)),
            (Output::Json, why) => {
                json!({ "action": action, "key": json::from_bytes(key), "why": why.map(|(name, _)| name) }).to_string()
            }
        })
    }

    fn print(&mut self, line: &str) -> Result<(), Report> {
        self.progress.clear();
        match self.console.line(line) {
            Ok(()) => Ok(()),
            Err(error) if self.is_dry_run => output::check(Err(error)),
            // A closed pipe must not end the process with success, as it does for commands that only print.
            Err(error) => {
                Err(Report::local(format!("standard output cannot be written: {error}"), client::Effect::None))
            }
        }
    }
}

/// Says what a plan does, and whether it is atomic.
fn totals(tally: &Tally) -> String {
    let counts = ACTIONS.into_iter().zip([tally.restore, tally.revert, tally.remove, tally.skipped]);
    let parts: Vec<String> =
        counts.filter(|(_, count)| *count > 0).map(|(verb, count)| format!("{verb} {count}")).collect();
    let how = match tally.transactions {
        1 => "in one revision".to_owned(),
        _ if tally.is_one_by_one => "one revision each, as Kubernetes needs: not atomic".to_owned(),
        count => format!("in about {count} revisions: not atomic"),
    };
    format!("{}, {how}", parts.join(", "))
}

fn nothing(tally: &Tally) -> String {
    match tally.skipped {
        0 => "nothing to undo: no key differs, or there are no such keys".to_owned(),
        skipped => format!("nothing to undo, apart from {} skipped", text::counted(skipped, "key")),
    }
}

fn object(tally: &Tally, did: &str) -> Value {
    json!({
        "ok": true, "did": did, "restore": tally.restore, "revert": tally.revert, "remove": tally.remove,
        "skipped": tally.skipped, "transactions": tally.transactions,
    })
}

/// Writes ascending revisions in the notation that `undo` accepts.
fn runs(revisions: &[Index]) -> Vec<String> {
    let run = |run: &[Index]| match run {
        [first, .., last] => format!("{first}..{last}"),
        _ => run[0].to_string(),
    };
    revisions.chunk_by(|before, next| before.next() == *next).map(run).collect()
}

fn revisions(applied: &Applied, runs: &[String]) -> String {
    match applied.revisions[..] {
        [] => String::new(),
        [revision] => format!(" (revision {revision})"),
        [first, .., last] if runs.len() > RUNS_SHOWN_MAX => {
            format!(" ({} of the revisions {first}..{last})", applied.revisions.len())
        }
        _ => format!(" (revisions {})", runs.join(" ")),
    }
}
