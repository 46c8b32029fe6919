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
fn the_index_links_to_every_page() {
    let docs = root().join("docs");
    let mut listed = Vec::new();
    for index in ["README.md", "internals/contracts.md", "reference/protocol.md"].map(|page| docs.join(page)) {
        let text = fs::read_to_string(&index).expect("an index");
        listed.extend(links(&text).filter_map(|link| link.split('#').next()).map(|file| index.with_file_name(file)));
    }
    let pages = files("md")
        .into_iter()
        .map(|(path, _)| path)
        .filter(|path| path.starts_with(&docs) && !path.ends_with("README.md"));
    assert_eq!(pages.filter(|path| !listed.contains(path)).collect::<Vec<_>>(), Vec::<PathBuf>::new());
}

#[test]
fn pages_that_the_code_names_exist() {
    for (path, text) in files("rs").iter().filter(|(path, _)| !path.ends_with(file!())) {
        for rest in text.split("docs/").skip(1) {
            let name = rest.split(|c: char| !c.is_alphanumeric() && !"/-".contains(c)).next().unwrap_or_default();
            let is_page = rest[name.len()..].starts_with(".md");
            assert!(!is_page || root().join(format!("docs/{name}.md")).exists(), "{}: docs/{name}.md", path.display());
        }
    }
}

/// Numbers such as C-38 mean something only to maintainers.
#[test]
fn pages_for_users_and_published_crates_cite_no_rule_numbers() {
    let folders =
        ["docs/concepts", "docs/clients", "docs/operating", "docs/reference", "protocol/src", "tools/client/src"];
    for (path, text) in files("md").into_iter().chain(files("rs")) {
        let is_number = |word: &&str| matches!(word.as_bytes(), [b'C' | b'D' | b'T' | b'I', b'-', b'0'..=b'9', ..]);
        let cited = text.split(|c: char| !c.is_alphanumeric() && c != '-').find(is_number);
        assert!(
            cited.is_none() || !folders.iter().any(|folder| path.starts_with(root().join(folder))),
            "{}: {cited:?}",
            path.display()
        );
    }
}
