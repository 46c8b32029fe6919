//! The client's subcommands and flags, and their help texts.

pub(crate) mod dashes;
pub(crate) mod examples;
pub(crate) mod groups;
pub(crate) mod manual;
pub(crate) mod options;
pub(crate) mod synonyms;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use client::Number;
use notation::{Point, duration, existing_or_intended, items, unquoted, variable_or_flag};
use protocol::{Sequence, SessionId};

use crate::backup::BackupArgs;
use crate::cluster::upgrade::UpgradeVerb;
use crate::cluster::witness::WitnessVerb;
use crate::connection::access::AccessArgs;
use crate::coordination::lease;
use crate::coordination::lease::LeaseId;
use crate::diagnosis::clients::ClientsArgs;
use crate::diagnosis::top::TopArgs;
use crate::diagnosis::usage::UsageArgs;
use crate::history::{HistoryArgs, point};
use crate::security::certificate::CertificateArgs;
use crate::security::role::RoleVerb;
use crate::security::user::UserVerb;
use crate::undo::UndoArgs;
use synonyms::{REMOVE_ALIASES, UPDATE_ALIASES};

/// Help texts for the notations of keys and values.
const KEY: &str = "Text, - (standard input), @FILE, hex:.., b64:.., or text:.. to escape those; 1 byte to 4 KiB, or key-bytes-max if lower";
const VALUE: &str = "Text, - (standard input), @FILE, hex:.., b64:.., or text:.. to escape those; at most 1 MiB, or value-bytes-max if lower";

/// The help heading of the flags common to all client commands.
const CLIENT_OPTIONS: &str = "Client options";

/// Flags common to all client commands.
#[derive(Args, Clone, Debug)]
pub struct Globals {
    /// Client addresses of nodes, host:port or unix:DATA-DIRECTORY, separated by commas [default: those of the profile, else a running `raftkv dev`, else this machine's node]
    #[arg(long, global = true, help_heading = CLIENT_OPTIONS, env = "RAFTKV_ENDPOINTS", value_parser = variable_or_flag(parse_endpoints), value_name = "HOST:PORT,...")]
    pub endpoints: Vec<Endpoints>,
    /// Time limit for one operation [default: 5s; for import, 1m per record to survive elections]
    #[arg(long, global = true, help_heading = CLIENT_OPTIONS, env = "RAFTKV_TIMEOUT", value_parser = variable_or_flag(duration), value_name = "TIME")]
    pub timeout: Option<Duration>,
    /// Output format: text, or json (one object, or one per line; errors too, on standard error)
    #[arg(short, long, global = true, help_heading = CLIENT_OPTIONS, value_enum, default_value = "text", hide_possible_values = true, value_name = "FORMAT")]
    pub output: Output,
    /// Report a redirect to the leader instead of following it
    #[arg(long, global = true, help_heading = CLIENT_OPTIONS)]
    pub no_redirect: bool,
    /// Read endpoints and credentials from ~/.config/raftkv/NAME.toml, or from this file; `none` = from no file [default: default]
    #[arg(long, global = true, help_heading = crate::connection::access::HEADING, env = "RAFTKV_PROFILE", value_name = "NAME")]
    pub profile: Option<PathBuf>,
    /// TLS and login
    #[command(flatten)]
    pub access: AccessArgs,
    /// This machine has a node, but an error in its settings hides its address.
    #[arg(skip)]
    pub has_unreadable_node: bool,
}

/// Addresses from one `--endpoints` flag, or from `RAFTKV_ENDPOINTS`.
#[derive(Clone, Debug)]
pub struct Endpoints {
    pub(crate) addresses: Vec<String>,
    pub(crate) is_variable: bool,
    /// The variable or the file that has the addresses, or `None` for the flag.
    pub(crate) origin: Option<String>,
}

