//! `snapshot convert --to etcd`: writes a backup of raftkv as a snapshot that etcd's own tools restore (C-114).
//!
//! The file has the buckets of etcd 3.4, which later versions upgrade. etcd continues from a revision far above the
//! backup's. Only `move back` keeps history below that revision (C-340).

mod auth;
mod error;
mod keys;
mod leases;
mod progress;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use base::disk::{Disk, File};
use datadir::restore::RestoreError;
use engine::replica;
use etcd_format::JUMP_MAX;
use etcd_format::bolt::Writer;
use etcd_format::limits::{MOVED_HISTORY_BYTES_MAX, RESTORE_ETCD_REVISIONS_SKIPPED};
use kv::Store;
use protocol::{Index, LogTime};
use serde_json::{Value, json};
use storage::snapshot::Backup;

use auth::Auth;
pub use error::ConvertError;
pub use keys::KeptHistory;
use keys::{Keys, position};
use leases::Leases;
use progress::Progress;

/// The number of keys that one pass over the state sorts by revision. The pass holds 48 bytes for each at most.
const KEYS_PER_PASS: usize = 2 << 20;
/// The most that a byte of history adds to the file by its own records. A removal stores its key twice, and a page may
/// be half empty.
const FILE_BYTES_PER_HISTORY_BYTE: u64 = 4;
/// The buckets that etcd's restore fills, or leaves empty.
const EMPTY_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

#[derive(clap::Args, Clone, Debug)]
pub struct ConvertArgs {
    /// Backup from `snapshot save`, or an archive
    pub file: PathBuf,
    /// The new file, which must not exist
    #[arg(value_name = "NEW-FILE")]
    pub new_file: PathBuf,
    /// Format of the new file
    #[arg(long, value_name = "FORMAT")]
    pub to: Format,
    /// Number of revisions to skip; a repeated conversion of one backup needs a larger one [default: 1000000000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=JUMP_MAX))]
    pub bump_revision: Option<u64>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum Format {
    Etcd,
}

/// The history that a conversion keeps. Only a backup that has every acknowledged write may keep any, because a watch
/// would otherwise resume after changes that etcd lacks.
#[derive(Clone, Copy, Debug)]
pub enum Keep {
    Nothing,
    /// As much as a takeover keeps, or as leaves the file below this size.
    FileBelow(u64),
    /// The [`KeptHistory::budget`] of an earlier conversion.
    Budget(u64),
}

/// The contents of the new file, for people.
#[derive(Debug)]
pub struct Converted {
    file: PathBuf,
    pub bytes: u64,
    pub history: Option<KeptHistory>,
    /// The revision at which etcd begins.
    revision: Index,
    keys: u64,
    leases: usize,
    auth: auth::Summary,
    /// The backup is from a node without a majority.
    is_uncertain: bool,
}

/// A backup's state, as etcd will have it.
struct State<'a> {
    store: &'a Store,
    /// The keys without history.
    keys: Keys<'a>,
    log_time: LogTime,
    auth: &'a Auth,
}

struct Written {
    bytes: u64,
    leases: usize,
}

/// Converts a backup. The new file appears only when it is complete and durable.
pub fn convert(args: &ConvertArgs, keep: Keep) -> Result<Converted, ConvertError> {
    let is_stream =
        |path: &Path| path == Path::new("-") || path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir());
    if is_stream(&args.file) || is_stream(&args.new_file) {
        return Err(ConvertError::Stream);
    }
    convert_on(&Disk::real(), args, keep, KEYS_PER_PASS)
}

fn convert_on(disk: &Disk, args: &ConvertArgs, keep: Keep, per_pass: usize) -> Result<Converted, ConvertError> {
    let ConvertArgs { file, new_file, to: Format::Etcd, bump_revision } = args;
    match disk.open_to_read(new_file) {
        Ok(_) => return Err(ConvertError::Exists(new_file.clone())),
        // Another user's file would be replaced.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Err(RestoreError::io("open", new_file)(error).into());
        }
        Err(_) => {}
    }
    if etcd_format::open(disk, file).is_some() {
        return Err(ConvertError::AlreadyEtcd(file.clone()));
    }
    let backup = Backup::open(disk, file).map_err(RestoreError::from)?;
    let mut loading = Progress::new("loading the backup", backup.summary().keys);
    let loaded = backup.load(replica::replay, &mut |keys| loading.add(keys as u64));
    drop(loading);
    let (header, store) = loaded.map_err(RestoreError::from)?;
    let auth = Auth::of(store.users())?;
    // The compaction must be above every key's revision, or a watch from there would miss the rest of that revision.
    let jump = bump_revision.unwrap_or(RESTORE_ETCD_REVISIONS_SKIPPED).max(1);
    let mut reader = store.reader();
    let pinned = reader.pin();
    let revision = Index(header.position.id.index.0 + jump);
    let keys = Keys { pinned: &pinned, count: store.keys(), per_pass, compacted: revision, last: revision };
    let state = State { store: &store, keys, log_time: header.position.log_time, auth: &auth };
    let history = match keep {
        Keep::Nothing => None,
        Keep::FileBelow(bytes) => state.fit_history(bytes),
        Keep::Budget(bytes) => state.history_within(bytes),
    };
    let write = |file: &File| state.write(Writer::new(file), history, "writing the snapshot of etcd");
    let Written { bytes, leases } = write_whole(disk, new_file, write)?;
    Ok(Converted {
        file: new_file.clone(),
        bytes,
        history,
        revision,
        keys: keys.count,
        leases,
        auth: auth.summary(),
        is_uncertain: backup.log().is_some(),
    })
}

