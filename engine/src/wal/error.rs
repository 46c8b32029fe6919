//! Why the log cannot be used.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use protocol::Index;

use crate::disk::Failed;
use crate::exit;

/// The operation whose failure loses what was written.
const SYNC: &str = "sync";

/// Why the log cannot be used. All but [`WalError::is_no_space`] end the process, with [`WalError::exit_code`].
#[derive(Debug)]
pub enum WalError {
    /// Another process has the directory.
    Locked {
        /// The data directory.
        dir: PathBuf,
    },
    /// A file operation failed; it is never retried (C-6), unless there was [no space](WalError::is_no_space).
    Disk(Failed),
    /// An earlier call failed; nothing is accepted any more (C-6).
    Poisoned,
    /// The files belong to another node, cluster or version, or some are missing.
    Refused {
        /// What is wrong, in words for the operator.
        reason: String,
    },
    /// Files of the node are missing, or its term and vote cannot be read.
    Lost {
        /// What is wrong, in words for the operator.
        reason: String,
    },
    /// The log begins behind the newest snapshot.
    Uncovered {
        /// Behind which entry.
        begin: Index,
        /// Where the newest snapshot ends, if there is one.
        snapshot: Option<Index>,
    },
    /// Something that was synced cannot be read as it was written.
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What is wrong there.
        reason: String,
    },
    /// The caller broke the rules: a gap, a wrong chain, entries before the Format.
    Impossible {
        /// What was seen.
        reason: String,
    },
}

impl WalError {
    /// The process's exit code for this error.
    pub fn exit_code(&self) -> i32 {
        match self {
            WalError::Locked { .. } => exit::BUSY,
            WalError::Disk(_) | WalError::Poisoned => exit::IO,
            WalError::Refused { .. } => exit::REFUSED,
            WalError::Lost { .. } | WalError::Uncovered { .. } | WalError::Damaged { .. } => exit::REFUSED,
            WalError::Impossible { .. } => exit::IMPOSSIBLE,
        }
    }

    /// The disk is full, and so is what was reserved. Nothing was lost: the same call may be made again. A sync that fails for
    /// want of space has lost what was written, like any other (C-6), and is none of these.
    pub fn is_no_space(&self) -> bool {
        matches!(self, WalError::Disk(failed) if failed.is_full() && failed.operation != SYNC)
    }

    /// To be used as `.map_err(WalError::io("write", path))`.
    pub(super) fn io<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> WalError + 'a {
        move |source| WalError::Disk(Failed::to(operation, path)(source))
    }

    /// Of a sync of what is promised.
    pub(super) fn sync(path: &Path) -> impl FnOnce(io::Error) -> WalError + '_ {
        WalError::io(SYNC, path)
    }

    pub(super) fn refused(reason: impl Into<String>) -> WalError {
        WalError::Refused { reason: reason.into() }
    }

    pub(super) fn lost(reason: impl Into<String>) -> WalError {
        WalError::Lost { reason: reason.into() }
    }

    /// What this disk has acknowledged is lost, or partly: the node can only come back as one with another disk (C-34).
    pub fn is_loss(&self) -> bool {
        matches!(self, WalError::Lost { .. } | WalError::Uncovered { .. } | WalError::Damaged { .. })
    }

    pub(super) fn impossible(reason: impl Into<String>) -> WalError {
        WalError::Impossible { reason: reason.into() }
    }
}

impl fmt::Display for WalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WalError::Locked { dir } => {
                write!(f, "{} is in use by another server: stop it, or give this one a directory of its own", dir.display())
            }
            WalError::Disk(failed) => failed.fmt(f),
            WalError::Poisoned => write!(f, "the log failed before and takes nothing any more"),
            WalError::Refused { reason } | WalError::Lost { reason } => write!(f, "{reason}"),
            WalError::Uncovered { begin, snapshot: None } => {
                write!(f, "the log begins behind index {begin} and there is no snapshot")
            }
            WalError::Uncovered { begin, snapshot: Some(end) } => {
                write!(f, "the log begins behind index {begin}, but the newest snapshot ends at {end}")
            }
            WalError::Damaged { path, offset, reason } => write!(
                f,
                "{} is damaged at offset {offset}: {reason}. This was written and synced before, so nothing is cut off, and \
                 this node must not vote with it. Check the disk",
                path.display()
            ),
            WalError::Impossible { reason } => write!(f, "impossible: {reason}"),
        }
    }
}

impl From<Failed> for WalError {
    fn from(failed: Failed) -> Self {
        WalError::Disk(failed)
    }
}

impl std::error::Error for WalError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            WalError::Disk(failed) => Some(failed),
            _ => None,
        }
    }
}
