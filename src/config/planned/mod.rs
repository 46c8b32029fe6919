//! Judges the settings of a node that does not exist yet, because it is to be restored or to replace a member of etcd.

mod environment;
mod manifest;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use base::limits::memory::{Budgets, Shape, default_io_threads};
use etcd_format::NodeLimits;
use notation::{decode, read_at_most, set_variable_of};
use protocol::pair::Witness;
use raftkv::runtime::WitnessAccess;

use crate::etcd::MemberHost;
use crate::source::{MergedSettings, variable};
use crate::{
    ConfigError, EtcdArgs, Identity, ServeArgs, Settings, check, paths, preflight, quota, witness, witness_access,
};

const HEADING: &str = "The settings of this host's member";
/// One of these variables shows that the process has the environment of a member.
const SIGNS_OF_MEMBER: [&str; 3] = ["ETCD_NAME", "ETCD_DATA_DIR", "ETCD_CONFIG_FILE"];

/// The places that have the settings of a member.
#[derive(Clone, Debug, clap::Args)]
pub struct MemberArgs {
    /// etcd's static pod, such as /etc/kubernetes/manifests/etcd.yaml
    #[arg(long, help_heading = HEADING, value_name = "FILE", conflicts_with = "env_file")]
    manifest: Option<PathBuf>,
    /// A file with etcd's variables, such as /etc/default/etcd
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// etcd's own YAML file
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// raftkv's settings file
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    config: Option<PathBuf>,
    /// etcd's flags; its ETCD_* variables count too
    #[arg(last = true, help_heading = HEADING, value_name = "FLAG")]
    flags: Vec<OsString>,
}

/// The result of judging the settings of a member.
#[derive(Debug, Default)]
pub struct PlannedNode {
    /// The reasons why the node would not start. Each line of them is one.
    pub refusals: Vec<String>,
    pub warnings: Vec<String>,
    /// `None` if the settings cannot be read as far as that.
    pub limits: Option<NodeLimits>,
    /// Present under valid flags of etcd.
    pub member: Option<PlannedMember>,
}

/// The values by which the settings are matched with one of etcd's members.
#[derive(Debug)]
pub struct PlannedMember {
    pub name: String,
    pub peer_address: String,
    /// The names of the flags that are given, also as variables.
    pub flags: BTreeSet<String>,
}

/// The way in which a deployer starts etcd.
#[derive(Debug, Default)]
struct Launch {
    words: Vec<String>,
    variables: BTreeMap<String, String>,
    /// The memory limit of the container.
    memory: Option<u64>,
}

impl MemberArgs {
    /// Returns `None` if no settings are given. An error is about a deployer's file, and not about the settings in it.
    /// Call this before spawning threads, because it sets the file's `RAFTKV_*` variables.
    pub fn judge(&self) -> Result<Option<PlannedNode>, ConfigError> {
        let launch = match (&self.manifest, &self.env_file) {
            (Some(path), _) => Some(read(path, manifest::parse)?),
            (None, Some(path)) => Some(read(path, |text| environment::parse(text, path))?),
            (None, None) => None,
        };
        let memory = launch.as_ref().and_then(|launch| launch.memory).or_else(diagnostics::memory_limit);
        let mut words = self.flags.clone();
        words.extend(self.config_file.iter().flat_map(|path| ["--config-file".into(), path.into()]));
        let has_variables = SIGNS_OF_MEMBER.iter().any(|name| std::env::var_os(name).is_some());
        let etcd = match launch {
            Some(launch) => Some(launch.adopt(words)),
            None if !words.is_empty() => Some(EtcdArgs::new(words)),
            None if self.config.is_some() => None,
            None if has_variables => Some(EtcdArgs::new(words)),
            None => return Ok(None),
        };
        let flags = etcd.as_ref().map(EtcdArgs::names).unwrap_or_default();
        Ok(Some(match merged(self.config.as_deref(), etcd) {
            Ok(typed) => PlannedNode::of(typed, flags, memory),
            Err(error) => PlannedNode { refusals: vec![error.to_string()], ..PlannedNode::default() },
        }))
    }
}

