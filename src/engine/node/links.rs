//! Manages connections between nodes: dialling, the HELLO handshake, and the choice of one active connection per peer (C-15, C-17,
//! C-31). The caller owns the sockets, and identifies each by a key.
//!
//! ```text
//!  this node dials:   Connecting --TCP answers, HELLO--> Asked --HELLO_REPLY--> Up
//!  a peer dials:      Accepted --HELLO, answered--> Up; before Up, Held while the peer's recorded address is probed,
//!                                                       and Doubted if the peer may refuse this node
//! ```
//!
//! When two nodes are not connected, the node with the higher id dials at once. The node with the lower id dials a second later, in case
//! the other does not know about it. If both attempts succeed at the same time, the connection dialled by the higher id wins.

mod address_check;
mod copy_check;

use std::collections::BTreeMap;
use std::fmt;

use base::time::{Span, Time};
use protocol::NodeId;
use protocol::format::{Hello, HelloReply, Member, Purpose, Refusal};
use protocol::reply::Reason;

use super::dial::{Attempt, Dial};
use super::greeting::{OwnRefusal, check_answer, greet_node, take_cluster, with_cluster};
use crate::limits;
use crate::replica::{self, Input, Replica, is_known_by_url};
use address_check::AddressCheck;
use copy_check::{CopyCheck, Pass, Probed};

/// All of a node's peer connections, identified by keys of type `K`.
#[derive(Debug)]
pub struct Links<K> {
    own: NodeId,
    seed: u64,
    connections: BTreeMap<K, Connection>,
    /// The routes to the other members, sorted by id, followed by those to the `--join` addresses.
    routes: Vec<Route<K>>,
    /// The other members, as listed in the cluster's configuration.
    members: Vec<Member>,
    /// The members in this node's settings, whose addresses may be more recent.
    configured: Vec<Member>,
    /// The addresses of each member that has several peer URLs, beginning with the recorded one. Those in the cluster's
    /// configuration come before those in this node's settings, which serve until the members have published theirs.
    listed_addresses: Vec<Vec<String>>,
    configured_addresses: Vec<Vec<String>>,
    /// The checks, pending or finished, of whether a connecting process runs on a copy of a member's data directory (C-77).
    copy_checks: Vec<CopyCheck>,
    /// The checks of whether the connected members answer at their recorded addresses (C-134).
    address_checks: Vec<AddressCheck>,
}

/// The destination of an outgoing connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Node(NodeId),
    /// The node at the `--join` address with this index.
    Join(u16),
    /// A connected node, at the new address that it advertises. The cluster records a new address only after a member has reached the
    /// node there (C-37).
    Check(NodeId),
    /// The process that answers at this member's recorded address. That process is taken to have the original data directory (C-77).
    Original(NodeId),
    /// A connected member at its recorded address, to find out whether it answers there (C-134).
    Recorded(NodeId),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(node) => write!(f, "node {node}"),
            Target::Join(number) => write!(f, "peer {} in the settings", number + 1),
            Target::Check(node) => write!(f, "node {node} at its new address"),
            Target::Original(node) | Target::Recorded(node) => write!(f, "node {node} at its recorded address"),
        }
    }
}

/// The dialling state and the active connection for one target.
#[derive(Debug)]
struct Route<K> {
    target: Target,
    dial: Dial,
    /// The admitted connection.
    connection: Option<K>,
    /// The peer has refused this node recently. Before admitting the peer's next connection, this node waits briefly in case it is refused again.
    is_doubted: bool,
    /// When the last attempt began.
    called: Time,
    /// The results so far of the probes of [`Target::Original`] at the addresses.
    pass: Pass,
}

#[derive(Debug)]
struct Connection {
    stage: Stage,
    /// Whether this node dialled the connection.
    is_dialled: bool,
    /// The handshake deadline or, once the connection is up, the time at which it came up.
    at: Time,
    hello: Option<Hello>,
}

/// The handshake stage of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// This node has dialled, and the TCP connection is not established yet.
    Connecting(Target),
    /// This node has sent HELLO and waits for the reply.
    HelloSent(Target),
    /// An incoming connection has not sent its HELLO yet.
    Accepted,
    /// The peer has sent HELLO, and the reply waits for a probe of the peer's recorded address (C-77).
    Held,
    /// The peer has sent HELLO and may still refuse this node's reply.
    Doubted,
    /// Admitted in both directions.
    Up(NodeId),
    /// The connection closes once its output is sent.
    Closing,
}

