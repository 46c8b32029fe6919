//! The settings of a server. The `config` module builds them from the user's input.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use base::limits::memory::Budgets;
use base::time::Span;
use datadir::data_directory::FormerIdentity;
use datadir::enrol::Place;
use diagnostics::Limit;
use engine::node::start_history::Starts;
use engine::replica::{self, ReadsBy, Retention};
use engine::service::RequestLogs;
use front::{etcd, redis, RateLimits};
use protocol::format::{ClusterIdentity, Life, Member};
use protocol::roster::Description;
use protocol::{ClusterId, Incarnation, NodeId};
use raft::Tuning;

use super::EtcdMember;
use crate::net::listen::{Endpoint, ListenAt};
use crate::net::tls::{Credentials, Files, Mode, Policy, DIALLING_FLAGS};
use crate::{limits, logging, system};

/// A validated configuration. The server does not check it again.
#[derive(Clone, Debug)]
pub struct Config {
    pub id: NodeId,
    /// A human-readable name; may be empty.
    pub name: String,
    /// The name of the cluster on the dashboard; may be empty.
    pub cluster_name: String,
    /// The directory with the node's files (C-123).
    pub data: PathBuf,
    /// Present if the node was started with etcd's flags. Its data directory then replaces `id`, `members` and `join`.
    pub etcd: Option<EtcdMember>,
    /// Under etcd's flags, every flag and setting that is given and that SIGHUP does not reload, by its name.
    pub fixed: BTreeMap<String, Written>,
    /// The initial members, including this node, sorted by id. Their disk ids (`incarnation`) are not known yet and are 0.
    pub members: Vec<Member>,
    /// Addresses of an existing cluster to join. If empty, the node may form a new cluster.
    pub join: Vec<String>,
    /// If a member returns with a new data directory, how long its old directory must have been offline before the new directory takes its
    /// place in the cluster. `None` leaves the replacement to the operator.
    pub replace_lost_after: Option<Span>,
    /// Whether this node, as leader, admits joining nodes without an operator's command.
    pub admits_new_nodes: bool,
    /// Whether this node, as leader, refuses to raise the cluster's feature level, which enables newer features (C-36).
    pub is_level_held: bool,
    /// How the leader confirms its leadership for linearizable reads (C-14).
    pub reads_by: ReadsBy,
    /// Empty under etcd's flags, where the etcd port serves native clients too.
    pub listen_client: ListenAt,
    pub listen_peer: ListenAt,
    /// The listen address for the dashboard, `/metrics`, `/livez`, `/readyz` and `/status`; `None` disables it.
    pub listen_admin: Option<AdminListen>,
    /// The setting `dashboard-data`.
    pub shows_data_to_anyone: bool,
    pub redis: RedisConfig,
    /// The listen address for etcd clients; `None` disables it.
    pub listen_etcd: Option<ListenAt>,
    /// The listen address for the metrics and health pages of the etcd port; `None` disables it.
    pub listen_metrics: Option<ListenAt>,
    pub etcd_access: etcd::Access,
    pub etcd_operations_max: usize,
    pub etcd_request_bytes_max: usize,
    pub etcd_progress_interval: Span,
    pub etcd_allowed_hosts: Vec<String>,
    pub bcrypt_cost: u32,
    /// The listen address for `/livez` and `/readyz` only; `None` disables it.
    pub listen_probes: Option<ListenAt>,
    /// Whether `--insecure` is set, which declares the network trusted.
    pub is_insecure: bool,
    /// `None` if `tls` is `off`.
    pub tls: Option<TlsConfig>,
    /// The number of threads that serve clients; at least 1.
    pub io_threads: u16,
    /// The setting `pin-threads`.
    pub pins_threads: bool,
    /// The smallest election timeout.
    pub election_timeout_min: Span,
    /// The interval between the leader's heartbeats.
    pub heartbeat: Span,
    pub logging: logging::Options,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// Segments and snapshots are written with direct I/O if the file system supports it.
    pub is_direct_io: bool,
    /// Longest key that can be created.
    pub key_bytes_max: usize,
    /// Longest value that can be written.
    pub value_bytes_max: usize,
    /// Requests in progress per io thread (C-26).
    pub credits: u32,
    /// The maximum number of client connections from one IP address; 0 means unlimited.
    pub clients_per_address: u32,
    pub requests: RequestConfig,
    /// Whether core dumps are allowed.
    pub may_dump_core: bool,
    /// The process's memory limit in bytes, if the system reports one.
    pub memory: Option<u64>,
    /// The division of that memory among its uses.
    pub budgets: Budgets,
    /// Memory for read buffers of clients.
    pub pool_bytes: usize,
    /// The keys of the settings that are not set, and whose defaults depend on the memory limit.
    pub sized_by_memory: Vec<&'static str>,
    /// The maximum size of the state with these budgets, in bytes.
    pub state_bytes_max: u64,
    /// The bounds within which that size follows the memory limit. They are equal if `state-bytes-max` is set.
    pub state_bytes_range: RangeInclusive<u64>,
    /// The maximum size of the history, in bytes.
    pub history_bytes_max: u64,
    /// Younger changes may exceed that size while memory is free.
    pub history_min_age: Span,
    /// The history that etcd's auto-compaction keeps, if that is on.
    pub history_retention: Option<Retention>,
    /// The archives that count as broken until their archivers report (C-196).
    pub archives: Vec<String>,
    /// The minimum number of bytes of applied entries between snapshots.
    pub snapshot_log_bytes: u64,
    /// The rate limit for writing snapshots and, separately, for sending them.
    pub snapshot_bytes_per_second: Option<u64>,
    /// Warnings about valid but unwise settings, to be logged once logging has started.
    pub warnings: Vec<String>,
}

