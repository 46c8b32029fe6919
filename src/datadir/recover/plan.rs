//! Chooses the most up-to-date surviving directory and lists its writes that may be uncommitted.
//!
//! The chosen log is the one whose last entry has the highest term, and then the highest index. This log contains every committed entry that
//! any survivor has. If the survivor's last term is lower, the leader that wrote the chosen log's last entry had all those entries. If the
//! last terms are equal, the survivor's log is a prefix of the chosen log.

use std::fmt;
use std::path::{Path, PathBuf};

use base::disk::Disk;
use notation::quoted;
use protocol::accesses::AccessKind;
use protocol::command::Command;
use protocol::history::HistoryAction;
use protocol::users::{UserAction, UserChange};
use protocol::{ClusterId, Entry, EntryId, EntryKind, Index, NodeId};
use serde_json::{json, Value};

use super::survivor::Survivor;
use super::RecoverError;

/// The maximum number of uncertain writes to show.
const SHOWN: usize = 10;
/// The maximum number of characters of a key to show.
const KEY_CHARS: usize = 40;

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
}

/// Writes that may or may not have been acknowledged.
#[derive(Debug, Default)]
struct Uncertain {
    /// All entries up to this index are known to be committed.
    certain: Index,
    last: Index,
    writes: u64,
    /// The newest uncertain writes, in index order.
    newest: Vec<(Index, String)>,
}

/// Examines all directories and chooses the one to recover from.
pub fn plan(dirs: &[PathBuf]) -> Result<Plan, RecoverError> {
    plan_on(&Disk::real(), dirs)
}

pub(super) fn plan_on(disk: &Disk, dirs: &[PathBuf]) -> Result<Plan, RecoverError> {
    let (mut survivors, mut rows) = (Vec::<Survivor>::new(), Vec::new());
    for (at, dir) in dirs.iter().enumerate() {
        let place = |dir: &PathBuf| std::fs::canonicalize(dir).unwrap_or_else(|_| dir.clone());
        if dirs[..at].iter().any(|other| place(other) == place(dir)) {
            return Err(RecoverError::Twice(dir.clone(), dir.clone()));
        }
        let found = match Survivor::open(disk, dir) {
            Ok(survivor) => {
                let found = Found {
                    node: survivor.meta().node,
                    last: survivor.log.last.id,
                    snapshot: survivor.certain().id.index,
                    damage: survivor.log.damage.as_ref().map(ToString::to_string),
                    is_retired: survivor.is_retired,
                };
                add(&mut survivors, survivor)?;
                Ok(found)
            }
            Err(error) if error.code().1 == 9 => Err(error),
            Err(error) => return Err(error),
        };
        rows.push(Row { dir: dir.clone(), found });
    }
    let Some(best) = survivors.iter().max_by_key(|survivor| survivor.log.last.id) else {
        let reasons = rows.into_iter().filter_map(|row| row.found.err());
        return Err(reasons.last().expect("the caller has named a directory"));
    };
    let voters = best.voters();
    let is_here = |node: &NodeId| {
        let voter = voters.iter().find(|voter| voter.id == *node);
        survivors.iter().filter(|one| one.can_vote()).any(|one| {
            voter.is_some_and(|voter| (one.meta().node, one.meta().incarnation) == (voter.id, voter.incarnation))
        })
    };
    let voters: Vec<NodeId> = voters.iter().map(|voter| voter.id).collect();
    Ok(Plan {
        cluster: best.identity.cluster,
        present: voters.iter().copied().filter(is_here).collect(),
        voters,
        rows,
        choice: best.dir.clone(),
        uncertain: Uncertain::of(best)?,
    })
}

fn add(survivors: &mut Vec<Survivor>, survivor: Survivor) -> Result<(), RecoverError> {
    if let Some(first) = survivors.first().filter(|first| first.identity.cluster != survivor.identity.cluster) {
        let (dir, cluster) = (survivor.dir, survivor.identity.cluster);
        return Err(RecoverError::OtherCluster { dir, cluster, expected: first.identity.cluster });
    }
    let whose = |one: &Survivor| (one.meta().node, one.meta().incarnation);
    if let Some(same) = survivors.iter().find(|other| whose(other) == whose(&survivor)) {
        return Err(RecoverError::Twice(same.dir.clone(), survivor.dir));
    }
    survivors.push(survivor);
    Ok(())
}

