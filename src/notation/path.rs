//! Interprets paths as a shell would.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::unquoted;

/// A path after trimming and expansion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intended {
    pub path: PathBuf,
    /// The part of the input that was removed or expanded, such as `~` or a line ending; `None` if the input was used unchanged.
    pub beside: Option<&'static str>,
}

/// Interprets a path from a flag, variable or file. Strips the line ending and quotes that an environment file may leave, and
/// replaces `~` and `$HOME` with `home`. Fails with the reason if the intended path cannot be determined.
pub fn intended_path(text: &str, home: Option<&OsStr>, is_variable: bool) -> Result<Intended, String> {
    let is_invisible = |letter: char| letter.is_whitespace() || matches!(letter, '\u{feff}' | '\u{200b}');
    let trimmed = text.trim_matches(is_invisible);
    let path = unquoted(trimmed);
    let wrong = |why: &str| Err(format!("`{}` {why}", text.escape_debug()));
    if path.is_empty() {
        return wrong("names no file or directory");
    }
    if path.contains(char::is_control) {
        return wrong("contains a line break or another control character");
    }
    if is_variable && path.rsplit_once(" #").is_some_and(|(_, comment)| !comment.contains('/')) {
        return wrong("seems to end with a comment; in an environment file, a comment must be on its own line");
    }
    refuse_url(path)?;
    if path.starts_with("file:") {
        return wrong("is a URL; write only the path");
    }
    let homes = ["~", "$HOME", "${HOME}"];
    let below_home = |sign: &&'static str| {
        let rest = path.strip_prefix(*sign)?;
        (rest.is_empty() || rest.starts_with('/')).then(|| (*sign, rest.trim_start_matches('/')))
    };
    if let Some((sign, rest)) = homes.iter().find_map(below_home) {
        return match home.map(Path::new).filter(|home| home.is_absolute()) {
            Some(home) if rest.is_empty() => Ok(Intended { path: home.to_owned(), beside: Some(sign) }),
            Some(home) => Ok(Intended { path: home.join(rest), beside: Some(sign) }),
            None => {
                wrong(&format!("begins with {sign}, and the variable HOME names no directory; write the whole path"))
            }
        };
    }
    if path.starts_with('~') {
        return wrong("begins with another user's ~, which only a shell expands; write the whole path");
    }
    if let Some(command) = enclosed(path, "$(", ')').or_else(|| enclosed(path, "`", '`')) {
        return wrong(&format!("contains {command}, which was not expanded; write the whole path"));
    }
    if let Some(specifier) = specifier_before(path) {
        return wrong(&format!(
            "begins with {specifier}, which systemd expands only in unit files; write the whole path"
        ));
    }
    if let Some(variable) = variable_in(path) {
        return wrong(&format!("contains {variable}, which only a shell expands; write the whole path"));
    }
    let beside = match () {
        () if trimmed != path => Some("quotes"),
        () if text.contains(['\r', '\n']) => Some("a line end"),
        () if text != path => Some("white space"),
        () => None,
    };
    Ok(Intended { path: path.into(), beside })
}

/// Returns the literal path if it exists, and otherwise the result of [`intended_path`].
pub fn existing_or_intended(path: &Path, is_variable: bool) -> Result<PathBuf, String> {
    let Some(text) = path.to_str().filter(|_| !path.exists()) else { return Ok(path.to_owned()) };
    intended_path(text, std::env::var_os("HOME").as_deref(), is_variable).map(|intended| intended.path)
}

/// Refuses a URL such as `s3://bucket/x`, or a remote path such as `host:/x`. Both are valid local paths, so a command
/// would otherwise create a directory named `s3:` and report success.
pub fn refuse_url(path: &str) -> Result<(), String> {
    let is_remote = path.split_once('/').is_some_and(|(first, _)| first.len() > 1 && first.ends_with(':'));
    if is_remote {
        let path = path.escape_debug();
        return Err(format!("`{path}` is a URL or a remote path, but raftkv uses only local files"));
    }
    Ok(())
}

/// Follows `path` while it is a symbolic link, even to a file that does not exist yet. A file that is replaced or
/// rotated by a rename needs this, because a rename would act on the link.
pub fn behind_links(path: &Path) -> io::Result<PathBuf> {
    // The system refuses a cycle here, and a link that another user has planted in a shared directory.
    if let Some(error) = path.metadata().err().filter(|error| error.kind() != ErrorKind::NotFound) {
        return Err(error);
    }
    let mut path = path.to_owned();
    while let Ok(target) = path.read_link() {
        path = path.parent().unwrap_or(Path::new("")).join(target);
    }
    Ok(path)
}

