//! Finds the entries that the most recent log lacks, and directories whose histories have forked (C-283).
//!
//! Two logs may differ at their ends without any harm: a deposed leader keeps entries that were never committed. That
//! explanation holds only while no voter has forgotten anything. If an old copy has taken part in one of the two
//! histories, writes may have been acknowledged in both. A volume snapshot need leave no evidence of that, so every
//! difference is reported, and evidence only makes it a fork.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use protocol::{Chain, Index, Position, Term};

use super::RecoverError;
use super::survivor::Survivor;
use super::uncertain::Uncertain;

/// What the directories' logs show when they are compared with the most recent one.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// One directory for each history, the most recent first. Empty unless there are several.
    pub(super) branches: Vec<Branch>,
    /// The other directories with entries that the most recent log lacks. Each may be a deposed leader's.
    pub(super) discarded: Vec<Branch>,
    /// The directories whose logs end before the most recent one begins, so that a difference would not show.
    pub(super) uncompared: Vec<PathBuf>,
    /// The files that show a directory to be a copy. An outdated one makes a deposed leader's log look like a fork.
    pub(super) records: Vec<PathBuf>,
    /// Nothing but those files suggests a fork.
    pub(super) rests_on_records: bool,
}

impl Comparison {
    /// Whether the most recent log is known to contain all the others.
    pub(super) fn is_one_history(&self) -> bool {
        self.branches.is_empty() && self.discarded.is_empty() && self.uncompared.is_empty()
    }
}

/// A directory with entries that the other histories lack.
#[derive(Debug)]
pub(super) struct Branch {
    pub(super) dir: PathBuf,
    /// The first such entry, unless the logs do not reach back to the fork.
    pub(super) first: Option<Index>,
    pub(super) uncertain: Uncertain,
}

impl Branch {
    /// Names those entries as a range of revisions.
    pub(super) fn revisions(&self) -> String {
        let first = self.first.map_or_else(|| "from the fork".to_owned(), |first| first.to_string());
        format!("the revisions {first} to {}", self.uncertain.last)
    }

    /// Prints the newest writes among those entries.
    pub(super) fn list(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.first.unwrap_or_default();
        if self.uncertain.newest.last().is_some_and(|(index, _)| *index >= first) {
            writeln!(f, "The newest writes among them are:")?;
        }
        self.uncertain.list(first, f)
    }
}

/// The chain values of a log. Two logs that have the same value at an index are equal up to there (C-8).
struct History<'a> {
    files: &'a Survivor,
    /// The directory is known to be a copy that was put back.
    is_old_copy: bool,
    /// From the log's base to its last entry.
    chains: Vec<Chain>,
    /// The index of each term's last entry, including the base.
    term_ends: BTreeMap<Term, Index>,
}

