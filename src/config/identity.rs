//! The settings that say which node of which cluster this is: all that a data directory is made from.

use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::ArgMatches;
use notation::{quoted, Notation as _, Peers};
use protocol::format::Member;
use protocol::NodeId;

use super::source::{ServeArgs, Typed};
use super::value::reader;
use super::{absent, machine, members, paths, ConfigError, Settings};

/// Those settings as flags; a `--config` file may have any others beside them.
#[derive(Clone, Debug, clap::Args)]
pub struct IdentityArgs {
    /// Directory of the node's files, as the server's --data will say; created if missing. {id} stands for the node's number
    #[arg(long, env = "RAFTKV_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// The node's number in the cluster [default: the only entry of --peers that is an address of this machine]
    #[arg(long, env = "RAFTKV_ID", value_parser = reader::<u32>("id"), value_name = "N")]
    pub id: Option<u32>,
    /// All members of the new cluster, as every server's --peers will say [default: a cluster of this node]
    #[arg(long, env = "RAFTKV_PEERS", value_parser = reader::<Peers>("peers"), value_name = "ID=CLIENT/PEER,...")]
    pub peers: Option<Peers>,
    /// The server's settings file, which may say all three
    #[arg(long, env = "RAFTKV_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Those of them that stand in a variable.
    #[arg(skip)]
    variables: Vec<String>,
    /// Variables that are set and empty, which counts as unset.
    #[arg(skip)]
    empty: Vec<String>,
}

impl IdentityArgs {
    /// As [`ServeArgs::note_variables`].
    pub fn note_variables(&mut self, matches: &ArgMatches, empty: &[String]) {
        let in_variable = |key: &&str| matches.value_source(key) == Some(ValueSource::EnvVariable);
        self.variables = ["data", "id", "peers", "config"].into_iter().filter(in_variable).map(str::to_owned).collect();
        self.empty = empty.to_vec();
    }
}

/// Which node this is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its number.
    pub id: NodeId,
    /// Its directory.
    pub data: PathBuf,
    /// All members, this one included, sorted by id.
    pub members: Vec<Member>,
}

/// Reads and checks who the node of a restore is, and nothing else. `has_diverged` looks at its data directory.
pub fn identity(args: IdentityArgs, has_diverged: fn(&Path) -> bool) -> Result<Identity, ConfigError> {
    let IdentityArgs { data, id, peers, config, variables, empty } = args;
    let settings = Settings { data, id, peers, ..Settings::default() };
    let typed = Typed::read(ServeArgs::new(config, settings, variables, empty))?;
    let identity = Identity::of(&typed, &mut Vec::new())?;
    // A node that has diverged stays in its cluster; any other restore founds one.
    if typed.settings.join.is_some() && !has_diverged(&identity.data) {
        return Err(ConfigError::Refused(format!(
            "{} waits for a cluster that exists, and a restore makes a new one: replace it by the same `peers` on every machine, \
             with all of today's members",
            typed.name("join")
        )));
    }
    Ok(identity)
}

/// The client addresses in a node's settings file, its own first. A file that all nodes share need not tell which is its own.
pub fn endpoints(file: &Path) -> Result<Vec<String>, ConfigError> {
    let typed = Typed::read(ServeArgs::new(Some(file.to_owned()), Settings::default(), Vec::new(), Vec::new()))?;
    let members = match (Identity::of(&typed, &mut Vec::new()), &typed.settings.peers) {
        (Ok(Identity { id, mut members, .. }), _) => {
            members.sort_by_key(|member| member.id != id);
            members
        }
        (Err(_), Some(Peers(members))) => members.clone(),
        (Err(_), None) => members(NodeId(typed.settings.id.unwrap_or(0)), &typed, &mut Vec::new())?,
    };
    Ok(members.into_iter().map(|member| member.client_address).collect())
}

impl Identity {
    /// What to do with a directory that was made for this node, as a command that can be pasted. `config`: the file that was named.
    pub fn next_step(&self, config: Option<&Path>) -> String {
        let Identity { id, data, members } = self;
        let mut command = format!("raftkv serve --id {id} --data {}", quoted(&data.display().to_string()));
        match config {
            Some(file) => command.push_str(&format!(" --config {}", quoted(&file.display().to_string()))),
            None if members.len() > 1 => {
                command.push_str(&format!(" --peers {}", quoted(&Peers(members.clone()).show())));
            }
            None => {}
        }
        let others: Vec<String> =
            members.iter().map(|member| member.id).filter(|other| other != id).map(|other| other.to_string()).collect();
        if others.is_empty() {
            return format!("start it: {command}");
        }
        let nodes = if others.len() == 1 { "node" } else { "nodes" };
        format!(
            "start it: {command}\nthe cluster forms when {nodes} {} are restored from the same file with the same --peers, and run",
            others.join(", ")
        )
    }

    /// `warnings`: what is allowed but unwise.
    pub(super) fn of(typed: &Typed, warnings: &mut Vec<String>) -> Result<Identity, ConfigError> {
        let settings = &typed.settings;
        let id = NodeId(match (settings.id, &settings.peers) {
            (Some(id), _) => id,
            (None, Some(Peers(members))) => machine::own_id(members)?,
            (None, None) => return Err(absent(typed, "id", "this node's number, from 0")),
        });
        let data = settings.data.as_ref().ok_or_else(|| absent(typed, "data", "the directory of this node's files"))?;
        let members = members(id, typed, warnings)?;
        let data = paths::path(typed, "data", data, id, paths::holds_data, warnings)?;
        Ok(Identity { id, data, members })
    }
}
