//! Everything that the archive asks of a cluster. The model test puts its own cluster behind these traits.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use client::admin::{FetchError, SnapshotFetch, SnapshotFile};
use client::internal::ScanOptions;
use client::{Access, Cause, Client, Reason, Settings};
use protocol::log_fetch::{LogFetch, LogPage};
use protocol::reply::Role;
use protocol::{Chain, ClusterId, Index, Term};

use crate::Error;
use crate::object::{LineName, Link};

/// A node that is silent for this long is given up, so that the next chunk comes from another.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A node that has been fast is given up sooner, before the others have compacted the entries that come next.
const SILENCE_MIN: Duration = Duration::from_secs(2);

pub(crate) trait Cluster {
    /// The archiver's wall clock, in milliseconds since 1970.
    fn now_ms(&self) -> u64;
    /// Waits about as long as a sync takes.
    fn pause(&self);
    /// The nodes that answer, the leader first.
    fn addresses(&mut self) -> Result<Vec<String>, Error>;
    /// The other members, as listed by the node that was last asked for its standing. They may not answer.
    fn listed(&self) -> Vec<String>;
    fn connect(&mut self, address: &str) -> Result<Box<dyn Node>, Error>;
}

/// One process of a node. Its committed log only grows, so all that it returns is of one history. It cannot be used
/// after an error.
pub(crate) trait Node {
    fn address(&self) -> String;
    fn standing(&mut self) -> Result<Standing, Error>;
    /// Whether the archive with this name could be restored when an archiver last reported to this process.
    fn knows_as_restorable(&mut self, archive: &str) -> Result<bool, Error>;
    /// Returns an index that covers every write that was acknowledged before this call.
    fn read_index(&mut self) -> Result<Index, Error>;
    fn fetch(&mut self, fetch: LogFetch<'_>) -> Result<LogPage, Error>;
    /// Opens a snapshot at `at_least` or later, and returns its index. The node takes one if it has to.
    fn open_snapshot(&mut self, at_least: Index) -> Result<Index, Error>;
    /// Returns the next bytes of that snapshot, or none at its end.
    fn read_snapshot(&mut self) -> Result<Vec<u8>, Error>;
}

/// How far a node is, and whom it follows.
pub(crate) struct Standing {
    /// The last entry that the node can serve.
    pub(crate) readable: Index,
    pub(crate) commit: Index,
    pub(crate) term: Term,
    /// The leader's address, which is [`Node::address`] if the node leads itself.
    pub(crate) leader: Option<String>,
}

/// How a node's log relates to a link of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Continues,
    /// The log begins after the link.
    Compacted,
    /// The log ends before the link.
    Behind,
    /// The log is another cluster's, or has another entry there.
    Differs,
}

impl Relation {
    /// `page` is the answer to a fetch after `link`.
    pub(crate) fn of(page: &LogPage, line: LineName, link: Link) -> Relation {
        match page.previous {
            _ if page.cluster != line.cluster => Relation::Differs,
            Some(chain) if chain == Chain(link.chain) => Relation::Continues,
            Some(_) => Relation::Differs,
            None if link.index > page.last => Relation::Behind,
            None => Relation::Compacted,
        }
    }
}

/// Asks for a node's chain hash at an index, without any entries.
pub(crate) fn probe(node: &mut dyn Node, after: Index) -> Result<LogPage, Error> {
    node.fetch(LogFetch { after, ..LogFetch::default() })
}

/// A cluster that is reached through its client ports.
#[derive(Clone)]
pub(crate) struct Remote {
    settings: Settings,
    access: Access,
    timeouts: Arc<Timeouts>,
    listing: Arc<Mutex<Listing>>,
}

/// The members that a node has listed beside itself. They outlast the endpoints if the cluster moves to new machines.
#[derive(Clone, Default)]
struct Listing {
    cluster: ClusterId,
    addresses: Vec<String>,
}

#[derive(Default)]
struct Timeouts {
    for_entries: AdaptiveTimeout,
    for_reads: AdaptiveTimeout,
}

/// How long a node may take for one kind of request. It follows the nodes' speed, so a slow cluster is archived too.
#[derive(Default)]
struct AdaptiveTimeout {
    ms: AtomicU64,
}

impl AdaptiveTimeout {
    fn get(&self, longest: Duration) -> Duration {
        Duration::from_millis(self.ms.load(Relaxed)).max(SILENCE_MIN).min(longest)
    }

