//! What may be typed: verbs, flags and their help.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use client::Number;
use notation::{duration, existing_or_intended, items, plain, variable_or_flag};
use protocol::{Sequence, SessionId};

use crate::access::AccessArgs;
use crate::certificate::CertificateArgs;
use crate::user::UserVerb;
use crate::{examples, session};

/// How keys and values may be typed.
const KEY: &str =
    "Text, - (standard input), @FILE, hex:.., b64:.., or text:.. to escape those; 1 byte to 4 KiB, or less where key-bytes-max says so";
const VALUE: &str =
    "Text, - (standard input), @FILE, hex:.., b64:.., or text:.. to escape those; at most 1 MiB, or less where value-bytes-max says so";

/// Where the help shows the flags of every client command.
const CLIENT_OPTIONS: &str = "Client options";

/// Flags of every client command.
#[derive(Args, Clone, Debug)]
pub struct Globals {
    /// Client addresses of nodes, host:port or unix:DATA-DIRECTORY, separated by commas [default: the local cluster of `raftkv dev`]
    #[arg(long, global = true, help_heading = CLIENT_OPTIONS, env = "RAFTKV_ENDPOINTS", value_parser = variable_or_flag(parse_endpoints), value_name = "HOST:PORT,...")]
    pub endpoints: Vec<Endpoints>,
    /// How long one operation may take [default: 5s; each record of an import 1m, so that it outlives elections]
    #[arg(long, global = true, help_heading = CLIENT_OPTIONS, env = "RAFTKV_TIMEOUT", value_parser = variable_or_flag(duration), value_name = "TIME")]
    pub timeout: Option<Duration>,
    /// Form of results and errors: text, or json (one object, or one per line; errors too, on standard error)
    #[arg(short, long, global = true, help_heading = CLIENT_OPTIONS, value_enum, default_value = "text", hide_possible_values = true, value_name = "FORM")]
    pub output: Output,
    /// Show a redirect (302 with the leader's address) instead of following it
    #[arg(long, global = true, help_heading = CLIENT_OPTIONS)]
    pub no_redirect: bool,
    /// TLS and login
    #[command(flatten)]
    pub access: AccessArgs,
}

/// Addresses from one flag, or from the variable.
#[derive(Clone, Debug)]
pub struct Endpoints {
    addresses: Vec<String>,
    is_variable: bool,
}

/// How long one operation may take where nobody says so.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Globals {
    /// Whether `--endpoints` was given; its variable does not count.
    pub fn has_endpoints_flag(&self) -> bool {
        self.endpoints.iter().any(|endpoints| !endpoints.is_variable)
    }

    /// Takes these addresses as if they had been given.
    pub fn set_endpoints(&mut self, addresses: Vec<String>) {
        self.endpoints = vec![Endpoints { addresses, is_variable: false }];
    }

    /// The addresses that were given; none for the local cluster.
    pub(crate) fn given_endpoints(&self) -> Vec<String> {
        self.endpoints.iter().flat_map(|endpoints| endpoints.addresses.clone()).collect()
    }

    /// Says what is wrong with the given addresses, if anything.
    pub(crate) fn check_endpoints(&self) -> Result<(), String> {
        for Endpoints { addresses, is_variable } in &self.endpoints {
            let name = if *is_variable { "RAFTKV_ENDPOINTS: " } else { "" };
            if addresses.is_empty() {
                return Err(format!("{name}no endpoints; write HOST:PORT,... for example 127.0.0.1:7400"));
            }
            let wrong = addresses.iter().find_map(|address| client::check_endpoint(address).err());
            if let Some(why) = wrong {
                return Err(format!("{name}{why}"));
            }
        }
        Ok(())
    }

    /// How long one operation may take.
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }
}

/// Form of results and errors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people, and plain enough for pipes
    #[default]
    Text,
    /// One JSON object, or one per line for streams; errors too, on standard error
    Json,
}

