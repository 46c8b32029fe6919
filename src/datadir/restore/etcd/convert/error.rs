//! The errors of a conversion, with their exit codes and remedies.

use std::fmt;
use std::path::PathBuf;

use crate::restore::RestoreError;

/// An error from a conversion. No new file is left behind.
#[derive(Debug)]
pub enum ConvertError {
    /// The backup cannot be read, or the new file cannot be written.
    File(RestoreError),
    Exists(PathBuf),
    AlreadyEtcd(PathBuf),
    /// One of the two files is a pipe.
    Stream,
    /// Authentication is on, but no user `root` is an administrator.
    NoRoot,
    /// Authentication is on, but etcd cannot check the password of `root`.
    RootPassword,
}

impl ConvertError {
    /// Returns the machine-readable error code and the exit code.
    pub fn code(&self) -> (&'static str, u8) {
        match self {
            ConvertError::File(error) => error.code(),
            ConvertError::Exists(_) => ("EXISTS", 4),
            ConvertError::AlreadyEtcd(_) | ConvertError::Stream => ("USAGE", 2),
            ConvertError::NoRoot | ConvertError::RootPassword => ("NO_ROOT", 4),
        }
    }

    /// Returns the remedy to show to the operator.
    pub fn hint(&self) -> String {
        let hint = match self {
            ConvertError::File(error) => return error.hint(),
            ConvertError::Exists(_) => "name another file, or remove that one",
            ConvertError::AlreadyEtcd(_) => "etcd's tools and `raftkv snapshot restore` take it as it is",
            ConvertError::Stream => "name two files",
            ConvertError::NoRoot => {
                "run `etcdctl user add root` and `etcdctl user grant-role root root` at raftkv's etcd port, and save a new backup"
            }
            ConvertError::RootPassword => "run `etcdctl user passwd root` at raftkv's etcd port, and save a new backup",
        };
        hint.to_owned()
    }
}

impl From<RestoreError> for ConvertError {
    fn from(error: RestoreError) -> Self {
        ConvertError::File(error)
    }
}

impl fmt::Display for ConvertError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConvertError::File(error) => error.fmt(f),
            ConvertError::Exists(file) => write!(f, "{} exists, and was not changed", file.display()),
            ConvertError::AlreadyEtcd(file) => write!(f, "{} is already a snapshot of etcd", file.display()),
            ConvertError::Stream => f.write_str("a conversion cannot read from a pipe or write to one"),
            ConvertError::NoRoot => f.write_str(
                "clients must log in, so etcd needs a user `root` who is an administrator, but there is none",
            ),
            ConvertError::RootPassword => {
                f.write_str("the user `root` could not log in to etcd, which cannot check its Argon2 password")
            }
        }
    }
}

impl std::error::Error for ConvertError {}