/// The action that the caller must take on a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum LinkAction<K> {
    /// Keep the connection open and wait.
    Wait,
    /// Use the connection for Raft from now on, and close the connection that it replaces.
    Up {
        node: NodeId,
        /// The same node's earlier connection, which this one replaces.
        instead_of: Option<K>,
    },
    /// Use the connection for a snapshot transfer. [`Links`] no longer tracks it.
    Snapshot(NodeId),
    /// Close the connection once its output is sent.
    Close,
    /// Close the connection at once, for this reason.
    Drop(&'static str),
}

/// An optional reply to send, and the action to take afterwards.
pub type Answered<K> = (Option<HelloReply>, LinkAction<K>);

/// A connection to be opened.
#[derive(Debug, PartialEq, Eq)]
pub struct Call {
    pub target: Target,
    /// The target's address before its name was resolved.
    pub listed: String,
    pub attempt: Attempt,
}

impl<K: Copy + Ord> Links<K> {
    /// Creates the state without connections. `configured` are the members in the node's settings, and `join` the `--join` addresses.
    pub fn new(own: NodeId, configured: Vec<Member>, join: &[String], seed: u64) -> Self {
        let mut links = Self {
            own,
            seed,
            connections: BTreeMap::new(),
            routes: Vec::new(),
            members: Vec::new(),
            configured,
            listed_addresses: Vec::new(),
            configured_addresses: Vec::new(),
            copy_checks: Vec::new(),
            address_checks: Vec::new(),
        };
        for (target, address) in (0..).map(Target::Join).zip(join) {
            links.add_route(target, address, Time(0));
        }
        links
    }

    /// Adds the peer URLs that this node's settings give for each member.
    pub fn with_peer_urls(mut self, urls_of_members: &[Vec<String>]) -> Self {
        self.configured_addresses = urls_of_members.iter().map(|urls| replica::peer_addresses(urls)).collect();
        for position in 0..self.routes.len() {
            let addresses = self.addresses_at(self.routes[position].dial.address());
            self.routes[position].dial.set_addresses(addresses);
        }
        self
    }

    /// Replaces the member list, which may include this node.
    pub fn set_members(&mut self, now: Time, members: &[Member], replica: &Replica) {
        let others = members.iter().filter(|member| member.id != self.own).cloned().collect();
        let former = std::mem::replace(&mut self.members, others);
        let listings = replica.raft().into_iter().flat_map(|raft| &raft.configuration().roster.listings);
        self.listed_addresses =
            listings.map(|listing| replica::peer_addresses(&listing.description.peer_urls)).collect();
        self.prune_routes();
        for member in self.members.clone() {
            let mut addresses = self.addresses_at(&member.peer_address);
            // Also try the address in the settings: if all nodes move at once, the configuration has no working address.
            let configured = self.configured.iter().find(|configured| configured.id == member.id);
            if let Some(moved) = configured.filter(|configured| !addresses.contains(&configured.peer_address)) {
                addresses.extend(self.addresses_at(&moved.peer_address));
            }
            if self.route(Target::Node(member.id)).is_none() {
                self.add_route(Target::Node(member.id), &member.peer_address, now);
            }
            self.route(Target::Node(member.id)).expect("it was added").dial.set_addresses(addresses);
            // A node that joins is connected before it knows the members.
            let is_new = former.iter().all(|known| known.id != member.id);
            if let Some(hello) = self.connected_as(member.id).filter(|_| is_new).cloned() {
                self.check_address(now, &hello);
            }
        }
    }

    /// All addresses of the node that is recorded at `address`, beginning with that one.
    pub fn addresses_at(&self, address: &str) -> Vec<String> {
        let mut known = self.listed_addresses.iter().chain(&self.configured_addresses);
        let all = known.find(|addresses| addresses.first().is_some_and(|first| first == address));
        all.cloned().unwrap_or_else(|| vec![address.to_owned()])
    }

    /// The next connection to open now, if any. A call to [`Links::resolved`], [`Links::dialled`] or
    /// [`Links::dial_failed`] must follow.
    pub fn call(&mut self, now: Time) -> Option<Call> {
        let has_cluster = self.has_cluster();
        let route = self.routes.iter_mut().find(|route| route.wants_call(has_cluster) && route.dial.is_due(now))?;
        route.called = now;
        route.pass.begin_attempt(now, route.dial.begins_pass());
        let mut attempt = route.dial.start();
        // A slow name server must not make a running original look silent.
        attempt.has_alternative &= !matches!(route.target, Target::Original(_));
        Some(Call { target: route.target, listed: route.dial.address().to_owned(), attempt })
    }

