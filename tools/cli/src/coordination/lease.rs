//! `raftkv lease`: opens, renews, closes and lists leases. The JSON output calls a lease "session", as earlier releases did.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use base::exit_code;
use client::{Client, Error, Reason, SessionId};
use diagnostics::{Lease, LeasePage, Query};
use notation::Millis;
use protocol::reply::OpenLease;
use serde_json::json;
use terminal::table;

use crate::args::{Globals, LeaseVerb, Output};
use crate::cluster::status;
use crate::diagnosis::reports::Source;
use crate::output;
use crate::output::report::Report;
use crate::text;

/// The shortest time to live of a lease.
pub(crate) const TTL_MS_MIN: u64 = 2_000;
/// The pause after a failed renewal.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A lease's id as it was typed. Sixteen decimal digits can be an id of either kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseId {
    own: Option<u64>,
    etcd: Option<u64>,
}

impl FromStr for LeaseId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<LeaseId, Self::Err> {
        let own: Option<u64> = text.parse().ok();
        // etcdctl and `lease list` show etcd's ids with 16 digits.
        let is_padded = text.len() == 16;
        let hexadecimal = u64::from_str_radix(text.strip_prefix("0x").unwrap_or(text), 16).ok();
        let id = LeaseId {
            own: own.filter(|_| !(is_padded && text.starts_with('0'))),
            etcd: hexadecimal.filter(|_| is_padded || own.is_none()),
        };
        id.own.or(id.etcd).filter(|number| *number > 0).map(|_| id).ok_or("write an id that `raftkv lease list` shows")
    }
}

impl LeaseId {
    /// Returns raftkv's own id. An id of etcd is looked up in the list of leases.
    pub(crate) fn resolve(self, client: &mut Client, globals: &Globals) -> Result<SessionId, Report> {
        let Some(etcd) = self.etcd.map(|id| format!("{id:016x}")) else {
            return Ok(SessionId(self.own.expect("the id is of one kind or the other")));
        };
        let mut found = None;
        each_lease(client, globals, |lease| {
            found = found.or((lease.etcd_id.as_ref() == Some(&etcd)).then_some(lease.id))
        })?;
        found.or(self.own).map(SessionId).ok_or_else(|| not_found(&etcd))
    }
}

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
            return Ok(ExitCode::from(exit_code::DONE));
        }
        LeaseVerb::Keep { session, until_stopped } => {
            let session = session.resolve(client, globals)?;
            client.keep_lease(session).map_err(|error| missing(session, &error))?;
            if *until_stopped {
                return keep_renewing(client, globals, session);
            }
            (session.0, "kept", format!("lease {session} renewed"))
        }
        LeaseVerb::Close { session } => {
            let session = session.resolve(client, globals)?;
            client.close_lease(session).map_err(|error| missing(session, &error))?;
            (session.0, "closed", format!("lease {session} closed; its keys were removed"))
        }
    };
    output::done(globals, &text, &json!({ "ok": true, "did": did, "session": id }))
}

/// Renews a lease that was just renewed, until it is gone or a signal ends the process. An outage is no reason to give
/// up, because only the cluster knows whether the lease has outlasted it.
fn keep_renewing(client: &mut Client, globals: &Globals, lease: SessionId) -> Result<ExitCode, Report> {
    let mut sent = Instant::now();
    // The list lacks a lease with keys that the user may not read. The shortest interval suits every lease.
    let listed = client.leases().unwrap_or_default().into_iter().find(|listed| listed.id == lease);
    let interval_ms = listed.map_or(TTL_MS_MIN, |listed| listed.ttl_ms) / 3;
    let text = format!("lease {lease} renewed; renewing it every {} until stopped", status::span(interval_ms));
    output::applied(&output::chosen(
        globals,
        &text,
        &json!({ "ok": true, "did": "kept", "session": lease.0, "interval_ms": interval_ms }),
    ))?;
    let mut is_failing = false;
    loop {
        let until_due = Duration::from_millis(interval_ms).saturating_sub(sent.elapsed());
        std::thread::sleep(if is_failing { RETRY_PAUSE } else { until_due });
        sent = Instant::now();
        let kept = client.keep_lease(lease);
        match &kept {
            Err(error) if error.reason == Reason::SessionExpired || error.denial().is_some() => {
                return Err(missing(lease, error));
            }
            Err(error) if !is_failing => {
                let why = text::printable(&error.to_string());
                output::note(globals, &format!("lease {lease} cannot be renewed: {why}; retrying"));
            }
            Ok(()) if is_failing => output::note(globals, &format!("lease {lease} is being renewed again")),
            _ => {}
        }
        is_failing = kept.is_err();
    }
}

