//! Builds the state at a revision from a base and the chunks after it (C-193). Nothing is used before it is verified.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use base::disk::{Disk, Temporary};
use bytes::Bytes;
use kv::{Changes, Pinned, Store};
use protocol::configuration::Configuration;
use protocol::{Entry, EntryKind, FEATURE_LEVEL, Index, Position};
use storage::snapshot::{self, SnapshotError};

use crate::age::Identity;
use crate::chunk::{self, Chunk};
use crate::location::{Cache, Location, PARALLELISM, is_in_s3};
use crate::object::{Link, Object};
use crate::strand::Strand;
use crate::{Error, Notes, ReadOptions, seal};

/// The most bytes of chunks that are fetched ahead at once.
const READ_AHEAD_BYTES: u64 = 32 << 20;

/// Reads the contents of objects.
pub(crate) struct Reader {
    pub(crate) location: Location,
    pub(crate) cache: Option<Cache>,
    pub(crate) identities: Vec<Identity>,
    /// The directory for temporary files.
    pub(crate) scratch: PathBuf,
    pub(crate) notes: Notes,
    /// The contents of chunks that come from a node instead of the location, by their `to`.
    pub(crate) unstored: BTreeMap<Link, Bytes>,
}

pub(crate) struct State {
    pub(crate) store: Store,
    pub(crate) position: Position,
    /// A store cannot stop recording its changes, so they have to be taken from then on.
    is_recording: bool,
}

/// Takes an entry that has just been applied, its time in milliseconds, its changes, and the state before it.
pub(crate) type VisitEntry<'a> = dyn FnMut(&Entry, Option<u64>, &Changes, &Pinned<'_>) + 'a;

impl Reader {
    pub(crate) fn open(path: &Path, options: ReadOptions<'_>, scratch: &Path, notes: Notes) -> Result<Reader, Error> {
        let identities = options.identity.map(|file| seal::read_keys(file, Identity::parse, "AGE-SECRET-KEY-1..."));
        let identities = identities.transpose()?.unwrap_or_default();
        let location = Location::open(path, options.instance_role)?;
        Ok(Reader { location, cache: None, identities, scratch: scratch.to_owned(), notes, unstored: BTreeMap::new() })
    }

    /// Makes the reader of the archive at `path` download each object only once.
    pub(crate) fn for_repeated_reads(self, path: &Path) -> Result<Reader, Error> {
        let cache = is_in_s3(path).then(|| Cache::create(&self.scratch)).transpose()?;
        Ok(Reader { cache, ..self })
    }

    fn get(&self, object: &Object) -> Result<Box<dyn Read>, Error> {
        match &self.cache {
            Some(cache) => cache.get(&self.location, object),
            None => self.location.get(object),
        }
    }

    pub(crate) fn base(&self, base: &Object) -> Result<State, Error> {
        let mut copy = Temporary::create(&self.scratch).map_err(|failed| Error::Storage(failed.to_string()))?;
        seal::open(base, self.get(base)?, &self.identities, &mut copy.file)?;
        let restored = snapshot::load(&Disk::real(), &copy.path).map_err(|error| match error {
            SnapshotError::Newer { .. } => Error::Newer(base.to_string()),
            SnapshotError::Disk(failed) => Error::Storage(failed.to_string()),
            error => Error::damaged(base, error),
        })?;
        let position = restored.position;
        if Link::of(position) != base.from || restored.identity.cluster != base.line.cluster {
            return Err(Error::damaged(base, "it has another state than its name says"));
        }
        Ok(State { store: Store::restore(restored), position, is_recording: false })
    }

    pub(crate) fn chunk(&self, chunk: &Object) -> Result<Chunk, Error> {
        if let Some(contents) = self.unstored.get(&chunk.to).filter(|_| chunk.stored_bytes == 0) {
            return Chunk::decode(chunk, contents.clone());
        }
        if chunk.bytes.max(chunk.stored_bytes) > chunk::BYTES_MAX {
            return Err(Error::damaged(chunk, "it is larger than any chunk"));
        }
        let mut contents = Vec::with_capacity(chunk.bytes as usize);
        seal::open(chunk, self.get(chunk)?.take(chunk::BYTES_MAX), &self.identities, &mut contents)?;
        Chunk::decode(chunk, contents.into())
    }

    /// Applies the entries of `strand` up to `up_to`. After an error, the state is that of some earlier entry.
    pub(crate) fn advance(
        &self,
        strand: &Strand,
        state: &mut State,
        up_to: Index,
        mut visit: Option<&mut VisitEntry<'_>>,
    ) -> Result<(), Error> {
        if visit.is_some() && !std::mem::replace(&mut state.is_recording, true) {
            state.store.record();
            state.store.record_values();
            state.store.limit_recording(usize::MAX);
        }
        let path = strand.path(state.position.id.index, up_to);
        let mut reader = state.store.reader();
        for (object, chunk) in self.read_ahead(&path) {
            for (entry, time_ms) in chunk?.entries {
                if (state.position.id.index.next()..=up_to).contains(&entry.header.id.index) {
                    let before = visit.is_some().then(|| reader.pin());
                    let changes = state.apply(object, &entry)?;
                    if let (Some(visit), Some(changes), Some(before)) = (&mut visit, changes, before) {
                        visit(&entry, time_ms, &changes, &before);
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads the chunks of `path` in order, a batch at a time.
    pub(crate) fn read_ahead<'a>(
        &'a self,
        mut path: &'a [&'a Object],
    ) -> impl Iterator<Item = (&'a Object, Result<Chunk, Error>)> + 'a {
        let batches = std::iter::from_fn(move || {
            let offsets = path.iter().scan(0_u64, |sum, chunk| Some(std::mem::replace(sum, *sum + chunk.bytes)));
            let count = offsets.take(PARALLELISM).take_while(|offset| *offset < READ_AHEAD_BYTES).count();
            path.split_off(..count).filter(|batch| !batch.is_empty())
        });
        batches.flat_map(|batch| batch.iter().copied().zip(self.chunks(batch)))
    }

    /// Reads several chunks at once, because a request to S3 takes far longer than replaying a small chunk.
    fn chunks(&self, batch: &[&Object]) -> Vec<Result<Chunk, Error>> {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(batch.iter().map(|chunk| scope.spawn(|| self.chunk(chunk))));
            threads.into_iter().map(|thread| thread.join().expect("reading does not panic")).collect()
        })
    }
}

impl State {
    /// Returns the entry's changes, if they are recorded.
    pub(crate) fn apply(&mut self, chunk: &Object, entry: &Entry) -> Result<Option<Changes>, Error> {
        entry
            .verify_chain(self.position.chain)
            .map_err(|_| Error::damaged(chunk, "it does not continue the state before it"))?;
        // The entries after this one may have results that this version does not know.
        let is_newer =
            || Configuration::decode(&entry.body).is_ok_and(|configuration| configuration.level > FEATURE_LEVEL);
        if entry.header.kind == EntryKind::Configuration && is_newer() {
            return Err(Error::Newer(chunk.to_string()));
        }
        engine::replica::replay(&mut self.store, std::slice::from_ref(entry))
            .map_err(|why| Error::damaged(chunk, why))?;
        self.position = entry.header.position();
        Ok(self.is_recording.then(|| self.store.take_changes()))
    }
}