    /// Records the IP addresses of the name in a call's `address`. The next calls to the target go to them.
    pub fn resolved(&mut self, now: Time, target: Target, address: &str, found: Vec<String>) {
        if let Some(route) = self.route(target) {
            route.dial.resolved(now, address, found);
        }
    }

    pub fn dial_failed(&mut self, now: Time, target: Target) {
        if let Target::Original(node) = target {
            self.note_probe(now, node, Probed::Silent);
        }
        if let Some(route) = self.route(target) {
            route.dial.failed(now);
        }
    }

    /// Registers an outgoing connection that is being opened.
    pub fn dialled(&mut self, now: Time, key: K, target: Target) {
        self.add(now, key, Stage::Connecting(target), true);
    }

    /// Registers an incoming connection.
    pub fn accepted(&mut self, now: Time, key: K) {
        self.add(now, key, Stage::Accepted, false);
    }

    /// Records that an outgoing TCP connection is established. Returns the HELLO to send.
    pub fn connected(&mut self, now: Time, key: K, replica: &Replica) -> Option<Hello> {
        let connection = self.connections.get_mut(&key)?;
        let Stage::Connecting(target) = connection.stage else { return None };
        connection.stage = Stage::HelloSent(target);
        // A probe gets this time too. Otherwise a distant original would look silent, and its copy be admitted (C-77).
        connection.at = now + Span::millis(limits::PEER_GREETING_MS);
        Some(match target {
            Target::Node(node) => replica.hello_to(node),
            Target::Join(_) => replica.hello(),
            // The snapshot purpose lets a probe get a reply without replacing the active connection.
            Target::Check(_) | Target::Original(_) | Target::Recorded(_) => {
                Hello { purpose: Purpose::Snapshot, ..replica.hello() }
            }
        })
    }

    pub fn stage(&self, key: K) -> Option<Stage> {
        self.connections.get(&key).map(|connection| connection.stage)
    }

    /// The active connection to `node`.
    pub fn of(&self, node: NodeId) -> Option<K> {
        self.routes.iter().find(|route| route.target == Target::Node(node)).and_then(|route| route.connection)
    }

