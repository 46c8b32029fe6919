//! Checks the diagram of the crates, the published crates and the install commands.
//! `cargo package -p raftkv-protocol -p raftkv-client` must work.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

use crate::sources::root;

const PUBLISHED: [&str; 2] = ["raftkv-protocol", "raftkv-client"];

fn cargo(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO")).current_dir(root()).args(arguments).output().expect("cargo runs");
    assert!(output.status.success(), "cargo {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

fn metadata() -> Value {
    serde_json::from_str(&cargo(&["metadata", "--no-deps", "--offline", "--format-version", "1"])).expect("JSON")
}

/// Each crate of the project, with those that it uses.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// The dependencies in the manifests, without those that only a crate's tests have.
fn graph_of_manifests() -> Graph {
    let name = |item: &Value| item["name"].as_str().expect("a name").trim_start_matches("raftkv-").to_owned();
    let mut graph = Graph::new();
    for package in metadata()["packages"].as_array().expect("packages") {
        let dependencies = package["dependencies"].as_array().expect("dependencies").iter();
        let own = dependencies.filter(|dependency| dependency["path"].is_string() && dependency["kind"] != "dev");
        graph.insert(name(package), own.map(name).collect());
    }
    graph
}

/// Whether `from` uses `to`, itself or through other crates.
fn leads_to(graph: &Graph, from: &str, to: &str) -> bool {
    graph[from].iter().any(|next| next == to || leads_to(graph, next, to))
}

/// Reads the lines `a -> b, c` of the diagram. A crate that uses no other has no arrow.
fn graph_of_diagram() -> Graph {
    let page = std::fs::read_to_string(root().join("docs/internals/architecture.md")).expect("the page");
    let (_, section) = page.split_once("\n## Layers\n").expect("the section");
    let diagram = section.split("```").nth(1).expect("a diagram").trim_start_matches("text");
    let mut graph = Graph::new();
    for line in diagram.lines() {
        let mut names = line.split([' ', ',']).filter(|word| !["", "->"].contains(word)).map(str::to_owned);
        if let Some(name) = names.next() {
            graph.insert(name, names.collect());
        }
    }
    graph
}

/// The diagram leaves out an arrow that follows from the others.
#[test]
fn the_architecture_draws_every_crate_with_its_dependencies() {
    let manifests = graph_of_manifests();
    let mut diagram = graph_of_diagram();
    for (name, used) in &manifests {
        let is_implied = |one: &str| used.iter().any(|other| leads_to(&manifests, other, one));
        let arrows = BTreeSet::from_iter(used.iter().filter(|one| !is_implied(one)).cloned());
        assert_eq!(diagram.remove(name), Some(arrows), "the line of `{name}` in the diagram, and by its manifest");
    }
    assert!(diagram.is_empty(), "these crates do not exist: {diagram:?}");
}

/// A path dependency without a version works only inside the workspace, so `cargo package` refuses it.
#[test]
fn published_crates_depend_on_versions() {
    let metadata = metadata();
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
