//! Ends child processes, and reads their output.

use std::process::{Child, Output};

/// A process that is killed on drop. A leftover process would meet the next cluster on the same ports.
pub struct Killed(pub Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Asserts that a process has succeeded, and returns its standard output.
#[track_caller]
pub fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}: {}{}", output.status, text(&output.stdout), text(&output.stderr));
    String::from_utf8(output.stdout.clone()).expect("the output is text")
}

/// Returns a process's exit code, and its standard output followed by its standard error.
pub fn said(output: Output) -> (i32, String) {
    (output.status.code().expect("it has exited"), text(&[output.stdout, output.stderr].concat()))
}

/// Asserts that a process has exited with `code`, and that its standard error contains `words`.
#[track_caller]
pub fn assert_refused(output: &Output, code: i32, words: &str) {
    let error = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{error}");
    assert!(error.contains(words), "`{words}` is missing: {error}");
}
