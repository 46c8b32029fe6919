//! The client's endpoint table: the known addresses, their connection states and the preferred endpoint.

use super::contract::{ConnectionId, EndpointId, Span, Time};
use super::operation::doubled;
use super::silence::{Silence, Stage};

/// The maximum number of endpoints. Redirects to further addresses are not followed.
const ENDPOINTS_MAX: usize = 64;
/// The initial delay before reconnecting to an unreachable endpoint. The delay doubles up to `REDIAL_MAX`.
const REDIAL_MIN: Span = Span(5_000_000);
const REDIAL_MAX: Span = Span(500_000_000);
/// How long the preferred endpoint may take to connect before other endpoints are tried in parallel. The limit is needed because the node
/// may hang, or its address may be reachable only inside the cluster's network. RFC 8305 recommends this value as the connection attempt delay.
const HEAD_START: Span = Span(250_000_000);

/// All endpoints of a client.
#[derive(Debug)]
pub(super) struct Endpoints {
    all: Vec<Endpoint>,
    /// The endpoint for operations that do not specify one: the presumed leader.
    preferred: EndpointId,
    /// Set while the preferred endpoint is connecting and the other endpoints wait for it: see [`HEAD_START`].
    followed: Option<Followed>,
}

#[derive(Debug)]
struct Endpoint {
    address: String,
    /// Whether the caller supplied this address, as opposed to only a node reporting it.
    is_given: bool,
    link: Link,
    life: u32,
    /// The number of failed or closed connections since a connection last opened.
    failures: u32,
    /// The last attempt to connect did not succeed.
    is_unreached: bool,
    /// Whether the node at this address redirected the client to this same address. If so, the address means one node to the client and
    /// another node inside the cluster.
    is_mistaken: bool,
    /// Whether a connection has ever opened. If so, operations keep waiting for this endpoint while it is unreachable.
    was_open: bool,
    /// The time of the last denial. Cleared when a connection opens.
    denied: Option<Time>,
    /// The last time that the endpoint denied access or redirected to another node. For an endpoint that has never connected, a failed
    /// connection attempt also counts.
    useless: Option<Time>,
    /// When the newest connection was begun.
    dialled: Time,
    silence: Silence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    /// No operation has needed a connection yet.
    Idle,
    /// Connecting. The connect timeout counts from this time.
    Connecting(Time),
    Open,
    /// The last connection failed, and no new one is attempted before this time.
    Down(Time),
}

/// The period during which only the preferred endpoint is tried: see [`HEAD_START`].
#[derive(Clone, Copy, Debug)]
struct Followed {
    /// The endpoint that reported the preferred endpoint as leader, or else the preferred endpoint itself.
    by: EndpointId,
    /// The time at which other endpoints are tried instead.
    until: Time,
}

impl Endpoint {
    fn new(address: &str, is_given: bool) -> Self {
        Self {
            address: address.to_owned(),
            is_given,
            link: Link::Idle,
            life: 0,
            failures: 0,
            is_unreached: false,
            is_mistaken: false,
            was_open: false,
            denied: None,
            useless: None,
            dialled: Time(0),
            silence: Silence::default(),
        }
    }

    /// Returns whether the endpoint is connecting but unlikely to succeed: it has exceeded [`HEAD_START`], or its previous attempt failed.
    fn is_doubtful(&self, now: Time) -> bool {
        matches!(self.link, Link::Connecting(since) if self.is_unreached || now >= since.plus(HEAD_START))
    }

    /// Returns whether the connection is open, but its node has been left and has not answered its probe.
    fn is_silent(&self) -> bool {
        self.link == Link::Open && self.silence.is_left()
    }
}

impl Endpoints {
    pub(super) fn new(addresses: &[String]) -> Self {
        let all = addresses.iter().map(|address| Endpoint::new(address, true)).collect();
        Self { all, preferred: EndpointId(0), followed: None }
    }

    pub(super) fn address(&self, endpoint: EndpointId) -> &str {
        &self.of(endpoint).address
    }

    /// Returns whether the address was reported only by nodes.
    pub(super) fn is_named_only(&self, endpoint: EndpointId) -> bool {
        !self.of(endpoint).is_given
    }

    /// Returns the endpoint id of an address, adding the address if it is new. Returns `None` if the table is full.
    pub(super) fn find_or_add(&mut self, address: &str, is_given: bool) -> Option<EndpointId> {
        let known = self.all.iter().position(|endpoint| endpoint.address == address);
        if known.is_none() && self.all.len() < ENDPOINTS_MAX {
            self.all.push(Endpoint::new(address, is_given));
            return Some(id(self.all.len() - 1));
        }
        let endpoint = id(known?);
        self.of_mut(endpoint).is_given |= is_given;
        Some(endpoint)
    }

    pub(super) fn preferred(&self) -> EndpointId {
        self.preferred
    }

    pub(super) fn link(&self, endpoint: EndpointId) -> Link {
        self.of(endpoint).link
    }

