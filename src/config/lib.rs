//! Parses and validates the server's settings. One table defines flags, environment variables and TOML keys: the setting
//! `election-timeout` is the flag `--election-timeout`, the variable `RAFTKV_ELECTION_TIMEOUT` and the TOML key
//! `election-timeout`. Flags override variables, and variables override the file.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a configuration is a file of a machine")]

mod commands;
mod effective;
mod etcd;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod identity;
mod large_requests;
pub mod limits;
mod listen;
mod logging;
mod machine;
mod own_node;
mod paths;
mod planned;
mod preflight;
mod settings;
mod source;
mod stored_keys;
mod template;
mod tls;
mod traits;
mod tried_node;
mod value;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base::exit;
use base::limits::memory::Budgets;
use base::time::Span;
use datadir::data_directory::has_log_or_snapshot;
use engine::audit::LogKeys;
pub use notation::{Millis, Peers, Size};
use notation::{conflict, unquoted};
use protocol::NodeId;
use protocol::fitness::DEFAULT_PRIORITY;
use protocol::format::Member;
use protocol::pair::Witness;

pub use commands::{ConfigCommand, run};
pub use etcd::{CommandLine, EtcdArgs, founder, help as etcd_help};
pub use identity::{Identity, IdentityArgs, identity};
pub use logging::LogSinks;
pub use own_node::OwnNode;
pub use planned::{MemberArgs, PlannedMember, PlannedNode, node_limits, node_witness};
use raftkv::runtime::{Config, EtcdMember, InstanceRole, ReadsBy, RequestConfig, WitnessAccess, locate_witness};
pub use settings::Settings;
use source::MergedSettings;
pub use source::{Origin, ServeArgs};
pub use tls::{ClientCerts, TlsMode, TlsVersion};
use traits::Bounds;
pub use value::{Addresses, ClusterLevel, Id, Listen, OptionalTimeout};

/// An error in the configuration. The text is a message for the operator that includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum ConfigError {
    /// A required setting is missing. Exit code 2.
    Usage(String),
    /// A setting is invalid. Exit code 78.
    Refused(String),
    /// The TLS files are invalid, which they also are while they are being replaced one by one. Exit code 78.
    TlsFiles(String),
    /// A host name needed to identify this node does not resolve yet, or its certificate is not valid yet. Exit code 75
    /// (try again).
    NotYet(String),
    /// Two listeners have one port. Exit code 73, as for any port that is taken.
    PortTaken(String),
    /// The machine lacks an address, a host name, a TLS file or a renewed certificate, which it may get later in its
    /// boot. A server exits with 75, so that its supervisor starts it again. Any other command has the exit code of the
    /// inner error.
    WhileBooting(Box<ConfigError>),
}

impl ConfigError {
    pub fn exit_code(&self) -> i32 {
        match self {
            ConfigError::Usage(_) => exit::USAGE,
            ConfigError::Refused(_) | ConfigError::TlsFiles(_) => exit::REFUSED,
            ConfigError::NotYet(_) => exit::TRY_AGAIN,
            ConfigError::PortTaken(_) => exit::BUSY,
            ConfigError::WhileBooting(error) => error.exit_code(),
        }
    }

    fn while_booting(self) -> ConfigError {
        ConfigError::WhileBooting(Box::new(self))
    }

    /// Appends a sentence to the message.
    fn followed_by(mut self, sentence: &str) -> ConfigError {
        use ConfigError::*;
        match &mut self {
            Usage(text) | Refused(text) | TlsFiles(text) | NotYet(text) | PortTaken(text) => {
                text.extend([". ", sentence]);
            }
            WhileBooting(error) => **error = error.clone().followed_by(sentence),
        }
        self
    }
}

/// Reads the configuration file, if any, and validates all settings. The node's own host names may still be unresolved.
pub fn load(args: ServeArgs) -> Result<Config, ConfigError> {
    let typed = MergedSettings::read(args)?;
    let mut config = check(&typed)?;
    preflight::check_ports(&config, &typed).map_err(ConfigError::PortTaken)?;
    config.warnings.extend(tried_node::data_of_other_ids(&config, &typed));
    Ok(config)
}