/// A flag or setting as the user wrote it, before it is parsed.
#[derive(Clone, Debug)]
pub struct Written {
    pub text: String,
    /// Its name and place: `--name`, `ETCD_NAME` or `name (etcd.yml:3)`.
    pub source: String,
}

/// The settings that SIGHUP reloads. If any other setting changes, the server reports that it needs a restart.
pub const RELOADABLE: &[&str] = &[
    "cluster-level",
    "reads",
    "log",
    "log-keys",
    "slow-request",
    "client-limits",
    "key-bytes-max",
    "value-bytes-max",
    "state-bytes-max",
    "history-bytes-max",
    "history-min-age",
    "tls-cert",
    "tls-key",
    "tls-ca",
    "tls-server-cert",
    "tls-server-key",
    "tls-client-ca",
    "tls-crl",
    "client-crl-file",
    DIALLING_FLAGS[0],
    DIALLING_FLAGS[1],
];

impl Config {
    /// The setting `tls`.
    pub fn tls_mode(&self) -> Mode {
        self.tls.as_ref().map_or(Mode::Off, |tls| tls.credentials.policy.mode)
    }

    /// Whether clients on other machines can connect without a certificate, and then act as the user `default` (C-60).
    pub fn admits_any_host(&self) -> bool {
        let places =
            [&self.listen_client].into_iter().chain(&self.listen_etcd).chain(self.redis.listen.iter().flatten());
        let policy = self.tls.as_ref().map(|tls| &tls.credentials.policy);
        let needs_certificate =
            policy.is_some_and(|policy| policy.mode == Mode::Require && policy.requires_client_certs);
        let is_open = |endpoint: &Endpoint| {
            let is_exposed = endpoint.addresses.iter().flatten().any(|at| !at.ip().to_canonical().is_loopback());
            is_exposed && (endpoint.is_plain || !needs_certificate)
        };
        (self.is_insecure || self.etcd.is_some()) && places.flat_map(|at| &at.0).any(is_open)
    }

    /// The TLS policy of the admin port, unless that port has no TLS.
    pub(super) fn admin_policy(&self) -> Option<&Policy> {
        let has_tls = self.listen_admin.as_ref().is_some_and(|admin| admin.at.has_tls());
        self.tls.as_ref().filter(|_| has_tls).map(|tls| &tls.credentials.policy)
    }

