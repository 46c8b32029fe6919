//! Reads of the history: a key's versions, and the history's extent.

use protocol::history::{HistoryStatus, Versions};
use protocol::reply::Reason;
use protocol::watch::Change;
use protocol::Index;

use super::{Refusal, Response, Service};
use crate::kv::{self, History, Pinned};
use crate::limits;

/// Runs a read of `revision` on the history, and explains a refusal.
pub(super) fn in_history<'p, T>(
    pinned: &'p Pinned<'_>,
    revision: Index,
    read: impl FnOnce(&History<'p>) -> Result<T, kv::Refusal>,
) -> Result<T, Refusal> {
    let history = pinned.history().ok_or_else(|| Refusal::Expired(Reason::HistoryOff, "history is off".into()))?;
    read(&history).map_err(|why| match why {
        kv::Refusal::FutureRevision => Refusal::invalid(
            Reason::FutureRevision,
            format!("revision {revision} does not exist yet; the newest is {}", pinned.applied()),
        ),
        _ => {
            let text = format!("revision {revision} has been compacted; the oldest is {}", history.bounds().compacted);
            Refusal::Expired(Reason::Compacted, text.into())
        }
    })
}

impl Service {
    /// Returns one page of the versions of `key`, starting at `from`, or at the newest if that is 0.
    pub(super) fn versions<'p>(&mut self, key: &[u8], from: Index, pinned: &'p Pinned<'_>) -> Response<'p> {
        let from = if from == Index(0) { pinned.applied() } else { from };
        let page = in_history(pinned, from, |history| {
            let (mut page, mut bytes) = (Versions { compacted: history.bounds().compacted, ..Versions::default() }, 0);
            for what in history.versions(key, from)? {
                if bytes >= limits::PAGE_BYTES_MAX {
                    // The oldest version may have been written before the compaction revision.
                    page.resume = what.revision().max(history.bounds().first());
                    break;
                }
                bytes += Change { key: &[], what }.encoded_len();
                page.changes.push(what);
            }
            Ok(page)
        });
        self.scans.visited += page.as_ref().map_or(0, |page| page.changes.len() as u64);
        page.map_or_else(Response::Refused, |versions| Response::Versions { versions, revision: pinned.applied() })
    }

    /// Returns the extent of the history. Its revisions are those of `pinned`, and its sizes may be slightly older.
    pub(super) fn history_status(&self, pinned: &Pinned<'_>) -> HistoryStatus {
        let (published, mut status) = (self.published.history(self.now), HistoryStatus::default());
        if let Some(history) = pinned.history() {
            status = published;
            (status.is_on, status.compacted, status.revision) =
                (true, history.bounds().compacted, history.store_revision());
        }
        status.bytes_max = published.bytes_max;
        status
    }
}