/// The default time limit for one operation.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Globals {
    /// Whether `--endpoints` was given; its variable does not count.
    pub fn has_endpoints_flag(&self) -> bool {
        self.endpoints.iter().any(|endpoints| !endpoints.is_variable)
    }

    /// Sets the endpoints as if they had been given with `--endpoints`. `origin` names their source in errors.
    pub fn set_endpoints(&mut self, addresses: Vec<String>, origin: String) {
        self.endpoints = vec![Endpoints { addresses, is_variable: false, origin: Some(origin) }];
    }

    /// Returns the given addresses; empty if the local cluster is to be used.
    pub(crate) fn given_endpoints(&self) -> Vec<String> {
        self.endpoints.iter().flat_map(|endpoints| endpoints.addresses.clone()).collect()
    }

    pub(crate) fn check_endpoints(&self) -> Result<(), String> {
        for Endpoints { addresses, origin, .. } in &self.endpoints {
            let name = origin.as_ref().map(|origin| format!("{origin}: ")).unwrap_or_default();
            if addresses.is_empty() {
                return Err(format!("{name}no endpoints; write HOST:PORT,... for example 127.0.0.1:7400"));
            }
            let wrong = addresses.iter().find_map(|address| client::internal::check_endpoint(address).err());
            if let Some(why) = wrong {
                return Err(format!("{name}{why}"));
            }
        }
        Ok(())
    }

    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }
}

/// The output format of results and errors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text, also suitable for pipes
    #[default]
    Text,
    /// One JSON object, or one per line for streams; errors too, on standard error
    Json,
}

