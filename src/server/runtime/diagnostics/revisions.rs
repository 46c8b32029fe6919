//! The reports that list the revisions of the history, and the keys of one revision, for the dashboard.

use std::time::Duration;

use base::time;
use diagnostics::{Change, ChangePage, ChangedKey, Revision, RevisionList};
use engine::service::Refusal;
use kv::{Reader, Timeline};
use protocol::Index;
use protocol::keys::prefix_end;
use protocol::reply::Reason;
use protocol::timeline::{RevisionSummary, Span};

use super::access::Asker;
use crate::limits::diagnostics::{COUNT_PAUSE_US, COUNT_STEP_MS, KEYS_PER_PIN};
use crate::system;

const REVISIONS_PER_PAGE: usize = 100;
const KEYS_PER_PAGE: usize = 100;
/// The most changes that one page visits. Those outside the prefix count too.
const VISITS_PER_PAGE: u64 = 16 * KEYS_PER_PIN;

/// Lists whole revisions from `newest` back, or from the last one if that is 0. The store is pinned for one page of
/// the timeline at a time.
pub(super) fn list(
    reader: &mut Reader,
    asker: &mut Asker,
    prefix: &[u8],
    newest: Index,
    only_removals: bool,
) -> Result<RevisionList, Refusal> {
    let end = prefix_end(prefix);
    let until = system::now() + time::Span::millis(COUNT_STEP_MS);
    let up_to = if newest == Index(0) { Index(u64::MAX) } else { newest };
    let mut span = Span { from: prefix, to: &end, after: Index(0), up_to, skip: 0 };
    let mut summaries: Vec<RevisionSummary> = Vec::new();
    let first = loop {
        let pinned = reader.pin();
        asker.check_read(pinned.users(), prefix, &end)?;
        let Some(history) = pinned.history() else { return Ok(RevisionList::default()) };
        let first = history.bounds().first();
        // Only a revision that is compacted between two of its parts is refused, and the history ends there.
        let page = Timeline::new(&pinned, history, asker.user).revisions(&span).unwrap_or_else(|_| {
            summaries.pop_if(|part| part.revision == span.up_to);
            Default::default()
        });
        drop(pinned);
        for summary in page.revisions {
            match summaries.last_mut().filter(|last| last.revision == summary.revision) {
                Some(first_part) => first_part.add(summary),
                None => summaries.push(summary),
            }
        }
        let has_moved_on = page.resume < span.up_to && span.skip > 0;
        span = Span { up_to: page.resume, skip: page.skip, ..span };
        let is_whole = |summary: &RevisionSummary| summary.revision > span.up_to;
        summaries.retain(|summary| !only_removals || summary.removed > 0 || !is_whole(summary));
        // The next request begins a partly read revision anew, so this one must have got beyond its first.
        let may_pause = span.skip == 0 || has_moved_on;
        if span.up_to == Index(0) || summaries.len() > REVISIONS_PER_PAGE || may_pause && system::now() >= until {
            summaries.retain(is_whole);
            break first;
        }
        std::thread::sleep(Duration::from_micros(COUNT_PAUSE_US));
    };
    let next = summaries.get(REVISIONS_PER_PAGE).map_or(span.up_to, |summary| summary.revision);
    let revisions = summaries.into_iter().take(REVISIONS_PER_PAGE).map(|summary| revision(summary, first, asker));
    Ok(RevisionList { revisions: Some(revisions.collect()), next: Some(next.0).filter(|next| *next > 0) })
}

/// Lists the keys of `prefix` that `revision` has changed, after its first `skip` changes.
pub(super) fn changes(
    reader: &mut Reader,
    asker: &mut Asker,
    prefix: &[u8],
    revision: Index,
    skip: u32,
) -> Result<ChangePage, Refusal> {
    let pinned = reader.pin();
    asker.check_read(pinned.users(), prefix, &prefix_end(prefix))?;
    let missing = || Refusal::Expired(Reason::None, format!("the history does not have revision {revision}").into());
    if !(Index(1)..=pinned.applied()).contains(&revision) {
        return Err(missing());
    }
    let (history, skip) = (pinned.history().ok_or_else(missing)?, u64::from(skip));
    let changes = history.changes_after(revision.previous(), skip, revision).ok_or_else(missing)?;
    let mut keys = Vec::new();
    for (position, logged) in (skip..).zip(changes) {
        if keys.len() == KEYS_PER_PAGE || position - skip == VISITS_PER_PAGE {
            return Ok(ChangePage { keys, next: Some(position) });
        }
        if !logged.key().starts_with(prefix) {
            continue;
        }
        let change = match logged.written() {
            None => Change::Removed,
            Some(written) if written.versioned.version == 1 && logged.previous().is_none() => Change::Created,
            Some(_) => Change::Changed,
        };
        keys.push(ChangedKey { key: logged.key().into(), change });
    }
    Ok(ChangePage { keys, next: None })
}

fn revision(summary: RevisionSummary, first: Index, asker: &Asker) -> Revision {
    let stamp = asker.shown(summary.stamp);
    Revision {
        revision: summary.revision.0,
        time: stamp.time,
        author: stamp.author,
        created: summary.created,
        changed: summary.changed,
        removed: summary.removed,
        prefix: summary.prefix[..].into(),
        can_be_undone: summary.revision > first,
    }
}
