//! An etcd client at each node (C-89 to C-91). It writes, lists and watches a few keys over gRPC, and reads its replies slowly. Every reply
//! is checked against the log.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use front::Protocol;
use support::grpc::{self, Frame, Message};

use crate::connections::LocalClient;
use crate::model::Model;
use crate::oracle::{Oracle, violated};
use crate::random::Random;

/// These keys sort after the keys of the native clients.
pub const FROM: &[u8] = b"~~e";
const TO: &[u8] = b"~~f";
const KEYS: u64 = 5;
/// Each value begins with this, and is written at most once.
pub const VALUE_PREFIX: &str = "etcd";
const PAUSE: Span = Span::millis(150);
const CALLS_MAX: usize = 4;
/// The share (per mille) of the writes that are large, in a run that has such writes.
const LARGE_WRITES: u64 = 100;
/// The most data in one frame. So much of a request may be sent before the server opens its window.
const FRAME_BYTES: usize = 16_384;
/// The errors that promise that a write was not executed.
const REFUSALS: [&str; 6] =
    ["no leader", "too many requests", "space exceeded", "permission denied", "name is empty", "was not executed"];

pub struct EtcdClient {
    random: Random,
    calls: BTreeMap<u32, Call>,
    next_stream: u32,
    next_call: Time,
    /// The frames that are sent next.
    unsent: Vec<u8>,
    /// The open watch has not received all changes that are committed.
    is_behind: bool,
    sends_large_requests: bool,
}

struct Call {
    ask: Ask,
    /// The highest revision that any client had seen when the call began.
    floor: u64,
    data: Vec<u8>,
    /// The received bytes for which the server has not been granted a new window yet.
    ungranted: u32,
    /// The rest of a large request, which waits for its window.
    withheld: Vec<u8>,
}

#[derive(Debug)]
enum Ask {
    /// With `if_modified_at`, a Txn that compares the key's mod revision, and lists all keys if that fails.
    Put { key: Vec<u8>, value: Vec<u8>, if_modified_at: Option<u64> },
    /// Lists all keys at this revision, or as they are now.
    Range(Option<u64>),
    /// A watch that has received all changes up to this revision. One that starts now learns the revision from its first reply.
    Watch(Option<u64>),
}

impl EtcdClient {
    pub fn new(mut random: Random, sends_large_requests: bool) -> Self {
        let window = random.pick(&[40, 200, 65_535]);
        let unsent = grpc::greeting(if sends_large_requests { window << 14 } else { window });
        Self {
            random,
            calls: BTreeMap::new(),
            next_stream: 1,
            next_call: Time(0),
            unsent,
            is_behind: false,
            sends_large_requests,
        }
    }

    fn draw(&mut self, oracle: &Oracle, oldest: u64) -> Ask {
        let past = self.random.chance(400).then(|| self.random.between(oldest.max(1), oracle.commit_index()));
        if !self.calls.values().any(|call| matches!(call.ask, Ask::Watch(_))) {
            return Ask::Watch(past);
        }
        if self.random.chance(300) {
            return Ask::Range(past);
        }
        let key = [FROM, &[b'0' + self.random.below(KEYS) as u8]].concat();
        let if_modified_at = self.random.chance(300).then(|| modified_at(&oracle.model, &key, oracle.floor()));
        let mut value = format!("{VALUE_PREFIX}{:x}", self.random.next()).into_bytes();
        if self.sends_large_requests && self.random.chance(LARGE_WRITES) {
            value.resize(base::limits::STORED_VALUE_BYTES_MAX + 1 + self.random.below(100_000) as usize, b'.');
        }
        Ask::Put { key, value, if_modified_at }
    }

    /// Queues the start of a call. Returns the data that has to wait for the server's window.
    fn begin_call(&mut self, path: &str, request: &Message) -> Vec<u8> {
        if request.0.len() < FRAME_BYTES {
            self.unsent.extend(grpc::call(self.next_stream, path, request));
            return Vec::new();
        }
        let mut data = [&[0][..], &(request.0.len() as u32).to_be_bytes(), &request.0].concat();
        let withheld = data.split_off(FRAME_BYTES);
        self.unsent.extend(grpc::frame(grpc::HEADERS, grpc::END_HEADERS, self.next_stream, &grpc::headers(path)));
        self.unsent.extend(grpc::frame(grpc::DATA, 0, self.next_stream, &data));
        withheld
    }

