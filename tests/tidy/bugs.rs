//! The tables of planted bugs quote the source, so an edit there can make them stale.

use std::process::Command;

use crate::sources::root;

#[test]
fn the_passage_of_each_planted_bug_occurs_exactly_once() {
    let output = Command::new(root().join("tests/sim/bugs/plant.py")).arg("check").output().expect("python3 runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