    /// Returns each port's setting, with its addresses if the port is on.
    pub fn listeners(&self) -> [(&'static str, Option<&ListenAt>); 8] {
        [
            ("listen-client", Some(&self.listen_client)),
            ("listen-peer", Some(&self.listen_peer)),
            ("listen-admin", self.listen_admin.as_ref().map(|admin| &admin.at)),
            ("listen-probes", self.listen_probes.as_ref()),
            ("listen-redis", self.redis.listen[0].as_ref()),
            ("listen-redis-cluster", self.redis.listen[1].as_ref()),
            ("listen-etcd", self.listen_etcd.as_ref()),
            ("listen-metrics", self.listen_metrics.as_ref()),
        ]
    }

    /// Returns the error for the first listen address whose host name does not resolve yet.
    pub fn unknown_name(&self) -> Option<&str> {
        self.listeners().into_iter().find_map(|(_, at)| at?.unknown_name())
    }

    /// Builds the replica's settings, including the cluster that the node would create. That cluster is `formation` for a restored node, and
    /// otherwise has a random id and the configured members. A node that has lost its data (`former`) creates no new cluster.
    pub(super) fn of_replica(
        &self,
        incarnation: Incarnation,
        starts: &Starts,
        formation: Option<ClusterIdentity>,
        former: Option<FormerIdentity>,
        place: Option<Place>,
        random: impl Fn() -> io::Result<u64>,
    ) -> io::Result<replica::Settings> {
        let ClusterIdentity { cluster, members } = match formation {
            Some(formation) => formation,
            None => ClusterIdentity { cluster: ClusterId(random()?.max(1)), members: self.members.clone() },
        };
        let former = former.unwrap_or(FormerIdentity { cluster, incarnation: Incarnation(0) });
        Ok(replica::Settings {
            id: self.id,
            incarnation,
            initial_members: members,
            cluster_if_formed: former.cluster,
            joins: place.as_ref().map_or(!self.join.is_empty(), |place| place.joins),
            life: Life { former: former.incarnation, ..starts.own().clone() },
            seen: starts.seen().to_vec(),
            replace_lost_after: self.replace_lost_after,
            admits_new_nodes: self.admits_new_nodes,
            learners_max: self.etcd.as_ref().map_or(1, |member| member.learners_max),
            description: self.description(),
            initial_flags: place.as_ref().map(|place| place.flags.clone()).unwrap_or_default(),
            enrolment: place.map(|place| place.record),
            boot: random()?,
            seed: random()?,
            tuning: Tuning {
                election_timeout_min: self.election_timeout_min,
                heartbeat: self.heartbeat,
                append_bytes_max: self.budgets.entries,
                read_bytes_max: self.budgets.entries,
                tail_bytes_max: self.budgets.tail,
                uncommitted_bytes_max: self.budgets.uncommitted,
                inflight_bytes_max: self.budgets.uncommitted.min(raft::limits::PEER_INFLIGHT_BYTES_MAX),
                ..Tuning::default()
            },
            budgets: self.budgets,
            snapshot_log_bytes_min: self.snapshot_log_bytes,
            snapshot_state_percent: limits::SNAPSHOT_STATE_PERCENT,
        })
    }

    fn description(&self) -> Description {
        let named = || Description { name: self.name.clone(), ..Description::default() };
        self.etcd.as_ref().map_or_else(named, |member| member.description(&self.name))
    }

    /// The offset from the client port to another port, or 0 if that port is off.
    fn port_offset(&self, at: Option<&ListenAt>) -> i32 {
        let port = |at: &ListenAt| Some(i32::from(at.addresses().next()?.port()));
        // Under etcd's flags, a member's client address is at its etcd port.
        let for_clients = if self.etcd.is_some() { self.listen_etcd.as_ref() } else { Some(&self.listen_client) };
        at.and_then(|at| Some(port(at)? - port(for_clients?)?)).unwrap_or(0)
    }

    /// Builds the settings of the etcd front end.
    pub(super) fn of_etcd(&self) -> etcd::Settings {
        let mut addresses = self.listen_etcd.iter().flat_map(ListenAt::addresses);
        etcd::Settings {
            node: self.id,
            port_offset: self.port_offset(self.listen_etcd.as_ref()),
            has_tls: self.tls_mode() >= Mode::Prefer && self.listen_etcd.as_ref().is_some_and(ListenAt::has_tls),
            access: self.etcd_access,
            operations_max: self.etcd_operations_max,
            request_bytes_max: self.etcd_request_bytes_max,
            is_loopback_only: addresses.all(|address| address.ip().to_canonical().is_loopback()),
            allowed_hosts: self.etcd_allowed_hosts.clone(),
            is_under_etcd_flags: self.etcd.is_some(),
            progress_interval: self.etcd_progress_interval,
            election_timeout: self.election_timeout_min,
            bcrypt_cost: self.bcrypt_cost,
            piece_bytes: etcd::limits::PIECE_BYTES,
        }
    }

    /// Builds the settings of the Redis front end.
    pub(super) fn of_redis(&self) -> redis::Settings {
        let RedisConfig { ref listen, leader_wait, may_flush_db0 } = self.redis;
        let port_offsets = listen.each_ref().map(|at| self.port_offset(at.as_ref()));
        redis::Settings { id: self.id, leader_wait, may_flush_db0, port_offsets, cpu_time: Some(system::cpu_time) }
    }

    /// Returns what differs in `new` and takes effect only at a restart, each as its key and its name for the log.
    /// etcd's flags are compared as they were written, because many of them become no setting of their own (C-120).
    pub(super) fn awaiting_restart(&self, new: &Config) -> Vec<(String, String)> {
        if self.etcd.is_none() {
            let keys = self.differences(new).into_iter().filter(|key| !RELOADABLE.contains(key));
            return keys.map(|key| (key.to_owned(), key.to_owned())).collect();
        }
        let changed = new.fixed.iter().filter(|(key, now)| self.fixed.get(*key).is_none_or(|old| old.text != now.text));
        let removed = self.fixed.iter().filter(|(key, _)| !new.fixed.contains_key(*key));
        let changed = changed.map(|(key, now)| (key.clone(), now.source.clone()));
        changed.chain(removed.map(|(key, old)| (key.clone(), format!("the removal of {}", old.source)))).collect()
    }

    /// Returns the keys of the settings that differ in `new`. A setting is omitted if it changed just because its default depends on another
    /// changed setting, or on the memory limit.
    pub(super) fn differences(&self, new: &Config) -> Vec<&'static str> {
        let differs = [
            ("id", self.id != new.id),
            ("name", self.name != new.name),
            ("cluster-name", self.cluster_name != new.cluster_name),
            ("data", self.data != new.data),
            ("peers", self.members != new.members),
            ("join", self.join != new.join),
            ("replace-lost-disk", self.replace_lost_after != new.replace_lost_after),
            ("admit-new-nodes", self.admits_new_nodes != new.admits_new_nodes),
            ("dashboard-data", self.shows_data_to_anyone != new.shows_data_to_anyone),
            ("cluster-level", self.is_level_held != new.is_level_held),
            ("reads", self.reads_by != new.reads_by),
            ("redis-leader-wait", self.redis.leader_wait != new.redis.leader_wait),
            ("redis-flush-db0", self.redis.may_flush_db0 != new.redis.may_flush_db0),
            ("etcd-allowed-hosts", self.etcd_allowed_hosts != new.etcd_allowed_hosts),
            ("etcd-operations-max", self.etcd_operations_max != new.etcd_operations_max),
            ("etcd-request-bytes-max", self.etcd_request_bytes_max != new.etcd_request_bytes_max),
            ("etcd-progress-interval", self.etcd_progress_interval != new.etcd_progress_interval),
            ("bcrypt-cost", self.bcrypt_cost != new.bcrypt_cost),
            ("tls", self.tls_mode() != new.tls_mode()),
            ("insecure", self.is_insecure != new.is_insecure),
            ("io-threads", self.io_threads != new.io_threads),
            ("pin-threads", self.pins_threads != new.pins_threads),
            ("election-timeout", self.election_timeout_min != new.election_timeout_min),
            ("heartbeat", self.heartbeat != new.heartbeat),
            ("log", self.logging.filter != new.logging.filter),
            ("log-file or log-sinks", self.logging.sinks != new.logging.sinks),
            ("log-pattern", self.logging.pattern != new.logging.pattern),
            ("log-sync", self.logging.synchronous != new.logging.synchronous),
            ("log-keys", self.requests.logs_keys != new.requests.logs_keys),
            ("slow-request", self.requests.slow_after != new.requests.slow_after),
            ("client-limits", self.requests.rate_limits != new.requests.rate_limits),
            ("segment-bytes", self.segment_bytes != new.segment_bytes),
            ("direct-io", self.is_direct_io != new.is_direct_io),
            ("key-bytes-max", self.key_bytes_max != new.key_bytes_max),
            ("value-bytes-max", self.value_bytes_max != new.value_bytes_max),
            ("credits", self.credits != new.credits),
            ("clients-per-address", self.clients_per_address != new.clients_per_address),
            ("core-dumps", self.may_dump_core != new.may_dump_core),
            ("client-bytes", self.budgets.shape.client_bytes != new.budgets.shape.client_bytes),
            ("pool-bytes", self.pool_bytes != new.pool_bytes),
            ("state-bytes-max", self.state_bytes_range != new.state_bytes_range),
            ("history-bytes-max", self.history_bytes_max != new.history_bytes_max),
            (
                "history-min-age",
                self.history_min_age != new.history_min_age || self.history_retention != new.history_retention,
            ),
            ("archives", self.archives != new.archives),
            ("snapshot-log-bytes", self.snapshot_log_bytes != new.snapshot_log_bytes),
            ("snapshot-bytes-per-second", self.snapshot_bytes_per_second != new.snapshot_bytes_per_second),
        ];
        let of_tls = self.tls.iter().zip(&new.tls).flat_map(|(old, new)| old.differences(new));
        let listeners = std::iter::zip(self.listeners(), new.listeners());
        let of_ports =
            listeners.map(|((key, old), (_, new))| (key, old.map(ListenAt::name) != new.map(ListenAt::name)));
        let all = differs.into_iter().chain(of_ports).chain(of_tls);
        let changed = all.filter_map(|(key, differs)| differs.then_some(key));
        changed.filter(|key| !(self.sized_by_memory.contains(key) && new.sized_by_memory.contains(key))).collect()
    }
}

