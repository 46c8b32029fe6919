//! Saves a stopped node's state, including its whole log, as a snapshot file.

use std::fmt;
use std::path::{Path, PathBuf};

use base::disk::Disk;
use engine::replica;
use kv::Store;
use notation::{Dated, Point, quoted};
use protocol::Index;
use protocol::timeline::RevisionAt;
use serde_json::{Value, json};
use storage::snapshot::{self, Backup, Rewound, Summary};
use storage::wal::{Damage, Missing};

use super::survivor::Survivor;
use super::{Closing, Epochs, RecoverError};
use crate::data_directory::{DataDirectory, is_node_file};
use crate::layout::{self, Layout};
use crate::restore::past;

/// A summary of the saved snapshot.
#[derive(Debug)]
pub struct Saved {
    dir: PathBuf,
    file: PathBuf,
    pub(crate) summary: Summary,
    /// The damage at which the log ended, if the file ends there too.
    damage: Option<Damage>,
    revision: Index,
    /// Set if a time has chosen the revision.
    dated: Option<Dated>,
    /// Set if the revision is before the node's newest snapshot.
    rewound: Option<Rewound>,
    /// The node has run under etcd's flags, so it has no settings file.
    is_etcd_member: bool,
    /// `None` if the cluster has no witness.
    epochs: Option<Epochs>,
    closing: Option<Closing>,
}

/// Replays the log in `dir` on top of its newest snapshot, up to the entry `until` or to the end, and writes the state to `file`.
/// An earlier revision comes from that snapshot's history (C-156). The file appears only when it is complete. `boot`
/// must be a random number.
pub fn save(dir: &Path, file: &Path, until: Option<&Point>, boot: u64) -> Result<Saved, RecoverError> {
    save_on(&Disk::real(), dir, file, until, boot)
}

pub fn save_on(disk: &Disk, dir: &Path, file: &Path, until: Option<&Point>, boot: u64) -> Result<Saved, RecoverError> {
    let (folder, name) = (file.parent().filter(|folder| *folder != Path::new("")), file.file_name());
    let (folder, name) = (folder.unwrap_or(Path::new(".")), Path::new(name.unwrap_or_default()));
    let ends_with_name = file.as_os_str().as_encoded_bytes().ends_with(name.as_os_str().as_encoded_bytes());
    if !ends_with_name || name == Path::new("") || file == Path::new("-") {
        return Err(RecoverError::NotAFile(file.to_owned()));
    }
    let names = disk.list(folder).map_err(RecoverError::io("list", folder))?;
    if names.iter().any(|there| there == name) {
        return Err(RecoverError::Exists(file.to_owned()));
    }
    if is_node_file(name) {
        return Err(RecoverError::Name(file.to_owned()));
    }
    let mut survivor = Survivor::open(disk, dir)?;
    let end = survivor.log.last.id.index;
    let (revision, dated) = match until {
        None => (end, None),
        Some(until) => choose_snapshot(disk, &mut survivor, until)?,
    };
    let last = survivor.log.last.id.index;
    let history = history(&survivor).filter(|_| revision < survivor.certain().id.index);
    let (header, store) = survivor.replay(disk, if history.is_some() { last } else { revision }, boot)?;
    let partial = partial(file);
    let _ = disk.unlink(&partial); // left by an interrupted save
    let written = match history {
        None => snapshot::write(disk, &partial, &header, &store).map(|summary| (summary, None)),
        Some(backup) => backup
            .rewind_with(revision, (&header, store.backup_clock_offset()), store.capture_sessions().iter(), &partial)
            .and_then(|rewound| Ok((Backup::open(disk, &partial)?.summary(), Some(rewound)))),
    };
    let (summary, rewound) = written.inspect_err(|_| drop(disk.unlink(&partial)))?;
    let renamed = disk.rename(&partial, file).inspect_err(|_| drop(disk.unlink(&partial)));
    renamed.map_err(RecoverError::io("create", file))?;
    notation::unless_unsupported(disk.sync_dir(folder)).map_err(RecoverError::io("sync", folder))?;
    let epochs = Epochs::of(&survivor);
    let damage = survivor.log.damage.filter(|_| revision == end);
    Ok(Saved {
        dir: dir.to_owned(),
        file: file.to_owned(),
        summary,
        damage,
        revision,
        dated,
        rewound,
        is_etcd_member: is_etcd_member(disk, dir),
        epochs,
        closing: None,
    })
}

/// Finds the revision of `until`. Leaves `survivor` on the safety copy only if the older files do not reach that far.
fn choose_snapshot(
    disk: &Disk,
    survivor: &mut Survivor,
    until: &Point,
) -> Result<(Index, Option<Dated>), RecoverError> {
    if survivor.switch_snapshot() {
        // A time at the end of a damaged log may stand for a later revision.
        let found = locate(disk, survivor, until).ok();
        if let Some(found) = found.filter(|(revision, dated)| dated.is_none() || *revision < survivor.log.last.id.index)
        {
            return Ok(found);
        }
        survivor.switch_snapshot();
    }
    locate(disk, survivor, until)
}

