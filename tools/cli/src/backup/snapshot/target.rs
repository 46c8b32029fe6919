//! The destination of a backup: standard output, or a file that is renamed into place once it is complete and durable.
//!
//! A save writes to `NAME.partial`, and locks that file. The lock shows whether the file was left by a killed save, so
//! that the next one may reuse or remove it. A file system without locks cannot show that. There, a save uses only a
//! file that it has created itself.

use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, IsTerminal as _, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::exit_code;
use notation::LargeFile;
use protocol::reply::Effect;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::output::data;
use crate::output::report::Report;

pub(super) const PARTIAL: &str = ".partial";
/// Ample time for another save to remove an abandoned file that it has locked.
const REMOVAL_TIME: Duration = Duration::from_secs(1);

/// An open backup destination.
#[derive(Debug)]
pub(super) enum Target {
    /// Standard output.
    Pipe { file: File, is_empty: bool },
    File {
        /// The final path.
        path: PathBuf,
        /// The temporary path. The file is locked while it is written.
        partial: PathBuf,
        out: LargeFile,
        /// Whether the file has got its final path. Another save may then have the temporary one.
        is_renamed: Arc<AtomicBool>,
    },
}

/// The result of an attempt to lock a partial file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lock {
    Taken,
    /// Another process holds the lock.
    Busy,
    /// The previous holder has renamed or removed the file since it was opened.
    Gone,
    Unsupported,
}

impl Target {
    fn file(path: PathBuf, partial: PathBuf, file: File) -> Target {
        Target::File { path, partial, out: LargeFile::new(file), is_renamed: Arc::default() }
    }

    /// Opens the destination; `-` means standard output.
    pub(super) fn open(path: &Path) -> Result<Target, Report> {
        if path == Path::new("-") {
            if io::stdout().is_terminal() {
                return Err(Report::usage(
                    "a snapshot cannot be written to a terminal: name a file, or redirect the output with `|` or `>`",
                ));
            }
            return Ok(Target::Pipe { file: data::open().map_err(|error| not_piped(&error))?, is_empty: true });
        }
        if std::fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(Report::usage(format!(
                "`{}` is not a regular file; - writes to standard output",
                path.display()
            )));
        }
        let path = notation::behind_links(path).map_err(|error| not_written(path, &error))?;
        let partial = with_suffix(&path, PARTIAL);
        match open_partial(&path) {
            Ok(Some((partial, file))) => Ok(Target::file(path, partial, file)),
            Ok(None) => {
                Err(Report::local(format!("`{}` is being written by another save", partial.display()), Effect::None))
            }
            Err(error) => Err(not_written(&partial, &error)),
        }
    }

    /// Opens a destination that replaces no file. Returns `None` if another save has used or is using this path.
    pub(super) fn open_new(path: &Path) -> Result<Option<Target>, Report> {
        let partial = with_suffix(path, PARTIAL);
        let file = match create(&partial) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(None),
            file => file.map_err(|error| not_written(&partial, &error))?,
        };
        let mut locked = lock(&file, &partial);
        // The `--keep` of another save may have taken the new file for an abandoned one, and then removes it at once.
        // If the file stays, the file system calls every lock busy.
        if matches!(locked, Ok(Lock::Busy)) {
            std::thread::sleep(REMOVAL_TIME);
            locked = is_named(&file, &partial).map(|stays| if stays { Lock::Unsupported } else { Lock::Gone });
        }
        let is_free = match locked {
            Ok(Lock::Busy | Lock::Gone) => return Ok(None),
            // Only the creator of the partial file renames it, so no other save can create `path` from now on.
            Ok(Lock::Taken | Lock::Unsupported) => path.try_exists().map(|exists| !exists),
            Err(error) => Err(error),
        };
        let target = Target::file(path.to_owned(), partial, file);
        if matches!(is_free, Ok(true)) {
            return Ok(Some(target));
        }
        target.give_up();
        is_free.map(|_| None).map_err(|error| not_written(path, &error))
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Report> {
        match self {
            // Unlike in other commands, a closed pipe is an error here, because the reader has no complete backup.
            Target::Pipe { file, is_empty } => {
                *is_empty = false;
                file.write_all(bytes).map_err(|error| not_piped(&error))
            }
            Target::File { partial, out, .. } => out.write_all(bytes).map_err(|error| not_written(partial, &error)),
        }
    }

    /// Discards the bytes written so far. Returns false if some went to standard output, where that is impossible.
    pub(super) fn restart(&mut self) -> Result<bool, Report> {
        match self {
            Target::Pipe { is_empty, .. } => Ok(*is_empty),
            Target::File { partial, out, .. } => {
                empty(&out.file).map_err(|error| not_written(partial, &error))?;
                Ok(true)
            }
        }
    }

    /// Syncs the complete file and renames it to its final path.
    pub(super) fn finish(&mut self) -> Result<(), Report> {
        match self {
            Target::Pipe { file, .. } => data::settle(file).map_err(|error| not_piped(&error)),
            Target::File { path, partial, out, is_renamed } => {
                let dir = path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."));
                let named = out.file.sync_all().and_then(|()| std::fs::rename(&*partial, &*path));
                named.map_err(|error| not_written(path, &error))?;
                is_renamed.store(true, Ordering::Relaxed);
                notation::sync_directory(dir).map_err(|error| not_durable(path, &error))
            }
        }
    }

    /// Removes the partial file if a stop signal arrives. Backup names often contain a date, so a later backup might never overwrite the file.
    pub(super) fn give_up_on_signals(&self) {
        if let Some(remove) = self.removal() {
            crate::process::signals::before_stop(remove);
        }
    }

    /// Removes the partial file after a failure.
    pub(super) fn give_up(self) {
        if let Some(remove) = self.removal() {
            remove();
        }
    }

    /// Returns a function that removes the partial file. A file that stays only takes space, so failures are ignored.
    fn removal(&self) -> Option<impl FnOnce() + Send + 'static> {
        let Target::File { partial, is_renamed, .. } = self else { return None };
        let partial = partial.clone();
        let is_renamed = Arc::clone(is_renamed);
        Some(move || {
            if !is_renamed.load(Ordering::Relaxed) {
                let _ = std::fs::remove_file(partial);
            }
        })
    }
}

