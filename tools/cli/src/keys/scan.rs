//! `raftkv scan`: lists keys in bytewise order, as of a single revision.

use std::io::{BufWriter, Write};
use std::process::ExitCode;

use base::exit_code;
use client::internal::ScanOptions;
use client::{Client, Entry, Index, KeyExpiry};
use serde_json::json;

use crate::args::{Globals, Output, ScanArgs};
use crate::history::point;
use crate::keys::ttl;
use crate::output;
use crate::output::report::Report;
use crate::text::{self, json};
use crate::transfer::records;

/// Returns the range of keys with `prefix`, intersected with `from..to`. An empty upper bound means unbounded.
pub(crate) fn range(prefix: &[u8], from: Option<Vec<u8>>, to: Option<Vec<u8>>) -> (Vec<u8>, Vec<u8>) {
    let from = from.unwrap_or_default().max(prefix.to_vec());
    let end = protocol::keys::prefix_end(prefix);
    let to = match to {
        Some(to) if end.is_empty() || to < end => to,
        _ => end,
    };
    (from, to)
}

/// Prints a note that a prefix is not a pattern, if the user ended the prefix with `*`. Called when a scan finds no keys.
pub(crate) fn note_pattern(globals: &Globals, typed: Option<&str>) {
    if let (Some(meant), Output::Text) = (typed.and_then(|typed| typed.strip_suffix('*')), globals.output) {
        eprintln!("note: no key has this prefix. A prefix is not a pattern and needs no `*`: try '{meant}'");
    }
}

pub(crate) fn options(arguments: &ScanArgs) -> Result<ScanOptions, Report> {
    let part = |typed: &Option<String>| typed.as_deref().map(text::parse_key).transpose();
    let typed = [&arguments.prefix, &arguments.from, &arguments.to];
    if typed.iter().filter(|part| part.as_deref() == Some("-")).count() > 1 {
        return Err(Report::usage("only one of PREFIX, --from and --to can be standard input"));
    }
    let prefix = part(&arguments.prefix)?.unwrap_or_default();
    let (from, to) = range(&prefix, part(&arguments.from)?, part(&arguments.to)?);
    let limit = arguments.limit.unwrap_or(0);
    Ok(ScanOptions { from, to, limit, keys_only: arguments.keys_only, ..ScanOptions::default() })
}

pub(crate) fn run(client: &mut Client, globals: &Globals, arguments: &ScanArgs) -> Result<ExitCode, Report> {
    let options = options(arguments)?;
    if arguments.limit == Some(0) || (!options.to.is_empty() && options.from >= options.to) {
        if arguments.count {
            output::line("0")?;
        }
        return Ok(ExitCode::from(exit_code::DONE));
    }
    let at = point::resolve_some(client, globals, arguments.at.as_ref())?;
    if arguments.count {
        let counted = match at {
            Some(revision) => client.count_at(&options, revision).map(|count| (count, revision)),
            None => client.count(&options),
        };
        let (count, revision) = counted.map_err(|error| Report::of(&error, "scan"))?;
        let count = if options.limit == 0 { count } else { count.min(options.limit) };
        return show_count(globals, count, revision);
    }
    let keys_only = options.keys_only;
    let mut out = BufWriter::new(std::io::stdout().lock());
    let mut scan = client.scan(options).map_err(|error| Report::of(&error, "scan"))?;
    if let Some(revision) = at {
        scan = scan.at(revision);
    }
    if globals.output == Output::Json && !keys_only {
        scan = scan.with_expiry();
    }
    let mut is_empty = true;
    while let Some(item) = scan.next() {
        is_empty = false;
        let item = match item {
            Ok(item) => item,
            Err(error) => {
                // Flush the keys received so far; the error shows that the list is incomplete.
                output::check(out.flush())?;
                return Err(Report::of(&error, "scan"));
            }
        };
        let line = line(globals, keys_only, &item.key, &item.entry, scan.last_expiry());
        output::check(output::write_line(&mut out, &line))?;
    }
    if is_empty {
        note_pattern(globals, arguments.prefix.as_deref());
    }
    output::check(out.flush())?;
    Ok(ExitCode::from(exit_code::DONE))
}

pub(crate) fn show_count(globals: &Globals, count: u64, revision: Index) -> Result<ExitCode, Report> {
    output::show(globals, &count.to_string(), &json!({ "ok": true, "count": count, "revision": revision.0 }))
}

/// Formats one key of the list.
pub(crate) fn line(globals: &Globals, keys_only: bool, key: &[u8], entry: &Entry, expiry: Option<KeyExpiry>) -> String {
    match (globals.output, keys_only) {
        (Output::Text, true) => text::show(key),
        (Output::Text, false) => records::show_row(key, &entry.value),
        (Output::Json, true) => json!({ "key": json::from_bytes(key) }).to_string(),
        (Output::Json, false) => {
            ttl::with_expiry_fields(json::with_entry(json!({ "key": json::from_bytes(key) }), entry), expiry)
                .to_string()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_and_bounds_make_one_range() {
        let bytes = |text: &str| Some(text.as_bytes().to_vec());
        assert_eq!(range(b"a", None, None), (b"a".to_vec(), b"b".to_vec()));
        assert_eq!(range(b"", None, None), (vec![], vec![]));
        assert_eq!(range(b"a\xff", None, None), (b"a\xff".to_vec(), b"b".to_vec()));
        assert_eq!(range(b"\xff\xff", None, None), (b"\xff\xff".to_vec(), vec![]));
        assert_eq!(range(b"a", bytes("ab"), bytes("ac")), (b"ab".to_vec(), b"ac".to_vec()));
        assert_eq!(range(b"a", bytes("A"), bytes("z")), (b"a".to_vec(), b"b".to_vec()));
        assert_eq!(range(b"", None, bytes("k")), (vec![], b"k".to_vec()));
    }
}
