//! Receives a snapshot from another node in chunks. A transfer can resume after a reconnect or a restart.

use std::mem;
use std::path::{Path, PathBuf};

use base::disk::{Disk, File};
use kv::Restored;
use kv::snapshot::{Damaged, Piece};
use protocol::configuration::Configuration;
use protocol::{Chain, ClusterId, EntryId};

use super::loader::PartialState;
use super::reader::SnapshotReader;
use super::verifier::StreamVerifier;
use super::{PREFIX, Progress, RECEIVING, SnapshotError, Snapshots, Summary};
use crate::limits;

/// How many more bytes a key takes in memory than in a snapshot file, rounded up.
const KEY_OVERHEAD_BYTES: u64 = 64;

/// The description of a snapshot that another node offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The hash of the log up to and including that entry.
    pub chain: Chain,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// Hash of the file, if it is known.
    pub hash: Option<u64>,
}

/// A snapshot being received. The bytes are verified as they arrive. If this value is dropped or the node crashes, a later transfer of the
/// same offer resumes from the partial file. After an error the file is removed, and this value must not be used again.
#[derive(Debug)]
pub struct SnapshotReceiver {
    disk: Disk,
    path: PathBuf,
    cluster: ClusterId,
    offer: Offer,
    source: Source,
    verifier: StreamVerifier,
    loading: Loading,
    received: u64,
    unsynced: u64,
}

/// The snapshot's state, which is loaded while the bytes arrive.
#[derive(Debug, Default)]
struct Loading {
    /// `None` if the state is not wanted, or does not fit into memory.
    state: Option<Box<PartialState>>,
    /// The limit on keys follows from an estimate. The limit on bytes also covers the history.
    keys_max: u64,
    bytes_max: u64,
}

impl Loading {
    fn add(&mut self, piece: Piece<'_>) {
        let Some(state) = &mut self.state else { return };
        state.add(piece, self.bytes_max);
        self.drop_if_too_large();
    }

    fn drop_if_too_large(&mut self) {
        self.state.take_if(|state| state.keys() > self.keys_max || state.bytes() > self.bytes_max);
    }
}

#[derive(Debug)]
enum Source {
    /// The partial file of an earlier transfer is being verified.
    Leftover(SnapshotReader),
    /// Bytes from the other node are being written to this file.
    Peer(File),
    /// The transfer was abandoned.
    Gone,
}

impl SnapshotReceiver {
    /// Prepares to receive the offered snapshot of `cluster`. Call [`SnapshotReceiver::step`] until it is done, to verify any partial file of an
    /// earlier transfer. Partial files of other offers are removed.
    pub fn begin_or_resume(snapshots: &Snapshots, cluster: ClusterId, offer: Offer) -> Result<Self, SnapshotError> {
        let Offer { last, bytes, hash, .. } = offer;
        let name = format!("{PREFIX}{:016x}-{bytes:x}-{:x}{RECEIVING}", last.index.0, hash.unwrap_or(0));
        let path = snapshots.dir.join(name);
        let disk = snapshots.disk.clone();
        let mut source = Source::Gone;
        for (_, part) in snapshots.parts()? {
            match leftover(&disk, &part, &offer) {
                Some(reader) if part == path => source = Source::Leftover(reader),
                _ => disk.unlink(&part).map_err(SnapshotError::io("remove", &part))?,
            }
        }
        if matches!(source, Source::Gone) {
            source = Source::Peer(disk.create(&path).map_err(SnapshotError::io("create", &path))?);
        }
        Ok(Self {
            disk,
            path,
            cluster,
            offer,
            source,
            verifier: StreamVerifier::default(),
            loading: Loading::default(),
            received: 0,
            unsynced: 0,
        })
    }

    /// Also loads the snapshot's state as it arrives, unless that seems to need more than `memory_max` bytes. Call this before the first step.
    pub fn loading_within(mut self, memory_max: u64) -> Self {
        self.loading.state = Some(Box::default());
        self.limit_loading(memory_max);
        self
    }

    /// Changes that limit. A state that no longer fits is freed, and the rest of the file is only stored.
    pub fn limit_loading(&mut self, memory_max: u64) {
        let state = self.loading.state.take();
        let within = |spare: u64| Loading { state, keys_max: spare / KEY_OVERHEAD_BYTES, bytes_max: memory_max };
        self.loading = memory_max.checked_sub(self.offer.bytes).map(within).unwrap_or_default();
        self.loading.drop_if_too_large();
    }

    /// Verifies one block of the partial file. Once all of it is verified, returns the offset at which the transfer resumes.
    pub fn step(&mut self) -> Result<Progress<u64>, SnapshotError> {
        let result = self.check_leftover();
        self.give_up_on_error(result)
    }

    /// The offset of the next byte to request. Valid once [`SnapshotReceiver::step`] is done.
    pub fn wants(&self) -> u64 {
        self.received
    }

    /// The snapshot's members, once its header has arrived, unless they are still the initial ones.
    pub fn configuration(&self) -> Option<&Configuration> {
        self.verifier.header()?.configuration.as_deref()
    }

