//! Connections between nodes: who dials whom, what their first frames decide, and which connection of a node counts (C-15, C-17,
//! C-31). The caller has the connections themselves, each under a key.
//!
//! ```text
//!  this node dials:   Connecting --TCP answers, HELLO--> Asked --HELLO_REPLY--> Up
//!  another one does:  Accepted --HELLO, answered--> Up; first Held while its recorded address is probed,
//!                                                       and Doubted if it has refused this node lately
//! ```
//!
//! Of two nodes that have no connection the one with the higher id dials at once, the other one a second later: it may be the only
//! one that knows of the other. If their attempts cross, that of the higher id counts.

mod originals;

use std::collections::BTreeMap;
use std::fmt;

use protocol::format::{Hello, HelloReply, Member, Purpose, Refusal};
use protocol::reply::Reason;
use protocol::NodeId;

use super::dial::{Attempt, Dial};
use super::greeting::{check_answer, greet_node};
use crate::limits;
use crate::replica::{Input, Replica};
use crate::time::{Span, Time};
use originals::{Claim, Probed};

/// All connections of a node with others, by `K`.
#[derive(Debug)]
pub struct Links<K> {
    own: NodeId,
    seed: u64,
    connections: BTreeMap<K, Connection>,
    /// To the other members, by id, then to what `--join` names.
    routes: Vec<Route<K>>,
    /// As the cluster knows them.
    members: Vec<Member>,
    /// As this node's settings name them, which may know better where they are.
    configured: Vec<Member>,
    /// Processes that were checked against their member's recorded address, or wait for that (C-77).
    claims: Vec<Claim>,
}

/// Whom this node connects with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// This node.
    Node(NodeId),
    /// Whoever is at this address of `--join`.
    Join(u16),
    /// The same node, where it says that it is: the cluster knows another address of it, and takes this one only once somebody has
    /// reached it there (C-37).
    Check(NodeId),
    /// Whichever process answers at this member's recorded address: that one has the original disk (C-77).
    Original(NodeId),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(node) => write!(f, "node {node}"),
            Target::Join(number) => write!(f, "address {} of --join", number + 1),
            Target::Check(node) => write!(f, "node {node} at its new address"),
            Target::Original(node) => write!(f, "node {node} at its recorded address"),
        }
    }
}

/// The way to another node.
#[derive(Debug)]
struct Route<K> {
    target: Target,
    dial: Dial,
    /// The admitted connection.
    connection: Option<K>,
    /// The node has refused this one lately: it may do so again before a connection counts.
    is_doubted: bool,
    /// When the last attempt began.
    called: Time,
}

#[derive(Debug)]
struct Connection {
    stage: Stage,
    /// This node has dialled.
    is_dialled: bool,
    /// When one that is not up is given up; when it came up.
    at: Time,
    /// What the other side has said of itself.
    hello: Option<Hello>,
}

/// How far a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// This node dials; TCP has not answered.
    Connecting(Target),
    /// This node has said HELLO; the answer is missing.
    Asked(Target),
    /// Somebody has connected; the HELLO is missing.
    Accepted,
    /// The other side has said HELLO, and the answer waits for a probe of its recorded address (C-77).
    Held,
    /// The other side has said HELLO and may refuse the answer.
    Doubted,
    /// Admitted in both directions.
    Up(NodeId),
    /// To be closed once all is sent.
    Closing,
}

/// What the caller does with a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<K> {
    /// Nothing more.
    Wait,
    /// It carries Raft from now on. The other one is to be closed.
    Up {
        /// With whom.
        node: NodeId,
        /// A former connection of the same node.
        instead_of: Option<K>,
    },
    /// It is to carry a snapshot, and is none of these any more.
    Snapshot(NodeId),
    /// It ends when all is sent.
    Close,
    /// It ends at once.
    Drop(&'static str),
}

/// An answer, and what to do then.
pub type Answered<K> = (Option<HelloReply>, Verdict<K>);

/// A connection to be opened.
#[derive(Debug, PartialEq, Eq)]
pub struct Call {
    /// To whom.
    pub target: Target,
    /// Where.
    pub attempt: Attempt,
}

impl<K: Copy + Ord> Links<K> {
    /// A node without connections. `configured`: the members of its settings; `join`: addresses at which it looks for a cluster.
    pub fn new(own: NodeId, configured: Vec<Member>, join: &[String], seed: u64) -> Self {
        let (connections, routes, members) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut links = Self { own, seed, connections, routes, members, configured, claims: Vec::new() };
        for (target, address) in (0..).map(Target::Join).zip(join) {
            links.add_route(target, address, Time(0));
        }
        links
    }