/// Retries [`load`] until this machine's host names resolve. Resolution may fail at boot or in the first seconds of a pod.
/// `report` is called once for each distinct reason to wait.
pub fn load_when_names_are_known(args: &ServeArgs, report: impl FnMut(&str)) -> Result<Config, ConfigError> {
    when_names_are_known(
        || load(args.clone()),
        report,
        || std::thread::sleep(Duration::from_millis(limits::NAMES_RETRY_MS)),
    )
}

fn when_names_are_known(
    mut load: impl FnMut() -> Result<Config, ConfigError>,
    mut report: impl FnMut(&str),
    mut rest: impl FnMut(),
) -> Result<Config, ConfigError> {
    let begun = Instant::now();
    let mut reported: Vec<String> = Vec::new();
    loop {
        let why = match load() {
            Err(ConfigError::NotYet(why)) => why,
            // A waiting node reads the files again and again, so it sees each step of their replacement.
            Err(error @ (ConfigError::TlsFiles(_) | ConfigError::WhileBooting(_))) if !reported.is_empty() => {
                error.to_string()
            }
            // To begin waiting would hide a typing error, and the unit's `ProtectHostname` hides a new host name.
            Err(ConfigError::WhileBooting(error)) => {
                let remedy = "If the machine is still booting, start the node again";
                return Err(ConfigError::NotYet(error.to_string()).followed_by(remedy));
            }
            Err(error) => return Err(error),
            Ok(mut config) => match config.unknown_name() {
                Some(why) => why.to_owned(),
                None => {
                    let waited = reported
                        .last()
                        .map(|why| format!("waited {} s before starting: {why}", begun.elapsed().as_secs()));
                    config.warnings.extend(waited);
                    return Ok(config);
                }
            },
        };
        if !reported.contains(&why) {
            report(&why);
            reported.push(why);
        }
        rest();
    }
}