    /// Each other member, with its connection, if there is one.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, Option<K>)> + Clone + '_ {
        self.routes.iter().filter_map(|route| match route.target {
            Target::Node(node) => Some((node, route.connection)),
            Target::Join(_) | Target::Check(_) | Target::Original(_) | Target::Recorded(_) => None,
        })
    }

    /// Handles the HELLO of an incoming connection.
    pub fn hello(&mut self, now: Time, key: K, hello: Hello, replica: &mut Replica) -> Answered<K> {
        // A HELLO may arrive before the event loop's first iteration, and the check for copies needs the recorded addresses (C-77).
        if let Some(raft) = replica.raft().filter(|_| self.members.is_empty()) {
            self.set_members(now, &Vec::from_iter(raft.configuration().members().cloned()), replica);
        }
        replica.called(now, &hello);
        self.greet(now, key, hello, replica)
    }

    /// Answers a HELLO. If the peer's recorded address must be probed first, the answer is postponed, at most once.
    fn greet(&mut self, now: Time, key: K, hello: Hello, replica: &mut Replica) -> Answered<K> {
        let greeted = self.refuse_copy(&hello).and_then(|()| greet_node(&hello, replica));
        let Some(stage) = self.stage(key) else { return (None, LinkAction::Wait) };
        let answer = match greeted {
            Ok(answer) => HelloReply::Accepted(answer),
            Err(refusal) => {
                let sent = with_cluster(&refusal, &hello, replica);
                if hello.purpose == Purpose::Peer {
                    replica.step(now, refusal.into_input(hello));
                }
                return self.refuse(key, sent);
            }
        };
        if hello.purpose == Purpose::Snapshot {
            self.connections.remove(&key);
            return (Some(answer), LinkAction::Snapshot(hello.node));
        }
        if self.is_for_other_node(&hello) {
            // The reply shows the caller its mistake, and its refusal shows that to this node's operator.
            self.postpone(key, Stage::Doubted, hello, now + Span::millis(limits::PEER_DOUBT_MS));
            return (Some(answer), LinkAction::Wait);
        }
        if let Some(why) = self.why_unproven(now, &hello, false, replica) {
            // The peer may be a copy. It gets one chance to wait for the probe, after which `greet` runs again.
            let has_waited = stage != Stage::Accepted;
            if has_waited {
                return self.refuse(key, Refusal::new(Reason::None, why));
            }
            self.postpone(key, Stage::Held, hello, now + Span::millis(limits::PEER_HOLD_MS));
            return (None, LinkAction::Wait);
        }
        if let Some(why) = self.why_surplus(now, key, &hello, replica) {
            return self.refuse(key, Refusal::new(Reason::None, why));
        }
        if self.route(Target::Node(hello.node)).is_some_and(|route| route.is_doubted) {
            self.postpone(key, Stage::Doubted, hello, now + Span::millis(limits::PEER_DOUBT_MS));
            return (Some(answer), LinkAction::Wait);
        }
        (Some(answer), self.up(now, key, hello, replica))
    }

    /// Whether the caller expects another node here, as a new member does that still knows a removed founder.
    /// Such a caller will refuse this node, so its call must neither replace a connection nor delay this node's call.
    fn is_for_other_node(&self, hello: &Hello) -> bool {
        hello.dialled().is_some_and(|dialled| dialled != self.own)
    }

    /// Sends a refusal on a connection, and then closes it.
    fn refuse(&mut self, key: K, refusal: Refusal) -> Answered<K> {
        self.connections.get_mut(&key).expect("it has a stage").stage = Stage::Closing;
        (Some(HelloReply::Refused(refusal)), LinkAction::Close)
    }

    /// Keeps a connection's HELLO, so that its handshake can continue at the time `until`.
    fn postpone(&mut self, key: K, stage: Stage, hello: Hello, until: Time) {
        let connection = self.connections.get_mut(&key).expect("it has a stage");
        connection.stage = stage;
        connection.hello = Some(hello);
        connection.at = until;
    }

    /// Handles the reply to this node's HELLO.
    pub fn answer(&mut self, now: Time, key: K, mut answer: HelloReply, replica: &mut Replica) -> Answered<K> {
        let Some(Stage::HelloSent(asked)) = self.stage(key) else { return (None, LinkAction::Wait) };
        match asked {
            Target::Check(node) => return (None, self.finish_address_check(now, node, &answer, replica)),
            Target::Original(node) => return (None, self.probed(now, key, node, &answer, replica)),
            Target::Recorded(node) => return (None, self.recorded_answered(now, node, &answer)),
            Target::Node(_) | Target::Join(_) => {}
        }
        if let (Some(route), Some(cluster)) = (self.route(asked), take_cluster(&mut answer)) {
            replica.step(now, Input::ClusterAnswered { cluster, address: route.dial.resolved_address().to_owned() });
        }
        let hello = match answer {
            HelloReply::Accepted(hello) => hello,
            HelloReply::Refused(refusal) => return (None, self.turned_away(now, key, &refusal, replica)),
        };
        let is_at_recorded_address = asked == Target::Node(hello.node) && self.dials_recorded_address(hello.node);
        if let Err(refusal) = self.refuse_copy(&hello).and_then(|()| check_answer(asked, &hello, replica)) {
            if is_at_recorded_address {
                replica.step(now, Input::Answered(hello.clone()));
            }
            if let Some(route) = self.route(asked) {
                // The node that was asked for may be at another of its addresses.
                route.dial.failed(now);
                route.dial.refused(now);
            }
            let sent = refusal.frame();
            replica.step(now, refusal.into_input(hello));
            // The peer has already admitted this node, so send it the reason for closing.
            return self.refuse(key, sent);
        }
        if let Some(why) = self.why_unproven(now, &hello, is_at_recorded_address, replica) {
            return (None, LinkAction::Drop(why));
        }
        if self.why_surplus(now, key, &hello, replica).is_some() {
            return (None, LinkAction::Drop("another connection to this node is active"));
        }
        if let Some(route) = self.route(asked) {
            route.dial.lost(now); // a `--join` address is dialled again when no peer is connected
        }
        (None, self.up(now, key, hello, replica))
    }

    /// Whether the current call to `node` goes to an address that the cluster knows, and not only this node's settings.
    fn dials_recorded_address(&self, node: NodeId) -> bool {
        match self.members.iter().find(|member| member.id == node) {
            Some(member) => self.dials(Target::Node(node), &member.peer_address),
            None => self.routes.iter().any(|route| route.target == Target::Node(node)),
        }
    }

    /// Whether the current call to `target` goes to `address`, or to one that stands for it.
    fn dials(&self, target: Target, address: &str) -> bool {
        let route = self.routes.iter().find(|route| route.target == target);
        route.is_some_and(|route| self.addresses_at(address).iter().any(|address| address == route.dial.address()))
    }

    /// Handles the reply to a probe of the new address that a connected node advertises.
    fn finish_address_check(
        &mut self,
        now: Time,
        node: NodeId,
        answer: &HelloReply,
        replica: &mut Replica,
    ) -> LinkAction<K> {
        let known = self.of(node).and_then(|key| self.connections.get(&key)).and_then(|up| up.hello.clone());
        let is_it = |known: &Hello| match answer {
            HelloReply::Accepted(hello) => (hello.node, hello.incarnation) == (known.node, known.incarnation),
            HelloReply::Refused(_) => false,
        };
        match known.filter(is_it) {
            Some(hello) => {
                // The node may have come back with yet another address since the probe was scheduled.
                let is_reached =
                    hello.advertised().is_some_and(|said| self.dials(Target::Check(node), &said.peer_address));
                self.routes.retain(|route| route.target != Target::Check(node));
                match is_reached {
                    true => replica.step(now, Input::Reached(hello)),
                    false => self.check_address(now, &hello),
                }
            }
            None => {
                if let Some(route) = self.route(Target::Check(node)) {
                    route.dial.rest(now);
                }
            }
        }
        LinkAction::Drop("the probe is complete")
    }

    /// Admits a connection in [`Stage::Doubted`]. Call this when the peer sends a frame other than a refusal, or sends nothing in time.
    pub fn trusted(&mut self, now: Time, key: K, replica: &mut Replica) -> LinkAction<K> {
        let hello = self.connections.get_mut(&key).and_then(|connection| connection.hello.take());
        match hello {
            Some(hello) if self.is_for_other_node(&hello) => LinkAction::Drop("it has dialled another node"),
            Some(hello) => self.up(now, key, hello, replica),
            None => LinkAction::Wait,
        }
    }

    /// Handles the timeout of a connection that [`Links::late`] has returned.
    pub fn time_out(&mut self, now: Time, key: K, replica: &mut Replica) -> Answered<K> {
        match self.connections.get_mut(&key) {
            // The other side has not refused this node again.
            Some(Connection { stage: Stage::Doubted, .. }) => (None, self.trusted(now, key, replica)),
            Some(Connection { stage: Stage::Held, hello, at, .. }) => {
                let hello = hello.take().expect("a held connection has said HELLO");
                *at = now + Span::millis(limits::PEER_GREETING_MS);
                self.greet(now, key, hello, replica)
            }
            _ => (None, LinkAction::Drop("no answer in time")),
        }
    }

    /// Handles the peer's refusal of this node's HELLO, or of this node's reply.
    pub fn turned_away(&mut self, now: Time, key: K, refusal: &Refusal, replica: &mut Replica) -> LinkAction<K> {
        let Some(connection) = self.connections.get_mut(&key) else { return LinkAction::Wait };
        let is_dialled = connection.is_dialled;
        let by = match (connection.stage, &connection.hello) {
            (Stage::HelloSent(target), _) => target,
            (Stage::Up(node), _) => Target::Node(node),
            (_, Some(hello)) => Target::Node(hello.node),
            (_, None) => return LinkAction::Drop("refused by an unknown node"),
        };
        self.closed(now, key, replica);
        if matches!(by, Target::Node(node) if self.of(node).is_some()) {
            return LinkAction::Drop("another connection to this node is active");
        }
        if let Some(route) = self.route(by) {
            route.is_doubted = true;
            // Calls from another cluster must not keep this node from learning which one answers its own (C-32).
            if is_dialled {
                route.dial.refused(now);
            }
        }
        let by = if let Target::Node(node) = by { Some(node) } else { None };
        replica.step(now, Input::TurnedAway { by, reason: refusal.reason, text: refusal.text.clone() });
        LinkAction::Drop("it refuses this node")
    }

    /// Ends the connection to `node` at the replica's request. A removed node under etcd's flags is told so at once, because
    /// its deployer does not wait for it to reconnect before it deletes its data.
    pub fn dismiss(&mut self, now: Time, node: NodeId, replica: &mut Replica) -> Option<(K, Answered<K>)> {
        let key = self.of(node)?;
        let hello = self.connections.get(&key)?.hello.as_ref().filter(|hello| is_known_by_url(hello));
        let Some((hello, Err(removed @ replica::NotAdmitted::Removed(_)))) = hello.map(|it| (it, replica.admit(it)))
        else {
            return Some((key, (None, LinkAction::Drop("it does not belong to this cluster"))));
        };
        let refusal = OwnRefusal::of(&removed, hello).frame();
        self.closed(now, key, replica);
        self.add(now, key, Stage::Closing, false);
        Some((key, (Some(HelloReply::Refused(refusal)), LinkAction::Close)))
    }

    /// Removes a connection that has closed or is about to close. Returns its last stage.
    pub fn closed(&mut self, now: Time, key: K, replica: &mut Replica) -> Option<Stage> {
        let stage = self.connections.remove(&key)?.stage;
        match stage {
            Stage::Up(node) => {
                if let Some(route) = self.route(Target::Node(node)).filter(|route| route.connection == Some(key)) {
                    route.connection = None;
                    route.dial.lost(now);
                    self.address_checks.retain(|check| check.node != node);
                    self.prune_routes();
                    replica.step(now, Input::Disconnected(node));
                }
            }
            Stage::Connecting(target) | Stage::HelloSent(target) => self.dial_failed(now, target),
            Stage::Accepted | Stage::Held | Stage::Doubted | Stage::Closing => {}
        }
        Some(stage)
    }

    /// The connections whose handshake deadline has passed. Pass each to [`Links::time_out`].
    pub fn late(&self, now: Time) -> Vec<K> {
        let is_late = |connection: &Connection| !matches!(connection.stage, Stage::Up(_)) && connection.at <= now;
        self.connections.iter().filter(|(_, connection)| is_late(connection)).map(|(key, _)| *key).collect()
    }

    /// Removes a connection that was closed before its handshake.
    pub fn forget(&mut self, key: K) {
        self.connections.remove(&key);
    }

    /// The oldest incoming connection whose HELLO is not answered yet, if the number of such connections has reached the limit (C-26).
    pub fn handshake_to_evict(&self) -> Option<K> {
        let handshakes = || {
            self.connections.iter().filter(|(_, connection)| matches!(connection.stage, Stage::Accepted | Stage::Held))
        };
        let is_full = handshakes().count() >= limits::PEER_UNAUTHENTICATED_MAX;
        handshakes().min_by_key(|(_, connection)| connection.at).map(|(key, _)| *key).filter(|_| is_full)
    }

    /// The next time at which [`Links::call`] or [`Links::late`] returns something.
    pub fn next_deadline(&self) -> Time {
        let has_cluster = self.has_cluster();
        let calls = |route: &&Route<K>| route.wants_call(has_cluster);
        let dials = self.routes.iter().filter(calls).map(|route| route.dial.due());
        let waits = |connection: &&Connection| !matches!(connection.stage, Stage::Up(_));
        let late = self.connections.values().filter(waits).map(|connection| connection.at);
        dials.chain(late).min().unwrap_or(Time::NEVER)
    }

    /// Makes an admitted connection the peer's active connection for Raft.
    fn up(&mut self, now: Time, key: K, hello: Hello, replica: &mut Replica) -> LinkAction<K> {
        if replica.has_vote_for_other_disk(&hello) {
            return LinkAction::Drop("a vote reply to another data directory of this node is still pending");
        }
        let dialled = match self.stage(key) {
            Some(Stage::HelloSent(target)) => self.route(target).map(|route| route.dial.address().to_owned()),
            _ => None,
        };
        let (node, target) = (hello.node, Target::Node(hello.node));
        if self.route(target).is_none() {
            // The peer belongs to the cluster, and this node's configuration is behind (C-30). Use the address that the peer advertises.
            let address = hello.advertised().map(|member| member.peer_address.clone()).unwrap_or_default();
            self.add_route(target, &address, now);
        }
        let route = self.route(target).expect("it was added");
        let instead_of = route.connection.replace(key).filter(|old| *old != key);
        route.is_doubted = false;
        route.dial.succeeded();
        if let Some(old) = instead_of {
            self.connections.remove(&old);
        }
        let connection = self.connections.get_mut(&key).expect("it is being opened");
        (connection.stage, connection.at, connection.hello) = (Stage::Up(node), now, Some(hello.clone()));
        self.check_address(now, &hello);
        replica.step(now, Input::Connected(hello));
        if let Some(address) = dialled {
            replica.step(now, Input::Dialled { node, address });
        }
        LinkAction::Up { node, instead_of }
    }

    /// Schedules a probe of the peer's advertised address if its addresses differ from those in the configuration.
    fn check_address(&mut self, now: Time, hello: &Hello) {
        let known = self.members.iter().find(|member| member.id == hello.node);
        let (Some(said), Some(known)) = (hello.advertised(), known) else { return };
        let has_other_client_address = said.client_address != known.client_address && !is_known_by_url(hello);
        let has_moved = said.peer_address != known.peer_address || has_other_client_address;
        if has_moved && self.route(Target::Check(hello.node)).is_none() {
            self.add_route(Target::Check(hello.node), &said.peer_address, now);
        }
    }

    /// The reason to keep the peer's existing connection instead of this one, if any.
    fn why_surplus(&self, now: Time, key: K, hello: &Hello, replica: &Replica) -> Option<&'static str> {
        let old = self.of(hello.node).and_then(|key| self.connections.get(&key))?;
        let new = self.connections.get(&key)?;
        let known = old.hello.as_ref()?;
        if known.incarnation != hello.incarnation {
            // A stray disk does not take the place of a member's (C-31).
            let is_member = |hello: &Hello| replica.is_member(hello.node, hello.incarnation);
            let is_stray = is_member(known) && !is_member(hello);
            return is_stray.then_some("this node is already connected with another data directory");
        }
        let of_higher = |connection: &Connection| connection.is_dialled == (self.own > hello.node);
        let have_crossed = now.since(old.at) < Span::millis(limits::PEER_CROSSING_MS);
        (have_crossed && of_higher(old) && !of_higher(new)).then_some("both nodes connected at the same time")
    }

    fn add(&mut self, now: Time, key: K, stage: Stage, is_dialled: bool) {
        let at = now + Span::millis(limits::PEER_GREETING_MS);
        self.connections.insert(key, Connection { stage, is_dialled, at, hello: None });
    }

    fn add_route(&mut self, target: Target, address: &str, now: Time) {
        let (number, yields) = match target {
            Target::Node(node) => (u64::from(node.0), node > self.own),
            Target::Join(number) => (u64::MAX - u64::from(number), false),
            Target::Check(node) | Target::Original(node) | Target::Recorded(node) => (u64::from(node.0) << 32, false),
        };
        let dial = Dial::new(now, self.addresses_at(address), yields, self.seed ^ number);
        self.routes.push(Route {
            target,
            dial,
            connection: None,
            is_doubted: false,
            called: now,
            pass: Pass::default(),
        });
        self.routes.sort_by_key(|route| route.target);
    }

    fn route(&mut self, target: Target) -> Option<&mut Route<K>> {
        self.routes.iter_mut().find(|route| route.target == target)
    }

    /// Removes the routes to nodes that are neither members nor connected, and the probes that are no longer needed.
    fn prune_routes(&mut self) {
        let Self { routes, members, .. } = self;
        let is_connected = |node| {
            let is_its = |route: &&Route<K>| route.target == Target::Node(node);
            routes.iter().find(is_its).is_some_and(|route| route.connection.is_some())
        };
        let stays = |route: &Route<K>| match route.target {
            Target::Node(node) => members.iter().any(|member| member.id == node) || route.connection.is_some(),
            Target::Join(_) => true,
            Target::Check(node) | Target::Recorded(node) => is_connected(node),
            Target::Original(node) => members.iter().any(|member| member.id == node),
        };
        let stay: Vec<bool> = routes.iter().map(stays).collect();
        let mut stay = stay.into_iter();
        routes.retain(|_| stay.next().expect("one for each"));
    }

    /// Whether any peer is connected, in which case the `--join` addresses are not needed.
    fn has_cluster(&self) -> bool {
        self.routes.iter().any(|route| route.connection.is_some())
    }
}

impl<K> Route<K> {
    fn wants_call(&self, has_cluster: bool) -> bool {
        self.connection.is_none() && !(has_cluster && matches!(self.target, Target::Join(_)))
    }
}

#[cfg(test)]
mod tests;
