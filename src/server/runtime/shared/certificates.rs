//! The TLS credentials in use, and their replacement when the files change (C-58).

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use base::caution;
use base::cautions::{self, Caution};
use log::{info, warn};
use protocol::NodeId;

use super::settings::{CertifiedHosts, TlsConfig};
use crate::logging::lock;
use crate::net::stream::Stream;
use crate::net::tls::{self, Contents, Credentials, FileError, Files};
use crate::system;

/// The credentials in use, shared by all threads that perform TLS handshakes.
pub(in crate::runtime) struct Certificates {
    /// Held throughout a change, to serialise SIGHUP reloads with the certificates thread.
    files: Mutex<Files>,
    hosts: CertifiedHosts,
    /// Held only briefly, to copy or replace the state.
    state: Mutex<State>,
    /// The number of times that the revocation lists have changed. It changes under the lock of `state`, which provides
    /// the memory ordering.
    list_changes: AtomicU64,
}

/// The current credentials and the status of their renewal.
#[derive(Clone)]
pub(in crate::runtime) struct State {
    pub(in crate::runtime) credentials: Arc<Credentials>,
    pub(in crate::runtime) reloads: u64,
    /// The error that prevents changed TLS files from being loaded.
    pub(in crate::runtime) failure: Option<String>,
    /// A member that has not yet presented a new certificate. Former CAs stay trusted while there is such a member.
    awaited: Option<NodeId>,
    /// The serial numbers that earlier lists had, and the current ones lack.
    readmitted: BTreeSet<Vec<u8>>,
}

impl Certificates {
    pub(in crate::runtime) fn new(config: &TlsConfig) -> Certificates {
        let state = State {
            credentials: config.credentials.clone(),
            reloads: 0,
            failure: None,
            awaited: None,
            readmitted: BTreeSet::new(),
        };
        Certificates {
            files: Mutex::new(Files { crls: config.files.lists(), ..config.files.clone() }),
            hosts: config.hosts.clone(),
            state: Mutex::new(state),
            list_changes: AtomicU64::new(0),
        }
    }

    pub(in crate::runtime) fn state(&self) -> State {
        lock(&self.state).clone()
    }

    /// Returns the credentials to use for the next handshake.
    pub(in crate::runtime) fn credentials(&self) -> Arc<Credentials> {
        lock(&self.state).credentials.clone()
    }

    #[inline]
    pub(in crate::runtime) fn list_changes(&self) -> u64 {
        self.list_changes.load(Ordering::Relaxed)
    }

    /// Starts connecting to another node with TLS. `listed` is its `host:port`, which resolves to `address`.
    pub(in crate::runtime) fn dial(&self, listed: &str, address: SocketAddr) -> io::Result<Stream> {
        let credentials = self.credentials();
        let stream = match credentials.policy.restrictions.own_source {
            Some(source) if source.is_ipv4() == address.is_ipv4() => Stream::dial_from(source, address)?,
            _ => Stream::dial(address)?,
        };
        credentials.dial(stream, listed)
    }

    /// Restricts a caller at the peer port to the pages if its certificate is only a client's (C-253). Fails if the
    /// certificate is not even that.
    pub(in crate::runtime) fn check_caller(&self, stream: &mut Stream) -> io::Result<()> {
        let credentials = self.credentials();
        let Err(error) = credentials.check_caller(stream) else { return Ok(()) };
        let error = io::Error::other(error);
        if !credentials.may_read_pages(stream) {
            return Err(error);
        }
        stream.restrict_to_pages(tls::explain(&error));
        Ok(())
    }

    /// Returns warnings for the operator, which appear in the status and the server log.
    pub(in crate::runtime) fn notes(&self) -> Vec<String> {
        let State { credentials, failure, awaited, .. } = self.state();
        let notes = [
            credentials.material.validity.warning((system::wall_clock_ms() / 1000) as i64),
            failure.map(|error| format!("the TLS files have changed and could not be loaded: {error}")),
            awaited.map(|node| format!("a former CA stays trusted until node {node} has presented a new certificate")),
        ];
        notes.into_iter().flatten().collect()
    }

