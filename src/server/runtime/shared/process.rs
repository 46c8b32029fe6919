//! The data that the threads of a process share: the settings, and what each thread publishes for the others. It knows
//! no thread. The reporter makes the status from it.

use std::io::Write as _;
use std::sync::{Arc, OnceLock};

use base::disk::Disk;
use base::metrics::{Metrics, Recorder};
use base::pool::Pool;
use base::random::SplitMix64;
use base::time::Time;
use datadir::data_directory::DataDirectory;
use engine::replica::{Published, Stop};
use front::{Protocol, etcd, redis};
use migration_node::freeze::StoredFreeze;
use protocol::members::Members;
use protocol::reply::Build;

use super::addresses::Addresses;
use super::certificates::Certificates;
use super::client_limits::{Limit, ReachedLimits};
use super::events::Events;
use super::gauges::Gauges;
use super::live::Live;
use super::log_rate::LogRate;
use super::past_losses::PastLosses;
use super::queries::Queries;
use super::settings::Config;
use super::time_alone::TimeAlone;
use crate::background::{Background, Task};
use crate::net::hosts::Hosts;
use crate::net::port::Port;
use crate::net::refusals::Cause;
use crate::net::stream::{Origin, Remote, Stream};
use crate::runtime::plumbing::pinning::Cores;
use crate::{limits, logging};

/// Process-wide state, shared by all threads.
pub(in crate::runtime) struct Process {
    /// The settings with which the process was started.
    pub(in crate::runtime) config: Config,
    /// Accesses files through an open descriptor of the data directory. If another directory takes over the path, it is never touched (C-76).
    pub(in crate::runtime) disk: Disk,
    /// The version, commit and formats of this program.
    pub(in crate::runtime) build: Build,
    /// The settings that SIGHUP reloads.
    pub(in crate::runtime) live: Live,
    pub(in crate::runtime) published: Arc<Published>,
    pub(in crate::runtime) metrics: Metrics,
    pub(in crate::runtime) redis: Arc<redis::Shared>,
    pub(in crate::runtime) etcd: Arc<etcd::Shared>,
    pub(in crate::runtime) gauges: Gauges,
    pub(in crate::runtime) events: Events,
    pub(in crate::runtime) queries: Queries,
    pub(in crate::runtime) background: Background,
    pub(in crate::runtime) log_rate: Arc<LogRate>,
    /// The exit code and the message, once the node has learnt that it was removed from its cluster.
    pub(in crate::runtime) removal: OnceLock<Stop>,
    /// The pool of client read buffers.
    pub(in crate::runtime) pool: Pool,
    /// `None` if TLS is off.
    pub(in crate::runtime) certificates: Option<Arc<Certificates>>,
    pub(in crate::runtime) started: Time,
    /// The wall clock at that time, in milliseconds since 1970.
    pub(in crate::runtime) started_ms: u64,
    /// The limit on open files.
    pub(in crate::runtime) files_max: usize,
    pub(in crate::runtime) cores: Cores,
    pub(in crate::runtime) reached_limits: ReachedLimits,
    /// Maximum number of connected clients, over all io threads.
    pub(in crate::runtime) clients_max: usize,
    /// Connection counts per client address. `None` if there is no per-address limit.
    hosts: Option<Hosts>,
    pub(in crate::runtime) past_losses: PastLosses,
    pub(in crate::runtime) time_alone: TimeAlone,
    pub(in crate::runtime) freeze: StoredFreeze,
    pub(in crate::runtime) addresses: Addresses,
}

impl Process {
    /// The present memory limit in bytes, if the system reports one.
    pub(in crate::runtime) fn memory_limit(&self) -> Option<u64> {
        self.config
            .memory
            .map(|at_start| Some(self.published.memory.limit()).filter(|now| *now > 0).unwrap_or(at_start))
    }