/// Returns an empty partial file for `path` that no other save uses, or `None` if another save is writing to `path`.
fn open_partial(path: &Path) -> io::Result<Option<(PathBuf, File)>> {
    let partial = with_suffix(path, PARTIAL);
    loop {
        let (file, is_new) = match create(&partial) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => match open_existing(&partial) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => (file?, false),
            },
            file => (file?, true),
        };
        match lock(&file, &partial) {
            Ok(Lock::Taken) => return empty(&file).map(|()| Some((partial, file))),
            Ok(Lock::Busy) => return Ok(None),
            Ok(Lock::Gone) => {}
            unlocked @ (Ok(Lock::Unsupported) | Err(_)) => {
                // A machine on which the share has locks would reuse an unlocked file with the usual name.
                drop(file);
                if is_new {
                    let _ = std::fs::remove_file(&partial);
                }
                unlocked?;
                let own = with_suffix(path, &format!(".{:016x}{PARTIAL}", RandomState::new().hash_one(())));
                return create(&own).map(|file| Some((own, file)));
            }
        }
    }
}

/// Creates a file that does not exist yet. Only its owner can read it, because it will hold every value.
fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

fn open_existing(path: &Path) -> io::Result<File> {
    // A link with this name would make the backup overwrite another file, and then take that link's place.
    OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(path)
}

/// Locks `file`, which was opened as `path`, without waiting.
fn lock(file: &File, path: &Path) -> io::Result<Lock> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => return Ok(Lock::Busy),
        // NFS returns the first of these if its server has no lock manager.
        Err(Errno::NOLCK | Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(Lock::Unsupported),
        Err(error) => return Err(error.into()),
    }
    Ok(if is_named(file, path)? { Lock::Taken } else { Lock::Gone })
}

/// Whether `path` still leads to `file`.
fn is_named(file: &File, path: &Path) -> io::Result<bool> {
    let ours = file.metadata()?;
    Ok(std::fs::metadata(path).is_ok_and(|named| (named.dev(), named.ino()) == (ours.dev(), ours.ino())))
}