/// The TLS settings, and the contents of the TLS files when the settings were read.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    pub files: Files,
    pub hosts: CertifiedHosts,
    /// The credentials built from the files.
    pub credentials: Arc<Credentials>,
}

/// The hosts that others expect in this node's certificates.
#[derive(Clone, Debug)]
pub struct CertifiedHosts {
    /// The host of the node's client address.
    pub for_clients: Option<String>,
    /// The host of the node's peer URL, under etcd's flags.
    pub for_peers: Option<String>,
}

impl TlsConfig {
    fn differences(&self, new: &TlsConfig) -> Vec<(&'static str, bool)> {
        let (policy, new_policy) = (&self.credentials.policy, &new.credentials.policy);
        let (files, new_files) = (self.files.all(), new.files.all());
        let changed = files.iter().map(|file| (file.0, !new_files.contains(file)));
        let added = new_files.iter().map(|(key, _)| (*key, files.iter().all(|(old, _)| old != key)));
        let of_policy = [
            ("tls-cluster-name", policy.nodes != new_policy.nodes),
            ("tls-user-names", policy.user_names != new_policy.user_names),
            ("tls-client-certs", policy.requires_client_certs != new_policy.requires_client_certs),
            ("tls-version-min", policy.allows_tls12 != new_policy.allows_tls12),
        ];
        changed.chain(added).chain(of_policy).collect()
    }
}

