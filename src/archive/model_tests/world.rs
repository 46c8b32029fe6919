//! A cluster and a bucket in memory, in virtual time. The cluster knows the right state at every revision.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use std::rc::Rc;
use std::sync::Mutex;

use base::disk::{Disk, Temporary};
use base::random::SplitMix64;
use kv::Store;
use kv::snapshot::Header;
use protocol::command::{Command, Operation};
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::history::{EVERYTHING, HistoryAction};
use protocol::log_fetch::{LogFetch, LogPage};
use protocol::transaction::{Step, TransactionBuilder, Ttl};
use protocol::{ClusterId, Entry, EntryKind, Incarnation, Index, LogTime, NodeId, Position, Sequence, Term};
use s3::Names;

use crate::Error;
use crate::cluster::{Cluster, Node, Standing};
use crate::location::Storage;

pub(super) const NODES: usize = 3;
pub(super) const BEGINNING_MS: u64 = 1_700_000_000_000;
pub(super) const KEYS: [&[u8]; 5] = [b"a", b"b", b"c", b"d", b"e"];

/// A committed entry, the true time at which it was made, and the state after it.
#[derive(Clone)]
pub(super) struct Committed {
    pub(super) entry: Entry,
    pub(super) time_ms: u64,
    pub(super) digest: u64,
    /// The value and the revision of each of [`KEYS`].
    pub(super) values: [Option<(Vec<u8>, Index)>; 5],
}

/// One log. A rollback and a new cluster each begin another.
#[derive(Clone)]
pub(super) struct History {
    pub(super) cluster: ClusterId,
    pub(super) log: Vec<Committed>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Process {
    pub(super) is_down: bool,
    pub(super) starts: u64,
    /// The index up to which its log is compacted.
    pub(super) first: u64,
    /// The index at which it was cut off from the others.
    pub(super) stuck_at: Option<u64>,
    /// The index at which its disk has stalled. It still answers reads.
    pub(super) synced_to: Option<u64>,
}

pub(super) struct World {
    pub(super) random: SplitMix64,
    pub(super) now_ms: u64,
    /// How far the archivers' clock is ahead.
    pub(super) archiver_ahead_ms: i64,
    /// The lag that an archiver has reported last, and the age of its gap.
    pub(super) lag: Option<u32>,
    pub(super) gap_age: Option<u32>,
    /// The index after which an archiver has last asked a node to keep the log.
    pub(super) held_after: Option<u64>,
    /// How often the addresses were asked for. That takes seconds if a node hangs.
    pub(super) searches: u64,
    /// The leader logs no times, as below feature level 7.
    pub(super) lacks_times: bool,
    log_time_ms: u64,
    logged_offset_ms: Option<i64>,
    /// The last one is the present.
    pub(super) histories: Vec<History>,
    store: Store,
    pub(super) nodes: [Process; NODES],
}

#[derive(Clone)]
pub(super) struct Shared(pub(super) Rc<RefCell<World>>);

struct Connection {
    world: Shared,
    node: usize,
    starts: u64,
    snapshot: Vec<u8>,
}

impl History {
    pub(super) fn position(&self, index: u64) -> Position {
        index.checked_sub(1).map_or(Position::origin(self.cluster), |at| self.log[at as usize].entry.header.position())
    }
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut world = World {
            random: SplitMix64::new(seed),
            now_ms: BEGINNING_MS,
            archiver_ahead_ms: 0,
            lag: None,
            gap_age: None,
            held_after: None,
            searches: 0,
            lacks_times: false,
            log_time_ms: BEGINNING_MS - 5_000_000,
            logged_offset_ms: None,
            histories: Vec::new(),
            store: Store::new(),
            nodes: Default::default(),
        };
        world.form();
        world
    }

    pub(super) fn present(&self) -> &History {
        self.histories.last().expect("there is a cluster")
    }

    pub(super) fn last(&self) -> u64 {
        self.present().log.len() as u64
    }

    pub(super) fn has_majority(&self) -> bool {
        self.nodes.iter().filter(|node| !node.is_down && node.stuck_at.is_none()).count() > NODES / 2
    }

