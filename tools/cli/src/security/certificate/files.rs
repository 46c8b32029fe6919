//! Reads and writes certificate and key files.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use base::exit_code;
use protocol::reply::Effect;
use x509_parser::prelude::{GeneralName, parse_x509_pem};

use super::identity::Certificate;
use super::issue::{Ca, Issued};
use crate::connection::access::read_pem;
use crate::output::report::Report;

/// The base name of the CA's files.
pub(super) const CA: &str = "ca";

/// The paths NAME.crt and NAME.key.
pub(crate) struct CertificatePaths {
    dir: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// The action to take if a file already exists.
#[derive(Clone, Copy)]
pub(crate) enum Existing {
    /// Fail with this hint, and change nothing.
    Refuse(&'static str),
    Replace,
}

impl CertificatePaths {
    pub(crate) fn of(dir: &Path, name: &str) -> Self {
        let file = |extension| dir.join(format!("{}.{extension}", name.replace('/', "_")));
        Self { dir: dir.to_owned(), certificate: file("crt"), key: file("key") }
    }

    pub(crate) fn ca(dir: &Path) -> Self {
        Self::of(dir, CA)
    }

    pub(crate) fn read_ca(&self) -> Result<Ca, Report> {
        let hint = "`raftkv certificate new-authority` creates a CA; --dir selects its directory";
        let read = |path| read_pem("the CA", path).map_err(|report| report.with_hint(hint));
        Ca::parse(&read(&self.certificate)?, &read(&self.key)?).map_err(|why| {
            Report::usage(format!("the CA in {} cannot sign: {why}", self.dir.display())).with_hint(hint)
        })
    }

    /// Returns the certificate's DNS names and IP addresses; empty if it cannot be read.
    pub(super) fn hosts(&self) -> Vec<String> {
        let host = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => super::parse_host(name).ok(),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
            }
            _ => None,
        };
        let read = || {
            let text = read_pem("the certificate", &self.certificate).ok()?;
            let (_, pem) = parse_x509_pem(&text).ok()?;
            let certificate = pem.parse_x509().ok()?;
            let names = certificate.subject_alternative_name().ok()??;
            Some(names.value.general_names.iter().filter_map(host).collect())
        };
        read().unwrap_or_default()
    }

    /// Writes both files durably. The key file is readable only by its owner from the moment it is created.
    pub(crate) fn write(&self, issued: &Issued, existing: Existing) -> Result<(), Report> {
        let written = fs::create_dir_all(&self.dir).and_then(|()| match existing {
            Existing::Refuse(_) => self.create(issued),
            Existing::Replace => self.replace(issued),
        });
        written.and_then(|()| notation::sync_directory(&self.dir)).map_err(|error| {
            let files = format!("{} or {}", self.certificate.display(), self.key.display());
            match existing {
                Existing::Refuse(hint) if error.kind() == io::ErrorKind::AlreadyExists && self.dir.is_dir() => Report {
                    name: "EXISTS".to_owned(),
                    exit: exit_code::CONFLICT,
                    ..Report::usage(format!("{files} exists")).with_hint(hint)
                },
                _ => Report::local(format!("{files} cannot be written: {error}"), Effect::None),
            }
        })
    }

    /// Writes a certificate to NAME.former-SERIAL.crt, with the start of its serial number, and returns that path.
    pub(super) fn write_former(&self, former: &Certificate) -> Result<PathBuf, Report> {
        let path = self.certificate.with_extension(format!("former-{:.8}.crt", former.serial.to_string()));
        replace_public(&path, &former.pem())
            .map_err(|error| Report::local(format!("{} cannot be written: {error}", path.display()), Effect::None))?;
        Ok(path)
    }

    /// Creates both files, or neither on failure.
    fn create(&self, issued: &Issued) -> io::Result<()> {
        create(&self.key, &issued.key, 0o600)?;
        create(&self.certificate, &issued.certificate, 0o644).inspect_err(|_| discard(&self.key))
    }

    /// Replaces each file by a rename, so that a node watching the files never reads a partial one.
    fn replace(&self, issued: &Issued) -> io::Result<()> {
        let key = notation::behind_links(&self.key)?;
        let certificate = notation::behind_links(&self.certificate)?;
        let new = Self { dir: self.dir.clone(), certificate: beside(&certificate, "crt"), key: beside(&key, "key") };
        new.create(issued)?;
        let moved = rename(&new.key, &key).and_then(|()| rename(&new.certificate, &certificate));
        moved.inspect_err(|_| [&new.key, &new.certificate].into_iter().for_each(|path| discard(path)))
    }
}

/// Creates or replaces a file that has no secret, durably and by a rename.
pub(super) fn replace_public(path: &Path, text: &str) -> io::Result<()> {
    let path = notation::behind_links(path)?;
    let new = beside(&path, "pem");
    create(&new, text, 0o644)?;
    rename(&new, &path).inspect_err(|_| discard(&new))
}

/// Returns the path of a temporary file in the directory of `path`.
fn beside(path: &Path, extension: &str) -> PathBuf {
    path.with_file_name(format!(".new-{}.{extension}", std::process::id()))
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    notation::sync_directory(to.parent().expect("a file is in a directory"))
}

fn create(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).inspect_err(|_| discard(path))
}

/// Removes a file after an error. A failure to remove it is ignored, so that the original error is reported.
fn discard(path: &Path) {
    let _ = fs::remove_file(path);
}
