//! The failures of the commands, each with its effect on the alarm and the next step.

use std::io;
use std::process::ExitCode;

use base::exit_code;
use config::ConfigError;
use datadir::restore::RestoreError;
use etcd_format::{FileError, Obstacle};
use protocol::reply::Effect;

/// The reason why a member cannot be used. Each variant has the member's URL.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{url} is unreachable: {why}")]
    Unreachable { url: String, why: String },
    #[error("{url} has failed a call: {why}")]
    Call { url: String, why: String },
    #[error("no access to {url}: {why}")]
    Denied { url: String, why: String },
    #[error("{0} already runs raftkv")]
    Replaced(String),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MoveError {
    #[error(transparent)]
    Settings(#[from] ConfigError),
    #[error(transparent)]
    Snapshot(#[from] RestoreError),
    #[error("{0} is not a snapshot of etcd")]
    NotSnapshot(String),
    #[error("cannot store etcd's snapshot in {dir}: {0}", dir = std::env::temp_dir().display())]
    Scratch(io::Error),
    #[error(transparent)]
    Member(#[from] Failure),
    #[error("etcd was not frozen, because of the obstacles above")]
    Obstacles,
    #[error("etcd was not frozen, because its members, users or alarms have changed since the check")]
    Changed,
    #[error("etcd was not frozen, because that was not confirmed")]
    NotConfirmed,
    #[error("the alarm may have been raised, so etcd may be refusing writes: {0}")]
    MaybeRaised(Failure),
    #[error("etcd is frozen, but not every member has confirmed that: {0}")]
    PartlyFrozen(Failure),
    #[error("the alarm is raised, but the move must not go on: {}", .0.what)]
    Unsafe(Obstacle),
    #[error("the freeze was not cancelled, because that needs every member: {0}")]
    NotCancelled(Failure),
    #[error("the alarm may or may not have ended on every member: {0}")]
    MaybeCancelled(Failure),
}

impl Failure {
    /// The failure with the highest rank explains the most.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            Failure::Call { .. } => 0,
            Failure::Unreachable { .. } => 1,
            Failure::Denied { .. } => 2,
            Failure::Replaced(_) => 3,
        }
    }

    pub(crate) fn hint(&self) -> &'static str {
        match self {
            Failure::Unreachable { .. } => {
                "start etcd there, or give --endpoints a URL at which this machine reaches it; TLS needs --cacert"
            }
            Failure::Call { .. } => "check `etcdctl endpoint health --cluster`, or raise --timeout",
            Failure::Denied { .. } => {
                "use the --cacert, --cert, --key and --user with which `etcdctl snapshot save` works; a password \
                 without TLS needs --allow-unencrypted-password"
            }
            Failure::Replaced(_) => {
                "if all members have run raftkv together, the move is complete, and only `raftkv move back` \
                 leads back. Otherwise, start raftkv wherever etcd still runs; or, to go back, start etcd again \
                 wherever raftkv runs, and run `raftkv move cancel`"
            }
        }
    }

    fn code(&self) -> (&'static str, u8) {
        match self {
            Failure::Unreachable { .. } => ("UNREACHABLE", exit_code::NOT_APPLIED),
            Failure::Call { .. } => ("UNAVAILABLE", exit_code::NOT_APPLIED),
            Failure::Denied { .. } => ("DENIED", exit_code::DENIED),
            Failure::Replaced(_) => ("ALREADY_RAFTKV", exit_code::CONFLICT),
        }
    }
}

impl From<FileError> for MoveError {
    fn from(error: FileError) -> Self {
        MoveError::Snapshot(error.into())
    }
}

impl MoveError {
    pub(crate) fn show(&self, globals: &cli::Globals) -> ExitCode {
        let (name, exit) = self.code();
        let effect = match self {
            MoveError::MaybeRaised(_) | MoveError::MaybeCancelled(_) => Effect::Unknown,
            MoveError::PartlyFrozen(_) | MoveError::Unsafe(_) => Effect::Applied,
            _ => Effect::None,
        };
        cli::fail(name, exit, effect, self.to_string(), &self.hint(), globals)
    }

    fn code(&self) -> (&'static str, u8) {
        match self {
            MoveError::Settings(_) | MoveError::NotSnapshot(_) => ("USAGE", exit_code::USAGE),
            MoveError::Snapshot(error) => error.code(),
            MoveError::Scratch(_) => ("LOCAL", exit_code::OTHER),
            MoveError::Member(failure) | MoveError::NotCancelled(failure) => failure.code(),
            MoveError::Obstacles => ("OBSTACLES", exit_code::PROBLEMS),
            MoveError::Unsafe(_) => ("UNSAFE_FREEZE", exit_code::PROBLEMS),
            MoveError::Changed => ("CHANGED", exit_code::NOT_APPLIED),
            MoveError::NotConfirmed => ("NOT_CONFIRMED", exit_code::OTHER),
            MoveError::PartlyFrozen(_) => ("PARTLY_FROZEN", exit_code::UNKNOWN),
            MoveError::MaybeRaised(_) | MoveError::MaybeCancelled(_) => ("UNKNOWN", exit_code::UNKNOWN),
        }
    }

    fn hint(&self) -> String {
        match self {
            MoveError::Settings(_) => "`raftkv move check --help` lists the ways to give a member's settings".into(),
            MoveError::Snapshot(error) => error.hint(),
            MoveError::NotSnapshot(_) => "name a file from `etcdctl snapshot save`, or none for a running etcd".into(),
            MoveError::Scratch(_) => "set TMPDIR to a directory with space for etcd's database".into(),
            MoveError::NotCancelled(failure @ Failure::Unreachable { .. }) => {
                format!("{}. If the member is lost for good, run `etcdctl member remove` first", failure.hint())
            }
            MoveError::Member(failure) | MoveError::NotCancelled(failure) => failure.hint().into(),
            MoveError::Obstacles => "remove them, and run this command again".into(),
            MoveError::Changed => "run this command again".into(),
            MoveError::NotConfirmed => "answer `y`, or add --yes to freeze without being asked".into(),
            MoveError::MaybeRaised(failure) | MoveError::PartlyFrozen(failure) => {
                format!("{}. Then run this command again, or `raftkv move cancel`", failure.hint())
            }
            MoveError::Unsafe(obstacle) => obstacle.remedy.clone(),
            MoveError::MaybeCancelled(failure) => {
                format!("{}. Repeat `raftkv move cancel` until it succeeds, and start no raftkv", failure.hint())
            }
        }
    }
}
