//! The Raft core's view of the log: the terms of all entries, the newest entries themselves, and the durable index.

use std::collections::VecDeque;

use base::time::Time;
use protocol::{Chain, Entry, EntryId, Index, Position, Term};

use super::ready::{AppendSequence, Recovered, TermRun};
use crate::limits;

/// Invariants: `tail` holds consecutive entries that end at `last`; `runs` covers `(base, last]` with ascending terms;
/// `durable <= handed <= last`; every entry above both `durable` and `base` is in `tail`. After a snapshot has replaced
/// the whole log ([`Log::restart`]), `durable` stays below `base` until the Base record is durable.
#[derive(Clone, Debug)]
pub(super) struct Log {
    base: Position,
    runs: Vec<TermRun>,
    /// The first and the last entry of each term that this process has compacted lately, oldest first (C-284).
    compacted_terms: VecDeque<[EntryId; 2]>,
    /// The index at which the base's term began, if it is known.
    base_term_start: Option<Index>,
    tail: VecDeque<Entry>,
    tail_bytes: usize,
    last: Position,
    /// A snapshot has replaced the whole log, and the new base has not been included in an append yet.
    restarted: bool,
    /// The last index that has been included in an append.
    handed: Index,
    /// Bytes of the entries that have not been included in an append yet.
    unhanded_bytes: usize,
    /// Appends in flight, oldest first (C-10).
    in_flight: VecDeque<InFlight>,
    durable: Index,
    /// When an append was last completed.
    completed: Time,
}

/// The range `first..=last` that an append in flight will make durable. Later overwrites shorten the range, which is
/// empty if `last < first`.
#[derive(Clone, Debug)]
struct InFlight {
    sequence: AppendSequence,
    first: Index,
    last: Index,
    /// Bytes of all entries in the append, including those overwritten since.
    bytes: usize,
    since: Time,
}

fn bytes_of(entry: &Entry) -> usize {
    64 + entry.body.len()
}

impl Log {
    pub(super) fn new(recovered: Recovered) -> Self {
        let Recovered { base, runs, last, tail, term_start, .. } = recovered;
        assert!(runs.windows(2).all(|pair| pair[0].term < pair[1].term && pair[0].first < pair[1].first));
        assert!(last.id.index >= base.id.index, "a log does not end before it begins");
        if let (Some(first), Some(newest)) = (tail.first(), tail.last()) {
            assert_eq!(newest.header.id, last.id, "the tail ends at the last entry");
            assert_eq!(first.header.id.index.0 + tail.len() as u64 - 1, last.id.index.0, "the tail has no hole");
        }
        let tail_bytes = tail.iter().map(bytes_of).sum();
        Self {
            base,
            runs,
            compacted_terms: VecDeque::new(),
            base_term_start: term_start.filter(|start| start.term == base.id.term).map(|start| start.index),
            tail: tail.into(),
            tail_bytes,
            last,
            restarted: false,
            handed: last.id.index,
            unhanded_bytes: 0,
            in_flight: VecDeque::new(),
            durable: last.id.index,
            completed: Time(0),
        }
    }

    pub(super) fn last(&self) -> EntryId {
        self.last.id
    }

    pub(super) fn end(&self) -> Position {
        self.last
    }

    pub(super) fn durable(&self) -> Index {
        self.durable
    }

    pub(super) fn base(&self) -> Position {
        self.base
    }

