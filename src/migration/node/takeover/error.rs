//! The errors of a takeover, with their exit codes and remedies.

use std::path::PathBuf;

use base::disk::Failed;
use base::exit::{self, StartError};
use datadir::layout;
use datadir::restore::RestoreError;
use etcd_format::{FileError, Obstacle, Unusable};

const GO_BACK: &str = "start etcd again on every member, and run `raftkv move cancel`";

/// All errors but [`TakeoverError::Unfinished`] leave etcd's files as they were.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error("{}", layout::of_etcd(.0, "which is not frozen, and so may lack the latest writes"))]
    NotFrozen(PathBuf),
    #[error("{0} is locked by a running etcd or raftkv. Stop that process first")]
    InUse(PathBuf),
    #[error(
        "etcd has the alarm {0} beside the freeze, so its members' data may differ. To go back, {GO_BACK}. Then end that \
         alarm, and freeze etcd again"
    )]
    OtherAlarm(&'static str),
    #[error(
        "etcd's users or roles were changed during the freeze, when any client could do that. To go back, {GO_BACK}. Then \
         check the users and roles, and that authentication is on, and freeze etcd again"
    )]
    UsersChanged,
    #[error("{0}. To go back, {GO_BACK}")]
    Members(Obstacle),
    #[error("{0} is damaged, or has served clients since it was converted. If etcd's data is newer, move it away")]
    Used(PathBuf),
    #[error("{0}\n{remedy}", remedy = remedy(.0))]
    Conversion(#[from] RestoreError),
    #[error("cannot put etcd's files aside: {0}. No data is lost: correct that, and start raftkv again")]
    Unfinished(#[source] Failed),
}

fn remedy(error: &RestoreError) -> String {
    match error {
        RestoreError::Etcd(Unusable::Damaged(_)) => {
            format!("To go back, {GO_BACK}. Then replace this member, or restore a backup if it is the only one")
        }
        _ if error.is_full() => format!("Free some space and start this member again, or {GO_BACK}"),
        _ => format!("Correct that and start this member again, or {GO_BACK}"),
    }
}

impl From<FileError> for TakeoverError {
    fn from(error: FileError) -> Self {
        TakeoverError::Conversion(error.into())
    }
}

impl From<Failed> for TakeoverError {
    fn from(failed: Failed) -> Self {
        TakeoverError::Conversion(failed.into())
    }
}

impl From<TakeoverError> for StartError {
    fn from(error: TakeoverError) -> Self {
        let exit_code = match &error {
            TakeoverError::InUse(_) => exit::BUSY,
            TakeoverError::Conversion(error) if error.is_full() => exit::IO,
            TakeoverError::Conversion(RestoreError::Disk(_)) | TakeoverError::Unfinished(_) => exit::IO,
            _ => exit::REFUSED,
        };
        let text = match error {
            TakeoverError::NotFrozen(_) | TakeoverError::Unfinished(_) => error.to_string(),
            _ => format!("cannot take over from etcd, whose files are unchanged: {error}"),
        };
        StartError { exit_code, text }
    }
}
