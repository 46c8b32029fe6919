//! Finds a contender by its age. The store has no index for that, so a search visits all keys of a name, in steps.

use std::collections::BTreeMap;

use engine::service::ranges::walk;
use kv::upper_bound;
use protocol::Index;

use crate::etcd::call::context::{Context, Halt};
use crate::etcd::kv::keys::Span;
use crate::etcd::limits::SHARED_SEARCH_BYTES_MAX;

/// The memory of a shared search in its map, without its keys.
const ENTRY_BYTES: usize = 2 * size_of::<((Index, Vec<u8>), Search)>() + 64;

#[derive(Clone)]
pub struct Search {
    pub revision: Index,
    wanted: Wanted,
    /// The key at which the search continues, or `None` once it is complete.
    next: Option<Vec<u8>>,
    /// The best key so far, with the revision of its creation.
    best: Option<(Index, Vec<u8>)>,
}

/// Among keys of the same age, the lowest is wanted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// The key that was created first.
    Leader,
    /// The key that was created last before this revision.
    Before(Index),
}

/// The latest searches for a leader on one io thread, by their revision and the start of their range.
///
/// All observers of an election look for the next leader at the same revision. Each continues from the furthest point
/// that any of them has reached, so together they visit each key once. A past revision never changes.
#[derive(Default)]
pub struct SharedSearches {
    searches: BTreeMap<(Index, Vec<u8>), Search>,
    bytes: usize,
}

impl Search {
    pub fn new(prefix: &Span, wanted: Wanted, revision: Index) -> Search {
        Search { revision, wanted, next: Some(prefix.from.clone()), best: None }
    }

    /// The result of a complete search: a key, and the revision of its creation.
    pub fn found(&self) -> Option<(Index, &[u8])> {
        self.best.as_ref().map(|(created, key)| (*created, &key[..]))
    }

    pub fn key_bytes(&self) -> usize {
        self.next.as_ref().map_or(0, Vec::len) + self.found().map_or(0, |(_, key)| key.len())
    }

    /// Yields until the search is complete.
    pub fn complete(&mut self, context: &mut Context<'_>, prefix: &Span) -> Result<(), Halt> {
        while let Some(from) = &self.next {
            let allowance = context.allowance()?;
            let keys = context.history()?.at(self.revision)?.range(from, upper_bound(&prefix.to));
            let mut best = self.found();
            let walked = walk(keys, allowance, |item, _| {
                let created = item.versioned.create_revision;
                if self.wanted.prefers(created, best.map(|(created, _)| created)) {
                    best = Some((created, item.key));
                }
                true
            });
            context.scanned(walked.visited + 1);
            self.best = best.map(|(created, key)| (created, key.to_vec()));
            self.next = walked.resume.map(<[u8]>::to_vec);
        }
        Ok(())
    }

    /// Like [`Search::complete`], together with the other searches for this leader.
    pub fn complete_shared(&mut self, context: &mut Context<'_>, prefix: &Span) -> Result<(), Halt> {
        assert!(self.wanted == Wanted::Leader);
        let id = (self.revision, prefix.from.clone());
        if let Some(shared) = context.scratch.searches.take(&id)
            && shared.progress() > self.progress()
        {
            *self = shared;
        }
        let result = self.complete(context, prefix);
        context.scratch.searches.insert(id, self.clone());
        result
    }

    fn progress(&self) -> (bool, Option<&[u8]>) {
        (self.next.is_none(), self.next.as_deref())
    }
}

impl Wanted {
    /// Whether a key that was created at `created` is better than the best so far.
    fn prefers(self, created: Index, best: Option<Index>) -> bool {
        match self {
            Wanted::Leader => best.is_none_or(|best| created < best),
            Wanted::Before(own) => created < own && best.is_none_or(|best| created > best),
        }
    }
}

impl SharedSearches {
    #[inline]
    pub fn held(&self) -> usize {
        self.bytes
    }

    fn take(&mut self, id: &(Index, Vec<u8>)) -> Option<Search> {
        let search = self.searches.remove(id)?;
        self.bytes -= entry_bytes(id, &search);
        Some(search)
    }

    /// Adds a search that is not here, in place of the oldest ones if necessary.
    fn insert(&mut self, id: (Index, Vec<u8>), search: Search) {
        self.bytes += entry_bytes(&id, &search);
        while self.bytes > SHARED_SEARCH_BYTES_MAX {
            let Some((id, oldest)) = self.searches.pop_first() else { break };
            self.bytes -= entry_bytes(&id, &oldest);
        }
        self.searches.insert(id, search);
    }
}

fn entry_bytes((_, from): &(Index, Vec<u8>), search: &Search) -> usize {
    ENTRY_BYTES + from.len() + search.key_bytes()
}
