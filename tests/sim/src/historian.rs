//! A client of the history (C-80 to C-86). It turns history on, sometimes compacts it or turns it off, removes ranges of its own keys, and reads
//! past revisions of all keys. Every answer is compared with the model.

use client::internal::machine::{ConnectionId, EndpointId, Time};
use kv::limits::PAGE_BYTES_MAX;
use kv::{Outcome, Refusal};
use protocol::command::{Command, Operation};
use protocol::history::HistoryAction;
use protocol::reply::{Item, Page, Reason, Reply, ReplyBody, Status};
use protocol::request::{Request, RequestHeader, Scan};
use protocol::transaction::{Action, RangeRead, Step, StepResult, TransactionBuilder};
use protocol::watch::Happened;
use protocol::{Index, RequestId, split};

use crate::clients::{ClientMode, Wire};
use crate::connections::FRAME_BYTES_MAX;
use crate::model::Model;
use crate::oracle::{Oracle, violated};
use crate::profile::Profile;
use crate::random::Random;

/// The prefix of the historian's own keys, which sort after the keys of the workload, and the end of their range.
pub const PREFIX: &[u8] = b"~~h";
const RANGE_END: &[u8] = b"~~i";
/// An endpoint id that the client state machine never uses.
const ENDPOINT: EndpointId = EndpointId(u32::MAX - 2);
const PAUSE: u64 = 40_000_000;
const REQUESTS_PER_CONNECTION: usize = 20;
/// The number of keys in a page that comes with a count.
const PAGE: usize = 2;

pub struct Historian {
    random: Random,
    nodes: u32,
    /// Transactions over ranges also remove expired keys, which the linearizability checkers do not model.
    may_remove_ranges: bool,
    /// The node named by the latest redirect.
    leader: Option<u32>,
    connection: ConnectionId,
    is_open: bool,
    next: Time,
    /// For each request id, the request and the lowest revision that its answer may have.
    asked: Vec<(Asked, u64)>,
    /// The first key and the revision of the next page of a listing.
    listing: (Vec<u8>, u64),
}

#[derive(Clone, Debug)]
enum Asked {
    Write,
    Scan(u64),
    Page(Vec<u8>, u64),
    Versions(Vec<u8>),
    Status,
}

/// The model of the history's bounds.
#[derive(Default)]
pub struct HistoryModel {
    /// Each change of the bounds, with its revision.
    bounds: Vec<(u64, Option<Bounds>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub compacted: u64,
    pub enabled_at: u64,
}

impl Historian {
    pub fn new(profile: &Profile) -> Self {
        Self {
            random: Random::of(profile.seed, "historian"),
            nodes: profile.nodes,
            may_remove_ranges: !profile.ends || profile.slice.0 > 0,
            leader: None,
            connection: ConnectionId { endpoint: ENDPOINT, life: 0 },
            is_open: false,
            next: Time(0),
            asked: Vec::new(),
            listing: Default::default(),
        }
    }

    pub fn owns(connection: ConnectionId) -> bool {
        connection.endpoint == ENDPOINT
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
        self.next = Time(now.0 + 5 * PAUSE);
        let any = self.random.below(u64::from(self.nodes)) as u32;
        let node = self.leader.filter(|_| self.random.chance(500)).unwrap_or(any);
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
        let (commit, mut builder) = (oracle.commit_index(), TransactionBuilder::default());
        let bounds = oracle.model.history.at(commit);
        let oldest = bounds.map_or(0, |bounds| bounds.compacted);
        let (any, near_oldest) =
            (self.random.between(oldest, commit + 1), (oldest + self.random.below(4)).saturating_sub(1));
        let revision = self.random.pick(&[any, near_oldest]).max(1);
        let (own, key) =
            ([PREFIX, &[self.random.below(8) as u8]].concat(), format!("key {:03}", self.random.below(3)).into_bytes());
        let (from, listed) = self.listing.clone();
        let change = |action| (Asked::Write, Request::Write(Command::History(action)));
        let (asked, request) = match self.random.below(100) {
            0..=49 if bounds.is_none() => change(HistoryAction::On),
            0 if self.random.chance(100) => change(HistoryAction::Off),
            0..=2 => change(HistoryAction::Compact(Index(revision))),
            3..=9 if self.may_remove_ranges => {
                builder.then(Step::new(Action::RemoveRange { from: PREFIX, to: RANGE_END }));
                (Asked::Write, Request::Write(Command::Transaction(builder.transaction())))
            }
            3..=39 => (Asked::Write, Request::Write(Operation::Update { key: &own, value: &key }.into())),
            40..=49 => (Asked::Status, Request::History),
            50..=59 => (Asked::Versions(key.clone()), Request::Versions { key: &key, revision: Index(0) }),
            60..=79 => {
                let revision = if from.is_empty() || self.random.chance(300) { revision } else { listed };
                builder.then(Step::new(Action::ReadRange(RangeRead {
                    from: &from,
                    revision: Index(revision),
                    limit: PAGE as u32,
                    ..RangeRead::default()
                })));
                (Asked::Page(from.clone(), revision), Request::ReadTransaction(builder.transaction()))
            }
            _ => {
                let scan = Scan { view: None, from: b"", to: b"", limit: 0, keys_only: false, count_only: false };
                (Asked::Scan(revision), Request::ScanAt { scan, revision: Index(revision), with_expiry: false })
            }
        };
        let (id, mut frame) = (RequestId(self.asked.len() as u64), Vec::new());
        self.asked.push((asked, oracle.floor()));
        request.encode(&RequestHeader { request: id, deadline_ms: 500, ..RequestHeader::default() }, &mut frame);
        wires.push(Wire::Send { connection: self.connection, frame });
    }

