//! Gives the connection loop its sockets, its clock and the state of the process.

use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::account::TLS_BYTES;
use base::mailbox::{Parking, Sender};
use base::metrics::{Counter, Recorder};
use base::time::Time;
use engine::node::download::BackupPart;
use engine::replica::ConnectionId;
use engine::service::{Caller, Login, PendingLogin, Refusal, Tag, Verification};
use front::{Accepted, BackupRead, Closed, Connections, Host, NewPassword, Queued, Received};
use health::Vitals;
use log::info;
use mio::Poll;
use protocol::members::Members;
use protocol::password::PasswordHash;
use protocol::reply::{NodeStatus, Reason};
use protocol::request::LogLevel;

use super::discarding::Discarding;
use crate::background::Task;
use crate::net::accept::Listeners;
use crate::net::keepalive::Keepalive;
use crate::net::peer::PeerConnection;
use crate::net::port::Port;
use crate::net::refusals::Cause;
use crate::net::sockets::Sockets;
use crate::net::stream::{Origin, Stream};
use crate::net::tls::Session;
use crate::runtime::bulk_worker::{Download, PartRequest};
use crate::runtime::connections::socket_buffers;
use crate::runtime::passwords::{Attempt, Passwords, caller_of};
use crate::runtime::plumbing::threads::ThreadHandle;
use crate::runtime::reporter::Reporter;
use crate::runtime::shared::process::Process;
use crate::runtime::shared::queries::Reported;
use crate::{limits, logging, system};

/// The result of work that another thread has done for a connection.
pub(super) enum Finished {
    Login(PendingLogin, Verification),
    Hash(ConnectionId, Tag, Option<PasswordHash>),
    BackupRead(BackupRead, Result<BackupPart, String>),
    Report(ConnectionId, Tag, Reported),
}

pub(super) struct IoHost {
    /// The number of the io thread.
    pub(super) number: u16,
    pub(super) process: Arc<Process>,
    reporter: Arc<Reporter>,
    passwords: Arc<Passwords>,
    pub(super) sockets: Sockets<Stream>,
    pub(super) discarding: Discarding,
    pub(super) recorder: Recorder,
    /// Passes downloads of snapshots to the bulk worker, which has the files.
    pub(super) backups: Sender<Vec<Download>>,
    /// Each connection has at most one login or query in flight, and each call one read or hash, which bounds the channel.
    finished: (crossbeam_channel::Sender<Finished>, crossbeam_channel::Receiver<Finished>),
    parking: Arc<Parking>,
}

impl IoHost {
    pub(super) fn new(
        number: u16,
        handle: &ThreadHandle<Poll>,
        listeners: Listeners,
        backups: Sender<Vec<Download>>,
        reporter: Arc<Reporter>,
        passwords: Arc<Passwords>,
    ) -> io::Result<IoHost> {
        let process = reporter.process.clone();
        let (sockets, recorder) = (Sockets::new(handle.wait.registry().try_clone()?, listeners)?, process.recorder());
        let (finished, parking) = (crossbeam_channel::unbounded(), handle.parking.clone());
        Ok(IoHost {
            number,
            process,
            reporter,
            passwords,
            sockets,
            discarding: Discarding::default(),
            recorder,
            backups,
            finished,
            parking,
        })
    }

    /// Adds a new client's socket to the poll, and hands it to the connection loop.
    pub(super) fn register(&mut self, now: Time, stream: Stream, connections: &mut Connections) -> io::Result<()> {
        self.recorder.count(Counter::ClientConnections);
        self.recorder.add(Counter::ClientConnectionsPlain, (stream.origin() == Origin::Plain).into());
        let protocol = stream.port().protocol().expect("io threads listen only at ports for clients");
        let (caller, needs_restricted_default) = (caller_of(&stream), self.process.needs_restricted_default(&stream));
        // The certificates are held as they were sent, and the names in them once more.
        let tls_bytes = |session: &Session| TLS_BYTES + 2 * session.chain().iter().map(|der| der.len()).sum::<usize>();
        let transport_bytes = stream.tls().map_or(0, tls_bytes);
        let id = stream
            .bound_buffers(self.process.published.clients.limit())
            .and_then(|()| self.sockets.insert(Some(Keepalive::CLIENT), stream).map_err(|(error, _)| error));
        let id = id.inspect_err(|_| self.count_closed())?;
        let accepted = Accepted { id, protocol, caller, needs_restricted_default };
        connections.make_way_for(&accepted, transport_bytes, self);
        if !connections.admit(now, accepted, transport_bytes) {
            self.recorder.count(Counter::ClientConnectionsRefused);
            let what = || "turned a connection away, because the memory for them is used up (client-bytes)".to_owned();
            self.process.gauges.refusals.refused(now, Port::Clients, Cause::Limit, 1, what);
        }
        Ok(())
    }

    pub(super) fn has_finished(&self) -> bool {
        !self.finished.1.is_empty()
    }

    pub(super) fn next_finished(&self) -> Option<Finished> {
        self.has_finished().then(|| self.finished.1.try_recv().ok())?
    }

