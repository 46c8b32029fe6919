//! The Observe call, which reports every value of every leader (C-91).
//!
//! An observer moves through the history. It follows the changes of the leader's key, and when that key is gone, it
//! searches for the next leader at the revision of the removal. While there is no leader, it follows the whole name.
//! Other candidates therefore cost it nothing, and a client that reads slowly holds only its position.

use std::sync::Arc;

use engine::service::{Refusal, Response};
use etcd_wire::messages::LeaderRequest;
use kv::{Cursor, Found};
use protocol::Index;

use super::search::{Search, Wanted};
use super::{WATCH, prefix_of, report_leader};
use crate::etcd::call::context::{Context, Halt};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::kv::keys::{KeyRange, Span, StoredKey};
use crate::etcd::status::Status;
use crate::etcd::watch::backlog::Backlog;
use crate::etcd::watch::events::{Events, Filter};

pub struct Observer {
    prefix: Span,
    /// The leader of the last reply, while its key is not known to be gone.
    leader: Option<Leader>,
    stage: Stage,
    /// The service has ended the watch, because its user may no longer read the range.
    is_denied: bool,
}

#[derive(PartialEq, Eq)]
struct Leader {
    key: Vec<u8>,
    created: Index,
    modified: Index,
}

enum Stage {
    Searching(Search),
    Following(Following),
}

/// A watch of the leader's key, or of the whole name.
struct Following {
    filter: Arc<Filter>,
    backlog: Backlog,
    /// The next change, while it is being looked for up to this revision.
    measuring: Option<(Events, Index)>,
}

pub fn observe(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    work.confirm(context)?;
    if let Task::New = work.task {
        let prefix = prefix_of(LeaderRequest::decode(request)?.name);
        let stage = Stage::Searching(Search::new(&prefix, Wanted::Leader, context.revision()));
        work.task = Task::Observing(Box::new(Observer { prefix, leader: None, stage, is_denied: false }));
    }
    let Task::Observing(observer) = &mut work.task else { unreachable!("set above") };
    context.check_read(observer.prefix.key_range())?;
    if observer.is_denied {
        return Err(Status::PERMISSION_DENIED.into());
    }
    loop {
        match observer.step(context) {
            Ok(None) => {}
            Ok(Some((found, revision))) => {
                let key = &observer.leader.as_ref().expect("the step has found it").key;
                return report_leader(context, StoredKey { key, found }, revision, reply);
            }
            // The client has fallen behind the history, and goes on with the current leader.
            Err(Halt::Failed(status)) if status == Status::COMPACTED => {
                observer.search_at(context.revision());
                return Err(Halt::Yield);
            }
            Err(halt) => return Err(halt),
        }
    }
}

impl Observer {
    pub fn held(&self) -> usize {
        let of_stage = match &self.stage {
            Stage::Searching(search) => search.key_bytes(),
            Stage::Following(Following { filter, .. }) => size_of::<Filter>() + filter.span.key_bytes(),
        };
        let of_leader = self.leader.as_ref().map_or(0, |leader| leader.key.len());
        size_of::<Observer>() + self.prefix.key_bytes() + of_stage + of_leader
    }

    /// The revision from which on the observer needs the history, unless it has nothing to report.
    pub fn history_needed_after(&self) -> Option<Index> {
        match &self.stage {
            Stage::Searching(search) => Some(search.revision),
            Stage::Following(Following { backlog, .. }) => backlog.is_behind().then_some(backlog.sent.revision),
        }
    }

    /// Takes a response for the watch. Returns whether the call must run again.
    pub fn respond(&mut self, response: &Response<'_>) -> bool {
        match (response, &mut self.stage) {
            (Response::Refused(refusal), _) => {
                self.is_denied |= !matches!(refusal, Refusal::Unavailable { .. });
                true
            }
            (Response::Events(events), Stage::Following(following)) => {
                following.backlog.add(events);
                following.backlog.is_behind()
            }
            _ => false,
        }
    }

    /// Completes the search, or takes the next change. Returns the leader's value with its revision if that is new.
    fn step<'x>(&mut self, context: &mut Context<'x>) -> Result<Option<(Found<'x>, Index)>, Halt> {
        match &mut self.stage {
            Stage::Searching(search) => {
                search.complete_shared(context, &self.prefix)?;
                let (revision, key) = (search.revision, search.found().map(|(_, key)| key.to_vec()));
                self.follow(context, key, revision)
            }
            Stage::Following(following) => {
                let revision = following.next_change(context)?;
                let state = context.history()?.at(revision)?;
                if let Some(leader) = &mut self.leader {
                    // One revision can remove a key and create it again.
                    let is_same = |found: &Found<'_>| found.versioned.create_revision == leader.created;
                    if let Some(found) = state.found(&leader.key).filter(is_same) {
                        leader.modified = revision;
                        return Ok(Some((found, revision)));
                    }
                }
                self.leader = None;
                self.search_at(revision);
                Ok(None)
            }
        }
    }

    fn search_at(&mut self, revision: Index) {
        self.stage = Stage::Searching(Search::new(&self.prefix, Wanted::Leader, revision));
    }

    /// Begins to follow the key that leads at `revision`, or else the whole name.
    fn follow<'x>(
        &mut self,
        context: &mut Context<'x>,
        key: Option<Vec<u8>>,
        revision: Index,
    ) -> Result<Option<(Found<'x>, Index)>, Halt> {
        let Some(key) = key else {
            self.stage = Stage::Following(Following::begin(context, self.prefix.clone(), revision)?);
            self.leader = None;
            return Ok(None);
        };
        let found = context.history()?.at(revision)?.found(&key).ok_or(Status::COMPACTED)?;
        self.stage = Stage::Following(Following::begin(context, KeyRange::single(&key).span(), revision)?);
        let leader = Some(Leader { key, created: found.versioned.create_revision, modified: found.versioned.revision });
        let is_new = leader != self.leader;
        self.leader = leader;
        Ok(is_new.then_some((found, revision)))
    }
}

impl Following {
    /// Watches the changes after `revision`, in place of the call's earlier watch.
    fn begin(context: &mut Context<'_>, span: Span, revision: Index) -> Result<Following, Halt> {
        context.subscribe(WATCH, &span.from, &span.to)?;
        let filter = Filter {
            span,
            has_puts: true,
            has_deletes: true,
            has_previous: false,
            may_split: false,
            // All changes that the store still holds will do.
            compacted: Index(0),
        };
        let backlog = Backlog { sent: Cursor::after(revision), changed: context.revision(), window: None };
        Ok(Following { filter: Arc::new(filter), backlog, measuring: None })
    }

    /// Passes the next revision that has changed the range, and returns it. Waits if there is none.
    fn next_change(&mut self, context: &mut Context<'_>) -> Result<Index, Halt> {
        while self.backlog.is_behind() {
            let Backlog { sent, changed, window } = self.backlog;
            let (events, up_to) =
                self.measuring.get_or_insert_with(|| (Events::after(sent, self.filter.clone(), window, true), changed));
            events.measure(context, *up_to)?;
            let (events, _) = self.measuring.take().expect("inserted above");
            self.backlog.sent = events.end;
            if events.count > 0 {
                return Ok(events.last);
            }
        }
        Err(Halt::Wait)
    }
}