    /// Loads the TLS files if they have changed and are consistent. If `named` is given, its paths replace the current paths.
    pub(in crate::runtime) fn reload(&self, named: Option<&Files>) {
        let mut files = lock(&self.files);
        if let Some(named) = named {
            files.clone_from(named);
        }
        // A list that was found counts as named from now on. Otherwise it would revoke nothing while it is being replaced.
        files.crls = files.lists();
        let renewed = renew(&self.credentials(), &files, &self.hosts);
        if !matches!(renewed, Ok(Some(_))) {
            let lists = renewed.is_err().then_some(&*files);
            if let Some(credentials) = self.credentials().with_newer_lists(lists) {
                self.replace(credentials);
            }
        }
        lock(&self.state).failure = renewed.as_ref().err().map(|error| files.describe(error));
        if let Ok(Some(credentials)) = renewed {
            let expiry = credentials.material.validity.expiry((system::wall_clock_ms() / 1000) as i64);
            info!("reloaded the TLS files; the earliest of their certificates {expiry}");
            credentials.material.warnings.iter().for_each(|warning| warn!("{}", files.describe(warning)));
            self.replace(credentials);
            let mut state = lock(&self.state);
            state.awaited = None;
            state.reloads += 1;
        }
    }

    /// Puts new credentials in force. The caller holds the lock of `files`.
    fn replace(&self, credentials: Credentials) {
        let has_other_lists = !credentials.has_lists_of(&self.credentials());
        let revoked = credentials.revoked_serials().count();
        let (before, kept) = (self.credentials(), BTreeSet::from_iter(credentials.revoked_serials()));
        let mut state = lock(&self.state);
        // A warning that the operator has dismissed does not return.
        let reported = cautions::is_raised(Caution::ShrunkRevocations).then(|| std::mem::take(&mut state.readmitted));
        let earlier = reported.iter().flatten().map(Vec::as_slice).chain(before.revoked_serials());
        state.readmitted = earlier.filter(|serial| !kept.contains(serial)).map(<[u8]>::to_vec).collect();
        match state.readmitted.first() {
            None => cautions::clear(Caution::ShrunkRevocations),
            Some(_) if reported.as_ref() == Some(&state.readmitted) => {}
            Some(first) => caution!(
                ShrunkRevocations,
                "the new revocation lists lack {} of the serial numbers that were revoked, such as 0x{}, so those \
                 certificates are admitted again if their CA is still trusted; if that is not intended, install the \
                 complete lists of all CAs",
                state.readmitted.len(),
                hex::encode_upper(first)
            ),
        }
        state.credentials = Arc::new(credentials);
        if has_other_lists {
            self.list_changes.fetch_add(1, Ordering::Relaxed);
            info!("revoked certificates: {revoked}");
        }
    }

    /// Stops trusting the old CAs, unless a member is still `awaited`. The members were checked against `checked`, so
    /// nothing happens if other credentials have come into force since.
    pub(in crate::runtime) fn retire_former(&self, checked: &Arc<Credentials>, awaited: Option<NodeId>) {
        let _turn = lock(&self.files);
        if !Arc::ptr_eq(checked, &self.credentials()) {
            return;
        }
        lock(&self.state).awaited = awaited;
        if awaited.is_none() {
            self.replace(checked.without_former());
            info!("all members have a certificate from a current CA: former CAs are no longer trusted");
        }
    }
}

/// Builds new credentials from the files. Returns `None` if the files are unchanged.
fn renew(credentials: &Credentials, files: &Files, hosts: &CertifiedHosts) -> Result<Option<Credentials>, FileError> {
    let contents = Contents::read(files)?;
    if contents == credentials.material.contents {
        return Ok(None);
    }
    let old = &credentials.material;
    let material = contents.check_after(old, &credentials.policy.nodes)?;
    let node_cert = files.node.as_ref().map(|(own, _)| ("tls-cert", &own.cert));
    let server_cert = files.server.as_ref().map(|own| ("tls-server-cert", &own.cert)).or(node_cert);
    let for_clients = hosts.for_clients.as_ref().filter(|host| old.is_valid_for(host) && !material.is_valid_for(host));
    let for_peers = hosts.for_peers.as_ref().filter(|host| old.is_node_of(host) && !material.is_node_of(host));
    for (lost, cert, others) in [(for_clients, server_cert, "clients"), (for_peers, node_cert, "nodes")] {
        let Some((host, (key, path))) = lost.zip(cert) else { continue };
        let why = format!(
            "the certificate no longer names {host}, so {others} would refuse it; issue it with `--host {host}`, or restart the node \
             if that is intended"
        );
        return Err(FileError { key, path: path.clone(), why, valid_at: None });
    }
    Ok(Some(credentials.renewed(material)))
}
