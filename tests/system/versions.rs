//! A version number must tell an operator which data a program can read.

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHANGELOG: &str = include_str!("../../CHANGELOG.md");

/// The formats of each release, newest first. Add a row at each release, and never change one.
const RELEASED: [(&str, &str); 10] = [
    ("0.10.0", "protocol 1, log 1, meta 2, snapshot 7, feature level 11"),
    ("0.9.0", "protocol 1, log 1, meta 2, snapshot 7, feature level 10"),
    ("0.8.0", "protocol 1, log 1, meta 2, snapshot 7, feature level 9"),
    ("0.7.0", "protocol 1, log 1, meta 2, snapshot 7, feature level 9"),
    ("0.6.0", "protocol 1, log 1, meta 2, snapshot 6, feature level 8"),
    ("0.5.0", "protocol 1, log 1, meta 2, snapshot 6, feature level 8"),
    ("0.4.0", "protocol 1, log 1, meta 2, snapshot 6, feature level 7"),
    ("0.3.0", "protocol 1, log 1, meta 2, snapshot 5, feature level 6"),
    ("0.2.0", "protocol 1, log 1, meta 2, snapshot 4, feature level 4"),
    ("0.1.0", "protocol 1, log 1, meta 1, snapshot 1, feature level 0"),
];

fn formats_of_this_build() -> String {
    let files = raftkv::runtime::build("").formats;
    let files: Vec<String> = files.iter().map(|(name, version)| format!("{name} {version}")).collect();
    format!("{}, feature level {}", files.join(", "), protocol::FEATURE_LEVEL)
}

/// Returns the version of each section of the changelog, with the formats that the section states.
fn changelog() -> Vec<(&'static str, &'static str)> {
    let read = |section: &'static str| {
        let version = section.lines().next()?;
        let formats = section.split_once("\n**Formats**: ")?.1.split_once('.')?.0;
        Some((version, formats))
    };
    let sections = CHANGELOG.split("\n## ").skip(1);
    sections.map(|section| read(section).unwrap_or_else(|| panic!("no formats in: {section:.20}"))).collect()
}

#[test]
fn a_released_version_keeps_its_formats() {
    let formats = formats_of_this_build();
    for (version, released) in RELEASED {
        let is_changed = version == VERSION && released != formats;
        assert!(!is_changed, "{version} was released with {released}, so {formats} needs a new version");
    }
}

#[test]
fn the_checks_know_every_released_version() {
    let oldest_first: Vec<&str> = RELEASED.iter().rev().map(|(version, _)| *version).collect();
    assert_eq!(crate::harness::releases::versions(), oldest_first);
}

#[test]
fn the_changelog_states_the_formats_of_every_version() {
    let formats = formats_of_this_build();
    let mut expected = RELEASED.to_vec();
    if expected[0].0 != VERSION {
        expected.insert(0, (VERSION, &formats));
    }
    assert_eq!(changelog(), expected);
}

#[test]
fn the_chart_has_the_version_of_the_program() {
    let chart = include_str!("../../packaging/helm/raftkv/Chart.yaml");
    assert!(chart.contains(&format!("\nversion: {VERSION}\nappVersion: \"{VERSION}\"\n")), "{chart}");
}
