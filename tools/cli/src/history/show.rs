//! `raftkv history show`: lists the versions of a key, with their times and authors.

use std::process::ExitCode;

use base::exit_code;
use client::Version;
use notation::Secrets;
use protocol::timeline::Stamp;
use serde_json::{Value, json};

use super::listing::Listing;
use super::readable::{self, SecretWarning};
use crate::args::{Globals, Output};
use crate::history::source::Source;
use crate::keys::watch;
use crate::output;
use crate::output::report::Report;
use crate::text::{self, json};

pub(super) fn run(
    source: &mut Source<'_>,
    globals: &Globals,
    key: &str,
    limit: Option<usize>,
    secrets: Secrets,
) -> Result<ExitCode, Report> {
    let limit = limit.unwrap_or(usize::MAX);
    let key = text::parse_key(key)?;
    let mut versions = source.versions(&key);
    let mut listing = Listing::new(["", "change"]);
    let mut oldest = None;
    let mut warning = SecretWarning::new(globals, secrets);
    for _ in 0..limit {
        let (version, stamp) = match versions.next() {
            None => break,
            Some(Ok(version)) => version,
            Some(Err(report)) => return listing.finish().and(Err(report)),
        };
        if let Version::Written(entry) = &version {
            warning.check(&entry.value);
        }
        match globals.output {
            Output::Json => listing.line(&object(&key, &version, &stamp).to_string())?,
            Output::Text => listing.row(version.revision(), &stamp, [String::new(), change(&version, secrets)])?,
        }
        oldest = Some(version);
    }
    listing.finish()?;
    let is_creation = matches!(&oldest, Some(Version::Written(entry)) if entry.version == 1);
    let is_cut_off = !is_creation && limit > 0 && versions.next().is_none();
    drop(versions);
    if oldest.is_none() && limit > 0 {
        let what = format!("there has been no key `{}` since revision {}", text::name(&key), source.extent()?.0);
        return Err(Report::new("NOT_FOUND", exit_code::NOT_FOUND, what, "`raftkv scan` lists keys"));
    }
    if is_cut_off {
        output::note(globals, &format!("the history begins at revision {}", source.extent()?.0));
    }
    Ok(ExitCode::from(exit_code::DONE))
}

fn object(key: &[u8], version: &Version, stamp: &Stamp) -> Value {
    let key = json::from_bytes(key);
    let object = match version {
        Version::Written(entry) => json::with_entry(json!({ "event": "written", "key": key }), entry),
        Version::Removed { revision, why } => {
            json!({ "event": "removed", "key": key, "revision": revision.0, "why": watch::cause(*why) })
        }
        _ => json!({ "key": key, "revision": version.revision().0 }),
    };
    json::with_stamp(object, stamp)
}

fn change(version: &Version, secrets: Secrets) -> String {
    match version {
        Version::Written(entry) => {
            let did = if entry.version == 1 { "created" } else { "updated" };
            match readable::object(&entry.value, secrets) {
                Some(lines) => {
                    format!("{did}\n{}", readable::printable_lines(lines.trim_end())).replace('\n', "\n          ")
                }
                None => format!("{did}  {}", text::show(&entry.value)),
            }
        }
        Version::Removed { why, .. } => format!("removed{}", watch::reason(*why)),
        _ => String::new(),
    }
}
