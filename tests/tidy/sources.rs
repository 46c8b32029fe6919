//! The project's files, and the lines of Rust that are shipped.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{fmt, fs};

/// The top of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is in tests/tidy")
}

/// The project's files with this extension, and their contents.
pub fn files(extension: &str) -> Vec<(PathBuf, String)> {
    let mut files = ["README", "CHANGELOG", "CONTRIBUTING", "build"]
        .map(|name| root().join(name).with_extension(extension))
        .to_vec();
    let mut folders = ["bench", "docs", "protocol", "src", "tests", "tools"].map(|name| root().join(name)).to_vec();
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()) {
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|own| own == extension) {
                files.push(path);
            }
        }
    }
    files.into_iter().filter_map(|path| Some((path.clone(), fs::read_to_string(path).ok()?))).collect()
}

/// A line of shipped code, without its comment.
pub struct Line {
    /// The path from the top of the repository.
    pub file: String,
    number: usize,
    pub code: String,
}

impl Line {
    pub fn names_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.code.contains(name))
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.number, self.code.trim())
    }
}

/// The shipped lines of the files whose paths begin with `prefix`. Panics if there are none, so that moving a file
/// cannot turn a check off.
pub fn shipped(prefix: &str) -> Vec<&'static Line> {
    static ALL: LazyLock<Vec<Line>> = LazyLock::new(read_shipped);
    let lines: Vec<&Line> = ALL.iter().filter(|line| line.file.starts_with(prefix)).collect();
    assert!(!lines.is_empty(), "there is no code under {prefix}");
    lines
}

pub fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn read_shipped() -> Vec<Line> {
    let mut lines = Vec::new();
    for (path, text) in files("rs") {
        let file = path.strip_prefix(root()).expect("listed below the root").to_string_lossy();
        if ["tests/", "tests.rs", "/benches/"].iter().any(|part| file.contains(part)) {
            continue;
        }
        for (number, code) in without_tests(&text) {
            lines.push(Line { file: file.to_string(), number, code: code.to_owned() });
        }
    }
    lines
}

/// The numbered lines of a formatted file, without comments and without the items that only tests compile.
fn without_tests(text: &str) -> Vec<(usize, &str)> {
    let indentation = |code: &str| code.len() - code.trim_start().len();
    let mut lines = (1..).zip(text.lines().map(|line| line.split("//").next().unwrap_or_default().trim_end()));
    let mut kept = Vec::new();
    while let Some((number, code)) = lines.next() {
        if ["#[cfg(test)]", "#[cfg(all(test,"].iter().any(|attribute| code.trim_start().starts_with(attribute)) {
            // rustfmt ends an item at the indentation at which it began.
            lines.find(|(_, last)| indentation(last) == indentation(code) && last.ends_with([';', '}', ',']));
        } else {
            kept.push((number, code));
        }
    }
    kept
}

#[test]
fn the_code_after_a_test_item_is_read() {
    let text = "\
#[cfg(test)]
mod tests;
impl A {
    #[cfg(all(test, not(loom)))]
    fn for_tests() {
        call();
    }
    fn shipped() {} // a comment
}";
    assert_eq!(without_tests(text), [(3, "impl A {"), (8, "    fn shipped() {}"), (9, "}")]);
}