    /// These are the members from now on; this node may be among them.
    pub fn set_members(&mut self, now: Time, members: &[Member]) {
        self.members = members.iter().filter(|member| member.id != self.own).cloned().collect();
        self.forget_strangers();
        for member in self.members.clone() {
            // If all have moved at once, nobody can tell the cluster.
            let configured = self.configured.iter().find(|configured| configured.id == member.id);
            let configured = configured.map(|configured| &configured.peer_address);
            let mut addresses = vec![member.peer_address.clone()];
            addresses.extend(configured.filter(|address| **address != member.peer_address).cloned());
            if self.route(Target::Node(member.id)).is_none() {
                self.add_route(Target::Node(member.id), &member.peer_address, now);
            }
            self.route(Target::Node(member.id)).expect("it was added").dial.set_addresses(addresses);
        }
    }

    /// The next connection that is to be opened now. [`Links::dialled`] or [`Links::dial_failed`] must follow.
    pub fn call(&mut self, now: Time) -> Option<Call> {
        let has_cluster = self.has_cluster();
        let route = self.routes.iter_mut().find(|route| route.wants_call(has_cluster) && route.dial.is_due(now))?;
        route.called = now;
        Some(Call { target: route.target, attempt: route.dial.start() })
    }

    /// No connection could be opened.
    pub fn dial_failed(&mut self, now: Time, target: Target) {
        if let Some(route) = self.route(target) {
            route.dial.failed(now);
            if let Target::Original(node) = target {
                self.judge_claims(now, node, Probed::Silent);
            }
        }
    }

    /// One is being opened.
    pub fn dialled(&mut self, now: Time, key: K, target: Target) {
        self.add(now, key, Stage::Connecting(target), true);
    }

    /// Somebody has connected.
    pub fn accepted(&mut self, now: Time, key: K) {
        self.add(now, key, Stage::Accepted, false);
    }

    /// TCP has answered: this is to be said first.
    pub fn connected(&mut self, key: K, replica: &Replica) -> Option<Hello> {
        let connection = self.connections.get_mut(&key)?;
        let Stage::Connecting(target) = connection.stage else { return None };
        connection.stage = Stage::Asked(target);
        Some(match target {
            Target::Node(node) => replica.hello_to(node),
            Target::Join(_) => replica.hello(),
            // Asks without taking the place of the connection that counts.
            Target::Check(_) | Target::Original(_) => Hello { purpose: Purpose::Snapshot, ..replica.hello() },
        })
    }

    /// How far the connection is.
    pub fn stage(&self, key: K) -> Option<Stage> {
        self.connections.get(&key).map(|connection| connection.stage)
    }

    /// The node's connection.
    pub fn of(&self, node: NodeId) -> Option<K> {
        self.routes.iter().find(|route| route.target == Target::Node(node)).and_then(|route| route.connection)
    }

