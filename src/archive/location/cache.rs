//! Copies of downloaded objects, for the queries that replay a part of an archive several times. The copies are in one
//! temporary file, and stay encrypted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use base::disk::Temporary;

use super::Location;
use crate::Error;
use crate::object::Object;

/// Further objects are downloaded each time, so that a query of a long history does not fill the disk.
const BYTES_MAX: u64 = 1 << 30;

pub(crate) struct Cache {
    file: Temporary,
    /// The end of the space that downloads have reserved.
    end: AtomicU64,
    /// The offsets of the complete copies, by their checksums.
    offsets: Mutex<BTreeMap<u64, u64>>,
}

impl Cache {
    pub(crate) fn create(scratch: &Path) -> Result<Cache, Error> {
        let file = Temporary::create(scratch).map_err(|failed| Error::Storage(failed.to_string()))?;
        Ok(Cache { file, end: AtomicU64::new(0), offsets: Mutex::default() })
    }

    /// Like [`Location::get`].
    pub(crate) fn get(&self, location: &Location, object: &Object) -> Result<Box<dyn Read>, Error> {
        let failed = Error::storage("download", "an object to a temporary file");
        let offsets = || self.offsets.lock().unwrap_or_else(PoisonError::into_inner);
        let known = offsets().get(&object.checksum).copied();
        let Some(offset) = known.or_else(|| self.reserve(object.stored_bytes)) else { return location.get(object) };
        if known.is_none() {
            let mut download = location.get(object)?.take(object.stored_bytes);
            self.open_at(offset).and_then(|mut copy| io::copy(&mut download, &mut copy)).map_err(&failed)?;
            offsets().insert(object.checksum, offset);
        }
        Ok(Box::new(self.open_at(offset).map_err(&failed)?.take(object.stored_bytes)))
    }

    fn reserve(&self, bytes: u64) -> Option<u64> {
        let offset = (bytes <= BYTES_MAX).then(|| self.end.fetch_add(bytes, Ordering::Relaxed))?;
        (offset + bytes <= BYTES_MAX).then_some(offset)
    }

    fn open_at(&self, offset: u64) -> io::Result<File> {
        let mut file = File::options().read(true).write(true).open(&self.file.path)?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(file)
    }
}
