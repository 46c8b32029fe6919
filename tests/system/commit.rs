//! The build script finds the commit in every kind of tree that people build from.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::succeeded;

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

fn run(command: &mut Command) -> String {
    succeeded(&command.output().expect("it runs"))
}

/// Runs the build script in a tree. Returns the commit, and the number of git files that trigger a rerun.
fn said(script: &Path, tree: &Path, profile: &str) -> (String, usize) {
    let mut command = Command::new(script);
    command.env("CARGO_MANIFEST_DIR", tree).env("PROFILE", profile).env_remove("RAFTKV_COMMIT");
    let text = run(&mut command);
    let commit = text.lines().find_map(|line| line.strip_prefix("cargo::rustc-env=RAFTKV_COMMIT=")).expect("a commit");
    let watched = text.lines().filter(|line| line.starts_with("cargo::rerun-if-changed=") && line.contains(".git"));
    (commit.to_owned(), watched.count())
}

#[test]
fn the_commit_comes_from_git_from_a_crate_or_from_an_archive() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let dir = tempfile::tempdir().expect("a directory");
    let script = dir.path().join("script");
    run(Command::new("rustc").args(["--edition", "2024", "-o"]).arg(&script).arg(root.join("build.rs")));
    let tree = |name: &str| {
        let tree = dir.path().join(name);
        fs::create_dir(&tree).expect("a directory");
        tree
    };

    let bare = tree("bare");
    assert_eq!(said(&script, &bare, "release"), ("unknown".to_owned(), 0));

    let archive = tree("archive");
    fs::write(archive.join(".commit"), format!("{COMMIT}\n")).expect("a file");
    assert_eq!(said(&script, &archive, "release"), ("0123456789ab".to_owned(), 0));

    let package = tree("package");
    fs::write(package.join(".cargo_vcs_info.json"), format!("{{\"git\":{{\"sha1\":\"{COMMIT}\"}}}}")).expect("a file");
    assert_eq!(said(&script, &package, "release"), ("0123456789ab".to_owned(), 0));

    let checkout = tree("checkout");
    let git = |arguments: &[&str]| {
        let name = ["-c", "user.name=a", "-c", "user.email=a@b.example", "-c", "commit.gpgsign=false"];
        run(Command::new("git").arg("-C").arg(&checkout).args(name).args(arguments))
    };
    git(&["init", "-q"]);
    git(&["commit", "-q", "--allow-empty", "-m", "first"]);
    let commit = git(&["rev-parse", "--short=12", "HEAD"]).trim().to_owned();
    assert_eq!(said(&script, &checkout, "release"), (commit.clone(), 1), "made anew after a commit");
    assert_eq!(said(&script, &checkout, "debug"), (format!("{commit}+"), 0), "not compiled again after a commit");
}
