//! The reads of the history's timeline: who made a revision and when, what it did, and how two revisions differ. Each
//! page takes bounded work, and holds nothing afterwards (C-84).

use protocol::downtime::KeyClock;
use protocol::reply::KeyExpiry;
use protocol::timeline::{
    Difference, DifferencePage, KeyState, RevisionAt, RevisionPage, RevisionSummary, Span, Stamp,
};
use protocol::transaction::Expiry;
use protocol::users::Rights;
use protocol::watch::Happened;
use protocol::{Index, LogTime, SessionId, UserId};

use super::stamps::LEADER;
use super::{Found, History, LoggedChange, Pinned, Refusal};
use crate::limits::{PAGE_BYTES_MAX, PAGE_VISITED_KEYS_MAX, REPLY_BYTES_MAX};

/// A search for a revision or a key counts as this many visited changes.
const SEARCH_COST: u64 = 8;
/// No history has this many changes, and adding it to a position cannot overflow.
const SKIP_MAX: u64 = 1 << 48;

/// The timeline as one user may see it (C-152).
pub struct Timeline<'a> {
    pinned: &'a Pinned<'a>,
    history: History<'a>,
    user: UserId,
    /// The work so far, in visited changes.
    pub visited: u64,
}

/// The cause of some changes of a revision. Where they differ, the later variant names the author.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Agent {
    Expiry,
    /// The end of this lease, or of several.
    Lease(Option<SessionId>),
    Client,
}

impl<'a> Timeline<'a> {
    pub fn new(pinned: &'a Pinned<'a>, history: History<'a>, user: UserId) -> Self {
        Self { pinned, history, user, visited: 0 }
    }

    /// Looks up the last revision whose time is at most `time`. The present is `log_time`.
    pub fn revision_at(&self, time: u64, log_time: LogTime) -> RevisionAt {
        let stamps = self.pinned.stamps();
        let found = stamps.live_revision_at(time, self.pinned.applied(), log_time);
        let dated_from = stamps.first().map_or(Index(0), |run| run.revision).max(self.history.bounds().first());
        drop(stamps);
        match found {
            // The stamps follow a shedding of the history a moment after its bounds.
            RevisionAt::Found { revision, time } if revision < dated_from => {
                RevisionAt::TooEarly { revision: dated_from, time }
            }
            RevisionAt::Found { revision, time } => {
                RevisionAt::Found { revision: self.history.store_revision_at(revision).max(dated_from), time }
            }
            RevisionAt::TooEarly { time, .. } => RevisionAt::TooEarly { revision: dated_from, time },
            other => other,
        }
    }

    /// Returns the time and the author of a version of `key`.
    pub fn stamp_of(&self, key: &[u8], what: Happened<'_>) -> Stamp {
        let before = || self.history.at(what.revision().previous()).ok()?.found(key);
        self.stamp(what.revision(), Agent::of(what, before))
    }

    /// Returns one page of the span's revisions, newest first.
    pub fn revisions(&mut self, span: &Span<'_>) -> Result<RevisionPage, Refusal> {
        let first = self.history.bounds().first();
        if span.skip > 0 && span.up_to < first {
            return Err(Refusal::Compacted);
        }
        let mut page = RevisionPage { resume: span.up_to, skip: span.skip.min(SKIP_MAX), revisions: Vec::new() };
        let mut bytes = 0;
        while self.visited < PAGE_VISITED_KEYS_MAX && bytes < PAGE_BYTES_MAX {
            let revision = self.history.store_revision_at(page.resume);
            if page.resume < first || revision <= span.after {
                return Ok(RevisionPage { resume: Index(0), skip: 0, ..page });
            }
            let (summary, rest) = self.summarize(span, revision, page.skip)?;
            page.resume = if rest.is_some() { revision } else { revision.previous() };
            page.skip = rest.unwrap_or(0);
            bytes += summary.as_ref().map_or(0, RevisionSummary::encoded_len);
            page.revisions.extend(summary);
        }
        Ok(page)
    }