impl Uncertain {
    fn of(survivor: &Survivor) -> Result<Uncertain, RecoverError> {
        let last = survivor.log.last;
        let mut uncertain =
            Uncertain { certain: survivor.certain().id.index, last: last.id.index, ..Uncertain::default() };
        survivor.uncertain(|entries| {
            for (index, what) in entries.iter().filter_map(write) {
                uncertain.writes += 1;
                uncertain.newest.push((index, what));
            }
            uncertain.newest.drain(..uncertain.newest.len().saturating_sub(SHOWN));
            Ok(())
        })?;
        Ok(uncertain)
    }
}

/// Describes the change of keys, access or history that a client has asked for in an entry. Returns `None` for the
/// cluster's own bookkeeping, and for a change of members, which no recovery keeps.
fn write(entry: &Entry) -> Option<(Index, String)> {
    if entry.header.kind != EntryKind::Command {
        return None;
    }
    let command = Command::decode(&entry.body).ok()?;
    let mut writes = command.accesses().filter(|access| access.kind.writes());
    let first = writes.next().map(|access| with_key(verb(&command, access.kind), access.key));
    let more = if writes.next().is_some() { ", ..." } else { "" };
    let what = match command {
        Command::Batch(batch) => format!("a batch of {}: {}, ...", batch.count(), first?),
        Command::Transaction(all) if all.steps().count() > 1 => format!("a transaction: {}, ...", first?),
        Command::Transaction(_) => format!("a transaction: {}", first?),
        Command::CloseLease { lease } => format!("close lease {lease} and remove its keys"),
        Command::ChangeUsers(UserChange {
            action: UserAction::AddToken(_) | UserAction::AddTokenWithTtl(..), ..
        })
        | Command::History(HistoryAction::Trim(_)) => return None,
        Command::ChangeUsers(change) => change.to_string(),
        Command::ChangeAuth(change) => change.to_string(),
        Command::History(action) => action.to_string(),
        _ => first? + more,
    };
    // The name of a role may contain control characters.
    Some((entry.header.id.index, what.replace(char::is_control, "?")))
}