/// Reloadable settings. The io threads read them for each request, and the raft thread for each batch.
#[derive(Debug)]
pub(super) struct Live {
    key_bytes_max: AtomicUsize,
    value_bytes_max: AtomicUsize,
    /// The size of the state that the running node's budgets allow. A reload changes only the bounds around it.
    state_bytes_default: AtomicU64,
    state_bytes_least: AtomicU64,
    state_bytes_most: AtomicU64,
    history_bytes_max: AtomicU64,
    history_min_age: AtomicU64,
    /// See [`retention_word`].
    history_retention: AtomicI64,
    is_level_held: AtomicBool,
    reads_by: AtomicU8,
    pub(super) logs: Arc<RequestLogs>,
    pub(super) rates: Arc<RateLimits>,
    /// Settings that have changed, and take effect only at a restart.
    awaiting_restart: Mutex<Vec<String>>,
    /// The reason why the last reload was rejected.
    rejected_reload: Mutex<Option<String>>,
}

impl Live {
    pub(super) fn new(config: &Config) -> Live {
        let (key, value) = (config.key_bytes_max, config.value_bytes_max);
        let live = Live {
            logs: Arc::default(),
            rates: Arc::default(),
            key_bytes_max: AtomicUsize::new(key),
            value_bytes_max: AtomicUsize::new(value),
            state_bytes_default: AtomicU64::new(config.budgets.state),
            state_bytes_least: AtomicU64::new(*config.state_bytes_range.start()),
            state_bytes_most: AtomicU64::new(*config.state_bytes_range.end()),
            history_bytes_max: AtomicU64::new(config.history_bytes_max),
            history_min_age: AtomicU64::new(config.history_min_age.0),
            history_retention: AtomicI64::new(retention_word(config.history_retention)),
            is_level_held: AtomicBool::new(config.is_level_held),
            reads_by: AtomicU8::new(config.reads_by as u8),
            awaiting_restart: Mutex::default(),
            rejected_reload: Mutex::default(),
        };
        live.set_requests(&config.requests);
        live
    }

