//! Where a client may ask: the endpoints that it knows, what became of connecting to each, and which one it prefers.

use super::contract::{ConnectionId, EndpointId, Span, Time};
use super::operation::doubled;

/// Most endpoints that are remembered; redirects to more are answered as they are.
const ENDPOINTS_MAX: usize = 64;
/// Pause before an endpoint that could not be reached is tried again: doubles up to the maximum.
const REDIAL_MIN: Span = Span(5_000_000);
const REDIAL_MAX: Span = Span(500_000_000);
/// How long the preferred endpoint may take to connect before the others are tried as well: its node may hang, or its address may lead
/// somewhere only inside the cluster's network. This is the delay between two attempts that RFC 8305 recommends.
const HEAD_START: Span = Span(250_000_000);

/// All endpoints of a client.
#[derive(Debug)]
pub(super) struct Endpoints {
    all: Vec<Endpoint>,
    /// Where operations without an endpoint of their own go: the leader, as far as is known.
    preferred: EndpointId,
    /// How the preferred endpoint was found, while it is connecting.
    followed: Option<Followed>,
}

#[derive(Debug)]
struct Endpoint {
    address: String,
    /// The caller named it, not only a node.
    is_given: bool,
    link: Link,
    life: u32,
    /// Connections that failed or ended since one was open.
    failures: u32,
    /// The last attempt to connect did not succeed.
    is_unreached: bool,
    /// It does not lead, and says that the leader is at its own address: the cluster means another node by that address.
    is_mistaken: bool,
    /// It has been open, so it is waited for when it cannot be reached.
    was_open: bool,
    /// When it last denied access, unless it has been open since.
    denied: Option<Time>,
    /// When it last proved useless: it denied access, named another leader, or was not reached and never had been.
    useless: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    /// Nobody has asked for it.
    Idle,
    /// Under way; its time counts from then.
    Connecting(Time),
    Open,
    /// Failed; not tried before then.
    Down(Time),
}

/// The head start of the preferred endpoint.
#[derive(Clone, Copy, Debug)]
struct Followed {
    /// The endpoint that named it as the leader, or else itself.
    by: EndpointId,
    /// When the other endpoints are asked instead.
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
        }
    }

    /// Whether a connection is under way that should have been open by now, or that failed the last time.
    fn is_doubtful(&self, now: Time) -> bool {
        matches!(self.link, Link::Connecting(since) if self.is_unreached || now >= since.plus(HEAD_START))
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

    /// Whether the address is known from nodes alone.
    pub(super) fn is_named_only(&self, endpoint: EndpointId) -> bool {
        !self.of(endpoint).is_given
    }

    /// The endpoint of an address that the caller gives, or a node names; added if it is new. None: too many are known.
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

    pub(super) fn is_any_open(&self) -> bool {
        self.all.iter().any(|endpoint| endpoint.link == Link::Open)
    }

    /// Connections under way, with the time since when.
    pub(super) fn connecting(&self) -> Vec<(ConnectionId, Time)> {
        let since = |endpoint: EndpointId| match self.link(endpoint) {
            Link::Connecting(since) => Some((self.connection(endpoint), since)),
            Link::Idle | Link::Open | Link::Down(_) => None,
        };
        (0..self.all.len()).map(id).filter_map(since).collect()
    }

    /// When something is due here at the latest, but for the end of connecting: an endpoint may be tried again, or the leader
    /// that was named has had its time.
    pub(super) fn next_deadline(&self, now: Time) -> Option<Time> {
        let redial = self.all.iter().filter_map(|endpoint| match endpoint.link {
            Link::Down(until) if until > now => Some(until),
            Link::Idle | Link::Connecting(_) | Link::Open | Link::Down(_) => None,
        });
        redial.chain(self.followed.map(|followed| followed.until)).min()
    }

    /// A connection is to be opened.
    pub(super) fn connect(&mut self, now: Time, endpoint: EndpointId) -> ConnectionId {
        let at = self.of_mut(endpoint);
        at.life += 1;
        at.link = Link::Connecting(now);
        if endpoint == self.preferred && self.all.len() > 1 {
            self.followed.get_or_insert(Followed { by: endpoint, until: now.plus(HEAD_START) });
        }
        self.connection(endpoint)
    }

    pub(super) fn opened(&mut self, endpoint: EndpointId) {
        let at = self.of_mut(endpoint);
        (at.link, at.failures, at.is_unreached) = (Link::Open, 0, false);
        (at.was_open, at.denied, at.useless) = (true, None, None);
        // Of greetings that race, the first one wins. A leader that was named keeps its head start.
        let is_named = self.followed.is_some_and(|followed| followed.by != self.preferred);
        let wins = !is_named && matches!(self.link(self.preferred), Link::Connecting(_));
        if endpoint == self.preferred || wins {
            (self.preferred, self.followed) = (endpoint, None);
        }
    }

    /// A connection has ended, or did not open. Gives the time at which the next one may be tried.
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

    /// Gives a connection under way more time.
    pub(super) fn prolong(&mut self, endpoint: EndpointId, more: Span) {
        if let Link::Connecting(since) = &mut self.of_mut(endpoint).link {
            *since = since.plus(more);
        }
        // It has answered HELLO, so it does not hang.
        self.followed.take_if(|followed| followed.by == endpoint && endpoint == self.preferred);
    }

    pub(super) fn denied(&mut self, now: Time, endpoint: EndpointId) {
        let at = self.of_mut(endpoint);
        (at.denied, at.useless) = (Some(now), Some(now));
    }

    pub(super) fn has_denied(&self, endpoint: EndpointId, since: Time) -> bool {
        self.of(endpoint).denied >= Some(since)
    }

    /// The first endpoint that has denied access since then.
    pub(super) fn denier(&self, since: Time) -> Option<EndpointId> {
        (0..self.all.len()).map(id).find(|endpoint| self.has_denied(*endpoint, since))
    }

    /// Whether every endpoint has proved useless since then.
    pub(super) fn are_exhausted(&self, since: Time) -> bool {
        self.all.iter().all(|endpoint| endpoint.useless >= Some(since))
    }

    /// Prefers the leader that `by` has named, unless it is known that the address does not lead there: the last attempt to
    /// connect failed or hangs, or another node answers.
    pub(super) fn follow(&mut self, now: Time, by: EndpointId, named: EndpointId) -> bool {
        self.of_mut(by).is_mistaken = named == by;
        self.of_mut(by).useless = Some(now);
        let leader = self.of(named);
        let since = match leader.link {
            _ if leader.is_mistaken => return false,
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

    /// Goes on elsewhere if the preferred endpoint has had its time to connect; its connection may still open.
    pub(super) fn expire(&mut self, now: Time) {
        if self.followed.is_some_and(|followed| followed.until <= now) {
            self.prefer_another(now);
        }
    }

    /// Goes on with the next endpoint that may answer: behind the preferred one, or behind the one that named it, which has
    /// nothing new to say and comes last. Without one, goes on with the endpoint whose time to try comes first.
    pub(super) fn prefer_another(&mut self, now: Time) {
        let start = self.followed.take().map_or(self.preferred, |followed| followed.by);
        let count = self.all.len();
        let after = (1..=count).map(|step| (start.0 as usize + step) % count);
        let may_answer = |position: &usize| {
            let endpoint = &self.all[*position];
            !endpoint.is_doubtful(now) && !matches!(endpoint.link, Link::Down(until) if until > now)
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
