//! Everything that an undo asks of a cluster. The planner and the applier use nothing else, so the model test runs them
//! without sockets and in virtual time.

use std::collections::BTreeMap;
use std::time::Duration;

use client::internal::{Completion, ScanOptions, Submission, Token, owned};
use client::{Client, Effect, Entry, Error, Index, KeyExpiry, SessionId, Status};
use protocol::ClusterId;
use protocol::command::Command;
use protocol::history::HistoryStatus;
use protocol::reply::{Reply, ReplyBody};
use protocol::request::Request;
use protocol::timeline::{DifferencePage, KeyState, RevisionAt, RevisionSummary, Span};
use protocol::transaction::TransactionBuilder;
use protocol::watch::Happened;

use super::archived::Archived;
use crate::args::Globals;
use crate::coordination::lease;
use crate::history::point;
use crate::history::point::Skew;
use crate::output::report::Report;

/// The default timeout per write, long enough to survive elections.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// A page of a scan ends at this many keys, or after this many bytes.
const PAGE_KEYS_MAX: u64 = 1024;
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The most keys that are read at once. It bounds the memory that their replies take.
pub(super) const READS_MAX: usize = 256;
/// The client's own calls count their tokens from 1.
const FIRST_TOKEN: u64 = u64::MAX / 2;

