//! Errors of the persistent log.

use std::io;
use std::path::{Path, PathBuf};

use base::disk::{Failed, LockError};
use base::exit;
use protocol::Index;

/// The name of the sync operation. A failed sync may have lost written data.
const SYNC: &str = "sync";

/// An error of the persistent log. Unless [`WalError::is_no_space`] is true, the process must exit with [`WalError::exit_code`].
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// Another process has locked the data directory.
    #[error("{dir} is in use by another server: stop it, or give this one a directory of its own")]
    Locked { dir: PathBuf },
    /// A file operation failed; it is never retried (C-6), unless there was [no space](WalError::is_no_space).
    #[error(transparent)]
    Disk(#[from] Failed),
    /// An earlier call failed, so the log refuses all further calls (C-6).
    #[error("the log accepts no more writes after an earlier error")]
    Poisoned,
    /// This file or directory is from a newer raftkv.
    #[error("{path} was written by a later version of raftkv: start that version")]
    Newer { path: PathBuf },
    /// The files belong to another node or cluster, or some are missing.
    #[error("{reason}")]
    Refused {
        /// A description for the operator.
        reason: String,
    },
    /// Files of the node are missing, or its term and vote cannot be read.
    #[error("{reason}{}", .remedy.as_ref().map(|remedy| format!(". {remedy}")).unwrap_or_default())]
    Lost {
        /// A description for the operator.
        reason: String,
        remedy: Option<String>,
    },
    /// The log ends before the node's safety copy (C-201).
    #[error("the log in {dir} has lost its end: it ends at entry {last}, but the safety copy has entry {copied}")]
    BehindSafetyCopy { dir: PathBuf, last: Index, copied: Index },
    /// There is a gap between the newest snapshot and the beginning of the log.
    #[error("the log begins after index {begin}{}", match .snapshot {
        Some(end) => format!(", but the newest snapshot ends at {end}"),
        None => " and there is no snapshot".to_owned(),
    })]
    Uncovered {
        /// The index after which the log begins.
        begin: Index,
        /// Where the newest snapshot ends, if there is one.
        snapshot: Option<Index>,
    },
    /// Data that was synced cannot be read back intact.
    #[error(
        "{}. This data had been synced, so the log is not truncated, and this node must not vote with it. Check the disk",
        describe_damage(.path, *.offset, .reason)
    )]
    Damaged {
        path: PathBuf,
        /// The byte offset of the damage.
        offset: u64,
        reason: String,
    },
    /// The caller violated an invariant, for example with a gap, a wrong chain value, or entries before the cluster identity.
    #[error("impossible: {reason}")]
    Impossible { reason: String },
}

impl WalError {
    pub fn exit_code(&self) -> i32 {
        match self {
            WalError::Locked { .. } => exit::BUSY,
            WalError::Disk(_) | WalError::Poisoned => exit::IO,
            WalError::Newer { .. } | WalError::Refused { .. } => exit::REFUSED,
            WalError::Lost { .. } | WalError::BehindSafetyCopy { .. } => exit::REFUSED,
            WalError::Uncovered { .. } | WalError::Damaged { .. } => exit::REFUSED,
            WalError::Impossible { .. } => exit::IMPOSSIBLE,
        }
    }

    /// Whether the disk is full and the reserve is used up. Nothing was lost, and the call may be retried. Returns false for a sync that failed
    /// for lack of space, because any failed sync may have lost data (C-6).
    pub fn is_no_space(&self) -> bool {
        matches!(self, WalError::Disk(failed) if failed.is_full() && failed.operation != SYNC)
    }

    /// To be used as `.map_err(WalError::io("write", path))`.
    pub(super) fn io<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> WalError + 'a {
        move |source| WalError::Disk(Failed::to(operation, path)(source))
    }

    /// Like [`WalError::io`], for a sync of data that must be durable.
    pub(super) fn sync(path: &Path) -> impl FnOnce(io::Error) -> WalError + '_ {
        WalError::io(SYNC, path)
    }

    pub(super) fn refused(reason: impl Into<String>) -> WalError {
        WalError::Refused { reason: reason.into() }
    }

    pub(super) fn lost(reason: impl Into<String>) -> WalError {
        WalError::Lost { reason: reason.into(), remedy: None }
    }

    pub(super) fn lost_with_remedy(reason: String, remedy: impl Into<String>) -> WalError {
        WalError::Lost { reason, remedy: Some(remedy.into()) }
    }

    /// Whether acknowledged data may have been lost. The node can then only rejoin with a new incarnation (C-34).
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            WalError::Lost { .. }
                | WalError::BehindSafetyCopy { .. }
                | WalError::Uncovered { .. }
                | WalError::Damaged { .. }
        )
    }

    /// The message without its remedy, which does not apply after a repair.
    pub fn without_remedy(&self) -> String {
        match self {
            WalError::Lost { reason, .. } => reason.clone(),
            WalError::Damaged { path, offset, reason } => describe_damage(path, *offset, reason),
            _ => self.to_string(),
        }
    }

    pub(super) fn impossible(reason: impl Into<String>) -> WalError {
        WalError::Impossible { reason: reason.into() }
    }
}

fn describe_damage(path: &Path, offset: u64, reason: &str) -> String {
    format!("{} is damaged at offset {offset}: {reason}", path.display())
}

impl From<LockError> for WalError {
    fn from(error: LockError) -> Self {
        match error {
            LockError::Held(dir) => WalError::Locked { dir },
            LockError::Io(failed) => WalError::Disk(failed),
        }
    }
}

impl From<WalError> for exit::StartError {
    fn from(error: WalError) -> Self {
        Self { exit_code: error.exit_code(), text: error.to_string() }
    }
}
