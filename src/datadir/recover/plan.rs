//! Chooses the most up-to-date surviving directory, and says how to go on from the directories (C-283).
//!
//! The chosen log is the one whose last entry has the highest term, and then the highest index. Unless an older copy
//! has [helped to elect a leader](super::forks), this log contains every committed entry that any survivor has. If the
//! survivor's last term is lower, the leader that wrote the chosen log's last entry had all those entries. If the last
//! terms are equal, the survivor's log is a prefix of the chosen log.

use std::fmt;
use std::path::{Path, PathBuf};

use base::disk::Disk;
use base::exit_code;
use notation::quoted;
use protocol::{ClusterId, EntryId, Index, NodeId};
use serde_json::{Value, json};

use super::forks::{self, Branch, Comparison};
use super::pair::StoredPairing;
use super::restart::{Restart, Voter, sorted_ids};
use super::survivor::Survivor;
use super::uncertain::Uncertain;
use super::{MOVE_ASIDE, RecoverError};

/// The condition of every claim that nothing is lost. The files cannot prove it.
const CONDITION: &str = "no directory is an older copy";

/// A report on the surviving directories, with the recommended next step.
#[derive(Debug)]
pub struct Plan {
    cluster: ClusterId,
    /// The cluster's voters, according to the chosen directory.
    voters: Vec<NodeId>,
    /// The voters whose directories are present, and can still vote.
    present: Vec<NodeId>,
    rows: Vec<Row>,
    /// The directory to use.
    choice: PathBuf,
    uncertain: Uncertain,
    comparison: Comparison,
    /// `None` if a new cluster must be created.
    restart: Option<Restart>,
    /// The chosen directory is that of the only voter, so no other node can have had further writes.
    is_of_sole_voter: bool,
    pair: Option<StoredPairing>,
}

/// The findings for one directory.
#[derive(Debug)]
struct Row {
    dir: PathBuf,
    /// The directory's summary, or the reason why it is unusable.
    found: Result<Found, RecoverError>,
}

#[derive(Debug)]
struct Found {
    node: NodeId,
    last: EntryId,
    snapshot: Index,
    /// The missing revisions and their cause, if the log is damaged.
    damage: Option<String>,
    is_retired: bool,
    /// It is a live copy, or has been started from one.
    is_copy: bool,
    /// A node that would refuse this one as an old copy.
    refused_by: Option<NodeId>,
}

/// Examines all directories and chooses the one to recover from.
pub fn plan(dirs: &[PathBuf]) -> Result<Plan, RecoverError> {
    plan_on(&Disk::real(), dirs)
}

pub(super) fn plan_on(disk: &Disk, dirs: &[PathBuf]) -> Result<Plan, RecoverError> {
    let mut survivors = Vec::new();
    // For each directory, its place in `survivors`.
    let mut places = Vec::new();
    for (at, dir) in dirs.iter().enumerate() {
        let place = |dir: &PathBuf| std::fs::canonicalize(dir).unwrap_or_else(|_| dir.clone());
        if dirs[..at].iter().any(|other| place(other) == place(dir)) {
            return Err(RecoverError::Twice(dir.clone(), dir.clone()));
        }
        places.push(match Survivor::open(disk, dir) {
            Ok(survivor) => Ok(add(&mut survivors, survivor)?),
            Err(error) if error.code().1 == exit_code::PROBLEMS => Err(error),
            Err(error) => return Err(error),
        });
    }
    let refuser =
        |one: &Survivor| survivors.iter().find(|other| other.would_refuse(one)).map(|other| other.meta().node);
    // Among equal logs, the advice should not name an old copy.
    let Some(best) = survivors.iter().max_by_key(|one| (one.log.last.id, refuser(one).is_none())) else {
        return Err(places.into_iter().filter_map(Result::err).next_back().expect("the caller has named a directory"));
    };
    let found = |one: &Survivor| Found {
        node: one.meta().node,
        last: one.log.last.id,
        snapshot: one.certain().id.index,
        damage: one.log.damage.as_ref().map(ToString::to_string),
        is_retired: one.is_retired,
        is_copy: one.copy.is_some() || one.has_run_as_copy(),
        refused_by: refuser(one),
    };
    let row = |(dir, place): (&PathBuf, Result<usize, _>)| Row {
        dir: dir.clone(),
        found: place.map(|at| found(&survivors[at])),
    };
    let voters = best.voters();
    let is_accepted = |one: &&Survivor| voters.iter().any(|voter| one.is(voter)) && refuser(one).is_none();
    let present = Vec::from_iter(survivors.iter().filter(is_accepted).filter_map(Voter::of));
    let comparison = forks::compare(best, &survivors)?;
    Ok(Plan {
        cluster: best.identity.cluster,
        voters: voters.iter().map(|voter| voter.id).collect(),
        present: sorted_ids(&present),
        rows: dirs.iter().zip(places).map(row).collect(),
        choice: best.dir.clone(),
        uncertain: Uncertain::of(best)?,
        restart: Restart::find(best, present).filter(|_| comparison.branches.is_empty()),
        comparison,
        is_of_sole_voter: voters.iter().all(|voter| best.is(voter)),
        pair: StoredPairing::of(best, survivors.iter().filter(|one| refuser(one).is_none())),
    })
}

