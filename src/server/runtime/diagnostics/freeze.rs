//! Carries out a step of `move back` or `move cancel` at this member (C-314).

use std::net::SocketAddr;

use diagnostics::{FreezeStep, FrozenLeader, NodeFreeze};
use engine::audit::{AuditResult, Audited};
use engine::replica::Replica;
use engine::service::Refusal;
use log::warn;
use protocol::UserId;
use protocol::reply::Reason;

use super::access::Asker;
use super::{Diagnostics, thread_is_busy};
use crate::runtime::shared::process::Process;
use crate::system;

/// Refuses a follower's admin socket, which allows no other change of the cluster either. It may seal a freeze after
/// its node has lost the leadership, and end one while no node leads.
pub(super) fn check_socket(process: &Process, step: FreezeStep, asker: &Asker) -> Result<(), Refusal> {
    let needs_socket = asker.user == UserId::LOCAL && !asker.users.is_admin(UserId::DEFAULT);
    let is_allowed = match (process.published.leader(), process.freeze.id()) {
        (Some(leader), _) if leader == process.config.id => true,
        (leader, Some(_)) if step == FreezeStep::End => leader.is_none(),
        (_, Some(_)) => step != FreezeStep::Begin,
        (_, None) => false,
    };
    let leader = process.published.leader().map(|leader| format!(" (node {leader})")).unwrap_or_default();
    let text =
        format!("a socket gives its rights on its own node only: run the command on the leader's machine{leader}");
    (!needs_socket || is_allowed).then_some(()).ok_or_else(|| Refusal::invalid(Reason::Denied, text))
}

/// `user` has given the order from the address `giver`, at this node or at another.
pub(super) fn carry_out(
    diagnostics: &Diagnostics,
    step: FreezeStep,
    user: UserId,
    giver: Option<SocketAddr>,
) -> Result<NodeFreeze, Refusal> {
    let process = &diagnostics.process;
    let (freeze, published) = (&process.freeze, &process.published);
    if published.cluster().0 == 0 {
        return Err(Refusal::not_now(Reason::Forming, "it belongs to no cluster yet"));
    }
    let users = published.users.known().users;
    let audit = |result| {
        let audited = Audited::begin(users.name_of(user), giver, format_args!("freeze {}", step.name()));
        process.live.logs.audit.write(system::now(), audited, result, published.applied());
    };
    if !users.is_admin(user) {
        audit(AuditResult::Denied);
        return Err(Refusal::not_admin(&users, user));
    }
    let _turn = freeze.take_turn();
    let is_frozen = match step {
        FreezeStep::Begin => true,
        FreezeStep::End => false,
        FreezeStep::Look | FreezeStep::Seal => freeze.id().is_some(),
    };
    if is_frozen != freeze.id().is_some() {
        let id = is_frozen.then(|| system::random().unwrap_or_else(|_| system::wall_clock_ms()).max(2));
        let stored = freeze.store(&process.disk, &process.config.data, id);
        stored.map_err(|failed| Refusal::invalid(Reason::None, failed.to_string()))?;
        audit(AuditResult::Done);
        warn!("{}", if is_frozen { "this node is frozen for a move back to etcd" } else { "the freeze has ended" });
    }
    let id = freeze.id();
    // Every step does this, because an earlier one may not have reached the raft thread.
    let apply = move |replica: &mut Replica| {
        replica.set_read_only(is_frozen);
        let leader = replica.read_only_leader(system::now(), step == FreezeStep::Seal).map(|leader| FrozenLeader {
            term: leader.term.0,
            seal: leader.seal.map(|index| index.0),
            applied: leader.applied.0,
            has_overdue: leader.has_overdue,
            members: leader.members.iter().map(|(node, disk)| (node.0, disk.0)).collect(),
        });
        NodeFreeze { disk: replica.hello().incarnation.0, id, leader }
    };
    diagnostics.raft.run(apply).ok_or_else(thread_is_busy)
}
