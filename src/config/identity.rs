//! The settings that identify a node and its cluster. They are all that is needed to create a data directory.

use std::path::{Path, PathBuf};

use clap::ArgMatches;
use clap::parser::ValueSource;
use datadir::layout::{self, Layout};
use notation::{Notation as _, Peers, quoted};
use protocol::NodeId;
use protocol::format::Member;

use super::own_node::PACKAGE_SETTINGS;
use super::source::{MergedSettings, ServeArgs};
use super::value::{Addresses, Id, Listen, reader};
use super::{ConfigError, Settings, absent, machine, members, paths};

/// The identity settings as flags. A `--config` file may also contain other settings.
#[derive(Clone, Debug, clap::Args)]
pub struct IdentityArgs {
    /// Data directory, the same as the server's --data; created if missing. {id} is replaced by the node id
    #[arg(long, env = "RAFTKV_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Node id, or `hostname` [default: the only entry of --peers with an address of this machine]
    #[arg(long, env = "RAFTKV_ID", value_parser = reader::<Id>("id"), value_name = "N")]
    pub id: Option<Id>,
    /// All members of the new cluster, the same as every server's --peers [default: a single-node cluster]
    #[arg(long, env = "RAFTKV_PEERS", value_parser = reader::<Peers>("peers"), value_name = "ID=CLIENT/PEER,...")]
    pub peers: Option<Peers>,
    /// The server's configuration file, which may set `data`, `id` and `peers`
    #[arg(long, env = "RAFTKV_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The keys whose values came from environment variables.
    #[arg(skip)]
    variables: Vec<String>,
    /// Variables that are set but empty. They are treated as unset.
    #[arg(skip)]
    empty: Vec<String>,
}

impl IdentityArgs {
    /// See [`ServeArgs::note_variables`].
    pub fn note_variables(&mut self, matches: &ArgMatches, empty: &[String]) {
        let in_variable = |key: &&str| matches.value_source(key) == Some(ValueSource::EnvVariable);
        self.variables = ["data", "id", "peers", "config"].into_iter().filter(in_variable).map(str::to_owned).collect();
        self.empty = empty.to_vec();
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub id: NodeId,
    pub data: PathBuf,
    /// The directory with the node's files, which is `data` or inside it.
    pub node_dir: PathBuf,
    /// All members, this one included, sorted by id.
    pub members: Vec<Member>,
}

/// Reads and validates the identity settings for a restore, and ignores all others. `has_diverged` inspects the node's data directory.
pub fn identity(args: IdentityArgs, has_diverged: fn(&Path) -> bool) -> Result<Identity, ConfigError> {
    let IdentityArgs { data, id, peers, config, variables, empty } = args;
    let settings = Settings { data, id, peers, ..Settings::default() };
    let typed = MergedSettings::read(ServeArgs::new(config, settings, variables, empty))?;
    let (id, own) = of_this_node(&typed)?;
    let identity = Identity::of(id, &own, &mut Vec::new())?;
    // A diverged node stays in its cluster. Any other restore creates a new cluster.
    if own.settings.join.is_some() && !has_diverged(&identity.node_dir) {
        let cause =
            typed.settings.join.as_ref().map_or("a node that is not in `peers`".to_owned(), |_| typed.name("join"));
        return Err(ConfigError::Refused(format!(
            "{cause} joins an existing cluster, but a restore creates a new one: set only `peers`, the same on every machine, \
             listing all current members"
        )));
    }
    Ok(identity)
}

/// Determines the node's id, and turns settings that many nodes share into those of this node: `{id}` is replaced in its addresses, and a
/// node that is not among `peers` joins them.
pub(super) fn of_this_node(typed: &MergedSettings) -> Result<(NodeId, MergedSettings), ConfigError> {
    let id = match (typed.settings.id, &typed.settings.peers) {
        (Some(Id::Number(id)), _) => id,
        (Some(Id::OfHostName), _) => {
            let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
            id_of_host(&name, &typed.name("id"))?
        }
        (None, Some(Peers(members))) => machine::own_id(members, &typed.name("peers"))?,
        (None, None) => return Err(absent(typed, "id", "this node's id, from 0")),
    };
    let mut own = typed.clone();
    let settings = &mut own.settings;
    let ports = [
        &mut settings.listen_admin,
        &mut settings.listen_probes,
        &mut settings.listen_etcd,
        &mut settings.listen_metrics,
        &mut settings.listen_redis,
        &mut settings.listen_redis_cluster,
    ];
    let ports = ports.into_iter().filter_map(|port| match port {
        Some(Listen::At(address)) => Some(address),
        _ => None,
    });
    let addresses = [
        &mut settings.listen_client,
        &mut settings.listen_peer,
        &mut settings.advertise_client,
        &mut settings.advertise_peer,
    ];
    for address in addresses.into_iter().flatten().chain(ports) {
        *address = address.replace("{id}", &id.to_string());
    }
    // Without addresses of its own, a node that is not listed most likely has a mistyped id.
    let may_join = settings.advertise_client.is_some() && settings.advertise_peer.is_some() && settings.join.is_none();
    let is_unlisted = |Peers(members): &mut Peers| may_join && members.iter().all(|member| member.id.0 != id);
    if let Some(Peers(members)) = settings.peers.take_if(is_unlisted) {
        settings.join = Some(Addresses(members.into_iter().map(|member| member.peer_address).collect()));
    }
    Ok((NodeId(id), own))
}

/// Returns the id that the `setting` takes from the host name.
fn id_of_host(name: &str, setting: &str) -> Result<u32, ConfigError> {
    ordinal(name).ok_or_else(|| {
        let text = format!("{setting} is `hostname`, but the host name `{name}` does not end with a number");
        // A machine has one of these names until DHCP gives it its own.
        let is_unnamed = matches!(name.split('.').next(), Some("" | "(none)" | "localhost"));
        if is_unnamed { ConfigError::Refused(text).while_booting() } else { ConfigError::Refused(text) }
    })
}

/// Returns the number that ends the first label of a host name.
fn ordinal(host: &str) -> Option<u32> {
    let label = host.split('.').next()?;
    label[label.trim_end_matches(|letter: char| letter.is_ascii_digit()).len()..].parse().ok()
}

impl Identity {
    /// Returns instructions for starting the restored node, with a command to paste. `config` is the `--config` file, if any.
    pub fn next_step(&self, config: Option<&Path>) -> String {
        let Identity { id, data, members, .. } = self;
        let mut command = format!("raftkv serve --id {id} --data {}", quoted(&data.display().to_string()));
        match config {
            Some(file) => command.push_str(&format!(" --config {}", quoted(&file.display().to_string()))),
            None => command.push_str(&format!(" --peers {}", quoted(&Peers(members.clone()).show()))),
        }
        if config == Some(Path::new(PACKAGE_SETTINGS)) {
            // The service reads only the file, and a container may have the same file without the service.
            command = format!(
                "systemctl enable --now raftkv\nwithout systemd, or with another id or directory than in the file: {command}"
            );
        }
        let others: Vec<String> =
            members.iter().map(|member| member.id).filter(|other| other != id).map(|other| other.to_string()).collect();
        if others.is_empty() {
            return format!("start it: {command}");
        }
        let nodes = if others.len() == 1 { "node" } else { "nodes" };
        format!(
            "start it: {command}\nthe cluster forms once you also restore and start {nodes} {}, with the same file and the same --peers",
            others.join(", ")
        )
    }

