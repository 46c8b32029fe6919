//! The state of the API servers, and how replies and events change it. Nothing here sends a request.

use etcd_wire::messages::{KeyValue, RangeResponse, ResponseOp, TxnResponse};
use net::Caller;
use net::grpc::{Received, Status};

use super::audit::{Stage, Watcher};
use super::tally::Tally;
use crate::kubernetes::dataset::{Dataset, has_no_others};
use crate::kubernetes::objects::Slot;
use crate::kubernetes::plan::{API_SERVERS, EVENTS_PER_LEASE, RESOURCES, Resource};
use crate::messages::revision_in;

/// The purpose of a call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    Write {
        resource: Resource,
        slot: u32,
        due: u64,
    },
    Watch {
        line: usize,
    },
    Revoke,
    Grant,
    /// A count or a key list. An extra one is repeated at once.
    Count {
        sent: u64,
        is_extra: bool,
    },
    FindOtherKeys,
    Compact,
    Login,
    /// A call that has had its reply. Only its end is still to come.
    Answered,
}

/// The renewal of the events' leases. They form a ring: before new events reach a lease, it is revoked with its old
/// events and granted again. The store does the same work when a lease expires, and the number of events stays level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Renewal {
    Idle,
    Revoking,
    Revoked,
    Granting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compaction {
    Idle,
    InFlight,
    /// The store has just shown that it has no other keys.
    Allowed,
}

/// The newest acknowledged write of a resource.
#[derive(Clone, Copy, Debug, Default)]
struct Newest {
    revision: i64,
    due: u64,
}

pub(super) struct State<'a, 'd> {
    pub(super) dataset: &'a mut Dataset<'d>,
    pub(super) tally: Tally,
    /// The watcher of each line but the last.
    pub(super) watchers: Vec<Watcher>,
    newest: [Newest; Resource::ALL.len()],
    /// The unary calls in flight, and the writes and extra counts among them.
    pub(super) calls: usize,
    pub(super) writes: usize,
    pub(super) extra_counts: usize,
    /// The number of leases that have been made ready for events. It goes on counting where the ring starts again.
    pub(super) ready_leases: u64,
    pub(super) renewal: Renewal,
    /// When the renewal may go on after a failure.
    pub(super) renewal_resumes: u64,
    pub(super) compaction: Compaction,
    /// The token of a new login.
    pub(super) token: Option<String>,
    /// When the last reply or event arrived.
    pub(super) progressed_at: u64,
}

/// The pause after a failed step of a renewal.
const RETRY_NS: u64 = 100_000_000;
/// A closed loop pauses while a watch is this far behind, because it would otherwise leave the work for events undone.
const WATCH_LAG_MAX_NS: u64 = 500_000_000;

impl<'a, 'd> State<'a, 'd> {
    pub(super) fn new(dataset: &'a mut Dataset<'d>, tally: Tally) -> Self {
        State {
            tally,
            watchers: (0..API_SERVERS * RESOURCES).map(|line| Watcher::new(line, dataset.revision)).collect(),
            newest: Default::default(),
            calls: 0,
            writes: 0,
            extra_counts: 0,
            ready_leases: dataset.plan.leases().into(),
            renewal: Renewal::Idle,
            renewal_resumes: 0,
            compaction: Compaction::Idle,
            token: None,
            progressed_at: 0,
            dataset,
        }
    }

    /// Takes a message or the end of a call.
    pub(super) fn take(&mut self, task: &mut Task, received: Received<'_>, now: u64) {
        if let Task::Watch { line } = *task {
            return self.take_watched(line, received, now);
        }
        self.progressed_at = now;
        let reply = match received {
            Received::Message(reply) => Ok(reply),
            Received::End(result) => {
                self.calls -= 1;
                match (result, *task) {
                    (Ok(()), Task::Count { .. }) => Ok(&[][..]),
                    (Ok(()), _) => Err(Status::local("a call ended without a reply")),
                    (Err(status), _) => Err(status),
                }
            }
        };
        if let Err(status) = self.finish(std::mem::replace(task, Task::Answered), reply, now) {
            self.tally.failed(status.text);
        }
    }

    pub(super) fn has_watch_stream(&self, line: usize) -> bool {
        self.watchers.get(line).is_some_and(|watcher| watcher.stream.is_some())
    }

    /// The revision of the newest acknowledged write.
    pub(super) fn revision(&self) -> i64 {
        self.newest.iter().map(|newest| newest.revision).fold(self.dataset.revision, i64::max)
    }

    /// The revision of the watch that is furthest behind the acknowledged writes, if one is behind.
    pub(super) fn slowest_revision(&self) -> Option<i64> {
        self.lagging().map(|(watcher, _)| watcher.revision).min()
    }

    pub(super) fn is_watch_far_behind(&self) -> bool {
        self.lagging().any(|(watcher, newest)| newest.due > watcher.last_due + WATCH_LAG_MAX_NS)
    }

    /// The number of the lease that is renewed next.
    pub(super) fn next_lease(&self) -> u32 {
        (self.ready_leases % u64::from(self.dataset.plan.leases())) as u32
    }

