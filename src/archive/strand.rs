//! Derives the restorable revisions of a line from the names of its objects (C-191).
//!
//! Chunks are the edges of a graph whose points are [`Link`]s. One archiver draws a path. A second one, or an upload
//! that lands late, adds a branch. A gap or a lost object separates the graph. A [`Strand`] is all that leads to one
//! dead end. The hash chain proves that all of it is one history, so within a strand only indexes and times matter.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::Index;

use crate::object::{Kind, Link, Object};

#[derive(Clone, Debug)]
pub(crate) struct Strand {
    /// Ascending by their first entry. They cover all indexes from the first one's `from` up to `tip`.
    pub(crate) chunks: Vec<Arc<Object>>,
    /// The bases from which the chunks can be replayed, oldest first.
    pub(crate) bases: Vec<Arc<Object>>,
    /// The chunk that ends last, with the latest time. A base that no chunk continues is its own tip.
    pub(crate) tip: Arc<Object>,
}

impl Strand {
    /// Returns the strands of a line's objects, the one that is complete for longest first. Each object is in at least
    /// one of them.
    pub(crate) fn all(objects: &[Arc<Object>]) -> Vec<Strand> {
        // A month has half a million objects, for which sorted lists take far less memory than maps.
        let mut ending = Vec::from_iter(objects);
        ending.sort_unstable_by_key(|object| object.to);
        let with_entries = objects.iter().filter(|object| object.has_entries());
        let mut continued = Vec::from_iter(with_entries.map(|chunk| chunk.from));
        continued.sort_unstable();
        let ends = ending.chunk_by(|one, other| one.to == other.to).map(|same| same[0].to);
        let ends = ends.filter(|end| continued.binary_search(end).is_err());
        let mut strands: Vec<Strand> = ends.filter_map(|end| Strand::leading_to(end, &ending)).collect();
        let placed: BTreeSet<u64> = strands.iter().flat_map(|strand| &strand.bases).map(|base| base.checksum).collect();
        let alone = objects.iter().filter(|object| object.kind == Kind::Base && !placed.contains(&object.checksum));
        strands.extend(alone.map(|base| Strand { chunks: Vec::new(), bases: vec![base.clone()], tip: base.clone() }));
        strands.sort_by_key(|strand| std::cmp::Reverse((strand.tip.time_ms, strand.last())));
        strands
    }

    /// Returns the strands in the order in which a reader tries them. It may have the key of only one set of
    /// recipients, so the parts that need a single key come first.
    pub(crate) fn for_reading(objects: &[Arc<Object>]) -> Vec<Strand> {
        let sets = BTreeSet::from_iter(objects.iter().map(|object| object.recipients));
        let of_set = |set: &u64| Vec::from_iter(objects.iter().filter(|object| object.recipients == *set).cloned());
        let parts = sets.iter().filter(|_| sets.len() > 1).flat_map(|set| Strand::all(&of_set(set)));
        let mut strands = Vec::from_iter(parts);
        strands.sort_by_key(|strand| std::cmp::Reverse((strand.tip.time_ms, strand.last())));
        strands.extend(Strand::all(objects));
        strands
    }

    /// Like [`Strand::for_reading`], for a chunk that is not stored and the objects that lead to it.
    pub(crate) fn ending_with(tip: &Arc<Object>, objects: &[Arc<Object>]) -> Vec<Strand> {
        let mut ending = Vec::from_iter(objects.iter().chain([tip]));
        ending.sort_unstable_by_key(|object| object.to);
        let strand = Strand::leading_to(tip.to, &ending).expect("the tip is a chunk");
        Strand::for_reading(&Vec::from_iter(strand.objects().cloned()))
    }

    pub(crate) fn end(&self) -> Link {
        self.chunks.first().map_or(self.tip.from, |_| self.tip.to)
    }

    pub(crate) fn last(&self) -> Index {
        self.end().index
    }