/// Applies defaults and validates the settings.
fn check(typed: &MergedSettings) -> Result<Config, ConfigError> {
    let (id, typed) = &identity::of_this_node(typed)?;
    let settings = &typed.settings;
    let mut warnings = typed.warnings.clone();
    let Identity { id, data, node_dir, members } = Identity::of(*id, typed, &mut warnings)?;
    warnings.extend(even_founders(typed, members.len(), &node_dir));
    let mut ports = listen::Ports::new(typed, id, &members, &node_dir);
    let listen::ListenAddresses { client, peer, admin, probes } = ports.listen_addresses(&members, &mut warnings)?;
    let (election_timeout_min, heartbeat) = timeouts(typed, &mut warnings)?;
    let key_bytes_max = size(typed, "key-bytes-max", settings.key_bytes_max, limits::KEY_BYTES)?;
    let value_bytes_max = size(typed, "value-bytes-max", settings.value_bytes_max, limits::VALUE_BYTES)?;
    let memory = diagnostics::memory_limit();
    // The standard library takes the CPU affinity and the control group's quota into account.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let io_threads = settings.io_threads.unwrap_or_else(|| base::limits::memory::default_io_threads(cores, memory));
    let snapshot_rate = settings.snapshot_bytes_per_second.and_then(|rate| rate.0);
    let tls = tls::load(typed, id, &members, &mut warnings)?;
    let readable_keys = tls.as_ref().map(|tls| tls::readable_keys(typed, &tls.files)).unwrap_or_default();
    warnings.extend_from_slice(&readable_keys);
    let redis = ports.redis(&mut warnings)?;
    let listen_etcd = ports.etcd(&mut warnings)?;
    let progress = settings.etcd_progress_interval.unwrap_or(Millis(front::etcd::limits::PROGRESS_INTERVAL_MS));
    let priority = settings.leader_priority.unwrap_or(DEFAULT_PRIORITY.into());
    let replace_lost_disk =
        settings.replace_lost_disk.unwrap_or(OptionalTimeout::For(Millis(limits::REPLACE_LOST_DISK_MS)));
    let claim_after = settings.witness_claim_after.unwrap_or(OptionalTimeout::Never);
    let bcrypt_cost = settings.bcrypt_cost.unwrap_or(front::etcd::limits::BCRYPT_COST);
    let operations = settings.etcd_operations_max.unwrap_or(front::etcd::limits::OPERATIONS_MAX as u32);
    let request = settings.etcd_request_bytes_max.unwrap_or(Size(limits::ETCD_REQUEST_BYTES.default));
    let pool_bytes = size(typed, "pool-bytes", settings.pool_bytes, base::limits::POOL_BYTES)?;
    let client_bytes = size(typed, "client-bytes", settings.client_bytes, base::limits::memory::CLIENT_BYTES)?;
    let shape = base::limits::memory::Shape { io_threads, client_bytes: settings.client_bytes.map(|_| client_bytes) };
    let budgets = memory.map_or(Budgets { shape, ..Budgets::UNLIMITED }, |memory| Budgets::within(memory, shape));
    let credits = settings.credits.unwrap_or(budgets.credits);
    let sized_by_memory = [
        settings.io_threads.is_none().then_some("io-threads"),
        settings.credits.is_none().then_some("credits"),
        settings.pool_bytes.is_none().then_some("pool-bytes"),
    ];
    if memory.is_some() && shape.client_bytes.is_some_and(|bytes| bytes > budgets.clients) {
        let name = typed.name("client-bytes");
        let mib = budgets.clients >> 20;
        warnings.push(format!("{name} is more than half of the memory; clients get {mib} MiB"));
    }
    let state_bytes_max = Some(quota(typed, budgets.state, &mut warnings));
    let state_bytes_max = size(typed, "state-bytes-max", state_bytes_max, base::limits::STATE_BYTES)?;
    let state_bytes_range = match settings.state_bytes_max {
        None => 0..=u64::MAX,
        Some(Size(quota)) if typed.is_etcds("state-bytes-max") => 0..=quota,
        Some(_) => state_bytes_max..=state_bytes_max,
    };
    let history_bytes_max =
        settings.history_bytes_max.or(Some(Size((state_bytes_max / 4).min(engine::limits::HISTORY_BYTES.default))));
    let history_bytes_max = size(typed, "history-bytes-max", history_bytes_max, engine::limits::HISTORY_BYTES)?;
    // An explicit size is a hard limit, unless an age is set too.
    let default_age = Millis(if settings.history_bytes_max.is_some() { 0 } else { limits::HISTORY_MIN_AGE_MS });
    let history_min_age = settings.history_min_age.unwrap_or(default_age);
    if let Some(memory) = memory.filter(|_| budgets.keys_max() < state_bytes_max && budgets.state < state_bytes_max) {
        warnings.push(format!(
            "{} is more than the {} MiB of memory available to this process can hold: the store will be full at about {} MiB",
            typed.name("state-bytes-max"),
            memory >> 20,
            budgets.state >> 20
        ));
    }
    let operations = bounded(typed, "etcd-operations-max", operations, operations.into())? as usize;
    let request = bounded(typed, "etcd-request-bytes-max", request, request.0)?.0 as usize;
    let means = large_requests::Means {
        memory,
        shape,
        pool_bytes: settings.pool_bytes.map(|_| pool_bytes),
        segment_bytes: segment_bytes(typed, key_bytes_max as usize, value_bytes_max as usize)?,
    };
    let config = Config {
        settings: Vec::new(),
        id,
        data: node_dir,
        etcd: typed.etcd.as_ref().map(|etcd| EtcdMember { data_dir: data, ..etcd.member.clone() }),
        fixed: typed.etcd.as_ref().map(|etcd| etcd.fixed.clone()).unwrap_or_default(),
        listen_client: client,
        listen_peer: peer,
        listen_admin: admin,
        cluster_name: settings.cluster_name.clone().unwrap_or_default(),
        requests: requests(typed)?,
        shows_data_to_anyone: settings.dashboard_data == Some(true),
        redis,
        listen_etcd,
        etcd_allowed_hosts: settings.etcd_allowed_hosts.clone().map_or_else(Vec::new, |names| names.0),
        listen_metrics: ports.metrics(&mut warnings)?,
        etcd_quota_bytes: typed.etcd.as_ref().and_then(|etcd| etcd.quota_bytes),
        etcd_access: typed.etcd.as_ref().map(|etcd| etcd.access).unwrap_or_default(),
        etcd_operations_max: means.operations_max(typed, operations, &mut warnings),
        etcd_request_bytes_max: means.request_bytes_max(typed, request, &mut warnings),
        etcd_progress_interval: Span::millis(bounded(typed, "etcd-progress-interval", progress, progress.0)?.0),
        bcrypt_cost: bounded(typed, "bcrypt-cost", bcrypt_cost, bcrypt_cost.into())?,
        listen_probes: probes,
        open_access: [typed.unused_tls.clone(), readable_keys, ports.open_access()].concat(),
        routes: ports.routes,
        is_insecure: typed.settings.insecure == Some(true),
        tls,
        io_threads: bounded(typed, "io-threads", io_threads, io_threads.into())?,
        pins_threads: settings.pin_threads == Some(true),
        election_timeout_min,
        heartbeat,
        segment_bytes: means.segment_bytes,
        is_direct_io: settings.direct_io.unwrap_or(true),
        key_bytes_max: key_bytes_max as usize,
        value_bytes_max: value_bytes_max as usize,
        credits: bounded(typed, "credits", credits, credits.into())?,
        clients_per_address: settings.clients_per_address.unwrap_or(0),
        may_dump_core: settings.core_dumps.unwrap_or(true),
        memory,
        budgets,
        pool_bytes: settings.pool_bytes.map_or(budgets.pool, |_| pool_bytes) as usize,
        sized_by_memory: sized_by_memory.into_iter().flatten().collect(),
        state_bytes_max,
        state_bytes_range,
        history_bytes_max,
        history_min_age: Span::millis(bounded(typed, "history-min-age", history_min_age, history_min_age.0)?.0),
        history_retention: typed.etcd.as_ref().and_then(|etcd| etcd.retention),
        archives: archives(typed, &mut warnings),
        snapshot_log_bytes: size(
            typed,
            "snapshot-log-bytes",
            settings.snapshot_log_bytes,
            base::limits::SNAPSHOT_LOG_BYTES,
        )?,
        snapshot_bytes_per_second: snapshot_rate
            .map(|rate| bounded(typed, "snapshot-bytes-per-second", rate, rate.0).map(|Size(bytes)| bytes))
            .transpose()?,
        name: settings.name.as_ref().map(|name| typed.text("name", name).to_owned()).unwrap_or_default(),
        witness: witness(typed, &mut warnings)?,
        witness_access: witness_access(typed, id, &mut warnings)?,
        logging: logging::options(typed, id, &mut warnings)?,
        members,
        join: settings.join.as_ref().map(|Addresses(join)| join.clone()).unwrap_or_default(),
        replace_lost_after: optional_span(typed, "replace-lost-disk", replace_lost_disk)?,
        claim_after: optional_span(typed, "witness-claim-after", claim_after)?,
        admits_new_nodes: settings.admit_new_nodes == Some(true),
        is_level_held: settings.cluster_level == Some(ClusterLevel::Hold),
        leader_priority: bounded(typed, "leader-priority", priority, priority.into())? as u8,
        reads_by: settings.reads.map_or(ReadsBy::Round, |reads| reads.0),
        warnings,
    };
    Ok(Config { settings: effective::comparable(typed, &config), ..config })
}

