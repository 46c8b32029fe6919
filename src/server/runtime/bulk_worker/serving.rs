//! The connections over which other nodes, and clients that make a backup, fetch this node's snapshots. An archiver
//! fetches the log over such a connection too.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use base::account::Charge;
use base::time::Time;
use bytes::Bytes;
use engine::node::download::{BackupPart, WantedPart};
use engine::node::snapshot_worker::SnapshotWorker;
use engine::node::{log_reads, snapshot_server};
use engine::replica::Published;
use engine::service::Caller;
use log::{Level, warn};
use mio::Registry;
use mio::event::Event;
use protocol::NodeId;
use protocol::log_fetch::{LogFetch, LogPage};
use storage::wal::LogReader;

use crate::logging::throttle::LogThrottle;
use crate::net::accept::Listeners;
use crate::net::keepalive::Keepalive;
use crate::net::peer::{PeerConnection, Turn};
use crate::net::sockets::{Key, Socket, Sockets};
use crate::net::stream::Stream;
use crate::runtime::connections::revoked::Revoked;
use crate::{limits, system};

/// The connections that are being served a snapshot.
pub(crate) struct Serving {
    links: Sockets<Served>,
    /// Throttles log lines about closed connections, because a node whose fetch fails retries every two seconds.
    close_log: LogThrottle,
    parts: VecDeque<PartRequest>,
    /// The log that archivers read. Without one, only snapshots are served.
    log: Option<LogReader>,
}

/// An io thread's request for the next part of a download, or for the first part of a new one.
pub(in crate::runtime) struct PartRequest {
    pub(in crate::runtime) wanted: WantedPart,
    pub(in crate::runtime) report: Box<dyn FnOnce(Result<BackupPart, String>) + Send>,
}

/// The member or client that fetches a snapshot.
pub(super) enum Requester {
    /// An admitted member.
    Node(NodeId),
    /// A client with administrator rights. The published state holds the user table, against which those rights are checked again.
    Client(Caller, Arc<Published>),
}

struct Served {
    requester: Requester,
    /// The requester's name in messages: "node 1" or "a client".
    name: String,
    socket: PeerConnection,
    connection: snapshot_server::Connection,
    /// The poll reported an event, or the last iteration left input unread.
    ready: bool,
    has_asked: bool,
    /// The memory of the log entries that are not sent yet (C-180).
    charge: Option<Charge>,
}

impl Socket for Served {
    fn stream(&mut self) -> &mut Stream {
        self.socket.stream()
    }
}

impl Serving {
    pub(crate) fn new(registry: Registry) -> io::Result<Serving> {
        Ok(Serving {
            links: Sockets::new(registry, Listeners::default())?,
            close_log: LogThrottle::default(),
            parts: VecDeque::new(),
            log: None,
        })
    }

    /// Also serves the entries of `log` to clients.
    pub(super) fn with_log(self, log: LogReader) -> Serving {
        Serving { log: Some(log), ..self }
    }

    /// Adds the connection of a member or client that wants a snapshot.
    pub(super) fn add(
        &mut self,
        now: Time,
        requester: Requester,
        mut socket: PeerConnection,
        snapshots: &mut SnapshotWorker,
    ) {
        let peer = if let Requester::Node(node) = requester { Some(node) } else { None };
        let name = peer.map_or_else(|| "a client".to_owned(), |node| format!("node {node}"));
        let mut output = Vec::new();
        let connection = snapshots.server.open(now, peer, &mut output);
        socket.send_frames(output);
        let link = Served { requester, name, socket, connection, ready: true, has_asked: false, charge: None };
        if let Err((error, Served { name, connection, .. })) = self.links.insert(Some(Keepalive::SNAPSHOT), link) {
            warn!("cannot serve a snapshot to {name}: {error}");
            snapshots.server.close(connection);
        }
    }

    /// Queues a request for a part. Only new downloads are refused when too many wait.
    pub(super) fn add_part(&mut self, request: PartRequest) {
        let is_new = !matches!(request.wanted, WantedPart::Next(_));
        if is_new && self.parts.len() >= limits::BACKUPS_WAITING_MAX {
            return (request.report)(Err("too many snapshots are being fetched from this node".to_owned()));
        }
        self.parts.push_back(request);
    }

    pub(super) fn close_revoked(&mut self, revoked: &Revoked, snapshots: &mut SnapshotWorker) {
        let links = self.links.iter_mut();
        let keys: Vec<Key> = links.filter_map(|(key, link)| revoked.must_close(link.stream()).then_some(key)).collect();
        for (link, _) in keys.into_iter().filter_map(|key| self.links.take(key)) {
            snapshots.server.close(link.connection);
        }
    }