    /// Returns one page of the keys that the span has changed. Times to live count from `clock`. The page exceeds
    /// [`REPLY_BYTES_MAX`] only if its first key does.
    pub fn differences(&mut self, span: &Span<'_>, clock: KeyClock) -> Result<DifferencePage<'a>, Refusal> {
        self.differences_up_to(PAGE_BYTES_MAX, span, clock)
    }

    /// Like [`Timeline::differences`], for a page of one key, without that key's earlier value.
    pub fn next_difference(&mut self, span: &Span<'_>, clock: KeyClock) -> Result<DifferencePage<'a>, Refusal> {
        let mut page = self.differences_up_to(1, span, clock)?;
        for (versioned, _) in page.differences.iter_mut().filter_map(|difference| difference.before.value.as_mut()) {
            versioned.value = &[];
        }
        Ok(page)
    }

    /// Returns a page that takes no further key once it has `full_bytes`.
    fn differences_up_to(
        &mut self,
        full_bytes: usize,
        span: &Span<'_>,
        clock: KeyClock,
    ) -> Result<DifferencePage<'a>, Refusal> {
        self.history.at(span.after)?;
        let last_state = self.history.at(span.up_to)?;
        // Earlier revisions are readable only if the store was empty when the history began.
        let after = span.after.max(self.history.bounds().first());
        let skip = span.skip.min(SKIP_MAX);
        let changes = self.history.changes_after(after, skip, span.up_to).ok_or(Refusal::Compacted)?;
        let state = |since, found: Option<Found<'a>>| KeyState {
            since,
            value: found.map(|found| (found.versioned, expiry_at(found.ends, clock))),
        };
        let mut page = DifferencePage::default();
        let mut bytes = 0;
        for (position, change) in (skip..).zip(changes) {
            if self.visited >= PAGE_VISITED_KEYS_MAX || bytes >= full_bytes {
                return Ok(DifferencePage { skip: position, ..page });
            }
            self.visited += 1;
            let key = change.key();
            if change.preceded_at() > after || !span.contains(key) {
                continue;
            }
            if !self.may_read(key) {
                page.has_hidden = true;
                continue;
            }
            let newest = self.version_at(key, self.pinned.applied())?;
            let last = if newest.revision() <= span.up_to { newest } else { self.version_at(key, span.up_to)? };
            let value = matches!(last, Happened::Written(_)).then(|| last_state.found(key)).flatten();
            let before = state(change.preceded_at(), change.previous());
            let difference =
                Difference { key, before, after: state(last.revision(), value), latest: newest.revision() };
            bytes += difference.encoded_len();
            if bytes > REPLY_BYTES_MAX && !page.differences.is_empty() {
                return Ok(DifferencePage { skip: position, ..page });
            }
            page.differences.push(difference);
        }
        Ok(page)
    }

    /// Summarizes the changes of a revision after the first `skip`. Also returns the next `skip`, if some are left.
    fn summarize(
        &mut self,
        span: &Span<'_>,
        revision: Index,
        skip: u64,
    ) -> Result<(Option<RevisionSummary>, Option<u64>), Refusal> {
        let mut changes = self.history.changes_after(revision.previous(), skip, revision).ok_or(Refusal::Compacted)?;
        let allowance = PAGE_VISITED_KEYS_MAX - self.visited;
        let mut summary = RevisionSummary::default();
        let mut agent: Option<Agent> = None;
        for change in changes.by_ref().take(allowance as usize) {
            self.visited += 1;
            if span.contains(change.key()) && self.may_read(change.key()) {
                count(&mut summary, &change);
                let own = Agent::of(change.what(), || change.previous());
                agent = Some(agent.map_or(own, |others| others.and(own)));
            }
        }
        self.visited += 2 * SEARCH_COST;
        let stamped = |agent| {
            summary.revision = revision;
            summary.stamp = self.stamp(revision, agent);
            summary
        };
        Ok((agent.map(stamped), changes.next().map(|_| skip + allowance)))
    }

    fn stamp(&self, revision: Index, agent: Agent) -> Stamp {
        let mut stamp = Stamp::default();
        let stamps = self.pinned.stamps();
        let Some(run) = stamps.run_of(revision) else { return stamp };
        let author = || match agent {
            Agent::Expiry => Some("(expiry)".to_owned()),
            Agent::Lease(Some(lease)) if run.author == LEADER => Some(format!("(lease {lease})")),
            Agent::Lease(None) if run.author == LEADER => Some("(leases)".to_owned()),
            Agent::Lease(_) | Agent::Client => stamps.name_of(run.author).map(str::to_owned),
        };
        stamp.time = Some(run.time.into());
        stamp.author = self.pinned.users().is_admin(self.user).then(author).flatten();
        stamp
    }

    /// Returns the last change of a key that the history has changed at or before `revision`.
    fn version_at(&mut self, key: &[u8], revision: Index) -> Result<Happened<'a>, Refusal> {
        self.visited += SEARCH_COST;
        Ok(self.history.versions(key, revision)?.next().expect("the history has a change of the key"))
    }

    fn may_read(&self, key: &[u8]) -> bool {
        self.pinned.users().may(self.user, Rights::READ, key)
    }
}

impl Agent {
    /// `before` returns the value that the change has replaced.
    fn of<'v>(what: Happened<'_>, before: impl FnOnce() -> Option<Found<'v>>) -> Agent {
        match what {
            Happened::Expired(_) => Agent::Expiry,
            Happened::OwnerEnded(_) => Agent::Lease(before().and_then(|found| found.ends.lease())),
            _ => Agent::Client,
        }
    }

    fn and(self, other: Agent) -> Agent {
        match (self, other) {
            (Agent::Client, _) | (_, Agent::Client) => Agent::Client,
            (Agent::Expiry, agent) | (agent, Agent::Expiry) => agent,
            _ if self == other => self,
            _ => Agent::Lease(None),
        }
    }
}

/// A key's expiry with the time that is left by `clock`.
pub fn expiry_at(ends: Expiry, clock: KeyClock) -> KeyExpiry {
    KeyExpiry { ends, left_ms: clock.left_ms(ends).unwrap_or(0) }
}

fn count(summary: &mut RevisionSummary, change: &LoggedChange<'_>) {
    summary.include(change.key());
    match change.what() {
        // A new lease resets the version of an existing key.
        Happened::Written(written) if written.version == 1 && change.previous().is_none() => summary.created += 1,
        Happened::Written(_) => summary.changed += 1,
        _ => summary.removed += 1,
    }
}
