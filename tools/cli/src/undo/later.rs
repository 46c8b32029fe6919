//! The keys that others have changed since a plan was made.
//!
//! A write is conditional on its key's revision. A missing key has none, so the condition holds again after someone has
//! created the key and removed it on purpose. Only the history shows that.

use std::collections::BTreeSet;

use client::{Index, Reason};

use super::cluster::Cluster;
use super::{Selection, failed};
use crate::output::report::Report;

pub(super) struct LaterChanges {
    /// The revision up to which the history has been read.
    seen: Index,
    pub(super) keys: BTreeSet<Vec<u8>>,
    /// The history has lacked some revisions since the plan, so `keys` may be incomplete.
    pub(super) has_gap: bool,
    /// Keys that the user may not read have changed too.
    pub(super) has_hidden: bool,
}

impl LaterChanges {
    pub(super) fn after(revision: Index) -> LaterChanges {
        LaterChanges { seen: revision, keys: BTreeSet::new(), has_gap: false, has_hidden: false }
    }

    /// Reads the changes up to the present. `own` are the revisions of the undo itself.
    pub(super) fn catch_up(
        &mut self,
        cluster: &mut dyn Cluster,
        selection: &Selection,
        own: &BTreeSet<Index>,
    ) -> Result<(), Report> {
        'history: loop {
            let history = cluster.history().map_err(failed)?;
            self.has_gap |= !history.is_on;
            if history.revision <= self.seen {
                return Ok(());
            }
            self.has_gap |= history.compacted > self.seen;
            let mut span = selection.span(self.seen.max(history.compacted), history.revision.max(history.compacted));
            loop {
                let page = match cluster.changes(span) {
                    Err(error) if matches!(error.reason, Reason::Compacted | Reason::HistoryOff) => continue 'history,
                    page => page.map_err(failed)?,
                };
                self.has_hidden |= page.has_hidden;
                let by_others = page.changes.into_iter().filter(|change| !own.contains(&change.latest));
                self.keys.extend(by_others.map(|change| change.key).filter(|key| selection.includes(key)));
                span.skip = page.skip;
                if page.skip == 0 {
                    self.seen = span.up_to;
                    return Ok(());
                }
            }
        }
    }
}