impl<'a> History<'a> {
    fn read(files: &'a Survivor, is_old_copy: bool) -> Result<History<'a>, RecoverError> {
        let mut position = files.log.base;
        let mut chains = vec![position.chain];
        let mut term_ends = BTreeMap::from([(position.id.term, position.id.index)]);
        loop {
            let entries = files.log.entries_after(position)?;
            let Some(last) = entries.last() else { return Ok(History { files, is_old_copy, chains, term_ends }) };
            position = last.header.position();
            chains.extend(entries.iter().map(|entry| entry.header.chain));
            term_ends.extend(entries.iter().map(|entry| (entry.header.id.term, entry.header.id.index)));
        }
    }

    fn last(&self) -> Position {
        self.files.log.last
    }

    /// The last entry that is known to be committed.
    fn committed(&self) -> Position {
        let of_snapshot = self.files.certain();
        let id = self.files.log.commit.entry;
        match self.chain_at(id.index) {
            Some(chain) if id.index > of_snapshot.id.index => Position { id, chain, ..of_snapshot },
            _ => of_snapshot,
        }
    }

    fn chain_at(&self, index: Index) -> Option<Chain> {
        let offset = index.0.checked_sub(self.files.log.base.id.index.0)?;
        self.chains.get(usize::try_from(offset).ok()?).copied()
    }

    /// Whether this history contains `position`. Returns `None` if that part of the log is compacted.
    fn contains(&self, position: Position) -> Option<bool> {
        let base = self.files.log.base.id;
        match position.id.index < base.index {
            true => (position.id.term > base.term).then_some(false),
            false => Some(self.chain_at(position.id.index) == Some(position.chain)),
        }
    }

    /// The last index at which both logs are known to be equal.
    fn last_shared(&self, other: &History<'_>) -> Option<Index> {
        let indexes = (self.files.log.base.id.index.0..=self.last().id.index.0).map(Index);
        indexes.rev().find(|index| self.chain_at(*index) == other.chain_at(*index))
    }

    /// Whether both logs have entries of one term after they have parted. That term has then had two leaders.
    fn repeats_a_term_of(&self, other: &History<'_>) -> bool {
        let overlap = self.files.log.base.id.index.max(other.files.log.base.id.index);
        let parted = self.last_shared(other).map_or(overlap, Index::next);
        let goes_on_in = |history: &History<'_>, term| history.term_ends.get(term).is_some_and(|end| *end >= parted);
        self.term_ends.keys().any(|term| goes_on_in(self, term) && goes_on_in(other, term))
    }

    /// Describes the entries that follow the index `shared`.
    fn branch(&self, shared: Option<Index>) -> Result<Branch, RecoverError> {
        let uncertain = Uncertain::of(self.files)?;
        Ok(Branch { dir: self.files.dir.clone(), first: shared.map(Index::next), uncertain })
    }
}

/// Compares the `survivors` with `best`, which is one of them.
pub(super) fn compare(best: &Survivor, survivors: &[Survivor]) -> Result<Comparison, RecoverError> {
    if survivors.len() == 1 {
        return Ok(Comparison::default());
    }
    let is_refused = |one: &Survivor| survivors.iter().any(|other| other.would_refuse(one));
    let comparison = compare_given(best, survivors, |one| one.has_run_as_copy() || is_refused(one))?;
    if comparison.branches.is_empty() || comparison.records.is_empty() {
        return Ok(comparison);
    }
    let without_records = compare_given(best, survivors, is_refused)?;
    Ok(Comparison { rests_on_records: without_records.branches.is_empty(), ..comparison })
}

/// Like [`compare`], given which directories count as old copies.
fn compare_given(
    best: &Survivor,
    survivors: &[Survivor],
    is_old_copy: impl Fn(&Survivor) -> bool,
) -> Result<Comparison, RecoverError> {
    let read = survivors.iter().map(|one| History::read(one, is_old_copy(one)));
    let mut histories = read.collect::<Result<Vec<_>, _>>()?;
    histories.sort_by_key(|history| (Reverse(history.last().id), history.files.dir != best.dir));
    let best = &histories[0];

    let records = survivors.iter().flat_map(|one| one.copy_records.clone()).collect();
    let mut comparison = Comparison { records, ..Comparison::default() };
    let is_within = |heads: &[&History<'_>], other: &History<'_>| {
        heads.iter().any(|head| head.contains(other.last()) == Some(true))
    };
    let mut heads = vec![best];
    for other in &histories[1..] {
        if !is_within(&heads, other) && has_forked(best, other, &histories) {
            heads.push(other);
        }
    }
    for head in heads.iter().filter(|_| heads.len() > 1) {
        let others = heads.iter().filter(|other| other.files.dir != head.files.dir);
        let shared = others.map(|other| head.last_shared(other)).min().flatten();
        comparison.branches.push(head.branch(shared)?);
    }
    for other in histories.iter().filter(|other| !is_within(&heads, other)) {
        match best.contains(other.last()) {
            Some(_) => comparison.discarded.push(other.branch(other.last_shared(best))?),
            None => comparison.uncompared.push(other.files.dir.clone()),
        }
    }
    Ok(comparison)
}

/// Whether the files show that an old copy has taken part in `best` or in `other`, whose last entry is not known to be
/// in `best`.
fn has_forked(best: &History<'_>, other: &History<'_>, all: &[History<'_>]) -> bool {
    let lacks = |position| best.contains(position) == Some(false);
    let lacks_committed = lacks(other.committed()) || other.files.has_gone_alone() && lacks(other.last());
    // The logs may no longer overlap, but a node that refuses has compared them while they did (C-284).
    let has_refused = other.files.log.commit.is_refusing;
    // The copy that has voted may not be among the directories, but those that have met it or its original are.
    let have_met_copies = best.files.starts.contradicts(&other.files.starts);
    let mut old_copies = all.iter().filter(|history| history.is_old_copy).map(|history| history.last().id);
    let has_copy_gone_on = match best.contains(other.last()) {
        Some(_) => {
            let shared = other.last_shared(best);
            old_copies.any(|last| Some(last.index) > shared)
        }
        // Unless `other` is itself a copy, that is only a lagging node if no copy has reached a later term.
        None => !other.is_old_copy && old_copies.any(|last| last.term > other.last().id.term),
    };
    lacks_committed || has_refused || have_met_copies || has_copy_gone_on || other.repeats_a_term_of(best)
}
