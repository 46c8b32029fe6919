//! The files of etcd. This crate recognises and reads a snapshot or a member's database, and finds what raftkv cannot
//! keep of it. It knows no data directory of raftkv: restores, takeovers and the checks before a move all build on it.
#![forbid(unsafe_code)]

pub mod bolt;
mod buckets;
mod cluster;
mod error;
mod etcd_freeze;
mod footprint;
mod key_index;
pub mod limits;
mod member_file;
mod obstacle;
pub mod placeholder;
mod recent;
mod records;
mod salts;
mod summary;
mod users;

use std::io::{Cursor, IsTerminal as _, Read, Write as _};
use std::path::Path;

use base::disk::{Disk, File};
use protocol::Index;
use storage::snapshot::ForeignState;

use crate::limits::RESTORE_ETCD_REVISIONS_SKIPPED;
use bolt::{Hash, RECOGNISED_BY, ReadAt, ReadError, is_bolt};
pub use buckets::{KeysDigest, read as read_buckets};
pub use cluster::{Alarm, StoredCluster, StoredMember};
pub use error::{FileError, Unusable};
pub use etcd_freeze::Freeze;
pub use footprint::{Footprint, NodeLimits};
pub use member_file::FrozenFile;
pub use obstacle::Obstacle;
pub use recent::MovedHistory;
pub use salts::{Passwords, Substitutes};
pub use summary::{EtcdSummary, Survey};

/// Progress is shown each time this many more bytes have been read.
const PROGRESS_BYTES: u64 = 64 << 20;

/// The largest jump of the revisions. With any revision that etcd can reach, the sum fits a signed number of 64 bits.
pub const JUMP_MAX: u64 = 1_000_000_000_000_000_000;

/// The option of all commands that read a snapshot of etcd.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct ReadArgs {
    /// Accept a file of etcd without a valid SHA-256, such as a member's own `db`; it may lack writes or be damaged
    #[arg(long)]
    pub skip_hash_check: bool,
}

/// The options for restoring a snapshot of etcd.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct RestoreArgs {
    /// For a snapshot of etcd: the number of revisions to skip; 0 only for the first restore from a stopped etcd
    /// [default: 1000000000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=JUMP_MAX))]
    pub bump_revision: Option<u64>,
    #[command(flatten)]
    pub read: ReadArgs,
}

impl ReadArgs {
    /// The number of bytes that are read only for the hash of a file of this size.
    fn hashed(self, bytes: u64) -> u64 {
        bytes * u64::from(!self.skip_hash_check)
    }

    fn hash(self) -> Hash {
        if self.skip_hash_check { Hash::Ignored } else { Hash::Required }
    }
}

impl RestoreArgs {
    pub fn jump(self) -> u64 {
        self.bump_revision.unwrap_or(RESTORE_ETCD_REVISIONS_SKIPPED)
    }
}

/// Opens the file, if it is in etcd's format.
pub fn open(disk: &Disk, path: &Path) -> Option<File> {
    let mut start = [0; RECOGNISED_BY];
    disk.open_to_read(path).ok().filter(|file| file.read_at(0, &mut start).is_ok() && is_bolt(&start))
}

/// Reads and checks the whole file. Returns `None` if it is not in etcd's format, or cannot be opened.
///
/// The keys are those at the revision `until`, or else at the file's last. The state keeps the file's last revision, its
/// leases and its users (C-156). The second result is the first revision at which the file can be read.
pub fn read(
    disk: &Disk,
    path: &Path,
    args: ReadArgs,
    until: Option<Index>,
) -> Result<Option<(ForeignState, Index)>, FileError> {
    let Some(file) = open(disk, path) else { return placeholder::refuse(disk, path).map(|()| None) };
    read_file(&file, path, args, until.unwrap_or(Index(u64::MAX))).map(Some)
}

/// Like [`read`], but keeps no values, and returns the obstacles instead of failing.
pub fn survey(disk: &Disk, path: &Path, args: ReadArgs) -> Result<Option<Survey>, FileError> {
    let Some(file) = open(disk, path) else { return placeholder::refuse(disk, path).map(|()| None) };
    let bytes = file.size().map_err(FileError::io("read", path))?;
    survey_at(&mut |offset, buffer| file.read_at(offset, buffer), bytes, path, args, None).map(Some)
}