/// Has `write` fill a temporary file, and gives that file its name afterwards.
fn write_whole<T>(disk: &Disk, path: &Path, write: impl FnOnce(&File) -> io::Result<T>) -> Result<T, RestoreError> {
    let folder = path.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
    let mut partial = path.as_os_str().to_owned();
    partial.push(".partial");
    let partial = Path::new(&partial);
    let _ = disk.unlink(partial); // left by an interrupted conversion
    let file = disk.create(partial).map_err(RestoreError::io("create", partial))?;
    let written = write(&file).and_then(|result| disk.rename(partial, path).map(|()| result));
    let result = written.inspect_err(|_| drop(disk.unlink(partial))).map_err(RestoreError::io("write", path))?;
    notation::unless_unsupported(disk.sync_dir(folder)).map_err(RestoreError::io("sync", folder))?;
    Ok(result)
}

impl State<'_> {
    /// Returns the history for a file that must stay below `bytes_max`, even if later writes fill the budget.
    fn fit_history(&self, bytes_max: u64) -> Option<KeptHistory> {
        let measure = |budget| {
            let history = self.history_within(budget)?;
            let written = self.write(Writer::measuring(), Some(history), "measuring the snapshot of etcd");
            Some(written.expect("a measurement uses no disk").bytes)
        };
        let free = bytes_max.saturating_sub(measure(0)?);
        let mut budget = (free / FILE_BYTES_PER_HISTORY_BYTE).min(MOVED_HISTORY_BYTES_MAX);
        // A small record between two large ones can keep them from sharing a page.
        while budget > 0 && measure(budget)? >= bytes_max {
            budget /= 2;
        }
        self.history_within(budget)
    }

    fn history_within(&self, budget: u64) -> Option<KeptHistory> {
        KeptHistory::within(self.store, self.keys.pinned, budget)
    }

    fn write(&self, mut writer: Writer<'_>, history: Option<KeptHistory>, phase: &'static str) -> io::Result<Written> {
        let keys = Keys { compacted: history.map_or(self.keys.compacted, |history| history.first), ..self.keys };
        let mut leases = Leases::of(self.store, self.log_time);
        writer.bucket("key", |bucket| keys.write(bucket, &mut leases, phase))?;
        writer.bucket("lease", |bucket| leases.write(bucket))?;
        writer.bucket("meta", |bucket| {
            bucket.put(b"consistent_index", &0_u64.to_be_bytes())?;
            if keys.compacted > Index(0) {
                bucket.put(b"finishedCompactRev", &position(keys.compacted, 0))?;
                bucket.put(b"scheduledCompactRev", &position(keys.compacted, 0))?;
            }
            Ok(())
        })?;
        self.auth.write(&mut writer)?;
        EMPTY_BUCKETS.into_iter().try_for_each(|name| writer.bucket(name, |_| Ok(())))?;
        Ok(Written { bytes: writer.finish()?, leases: leases.len() })
    }
}

impl Converted {
    pub fn json(&self) -> Value {
        let auth::Summary { users, roles, is_enabled, without_password, .. } = &self.auth;
        json!({
            "ok": true, "file": self.file.to_string_lossy(), "bytes": self.bytes, "revision": self.revision.0,
            "keys": self.keys, "leases": self.leases, "users": users, "roles": roles, "authentication": is_enabled,
            "need_new_password": without_password, "warnings": self.warnings(),
        })
    }

    /// The lines with the counts and the warnings.
    pub fn contents(&self) -> String {
        let auth::Summary { users, roles, is_enabled, without_password, .. } = &self.auth;
        let (keys, leases, state) = (self.keys, self.leases, if *is_enabled { "on" } else { "off" });
        let mut lines =
            vec![format!("keys: {keys}, leases: {leases}, users: {users}, roles: {roles}; authentication is {state}")];
        lines.extend(self.warnings().into_iter().map(|warning| format!("warning: {warning}")));
        if !without_password.is_empty() {
            lines.push("warning: etcd cannot check the Argon2 passwords of these users. Give each a".to_owned());
            lines.push("new one with `etcdctl user passwd`:".to_owned());
            lines.extend(without_password.iter().map(|user| format!("  {user}")));
        }
        lines.join("\n")
    }

    fn warnings(&self) -> Vec<&'static str> {
        let uncertain = "the backup is from a node without a majority, and may lack writes";
        self.auth.warnings.iter().copied().chain(self.is_uncertain.then_some(uncertain)).collect()
    }
}

impl fmt::Display for Converted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.display();
        writeln!(f, "wrote {file}, a snapshot of etcd at revision {}", self.revision)?;
        writeln!(f, "{}", self.contents())?;
        write!(f, "restore it with: etcdutl snapshot restore {file} (etcdctl in etcd 3.4)")
    }
}
