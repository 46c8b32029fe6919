//! TLS and login of a load's connections.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use client::{Access, Address, Transport};
use mio::net::TcpStream;

use crate::load::resolve;

/// Opens connections. The default has neither TLS nor a login.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dialer {
    pub(super) access: Access,
    /// The host that each address was resolved from, which its certificate must name.
    hosts: BTreeMap<SocketAddr, String>,
}

impl Dialer {
    pub(crate) fn new<'a>(access: &Access, endpoints: impl Iterator<Item = &'a str>) -> Self {
        let host = |endpoint| Some((resolve(endpoint).ok()?, Address::parse(endpoint).ok()?.host.to_owned()));
        Self { access: access.clone(), hosts: endpoints.filter_map(host).collect() }
    }

    /// Begins to connect.
    pub(super) fn dial(&self, address: SocketAddr) -> io::Result<Transport<TcpStream>> {
        let host = self.hosts.get(&address).cloned().unwrap_or_else(|| address.ip().to_string());
        Transport::connect(&self.access, &host, address, TcpStream::connect)
    }
}