    /// Log time stands still without a majority.
    pub(super) fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.log_time_ms += if self.has_majority() { ms } else { 0 };
    }

    /// All disks die, and the nodes form an empty cluster.
    pub(super) fn form(&mut self) {
        let cluster = ClusterId(self.random.draw() | 1);
        self.begin(History { cluster, log: Vec::new() });
        let configuration = Configuration { level: 7, voters: vec![member()], ..Configuration::default() };
        let mut body = Vec::new();
        configuration.encode(&mut body);
        self.append(EntryKind::Configuration, body, 0);
    }

    /// The same cluster goes on from an earlier entry.
    pub(super) fn roll_back(&mut self, to: u64) {
        let mut history = self.present().clone();
        history.log.truncate(to.max(2) as usize);
        self.begin(history);
    }

    fn begin(&mut self, history: History) {
        self.store = Store::new();
        history.log.iter().for_each(|each| {
            engine::replica::replay(&mut self.store, std::slice::from_ref(&each.entry)).expect("valid")
        });
        self.histories.push(history);
        self.lag = None;
        self.nodes = self.nodes.map(|node| Process { starts: node.starts + 1, ..Process::default() });
        self.elect();
    }

    pub(super) fn elect(&mut self) {
        self.pass(1);
        self.append(EntryKind::Noop, Vec::new(), 0);
        self.logged_offset_ms = None;
    }

    pub(super) fn write(&mut self) {
        let key = KEYS[self.random.below(KEYS.len() as u64) as usize];
        let value = self.random.draw().to_le_bytes();
        let mut transaction = TransactionBuilder::default();
        let command = match self.random.below(24) {
            0 => Command::History(HistoryAction::On),
            1 => Command::History(HistoryAction::Compact(EVERYTHING)),
            2 => Command::OpenLease { ttl_ms: 3_000 },
            3 => Command::OpenSession,
            4..7 => Command::Remove { key },
            7..10 => {
                assert!(
                    transaction.then(Step::change(Operation::Update { key, value: &value }).with_ttl(Ttl::For(2_000)))
                );
                Command::Transaction(transaction.transaction())
            }
            _ => Command::Update { key, value: &value },
        };
        self.execute(&command);
    }

    /// Appends a command as a leader does, which first logs the time if the logged offset is wrong.
    pub(super) fn execute(&mut self, command: &Command<'_>) {
        let encoded = |command: &Command<'_>| {
            let mut body = Vec::new();
            command.encode(&mut body);
            body
        };
        let offset_ms = Some(self.now_ms.wrapping_sub(self.log_time_ms).cast_signed());
        let has_expired = self.store.next_expiry().is_some_and(|expiry| expiry.0 <= self.log_time_ms);
        if !self.lacks_times && std::mem::replace(&mut self.logged_offset_ms, offset_ms) != offset_ms || has_expired {
            self.append(EntryKind::Command, encoded(&Command::RemoveEnded), self.now_ms);
        }
        self.append(EntryKind::Command, encoded(command), 0);
    }

    fn append(&mut self, kind: EntryKind, body: Vec<u8>, sequence: u64) {
        let previous = self.present().position(self.last());
        let mut entry = Entry::after(&previous, Term(self.histories.len() as u64), kind, body);
        entry.header.log_time = LogTime(self.log_time_ms);
        entry.header.sequence = Sequence(sequence);
        entry.header.chain = entry.header.chain_after(previous.chain);
        engine::replica::replay(&mut self.store, std::slice::from_ref(&entry)).expect("valid");
        let values = KEYS.map(|key| self.store.get(key).map(|found| (found.value.to_vec(), found.revision)));
        let committed = Committed { entry, time_ms: self.now_ms, digest: self.store.digest(), values };
        self.histories.last_mut().expect("there is a cluster").log.push(committed);
    }

    fn snapshot(&self, node: usize) -> Vec<u8> {
        let header = Header {
            node: NodeId(node as u32),
            incarnation: Incarnation(1 + node as u64),
            boot: self.nodes[node].starts,
            position: self.present().position(self.last()),
            identity: ClusterIdentity { cluster: self.present().cluster, members: vec![member()] },
            configuration: None,
            features: self.store.features(),
            users: self.store.users().clone(),
        };
        let file = Temporary::create(&super::scratch()).expect("a file");
        storage::snapshot::write_into(&Disk::real(), &file.path, &file.path, &header, &self.store).expect("written");
        std::fs::read(&file.path).expect("read")
    }
}

