//! Saves a stopped node's state, including its whole log, as a snapshot file.

use std::fmt;
use std::path::{Path, PathBuf};

use engine::disk::Disk;
use engine::kv::snapshot::Header;
use engine::kv::{Restored, Store};
use engine::replica;
use engine::snapshot::{self, Summary};
use protocol::{Index, NodeId};
use serde_json::{json, Value};

use super::survivor::Survivor;
use super::RecoverError;
use crate::restore;

/// A summary of the saved snapshot.
#[derive(Debug)]
pub struct Saved {
    dir: PathBuf,
    file: PathBuf,
    pub(crate) summary: Summary,
    pub(crate) node: NodeId,
    /// The damage at which the log ended, if any.
    pub(crate) damage: Option<String>,
}

/// Replays the log in `dir` on top of its newest snapshot, up to the entry `until` or to the end, and writes the state to `file`.
/// The file appears only when it is complete. `boot` must be a random number.
pub fn save(dir: &Path, file: &Path, until: Option<Index>, boot: u64) -> Result<Saved, RecoverError> {
    save_on(&Disk::real(), dir, file, until, boot)
}

pub(crate) fn save_on(
    disk: &Disk,
    dir: &Path,
    file: &Path,
    until: Option<Index>,
    boot: u64,
) -> Result<Saved, RecoverError> {
    let (folder, name) = (file.parent().filter(|folder| *folder != Path::new("")), file.file_name());
    let (folder, name) = (folder.unwrap_or(Path::new(".")), Path::new(name.unwrap_or_default()));
    let names = disk.list(folder).map_err(RecoverError::io("list", folder))?;
    if names.iter().any(|there| there == name) {
        return Err(RecoverError::Exists(file.to_owned()));
    }
    if restore::is_node_file(name) {
        return Err(RecoverError::Name(file.to_owned()));
    }
    let survivor = Survivor::open(disk, dir)?;
    let possible = (survivor.certain().id.index.max(Index(1)), survivor.log.last.id.index);
    let until = until.unwrap_or(possible.1);
    if until < possible.0 || until > possible.1 {
        return Err(RecoverError::Until { possible });
    }
    let (header, store) = replay(disk, &survivor, until, boot)?;
    let partial = partial(file);
    let _ = disk.unlink(&partial); // left by an interrupted save
    let written = snapshot::write(disk, &partial, &header, &store);
    let summary = written.inspect_err(|_| drop(disk.unlink(&partial)))?;
    disk.rename(&partial, file).map_err(RecoverError::io("rename", &partial))?;
    disk.sync_dir(folder).map_err(RecoverError::io("sync", folder))?;
    let damage = survivor.log.damage.as_ref().map(ToString::to_string);
    Ok(Saved { dir: dir.to_owned(), file: file.to_owned(), summary, node: header.node, damage })
}

/// Returns the snapshot header and the state after applying the entry `until`.
fn replay(disk: &Disk, survivor: &Survivor, until: Index, boot: u64) -> Result<(Header, Store), RecoverError> {
    let restored = survivor.snapshot.as_ref().map(|backup| snapshot::load(disk, backup.path())).transpose()?;
    let mut position = survivor.certain();
    let mut store = restored.map_or_else(Store::new, |restored| Store::restore(Restored { position, ..restored }));
    survivor.uncertain(|entries| {
        let entries = &entries[..entries.partition_point(|entry| entry.header.id.index <= until)];
        replica::replay(&mut store, entries).map_err(RecoverError::Impossible)?;
        position = entries.last().map_or(position, |last| last.header.position());
        Ok(())
    })?;
    let (node, incarnation) = (survivor.meta().node, survivor.meta().incarnation);
    let (identity, configuration) = (survivor.identity.clone(), survivor.changed());
    let features = store.features();
    Ok((
        Header { node, incarnation, boot, position, identity, configuration, features, users: store.users().clone() },
        store,
    ))
}

fn partial(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

impl Saved {
    pub fn json(&self) -> Value {
        let Summary { position, keys, sessions, bytes, .. } = self.summary;
        json!({
            "ok": true, "file": self.file, "directory": self.dir, "revision": position.id.index.0, "keys": keys,
            "sessions": sessions, "bytes": bytes,
        })
    }
}

impl fmt::Display for Saved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { position, keys, bytes, .. } = self.summary;
        let (index, file) = (position.id.index, self.file.display());
        writeln!(f, "saved {keys} keys as of revision {index}: {bytes} bytes in {file}")?;
        write!(f, "create a new cluster from it: raftkv snapshot restore {file} --config raftkv.toml")
    }
}
