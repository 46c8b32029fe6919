//! The place where an archive's objects are: a directory, or a prefix in a bucket of S3.

mod bucket;
mod cache;
mod directory;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use protocol::Index;
use s3::{InstanceRole, Names};

use crate::object::{LineName, Object};
use crate::{Error, seal};
pub(crate) use cache::Cache;

/// An archiver repeats its work for ever, and has to follow the log and report the failure in between.
const ARCHIVER_RETRY_TIME: Duration = Duration::from_secs(2);
/// The most objects that are read at once.
pub(crate) const PARALLELISM: usize = s3::CONNECTIONS_MAX;

/// Named, immutable byte strings. A name has the form `LINE/FILE`.
pub(crate) trait Storage: Send + Sync {
    /// Passes the selected names to `visit`, with their sizes. They are in order if their number is limited.
    fn list(&self, names: Names<'_>, visit: &mut dyn FnMut(&str, u64)) -> Result<(), Error>;
    /// Whether `list` reads only the selected names, so that several short listings cost no more than a long one.
    fn can_seek(&self) -> bool {
        true
    }
    /// The revision of a line's last base, if one pass over the names finds it faster than a search by `list` would.
    fn last_base(&self, _line: LineName) -> Result<Option<Index>, Error> {
        Ok(None)
    }
    /// Stores `bytes` bytes. The name appears only with all of them, and possibly even after an error.
    fn put(&self, name: &str, contents: &mut dyn Read, bytes: u64) -> Result<(), Error>;
    /// Returns `None` if there is no such name.
    fn get(&self, name: &str) -> Result<Option<Box<dyn Read>>, Error>;
    /// Succeeds also if there is no such name.
    fn delete(&self, name: &str) -> Result<(), Error>;
}

/// The result of a listing.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) objects: Vec<Arc<Object>>,
    /// The last name, if the listing has ended at [`Names::count_max`].
    pub(crate) resume: Option<String>,
}

#[derive(Clone)]
pub(crate) struct Location(pub(crate) Arc<dyn Storage>);

pub(crate) type Lines = BTreeMap<LineName, Vec<Arc<Object>>>;

pub fn is_in_s3(path: &Path) -> bool {
    path.to_string_lossy().starts_with(s3::SCHEME)
}

/// Whether a path that may also name a backup file names an archive.
pub fn is_archive(path: &Path) -> bool {
    is_in_s3(path) || directory::lines_in(path).is_ok_and(|lines| !lines.is_empty())
}

impl Location {
    pub(crate) fn open(path: &Path, role: InstanceRole) -> Result<Location, Error> {
        Location::with_retries(path, role, s3::RETRY_TIME)
    }

    fn with_retries(path: &Path, role: InstanceRole, retry_time: Duration) -> Result<Location, Error> {
        Ok(match path.to_string_lossy().strip_prefix(s3::SCHEME) {
            Some(rest) => Location(Arc::new(s3::Bucket::open(rest, role, retry_time)?)),
            None => Location(Arc::new(directory::Directory(path.to_owned()))),
        })
    }

    /// Like [`Location::open`], for an archiver. It creates a directory, but no bucket.
    pub(crate) fn create(path: &Path, role: InstanceRole) -> Result<Location, Error> {
        if !is_in_s3(path) {
            directory::prepare(path).map_err(Error::storage("prepare", &path.to_string_lossy()))?;
        }
        Location::with_retries(path, role, ARCHIVER_RETRY_TIME)
    }

    /// Lists the objects whose names begin with `prefix`.
    pub(crate) fn lines(&self, prefix: &str) -> Result<Lines, Error> {
        let mut lines = Lines::new();
        for object in self.page(Names { prefix, ..Names::default() })?.objects {
            lines.entry(object.line).or_default().push(object);
        }
        Ok(lines)
    }

    pub(crate) fn page(&self, names: Names<'_>) -> Result<Page, Error> {
        let mut page = Page::default();
        let mut count = 0;
        let mut newer = None;
        self.0.list(names, &mut |name, bytes| {
            count += 1;
            page.resume = (Some(count) == names.count_max).then(|| name.to_owned());
            match Object::parse(name, bytes) {
                Ok(object) => page.objects.extend(object.map(Arc::new)),
                Err(error) => newer = Some(error),
            }
        })?;
        // Without those objects, the archive would seem to end earlier than it does.
        newer.map_or(Ok(page), Err)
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