pub(super) fn member() -> Member {
    Member {
        id: NodeId(0),
        incarnation: Incarnation(1),
        client_address: "h:1".to_owned(),
        peer_address: "h:2".to_owned(),
    }
}

impl Cluster for Shared {
    fn now_ms(&self) -> u64 {
        let world = self.0.borrow();
        world.now_ms.saturating_add_signed(world.archiver_ahead_ms)
    }

    fn pause(&self) {
        self.0.borrow_mut().pass(10);
    }

    fn addresses(&mut self) -> Result<Vec<String>, Error> {
        let mut world = self.0.borrow_mut();
        world.searches += 1;
        let first = world.random.below(NODES as u64) as usize;
        Ok((0..NODES).map(|node| ((first + node) % NODES).to_string()).collect())
    }

    /// The model's members never change.
    fn listed(&self) -> Vec<String> {
        Vec::new()
    }

    fn connect(&mut self, address: &str) -> Result<Box<dyn Node>, Error> {
        let node: usize = address.parse().expect("a number");
        let starts = self.0.borrow().nodes[node].starts;
        Ok(Box::new(Connection { world: self.clone(), node, starts, snapshot: Vec::new() }))
    }
}

impl Connection {
    fn process(&self) -> Result<Process, Error> {
        let process = self.world.0.borrow().nodes[self.node];
        Some(process)
            .filter(|process| !process.is_down && process.starts == self.starts)
            .ok_or_else(|| Error::Cluster("down".to_owned()))
    }
}

impl Node for Connection {
    fn address(&self) -> String {
        self.node.to_string()
    }

    /// Each node that is not cut off knows the commit index as well as a leader.
    fn standing(&mut self) -> Result<Standing, Error> {
        let Process { stuck_at, synced_to, .. } = self.process()?;
        let world = self.world.0.borrow();
        let commit = stuck_at.unwrap_or(world.last());
        Ok(Standing {
            readable: Index(commit.min(synced_to.unwrap_or(commit))),
            commit: Index(commit),
            term: protocol::Term(1),
            leader: (stuck_at.is_none() && world.has_majority()).then(|| self.address()),
        })
    }

    fn knows_as_restorable(&mut self, _: &str) -> Result<bool, Error> {
        self.process()?;
        Ok(self.world.0.borrow().lag.is_some_and(|lag| lag < LogFetch::NOT_RESTORABLE))
    }

    fn read_index(&mut self) -> Result<Index, Error> {
        let is_cut_off = self.process()?.stuck_at.is_some();
        let world = self.world.0.borrow();
        (world.has_majority() && !is_cut_off)
            .then(|| Index(world.last()))
            .ok_or_else(|| Error::Cluster("no majority".to_owned()))
    }

    fn fetch(&mut self, fetch: LogFetch<'_>) -> Result<LogPage, Error> {
        let Process { first, stuck_at, synced_to, .. } = self.process()?;
        let mut world = self.world.0.borrow_mut();
        if !fetch.archive.is_empty() {
            world.lag = Some(fetch.lag);
            world.gap_age = fetch.gap_age;
        }
        if fetch.holder != 0 && fetch.after != LogFetch::END {
            world.held_after = Some(fetch.after.0 - fetch.unstored);
        }
        let count = if fetch.bytes_max == 0 { 0 } else { 1 + world.random.below(8) as usize };
        let last = stuck_at.into_iter().chain(synced_to).fold(world.last(), u64::min).max(first);
        let after = if fetch.after == LogFetch::END { last } else { fetch.after.0 };
        let history = world.present();
        let previous = (first..=last).contains(&after).then(|| history.position(after).chain);
        let entries = previous.map_or(&[][..], |_| &history.log[after as usize..last as usize]).iter().take(count);
        let entries = Vec::from_iter(entries.map(|each| [&each.entry.header.encode()[..], &each.entry.body].concat()));
        let times = history.log[..last as usize]
            .iter()
            .map(|each| each.entry.header)
            .rfind(|header| header.sequence != Sequence(0));
        Ok(LogPage {
            cluster: history.cluster,
            last: Index(last),
            previous,
            wall_clock_ms: world.now_ms,
            log_time: LogTime(world.log_time_ms),
            offset_ms: times.map(|header| header.sequence.0.wrapping_sub(header.log_time.0).cast_signed()),
            entries: entries.concat().into(),
        })
    }

