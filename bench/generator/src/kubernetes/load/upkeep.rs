//! The requests of the API servers other than writes: watches, counts, leases, compactions and logins.

use etcd_wire::messages::{CompactionRequest, LeaseId, RangeRequest};
use net::grpc::{Method, path};
use net::{Caller, nanos};

use super::SWEEP_NS;
use super::audit::Stage;
use super::lines::Lines;
use super::state::{Compaction, Renewal, State, Task};
use crate::kubernetes::dataset::Dataset;
use crate::kubernetes::plan::{API_SERVERS, COUNT_INTERVAL, RESOURCES, Resource, SPARE_LEASES};

pub(super) struct Upkeep {
    methods: Methods,
    /// The first key and the end of each resource.
    ranges: Vec<(Vec<u8>, Vec<u8>)>,
    next_sweep: u64,
    /// The number of regular counts and key lists so far.
    counts: u64,
    next_compaction: u64,
    /// The revision for the next compaction, which was the newest one interval earlier, and the one that was noted
    /// since.
    compacts_to: i64,
    noted_revision: i64,
    /// When to log in again, if there is a login.
    next_login: Option<u64>,
}

struct Methods {
    watch: Method,
    count: Method,
    txn: Method,
    compact: Method,
    grant: Method,
    revoke: Method,
}

/// The line for the calls that belong to no resource.
const CONTROL: usize = API_SERVERS * RESOURCES;
/// The interval between logins. etcd's tokens expire after five minutes by default.
const LOGIN_INTERVAL_NS: u64 = 120_000_000_000;

impl Methods {
    fn new(token: Option<&str>) -> Methods {
        Methods {
            watch: Method::new(path::WATCH, token),
            count: Method::new(path::RANGE, token).dropping_replies(),
            txn: Method::new(path::TXN, token),
            compact: Method::new(path::COMPACT, token),
            grant: Method::new(path::GRANT, token),
            revoke: Method::new(path::REVOKE, token),
        }
    }
}

impl Upkeep {
    pub(super) fn new(dataset: &Dataset<'_>, token: Option<&str>) -> Upkeep {
        Upkeep {
            methods: Methods::new(token),
            ranges: (0..RESOURCES).map(|resource| dataset.objects.range_of(resource)).collect(),
            next_sweep: 0,
            counts: 0,
            next_compaction: nanos(dataset.plan.compaction_interval),
            compacts_to: 0,
            noted_revision: dataset.revision,
            next_login: token.map(|_| LOGIN_INTERVAL_NS),
        }
    }

    pub(super) fn use_token(&mut self, token: &str) {
        self.methods = Methods::new(Some(token));
    }

    /// Repairs lines and watches now and then, and returns whether it did so.
    pub(super) fn sweep_if_due(&mut self, now: u64, lines: &mut Lines<'_>, state: &mut State<'_, '_>) -> bool {
        if now < self.next_sweep {
            return false;
        }
        self.next_sweep = now + SWEEP_NS;
        lines.maintain(state);
        self.request_watches(lines, state);
        true
    }

    /// Requests the watches that do not exist, each from where it has ended.
    pub(super) fn request_watches(&self, lines: &mut Lines<'_>, state: &mut State<'_, '_>) {
        for (line, watcher) in
            state.watchers.iter_mut().enumerate().filter(|(_, watcher)| watcher.stage == Stage::Wanted)
        {
            let Some(mut link) = lines.ready(line) else { continue };
            let stream = *watcher.stream.get_or_insert_with(|| link.open(&self.methods.watch, Task::Watch { line }));
            link.send(stream, &mut |out| watcher.put_request(&self.ranges[line % RESOURCES], out));
            watcher.stage = Stage::Requested;
        }
    }

    /// Sends the counts, the compaction and the login that are due.
    pub(super) fn send_due(&mut self, now: u64, lines: &mut Lines<'_>, state: &mut State<'_, '_>) {
        self.count_in_turn(now, lines, state);
        while state.extra_counts < state.dataset.plan.counts {
            let Some(mut link) = lines.ready(CONTROL) else { break };
            let (first, end) = &self.ranges[Resource::Pod as usize];
            link.call(&self.methods.count, Task::Count { sent: now, is_extra: true }, &mut |out| {
                RangeRequest::write(out).key(first).range_end(end).count_only(true);
            });
            state.extra_counts += 1;
            state.calls += 1;
        }
        self.compact(now, lines, state);
        if let Some(mut link) = self.next_login.filter(|due| now >= *due).and_then(|_| lines.ready(CONTROL)) {
            let access = &state.dataset.endpoints.access;
            link.call(&Method::new(path::AUTHENTICATE, None), Task::Login, &mut |out| Caller::put_login(access, out));
            state.calls += 1;
            self.next_login = Some(now + LOGIN_INTERVAL_NS);
        }
    }

