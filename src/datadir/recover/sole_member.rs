//! Finds out whether a stopped node is the only member of its cluster.

use std::path::Path;

use base::disk::Disk;
use protocol::format::Member;
use storage::wal::OfflineDirectory;

use super::{RecoverError, Survivor};

/// Returns the node in `dir` if it has founded its cluster alone, and no other has joined. Fails if a node runs there.
pub fn sole_member(dir: &Path) -> Result<Option<Member>, RecoverError> {
    let disk = Disk::real();
    // The meta files rule out most clusters, without a reading of the log.
    let identity = OfflineDirectory::open(&disk, dir)?.and_then(|directory| directory.meta().identity.clone());
    if identity.is_none_or(|identity| identity.members.len() > 1) {
        return Ok(None);
    }
    let survivor = Survivor::open(&disk, dir)?;
    let mut members = match survivor.changed() {
        Some(changed) => changed.members().cloned().collect(),
        None => survivor.voters(),
    };
    Ok(members.pop().filter(|_| members.is_empty()))
}
