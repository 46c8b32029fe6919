//! The settings of a server. The `config` module builds them from the user's input.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use base::limits::memory::Budgets;
use base::time::Span;
use datadir::data_directory::FormerIdentity;
use datadir::enrol::ClusterPlace;
use diagnostics::Limit;
use engine::audit::LogKeys;
use engine::node::start_history::Starts;
use engine::replica::{self, ReadsBy, Retention};
use front::{etcd, redis};
use protocol::format::{ClusterIdentity, Life, Member};
use protocol::pair::Witness;
use protocol::roster::Description;
use protocol::{ClusterId, Incarnation, NodeId};
use raft::Tuning;

use super::etcd_member::EtcdMember;
use crate::net::listen::{Endpoint, ListenAt};
use crate::net::port::Port;
use crate::net::tls::{Credentials, Files, Mode, Policy};
use crate::runtime::routes::Routes;
use crate::{limits, logging, system};

/// A validated configuration. The server does not check it again.
#[derive(Clone, Debug)]
pub struct Config {
    /// Every setting of the table, by which a reload finds what has changed.
    pub settings: Vec<Setting>,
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
    /// A leader hands over to a voter with a higher one.
    pub leader_priority: u8,
    /// How long after its start the member of a pair claims without having met the other one (C-383).
    pub claim_after: Option<Span>,
    /// The witness that this node, as leader, sets if the cluster has none. Its id is 0.
    pub witness: Option<Witness>,
    /// Where this node finds its credentials for a witness.
    pub witness_access: s3::witness::Access,
    /// How the leader confirms its leadership for linearizable reads (C-14).
    pub reads_by: ReadsBy,
    /// Empty under etcd's flags, where the etcd port serves native clients too.
    pub listen_client: ListenAt,
    pub listen_peer: ListenAt,
    /// The routes that have chosen listen addresses for a name that leads only to loopback (C-330).
    pub routes: Routes,
    /// The listen address for the dashboard, `/metrics`, `/livez`, `/readyz` and `/status`; `None` disables it.
    pub listen_admin: Option<AdminListen>,
    /// The setting `dashboard-data`.
    pub shows_data_to_anyone: bool,
    pub redis: RedisConfig,
    /// The listen address for etcd clients; `None` disables it.
    pub listen_etcd: Option<ListenAt>,
    /// The listen address for the metrics and health pages of the etcd port; `None` disables it.
    pub listen_metrics: Option<ListenAt>,
    /// The quota that etcd would have under the same flags, unless that is its default. It is 0 for none.
    pub etcd_quota_bytes: Option<u64>,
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
    /// The warnings about open access, which the status repeats (C-281).
    pub open_access: Vec<String>,
}

/// A setting as a reload compares it. Equal values have the same text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub key: String,
    /// The value from a flag, a variable or the file.
    pub given: Option<String>,
    /// The value after defaults and limits are applied.
    pub value: Option<String>,
    /// Whether SIGHUP applies a new value. Otherwise the server reports that it needs a restart.
    pub reloads: bool,
}

/// A flag or setting as the user wrote it, before it is parsed.
#[derive(Clone, Debug)]
pub struct Written {
    pub text: String,
    /// Its name and place: `--name`, `ETCD_NAME` or `name (etcd.yml:3)`.
    pub source: String,
}

impl Config {
    /// The setting `tls`.
    pub fn tls_mode(&self) -> Mode {
        self.tls.as_ref().map_or(Mode::Off, |tls| tls.credentials.policy.mode)
    }

    /// Whether clients on other machines can connect without a certificate, and then act as the user `default` (C-60).
    pub fn admits_any_host(&self) -> bool {
        let endpoints = self.listeners().into_iter().flat_map(|(_, at)| at).flat_map(|at| &at.0);
        let mut all = endpoints.flat_map(|endpoint| endpoint.addresses.iter().flatten().map(move |at| (endpoint, *at)));
        all.any(|(endpoint, address)| self.admits_any_host_at(endpoint, address))
    }