    fn set_requests(&self, RequestConfig { slow_after, logs_keys, rate_limits }: &RequestConfig) {
        self.logs.slow.set_threshold(*slow_after);
        self.logs.set_shows_keys(*logs_keys);
        self.rates.configure(rate_limits);
    }

    /// Longest key that can be created.
    pub(super) fn key_bytes_max(&self) -> usize {
        self.key_bytes_max.load(Ordering::Relaxed)
    }

    /// Longest value that can be written.
    pub(super) fn value_bytes_max(&self) -> usize {
        self.value_bytes_max.load(Ordering::Relaxed)
    }

    /// The maximum size of the state, in bytes.
    pub(super) fn state_bytes_max(&self) -> u64 {
        let least = self.state_bytes_least.load(Ordering::Relaxed);
        let most = self.state_bytes_most.load(Ordering::Relaxed);
        // The bounds may cross for a moment during a reload, which `clamp` does not allow.
        self.state_bytes_default.load(Ordering::Relaxed).min(most).max(least)
    }

    /// Takes the default of `state-bytes-max` for a new memory limit.
    pub(super) fn follow_memory(&self, default: u64) {
        self.state_bytes_default.store(default, Ordering::Relaxed);
    }

    pub(super) fn history_bytes_max(&self) -> u64 {
        self.history_bytes_max.load(Ordering::Relaxed)
    }

    pub(super) fn history_min_age(&self) -> Span {
        Span(self.history_min_age.load(Ordering::Relaxed))
    }

    pub(super) fn history_retention(&self) -> Option<Retention> {
        match self.history_retention.load(Ordering::Relaxed) {
            0 => None,
            age @ 1.. => Some(Retention::Age(Span(age.unsigned_abs()))),
            count => Some(Retention::Revisions(count.unsigned_abs())),
        }
    }

    /// Whether `cluster-level` is `hold`.
    pub(super) fn is_level_held(&self) -> bool {
        self.is_level_held.load(Ordering::Relaxed)
    }

    /// The setting `reads`.
    pub(super) fn reads_by(&self) -> ReadsBy {
        match self.reads_by.load(Ordering::Relaxed) {
            mode if mode == ReadsBy::Auto as u8 => ReadsBy::Auto,
            mode if mode == ReadsBy::Lease as u8 => ReadsBy::Lease,
            _ => ReadsBy::Round,
        }
    }

