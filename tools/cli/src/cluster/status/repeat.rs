//! `raftkv status --watch`: shows the status repeatedly.

use std::process::ExitCode;
use std::time::Duration;

use crate::args::{Globals, Output};
use crate::cluster::status::{self, StatusOutput};
use crate::output::report::Report;
use crate::output::screen::Screen;
use crate::{connect, output};

/// Polls every `interval` until the process is interrupted or its output is closed. A terminal is redrawn on the alternate screen.
/// Other output gets one block per poll, separated by empty lines, or one JSON object per line. If the cluster does not answer,
/// the error is shown and polling continues.
pub(crate) fn run(globals: &Globals, interval: Duration) -> Result<ExitCode, Report> {
    // Report usage errors before switching screens.
    let mut next = match poll(globals) {
        Err(report) if report.is_usage() => return Err(report),
        poll => poll,
    };
    let redraws = globals.output == Output::Text && terminal::is_screen(&std::io::stdout());
    let screen = if redraws { Some(output::check(Screen::enter())?) } else { None };
    loop {
        match (&screen, next) {
            (Some(screen), Ok(poll)) => output::check(screen.draw(&poll.text))?,
            (Some(screen), Err(report)) => output::check(screen.draw(&report.text()))?,
            (None, Ok(poll)) => output::line(&poll.text)?,
            (None, Err(report)) => {
                let _ = report.show(globals.output);
            }
        }
        std::thread::sleep(interval);
        next = poll(globals);
        if screen.is_none() && globals.output == Output::Text {
            output::line("")?;
        }
    }
}

/// Polls once with a new client, which does not remember earlier connection failures.
fn poll(globals: &Globals) -> Result<StatusOutput, Report> {
    connect(globals).and_then(|mut client| status::poll(&mut client, globals, globals.endpoints.is_empty()))
}
