//! A watching client (C-45, C-46). In a *reset*, a node resends the whole watched range, and the client must then know all of it.
//! Between two resets the client must receive exactly the changes to its range, even if it resumes on another node.

use std::collections::{BTreeMap, BTreeSet};

use client::internal::machine::{ConnectionId, EndpointId, Time};
use protocol::frame::{Frame, split};
use protocol::kind::Kind;
use protocol::reply::{Reason, Reply, Status, Versioned};
use protocol::request::{Request, RequestHeader};
use protocol::watch::{Events, Happened, Part, Start, Watch};
use protocol::{ClusterId, Index, RequestId};

use crate::clients::{ClientMode, Wire};
use crate::connections::FRAME_BYTES_MAX;
use crate::ends::EXPIRING_PREFIX;
use crate::model::Model;
use crate::oracle::{Oracle, violated};
use crate::profile::Profile;
use crate::random::Random;

/// An endpoint id that the client state machine never uses.
const ENDPOINT: EndpointId = EndpointId(u32::MAX);
/// The watcher leaves a node that is silent for this many nanoseconds. A healthy node sends a frame every second.
const SILENCE: u64 = 5_000_000_000;
/// Mean time in nanoseconds after which the watcher switches to a random node.
const STAY: u64 = 8_000_000_000;

pub struct Watcher {
    random: Random,
    nodes: u32,
    from: Vec<u8>,
    to: Vec<u8>,
    keys_only: bool,
    /// The watcher asks for previous values whenever history is on.
    wants_previous: bool,
    with_previous: bool,
    connection: Option<ConnectionId>,
    life: u32,
    /// The time at which the watcher next connects or disconnects.
    next: Time,
    heard: Time,
    start: Start,
    /// The revision up to which all changes have been received.
    position: Option<u64>,
    /// The revision of each key in the range, as received. `None` if the watcher has never received the whole range.
    known: Option<BTreeMap<Vec<u8>, u64>>,
    pub told: u64,
    pub resets: u64,
}

impl Watcher {
    pub fn new(profile: &Profile, client: u32) -> Self {
        let mut random = Random::of(profile.seed, &format!("watcher {client}"));
        let (from, to) = match random.below(4) {
            0 => (Vec::new(), Vec::new()),
            1 => (EXPIRING_PREFIX.to_vec(), Vec::new()),
            2 => ([EXPIRING_PREFIX, b"1"].concat(), [EXPIRING_PREFIX, b"1\0"].concat()),
            _ => (b"k".to_vec(), b"l".to_vec()),
        };
        Self {
            nodes: profile.nodes,
            from,
            to,
            keys_only: random.chance(300),
            wants_previous: profile.history && random.chance(600),
            with_previous: false,
            connection: None,
            life: 0,
            next: Time(random.below(3_000_000_000)),
            heard: Time(0),
            start: if random.chance(500) { Start::Now } else { Start::State },
            position: None,
            known: None,
            told: 0,
            resets: 0,
            random,
        }
    }

    pub fn owns(connection: ConnectionId) -> bool {
        connection.endpoint == ENDPOINT
    }

    pub fn next_deadline(&self, mode: ClientMode) -> Time {
        let silence = Time(self.heard.0 + SILENCE);
        match self.connection {
            Some(_) if mode == ClientMode::Done => silence,
            Some(_) => self.next.min(silence),
            None => self.next,
        }
    }

    /// Whether the watcher has received all committed changes to its range.
    pub fn is_complete(&self, oracle: &Oracle) -> bool {
        self.position.is_some_and(|position| self.expected(&oracle.model, position, oracle.commit_index()).is_empty())
    }

    pub fn run(&mut self, now: Time, mode: ClientMode, wires: &mut Vec<Wire>) {
        if now < self.next_deadline(mode) {
            return;
        }
        if let Some(connection) = self.connection {
            wires.push(Wire::Disconnect { connection });
            return self.lost(now);
        }
        self.life += 1;
        let connection = ConnectionId { endpoint: ENDPOINT, life: self.life };
        (self.connection, self.heard) = (Some(connection), now);
        self.next = Time(now.0 + 1 + self.random.around(STAY));
        wires.push(Wire::Connect { connection, node: self.random.below(u64::from(self.nodes)) as u32 });
    }

    fn lost(&mut self, now: Time) {
        self.connection = None;
        self.next = Time(now.0 + self.random.between(1_000_000, 200_000_000));
    }

    pub fn connected(&mut self, now: Time, connection: ConnectionId, oracle: &Oracle, wires: &mut Vec<Wire>) {
        if self.connection != Some(connection) {
            return;
        }
        self.heard = now;
        self.with_previous = self.wants_previous && oracle.model.history.at(oracle.commit_index()).is_some();
        let start = self.position.map_or(self.start, |position| Start::After(Index(position)));
        let Self { from, to, keys_only, .. } = &*self;
        let watch = Watch { from, to, start, cluster: ClusterId(0), keys_only: *keys_only };
        let mut frame = Vec::new();
        let header = RequestHeader { request: RequestId(1), deadline_ms: 2_000, ..RequestHeader::default() };
        let request = if self.with_previous { Request::WatchWithPrevious(watch) } else { Request::Watch(watch) };
        request.encode(&header, &mut frame);
        wires.push(Wire::Send { connection, frame });
    }

    pub fn closed(&mut self, now: Time, connection: ConnectionId) {
        if self.connection == Some(connection) {
            self.lost(now);
        }
    }

