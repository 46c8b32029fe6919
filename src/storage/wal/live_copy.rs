//! The first start from a live copy, and the mark that a short copy keeps (C-225, C-280).
//!
//! A start replaces the copied end mark by its own. If the copied mark is ahead of the log, it is the only proof that
//! acknowledged entries are missing, so it is first renamed to [`KEPT_MARK`]. It stays there until the log reaches it.
//! Version 0.7.0 ignores that file, and moves it with the segments because of its name.
#![forbid(unsafe_code)]

use std::io::ErrorKind;
use std::path::Path;

use base::disk::Disk;
use protocol::EntryId;

use super::end_mark::{EndEvidence, EndMark, Occasion};
use super::record::Owner;
use super::{Wal, WalError};
use crate::losses::{self, Cause};

/// The file with the end mark of a short copy's original.
pub const KEPT_MARK: &str = "log-original.mark";

/// The last entry in the kept mark, unless that is missing or damaged.
pub(super) fn kept_mark(disk: &Disk, dir: &Path, owner: Owner) -> Result<Option<EntryId>, WalError> {
    Ok(EndMark::read(disk, &dir.join(KEPT_MARK), owner)?.map(|(mark, _)| mark.last))
}

/// Whether the file of the kept mark exists, even if it is damaged.
pub(super) fn has_kept_mark(disk: &Disk, dir: &Path) -> bool {
    !disk.open_to_read(&dir.join(KEPT_MARK)).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

impl Wal {
    /// Reads the kept mark. A damaged one refuses the start, because nothing else knows what the node must not vote
    /// for.
    pub(super) fn read_kept_mark(&mut self, owner: Owner) -> Result<(), WalError> {
        self.kept_mark = kept_mark(&self.disk, &self.dir, owner)?;
        if self.kept_mark.is_some() || !has_kept_mark(&self.disk, &self.dir) {
            return Ok(());
        }
        Err(WalError::refused(format!(
            "{} is damaged. This node runs on a copy that lacks writes, and that file kept it from voting for a log \
             without them. Remove the file once the other voters have a leader. If they cannot elect one, first run \
             `raftkv recover plan` on the directories of all members, then remove the file and follow that plan",
            self.dir.join(KEPT_MARK).display()
        )))
    }

    /// Takes over a recovered log that ends at `last`. Returns the mark that restricts the node's vote, if any.
    pub(super) fn adopt(&mut self, last: EntryId, found: EndEvidence) -> Result<Option<EntryId>, WalError> {
        if let Some(copied) = found.mark.filter(|_| found.is_live_copy) {
            self.report_copy(last, copied.last);
            // A copy of a short copy has two marks, and the later one covers both.
            if copied.last > last && Some(copied.last) > self.kept_mark {
                self.keep_mark()?;
                self.kept_mark = Some(copied.last);
            }
            // Without a mark of its own, the directory would pass for a copy after any loss.
            self.write_mark(Occasion::Running)?;
        }
        self.drop_mark_if_reached();
        Ok(self.kept_mark)
    }

    fn report_copy(&self, last: EntryId, mark: EntryId) {
        // The copy's last entries may be ones that the original had replaced.
        let first = last.index.next().min(mark.index);
        let missing = match mark > last {
            true => format!("the entries {first} to {} are missing, and later ones may be", mark.index),
            false => format!("the entries from {} on may be missing", last.index.next()),
        };
        log::warn!(
            "{} was copied from a node that had not stopped cleanly, so it may lack acknowledged writes: {missing}",
            self.dir.display()
        );
        let loss = format!(
            "this node was started from a copy of a node that had not stopped cleanly. In that copy, {missing}. They \
             may have been acknowledged, and are lost unless every leader since has had them. Until all members have \
             run together, keep this warning, and start a member that is down only as `raftkv recover plan` says"
        );
        losses::record(&self.disk, &self.dir, Cause::Copy, mark.index, &loss);
    }

    /// Durably renames the end mark. That needs no space, and a crash leaves the mark under one of its two names.
    fn keep_mark(&self) -> Result<(), WalError> {
        let path = &self.mark_path;
        // The tool that has copied the file need not have synced it.
        self.disk.open_to_read(path).and_then(|file| file.sync()).map_err(WalError::sync(path))?;
        self.disk.rename(path, &self.dir.join(KEPT_MARK)).map_err(WalError::io("rename", path))?;
        self.disk.sync_dir(&self.dir).map_err(WalError::sync(&self.dir))
    }

    /// Removes the kept mark once the durable log has reached it. A removal that fails, or that a crash undoes, is
    /// repeated by the next start. The record of the loss stays, because entries after the mark may be gone.
    pub(super) fn drop_mark_if_reached(&mut self) {
        let Some(writer) = &self.writer else { return };
        if self.kept_mark.take_if(|mark| writer.last().id >= *mark).is_some() {
            let _ = self.disk.unlink(&self.dir.join(KEPT_MARK));
        }
    }
}