    /// Takes the next step to renew a lease, if too few are ready after the one that events are written to.
    pub(super) fn renew_lease(&self, current: u64, now: u64, lines: &mut Lines<'_>, state: &mut State<'_, '_>) {
        let is_wanted = state.ready_leases < current + u64::from(SPARE_LEASES) && now >= state.renewal_resumes;
        let is_step_due = is_wanted
            && match state.renewal {
                Renewal::Idle => state.slots_of_next_lease().iter().all(|slot| !slot.is_busy),
                Renewal::Revoked => true,
                Renewal::Revoking | Renewal::Granting => false,
            };
        if !is_step_due {
            return;
        }
        let lease = state.next_lease();
        let Some(mut link) = lines.ready(lease as usize % API_SERVERS * RESOURCES + Resource::Event as usize) else {
            return;
        };
        if state.renewal == Renewal::Idle {
            link.call(&self.methods.revoke, Task::Revoke, &mut |out| {
                LeaseId::write(out).id(state.dataset.lease_id(lease));
            });
            state.renewal = Renewal::Revoking;
        } else {
            link.call(&self.methods.grant, Task::Grant, &mut |out| state.dataset.put_grant(lease, out));
            state.renewal = Renewal::Granting;
        }
        state.calls += 1;
    }

    /// Spreads the counts of all lines over their interval. Every other one lists the keys, as newer API servers do.
    fn count_in_turn(&mut self, now: u64, lines: &mut Lines<'_>, state: &mut State<'_, '_>) {
        const LINES: u64 = (API_SERVERS * RESOURCES) as u64;
        /// The distance between the turns of the resources that have objects.
        const STRIDE: usize = RESOURCES / Resource::ALL.len();
        if now < self.counts * nanos(COUNT_INTERVAL) / LINES {
            return;
        }
        let turn = (self.counts % LINES) as usize;
        let server = turn / RESOURCES;
        let resource = turn % STRIDE * Resource::ALL.len() + turn % RESOURCES / STRIDE;
        let lists_keys = (self.counts / RESOURCES as u64 + resource as u64) % 2 == 1;
        let Some(mut link) = lines.ready(server * RESOURCES + resource) else { return };
        let (first, end) = &self.ranges[resource];
        link.call(&self.methods.count, Task::Count { sent: now, is_extra: false }, &mut |out| {
            RangeRequest::write(out).key(first).range_end(end).keys_only(lists_keys).count_only(!lists_keys);
        });
        self.counts += 1;
        state.calls += 1;
    }

    /// Compacts to the revision of an interval ago. Unless it is told to compact any store, it looks for other keys
    /// first, each time, because their owners may need the history.
    fn compact(&mut self, now: u64, lines: &mut Lines<'_>, state: &mut State<'_, '_>) {
        let plan = state.dataset.plan;
        let is_due = now >= self.next_compaction && state.compaction == Compaction::Idle;
        let is_wanted = is_due && state.tally.not_compacted.is_none() || state.compaction == Compaction::Allowed;
        let Some(mut link) = is_wanted.then(|| lines.ready(CONTROL)).flatten() else { return };
        if is_due {
            self.next_compaction = now + nanos(plan.compaction_interval);
            self.compacts_to = std::mem::replace(&mut self.noted_revision, state.revision());
        }
        if is_due && !plan.compacts_any_store {
            link.call(&self.methods.txn, Task::FindOtherKeys, &mut |out| state.dataset.put_others_query(out));
        } else {
            // A short interval must not cancel a watch that five minutes would have left alone.
            let revision = state.slowest_revision().map_or(self.compacts_to, |slowest| slowest.min(self.compacts_to));
            link.call(&self.methods.compact, Task::Compact, &mut |out| {
                CompactionRequest::write(out).revision(revision);
            });
        }
        state.compaction = Compaction::InFlight;
        state.calls += 1;
    }
}
