//! A node and its cluster, as etcd's flags describe them.

use std::path::PathBuf;

use client::Address;
use datadir::enrol::Flags;
use protocol::roster::Description;

/// The validated flags of a node that was started as etcd. No list is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdMember {
    /// `--data-dir`. The node's own files are in [`Config::data`](super::Config::data).
    pub data_dir: PathBuf,
    pub peer_urls: Vec<Url>,
    /// The address in `--initial-advertise-peer-urls`, if that is given. The data directory may outrank it (C-134).
    pub advertised: Option<String>,
    /// Whether `peer_urls` come from the data directory, and differ from what the flags last gave.
    pub is_updated: bool,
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
        }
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
