//! The one definition of a ready node (C-177): it has a cluster, has caught up, and votes if it is meant to. A script
//! may then stop the next member.
//!
//! [`judge`] answers the probes of all ports and the metric, unless the process has hung, is stopping or has lost its
//! address ([`health::Vitals`]). [`Outset::signal`] derives from that answer what a service manager hears from a node
//! under etcd's flags:
//!
//! | the node | signal |
//! |---|---|
//! | is ready | `READY=1` |
//! | waits for other founders or for MemberAdd, and no leader has called | `READY=1`, or its deployer would never go on |
//! | was called by a leader, or is catching up | more time |
//! | has no place, but a cluster lists it, no member answers it, or a call at its peer port has just failed | none |
//! | listens as a sole founder, has no leader, is ineligible, or serves no clients | none |

use base::time::Span;
use health::{Finding, Kind};
use protocol::Index;
use raft::Raft;

use crate::limits;
use crate::replica::Settings;

pub(in crate::replica) const AWAITS_MEMORY: &str = "committed entries wait for memory on this node";

/// Everything that decides whether a node is ready.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Why the node has no cluster whose clients it may serve.
    pub outside: Option<Finding>,
    /// The node has a stall that counts against it (C-175).
    pub is_stalled_and_ineligible: bool,
    pub has_leader: bool,
    pub lag: Option<Lag>,
    /// The node is meant to become a voter, and that is not committed yet (C-32).
    pub awaits_vote: bool,
    /// The cluster does not know this node's name and client address yet.
    pub is_unpublished: bool,
    /// The node runs under etcd's flags, and history is still off, so it would refuse their calls.
    pub lacks_history: bool,
}

/// The way in which a node's state is too old.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lag {
    NeedsSnapshot,
    /// The leader's commit index is not known.
    Unknown,
    Entries(u64),
    /// The state may be older than one that the node has shown before its start. See [`Replay`].
    Replays,
    /// Entries wait for memory, and a majority is better off (C-175).
    Memory,
    /// The leader sends no entries, because the disk is full (C-41c). No linearizable read can complete.
    Space,
}

/// Finds the first moment since the start at which the state has all that was committed before the start.
///
/// A node begins with the state of its snapshot, and its stored commit index may be old. The leader's commit index alone
/// does not prove that this is over, because a leader that has restarted too begins with an old one.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::replica) struct Replay {
    /// The first commit index that a leader has reported to this process.
    target: Option<Index>,
    ended_at: Option<Index>,
}

/// The way in which a node under etcd's flags gets a cluster if it has none. This is fixed for the life of a process,
/// because a node restarts when a leader gives it a place (C-130).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outset {
    /// The node forms a cluster by itself.
    Alone,
    /// The node needs other founders, or a MemberAdd.
    AwaitsOthers,
    /// The node has imported the data of a store that the other members still run. They may be restarted only after its
    /// start has ended.
    AwaitsSwap,
    /// A leader has called the node, and should admit it within this time.
    Called(Span),
}

/// The notification that a starting node sends to its service manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartSignal {
    Ready,
    /// The node is on its way, so the start's timeout is extended.
    Extend,
    /// The node may never become ready, so the start's timeout runs.
    Wait,
}

/// Returns the most fundamental reason why the node is not ready, if there is one.
pub fn judge(facts: Facts) -> Result<(), Finding> {
    let catching_up = |why: &str| Finding::new(Kind::CatchingUp, format!("catching up: {why}"));
    Err(match facts {
        Facts { outside: Some(finding), .. } => finding,
        Facts { is_stalled_and_ineligible: true, .. } => Finding::new(Kind::Stalled, health::STALLED),
        Facts { has_leader: false, .. } => Finding::new(Kind::NoLeader, "no leader is known"),
        Facts { lag: Some(Lag::NeedsSnapshot), .. } => catching_up("this node needs a snapshot from the leader"),
        Facts { lag: Some(Lag::Unknown), .. } => catching_up("this node does not know yet how far behind it is"),
        Facts { lag: Some(Lag::Entries(count)), .. } => catching_up(&format!("{count} entries behind the leader")),
        Facts { lag: Some(Lag::Replays), .. } => catching_up("this node has not applied the log since its start"),
        Facts { lag: Some(Lag::Memory), .. } => catching_up(AWAITS_MEMORY),
        Facts { lag: Some(Lag::Space), .. } => catching_up("committed entries wait for disk space on this node"),
        Facts { awaits_vote: true, .. } => catching_up("this node becomes a voter once it has stayed in sync"),
        Facts { is_unpublished: true, .. } => {
            catching_up("the cluster has not stored this node's name and client URLs yet")
        }
        Facts { lacks_history: true, .. } => catching_up("history is not on yet"),
        _ => return Ok(()),
    })
}

