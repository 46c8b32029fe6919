//! Chooses a revision in the history of a backup, and reads the keys that the backup had then (C-156).

use std::path::Path;

use base::disk::{Disk, Temporary};
use base::exit_code;
use engine::replica;
use etcd_format::ReadArgs;
use notation::{Dated, Point, Undated};
use protocol::reply::{Item, Versioned};
use protocol::transaction::Expiry;
use protocol::{ClusterId, Index, SessionId};
use serde_json::{Value, json};
use storage::snapshot::{Backup, ForeignState, Past, Rewound};

use super::RestoreError;

/// A revision of a backup.
#[derive(Clone, Copy, Debug)]
pub struct Chosen {
    pub revision: Index,
    /// Set if a time has chosen it.
    pub dated: Option<Dated>,
}

/// The keys of a backup or of a snapshot of etcd, at one revision.
pub struct PastKeys {
    pub chosen: Chosen,
    contents: Contents,
    /// A backup with a log is converted to this file.
    _converted: Option<Temporary>,
}

enum Contents {
    Backup(Backup),
    Etcd(ForeignState),
}

impl Chosen {
    /// Finds a point in a backup's history. Without a point, chooses the last revision.
    pub(super) fn of(past: &Past, point: Option<&Point>) -> Result<Chosen, RestoreError> {
        let dated = match point {
            None => return Ok(Chosen { revision: past.last, dated: None }),
            Some(&Point::Revision(revision)) if (past.first..=past.last).contains(&revision) => {
                return Ok(Chosen { revision, dated: None });
            }
            Some(Point::Revision(revision)) => return Err(not_in_file(*revision, past.first, past.last)),
            Some(&Point::Time { seconds, .. }) => Dated::of(seconds, past.revision_at(seconds))
                .and_then(|dated| dated.not_after(past.end, |time| past.revision_at(time))),
        };
        dated.map(|dated| Chosen { revision: dated.revision, dated: Some(dated) }).map_err(RestoreError::Point)
    }
}

impl PastKeys {
    /// Verifies a file, and chooses a revision. `scratch` is a directory for temporary files.
    pub fn open(path: &Path, point: Option<&Point>, scratch: &Path) -> Result<PastKeys, RestoreError> {
        let disk = Disk::real();
        if path == Path::new("-") || path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
            return Err(RestoreError::Stream);
        }
        if let Some((state, revision)) = read_etcd(&disk, path, ReadArgs::default(), point)? {
            let chosen = Chosen { revision, dated: None };
            return Ok(PastKeys { chosen, contents: Contents::Etcd(state), _converted: None });
        }
        let mut backup = Backup::open(&disk, path)?;
        let converted = backup.log().map(|_| Temporary::create(scratch)).transpose().map_err(RestoreError::Disk)?;
        if let Some(converted) = &converted {
            backup = backup.apply_log_into(&converted.path, scratch, replica::replay)?;
        }
        let chosen = Chosen::of(backup.past(), point)?;
        Ok(PastKeys { chosen, contents: Contents::Backup(backup), _converted: converted })
    }

    /// The cluster that the file is from, or 0 for etcd.
    pub fn cluster(&self) -> ClusterId {
        match &self.contents {
            Contents::Backup(backup) => backup.summary().cluster,
            Contents::Etcd(_) => ClusterId(0),
        }
    }

    /// The time of the chosen revision in seconds since 1970, if the file has times.
    pub fn time(&self) -> Option<u64> {
        let Contents::Backup(backup) = &self.contents else { return None };
        backup.past().stamps.run_of(self.chosen.revision).map(|run| run.time.into())
    }

    /// The wall clock minus the file's key time, in milliseconds, if the file has the time.
    pub fn offset_ms(&self) -> Option<i64> {
        match &self.contents {
            Contents::Backup(backup) => backup.key_time_offset(),
            Contents::Etcd(_) => None,
        }
    }

    /// The log time of the file's last entry.
    pub fn log_time(&self) -> protocol::LogTime {
        match &self.contents {
            Contents::Backup(backup) => backup.past().log_time,
            Contents::Etcd(_) => protocol::LogTime(0),
        }
    }

    /// Passes the keys in `from..to` to `visit` in ascending order, for as long as it returns true.
    pub fn read(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(Item<'_>, Expiry) -> bool,
    ) -> Result<(), RestoreError> {
        let state = match &self.contents {
            Contents::Etcd(state) => state,
            Contents::Backup(backup) => {
                let each =
                    &mut |keys: &[(Item<'_>, Expiry)]| Ok(keys.iter().all(|(item, expiry)| visit(*item, *expiry)));
                return Ok(backup.keys_at(self.chosen.revision, (from, to), each)?);
            }
        };
        for (key, stored) in state.keys.range(from.to_vec()..).take_while(|(key, _)| to.is_empty() || key[..] < *to) {
            let (revision, create_revision) = (stored.revision, stored.create_revision);
            let versioned = Versioned { value: &stored.value, revision, create_revision, version: stored.version };
            let expiry = if stored.lease == 0 {
                Expiry::Never
            } else {
                Expiry::Named { lease: SessionId(0), name: stored.lease }
            };
            if !visit(Item { key, versioned }, expiry) {
                break;
            }
        }
        Ok(())
    }
}

/// Reads a file of etcd as of `at`, or of its end, and returns that revision too. Returns `None` for any other file.
pub(crate) fn read_etcd(
    disk: &Disk,
    path: &Path,
    args: ReadArgs,
    at: Option<&Point>,
) -> Result<Option<(ForeignState, Index)>, RestoreError> {
    let until = match at {
        Some(Point::Revision(revision)) => Some(*revision),
        Some(Point::Time { .. }) if etcd_format::open(disk, path).is_some() => return Err(no_times_in_etcd()),
        Some(Point::Time { .. }) | None => None,
    };
    let Some((state, first)) = etcd_format::read(disk, path, args, until)? else { return Ok(None) };
    let revision = until.unwrap_or(state.revision);
    if !(first..=state.revision).contains(&revision) {
        return Err(not_in_file(revision, first, state.revision));
    }
    Ok(Some((state, revision)))
}

fn not_in_file(revision: Index, first: Index, last: Index) -> RestoreError {
    let (name, exit) =
        if revision > last { ("FUTURE_REVISION", exit_code::USAGE) } else { ("COMPACTED", exit_code::OTHER) };
    let has = if first == last { format!("only revision {last}") } else { format!("the revisions {first} to {last}") };
    let hint = "name one of those, or use another backup".to_owned();
    RestoreError::Point(Undated { name, exit, what: format!("the file lacks revision {revision}: it has {has}"), hint })
}

fn no_times_in_etcd() -> RestoreError {
    let what = "a snapshot of etcd has no times".to_owned();
    RestoreError::Point(Undated {
        name: "NO_TIMES",
        exit: exit_code::OTHER,
        what,
        hint: "name a revision instead".to_owned(),
    })
}

/// Says what a return to an earlier revision has kept and dropped. `last` is the last revision of its source.
pub fn describe(Rewound { ended_keys, .. }: Rewound, last: Index) -> String {
    format!(
        "Users and leases are those of revision {last}, from which new revisions jump.\n\
         Dropped: the results of sessions, and the keys whose lease or TTL has ended ({ended_keys})."
    )
}

/// Like [`describe`], for scripts.
pub fn json(Rewound { ended_keys, .. }: Rewound, last: Index) -> Value {
    json!({ "from_revision": last.0, "ended_keys": ended_keys })
}
