//! A client whose permissions change under load (C-59, C-110). It alternates between two identities. One is an
//! administrator who adds and removes the user `tenant` and two roles, and changes their rights. The other is that
//! user, who writes and reads one key, and scans and watches a range around it. All other clients in the run are
//! administrators.

use client::internal::machine::{ConnectionId, EndpointId, Time};
use engine::service::Caller;
use kv::Outcome;
use protocol::command::Command;
use protocol::reply::{Effect, Reason, Reply, Status};
use protocol::request::{ReadMode, Request, RequestHeader, Scan};
use protocol::roles::AuthChange;
use protocol::users::{Rights, UserAction, UserChange};
use protocol::watch::{Events, Start, Watch};
use protocol::{ClusterId, Kind, RequestId, UserId, split};

use crate::clients::{ClientMode, Wire};
use crate::connections::FRAME_BYTES_MAX;
use crate::oracle::{Oracle, violated};
use crate::profile::Profile;
use crate::random::Random;

/// The tenant's key. It sorts after the keys of all other clients.
pub const TENANT_KEY: &[u8] = b"~~t";
const RANGE_END: &[u8] = b"~~u";
const NAME: &str = "tenant";
/// The names and ranges of the roles. Together they cover the tenant's range, and the first has the tenant's key.
const ROLES: [(&str, &[u8], &[u8]); 2] = [("low", TENANT_KEY, b"~~tm"), ("high", b"~~tm", RANGE_END)];
/// An endpoint id that the client state machine never uses.
const ENDPOINT: EndpointId = EndpointId(u32::MAX - 1);
const PAUSE: u64 = 40_000_000;
const REQUESTS_PER_CONNECTION: usize = 12;

