//! `raftkv lease`: opens, renews, closes and lists leases. The JSON output calls a lease "session", as earlier releases did.

use std::process::ExitCode;
use std::time::Duration;

use client::{Client, Error, OpenLease, Reason, SessionId};
use notation::Millis;
use serde_json::json;

use crate::args::{Globals, LeaseVerb, Output};
use crate::report::Report;
use crate::{exit, output, status, table};

pub(crate) fn run(client: &mut Client, globals: &Globals, verb: &LeaseVerb) -> Result<ExitCode, Report> {
    let failed = |error: Error| Report::of(&error, "lease");
    let (id, did, text) = match verb {
        LeaseVerb::Open { ttl } => {
            let terms = client.open_lease(Duration::from_millis(*ttl)).map_err(failed)?;
            let object = json!({ "ok": true, "did": "opened", "session": terms.id.0, "ttl_ms": terms.ttl_ms });
            // The text is only the id, for `$(raftkv lease open)`.
            return output::done(globals, &terms.id.to_string(), &object);
        }
        LeaseVerb::List => {
            output::line(&list(&client.leases().map_err(failed)?, globals.output))?;
            return Ok(ExitCode::from(exit::DONE));
        }
        LeaseVerb::Keep { session } => {
            client.keep_lease(SessionId(*session)).map_err(|error| missing(*session, &error))?;
            (*session, "kept", format!("lease {session} renewed"))
        }
        LeaseVerb::Close { session } => {
            client.close_lease(SessionId(*session)).map_err(|error| missing(*session, &error))?;
            (*session, "closed", format!("lease {session} closed; its keys were removed"))
        }
    };
    output::done(globals, &text, &json!({ "ok": true, "did": did, "session": id }))
}

fn list(leases: &[OpenLease], output: Output) -> String {
    let object = |lease: &OpenLease| {
        let OpenLease { id, ttl_ms, left_ms, keys } = lease;
        json!({ "session": id.0, "ttl_ms": ttl_ms, "left_ms": left_ms, "keys": keys })
    };
    let row = |lease: &OpenLease| {
        vec![lease.id.to_string(), status::span(lease.ttl_ms), status::span(lease.left_ms), lease.keys.to_string()]
    };
    match output {
        Output::Json => json!({ "ok": true, "sessions": leases.iter().map(object).collect::<Vec<_>>() }).to_string(),
        Output::Text if leases.is_empty() => "no lease is open".to_owned(),
        Output::Text => {
            let rows: Vec<_> = leases.iter().map(row).collect();
            table::render(&["lease", "ttl", "left", "keys"], &[0, 1, 2, 3], &rows).trim_end().to_owned()
        }
    }
}

/// Reports a failed lease operation. An expired lease is reported as not found, because a retry cannot help.
fn missing(session: u64, error: &Error) -> Report {
    if error.reason != Reason::SessionExpired {
        return Report::of(error, "lease");
    }
    let what = format!("lease {session} has expired, was closed, or never existed");
    Report::new("SESSION_EXPIRED", exit::NOT_FOUND, what, "`raftkv lease open` opens a new lease")
}

/// Parses a key's time to live, in milliseconds.
pub(crate) fn ttl(text: &str) -> Result<u64, String> {
    match millis(text)? {
        0 => Err(format!("`{text}` is not a valid time to live; to remove a key now, use `raftkv remove`")),
        ms => Ok(ms),
    }
}

/// Parses a duration into milliseconds. A number without a unit means seconds.
pub(crate) fn millis(text: &str) -> Result<u64, String> {
    use notation::Notation as _;
    let typed = notation::plain(text);
    let is_bare = !typed.is_empty() && typed.bytes().all(|byte| byte.is_ascii_digit() || b"_ .".contains(&byte));
    let read = if is_bare { Millis::read(&format!("{typed}s")) } else { Millis::read(&typed) };
    match read {
        Ok(Millis(ms)) => Ok(ms),
        Err(_) => Err(format!("`{typed}` is not a time; write 30s, 5m or 2h")),
    }
}