impl Launch {
    /// Gives raftkv's variables to this process, and returns etcd's part with `more` flags.
    fn adopt(self, more: Vec<OsString>) -> EtcdArgs {
        for key in Settings::keys().into_iter().chain(["config".to_owned()]) {
            let is_usable = |value: &&String| !value.is_empty() && !value.contains('\0');
            set_variable_of(&key, self.variables.get(&variable(&key)).filter(is_usable).map(|value| value.as_ref()));
        }
        let words = self.words.into_iter().map(OsString::from).chain(more).collect();
        EtcdArgs::with_variables(words, self.variables.into_iter().map(|(name, value)| (name.into(), value.into())))
    }
}

impl PlannedNode {
    fn of(typed: MergedSettings, flags: BTreeSet<String>, memory: Option<u64>) -> PlannedNode {
        let limits = limits_within(&typed, memory);
        let limits = Some(typed.settings.data.as_ref().map_or(limits, |data| limits.with_disk_of(data)));
        let mut refusals = typed.refusals.clone();
        match check(&typed) {
            Ok(mut config) => {
                refusals.extend(preflight::check_ports(&config, &typed).err());
                config.warnings.extend(preflight::unreadable_key(&config, &typed));
                let former = config.etcd.as_ref().map(|etcd| etcd.former(&config.name).peer_address.to_owned());
                let member = former.map(|peer_address| PlannedMember { name: config.name, peer_address, flags });
                PlannedNode { refusals, warnings: config.warnings, limits, member }
            }
            Err(error) => {
                refusals.push(error.to_string());
                PlannedNode { refusals, warnings: typed.warnings, limits, member: None }
            }
        }
    }
}

/// Returns the limits of a node on this machine, by this settings file and the variables. No other setting is checked.
pub fn node_limits(file: Option<&Path>) -> Result<NodeLimits, ConfigError> {
    Ok(limits_within(&merged(file, None)?, diagnostics::memory_limit()))
}

/// Returns the witness of this settings file and the variables, if they are the settings of that node. A restore into
/// another directory than theirs only borrows them, and may be a drill (C-393).
pub fn node_witness(file: Option<&Path>, node: &Identity) -> Result<Option<(Witness, WitnessAccess)>, ConfigError> {
    let typed = merged(file, None)?;
    // The node logs these when it starts.
    let warnings = &mut Vec::new();
    let data = match &typed.settings.data {
        Some(data) => Some(paths::path(&typed, "data", data, node.id, paths::holds_data, warnings)?),
        None => std::env::var_os("ETCD_DATA_DIR").map(PathBuf::from),
    };
    if data.as_ref() != Some(&node.data) {
        return Ok(None);
    }
    let Some(witness) = witness(&typed, warnings)? else { return Ok(None) };
    Ok(Some((witness, witness_access(&typed, node.id, warnings)?)))
}

fn merged(file: Option<&Path>, etcd: Option<EtcdArgs>) -> Result<MergedSettings, ConfigError> {
    let mut args = ServeArgs::of_variables(&[])?;
    args.config = file.map(Path::to_owned).or(args.config);
    args.etcd = etcd.map(|etcd| etcd.at(MemberHost::ThisHost));
    MergedSettings::read(args)
}

fn limits_within(typed: &MergedSettings, memory: Option<u64>) -> NodeLimits {
    // The split of the memory is the same for every default number of threads.
    let io_threads = typed.settings.io_threads.unwrap_or_else(|| default_io_threads(1, memory));
    let shape = Shape { io_threads, client_bytes: typed.settings.client_bytes.map(|size| size.0) };
    let budgets = memory.map_or(Budgets::UNLIMITED, |memory| Budgets::within(memory, shape));
    NodeLimits::new(budgets, quota(typed, budgets.state, &mut Vec::new()).0)
}

fn read(path: &Path, parse: impl FnOnce(&str) -> Result<Launch, String>) -> Result<Launch, ConfigError> {
    let refuse = |why: String| ConfigError::Usage(format!("{}: {why}", path.display()));
    let bytes = std::fs::File::open(path).and_then(|file| read_at_most(file, 1));
    let bytes = bytes.map_err(|error| refuse(error.to_string()))?;
    let text = decode(&bytes).map_err(|(line, why)| refuse(format!("line {line}: {why}")))?;
    parse(&text).map_err(refuse)
}
