//! Scratch directories. A benchmark empties or removes a directory only if a benchmark created its contents, whatever
//! `--dir` says.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// The marker file that identifies a benchmark's directory.
const MARK: &str = "made-by-raftkv-bench";

/// Creates a scratch directory, or empties one left by an earlier benchmark. Fails if the directory has files but no
/// marker, because those files are not ours to remove.
pub(crate) fn claim(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mark = dir.join(MARK);
    let names = fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()?;
    if !names.is_empty() && !mark.exists() {
        let text = format!(
            "{} contains files that no benchmark created and was left unchanged: name a directory that is empty or does not exist",
            dir.display()
        );
        return Err(io::Error::new(ErrorKind::AlreadyExists, text));
    }
    fs::write(&mark, "The next benchmark that uses this directory removes its contents.\n")?;
    for path in names.iter().filter(|path| **path != mark) {
        match fs::symlink_metadata(path)?.is_dir() {
            true => fs::remove_dir_all(path)?,
            false => fs::remove_file(path)?,
        }
    }
    Ok(())
}

/// Syncs the directory's file system, so that pending writeback does not disturb the next measurement.
pub(crate) fn settle(dir: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(dir)?)?)
}

/// Removes a directory that [`claim`] prepared.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    claim(dir)?; // empties the directory if it is still ours
    fs::remove_file(dir.join(MARK))?;
    match fs::remove_dir(dir) {
        // The working directory cannot be removed as `.`. It is empty now, which is enough.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_files_are_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let (theirs, own) = (dir.path().join("theirs"), dir.path().join("a/b/own"));
        fs::create_dir_all(&theirs).expect("a directory");
        fs::write(theirs.join("precious"), "for years").expect("a file");
        for refused in [claim(&theirs), remove(&theirs)] {
            let error = refused.expect_err("it is not ours");
            assert_eq!(error.kind(), ErrorKind::AlreadyExists);
            assert!(error.to_string().contains("name a directory that is empty"), "{error}");
        }
        assert_eq!(fs::read(theirs.join("precious")).expect("it is there"), b"for years");

        claim(&own).expect("it is made");
        fs::create_dir(own.join("node-0")).expect("a directory");
        fs::write(own.join("node-0/log"), "x").expect("a file");
        std::os::unix::fs::symlink(&theirs, own.join("link")).expect("a link");
        claim(&own).expect("it is emptied");
        assert_eq!(fs::read_dir(&own).expect("it is there").count(), 1, "only the mark is left");
        assert!(theirs.join("precious").exists(), "links are not followed");
        remove(&own).expect("it is removed");
        assert!(!own.exists());
        claim(&own).expect("one that is gone is made again");
    }
}
