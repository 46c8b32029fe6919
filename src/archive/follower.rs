//! The half of the archiver that follows the log and stores its chunks (C-190 to C-192).
//!
//! The follower fetches at every step, because a busy cluster compacts its log within seconds. Once per *round*, it
//! notes the time, makes a linearizable read, and stores the entries up to that read with that time. It never waits for
//! a base.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use protocol::log_fetch::LogFetch;
use protocol::{ClusterId, Index, Term};
use s3::Names;

use crate::chunk::{OpenChunk, TIMES_HINT};
use crate::cluster::{Cluster, Node, Relation, Standing, probe};
use crate::listing::Listing;
use crate::location::Location;
use crate::object::{Kind, LineName, Link, Object};
use crate::seal::Recipients;
use crate::strand::Strand;
use crate::{Error, Notes};

/// While the location fails, this many bytes of chunks wait in memory. After that, only the cluster's log has the rest.
const UNSENT_BYTES_MAX: u64 = 64 << 20;
/// An idle cluster's archive advances this often.
const IDLE_MARK_MS: u64 = 60_000;
/// While the log has no times, the node is chosen anew this often, because only the leader can raise the feature level.
const SESSION_MS: u64 = 60_000;
/// The node is compared with the leader this often.
const CHECK_MS: u64 = 500;
/// The leader of a term is asked again only after this many times the duration of the last request, which holds up the
/// archiver if that leader cannot be reached.
const PAUSE_PER_REQUEST: u64 = 16;
/// A round waits this long for the node to make the entries of its read durable.
const ROUND_WAIT_MS: u64 = 1_000;
pub(crate) const PAGE_BYTES: u32 = 256 * 1024;
/// The cost of replaying an entry beyond its bytes, as in a node's schedule of snapshots.
const ENTRY_COST: u64 = 512;

/// The settings and the state that both halves of an archiver have.
pub(crate) struct Archiver {
    /// The name under which nodes show the archive.
    pub(crate) name: String,
    /// See [`LogFetch::holder`].
    pub(crate) holder: u64,
    pub(crate) location: Location,
    pub(crate) recipients: Recipients,
    pub(crate) every_ms: u64,
    pub(crate) keep_ms: Option<u64>,
    pub(crate) notes: Notes,
    pub(crate) progress: Mutex<Progress>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// The last chunk that is stored.
    pub(crate) tip: Option<Object>,
    /// Rises whenever the follower does not simply continue `tip`, so that the base is in doubt.
    pub(crate) run: u64,
    /// The last run that is known to have a base, and its newest base.
    pub(crate) base: Option<(u64, Object)>,
    /// The line in which an earlier archiver had a base, as the nodes recall, until the keeper has looked for one.
    pub(crate) expects_base_in: Option<LineName>,
    /// The chunks of this run that were stored after the last [`Archiver::look_for_losses`].
    unchecked: Vec<Object>,
    /// The sum of the [`replay_cost`] of all chunks that were stored.
    pub(crate) cost: u64,
    /// The last entry that the follower has read, and the last one that it no longer needs.
    read: Index,
    stored: Index,
    /// The cluster of this run, and the nodes at which the follower could go on.
    pub(crate) cluster: ClusterId,
    pub(crate) nodes: Vec<String>,
    /// Whether the last writes had no times.
    is_undated: bool,
    /// The time at which the line has resumed after the newest gap that the keeper has found.
    last_gap_ms: Option<u64>,
    /// The log time from which the next base is overdue. The follower compares it, because the keeper may hang.
    pub(crate) base_overdue_ms: Option<u64>,
    /// While retention has not succeeded: the time from which it is overdue.
    pub(crate) retention_overdue_ms: Option<u64>,
}

