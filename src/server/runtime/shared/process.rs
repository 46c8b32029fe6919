//! State shared by the threads of a process: the settings, and the data that each thread publishes for replies and the admin pages.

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
use health::{Finding, Kind, Probe, Vitals};
use protocol::members::Members;
use protocol::reply::{Build, NodeStatus};
use protocol::{EntryId, Index};

use super::client_limits::{Limit, ReachedLimits};
use super::events::Events;
use super::freeze::StoredFreeze;
use super::gauges::Gauges;
use super::live::Live;
use super::log_rate::LogRate;
use super::metrics_table;
use super::past_losses::PastLosses;
use super::settings::Config;
use crate::background::{Background, Task};
use crate::net::hosts::Hosts;
use crate::net::port::Port;
use crate::net::refusals::Cause;
use crate::net::stream::{Origin, Remote, Stream};
use crate::net::tls::FileError;
use crate::runtime::addresses::Addresses;
use crate::runtime::certificates::Certificates;
use crate::runtime::diagnostics::Diagnostics;
use crate::runtime::lifecycle::takeover::EtcdCopy;
use crate::runtime::passwords::Passwords;
use crate::runtime::plumbing::pinning::Cores;
use crate::runtime::witness::{PairFacts, WitnessThreads};
use crate::{limits, logging};

