//! Decides which objects no point of the last `--keep` needs (C-195).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::object::{Kind, Object};
use crate::strand::Strand;

/// Returns the objects to delete, in an order in which every step leaves the rest usable.
///
/// `strands` are those of the archiver's line, and `tip` is the last chunk that it has stored. Ages
/// count from the times in `tip`, which the caller advances to the present if a node has a majority. `is_intact` reads
/// a base back.
pub(crate) fn expired(
    strands: &[Strand],
    tip: &Object,
    keep_ms: u64,
    is_intact: &mut dyn FnMut(&Object) -> bool,
) -> Vec<Arc<Object>> {
    // Either clock alone may be wrong: the wall clock can jump ahead, and a node only estimates the log time.
    let is_old = |object: &Object| {
        object.time_ms.saturating_add(keep_ms) <= tip.time_ms
            && object.log_time_ms.saturating_add(keep_ms) <= tip.log_time_ms
    };
    let is_restorable = |strand: &&Strand| strand.bases.iter().rev().any(|base| is_intact(base));
    let Some(newest) = strands.iter().filter(is_restorable).map(Strand::last).max() else { return Vec::new() };
    // However old they are, the last revision that can be restored stays, and so does the one that is continued.
    let is_last = |strand: &Strand| strand.last() >= newest.min(tip.to.index);
    // Strands share objects, so one is deleted only if none of them needs it.
    let mut needed = BTreeSet::new();
    for strand in strands.iter().filter(|strand| is_last(strand) || !strand.objects().all(|object| is_old(object))) {
        let Some(oldest) = strand.bases.iter().rposition(|base| is_old(base) && is_intact(base)) else {
            needed.extend(strand.objects().map(|object| object.checksum));
            continue;
        };
        let first = strand.bases[oldest].from.index;
        let is_superseded_mark = |chunk: &Object| chunk.kind == Kind::Chunk && !chunk.has_entries() && is_old(chunk);
        // In an idle cluster, the chunk that ends at the base would keep an old key useful for ever.
        let is_retired =
            |chunk: &Object| chunk.to.index == first && chunk.recipients != tip.recipients && is_old(chunk);
        let is_needed =
            |chunk: &&Arc<Object>| chunk.to.index >= first && !is_superseded_mark(chunk) && !is_retired(chunk);
        let chunks = strand.chunks.iter().filter(is_needed);
        needed.extend(strand.bases[oldest..].iter().chain(chunks).chain([&strand.tip]).map(|object| object.checksum));
    }
    let mut expired: Vec<_> =
        strands.iter().flat_map(Strand::objects).filter(|object| !needed.contains(&object.checksum)).cloned().collect();
    expired.sort_by_key(|object| (object.kind != Kind::Base, object.from.index, object.checksum));
    expired.dedup_by_key(|object| object.checksum);
    expired
}
