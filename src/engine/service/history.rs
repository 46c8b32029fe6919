//! Reads of the history: a key's versions, the timeline, and the history's extent.

use bytes::Bytes;
use kv::{History, Pinned, Timeline, Users, limits};
use protocol::history::{HistoryStatus, Versions};
use protocol::reply::Reason;
use protocol::timeline::{Difference, Span};
use protocol::users::Rights;
use protocol::watch::Change;
use protocol::{Index, UserId};

use super::{Connection, Keys, Refusal, Response, Service, checks};

/// A read of the history that is answered with one page.
#[derive(Clone, Copy, Debug)]
pub enum PastQuery<'a> {
    /// A key's versions, starting at `newest`, or at the current one if that is 0.
    Versions {
        key: &'a [u8],
        newest: Index,
        with_stamps: bool,
    },
    /// The revision at a time, in seconds since 1970.
    RevisionAt(u64),
    Revisions(Span<'a>),
    Differences(Span<'a>),
    /// The first of the differences, without its earlier value.
    NextDifference(Span<'a>),
}

/// A query that waits for its read permit. Its keys are kept beside it.
#[derive(Debug)]
pub(super) struct PastRead {
    query: PastQuery<'static>,
    pub(super) from: Bytes,
    pub(super) to: Bytes,
}

/// Runs a read of `revision` on the history, and explains a refusal.
pub(super) fn in_history<'p, T>(
    pinned: &'p Pinned<'_>,
    revision: Index,
    read: impl FnOnce(&History<'p>) -> Result<T, kv::Refusal>,
) -> Result<T, Refusal> {
    let history = pinned.history().ok_or_else(|| Refusal::Expired(Reason::HistoryOff, "history is off".into()))?;
    read(&history).map_err(|why| match why {
        kv::Refusal::FutureRevision => Refusal::invalid(
            Reason::FutureRevision,
            format!("revision {revision} does not exist yet; the newest is {}", pinned.applied()),
        ),
        _ => {
            let text = format!("revision {revision} has been compacted; the oldest is {}", history.bounds().compacted);
            Refusal::Expired(Reason::Compacted, text.into())
        }
    })
}

impl PastRead {
    pub(super) fn keys(&self) -> Keys<'_> {
        match self.query {
            PastQuery::Versions { .. } => Keys::One(&self.from),
            _ => Keys::Range(&self.from, &self.to),
        }
    }

    pub(super) fn is_permitted(&self, users: &Users, user: UserId) -> bool {
        match self.keys() {
            // The timeline leaves out the keys that the user may not read.
            Keys::Range([], []) => users.may_somewhere(user, Rights::READ),
            keys => keys.may_be_read_by(users, user),
        }
    }

    fn query(&self) -> PastQuery<'_> {
        self.query.with_keys(&self.from, &self.to)
    }
}

impl<'a> PastQuery<'a> {
    fn keys(&self) -> (&'a [u8], &'a [u8]) {
        match *self {
            PastQuery::Versions { key, .. } => (key, &[]),
            PastQuery::RevisionAt(_) => (&[], &[]),
            PastQuery::Revisions(span) | PastQuery::Differences(span) | PastQuery::NextDifference(span) => {
                (span.from, span.to)
            }
        }
    }

    fn with_keys<'k>(self, from: &'k [u8], to: &'k [u8]) -> PastQuery<'k> {
        let moved = |Span { after, up_to, skip, .. }| Span { from, to, after, up_to, skip };
        match self {
            PastQuery::Versions { newest, with_stamps, .. } => PastQuery::Versions { key: from, newest, with_stamps },
            PastQuery::RevisionAt(time) => PastQuery::RevisionAt(time),
            PastQuery::Revisions(span) => PastQuery::Revisions(moved(span)),
            PastQuery::Differences(span) => PastQuery::Differences(moved(span)),
            PastQuery::NextDifference(span) => PastQuery::NextDifference(moved(span)),
        }
    }
}