/// Turns the result of a directory's sync into success if the file system has no such sync, as on many shares. This is
/// for the directories that commands write their results to. A node's data directory needs the sync.
pub fn unless_unsupported(synced: io::Result<()>) -> io::Result<()> {
    match synced {
        // fsync(2) names EINVAL for this. Some file systems return EOPNOTSUPP or ENOSYS.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Makes the names in a directory durable, [if its file system can do that](unless_unsupported).
#[allow(clippy::disallowed_types, reason = "commands write to real directories")]
pub fn sync_directory(dir: &Path) -> io::Result<()> {
    unless_unsupported(std::fs::File::open(dir)?.sync_all())
}

/// Finds a part of `path` enclosed in `begin` and `end`, such as an unexpanded command substitution or Kubernetes variable.
fn enclosed<'a>(path: &'a str, begin: &str, end: char) -> Option<&'a str> {
    let start = path.find(begin)?;
    let length = path[start + begin.len()..].find(end)?;
    Some(&path[start..start + begin.len() + length + end.len_utf8()])
}

/// Finds a systemd specifier, such as `%h` or `%S`, as the first path component.
fn specifier_before(path: &str) -> Option<&str> {
    let first = path.split('/').next()?;
    let is_specifier = matches!(first.as_bytes(), [b'%', letter] if letter.is_ascii_alphabetic());
    is_specifier.then_some(first)
}

/// Finds `$NAME` or `${NAME}` in the path.
fn variable_in(path: &str) -> Option<&str> {
    let (start, _) = path.match_indices('$').find(|(at, _)| {
        let name = path[at + 1..].trim_start_matches('{');
        name.starts_with(|letter: char| letter.is_ascii_alphabetic() || letter == '_')
    })?;
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || "_${".contains(letter);
    let length = path[start..].find(|letter| !is_part(letter)).unwrap_or(path.len() - start);
    let closed = path[start + length..].starts_with('}');
    Some(&path[start..start + length + usize::from(closed)])
}

/// Returns `dir` if it exists, or else its nearest existing ancestor.
pub fn first_existing(dir: &Path) -> PathBuf {
    let named = dir.ancestors().filter(|place| *place != Path::new(""));
    named.map(Path::to_owned).find(|place| place.exists()).unwrap_or_else(|| ".".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(String, Option<&'static str>), String> {
        let intended = intended_path(text, Some(OsStr::new("/home/ada")), true)?;
        Ok((intended.path.display().to_string(), intended.beside))
    }

    #[test]
    fn a_path_is_what_the_shell_would_have_made_of_it() {
        for (text, path, beside) in [
            ("kv", "kv", None),
            ("/mnt/disk #2/kv", "/mnt/disk #2/kv", None),
            ("a b/cost$", "a b/cost$", None),
            ("100%/a(b)", "100%/a(b)", None),
            ("12:00/a:/b", "12:00/a:/b", None),
            ("./s3:/bucket", "./s3:/bucket", None),
            ("kv\r", "kv", Some("a line end")),
            (" kv", "kv", Some("white space")),
            ("\"/var/lib/kv\"", "/var/lib/kv", Some("quotes")),
            ("'/var/lib/k v'\r\n", "/var/lib/k v", Some("quotes")),
            ("~", "/home/ada", Some("~")),
            ("~/kv", "/home/ada/kv", Some("~")),
            ("\"~/kv\"", "/home/ada/kv", Some("~")),
            ("$HOME/kv", "/home/ada/kv", Some("$HOME")),
            ("${HOME}/kv\r", "/home/ada/kv", Some("${HOME}")),
        ] {
            assert_eq!(read(text), Ok((path.to_owned(), beside)), "{text:?}");
        }
    }

    #[test]
    fn links_are_followed_to_a_missing_file_but_not_in_a_cycle() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name| dir.path().join(name);
        for (link, target) in [("first", "second"), ("second", "missing"), ("cycle", "cycle")] {
            std::os::unix::fs::symlink(target, at(link)).expect("a link");
        }
        assert_eq!(behind_links(&at("first")).ok(), Some(at("missing")));
        assert!(behind_links(&at("cycle")).is_err());
    }

    #[test]
    fn a_path_that_needs_shell_expansion_is_refused() {
        for (text, words) in [
            ("", "names no file"),
            ("\"\"", "names no file"),
            ("~bob/kv", "another user's ~"),
            ("/srv/$NAME/kv", "contains $NAME,"),
            ("${XDG_DATA_HOME}/kv", "contains ${XDG_DATA_HOME},"),
            ("$HOMES/kv", "contains $HOMES,"),
            ("/data/$(POD_NAME)/kv", "contains $(POD_NAME),"),
            ("`pwd`/kv", "contains `pwd`,"),
            ("%h/kv", "begins with %h,"),
            ("/srv/kv # data", "comment"),
            ("a\nb", "line break"),
            ("file:///srv/kv", "URL"),
            ("s3://bucket/kv", "URL"),
            ("backup@db1:/srv/kv", "remote path"),
        ] {
            let why = read(text).expect_err(text);
            assert!(why.contains(words), "{text}: {why}");
        }
        for home in [None, Some(OsStr::new("")), Some(OsStr::new("ada"))] {
            let why = intended_path("~/kv", home, false).expect_err("no home");
            assert!(why.contains("the variable HOME names no directory"), "{why}");
        }
    }
}
