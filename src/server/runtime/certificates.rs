//! The certificates thread reloads the TLS files when they change. After a CA rotation, a second thread ends the trust
//! in the old CAs (C-58). That one may block on name servers and other nodes, which must not delay a renewal (C-176).

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::caution;
use base::cautions::{self, Caution};
use client::Address;
use log::{info, warn};
use protocol::{ClusterId, NodeId};

use crate::logging::lock;
use crate::logging::throttle::LogThrottle;
use crate::net::blocking::Blocking;
use crate::net::port::Port;
use crate::net::stream::{Remote, Stream};
use crate::net::tls::{self, Contents, Credentials, FileError, Files};
use crate::runtime::connections::sources::Source;
use crate::runtime::shared::process::Process;
use crate::runtime::shared::settings::{CertifiedHosts, TlsConfig};
use crate::{limits, system};

/// The credentials in use, shared by all threads that perform TLS handshakes.
pub(super) struct Certificates {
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
pub(super) struct State {
    pub(super) credentials: Arc<Credentials>,
    pub(super) reloads: u64,
    /// The error that prevents changed TLS files from being loaded.
    pub(super) failure: Option<String>,
    /// A member that has not yet presented a new certificate. Former CAs stay trusted while there is such a member.
    awaited: Option<NodeId>,
    /// The serial numbers that earlier lists had, and the current ones lack.
    readmitted: BTreeSet<Vec<u8>>,
}

/// Starts the threads, if TLS is on. They are never joined.
pub(super) fn spawn(process: Arc<Process>) -> io::Result<()> {
    let Some(certificates) = process.certificates.clone() else { return Ok(()) };
    let of_retirement = certificates.clone();
    let retire = move || loop {
        std::thread::sleep(Duration::from_millis(limits::tls::FILES_POLL_MS));
        of_retirement.retire_former(&process);
    };
    std::thread::Builder::new().name("former-cas".to_owned()).spawn::<_, ()>(retire)?;
    let mut throttle = LogThrottle::default();
    let mut reloads = 0;
    let run = move || loop {
        std::thread::sleep(Duration::from_millis(limits::tls::FILES_POLL_MS));
        certificates.reload(None);
        // The line about a reload reads as an all-clear, so a warning after it is news again.
        let latest = lock(&certificates.state).reloads;
        if std::mem::replace(&mut reloads, latest) != latest {
            throttle = LogThrottle::default();
        }
        certificates.notes().into_iter().for_each(|note| throttle.warn(system::now(), note));
    };
    std::thread::Builder::new().name("certificates".to_owned()).spawn::<_, ()>(run).map(drop)
}

impl Process {
    /// Whether this node uses TLS towards the peer at `address`, whose name is not resolved yet (C-54, C-121).
    pub(super) fn dials_with_tls(&self, address: &str) -> bool {
        let is_able = self.config.tls.as_ref().is_some_and(|tls| tls.credentials.can_dial());
        is_able && self.config.etcd.as_ref().is_none_or(|own| own.dials_with_tls(&self.published.listed(), address))
    }
}

impl Certificates {
    pub(super) fn new(config: &TlsConfig) -> Certificates {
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

    pub(super) fn state(&self) -> State {
        lock(&self.state).clone()
    }

    /// Returns the credentials to use for the next handshake.
    pub(super) fn credentials(&self) -> Arc<Credentials> {
        lock(&self.state).credentials.clone()
    }

    #[inline]
    pub(super) fn list_changes(&self) -> u64 {
        self.list_changes.load(Ordering::Relaxed)
    }

    /// Starts connecting to another node with TLS. `listed` is its `host:port`, which resolves to `address`.
    pub(super) fn dial(&self, listed: &str, address: SocketAddr) -> io::Result<Stream> {
        let credentials = self.credentials();
        let stream = match credentials.policy.restrictions.own_source {
            Some(source) if source.is_ipv4() == address.is_ipv4() => Stream::dial_from(source, address)?,
            _ => Stream::dial(address)?,
        };
        credentials.dial(stream, listed)
    }

    /// Restricts a caller at the peer port to the pages if its certificate is only a client's (C-253). Fails if the
    /// certificate is not even that.
    pub(super) fn check_caller(&self, stream: &mut Stream) -> io::Result<()> {
        let credentials = self.credentials();
        let Err(error) = credentials.check_caller(stream) else { return Ok(()) };
        let error = io::Error::other(error);
        if !credentials.may_read_pages(stream) {
            return Err(error);
        }
        stream.restrict_to_pages(tls::explain(&error));
        Ok(())
    }

    /// Returns the address and the certified hosts of an accepted caller, if its port compares the two (C-127).
    pub(super) fn source(&self, stream: &Stream, process: &Process) -> Option<Source> {
        let credentials = self.credentials();
        let is_checked = credentials.policy.restrictions.checked_sources.contains(&stream.port());
        let certificate = stream.tls().filter(|_| is_checked)?.chain().first()?;
        let Remote::At(remote) = stream.remote() else { return None };
        let mut hosts = tls::hosts(certificate);
        if stream.port() == Port::Peers && hosts.iter().any(|host| host.starts_with("*.")) {
            // Go gets all names of an address, but the system resolver only one, which for a pod may be that of another
            // service. The members' hosts that a wildcard covers stand in for the other names.
            let recorded = process.published.members();
            let listed = process.config.etcd.iter().flat_map(|own| &own.initial_cluster);
            let listed = listed.flat_map(|member| &member.peer_urls).map(|url| &url.address);
            let addresses = recorded.iter().map(|member| &member.peer_address).chain(listed);
            let of_members = addresses.filter_map(|address| Address::parse(address).ok()).map(|address| address.host);
            hosts.extend(of_members.filter(|host| credentials.admits_host(stream, host)).map(str::to_owned));
        }
        Some(Source { address: remote.ip(), hosts })
    }

    /// Returns warnings for the operator, which appear in the status and the server log.
    pub(super) fn notes(&self) -> Vec<String> {
        let State { credentials, failure, awaited, .. } = self.state();
        let notes = [
            credentials.material.validity.warning((system::wall_clock_ms() / 1000) as i64),
            failure.map(|error| format!("the TLS files have changed and could not be loaded: {error}")),
            awaited.map(|node| format!("a former CA stays trusted until node {node} has presented a new certificate")),
        ];
        notes.into_iter().flatten().collect()
    }

    /// Loads the TLS files if they have changed and are consistent. If `named` is given, its paths replace the current paths.
    pub(super) fn reload(&self, named: Option<&Files>) {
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

    /// Stops trusting the old CAs once every member has a certificate from a current CA. This needs a fresh handshake with each member,
    /// because an open connection still shows the certificate that it was opened with.
    fn retire_former(&self, process: &Process) {
        let credentials = self.credentials();
        // A node that waits to join does not know the members yet.
        if credentials.former_ca_count() == 0 || process.published.cluster() == ClusterId(0) {
            return;
        }
        let members = process.published.members();
        // Under etcd's flags, a member whose URL has `http` presents no certificate, and needs none to be dialled.
        let has_tls = |address: &str| process.config.etcd.is_none() || process.dials_with_tls(address);
        let mut others =
            members.iter().filter(|member| member.id != process.config.id && has_tls(&member.peer_address));
        let awaited = others
            .find(|member| !is_renewed(&credentials, &process.published.peer_addresses(member)))
            .map(|member| member.id);
        let _turn = lock(&self.files);
        if !Arc::ptr_eq(&credentials, &self.credentials()) {
            return;
        }
        lock(&self.state).awaited = awaited;
        if awaited.is_none() {
            self.replace(credentials.without_former());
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

/// Whether the node at `addresses` presents a certificate from a current CA.
fn is_renewed(credentials: &Credentials, addresses: &[String]) -> bool {
    let dial = |listed: &str, address| credentials.dial(Stream::dial(address)?, listed);
    let connection = Blocking::connect(addresses, dial, Duration::from_millis(engine::limits::PEER_GREETING_MS));
    connection.is_ok_and(|mut connection| {
        connection.stream().tls().is_some_and(|session| credentials.is_current(session.chain()))
    })
}