    pub fn receive(&mut self, connection: ConnectionId, bytes: &[u8], oracle: &Oracle) {
        let (frame, _) = split(bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole");
        let reply = Reply::decode(&frame).expect("the client understands what the server sends");
        self.leader = reply.leader.map(|hint| hint.node.0).or(self.leader);
        if connection != self.connection
            || matches!(reply.header.status, Status::Redirect | Status::NotExecuted | Status::Unknown)
        {
            return;
        }
        let (asked, floor) = self.asked[reply.header.request.0 as usize].clone();
        if !self.is_right(&asked, floor, &reply, oracle) {
            violated("C-80: the history is that of the log", u32::MAX, format!("{asked:?} after {floor}: {reply:?}"));
        }
    }

    fn is_right(&mut self, asked: &Asked, floor: u64, reply: &Reply<'_>, oracle: &Oracle) -> bool {
        let (model, seen) = (&oracle.model, reply.header.revision.0);
        // The read saw one of these bounds.
        let mut possible = model.history.since(floor);
        let result = if let ReplyBody::Decided(decided) = &reply.body {
            decided.results.and_then(|mut results| results.next())
        } else {
            None
        };
        match (asked, &reply.body, result, reply.header.reason) {
            (Asked::Write, ..) => {
                let Some(kv::Reply::Executed(executed)) = model.reply(seen) else { return false };
                let results = model
                    .results(seen)
                    .and_then(|results| protocol::transaction::Results::decode(results).ok()?.next());
                (executed.answer().status, results) == (reply.header.status, result)
            }
            (_, _, _, Reason::HistoryOff) => possible.any(|bounds| bounds.is_none()),
            (Asked::Scan(revision) | Asked::Page(_, revision), _, _, Reason::FutureRevision) => *revision > floor,
            (Asked::Scan(revision) | Asked::Page(_, revision), _, _, Reason::Compacted) => {
                possible.flatten().any(|bounds| *revision < bounds.compacted.max(oracle.shed))
            }
            (Asked::Scan(revision), ReplyBody::Page(page), ..) => possible
                .flatten()
                .any(|bounds| bounds.items(model, b"", *revision).is_some_and(|all| is_first_page(page, &all))),
            (Asked::Page(from, revision), _, Some(StepResult::Range { count, items }), _) => {
                let items: Vec<Item<'_>> = items.map(|(item, _)| item).collect();
                self.listing = (items.get(PAGE - 1).map_or_else(Vec::new, |last| [last.key, &[0]].concat()), *revision);
                let is_page = |all: Vec<Item<'_>>| all.len() as u64 == count && all[..all.len().min(PAGE)] == items;
                possible.flatten().any(|bounds| bounds.items(model, from, *revision).is_some_and(is_page))
            }
            // A native transaction cannot return a large value.
            (Asked::Page(from, revision), _, _, Reason::ResultsTooLarge) => {
                let is_large = |item: &Item<'_>| item.versioned.value.len() > base::limits::STORED_VALUE_BYTES_MAX;
                let mut listings = possible.flatten().filter_map(|bounds| bounds.items(model, from, *revision));
                listings.any(|all| all.iter().take(PAGE).any(is_large))
            }
            // A node that has shed history reports its own bounds.
            (Asked::Versions(_) | Asked::Status, ..)
                if model.history.at(seen).is_some_and(|bounds| bounds.compacted < oracle.shed) =>
            {
                true
            }
            (Asked::Versions(key), ReplyBody::Versions(page), ..) => {
                let Some(bounds) = model.history.at(seen).filter(|_| seen >= floor) else { return false };
                let (end, at_first) =
                    ([key, &[0][..]].concat(), model.at(key, bounds.first()).map(|stored| stored.revision));
                let mut expected: Vec<u64> = at_first
                    .into_iter()
                    .chain(model.changed(key, &end, bounds.first() - 1, seen).map(|(_, revision)| revision))
                    .collect();
                expected.dedup();
                let is_stored = |what: &Happened<'_>| match (what, model.at(key, what.revision().0)) {
                    (Happened::Written(versioned), stored) => {
                        stored.is_some_and(|stored| stored.versioned() == *versioned)
                    }
                    (_, stored) => stored.is_none(),
                };
                let wanted =
                    expected.into_iter().rev().take(if page.resume.0 == 0 { usize::MAX } else { page.changes.len() });
                page.changes.iter().all(is_stored) && page.changes.iter().map(|what| what.revision().0).eq(wanted)
            }
            (Asked::Status, ReplyBody::History(status), ..) => {
                let last_change = model.changed(b"", b"", 0, seen).map(|(_, revision)| revision).max().unwrap_or(0);
                let expected = model.history.at(seen).map(|bounds| (bounds.compacted, last_change.max(bounds.first())));
                seen >= floor && expected == status.is_on.then_some((status.compacted.0, status.revision.0))
            }
            _ => false,
        }
    }
}

/// Whether `page` has as many of the items as fit, and names the next one.
fn is_first_page(page: &Page<'_>, all: &[Item<'_>]) -> bool {
    let Some(rest) = all.strip_prefix(&page.items[..]) else { return false };
    let Some(next) = rest.first() else { return page.resume.is_empty() };
    let bytes_with_next: usize = page.items.iter().chain([next]).map(Item::encoded_len).sum();
    page.resume == next.key && bytes_with_next > PAGE_BYTES_MAX
}