fn verb(command: &Command<'_>, kind: AccessKind) -> &'static str {
    match (command, kind) {
        (Command::Program(_), _) => "a Redis write of",
        (_, AccessKind::CompareAndSet) => "cas",
        (_, AccessKind::Create) => "put",
        (_, AccessKind::Remove) => "remove",
        (_, AccessKind::Add) => "increment",
        (_, AccessKind::SetTtl) => "ttl",
        _ => "update",
    }
}

fn with_key(verb: &str, key: &[u8]) -> String {
    let key = String::from_utf8_lossy(key).escape_debug().to_string();
    match key.char_indices().nth(KEY_CHARS) {
        Some((end, _)) => format!("{verb} {}...", &key[..end]),
        None => format!("{verb} {key}"),
    }
}

impl Plan {
    /// Returns true if a majority of voters survived. In that case nothing is lost, and the cluster resumes when those nodes are started.
    pub fn is_majority(&self) -> bool {
        self.present.len() > self.voters.len() / 2
    }

    pub fn json(&self) -> Value {
        let row = |row: &Row| match &row.found {
            Ok(found) => json!({
                "directory": row.dir, "node": found.node.0, "term": found.last.term.0, "index": found.last.index.0,
                "snapshot": found.snapshot.0, "damage": found.damage,
            }),
            Err(error) => json!({ "directory": row.dir, "problem": error.to_string() }),
        };
        let Uncertain { certain, last, writes, newest } = &self.uncertain;
        let newest = newest.iter().map(|(index, what)| json!({ "index": index.0, "write": what }));
        json!({
            "ok": true,
            "cluster": format!("{:016x}", self.cluster.0),
            "voters": ids(&self.voters),
            "present": ids(&self.present),
            "is_majority": self.is_majority(),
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
                Ok(Found { node, last, snapshot, damage, is_retired }) => {
                    let (index, term, dir) = (last.index, last.term, dir.display());
                    writeln!(f, "{node:>4}  {index:>10}  {term:>7}  {snapshot:>10}  {dir}")?;
                    if let Some(damage) = damage {
                        writeln!(f, "      the log is damaged, and {damage}")?;
                    }
                    if *is_retired {
                        writeln!(f, "      it cannot vote: it was removed, or has set these files aside")?;
                    }
                }
                Err(error) => writeln!(f, "   -           -        -           -  {}\n      {error}", dir.display())?,
            }
        }
        Ok(())
    }

    fn uncertain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Uncertain { certain, last, writes, newest } = &self.uncertain;
        writeln!(f, "It has everything up to revision {last}.")?;
        if *writes > 0 {
            match certain {
                Index(0) => writeln!(f, "It has no snapshot, so it is unknown which of its writes were committed.")?,
                certain => writeln!(f, "Writes up to {certain} are committed: its newest snapshot ends there.")?,
            }
            writeln!(f, "Writes that may be uncommitted: {writes}. Usually nearly all of them were")?;
            writeln!(f, "acknowledged. The newest are:")?;
            for (index, what) in newest {
                writeln!(f, "  {index:>10}  {what}")?;
            }
        }
        if self.voters.len() == 1 {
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
        let (voters, present) = (list(&self.voters), list(&self.present));
        writeln!(f, "cluster {:016x}, of nodes {voters}\n", self.cluster.0)?;
        self.rows(f)?;
        if self.is_majority() {
            let others = if self.present.len() < self.voters.len() {
                "\n`raftkv member replace` then admits the others with new data directories."
            } else {
                ""
            };
            return write!(
                f,
                "\nNothing is lost: these directories hold a majority of the voters.\n\
                 Voters: {voters}. Found here: {present}.\nStart the nodes that were found.{others}"
            );
        }
        writeln!(f, "\nUse {}.", word(&self.choice))?;
        if self.rows.len() > 1 {
            writeln!(f, "This directory has every committed write that the other directories have.")?;
        }
        self.uncertain(f)?;
        writeln!(f, "\nIf that node runs as etcd, start it once with --force-new-cluster.")?;
        writeln!(
            f,
            "Otherwise save its state and create a new cluster from it. The `data` setting\nmust name a new directory:"
        )?;
        writeln!(f, "  raftkv recover save {} recovered.snap", word(&self.choice))?;
        write!(f, "  raftkv snapshot restore recovered.snap --config raftkv.toml")
    }
}

#[cfg(test)]
mod tests {
    use protocol::command::Operation;
    use protocol::roles::AuthChange;
    use protocol::transaction::{Step, TransactionBuilder};
    use protocol::{Position, SessionId, Term};

    use super::*;

    fn words(command: Command<'_>) -> Option<String> {
        let mut body = Vec::new();
        command.encode(&mut body);
        write(&Entry::after(&Position::default(), Term(1), EntryKind::Command, body)).map(|(_, words)| words)
    }

    #[test]
    fn transactions_and_closed_leases_are_among_the_uncertain_writes() {
        let mut builder = TransactionBuilder::default();
        assert!(builder.then(Step::get(b"a")));
        assert_eq!(words(Command::Transaction(builder.transaction())), None, "it only reads");
        assert!(builder.otherwise(Step::change(Operation::Remove { key: b"b" })));
        assert_eq!(words(Command::Transaction(builder.transaction())).as_deref(), Some("a transaction: remove b, ..."));
        assert!(words(Command::CloseLease { lease: SessionId(7) }).is_some());
    }

    #[test]
    fn changes_of_access_and_history_are_among_the_uncertain_writes() {
        let of_user = |action| Command::ChangeUsers(UserChange { name: "app", action });
        for (command, expected) in [
            (of_user(UserAction::Remove), Some("user remove app")),
            (Command::ChangeAuth(AuthChange::Disable), Some("auth disable")),
            (Command::History(HistoryAction::Off), Some("history off")),
            (of_user(UserAction::AddToken(&[1; 32])), None),
            (Command::History(HistoryAction::Trim(Index(5))), None),
        ] {
            assert_eq!(words(command).as_deref(), expected);
        }
    }
}
