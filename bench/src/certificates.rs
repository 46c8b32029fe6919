//! A throwaway CA with certificates for the nodes and the client of a local cluster.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use client::{Access, Tls};

use crate::child::tied_to_this_process;

/// The files that all nodes use, and the client's credentials.
#[derive(Clone)]
pub(crate) struct Certificates {
    pub(crate) ca: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) access: Access,
}

impl Certificates {
    /// Creates the files in `dir` with `raftkv certificate`.
    pub(crate) fn issue(dir: &Path) -> io::Result<Certificates> {
        fs::create_dir_all(dir)?;
        for words in [&["new-authority"][..], &["new", "node", "--node"], &["new", "client"]] {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("certificate").args(words).arg("--dir").arg(dir);
            let output = tied_to_this_process(&mut command).output()?;
            if !output.status.success() {
                let why = String::from_utf8_lossy(&output.stderr);
                return Err(io::Error::other(format!("no certificate could be created: {}", why.trim())));
            }
        }
        let read = |name: &str| fs::read(dir.join(name));
        let trusting = Tls::new(&read("ca.crt")?).map_err(io::Error::other)?;
        let tls = trusting.with_certificate(&read("client.crt")?, &read("client.key")?).map_err(io::Error::other)?;
        Ok(Certificates {
            ca: dir.join("ca.crt"),
            certificate: dir.join("node.crt"),
            key: dir.join("node.key"),
            access: Access::default().with_tls(tls),
        })
    }

    /// Returns the flags of `raftkv serve`.
    pub(crate) fn serve_flags(&self) -> Vec<String> {
        let files = [("ca", &self.ca), ("cert", &self.certificate), ("key", &self.key)];
        files.map(|(name, file)| format!("--tls-{name}={}", file.display())).to_vec()
    }
}