fn locate(disk: &Disk, survivor: &Survivor, until: &Point) -> Result<(Index, Option<Dated>), RecoverError> {
    let first = history(survivor).map_or(survivor.certain().id.index, |backup| backup.past().first);
    let possible = (first.max(Index(1)), survivor.log.last.id.index);
    let (revision, dated) = match until {
        Point::Revision(revision) => (*revision, None),
        Point::Time { seconds, .. } => date(disk, survivor, *seconds).map(|dated| (dated.revision, Some(dated)))?,
    };
    if revision < possible.0 || revision > possible.1 {
        return Err(RecoverError::Until { possible });
    }
    Ok((revision, dated))
}

/// The snapshot, unless it was restored with a growing jump. Its position is then provisional, and it has no history.
fn history(survivor: &Survivor) -> Option<&Backup> {
    survivor.snapshot.as_ref().filter(|backup| backup.past().last == survivor.certain().id.index)
}

fn is_etcd_member(disk: &Disk, data: &Path) -> bool {
    layout::node_dir(data, Layout::Flat).is_ok_and(|dir| DataDirectory::new(disk, &dir).has_enrolment())
}

/// Finds the revision at a time. The log may have compacted that time later, so it is looked up as soon as it has
/// passed.
fn date(disk: &Disk, survivor: &Survivor, seconds: u64) -> Result<Dated, RecoverError> {
    let mut store = survivor.load(disk)?;
    let once_passed =
        |store: &Store| store.last_time().filter(|time| *time > seconds).map(|_| store.revision_at(seconds));
    let mut found = once_passed(&store);
    survivor.uncertain(|entries| {
        for entry in entries.chunks(1) {
            replica::replay(&mut store, entry).map_err(RecoverError::Impossible)?;
            // A clock that is set back passes the time once more.
            let has_passed = store.last_time().is_some_and(|time| time > seconds);
            found = found.filter(|_| has_passed).or_else(|| once_passed(&store));
        }
        Ok(())
    })?;
    let found = match store.revision_at(seconds) {
        ambiguous @ RevisionAt::Ambiguous { .. } => ambiguous,
        at_end => found.unwrap_or(at_end),
    };
    let end = store.time_at(survivor.log.last.log_time);
    Dated::of(seconds, found)
        .and_then(|dated| dated.not_after(end, |time| store.revision_at(time)))
        .map_err(RecoverError::Undated)
}

fn partial(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

impl Saved {
    /// Calls `close` if the cluster has a witness, and adds the result to this summary.
    pub fn with_witness_closed(self, close: impl FnOnce(&Epochs) -> Closing) -> Saved {
        Saved { closing: self.epochs.as_ref().map(close), ..self }
    }

    pub fn json(&self) -> Value {
        let Summary { position, keys, sessions, bytes, .. } = self.summary;
        let (damage, missing) = self.damage.as_ref().map(|damage| (damage.cause.to_string(), damage.missing)).unzip();
        let missing = missing.map(|Missing { after, through, is_exact }| json!({ "after": after.0, "through": through.0, "is_exact": is_exact }));
        json!({
            "ok": true, "file": self.file, "directory": self.dir, "revision": self.revision.0, "keys": keys,
            "sessions": sessions, "bytes": bytes, "damage": damage, "missing": missing,
            "rewound": self.rewound.map(|rewound| past::json(rewound, position.id.index)),
            "witness": self.closing.as_ref().map(Closing::json),
        })
    }
}

impl fmt::Display for Saved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { position, keys, bytes, .. } = self.summary;
        let file = self.file.display();
        self.dated.iter().try_for_each(|dated| writeln!(f, "{dated}"))?;
        writeln!(f, "saved {keys} keys as of revision {}: {bytes} bytes in {file}", self.revision)?;
        self.rewound.iter().try_for_each(|rewound| writeln!(f, "{}", past::describe(*rewound, position.id.index)))?;
        if let Some(Damage { cause, missing, .. }) = &self.damage {
            writeln!(f, "warning: the log is damaged, and {missing}\ncause: {cause}")?;
        }
        if let Some(closing) = &self.closing {
            closing.fmt(f)?;
            if closing.success().is_none() {
                writeln!(
                    f,
                    "to try again, repeat this command with another file name; --witness-credentials names a key"
                )?;
            }
        }
        let file = quoted(&file.to_string());
        if self.is_etcd_member {
            return write!(
                f,
                "create a new cluster from it, on each host, with an etcdutl that links to raftkv:\n  \
                 etcdutl snapshot restore {file} --data-dir NEW-DIR --name NAME \\\n    \
                 --initial-cluster LIST --initial-advertise-peer-urls URL"
            );
        }
        writeln!(f, "create a new cluster from it: raftkv snapshot restore {file} --config raftkv.toml")?;
        write!(f, "without a settings file, give --data NEW-DIR and the server's --id and --peers")
    }
}
