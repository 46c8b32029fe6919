//! The certificates thread: reloads the files when they change, and ends the trust in former authorities (C-58). It may wait for
//! files, name servers and other nodes.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use engine::limits;
use engine::time::Span;
use log::info;
use mio::{Events, Interest, Poll, Token};
use protocol::{ClusterId, NodeId};

use super::process::Process;
use super::settings::TlsConfig;
use crate::logging::complaints::Complaints;
use crate::net::stream::Stream;
use crate::net::tls::{Contents, Credentials, FileError, Files, Mode};
use crate::system;

/// The credentials in use, shared by all threads that shake hands.
pub(super) struct Certificates {
    /// Held throughout a change, so that SIGHUP and the thread take turns.
    files: Mutex<Files>,
    /// See [`TlsConfig::host`].
    host: Option<String>,
    /// Held only to copy or to set.
    state: Mutex<State>,
}

/// The credentials, and how their renewal goes.
#[derive(Clone)]
pub(super) struct State {
    pub(super) credentials: Arc<Credentials>,
    pub(super) reloads: u64,
    /// Why the files on the disk are not the ones in use.
    pub(super) failure: Option<FileError>,
    /// A member for whose sake former authorities are trusted.
    awaited: Option<NodeId>,
}

/// Starts the thread, if TLS is on. Nobody waits for its end.
pub(super) fn spawn(process: Arc<Process>) -> io::Result<()> {
    let Some(certificates) = process.certificates.clone() else { return Ok(()) };
    let mut complaints = Complaints::default();
    let run = move || loop {
        std::thread::sleep(Duration::from_millis(limits::tls::FILES_LOOK_MS));
        certificates.reload(None);
        certificates.retire_former(&process);
        certificates.notes().into_iter().for_each(|note| complaints.say(system::now(), note));
    };
    std::thread::Builder::new().name("certificates".to_owned()).spawn::<_, ()>(run).map(drop)
}

impl Certificates {
    pub(super) fn new(config: &TlsConfig) -> Certificates {
        let state = State { credentials: config.credentials.clone(), reloads: 0, failure: None, awaited: None };
        Certificates { files: Mutex::new(config.files.clone()), host: config.host.clone(), state: Mutex::new(state) }
    }

    pub(super) fn state(&self) -> State {
        lock(&self.state).clone()
    }

    /// For the next handshake.
    pub(super) fn credentials(&self) -> Arc<Credentials> {
        lock(&self.state).credentials.clone()
    }

    /// Begins to connect to another node, with TLS from `prefer` on.
    pub(super) fn dial(&self, address: SocketAddr) -> io::Result<Stream> {
        let (stream, credentials) = (Stream::dial(address)?, self.credentials());
        if credentials.policy.mode < Mode::Prefer {
            return Ok(stream);
        }
        credentials.dial(stream)
    }

    /// What needs an operator, for the status and the text log.
    pub(super) fn notes(&self) -> Vec<String> {
        let State { credentials, failure, awaited, .. } = self.state();
        let notes = [
            credentials.material.validity.warning((system::wall_clock_ms() / 1000) as i64),
            failure.map(|error| format!("the TLS files have changed and are not loaded: {error}")),
            awaited.map(|node| {
                format!("a former TLS authority stays trusted until node {node} has shown a new certificate")
            }),
        ];
        notes.into_iter().flatten().collect()
    }

    /// Takes the files if they have changed and match each other. `named`: where they are from now on.
    pub(super) fn reload(&self, named: Option<&Files>) {
        let mut files = lock(&self.files);
        if let Some(named) = named {
            files.clone_from(named);
        }
        let renewed = renew(&self.credentials(), &files, self.host.as_deref());
        if !matches!(renewed, Ok(Some(_))) {
            let lists = files.crl.as_deref().filter(|_| renewed.is_err());
            if let Some(credentials) = self.credentials().with_newer_lists(lists) {
                lock(&self.state).credentials = Arc::new(credentials);
            }
        }
        lock(&self.state).failure = renewed.as_ref().err().cloned();
        if let Ok(Some(credentials)) = renewed {
            info!("reloaded the TLS files; the certificate is valid until {}", credentials.material.validity.end());
            let mut state = lock(&self.state);
            (state.credentials, state.awaited) = (Arc::new(credentials), None);
            state.reloads += 1;
        }
    }

    /// Open connections show no new certificate, so each member is asked for a handshake.
    fn retire_former(&self, process: &Process) {
        let credentials = self.credentials();
        // A node that waits to join does not know the members yet.
        if credentials.former_authorities() == 0 || process.published.cluster() == ClusterId(0) {
            return;
        }
        let members = process.published.members();
        let mut others = members.iter().filter(|member| member.id != process.config.id);
        let awaited = others.find(|member| !is_renewed(&credentials, &member.peer_address)).map(|member| member.id);
        let _turn = lock(&self.files);
        if !Arc::ptr_eq(&credentials, &self.credentials()) {
            return;
        }
        lock(&self.state).awaited = awaited;
        if awaited.is_none() {
            let retired = Arc::new(credentials.without_former());
            lock(&self.state).credentials = retired;
            info!("all members have a certificate from tls-ca: former authorities are no longer trusted");
        }
    }
}

/// None: the files are those in use.
fn renew(credentials: &Credentials, files: &Files, host: Option<&str>) -> Result<Option<Credentials>, FileError> {
    let contents = Contents::read(files)?;
    if contents == credentials.material.contents {
        return Ok(None);
    }
    let material = contents.check(&credentials.policy.cluster_name)?;
    if let Some(host) = host.filter(|host| credentials.material.is_valid_for(host) && !material.is_valid_for(host)) {
        let why = format!(
            "the certificate no longer names {host}, so clients would refuse it; issue it with `--host {host}`, or restart the node \
             if that is intended"
        );
        return Err(FileError { key: "tls-cert", path: files.cert.clone(), why });
    }
    Ok(Some(credentials.renewed(material)))
}

/// Whether the node at `address` presents a certificate of a current authority.
fn is_renewed(credentials: &Credentials, address: &str) -> bool {
    let stream =
        address.to_socket_addrs().into_iter().flatten().find_map(|address| shake_hands(credentials, address).ok());
    stream.as_ref().and_then(Stream::tls).is_some_and(|session| credentials.is_current(session.chain()))
}

fn shake_hands(credentials: &Credentials, address: SocketAddr) -> io::Result<Stream> {
    let deadline = system::now() + Span::millis(limits::PEER_GREETING_MS);
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1));
    let mut stream = credentials.dial(Stream::dial(address)?)?;
    poll.registry().register(stream.source(), Token(0), Interest::READABLE | Interest::WRITABLE)?;
    while system::now() < deadline {
        poll.poll(&mut events, Some(deadline.since(system::now()).into()))?;
        if stream.establish()? {
            return Ok(stream);
        }
    }
    Err(ErrorKind::TimedOut.into())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