    /// Sends the rest of each request whose window the server opens in these frames. It opens that for all of it.
    fn follow_windows(&mut self, mut frames: &[u8]) {
        while let Some((&[l0, l1, l2, kind, _, stream @ ..], rest)) = frames.split_first_chunk::<9>() {
            frames = &rest[u32::from_be_bytes([0, l0, l1, l2]) as usize..];
            let stream = u32::from_be_bytes(stream);
            let Some(call) = self.calls.get_mut(&stream).filter(|_| kind == grpc::WINDOW_UPDATE) else { continue };
            let withheld = std::mem::take(&mut call.withheld);
            let mut pieces = withheld.chunks(FRAME_BYTES).peekable();
            while let Some(piece) = pieces.next() {
                self.unsent.extend(grpc::frame(grpc::DATA, pieces.peek().is_none().into(), stream, piece));
            }
        }
    }

    fn take(&mut self, frame: &Frame, node: u32, oracle: &mut Oracle) {
        let Some(call) = self.calls.get_mut(&frame.stream) else { return };
        if frame.kind == grpc::DATA {
            call.data.extend(&frame.payload);
            call.ungranted += frame.payload.len() as u32;
        }
        let mut is_cancelled = false;
        while let Some(reply) = grpc::take_message(&mut call.data) {
            match call.ask {
                Ask::Watch(seen) if reply.number(4) == 1 => {
                    check_cancellation(seen, &reply, node, oracle);
                    is_cancelled = true;
                }
                _ => call.check(&reply, node, oracle),
            }
        }
        if let (Ask::Put { value, .. }, true) = (&call.ask, frame.is_last && !frame.is_ok()) {
            if REFUSALS.iter().any(|text| frame.says(text)) {
                oracle.never_written(value.clone());
            } else {
                base::mark!("simulation: etcd write unknown");
            }
        }
        if is_cancelled {
            self.unsent.extend(grpc::cancel(frame.stream));
        }
        if frame.is_last || is_cancelled {
            self.calls.remove(&frame.stream);
        }
    }
}

impl LocalClient for EtcdClient {
    fn protocol(&self) -> Protocol {
        Protocol::Etcd
    }

    fn is_idle(&self) -> bool {
        !self.is_behind && self.calls.values().all(|call| matches!(call.ask, Ask::Watch(_)))
    }

    fn ask(&mut self, now: Time, may_ask: bool, oracle: &Oracle) -> Vec<u8> {
        let (commit, is_reading) = (oracle.commit_index(), !may_ask || self.random.chance(200));
        for (stream, call) in self.calls.iter_mut().filter(|(_, call)| is_reading && call.ungranted > 0) {
            self.unsent.extend(grpc::grant(*stream, std::mem::take(&mut call.ungranted)));
        }
        let is_due = may_ask && now >= self.next_call && self.calls.len() < CALLS_MAX;
        if let Some(bounds) = oracle.model.history.at(commit).filter(|_| is_due) {
            self.next_call = now + Span(self.random.around(PAUSE.0));
            // Any call may be given up, so watches start again at other revisions.
            if let Some((stream, _)) = self.random.chance(50).then(|| self.calls.pop_first()).flatten() {
                self.unsent.extend(grpc::cancel(stream));
            }
            let ask = self.draw(oracle, bounds.compacted);
            let (path, request) = ask.request();
            let withheld = self.begin_call(path, &request);
            let call = Call { ask, floor: oracle.floor(), data: Vec::new(), ungranted: 0, withheld };
            self.calls.insert(self.next_stream, call);
            self.next_stream += 2;
        }
        self.is_behind = self.calls.values().any(|call| match call.ask {
            Ask::Watch(Some(seen)) => oracle.model.changed(FROM, TO, seen, commit).next().is_some(),
            _ => false,
        });
        std::mem::take(&mut self.unsent)
    }

    fn check_replies(&mut self, mut bytes: &[u8], node: u32, oracle: &mut Oracle) {
        self.follow_windows(bytes);
        while let Some(frame) = Frame::read(&mut bytes) {
            self.take(&frame, node, oracle);
        }
    }

    /// The outcomes of the open calls stay unknown.
    fn reconnect(&mut self) -> bool {
        *self = EtcdClient::new(self.random.clone(), self.sends_large_requests);
        true
    }
}

impl Ask {
    fn request(&self) -> (&'static str, Message) {
        let new = Message::default;
        let range = || new().with_bytes(1, FROM).with_bytes(2, TO);
        match self {
            Ask::Put { key, value, if_modified_at } => {
                let put = new().with_bytes(1, key).with_bytes(2, value);
                let Some(revision) = if_modified_at else { return ("/etcdserverpb.KV/Put", put) };
                let compare = new().with_number(2, 2).with_bytes(3, key).with_number(6, *revision);
                let txn = new().with_bytes(1, compare).with_bytes(2, new().with_bytes(2, put));
                ("/etcdserverpb.KV/Txn", txn.with_bytes(3, new().with_bytes(1, range())))
            }
            Ask::Range(past) => ("/etcdserverpb.KV/Range", range().with_number(4, past.unwrap_or(0))),
            Ask::Watch(seen) => {
                let create = range().with_number(3, seen.map_or(0, |seen| seen + 1)).with_number(4, 1);
                ("/etcdserverpb.Watch/Watch", new().with_bytes(1, create))
            }
        }
    }
}

