//! Checks the published crates and the install commands. `cargo package -p raftkv-protocol -p raftkv-client` must work.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

use crate::sources::root;

const PUBLISHED: [&str; 2] = ["raftkv-protocol", "raftkv-client"];

fn cargo(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO")).current_dir(root()).args(arguments).output().expect("cargo runs");
    assert!(output.status.success(), "cargo {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// A path dependency without a version works only inside the workspace, so `cargo package` refuses it.
#[test]
fn published_crates_depend_on_versions() {
    let metadata: Value =
        serde_json::from_str(&cargo(&["metadata", "--no-deps", "--offline", "--format-version", "1"])).expect("JSON");
    for name in PUBLISHED {
        let mut packages = metadata["packages"].as_array().expect("packages").iter();
        let package = packages.find(|package| package["name"] == name).expect(name);
        assert_ne!(package["publish"], serde_json::json!([]), "{name} may be published");
        for field in ["description", "license", "repository", "readme"] {
            assert!(package[field].is_string(), "{name}: {field}");
        }
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            assert_ne!(dependency["req"], "*", "{name} depends on {}", dependency["name"]);
        }
    }
}

#[test]
fn published_crates_bring_their_licences_and_examples() {
    for name in PUBLISHED {
        let files = cargo(&["package", "--list", "--offline", "--allow-dirty", "-p", name]);
        let has = |file: &str| files.lines().any(|line| line == file);
        for file in ["LICENSE-APACHE", "LICENSE-MIT", "README.md", "src/lib.rs"] {
            assert!(has(file), "{name}: {file}\n{files}");
        }
        assert_eq!(has("examples/reserve.rs"), name == "raftkv-client");
        assert_eq!(has("vectors/replies.txt"), name == "raftkv-protocol");
    }
}

/// Without `--locked`, cargo builds with untested dependency versions. Installing from a URL needs the package name, and ignores the
/// flags in `.cargo/config.toml`.
#[test]
fn commands_that_install_take_the_tested_versions_and_flags() {
    let pages =
        ["README.md", "docs/operating/install.md"].map(|page| std::fs::read_to_string(root().join(page)).expect(page));
    let commands: Vec<&str> =
        pages.iter().flat_map(|page| page.lines()).filter(|line| line.contains("cargo install ")).collect();
    assert!(commands.len() >= 2, "the README and the page on installing have one each");
    for command in &commands {
        assert!(command.contains(" --locked "), "{command}");
    }
    let from_url = commands.iter().find(|command| command.contains(" --git URL raftkv ")).expect("one without a clone");
    let flags = std::fs::read_to_string(root().join(".cargo/config.toml")).expect("the flags of a clone");
    let flag = "force-frame-pointers=yes";
    assert!(flags.contains(flag) && from_url.starts_with(&format!("RUSTFLAGS=-C{flag} ")), "{from_url}");
}

/// Cargo unifies features over the selected packages. If they differ, a switch between the README's commands rebuilds the
/// crate and all its dependents.
#[test]
fn the_tests_enable_the_same_features_as_the_program() {
    let tree = ["tree", "--offline", "--prefix=none", "--format={p} {f}"];
    // An asterisk marks a package whose dependencies are listed further up.
    let packages = |selection: &[&str]| cargo(&[&tree[..], selection].concat()).replace(" (*)", "");
    let of_program = packages(&["--edges=normal,build"]);
    let of_workspace = packages(&["--edges=normal,build,dev", "--workspace"]);
    let of_workspace: BTreeSet<&str> = of_workspace.lines().collect();
    let rebuilt: BTreeSet<&str> = of_program.lines().filter(|line| !of_workspace.contains(line)).collect();
    assert!(of_program.lines().count() > 100 && rebuilt.is_empty(), "{rebuilt:#?}");
}
