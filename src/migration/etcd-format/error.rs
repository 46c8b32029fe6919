//! The errors of reading a file of etcd, with their exit codes and remedies.

use std::io;
use std::path::{Path, PathBuf};

use base::disk::Failed;
use base::exit_code;

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Unusable(#[from] Unusable),
    #[error(transparent)]
    Disk(#[from] Failed),
}

/// The reason why a file that can be read cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    /// The file is in etcd's format, but damaged.
    #[error("{0}")]
    Damaged(String),
    /// The file is in etcd's format, but does not end with a hash.
    #[error(
        "{0} does not end with a SHA-256: it is a damaged snapshot, or a member's own file, which may lack \
         acknowledged writes"
    )]
    WithoutHash(PathBuf),
    /// The file is the text that a member has as `member/snap/db`.
    #[error("{0} has no data: a member that runs raftkv keeps its data in member/raftkv")]
    Placeholder(PathBuf),
    /// The file exceeds a limit, or has a user or role that cannot be kept.
    #[error("{0}")]
    Unsupported(String),
    /// The file is from a frozen etcd that has left its users unprotected (C-210).
    #[error("etcd's users or roles have changed since the freeze, which any client could have done")]
    UsersChanged,
    /// A snapshot of etcd was given as a pipe.
    #[error("the input is a snapshot of etcd, which cannot be read from a pipe")]
    Stream,
}

impl FileError {
    /// To be used as `.map_err(FileError::io("read", path))`.
    pub(crate) fn io<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> FileError + 'a {
        move |source| FileError::Disk(Failed::to(operation, path)(source))
    }
}

impl Unusable {
    /// Returns the machine-readable error code and the exit code.
    pub fn code(&self) -> (&'static str, u8) {
        match self {
            Unusable::Damaged(_) | Unusable::WithoutHash(_) => ("DAMAGED", exit_code::PROBLEMS),
            Unusable::Unsupported(_) => ("TOO_LARGE", exit_code::USAGE),
            Unusable::UsersChanged => ("USERS_CHANGED", exit_code::PROBLEMS),
            Unusable::Stream | Unusable::Placeholder(_) => ("USAGE", exit_code::USAGE),
        }
    }

    /// Returns the remedy to show to the operator.
    pub fn hint(&self) -> &'static str {
        match self {
            Unusable::Damaged(_) => "take a new snapshot with `etcdctl snapshot save`",
            Unusable::WithoutHash(_) => {
                "take a snapshot with `etcdctl snapshot save`; if this file is all that is left, add --skip-hash-check"
            }
            Unusable::Placeholder(_) => {
                "save the stopped member with `raftkv recover save DATA-DIR FILE` and use that file, or start it with \
                 --force-new-cluster. For backups, use `etcdctl snapshot save`"
            }
            Unusable::UsersChanged => {
                "run `raftkv move cancel`, review the users, and freeze again; if this file is all that is left, add \
                 --skip-hash-check"
            }
            Unusable::Unsupported(_) => "change or remove that in etcd, and take a new snapshot",
            Unusable::Stream => "save it to a file, and name that file",
        }
    }
}
