//! `raftkv lease`: opens, renews, closes and lists leases. The JSON output calls a lease "session", as earlier releases did.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use client::{Client, Error, OpenLease, Reason, SessionId};
use diagnostics::{Lease, LeasePage, Query};
use notation::Millis;
use serde_json::json;

use crate::args::{Globals, LeaseVerb, Output};
use crate::report::Report;
use crate::reports::Source;
use crate::{exit, output, status, table, text};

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
            let leases = client.leases().map_err(failed)?;
            output::line(&list(&leases, &details(client, globals, &leases), globals.output))?;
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

/// Returns the users, hosts and keys of the leases. The list is shown without them if the node has an older version or is too busy.
fn details(client: &mut Client, globals: &Globals, leases: &[OpenLease]) -> BTreeMap<u64, Lease> {
    let mut details = BTreeMap::new();
    let mut read = || -> Result<(), Report> {
        let mut source = Source::choose(client, globals)?;
        loop {
            let after = details.last_key_value().map_or(0, |(id, _)| *id);
            let LeasePage { leases, has_more } = source.ask(&Query::Leases { after })?;
            details.extend(leases.into_iter().map(|lease| (lease.id, lease)));
            if !has_more || details.last_key_value().is_none_or(|(id, _)| *id <= after) {
                return Ok(());
            }
        }
    };
    if let Some(Err(report)) = (!leases.is_empty()).then(&mut read) {
        output::note(globals, &format!("users, hosts and key names are not shown: {}", report.what));
    }
    details
}

fn list(leases: &[OpenLease], details: &BTreeMap<u64, Lease>, output: Output) -> String {
    let object = |OpenLease { id, ttl_ms, left_ms, keys }: &OpenLease| {
        let mut object = json!({ "session": id.0, "ttl_ms": ttl_ms, "left_ms": left_ms, "keys": keys });
        if let Some(Lease { user, host, etcd_id, first_keys, .. }) = details.get(&id.0) {
            (object["user"], object["host"]) = (json!(user), json!(host));
            (object["etcd_id"], object["first_keys"]) = (json!(etcd_id), json!(first_keys));
        }
        object
    };
    let row = |lease: &OpenLease| {
        let known = details.get(&lease.id.0);
        let names = [known.map(|known| &known.user), known.and_then(|known| known.host.as_ref())];
        let [user, host] = names.map(|name| name.map_or_else(|| "-".to_owned(), |name| text::printable(name)));
        let keys: Vec<String> =
            known.iter().flat_map(|known| &known.first_keys).map(|key| text::show(&key.0)).collect();
        let [ttl, left] = [lease.ttl_ms, lease.left_ms].map(status::span);
        let etcd_id =
            known.and_then(|known| known.etcd_id.as_ref()).map(|id| format!(" (etcd {})", text::printable(id)));
        vec![
            format!("{}{}", lease.id, etcd_id.unwrap_or_default()),
            ttl,
            left,
            lease.keys.to_string(),
            user,
            host,
            keys.join(", "),
        ]
    };
    match output {
        Output::Json => json!({ "ok": true, "sessions": leases.iter().map(object).collect::<Vec<_>>() }).to_string(),
        Output::Text if leases.is_empty() => "no lease is open".to_owned(),
        Output::Text => table::fitted(
            &["lease", "ttl", "left", "keys", "user", "host", "first keys"],
            &[0, 1, 2, 3],
            leases.iter().map(row).collect(),
        ),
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
