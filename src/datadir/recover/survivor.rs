//! One surviving data directory.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::disk::{Disk, Failed};
use engine::node::start_history::Starts;
use engine::replica;
use kv::snapshot::Header;
use kv::{Restored, Store};
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::{Entry, EntryId, Index, Position};
use storage::losses::{self, Cause};
use storage::snapshot::{self, Backup, Newest};
use storage::wal::{CopyMark, Meta, OfflineDirectory, OfflineLog, WalError};

use super::RecoverError;
use crate::data_directory::{ASIDE, DataDirectory, State};
use crate::layout::{self, Layout};

/// A stopped node's data directory, which is locked.
#[derive(Debug)]
pub(crate) struct Survivor {
    pub(super) dir: PathBuf,
    pub(super) identity: ClusterIdentity,
    /// The newest readable snapshot, which may be the safety copy.
    pub(super) snapshot: Option<Backup>,
    pub(crate) log: OfflineLog,
    /// The node will never vote with these files again, even if they are intact: it was removed, is stale, or has given them up.
    pub(super) is_retired: bool,
    /// `None` unless the files were copied from a running node, and have not been started or are still short (C-280).
    pub(super) copy: Option<CopyMark>,
    /// The records of the node's starts from such a copy, unless the operator has dismissed them (C-281).
    pub(super) copy_records: Vec<PathBuf>,
    pub(super) starts: Starts,
    /// The snapshot and log that the safety copy stands in for. They may reach further back.
    alternative: Option<(Option<Backup>, OfflineLog)>,
    /// The log continues the newest intact snapshot, and has lost at most its end.
    is_connected: bool,
    frozen: OfflineDirectory,
}