    pub(super) fn compacted_terms(&self) -> impl Iterator<Item = EntryId> + '_ {
        self.compacted_terms.iter().flatten().copied()
    }

    /// Whether an entry before the base can have had this id. Terms never fall along a log.
    pub(super) fn may_have_had(&self, id: EntryId) -> bool {
        match self.base_term_start {
            Some(start) if id.index >= start => id.term == self.base.id.term,
            Some(_) => id.term < self.base.id.term,
            None => id.term <= self.base.id.term,
        }
    }

    /// The index of the first entry in memory, or one past the last entry if none is in memory.
    pub(super) fn tail_first(&self) -> Index {
        Index(self.last.id.index.0 + 1 - self.tail.len() as u64)
    }

    /// The term of the entry or base at `index`, or `None` if `index` is before the base or after the end.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.id.index {
            return Some(self.base.id.term);
        }
        if index < self.base.id.index || index > self.last.id.index {
            return None;
        }
        let after = self.runs.partition_point(|run| run.first <= index);
        Some(self.runs[after.checked_sub(1).expect("runs cover the log")].term)
    }

    pub(super) fn id_at(&self, index: Index) -> Option<EntryId> {
        self.term_at(index).map(|term| EntryId { term, index })
    }

    /// The entry, if it is in memory.
    pub(super) fn entry(&self, index: Index) -> Option<&Entry> {
        let position = index.0.checked_sub(self.tail_first().0)?;
        self.tail.get(usize::try_from(position).ok()?)
    }

    /// The value of the log's hash chain at `index`, if it is known without reading the disk.
    pub(super) fn chain_at(&self, index: Index) -> Option<Chain> {
        if index == self.base.id.index {
            return Some(self.base.chain);
        }
        if index == self.last.id.index {
            return Some(self.last.chain);
        }
        self.entry(index).map(|entry| entry.header.chain)
    }

    /// Whether the chain at `index` is in memory, and differs from `chain`.
    pub(super) fn is_chain_different(&self, index: Index, chain: Chain) -> bool {
        self.chain_at(index).is_some_and(|own| own != chain)
    }

    /// Like [`Log::is_chain_different`], but also for the last entry that has left memory, whose chain the entry after
    /// it shows. That may be the last committed one.
    pub(super) fn has_other_chain(&self, index: Index, chain: Chain) -> bool {
        match self.chain_at(index) {
            Some(own) => own != chain,
            None => self.entry(index.next()).is_some_and(|next| next.header.verify_chain(chain).is_err()),
        }
    }

    /// The last entry at or below `index` whose term is at most `term`, or the base if there is none. This lookup lets
    /// a leader repair a follower's log with one round trip per *term* instead of one per entry (the optimisation in
    /// paper section 5.3).
    pub(super) fn last_at_most(&self, index: Index, term: Term) -> EntryId {
        let index = index.min(self.last.id.index);
        let after = self.runs.partition_point(|run| run.first <= index && run.term <= term);
        let Some(run) = after.checked_sub(1).map(|position| self.runs[position]) else {
            return self.base.id;
        };
        let end = self.runs.get(after).map_or(self.last.id.index, |next| next.first.previous());
        EntryId { term: run.term, index: index.min(end) }
    }

    /// Appends an entry that continues the log.
    pub(super) fn push(&mut self, entry: Entry) {
        let id = entry.header.id;
        assert_eq!(id.index, self.last.id.index.next(), "entries are consecutive");
        assert!(id.term >= self.last.id.term, "terms do not fall");
        if self.runs.last().is_none_or(|run| run.term < id.term) {
            self.runs.push(TermRun { term: id.term, first: id.index });
        }
        self.last = entry.header.position();
        self.tail_bytes += bytes_of(&entry);
        self.unhanded_bytes += bytes_of(&entry);
        self.tail.push_back(entry);
    }

    /// Removes all entries after `end`. Appends in flight no longer count as making those entries durable (C-10).
    pub(super) fn truncate_after(&mut self, end: Position) {
        let keep = end.id;
        assert_eq!(self.term_at(keep.index), Some(keep.term), "what is kept is in the log");
        while let Some(entry) = self.tail.pop_back_if(|entry| entry.header.id.index > keep.index) {
            self.tail_bytes -= bytes_of(&entry);
            if entry.header.id.index > self.handed {
                self.unhanded_bytes -= bytes_of(&entry);
            }
        }
        while self.runs.last().is_some_and(|run| run.first > keep.index) {
            self.runs.pop();
        }
        self.last = end;
        self.handed = self.handed.min(keep.index);
        self.durable = self.durable.min(keep.index);
        for append in &mut self.in_flight {
            if append.last > keep.index {
                base::mark!("raft: overwritten while a sync was under way");
            }
            append.last = append.last.min(keep.index);
        }
    }

    /// Replaces the whole log with a snapshot that ends at `base`. Until the new base is on disk, no entry after
    /// `committed` counts as durable. Afterwards, all entries up to `base` count as durable.
    pub(super) fn restart(&mut self, base: Position, committed: Index) {
        assert!(base.id.index > committed, "a snapshot takes nothing back");
        self.runs.clear();
        self.base_term_start = None;
        self.tail.clear();
        self.tail_bytes = 0;
        self.unhanded_bytes = 0;
        self.base = base;
        self.last = base;
        self.restarted = true;
        self.durable = self.durable.min(committed);
        self.handed = self.durable;
        for append in &mut self.in_flight {
            append.last = append.first.previous();
        }
    }

    /// Discards all entries up to and including `to`, and makes `to` the new base. The entry at `to` must be durable.
    pub(super) fn compact(&mut self, to: Position) {
        assert_eq!(self.term_at(to.id.index), Some(to.id.term), "the log is cut off at one of its entries");
        assert!(to.id.index <= self.durable, "what is cut off is durable");
        while let Some(entry) = self.tail.pop_front_if(|entry| entry.header.id.index <= to.id.index) {
            self.tail_bytes -= bytes_of(&entry);
        }
        self.remember_terms(to.id);
        let first = to.id.index.next();
        let ended = self.runs.partition_point(|run| run.first <= first).saturating_sub(1);
        self.runs.drain(..ended);
        match self.runs.first_mut() {
            Some(_) if self.last.id.index == to.id.index => self.runs.clear(),
            Some(run) => run.first = run.first.max(first),
            None => {}
        }
        self.base = to;
    }

    /// Keeps the bounds of the terms up to `to`, which is about to become the base.
    fn remember_terms(&mut self, to: EntryId) {
        for (position, run) in self.runs.iter().enumerate().take_while(|(_, run)| run.first <= to.index) {
            let end = self.runs.get(position + 1).map_or(to.index, |next| next.first.previous().min(to.index));
            let [first, last] = [run.first, end].map(|index| EntryId { term: run.term, index });
            match self.compacted_terms.back_mut() {
                Some([_, known_last]) if known_last.term == run.term => *known_last = last,
                _ => self.compacted_terms.push_back([first, last]),
            }
            if run.term > self.base.id.term {
                self.base_term_start = Some(run.first);
            }
        }
        self.compacted_terms.drain(..self.compacted_terms.len().saturating_sub(limits::COMPACTED_TERMS_KEPT));
    }

    /// Returns the new base on the first call after [`Log::restart`], and `None` otherwise.
    pub(super) fn take_restart(&mut self) -> Option<Position> {
        if !self.restarted {
            return None;
        }
        self.restarted = false;
        Some(self.base)
    }

    /// Adds the entries that are not in any append yet to `entries`, and records append `sequence` as in flight. If
    /// [`Log::restart`] has set a new base, this append also makes that base durable.
    pub(super) fn pass_to_disk(&mut self, sequence: AppendSequence, now: Time, entries: &mut Vec<Entry>) {
        let first = self.handed.next();
        let skip = usize::try_from(first.0.saturating_sub(self.tail_first().0)).expect("a tail fits memory");
        entries.extend(self.tail.iter().skip(skip).cloned());
        self.handed = self.last.id.index;
        let bytes = std::mem::take(&mut self.unhanded_bytes);
        self.in_flight.push_back(InFlight { sequence, first, last: self.handed, bytes, since: now });
    }

    pub(super) fn has_entries_for_disk(&self) -> bool {
        self.handed < self.last.id.index
    }

    /// Records that append `sequence` and all earlier ones have completed. An index that a later append is still
    /// overwriting does not become durable until that append completes too (C-10).
    pub(super) fn persisted(&mut self, sequence: AppendSequence, now: Time) {
        self.completed = now;
        while self.in_flight.front().is_some_and(|append| append.sequence <= sequence) {
            self.in_flight.pop_front();
        }
        let written = self.in_flight.iter().filter(|append| append.first <= append.last).map(|append| append.first);
        let durable = written.min().map_or(self.handed, Index::previous);
        assert!(durable >= self.durable, "a completed append takes nothing back");
        self.durable = durable;
    }

    /// When the log began waiting for the disk, or `None` if no append is in flight. Each completed append resets the
    /// time, so a disk that is merely slow does not count as hung (C-13).
    pub(super) fn waiting_since(&self) -> Option<Time> {
        self.in_flight.front().map(|append| append.since.max(self.completed))
    }

    /// Bytes of the entries that are in memory.
    pub(super) fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// Bytes of the entries that are not durable yet and therefore cannot be evicted from memory.
    pub(super) fn undurable_bytes(&self) -> usize {
        self.unhanded_bytes + self.in_flight.iter().map(|append| append.bytes).sum::<usize>()
    }

    /// Evicts the oldest entries from memory until at most `bytes_max` remain. Only durable entries at or below
    /// `keep_above` are evicted.
    pub(super) fn trim(&mut self, keep_above: Index, bytes_max: usize) {
        let keep_above = keep_above.min(self.durable);
        while self.tail_bytes > bytes_max
            && let Some(oldest) = self.tail.front()
            && oldest.header.id.index <= keep_above
        {
            self.tail_bytes -= bytes_of(oldest);
            self.tail.pop_front();
        }
    }
}
