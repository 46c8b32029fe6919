//! The Lease service, apart from keep-alives. A lease's id in etcd's API is the name of a named lease (C-87).

pub mod keep_alive;

use base::account::Shortage;
use base::limits::KEY_BYTES_MAX;
use engine::replica::WriteResult;
use engine::service::Route;
use etcd_wire::messages::{
    HeaderResponse, LeaseGrantRequest, LeaseId, LeaseLeasesResponse, LeaseResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use etcd_wire::protobuf::{Encode, Sink};
use kv::limits::{LEASES_PER_PAGE, NAMED_LEASE_MS_MAX};
use kv::{NamedLeaseQuery, Outcome};
use protocol::command::Command;
use protocol::request::ReadMode;
use protocol::users::Rights;
use protocol::{SessionId, UserId};

use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::kv::keys::KeyRange;
use crate::etcd::status::Status;

/// The memory of a lease in the list of all leases: its name, and its part of the reply.
const LISTED_BYTES: usize = 24;

/// A lease in the list of all leases.
struct Listed(u64);

pub fn grant(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = LeaseGrantRequest::decode(request)?;
    if let Task::New = work.task {
        let name = if request.id == 0 { random_name(context) } else { request.id.cast_unsigned() };
        let user = context.user();
        let is_reader = user != UserId::ANONYMOUS && !context.pinned.users().may_somewhere(user, Rights::WRITE);
        work.task = if is_reader { Task::LeaseOfReader(name) } else { Task::Lease(name) };
    }
    let (name, author) = match work.task {
        Task::Lease(name) => (name, None),
        // The state machine grants leases only to writers, so the node asks in its own name. No later step checks the
        // login, which must therefore be valid in the current users (C-87).
        Task::LeaseOfReader(name) => {
            work.confirm(context)?;
            (name, (context.user() != UserId::ANONYMOUS).then_some(UserId::LOCAL))
        }
        _ => unreachable!("set above"),
    };
    let seconds = open(context, &mut work.operation, name, request.ttl, author)?;
    LeaseResponse::write(&mut reply.bytes).header(&context.header()).id(name).ttl(seconds);
    Ok(())
}

pub fn random_name(context: &mut Context<'_>) -> u64 {
    protocol::locks::lease_name_from(context.scratch.random.draw())
}

/// Opens a lease, as the call's user unless an `author` is given. Returns its time to live in seconds, which
/// may have been raised to the minimum.
pub fn open(
    context: &mut Context<'_>,
    operation: &mut Operation,
    name: u64,
    seconds: i64,
    author: Option<UserId>,
) -> Result<u64, Halt> {
    let ttl_ms = seconds.max(1).cast_unsigned().saturating_mul(1_000);
    if ttl_ms > NAMED_LEASE_MS_MAX {
        return Err(Status::LEASE_TTL_TOO_LARGE.into());
    }
    let start = || {
        context.encode(&Command::OpenNamedLease { name, ttl_ms });
        context.scratch.stored_weight = 0;
        context.submit(0, Route::ForwardAndApply, author)
    };
    match operation.result(start)? {
        Operation::Written(WriteResult::Done(Outcome::LeaseOpened { ttl_ms }, _)) => Ok(ttl_ms / 1_000),
        Operation::Written(WriteResult::Done(Outcome::Exists, _)) => Err(Status::LEASE_EXISTS.into()),
        other => Err(other.failure()),
    }
}

/// Closes a lease, always as the call's user: a key may be attached to it until the entry is applied (C-87).
pub fn revoke(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let id = match work.task {
        Task::Lease(id) => id,
        _ => {
            let query = NamedLeaseQuery::Lease { name: LeaseId::decode(request)?.id.cast_unsigned(), keys_from: None };
            let found = context.leases(&mut work.operation, 0, &query, ReadMode::Linearizable)?;
            found.lease.ok_or(Status::LEASE_NOT_FOUND)?.id.0
        }
    };
    work.task = Task::Lease(id);
    match context.write(&mut work.operation, &Command::CloseLease { lease: SessionId(id) })? {
        Operation::Written(WriteResult::Done(Outcome::SessionClosed, revision)) => {
            HeaderResponse::write(&mut reply.bytes).header(&context.header_of_entry(revision));
            Ok(())
        }
        other => Err(other.failure()),
    }
}

pub fn time_to_live(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = LeaseTimeToLiveRequest::decode(request)?;
    let name = request.id.cast_unsigned();
    if let Task::New = work.task {
        if request.keys {
            context.claim_at_most(LEASES_PER_PAGE * KEY_BYTES_MAX)?;
        }
        work.task = Task::LeaseKeys(Vec::new(), Box::default(), None);
    }
    let Task::LeaseKeys(keys, from, first_page) = &mut work.task else { unreachable!("set above") };
    let (lease, applied) = loop {
        let query = NamedLeaseQuery::Lease { name, keys_from: request.keys.then(|| from.clone()) };
        let found = context.leases(&mut work.operation, 0, &query, ReadMode::Linearizable)?;
        let applied = *first_page.get_or_insert(found.applied);
        for key in &found.keys {
            context.check_read(KeyRange::single(key))?;
            LeaseTimeToLiveResponse::write(keys).keys(key);
        }
        // The keys are held twice once the reply is written.
        match context.claim(2 * keys.len()) {
            Ok(()) => {}
            Err(Shortage::TooLarge(_)) => return Err(Status::TOO_MANY_LEASE_KEYS.into()),
            Err(Shortage::Waits | Shortage::Lost) => {
                work.task = Task::New;
                return Err(Halt::Paused);
            }
        }
        match found.keys.last() {
            Some(last) if found.keys.len() == LEASES_PER_PAGE => *from = [last, &[0][..]].concat().into(),
            _ => break (found.lease, applied),
        }
    };
    let response = LeaseTimeToLiveResponse::write(&mut reply.bytes).header(&context.header_of_entry(applied)).id(name);
    let Some(lease) = lease else {
        response.ttl(-1_i64);
        return Ok(());
    };
    response.ttl(lease.left_ms / 1_000).granted_ttl(lease.ttl_ms / 1_000);
    reply.bytes.raw(keys);
    Ok(())
}

pub fn list(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    // A later claim for more leases could fail, and the call would then wait with its list and without a charge.
    if matches!(work.operation, Operation::None) {
        context.claim_at_most(context.service.published().sessions().leases as usize * LISTED_BYTES)?;
    }
    let query = NamedLeaseQuery::Names(context.user());
    let found = context.leases(&mut work.operation, 0, &query, ReadMode::Linearizable)?;
    let names = found.names.ok_or(Status::PERMISSION_DENIED)?;
    let mut response = LeaseLeasesResponse::write(&mut reply.bytes).header(&context.header_of_entry(found.applied));
    for name in names {
        response = response.leases(&Listed(name));
    }
    Ok(())
}

impl Encode for Listed {
    type Message = LeaseId;

    fn encode(&self, out: &mut impl Sink) {
        LeaseId::write(out).id(self.0);
    }
}
