//! What etcd's flags say about a node and its cluster.

use std::path::PathBuf;

use client::Address;

/// The validated flags of a node that was started as etcd. No list is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdMember {
    /// `--data-dir`. The node's own files are in [`Config::data`](super::Config::data).
    pub data_dir: PathBuf,
    pub peer_urls: Vec<Url>,
    pub client_urls: Vec<Url>,
    /// Sorted by [`Url::first`]. The list need not have this member.
    pub initial_cluster: Vec<InitialMember>,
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
    /// `host:port`.
    pub address: String,
}

impl Url {
    /// Returns the URL at which other nodes dial a member that has `urls`.
    pub fn first(urls: &[Url]) -> &Url {
        urls.iter().min_by_key(|url| &url.address).expect("a member has a URL")
    }

    pub fn host(&self) -> &str {
        Address::parse(&self.address).map_or("", |address| address.host)
    }
}