/// The client's verbs.
#[derive(Subcommand, Clone, Debug)]
pub enum ClientCommand {
    /// Create a key; an existing one is refused
    #[command(before_help = examples::PUT)]
    Put {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// Value
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
        /// How long it lasts
        #[command(flatten)]
        lasts: LastsArgs,
    },
    /// Create or replace a key
    #[command(before_help = examples::UPDATE)]
    Update {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// Value
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
        /// How long it lasts
        #[command(flatten)]
        lasts: LastsArgs,
    },
    /// Show a key's value
    #[command(before_help = examples::GET)]
    Get {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
    },
    /// Remove a key
    #[command(before_help = examples::REMOVE)]
    Remove {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// Only if this is its revision, as `get -o json` shows it
        #[arg(long, value_name = "N")]
        revision: Option<u64>,
    },
    /// Show when a key ends by itself, or change it
    #[command(before_help = examples::TTL)]
    Ttl {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// From now on: 30s, 5m, 2h; `none` = it stays until it is removed
        #[arg(value_parser = parse_ttl)]
        ttl: Option<Ttl>,
    },
    /// Set a key if its revision is the expected one
    #[command(before_help = examples::CAS)]
    Cas {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// The key's revision, as `get -o json` shows it; 0 = it must not exist
        revision: u64,
        /// Value
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
    },
    /// Add to a number that is kept as decimal text, and show the sum
    #[command(before_help = examples::INCREMENT)]
    Increment {
        /// Key; a missing one counts as 0
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// What to add
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Apply several operations at once: all of them, or none
    #[command(before_help = examples::BATCH)]
    Batch {
        /// File of JSON lines, one operation each; `-` or nothing = standard input
        file: Option<PathBuf>,
    },
    /// Apply steps if conditions hold, all at once
    #[command(before_help = examples::TRANSACTION)]
    Transaction {
        /// File with one JSON object; `-` or nothing = standard input
        file: Option<PathBuf>,
    },
    /// Tell every change of some keys as it happens, or run a command for them
    #[command(before_help = examples::WATCH)]
    Watch(WatchArgs),
    /// Run a command while holding a lock
    #[command(before_help = examples::LOCK)]
    Lock(LockArgs),
    /// Campaign for a name, and lead until the process ends; or show who leads
    #[command(before_help = examples::ELECT)]
    Elect(ElectArgs),
    /// Sessions that own keys, by hand
    #[command(before_help = examples::SESSION)]
    Session(SessionArgs),
    /// Ask what became of a write whose outcome is unknown
    #[command(before_help = examples::OUTCOME)]
    Outcome {
        /// Session and sequence, as the error showed them
        #[arg(value_name = "SESSION/SEQUENCE", value_parser = parse_number)]
        number: Number,
    },
    /// Do one request, and show where its time went
    #[command(before_help = examples::EXPLAIN)]
    Explain(ExplainArgs),
    /// List keys in bytewise order, as of one moment
    #[command(before_help = examples::SCAN)]
    Scan(ScanArgs),
    /// Load keys from JSON lines
    #[command(before_help = examples::IMPORT)]
    Import(ImportArgs),
    /// Write keys as JSON lines, sorted by key
    #[command(before_help = examples::EXPORT)]
    Export(ExportArgs),
    /// Show all nodes, and what is not as it should be
    #[command(before_help = examples::STATUS)]
    Status {
        /// Look again after this, until interrupted: redraws on a terminal, else prints one block after the other
        #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "1s", value_parser = variable_or_flag(duration))]
        watch: Option<Duration>,
        /// Ask only the node at the first endpoint, and fail only if it does not answer: for health checks
        #[arg(long, conflicts_with = "watch")]
        local: bool,
        /// Without --endpoints, ask the nodes of this settings file [default: /etc/raftkv/raftkv.toml, unless `raftkv dev` runs]
        #[arg(long, value_name = "FILE")]
        config: Option<std::path::PathBuf>,
    },
    /// Compare the states of all nodes
    #[command(before_help = examples::VERIFY)]
    Verify,
    /// Show who is in the cluster, change that, or let another node lead
    #[command(before_help = examples::MEMBER)]
    Member(MemberArgs),
    /// Show or change users and their permissions
    #[command(subcommand, before_help = examples::USER)]
    User(UserVerb),
    /// Create an authority, and certificates for nodes and users
    #[command(before_help = examples::CERTIFICATE)]
    Certificate(CertificateArgs),
    /// Show or change what the nodes log
    #[command(before_help = examples::LOG)]
    Log(LogArgs),
    /// Run a local cluster for development
    #[command(before_help = examples::DEV)]
    Dev(DevArgs),
    /// Print a completion script for a shell
    #[command(before_help = examples::COMPLETION)]
    Completion {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Write the manual's pages, one for each command, into a directory
    #[command(before_help = examples::MAN)]
    Man {
        /// The directory; created if missing
        dir: PathBuf,
    },
}

/// How long a written key lasts.
#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastsArgs {
    /// It ends by itself after this: 30s, 5m, 2h; `none` = never [default: as before, a new key never]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub ttl: Option<Ttl>,
    /// It ends with this session, as `session open` shows it
    #[arg(long, value_name = "SESSION", conflicts_with = "ttl", value_parser = clap::value_parser!(u64).range(1..))]
    pub owner: Option<u64>,
}

/// How long a key lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// Until it is removed.
    Never,
    /// So many milliseconds.
    For(u64),
}