pub(crate) struct Follower {
    archiver: Arc<Archiver>,
    cluster: Box<dyn Cluster>,
    session: Option<Session>,
    /// The nodes that the last search has found, and the node whose session has just failed.
    known: Vec<String>,
    failed: Option<String>,
    /// `None` until the follower knows its line.
    open: Option<OpenChunk>,
    unsent: VecDeque<(Object, Vec<u8>)>,
    /// The start of the present round, and whether it has made its read.
    round_ms: u64,
    has_read: bool,
    /// The time of the last chunk that was cut, if that had no entries.
    idle_mark_ms: Option<u64>,
}

struct Session {
    node: Box<dyn Node>,
    began_ms: u64,
    /// The time of the last comparison with the leader.
    checked_ms: u64,
    /// The leader's commit index at that time, which the node must have reached by the next.
    due: Index,
    /// The connection to the leader, if that is another node.
    leader: Option<Box<dyn Node>>,
    backoff: LeaderBackoff,
    /// The time before a linearizable read, and its index, until the entries up to it have arrived.
    read: Option<(u64, Index)>,
}

/// The time in which the leader of a term is not asked.
#[derive(Default)]
struct LeaderBackoff {
    term: Term,
    began_ms: u64,
    ms: u64,
}

/// The result of a search for the entries that follow the archive's end.
enum NextEntries {
    /// They are available, from the node that was asked or from the given one.
    Available(Option<Box<dyn Node>>),
    /// All nodes have compacted them.
    Gap,
    /// The cluster's log has another history than the archive.
    Fork,
}

/// The cost of replaying a chunk, in bytes of a base that load in the same time.
pub(crate) fn replay_cost(chunk: &Object) -> u64 {
    chunk.bytes.saturating_add((chunk.to.index.0 - chunk.from.index.0).saturating_mul(ENTRY_COST))
}

impl Progress {
    /// Whether `tip` can be restored.
    pub(crate) fn has_base(&self) -> bool {
        self.base.as_ref().is_some_and(|(run, _)| *run == self.run)
    }

    pub(crate) fn note_gap(&mut self, resumed_ms: Option<u64>) {
        self.last_gap_ms = self.last_gap_ms.max(resumed_ms);
    }

    /// The age of the newest time that can be restored, in seconds. That takes a base, writes with times, and
    /// upkeep that is not overdue (C-196).
    fn lag(&self, now_ms: u64) -> u32 {
        // A time after undated writes can be restored once the log has times and a later read is stored.
        let has_times = |tip: &&Object| !self.is_undated || tip.offset_ms.is_some() && !tip.has_entries();
        let is_kept_up = |tip: &&Object| {
            self.base_overdue_ms.is_none_or(|overdue_ms| tip.log_time_ms < overdue_ms)
                && self.retention_overdue_ms.is_none_or(|overdue_ms| now_ms < overdue_ms)
        };
        let tip = self.tip.as_ref().filter(has_times).filter(is_kept_up).filter(|_| self.has_base());
        let age = tip.map(|tip| now_ms.saturating_sub(tip.time_ms) / 1_000);
        age.and_then(|age| age.try_into().ok()).unwrap_or(LogFetch::NOT_RESTORABLE)
    }
}