    /// Creates the shared state. `files` is the process's limit on open files.
    pub(in crate::runtime) fn new(
        config: Config,
        disk: Disk,
        build: Build,
        started: Time,
        published: Arc<Published>,
        files: usize,
    ) -> Process {
        // Clients must not use up the file descriptors that the log and the peers need.
        let for_tls = if config.tls.is_some() { limits::tls::OPEN_FILES_KEPT } else { 0 };
        let kept = limits::OPEN_FILES_KEPT + for_tls + 3 * usize::from(config.io_threads);
        config.archives.iter().for_each(|name| published.archive.expect(started, name));
        Process {
            redis: Arc::new(redis::Shared::new(config.of_redis(), started, SplitMix64::new(started.0).draw())),
            etcd: Arc::new(etcd::Shared::new(config.of_etcd())),
            live: Live::new(&config),
            published,
            metrics: Metrics::default(),
            gauges: Gauges::new(started, config.io_threads, config.credits),
            events: Events::default(),
            queries: Queries::default(),
            started_ms: crate::system::wall_clock_ms(),
            background: logging::background(),
            log_rate: Arc::new(LogRate::new(config.election_timeout_min)),
            removal: OnceLock::new(),
            pool: Pool::new(config.pool_bytes),
            certificates: config.tls.as_ref().map(Certificates::new).map(Arc::new),
            started,
            hosts: Hosts::bounded(config.clients_per_address),
            past_losses: PastLosses::read(&disk, &config.data),
            time_alone: TimeAlone::read(&disk, &config.data, started),
            freeze: StoredFreeze::read(&disk, &config.data),
            addresses: Addresses::default(),
            files_max: files,
            cores: if config.pins_threads { Cores::choose(config.io_threads) } else { Cores::default() },
            reached_limits: ReachedLimits::default(),
            clients_max: files.saturating_sub(kept).max(1),
            config,
            disk,
            build,
        }
    }

    pub(in crate::runtime) fn directory(&self) -> DataDirectory {
        DataDirectory::new(&self.disk, &self.config.data)
    }

    /// Counts a new client against its address's limit. Returns false if the limit is exceeded and the connection must be closed.
    pub(in crate::runtime) fn admits(&self, now: Time, stream: &mut Stream) -> bool {
        let is_admitted = self.hosts.as_ref().is_none_or(|hosts| stream.count_among(hosts));
        if !is_admitted {
            self.reached_limits.note(now, Limit::PerAddress);
            self.gauges.refusals.closed(now, stream.port(), Cause::Address, stream);
            let message = stream.port().protocol().and_then(Protocol::too_many_connections);
            if let Some(message) = message.filter(|_| self.certificates.is_none()) {
                let _ = stream.write(message);
            }
        }
        is_admitted
    }

    /// Returns true if this client must be refused while the user `default` has all permissions (C-60).
    pub(in crate::runtime) fn needs_restricted_default(&self, stream: &Stream) -> bool {
        let is_remote = matches!(stream.remote(), Remote::At(address) if !address.ip().to_canonical().is_loopback());
        // Under etcd's flags, `https` without a CA for clients is open to everyone, as it is in etcd.
        let is_of_etcd = matches!(stream.port(), Port::Etcd | Port::EtcdHttp);
        let is_open = stream.port() == Port::Metrics || is_of_etcd && self.config.etcd.is_some();
        is_remote && stream.origin() == Origin::Tls && !self.config.is_insecure && !is_open
    }

    /// Whether this node uses TLS towards the peer at `address`, whose name is not resolved yet (C-54, C-121).
    pub(in crate::runtime) fn dials_with_tls(&self, address: &str) -> bool {
        let is_able = self.config.tls.as_ref().is_some_and(|tls| tls.credentials.can_dial());
        is_able && self.config.etcd.as_ref().is_none_or(|own| own.dials_with_tls(&self.published.listed(), address))
    }

    /// Creates a metrics recorder for one thread.
    pub(in crate::runtime) fn recorder(&self) -> Recorder {
        self.metrics.recorder()
    }

    /// The certificates that this node refuses, by CA (C-282).
    pub(in crate::runtime) fn revoked(&self) -> Vec<health::Revoked> {
        self.certificates.as_ref().map_or_else(Vec::new, |certificates| certificates.credentials().revoked().to_vec())
    }

    /// The cluster's members.
    pub(in crate::runtime) fn members(&self, now: Time) -> Members {
        let mut members = self.published.membership(now);
        let peers = self.gauges.peers();
        for state in &mut members.members {
            state.matched = match state.member.id {
                id if id == self.config.id => Some(self.published.durable()),
                id => peers.iter().find(|peer| peer.node == id).and_then(|peer| peer.matched),
            };
        }
        members
    }

    /// The error of a failing background task. A failed snapshot fetch is ignored once the node no longer needs a snapshot.
    pub(in crate::runtime) fn failure(&self, task: Task) -> Option<String> {
        let is_moot = task == Task::FetchSnapshot && !self.published.needs_snapshot();
        self.background.failure(task).filter(|_| !is_moot)
    }
}