/// Arguments of `watch`.
#[derive(Args, Clone, Debug)]
pub struct WatchArgs {
    /// Only keys that begin with this
    #[arg(allow_negative_numbers = true)]
    pub prefix: Option<String>,
    /// Begin with the changes after this revision, instead of those from now on
    #[arg(long, value_name = "REVISION")]
    pub from: Option<u64>,
    /// Begin with all keys there are
    #[arg(long, conflicts_with = "from")]
    pub current: bool,
    /// Leave the values out
    #[arg(long)]
    pub keys_only: bool,
    /// Run this for the keys there are, and again after changes; it gets them as JSON lines
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Arguments of `lock`.
#[derive(Args, Clone, Debug)]
pub struct LockArgs {
    /// The lock's name; who wants it has a key below it
    pub name: String,
    /// A holder that is not heard of for so long has lost it
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_lease)]
    pub ttl: u64,
    /// Give up if it is not free after this; 0s = at once [default: wait as long as it takes]
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    pub wait: Option<Duration>,
    /// After a signal to stop, kill the command if it still runs so much later [default: wait for it]
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    pub kill_after: Option<Duration>,
    /// What to run; it is ended if the lock is lost
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Arguments of `elect`.
#[derive(Args, Clone, Debug)]
pub struct ElectArgs {
    /// What is led
    pub name: String,
    /// What others are to know of the leader, such as its address; nothing = show that of the present one
    #[arg(allow_negative_numbers = true)]
    pub value: Option<String>,
    /// A leader that is not heard of for so long is none any more
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_lease)]
    pub ttl: u64,
    /// After a signal to stop, kill the command if it still runs so much later [default: wait for it]
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    pub kill_after: Option<Duration>,
    /// Run this while leading; it is ended if another may lead
    #[arg(last = true, requires = "value", value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Arguments of `session`.
#[derive(Args, Clone, Debug)]
pub struct SessionArgs {
    /// What to do
    #[command(subcommand)]
    pub verb: SessionVerb,
}

/// Verbs of `session`.
#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum SessionVerb {
    /// Open a session, and show its number
    #[command(before_help = examples::SESSION)]
    Open {
        /// It ends when it is not kept for so long, from 2s to 24h
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_lease)]
        ttl: u64,
    },
    /// Let a session last for its time again
    #[command(before_help = examples::SESSION)]
    Keep {
        /// Its number
        session: u64,
    },
    /// End a session; its keys are removed
    #[command(before_help = examples::SESSION)]
    Close {
        /// Its number
        session: u64,
    },
    /// Show the sessions that may own keys, with the time that each has left
    #[command(before_help = examples::SESSION)]
    List,
}

