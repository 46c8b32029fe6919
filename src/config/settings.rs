//! The table of settings. Each row defines a flag, an environment variable, a TOML key and their help text. After `=`,
//! it says whether SIGHUP reloads the setting, and gives its bounds and an example. The template, the manual's page and
//! the comparison of two configurations at a reload are derived from these rows.

use std::path::PathBuf;

use notation::{Limits, Millis, Notation, Peers, Size};
use protocol::password::BCRYPT_COSTS;

use super::limits;
use super::logging::LogSinks;
use super::tls::{ClientCerts, TlsMode, TlsUserNames, TlsVersion};
use super::traits::{FIXED, RELOADS, Traits};
use super::value::{Addresses, ClusterLevel, Id, Listen, Locations, Names, OptionalTimeout, Rate, Reads, read, reader};

const HOUR_MS: u64 = 3_600_000;

/// Declares the settings, in groups that each begin with a heading in brackets, and generates
/// the methods that enumerate them.
macro_rules! settings {
    ($([$heading:literal] $($(#[$attribute:meta])* $name:ident: $type:ty $(= $traits:expr)?,)+)+) => {
        settings! { $($($(#[$attribute])* #[arg(help_heading = $heading)] $name: $type $(= $traits)?,)+)+ }
    };
    ($($(#[$attribute:meta])* $name:ident: $type:ty $(= $traits:expr)?,)*) => {
        /// The settings from one source, before validation. Unset values are `None`.
        #[derive(Clone, Debug, Default, clap::Args)]
        pub struct Settings {
            $($(#[$attribute])* pub $name: Option<$type>,)*
        }

        impl Settings {
            /// Returns these settings, with unset values taken from `other`.
            pub fn or(self, other: Settings) -> Settings {
                Settings { $($name: self.$name.or(other.$name),)* }
            }

            /// Returns all keys in declaration order.
            pub fn keys() -> Vec<String> {
                vec![$(key(stringify!($name)),)*]
            }

            pub(super) fn traits(name: &str) -> Traits {
                $($(if name == key(stringify!($name)) {
                    return $traits;
                })?)*
                FIXED
            }

            /// Parses `text` into the setting `name`. Returns `None` if there is no such setting.
            pub(super) fn read(&mut self, name: &str, text: &str) -> Option<Result<(), String>> {
                $(if name == key(stringify!($name)) {
                    return Some(read(name, text).map(|value| self.$name = Some(value)));
                })*
                None
            }

            /// Returns a value in the one notation that [`Settings::shown`] has for it, such as `300s` for `5m`.
            pub(super) fn normalised(name: &str, text: &str) -> Option<String> {
                $(if name == key(stringify!($name)) {
                    return <$type as Notation>::read(text).ok().as_ref().map(Notation::show);
                })*
                None
            }

            pub(super) fn unset(&mut self, name: &str) {
                $(if name == key(stringify!($name)) {
                    self.$name = None;
                })*
            }

            /// Returns true if the file may give this setting as a TOML array.
            pub(super) fn is_list(name: &str) -> bool {
                $(if name == key(stringify!($name)) {
                    return <$type as Notation>::IS_LIST || name.starts_with("listen-");
                })*
                false
            }

            /// Returns every key with its value in command-line syntax.
            pub(super) fn shown(&self) -> Vec<(String, Option<String>)> {
                vec![$((key(stringify!($name)), self.$name.as_ref().map(Notation::show)),)*]
            }
        }
    };
}

/// Converts a field name to a setting's key.
fn key(field: &str) -> String {
    field.replace('_', "-")
}

settings! {
    ["Node and cluster"]
    /// Id of this node, from 0; `hostname`: the number that ends the host name. {id} stands for it in addresses and paths [default: the only
    /// entry of --peers with an address of this machine]
    #[arg(long, env = "RAFTKV_ID", value_parser = reader::<Id>("id"), value_name = "N")]
    id: Id = FIXED.example("0").count(0, engine::limits::NODE_ID_MAX, ""),
    /// Data directory; created if missing. {id} is replaced by the node id
    #[arg(long, env = "RAFTKV_DATA", value_name = "DIR")]
    data: PathBuf,
    /// Name of this node in `status` and member lists
    #[arg(long, env = "RAFTKV_NAME", value_name = "TEXT")]
    name: String = FIXED.example("paris-1"),
    /// Display name of the cluster, shown by the dashboard
    #[arg(long, env = "RAFTKV_CLUSTER_NAME", value_name = "TEXT")]
    cluster_name: String = FIXED.example("production"),
    /// Initial members of the cluster; must be the same on every node. A node that is not listed joins them if it has both advertised
    /// addresses [default: a single-node cluster]
    #[arg(long, env = "RAFTKV_PEERS", value_parser = reader::<Peers>("peers"), value_name = "ID=CLIENT/PEER,...")]
    peers: Peers,
    /// Peer addresses of an existing cluster to join; the node waits until it is admitted [default: form a cluster from --peers]
    #[arg(long, env = "RAFTKV_JOIN", value_parser = reader::<Addresses>("join"), value_name = "HOST:PORT,...")]
    join: Addresses = FIXED.example("127.0.0.1:7401"),
    /// As leader, admit nodes that join with a new id, without `member add` [default: false]
    #[arg(long, env = "RAFTKV_ADMIT_NEW_NODES", value_parser = reader::<bool>("admit-new-nodes"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    admit_new_nodes: bool,
    /// Replace a member automatically after it has run this long with a new data directory; `never`: only by `member replace` [default: 5m]
    #[arg(long, env = "RAFTKV_REPLACE_LOST_DISK", value_parser = reader::<OptionalTimeout>("replace-lost-disk"), value_name = "TIME")]
    replace_lost_disk: OptionalTimeout =
        FIXED.millis(limits::REPLACE_LOST_DISK_MS_MIN, limits::REPLACE_LOST_DISK_MS_MAX),
    /// `hold`: keep the feature level, and do without what needs a higher one; `auto`: raise it on demand, and three days after an upgrade [default: auto]
    #[arg(long, env = "RAFTKV_CLUSTER_LEVEL", value_parser = reader::<ClusterLevel>("cluster-level"), value_name = "MODE")]
    cluster_level: ClusterLevel = RELOADS,
    /// A leader hands over to a fit voter with a higher number, from 0 to 100 [default: 50]
    #[arg(long, env = "RAFTKV_LEADER_PRIORITY", value_parser = reader::<u32>("leader-priority"), value_name = "N")]
    leader_priority: u32 = RELOADS.count(0_u32, 100, ""),
    /// Bucket through which two voters fail over; if the cluster has no witness and all voters name this one, the leader tests and sets it
    /// [default: only by `raftkv witness set`]
    #[arg(long, env = "RAFTKV_WITNESS", value_name = "s3://BUCKET/PREFIX")]
    witness: String = RELOADS.example("s3://example/pair"),
    /// URL of the store of `witness` [default: that of the AWS_ variables, else AWS]
    #[arg(long, env = "RAFTKV_WITNESS_ENDPOINT", value_name = "URL")]
    witness_endpoint: String = RELOADS.example("https://s3.example.com"),
    /// Region of the bucket of `witness` [default: that of the AWS_ variables, else us-east-1]
    #[arg(long, env = "RAFTKV_WITNESS_REGION", value_name = "NAME")]
    witness_region: String = RELOADS.example("us-east-1"),
    /// File with the key for the witness's bucket, in the format of ~/.aws/credentials; it is read again every minute
    /// [default: the AWS_ variables and files]
    #[arg(long, env = "RAFTKV_WITNESS_CREDENTIALS", value_name = "FILE")]
    witness_credentials: PathBuf = FIXED.example("/etc/raftkv/witness-credentials"),
    /// Without other credentials for the witness, ask the metadata service for the role of this machine or container [default: false]
    #[arg(long, env = "RAFTKV_WITNESS_INSTANCE_ROLE", value_parser = reader::<bool>("witness-instance-role"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    witness_instance_role: bool,
    /// A node of a pair that starts without the other one goes on alone after this time; only for machines that are
    /// never restored from images [default: never]
    #[arg(long, env = "RAFTKV_WITNESS_CLAIM_AFTER", value_parser = reader::<OptionalTimeout>("witness-claim-after"), value_name = "TIME")]
    witness_claim_after: OptionalTimeout =
        RELOADS.millis(limits::WITNESS_CLAIM_AFTER_MS_MIN, limits::WITNESS_CLAIM_AFTER_MS_MAX),

    ["Addresses"]
    /// Address to listen on for clients [default: this node's entry in --peers]
    #[arg(long, env = "RAFTKV_LISTEN_CLIENT", value_name = "HOST:PORT")]
    listen_client: String = FIXED.example("127.0.0.1:7400"),
    /// Address to listen on for peers [default: this node's entry in --peers]
    #[arg(long, env = "RAFTKV_LISTEN_PEER", value_name = "HOST:PORT")]
    listen_peer: String = FIXED.example("127.0.0.1:7401"),
    /// Address at which clients reach this node [default: this node's entry in --peers]
    #[arg(long, env = "RAFTKV_ADVERTISE_CLIENT", value_name = "HOST:PORT")]
    advertise_client: String = FIXED.example("127.0.0.1:7400"),
    /// Address at which peers reach this node [default: this node's entry in --peers]
    #[arg(long, env = "RAFTKV_ADVERTISE_PEER", value_name = "HOST:PORT")]
    advertise_peer: String = FIXED.example("127.0.0.1:7401"),
    /// HTTP address for the dashboard, /metrics, /status, /livez, /readyz and /health, or `off` [default: 127.0.0.1, client port + 2]
    #[arg(long, env = "RAFTKV_LISTEN_ADMIN", value_parser = reader::<Listen>("listen-admin"), value_name = "HOST:PORT")]
    listen_admin: Listen = FIXED.example("127.0.0.1:7402"),
    /// HTTP address for only /livez, /readyz and /health, without authentication, or `off` [default: off]
    #[arg(long, env = "RAFTKV_LISTEN_PROBES", value_parser = reader::<Listen>("listen-probes"), value_name = "HOST:PORT")]
    listen_probes: Listen,

    ["Clients of etcd"]
    /// Address to listen on for etcd clients, which turns history on; by convention the client port + 5 [default: off]
    #[arg(long, env = "RAFTKV_LISTEN_ETCD", value_parser = reader::<Listen>("listen-etcd"), value_name = "HOST:PORT")]
    listen_etcd: Listen,
    /// HTTP address for only the etcd port's /metrics, /health, /livez and /readyz, without a login [default: off]
    #[arg(long, env = "RAFTKV_LISTEN_METRICS", value_parser = reader::<Listen>("listen-metrics"), value_name = "HOST:PORT")]
    listen_metrics: Listen,
    /// Maximum comparisons, and operations per branch, in an etcd transaction, up to 16384 [default: 128]
    #[arg(long, env = "RAFTKV_ETCD_OPERATIONS_MAX", value_parser = reader::<u32>("etcd-operations-max"), value_name = "N")]
    etcd_operations_max: u32 = FIXED.count(1, front::etcd::limits::RAISED_OPERATIONS_MAX as u64, " operations"),
    /// Maximum size of an etcd request that writes, up to 10MiB; raising it raises the limit of `import` too [default: 1536KiB]
    #[arg(long, env = "RAFTKV_ETCD_REQUEST_BYTES_MAX", value_parser = reader::<Size>("etcd-request-bytes-max"), value_name = "SIZE")]
    etcd_request_bytes_max: Size = FIXED.bytes(limits::ETCD_REQUEST_BYTES),
    /// Interval between the progress notifications of a quiet etcd watch that asks for them [default: 5s]
    #[arg(long, env = "RAFTKV_ETCD_PROGRESS_INTERVAL", value_parser = reader::<Millis>("etcd-progress-interval"), value_name = "TIME")]
    etcd_progress_interval: Millis = FIXED.millis(1_000, HOUR_MS),
    /// Further host names, such as a proxy's, for the dashboard without a login and for JSON requests to an etcd port on loopback; `*` allows all [default: none]
    #[arg(long, env = "RAFTKV_ETCD_ALLOWED_HOSTS", value_parser = reader::<Names>("etcd-allowed-hosts"), value_name = "NAME,...")]
    etcd_allowed_hosts: Names,
    /// Cost of the bcrypt hashes of passwords that are set through the etcd port, from 4 to 14 [default: 10]
    #[arg(long, env = "RAFTKV_BCRYPT_COST", value_parser = reader::<u32>("bcrypt-cost"), value_name = "N")]
    bcrypt_cost: u32 = FIXED.count(*BCRYPT_COSTS.start(), *BCRYPT_COSTS.end(), ""),

    ["Clients of Redis"]
    /// Address to listen on for standalone and Sentinel Redis clients; by convention the client port + 3 [default: off]
    #[arg(long, env = "RAFTKV_LISTEN_REDIS", value_parser = reader::<Listen>("listen-redis"), value_name = "HOST:PORT")]
    listen_redis: Listen,
    /// Address to listen on for Redis Cluster clients; by convention the client port + 4 [default: off]
    #[arg(long, env = "RAFTKV_LISTEN_REDIS_CLUSTER", value_parser = reader::<Listen>("listen-redis-cluster"), value_name = "HOST:PORT")]
    listen_redis_cluster: Listen,
    /// How long a Redis command waits for a leader before it is refused [default: 1500ms]
    #[arg(long, env = "RAFTKV_REDIS_LEADER_WAIT", value_parser = reader::<Millis>("redis-leader-wait"), value_name = "TIME")]
    // This also limits how long a read waits for its read permit, even while there is a leader.
    redis_leader_wait: Millis = FIXED.millis(100, engine::limits::REQUEST_DEADLINE_MS_MAX),
    /// Allow FLUSHDB on database 0, which also holds the keys of all non-Redis clients [default: false]
    #[arg(long, env = "RAFTKV_REDIS_FLUSH_DB0", value_parser = reader::<bool>("redis-flush-db0"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    redis_flush_db0: bool,

    ["Security"]
    /// Allow listening on non-loopback addresses without requiring TLS; anyone who can connect gets in [default: false]
    #[arg(long, env = "RAFTKV_INSECURE", value_parser = reader::<bool>("insecure"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    insecure: bool,
    /// `off`: no TLS; `accept`: accept TLS and plain connections; `prefer`: also use TLS to connect to peers; `require`: only TLS
    /// [default: require with --tls-cert, else off]
    #[arg(long, env = "RAFTKV_TLS", value_parser = reader::<TlsMode>("tls"), value_name = "MODE")]
    tls: TlsMode = FIXED.example("off"),
    /// PEM file with this node's certificate, followed by its intermediates. {id} is replaced by the node id
    #[arg(long, env = "RAFTKV_TLS_CERT", value_name = "FILE")]
    tls_cert: PathBuf = RELOADS.example("/etc/raftkv/node.crt"),
    /// PEM file with the private key of this node's certificate
    #[arg(long, env = "RAFTKV_TLS_KEY", value_name = "FILE")]
    tls_key: PathBuf = RELOADS.example("/etc/raftkv/node.key"),
    /// PEM file with the CAs that issue node certificates
    #[arg(long, env = "RAFTKV_TLS_CA", value_name = "FILE")]
    tls_ca: PathBuf = RELOADS.example("/etc/raftkv/ca.crt"),
    /// PEM file with a separate certificate to present to clients [default: the same as --tls-cert]
    #[arg(long, env = "RAFTKV_TLS_SERVER_CERT", value_name = "FILE")]
    tls_server_cert: PathBuf = RELOADS.example("/etc/raftkv/server.crt"),
    /// PEM file with the private key of --tls-server-cert
    #[arg(long, env = "RAFTKV_TLS_SERVER_KEY", value_name = "FILE")]
    tls_server_key: PathBuf = RELOADS.example("/etc/raftkv/server.key"),
    /// DNS name that identifies node certificates; every node's certificate must have it, and no other certificate may [default: raftkv]
    #[arg(long, env = "RAFTKV_TLS_CLUSTER_NAME", value_name = "NAME")]
    tls_cluster_name: String,
    /// Whether a certificate is `required` or `optional` for TLS clients [default: required]
    #[arg(long, env = "RAFTKV_TLS_CLIENT_CERTS", value_parser = reader::<ClientCerts>("tls-client-certs"), value_name = "MODE")]
    tls_client_certs: ClientCerts,
    /// Which names in a client's certificate identify a user: `all`, `common-name` or `none` [default: all]
    #[arg(long, env = "RAFTKV_TLS_USER_NAMES", value_parser = reader::<TlsUserNames>("tls-user-names"), value_name = "WHICH")]
    tls_user_names: TlsUserNames,
    /// PEM file with the CAs that issue client certificates [default: the same as --tls-ca]
    #[arg(long, env = "RAFTKV_TLS_CLIENT_CA", value_name = "FILE")]
    tls_client_ca: PathBuf = RELOADS.example("/etc/raftkv/client-ca.crt"),
    /// PEM file with revocation lists; revoked.crl beside tls-ca is read in any case
    #[arg(long, env = "RAFTKV_TLS_CRL", value_name = "FILE")]
    tls_crl: PathBuf = RELOADS.example("/etc/raftkv/revoked.crl"),
    /// Minimum TLS version for clients, 1.2 or 1.3; nodes always use 1.3 [default: 1.3, but 1.2 at the etcd port]
    #[arg(long, env = "RAFTKV_TLS_VERSION_MIN", value_parser = reader::<TlsVersion>("tls-version-min"), value_name = "VERSION")]
    tls_version_min: TlsVersion = FIXED.example("1.3"),
    /// Let the dashboard show keys, values and clients without a login, to everyone who reaches the admin port [default: false]
    #[arg(long, env = "RAFTKV_DASHBOARD_DATA", value_parser = reader::<bool>("dashboard-data"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    dashboard_data: bool,
    /// Allow core dumps; with `false`, a crash leaves none and only root can attach a debugger or profiler [default: true]
    #[arg(long, env = "RAFTKV_CORE_DUMPS", value_parser = reader::<bool>("core-dumps"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    core_dumps: bool,

    ["Elections and reads"]
    /// An unresponsive leader is replaced after 1 to 1.5 times this timeout [default: 1s]
    #[arg(long, env = "RAFTKV_ELECTION_TIMEOUT", value_parser = reader::<Millis>("election-timeout"), value_name = "TIME")]
    election_timeout: Millis = FIXED.millis(1, limits::ELECTION_TIMEOUT_MS_MAX),
    /// Interval between the leader's heartbeats [default: 100ms]
    #[arg(long, env = "RAFTKV_HEARTBEAT", value_parser = reader::<Millis>("heartbeat"), value_name = "TIME")]
    heartbeat: Millis = FIXED.millis(1, limits::ELECTION_TIMEOUT_MS_MAX),
    /// How the leader confirms reads. `round` (or `auto`): by asking a majority; `lease`: by a read lease, which is faster, but can return
    /// an old value after the leader's virtual machine was paused [default: round]
    #[arg(long, env = "RAFTKV_READS", value_parser = reader::<Reads>("reads"), value_name = "MODE")]
    reads: Reads = RELOADS,

    ["Limits for clients"]
    /// Maximum size of a new key; existing longer keys remain usable [default: 4KiB]
    #[arg(long, env = "RAFTKV_KEY_BYTES_MAX", value_parser = reader::<Size>("key-bytes-max"), value_name = "SIZE")]
    key_bytes_max: Size = RELOADS.bytes(limits::KEY_BYTES),
    /// Maximum size of a new value [default: 1MiB]
    #[arg(long, env = "RAFTKV_VALUE_BYTES_MAX", value_parser = reader::<Size>("value-bytes-max"), value_name = "SIZE")]
    value_bytes_max: Size = RELOADS.bytes(limits::VALUE_BYTES),
    /// Maximum client connections per IP address, including handshakes; 0 means unlimited [default: 0]
    #[arg(long, env = "RAFTKV_CLIENTS_PER_ADDRESS", value_parser = reader::<u32>("clients-per-address"), value_name = "N")]
    clients_per_address: u32,
    /// Rates per second that users and addresses may use at this node, such as user=app,requests=1000,address=*,bytes=10MiB [default: none]
    #[arg(long, env = "RAFTKV_CLIENT_LIMITS", value_parser = reader::<Limits>("client-limits"), value_name = "LIMIT,...")]
    client_limits: Limits = RELOADS,

    ["Memory and threads"]
    /// Maximum total size of keys, values and sessions; above it, writes that grow the state are refused [default: derived from the memory
    /// of the machine or container]
    #[arg(long, env = "RAFTKV_STATE_BYTES_MAX", value_parser = reader::<Size>("state-bytes-max"), value_name = "SIZE")]
    state_bytes_max: Size = RELOADS.example("8GiB").bytes(base::limits::STATE_BYTES),
    /// Maximum size of the history (see `raftkv history`); above it, the leader discards the oldest changes [default: a quarter of
    /// state-bytes-max, at most 2GiB]
    #[arg(long, env = "RAFTKV_HISTORY_BYTES_MAX", value_parser = reader::<Size>("history-bytes-max"), value_name = "SIZE")]
    history_bytes_max: Size = RELOADS.example("2GiB").bytes(engine::limits::HISTORY_BYTES),
    /// Changes younger than this may exceed history-bytes-max while memory is free [default: 1h; 0s if history-bytes-max is set]
    #[arg(long, env = "RAFTKV_HISTORY_MIN_AGE", value_parser = reader::<Millis>("history-min-age"), value_name = "TIME")]
    history_min_age: Millis = RELOADS.example("1h").millis(0, 365 * 24 * HOUR_MS),
    /// Memory that connections, watches, requests and replies can always use; they also borrow free memory [default: a
    /// tenth of the memory; up to an eighth with under 320 MiB]
    #[arg(long, env = "RAFTKV_CLIENT_BYTES", value_parser = reader::<Size>("client-bytes"), value_name = "SIZE")]
    client_bytes: Size = FIXED.example("512MiB").bytes(base::limits::memory::CLIENT_BYTES),
    /// Memory for client read buffers, shared by all io threads [default: 64MiB; less with under 2 GiB of memory]
    #[arg(long, env = "RAFTKV_POOL_BYTES", value_parser = reader::<Size>("pool-bytes"), value_name = "SIZE")]
    pool_bytes: Size = FIXED.example("64MiB").bytes(base::limits::POOL_BYTES),
    /// Maximum requests in flight per io thread; further requests wait in their sockets [default: 16384; less with under 2 GiB of memory per thread]
    #[arg(long, env = "RAFTKV_CREDITS", value_parser = reader::<u32>("credits"), value_name = "N")]
    credits: u32 = FIXED.example("16384").count(limits::CREDITS_MIN, limits::CREDITS_MAX, " requests"),
    /// Number of threads that serve clients, from 1 to 48 [default: the usable cores minus two, but at most 16 and one per 256 MiB of memory]
    #[arg(long, env = "RAFTKV_IO_THREADS", value_parser = reader::<u16>("io-threads"), value_name = "N")]
    io_threads: u16 = FIXED.example("4").count(1, base::limits::IO_THREADS_MAX, " threads"),
    /// Bind the raft thread and each io thread to a core of its own, if the process may use enough cores [default: false]
    #[arg(long, env = "RAFTKV_PIN_THREADS", value_parser = reader::<bool>("pin-threads"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pin_threads: bool,

    ["Disk and backups"]
    /// Size of one segment file of the Raft log; it must hold the largest key and value plus 64KiB. The default shrinks on a volume of up to 512MiB [default: 16MiB]
    #[arg(long, env = "RAFTKV_SEGMENT_BYTES", value_parser = reader::<Size>("segment-bytes"), value_name = "SIZE")]
    segment_bytes: Size = FIXED.bytes(base::limits::SEGMENT_BYTES),
    /// Bypass the page cache (O_DIRECT) for the log and snapshots on ext4 and XFS [default: true]
    #[arg(long, env = "RAFTKV_DIRECT_IO", value_parser = reader::<bool>("direct-io"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    direct_io: bool,
    /// Growth of the log after which a node takes a snapshot; a node with a large state waits longer [default: 64MiB]
    #[arg(long, env = "RAFTKV_SNAPSHOT_LOG_BYTES", value_parser = reader::<Size>("snapshot-log-bytes"), value_name = "SIZE")]
    snapshot_log_bytes: Size = FIXED.bytes(base::limits::SNAPSHOT_LOG_BYTES),
    /// Rate limit for writing snapshots, sending them to peers, and sending backups, applied to each separately; `auto` speeds up while the
    /// log's syncs stay fast, and never goes below 16MiB [default: auto]
    #[arg(long, env = "RAFTKV_SNAPSHOT_BYTES_PER_SECOND", value_parser = reader::<Rate>("snapshot-bytes-per-second"), value_name = "SIZE")]
    snapshot_bytes_per_second: Rate = FIXED.bytes(engine::limits::SNAPSHOT_BYTES_PER_SECOND),
    /// Archives that `status` and the alert expect, each by its archiver's location or --name [default: none]
    #[arg(long, env = "RAFTKV_ARCHIVES", value_parser = reader::<Locations>("archives"), value_name = "NAME,...")]
    archives: Locations,

    ["Server log"]
    /// Log level: error, warn, info, debug, trace, or a filter such as `info,raft=debug` [default: info]
    #[arg(long, env = "RAFTKV_LOG", value_name = "FILTER")]
    log: String = RELOADS,
    /// Log to this file instead of standard error. {id} is replaced by the node id
    #[arg(long, env = "RAFTKV_LOG_FILE", value_name = "FILE")]
    log_file: PathBuf = FIXED.example("/var/log/raftkv/node-{id}.log"),
    /// Log destinations with their options: console,level=L,json and file=FILE,level=L,json,rotate=64MiB (or hour, or day),keep=8,gzip
    /// [default: console]
    #[arg(long, env = "RAFTKV_LOG_SINKS", value_parser = reader::<LogSinks>("log-sinks"), value_name = "SINK,...")]
    log_sinks: LogSinks,
    /// Layout of a log line: strftime codes and %{level} %{thread} %{file} %{line} %{module} %{logger} %{message} [default: time, level,
    /// thread, logger, message]
    #[arg(long, env = "RAFTKV_LOG_PATTERN", value_name = "TEXT")]
    log_pattern: String = FIXED.example("%Y-%m-%dT%H:%M:%S.%6fZ %{level:5} %{thread} %{logger}: %{message}"),
    /// Write the server log synchronously, blocking the thread that logs [default: false]
    #[arg(long, env = "RAFTKV_LOG_SYNC", value_parser = reader::<bool>("log-sync"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    log_sync: bool,
    /// Name whole keys in the server log; `false` names no part of a key [default: only a key's first part]
    #[arg(long, env = "RAFTKV_LOG_KEYS", value_parser = reader::<bool>("log-keys"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    log_keys: bool = RELOADS.example("true"),
    /// Log the requests that take this long, or `never` [default: 100ms]
    #[arg(long, env = "RAFTKV_SLOW_REQUEST", value_parser = reader::<OptionalTimeout>("slow-request"), value_name = "TIME")]
    slow_request: OptionalTimeout = RELOADS.millis(0, HOUR_MS),
}
