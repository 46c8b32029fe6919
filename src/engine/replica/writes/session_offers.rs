//! Answers a client's request for a session (C-53). Where possible, the leader saves log entries by offering a session
//! that is good for a single write. Otherwise it opens an ordinary session.

use base::time::Time;
use kv::Outcome;
use protocol::command::Command;
use protocol::message::Capacity;
use protocol::{BASE_LEVEL, EntryKind};
use raft::Proposal;

use super::admission::Diversion;
use crate::replica::WriteResult;
use crate::replica::appender::Appender;

/// The leader's choice in reply to [`Command::OfferSession`]. The request is blocked until the leader has applied its
/// term's first entry, or the entry that raises the feature level.
pub(super) fn choose(now: Time, appender: &Appender<'_>) -> Diversion {
    match appender.raft.leads_from() {
        None => return Diversion::OpenSession, // the client is then redirected
        Some(first) if appender.store.applied() < first => return Diversion::Block,
        Some(_) => {}
    }
    // Without a majority, a single write's outcome would be unknown. If a session fails to open, the write is certainly
    // not applied.
    if appender.states.capacity(appender.raft) != Capacity::Enough
        || !appender.states.would_have_quorum(now, appender.raft, appender.raft.configuration())
    {
        return Diversion::OpenSession;
    }
    if appender.store.level() < BASE_LEVEL {
        Diversion::Block
    } else if appender.store.sessions().has_capacity_for_single() {
        Diversion::Answer(WriteResult::Done(Outcome::SessionOffered, appender.store.applied()))
    } else {
        Diversion::OpenSession
    }
}

/// The proposal that opens an ordinary session, in place of a request for an offer.
pub(super) fn ordinary(request: &Proposal) -> Proposal {
    let mut body = Vec::new();
    Command::OpenSession.encode(&mut body);
    Proposal { user: request.user, ..Proposal::own(EntryKind::Command, body) }
}