    /// Returns two groups of counters for `status`. The first holds the settings that affect clients, so that nodes can be compared.
    /// The second names the changed settings that await a restart.
    pub(super) fn counters(&self, started: &Config) -> Vec<(String, u64)> {
        let client_certs = started.tls.as_ref().map(|tls| tls.credentials.policy.requires_client_certs.into());
        let settings = [
            ("key_bytes_max", Some(self.key_bytes_max() as u64)),
            ("value_bytes_max", Some(self.value_bytes_max() as u64)),
            ("cluster_level", Some(self.is_level_held().into())),
            ("tls_client_certs", client_certs),
            ("redis_flush_db0", started.redis.is_on().then_some(started.redis.may_flush_db0.into())),
        ];
        let settings = settings.into_iter().filter_map(|(key, value)| Some((format!("setting_{key}"), value?)));
        let awaiting = self.awaiting_restart.lock().unwrap_or_else(PoisonError::into_inner);
        settings
            .chain(awaiting.iter().map(|key| (format!("restart_for_{}", key.replace(['-', ' '], "_")), 1)))
            .collect()
    }

    /// Returns a warning for the status if the last reload was rejected.
    pub(super) fn rejected_reload(&self) -> Option<String> {
        let why = self.rejected_reload.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        Some(format!("the last reload was rejected; correct the settings and reload again: {why}"))
    }

    pub(super) fn set_rejected_reload(&self, why: Option<String>) {
        *self.rejected_reload.lock().unwrap_or_else(PoisonError::into_inner) = why;
    }

    /// Applies the values of `new`. They take effect with the next request.
    pub(super) fn set(&self, new: &Config, awaiting_restart: Vec<String>) {
        *self.awaiting_restart.lock().unwrap_or_else(PoisonError::into_inner) = awaiting_restart;
        self.key_bytes_max.store(new.key_bytes_max, Ordering::Relaxed);
        self.value_bytes_max.store(new.value_bytes_max, Ordering::Relaxed);
        self.state_bytes_least.store(*new.state_bytes_range.start(), Ordering::Relaxed);
        self.state_bytes_most.store(*new.state_bytes_range.end(), Ordering::Relaxed);
        self.history_bytes_max.store(new.history_bytes_max, Ordering::Relaxed);
        self.history_min_age.store(new.history_min_age.0, Ordering::Relaxed);
        self.history_retention.store(retention_word(new.history_retention), Ordering::Relaxed);
        self.is_level_held.store(new.is_level_held, Ordering::Relaxed);
        self.reads_by.store(new.reads_by as u8, Ordering::Relaxed);
        self.set_requests(&new.requests);
    }
}

/// The settings `slow-request`, `log-keys` and `client-limits`.
#[derive(Clone, Debug)]
pub struct RequestConfig {
    pub slow_after: Option<Span>,
    pub logs_keys: bool,
    pub rate_limits: Vec<Limit>,
}

#[derive(Clone, Debug, Default)]
pub struct RedisConfig {
    /// The plain port and the cluster port; `None` disables a port.
    pub listen: [Option<ListenAt>; 2],
    /// How long a command waits for a leader.
    pub leader_wait: Span,
    /// Whether FLUSHDB may empty database 0.
    pub may_flush_db0: bool,
}

impl RedisConfig {
    /// Whether either port is on.
    pub fn is_on(&self) -> bool {
        self.listen.iter().any(Option::is_some)
    }
}

/// The listen address of the admin endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminListen {
    pub at: ListenAt,
    /// Whether the address was set explicitly. If so, failure to bind is fatal; otherwise the server runs without the admin port.
    pub is_asked_for: bool,
}

/// Encodes a retention in one word: an age is positive, and a number of revisions is negative.
fn retention_word(retention: Option<Retention>) -> i64 {
    match retention {
        None => 0,
        Some(Retention::Age(age)) => 0_i64.saturating_add_unsigned(age.0),
        Some(Retention::Revisions(count)) => 0_i64.saturating_sub_unsigned(count),
    }
}
