//! `raftkv ls`: lists the keys and folders that directly follow a prefix.
//!
//! The list is read in short scans. A scan that ends inside a folder is followed by one that starts after the folder,
//! so the work depends on the length of the list, and not on the size of the folders.

use std::io::{BufWriter, Write as _};
use std::process::ExitCode;

use base::exit_code;
use client::internal::ScanOptions;
use client::{Client, ScanItem};
use protocol::keys::prefix_end;
use serde_json::json;

use crate::args::{Globals, Output};
use crate::keys::scan;
use crate::output;
use crate::output::report::Report;
use crate::text::{self, json};

/// The limit of a scan. It is small after a folder, because most of the next keys may be in a folder too.
const SCAN_KEYS_MIN: u64 = 64;
/// The limit doubles up to this number while the scans end outside of folders.
const SCAN_KEYS_MAX: u64 = 4_096;

/// A line of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Name {
    Key(Vec<u8>),
    /// The common start of some keys, up to and including a slash.
    Folder(Vec<u8>),
}

/// The progress of a listing, without its I/O.
struct Level {
    prefix_len: usize,
    /// The next scan, unless the list is complete.
    next: Option<ScanOptions>,
    last: Option<Name>,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, typed: Option<&str>) -> Result<ExitCode, Report> {
    let prefix = typed.map(text::parse_key).transpose()?.unwrap_or_default();
    let mut level = Level::new(&prefix);
    let mut out = BufWriter::new(std::io::stdout().lock());
    while let Some(options) = level.next.clone() {
        let items = client.scan(options).and_then(Iterator::collect::<Result<Vec<ScanItem>, _>>);
        let items = items.map_err(|error| Report::of(&error, "ls"))?;
        for name in level.take(items.into_iter().map(|item| item.key).collect()) {
            output::check(output::write_line(&mut out, &name.line(globals.output)))?;
        }
        output::check(out.flush())?;
    }
    if level.last.is_none() {
        scan::note_pattern(globals, typed);
    }
    Ok(ExitCode::from(exit_code::DONE))
}

impl Level {
    fn new(prefix: &[u8]) -> Level {
        let (from, to) = scan::range(prefix, None, None);
        let first = ScanOptions { from, to, limit: SCAN_KEYS_MIN, keys_only: true, ..ScanOptions::default() };
        Level { prefix_len: prefix.len(), next: Some(first), last: None }
    }

    /// Takes the result of the scan [`Level::next`], and returns the new lines.
    fn take(&mut self, keys: Vec<Vec<u8>>) -> Vec<Name> {
        let scanned = self.next.take().expect("there was a scan");
        let is_complete = (keys.len() as u64) < scanned.limit;
        let mut names: Vec<Name> = keys.into_iter().map(|key| Name::of(key, self.prefix_len)).collect();
        names.dedup();
        names.retain(|name| Some(name) != self.last.as_ref());
        self.last = names.last().cloned().or(self.last.take());
        let (from, limit) = match &self.last {
            // The scan repeats the key, because the successor of the longest key would be too long for a request.
            Some(Name::Key(key)) if !is_complete => (key.clone(), SCAN_KEYS_MAX.min(2 * scanned.limit)),
            Some(Name::Folder(folder)) if !is_complete => (prefix_end(folder), SCAN_KEYS_MIN),
            _ => return names,
        };
        let is_in_range = scanned.to.is_empty() || from < scanned.to;
        self.next = is_in_range.then_some(ScanOptions { from, limit, ..scanned });
        names
    }
}

impl Name {
    /// Cuts a key at the first slash after the prefix. As in the dashboard, a slash that begins the key ends no folder.
    fn of(mut key: Vec<u8>, prefix_len: usize) -> Name {
        let Some(slash) = (prefix_len.max(1)..key.len()).find(|position| key[*position] == b'/') else {
            return Name::Key(key);
        };
        key.truncate(slash + 1);
        Name::Folder(key)
    }

    fn line(&self, output: Output) -> String {
        match (self, output) {
            (Name::Key(name) | Name::Folder(name), Output::Text) => text::show(name),
            (Name::Key(key), Output::Json) => json!({ "key": json::from_bytes(key) }).to_string(),
            (Name::Folder(folder), Output::Json) => json!({ "folder": json::from_bytes(folder) }).to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Returns the list, and the number of keys that were read for it.
    fn list(keys: &BTreeSet<Vec<u8>>, prefix: &[u8]) -> (Vec<Name>, usize) {
        let mut level = Level::new(prefix);
        let mut names = Vec::new();
        let mut read = 0;
        while let Some(ScanOptions { from, to, limit, .. }) = level.next.clone() {
            let in_range = keys.range(from..).take_while(|key| to.is_empty() || **key < to);
            let found: Vec<Vec<u8>> = in_range.take(limit.try_into().expect("a small limit")).cloned().collect();
            read += found.len();
            names.extend(level.take(found));
        }
        (names, read)
    }

    #[test]
    fn the_keys_of_a_large_folder_are_skipped() {
        let large = (0..100_000).map(|number| format!("app/large/{number}").into_bytes());
        let others = ["app/", "app/large", "app/large0", "app/z/1", "apple"].map(Vec::from);
        let (names, read) = list(&large.chain(others).collect(), b"app/");
        let key = |name: &str| Name::Key(name.into());
        let folder = |name: &str| Name::Folder(name.into());
        assert_eq!(names, [key("app/"), key("app/large"), folder("app/large/"), key("app/large0"), folder("app/z/")]);
        assert!(read < 100, "{read}");
    }

    #[test]
    fn a_slash_that_begins_a_key_ends_no_folder() {
        assert_eq!(Name::of(b"/registry/pods/a".to_vec(), 0), Name::Folder(b"/registry/".to_vec()));
        assert_eq!(Name::of(b"/flag".to_vec(), 0), Name::Key(b"/flag".to_vec()));
    }

    fn bytes(length: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&b"./0a\0\xff"[..]), length)
    }

    proptest! {
        #[test]
        fn the_list_is_that_of_a_complete_scan(
            keys in prop::collection::btree_set(bytes(1..7), 0..1_500),
            prefix in bytes(0..2),
        ) {
            let with_prefix = keys.iter().filter(|key| key.starts_with(&prefix));
            let mut expected: Vec<Name> = with_prefix.map(|key| Name::of(key.clone(), prefix.len())).collect();
            expected.dedup();
            prop_assert_eq!(list(&keys, &prefix).0, expected);
        }
    }
}
