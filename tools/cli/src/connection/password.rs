//! Reads passwords from files, variables and the terminal. Messages never include any part of a password.

use std::io::{self, IsTerminal as _, Read as _};
use std::path::Path;

use notation::decode;
use protocol::password::PASSWORD_BYTES_MAX;

use crate::output::report::Report;

/// Reads a one-line password from the file given with `flag`.
pub(crate) fn from_file(flag: &str, path: &Path) -> Result<Vec<u8>, Report> {
    from_text(&format!("{flag} {}", path.display()), &crate::connection::access::read(flag, path)?)
}

/// Reads a one-line password from standard input.
pub(crate) fn from_input() -> Result<Vec<u8>, Report> {
    let mut bytes = Vec::new();
    // This limit exceeds the size of the longest password in UTF-16.
    let read = io::stdin().take(4 * PASSWORD_BYTES_MAX as u64).read_to_end(&mut bytes);
    read.map_err(|error| Report::usage(format!("standard input cannot be read: {error}")))?;
    from_text("standard input", &bytes)
}

/// Prompts on the terminal, without echo. `otherwise` is the hint shown if there is no terminal.
pub(crate) fn prompt(question: &str, otherwise: &str) -> Result<Vec<u8>, Report> {
    let has_terminal = io::stdin().is_terminal() || io::stderr().is_terminal();
    let typed =
        if has_terminal { rpassword::prompt_password(question) } else { Err(io::Error::other("there is no terminal")) };
    let typed = typed
        .map_err(|error| Report::usage(format!("cannot prompt for the password: {error}")).with_hint(otherwise))?;
    from_line("the prompt", typed.as_bytes())
}

/// Validates a password and strips trailing line endings. Spaces and quotes are part of the password.
pub(crate) fn from_line(source: &str, mut line: &[u8]) -> Result<Vec<u8>, Report> {
    while let [before @ .., b'\n' | b'\r'] = line {
        line = before;
    }
    match line.len() {
        0 => Err(invalid(source, "is empty")),
        _ if line.contains(&b'\n') => Err(invalid(source, "has several lines")),
        1..=PASSWORD_BYTES_MAX => Ok(line.to_vec()),
        _ => Err(invalid(source, "is too long")),
    }
}

fn from_text(source: &str, bytes: &[u8]) -> Result<Vec<u8>, Report> {
    from_line(source, decode(bytes).map_err(|(_, why)| invalid(source, &format!("cannot be read: {why}")))?.as_bytes())
}

fn invalid(source: &str, why: &str) -> Report {
    Report::usage(format!("the password from {source} {why}"))
        .with_hint(&format!("a password is one line of 1 to {PASSWORD_BYTES_MAX} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_same_however_its_file_was_saved() {
        let utf16: Vec<u8> = "\u{feff} 'pä' \r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [" 'pä' ".as_bytes(), " 'pä' \n\n".as_bytes(), "\u{feff} 'pä' \r\n".as_bytes(), &utf16] {
            assert_eq!(from_text("f", saved).expect("a password"), " 'pä' ".as_bytes());
        }
    }

    #[test]
    fn a_refusal_names_the_cause_and_nothing_of_the_password() {
        let remedy = "save it as UTF-8, or as UTF-16 with a byte-order mark";
        for (saved, why) in [
            (&b"\n"[..], "is empty"),
            (b"a\nb", "has several lines"),
            (&[b'x'; 1025], "is too long"),
            (b"p\xe4", &format!("cannot be read: the text is not valid UTF-8; {remedy}")),
            (b"p\0w\0", &format!("cannot be read: the text has a NUL; {remedy}")),
        ] {
            assert_eq!(from_text("f", saved).expect_err(why).what, format!("the password from f {why}"));
        }
    }
}