    /// The newest connection to an endpoint.
    pub(super) fn connection(&self, endpoint: EndpointId) -> ConnectionId {
        ConnectionId { endpoint, life: self.of(endpoint).life }
    }

    pub(super) fn is_current(&self, connection: ConnectionId) -> bool {
        self.all.get(connection.endpoint.0 as usize).is_some_and(|endpoint| endpoint.life == connection.life)
    }

    pub(super) fn is_open(&self, connection: ConnectionId) -> bool {
        self.is_current(connection) && self.link(connection.endpoint) == Link::Open
    }

    pub(super) fn is_any_open(&self) -> bool {
        self.all.iter().any(|endpoint| endpoint.link == Link::Open)
    }

    /// Returns the connections that are being opened, each with its start time.
    pub(super) fn connecting(&self) -> Vec<(ConnectionId, Time)> {
        let since = |endpoint: EndpointId| match self.link(endpoint) {
            Link::Connecting(since) => Some((self.connection(endpoint), since)),
            Link::Idle | Link::Open | Link::Down(_) => None,
        };
        (0..self.all.len()).map(id).filter_map(since).collect()
    }

    /// Returns the record of a connection's silence, or `None` if the connection has been replaced.
    pub(super) fn silence(&mut self, connection: ConnectionId) -> Option<&mut Silence> {
        let endpoint = self.all.get_mut(connection.endpoint.0 as usize)?;
        (endpoint.life == connection.life).then_some(&mut endpoint.silence)
    }

    /// Returns the open connections that are silent, each with its stage.
    pub(super) fn silent(&self) -> Vec<(ConnectionId, Stage)> {
        let open = (0..self.all.len()).map(id).filter(|endpoint| self.link(*endpoint) == Link::Open);
        let stages = open.map(|endpoint| (self.connection(endpoint), self.of(endpoint).silence.stage()));
        stages.filter(|(_, stage)| *stage != Stage::Answering).collect()
    }

    /// Returns the next time at which an endpoint may be redialled or [`HEAD_START`] elapses. Connect timeouts are not included.
    pub(super) fn next_deadline(&self, now: Time) -> Option<Time> {
        let redial = self.all.iter().filter_map(|endpoint| match endpoint.link {
            Link::Down(until) if until > now => Some(until),
            Link::Idle | Link::Connecting(_) | Link::Open | Link::Down(_) => None,
        });
        redial.chain(self.followed.map(|followed| followed.until)).min()
    }

    /// Records a new connection attempt and returns its id.
    pub(super) fn connect(&mut self, now: Time, endpoint: EndpointId) -> ConnectionId {
        let at = self.of_mut(endpoint);
        at.life += 1;
        at.link = Link::Connecting(now);
        at.dialled = now;
        at.silence.restart();
        if endpoint == self.preferred && self.all.len() > 1 {
            self.followed.get_or_insert(Followed { by: endpoint, until: now.plus(HEAD_START) });
        }
        self.connection(endpoint)
    }

    pub(super) fn opened(&mut self, endpoint: EndpointId) {
        let at = self.of_mut(endpoint);
        (at.link, at.failures, at.is_unreached) = (Link::Open, 0, false);
        (at.was_open, at.denied, at.useless) = (true, None, None);
        // Prefer the first endpoint to connect, unless the client is still connecting to the leader named in a redirect.
        let is_named = self.followed.is_some_and(|followed| followed.by != self.preferred);
        let wins = !is_named && matches!(self.link(self.preferred), Link::Connecting(_));
        if endpoint == self.preferred || wins {
            (self.preferred, self.followed) = (endpoint, None);
        }
    }

    /// Records that a connection closed or failed to open. Returns the earliest time for the next attempt.
    pub(super) fn closed(&mut self, now: Time, endpoint: EndpointId) -> Time {
        let at = self.of_mut(endpoint);
        let until = now.plus(Span(doubled(REDIAL_MIN, at.failures, REDIAL_MAX)));
        at.failures = at.failures.saturating_add(1);
        at.is_unreached = matches!(at.link, Link::Connecting(_));
        at.link = Link::Down(until);
        if !at.was_open {
            at.useless = Some(now);
        }
        if self.preferred == endpoint {
            self.prefer_another(now);
        }
        until
    }

    /// Forgets an open connection without counting it as a failure.
    pub(super) fn hand_over(&mut self, endpoint: EndpointId) {
        self.of_mut(endpoint).link = Link::Idle;
    }

    /// Extends the timeout of a connection that is being opened.
    pub(super) fn prolong(&mut self, endpoint: EndpointId, more: Span) {
        if let Link::Connecting(since) = &mut self.of_mut(endpoint).link {
            *since = since.plus(more);
        }
        // The node has answered HELLO, so it is not hung.
        self.followed.take_if(|followed| followed.by == endpoint && endpoint == self.preferred);
    }

    pub(super) fn denied(&mut self, now: Time, endpoint: EndpointId) {
        let at = self.of_mut(endpoint);
        (at.denied, at.useless) = (Some(now), Some(now));
    }

