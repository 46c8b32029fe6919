//! Remembers the member with the smallest volume, if that is smaller than this node's (C-41). Otherwise a restart would
//! let the history outgrow a member that is down.
//!
//! ```text
//! raftkv smaller-volume 1
//! 2 47185920                the member's id, and the largest snapshot that its volume can sustain
//! end 5f1d22ab              CRC-32C of the lines above
//! ```

use std::path::{Path, PathBuf};

use protocol::NodeId;

use super::text_file;
use crate::disk::{Disk, Failed};
use crate::replica::MemberVolume;

const NAME: &str = "smaller-volume";
const HEAD: &str = "raftkv smaller-volume 1\n";

pub(super) struct SmallerVolume {
    disk: Disk,
    dir: PathBuf,
    /// The contents of the file.
    stored: Option<MemberVolume>,
}

impl SmallerVolume {
    pub(super) fn new(disk: Disk, dir: &Path) -> SmallerVolume {
        SmallerVolume { disk, dir: dir.to_owned(), stored: None }
    }

    /// The volume that an earlier process has stored. A damaged file is ignored, because the member reports anew.
    pub(super) fn load(&mut self) -> Option<MemberVolume> {
        self.stored = self.read();
        self.stored
    }

    fn read(&self) -> Option<MemberVolume> {
        let lines = text_file::read(&self.disk, &self.dir.join(NAME)).ok()??;
        let (node, bytes) = lines.strip_prefix(HEAD)?.trim_end().split_once(' ')?;
        Some(MemberVolume { node: NodeId(node.parse().ok()?), snapshot_max: bytes.parse().ok()? })
    }

    /// Stores the volume that the replica names now, if that has changed.
    pub(super) fn follow(&mut self, volume: Option<MemberVolume>) -> Result<(), Failed> {
        match volume {
            _ if volume == self.stored => {}
            Some(MemberVolume { node, snapshot_max }) => {
                text_file::write(&self.disk, &self.dir, NAME, format!("{HEAD}{node} {snapshot_max}\n"))?;
            }
            // A file that stays only limits the history until the member reports.
            None => _ = self.disk.unlink(&self.dir.join(NAME)),
        }
        self.stored = volume;
        Ok(())
    }
}
