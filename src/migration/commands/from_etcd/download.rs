//! Downloads and surveys a member's snapshot.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a file without a name is no file of a disk")]

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use etcd_format::{ReadArgs, Survey};
use protocol::Index;
use terminal::{ProgressLine, size};

use super::cluster::Voter;
use super::error::MoveError;

/// Digests the keys as of the revision `at`, by default the last one.
pub(crate) fn survey(voter: &mut Voter, at: Option<Index>) -> Result<Survey, MoveError> {
    let name = format!("the snapshot of {}", voter.name);
    let mut file = private_file().map_err(MoveError::Scratch)?;
    let mut progress = ProgressLine::default();
    let mut bytes = 0;
    let mut write_error = None;
    // The token may have expired during the download from another member.
    voter.connection.log_in()?;
    // The member catches up by this call, so that its snapshot has all that any earlier one had.
    voter.connection.alarms()?;
    let downloaded = voter.connection.snapshot(&mut |piece, remaining| {
        bytes += piece.len() as u64;
        progress.update(|_| {
            format!("downloading {name:.40}: {} of {}", size(bytes), size(bytes.saturating_add(remaining)))
        });
        file.write_all(piece).map_err(|error| write_error.insert(error).kind().into())
    });
    progress.clear();
    if let Some(error) = write_error {
        return Err(MoveError::Scratch(error));
    }
    downloaded?;
    let mut read_at = |offset, buffer: &mut [u8]| file.read_exact_at(buffer, offset);
    Ok(etcd_format::survey_at(&mut read_at, bytes, Path::new(&name), ReadArgs::default(), at)?)
}

/// Creates a file for secrets. The file loses its name while it is empty, so not even SIGKILL leaves data behind.
fn private_file() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("raftkv-move-{:016x}", raftkv::system::random()?));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}