/// A method that takes a slice sends all its requests at once, and returns their results in the same order.
pub(super) trait Cluster {
    /// The cluster's id, which any answered request has revealed.
    fn id(&mut self) -> ClusterId;
    /// The wall clock in milliseconds since 1970.
    fn now_ms(&self) -> u64;
    /// That clock minus the cluster's log time, if a node tells it.
    fn log_time_offset_ms(&mut self) -> Option<i64>;
    /// Whether the cluster is known to have a rule for each kind of TTL (C-366).
    fn has_ttl_rules(&mut self) -> bool;
    /// How long ago the moment is from which the TTLs in a [`Change`] count. A replay may have taken minutes since.
    fn history_age_ms(&self) -> u64;
    /// Gives the cluster's other clients the time to react to the writes so far.
    fn wait(&mut self, duration: Duration);
    /// Compares the wall clock with the leader's.
    fn skew(&mut self) -> Option<Skew>;
    /// The name of the user who runs the undo.
    fn user(&mut self) -> Result<String, Error>;
    fn history(&mut self) -> Result<HistoryStatus, Error>;
    /// Like `history`, but an archive is first searched for gaps back to a revision. Its history begins after them.
    fn history_since(&mut self, _revision: Index) -> Result<HistoryStatus, Error> {
        self.history()
    }
    fn revision_at(&mut self, seconds: u64) -> Result<RevisionAt, Error>;
    /// Describes the last revision of a span.
    fn summary(&mut self, span: Span<'_>) -> Result<Option<RevisionSummary>, Error>;
    fn change_pages(&mut self, spans: &[Span<'_>]) -> Vec<Result<ChangePage, Error>>;
    /// Reads a page of each key's versions, which starts at the given revision, or at the newest version for 0.
    fn version_pages(&mut self, starts: &[(&[u8], Index)]) -> Vec<Result<VersionPage, Error>>;
    fn get_at(&mut self, key: &[u8], revision: Index) -> Result<Option<Entry>, Error>;
    /// Returns the first keys of a range. The result is empty only if the range is.
    fn scan(&mut self, from: &[u8], to: &[u8]) -> Result<Vec<(Vec<u8>, Stored)>, Error>;
    fn leases(&mut self) -> Result<Vec<SessionId>, Error>;
    /// Returns the leases that have a name, by that name.
    fn named_leases(&mut self) -> Result<BTreeMap<u64, SessionId>, Report>;
    fn get_all(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<Entry>, Error>>;
    fn expiries(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<KeyExpiry>, Error>>;
    /// Executes transactions in order. Each result is the revision, or `None` if the conditions have not held.
    fn transact_all(&mut self, transactions: &mut [TransactionBuilder]) -> Vec<Result<Option<Index>, Error>>;

    /// Says that the history is from now on read only for what has happened after the plan.
    fn end_planning(&mut self) {}

    fn changes(&mut self, span: Span<'_>) -> Result<ChangePage, Error> {
        self.change_pages(&[span]).remove(0)
    }

    /// Reads keys with their expiries.
    fn stored_all(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<Stored>, Error>> {
        let reads = self.get_all(keys).into_iter().zip(self.expiries(keys));
        reads.map(|(entry, expiry)| Ok(entry?.zip(expiry?).map(|(entry, expiry)| Stored { entry, expiry }))).collect()
    }

    /// Passes the versions of each key to `visit`, newest first, until it returns false for that key. The keys share
    /// their round trips, so callers pass up to [`READS_MAX`] of them.
    fn versions(&mut self, keys: &[&[u8]], visit: &mut VisitVersion<'_>) -> Result<(), Error> {
        let mut open: Vec<(usize, Index)> = (0..keys.len()).map(|position| (position, Index(0))).collect();
        while !open.is_empty() {
            let starts: Vec<_> = open.iter().map(|&(position, start)| (keys[position], start)).collect();
            for ((position, _), page) in std::mem::take(&mut open).into_iter().zip(self.version_pages(&starts)) {
                let VersionPage { versions, resume } = page?;
                let wants_more = versions.into_iter().all(|(revision, entry)| visit(position, revision, entry));
                if wants_more && resume > Index(0) {
                    open.push((position, resume));
                }
            }
        }
        Ok(())
    }
}

/// Takes the position of a key, and the revision and value of one of its versions. A removal has no value.
type VisitVersion<'a> = dyn FnMut(usize, Index, Option<Entry>) -> bool + 'a;

/// A key's value and expiry.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) entry: Entry,
    pub(super) expiry: KeyExpiry,
}

/// A key at one revision.
#[derive(Debug)]
pub(super) struct State {
    /// The revision of the write or removal that led to this state, or 0 if the history has none.
    pub(super) since: Index,
    pub(super) stored: Option<Stored>,
}

/// A key that a span has changed.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) key: Vec<u8>,
    pub(super) before: State,
    pub(super) after: State,
    /// The revision of the key's newest change, which may be after the span.
    pub(super) latest: Index,
}

/// An owned [`DifferencePage`].
pub(super) struct ChangePage {
    pub(super) changes: Vec<Change>,
    /// The `skip` of the next page, or 0 if this is the last page.
    pub(super) skip: u64,
    /// The page leaves out keys that the user may not read.
    pub(super) has_hidden: bool,
}

/// Consecutive versions of a key, newest first.
pub(super) struct VersionPage {
    pub(super) versions: Vec<(Index, Option<Entry>)>,
    /// The revision at which the next page starts, or 0 if this is the last page.
    pub(super) resume: Index,
}

/// A cluster that is reached through the client.
pub(super) struct Remote<'a> {
    pub(super) client: &'a mut Client,
    pub(super) globals: &'a Globals,
    /// Stands in for the cluster's history until the plan is made.
    pub(super) archive: Option<Archived>,
}

impl ChangePage {
    fn of_reply(reply: &Reply<'_>) -> Option<ChangePage> {
        match &reply.body {
            ReplyBody::Differences(page) => Some(ChangePage::of(&page.clone().with_trailer(reply.trailer))),
            _ => None,
        }
    }

    pub(super) fn of(page: &DifferencePage<'_>) -> ChangePage {
        let state = |state: KeyState<'_>| State {
            since: state.since,
            stored: state.value.map(|(versioned, expiry)| Stored { entry: owned(&versioned), expiry }),
        };
        let changes = page.differences.iter().map(|each| Change {
            key: each.key.to_vec(),
            before: state(each.before),
            after: state(each.after),
            latest: each.latest,
        });
        ChangePage { changes: changes.collect(), skip: page.skip, has_hidden: page.has_hidden }
    }
}

impl VersionPage {
    pub(super) fn of(versions: &[Happened<'_>], resume: Index) -> VersionPage {
        let versions = versions.iter().map(|version| match version {
            Happened::Written(versioned) => (versioned.revision, Some(owned(versioned))),
            removal => (removal.revision(), None),
        });
        VersionPage { versions: versions.collect(), resume }
    }
}

impl Remote<'_> {
    /// Asks the node that has answered last.
    fn status_counter(&mut self, name: &str) -> Option<u64> {
        let pipeline = self.client.pipeline();
        let address = pipeline.address(pipeline.last_answered()).to_owned();
        self.client.status_of(&address).ok()?.counter(name)
    }

    /// Reads a page whose first key has two values that do not fit into one reply.
    fn large_change(&mut self, span: Span<'_>) -> Result<ChangePage, Error> {
        let mut page = self.call_all([Request::NextDifference(span)].into_iter(), ChangePage::of_reply).remove(0)?;
        for Change { key, before, .. } in &mut page.changes {
            let Some(Stored { entry, .. }) = &mut before.stored else { continue };
            // The value may be older than the history, which begins before the span.
            let found = self.client.get_at(key, entry.revision.max(span.after))?;
            let found = found.filter(|found| found.revision == entry.revision);
            *entry = found.ok_or_else(|| local_error("the history has changed while it was read".to_owned()))?;
        }
        Ok(page)
    }

    /// Sends all requests at once, and returns their results in the same order. `take` returns `None` for a reply that
    /// does not fit its request.
    fn call_all<'r, T>(
        &mut self,
        requests: impl Iterator<Item = Request<'r>>,
        take: impl Fn(&Reply<'_>) -> Option<T>,
    ) -> Vec<Result<T, Error>> {
        let timeout = Some(self.globals.timeout.unwrap_or(WRITE_TIMEOUT));
        let pipeline = self.client.pipeline();
        let mut results: Vec<Option<Result<T, Error>>> = Vec::new();
        for (token, request) in (FIRST_TOKEN..).zip(requests) {
            pipeline.submit(Submission { timeout, ..Submission::new(Token(token), request) });
            results.push(None);
        }
        let mut done = |Completion { token, result }: Completion<'_>| {
            let unfit = || local_error("a reply does not fit its request".to_owned());
            results[(token.0 - FIRST_TOKEN) as usize] = Some(result.and_then(|reply| take(&reply).ok_or_else(unfit)));
        };
        let mut failure = String::new();
        while pipeline.pending() > 0 && failure.is_empty() {
            if let Err(error) = pipeline.poll(POLL_TIMEOUT, &mut done) {
                failure = format!("this process cannot poll its sockets: {error}");
            }
        }
        results.into_iter().map(|result| result.unwrap_or_else(|| Err(local_error(failure.clone())))).collect()
    }
}

impl Cluster for Remote<'_> {
    fn id(&mut self) -> ClusterId {
        self.client.pipeline().cluster()
    }