/// Returns the new survivor's place in the list.
fn add(survivors: &mut Vec<Survivor>, survivor: Survivor) -> Result<usize, RecoverError> {
    if let Some(first) = survivors.first().filter(|first| first.identity.cluster != survivor.identity.cluster) {
        let (dir, cluster) = (survivor.dir, survivor.identity.cluster);
        return Err(RecoverError::OtherCluster { dir, cluster, expected: first.identity.cluster });
    }
    let whose = |one: &Survivor| (one.meta().node, one.meta().incarnation);
    if let Some(same) = survivors.iter().find(|other| whose(other) == whose(&survivor)) {
        return Err(RecoverError::Twice(same.dir.clone(), survivor.dir));
    }
    survivors.push(survivor);
    Ok(survivors.len() - 1)
}

impl Plan {
    /// Returns true if the cluster resumes when the nodes that are present are started in any order, and then has every
    /// acknowledged write that any of the directories has.
    pub fn is_majority(&self) -> bool {
        let is_any_order = self.restart.as_ref().is_some_and(|restart| restart.first == self.present);
        is_any_order && self.comparison.is_one_history()
    }

    /// Whether the files show that some directories are copies.
    fn has_copies(&self, restart: &Restart) -> bool {
        restart.proves_copies || self.found().any(|found| found.is_copy || found.refused_by.is_some())
    }

    /// Whether nothing speaks against the [`CONDITION`], under which the start keeps every acknowledged write.
    fn is_lossless(&self, restart: &Restart) -> bool {
        !self.has_copies(restart) && self.comparison.is_one_history()
    }

    /// The nodes to start first. A demoted member cannot be elected, and the sole voter may be waiting for it (C-388).
    fn first(&self, restart: &Restart) -> Vec<NodeId> {
        let mut first = restart.first.clone();
        first.extend(self.pair.as_ref().and_then(|pair| pair.returning));
        first.sort();
        first
    }

    /// The member of a pair that may go on without a new cluster, if the witness agrees. A known copy must not (C-383).
    fn claimant(&self) -> Option<NodeId> {
        let needs_new_cluster = self.restart.is_none() && self.comparison.branches.is_empty();
        let is_copy = |node: &NodeId| self.found().any(|found| found.node == *node && found.is_copy);
        self.pair.as_ref()?.claimant(&self.present).filter(|node| needs_new_cluster && !is_copy(node))
    }

    fn found(&self) -> impl Iterator<Item = &Found> {
        self.rows.iter().flat_map(|row| &row.found)
    }

    pub fn json(&self) -> Value {
        let row = |row: &Row| match &row.found {
            Ok(found) => json!({
                "directory": row.dir, "node": found.node.0, "term": found.last.term.0, "index": found.last.index.0,
                "snapshot": found.snapshot.0, "damage": found.damage, "is_copy": found.is_copy,
                "is_outdated": found.refused_by.is_some(),
            }),
            Err(error) => json!({ "directory": row.dir, "problem": error.to_string() }),
        };
        let branch = |Branch { dir, first, uncertain }: &Branch| json!({ "directory": dir, "first_index": first.map(|first| first.0), "last_index": uncertain.last.0 });
        let restart = |restart: &Restart| {
            let is_lossless = self.is_lossless(restart);
            json!({
                "first": ids(&self.first(restart)), "later": ids(&restart.later), "is_lossless": is_lossless,
                "condition": is_lossless.then_some(CONDITION),
            })
        };
        let Uncertain { certain, last, writes, newest } = &self.uncertain;
        let newest = newest.iter().map(|(index, what)| json!({ "index": index.0, "write": what }));
        json!({
            "ok": true,
            "cluster": format!("{:016x}", self.cluster.0),
            "voters": ids(&self.voters),
            "present": ids(&self.present),
            "is_majority": self.is_majority(),
            "start": self.restart.as_ref().map(restart),
            "witness": self.pair.as_ref().map(StoredPairing::json),
            "claim": self.claimant().map(|node| node.0),
            "forks": self.comparison.branches.iter().map(branch).collect::<Vec<_>>(),
            "discarded": self.comparison.discarded.iter().map(branch).collect::<Vec<_>>(),
            "uncompared": self.comparison.uncompared,
            "directories": self.rows.iter().map(row).collect::<Vec<_>>(),
            "use": self.choice,
            "certain_index": certain.0,
            "last_index": last.0,
            "uncertain_writes": writes,
            "newest": newest.collect::<Vec<_>>(),
        })
    }