    /// Each other member, with its connection, if there is one.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, Option<K>)> + Clone + '_ {
        self.routes.iter().filter_map(|route| match route.target {
            Target::Node(node) => Some((node, route.connection)),
            Target::Join(_) | Target::Check(_) | Target::Original(_) => None,
        })
    }

    /// The HELLO of a node that has connected.
    pub fn hello(&mut self, now: Time, key: K, hello: Hello, replica: &mut Replica) -> Answered<K> {
        // A HELLO may be waiting before the process's first turn, and the check for copies needs the recorded addresses (C-77).
        if let Some(raft) = replica.raft().filter(|_| self.members.is_empty()) {
            self.set_members(now, &Vec::from_iter(raft.configuration().members().cloned()));
        }
        replica.called(now, &hello);
        self.greet(now, key, hello, replica)
    }

    /// Answers a HELLO, or holds it once for a probe.
    fn greet(&mut self, now: Time, key: K, hello: Hello, replica: &mut Replica) -> Answered<K> {
        let greeted = self.refuse_copy(&hello).and_then(|()| greet_node(&hello, replica));
        let Some(connection) = self.connections.get_mut(&key) else { return (None, Verdict::Wait) };
        let answer = match greeted {
            Ok(answer) => HelloReply::Accepted(answer),
            Err(refusal) => {
                connection.stage = Stage::Closing;
                let text = refusal.text.clone();
                if hello.purpose == Purpose::Peer {
                    replica.step(now, Input::Refused { hello, text });
                }
                return (Some(HelloReply::Refused(refusal)), Verdict::Close);
            }
        };
        if hello.purpose == Purpose::Snapshot {
            self.connections.remove(&key);
            return (Some(answer), Verdict::Snapshot(hello.node));
        }
        let unproven = self.is_unproven(now, &hello, false, replica);
        let connection = self.connections.get_mut(&key).expect("seen above");
        if unproven.is_some() && connection.stage == Stage::Accepted {
            (connection.stage, connection.hello) = (Stage::Held, Some(hello));
            connection.at = now + Span::millis(limits::PEER_HOLD_MS);
            return (None, Verdict::Wait);
        }
        if let Some(why) = unproven.or_else(|| self.is_surplus(now, key, &hello, replica)) {
            self.connections.get_mut(&key).expect("seen above").stage = Stage::Closing;
            return (Some(HelloReply::Refused(Refusal::new(Reason::None, why))), Verdict::Close);
        }
        if self.route(Target::Node(hello.node)).is_some_and(|route| route.is_doubted) {
            let connection = self.connections.get_mut(&key).expect("seen above");
            connection.stage = Stage::Doubted;
            connection.at = now + Span::millis(limits::PEER_DOUBT_MS);
            connection.hello = Some(hello);
            return (Some(answer), Verdict::Wait);
        }
        (Some(answer), self.up(now, key, hello, replica))
    }

    /// The answer to this node's own HELLO.
    pub fn answer(&mut self, now: Time, key: K, answer: HelloReply, replica: &mut Replica) -> Answered<K> {
        let Some(Stage::Asked(asked)) = self.stage(key) else { return (None, Verdict::Wait) };
        match asked {
            Target::Check(node) => return (None, self.checked(now, node, &answer, replica)),
            Target::Original(node) => return (None, self.probed(now, key, node, &answer, replica)),
            Target::Node(_) | Target::Join(_) => {}
        }
        let hello = match answer {
            HelloReply::Accepted(hello) => hello,
            HelloReply::Refused(refusal) => return (None, self.turned_away(now, key, &refusal, replica)),
        };
        if let Err(refusal) = self.refuse_copy(&hello).and_then(|()| check_answer(asked, &hello, replica)) {
            // The other side has taken this node for a peer: it is told why that ends.
            let connection = self.connections.get_mut(&key).expect("it has a stage");
            connection.stage = Stage::Closing;
            if let Some(route) = self.route(asked) {
                route.dial.refused(now);
            }
            replica.step(now, Input::Refused { hello, text: refusal.text.clone() });
            return (Some(HelloReply::Refused(refusal)), Verdict::Close);
        }
        let is_recorded_address = self.route(asked).is_some_and(|route| route.dial.is_at_first_address());
        if let Some(why) =
            self.is_unproven(now, &hello, is_recorded_address && asked == Target::Node(hello.node), replica)
        {
            return (None, Verdict::Drop(why));
        }
        if self.is_surplus(now, key, &hello, replica).is_some() {
            return (None, Verdict::Drop("another connection counts"));
        }
        if let Some(route) = self.route(asked) {
            route.dial.lost(now); // again when nobody is connected any more
        }
        (None, self.up(now, key, hello, replica))
    }

    /// Somebody has answered where a connected node says that it is.
    fn checked(&mut self, now: Time, node: NodeId, answer: &HelloReply, replica: &mut Replica) -> Verdict<K> {
        let known = self.of(node).and_then(|key| self.connections.get(&key)).and_then(|up| up.hello.clone());
        let is_it = |known: &Hello| match answer {
            HelloReply::Accepted(hello) => (hello.node, hello.incarnation) == (known.node, known.incarnation),
            HelloReply::Refused(_) => false,
        };
        match known.filter(is_it) {
            Some(hello) => {
                self.routes.retain(|route| route.target != Target::Check(node));
                replica.step(now, Input::Reached(hello));
            }
            None => {
                if let Some(route) = self.route(Target::Check(node)) {
                    route.dial.rest(now);
                }
            }
        }
        Verdict::Drop("it has answered")
    }

    /// What follows the HELLO of a doubted node is no refusal, or has not come in time.
    pub fn trusted(&mut self, now: Time, key: K, replica: &mut Replica) -> Verdict<K> {
        let hello = self.connections.get_mut(&key).and_then(|connection| connection.hello.take());
        hello.map_or(Verdict::Wait, |hello| self.up(now, key, hello, replica))
    }

    /// Decides a connection that [`Links::late`] has named.
    pub fn time_out(&mut self, now: Time, key: K, replica: &mut Replica) -> Answered<K> {
        match self.connections.get_mut(&key) {
            // The other side has not refused this node again.
            Some(Connection { stage: Stage::Doubted, .. }) => (None, self.trusted(now, key, replica)),
            Some(Connection { stage: Stage::Held, hello, at, .. }) => {
                let hello = hello.take().expect("a held connection has said HELLO");
                *at = now + Span::millis(limits::PEER_GREETING_MS);
                self.greet(now, key, hello, replica)
            }
            _ => (None, Verdict::Drop("no answer in time")),
        }
    }

    /// The other side has refused this node, at once or after this node's answer.
    pub fn turned_away(&mut self, now: Time, key: K, refusal: &Refusal, replica: &mut Replica) -> Verdict<K> {
        let Some(connection) = self.connections.get_mut(&key) else { return Verdict::Wait };
        let by = match (connection.stage, &connection.hello) {
            (Stage::Asked(target), _) => target,
            (Stage::Up(node), _) => Target::Node(node),
            (_, Some(hello)) => Target::Node(hello.node),
            (_, None) => return Verdict::Drop("refused by somebody unknown"),
        };
        self.closed(now, key, replica);
        if matches!(by, Target::Node(node) if self.of(node).is_some()) {
            return Verdict::Drop("another connection counts");
        }
        if let Some(route) = self.route(by) {
            route.is_doubted = true;
            route.dial.refused(now);
        }
        let about = format!("refused node {}: ", self.own);
        let why = refusal.text.strip_prefix(&about).unwrap_or(&refusal.text);
        let (by, text) = match by {
            Target::Node(node) => (Some(node), format!("node {node} refuses this node: {why}")),
            _ => (None, format!("a member of the cluster refuses this node: {why}")),
        };
        replica.step(now, Input::TurnedAway { by, reason: refusal.reason, text });
        Verdict::Drop("it refuses this node")
    }

    /// A connection has ended, or is to. Returns how far it was.
    pub fn closed(&mut self, now: Time, key: K, replica: &mut Replica) -> Option<Stage> {
        let stage = self.connections.remove(&key)?.stage;
        match stage {
            Stage::Up(node) => {
                if let Some(route) = self.route(Target::Node(node)).filter(|route| route.connection == Some(key)) {
                    route.connection = None;
                    route.dial.lost(now);
                    self.forget_strangers();
                    replica.step(now, Input::Disconnected(node));
                }
            }
            Stage::Connecting(target) | Stage::Asked(target) => self.dial_failed(now, target),
            Stage::Accepted | Stage::Held | Stage::Doubted | Stage::Closing => {}
        }
        Some(stage)
    }

    /// Connections whose wait is over; each is for [`Links::time_out`].
    pub fn late(&self, now: Time) -> Vec<K> {
        let is_late = |connection: &Connection| !matches!(connection.stage, Stage::Up(_)) && connection.at <= now;
        self.connections.iter().filter(|(_, connection)| is_late(connection)).map(|(key, _)| *key).collect()
    }

    /// One that has said nothing is closed.
    pub fn forget(&mut self, key: K) {
        self.connections.remove(&key);
    }

    /// The oldest of those that have not been answered, if there are too many (C-26).
    pub fn surplus_stranger(&self) -> Option<K> {
        let strangers = || {
            self.connections.iter().filter(|(_, connection)| matches!(connection.stage, Stage::Accepted | Stage::Held))
        };
        let is_full = strangers().count() >= limits::PEER_STRANGERS_MAX;
        strangers().min_by_key(|(_, connection)| connection.at).map(|(key, _)| *key).filter(|_| is_full)
    }

    /// When [`Links::call`] or [`Links::late`] has something next.
    pub fn next_deadline(&self) -> Time {
        let has_cluster = self.has_cluster();
        let calls = |route: &&Route<K>| route.wants_call(has_cluster);
        let dials = self.routes.iter().filter(calls).map(|route| route.dial.due());
        let waits = |connection: &&Connection| !matches!(connection.stage, Stage::Up(_));
        let late = self.connections.values().filter(waits).map(|connection| connection.at);
        dials.chain(late).min().unwrap_or(Time::NEVER)
    }

    /// Admitted: from here on the connection carries Raft.
    fn up(&mut self, now: Time, key: K, hello: Hello, replica: &mut Replica) -> Verdict<K> {
        if sabotage!(VoteReachesOtherDisk, replica.owes_other_disk(&hello), false) {
            return Verdict::Drop("another disk of this node is owed the answer to a request for a vote");
        }
        let (node, target) = (hello.node, Target::Node(hello.node));
        if self.route(target).is_none() {
            // It belongs to the cluster, and this node is behind (C-30). It says itself where it is.
            let address = hello.initial_members.iter().find(|member| member.id == node);
            let address = address.map(|member| member.peer_address.clone()).unwrap_or_default();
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
        sabotage!(AddressUnchecked: {
            replica.step(now, Input::Reached(hello.clone()));
        });
        self.check_address(now, &hello);
        replica.step(now, Input::Connected(hello));
        Verdict::Up { node, instead_of }
    }

    /// The node says that it is elsewhere than the cluster thinks: it is looked for there.
    fn check_address(&mut self, now: Time, hello: &Hello) {
        let places = |member: &Member| (member.client_address.clone(), member.peer_address.clone());
        let said = hello.initial_members.iter().find(|member| member.id == hello.node);
        let known = self.members.iter().find(|member| member.id == hello.node);
        let (Some(said), Some(known)) = (said.map(places), known.map(places)) else { return };
        if said != known && self.route(Target::Check(hello.node)).is_none() {
            self.add_route(Target::Check(hello.node), &said.1, now);
        }
    }

    /// Why the node's other connection counts and not this one, if so.
    fn is_surplus(&self, now: Time, key: K, hello: &Hello, replica: &Replica) -> Option<&'static str> {
        let old = self.of(hello.node).and_then(|key| self.connections.get(&key))?;
        let new = self.connections.get(&key)?;
        let known = old.hello.as_ref()?;
        if known.incarnation != hello.incarnation {
            // A stray disk does not take the place of a member's (C-31).
            let is_member = |hello: &Hello| replica.is_member(hello.node, hello.incarnation);
            let is_stray = is_member(known) && !is_member(hello);
            return sabotage!(StrayTakesPlace, is_stray, false).then_some("another disk of this node is connected");
        }
        let of_higher = |connection: &Connection| connection.is_dialled == (self.own > hello.node);
        let have_crossed = now.since(old.at) < Span::millis(limits::PEER_CROSSING_MS);
        (have_crossed && of_higher(old) && !of_higher(new)).then_some("the attempts to connect have crossed")
    }

    fn add(&mut self, now: Time, key: K, stage: Stage, is_dialled: bool) {
        let at = now + Span::millis(limits::PEER_GREETING_MS);
        self.connections.insert(key, Connection { stage, is_dialled, at, hello: None });
    }

    fn add_route(&mut self, target: Target, address: &str, now: Time) {
        let (number, yields) = match target {
            Target::Node(node) => (u64::from(node.0), node > self.own),
            Target::Join(number) => (u64::MAX - u64::from(number), false),
            Target::Check(node) | Target::Original(node) => (u64::from(node.0) << 32, false),
        };
        let dial = Dial::new(now, address.to_owned(), yields, self.seed ^ number);
        self.routes.push(Route { target, dial, connection: None, is_doubted: false, called: now });
        self.routes.sort_by_key(|route| route.target);
    }

    fn route(&mut self, target: Target) -> Option<&mut Route<K>> {
        self.routes.iter_mut().find(|route| route.target == target)
    }

    /// Who belongs to the cluster no more, or not yet as far as this node knows, is remembered as long as it is connected.
    fn forget_strangers(&mut self) {
        let Self { routes, members, .. } = self;
        let is_connected = |node| {
            let is_its = |route: &&Route<K>| route.target == Target::Node(node);
            routes.iter().find(is_its).is_some_and(|route| route.connection.is_some())
        };
        let stays = |route: &Route<K>| match route.target {
            Target::Node(node) => members.iter().any(|member| member.id == node) || route.connection.is_some(),
            Target::Join(_) => true,
            Target::Check(node) => is_connected(node),
            Target::Original(node) => members.iter().any(|member| member.id == node),
        };
        let stay: Vec<bool> = routes.iter().map(stays).collect();
        let mut stay = stay.into_iter();
        routes.retain(|_| stay.next().expect("one for each"));
    }

    /// Some node is connected: the addresses of `--join` are not needed.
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