/// Removes a partial file if its lock shows that no save is writing it.
pub(super) fn remove_if_abandoned(partial: &Path) {
    let Ok(file) = open_existing(partial) else { return };
    if matches!(lock(&file, partial), Ok(Lock::Taken)) {
        let _ = std::fs::remove_file(partial); // the next save tries again
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

fn empty(mut file: &File) -> io::Result<()> {
    file.set_len(0)?;
    io::Seek::rewind(&mut file)
}

fn not_piped(error: &io::Error) -> Report {
    not_written(Path::new("standard output"), error)
}

/// Reports a failure after the backup has got its name, and has replaced any older file.
fn not_durable(path: &Path, error: &io::Error) -> Report {
    let path = path.display();
    let what = format!("the backup {path} was saved, but its directory cannot be synced: {error}");
    let hint = "the file may not outlast a power failure: run `sync`, and check the directory's permissions";
    Report::local(what, Effect::Applied).with_hint(hint)
}

pub(super) fn not_written(path: &Path, error: &io::Error) -> Report {
    let full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    let report = Report::local(
        format!("the snapshot was not saved: {} cannot be written: {error}", path.display()),
        Effect::None,
    );
    match full {
        true => Report { name: "NO_SPACE".to_owned(), exit: exit_code::LIMIT, ..report },
        false => report,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let names = std::fs::read_dir(dir).expect("a directory");
        let mut names: Vec<_> =
            names.map(|name| name.expect("a name").file_name().into_string().expect("ours")).collect();
        names.sort();
        names
    }

    #[test]
    fn a_file_keeps_its_old_content_until_the_new_one_is_whole() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("backup");
        std::fs::write(&path, "old").expect("a file");
        let mut target = Target::open(&path).expect("it can be written");
        target.write(b"a part that is longer than the rest").expect("it can be written");
        assert!(target.restart().expect("it can be emptied"));
        target.write(b"new").expect("it can be written");
        assert_eq!(std::fs::read(&path).expect("a file"), b"old");
        let other = Target::open(&path).expect_err("it is being written");
        assert!(other.what.contains("another save"), "{}", other.what);
        target.finish().expect("it can be named");
        assert_eq!(std::fs::read(&path).expect("a file"), b"new");
        assert_eq!(std::fs::metadata(&path).expect("a file").mode() & 0o777, 0o600);
        assert_eq!(names(dir.path()), ["backup"]);
    }

    #[test]
    fn a_link_stays_and_the_file_behind_it_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name| dir.path().join(name);
        std::fs::write(at("backup"), "old").expect("a file");
        for link in ["latest", "other.partial"] {
            std::os::unix::fs::symlink("backup", at(link)).expect("a link");
        }
        let mut target = Target::open(&at("latest")).expect("it can be written");
        target.write(b"new").and_then(|()| target.finish()).expect("it can be written");
        assert!(Target::open(&at("other")).is_err());
        assert!(at("latest").is_symlink() && std::fs::read(at("backup")).expect("a file") == b"new");
    }

    #[test]
    fn a_new_path_goes_to_one_save_only() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("backup");
        let open = || Target::open_new(&path).expect("it can be written");
        let mut first = open().expect("the path is free");
        assert!(open().is_none());
        first.finish().expect("it can be named");
        assert!(open().is_none());
        assert_eq!(names(dir.path()), ["backup"]);

        let _replacing = Target::open(&path).expect("it can be written");
        first.give_up();
        assert_eq!(names(dir.path()), ["backup", "backup.partial"], "that file belongs to the later save");
    }

    #[test]
    fn a_failed_save_leaves_no_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("backup");
        // A partial file left by a killed process is overwritten.
        std::fs::write(dir.path().join("backup.partial"), "a part").expect("a file");
        let mut target = Target::open(&path).expect("it can be written");
        target.write(b"x").expect("it can be written");
        assert_eq!(std::fs::read(dir.path().join("backup.partial")).expect("a file"), b"x");
        target.give_up();
        assert_eq!(names(dir.path()), Vec::<String>::new());
        let error = Target::open(dir.path()).expect_err("a directory");
        assert_eq!(error.exit, exit_code::USAGE);
        let error = Target::open(&dir.path().join("missing/backup")).expect_err("no directory");
        assert!(error.what.contains("cannot be written"), "{}", error.what);
    }
}