/// Returns the users, hosts and keys of the leases. The list is shown without them if the node is too busy.
fn details(client: &mut Client, globals: &Globals, leases: &[OpenLease]) -> BTreeMap<u64, Lease> {
    let mut details = BTreeMap::new();
    let mut read = || each_lease(client, globals, |lease| drop(details.insert(lease.id, lease)));
    if let Some(Err(report)) = (!leases.is_empty()).then(&mut read) {
        output::note(globals, &format!("users, hosts and key names are not shown: {}", report.what));
    }
    details
}

/// Returns raftkv's own ids of the leases that etcd's clients have opened, by the ids that those clients know.
pub(crate) fn by_name(client: &mut Client, globals: &Globals) -> Result<BTreeMap<u64, SessionId>, Report> {
    let mut ids = BTreeMap::new();
    each_lease(client, globals, |lease| {
        let name = lease.etcd_id.and_then(|name| u64::from_str_radix(&name, 16).ok());
        ids.extend(name.map(|name| (name, SessionId(lease.id))));
    })?;
    Ok(ids)
}

fn each_lease(client: &mut Client, globals: &Globals, mut take: impl FnMut(Lease)) -> Result<(), Report> {
    let mut source = Source::choose(client, globals)?;
    let mut after = 0;
    loop {
        let LeasePage { leases, has_more } = source.ask(&Query::Leases { after })?;
        let next = leases.last().map(|lease| lease.id).filter(|last| has_more && *last > after);
        leases.into_iter().for_each(&mut take);
        let Some(next) = next else { return Ok(()) };
        after = next;
    }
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
fn missing(session: SessionId, error: &Error) -> Report {
    if error.reason != Reason::SessionExpired {
        return Report::of(error, "lease");
    }
    not_found(&session.to_string())
}

fn not_found(session: &str) -> Report {
    let what = format!("lease {session} has expired, was closed, or never existed");
    Report::new("SESSION_EXPIRED", exit_code::NOT_FOUND, what, "`raftkv lease open` opens a new lease")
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
    let typed = notation::unquoted(text);
    let is_bare = !typed.is_empty() && typed.bytes().all(|byte| byte.is_ascii_digit() || b"_ .".contains(&byte));
    let read = if is_bare { Millis::read(&format!("{typed}s")) } else { Millis::read(typed) };
    match read {
        Ok(Millis(ms)) => Ok(ms),
        Err(_) => Err(format!("`{typed}` is not a time; write 30s, 5m or 2h")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_decimal_or_one_of_etcd() {
        for (text, own, etcd) in [
            ("40", Some(40), None),
            ("694d7a1c3f0e2b93", None, Some(0x694d_7a1c_3f0e_2b93)),
            ("0x1234", None, Some(0x1234)),
            ("0000000000001234", None, Some(0x1234)),
            ("1000000000000040", Some(1_000_000_000_000_040), Some(0x1000_0000_0000_0040)),
        ] {
            assert_eq!(text.parse(), Ok(LeaseId { own, etcd }));
        }
        assert!(["", "lock", "0"].iter().all(|text| text.parse::<LeaseId>().is_err()));
    }
}