    /// Returns a function by which another thread hands its result to this one.
    fn callback<T, F: FnOnce(T) -> Finished + Send>(&self, wrap: F) -> impl FnOnce(T) + Send + use<T, F> {
        let (sender, parking) = (self.finished.0.clone(), self.parking.clone());
        move |result| {
            if sender.send(wrap(result)).is_ok() {
                parking.notify();
            }
        }
    }

    pub(super) fn count_closed(&self) {
        self.process.gauges.clients[usize::from(self.number)].fetch_sub(1, Ordering::Relaxed);
    }
}

impl Host for IoHost {
    fn now(&self) -> Time {
        system::now()
    }

    fn receive(&mut self, id: ConnectionId, into: &mut [u8]) -> io::Result<Received> {
        self.sockets[id].receive(into)
    }

    fn has_partial_input(&self, id: ConnectionId) -> bool {
        self.sockets[id].tls().is_some_and(Session::is_inside_record)
    }

    fn send(&mut self, id: ConnectionId, bytes: &[u8]) -> io::Result<usize> {
        self.sockets[id].write(bytes)
    }

    fn queued(&self, id: ConnectionId) -> Queued {
        let [input, output] = socket_buffers::held(&self.sockets[id]);
        Queued { input, output }
    }

    fn unsent(&self, id: ConnectionId) -> usize {
        system::unsent_bytes(self.sockets[id].as_fd()).unwrap_or(0)
    }

    fn unacknowledged(&self, id: ConnectionId) -> usize {
        system::unacknowledged_bytes(self.sockets[id].as_fd()).unwrap_or(0)
    }

    fn close(&mut self, id: ConnectionId, how: Closed<'_>) {
        let Some((mut stream, _)) = self.sockets.take(id) else { return };
        if matches!(how, Closed::Early) {
            return self.begin_discarding(stream);
        }
        self.count_closed();
        let refusals = &self.process.gauges.refusals;
        match how {
            Closed::OtherProtocol(bytes) => refusals.wrong_protocol(system::now(), Cause::of(bytes), &mut stream),
            Closed::Peer => refusals.closed(system::now(), Port::Clients, Cause::OtherPort, &stream),
            // Each waiting download holds a buffer, so new downloads are closed when too many wait for the bulk worker.
            Closed::Backup { caller, received, unsent } if self.backups.batch().len() < limits::BACKUPS_WAITING_MAX => {
                self.backups
                    .batch()
                    .push(Download::Connection(PeerConnection::taken_over(stream, received, unsent), caller));
            }
            Closed::Aborted => drop(stream.abort()),
            Closed::Backup { .. } | Closed::Done | Closed::Early => {}
        }
    }

    fn verify(&mut self, Login { pending, name, password }: Login) -> Option<Verification> {
        let address = caller_of(&self.sockets[pending.connection]).address;
        let report = self.callback(move |result| Finished::Login(pending, result));
        self.passwords.verify(system::now(), Attempt { name, password, address }, report)
    }

    fn hash_password(&mut self, new: NewPassword) {
        let (id, tag) = (new.connection, new.call.tag);
        let address = caller_of(&self.sockets[id]).address;
        self.passwords.hash_new(address, new, self.callback(move |hash| Finished::Hash(id, tag, hash)));
    }

    fn read_backup(&mut self, read: BackupRead) {
        let wanted = read.wanted.clone();
        let report = Box::new(self.callback(move |part| Finished::BackupRead(read, part)));
        self.backups.batch().push(Download::Part(PartRequest { wanted, report }));
    }

    fn diagnose(&mut self, id: ConnectionId, tag: Tag, caller: &Caller, query: &str) -> Result<(), Refusal> {
        if query.len() > limits::diagnostics::QUERY_BYTES_MAX {
            return Err(Refusal::invalid(Reason::KeyTooLarge, "the query is longer than any key"));
        }
        let query = query.parse().map_err(|why: String| Refusal::invalid(Reason::Unsupported, why))?;
        self.process.queries.ask(query, caller.clone(), self.callback(move |report| Finished::Report(id, tag, report)))
    }

    fn status(&self) -> NodeStatus {
        self.reporter.status(system::now())
    }

    fn vitals(&self) -> Vitals {
        self.reporter.vitals(system::now())
    }

    fn state_bytes_max(&self) -> u64 {
        self.process.published.memory.keys_max()
    }

    fn members(&self) -> Members {
        self.process.members(system::now())
    }

    fn metrics(&self) -> String {
        self.reporter.metrics(system::now()) + &self.reporter.etcd_metrics()
    }

    fn log_level(&mut self, request: LogLevel<'_>) -> Result<String, String> {
        let filter = match request {
            LogLevel::Show => return Ok(logging::filter().to_string()),
            LogLevel::Reset => logging::reset_filter(),
            LogLevel::Change(directives) => logging::change_filter(directives).map_err(|error| error.to_string())?,
        };
        info!("a client changed what is logged: {filter}");
        Ok(filter.to_string())
    }

    fn snapshot_failure(&self) -> Option<String> {
        self.process.background.failure(Task::TakeSnapshot)
    }
}
