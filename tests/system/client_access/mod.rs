//! The client's side of access control: the library against scripted nodes, and the command line against real nodes.

mod cluster;
mod commands;
mod library;
mod own_node;
mod scripted;

use std::path::PathBuf;
use std::process::{Command, Stdio};

use client::{Access, Tls};

/// A password that no output may contain.
const SECRET: &str = "canary-8f3a";

/// A working directory and environment in which commands are run.
struct Shell {
    dir: tempfile::TempDir,
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    fn new() -> Self {
        Self { dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"), variables: Vec::new() }
    }

    /// Creates a shell with a CA, and certificates for the node `db1` and the user `app1`.
    fn with_certificates() -> Self {
        let shell = Self::new();
        for line in ["new-authority", "new db1 --node --host db1.example", "new app1"] {
            shell.run(&format!("certificate {line}"), 0, "created");
        }
        shell
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(crate::harness::raftkv());
        command.args(line.split(' ').map(|word| word.trim_matches('\''))).current_dir(&self.dir).stdin(Stdio::null());
        command.env_clear().envs(self.variables.clone());
        command
    }

    /// Runs `raftkv LINE`, asserts that it exits with `exit` and prints `words`, and returns its output.
    #[track_caller]
    fn run(&self, line: &str, exit: i32, words: &str) -> String {
        let output = self.command(line).output().expect("it runs");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        println!("$ raftkv {line}\n{said}");
        assert_eq!(output.status.code(), Some(exit), "{line}");
        assert!(said.contains(words) && !said.contains(SECRET), "{line}: {words}");
        said
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.path(name)).expect(name)
    }

    fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), contents).expect(name);
    }

    fn tls(&self) -> Tls {
        Tls::new(&self.read("ca.crt")).expect("an authority")
    }

    /// `tls` with the certificate of `app1`.
    fn app1(&self, tls: Tls) -> Access {
        Access::default()
            .with_tls(tls.with_certificate(&self.read("app1.crt"), &self.read("app1.key")).expect("a pair"))
    }
}