    pub(super) fn has_denied(&self, endpoint: EndpointId, since: Time) -> bool {
        self.of(endpoint).denied >= Some(since)
    }

    /// Returns the first endpoint that has denied access at or after `since`.
    pub(super) fn denier(&self, since: Time) -> Option<EndpointId> {
        (0..self.all.len()).map(id).find(|endpoint| self.has_denied(*endpoint, since))
    }

    /// Returns whether every endpoint has been marked `useless` at or after `since`.
    pub(super) fn are_exhausted(&self, since: Time) -> bool {
        self.all.iter().all(|endpoint| endpoint.useless >= Some(since))
    }

    /// Makes `named` the preferred endpoint, after `by` reported it as the leader. Returns `false` instead if `named` is known not to reach
    /// the leader: the last connection attempt failed or is hanging, the node is silent, or a different node answers at
    /// that address.
    pub(super) fn follow(&mut self, now: Time, by: EndpointId, named: EndpointId) -> bool {
        self.of_mut(by).is_mistaken = named == by;
        self.of_mut(by).useless = Some(now);
        let leader = self.of(named);
        let since = match leader.link {
            _ if leader.is_mistaken || leader.is_silent() => return false,
            Link::Down(_) if leader.is_unreached => return false,
            Link::Connecting(_) if leader.is_doubtful(now) => return false,
            Link::Connecting(since) => since,
            Link::Idle | Link::Open | Link::Down(_) => now,
        };
        let followed = Followed { by, until: since.plus(HEAD_START) };
        self.followed = (leader.link != Link::Open).then_some(followed);
        self.preferred = named;
        true
    }

    /// Whether an endpoint that could not be reached may be tried again.
    pub(super) fn may_redial(&self, now: Time, endpoint: EndpointId) -> bool {
        matches!(self.link(endpoint), Link::Down(until) if until <= now)
    }

    pub(super) fn dialled(&self, endpoint: EndpointId) -> Time {
        self.of(endpoint).dialled
    }

    /// Whether the caller has given only this endpoint, and no other one is connected.
    pub(super) fn is_only_way(&self, endpoint: EndpointId) -> bool {
        let mut ways =
            (0..self.all.len()).map(id).filter(|one| self.of(*one).is_given || self.link(*one) == Link::Open);
        ways.all(|one| one == endpoint)
    }

    /// Returns the endpoints that the caller has given and that may be dialled now.
    pub(super) fn given_and_closed(&self, now: Time) -> Vec<EndpointId> {
        let is_closed = |endpoint| self.link(endpoint) == Link::Idle || self.may_redial(now, endpoint);
        (0..self.all.len()).map(id).filter(|endpoint| self.of(*endpoint).is_given && is_closed(*endpoint)).collect()
    }

    /// Moves the preference to the next endpoint that has an open connection and answers, if there is one.
    pub(super) fn prefer_next_open(&mut self) {
        let count = self.all.len();
        let mut after = (1..=count).map(|step| id((self.preferred.0 as usize + step) % count));
        let next = after.find(|endpoint| self.link(*endpoint) == Link::Open && !self.of(*endpoint).is_silent());
        if let Some(next) = next {
            self.preferred = next;
            self.followed = None;
        }
    }

    /// Prefers another endpoint if the preferred endpoint has not connected within [`HEAD_START`]. The pending connection may still open.
    pub(super) fn expire(&mut self, now: Time) {
        if self.followed.is_some_and(|followed| followed.until <= now) {
            self.prefer_another(now);
        }
    }

    /// Moves the preference to the next endpoint that may answer or, if there is none, to the endpoint that can be redialled soonest. The
    /// search normally starts after the preferred endpoint. After a redirect, it starts after the node that sent the redirect. That node is
    /// thus tried last, because it would probably redirect again.
    pub(super) fn prefer_another(&mut self, now: Time) {
        let start = self.followed.take().map_or(self.preferred, |followed| followed.by);
        let count = self.all.len();
        let after = (1..=count).map(|step| (start.0 as usize + step) % count);
        let may_answer = |position: &usize| {
            let endpoint = &self.all[*position];
            let is_down = matches!(endpoint.link, Link::Down(until) if until > now);
            !is_down && !endpoint.is_doubtful(now) && !endpoint.is_silent()
        };
        let next = after.clone().find(may_answer).or_else(|| {
            after.min_by_key(|position| match self.all[*position].link {
                Link::Down(until) => until,
                Link::Idle | Link::Connecting(_) | Link::Open => Time(0),
            })
        });
        self.preferred = id(next.expect("there is an endpoint"));
    }

    fn of(&self, endpoint: EndpointId) -> &Endpoint {
        &self.all[endpoint.0 as usize]
    }

    fn of_mut(&mut self, endpoint: EndpointId) -> &mut Endpoint {
        &mut self.all[endpoint.0 as usize]
    }
}

fn id(position: usize) -> EndpointId {
    EndpointId(u32::try_from(position).expect("few endpoints"))
}