    pub fn receive(
        &mut self,
        now: Time,
        connection: ConnectionId,
        bytes: &[u8],
        oracle: &Oracle,
        wires: &mut Vec<Wire>,
    ) {
        if self.connection != Some(connection) {
            return;
        }
        self.heard = now;
        let (frame, _) = split(bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole");
        if frame.kind() == Ok(Kind::Events) {
            return self.take(&frame, oracle);
        }
        let reply = Reply::decode(&frame).expect("the client understands what the server sends");
        let lacks_history = self.with_previous && reply.header.reason == Reason::HistoryOff;
        if !matches!(reply.header.status, Status::NotExecuted | Status::Redirect) && !lacks_history {
            violated("a watch ends only where another node may do", u32::MAX, format!("{:?}", reply.header));
        }
        wires.push(Wire::Disconnect { connection });
        self.lost(now);
    }

    fn take(&mut self, frame: &Frame<'_>, oracle: &Oracle) {
        let mut events = Events::decode(frame).expect("the client understands what the server sends");
        if self.with_previous && self.position.is_some() && events.part == Part::Changes {
            self.check_previous(&events, &oracle.model);
        }
        events.changes.retain(|change| !matches!(change.what, Happened::Previous(_)));
        self.told += events.changes.len() as u64;
        if events.part == Part::First {
            let bounds = oracle.model.history.at(oracle.commit_index());
            if self.position.zip(bounds).is_some_and(|(position, bounds)| position >= bounds.first().max(oracle.shed)) {
                violated(
                    "C-88: no reset while the history has the changes",
                    u32::MAX,
                    format!("{:?}, {bounds:?}", self.position),
                );
            }
            self.resets += 1;
            (self.position, self.start, self.known) = (None, Start::State, Some(BTreeMap::new()));
        }
        if events.part == Part::Changes {
            self.check_changes(&events, &oracle.model);
        }
        if let Some(known) = &mut self.known {
            for change in &events.changes {
                match &change.what {
                    Happened::Written(versioned) => known.insert(change.key.to_vec(), versioned.revision.0),
                    _ => known.remove(change.key),
                };
            }
        }
        if events.part == Part::Changes {
            self.position = Some(events.revision.0);
            self.check_state(&oracle.model, events.revision.0);
        }
    }

    /// Returns the changes to the range with revisions in `after + 1..=to`, omitting removals of keys that did not exist.
    fn expected<'a>(&'a self, model: &'a Model, after: u64, to: u64) -> BTreeMap<(u64, &'a [u8]), Option<&'a [u8]>> {
        let mut expected = BTreeMap::new();
        for (key, revision) in model.changed(&self.from, &self.to, after, to) {
            let now = model.at(key, revision);
            if now.is_some() || model.at(key, revision - 1).is_some() {
                expected.insert((revision, key), now.map(|now| if self.keys_only { &[] } else { &now.value[..] }));
            }
        }
        expected
    }

    /// Checks the previous value of each key's first change in a revision.
    fn check_previous(&self, events: &Events<'_>, model: &Model) {
        let (mut previous, mut seen) = (None, BTreeSet::new());
        for change in &events.changes {
            if let Happened::Previous(versioned) = change.what {
                previous = Some(versioned);
                continue;
            }
            let (revision, told) = (change.what.revision().0, previous.take());
            let expected = model.at(change.key, revision - 1).map(|stored| stored.versioned());
            let expected = expected.map(|old| Versioned { value: if self.keys_only { &[] } else { old.value }, ..old });
            if seen.insert((revision, change.key)) && told != expected {
                violated(
                    "C-80: every change has its previous value",
                    u32::MAX,
                    format!("{change:?}: {told:?}, not {expected:?}"),
                );
            }
        }
    }

    fn check_changes(&self, events: &Events<'_>, model: &Model) {
        let revisions = || events.changes.iter().map(|change| change.what.revision().0);
        // A watch that starts from now has no known first revision. A resend of the whole range may end with changes to keys already sent.
        let after = match (self.position, &self.known) {
            (Some(position), _) => position,
            (None, None) => revisions().next().map_or(events.revision.0, |first| first - 1),
            (None, Some(_)) => return,
        };
        if events.revision.0 < after || !revisions().is_sorted() {
            violated("C-45: changes come in order", u32::MAX, format!("{after}, {events:?}"));
        }
        let mut told = BTreeMap::new();
        for change in &events.changes {
            let revision = change.what.revision().0;
            let value = if let Happened::Written(versioned) = &change.what { Some(versioned.value) } else { None };
            told.insert((revision, change.key), value);
        }
        told.retain(|(revision, key), value| value.is_some() || model.at(key, revision - 1).is_some());
        let expected = self.expected(model, after, events.revision.0);
        // C-88: a history that began in an empty store serves a watch from the cluster's start with its own changes.
        let whole_history = model.history.at(events.revision.0).filter(|bounds| after <= 1 && bounds.compacted == 0);
        let from_history = whole_history.map(|bounds| self.expected(model, bounds.enabled_at - 1, events.revision.0));
        if told != expected && from_history.as_ref() != Some(&told) {
            let text = format!("after {after} up to {}: {told:?}, not {expected:?}", events.revision);
            violated("C-45: every change is told once", u32::MAX, text);
        }
    }

    fn check_state(&self, model: &Model, revision: u64) {
        let Some(known) = &self.known else { return };
        let is_inside = |key: &[u8]| self.to.is_empty() || key < &self.to[..];
        let state = model.range_at(&self.from, revision).take_while(|(key, _)| is_inside(key));
        let state: BTreeMap<Vec<u8>, u64> = state.map(|(key, stored)| (key.clone(), stored.revision)).collect();
        if *known != state {
            let text = format!("at {revision}: {known:?}, not {state:?}");
            violated("C-46: after a reset the whole range is known", u32::MAX, text);
        }
    }
}
