//! The errors of a conversion, with their exit codes and remedies.

use std::path::PathBuf;

use base::exit_code;
use datadir::restore::RestoreError;

/// An error from a conversion. No new file is left behind.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    /// The backup cannot be read, or the new file cannot be written.
    #[error(transparent)]
    File(#[from] RestoreError),
    #[error("{0} exists, and was not changed")]
    Exists(PathBuf),
    #[error("{0} is already a snapshot of etcd")]
    AlreadyEtcd(PathBuf),
    /// One of the two files is a pipe.
    #[error("a conversion cannot read from a pipe or write to one")]
    Stream,
    /// Authentication is on, but no user `root` is an administrator.
    #[error("clients must log in, so etcd needs a user `root` who is an administrator, but there is none")]
    NoRoot,
    /// Authentication is on, but etcd cannot check the password of `root`.
    #[error("the user `root` could not log in to etcd, which cannot check its Argon2 password")]
    RootPassword,
}

impl ConvertError {
    /// Returns the machine-readable error code and the exit code.
    pub fn code(&self) -> (&'static str, u8) {
        match self {
            ConvertError::File(error) => error.code(),
            ConvertError::Exists(_) => ("EXISTS", exit_code::CONFLICT),
            ConvertError::AlreadyEtcd(_) | ConvertError::Stream => ("USAGE", exit_code::USAGE),
            ConvertError::NoRoot | ConvertError::RootPassword => ("NO_ROOT", exit_code::CONFLICT),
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
