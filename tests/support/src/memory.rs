//! A [`Host`] whose sockets are byte queues, for the simulator and for tests. There is no server process behind this host, so it has no
//! status and no server log.
//!
//! The unit tests of `front` compile this file as a module of their own, so it must use nothing else from this crate.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read};
use std::sync::Arc;

use base::limits::memory::Budgets;
use base::time::{Span, Time};
use engine::replica::{ConnectionId, Published};
use engine::service::{Caller, Identity, Login, Refusal, Tag, Verification};
use front::{BackupRead, Closed, Host, NewPassword, Queued, Received, Settings, redis};
use health::Vitals;
use protocol::NodeId;
use protocol::members::Members;
use protocol::password::{BCRYPT_COSTS, PasswordHash};
use protocol::reply::{NodeStatus, Reason};
use protocol::request::LogLevel;
use protocol::users::DEFAULT_NAME;

/// The settings of a single io thread without memory limits and timeouts.
pub fn unlimited(credits: u32) -> Settings {
    const YEAR: Span = Span::secs(365 * 24 * 60 * 60);
    let redis = redis::Settings { leader_wait: Span::millis(redis::limits::LEADER_WAIT_MS), ..Default::default() };
    Settings {
        node: NodeId(0),
        io_loop: 0,
        credits,
        budgets: Budgets::UNLIMITED,
        unsent_bytes_max: front::limits::CLIENT_OUT_BYTES_MAX,
        input_timeout: YEAR,
        login_timeout: YEAR,
        redis: Arc::new(redis::Shared::new(redis, Time(0), 0)),
        etcd: Arc::default(),
        counts: Default::default(),
        logs: Arc::default(),
        rates: Arc::default(),
        seed: 0,
        wall_clock: || 0,
    }
}

#[derive(Debug, Default)]
pub struct MemoryHost {
    pub now: Time,
    /// The sockets, by the slot of their connection.
    pub sockets: Vec<MemorySocket>,
    /// The state of the node's replica. Without it, the host knows no member and no password.
    pub published: Option<Arc<Published>>,
    /// See [`Vitals::hung_for`].
    pub hung_for: Option<u64>,
    /// The requests for parts of a snapshot file that have no result yet.
    pub backup_reads: Vec<BackupRead>,
    /// The hashes of new passwords that have not been delivered yet.
    pub hashes: Vec<(ConnectionId, Tag, PasswordHash)>,
}

#[derive(Debug, Default)]
pub struct MemorySocket {
    pub id: ConnectionId,
    /// Bytes that the client has sent and the server has not read.
    pub input: VecDeque<u8>,
    /// Bytes that the server has sent and the client has not read.
    pub output: Vec<u8>,
    /// The length of `output` at which the server's writes block.
    pub output_max: usize,
    pub has_partial_input: bool,
    /// The memory that the kernel would hold for the socket.
    pub queued: Queued,
    /// The bytes that have been sent, and that the client has not acknowledged.
    pub in_flight: usize,
    /// The client has closed the connection.
    pub is_shut_down: bool,
    /// The server has closed the connection.
    pub is_closed: bool,
}

impl MemoryHost {
    /// Opens a socket in the first free slot.
    pub fn connect(&mut self) -> &mut MemorySocket {
        let slot = self.sockets.iter().position(|socket| socket.is_closed).unwrap_or_else(|| {
            self.sockets.push(MemorySocket::default());
            self.sockets.len() - 1
        });
        let socket = &mut self.sockets[slot];
        let id = ConnectionId { slot: slot as u32, generation: socket.id.generation + 1 };
        *socket = MemorySocket { id, output_max: usize::MAX, ..MemorySocket::default() };
        socket
    }

    pub fn socket(&mut self, id: ConnectionId) -> &mut MemorySocket {
        let socket = &mut self.sockets[id.slot as usize];
        assert_eq!(socket.id, id, "the slot has another connection");
        socket
    }
}