impl Call {
    fn check(&mut self, reply: &Message, node: u32, oracle: &mut Oracle) {
        let revision = reply.nested(1).number(3);
        oracle.answered(node, revision, 0, false);
        let model = &oracle.model;
        // A header names the last change, which may be far below the revision of an entry that has changed nothing.
        if !matches!(self.ask, Ask::Watch(_)) && model.changed(b"", b"", revision, self.floor).next().is_some() {
            violated(
                "real-time order",
                node,
                format!("{:?} saw {revision}, after an answer from {}", self.ask, self.floor),
            );
        }
        let mut expected = String::new();
        let (rule, is_right) = match &mut self.ask {
            Ask::Put { key, value, if_modified_at: Some(expected) } if reply.number(2) == 0 => {
                let is_right = modified_at(model, key, revision) != *expected
                    && is_listing_at(&reply.nested(3).nested(1), model, revision);
                oracle.never_written(value.clone());
                ("C-89, C-91: a Txn fails and lists the keys at the revision of its header", is_right)
            }
            Ask::Put { key, value, if_modified_at } => {
                base::mark!("simulation: etcd write answered");
                if value.len() > FRAME_BYTES {
                    base::mark!("simulation: large request answered");
                }
                let has_held = if_modified_at.is_none_or(|expected| modified_at(model, key, revision - 1) == expected);
                let is_own = model.written_once.get(value) == Some(&revision) && revision > self.floor;
                ("C-89: a write's header names its revision", has_held && is_own)
            }
            Ask::Range(past) => {
                base::mark!("simulation: etcd listing answered");
                ("C-91: a listing shows one revision", is_listing_at(reply, model, past.unwrap_or(revision)))
            }
            Ask::Watch(seen) => {
                let after = *seen.get_or_insert(revision);
                let value = |key, at| model.at(key, at).map(|stored| stored.value.clone()).unwrap_or_default();
                let changes = model.changed(FROM, TO, after, revision.max(after));
                let mut changes: Vec<_> = changes.map(|(key, at)| (at, key.to_vec(), value(key, at))).collect();
                changes.sort();
                *seen = Some(after.max(revision));
                if !changes.is_empty() {
                    base::mark!("simulation: etcd events delivered");
                }
                // Only the reply that confirms the watch can be behind its start, if the store has not reached that yet.
                let is_in_order = if reply.number(3) == 1 { revision <= after } else { revision >= after };
                let events = reply.all(11).map(|event| version(&event.nested(2)));
                expected = format!(", expected after {after}: {:?}", Vec::from_iter(changes.iter().map(|(at, ..)| at)));
                ("C-91: a watch has all events up to its header", is_in_order && events.eq(changes))
            }
        };
        if !is_right {
            violated(rule, node, format!("{:?} at {revision}{expected}: {}", self.ask, reply.0.escape_ascii()));
        }
    }
}

/// Whether a `RangeResponse` has the keys of this revision.
fn is_listing_at(listing: &Message, model: &Model, revision: u64) -> bool {
    let stored = model.range_at(FROM, revision).take_while(|(key, _)| &key[..] < TO);
    let stored = stored.map(|(key, stored)| (stored.revision, key.clone(), stored.value.clone()));
    stored.eq(listing.all(2).map(|listed| version(&listed)))
}

/// A watch may be cancelled as compacted only if the history has lost a change that the watch has not received.
fn check_cancellation(seen: Option<u64>, reply: &Message, node: u32, oracle: &Oracle) {
    let (compacted, bounds) = (reply.number(5), oracle.model.history.at(oracle.commit_index()));
    // The reply may be older than the current bounds, which begin anew when history is turned off and on.
    let mut possible = oracle.model.history.since(seen.unwrap_or_default()).flatten();
    let was_compacted = possible.any(|bounds| compacted <= bounds.compacted.max(bounds.enabled_at).max(oracle.shed));
    let is_right = match compacted {
        0 => !reply.nested(6).0.is_empty(),
        _ => seen < Some(compacted) && (bounds.is_none() || was_compacted),
    };
    if !is_right {
        violated(
            "C-91: a watch is cancelled only for a reason",
            node,
            format!("at {seen:?}, with {bounds:?}: {}", reply.0.escape_ascii()),
        );
    }
}

/// The mod revision, key and value of a `KeyValue`.
fn version(key_value: &Message) -> (u64, Vec<u8>, Vec<u8>) {
    (key_value.number(3), key_value.nested(1).0, key_value.nested(5).0)
}

fn modified_at(model: &Model, key: &[u8], revision: u64) -> u64 {
    model.at(key, revision).map_or(0, |stored| stored.revision)
}