/// The client's subcommands.
#[derive(Subcommand, Clone, Debug)]
pub enum ClientCommand {
    /// Create a key; fails if it already exists
    #[command(before_help = examples::PUT)]
    Put {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
        /// The key's TTL or lease
        #[command(flatten)]
        lasts: ExpiryArgs,
    },
    /// Create or replace a key
    #[command(before_help = examples::UPDATE, visible_aliases = UPDATE_ALIASES)]
    Update {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
        /// The key's TTL or lease
        #[command(flatten)]
        lasts: ExpiryArgs,
    },
    /// Show a key's value
    #[command(before_help = examples::GET)]
    Get {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        #[arg(long, value_name = "WHEN", help = point::AT)]
        at: Option<Point>,
        #[command(flatten)]
        source: BackupArgs,
    },
    /// Change a key's value in $EDITOR, unless another client changes it first
    #[command(before_help = examples::EDIT)]
    Edit {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
    },
    /// Remove a key, or all keys with a prefix
    #[command(before_help = examples::REMOVE, visible_aliases = REMOVE_ALIASES)]
    Remove {
        #[arg(help = KEY, allow_negative_numbers = true, required_unless_present = "prefix")]
        key: Option<String>,
        /// Remove all keys with this prefix, atomically
        #[arg(long, value_name = "PREFIX", conflicts_with_all = ["key", "revision"], allow_negative_numbers = true)]
        prefix: Option<String>,
        /// With --prefix: count the keys without removing them
        #[arg(long, requires = "prefix", conflicts_with = "key")]
        dry_run: bool,
        /// Remove the key only if it is at this revision (see `get -o json`), or unchanged since this time
        #[arg(long, value_name = "N")]
        revision: Option<Point>,
    },
    /// Show or change a key's time to live
    #[command(before_help = examples::TTL)]
    Ttl {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// New time to live: 30s, 5m, 2h; `none` = never expire
        #[arg(value_parser = parse_ttl)]
        ttl: Option<TtlArg>,
    },
    /// Set a key if its revision is the expected one
    #[command(before_help = examples::CAS)]
    Cas {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// Expected revision (see `get -o json`); 0 = the key must not exist; a time = its revision then
        revision: Point,
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
    },
    /// Add to a key's decimal integer value and show the sum
    #[command(before_help = examples::INCREMENT)]
    Increment {
        /// Key; a missing key counts as 0
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// Amount to add
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Apply several operations atomically
    #[command(before_help = examples::BATCH)]
    Batch {
        /// File of JSON lines, one operation each; `-` or omitted = standard input
        file: Option<PathBuf>,
    },
    /// Check conditions and apply steps atomically
    #[command(before_help = examples::TRANSACTION, visible_alias = "txn")]
    Transaction {
        /// File with one JSON object; `-` or omitted = standard input
        file: Option<PathBuf>,
    },
    /// Print changes to keys as they happen, or run a command on changes
    #[command(before_help = examples::WATCH)]
    Watch(WatchArgs),
    /// Show who changed what and when, or turn history on, off or compact it
    #[command(before_help = examples::HISTORY, arg_required_else_help = true)]
    History(HistoryArgs),
    /// Revert revisions, or make a prefix what it was
    #[command(before_help = examples::UNDO)]
    Undo(UndoArgs),
    /// Run a command while holding a lock, or list the locks
    #[command(before_help = examples::LOCK)]
    Lock(LockArgs),
    /// Campaign in a leader election, or show its current leader
    #[command(before_help = examples::ELECT)]
    Elect(ElectArgs),
    /// Manage leases; a key attached to a lease expires with it
    #[command(subcommand, before_help = examples::LEASE)]
    Lease(LeaseVerb),
    /// Look up the result of a write whose outcome is unknown
    #[command(before_help = examples::OUTCOME)]
    Outcome {
        /// Session and sequence number, as shown in the error
        #[arg(value_name = "SESSION/SEQUENCE", value_parser = parse_number)]
        number: Number,
    },
    /// Send one request and show the time spent in each stage
    #[command(subcommand, before_help = examples::EXPLAIN)]
    Explain(ExplainVerb),
    /// List keys in bytewise order, as of a single revision
    #[command(before_help = examples::SCAN)]
    Scan(ScanArgs),
    /// List one level of keys and folders
    #[command(before_help = examples::LS)]
    Ls {
        /// A folder such as app/, or any other start of a key [default: the top level]
        #[arg(allow_negative_numbers = true)]
        prefix: Option<String>,
    },
    /// Load keys from JSON or CSV
    #[command(before_help = examples::IMPORT)]
    Import(ImportArgs),
    /// Write keys as JSON lines, sorted by key
    #[command(before_help = examples::EXPORT)]
    Export(ExportArgs),
    /// Show all nodes and any problems
    #[command(before_help = examples::STATUS)]
    Status {
        /// Refresh at this interval until interrupted; redraws on a terminal, otherwise appends
        #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "1s", value_parser = variable_or_flag(duration))]
        watch: Option<Duration>,
        /// Query only the first endpoint, and fail only if it does not answer (for health checks)
        #[arg(long, conflicts_with = "watch")]
        local: bool,
        /// Without --endpoints, query the nodes in this settings file [default: RAFTKV_CONFIG or /etc/raftkv/raftkv.toml, unless `raftkv dev` is running]
        #[arg(long, value_name = "FILE")]
        config: Option<std::path::PathBuf>,
    },
    /// Show which prefixes and keys fill the store
    #[command(before_help = examples::USAGE)]
    Usage(UsageArgs),
    /// Show request rates, hot keys, costly clients and slow requests
    #[command(before_help = examples::TOP)]
    Top(TopArgs),
    /// List, close or limit the clients of all nodes
    #[command(before_help = examples::CLIENTS)]
    Clients(ClientsArgs),
    /// Check a cluster and its machines for causes of trouble
    #[command(before_help = examples::DOCTOR)]
    Doctor {
        /// Check this machine instead, for a node with its data in this directory; needs no cluster
        #[arg(long, value_name = "DIR", value_parser = directory())]
        dir: Option<PathBuf>,
    },
    /// Check that all nodes have the same state
    #[command(before_help = examples::VERIFY)]
    Verify,
    /// Show or change the cluster's members, or transfer leadership
    #[command(subcommand, before_help = examples::MEMBER)]
    Member(MemberVerb),
    /// Let two voters fail over through a bucket of S3
    #[command(subcommand, before_help = examples::WITNESS)]
    Witness(WitnessVerb),
    /// Finish an upgrade, which turns on the new features and ends the way back
    #[command(subcommand, before_help = examples::UPGRADE)]
    Upgrade(UpgradeVerb),
    /// Show or change users and their permissions
    #[command(subcommand, before_help = examples::USER)]
    User(UserVerb),
    /// Show or change roles, which are permissions that users share
    #[command(subcommand, before_help = examples::ROLE)]
    Role(RoleVerb),
    /// Create a CA, and certificates for nodes and users
    #[command(before_help = examples::CERTIFICATE)]
    Certificate(CertificateArgs),
    /// Show or change the nodes' log levels
    #[command(subcommand, before_help = examples::LOG)]
    Log(LogVerb),
    /// Run a local cluster for development
    #[command(before_help = examples::DEV)]
    Dev(DevArgs),
    /// Print a completion script for a shell
    #[command(before_help = examples::COMPLETION)]
    Completion {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write the man pages, one per command, to a directory
    #[command(before_help = examples::MAN)]
    Man {
        /// Output directory; created if missing
        dir: PathBuf,
    },
}

impl ClientCommand {
    /// Whether the command connects to the cluster that the endpoints or the profile name.
    pub fn connects(&self, globals: &Globals) -> bool {
        use ClientCommand::*;
        if let Status { config: Some(_), .. } = self {
            // The default profile may be that of another cluster than the settings file's.
            return globals.profile.is_some();
        }
        self.backup().is_none()
            && !matches!(self, Dev(_) | Certificate(_) | Completion { .. } | Man { .. } | Doctor { dir: Some(_) })
    }
}

/// Flags that set when a written key expires.
#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryArgs {
    /// Time to live: 30s, 5m, 2h; `none` = never expire [default: unchanged; none for a new key]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub ttl: Option<TtlArg>,
    /// Attach the key to this lease (see `lease open`); the key expires with it
    #[arg(long = "lease", value_name = "LEASE", conflicts_with = "ttl")]
    pub owner: Option<LeaseId>,
}

/// A time to live as given on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlArg {
    /// The key never expires.
    Never,
    /// The key expires after this many milliseconds.
    For(u64),
}