impl Host for MemoryHost {
    fn now(&self) -> Time {
        self.now
    }

    fn receive(&mut self, id: ConnectionId, into: &mut [u8]) -> io::Result<Received> {
        let socket = self.socket(id);
        match socket.input.read(into)? {
            _ if socket.is_shut_down => Err(ErrorKind::ConnectionReset.into()),
            0 => Ok(Received::Nothing),
            n if socket.input.is_empty() => Ok(Received::All(n)),
            n => Ok(Received::More(n)),
        }
    }

    fn has_partial_input(&self, id: ConnectionId) -> bool {
        self.sockets[id.slot as usize].has_partial_input
    }

    fn send(&mut self, id: ConnectionId, bytes: &[u8]) -> io::Result<usize> {
        let socket = self.socket(id);
        match bytes.len().min(socket.output_max.saturating_sub(socket.output.len())) {
            _ if socket.is_shut_down => Err(ErrorKind::BrokenPipe.into()),
            0 => Err(ErrorKind::WouldBlock.into()),
            n => {
                socket.output.extend_from_slice(&bytes[..n]);
                Ok(n)
            }
        }
    }

    fn queued(&self, id: ConnectionId) -> Queued {
        self.sockets[id.slot as usize].queued
    }

    fn unsent(&self, id: ConnectionId) -> usize {
        self.queued(id).output
    }

    fn unacknowledged(&self, id: ConnectionId) -> usize {
        self.queued(id).output + self.sockets[id.slot as usize].in_flight
    }

    fn close(&mut self, id: ConnectionId, _: Closed<'_>) {
        self.socket(id).is_closed = true;
    }

    fn verify(&mut self, Login { name, password, .. }: Login) -> Option<Verification> {
        let Some(published) = &self.published else { return Some(Verification::Wrong) };
        let users = published.users.known().users;
        if name == DEFAULT_NAME && users.named(&name).is_some_and(|account| account.password.is_none()) {
            return Some(Verification::Accepted(Identity::NONE));
        }
        let account = users.named(&name).filter(|account| account.password.is_some_and(|hash| hash.verify(&password)));
        let login = account.and_then(|account| Some(Identity::new(account, &users).only_with(&account.password?)));
        Some(login.map_or(Verification::Wrong, Verification::Accepted))
    }

    fn hash_password(&mut self, new: NewPassword) {
        let cheapest = NewPassword { cost: *BCRYPT_COSTS.start(), ..new };
        self.hashes.push((cheapest.connection, cheapest.call.tag, cheapest.hash()));
    }

    fn read_backup(&mut self, read: BackupRead) {
        self.backup_reads.push(read);
    }

    fn diagnose(&mut self, _: ConnectionId, _: Tag, _: &Caller, _: &str) -> Result<(), Refusal> {
        Err(Refusal::invalid(Reason::Unsupported, "there are no reports"))
    }

    fn status(&self) -> NodeStatus {
        NodeStatus::default()
    }

    fn vitals(&self) -> Vitals {
        self.published.iter().for_each(|published| published.note_poll());
        let replica = self.published.as_ref().map_or(Ok(()), |published| published.ready());
        let cannot_commit = self.published.as_ref().is_some_and(|published| published.cannot_commit());
        Vitals {
            hung_for: self.hung_for,
            is_stopping: false,
            is_full: false,
            cannot_commit,
            is_learner: false,
            lost_address: None,
            replica,
        }
    }

    fn state_bytes_max(&self) -> u64 {
        Budgets::UNLIMITED.state
    }

    fn members(&self) -> Members {
        self.published.as_ref().map(|published| published.membership(self.now)).unwrap_or_default()
    }

    fn metrics(&self) -> String {
        String::new()
    }

    fn log_level(&mut self, _: LogLevel<'_>) -> Result<String, String> {
        Err("there is no server log".to_owned())
    }

    fn snapshot_failure(&self) -> Option<String> {
        None
    }
}
