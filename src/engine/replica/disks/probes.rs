//! Decides when an idle disk is probed (C-175). A probe is a write, so there is one only if an answer depends on it.
//!
//! - A *check* has every member judge its disk now, and waits for their reports. `status` asks for one, and so does a
//!   request to change the members or the leader. A disk that has synced within the last second needs no probe for
//!   that, because none of its syncs can be overdue.
//! - A *poll*, such as `/readyz`, is answered at once. It has every member probe a minute after its last sync.

use std::collections::BTreeSet;
use std::mem::take;

use base::time::{Span, Time};
use protocol::NodeId;
use protocol::disk::{DiskReport, Probing};
use raft::Raft;

use super::{Disks, OVERDUE};
use crate::limits;
use crate::replica::formation::Formation;
use crate::replica::states::MemberStates;
use crate::replica::{Control, Effects, Published, Request};

const POLLED_PROBE_AFTER: Span = Span::millis(limits::POLLED_DISK_PROBE_MS);
/// The least time between two polls that are passed on to the peers.
const POLL_PASSED_ON_AFTER: Span = Span::secs(10);

#[derive(Debug)]
pub struct DiskProbes {
    check: Check,
    /// The requests that wait for the check. Each holds a credit, which limits their number.
    held: Vec<Request>,
    /// The nodes whose checks wait for this node's disk. This node may be one of them.
    askers: BTreeSet<NodeId>,
    /// The time of the latest poll at any member.
    polled: Option<Time>,
    next_poll_passed_on: Time,
}

#[derive(Debug)]
enum Check {
    /// The last check ended at this time, or the process started.
    Ended(Time),
    Wanted,
    Running {
        awaited: BTreeSet<NodeId>,
        until: Time,
    },
}

impl DiskProbes {
    pub fn new(now: Time) -> DiskProbes {
        DiskProbes {
            check: Check::Ended(now),
            held: Vec::new(),
            askers: BTreeSet::new(),
            polled: None,
            next_poll_passed_on: now,
        }
    }

    /// When checks and polls need a probe of a disk whose last sync completed at `synced`.
    pub fn due(&self, synced: Time) -> Time {
        if !self.askers.is_empty() {
            synced + OVERDUE
        } else if self.polled.is_some_and(|polled| polled > synced) {
            synced + POLLED_PROBE_AFTER
        } else {
            Time::NEVER
        }
    }

    pub fn next_deadline(&self) -> Time {
        match self.check {
            Check::Ended(_) => Time::NEVER,
            Check::Wanted => Time(0),
            Check::Running { until, .. } => until,
        }
    }

    pub fn received(&mut self, now: Time, from: NodeId, probing: Probing) {
        match probing {
            Probing::Poll => self.polled = Some(now),
            Probing::Request => _ = self.askers.insert(from),
            Probing::Answer => self.stop_awaiting(from),
            Probing::None => {}
        }
    }

    pub fn disconnected(&mut self, node: NodeId) {
        self.askers.remove(&node);
        self.stop_awaiting(node);
    }

    fn stop_awaiting(&mut self, node: NodeId) {
        if let Check::Running { awaited, .. } = &mut self.check {
            awaited.remove(&node);
        }
    }
}

impl Disks {
    /// Begins a check of all members' disks, unless one is in progress.
    pub fn check_disks(&mut self) {
        if matches!(self.probes.check, Check::Ended(_)) {
            self.probes.check = Check::Wanted;
        }
    }

    /// The nodes that are stalled, or `None` while a check is in progress.
    pub fn checked_disks(&self, formation: &Formation) -> Option<Vec<NodeId>> {
        matches!(self.probes.check, Check::Ended(_)).then(|| self.stalled(formation.id()))
    }

    /// Whether this node leads, and must await a check before it relies on the members' disks. Begins that check.
    pub fn must_await_check(&mut self, now: Time, raft: &Raft) -> bool {
        let is_recent = matches!(self.probes.check, Check::Ended(ended) if now < ended + OVERDUE);
        let must_wait = !is_recent && raft.is_leader();
        if must_wait {
            self.check_disks();
        }
        must_wait
    }

    /// Keeps a request until the check in progress has ended.
    pub fn hold(&mut self, request: Request) {
        self.probes.held.push(request);
    }

    /// Passes a new poll or check on to the members. Call this before the disk is probed and judged.
    pub fn request_probes(
        &mut self,
        now: Time,
        effects: &mut Effects,
        raft: &Raft,
        states: &MemberStates,
        formation: &Formation,
        published: &Published,
    ) {
        let report = |probing| Control::Disk(DiskReport { probing, ..self.condition.own });
        let DiskProbes { check, askers, polled, next_poll_passed_on, .. } = &mut self.probes;
        let peers = || formation.connected_ids().filter(|node| formation.has_member(*node));
        if published.take_poll() {
            *polled = Some(now);
            if now >= *next_poll_passed_on {
                *next_poll_passed_on = now + POLL_PASSED_ON_AFTER;
                for node in peers() {
                    effects.send_control(node, report(Probing::Poll));
                }
            }
        }
        if matches!(check, Check::Wanted) {
            for node in peers() {
                effects.send_control(node, report(Probing::Request));
            }
            askers.insert(formation.id());
            // Nothing relies on an ineligible member anyway, and a silent one would delay every check.
            let awaited = peers().filter(|node| states.is_eligible(now, raft, *node)).chain([formation.id()]).collect();
            *check = Check::Running { awaited, until: now + Span::millis(limits::DISK_CHECK_MS) };
        }
    }

    /// Answers the checks that wait for this node, and ends its own. Call this after the members have been reviewed.
    /// Returns the requests that have waited for the check.
    pub fn settle_checks(&mut self, now: Time, effects: &mut Effects, formation: &Formation) -> Vec<Request> {
        if !self.probes.askers.is_empty() && self.is_judged(now) {
            for asker in take(&mut self.probes.askers) {
                if asker == formation.id() {
                    self.probes.stop_awaiting(asker);
                } else {
                    effects.send_control(
                        asker,
                        Control::Disk(DiskReport { probing: Probing::Answer, ..self.condition.own }),
                    );
                }
            }
        }
        let probes = &mut self.probes;
        if matches!(&probes.check, Check::Running { awaited, until } if awaited.is_empty() || now >= *until) {
            probes.check = Check::Ended(now);
            return take(&mut probes.held);
        }
        Vec::new()
    }

    pub fn is_check_wanted(&self) -> bool {
        matches!(self.probes.check, Check::Wanted)
    }

    pub fn assert_invariants(&self) {
        let has_ended = matches!(self.probes.check, Check::Ended(_));
        assert!(!has_ended || self.probes.held.is_empty(), "a request is held only for a check of the disks");
    }
}