#[derive(Args, Clone, Debug)]
pub struct WatchArgs {
    /// Only keys with this prefix
    #[arg(allow_negative_numbers = true)]
    pub prefix: Option<String>,
    /// Treat PREFIX as a whole key, and watch only that key
    #[arg(long, requires = "prefix")]
    pub exact: bool,
    /// Start with the changes after this revision or time, such as 14:05 or '10m ago' [default: from now on]
    #[arg(long, value_name = "WHEN")]
    pub from: Option<Point>,
    /// Start with all existing keys
    #[arg(long, conflicts_with = "from")]
    pub current: bool,
    /// Omit the values
    #[arg(long)]
    pub keys_only: bool,
    /// Also show the value that each change replaces (needs `raftkv history on`)
    #[arg(long)]
    pub previous: bool,
    /// Command to run for the existing keys and again after changes; receives JSON lines on standard input
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Args, Clone, Debug)]
pub struct LockArgs {
    /// Name of the lock; the holder and each waiter create a key with this prefix. `list` without a command lists all locks
    pub name: String,
    /// Time to live of the holder's lease; the lock is lost if the lease is not renewed in time
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_lease)]
    pub ttl: u64,
    /// Maximum time to wait for the lock; 0s = do not wait [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    pub wait: Option<Duration>,
    /// Kill the command if it is still running this long after a stop signal [default: wait for it]
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    pub kill_after: Option<Duration>,
    /// Command to run; terminated if the lock is lost
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Args, Clone, Debug)]
pub struct ElectArgs {
    /// Name of the election
    pub name: String,
    /// Value to publish while leading, such as an address; omit it to show the current leader's value
    #[arg(allow_negative_numbers = true)]
    pub value: Option<String>,
    /// Show the leader again whenever it or its value changes; an empty line means that there is none
    #[arg(long, conflicts_with_all = ["value", "command"])]
    pub follow: bool,
    /// Time to live of the leader's lease; leadership is lost if the lease is not renewed in time
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_lease)]
    pub ttl: u64,
    /// Kill the command if it is still running this long after a stop signal [default: wait for it]
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    pub kill_after: Option<Duration>,
    /// Command to run while leading; terminated if leadership is lost
    #[arg(last = true, requires = "value", value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum LeaseVerb {
    /// Open a lease and print its id
    #[command(before_help = examples::LEASE)]
    Open {
        /// Time to live, from 2s to 24h; the lease expires unless it is renewed in time
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_lease)]
        ttl: u64,
    },
    /// Renew a lease for its full time to live
    #[command(before_help = examples::LEASE)]
    Keep {
        /// Lease id, or the hexadecimal id that etcd clients know
        #[arg(value_name = "LEASE")]
        session: LeaseId,
        /// Go on renewing it, three times per time to live; exit code 3 if it expires or is closed
        #[arg(long)]
        until_stopped: bool,
    },
    /// Close a lease and remove its keys
    #[command(before_help = examples::LEASE)]
    Close {
        /// Lease id, or the hexadecimal id that etcd clients know
        #[arg(value_name = "LEASE")]
        session: LeaseId,
    },
    /// List the open leases with their remaining time, users, hosts and keys
    #[command(before_help = examples::LEASE)]
    List,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ExplainVerb {
    /// Create a key; fails if it already exists
    #[command(before_help = examples::EXPLAIN)]
    Put {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
    },
    /// Create or replace a key
    #[command(before_help = examples::EXPLAIN, aliases = UPDATE_ALIASES)]
    Update {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
    },
    /// Read a key
    #[command(before_help = examples::EXPLAIN)]
    Get {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
    },
    /// Remove a key
    #[command(before_help = examples::EXPLAIN, aliases = REMOVE_ALIASES)]
    Remove {
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
    },
}

