//! Runs a fuzz target without libFuzzer, so that the bugs that it has found stay fixed.
#![allow(clippy::disallowed_methods, reason = "the corpus is files")]

use std::collections::BTreeMap;
use std::path::Path;

use base::random::SplitMix64;

/// Generates a plausible input: random bytes mixed with small numbers, 0x00 and 0xff.
fn input(random: &mut SplitMix64) -> Vec<u8> {
    let length = random.draw() % 400;
    let byte = |_| match random.draw().to_le_bytes() {
        [kind, noise, ..] if kind % 8 < 3 => noise,
        [kind, noise, ..] if kind % 8 < 6 => noise % 8,
        [kind, ..] if kind % 8 == 6 => 0,
        _ => 0xff,
    };
    (0..length).map(byte).collect()
}

/// Runs a target on its corpus, and on `cases` random inputs.
pub fn replay(name: &str, target: fn(&[u8]), cases: usize) {
    let mut random = SplitMix64::new(testkit::seed());
    for input in corpus(name, "").into_values().chain((0..cases).map(|_| input(&mut random))) {
        assert!(std::panic::catch_unwind(|| target(&input)).is_ok(), "{name} fails on {input:?}");
    }
}

/// Checks that the seeds whose names begin with `valid-` get through a parser. A seed that a new format has outdated
/// would otherwise pass unnoticed, and leave the fuzzer at the parser's first check.
pub fn assert_accepts_valid_seeds(name: &str, accepts: fn(&[u8]) -> bool) {
    for (file, seed) in corpus(name, "valid-") {
        assert!(accepts(&seed), "{name} refuses its seed {file}");
    }
}

/// Reads a target's inputs whose file names begin with `prefix`.
fn corpus(name: &str, prefix: &str) -> BTreeMap<String, Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(name);
    let files = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut corpus = BTreeMap::new();
    for file in files.map(|file| file.expect("a file")) {
        let file_name = file.file_name().to_string_lossy().into_owned();
        if file_name.starts_with(prefix) {
            corpus.insert(file_name, std::fs::read(file.path()).expect("an input"));
        }
    }
    assert!(!corpus.is_empty(), "{name} has no input {prefix}*");
    corpus
}