impl Replay {
    /// Takes the progress of a batch. Returns the applied index at which the replay has ended, once it has.
    #[inline]
    pub(in crate::replica) fn advance(&mut self, raft: &Raft, applied: Index) -> Option<Index> {
        if self.ended_at.is_none() {
            self.target = self.target.or(raft.leader_commit());
            // The target covers the commits of its own term, and an entry of this term covers those of earlier terms.
            let has_target = self.target.is_some_and(|target| applied >= target);
            let has_earlier_terms = raft.term_at(applied) == Some(raft.term());
            self.ended_at = (has_target && has_earlier_terms).then_some(applied);
        }
        self.ended_at
    }
}

impl Outset {
    /// Returns `None` for a node with raftkv's own settings, which signals as soon as it listens.
    pub fn of(settings: &Settings) -> Option<Outset> {
        let admission = Span::millis(limits::ADMISSION_MS) + settings.replace_lost_after.unwrap_or(Span::ZERO);
        Some(match settings.enrolment.as_ref()?.place {
            Some(_) => Outset::Called(admission),
            None if settings.joins || settings.initial_members.len() > 1 => Outset::AwaitsOthers,
            None => Outset::Alone,
        })
    }

    /// The outset of the same node if it has imported its data. No leader can call it, but the members of the old store do.
    pub fn after_import(self) -> Outset {
        if self == Outset::AwaitsOthers { Outset::AwaitsSwap } else { self }
    }

    /// The signal of a node that has listened for `uptime`. `unready` is the kind of [`judge`]'s finding.
    pub fn signal(self, unready: Option<Kind>, uptime: Span) -> StartSignal {
        // Only the absence of a call shows that MemberAdd has not preceded the start.
        let has_listened = uptime >= Span::millis(limits::LEADER_CALLS_WITHIN_MS);
        match (unready, self) {
            (None, _) | (_, Outset::AwaitsSwap) => StartSignal::Ready,
            (Some(Kind::NotFormed), Outset::AwaitsOthers) if has_listened => StartSignal::Ready,
            (Some(Kind::NotFormed), Outset::Called(admission)) if uptime < admission => StartSignal::Extend,
            (Some(Kind::CatchingUp), _) => StartSignal::Extend,
            _ => StartSignal::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fact_alone_makes_a_node_unready_c177() {
        let ready = || Facts { has_leader: true, ..Facts::default() };
        assert_eq!(judge(ready()), Ok(()));
        for (facts, kind) in [
            (Facts { outside: Some(Finding::new(Kind::Refused, "")), ..ready() }, Kind::Refused),
            (Facts { is_stalled_and_ineligible: true, ..ready() }, Kind::Stalled),
            (Facts { has_leader: false, ..ready() }, Kind::NoLeader),
            (Facts { lag: Some(Lag::Replays), ..ready() }, Kind::CatchingUp),
            (Facts { awaits_vote: true, ..ready() }, Kind::CatchingUp),
            (Facts { is_unpublished: true, ..ready() }, Kind::CatchingUp),
            (Facts { lacks_history: true, ..ready() }, Kind::CatchingUp),
        ] {
            assert_eq!(judge(facts).map_err(|finding| finding.kind), Err(kind));
        }
    }

    #[test]
    fn only_a_node_that_waits_for_its_deployer_signals_before_it_is_ready_c177() {
        use StartSignal::{Extend, Ready, Wait};

        let outsets = [Outset::Alone, Outset::AwaitsOthers, Outset::Called(Span::secs(60))];
        for (unready, seconds, signals) in [
            (None, 0, [Ready; 3]),
            (Some(Kind::NotFormed), 0, [Wait, Wait, Extend]),
            (Some(Kind::NotFormed), 2, [Wait, Ready, Extend]),
            (Some(Kind::NotFormed), 60, [Wait, Ready, Wait]),
            (Some(Kind::CatchingUp), 600, [Extend; 3]),
            (Some(Kind::NoLeader), 2, [Wait; 3]),
            (Some(Kind::Refused), 2, [Wait; 3]),
        ] {
            assert_eq!(outsets.map(|outset| outset.signal(unready, Span::secs(seconds))), signals, "{unready:?}");
        }
    }
}