/// Arguments of `explain`.
#[derive(Args, Clone, Debug)]
pub struct ExplainArgs {
    /// What to do
    #[command(subcommand)]
    pub verb: ExplainVerb,
}

/// What `explain` can do.
#[derive(Subcommand, Clone, Debug)]
pub enum ExplainVerb {
    /// Create a key; an existing one is refused
    #[command(before_help = examples::EXPLAIN)]
    Put {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// Value
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
    },
    /// Create or replace a key
    #[command(before_help = examples::EXPLAIN)]
    Update {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
        /// Value
        #[arg(help = VALUE, allow_negative_numbers = true)]
        value: String,
    },
    /// Read a key
    #[command(before_help = examples::EXPLAIN)]
    Get {
        /// Key
        #[arg(help = KEY, allow_negative_numbers = true)]
        key: String,
    },
    /// Remove a key
    #[command(before_help = examples::EXPLAIN)]
    Remove {
        /// Key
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

/// Arguments of `scan`.
#[derive(Args, Clone, Debug)]
pub struct ScanArgs {
    /// Only keys that begin with this
    #[arg(allow_negative_numbers = true)]
    pub prefix: Option<String>,
    /// First key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub from: Option<String>,
    /// First key that is not shown any more
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub to: Option<String>,
    /// At most so many keys
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// Leave the values out
    #[arg(long)]
    pub keys_only: bool,
    /// Only show how many keys there are
    #[arg(long, conflicts_with = "keys_only")]
    pub count: bool,
}

/// Arguments of `import`.
#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// File of JSON objects {"key":..,"value":..}, or what Consul, etcdctl or `raftkv scan` print; `-` or nothing = standard input
    pub file: Option<PathBuf>,
    /// Create only (put): existing keys are reported and left alone
    #[arg(long)]
    pub create: bool,
}

/// Arguments of `export`.
#[derive(Args, Clone, Debug)]
pub struct ExportArgs {
    /// Only keys that begin with this
    #[arg(allow_negative_numbers = true)]
    pub prefix: Option<String>,
    /// The asked node's own state, however old; its applied index goes to standard error
    #[arg(long)]
    pub local: bool,
}

/// Arguments of `log`.
#[derive(Args, Clone, Debug)]
pub struct LogArgs {
    /// What to do
    #[command(subcommand)]
    pub verb: LogVerb,
}

/// Arguments of `member`.
#[derive(Args, Clone, Debug)]
pub struct MemberArgs {
    /// What to do
    #[command(subcommand)]
    pub verb: MemberVerb,
}

/// Verbs of `member`.
#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum MemberVerb {
    /// Show all members, and how many failures the cluster tolerates
    #[command(before_help = examples::MEMBER)]
    List,
    /// Let a node lead in place of the one that does; clients hardly notice it
    #[command(before_help = examples::MEMBER)]
    Lead {
        /// Its number [default: whichever suits best]
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: Option<u32>,
    },
    /// Admit a node that waits (`serve --join`), and show how it catches up until it has a vote
    #[command(before_help = examples::MEMBER)]
    Add {
        /// Its number
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: u32,
        /// It gets all entries and no vote, until `member promote`
        #[arg(long)]
        learner: bool,
        /// Only say whether it can be done
        #[arg(long)]
        dry_run: bool,
    },
    /// Take a member out of the cluster; its process ends, its data is kept
    #[command(before_help = examples::MEMBER)]
    Remove {
        /// Its number
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: u32,
        /// Only say whether it can be done
        #[arg(long)]
        dry_run: bool,
    },
    /// Admit the new disk of a member whose former one is lost
    #[command(before_help = examples::MEMBER)]
    Replace {
        /// Its number
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: u32,
        /// Only say whether it can be done
        #[arg(long)]
        dry_run: bool,
    },
    /// Give a member without a vote its vote
    #[command(before_help = examples::MEMBER)]
    Promote {
        /// Its number
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: u32,
        /// Only say whether it can be done
        #[arg(long)]
        dry_run: bool,
    },
    /// Tell the cluster that a member is reached elsewhere
    #[command(before_help = examples::MEMBER)]
    Move {
        /// Its number
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1023))]
        node: u32,
        /// Its new address for clients
        #[arg(long, value_name = "HOST:PORT")]
        client: String,
        /// Its new address for peers
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
        /// Only say whether it can be done
        #[arg(long)]
        dry_run: bool,
    },
}

