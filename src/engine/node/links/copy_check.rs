//! Detects copies of a data directory (C-77). The original is the one whose process answers at the address in the cluster's configuration.
//!
//! This node probes that recorded address before admitting a process that no leader is known to have accepted, that advertises a different
//! address, or that has the same disk id as a connected process. A [`CopyCheck`] tracks the check. If a different process answers the probe,
//! the connecting process is a copy or has exited. A restart cannot explain the difference: the old process exits before the new one starts,
//! but the probe was answered after the connection was made.
//!
//! A member may have several peer URLs, and a name several IP addresses. One answer settles a check, but the original
//! counts as gone only after a whole [`Pass`] over all of them (C-176).

use base::time::{Span, Time};
use protocol::format::{Hello, HelloReply, Member, Start};
use protocol::reply::Reason;
use protocol::{Index, NodeId, Term};

use super::{Connection, LinkAction, Links, Route, Stage, Target};
use crate::limits;
use crate::node::greeting::OwnRefusal;
use crate::replica::{self, Replica};

/// The check of whether one process runs on a member's original data directory or on a copy.
#[derive(Debug)]
pub(super) struct CopyCheck {
    node: NodeId,
    start: Start,
    progress: Progress,
    state: State,
}

/// The term and the durable index of a process.
type Progress = (Term, Index);

fn progress(hello: &Hello) -> Progress {
    (hello.life.term, hello.life.durable)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The process has waited for a probe since this time.
    Open(Time),
    /// At this time, no other process answered at the recorded address.
    Upheld(Time),
    Copy,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug)]
pub(super) enum Probed {
    /// A process with the member's disk id answered. [`Start`] identifies the process, unless its start history is empty.
    Answered(Option<Start>, Progress),
    /// The address refuses connections, or the node there has a different disk id.
    Vacant,
    Silent,
}

/// The probes of all addresses of one member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pass {
    began: Time,
    has_answer: bool,
    has_silence: bool,
    /// The probe in flight has no result yet. Only its first result counts, because a refused connection also closes.
    awaits_result: bool,
}

impl Pass {
    pub(super) fn begin_attempt(&mut self, now: Time, is_first: bool) {
        if is_first {
            *self = Pass { began: now, ..Pass::default() };
        }
        self.awaits_result = true;
    }
}

impl<K: Copy + Ord> Links<K> {
    /// Refuses a known copy, even while the original is down.
    pub(super) fn refuse_copy(&self, hello: &Hello) -> Result<(), OwnRefusal> {
        match self.state_of(hello) {
            Some(State::Copy) => Err(OwnRefusal::of(&replica::NotAdmitted::Copy(hello.node), hello)),
            _ => Ok(()),
        }
    }