impl ExplainVerb {
    pub(crate) fn key(&self) -> &str {
        let (Self::Put { key, .. } | Self::Update { key, .. } | Self::Get { key } | Self::Remove { key }) = self;
        key
    }

    pub(crate) fn value(&self) -> Option<&str> {
        match self {
            Self::Put { value, .. } | Self::Update { value, .. } => Some(value),
            Self::Get { .. } | Self::Remove { .. } => None,
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct ScanArgs {
    /// Only keys with this prefix
    #[arg(allow_negative_numbers = true)]
    pub prefix: Option<String>,
    /// Start of the range (inclusive)
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub from: Option<String>,
    /// End of the range (exclusive)
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub to: Option<String>,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// Omit the values
    #[arg(long)]
    pub keys_only: bool,
    /// Show only the number of keys
    #[arg(long, conflicts_with = "keys_only")]
    pub count: bool,
    #[arg(long, value_name = "WHEN", help = point::AT)]
    pub at: Option<Point>,
    #[command(flatten)]
    pub source: BackupArgs,
}

#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// File of JSON objects {"key":..,"value":..}, CSV with the header key,value, or the JSON of Consul or etcdctl; `-` or omitted = standard input
    pub file: Option<PathBuf>,
    /// Only create keys; existing keys are reported and not changed
    #[arg(long)]
    pub create: bool,
    /// What to do with keys that have a lease, such as locks; without this option they are refused
    #[arg(long, value_name = "ACTION")]
    pub leased: Option<Leased>,
    /// Read the rows that `raftkv scan` prints; they have no TTLs or leases, so these keys never expire
    #[arg(long, conflicts_with = "leased")]
    pub scan_rows: bool,
}

/// What `import` does with a key that has a lease, which it cannot restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Leased {
    /// Leave them out
    Skip,
    /// Import them as keys that never expire
    Permanent,
}

#[derive(Args, Clone, Debug)]
pub struct ExportArgs {
    /// Only keys with this prefix
    #[arg(allow_negative_numbers = true)]
    pub prefix: Option<String>,
    /// Export the first endpoint's local state, which may be stale; prints its applied index to standard error
    #[arg(long, conflicts_with = "backup")]
    pub local: bool,
    #[arg(long, value_name = "WHEN", help = point::AT, conflicts_with = "local")]
    pub at: Option<Point>,
    #[command(flatten)]
    pub source: BackupArgs,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum MemberVerb {
    /// Show all members, and how many failures the cluster tolerates
    #[command(before_help = examples::MEMBER)]
    List,
    /// Fail with exit code 4 if the cluster has a member that a smaller deployment would stop
    #[command(before_help = examples::MEMBER)]
    Check {
        /// The number of nodes that stay. The check also passes if no node reports its members, so that it cannot block
        /// a repair
        #[arg(long, value_name = "N")]
        ids_below: u32,
    },
    /// Transfer leadership to another node, with minimal interruption
    #[command(before_help = examples::MEMBER)]
    Lead {
        /// Node id [default: the fittest node]
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: Option<u32>,
    },
    /// Add a node started with `serve --join`, and show its progress until it is a voter
    #[command(before_help = examples::MEMBER)]
    Add {
        /// Node id
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: u32,
        /// Add the node as a learner, which does not vote until `member promote`
        #[arg(long)]
        learner: bool,
        /// Check the change without making it
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a member; its process exits and its data is kept
    #[command(before_help = examples::MEMBER, aliases = REMOVE_ALIASES)]
    Remove(MemberChangeArgs),
    /// Admit a member's new data directory in place of a lost one
    #[command(before_help = examples::MEMBER)]
    Replace(MemberChangeArgs),
    /// Promote a learner to a voter
    #[command(before_help = examples::MEMBER)]
    Promote(MemberChangeArgs),
    /// Change a member's addresses
    #[command(before_help = examples::MEMBER)]
    Move {
        /// Node id
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: u32,
        /// New client address
        #[arg(long, value_name = "HOST:PORT")]
        client: String,
        /// New peer address
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
        /// Check the change without making it
        #[arg(long)]
        dry_run: bool,
    },
}

/// Arguments of `member remove`, `member replace` and `member promote`.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct MemberChangeArgs {
    /// Node id
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
    pub node: u32,
    /// Check the change without making it
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum LogVerb {
    /// Show the log levels, or change them until the node restarts or reloads a changed `log` setting on SIGHUP
    #[command(before_help = examples::LOG)]
    Level {
        /// LEVEL or MODULE=LEVEL, separated by commas; other modules keep their levels
        filter: Option<String>,
        /// Only this node [default: all]
        #[arg(long, value_name = "N")]
        node: Option<u32>,
        /// Reset the levels to the node's `log` setting
        #[arg(long, conflicts_with = "filter")]
        reset: bool,
    },
}

#[derive(Args, Clone, Debug)]
pub struct DevArgs {
    /// The subcommand; without one, a cluster runs in the foreground
    #[command(subcommand)]
    pub verb: Option<DevVerb>,
    /// Number of nodes: 1, 3, 5, 7 or 9 [default: 3, or that of the existing cluster]
    #[arg(long, global = true, value_name = "N")]
    pub nodes: Option<u32>,
    /// Directory for data and logs
    #[arg(long, global = true, default_value = crate::dev::DEFAULT_DIR, value_parser = directory(), value_name = "DIR")]
    pub dir: PathBuf,
    /// Client port of node 0; node i uses PORT + 10*i, and the next port for peers; 0 = choose free ports [default: 7400, or that of the existing cluster]
    #[arg(long, global = true, value_name = "PORT")]
    pub base_port: Option<u16>,
    /// Require TLS from now on, with certificates in DIR/tls
    #[arg(long, global = true)]
    pub tls: bool,
    /// Serve etcd clients from now on, at each client port + 5
    #[arg(long, global = true)]
    pub etcd: bool,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum DevVerb {
    /// Start a cluster in the background and wait until it is ready
    Start,
    /// Stop the cluster and keep its data
    Stop,
    /// Stop the cluster and remove its data
    Wipe,
    /// Show the cluster's processes and status
    Status,
    /// Kill a node with SIGKILL
    Kill {
        /// Node id
        node: u32,
    },
    /// Restart a node, stopping it cleanly first if it is running, and wait until it has rejoined
    Restart {
        /// Node id
        node: u32,
    },
}

/// Parses `SESSION/SEQUENCE`, such as "40/7". The cluster's id may follow after an `@`.
fn parse_number(text: &str) -> Result<Number, String> {
    let wrong = || format!("`{text}` is not SESSION/SEQUENCE, such as 40/7");
    let (number, cluster) = text.split_once('@').unwrap_or((text, "0"));
    let cluster = protocol::ClusterId(u64::from_str_radix(cluster, 16).map_err(|_| wrong())?);
    let (session, sequence) = number.split_once('/').ok_or_else(wrong)?;
    let part = |digits: &str| digits.parse().ok().filter(|number| *number > 0).ok_or_else(wrong);
    Ok(Number { cluster, session: SessionId(part(session)?), sequence: Sequence(part(sequence)?) })
}

fn parse_ttl(text: &str) -> Result<TtlArg, String> {
    if text.eq_ignore_ascii_case("none") || text.eq_ignore_ascii_case("never") {
        return Ok(TtlArg::Never);
    }
    lease::ttl(text).map(TtlArg::For)
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    lease::millis(text).map(Duration::from_millis)
}

fn parse_lease(text: &str) -> Result<u64, String> {
    let bounds = lease::TTL_MS_MIN..=24 * 3_600_000;
    let out_of_bounds = || format!("`{text}` is out of bounds; a lease's time to live must be from 2s to 24h");
    lease::millis(text).and_then(|ms| Some(ms).filter(|ms| bounds.contains(ms)).ok_or_else(out_of_bounds))
}

/// Parses a directory and expands `~`, which shells do not expand in `--dir=~/kv`.
pub(crate) fn directory() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| existing_or_intended(&path, false))
}

/// Splits the addresses without validating them. Only commands that use the addresses validate them, so that an invalid
/// `RAFTKV_ENDPOINTS` cannot prevent a node from starting.
fn parse_endpoints(text: &str, is_variable: bool) -> Result<Endpoints, String> {
    let addresses = items(unquoted(text)).into_iter().map(str::to_owned).collect();
    Ok(Endpoints { addresses, is_variable, origin: is_variable.then(|| "RAFTKV_ENDPOINTS".to_owned()) })
}
