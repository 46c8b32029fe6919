//! Passes the commit being built to the compiler as `RAFTKV_COMMIT`.
//!
//! The sources are tried in this order: the variable `RAFTKV_COMMIT`, the file that `cargo package` leaves in a crate, git, and
//! the file that `git archive` fills in. If none has a commit, the value is "unknown".
//!
//! A release build reruns this script after each commit or checkout. A development build does not, because that would recompile
//! everything after each commit. It reports the commit of the first build in its target directory, followed by `+`.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a build script reads files and runs git")]

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Number of digits in an abbreviated commit hash.
const DIGITS: usize = 12;
const VARIABLE: &str = "RAFTKV_COMMIT";
/// Written by `cargo package`.
const CRATE_VCS_FILE: &str = ".cargo_vcs_info.json";
/// Filled in by `git archive`: see `.gitattributes`.
const ARCHIVE_COMMIT_FILE: &str = ".commit";

fn main() {
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it"));
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let given = env::var(VARIABLE).ok().filter(|commit| !commit.is_empty());
    let commit = given
        .or_else(|| in_file(&root.join(CRATE_VCS_FILE)))
        .or_else(|| from_git(&root, is_release))
        .or_else(|| in_file(&root.join(ARCHIVE_COMMIT_FILE)));
    println!("cargo::rustc-env={VARIABLE}={}", commit.as_deref().unwrap_or("unknown"));
}

/// Returns the first commit hash (40 hexadecimal digits) in a file, abbreviated.
fn in_file(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    text.split(|letter: char| !letter.is_ascii_hexdigit()).find(|word| word.len() == 40).map(short)
}

fn short(commit: &str) -> String {
    commit.chars().take(DIGITS).collect()
}

/// Returns the checked-out commit if `root` is the top of a git repository. An enclosing repository is ignored.
fn from_git(root: &Path, is_release: bool) -> Option<String> {
    if !root.join(".git").exists() {
        return None;
    }
    let commit = short(&git(root, &["rev-parse", "HEAD"])?);
    if !is_release {
        return Some(format!("{commit}+"));
    }
    // The reflog of HEAD grows with every commit and checkout. Without a reflog, watch HEAD and its branch instead.
    let branch = git(root, &["symbolic-ref", "-q", "HEAD"]);
    let watched = |name: &str| git(root, &["rev-parse", "--git-path", name]).map(|path| root.join(path));
    let log = watched("logs/HEAD").filter(|path| path.exists());
    let files = match log {
        Some(log) => vec![log],
        None => {
            [Some("HEAD"), branch.as_deref(), Some("packed-refs")].into_iter().flatten().filter_map(watched).collect()
        }
    };
    // Cargo would treat a missing file as changed on every build.
    for file in files.iter().filter(|path| path.exists()) {
        println!("cargo::rerun-if-changed={}", file.display());
    }
    Some(commit)
}

/// Runs git and returns its output, or `None` if git is missing, fails or prints nothing.
fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("-C").arg(root).args(arguments).output().ok()?;
    let stdout = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !stdout.is_empty()).then_some(stdout)
}
