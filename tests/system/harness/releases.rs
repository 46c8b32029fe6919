//! The released versions, and the programs that `.ci/upgrade` provides for them.

/// Returns the versions in `.ci/releases`, oldest first.
pub fn versions() -> Vec<&'static str> {
    let rows = include_str!("../../../.ci/releases").lines().filter(|line| !line.starts_with('#'));
    rows.map(|row| row.split_once(' ').expect("a version and a commit").0).collect()
}

/// Returns the path of the last release's program.
pub fn last_program() -> String {
    program(versions().last().expect("there is a release"))
}

/// Returns the path of a release's program.
pub fn program(version: &str) -> String {
    let variable = format!("RAFTKV_RELEASE_{}", version.replace('.', "_"));
    std::env::var(&variable).unwrap_or_else(|_| panic!("{variable} names no program; `.ci/upgrade {version}` sets it"))
}
