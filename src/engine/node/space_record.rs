//! The file `space`, in which a node records the needs of others across a restart (C-41b, C-41d). Without it, the
//! history would outgrow a member that is down, and the log would be compacted before an archiver has reconnected.
//!
//! ```text
//! raftkv space 1
//! volume 2 815 3 47185920    another member, its disk id, its start count, and its largest possible snapshot
//! holder 8402711936520417    a client that holds the log
//! end 5f1d22ab               CRC-32C of the lines above
//! ```
//!
//! A sole member without holders has no such file.

use std::path::{Path, PathBuf};

use base::disk::{Disk, Failed};
use protocol::disk::MemberVolume;
use protocol::{Incarnation, NodeId};

use super::text_file;

const NAME: &str = "space";
const HEAD: &str = "raftkv space 1\n";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) volumes: Vec<MemberVolume>,
    pub(super) holders: Vec<u64>,
}

pub(super) struct SpaceRecord {
    disk: Disk,
    dir: PathBuf,
    stored: Needs,
}

impl SpaceRecord {
    /// A damaged file is ignored, because members and archivers report anew.
    pub(super) fn open(disk: Disk, dir: &Path) -> SpaceRecord {
        let lines = text_file::read(&disk, &dir.join(NAME)).ok().flatten();
        SpaceRecord { disk, dir: dir.to_owned(), stored: lines.as_deref().and_then(parse).unwrap_or_default() }
    }

    pub(super) fn stored(&self) -> &Needs {
        &self.stored
    }

    /// Writes the file if the needs have changed.
    pub(super) fn store(&mut self, needs: Needs) -> Result<(), Failed> {
        if needs == self.stored {
            return Ok(());
        }
        if needs == Needs::default() {
            // A file that stays costs some space after the next start, until the others have reported.
            let _ = self.disk.unlink(&self.dir.join(NAME));
        } else {
            let mut lines = HEAD.to_owned();
            for MemberVolume { node, incarnation: Incarnation(disk), starts, snapshot_max } in &needs.volumes {
                lines += &format!("volume {node} {disk} {starts} {snapshot_max}\n");
            }
            lines.extend(needs.holders.iter().map(|holder| format!("holder {holder}\n")));
            text_file::write(&self.disk, &self.dir, NAME, lines)?;
        }
        self.stored = needs;
        Ok(())
    }
}

fn parse(lines: &str) -> Option<Needs> {
    let mut needs = Needs::default();
    for line in lines.strip_prefix(HEAD)?.lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["volume", node, disk, starts, bytes] => needs.volumes.push(MemberVolume {
                node: NodeId(node.parse().ok()?),
                incarnation: Incarnation(disk.parse().ok()?),
                starts: starts.parse().ok()?,
                snapshot_max: bytes.parse().ok()?,
            }),
            ["holder", holder] => needs.holders.push(holder.parse().ok()?),
            _ => return None,
        }
    }
    Some(needs)
}
