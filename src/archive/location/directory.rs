//! An archive in a directory, with a subdirectory for each line. Only their owner can read the files.

use std::collections::BinaryHeap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::Index;
use s3::Names;

use super::Storage;
use crate::Error;
use crate::object::{LineName, Object};

const PARTIAL: &str = ".partial";
/// An unfinished file that has not changed for this long is no other archiver's work in progress.
const ABANDONED: Duration = Duration::from_secs(3_600);

pub(super) struct Directory(pub(super) PathBuf);

/// The names of the subdirectories that are lines.
pub(super) fn lines_in(path: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names = names.collect::<io::Result<Vec<String>>>()?;
    Ok(names.into_iter().filter(|name| LineName::parse(name).is_some()).collect())
}

/// Creates the directory, and removes the files that killed archivers have left unfinished.
pub(super) fn prepare(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    notation::sync_directory(&path.join(".."))?;
    for line in lines_in(path)? {
        for entry in fs::read_dir(path.join(line))?.flatten() {
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            if entry.file_name().to_string_lossy().ends_with(PARTIAL) && age() > Some(ABANDONED) {
                // It only takes space.
                let _ = fs::remove_file(entry.path());
            }
        }
    }
    Ok(())
}

impl Directory {
    /// The names in a line's directory, in no order.
    fn names_in<'a>(&self, line: &'a str) -> io::Result<impl Iterator<Item = io::Result<String>> + use<'a>> {
        let entries = fs::read_dir(self.0.join(line))?;
        Ok(entries.map(move |entry| Ok([line, "/", &entry?.file_name().to_string_lossy()].concat())))
    }

    fn visit_all(&self, names: Names<'_>, visit: &mut dyn FnMut(&str, u64)) -> io::Result<()> {
        let size = |name: &str| unless_missing(fs::metadata(self.0.join(name)).map(|file| file.len()));
        let mut first = BinaryHeap::new();
        let may_have_names = |line: &&String| Names { before: None, ..names }.contains(&format!("{line}/~"));
        for line in lines_in(&self.0)?.iter().filter(may_have_names) {
            // A pass may miss a new chunk and see the next, as if one were lost. So a first pass fixes the end.
            let last = self.names_in(line)?.try_fold(String::new(), |last, name| name.map(|name| name.max(last)))?;
            for name in self.names_in(line)? {
                let name = name?;
                let is_full = Some(first.len()) == names.count_max;
                let is_too_late = name > last || is_full && first.peek().is_some_and(|(latest, _)| name > *latest);
                if is_too_late || !names.contains(&name) {
                    continue;
                }
                let Some(bytes) = size(&name)? else { continue };
                if is_full {
                    first.pop();
                }
                match names.count_max {
                    Some(_) => first.push((name, bytes)),
                    None => visit(&name, bytes),
                }
            }
        }
        first.into_sorted_vec().iter().for_each(|(name, bytes)| visit(name, *bytes));
        Ok(())
    }

    fn write(&self, path: &Path, contents: &mut dyn Read) -> io::Result<()> {
        let line = path.parent().expect("a name has a line");
        // The archive's own directory is not created again: it may be a mount that has gone.
        match DirBuilder::new().mode(0o700).create(line) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            Err(_) => {}
            Ok(()) => notation::sync_directory(&self.0)?,
        }
        let (file, partial) = tempfile::Builder::new().suffix(PARTIAL).tempfile_in(line)?.into_parts();
        let mut out = notation::LargeFile::new(file);
        io::copy(contents, &mut out)?;
        out.file.sync_all()?;
        partial.persist(path)?;
        notation::sync_directory(line)
    }
}

impl Storage for Directory {
    fn list(&self, names: Names<'_>, visit: &mut dyn FnMut(&str, u64)) -> Result<(), Error> {
        self.visit_all(names, visit).map_err(Error::storage("list", &self.0.to_string_lossy()))
    }

    fn can_seek(&self) -> bool {
        false
    }

    fn last_base(&self, line: LineName) -> Result<Option<Index>, Error> {
        let line = line.to_string();
        let names = self.names_in(&line).map_err(Error::storage("list", &self.0.to_string_lossy()))?;
        let bases = names.map_while(Result::ok).filter(|name| name.contains("_base_"));
        Ok(bases.filter_map(|name| Some(Object::parse(&name, 0).ok()??.from.index)).max())
    }

    fn put(&self, name: &str, contents: &mut dyn Read, _: u64) -> Result<(), Error> {
        self.write(&self.0.join(name), contents).map_err(Error::storage("write to", &self.0.to_string_lossy()))
    }

    fn get(&self, name: &str) -> Result<Option<Box<dyn Read>>, Error> {
        let file = unless_missing(File::open(self.0.join(name))).map_err(Error::storage("open", name))?;
        Ok(file.map(|file| Box::new(file) as Box<dyn Read>))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        unless_missing(fs::remove_file(self.0.join(name))).map(drop).map_err(Error::storage("delete", name))
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_has_no_hole_although_chunks_arrive_meanwhile_c191() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("00000000000000ab")).expect("created");
        let name = |number: usize| format!("00000000000000ab/v1_{number:0200}");
        let create = |number| drop(File::create(dir.path().join(name(number))).expect("created"));
        (0..400).for_each(create);
        let mut listed = Vec::new();
        let listing = Directory(dir.path().to_owned()).list(Names::default(), &mut |name, _| {
            (400..450).filter(|_| listed.is_empty()).for_each(create);
            listed.push(name.to_owned());
        });
        listing.expect("listed");
        listed.sort();
        assert!(listed.len() >= 400 && listed.iter().enumerate().all(|(number, each)| *each == name(number)));
    }
}