    /// The first and the last revision that can be restored. There are none without a base.
    pub(crate) fn revisions(&self) -> Option<(Index, Index)> {
        Some((self.bases.first()?.from.index, self.last()))
    }

    /// The first and the last second that can be restored, since 1970. A second counts only if all of it is covered.
    pub(crate) fn seconds(&self) -> Option<(u64, u64)> {
        let first = self.bases.iter().map(|base| base.time_ms / 1_000).min()?;
        let last = (self.tip.time_ms / 1_000).checked_sub(1)?;
        (first <= last).then_some((first, last))
    }

    pub(crate) fn has_revision(&self, revision: Index) -> bool {
        self.revisions().is_some_and(|(first, last)| (first..=last).contains(&revision))
    }

    pub(crate) fn has_second(&self, second: u64) -> bool {
        self.seconds().is_some_and(|(first, last)| (first..=last).contains(&second))
    }

    /// Whether its newest writes have no times, and no later time can be restored either.
    pub(crate) fn lacks_times(&self) -> bool {
        let newest = self.chunks.iter().rfind(|chunk| chunk.latest_ms > 0);
        newest.is_some_and(|chunk| self.tip.offset_ms.is_none() || chunk.is_undated && self.tip.has_entries())
    }

    /// Whether it has begun after `restorable` had ended, as after a gap, and has no base yet.
    pub(crate) fn awaits_base_after(&self, restorable: &Strand) -> bool {
        let is_later = self.chunks.first().is_some_and(|first| first.time_ms > restorable.tip.time_ms);
        self.bases.is_empty() && is_later
    }

    /// Whether the chunks for the recipients of `base` have all entries from there up to `tip`.
    pub(crate) fn needs_only_key_of(&self, base: &Object, tip: &Object) -> bool {
        let mut reached = base.from.index;
        for chunk in self.chunks.iter().filter(|chunk| chunk.recipients == base.recipients) {
            if chunk.from.index <= reached {
                reached = reached.max(chunk.to.index);
            }
        }
        reached >= tip.to.index
    }

    /// Whether it has a base, or begins where an archiver had nothing to continue.
    pub(crate) fn is_grounded(&self) -> bool {
        !self.bases.is_empty() || self.chunks.first().is_some_and(|first| first.kind == Kind::Start)
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.bases.iter().chain(&self.chunks)
    }

    /// The chunks to replay for the entries after `after`, up to and including `up_to`.
    pub(crate) fn path(&self, after: Index, up_to: Index) -> Vec<&Object> {
        let mut reached = after;
        let mut path = Vec::new();
        for chunk in &self.chunks {
            if reached < up_to && chunk.to.index > reached {
                assert!(chunk.from.index <= reached, "a strand has no hole after a base");
                reached = chunk.to.index;
                path.push(&**chunk);
            }
        }
        path
    }

    fn leading_to(end: Link, ending: &[&Arc<Object>]) -> Option<Strand> {
        let mut chunks = Vec::new();
        let mut bases = Vec::new();
        // Links only lead to lower ones, so taking the highest first visits each once.
        let mut open = BTreeSet::from([end]);
        while let Some(point) = open.pop_last() {
            let rest = &ending[ending.partition_point(|object| object.to < point)..];
            for &object in rest.iter().take_while(|object| object.to == point) {
                open.extend(object.has_entries().then_some(object.from));
                if object.kind == Kind::Base { &mut bases } else { &mut chunks }.push(object.clone());
            }
        }
        chunks.sort_by_key(|chunk| (chunk.from.index, chunk.to.index, chunk.time_ms));
        let tip = chunks.iter().max_by_key(|chunk| (chunk.to.index, chunk.time_ms))?.clone();
        bases.retain(|base| base.from.index >= chunks[0].from.index);
        bases.sort_by_key(|base| (base.from.index, base.time_ms, base.checksum));
        Some(Strand { chunks, bases, tip })
    }
}