    pub(super) fn slots_of_next_lease(&mut self) -> &mut [Slot] {
        let first = (self.next_lease() * EVENTS_PER_LEASE) as usize;
        &mut self.dataset.slots.of_mut(Resource::Event)[first..][..EVENTS_PER_LEASE as usize]
    }

    fn lagging(&self) -> impl Iterator<Item = (&Watcher, Newest)> + use<'_, 'a, 'd> {
        let written = self.watchers.chunks(RESOURCES).flat_map(|of_server| of_server.iter().zip(self.newest));
        written.filter(|(watcher, newest)| watcher.stage == Stage::Created && watcher.revision < newest.revision)
    }

    fn take_watched(&mut self, line: usize, received: Received<'_>, now: u64) {
        let watcher = &mut self.watchers[line];
        let result = match received {
            Received::Message(reply) => {
                let events = self.tally.delivered;
                let taken = watcher.take(reply, now, &mut self.dataset.slots, &mut self.tally);
                if self.tally.delivered > events {
                    self.progressed_at = now;
                }
                taken
            }
            Received::End(result) => {
                watcher.stream = None;
                watcher.stage = Stage::Wanted;
                result.and(Err(Status::local("the server has ended a watch")))
            }
        };
        if let Err(status) = result {
            self.tally.failed(status.text);
        }
    }

    fn finish(&mut self, task: Task, reply: Result<&[u8], Status>, now: u64) -> Result<(), Status> {
        match task {
            Task::Write { resource, slot, due } => {
                self.writes -= 1;
                let written = reply.and_then(|reply| self.take_written(resource, slot, due, reply, now));
                let slot = &mut self.dataset.slots.of_mut(resource)[slot as usize];
                slot.is_busy = false;
                slot.is_in_doubt |= written.is_err();
                written
            }
            Task::Revoke | Task::Grant => self.take_renewal(reply.map(drop), now),
            Task::Count { sent, is_extra } => {
                self.extra_counts -= usize::from(is_extra);
                reply.map(|_| self.tally.counts.record(now - sent))
            }
            Task::FindOtherKeys => {
                self.compaction = Compaction::Idle;
                match reply.and_then(has_no_others) {
                    Ok(true) => self.compaction = Compaction::Allowed,
                    Ok(false) => self.tally.not_compacted = Some("it has other keys; --compact compacts it anyway"),
                    Err(status) => return self.take_refused_compaction(status),
                }
                Ok(())
            }
            Task::Compact => {
                self.compaction = Compaction::Idle;
                reply.map(|_| self.tally.compactions += 1).or_else(|status| self.take_refused_compaction(status))
            }
            Task::Login => reply.and_then(Caller::token_in).map(|token| self.token = Some(token)),
            Task::Watch { .. } | Task::Answered => Ok(()),
        }
    }

    fn take_written(&mut self, resource: Resource, slot: u32, due: u64, reply: &[u8], now: u64) -> Result<(), Status> {
        let response = TxnResponse::decode(reply)?;
        let revision = revision_in(response.header)?;
        let slot = &mut self.dataset.slots.of_mut(resource)[slot as usize];
        slot.writes += 1;
        if response.succeeded {
            slot.revision = if resource.exists_after(slot.writes) { revision } else { 0 };
            let newest = &mut self.newest[resource as usize];
            *newest = Newest { revision: newest.revision.max(revision), due: newest.due.max(due) };
            self.tally.written(resource, due, now);
            return Ok(());
        }
        // The transaction has read the key instead. If an earlier attempt failed, that one has taken effect after all.
        let read = ResponseOp::decode(response.responses.iter().next().unwrap_or_default())?.response_range;
        let stored = RangeResponse::decode(read.unwrap_or_default())?.kvs.iter().next();
        slot.revision = KeyValue::decode(stored.unwrap_or_default())?.mod_revision;
        match slot.is_in_doubt {
            true => Ok(()),
            false => Err(Status::local("a key did not have the revision that the store had acknowledged")),
        }
    }

    fn take_renewal(&mut self, result: Result<(), Status>, now: u64) -> Result<(), Status> {
        let is_revocation = self.renewal == Renewal::Revoking;
        // A repeated step finds that its first attempt has taken effect.
        let done_before = if is_revocation { Status::NOT_FOUND } else { Status::FAILED_PRECONDITION };
        if let Some(status) = result.err().filter(|status| status.code != done_before) {
            self.renewal = if is_revocation { Renewal::Idle } else { Renewal::Revoked };
            self.renewal_resumes = now + RETRY_NS;
            return Err(status);
        }
        if is_revocation {
            for slot in self.slots_of_next_lease().iter_mut().filter(|slot| Resource::Event.exists_after(slot.writes)) {
                slot.writes += 1;
                slot.revision = 0;
            }
            self.renewal = Renewal::Revoked;
        } else {
            self.ready_leases += 1;
            self.renewal = Renewal::Idle;
        }
        Ok(())
    }

    fn take_refused_compaction(&mut self, status: Status) -> Result<(), Status> {
        match status.code {
            // The store, or another client, has already compacted further.
            Status::OUT_OF_RANGE => {}
            Status::PERMISSION_DENIED => self.tally.not_compacted = Some("this user lacks the permission"),
            _ => return Err(status),
        }
        Ok(())
    }
}
