//! Writes to standard output. A closed pipe is not an error: it ends a listing, and changes no exit code.

pub(crate) mod data;
pub(crate) mod progress;
mod reply_exit;
pub(crate) mod report;
pub(crate) mod screen;

use std::io::{self, BufRead as _, ErrorKind, Read as _, Write};
use std::process::ExitCode;

use base::exit_code;
use protocol::reply::Effect;
use serde_json::Value;

use crate::args::{Globals, Output};
use crate::output::report::Report;

/// Whether to write in colour. `NO_COLOR` counts if it is not empty (no-color.org).
pub(crate) fn is_coloured() -> bool {
    terminal::is_screen(&io::stdout()) && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Converts a write error into a report. On a broken pipe, exits the process with code 0.
pub(crate) fn check<T>(written: io::Result<T>) -> Result<T, Report> {
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => std::process::exit(0),
        _ => Report::local(format!("standard output cannot be written: {error}"), Effect::None),
    })
}

/// Prints an informational note to standard error.
pub fn note(globals: &Globals, text: &str) {
    let line = match globals.output {
        Output::Text => format!("note: {text}"),
        Output::Json => serde_json::json!({ "note": text }).to_string(),
    };
    let _ = write_line(&mut io::stderr(), &line);
}

/// Asks on standard error whether to go ahead.
pub fn is_confirmed(globals: &Globals) -> bool {
    // A script that reads JSON cannot answer.
    if globals.output == Output::Json {
        return false;
    }
    let mut answer = String::new();
    eprint!("Go ahead? [y/N] ");
    let _ = io::stdin().lock().take(64).read_line(&mut answer);
    if !answer.ends_with('\n') || !terminal::is_screen(&io::stdin()) {
        eprintln!();
    }
    ["y", "yes"].contains(&&*answer.trim().to_lowercase())
}

/// The warning of `dev`, `serve` and `bench` in any build but the release build. Such a build is slower.
pub fn build_warning() -> Option<&'static str> {
    cfg!(debug_assertions).then_some("this build is not for measuring or production; build with --release")
}

/// Prints the [`build_warning`] for a person. A script that asks for JSON expects only the result or the error.
pub fn note_build(globals: &Globals) {
    if let Some(warning) = build_warning().filter(|_| globals.output == Output::Text) {
        note(globals, warning);
    }
}

/// Prints a line of a listing or a stream. On a broken pipe, exits the process with code 0.
pub(crate) fn line(text: &str) -> Result<(), Report> {
    check(try_line(text))
}

/// Prints a command's result. The command goes on if nobody reads it, because its exit code may tell the result too.
pub(crate) fn result(text: &str) -> Result<(), Report> {
    check(ignore_closed_pipe(try_line(text)))
}

/// Prints the result of an applied write. If printing fails, the error still states that the write was applied, so that the user
/// does not repeat it.
pub(crate) fn applied(text: &str) -> Result<(), Report> {
    ignore_closed_pipe(try_line(text)).map_err(|error| Report::result_not_printed(text, &error))
}

/// Ends a command whose write was applied: prints `text`, or `object` with `-o json`, and returns the exit code.
pub fn done(globals: &Globals, text: &str, object: &Value) -> Result<ExitCode, Report> {
    applied(&chosen(globals, text, object))?;
    Ok(ExitCode::from(exit_code::DONE))
}

/// Ends a command that changed nothing: prints `text`, or `object` with `-o json`, and returns the exit code.
pub(crate) fn show(globals: &Globals, text: &str, object: &Value) -> Result<ExitCode, Report> {
    result(&chosen(globals, text, object))?;
    Ok(ExitCode::from(exit_code::DONE))
}

/// Returns `text`, or `object` with `-o json`.
pub(crate) fn chosen(globals: &Globals, text: &str, object: &Value) -> String {
    match globals.output {
        Output::Text => text.to_owned(),
        Output::Json => object.to_string(),
    }
}

/// Writes one line and returns any I/O error to the caller.
pub(crate) fn try_line(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    write_line(&mut out, text).and_then(|()| out.flush())
}

/// Writes a line of JSON or of text. Users' text is escaped where a line of text is made, but JSON may still have
/// direction marks.
pub(crate) fn write_line(out: &mut impl Write, line: &str) -> io::Result<()> {
    writeln!(out, "{}", notation::printable_json(line))
}

fn ignore_closed_pipe(written: io::Result<()>) -> io::Result<()> {
    written.or_else(|error| if error.kind() == ErrorKind::BrokenPipe { Ok(()) } else { Err(error) })
}
