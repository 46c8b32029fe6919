//! A fuzz target for whole sets of settings: raftkv's file, etcd's file and etcd's command line.

use std::path::Path;

use crate::etcd::yaml;
use crate::{source, CommandLine};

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
    let _ = CommandLine::judge(&Vec::from_iter(text.lines().map(str::to_owned)));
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
    }
}