impl Archiver {
    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A request for no entries, which reports the archive's lag, its last gap and the log that it lacks.
    pub(crate) fn hold(&self, now_ms: u64) -> LogFetch<'_> {
        let progress = self.progress();
        let gap_age = progress.last_gap_ms.map(|then| now_ms.saturating_sub(then) / 1_000);
        LogFetch {
            after: progress.read,
            unstored: progress.read.0.saturating_sub(progress.stored.0),
            holder: self.holder,
            bytes_max: 0,
            archive: &self.name,
            lag: progress.lag(now_ms),
            gap_age: gap_age.and_then(|age| age.try_into().ok()),
        }
    }

    /// Looks for the base, and for the chunks that were stored since the last call. Forgets the base if one is gone,
    /// as happens while a mount is away.
    pub(crate) fn look_for_losses(&self) -> Result<(), Error> {
        let Progress { base, unchecked, .. } = self.progress().clone();
        let has_base = match base.map(|(_, base)| self.location.get(&base)) {
            Some(Err(Error::Damaged(_))) => false,
            Some(Err(error)) => return Err(error),
            Some(Ok(_)) | None => true,
        };
        // The revision would be no good start, because all marks of an idle cluster have the same one.
        let list = |first: &Object| {
            self.location.page(Names { prefix: &format!("{}/", first.line), after: &first.stem(), ..Names::default() })
        };
        let page = unchecked.iter().min_by_key(|chunk| chunk.stem()).map(list).transpose()?.unwrap_or_default();
        let listed = BTreeSet::from_iter(page.objects.iter().map(|object| object.checksum));
        let checked = BTreeSet::from_iter(unchecked.iter().map(|chunk| chunk.checksum));
        let mut progress = self.progress();
        progress.unchecked.retain(|chunk| !checked.contains(&chunk.checksum));
        if !has_base || !checked.is_subset(&listed) {
            progress.base = None;
        }
        Ok(())
    }

    /// Lists the end of a cluster's newest line. A busy node would compact its log while a whole month is listed.
    fn list_end(&self, cluster: ClusterId) -> Result<(LineName, Vec<Strand>), Error> {
        let Some(mut listing) = Listing::of_lines(&self.location, &format!("{:016x}", cluster.0))?.pop() else {
            return Ok((LineName { cluster, number: 1 }, Vec::new()));
        };
        // The last writes say whether the log has times.
        let has_writes = |strand: &Strand| strand.chunks.iter().any(|chunk| chunk.latest_ms > 0);
        Ok((listing.line, listing.reach_until(|strands| strands.iter().any(has_writes))?))
    }
}

impl Follower {
    pub(crate) fn new(archiver: Arc<Archiver>, cluster: Box<dyn Cluster>) -> Follower {
        Follower {
            round_ms: cluster.now_ms(),
            archiver,
            cluster,
            session: None,
            known: Vec::new(),
            failed: None,
            open: None,
            unsent: VecDeque::new(),
            has_read: false,
            idle_mark_ms: None,
        }
    }

    /// Fetches what is new, and stores what is due. Returns whether more is waiting. After an error, call it again
    /// later.
    pub(crate) fn step(&mut self) -> Result<bool, Error> {
        // A clock that was set back must not hold up the next round.
        let waited_ms = self.cluster.now_ms().abs_diff(self.round_ms);
        let is_due = waited_ms >= self.archiver.every_ms;
        let followed = self.follow(is_due).inspect_err(|_| self.give_up_node());
        let is_waiting = self.session.as_ref().is_some_and(|session| session.read.is_some());
        let ends_round = is_due && (!is_waiting || waited_ms >= self.archiver.every_ms + ROUND_WAIT_MS);
        if ends_round {
            self.round_ms = self.cluster.now_ms().saturating_sub(waited_ms % self.archiver.every_ms);
            self.has_read = false;
        }
        let is_full = self.open.as_ref().is_some_and(OpenChunk::is_full);
        if ends_round || is_full || followed.is_err() {
            self.cut(IDLE_MARK_MS)?;
        }
        self.send().and(followed)
    }