    fn open_snapshot(&mut self, _: Index) -> Result<Index, Error> {
        let index = self.read_index()?;
        self.snapshot = self.world.0.borrow().snapshot(self.node);
        Ok(index)
    }

    fn read_snapshot(&mut self) -> Result<Vec<u8>, Error> {
        self.process()?;
        Ok(self.snapshot.drain(..self.snapshot.len().min(500)).collect())
    }
}

#[derive(Default)]
pub(super) struct Bucket(pub(super) Mutex<Contents>);

#[derive(Clone, Default)]
pub(super) struct Contents {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// The uploads that have failed, and may still land.
    pub(super) late: Vec<(String, Vec<u8>)>,
    pub(super) is_down: bool,
    pub(super) forbids_deletion: bool,
    /// The most bytes that the objects may have together.
    pub(super) capacity: Option<usize>,
    /// Bases are acknowledged, but stored with a flipped bit.
    pub(super) damages_bases: bool,
    /// The objects that a lifecycle rule has made unreadable.
    pub(super) cold: Vec<String>,
    pub(super) deleted: Vec<String>,
    /// The number of names that were listed.
    pub(super) listed: usize,
    pub(super) downloaded: Vec<String>,
    /// The objects that another process deletes just before the next download.
    pub(super) expiring: Vec<String>,
}

impl Contents {
    pub(super) fn bytes(&self) -> usize {
        self.objects.values().map(Vec::len).sum()
    }
}

impl Bucket {
    pub(super) fn contents(&self) -> std::sync::MutexGuard<'_, Contents> {
        self.0.lock().expect("no panic holds it")
    }

    fn reach(&self) -> Result<std::sync::MutexGuard<'_, Contents>, Error> {
        Some(self.contents()).filter(|contents| !contents.is_down).ok_or_else(|| Error::Storage("down".to_owned()))
    }
}

impl Storage for Bucket {
    fn list(&self, names: Names<'_>, visit: &mut dyn FnMut(&str, u64)) -> Result<(), Error> {
        let contents = &mut *self.reach()?;
        let selected = contents.objects.iter().filter(|(name, _)| names.contains(name));
        for (name, bytes) in selected.take(names.count_max.unwrap_or(usize::MAX)) {
            contents.listed += 1;
            visit(name, bytes.len() as u64);
        }
        Ok(())
    }

    fn put(&self, name: &str, from: &mut dyn Read, size: u64) -> Result<(), Error> {
        let mut bytes = Vec::new();
        assert_eq!(from.read_to_end(&mut bytes).expect("read") as u64, size);
        let mut contents = self.contents();
        if contents.is_down {
            contents.late.push((name.to_owned(), bytes));
            return Err(Error::Storage("timed out".to_owned()));
        }
        if contents.capacity.is_some_and(|capacity| contents.bytes() + bytes.len() > capacity) {
            return Err(Error::Storage("full".to_owned()));
        }
        bytes[0] ^= u8::from(contents.damages_bases && name.contains("_base_"));
        contents.objects.insert(name.to_owned(), bytes);
        Ok(())
    }

    fn get(&self, name: &str) -> Result<Option<Box<dyn Read>>, Error> {
        let mut contents = self.reach()?;
        contents.downloaded.push(name.to_owned());
        if contents.cold.iter().any(|cold| cold == name) {
            return Err(Error::Storage("403 InvalidObjectState".to_owned()));
        }
        for expired in std::mem::take(&mut contents.expiring) {
            contents.objects.remove(&expired);
        }
        Ok(contents.objects.get(name).map(|bytes| Box::new(Cursor::new(bytes.clone())) as Box<dyn Read>))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let mut contents = self.reach()?;
        if contents.forbids_deletion {
            return Err(Error::Storage("forbidden".to_owned()));
        }
        contents.objects.remove(name);
        contents.deleted.push(name.to_owned());
        Ok(())
    }
}
