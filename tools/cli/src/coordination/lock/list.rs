//! `raftkv lock list`: shows who holds and who waits for each lock and election.

use std::process::ExitCode;

use diagnostics::{Contender, Lock, Locks, Query};
use terminal::table;

use crate::args::Globals;
use crate::diagnosis::reports::{self, Source};
use crate::output::report::Report;
use crate::output::{self};
use crate::{connect, text};

pub(super) fn run(globals: &Globals) -> Result<ExitCode, Report> {
    let locks: Locks = Source::choose(&mut connect(globals)?, globals)?.ask(&Query::Locks)?;
    let code = output::show(globals, &view(&locks), &reports::as_json(&locks))?;
    if locks.has_more {
        output::note(globals, &format!("only the first {} locks by name are listed", locks.locks.len()));
    }
    Ok(code)
}

fn view(locks: &Locks) -> String {
    if locks.locks.is_empty() {
        return "no lock is held".to_owned();
    }
    table::fitted(
        &["lock", "state", "lease", "user", "host", "value"],
        &[2],
        locks.locks.iter().flat_map(rows).collect(),
    )
}

fn rows(lock: &Lock) -> Vec<Vec<String>> {
    let row = |name: String, state: &str, Contender { lease, user, host, value, .. }: &Contender| {
        let [user, host] = [user, host].map(|name| text::printable(name.as_deref().unwrap_or("-")));
        vec![name, state.to_owned(), lease.to_string(), user, host, text::show(&value.0)]
    };
    let waiters = lock.waiters.iter().map(|waiter| row(String::new(), "waits", waiter));
    let unlisted = lock.waiting.saturating_sub(lock.waiters.len() as u64);
    let more =
        (unlisted > 0).then(|| ["", "waits", "", "", "", &format!("({unlisted} more)")].map(str::to_owned).into());
    [row(text::show(&lock.name.0), "holds", &lock.holder)].into_iter().chain(waiters).chain(more).collect()
}