    fn rows(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "node  last entry  of term    snapshot  directory")?;
        for Row { dir, found } in &self.rows {
            match found {
                Ok(Found { node, last, snapshot, damage, is_retired, is_copy, refused_by }) => {
                    let (index, term, dir) = (last.index, last.term, dir.display());
                    writeln!(f, "{node:>4}  {index:>10}  {term:>7}  {snapshot:>10}  {dir}")?;
                    if let Some(damage) = damage {
                        writeln!(f, "      the log is damaged, and {damage}")?;
                    } else if *is_copy {
                        writeln!(f, "      it comes from a copy of a node that had not stopped cleanly")?;
                    }
                    if *is_retired {
                        writeln!(
                            f,
                            "      it cannot vote: it was removed, was refused as a copy, or has set these files aside"
                        )?;
                    } else if let Some(other) = refused_by {
                        writeln!(
                            f,
                            "      it is an old copy: node {other} has seen a later start, and would refuse it"
                        )?;
                    }
                }
                Err(error) => writeln!(f, "   -           -        -           -  {}\n      {error}", dir.display())?,
            }
        }
        Ok(())
    }

    /// Lists what the next step may discard, and says how to save it.
    fn discards(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Comparison { discarded, uncompared, .. } = &self.comparison;
        if discarded.is_empty() && uncompared.is_empty() {
            return Ok(());
        }
        let step = if self.restart.is_some() { "The start" } else { "A new cluster" };
        writeln!(f, "\nThe most recent log is in {}.", word(&self.choice))?;
        for branch in discarded {
            writeln!(f, "{step} discards {} of {}, which that log lacks.", branch.revisions(), word(&branch.dir))?;
            branch.list(f)?;
        }
        for dir in uncompared {
            writeln!(f, "The log of {} is too old to be compared with it.", word(dir))?;
            writeln!(f, "{step} discards any writes that only this directory has.")?;
        }
        writeln!(f, "Such writes may have been acknowledged if an older copy, such as a volume")?;
        writeln!(f, "snapshot, has helped to elect a leader. Save them first:")?;
        let flag = if self.pair.is_some() { " --keep-witness" } else { "" };
        for (dir, number) in discarded.iter().map(|branch| &branch.dir).chain(uncompared).zip(1..) {
            writeln!(f, "  raftkv recover save {} discarded-{number}.snap{flag}", word(dir))?;
        }
        writeln!(f, "To keep such a file's history instead, start no node, and restore that file.")?;
        writeln!(f, "That loses the writes that only the other directories have.")
    }

    fn restart(&self, restart: &Restart, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = &self.first(restart);
        let later = &restart.later;
        let unread = Vec::from_iter(self.rows.iter().filter(|row| row.found.is_err()));
        match self.comparison.is_one_history() && unread.is_empty() {
            true => writeln!(f, "\nThese directories can elect a leader that has the writes of them all.")?,
            false => writeln!(f, "\nThese directories can elect a leader that has the most recent log.")?,
        }
        for Row { dir, .. } in unread {
            writeln!(f, "{} could not be read, so keep it: it may have further writes.", word(dir))?;
        }
        if self.is_lossless(restart) {
            writeln!(f, "Nothing is lost, provided that {CONDITION}.")?;
            writeln!(f, "A volume snapshot is a copy that this command cannot recognise.")?;
        } else if self.has_copies(restart) {
            writeln!(f, "Some are copies, so writes that only their originals had are lost.")?;
        }
        writeln!(f, "Voters: {}. Found here: {}.", list(&self.voters), list(&self.present))?;
        let has_others = self.found().any(|found| !first.contains(&found.node));
        match has_others {
            true => write!(f, "Start only these nodes: {}.", list(first))?,
            false => write!(f, "Start the nodes that were found.")?,
        }
        if !later.is_empty() {
            write!(f, "\nOnce a write succeeds, start these too: {}. An earlier start may lose writes.", list(later))?;
        }
        if restart.first.len() + later.len() < self.voters.len() {
            write!(f, "\n`raftkv member replace` then admits the others with new data directories.")?;
        }
        self.pair.iter().try_for_each(|pair| pair.after_restart(f))
    }

    fn fork(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Comparison { branches, records, rests_on_records, .. } = &self.comparison;
        if *rests_on_records {
            writeln!(f, "\nThe histories differ. That is harmless if the copy named below had caught up before.")?;
            writeln!(f, "Otherwise they have forked, because it has gone on without the newer data.")?;
        } else {
            writeln!(f, "\nThe histories have forked: a copy seems to have gone on without the newer data.")?;
        }
        writeln!(f, "Writes may have been acknowledged in each history, and no choice keeps them all.")?;
        writeln!(f, "The most recent log is in {}, which does not make it the right one.", word(&self.choice))?;
        writeln!(f, "Do not start the nodes: that may discard either history.")?;
        for record in records {
            writeln!(f, "{} shows that a copy was started.", word(record))?;
            if *rests_on_records {
                writeln!(f, "If all members have run together since then, remove that file, and run this again.")?;
            }
        }
        for kept in branches {
            writeln!(f, "\nTo keep the history of {}:", word(&kept.dir))?;
            writeln!(f, "  raftkv recover save {} recovered.snap", word(&kept.dir))?;
            for lost in branches.iter().filter(|other| other.dir != kept.dir) {
                writeln!(f, "That loses {} of {}.", lost.revisions(), word(&lost.dir))?;
                lost.list(f)?;
            }
        }
        writeln!(f, "\nThen create a new cluster.\n{MOVE_ASIDE}:")?;
        writeln!(f, "  raftkv snapshot restore recovered.snap --config raftkv.toml")?;
        write!(f, "If the chosen node runs as etcd, start it once with --force-new-cluster instead.")
    }

    fn new_cluster(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pair.iter().try_for_each(|pair| pair.before_new_cluster(self.claimant(), f))?;
        writeln!(f, "\nUse {}.", word(&self.choice))?;
        let is_all_read = self.rows.iter().all(|row| row.found.is_ok());
        if self.rows.len() > 1 && is_all_read && self.comparison.is_one_history() {
            writeln!(f, "This directory has every committed write that the other directories have.")?;
        }
        self.uncertain(f)?;
        writeln!(f, "\nIf that node runs as etcd, start it once with --force-new-cluster.")?;
        writeln!(f, "Otherwise save its state and create a new cluster from it.\n{MOVE_ASIDE}:")?;
        writeln!(f, "  raftkv recover save {} recovered.snap", word(&self.choice))?;
        write!(f, "  raftkv snapshot restore recovered.snap --config raftkv.toml")
    }

    fn uncertain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Uncertain { certain, last, writes, .. } = &self.uncertain;
        writeln!(f, "It has everything up to revision {last}.")?;
        if *writes > 0 {
            match certain {
                Index(0) => writeln!(f, "It has no snapshot, so it is unknown which of its writes were committed.")?,
                certain => writeln!(f, "Writes up to {certain} are committed: its newest snapshot ends there.")?,
            }
            writeln!(f, "Writes that may be uncommitted: {writes}. Usually nearly all of them were")?;
            writeln!(f, "acknowledged. The newest are:")?;
            self.uncertain.list(Index(0), f)?;
        }
        if self.is_of_sole_voter {
            return Ok(());
        }
        writeln!(
            f,
            "Writes that only the lost nodes had are gone. They may include the most\nrecently acknowledged writes."
        )
    }
}

fn ids(nodes: &[NodeId]) -> Vec<u32> {
    nodes.iter().map(|node| node.0).collect()
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn word(path: &Path) -> String {
    quoted(&path.display().to_string())
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster {:016x}, of nodes {}", self.cluster.0, list(&self.voters))?;
        self.pair.iter().try_for_each(|pair| pair.heading(f))?;
        writeln!(f)?;
        self.rows(f)?;
        self.discards(f)?;
        match &self.restart {
            Some(restart) => self.restart(restart, f),
            None if self.comparison.branches.is_empty() => self.new_cluster(f),
            None => self.fork(f),
        }
    }
}