    /// Like [`Config::admits_any_host`], for one address of an endpoint.
    pub(in crate::runtime) fn admits_any_host_at(&self, endpoint: &Endpoint, address: SocketAddr) -> bool {
        let policy = self.tls.as_ref().map(|tls| &tls.credentials.policy);
        let needs_certificate =
            policy.is_some_and(|policy| policy.mode == Mode::Require && policy.requires_client_certs);
        let serves_data = endpoint.port.protocol().is_some() && endpoint.port != Port::Metrics;
        let is_exposed = serves_data && !address.ip().to_canonical().is_loopback();
        (self.is_insecure || self.etcd.is_some()) && is_exposed && (endpoint.is_plain || !needs_certificate)
    }

    /// The port that serves native clients.
    pub(in crate::runtime) fn native_port(&self) -> Port {
        if self.listen_client.0.is_empty() { Port::Etcd } else { Port::Clients }
    }

    /// The TLS policy of the admin port, unless that port has no TLS.
    pub(in crate::runtime) fn admin_policy(&self) -> Option<&Policy> {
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
    pub(in crate::runtime) fn of_replica(
        &self,
        incarnation: Incarnation,
        starts: &Starts,
        formation: Option<ClusterIdentity>,
        former: Option<FormerIdentity>,
        place: Option<ClusterPlace>,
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
            join_addresses: self.join.clone(),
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
    pub(in crate::runtime) fn of_etcd(&self) -> etcd::Settings {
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
    pub(in crate::runtime) fn of_redis(&self) -> redis::Settings {
        let RedisConfig { ref listen, leader_wait, may_flush_db0 } = self.redis;
        let port_offsets = listen.each_ref().map(|at| self.port_offset(at.as_ref()));
        redis::Settings { id: self.id, leader_wait, may_flush_db0, port_offsets, cpu_time: Some(system::cpu_time) }
    }

    /// Returns what differs in `new` and takes effect only at a restart, each as its key and its name for the log.
    /// etcd's flags are compared as they were written, because many of them become no setting of their own (C-120).
    pub(in crate::runtime) fn awaiting_restart(&self, new: &Config) -> Vec<(String, String)> {
        if self.etcd.is_none() {
            let fixed = self.differences(new).into_iter().filter(|setting| !setting.reloads);
            return fixed.map(|setting| (setting.key.clone(), setting.key.clone())).collect();
        }
        let changed = new.fixed.iter().filter(|(key, now)| self.fixed.get(*key).is_none_or(|old| old.text != now.text));
        let removed = self.fixed.iter().filter(|(key, _)| !new.fixed.contains_key(*key));
        let changed = changed.map(|(key, now)| (key.clone(), now.source.clone()));
        changed.chain(removed.map(|(key, old)| (key.clone(), format!("the removal of {}", old.source)))).collect()
    }

    /// Returns the settings that the operator has changed in `new`, and that have another value as a result. A value
    /// that has only followed another setting or the memory limit is no difference.
    pub fn differences<'a>(&'a self, new: &'a Config) -> Vec<&'a Setting> {
        let differs = |setting: &&Setting| {
            let old = self.setting(&setting.key);
            old.is_none_or(|old| old.given != setting.given && old.value != setting.value)
        };
        let removed = self.settings.iter().filter(|old| new.setting(&old.key).is_none());
        // A node without TLS has loaded none of its files. Turning TLS on or off is a change of `tls`.
        let has_tls = self.tls.is_some() && new.tls.is_some();
        let applies = |setting: &&Setting| has_tls || !setting.key.starts_with("tls-");
        new.settings.iter().filter(differs).chain(removed).filter(applies).collect()
    }

    fn setting(&self, key: &str) -> Option<&Setting> {
        self.settings.iter().find(|setting| setting.key == key)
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

/// The settings `slow-request`, `log-keys` and `client-limits`.
#[derive(Clone, Debug)]
pub struct RequestConfig {
    pub slow_after: Option<Span>,
    pub log_keys: LogKeys,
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
#[derive(Clone, Debug)]
pub struct AdminListen {
    pub at: ListenAt,
    /// Whether the address was set explicitly. If so, failure to bind is fatal; otherwise the server runs without the admin port.
    pub is_asked_for: bool,
}