/// Returns the names of the archives that the node expects.
fn archives(typed: &MergedSettings, warnings: &mut Vec<String>) -> Vec<String> {
    let Some(value::Locations { names, may_split_a_path }) = typed.settings.archives.clone() else { return Vec::new() };
    if may_split_a_path {
        warnings.push(format!(
            "{} is read as {} names: `{}`. Separate names by commas, or write a list such as [\"/mnt/my archive\"] for \
             a name with a space",
            typed.name("archives"),
            names.len(),
            names.join("`, `")
        ));
    }
    names
}

/// Returns the limit of the state, for which the memory allows `possible` bytes.
fn quota(typed: &MergedSettings, possible: u64, warnings: &mut Vec<String>) -> Size {
    match typed.settings.state_bytes_max {
        // etcd's quota is for a file, and deployers choose it whatever the memory.
        Some(Size(quota)) if quota > possible && typed.is_etcds("state-bytes-max") => {
            let (source, mib) = (typed.name("state-bytes-max"), possible >> 20);
            warnings.push(format!("{source} is more than the memory allows; the state is limited to {mib} MiB"));
            Size(possible)
        }
        given => given.unwrap_or(Size(possible)),
    }
}

/// Like [`missing`], but if the setting's environment variable is set and empty, the error mentions that.
fn absent(typed: &MergedSettings, key: &str, what: &str) -> ConfigError {
    match typed.is_empty(key) {
        true => missing(key, &format!("{} is set, but empty; it is {what}", source::variable(key))),
        false => missing(key, what),
    }
}