    /// Whether the whole file has arrived.
    pub fn is_whole(&self) -> bool {
        self.verifier.is_whole()
    }

    /// Verifies and writes the next bytes. `offset` must equal [`SnapshotReceiver::wants`].
    pub fn push(&mut self, offset: u64, bytes: &[u8]) -> Result<(), SnapshotError> {
        let result = self.accept(offset, bytes);
        self.give_up_on_error(result)
    }

    /// Syncs the complete file and adds it to `snapshots`. Also returns its state, if that was loaded.
    pub fn finish(mut self, snapshots: &mut Snapshots) -> Result<(Summary, Option<Restored>), SnapshotError> {
        let result = self.complete(snapshots);
        self.give_up_on_error(result)
    }

    fn check_leftover(&mut self) -> Result<Progress<u64>, SnapshotError> {
        let Source::Leftover(reader) = &mut self.source else { return Ok(Progress::Done(self.received)) };
        match reader.next() {
            Ok(piece) => {
                let has_more = self.verifier.note(&piece);
                self.loading.add(piece);
                if has_more {
                    return Ok(Progress::More);
                }
            }
            // The intact part of the file ends here. The rest is received again.
            Err(error) if error.is_corruption() => log::info!("{error}; the transfer resumes from there"),
            Err(error) => return Err(error),
        }
        let Source::Leftover(reader) = mem::replace(&mut self.source, Source::Gone) else { unreachable!("as above") };
        let (file, mut decoder) = reader.into_parts();
        decoder.rewind();
        self.received = decoder.offset();
        self.source = Source::Peer(file);
        self.verifier.resume_from(decoder);
        self.check_offer()?;
        Ok(Progress::Done(self.received))
    }

    fn accept(&mut self, offset: u64, bytes: &[u8]) -> Result<(), SnapshotError> {
        if offset != self.received || bytes.len() as u64 > self.offer.bytes - self.received {
            return Err(SnapshotError::NotAsOffered { what: "length" });
        }
        self.verifier
            .push_to(bytes, |piece| self.loading.add(piece))
            .map_err(|damaged| SnapshotError::damaged(&self.path, damaged))?;
        self.check_offer()?;
        let Source::Peer(file) = &self.source else { return Err(SnapshotError::Missing) };
        file.write_at(offset, bytes).map_err(SnapshotError::io("write", &self.path))?;
        self.received += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= limits::SNAPSHOT_SYNC_BYTES {
            self.unsynced = 0;
            file.sync().map_err(SnapshotError::io("sync", &self.path))?;
            file.uncache_before(self.received);
        }
        Ok(())
    }

    /// Checks the header and footer, as far as they have arrived, against the offer.
    fn check_offer(&self) -> Result<(), SnapshotError> {
        let Some(header) = self.verifier.header() else { return Ok(()) };
        if header.cluster() != self.cluster {
            let (path, cluster) = (self.path.clone(), header.cluster());
            return Err(SnapshotError::Foreign { path, cluster, expected: self.cluster });
        }
        if (header.position.id, header.position.chain) != (self.offer.last, self.offer.chain) {
            return Err(SnapshotError::NotAsOffered { what: "position" });
        }
        match self.verifier.footer() {
            Some(footer) if footer.bytes != self.offer.bytes => Err(SnapshotError::NotAsOffered { what: "length" }),
            Some(footer) if self.offer.hash.is_some_and(|hash| hash != footer.hash) => {
                Err(SnapshotError::NotAsOffered { what: "hash" })
            }
            _ => Ok(()),
        }
    }

    fn complete(&mut self, snapshots: &mut Snapshots) -> Result<(Summary, Option<Restored>), SnapshotError> {
        let (Source::Peer(file), Some(header), Some(footer)) =
            (&self.source, self.verifier.header(), self.verifier.footer())
        else {
            return Err(SnapshotError::NotAsOffered { what: "length" });
        };
        let damaged = |reason| SnapshotError::damaged(&self.path, Damaged { offset: footer.bytes, reason });
        let restored = self.loading.state.take().map(|state| state.finish()).transpose().map_err(damaged)?;
        file.sync().map_err(SnapshotError::io("sync", &self.path))?;
        let summary = Summary::new(header, footer);
        snapshots.adopt(&self.path, summary)?;
        Ok((summary, restored))
    }

    fn give_up_on_error<T>(&mut self, result: Result<T, SnapshotError>) -> Result<T, SnapshotError> {
        if result.is_err() && !matches!(self.source, Source::Gone) {
            self.source = Source::Gone;
            let _ = self.disk.unlink(&self.path); // if it fails, the next offer or start removes it
        }
        result
    }
}

/// Opens the partial file of an earlier transfer, unless it is larger than the offered snapshot. Its cached pages are dropped, because an
/// earlier sync may have failed (C-6).
fn leftover(disk: &Disk, path: &Path, offer: &Offer) -> Option<SnapshotReader> {
    let file = disk.open(path).ok()?;
    file.drop_cache().ok()?;
    let reader = SnapshotReader::over(file, path.to_owned()).ok()?;
    (reader.bytes() <= offer.bytes).then_some(reader)
}