/// The changes that restrict the user `default`, in order.
const SETUP: [(&str, UserAction<'static>); 3] = [
    ("root", UserAction::Add(None)),
    ("root", UserAction::Grant(Rights::ADMIN, b"")),
    ("default", UserAction::Revoke(Rights::ALL, b"")),
];

pub struct Tenant {
    /// Whether writes ask a follower to forward them.
    forwards: bool,
    random: Random,
    nodes: u32,
    /// The node named by the latest redirect.
    leader: Option<u32>,
    /// The current connection, which belongs to the administrator if its generation (`life`) is even, and to the tenant otherwise.
    connection: ConnectionId,
    is_open: bool,
    next: Time,
    /// For each request id, the kind of request and the lowest revision that its answer may have.
    asked: Vec<(Kind, u64)>,
}

/// The model of the permissions.
#[derive(Default)]
pub struct Permissions {
    /// Number of completed steps of [`SETUP`].
    setup: usize,
    added: u32,
    tenant: Option<(UserId, Rights)>,
    /// The state of each of [`ROLES`], if it exists.
    roles: [Option<Role>; 2],
    /// The keys that the tenant may read from each revision on. Before the first, it may read everything.
    history: Vec<(u64, Readable)>,
}

#[derive(Clone, Copy, Default)]
struct Role {
    rights: Rights,
    is_held: bool,
}

#[derive(Clone, Copy)]
struct Readable {
    key: bool,
    range: bool,
}

impl Tenant {
    pub fn new(profile: &Profile, client: u32) -> Self {
        Self {
            forwards: profile.forwards,
            random: Random::of(profile.seed, &format!("tenant {client}")),
            nodes: profile.nodes,
            leader: None,
            connection: ConnectionId { endpoint: ENDPOINT, life: client },
            is_open: false,
            next: Time(0),
            asked: Vec::new(),
        }
    }

    pub fn owns(connection: ConnectionId) -> bool {
        connection.endpoint == ENDPOINT
    }

    /// Returns the credentials for a connection of any simulated client.
    pub fn caller(connection: ConnectionId) -> Caller {
        match Self::owns(connection) && connection.life % 2 == 1 {
            true => Caller::remote(None, vec![NAME.to_owned()]),
            false => Caller::local(),
        }
    }

    pub fn next_deadline(&self, mode: ClientMode) -> Option<Time> {
        (mode != ClientMode::Done).then_some(self.next)
    }

    pub fn run(&mut self, now: Time, mode: ClientMode, oracle: &Oracle, wires: &mut Vec<Wire>) {
        if self.next_deadline(mode).is_none_or(|next| now < next) {
            return;
        }
        self.next = Time(now.0 + 1 + self.random.around(PAUSE));
        if self.is_open && self.asked.len() < REQUESTS_PER_CONNECTION {
            return self.ask(oracle, wires);
        }
        wires.push(Wire::Disconnect { connection: self.connection });
        (self.connection.life, self.is_open, self.asked) = (self.connection.life + 1, false, Vec::new());
        self.next = Time(now.0 + 10 * PAUSE);
        let any = self.random.below(u64::from(self.nodes)) as u32;
        let node = self.leader.filter(|_| self.random.chance(600)).unwrap_or(any);
        wires.push(Wire::Connect { connection: self.connection, node });
    }

    pub fn set_open(&mut self, connection: ConnectionId, is_open: bool, wires: &mut Vec<Wire>) {
        if connection == self.connection {
            self.is_open = is_open;
        } else if is_open {
            wires.push(Wire::Disconnect { connection });
        }
    }

    fn ask(&mut self, oracle: &Oracle, wires: &mut Vec<Wire>) {
        let (key, from, to) = (TENANT_KEY, TENANT_KEY, RANGE_END);
        let request = match self.random.below(6) {
            0 | 1 => Request::Write(Command::Update { key, value: b"" }),
            _ if self.connection.life.is_multiple_of(2) => Request::Write(self.change(&oracle.model.permissions)),
            2 | 3 => Request::Get { key },
            4 => Request::Scan(Scan { view: None, from, to, limit: 0, keys_only: false, count_only: false }),
            _ => Request::Watch(Watch { from, to, start: Start::Now, cluster: ClusterId(0), keys_only: false }),
        };
        let read_mode = if self.random.chance(200) { ReadMode::Local } else { ReadMode::Linearizable };
        let id = RequestId(self.asked.len() as u64);
        self.asked.push((request.kind(), if read_mode == ReadMode::Local { 0 } else { oracle.floor() }));
        let mut frame = Vec::new();
        request.encode(
            &RequestHeader {
                request: id,
                deadline_ms: 500,
                read_mode,
                forward: self.forwards,
                ..RequestHeader::default()
            },
            &mut frame,
        );
        wires.push(Wire::Send { connection: self.connection, frame });
    }

    fn change(&mut self, permissions: &Permissions) -> Command<'static> {
        if permissions.tenant.is_some() && self.random.chance(600) {
            return Command::ChangeAuth(self.change_role(permissions));
        }
        let rights = self.random.pick(&[Rights::READ, Rights::WRITE]);
        let action = match self.random.below(12) {
            _ if permissions.tenant.is_none() => UserAction::Add(None),
            0 => UserAction::Remove,
            1..=6 => UserAction::Revoke(rights, TENANT_KEY),
            _ => UserAction::Grant(rights, TENANT_KEY),
        };
        let (name, action) = SETUP.get(permissions.setup).copied().unwrap_or((NAME, action));
        Command::ChangeUsers(UserChange { name, action })
    }

    fn change_role(&mut self, permissions: &Permissions) -> AuthChange<'static> {
        let which = self.random.pick(&[0, 0, 1]);
        let (role, key, end) = ROLES[which];
        let rights = self.random.pick(&[Rights::READ, Rights::WRITE, Rights::READ.with(Rights::WRITE)]);
        match (permissions.roles[which], self.random.below(8)) {
            (None, _) => AuthChange::AddRole { role },
            (Some(Role { is_held: false, .. }), _) => AuthChange::GrantRole { role, user: NAME },
            (Some(Role { rights: Rights::NONE, .. }), _) | (_, 0..=1) => {
                AuthChange::GrantPermission { role, rights, key, end }
            }
            (_, 2) => AuthChange::RemoveRole { role },
            (_, 3) => AuthChange::RevokeRole { role, user: NAME },
            _ => AuthChange::RevokePermission { role, key, end },
        }
    }

    pub fn receive(&mut self, connection: ConnectionId, bytes: &[u8], oracle: &Oracle) {
        let (frame, _) = split(bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole");
        let reply = Reply::decode(&frame);
        self.leader = reply.as_ref().ok().and_then(|reply| reply.leader).map(|hint| hint.node.0).or(self.leader);
        if connection != self.connection || connection.life.is_multiple_of(2) {
            return;
        }
        let readable = |revision| oracle.model.permissions.readable_at(revision);
        let Ok(Reply { header, .. }) = reply else {
            let events = Events::decode(&frame).expect("the client understands what the server sends");
            if !(events.revision.0..=oracle.commit_index()).any(|revision| readable(revision).range) {
                violated("C-59: a watch ends with its permission", u32::MAX, format!("{events:?}"));
            }
            return;
        };
        let (kind, floor) = self.asked[header.request.0 as usize];
        let may_read = |revision| if kind == Kind::Get { readable(revision).key } else { readable(revision).range };
        let is_right = match kind {
            Kind::Write if header.revision.0 > 0 => {
                let reply = oracle.model.reply(header.revision.0);
                let is_denied =
                    matches!(reply, Some(kv::Reply::Executed(executed)) if executed.outcome == Outcome::Denied);
                is_denied == (header.effect != Effect::Applied)
            }
            Kind::Write => true,
            // A local read may be refused by a change that is not committed yet.
            _ if header.reason == Reason::Denied => floor == 0 || !(floor..=oracle.commit_index()).all(may_read),
            _ => !matches!(header.status, Status::Ok | Status::NotFound) || may_read(header.revision.0),
        };
        if !is_right {
            violated("C-59: the users at its revision decide a request", u32::MAX, format!("{kind}: {header:?}"));
        }
    }
}