    /// The reason why the sender of `hello` must wait for a probe, if any. `is_at_recorded_address` means that this node has just reached the
    /// sender at the member's recorded address.
    pub(super) fn why_unproven(
        &mut self,
        now: Time,
        hello: &Hello,
        is_at_recorded_address: bool,
        replica: &Replica,
    ) -> Option<&'static str> {
        let (node, start, recorded) = (hello.node, hello.life.now()?, self.member_with(hello)?.peer_address.clone());
        let why = match self.connected_as(node).filter(|known| known.incarnation == hello.incarnation) {
            Some(known) => {
                let connected = known.life.now().filter(|connected| *connected != start)?;
                self.open_check(now, node, connected, progress(known));
                "another process with this disk id is connected: the new process is admitted once the other has exited"
            }
            None => {
                let said = hello.advertised()?;
                let is_fresh = |at| now.since(at) < Span::millis(limits::WAITING_KEPT_MS);
                let is_upheld = matches!(self.state_of(hello), Some(State::Upheld(at)) if is_fresh(at));
                let has_moved = said.peer_address != recorded;
                if is_at_recorded_address || !has_moved && replica.is_accepted(hello) || is_upheld {
                    return None;
                }
                match has_moved {
                    true => "it is at a new address, and is admitted once no process answers at its former address",
                    false => "it is admitted once it is clear that no other process answers at its peer address",
                }
            }
        };
        self.open_check(now, node, start, progress(hello));
        if self.route(Target::Original(node)).is_none() {
            self.add_route(Target::Original(node), &recorded, now);
        }
        Some(why)
    }

    /// Records that the target's host refused the connection. A refusal is the only failure that proves that no process listens there.
    pub fn connection_refused(&mut self, now: Time, target: Target) {
        if let Target::Original(node) = target {
            self.note_probe(now, node, Probed::Vacant);
        }
    }

    /// Handles the answer to a probe of the recorded address of `node`.
    pub(super) fn probed(
        &mut self,
        now: Time,
        key: K,
        node: NodeId,
        answer: &HelloReply,
        replica: &mut Replica,
    ) -> LinkAction<K> {
        self.connections.get_mut(&key).expect("it has a stage").stage = Stage::Closing;
        let probed = match answer {
            HelloReply::Accepted(hello) if hello.node == node && self.member_with(hello).is_some() => {
                Probed::Answered(hello.life.now(), progress(hello))
            }
            HelloReply::Refused(refusal) if refusal.reason != Reason::WrongCluster => Probed::Silent,
            HelloReply::Accepted(_) | HelloReply::Refused(_) => Probed::Vacant,
        };
        self.note_probe(now, node, probed);
        self.dial_failed(now, Target::Original(node));
        let is_copy = self.connected_as(node).is_some_and(|known| self.state_of(known) == Some(State::Copy));
        if let Some(copy) = self.of(node).filter(|_| is_copy) {
            self.closed(now, copy, replica);
            // `late` returns this connection to the caller, which closes it.
            self.connections
                .insert(copy, Connection { stage: Stage::Closing, is_dialled: false, at: now, hello: None });
        }
        LinkAction::Drop("the probe is complete")
    }

    /// Records the result of the probe in flight. Call this before the dial moves on to the next address.
    pub(super) fn note_probe(&mut self, now: Time, node: NodeId, probed: Probed) {
        let Some(Route { pass, dial, called, .. }) = self.route(Target::Original(node)) else { return };
        if !std::mem::take(&mut pass.awaits_result) {
            return;
        }
        pass.has_answer |= matches!(probed, Probed::Answered(..));
        pass.has_silence |= matches!(probed, Probed::Silent);
        let (began, result) = match probed {
            Probed::Answered(..) => (*called, probed),
            _ if pass.has_answer || !dial.ends_pass() => return,
            _ if pass.has_silence => (pass.began, Probed::Silent),
            _ => (pass.began, Probed::Vacant),
        };
        self.apply_probe(now, node, began, result);
    }

    /// Applies a result to each [`CopyCheck`] that was already open when its probes `began`. Probing continues while
    /// any remains open.
    fn apply_probe(&mut self, now: Time, node: NodeId, began: Time, probed: Probed) {
        for check in self.copy_checks.iter_mut().filter(|check| check.node == node) {
            check.state = match (check.state, probed) {
                (State::Open(since), _) if since > began => continue,
                (State::Open(_), Probed::Answered(other, progress)) if other != Some(check.start) => {
                    // This node may have missed a move, and the former machine may be running again. So a process that is ahead keeps waiting.
                    if check.progress > progress {
                        continue;
                    }
                    State::Copy
                }
                (State::Open(since), Probed::Silent) if now.since(since) < Span::millis(limits::PEER_MOVED_MS) => {
                    continue;
                }
                (State::Open(_), _) => State::Upheld(now),
                (State::Upheld(_) | State::Copy, _) => continue,
            };
        }
        let is_decided = |hello: &Hello| hello.node == node && !matches!(self.state_of(hello), Some(State::Open(_)));
        let waits = |connection: &Connection| {
            connection.stage == Stage::Held && connection.hello.as_ref().is_some_and(is_decided)
        };
        let released: Vec<K> =
            self.connections.iter().filter(|(_, connection)| waits(connection)).map(|(key, _)| *key).collect();
        for key in released {
            self.connections.get_mut(&key).expect("it was just found").at = now;
        }
        if !self.copy_checks.iter().any(|check| check.node == node && matches!(check.state, State::Open(_))) {
            self.routes.retain(|route| route.target != Target::Original(node));
        }
    }

    fn open_check(&mut self, now: Time, node: NodeId, start: Start, progress: Progress) {
        match self.copy_checks.iter_mut().find(|check| (check.node, check.start) == (node, start)) {
            Some(CopyCheck { state: state @ State::Upheld(_), .. }) => *state = State::Open(now),
            Some(_) => {}
            None => {
                if self.copy_checks.len() == limits::PEER_UNAUTHENTICATED_MAX {
                    self.copy_checks.remove(0);
                }
                self.copy_checks.push(CopyCheck { node, start, progress, state: State::Open(now) });
            }
        }
    }

    fn state_of(&self, hello: &Hello) -> Option<State> {
        let is_its = |check: &&CopyCheck| check.node == hello.node && Some(check.start) == hello.life.now();
        self.copy_checks.iter().find(is_its).map(|check| check.state)
    }

    /// The member that has the node id and disk id in `hello`.
    pub(super) fn member_with(&self, hello: &Hello) -> Option<&Member> {
        self.members.iter().find(|member| (member.id, member.incarnation) == (hello.node, hello.incarnation))
    }

    /// The HELLO of the process that is connected as `node`.
    pub(super) fn connected_as(&self, node: NodeId) -> Option<&Hello> {
        self.connections.get(&self.of(node)?)?.hello.as_ref()
    }
}