/// The log as this process has found it.
pub(in crate::runtime) struct FoundLog {
    pub(in crate::runtime) committed: Index,
    pub(in crate::runtime) last: EntryId,
    pub(in crate::runtime) written_ms: Option<u64>,
}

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
    pub(in crate::runtime) passwords: Passwords,
    pub(in crate::runtime) gauges: Gauges,
    pub(in crate::runtime) events: Events,
    pub(in crate::runtime) diagnostics: Diagnostics,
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
    etcd_copy: EtcdCopy,
    pub(in crate::runtime) past_losses: PastLosses,
    found_log: FoundLog,
    pub(in crate::runtime) freeze: StoredFreeze,
    pub(in crate::runtime) addresses: Addresses,
    pub(in crate::runtime) witness: WitnessThreads,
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
        found_log: FoundLog,
    ) -> Process {
        // Clients must not use up the file descriptors that the log and the peers need.
        let for_tls = if config.tls.is_some() { limits::tls::OPEN_FILES_KEPT } else { 0 };
        let kept = limits::OPEN_FILES_KEPT + for_tls + 3 * usize::from(config.io_threads);
        let live = Live::new(&config);
        config.archives.iter().for_each(|name| published.archive.expect(started, name));
        Process {
            redis: Arc::new(redis::Shared::new(config.of_redis(), started, SplitMix64::new(started.0).draw())),
            etcd: Arc::new(etcd::Shared::new(config.of_etcd())),
            passwords: Passwords::new(published.clone(), live.logs.clone()),
            live,
            published,
            metrics: Metrics::default(),
            gauges: Gauges::new(started, config.io_threads, config.credits),
            events: Events::default(),
            diagnostics: Diagnostics::default(),
            started_ms: crate::system::wall_clock_ms(),
            background: logging::background(),
            log_rate: Arc::new(LogRate::new(config.election_timeout_min)),
            removal: OnceLock::new(),
            pool: Pool::new(config.pool_bytes),
            certificates: config.tls.as_ref().map(Certificates::new).map(Arc::new),
            started,
            hosts: Hosts::bounded(config.clients_per_address),
            etcd_copy: EtcdCopy::new(&config),
            past_losses: PastLosses::read(&disk, &config.data),
            found_log,
            freeze: StoredFreeze::read(&disk, &config.data),
            addresses: Addresses::default(),
            witness: WitnessThreads::new(config.witness_access.clone()),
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

    /// Creates a metrics recorder for one thread.
    pub(in crate::runtime) fn recorder(&self) -> Recorder {
        self.metrics.recorder()
    }

    /// The node's status, the same for clients and for the admin pages.
    pub(in crate::runtime) fn status(&self, now: Time) -> NodeStatus {
        let published = &self.published;
        published.note_poll();
        let mut counters = self.metrics.named();
        counters.extend(metrics_table::in_status(self, now));
        // The index and its digest share one counter, so `raftkv verify` cannot pair a digest with the wrong index.
        counters
            .extend(published.digests.own().map(|(index, digest)| (format!("state_digest_at_{}", index.0), digest)));
        counters.extend(published.memory.parts().map(|(part, bytes)| (format!("memory_{part}_bytes"), bytes)));
        counters.extend(self.live.counters(&self.config));
        let admits_any_host = self.config.admits_any_host() || self.addresses.admits_any_host();
        let is_open = admits_any_host && !published.users.known().users.is_restricted();
        counters.extend(is_open.then(|| (health::OPEN_COUNTER.to_owned(), 1)));
        counters.extend(self.live.rates.has_delayed_recently(now).then(|| (health::LIMITED_COUNTER.to_owned(), 1)));
        let lags = published.archive.lags(now).into_iter();
        counters.extend(lags.map(|(name, lag)| (format!("{}{name}", health::ARCHIVE_LAG_PREFIX), lag.into())));
        counters.extend(health::Revoked::counters(&self.revoked()));
        counters.extend(PairFacts::of(self, now).map(|pair| pair.side().counter()));
        let of_replica = published.status(self.config.id);
        counters.extend(self.waiting_log_counter(&of_replica));
        counters.extend(of_replica.counters);
        let mut status = NodeStatus {
            name: self.config.name.clone(),
            uptime_ms: now.since(self.started).as_millis(),
            counters,
            build: self.build.clone(),
            ..of_replica
        };
        Finding::report(self.findings(now), &mut status);
        status
    }

    /// The counter for [`health::WaitingLog`].
    fn waiting_log_counter(&self, status: &NodeStatus) -> Option<(String, u64)> {
        let found = &self.found_log;
        let is_waiting = status.leader.is_none() && status.applied_index <= found.committed && found.last.index.0 > 0;
        // A leader may have sent entries, and failed before it committed one.
        let is_as_found = (self.published.last_term(), status.durable_index) == (found.last.term, found.last.index);
        let written_ms = if is_as_found { found.written_ms } else { None };
        is_waiting.then(|| (health::LOG_WRITTEN_COUNTER.to_owned(), written_ms.unwrap_or(0)))
    }

    /// The node's problems and warnings; empty if all is well.
    pub(in crate::runtime) fn findings(&self, now: Time) -> Vec<Finding> {
        let as_kind = |kind| move |text: String| Finding::new(kind, text);
        let mut findings = self.published.findings(now);
        findings.extend(PairFacts::of(self, now).iter().flat_map(|pair| pair.findings(now)));
        findings.extend(self.stopping().into_iter().chain(self.freeze.finding()).chain(self.addresses.finding()));
        findings.extend(Task::ALL.into_iter().filter_map(|task| self.failure(task)).map(as_kind(Kind::TaskFailed)));
        findings.extend(
            self.certificates.iter().flat_map(|certificates| certificates.notes()).map(as_kind(Kind::Certificate)),
        );
        findings.extend(self.gauges.yielded().map(as_kind(Kind::DiskShort)));
        findings.extend(self.reached_limits.findings(now));
        findings.extend(self.live.rejected_reload().map(as_kind(Kind::ReloadFailed)));
        findings.extend(self.published.leader().and_then(|_| self.etcd_copy.finding()));
        // A short copy may still regain its entries, and has a finding of its own meanwhile.
        if !self.published.is_short_copy() {
            findings.extend(self.past_losses.findings());
        }
        findings.extend(self.weakened().into_iter().map(as_kind(Kind::Weakened)));
        findings
    }

    /// The warnings about protections that are not in full force (C-281).
    fn weakened(&self) -> Vec<String> {
        let dismissible = |text| format!("{text}. A reload of the settings (SIGHUP) dismisses this warning");
        let mut texts = Vec::from_iter(base::cautions::texts().into_iter().map(dismissible));
        let open_access = &self.live.loaded().open_access;
        texts.extend_from_slice(open_access);
        texts.extend(self.addresses.open_access().into_iter().filter(|text| !open_access.contains(text)));
        if let Some(certificates) = &self.certificates {
            let describe = |FileError { path, why, .. }: &FileError| format!("{}: {why}", path.display());
            texts.extend(certificates.credentials().material.warnings.iter().map(describe));
        }
        texts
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

    pub(in crate::runtime) fn vitals(&self, now: Time) -> Vitals {
        self.published.note_poll();
        Vitals {
            hung_for: self.gauges.raft_hung_for(now),
            is_stopping: self.gauges.is_stopping(),
            is_full: self.published.capacity() != protocol::message::Capacity::Enough,
            cannot_commit: self.published.cannot_commit(),
            is_learner: self.published.lacks_vote(),
            lost_address: self.addresses.loss(),
            replica: self.published.ready(),
        }
    }

    pub(in crate::runtime) fn ready(&self, now: Time) -> Result<(), Finding> {
        self.vitals(now).answer(Probe::Ready)
    }

    fn stopping(&self) -> Option<Finding> {
        self.gauges.is_stopping().then(|| Finding::new(Kind::Stopping, "stopping"))
    }

    /// The error of a failing background task. A failed snapshot fetch is ignored once the node no longer needs a snapshot.
    pub(in crate::runtime) fn failure(&self, task: Task) -> Option<String> {
        let is_moot = task == Task::FetchSnapshot && !self.published.needs_snapshot();
        self.background.failure(task).filter(|_| !is_moot)
    }
}
