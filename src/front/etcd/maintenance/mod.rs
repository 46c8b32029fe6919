//! The Maintenance and Cluster services, health checks, and the pages beside the gateway.

pub mod backup;

use engine::replica::NotLed;
use engine::service::ranges::walk;
use protocol::members::Vote;
use protocol::message::Capacity;
use protocol::reply::Role;
use protocol::{Index, NodeId};

use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::kv::keys::member_id;
use crate::etcd::kv::readable;
use crate::etcd::status::{Code, Status};
use crate::etcd::wire::{Message, Sink};

/// The version of etcd whose API is served. Clients decide by it which features they use.
const API_VERSION: &str = "3.6.0";
const NO_SPACE: u64 = 1;

pub fn status(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.check_logged_in(context.connection)?;
    reply.bytes.message(1, &context.header());
    let (published, out) = (context.service.published(), &mut reply.bytes);
    out.bytes(2, API_VERSION.as_bytes());
    out.number(3, published.state().bytes);
    out.number(4, published.leader().map_or(0, member_id));
    out.number(5, published.commit().0);
    out.number(6, published.term().0);
    out.number(7, published.applied().0);
    if published.leader().is_none() {
        out.bytes(8, Status::NO_LEADER.text.as_bytes());
    }
    if published.capacity() != Capacity::Enough {
        out.bytes(8, format!("memberID:{} alarm:NOSPACE", member_id(context.shared.settings.node)).as_bytes());
    }
    out.number(9, published.state().bytes);
    out.number(10, published.role() == Role::Learner);
    out.bytes(11, API_VERSION.as_bytes());
    Ok(())
}

/// Lists the alarm of a node that refuses writes. It clears by itself, so a request to disarm it has no effect.
pub fn alarm(context: &mut Context<'_>, request: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let action = Message::<1>::decode(request)?.int(1);
    if action == 1 {
        return Err(Status::new(
            Code::Unimplemented,
            "raftkv: an alarm cannot be raised by hand; it shows while writes are refused",
        )
        .into());
    }
    reply.bytes.message(1, &context.header());
    if action == 0 && context.service.published().capacity() != Capacity::Enough {
        let mut alarm = Vec::new();
        alarm.number(1, member_id(context.shared.settings.node));
        alarm.number(2, NO_SPACE);
        reply.bytes.message(2, &alarm);
    }
    Ok(())
}

/// Succeeds at once, because memory and disk space return by themselves.
pub fn defragment(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.authorise(context.connection, None)?;
    reply.bytes.message(1, &context.header());
    Ok(())
}

/// Hashes the keys at one revision. Hash is answered like a HashKV without a revision.
pub fn hash(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.authorise(context.connection, None)?;
    work.confirm(context)?;
    if let Task::New = work.task {
        let past =
            u64::try_from(Message::<1>::decode(request)?.int(1)).ok().filter(|revision| *revision > 0).map(Index);
        work.task = Task::Hashing { revision: readable(context, past)?, from: Vec::new(), hash: 1 };
    }
    let (Task::Hashing { revision, from, hash }, history) = (&mut work.task, context.history()?) else {
        unreachable!("set above")
    };
    loop {
        let mut cost = 0;
        let allowance = context.allowance()?;
        let walked = walk(history.at(*revision)?.range(from, None), allowance, |item, ends| {
            let (versioned, has_room) = (item.versioned, cost < allowance);
            let numbers = [
                item.key.len() as u64,
                versioned.revision.0,
                versioned.create_revision.0,
                versioned.version,
                ends.lease_name(),
            ];
            if has_room {
                *hash = [numbers.map(u64::to_le_bytes).as_flattened(), item.key, versioned.value]
                    .into_iter()
                    .fold(*hash, crc32c::crc32c_append);
                cost += 1 + versioned.value.len() as u64 / 1024;
            }
            has_room
        });
        context.service.scanned(walked.visited.max(cost));
        let Some(key) = walked.resume else { break };
        *from = key.to_vec();
    }
    reply.bytes.message(1, &context.header());
    reply.bytes.number(2, *hash);
    // -1 means that there has been no compaction.
    reply.bytes.number(3, Some(history.bounds().compacted.0).filter(|compacted| *compacted > 0).unwrap_or(u64::MAX));
    reply.bytes.number(4, revision.0);
    Ok(())
}

pub fn move_leader(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let target = Message::<1>::decode(request)?.int(1).checked_sub(1).and_then(|node| u32::try_from(node).ok());
    let start = || {
        context.check_credit()?;
        let (tag, target) = (context.call(0).tag, NodeId(target.ok_or(Status::BAD_TRANSFEREE)?));
        Ok(context.service.transfer_leader(context.connection, tag, Some(target))?)
    };
    match work.operation.result(start)? {
        Operation::Transferred(Ok(_)) => reply.bytes.message(1, &context.header()),
        Operation::Transferred(Err(NotLed::NotLeader(_))) => return Err(Status::NOT_LEADER.into()),
        Operation::Transferred(Err(NotLed::NoMember | NotLed::Unfit | NotLed::OldVersion)) => {
            return Err(Status::BAD_TRANSFEREE.into())
        }
        other => return Err(other.failure()),
    }
    Ok(())
}

/// Lists the members. This needs no login, because clients ask before they log in.
pub fn members(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    if Message::<1>::decode(request)?.flag(1) {
        work.confirm(context)?;
    }
    reply.bytes.message(1, &context.header());
    let settings = &context.shared.settings;
    let scheme = if settings.has_tls { "https" } else { "http" };
    for state in context.host.members().members {
        let (member, mut out) = (state.member, Vec::new());
        out.number(1, member_id(member.id));
        out.bytes(2, format!("node-{}", member.id).as_bytes());
        out.bytes(3, format!("{scheme}://{}", member.peer_address).as_bytes());
        if let Some((host, Ok(port))) =
            member.client_address.rsplit_once(':').map(|(host, port)| (host, port.parse::<i32>()))
        {
            out.bytes(4, format!("{scheme}://{host}:{}", port + settings.port_offset).as_bytes());
        }
        out.number(5, state.vote != Vote::Has);
        reply.bytes.message(2, &out);
    }
    Ok(())
}

/// gRPC's health check.
pub fn check_health(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let (serving, not_serving) = (1_u64, 2);
    reply.bytes.number(
        1,
        if context.history.is_some() && context.service.published().ready().is_ok() { serving } else { not_serving },
    );
    Ok(())
}

pub fn version_page(_: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    reply.bytes.raw(
        format!(r#"{{"etcdserver":"{API_VERSION}","etcdcluster":"{API_VERSION}","storage":"{API_VERSION}"}}"#)
            .as_bytes(),
    );
    Ok(())
}

pub fn health_page(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    ready_page(context, &[], work, &mut Reply::default())?;
    if context.service.published().capacity() != Capacity::Enough {
        return Err(Status { code: Code::Unavailable, ..Status::NO_SPACE }.into());
    }
    reply.bytes.raw(br#"{"health":"true","reason":""}"#);
    Ok(())
}

/// Succeeds if a linearizable read would.
pub fn ready_page(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.published().leader().ok_or(Status::NO_LEADER)?;
    work.confirm(context)?;
    context.history()?;
    live_page(context, &[], work, reply)
}

pub fn live_page(_: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    reply.bytes.raw(b"ok\n");
    Ok(())
}

pub fn metrics_page(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.check_logged_in(context.connection)?;
    reply.bytes.raw(context.host.metrics().as_bytes());
    Ok(())
}