/// Verbs of `log`.
#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum LogVerb {
    /// Show the levels in force, or change them until the node restarts or reads another `log` on SIGHUP
    #[command(before_help = examples::LOG)]
    Level {
        /// LEVEL or NAME=LEVEL, separated by commas; names that are not mentioned keep theirs
        filter: Option<String>,
        /// Only this node [default: all]
        #[arg(long, value_name = "N")]
        node: Option<u32>,
        /// Back to what the node's configuration says
        #[arg(long, conflicts_with = "filter")]
        reset: bool,
    },
}

/// Arguments of `dev`.
#[derive(Args, Clone, Debug)]
pub struct DevArgs {
    /// What to do; nothing = run a cluster in the foreground
    #[command(subcommand)]
    pub verb: Option<DevVerb>,
    /// Number of nodes: 1, 3, 5, 7 or 9 [default: 3, or as the cluster was made]
    #[arg(long, global = true, value_name = "N")]
    pub nodes: Option<u32>,
    /// Directory of data and logs
    #[arg(long, global = true, default_value = "raftkv-dev", value_parser = directory(), value_name = "DIR")]
    pub dir: PathBuf,
    /// Port of node 0 for clients; node i uses this + 10 i, its peers + 1 [default: 7400, or as the cluster was made]
    #[arg(long, global = true, value_name = "PORT")]
    pub base_port: Option<u16>,
    /// Require TLS from now on, with certificates in DIR/tls
    #[arg(long, global = true)]
    pub tls: bool,
}

/// Verbs of `dev`.
#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum DevVerb {
    /// Start a cluster in the background; returns when it serves
    Start,
    /// Stop it; its data stays
    Stop,
    /// Stop it and remove its data
    Wipe,
    /// Show its processes and its status
    Status,
    /// Kill a node with SIGKILL
    Kill {
        /// Node number
        node: u32,
    },
    /// Start a node again (and stop it cleanly before, if it runs)
    Restart {
        /// Node number
        node: u32,
    },
}

/// "40/7".
fn parse_number(text: &str) -> Result<Number, String> {
    let wrong = || format!("`{text}` is not SESSION/SEQUENCE, such as 40/7");
    let (session, sequence) = text.split_once('/').ok_or_else(wrong)?;
    let part = |digits: &str| digits.parse().ok().filter(|number| *number > 0).ok_or_else(wrong);
    Ok(Number { session: SessionId(part(session)?), sequence: Sequence(part(sequence)?) })
}

fn parse_ttl(text: &str) -> Result<Ttl, String> {
    if text.eq_ignore_ascii_case("none") || text.eq_ignore_ascii_case("never") {
        return Ok(Ttl::Never);
    }
    session::ttl(text).map(Ttl::For)
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    session::millis(text).map(Duration::from_millis)
}

fn parse_lease(text: &str) -> Result<u64, String> {
    let (shortest, longest) = (2_000, 24 * 3_600_000);
    let out_of_bounds = || format!("`{text}` is out of bounds; a session's time is from 2s to 24h");
    session::millis(text)
        .and_then(|ms| Some(ms).filter(|ms| (shortest..=longest).contains(ms)).ok_or_else(out_of_bounds))
}

/// A directory, with the home directory for `~`: no shell replaces that in `--dir=~/kv`.
pub(crate) fn directory() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| existing_or_intended(&path, false))
}

/// Whatever is wrong with an address is said by the commands that need it: a node ignores the variables of clients.
fn parse_endpoints(text: &str, is_variable: bool) -> Result<Endpoints, String> {
    let addresses = items(&plain(text)).into_iter().map(str::to_owned).collect();
    Ok(Endpoints { addresses, is_variable })
}
