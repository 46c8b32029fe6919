//! The reasons why an archive cannot be written or read. None of them leaves anything half done.

use std::fmt;

use base::exit;
use base::exit_code;
use notation::Undated;
use storage::snapshot::SnapshotError;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Usage(String),
    /// The location, or a temporary file, cannot be read or written.
    #[error("{0}")]
    Storage(String),
    /// An object is not what its name says, or is gone.
    #[error("the object {0}")]
    Damaged(String),
    /// The object has a format or a feature level of a later version.
    #[error("the object {0} is from a later version of raftkv")]
    Newer(String),
    /// None of the given secret keys opens the object.
    #[error("the object {0} is encrypted, and no given key opens it")]
    Locked(String),
    /// No node has delivered what was needed.
    #[error("{0}")]
    Cluster(String),
    #[error("{0}")]
    Denied(String),
    /// The archiver has stored the last writes, but knows no base from which they can be restored.
    #[error("the archiver has stopped before it had found or stored a base for the last writes")]
    NoBase,
    /// The wanted point cannot be read from the archive or the backup file.
    #[error("{}", .0.what)]
    Point(Undated),
}

impl Error {
    pub(crate) fn damaged(object: &impl fmt::Display, why: impl fmt::Display) -> Error {
        Error::Damaged(format!("{object} is damaged: {why}"))
    }

    /// To be used as `.map_err(Error::storage("write", &name))`.
    pub(crate) fn storage<'a, E: fmt::Display>(verb: &'a str, what: &'a str) -> impl Fn(E) -> Error + 'a {
        move |error| Error::Storage(format!("cannot {verb} {what}: {error}"))
    }

    pub(crate) fn point(name: &'static str, what: impl Into<String>, hint: impl Into<String>) -> Error {
        let exit = match name {
            "NOT_FOUND" => 3,
            "AMBIGUOUS_LINE" | "FUTURE_REVISION" => 2,
            "DAMAGED" => 9,
            _ => 1,
        };
        Error::Point(Undated { name, exit, what: what.into(), hint: hint.into() })
    }

    /// The error's name for scripts, the exit code, and the remedy.
    pub fn code(&self) -> (&'static str, u8, &str) {
        match self {
            Error::Usage(_) => ("USAGE", exit_code::USAGE, "`raftkv archive --help` has examples"),
            Error::Storage(_) => {
                ("STORAGE", exit_code::OTHER, "check the location, its permissions and free space; a retry is safe")
            }
            Error::Damaged(_) => {
                ("DAMAGED", exit_code::PROBLEMS, "name another point; `raftkv archive verify` checks all objects")
            }
            Error::Newer(_) => (exit::NEWER_FORMAT.0, exit::NEWER_FORMAT.1, exit::NEWER_FORMAT_HINT),
            Error::Locked(_) => {
                ("ENCRYPTED", exit_code::DENIED, "give --identity a file with the secret key of one of its recipients")
            }
            Error::Cluster(_) => ("UNREACHABLE", exit_code::NOT_APPLIED, "`raftkv status` shows which nodes are up"),
            Error::Denied(_) => ("DENIED", exit_code::DENIED, "reading the log needs a user with admin on all keys"),
            Error::NoBase => {
                ("NO_BASE", exit_code::PROBLEMS, "run the archiver until `raftkv archive status` exits with 0")
            }
            Error::Point(undated) => (undated.name, undated.exit, &undated.hint),
        }
    }
}

impl From<s3::Error> for Error {
    fn from(error: s3::Error) -> Error {
        if error.is_usage() { Error::Usage(error.to_string()) } else { Error::Storage(error.to_string()) }
    }
}

impl From<SnapshotError> for Error {
    fn from(error: SnapshotError) -> Error {
        let (name, exit) = error.code();
        Error::Point(Undated { name, exit, what: error.to_string(), hint: error.hint().to_owned() })
    }
}

impl From<Error> for Undated {
    fn from(error: Error) -> Undated {
        let (name, exit, hint) = error.code();
        Undated { name, exit, what: error.to_string(), hint: hint.to_owned() }
    }
}