    /// Stores all that the cluster has acknowledged so far, before the archiver stops. Fails unless that can be
    /// restored.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        // The node may have failed just now, so another gets a turn.
        self.store_acknowledged().or_else(|_| self.store_acknowledged()).map_err(|error| match error {
            Error::Cluster(why) => Error::Cluster(format!("the archive may lack the last writes: {why}")),
            other => other,
        })?;
        self.archiver.look_for_losses()?;
        self.archiver.progress().has_base().then_some(()).ok_or(Error::NoBase)
    }

    fn store_acknowledged(&mut self) -> Result<(), Error> {
        self.has_read = false;
        if let Some(session) = &mut self.session {
            session.read = None;
        }
        loop {
            let followed = self.follow(true).inspect_err(|_| self.give_up_node());
            self.cut(1)?;
            self.send()?;
            // Writes that come after the read must not keep the archiver from stopping.
            let is_full = followed?;
            match self.session.as_ref().and_then(|session| session.read) {
                None if self.has_read => return Ok(()),
                Some((asked_ms, _)) if !is_full && self.cluster.now_ms().abs_diff(asked_ms) >= ROUND_WAIT_MS => {
                    self.give_up_node();
                    return Err(Error::Cluster("the node's log is behind its state".to_owned()));
                }
                _ => self.cluster.pause(),
            }
        }
    }

    fn give_up_node(&mut self) {
        self.failed = self.session.take().map(|session| session.node.address());
    }

    /// Fetches new entries, and makes the round's read if that is due. Returns whether the open chunk is full.
    fn follow(&mut self, is_due: bool) -> Result<bool, Error> {
        if self.unsent.iter().map(|(chunk, _)| chunk.stored_bytes).sum::<u64>() >= UNSENT_BYTES_MAX {
            return Ok(false);
        }
        let now_ms = self.cluster.now_ms();
        let lacks_times = self.open.as_ref().is_some_and(|open| open.object.offset_ms.is_none());
        self.session.take_if(|session| lacks_times && now_ms.abs_diff(session.began_ms) >= SESSION_MS);
        if self.session.is_none() {
            self.connect()?;
        }
        // Without a majority the read fails, but the entries that were committed before are still worth having. A
        // fetch also notices sooner than a read that the node hangs.
        let mut is_full = self.fetch_entries()?;
        if !is_full && self.leave_if_behind()? {
            is_full = self.fetch_entries()?;
        }
        let session = self.session.as_mut().expect("it is connected");
        if !is_due || self.has_read || session.read.is_some() {
            return Ok(is_full);
        }
        self.has_read = true;
        let asked_ms = self.cluster.now_ms();
        session.read = Some((asked_ms, session.node.read_index()?));
        Ok(is_full || self.fetch_entries()?)
    }

    /// Adds the node's new entries to the open chunk. Returns whether that chunk is full.
    fn fetch_entries(&mut self) -> Result<bool, Error> {
        let (Some(session), Some(open)) = (&mut self.session, &mut self.open) else { unreachable!("it is connected") };
        // A node under load always has more, so the step ends at what it had first.
        let mut goal = None;
        loop {
            let hold = self.archiver.hold(self.cluster.now_ms());
            let page = session.node.fetch(LogFetch { bytes_max: PAGE_BYTES, ..hold })?;
            if Relation::of(&page, open.object.line, open.object.to) != Relation::Continues {
                return Err(Error::Cluster("the node no longer has the next entries".to_owned()));
            }
            let extended = open.extend(&page, self.cluster.now_ms());
            self.archiver.progress().read = open.object.to.index;
            extended?;
            if let Some((asked_ms, _)) = session.read.take_if(|(_, index)| *index <= open.object.to.index) {
                open.vouch(asked_ms, &page, self.cluster.now_ms());
            }
            if page.entries.is_empty() || open.object.to.index >= *goal.get_or_insert(page.last) || open.is_full() {
                return Ok(open.is_full());
            }
        }
    }

    /// Changes to another node if this one is behind the leader, and returns whether it has. Only this comparison tells
    /// a node that is cut off or lags from an idle one, before the others have compacted their logs.
    fn leave_if_behind(&mut self) -> Result<bool, Error> {
        let now_ms = self.cluster.now_ms();
        let session = self.session.as_mut().expect("it is connected");
        if now_ms.abs_diff(session.checked_ms) < CHECK_MS {
            return Ok(false);
        }
        let Standing { readable, commit, term, leader } = session.node.standing()?;
        let address = session.node.address();
        let is_behind = leader.is_none() || readable < session.due;
        self.list_nodes(&address);
        let leader = leader.filter(|leader| *leader != address);
        if is_behind && self.switch_node(Vec::from_iter(leader.iter().cloned().chain(self.others(&address)))) {
            return Ok(true);
        }
        let due = leader.and_then(|leader| self.commit_of(&leader, term)).unwrap_or(commit);
        let session = self.session.as_mut().expect("it is connected");
        session.due = due;
        session.checked_ms = self.cluster.now_ms();
        Ok(false)
    }

    /// The commit index of the leader at this address, if it is asked and answers.
    fn commit_of(&mut self, address: &str, term: Term) -> Option<Index> {
        let asked_ms = self.cluster.now_ms();
        let session = self.session.as_mut()?;
        if session.backoff.term == term && asked_ms.abs_diff(session.backoff.began_ms) < session.backoff.ms {
            return None;
        }
        let kept = session.leader.take().filter(|leader| leader.address() == address);
        let mut leader = kept.or_else(|| self.cluster.connect(address).ok())?;
        let commit = leader.read_index().ok();
        session.leader = commit.map(|_| leader);
        let began_ms = self.cluster.now_ms();
        let ms = began_ms.abs_diff(asked_ms).saturating_mul(PAUSE_PER_REQUEST).min(SESSION_MS);
        session.backoff = LeaderBackoff { term, began_ms, ms };
        commit
    }

    /// The nodes beside this one: those that the last search has found, and the members that were added since.
    fn others(&self, address: &str) -> Vec<String> {
        let added = self.cluster.listed().into_iter().filter(|listed| !self.known.contains(listed));
        self.known.iter().cloned().chain(added).filter(|other| other != address).collect()
    }

    fn list_nodes(&self, own: &str) {
        self.archiver.progress().nodes = [self.others(own), vec![own.to_owned()]].concat();
    }

    /// Changes to the first of these nodes that has more entries, if there is one. A search would wait for a node that
    /// hangs, while the others compact their logs.
    fn switch_node(&mut self, others: Vec<String>) -> bool {
        let node = self.end().and_then(|(line, link)| self.node_with_entries(&others, line, link));
        let Some(node) = node else { return false };
        self.use_node(node);
        true
    }

    /// Finds a node that continues the archive, or else begins a new run.
    fn connect(&mut self) -> Result<(), Error> {
        if self.failed.take().is_some_and(|failed| self.switch_node(self.others(&failed))) {
            return Ok(());
        }
        let addresses = self.cluster.addresses()?;
        self.known.clone_from(&addresses);
        let mut failure = Error::Cluster("no node answers".to_owned());
        // Only a node with a majority can say that the log has ended or changed.
        for address in &addresses {
            match self.attach(address, &addresses) {
                Err(error @ (Error::Cluster(_) | Error::Denied(_))) => failure = error,
                attached => return attached,
            }
        }
        let node = self.end().and_then(|(line, link)| self.node_with_entries(&addresses, line, link)).ok_or(failure)?;
        self.use_node(node);
        Ok(())
    }

    fn end(&self) -> Option<(LineName, Link)> {
        self.open.as_ref().map(|open| (open.object.line, open.object.to))
    }

    fn use_node(&mut self, node: Box<dyn Node>) {
        self.has_read = false; // a read belongs to its session
        self.list_nodes(&node.address());
        let began_ms = self.cluster.now_ms();
        self.session = Some(Session {
            node,
            began_ms,
            checked_ms: began_ms,
            backoff: LeaderBackoff::default(),
            due: Index(0),
            leader: None,
            read: None,
        });
    }

    /// Follows the node at `address`: it continues the open chunk or the stored line, or else begins a run.
    fn attach(&mut self, address: &str, addresses: &[String]) -> Result<(), Error> {
        let mut node = self.cluster.connect(address)?;
        // A listing can take minutes, so the node has to show its majority before, and gets a new connection after.
        let cluster = probe(&mut *node, LogFetch::END)?.cluster;
        node.read_index()?;
        if let Some((line, link)) = self.end() {
            if let NextEntries::Available(other) = self.find_next_entries(&mut *node, addresses, line, link)? {
                self.use_node(other.unwrap_or(node));
                return Ok(());
            }
            // The listing decides what comes next, so it has to show all that this archiver has.
            self.cut(IDLE_MARK_MS)?;
            self.send()?;
            self.open = None;
        }
        drop(node);
        let (mut line, strands) = self.archiver.list_end(cluster)?;
        // The first report of this process replaces the nodes' record of the last one.
        let is_first_run = self.archiver.progress().run == 0;
        if is_first_run && self.was_restorable(addresses) {
            self.archiver.progress().expects_base_in = Some(line);
        }
        let mut node = self.cluster.connect(address)?;
        let has_chunks = |strand: &&Strand| !strand.chunks.is_empty();
        let rank = |strand: &&Strand| (strand.end(), strand.tip.time_ms);
        // A base alone may show a fork, but only a chunk can be continued.
        let furthest = strands.iter().max_by_key(rank);
        let furthest_chunks = strands.iter().filter(has_chunks).max_by_key(rank);
        for strand in [furthest, furthest_chunks].into_iter().flatten() {
            let Link { index, .. } = strand.end();
            match self.find_next_entries(&mut *node, addresses, line, strand.end())? {
                NextEntries::Available(other) if has_chunks(&strand) => {
                    self.use_node(other.unwrap_or(node));
                    self.begin_run(OpenChunk::after(&strand.tip), Some(Object::clone(&strand.tip)));
                    self.archiver.progress().is_undated = strand.lacks_times();
                    (self.archiver.notes)(&format!("continuing the line {line} after revision {index}"));
                    return Ok(());
                }
                NextEntries::Gap if has_chunks(&strand) => {
                    (self.archiver.notes)(&format!("a gap begins: no node has the log after revision {index}"));
                    return self.start(node, line, Some(Object::clone(&strand.tip)));
                }
                NextEntries::Available(_) | NextEntries::Gap => {}
                NextEntries::Fork => {
                    (self.archiver.notes)(&format!("the cluster's log is no longer that of the line {line}"));
                    line.number = line.number.saturating_add(1);
                    break;
                }
            }
        }
        self.start(node, line, None)
    }

    /// Whether one of these nodes recalls that the archive could be restored. A node forgets that when it restarts.
    fn was_restorable(&mut self, addresses: &[String]) -> bool {
        addresses.iter().any(|address| {
            let node = self.cluster.connect(address);
            node.and_then(|mut node| node.knows_as_restorable(&self.archiver.name)).unwrap_or(false)
        })
    }

    /// Begins a run at the end of the node's log. Until its start is stored, retention works from the chunk `before`.
    fn start(&mut self, mut node: Box<dyn Node>, line: LineName, before: Option<Object>) -> Result<(), Error> {
        let asked_ms = self.cluster.now_ms();
        let read_index = node.read_index()?;
        let end = LogFetch { after: LogFetch::END, unstored: 0, ..self.archiver.hold(asked_ms) };
        let mut page = node.fetch(end)?;
        // The last entries of the read may not be durable on this node yet.
        while page.last < read_index && self.cluster.now_ms().abs_diff(asked_ms) < ROUND_WAIT_MS {
            self.cluster.pause();
            page = node.fetch(end)?;
        }
        let chain = page.previous.filter(|_| page.cluster == line.cluster && page.last >= read_index);
        let chain = chain.ok_or_else(|| Error::Cluster("the node's log is behind its state".to_owned()))?;
        let time_ms = asked_ms.min(page.wall_clock_ms);
        self.use_node(node);
        self.begin_run(OpenChunk::start(line, Link { index: page.last, chain: chain.0 }, &page, time_ms), before);
        (self.archiver.notes)(&format!("archiving the line {line} from revision {}", page.last));
        self.cut(0)
    }

    fn begin_run(&mut self, open: OpenChunk, tip: Option<Object>) {
        assert!(self.unsent.is_empty(), "the chunks of the last run are stored");
        let mut progress = self.archiver.progress();
        progress.cluster = open.object.line.cluster;
        progress.read = open.object.to.index;
        progress.stored = progress.read;
        self.open = Some(open);
        self.idle_mark_ms = None;
        progress.tip = tip;
        progress.unchecked.clear();
        progress.run += 1;
    }

    /// Looks for the entries after `link` at `node`, which must have a majority, and then at `all` nodes.
    fn find_next_entries(
        &mut self,
        node: &mut dyn Node,
        all: &[String],
        line: LineName,
        link: Link,
    ) -> Result<NextEntries, Error> {
        // The read lies between two answers of one process, so it is of the same history.
        probe(node, LogFetch::END)?;
        let read_index = node.read_index()?;
        match Relation::of(&probe(node, link.index)?, line, link) {
            Relation::Continues => Ok(NextEntries::Available(None)),
            Relation::Compacted => match self.node_with_entries(all, line, link) {
                Some(other) => Ok(NextEntries::Available(Some(other))),
                None => Ok(NextEntries::Gap),
            },
            // The link was committed before the read, which would cover it in the same history.
            Relation::Behind if read_index < link.index => Ok(NextEntries::Fork),
            Relation::Behind => Err(Error::Cluster("the node is behind the archive".to_owned())),
            Relation::Differs => Ok(NextEntries::Fork),
        }
    }

    /// Connects to the first of these nodes that has entries after `link`.
    fn node_with_entries(&mut self, addresses: &[String], line: LineName, link: Link) -> Option<Box<dyn Node>> {
        addresses.iter().find_map(|address| {
            let mut node = self.cluster.connect(address).ok()?;
            let page = probe(&mut *node, link.index).ok()?;
            // A node that has only the link itself would keep the archiver from moving on.
            (Relation::of(&page, line, link) == Relation::Continues && page.last > link.index).then_some(node)
        })
    }

    /// Closes the open chunk. One without entries only records a time, and is kept at most once per `idle_mark_ms`.
    fn cut(&mut self, idle_mark_ms: u64) -> Result<(), Error> {
        let Some(open) = &self.open else { return Ok(()) };
        let Object { kind, time_ms, from, is_undated, .. } = open.object;
        let was_undated = self.archiver.progress().is_undated;
        if is_undated != was_undated && (is_undated || open.object.latest_ms > 0) {
            self.archiver.progress().is_undated = is_undated;
            let times = if is_undated { format!("no times; {TIMES_HINT}") } else { "times again".to_owned() };
            (self.archiver.notes)(&format!("the writes after revision {} have {times}", from.index));
        }
        // The first idle round is recorded, because it completes the second of the last write.
        let is_news = match self.idle_mark_ms {
            Some(marked_ms) => time_ms.abs_diff(marked_ms) >= idle_mark_ms,
            None => time_ms != open.begun_ms,
        };
        if !open.object.has_entries() && kind != Kind::Start && !is_news {
            return Ok(());
        }
        let (object, contents) = open.contents();
        let mut stored = Vec::new();
        let sealed = self.archiver.recipients.seal(object, &mut stored, |out| std::io::copy(&mut &contents[..], out));
        let object = sealed.map_err(Error::storage("seal", "a chunk"))?;
        self.idle_mark_ms = object.is_idle_mark().then_some(time_ms);
        self.open = Some(OpenChunk::after(&object));
        self.unsent.push_back((object, stored));
        Ok(())
    }

    /// Stores the chunks in order. A retry has the same name and bytes, so a failed upload that lands later does no
    /// harm.
    fn send(&mut self) -> Result<(), Error> {
        while let Some((chunk, stored)) = self.unsent.front() {
            self.archiver.location.put(chunk, &mut &stored[..])?;
            let mut progress = self.archiver.progress();
            progress.run += u64::from(chunk.kind == Kind::Start);
            progress.cost = progress.cost.saturating_add(replay_cost(chunk));
            progress.stored = chunk.to.index;
            progress.unchecked.push(chunk.clone());
            progress.tip = self.unsent.pop_front().map(|(chunk, _)| chunk);
        }
        Ok(())
    }
}