/// Like [`survey`], for a file that has no path. Errors call it `name`. [`Survey::keys`] is for the revision `at`, or
/// else for the file's last.
pub fn survey_at(
    read_at: ReadAt<'_>,
    bytes: u64,
    name: &Path,
    args: ReadArgs,
    at: Option<Index>,
) -> Result<Survey, FileError> {
    with_progress(read_at, args.hashed(bytes) + bytes, |read_at| Survey::read(read_at, bytes, args, at))
        .map_err(|error| unreadable(name, error))
}

/// Like [`read`], but returns a summary, and the revisions at which the file can be read.
pub fn summarise(disk: &Disk, path: &Path, args: ReadArgs) -> Result<Option<(EtcdSummary, [Index; 2])>, FileError> {
    match survey(disk, path, args)? {
        Some(survey) if !survey.obstacles.is_empty() => Err(unreadable(path, ReadError::Unsupported(survey.obstacles))),
        survey => Ok(survey.map(|survey| (survey.summary, survey.history))),
    }
}

/// Reads only the few pages that describe the cluster, and checks no hash.
pub fn read_cluster(disk: &Disk, path: &Path) -> Result<StoredCluster, FileError> {
    let file = disk.open_to_read(path).map_err(FileError::io("open", path))?;
    let bytes = file.size().map_err(FileError::io("read", path))?;
    let mut read_at = |offset, buffer: &mut [u8]| file.read_at(offset, buffer);
    let opened = bolt::File::open(&mut read_at, bytes, Hash::Ignored);
    opened.and_then(|mut file| cluster::read(&mut file)).map_err(|error| unreadable(path, error))
}

fn read_file(file: &File, path: &Path, args: ReadArgs, until: Index) -> Result<(ForeignState, Index), FileError> {
    let bytes = file.size().map_err(FileError::io("read", path))?;
    let read = |read_at: ReadAt<'_>| buckets::read_until(read_at, bytes, args.hash(), until);
    with_progress(&mut |offset, buffer| file.read_at(offset, buffer), args.hashed(bytes) + 2 * bytes, read)
        .map_err(|error| unreadable(path, error))
}

/// Runs `read`, which reads about `bytes` in all, and shows on a terminal how far it has come.
fn with_progress<T>(read_at: ReadAt<'_>, bytes: u64, read: impl FnOnce(ReadAt<'_>) -> T) -> T {
    let is_shown = std::io::stderr().is_terminal();
    let mut done = 0;
    let result = read(&mut |offset, buffer| {
        let before = done;
        done += buffer.len() as u64;
        if is_shown && done / PROGRESS_BYTES > before / PROGRESS_BYTES {
            let _ = write!(std::io::stderr(), "reading the snapshot of etcd: {} %\r", (100 * done / bytes).min(99));
        }
        read_at(offset, buffer)
    });
    if is_shown && done >= PROGRESS_BYTES {
        let _ = write!(std::io::stderr(), "{:40}\r", "");
    }
    result
}

fn unreadable(path: &Path, error: ReadError) -> FileError {
    match error {
        ReadError::NoHash => Unusable::WithoutHash(path.to_owned()).into(),
        ReadError::Io(error) => FileError::io("read", path)(error),
        ReadError::Damaged(0, why) => Unusable::Damaged(format!("{} is damaged: {why}", path.display())).into(),
        ReadError::Damaged(offset, why) => {
            Unusable::Damaged(format!("{} is damaged at byte {offset}: {why}", path.display())).into()
        }
        ReadError::Unsupported(obstacles) => {
            let lines: Vec<String> = obstacles.iter().map(|obstacle| format!("\n- {obstacle}")).collect();
            Unusable::Unsupported(format!("{} cannot be restored:{}", path.display(), lines.concat())).into()
        }
    }
}

/// Refuses a snapshot of etcd that arrives as a stream, because its pages are read out of order. Returns any other stream whole.
pub fn refuse_stream(mut stream: Box<dyn Read>) -> Result<Box<dyn Read>, FileError> {
    let mut start = Vec::new();
    (&mut stream)
        .take(RECOGNISED_BY as u64)
        .read_to_end(&mut start)
        .map_err(FileError::io("read", Path::new("the input")))?;
    if is_bolt(&start) {
        return Err(Unusable::Stream.into());
    }
    Ok(Box::new(Cursor::new(start).chain(stream)))
}
