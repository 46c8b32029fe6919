//! A summary of the log, updated with each record: its base (the position before its first entry), its terms and its last entry.
#![forbid(unsafe_code)]

use protocol::{Chain, EntryHeader, Index, Position, Term};

/// The logical log, without its entries.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Tip {
    /// The position before the first entry.
    pub(super) base: Position,
    /// False if only the base's index is known, because the oldest segment begins by overwriting entries whose segments have been deleted.
    pub(super) base_known: bool,
    /// The first index of each term, in ascending order.
    pub(super) runs: Vec<(Term, Index)>,
    /// The last entry, or the base.
    pub(super) last: Position,
}

impl Clone for Tip {
    fn clone(&self) -> Tip {
        Tip { runs: self.runs.clone(), ..*self }
    }

    /// Reuses the allocation of `runs`.
    fn clone_from(&mut self, source: &Tip) {
        let Tip { base, base_known, runs, last } = source;
        (self.base, self.base_known, self.last) = (*base, *base_known, *last);
        self.runs.clone_from(runs);
    }
}

impl Tip {
    /// An empty log that begins after `base`.
    pub(super) fn at(base: Position) -> Tip {
        Tip { base, base_known: true, runs: Vec::new(), last: base }
    }

    /// Checks that the entry can be appended. `previous` is the chain value of the entry before it, if known.
    pub(super) fn check(&self, header: &EntryHeader, previous: Option<Chain>) -> Result<(), String> {
        let (index, last) = (header.id.index, self.last.id.index);
        if index > last.next() {
            return Err(format!("entry {index} follows entry {last}"));
        }
        if index <= self.base.id.index {
            return Err(format!("entry {index} is not after the log's base at {}", self.base.id.index));
        }
        let term_before = self.term_at(index.previous()).unwrap_or_default();
        if header.id.term < term_before {
            return Err(format!("entry {index} has term {} after term {term_before}", header.id.term));
        }
        match previous {
            Some(previous) => header.verify_chain(previous).map_err(|error| error.to_string()),
            None => Ok(()),
        }
    }

    /// Appends a checked entry, replacing all entries at and after its index (C-1).
    pub(super) fn append(&mut self, header: &EntryHeader) {
        let index = header.id.index;
        while self.runs.last().is_some_and(|run| run.1 >= index) {
            self.runs.pop();
        }
        if self.runs.last().map(|run| run.0) != Some(header.id.term) {
            self.runs.push((header.id.term, index));
        }
        self.last = header.position();
    }

    /// Makes the log begin after `base`, which must be one of its entries, and forgets the earlier terms.
    pub(super) fn begin_after(&mut self, base: Position) {
        let first = base.id.index.next();
        let ended = self.runs.partition_point(|run| run.1 <= first).saturating_sub(1);
        self.runs.drain(..ended);
        match self.runs.first_mut() {
            Some(_) if self.last.id.index < first => self.runs.clear(),
            Some(run) => run.1 = run.1.max(first),
            None => {}
        }
        (self.base, self.base_known) = (base, true);
    }

    /// The chain value of the entry before `index`, if that is the last entry or the base. Other entries would have to be read from disk.
    pub(super) fn chain_before(&self, index: Index) -> Option<Chain> {
        match index.previous() {
            before if before == self.base.id.index => self.base_known.then_some(self.base.chain),
            before if before == self.last.id.index => Some(self.last.chain),
            _ => None,
        }
    }

    /// The index of the first entry of `term`, unless that may be compacted.
    pub(super) fn start_of(&self, term: Term) -> Option<Index> {
        let (_, first) = self.runs.iter().rfind(|run| run.0 == term)?;
        self.term_at(first.previous()).is_some_and(|before| before < term).then_some(*first)
    }

    /// The term of the entry at `index`, or of the base.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.id.index && self.base_known {
            return Some(self.base.id.term);
        }
        if index <= self.base.id.index || index > self.last.id.index {
            return None;
        }
        self.runs.iter().rev().find(|run| run.1 <= index).map(|run| run.0)
    }
}
