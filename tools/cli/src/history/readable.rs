//! Values as `history show` and `history diff` print them for people (C-159).

use notation::{Object, Opaque, Secrets};

use crate::args::{Globals, Output};
use crate::{output, text};

/// Warns once of JSON that has a Secret's data. Scripts write `value` back, so it must remain the stored bytes.
pub(super) struct SecretWarning<'a> {
    globals: &'a Globals,
    is_wanted: bool,
}

impl SecretWarning<'_> {
    pub(super) fn new(globals: &Globals, secrets: Secrets) -> SecretWarning<'_> {
        SecretWarning { globals, is_wanted: globals.output == Output::Json && secrets == Secrets::Hidden }
    }

    /// Call this for each value that is printed.
    pub(super) fn check(&mut self, value: &[u8]) {
        if self.is_wanted
            && Object::decode(value).map_or_else(|| Object::may_be_secret(value), |object| object.is("", "Secret"))
        {
            self.is_wanted = false;
            output::note(self.globals, "this JSON has the data of a Secret; leave out `-o json` to hide it");
        }
    }
}

/// Returns the lines of an object of Kubernetes, or one line for a damaged Secret and for an object that cannot be
/// decrypted or decompressed. Other values have none.
pub(super) fn object(value: &[u8], secrets: Secrets) -> Option<String> {
    match Object::read(value) {
        Ok(object) => return Some(object.text(secrets)),
        // The value may be that of any other application.
        Err(Opaque::UnknownEncoding) => {}
        Err(opaque) => return Some(format!("{} bytes, {}\n", value.len(), text::excerpt(&opaque.to_string()))),
    }
    match Object::decode(value) {
        Some(object) => Some(object.text(secrets)),
        None if secrets == Secrets::Hidden && Object::may_be_secret(value) => {
            Some(format!("{} bytes that may be a damaged Secret; --show-secrets shows them\n", value.len()))
        }
        None => None,
    }
}

/// Escapes everything that could steer a terminal or forge a line, but keeps line ends and tabs.
pub(super) fn printable_lines(value: &str) -> String {
    let line = |line: &str| line.split('\t').map(text::printable).collect::<Vec<_>>().join("\t");
    value.split('\n').map(line).collect::<Vec<_>>().join("\n")
}