fn missing(key: &str, what: &str) -> ConfigError {
    let variable = source::variable(key);
    ConfigError::Usage(format!("--{key} is missing: {what} (also {variable}, or `{key}` in the --config file)"))
}

fn members(id: NodeId, typed: &MergedSettings, warnings: &mut Vec<String>) -> Result<Vec<Member>, ConfigError> {
    let settings = &typed.settings;
    let mut members = match &settings.peers {
        Some(_) if settings.join.is_some() => {
            return refuse(format!(
                "{} joins an existing cluster, but {} forms a new one: set only one of them",
                typed.name("join"),
                typed.name("peers")
            ));
        }
        Some(Peers(members)) => members.clone(),
        None => {
            if typed.is_empty("peers") {
                warnings.push(format!("{} is empty: this node forms a single-node cluster", source::variable("peers")));
            }
            vec![listen::alone(id, typed, warnings)?]
        }
    };
    members.sort_by_key(|member| member.id);
    check_members(id, typed, &members)?;
    if members.len() == 1 && typed.origin("peers") == Origin::Variable {
        // systemd's `Environment=` truncates an unquoted value at its first space.
        warnings.push(format!("{} lists only this node: it forms a single-node cluster", typed.name("peers")));
    }
    let own = members.iter().find(|member| member.id == id).expect("check_members found it");
    check_advertised(typed, "advertise-client", settings.advertise_client.as_ref(), &own.client_address)?;
    check_advertised(typed, "advertise-peer", settings.advertise_peer.as_ref(), &own.peer_address)?;
    Ok(members)
}

/// Warns of an even number of founders. Once the node has data, its cluster may have other members, or a witness that a
/// command has set, and `status` judges those.
fn even_founders(typed: &MergedSettings, founders: usize, node_dir: &Path) -> Option<String> {
    // A deployer of etcd lists the members of the day on which it added this one.
    if founders % 2 == 1 || typed.etcd.is_some() || has_log_or_snapshot(node_dir) {
        return None;
    }
    match founders {
        2 if typed.settings.witness.is_some() => None,
        2 => Some("2 members tolerate a failure only with a witness (the setting `witness`); 3 are safer".to_owned()),
        even => Some(format!("{even} members tolerate no more failures than {}; use an odd number", even - 1)),
    }
}

