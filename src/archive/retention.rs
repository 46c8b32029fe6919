//! Decides which objects no point of the last `--keep` needs (C-195).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::object::{Kind, Object};
use crate::strand::Strand;

/// Returns the objects to delete, in an order in which every step leaves the rest usable.
///
/// `strands` are those of the archiver's line, and `tip` is the last chunk that it has stored. Ages count from the
/// times in `tip`, which the caller advances to the present if a node has a majority. `is_intact` reads a base back.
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
        let Some(of_any_key) = strand.bases.iter().rposition(|base| is_old(base) && is_intact(base)) else {
            needed.extend(strand.objects().map(|object| object.checksum));
            continue;
        };
        // A reader may have only one key, so each key that is still in use keeps a base of its own.
        let in_use =
            BTreeSet::from_iter(strand.objects().filter(|object| !is_old(object)).map(|object| object.recipients));
        let of_key = |key: &u64| {
            strand.bases.iter().rposition(|base| base.recipients == *key && is_old(base) && is_intact(base))
        };
        let oldest = in_use.iter().filter_map(of_key).min().unwrap_or(of_any_key);
        let first = strand.bases[oldest].from.index;
        let is_superseded_mark = |chunk: &Object| chunk.is_idle_mark() && is_old(chunk);
        // In an idle cluster, the chunk that ends at the base would keep an old key useful for ever.
        let is_retired = |chunk: &Object| {
            chunk.to.index == first && chunk.recipients != tip.recipients && !in_use.contains(&chunk.recipients)
        };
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

#[cfg(test)]
mod tests {
    use protocol::Index;

    use super::*;
    use crate::object::Link;

    /// An object that ends at revision `to`, which is also its time.
    fn object(kind: Kind, recipients: u64, to: u64) -> Arc<Object> {
        let link = |index| Link { index: Index(index), chain: index };
        let entries = u64::from(kind == Kind::Chunk);
        let checksum = 100 * to + 10 * recipients + entries;
        Arc::new(Object {
            kind,
            recipients,
            checksum,
            from: link(to - entries),
            to: link(to),
            time_ms: to,
            log_time_ms: to,
            ..Object::default()
        })
    }

    #[test]
    fn a_key_keeps_its_own_base_until_all_of_its_objects_are_old_c195() {
        let mut objects = vec![object(Kind::Base, 1, 2), object(Kind::Base, 2, 4), object(Kind::Base, 2, 8)];
        objects.extend((1..=7).map(|to| object(Kind::Chunk, 1, to)));
        objects.extend((1..=10).map(|to| object(Kind::Chunk, 2, to)));
        let left_of_first_key = |keep_ms| {
            let gone = expired(&Strand::all(&objects), &object(Kind::Chunk, 2, 10), keep_ms, &mut |_| true);
            Vec::from_iter(objects.iter().filter(|object| object.recipients == 1 && !gone.contains(object)).cloned())
        };
        assert_eq!(Strand::all(&left_of_first_key(5))[0].revisions(), Some((Index(2), Index(7))));
        assert!(left_of_first_key(2).is_empty());
    }
}
