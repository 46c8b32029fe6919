//! Measures the keys of a stopped node, by building its state as a start would.

use std::path::Path;

use base::disk::Disk;
use engine::replica;
use kv::{Restored, Store};
use storage::snapshot::{self, Loaded};

use super::{RecoverError, Survivor};

/// The memory that a node's keys take, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct StoredKeys {
    /// The part that `state-bytes-max` limits.
    pub bytes: u64,
    /// The part that is needed for their expiry and their search.
    pub overhead: u64,
}

/// Fails if a node runs in `dir`. If the state outgrows `memory_max`, the result is that of the entries so far.
pub fn stored_keys(dir: &Path, memory_max: u64) -> Result<StoredKeys, RecoverError> {
    let disk = Disk::real();
    let survivor = Survivor::open(&disk, dir)?;
    let position = survivor.certain();
    let loaded = survivor.snapshot.as_ref().map(|file| snapshot::load_within(&disk, file.path(), memory_max));
    let mut store = match loaded.transpose()? {
        None => Store::new(),
        Some(Loaded::State(restored)) => Store::restore(Restored { position, ..*restored }),
        Some(Loaded::TooLarge { bytes }) => return Ok(StoredKeys { bytes, overhead: 0 }),
    };
    survivor.uncertain(|entries| {
        for entry in entries {
            if store.memory().pages() <= memory_max {
                replica::replay(&mut store, std::slice::from_ref(entry)).map_err(RecoverError::Impossible)?;
            }
        }
        Ok(())
    })?;
    let memory = store.memory();
    Ok(StoredKeys { bytes: memory.keys, overhead: memory.overhead + memory.reserve })
}
