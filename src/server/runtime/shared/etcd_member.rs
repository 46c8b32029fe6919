//! A node and its cluster, as etcd's flags describe them.

use std::net::IpAddr;
use std::path::PathBuf;

use datadir::enrol::Flags;
use migration_node::takeover::FormerMember;
use protocol::address::Address;
use protocol::configuration::Configuration;
use protocol::roster::{self, Description};

use crate::net::tls::is_loopback;

/// The validated flags of a node that was started as etcd. No list is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdMember {
    /// `--data-dir`. The node's own files are in [`Config::data`](crate::runtime::Config::data).
    pub data_dir: PathBuf,
    /// `--wal-dir`, which matters only for a takeover.
    pub wal_dir: Option<PathBuf>,
    pub peer_urls: Vec<Url>,
    /// The address in `--initial-advertise-peer-urls`, if that is given. The data directory may outrank it (C-134).
    pub advertised: Option<String>,
    /// Whether `peer_urls` come from the data directory, and differ from what the flags last gave.
    pub is_updated: bool,
    /// `--listen-peer-urls`.
    pub peer_listeners: Vec<Url>,
    pub client_urls: Vec<Url>,
    /// Sorted by [`Url::first`]. The list need not have this member.
    pub initial_cluster: Vec<InitialMember>,
    /// The address that `initial_cluster` has for this member's name, if it lacks that of `peer_urls`.
    pub alias: Option<String>,
    /// `--initial-cluster-token`.
    pub token: String,
    /// Whether `--initial-cluster-state` is `existing`.
    pub is_existing: bool,
    pub forces_new_cluster: bool,
    pub learners_max: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    pub name: String,
    pub peer_urls: Vec<Url>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// The URL as it was given.
    pub text: String,
    pub is_https: bool,
    /// `host:port`, in lower case.
    pub address: String,
}

impl EtcdMember {
    pub fn formation(&self) -> Flags {
        let address = |urls: &[Url]| Url::first(urls).address.clone();
        Flags {
            own: address(&self.peer_urls),
            initial_cluster: self.initial_cluster.iter().map(|member| address(&member.peer_urls)).collect(),
            advertised: self.advertised.clone(),
            alias: self.alias.clone(),
            token: self.token.clone(),
            is_existing: self.is_existing,
            forces_new_cluster: self.forces_new_cluster,
            is_on_loopback: self.is_on_loopback(),
        }
    }

    /// The member that a real etcd was with these flags.
    pub fn former<'a>(&'a self, name: &'a str) -> FormerMember<'a> {
        let peer_address = &Url::first(&self.peer_urls).address;
        FormerMember { data: &self.data_dir, wal: self.wal_dir.as_deref(), name, peer_address }
    }

    /// Whether the peer URLs are on loopback. The default URL proves that only together with the listeners, because a
    /// member of a cluster of several hosts has it too once its `--initial-*` flags and its data are gone (C-135).
    fn is_on_loopback(&self) -> bool {
        let is_local = |url: &Url| is_loopback(url.host());
        let is_wildcard = |url: &Url| url.host().parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        let listens_locally = self.peer_listeners.iter().all(|url| is_local(url) && !is_wildcard(url));
        self.peer_urls.iter().all(is_local) && (self.advertised.is_some() || listens_locally)
    }

    /// Whether this member's own peer URLs have `https`.
    pub fn has_peer_tls(&self) -> bool {
        Url::first(&self.peer_urls).is_https
    }

    /// Whether the peer at `address` is to be dialled with TLS (C-121). The flags count until `listed` has URLs.
    pub fn dials_with_tls(&self, listed: &Configuration, address: &str) -> bool {
        let initial = self.initial_cluster.iter().flat_map(|member| &member.peer_urls).map(|url| &url.text);
        let listed = listed.roster.listings.iter().flat_map(|listing| &listing.description.peer_urls);
        let has_list = listed.clone().next().is_some();
        let known = listed.chain(initial.clone().filter(|_| !has_list));
        // A cluster may have got TLS by a restart of all members, without MemberUpdate. Its list must not undo that.
        let is_outdated = is_https(known.clone(), &Url::first(&self.peer_urls).address) != Some(true);
        let keeps_tls = self.has_peer_tls() && (is_outdated || is_https(initial, address) == Some(true));
        keeps_tls || is_https(known, address).unwrap_or(self.has_peer_tls())
    }

    /// The description that the member publishes about itself.
    pub fn description(&self, name: &str) -> Description {
        let texts = |urls: &[Url]| urls.iter().map(|url| url.text.clone()).collect();
        Description { name: name.to_owned(), peer_urls: texts(&self.peer_urls), client_urls: texts(&self.client_urls) }
    }
}

impl Url {
    /// Returns the URL that the cluster records as the address of a member that has `urls`.
    pub fn first(urls: &[Url]) -> &Url {
        urls.iter().min_by_key(|url| &url.address).expect("a member has a URL")
    }

    pub fn host(&self) -> &str {
        Address::parse(&self.address).map_or("", |address| address.host)
    }
}

/// Whether the URL with this address has `https`, if it is among `urls`.
fn is_https<'a>(mut urls: impl Iterator<Item = &'a String>, address: &str) -> Option<bool> {
    let url = urls.find(|url| roster::address(url).is_some_and(|own| own == address))?;
    Some(url.to_ascii_lowercase().starts_with("https:"))
}