    fn now_ms(&self) -> u64 {
        jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
    }

    fn log_time_offset_ms(&mut self) -> Option<i64> {
        let log_time = self.status_counter(health::LOG_TIME_COUNTER)?;
        self.now_ms().checked_signed_diff(log_time)
    }

    fn has_ttl_rules(&mut self) -> bool {
        self.status_counter("feature_level") >= Some(protocol::downtime::TTL_RULES_LEVEL.into())
    }

    fn history_age_ms(&self) -> u64 {
        self.archive.as_ref().map_or(0, |archive| archive.opened.elapsed().as_millis() as u64)
    }

    fn wait(&mut self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn skew(&mut self) -> Option<Skew> {
        Skew::measure(self.client)
    }

    fn user(&mut self) -> Result<String, Error> {
        let list = self.client.admin().users()?;
        let caller = list.users.into_iter().find(|user| user.id == list.caller);
        // Only the caller on a node's Unix socket is not in the list.
        Ok(caller.map_or("(local)".to_owned(), |user| user.name))
    }

    fn end_planning(&mut self) {
        self.archive = None;
    }

    fn history(&mut self) -> Result<HistoryStatus, Error> {
        self.archive.as_ref().map_or_else(|| self.client.history(), |archive| Ok(archive.history()))
    }

    fn history_since(&mut self, revision: Index) -> Result<HistoryStatus, Error> {
        self.archive.as_mut().map_or_else(|| self.client.history(), |archive| archive.history_since(revision))
    }

    fn revision_at(&mut self, seconds: u64) -> Result<RevisionAt, Error> {
        if let Some(archive) = &mut self.archive {
            return archive.revision_at(seconds);
        }
        point::revision_at(self.client, seconds)
    }

    fn summary(&mut self, span: Span<'_>) -> Result<Option<RevisionSummary>, Error> {
        if let Some(archive) = &mut self.archive {
            return archive.summary(span);
        }
        self.client.revisions(span).next().transpose()
    }

    fn change_pages(&mut self, spans: &[Span<'_>]) -> Vec<Result<ChangePage, Error>> {
        if let Some(archive) = &mut self.archive {
            return archive.change_pages(spans);
        }
        let pages = self.call_all(spans.iter().copied().map(Request::Differences), ChangePage::of_reply);
        let complete = |(page, span): (Result<ChangePage, Error>, &Span<'_>)| match page {
            Err(error) if error.reason == client::Reason::ResultsTooLarge => self.large_change(*span),
            page => page,
        };
        pages.into_iter().zip(spans).map(complete).collect()
    }

    fn version_pages(&mut self, starts: &[(&[u8], Index)]) -> Vec<Result<VersionPage, Error>> {
        if let Some(archive) = &mut self.archive {
            return archive.version_pages(starts);
        }
        let take = |reply: &Reply<'_>| match &reply.body {
            ReplyBody::Versions(page) => Some(VersionPage::of(&page.changes, page.resume)),
            _ => None,
        };
        self.call_all(starts.iter().map(|&(key, revision)| Request::Versions { key, revision }), take)
    }

    fn get_at(&mut self, key: &[u8], revision: Index) -> Result<Option<Entry>, Error> {
        if let Some(archive) = &mut self.archive {
            return archive.get_at(key, revision);
        }
        self.client.get_at(key, revision)
    }

    fn scan(&mut self, from: &[u8], to: &[u8]) -> Result<Vec<(Vec<u8>, Stored)>, Error> {
        let options = ScanOptions { from: from.to_vec(), to: to.to_vec(), limit: PAGE_KEYS_MAX, ..Default::default() };
        let mut scan = self.client.scan(options)?.with_expiry();
        let mut page = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES_MAX {
            let Some(item) = scan.next().transpose()? else { break };
            let expiry = scan.last_expiry().expect("the scan has asked for expiries");
            bytes += item.key.len() + item.entry.value.len();
            page.push((item.key, Stored { entry: item.entry, expiry }));
        }
        Ok(page)
    }

    fn leases(&mut self) -> Result<Vec<SessionId>, Error> {
        Ok(self.client.leases()?.iter().map(|lease| lease.id).collect())
    }

    fn named_leases(&mut self) -> Result<BTreeMap<u64, SessionId>, Report> {
        lease::by_name(self.client, self.globals)
    }

    fn get_all(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<Entry>, Error>> {
        let take = |reply: &Reply<'_>| match &reply.body {
            ReplyBody::Value(found) => Some(Some(owned(found))),
            _ => None,
        };
        let results = self.call_all(keys.iter().map(|key| Request::Get { key }), take);
        results.into_iter().map(|result| result.or_else(or_missing)).collect()
    }

    fn expiries(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<KeyExpiry>, Error>> {
        let take = |reply: &Reply<'_>| match reply.body {
            ReplyBody::KeyEnd(expiry) => Some(Some(expiry)),
            _ => None,
        };
        let results = self.call_all(keys.iter().map(|key| Request::GetEnd { key }), take);
        results.into_iter().map(|result| result.or_else(or_missing)).collect()
    }

    fn transact_all(&mut self, transactions: &mut [TransactionBuilder]) -> Vec<Result<Option<Index>, Error>> {
        let requests = transactions.iter_mut().map(|each| Request::Write(Command::Transaction(each.transaction())));
        self.call_all(requests, |reply| match &reply.body {
            ReplyBody::Decided(result) => Some(result.held.then_some(reply.header.revision)),
            _ => None,
        })
    }
}

fn or_missing<T>(error: Error) -> Result<Option<T>, Error> {
    (error.status == Status::NotFound).then_some(None).ok_or(error)
}

/// A failure in this process, after which the outcome of the requests in flight is unknown.
pub(super) fn local_error(message: String) -> Error {
    let mut error =
        client::internal::error(Status::Internal, client::Reason::None, Effect::Unknown, client::Cause::Answered);
    error.message = message;
    error.attempts = 0;
    error
}
