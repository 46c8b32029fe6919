//! Checks the headings of the contracts, and the citations of their numbers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::sources::{files, is_word};

const NAME_WORDS_MAX: usize = 4;

/// A heading such as `## C-6 fatal-sync: A failed sync stops the process`.
struct Heading {
    page: PathBuf,
    /// The number without `C-`. That of a part ends with a letter.
    number: String,
    /// The name and the title.
    rest: String,
}

fn headings() -> Vec<Heading> {
    let mut headings = Vec::new();
    for (page, text) in files("md").into_iter().filter(|(path, _)| is_contracts_page(path)) {
        for line in text.lines().filter(|line| line.starts_with("##")) {
            let Some(heading) = line.trim_start_matches('#').strip_prefix(" C-") else { continue };
            let (number, rest) = heading.split_once(' ').unwrap_or((heading, ""));
            headings.push(Heading { page: page.clone(), number: number.to_owned(), rest: rest.to_owned() });
        }
    }
    assert!(headings.len() > 200, "found only {} contracts", headings.len());
    headings
}

fn is_contracts_page(path: &Path) -> bool {
    path.parent().is_some_and(|folder| folder.ends_with("contracts"))
}

/// The numbers that a text cites as `C-7` or, in the name of a test, as `_c07`.
fn citations(text: &str) -> Vec<&str> {
    let mut numbers = Vec::new();
    for word in text.split(|c: char| !is_word(c) && c != '-') {
        numbers.extend(word.strip_prefix("C-"));
        let in_name = word.split('_').skip(1).filter_map(|part| part.strip_prefix('c'));
        numbers.extend(in_name.map(|number| number.trim_start_matches('0')));
    }
    numbers.retain(|number| number.starts_with(|c: char| c.is_ascii_digit()));
    numbers
}

#[test]
fn each_contract_has_its_own_number_and_a_short_name() {
    let is_lower_case = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_lowercase());
    let mut taken = BTreeSet::new();
    for Heading { page, number, rest } in headings() {
        let context = format!("{}: C-{number} {rest}", page.display());
        assert!(taken.insert(number), "{context}: the number is taken");
        let (name, _title) = rest.split_once(": ").unwrap_or_default();
        let is_short_name = name.split('-').all(is_lower_case) && name.split('-').count() <= NAME_WORDS_MAX;
        assert!(is_short_name, "{context}: write `C-NUMBER short-name: Title`");
        assert!(taken.insert(name.to_owned()), "{context}: the name is taken");
    }
}

#[test]
fn each_citation_names_a_contract_or_one_of_its_parts() {
    assert_eq!(citations("fn a_b_c05_c41b() {} // C-7, C-41a, CRC-32"), ["5", "41b", "7", "41a"]);
    let numbers = BTreeSet::from_iter(headings().into_iter().map(|heading| heading.number));
    let mut wrong = Vec::new();
    for (path, text) in ["rs", "md", "toml"].into_iter().flat_map(files).filter(|(path, _)| !path.ends_with(file!())) {
        let lines = text.lines().filter(|line| !line.starts_with("## C-"));
        for number in lines.flat_map(citations) {
            if !numbers.contains(number) {
                wrong.push(format!("{}: there is no C-{number}", path.display()));
            } else if numbers.contains(&format!("{number}a")) {
                wrong.push(format!("{}: cite a part of C-{number}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
