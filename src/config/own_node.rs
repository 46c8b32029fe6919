//! Reads from a node's settings how a command on the same machine reaches that node.

use std::path::{Path, PathBuf};

use datadir::layout::Layout;
use notation::{Peers, items, unquoted};
use protocol::NodeId;
use protocol::address::Address;

use super::identity::of_this_node;
use super::source::{MergedSettings, ServeArgs};
use super::{ConfigError, Settings, members, paths};

/// The settings file of the Debian package.
pub(crate) const PACKAGE_SETTINGS: &str = "/etc/raftkv/raftkv.toml";
/// The data directories that etcd gets from kubeadm and most other deployers, and from Debian's etcd.service.
const ETCD_DATA: [&str; 2] = ["/var/lib/etcd", "/var/lib/etcd/default"];

#[derive(Clone, Debug, Default)]
pub struct OwnNode {
    /// The source of the settings, for messages.
    pub origin: String,
    /// The members' client addresses. The node's own comes first, if the settings identify the node.
    pub addresses: Vec<String>,
    /// Whether the settings identify the node.
    pub is_identified: bool,
    /// Whether a file or a variable decides `addresses`. Otherwise the node probably has others from its flags.
    pub has_given_addresses: bool,
    /// The data directory, or that of each member if the settings do not identify the node.
    pub data: Vec<PathBuf>,
    /// The data directory of another node that has run on this machine, and that no variable has ruled out.
    pub rival: Option<PathBuf>,
    /// The addresses of `listen-client`.
    listeners: Vec<String>,
}

impl OwnNode {
    /// Reads a settings file, and ignores the environment.
    pub fn of_file(file: &Path) -> Result<OwnNode, ConfigError> {
        OwnNode::read(ServeArgs::new(Some(file.to_owned()), Settings::default(), Vec::new(), Vec::new()))
    }

    /// Reads the node's variables, and the file of `RAFTKV_CONFIG` or of the package. Returns `None` if this machine
    /// shows no sign of a node.
    ///
    /// The package's file is there even if the node runs as etcd, so the data directories decide between the two
    /// (C-241). Which node answers does not matter, or a command would go to another cluster while its own is down.
    pub fn of_machine() -> Result<Option<OwnNode>, ConfigError> {
        let mut args = ServeArgs::of_variables(&[])?;
        let is_named = args.config.is_some() || args.settings.data.is_some() || args.settings.peers.is_some();
        if args.config.is_none() && Path::new(PACKAGE_SETTINGS).exists() {
            args.config = Some(PACKAGE_SETTINGS.into());
        }
        if is_named {
            return OwnNode::read(args).map(Some);
        }
        let of_package = args.config.is_some().then(|| OwnNode::read(args)).transpose()?;
        let mut candidates = Vec::from_iter(of_package.into_iter().chain(OwnNode::as_etcd()));
        // The sort is stable, so the package's node comes first among equals.
        candidates.sort_by_key(|node| node.used_directory().is_none());
        let rival = candidates.get(1).and_then(OwnNode::used_directory).map(Path::to_owned);
        Ok(candidates.into_iter().next().map(|node| OwnNode { rival, ..node }))
    }

    /// Only its deployer knows the flags of a node that runs as etcd, but its socket is enough.
    fn as_etcd() -> impl Iterator<Item = OwnNode> {
        let directories = match std::env::var_os("ETCD_DATA_DIR") {
            Some(data) => vec![PathBuf::from(data)],
            None => ETCD_DATA.map(PathBuf::from).into(),
        };
        directories.into_iter().filter(|data| data.is_dir()).map(|data| {
            let origin = format!("the data directory {}", data.display());
            OwnNode { origin, data: vec![data], ..OwnNode::default() }
        })
    }

    /// Returns the data directory, if raftkv has run in it. The files of a real etcd do not count.
    pub fn used_directory(&self) -> Option<&Path> {
        // A directory that this user must not search does not count, because it may be a real etcd's.
        let has_files = |directory: PathBuf| paths::META_FILES.iter().any(|name| directory.join(name).exists());
        let is_used = |data: &&Path| [Layout::Flat, Layout::Member].iter().any(|it| has_files(it.node_dir(data)));
        self.data.iter().map(PathBuf::as_path).find(is_used)
    }

    /// Whether the settings make a node listen at this port of 127.0.0.1.
    pub fn has_loopback_port(&self, port: u16) -> bool {
        let mut addresses = self.addresses.iter().chain(&self.listeners).filter_map(|text| Address::parse(text).ok());
        addresses.any(|address| {
            let is_here =
                address.ip().map_or(address.host == "localhost", |ip| ip.is_loopback() || ip.is_unspecified());
            is_here && address.port == port
        })
    }

    fn read(args: ServeArgs) -> Result<OwnNode, ConfigError> {
        let origin = match &args.config {
            Some(file) => format!("the settings in {}", file.display()),
            None => "the node's RAFTKV_ variables".to_owned(),
        };
        let has_given_addresses = args.config.is_some() || args.settings.peers.is_some();
        let shared = MergedSettings::read(args)?;
        // The id may be known only to the node's service.
        let (id, typed) = of_this_node(&shared).map_or((None, shared), |(id, own)| (Some(id), own));
        let mut members = match &typed.settings.peers {
            Some(Peers(members)) => members.clone(),
            None => members(id.unwrap_or(NodeId(0)), &typed, &mut Vec::new())?,
        };
        members.sort_by_key(|member| Some(member.id) != id);
        let ids = members.iter().map(|member| member.id).filter(|member| id.is_none_or(|id| id == *member));
        let data_of = |id| {
            paths::path(&typed, "data", typed.settings.data.as_ref()?, id, paths::holds_data, &mut Vec::new()).ok()
        };
        let listeners = unquoted(typed.settings.listen_client.as_deref().unwrap_or_default());
        Ok(OwnNode {
            origin,
            is_identified: id.is_some(),
            has_given_addresses,
            rival: None,
            data: ids.filter_map(data_of).collect(),
            addresses: members.into_iter().map(|member| member.client_address).collect(),
            listeners: items(listeners).into_iter().map(str::to_owned).collect(),
        })
    }
}
