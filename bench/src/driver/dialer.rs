//! Opens a load's connections, with TLS and login if configured.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use client::{Access, Address, Transport};
use mio::net::TcpStream;

use crate::load::resolve;

/// Opens connections. The default has neither TLS nor a login.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dialer {
    access: Access,
    /// The host name that each address was resolved from. The server's certificate must match it.
    hosts: BTreeMap<SocketAddr, String>,
}

impl Dialer {
    pub(crate) fn new<'a>(access: &Access, endpoints: impl Iterator<Item = &'a str>) -> Self {
        let host = |endpoint| Some((resolve(endpoint).ok()?, Address::parse(endpoint).ok()?.host.to_owned()));
        Self { access: access.clone(), hosts: endpoints.filter_map(host).collect() }
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// Starts a non-blocking connect.
    pub(crate) fn dial(&self, address: SocketAddr) -> io::Result<Transport<TcpStream>> {
        let host = self.hosts.get(&address).cloned().unwrap_or_else(|| address.ip().to_string());
        Transport::connect(&self.access, &host, address, TcpStream::connect)
    }
}
