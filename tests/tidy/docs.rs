//! Checks that the links of the manual work, and that comments and pages follow the rules that a program can check.

use std::fs;
use std::path::{Path, PathBuf};

use crate::sources::{files, root};

/// The lines of a page outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("\n```").step_by(2).flat_map(str::lines)
}

/// The targets of a page's links to other files and to its own headings.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets =
        prose(page).flat_map(|line| line.split("](").skip(1)).filter_map(|rest| Some(rest.split_once(')')?.0));
    targets.filter(|target| !target.contains("://"))
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().replace(' ', "-").to_lowercase()
}

fn is_broken(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let has_heading = |text: String| prose(&text).any(|line| line.starts_with('#') && anchor(line) == fragment);
    !target.exists() || !fragment.is_empty() && !fs::read_to_string(target).is_ok_and(has_heading)
}

#[test]
fn all_links_lead_to_a_file_and_a_heading() {
    let pages = files("md");
    let all: Vec<_> = pages.iter().flat_map(|(path, page)| links(page).map(move |link| (path, link))).collect();
    assert!(all.len() > 100, "found only {} links", all.len());
    let broken: Vec<_> = all.iter().filter(|(path, link)| is_broken(path, link)).collect();
    assert!(broken.is_empty(), "{broken:#?}");
    let readme = root().join("README.md");
    assert!(is_broken(&readme, "docs/missing.md") && is_broken(&readme, "#missing") && !is_broken(&readme, "#raftkv"));
}

#[test]
fn each_index_links_to_all_its_pages() {
    let indexes =
        [("docs/README.md", "/docs/"), ("protocol/spec/README.md", "/spec/"), ("CONTRIBUTING.md", "/contracts/")];
    for (index, folder) in indexes {
        let index = root().join(index);
        let text = fs::read_to_string(&index).expect("an index");
        let listed = links(&text).filter_map(|link| link.split('#').next()).map(|file| index.with_file_name(file));
        let listed: Vec<PathBuf> = listed.collect();
        let is_in_folder =
            |path: &PathBuf| format!("/{}", path.strip_prefix(root()).expect("below").display()).contains(folder);
        let mut pages = Vec::from_iter(files("md").into_iter().map(|(path, _)| path).filter(is_in_folder));
        assert!(pages.len() > 10, "found only {} pages in {folder}", pages.len());
        pages.retain(|path| *path != index && !listed.contains(path));
        assert_eq!(pages, Vec::<PathBuf>::new());
    }
}

#[test]
fn pages_that_the_code_names_exist() {
    for (path, text) in files("rs").iter().filter(|(path, _)| !path.ends_with(file!())) {
        for folder in ["docs/", "protocol/spec/"] {
            for rest in text.split(folder).skip(1) {
                let name = rest.split(|c: char| !c.is_alphanumeric() && !"/-".contains(c)).next().unwrap_or_default();
                let is_page = rest[name.len()..].starts_with(".md");
                let page = format!("{folder}{name}.md");
                assert!(!is_page || root().join(&page).exists(), "{}: {page}", path.display());
            }
        }
    }
}

/// Numbers such as C-38 mean something only to maintainers.
#[test]
fn pages_for_users_and_published_crates_cite_no_rule_numbers() {
    let folders = [
        "docs/concepts",
        "docs/clients",
        "docs/operating",
        "docs/reference",
        "protocol/spec",
        "protocol/src",
        "tools/client/src",
    ];
    let is_for_maintainers = |path: &Path| path.ends_with("formats.md") || path.ends_with("peer-protocol.md");
    for (path, text) in files("md").into_iter().chain(files("rs")).filter(|(path, _)| !is_for_maintainers(path)) {
        let is_number = |word: &&str| matches!(word.as_bytes(), [b'C' | b'D' | b'T' | b'I', b'-', b'0'..=b'9', ..]);
        let cited = text.split(|c: char| !c.is_alphanumeric() && c != '-').find(is_number);
        assert!(
            cited.is_none() || !folders.iter().any(|folder| path.starts_with(root().join(folder))),
            "{}: {cited:?}",
            path.display()
        );
    }
}

/// An operator who follows several pages must meet one cluster.
#[test]
fn the_host_db_n_runs_node_n_on_every_page() {
    let mut pairs = 0;
    for (path, text) in files("md").iter().filter(|(path, _)| path.starts_with(root().join("docs"))) {
        for line in text.lines() {
            // An entry of `peers` reads `0=db0:7400/...`. A row of `status` or `member list` begins with the id.
            let in_peers = line.match_indices("=db").map(|(at, _)| (line[..at].chars().next_back(), &line[at + 3..]));
            let words = Vec::from_iter(line.split_whitespace());
            let id = words.first().filter(|word| word.len() == 1).and_then(|word| word.chars().next());
            let in_row = words.iter().filter_map(|word| word.strip_prefix("db")).map(|rest| (id, rest));
            for (id, rest) in in_peers.chain(in_row).filter(|(id, _)| id.is_some_and(|id| id.is_ascii_digit())) {
                assert_eq!(id, rest.chars().next(), "{}: {line}", path.display());
                pairs += 1;
            }
        }
    }
    assert!(pairs > 30, "found only {pairs} hosts with an id");
}

/// `cargo test --doc` compiles the examples.
#[test]
fn each_public_type_of_the_async_client_has_an_example() {
    let client = root().join("tools/client/src");
    let is_async = |path: &Path| {
        let relative = path.strip_prefix(&client).map(Path::to_string_lossy).unwrap_or_default();
        relative.starts_with("async_client") || relative.starts_with("background")
    };
    let mut types = 0;
    for (path, text) in files("rs").iter().filter(|(path, _)| is_async(path)) {
        for item in text.split("\n\n").filter(|item| item.contains("\npub struct ") || item.contains("\npub enum ")) {
            assert!(item.contains("/// ```no_run\n"), "{}:\n{item}", path.display());
            types += 1;
        }
    }
    assert!(types >= 16, "found only {types} types");
}

/// `.ci/rust-examples` runs the whole programs of the pages, and the files of the examples.
#[test]
fn each_excerpt_of_rust_is_part_of_an_example() {
    let unindented = |code: &str| Vec::from_iter(code.lines().map(str::trim_start)).join("\n");
    let examples = files("rs").into_iter().filter(|(path, _)| path.starts_with(root().join("tools/client/examples")));
    let examples = Vec::from_iter(examples.map(|(_, code)| unindented(&code)));
    let mut excerpts = 0;
    for (path, page) in files("md").iter().filter(|(path, _)| path.starts_with(root().join("docs/clients"))) {
        let blocks = page.split("\n```").filter_map(|block| block.strip_prefix("rust\n"));
        for excerpt in blocks.filter(|block| !block.contains("fn main")).map(unindented) {
            assert!(examples.iter().any(|example| example.contains(&excerpt)), "{}:\n{excerpt}", path.display());
            excerpts += 1;
        }
    }
    assert!(excerpts > 10, "found only {excerpts} excerpts");
}