impl Service {
    /// Checks a query, and copies its keys out of the read buffer.
    pub(super) fn prepare_past(
        &mut self,
        connection: &mut Connection,
        query: PastQuery<'_>,
    ) -> Result<PastRead, Refusal> {
        let (from, to) = query.keys();
        match query {
            PastQuery::Versions { key, .. } => checks::check_key(key)?,
            _ => self.check_logged_in(connection).and_then(|()| checks::check_range(from, to))?,
        }
        Ok(PastRead { query: query.with_keys(&[], &[]), from: self.keys.keep(from), to: self.keys.keep(to) })
    }

    pub(super) fn read_past<'p>(&mut self, read: &PastRead, user: UserId, pinned: &'p Pinned<'_>) -> Response<'p> {
        let (query, revision) = (read.query(), pinned.applied());
        let named = match query {
            PastQuery::Versions { newest: Index(0), .. } | PastQuery::RevisionAt(_) => revision,
            PastQuery::Versions { newest, .. } => newest,
            PastQuery::Differences(span) | PastQuery::NextDifference(span) if span.up_to <= revision => span.after,
            PastQuery::Revisions(span) | PastQuery::Differences(span) | PastQuery::NextDifference(span) => span.up_to,
        };
        let (log_time, clock) = (self.published.log_time(self.now), self.published.key_clock(self.now));
        let response = in_history(pinned, named, |history| {
            let mut timeline = Timeline::new(pinned, *history, user);
            let response = match query {
                PastQuery::Versions { key, with_stamps, .. } => {
                    let (versions, stamps) = versions(history, with_stamps.then_some(&timeline), key, named)?;
                    timeline.visited += versions.changes.len() as u64;
                    Response::Versions { versions, stamps, revision }
                }
                PastQuery::RevisionAt(time) => {
                    Response::RevisionAt { found: timeline.revision_at(time, log_time), revision }
                }
                PastQuery::Revisions(span) => Response::Revisions { page: timeline.revisions(&span)?, revision },
                PastQuery::Differences(span) => match timeline.differences(&span, clock)? {
                    page if page.differences.first().is_some_and(exceeds_frame) => {
                        Response::Refused(Refusal::values_exceed_frame())
                    }
                    page => Response::Differences { page, revision },
                },
                PastQuery::NextDifference(span) => {
                    Response::Differences { page: timeline.next_difference(&span, clock)?, revision }
                }
            };
            self.scans.visited += timeline.visited;
            Ok(response)
        });
        response.unwrap_or_else(Response::Refused)
    }

    /// Returns the extent of the history. Its revisions are those of `pinned`, and its sizes may be slightly older.
    pub(super) fn history_status(&self, pinned: &Pinned<'_>) -> HistoryStatus {
        let (published, mut status) = (self.published.history(self.now), HistoryStatus::default());
        if let Some(history) = pinned.history() {
            status = published;
            (status.is_on, status.compacted, status.revision) =
                (true, history.bounds().compacted, history.store_revision());
        }
        status.bytes_max = published.bytes_max;
        status
    }
}

fn exceeds_frame(difference: &Difference<'_>) -> bool {
    difference.encoded_len() > limits::REPLY_BYTES_MAX
}

/// Returns one page of the versions of `key`, starting at `newest`. With a timeline, also returns their encoded stamps.
fn versions<'p>(
    history: &History<'p>,
    timeline: Option<&Timeline<'_>>,
    key: &[u8],
    newest: Index,
) -> Result<(Versions<'p>, Vec<u8>), kv::Refusal> {
    let mut page = Versions { compacted: history.bounds().compacted, ..Versions::default() };
    let mut stamps = Vec::new();
    let mut bytes = 0;
    for what in history.versions(key, newest)? {
        if bytes + stamps.len() >= limits::PAGE_BYTES_MAX {
            // The oldest version may have been written before the compaction revision.
            page.resume = what.revision().max(history.bounds().first());
            break;
        }
        bytes += Change { key: &[], what }.encoded_len();
        page.changes.push(what);
        timeline.inspect(|timeline| timeline.stamp_of(key, what).encode(&mut stamps));
    }
    Ok((page, stamps))
}