impl Bounds {
    /// The first revision whose changes are in the history.
    pub fn first(self) -> u64 {
        self.compacted.max(self.enabled_at)
    }

    /// The keys from `from` on that a read of `revision` must show, or `None` if that revision is compacted.
    pub fn items<'m>(self, model: &'m Model, from: &'m [u8], revision: u64) -> Option<Vec<Item<'m>>> {
        let keys = model.range_at(from, if revision < self.enabled_at { 0 } else { revision });
        (revision >= self.compacted)
            .then(|| keys.map(|(key, stored)| Item { key, versioned: stored.versioned() }).collect())
    }
}

impl HistoryModel {
    /// The bounds after the entry at `revision`, or `None` if history is off then.
    pub fn at(&self, revision: u64) -> Option<Bounds> {
        self.since(revision).next().flatten()
    }

    /// The bounds at `revision`, and all later ones.
    pub fn since(&self, revision: u64) -> impl Iterator<Item = Option<Bounds>> + '_ {
        let (earlier, later) = self.bounds.split_at(self.bounds.partition_point(|(from, _)| *from <= revision));
        std::iter::once(earlier.last().and_then(|(_, bounds)| *bounds)).chain(later.iter().map(|(_, bounds)| *bounds))
    }

    /// Applies a committed command.
    pub fn change(&mut self, revision: u64, action: HistoryAction, is_empty: bool) -> Outcome {
        let bounds = match (action, self.at(revision)) {
            (HistoryAction::On, None) => {
                Some(Bounds { compacted: if is_empty { 0 } else { revision }, enabled_at: revision })
            }
            (HistoryAction::On, bounds) => bounds,
            (HistoryAction::Off, _) => None,
            (_, None) => return Outcome::HistoryRefused(Refusal::HistoryOff),
            (HistoryAction::Compact(to) | HistoryAction::Trim(to), Some(bounds)) if to.0 <= revision => {
                match to.0 > bounds.compacted {
                    true => Some(Bounds { compacted: to.0, ..bounds }),
                    false => return Outcome::HistoryRefused(Refusal::Compacted),
                }
            }
            _ => return Outcome::HistoryRefused(Refusal::FutureRevision),
        };
        self.bounds.push((revision, bounds));
        Outcome::Updated
    }
}
