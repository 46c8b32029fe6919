//! The owner of restored files. They get that of the existing directory in which they are created, because a restore
//! by root would otherwise leave files that the server's user cannot open.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

/// Gives the files in `dir` whose names `is_restored` selects, and the directories from there up to `place`, to the
/// owner of `place`.
///
/// A user who may not give files away keeps them, and is taken to be the server's. Such a user writes into root's
/// directories by group or as anyone, as in `/tmp` or on a pod's volume with `fsGroup`.
pub(crate) fn give_to_owner_of(place: &Path, dir: &Path, is_restored: fn(&Path) -> bool) -> io::Result<()> {
    let owner = fs::metadata(place)?;
    let names = fs::read_dir(dir)?.map(|file| Ok(file?.file_name().into())).collect::<io::Result<Vec<PathBuf>>>()?;
    let files = names.iter().filter(|name| is_restored(name)).map(|name| dir.join(name));
    let created = dir.ancestors().take_while(|above| *above != place && *above != Path::new(""));
    for path in files.chain(created.map(Path::to_owned)) {
        let found = fs::symlink_metadata(&path)?;
        let is_ours = found.is_file() || found.is_dir();
        if !is_ours || (found.uid(), found.gid()) == (owner.uid(), owner.gid()) {
            continue;
        }
        match chown(&path, Some(owner.uid()), Some(owner.gid())) {
            // An owner is invalid if it has no id in this user namespace.
            Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => {}
            changed => changed?,
        }
    }
    Ok(())
}
