//! The Lease service, apart from keep-alives. A lease's id in etcd's API is the name of a named lease (C-87).

pub mod keep_alive;

use engine::kv::{NamedLeaseQuery, Outcome};
use engine::limits::NAMED_LEASE_MS_MAX;
use engine::replica::WriteResult;
use protocol::command::Command;
use protocol::SessionId;

use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::kv::keys::KeyRange;
use crate::etcd::limits::COLLECTED_BYTES_MAX;
use crate::etcd::status::Status;
use crate::etcd::wire::{Message, Sink};

pub fn grant(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = Message::<2>::decode(request)?;
    let name = match work.task {
        Task::Lease(name) => name,
        _ if request.flag(2) => request.int(2).cast_unsigned(),
        _ => random_name(context),
    };
    work.task = Task::Lease(name);
    let seconds = open(context, &mut work.operation, name, request.int(1))?;
    reply.bytes.message(1, &context.header());
    reply.bytes.number(2, name);
    reply.bytes.number(3, seconds);
    Ok(())
}

/// Returns a positive id.
pub fn random_name(context: &mut Context<'_>) -> u64 {
    (context.scratch.random.draw() >> 1).max(1)
}

/// Opens a lease. Returns its time to live in seconds, which may have been raised to the minimum.
pub fn open(context: &mut Context<'_>, operation: &mut Operation, name: u64, seconds: i64) -> Result<u64, Halt> {
    let ttl_ms = seconds.max(1).cast_unsigned().saturating_mul(1_000);
    if ttl_ms > NAMED_LEASE_MS_MAX {
        return Err(Status::LEASE_TTL_TOO_LARGE.into());
    }
    match context.write(operation, &Command::OpenNamedLease { name, ttl_ms })? {
        Operation::Written(WriteResult::Done(Outcome::LeaseOpened { ttl_ms }, _)) => Ok(ttl_ms / 1_000),
        Operation::Written(WriteResult::Done(Outcome::Exists, _)) => Err(Status::LEASE_EXISTS.into()),
        other => Err(other.failure()),
    }
}

pub fn revoke(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let id = match work.task {
        Task::Lease(id) => id,
        _ => {
            let query =
                NamedLeaseQuery::Lease { name: Message::<1>::decode(request)?.int(1).cast_unsigned(), keys_from: None };
            context.leases(&mut work.operation, 0, &query)?.lease.ok_or(Status::LEASE_NOT_FOUND)?.id.0
        }
    };
    work.task = Task::Lease(id);
    match context.write(&mut work.operation, &Command::CloseLease { lease: SessionId(id) })? {
        Operation::Written(WriteResult::Done(Outcome::SessionClosed, revision)) => {
            reply.bytes.message(1, &context.header_at(context.history()?.store_revision_at(revision)));
            Ok(())
        }
        other => Err(other.failure()),
    }
}

pub fn time_to_live(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = Message::<2>::decode(request)?;
    let name = request.int(1).cast_unsigned();
    if let Task::New = work.task {
        work.task = Task::LeaseKeys(Vec::new(), Box::default());
    }
    let Task::LeaseKeys(keys, from) = &mut work.task else { unreachable!("set above") };
    let lease = loop {
        let query = NamedLeaseQuery::Lease { name, keys_from: request.flag(2).then(|| from.clone()) };
        let found = context.leases(&mut work.operation, 0, &query)?;
        for key in &found.keys {
            context.check_read(KeyRange::single(key))?;
            keys.bytes(5, key);
        }
        match found.keys.last() {
            _ if keys.len() > COLLECTED_BYTES_MAX => return Err(Status::TOO_MANY_LEASE_KEYS.into()),
            Some(last) if found.keys.len() == engine::limits::LEASES_PER_PAGE => {
                *from = [last, &[0][..]].concat().into()
            }
            _ => break found.lease,
        }
    };
    reply.bytes.message(1, &context.header());
    reply.bytes.number(2, name);
    reply.bytes.number(3, lease.as_ref().map_or((-1_i64).cast_unsigned(), |lease| lease.left_ms / 1_000));
    if let Some(lease) = lease {
        reply.bytes.number(4, lease.ttl_ms / 1_000);
        reply.bytes.raw(keys);
    }
    Ok(())
}

pub fn list(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let names = context.leases(&mut work.operation, 0, &NamedLeaseQuery::Names)?.names;
    reply.bytes.message(1, &context.header());
    for name in names {
        let mut length = 0;
        length.number(1, name);
        reply.bytes.begin(2, length);
        reply.bytes.number(1, name);
    }
    Ok(())
}
