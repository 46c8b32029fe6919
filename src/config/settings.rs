//! The table of settings: one line serves the flag, the variable, the key of the file, and their help.

use std::path::PathBuf;

use notation::{Millis, Notation, Peers, Size};

use super::logging::LogSinks;
use super::tls::{ClientCerts, TlsVersion};
use super::value::{read, reader, Addresses, ClusterLevel, Listen, Patience, Reads};
use crate::net::tls::Mode;

/// Declares the settings, and the operations that need to name them all.
macro_rules! settings {
    ($($(#[$attribute:meta])* $name:ident: $type:ty,)*) => {
        /// The settings of one source, as typed; what is missing is `None`.
        #[derive(Clone, Debug, Default, clap::Args)]
        pub struct Settings {
            $($(#[$attribute])* pub $name: Option<$type>,)*
        }

        impl Settings {
            /// These settings, and `other`'s where these say nothing.
            pub fn or(self, other: Settings) -> Settings {
                Settings { $($name: self.$name.or(other.$name),)* }
            }

            /// Every key, in order.
            pub fn keys() -> Vec<String> {
                vec![$(key(stringify!($name)),)*]
            }

            /// Reads one value. Err: why it cannot be; `None`: there is no such key.
            pub(super) fn read(&mut self, name: &str, text: &str) -> Option<Result<(), String>> {
                $(if name == key(stringify!($name)) {
                    return Some(read(name, text).map(|value| self.$name = Some(value)));
                })*
                None
            }

            /// Whether the file may write this key's value as a list.
            pub(super) fn is_list(name: &str) -> bool {
                $(if name == key(stringify!($name)) {
                    return <$type as Notation>::IS_LIST;
                })*
                false
            }

            /// Every key with its value as it can be typed.
            pub(super) fn shown(&self) -> Vec<(String, Option<String>)> {
                vec![$((key(stringify!($name)), self.$name.as_ref().map(Notation::show)),)*]
            }
        }
    };
}

/// A field's name as people write it.
fn key(field: &str) -> String {
    field.replace('_', "-")
}

settings! {
    /// This node's number in the cluster, from 0 [default: the only entry of --peers that is an address of this machine]
    #[arg(long, env = "RAFTKV_ID", value_parser = reader::<u32>("id"), value_name = "N")]
    id: u32,
    /// Directory of this node's files; created if missing. {id} stands for the node's number
    #[arg(long, env = "RAFTKV_DATA", value_name = "DIR")]
    data: PathBuf,
    /// A name for people, shown by `status`
    #[arg(long, env = "RAFTKV_NAME", value_name = "TEXT")]
    name: String,
    /// All first members of the cluster, this node included; the same on every node [default: a cluster of this node]
    #[arg(long, env = "RAFTKV_PEERS", value_parser = reader::<Peers>("peers"), value_name = "ID=CLIENT/PEER,...")]
    peers: Peers,
    /// Wait until an existing cluster admits this node, and look for it at these members' addresses for peers [default: form a cluster of --peers]
    #[arg(long, env = "RAFTKV_JOIN", value_parser = reader::<Addresses>("join"), value_name = "HOST:PORT,...")]
    join: Addresses,
    /// A member's disk is replaced when its node has run with another one for so long; `never`: only by `member replace` [default: 5m]
    #[arg(long, env = "RAFTKV_REPLACE_LOST_DISK", value_parser = reader::<Patience>("replace-lost-disk"), value_name = "TIME")]
    replace_lost_disk: Patience,
    /// `hold`: store nothing that the version before an upgrade cannot read, and refuse what would need it; `auto`: use what all members know [default: auto]
    #[arg(long, env = "RAFTKV_CLUSTER_LEVEL", value_parser = reader::<ClusterLevel>("cluster-level"), value_name = "MODE")]
    cluster_level: ClusterLevel,
    /// Where to listen for clients [default: this node's entry in --peers]
    #[arg(long, env = "RAFTKV_LISTEN_CLIENT", value_name = "HOST:PORT")]
    listen_client: String,
    /// Where to listen for peers [default: this node's entry in --peers]
    #[arg(long, env = "RAFTKV_LISTEN_PEER", value_name = "HOST:PORT")]
    listen_peer: String,
    /// Where to serve /metrics, /livez, /readyz and /status over HTTP, or `off` [default: 127.0.0.1, two above the port for clients]
    #[arg(long, env = "RAFTKV_LISTEN_ADMIN", value_parser = reader::<Listen>("listen-admin"), value_name = "HOST:PORT")]
    listen_admin: Listen,
    /// Where to serve only /livez and /readyz, to anybody, or `off` [default: off]
    #[arg(long, env = "RAFTKV_LISTEN_PROBES", value_parser = reader::<Listen>("listen-probes"), value_name = "HOST:PORT")]
    listen_probes: Listen,
    /// Where to listen for plain and Sentinel clients of Redis; by convention three above the port for clients [default: off]
    #[arg(long, env = "RAFTKV_LISTEN_REDIS", value_parser = reader::<Listen>("listen-redis"), value_name = "HOST:PORT")]
    listen_redis: Listen,
    /// Where to listen for clients of Redis Cluster; by convention four above the port for clients [default: off]
    #[arg(long, env = "RAFTKV_LISTEN_REDIS_CLUSTER", value_parser = reader::<Listen>("listen-redis-cluster"), value_name = "HOST:PORT")]
    listen_redis_cluster: Listen,
    /// How long a Redis command waits for a leader before it is refused [default: 1500ms]
    #[arg(long, env = "RAFTKV_REDIS_LEADER_WAIT", value_parser = reader::<Millis>("redis-leader-wait"), value_name = "TIME")]
    redis_leader_wait: Millis,
    /// Let FLUSHDB empty database 0, which also holds the keys of all other clients [default: false]
    #[arg(long, env = "RAFTKV_REDIS_FLUSH_DB0", value_parser = reader::<bool>("redis-flush-db0"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    redis_flush_db0: bool,
    /// Address for clients that the cluster tells others [default: this node's entry in --peers]
    #[arg(long, env = "RAFTKV_ADVERTISE_CLIENT", value_name = "HOST:PORT")]
    advertise_client: String,
    /// Address for peers that the cluster tells others [default: this node's entry in --peers]
    #[arg(long, env = "RAFTKV_ADVERTISE_PEER", value_name = "HOST:PORT")]
    advertise_peer: String,
    /// Threads that serve clients [default: 1]
    #[arg(long, env = "RAFTKV_IO_THREADS", value_parser = reader::<u16>("io-threads"), value_name = "N")]
    io_threads: u16,
    /// A silent leader is replaced after 1 to 1.5 of these [default: 1s]
    #[arg(long, env = "RAFTKV_ELECTION_TIMEOUT", value_parser = reader::<Millis>("election-timeout"), value_name = "TIME")]
    election_timeout: Millis,
    /// Time between two signs of life of a leader [default: 100ms]
    #[arg(long, env = "RAFTKV_HEARTBEAT", value_parser = reader::<Millis>("heartbeat"), value_name = "TIME")]
    heartbeat: Millis,
    /// `round`: a leader asks a majority before it reads; `lease`: it reads alone, and relies on the clocks' rates; `auto`: leases if the cluster was formed with them or has used them [default: auto]
    #[arg(long, env = "RAFTKV_READS", value_parser = reader::<Reads>("reads"), value_name = "MODE")]
    reads: Reads,
    /// Listen on other than loopback addresses although anybody who connects is let in [default: false]
    #[arg(long, env = "RAFTKV_INSECURE", value_parser = reader::<bool>("insecure"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    insecure: bool,
    /// `off`; `accept` TLS beside plain connections; `prefer`: also dial peers with it; `require` it [default: require with --tls-cert, else off]
    #[arg(long, env = "RAFTKV_TLS", value_parser = reader::<Mode>("tls"), value_name = "MODE")]
    tls: Mode,
    /// This node's certificate, then its intermediates, in PEM. {id} stands for the node's number
    #[arg(long, env = "RAFTKV_TLS_CERT", value_name = "FILE")]
    tls_cert: PathBuf,
    /// The private key of that certificate
    #[arg(long, env = "RAFTKV_TLS_KEY", value_name = "FILE")]
    tls_key: PathBuf,
    /// The authorities that issue the nodes' certificates
    #[arg(long, env = "RAFTKV_TLS_CA", value_name = "FILE")]
    tls_ca: PathBuf,
    /// The DNS name that every node's certificate has, and no other certificate [default: raftkv]
    #[arg(long, env = "RAFTKV_TLS_CLUSTER_NAME", value_name = "NAME")]
    tls_cluster_name: String,
    /// Whether a certificate is `required` of clients that speak TLS, or `optional` [default: required]
    #[arg(long, env = "RAFTKV_TLS_CLIENT_CERTS", value_parser = reader::<ClientCerts>("tls-client-certs"), value_name = "MODE")]
    tls_client_certs: ClientCerts,
    /// The authorities that issue the clients' certificates [default: those of --tls-ca]
    #[arg(long, env = "RAFTKV_TLS_CLIENT_CA", value_name = "FILE")]
    tls_client_ca: PathBuf,
    /// Revocation lists for the certificates of nodes and clients
    #[arg(long, env = "RAFTKV_TLS_CRL", value_name = "FILE")]
    tls_crl: PathBuf,
    /// Oldest TLS that clients may speak, 1.2 or 1.3; nodes speak 1.3 [default: 1.3]
    #[arg(long, env = "RAFTKV_TLS_VERSION_MIN", value_parser = reader::<TlsVersion>("tls-version-min"), value_name = "VERSION")]
    tls_version_min: TlsVersion,
    /// What to log: error, warn, info, debug, trace, or a filter such as `info,raft=debug` [default: info]
    #[arg(long, env = "RAFTKV_LOG", value_name = "FILTER")]
    log: String,
    /// Log to this file instead of standard error. {id} stands for the node's number
    #[arg(long, env = "RAFTKV_LOG_FILE", value_name = "FILE")]
    log_file: PathBuf,
    /// Where to log, each with options: console,level=L,json and file=FILE,level=L,json,rotate=64MiB (or hour, or day),keep=8,gzip [default: console]
    #[arg(long, env = "RAFTKV_LOG_SINKS", value_parser = reader::<LogSinks>("log-sinks"), value_name = "SINK,...")]
    log_sinks: LogSinks,
    /// A line's layout: strftime's codes, %{level} %{thread} %{file} %{line} %{module} %{logger} %{message} [default: time, level, thread, logger, message]
    #[arg(long, env = "RAFTKV_LOG_PATTERN", value_name = "TEXT")]
    log_pattern: String,
    /// Write the log in the thread that logs, and let it wait [default: false]
    #[arg(long, env = "RAFTKV_LOG_SYNC", value_parser = reader::<bool>("log-sync"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    log_sync: bool,
    /// Size of one file of the log [default: 16MiB]
    #[arg(long, env = "RAFTKV_SEGMENT_BYTES", value_parser = reader::<Size>("segment-bytes"), value_name = "SIZE")]
    segment_bytes: Size,
    /// On ext4 and XFS, write the log around the page cache (O_DIRECT) [default: true]
    #[arg(long, env = "RAFTKV_DIRECT_IO", value_parser = reader::<bool>("direct-io"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    direct_io: bool,
    /// Longest new key; longer ones that exist stay usable [default: 4KiB]
    #[arg(long, env = "RAFTKV_KEY_BYTES_MAX", value_parser = reader::<Size>("key-bytes-max"), value_name = "SIZE")]
    key_bytes_max: Size,
    /// Longest new value [default: 1MiB]
    #[arg(long, env = "RAFTKV_VALUE_BYTES_MAX", value_parser = reader::<Size>("value-bytes-max"), value_name = "SIZE")]
    value_bytes_max: Size,
    /// Requests in progress per io thread; beyond, sockets wait [default: 16384]
    #[arg(long, env = "RAFTKV_CREDITS", value_parser = reader::<u32>("credits"), value_name = "N")]
    credits: u32,
    /// Connections that one IP address may have at the ports for clients, handshakes included; 0: no bound [default: 0]
    #[arg(long, env = "RAFTKV_CLIENTS_PER_ADDRESS", value_parser = reader::<u32>("clients-per-address"), value_name = "N")]
    clients_per_address: u32,
    /// `false`: a crash leaves no core dump, and only root can attach a debugger or profiler [default: true]
    #[arg(long, env = "RAFTKV_CORE_DUMPS", value_parser = reader::<bool>("core-dumps"), num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    core_dumps: bool,
    /// Memory for the clients' read buffers, all io threads together [default: 64MiB; less with under 2 GiB of memory]
    #[arg(long, env = "RAFTKV_POOL_BYTES", value_parser = reader::<Size>("pool-bytes"), value_name = "SIZE")]
    pool_bytes: Size,
    /// Most bytes of keys, values and sessions; beyond, writes that enlarge the state are refused [default: what the memory of this machine or container leaves]
    #[arg(long, env = "RAFTKV_STATE_BYTES_MAX", value_parser = reader::<Size>("state-bytes-max"), value_name = "SIZE")]
    state_bytes_max: Size,
    /// A snapshot is taken when the log has grown by so much since the last one, or by the state's size if that is more [default: 64MiB]
    #[arg(long, env = "RAFTKV_SNAPSHOT_LOG_BYTES", value_parser = reader::<Size>("snapshot-log-bytes"), value_name = "SIZE")]
    snapshot_log_bytes: Size,
    /// Bytes of snapshots written in a second, as many sent to other nodes, and as many to clients that save one [default: 16MiB]
    #[arg(long, env = "RAFTKV_SNAPSHOT_BYTES_PER_SECOND", value_parser = reader::<Size>("snapshot-bytes-per-second"), value_name = "SIZE")]
    snapshot_bytes_per_second: Size,
}