    /// Determines the identity from the result of [`of_this_node`]. Valid but unwise settings add to `warnings`.
    pub(super) fn of(id: NodeId, typed: &MergedSettings, warnings: &mut Vec<String>) -> Result<Identity, ConfigError> {
        let settings = &typed.settings;
        let data = settings.data.as_ref().ok_or_else(|| absent(typed, "data", "this node's data directory"))?;
        let members = members(id, typed, warnings)?;
        let data = paths::path(typed, "data", data, id, paths::holds_data, warnings)?;
        let found =
            if typed.etcd.is_some() { layout::node_dir_as_etcd(&data) } else { layout::node_dir(&data, Layout::Flat) };
        let node_dir = found.map_err(ConfigError::Refused)?;
        Ok(Identity { id, data, node_dir, members })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_starts_a_sole_restored_node_has_its_addresses() {
        let peers = "0=127.0.0.1:8000/127.0.0.1:8001";
        let Peers(members) = Peers::read(peers).expect("a member");
        let identity = Identity { id: NodeId(0), data: "d".into(), node_dir: "d".into(), members };
        assert!(identity.next_step(None).contains(peers), "{}", identity.next_step(None));
    }

    #[test]
    fn a_node_that_is_restored_with_the_settings_of_the_package_is_started_as_its_service() {
        let identity = Identity { id: NodeId(0), data: "d".into(), node_dir: "d".into(), members: Vec::new() };
        let step = |file: &str| identity.next_step(Some(Path::new(file)));
        assert!(step(PACKAGE_SETTINGS).starts_with("start it: systemctl enable --now raftkv\n"));
        assert_eq!(step("own.toml"), "start it: raftkv serve --id 0 --data d --config own.toml");
    }

    #[test]
    fn a_machine_without_a_name_may_still_get_one_c330() {
        for (host, may_pass) in [("localhost", true), ("localhost.localdomain", true), ("(none)", true), ("db", false)]
        {
            let error = id_of_host(host, "--id").expect_err(host);
            assert_eq!((matches!(error, ConfigError::WhileBooting(_)), error.exit_code()), (may_pass, 78), "{host}");
        }
    }

    #[test]
    fn the_ordinal_ends_the_first_label_of_the_host_name() {
        for (host, id) in [("raftkv-3", 3), ("kv2-raftkv-12.kv2.svc", 12), ("db07", 7), ("4", 4)] {
            assert_eq!(ordinal(host), Some(id), "{host}");
        }
        for host in ["", "raftkv", "raftkv-1a", "db.zone-1", "db-99999999999"] {
            assert_eq!(ordinal(host), None, "{host}");
        }
    }
}