    /// Records the time that a request has taken, whether or not it was answered.
    fn note(&self, took: Duration) {
        self.ms.store(u64::try_from(4 * took.as_millis()).unwrap_or(u64::MAX), Relaxed);
    }
}

struct RemoteNode {
    address: String,
    client: Client,
    /// The connection for the log and for bases. It is opened once, at its first use, so it stays with one process.
    transfer: Option<SnapshotFetch>,
    snapshot: Option<(SnapshotFile, u64)>,
    timeouts: Arc<Timeouts>,
    listing: Arc<Mutex<Listing>>,
}

impl Remote {
    pub(crate) fn new(settings: Settings, access: Access) -> Remote {
        Remote { settings, access, timeouts: Arc::default(), listing: Arc::default() }
    }

    fn client(&self, endpoints: Vec<String>) -> Result<Client, Error> {
        let settings = Settings { endpoints, sessions: false, ..self.settings.clone() };
        Client::with_access(settings, self.access.clone())
            .map_err(|error| Error::Cluster(format!("cannot create a socket: {error}")))
    }
}

impl Cluster for Remote {
    fn now_ms(&self) -> u64 {
        crate::now_ms()
    }

    fn pause(&self) {
        std::thread::sleep(Duration::from_millis(10));
    }

    fn addresses(&mut self) -> Result<Vec<String>, Error> {
        let mut reports = self.client(self.settings.endpoints.clone())?.status_all();
        let Listing { cluster, addresses } = lock(&self.listing).clone();
        if reports.iter().all(|report| report.status.is_err()) && !addresses.is_empty() {
            // The address of a former member may now belong to another cluster.
            let found = self.client(addresses)?.status_all().into_iter();
            reports.extend(found.filter(|report| report.status.as_ref().is_ok_and(|status| status.cluster == cluster)));
        }
        let mut nodes: Vec<_> =
            reports.iter().filter_map(|report| Some((report.status.as_ref().ok()?.role, &report.address))).collect();
        // Only the leader raises the feature level for an archiver. The others may deny what a Unix socket allows.
        nodes.sort_by_key(|(role, address)| (*role != Role::Leader, !address.starts_with("unix:")));
        let errors = reports.iter().filter_map(|report| report.status.as_ref().err());
        match errors.min_by_key(|error| error.denial().is_none()) {
            Some(error) if nodes.is_empty() => Err(failed(error)),
            _ => Ok(nodes.into_iter().map(|(_, address)| address.clone()).collect()),
        }
    }

    fn listed(&self) -> Vec<String> {
        lock(&self.listing).addresses.clone()
    }

    fn connect(&mut self, address: &str) -> Result<Box<dyn Node>, Error> {
        Ok(Box::new(RemoteNode {
            address: address.to_owned(),
            client: self.client(vec![address.to_owned()])?,
            transfer: None,
            snapshot: None,
            timeouts: self.timeouts.clone(),
            listing: self.listing.clone(),
        }))
    }
}

impl RemoteNode {
    fn transfer<T>(&mut self, ask: impl FnOnce(&mut SnapshotFetch) -> Result<T, FetchError>) -> Result<T, Error> {
        let result = match &mut self.transfer {
            Some(transfer) => ask(transfer),
            None => SnapshotFetch::open_with(&self.address, self.client.pipeline().access(), SILENCE_MAX)
                .and_then(|opened| ask(self.transfer.insert(opened))),
        };
        result.map_err(|error| {
            let what = format!("cannot read from the node at {}: {error}", self.address);
            match error {
                FetchError::Denied(..) => Error::Denied(what),
                _ => Error::Cluster(what),
            }
        })
    }

    /// Makes a request under the timeout for reads.
    fn read<T>(&mut self, ask: impl FnOnce(&mut Client) -> Result<T, client::Error>) -> Result<T, Error> {
        let longest = self.client.pipeline().settings().timeout;
        self.client.pipeline().set_timeout(self.timeouts.for_reads.get(longest));
        let result = ask(&mut self.client);
        self.client.pipeline().set_timeout(longest);
        result.map_err(|error| failed(&error))
    }

    fn snapshot_index(&mut self) -> Result<Index, Error> {
        let status = self.client.status_of(&self.address).map_err(|error| failed(&error))?;
        Ok(Index(status.counter("snapshot_index").unwrap_or(0)))
    }
}