    /// Records a readiness event.
    pub(super) fn ready(&mut self, event: &Event) {
        if let Some(ready) = self.links.ready(event) {
            self.links[ready.key].ready = true;
        }
    }

    /// Sends one chunk on each connection that requests one. Returns when to call again if no poll event arrives.
    pub(super) fn turn(&mut self, now: Time, snapshots: &mut SnapshotWorker) -> Time {
        let mut next = Time::NEVER;
        let keys: Vec<Key> = self.links.iter().map(|(key, _)| key).collect();
        for key in keys {
            match self.links[key].turn(now, self.log.as_ref(), snapshots) {
                Ok(wanted) => next = next.min(wanted),
                Err(why) => {
                    let (Served { name, connection, has_asked, .. }, _) =
                        self.links.take(key).expect("the key was just listed");
                    // A probe of this node's address sends no request, and is not logged (C-77).
                    if has_asked {
                        self.close_log.log_at(
                            now,
                            Level::Info,
                            format!("{name} stopped fetching a snapshot from this node: {why}"),
                        );
                    }
                    snapshots.server.close(connection);
                }
            }
        }
        next
    }

    /// Reads the part that has waited longest, if the rate limit allows. Returns when to read the next.
    pub(super) fn read_part(&mut self, now: Time, log: &LogReader, snapshots: &mut SnapshotWorker) -> Time {
        let SnapshotWorker { server, shared, .. } = snapshots;
        if let Some(PartRequest { wanted, report }) =
            (server.backup_due() <= now).then(|| self.parts.pop_front()).flatten()
        {
            report(server.read_backup(now, wanted, log, shared));
        }
        self.parts.front().map_or(Time::NEVER, |_| server.backup_due())
    }
}

impl Requester {
    /// Authorises a client. Called for every request (C-59).
    fn check(&mut self) -> Result<(), &'static str> {
        let Requester::Client(caller, published) = self else { return Ok(()) };
        // A node that is catching up may hold the leader's snapshot without having loaded its users, so it cannot check permissions yet.
        let (is_catching_up, users) =
            (published.needs_snapshot() || published.is_joining(), published.users.known().users);
        if is_catching_up && !users.is_restricted() {
            return Err("this node is catching up");
        }
        users.is_admin(caller.user(&users)).then_some(()).ok_or("the user is no longer an administrator")
    }
}

impl Served {
    /// Flushes queued output, then answers one frame. An error means that the connection must be closed, and gives the reason.
    fn turn(&mut self, now: Time, log: Option<&LogReader>, snapshots: &mut SnapshotWorker) -> Result<Time, String> {
        let SnapshotWorker { server, shared, .. } = snapshots;
        self.ready = self.ready && self.socket.flush().map_err(text)?;
        self.charge.take_if(|_| self.ready);
        let due = server.next(now, &self.connection, self.ready)?;
        if due > now {
            return Ok(due);
        }
        let mut turn = None;
        loop {
            if let Some(frame) = self.socket.next_frame(engine::limits::SNAPSHOT_FRAME_BYTES_MAX).map_err(text)? {
                self.has_asked |= frame.kind() != Ok(protocol::Kind::LogFetch);
                self.requester.check()?;
                let mut output = Vec::new();
                match (&self.requester, log) {
                    (Requester::Client(_, published), Some(log)) if frame.kind() == Ok(protocol::Kind::LogFetch) => {
                        let fetch = LogFetch::decode(&frame).map_err(text)?;
                        let read = || {
                            let page = log_reads::page(log, published, &fetch, now, system::wall_clock_ms())?;
                            // Without memory the page is empty, and the archiver asks again.
                            self.charge = published.clients.try_charge(page.entries.len());
                            Ok(if self.charge.is_some() { page } else { LogPage { entries: Bytes::new(), ..page } })
                        };
                        server.answer_log(now, &mut self.connection, &fetch, read, &mut output);
                    }
                    _ => server.answer(now, &mut self.connection, &frame, shared, &mut output)?,
                }
                self.socket.send_frames(output);
                return Ok(now);
            }
            match turn {
                Some(Turn::Closed) => return Err("the other side closed the connection".to_owned()),
                Some(Turn::Drained) => {
                    self.ready = false;
                    return Ok(server.next(now, &self.connection, false)?);
                }
                Some(Turn::More) => return Ok(now),
                None => turn = Some(self.socket.fill().map_err(text)?),
            }
        }
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
