//! Runs a fuzz target without libFuzzer, so that the bugs that it has found stay fixed.
#![allow(clippy::disallowed_methods, reason = "the corpus is files")]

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
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(name);
    let files = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let corpus: Vec<_> = files.map(|file| std::fs::read(file.expect("a file").path()).expect("an input")).collect();
    assert!(!corpus.is_empty(), "{name} has a corpus");
    let mut random = SplitMix64::new(testkit::seed());
    for input in corpus.into_iter().chain((0..cases).map(|_| input(&mut random))) {
        assert!(std::panic::catch_unwind(|| target(&input)).is_ok(), "{name} fails on {input:?}");
    }
}
