//! A fuzz target for whole sets of settings: raftkv's file, etcd's file and etcd's command line.

use std::path::Path;

use notation::Notation as _;

use crate::etcd::yaml;
use crate::value::Locations;
use crate::{CommandLine, paths, source};

const FILE: &str = "settings";

/// Passes the input to each parser. None of them opens a file or looks up a name. An error in a file must name its line.
pub fn settings(data: &[u8]) {
    if let Err(why) = yaml::of_contents(data, Path::new(FILE)) {
        assert_names_a_line(&why);
    }
    let Ok(text) = notation::decode(data) else { return };
    if let Err(why) = source::parse(Path::new(FILE), &text) {
        assert_names_a_line(&why);
    }
    has_archives(data);
    check_path(&text);
    let _ = CommandLine::judge(&Vec::from_iter(text.lines().map(str::to_owned)));
}

/// Reads the input as a file, or else as the value of `--archives`. The names of the archives must come back from their
/// printed form. Returns whether there are several.
fn has_archives(data: &[u8]) -> bool {
    let Ok(text) = notation::decode(data) else { return false };
    let archives = match source::parse(Path::new(FILE), &text) {
        Ok(file) => file.settings.archives,
        Err(_) => Locations::read(&text).ok(),
    };
    let Some(archives) = archives else { return false };
    assert!(archives.names.iter().all(|name| !name.is_empty() && !name.contains(',')), "{archives:?}");
    assert_eq!(Locations::read(&archives.show()).map(|again| again.names).as_ref(), Ok(&archives.names));
    archives.names.len() > 1
}

/// Reads the text as a path. An exact `{id}` must not change whether it gets a warning, and `${id}` must cause one.
fn check_path(text: &str) {
    assert_eq!(paths::has_mistyped_id(&format!("{text}/{{id}}")), paths::has_mistyped_id(text));
    assert!(paths::has_mistyped_id(&format!("{text}${{id}}")));
}

fn assert_names_a_line(message: &str) {
    let mut parts = message.split(':');
    assert_eq!(parts.next(), Some(FILE), "{message}");
    assert!(parts.next().and_then(|line| line.parse::<usize>().ok()) >= Some(1), "{message}");
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_and_random_inputs_pass() {
        support::fuzz::replay("settings", super::settings, testkit::amount(500, 20_000));
        support::fuzz::assert_accepts_valid_seeds("settings", super::has_archives);
    }
}
