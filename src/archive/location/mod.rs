//! The place where an archive's objects are: a directory, or a prefix in a bucket of S3.

mod directory;
mod profile;
mod s3;
mod signature;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use protocol::Index;

use crate::object::{LineName, Object, VERSION};
use crate::{seal, Error};

const S3_SCHEME: &str = "s3://";
/// The most objects that are read at once.
pub(crate) const PARALLELISM: usize = 16;

/// Named, immutable byte strings. A name has the form `LINE/FILE`.
pub(crate) trait Storage: Send + Sync {
    /// Passes each name that begins with `prefix` to `visit`, with its size. After a line's first name, it may skip
    /// the files that sort before `first_file`.
    fn list(&self, prefix: &str, first_file: &str, visit: &mut dyn FnMut(&str, u64)) -> Result<(), Error>;
    /// Stores `bytes` bytes. The name appears only with all of them, and possibly even after an error.
    fn put(&self, name: &str, contents: &mut dyn Read, bytes: u64) -> Result<(), Error>;
    /// Returns `None` if there is no such name.
    fn get(&self, name: &str) -> Result<Option<Box<dyn Read>>, Error>;
    /// Succeeds also if there is no such name.
    fn delete(&self, name: &str) -> Result<(), Error>;
}

#[derive(Clone)]
pub(crate) struct Location(pub(crate) Arc<dyn Storage>);

pub(crate) type Lines = BTreeMap<LineName, Vec<Arc<Object>>>;

pub fn is_in_s3(path: &Path) -> bool {
    path.to_string_lossy().starts_with(S3_SCHEME)
}

/// Whether a path that may also name a backup file names an archive.
pub fn is_archive(path: &Path) -> bool {
    is_in_s3(path) || directory::lines_in(path).is_ok_and(|lines| !lines.is_empty())
}

impl Location {
    pub(crate) fn open(path: &Path) -> Result<Location, Error> {
        Ok(match path.to_string_lossy().strip_prefix(S3_SCHEME) {
            Some(rest) => Location(Arc::new(s3::Bucket::open(rest)?)),
            None => Location(Arc::new(directory::Directory(path.to_owned()))),
        })
    }

    /// Like [`Location::open`], for an archiver. It creates a directory, but no bucket.
    pub(crate) fn create(path: &Path) -> Result<Location, Error> {
        if !is_in_s3(path) {
            directory::prepare(path).map_err(Error::storage("prepare", &path.to_string_lossy()))?;
        }
        Location::open(path)
    }

    /// Lists the objects whose names begin with `prefix`.
    pub(crate) fn lines(&self, prefix: &str) -> Result<Lines, Error> {
        self.lines_from(prefix, Index(0))
    }

    /// Like [`Location::lines`], but may leave out objects that begin before `first`.
    pub(crate) fn lines_from(&self, prefix: &str, first: Index) -> Result<Lines, Error> {
        let mut lines = Lines::new();
        let mut newer = None;
        let first_file = format!("v{VERSION}_{:020}", first.0);
        self.0.list(prefix, &first_file, &mut |name, bytes| match Object::parse(name, bytes) {
            Ok(Some(object)) => lines.entry(object.line).or_default().push(Arc::new(object)),
            Ok(None) => {}
            Err(error) => newer = Some(error),
        })?;
        // Without those objects, the archive would seem to end earlier than it does.
        newer.map_or(Ok(lines), Err)
    }

    pub(crate) fn put(&self, object: &Object, stored: &mut dyn Read) -> Result<(), Error> {
        self.0.put(&object.to_string(), stored, object.stored_bytes)
    }

    pub(crate) fn get(&self, object: &Object) -> Result<Box<dyn Read>, Error> {
        self.0.get(&object.to_string())?.ok_or_else(|| Error::damaged(object, "it has just been deleted, as by --keep"))
    }

    /// Reads an object back, and compares it with its checksum.
    pub(crate) fn check(&self, object: &Object) -> Result<(), Error> {
        seal::Summed::new(self.get(object)?).check_rest(object)
    }

    pub(crate) fn delete(&self, object: &Object) -> Result<(), Error> {
        self.0.delete(&object.to_string())
    }
}
