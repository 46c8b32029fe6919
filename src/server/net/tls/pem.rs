//! A PEM file of certificates, keys or revocation lists.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, UnixTime};

use crate::limits::tls::FILE_BYTES_MAX;

/// An error in a TLS file. It never quotes the contents, which may be a private key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key} {path}: {why}")]
pub struct FileError {
    /// The setting that names the file.
    pub key: &'static str,
    pub path: PathBuf,
    /// The cause and the remedy.
    pub why: String,
    /// If a certificate was refused for its dates, the nearest time that lies within them.
    pub valid_at: Option<UnixTime>,
}

/// A file's contents, with its path and the setting that names it.
#[derive(PartialEq, Eq)]
pub struct PemFile {
    key: &'static str,
    path: PathBuf,
    bytes: Vec<u8>,
}

impl PemFile {
    /// Reads the file of the setting `key`.
    pub fn read(key: &'static str, path: &Path) -> Result<PemFile, FileError> {
        let file = PemFile { key, path: path.to_owned(), bytes: Vec::new() };
        let bytes = read_bounded(path).map_err(|error| file.error(format!("cannot read it: {error}")))?;
        Ok(PemFile { bytes, ..file })
    }

    /// Returns all sections of one type, and fails if there is none. `what` names the type in error messages.
    pub fn sections<T: PemObject>(&self, what: &str) -> Result<Vec<T>, FileError> {
        protocol::tls::pem::sections(&self.bytes, what).map_err(|why| self.error(why))
    }

    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        protocol::tls::pem::private_key(&self.bytes).map_err(|why| self.error(why))
    }

    /// Returns the contents if they are one object in DER, which begins with a long sequence.
    pub fn der(&self) -> Option<&[u8]> {
        matches!(self.bytes[..], [0x30, 0x80..=0x84, ..]).then_some(&self.bytes)
    }

    pub fn error(&self, why: impl Into<String>) -> FileError {
        FileError { key: self.key, path: self.path.clone(), why: why.into(), valid_at: None }
    }
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    // A pipe would block, and could not be read a second time.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    if File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}