impl Node for RemoteNode {
    fn address(&self) -> String {
        self.address.clone()
    }

    fn standing(&mut self) -> Result<Standing, Error> {
        let address = self.address();
        let status = self.read(|client| client.status_of(&address))?;
        let others = status.members.iter().filter(|member| member.id != status.id && !member.client_address.is_empty());
        let addresses = others.map(|member| member.client_address.clone()).collect();
        *lock(&self.listing) = Listing { cluster: status.cluster, addresses };
        let leader = status.members.iter().find(|member| Some(member.id) == status.leader);
        Ok(Standing {
            readable: status.applied_index.min(status.durable_index),
            commit: status.commit_index,
            term: status.term,
            leader: leader.map(|leader| if leader.id == status.id { address } else { leader.client_address.clone() }),
        })
    }

    fn knows_as_restorable(&mut self, archive: &str) -> Result<bool, Error> {
        let address = self.address();
        let status = self.read(|client| client.status_of(&address))?;
        let counter = format!("{}{}", health::ARCHIVE_LAG_PREFIX, engine::replica::archive_label(archive));
        Ok(status.counters.iter().any(|(name, lag)| *name == counter && *lag < u64::from(LogFetch::NOT_RESTORABLE)))
    }

    fn read_index(&mut self) -> Result<Index, Error> {
        // The range before the first possible key needs no view, and its empty start is no hot key for `raftkv top`.
        let options = ScanOptions { to: vec![0], only: Some(self.address.clone()), ..ScanOptions::default() };
        let began = Instant::now();
        let read = self.read(|client| client.count(&options));
        self.timeouts.for_reads.note(began.elapsed());
        read.map(|(_, revision)| revision)
    }

    fn fetch(&mut self, fetch: LogFetch<'_>) -> Result<LogPage, Error> {
        // A probe gets the full time, because a gap is declared if no node answers it.
        if fetch.bytes_max == 0 {
            return self.transfer(|transfer| transfer.log(&fetch));
        }
        let (timeout, began) = (self.timeouts.for_entries.get(SILENCE_MAX), Instant::now());
        let page = self.transfer(|transfer| {
            transfer.set_timeout(timeout);
            let page = transfer.log(&fetch);
            transfer.set_timeout(SILENCE_MAX);
            page
        });
        self.timeouts.for_entries.note(began.elapsed());
        page
    }

    fn open_snapshot(&mut self, at_least: Index) -> Result<Index, Error> {
        while self.snapshot_index()? < at_least {
            match self.client.admin().take_snapshot(Some(&self.address)) {
                Ok(taken) if taken.last.index >= at_least => break,
                Ok(_) => return Err(Error::Cluster(format!("the node at {} is behind", self.address))),
                // The node goes on writing the snapshot.
                Err(error) if error.cause == Cause::Deadline || error.reason == Reason::Deadline => {}
                Err(error) => return Err(failed(&error)),
            }
        }
        let file = self.transfer(|transfer| transfer.describe(Index(0)))?;
        self.snapshot = Some((file, 0));
        Ok(file.index)
    }

    fn read_snapshot(&mut self) -> Result<Vec<u8>, Error> {
        let (file, offset) = self.snapshot.expect("a snapshot is open");
        let bytes = self.transfer(|transfer| transfer.read(&file, offset))?;
        self.snapshot = Some((file, offset + bytes.len() as u64));
        Ok(bytes)
    }
}

fn lock(listing: &Mutex<Listing>) -> MutexGuard<'_, Listing> {
    listing.lock().unwrap_or_else(PoisonError::into_inner)
}

fn failed(error: &client::Error) -> Error {
    match error.denial() {
        Some(_) => Error::Denied(error.to_string()),
        None => Error::Cluster(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_grows_until_a_slow_node_answers_and_shrinks_with_a_fast_one_c190() {
        let timeout = AdaptiveTimeout::default();
        let mut granted = Vec::new();
        for needed in [9, 9, 9, 0, 0].map(Duration::from_secs) {
            let limit = timeout.get(SILENCE_MAX);
            granted.push(limit.as_secs());
            timeout.note(needed.min(limit));
        }
        assert_eq!(granted, [2, 8, 10, 10, 2]);
        assert_eq!(timeout.get(Duration::from_secs(1)), Duration::from_secs(1), "a shorter --timeout holds");
    }
}