fn check_members(id: NodeId, typed: &MergedSettings, members: &[Member]) -> Result<(), ConfigError> {
    let peers = if typed.settings.peers.is_some() { typed.name("peers") } else { "this node".to_owned() };
    if members.len() > base::limits::MEMBERS_MAX {
        return refuse(format!(
            "{peers} names {} members; the maximum is {}",
            members.len(),
            base::limits::MEMBERS_MAX
        ));
    }
    // The usual flags for a single etcd in a container advertise the wildcard address.
    let is_single_etcd = typed.etcd.is_some() && members.len() == 1;
    if let Some(what) = conflict(members).filter(|_| !is_single_etcd) {
        return refuse(format!("{peers} {what}"));
    }
    if let Some(far) = members.iter().find(|member| member.id.0 > engine::limits::NODE_ID_MAX) {
        return refuse(format!("node {} is beyond the highest possible id, {}", far.id, engine::limits::NODE_ID_MAX));
    }
    if !members.iter().any(|member| member.id == id) {
        let named: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
        return refuse(format!(
            "{} {id} is not among the nodes of {peers}: {}; a node that joins them needs --advertise-client and --advertise-peer",
            typed.name("id"),
            named.join(", ")
        ));
    }
    Ok(())
}

/// Checks that an advertised address matches this node's entry in `--peers`, which is the address that the other nodes use.
fn check_advertised(
    typed: &MergedSettings,
    key: &str,
    advertise: Option<&String>,
    listed: &str,
) -> Result<(), ConfigError> {
    match advertise.map(|address| unquoted(address)) {
        Some(address) if address != listed => refuse(format!(
            "{} {address} differs from {listed}, this node's entry in {}; the list must be the same on all nodes",
            typed.name(key),
            typed.name("peers")
        )),
        _ => Ok(()),
    }
}

/// Checks the election timeout against the heartbeat interval and the longest request deadline. Returns the election timeout and
/// the heartbeat interval.
fn timeouts(typed: &MergedSettings, warnings: &mut Vec<String>) -> Result<(Span, Span), ConfigError> {
    let (default_election, default_heartbeat) = (base::limits::ELECTION_TIMEOUT_MIN_MS, base::limits::HEARTBEAT_MS);
    let election = typed.settings.election_timeout.unwrap_or(Millis(default_election));
    let heartbeat = typed.settings.heartbeat.unwrap_or(Millis(default_heartbeat));
    bounded(typed, "heartbeat", heartbeat, heartbeat.0)?;
    bounded(typed, "election-timeout", election, election.0)?;
    if heartbeat.0 * 3 > election.0 {
        return refuse(format!(
            "{} {election} is less than three times {} {heartbeat}: one lost message would depose a leader; \
             it must be at least {}",
            typed.name("election-timeout"),
            typed.name("heartbeat"),
            Millis(heartbeat.0 * 3)
        ));
    }
    let deadline = Millis(engine::limits::REQUEST_DEADLINE_MS_MAX);
    if election.0 * 2 > deadline.0 {
        warnings.push(format!(
            "{} {election}: replacing an unresponsive leader can take twice this time, which exceeds the longest request deadline ({deadline})",
            typed.name("election-timeout"),
        ));
    }
    Ok((Span::millis(election.0), Span::millis(heartbeat.0)))
}

/// Returns the witness that the settings name. This sends no request.
fn witness(typed: &MergedSettings, warnings: &mut Vec<String>) -> Result<Option<Witness>, ConfigError> {
    let settings = &typed.settings;
    let endpoint = settings.witness_endpoint.as_deref().map(|text| typed.text("witness-endpoint", text));
    let region = settings.witness_region.as_deref().map(|text| typed.text("witness-region", text));
    let Some(location) = &settings.witness else {
        for (key, value) in [("witness-endpoint", endpoint), ("witness-region", region)] {
            if value.is_some() {
                warnings.push(format!("{} has no effect without the setting `witness`", typed.name(key)));
            }
        }
        return Ok(None);
    };
    match locate_witness(typed.text("witness", location), endpoint, region) {
        Ok(witness) => Ok(Some(witness)),
        Err(error) => refuse(format!("{} cannot be used: {error}", typed.name("witness"))),
    }
}