impl Permissions {
    pub fn are_initial(&self) -> bool {
        self.setup == 0
    }

    pub fn are_restricted(&self) -> bool {
        self.setup == SETUP.len()
    }

    /// Whether `user` is denied this command.
    pub fn deny(&self, user: UserId, command: &Command<'_>) -> bool {
        let is_tenants = command.operation().is_some_and(|operation| operation.key() == TENANT_KEY);
        let may_write = self.tenant.is_some_and(|(id, _)| id == user) && self.rights_in(0).contains(Rights::WRITE);
        // A node that does not know of any users yet forwards the writes of Redis and etcd clients as those of `default`.
        (is_tenants || matches!(command, Command::Program(_) | Command::Transaction(_)))
            && self.are_restricted()
            && user != UserId::LOCAL
            && !may_write
    }

    /// Applies a committed change. Changes that the real store refuses have no effect here either.
    pub fn change(&mut self, revision: u64, user: UserId, change: &UserChange<'_>) {
        if let Some(step) = SETUP.get(self.setup) {
            // `root` has no password, so only a caller on the local socket may make it the sole administrator.
            let is_allowed = change.name != "default" || user == UserId::LOCAL;
            self.setup += usize::from(*step == (change.name, change.action) && is_allowed);
        } else if change.name == NAME && user == UserId::LOCAL {
            self.tenant = match (change.action, self.tenant) {
                (UserAction::Add(_), None) => {
                    self.added += 1;
                    Some((UserId(2 + self.added), Rights::NONE))
                }
                (UserAction::Remove, _) => {
                    self.roles.iter_mut().flatten().for_each(|role| role.is_held = false);
                    None
                }
                (UserAction::Grant(more, _), Some((id, rights))) => Some((id, rights.with(more))),
                (UserAction::Revoke(less, _), Some((id, rights))) => Some((id, rights.without(less))),
                (_, tenant) => tenant,
            };
        }
        self.record(revision);
    }

    /// Like [`Permissions::change`], for a change to the roles.
    pub fn change_roles(&mut self, revision: u64, user: UserId, change: &AuthChange<'_>) {
        if user != UserId::LOCAL {
            return;
        }
        let has_tenant = self.tenant.is_some();
        for ((name, ..), state) in ROLES.into_iter().zip(&mut self.roles) {
            match (*change, state.as_mut()) {
                (AuthChange::AddRole { role }, None) if role == name => *state = Some(Role::default()),
                (AuthChange::RemoveRole { role }, _) if role == name => *state = None,
                (AuthChange::GrantPermission { role, rights, .. }, Some(own)) if role == name => own.rights = rights,
                (AuthChange::RevokePermission { role, .. }, Some(own)) if role == name => own.rights = Rights::NONE,
                (AuthChange::GrantRole { role, .. }, Some(own)) if role == name => own.is_held = has_tenant,
                (AuthChange::RevokeRole { role, .. }, Some(own)) if role == name => own.is_held = false,
                _ => {}
            }
        }
        self.record(revision);
    }

    fn record(&mut self, revision: u64) {
        if self.are_restricted() {
            let [low, high] = [0, 1].map(|which| self.rights_in(which).contains(Rights::READ));
            self.history.push((revision, Readable { key: low, range: low && high }));
        }
    }

    /// The tenant's rights in the range of one of [`ROLES`].
    fn rights_in(&self, which: usize) -> Rights {
        let own = self.tenant.map_or(Rights::NONE, |(_, rights)| rights);
        self.roles[which].filter(|role| role.is_held).map_or(own, |role| own.with(role.rights))
    }

    fn readable_at(&self, revision: u64) -> Readable {
        let after = self.history.partition_point(|(from, _)| *from <= revision);
        self.history[..after].last().map_or(Readable { key: true, range: true }, |(_, readable)| *readable)
    }
}