impl Survivor {
    /// Reads and verifies the snapshot and the log.
    pub(crate) fn open(disk: &Disk, dir: &Path) -> Result<Survivor, RecoverError> {
        let dir = &layout::node_dir(dir, Layout::Flat).map_err(RecoverError::Unfit)?;
        // A node that is waiting for a new copy keeps its old files in a subdirectory (C-34).
        let aside = dir.join(ASIDE);
        let own = Self::open_at(disk, dir);
        let has_old_files = match disk.list(&aside) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                return own.and(Err(RecoverError::Disk(Failed::to("list", &aside)(error))));
            }
            names => names.is_ok_and(|names| !names.is_empty()),
        };
        if !has_old_files {
            return own;
        }
        let open_old = || Self::open_at(disk, &aside).map(|old| Survivor { is_retired: true, ..old });
        match own {
            Err(RecoverError::Empty(_) | RecoverError::NoNode(_)) => open_old(),
            // The leader may have been lost before the new copy had caught up with the old files.
            Ok(new) => {
                let is_ahead =
                    |old: &Survivor| old.identity.cluster == new.identity.cluster && old.log.last.id > new.log.last.id;
                Ok(open_old().ok().filter(is_ahead).unwrap_or(new))
            }
            Err(error) => Err(error),
        }
    }

    fn open_at(disk: &Disk, dir: &Path) -> Result<Survivor, RecoverError> {
        let frozen = OfflineDirectory::open(disk, dir)?.ok_or_else(|| RecoverError::NoNode(dir.to_owned()))?;
        let directory = DataDirectory::new(disk, dir);
        let state = directory.state().map_err(RecoverError::Disk)?;
        // A removed or stale node must not vote again, but its log may have writes that no other has.
        if !matches!(state, State::Removed | State::Stale) {
            directory.check_usable().map_err(|error| RecoverError::Unfit(error.to_string()))?;
        }
        let empty = || RecoverError::Empty(dir.to_owned());
        let identity = frozen.meta().identity.clone().ok_or_else(empty)?;
        let newest = Newest::find(disk, dir, identity.cluster)?;
        let copied = snapshot::last_copied(disk, dir, identity.cluster, frozen.meta().incarnation)?;
        let read_log = |snapshot: Option<&Backup>| {
            frozen.log(snapshot.and_then(|file| file.position_in(identity.cluster)), copied)
        };
        let mut snapshot = newest.found;
        let mut log = read_log(snapshot.as_ref());
        let is_damaged = log.as_ref().map_or_else(WalError::is_loss, |log| log.iter().any(|log| log.damage.is_some()));
        let is_connected = matches!(&log, Ok(Some(log)) if log.damage.iter().all(|damage| damage.is_cut_short));
        let mut alternative = None;
        // An intact log is replayed from the older file, so that `--until` reaches further back.
        if is_damaged {
            let copy = snapshot::find_safety_copy(disk, dir, identity.cluster)?;
            let end = |file: &Backup| file.summary().position.id.index;
            if copy.as_ref().map(end) > snapshot.as_ref().map(end) {
                let earlier = std::mem::replace(&mut log, read_log(copy.as_ref()));
                alternative = earlier.ok().flatten().map(|log| (snapshot, log));
                snapshot = copy;
            }
        }
        let log = match (log, newest.damaged.into_iter().next()) {
            // The log does not reach back to a readable snapshot, so the damaged snapshot is the real cause.
            (Err(WalError::Uncovered { .. }), Some(damaged)) => return Err(damaged.into()),
            (log, _) => log?.ok_or_else(empty)?,
        };
        if log.last.id.index.0 == 0 {
            return Err(empty());
        }
        let is_retired = matches!(state, State::Removed | State::Stale | State::Damaged);
        let copy = frozen.copy_mark(snapshot.as_ref().and_then(|file| file.position_in(identity.cluster)))?;
        Ok(Survivor {
            dir: dir.to_owned(),
            identity,
            snapshot,
            log,
            is_retired,
            copy,
            copy_records: losses::read(disk, dir)
                .into_iter()
                .filter(|loss| loss.is_of(Cause::Copy))
                .map(|loss| loss.path)
                .collect(),
            starts: Starts::open(disk, dir),
            alternative,
            is_connected,
            frozen,
        })
    }

    pub(super) fn has_run_as_copy(&self) -> bool {
        !self.copy_records.is_empty()
    }

    /// Switches between the safety copy and the files that it stands in for. Returns false if there is no choice.
    pub(super) fn switch_snapshot(&mut self) -> bool {
        let Some((snapshot, log)) = &mut self.alternative else { return false };
        std::mem::swap(&mut self.snapshot, snapshot);
        std::mem::swap(&mut self.log, log);
        true
    }

    /// Describes the loss, if a whole file is unusable and writes may be missing (C-202).
    pub(crate) fn loss_of_file(&self, disk: &Disk) -> Option<String> {
        let damage = self.log.damage.as_ref().filter(|damage| !self.is_connected && !damage.missing.is_nothing())?;
        Some(match snapshot::newest_damaged(disk, &self.dir, self.snapshot.as_ref()) {
            Some(path) => format!("{} is damaged, and {damage}", path.display()),
            None => format!("the log is damaged, and {damage}"),
        })
    }

    /// The last entry with which the node would vote if it were started, or `None` if it would not use these files.
    pub(super) fn last_at_start(&self) -> Option<EntryId> {
        let intact = self.log.damage.is_none().then_some(self.log.last.id);
        intact.or(self.copy.and_then(|copy| copy.last)).filter(|_| !self.is_retired)
    }

    /// Whether a node with these files would refuse the node of `other` as an old copy (C-38).
    pub(super) fn would_refuse(&self, other: &Survivor) -> bool {
        self.starts.would_refuse(other.meta().node, other.meta().incarnation, &other.starts)
    }

    /// Whether `member` has this directory's node id and disk id.
    pub(super) fn is(&self, member: &Member) -> bool {
        (self.meta().node, self.meta().incarnation) == (member.id, member.incarnation)
    }

    pub(super) fn meta(&self) -> &Meta {
        self.frozen.meta()
    }

    /// Returns the position up to which entries are known to be committed. Later entries may be committed too.
    pub(super) fn certain(&self) -> Position {
        self.snapshot.as_ref().and_then(|backup| backup.position_in(self.identity.cluster)).unwrap_or(self.log.base)
    }

    /// Returns the latest membership configuration, or `None` if the membership has never changed.
    pub(super) fn changed(&self) -> Option<Arc<Configuration>> {
        let last = self.log.configurations.last();
        let of_log = last.map(|(_, configuration)| Arc::new(configuration.clone()));
        of_log.or_else(|| self.snapshot.as_ref()?.configuration())
    }

    /// Returns the voters as of the last log entry.
    pub(super) fn voters(&self) -> Vec<Member> {
        self.changed().map_or_else(|| self.identity.members.clone(), |changed| changed.voters.clone())
    }

    /// Whether the node is the sole voter that is left of a pair. Each entry in its log is then committed (C-381).
    pub(super) fn has_gone_alone(&self) -> bool {
        let has_demoted = self.changed().is_some_and(|changed| changed.pairing.demoted.is_some());
        has_demoted && self.voters().iter().all(|voter| self.is(voter))
    }

    /// Loads the newest snapshot, at its position in the log.
    pub(super) fn load(&self, disk: &Disk) -> Result<Store, RecoverError> {
        let restored = self.snapshot.as_ref().map(|backup| snapshot::load(disk, backup.path())).transpose()?;
        let position = self.certain();
        Ok(restored.map_or_else(Store::new, |restored| Store::restore(Restored { position, ..restored })))
    }

    /// Returns the snapshot header and the state after applying the entry `until`.
    pub(crate) fn replay(&self, disk: &Disk, until: Index, boot: u64) -> Result<(Header, Store), RecoverError> {
        let mut position = self.certain();
        let mut store = self.load(disk)?;
        self.uncertain(|entries| {
            let entries = &entries[..entries.partition_point(|entry| entry.header.id.index <= until)];
            replica::replay(&mut store, entries).map_err(RecoverError::Impossible)?;
            position = entries.last().map_or(position, |last| last.header.position());
            Ok(())
        })?;
        let (node, incarnation) = (self.meta().node, self.meta().incarnation);
        let (identity, configuration) = (self.identity.clone(), self.changed());
        let (features, users) = (store.features(), store.users().clone());
        Ok((Header { node, incarnation, boot, position, identity, configuration, features, users }, store))
    }

    /// Deletes what the state does not need: the other snapshots, and the log before the one in use (C-41b).
    pub(crate) fn yield_space(self, disk: &Disk) -> Result<(), RecoverError> {
        let Some(newest) = &self.snapshot else { return Ok(()) };
        if snapshot::keep_only(disk, &self.dir, newest.path(), self.log.last.id.index)? {
            let covered = self.certain().id.index;
            self.frozen.delete_covered(self.log, covered)?;
        }
        Ok(())
    }

    /// Calls `visit` with batches of the entries that are not known to be committed.
    pub(super) fn uncertain(
        &self,
        mut visit: impl FnMut(&[Entry]) -> Result<(), RecoverError>,
    ) -> Result<(), RecoverError> {
        let mut position = self.certain();
        loop {
            let entries = self.log.entries_after(position)?;
            let Some(last) = entries.last() else { return Ok(()) };
            position = last.header.position();
            visit(&entries)?;
        }
    }
}