fn witness_access(
    typed: &MergedSettings,
    id: NodeId,
    warnings: &mut Vec<String>,
) -> Result<WitnessAccess, ConfigError> {
    let settings = &typed.settings;
    let expanded = |given: &PathBuf| paths::path(typed, "witness-credentials", given, id, Path::exists, warnings);
    let credentials_file = settings.witness_credentials.as_ref().map(expanded).transpose()?;
    let role = if settings.witness_instance_role == Some(true) { InstanceRole::Used } else { InstanceRole::Ignored };
    Ok(WitnessAccess { credentials_file, role })
}

fn optional_span(typed: &MergedSettings, key: &str, value: OptionalTimeout) -> Result<Option<Span>, ConfigError> {
    match value {
        OptionalTimeout::Never => Ok(None),
        OptionalTimeout::For(time) => bounded(typed, key, time, time.0).map(|time| Some(Span::millis(time.0))),
    }
}

fn requests(typed: &MergedSettings) -> Result<RequestConfig, ConfigError> {
    let settings = &typed.settings;
    let slow_after =
        match settings.slow_request.unwrap_or(OptionalTimeout::For(Millis(engine::limits::SLOW_REQUEST_MS))) {
            OptionalTimeout::Never => None,
            OptionalTimeout::For(time) => Some(Span::millis(bounded(typed, "slow-request", time, time.0)?.0)),
        };
    let rate_limits = settings.client_limits.clone().unwrap_or_default().0;
    if rate_limits.len() > front::limits::RATE_LIMITS_MAX {
        let (name, most) = (typed.name("client-limits"), front::limits::RATE_LIMITS_MAX);
        return refuse(format!(
            "{name} has more than {most} limits; `user=*` and `address=*` cover many clients at once"
        ));
    }
    let log_keys = match settings.log_keys {
        None => LogKeys::Prefix,
        Some(true) => LogKeys::Whole,
        Some(false) => LogKeys::Nothing,
    };
    Ok(RequestConfig { slow_after, log_keys, rate_limits })
}

/// Returns the segment size, rounded up to whole pages. A segment must hold the largest entry plus the headers.
fn segment_bytes(typed: &MergedSettings, key_bytes_max: usize, value_bytes_max: usize) -> Result<u64, ConfigError> {
    let bytes = size(typed, "segment-bytes", typed.settings.segment_bytes, base::limits::SEGMENT_BYTES)?;
    let bytes = bytes.next_multiple_of(4096);
    let least = base::limits::segment_bytes_min(key_bytes_max, value_bytes_max);
    if bytes < least {
        return refuse(format!(
            "{} {} cannot hold the largest entry; it must be at least {}: the longest key, the longest value and {}",
            typed.name("segment-bytes"),
            Size(bytes),
            Size(least),
            Size(base::limits::SEGMENT_BYTES.min)
        ));
    }
    Ok(bytes)
}

fn size(
    typed: &MergedSettings,
    key: &str,
    given: Option<Size>,
    limits: base::limits::SizeLimits,
) -> Result<u64, ConfigError> {
    let size = given.unwrap_or(Size(limits.default));
    bounded(typed, key, size, size.0).map(|Size(bytes)| bytes)
}

/// Returns `value` if it is within the setting's bounds. `number` is the same value in the setting's smallest unit.
fn bounded<T: fmt::Display>(typed: &MergedSettings, key: &str, value: T, number: u64) -> Result<T, ConfigError> {
    let bounds = Bounds::of(key).expect("a setting that is checked so has bounds");
    if number < bounds.min || number > bounds.max {
        return refuse(format!("{} is {value}; it must be {bounds}", typed.name(key)));
    }
    Ok(value)
}

fn refuse<T>(text: String) -> Result<T, ConfigError> {
    Err(ConfigError::Refused(text))
}

#[cfg(test)]
mod tests;
