//! The Maintenance service.

pub mod backup;

use engine::replica::NotLed;
use engine::service::ranges::walk;
use etcd_wire::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, HashKvRequest, HashKvResponse, HeaderResponse,
    MoveLeaderRequest, StatusResponse,
};
use health::Kind;

use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::cluster::{check_has_id, is_listed_as_learner, member_id, node_of};
use crate::etcd::kv::{past_revision, readable};
use crate::etcd::status::{Code, Status};

/// The version of etcd whose API is served. Clients decide by it which features they use.
pub const API_VERSION: &str = "3.6.0";

pub fn status(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.check_logged_in(context.connection)?;
    check_has_id(context)?;
    let is_learner = is_listed_as_learner(context);
    let header = context.header_of_node();
    let published = context.service.published();
    // Without a leader, an operator chooses the survivor by these two numbers. The commit index may be far from the end
    // of the log then, and the current term rises with elections that have added nothing to it.
    let (index, term) = match published.leader() {
        Some(_) => (published.commit(), published.term()),
        None => (published.last_index(), published.last_term()),
    };
    // `etcdctl endpoint status` divides by the size, which is never 0 in etcd.
    let size = published.memory.ledger().keys.max(1);
    let mut response = StatusResponse::write(&mut reply.bytes)
        .header(&header)
        .version(API_VERSION)
        .db_size(size)
        .leader(published.leader().map_or(0, member_id))
        .raft_index(index.0)
        .raft_term(term.0)
        .raft_applied_index(published.applied().0);
    if published.leader().is_none() {
        response = response.errors(&Status::NO_LEADER.text);
    }
    published.note_poll();
    if let Some(finding) = published.ready().err().filter(|finding| finding.kind != Kind::NoLeader) {
        response = response.errors(&format!("raftkv: {}", finding.text));
    }
    if published.cannot_commit() {
        response = response.errors(&format!("raftkv: {}", health::CANNOT_COMMIT));
    }
    for node in published.alarmed(header.node) {
        response = response.errors(&format!("memberID:{} alarm:NOSPACE", member_id(node)));
    }
    response
        .db_size_in_use(size)
        .is_learner(is_learner)
        .storage_version(API_VERSION)
        .db_size_quota(context.host.state_bytes_max());
    Ok(())
}

/// Lists the alarms about space. They clear by themselves, so a request to disarm one has no effect.
pub fn alarm(context: &mut Context<'_>, request: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let action = AlarmRequest::decode(request)?.action;
    if action != Some(AlarmAction::Get) {
        context.service.authorise(context.connection, None)?;
    } else if context.shared.settings.is_under_etcd_flags {
        context.service.check_logged_in(context.connection)?;
    }
    if action == Some(AlarmAction::Activate) {
        let why = "raftkv: an alarm cannot be raised by hand; it shows while writes are refused";
        return Err(Status::new(Code::Unimplemented, why).into());
    }
    // In etcd this call is a proposal, and `etcdctl endpoint health` relies on that to test writes.
    context.service.published().note_poll();
    if context.service.published().cannot_commit() {
        return Err(Status::new(Code::Unavailable, format!("raftkv: {}", health::CANNOT_COMMIT)).into());
    }
    let header = context.header();
    let mut response = AlarmResponse::write(&mut reply.bytes).header(&header);
    let alarmed = context.service.published().alarmed(header.node);
    for node in alarmed.into_iter().filter(|_| action == Some(AlarmAction::Get)) {
        response = response.alarms(&AlarmMember::build(|out| out.member_id(member_id(node)).alarm(AlarmType::NoSpace)));
    }
    Ok(())
}

/// Succeeds at once, because memory and disk space return by themselves.
pub fn defragment(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.authorise(context.connection, None)?;
    HeaderResponse::write(&mut reply.bytes).header(&context.header());
    Ok(())
}

/// Hashes the keys at one revision. Hash is answered like a HashKV without a revision.
pub fn hash(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.authorise(context.connection, None)?;
    work.confirm(context)?;
    if let Task::New = work.task {
        let past = past_revision(HashKvRequest::decode(request)?.revision);
        work.task = Task::Hashing { revision: readable(context, past)?, from: Vec::new(), hash: 1 };
    }
    let (Task::Hashing { revision, from, hash }, history) = (&mut work.task, context.history()?) else {
        unreachable!("set above")
    };
    loop {
        let mut cost = 0;
        let allowance = context.allowance()?;
        let walked = walk(history.at(*revision)?.range(from, None), allowance, |item, ends| {
            let (versioned, fits) = (item.versioned, cost < allowance);
            let numbers = [
                item.key.len() as u64,
                versioned.revision.0,
                versioned.create_revision.0,
                versioned.version,
                ends.lease_name(),
            ];
            if fits {
                *hash = [numbers.map(u64::to_le_bytes).as_flattened(), item.key, versioned.value]
                    .into_iter()
                    .fold(*hash, crc32c::crc32c_append);
                cost += 1 + versioned.value.len() as u64 / 1024;
            }
            fits
        });
        context.scanned(walked.visited.max(cost));
        let Some(key) = walked.resume else { break };
        *from = key.to_vec();
    }
    let compacted = history.bounds().compacted.0.cast_signed();
    HashKvResponse::write(&mut reply.bytes)
        .header(&context.header())
        .hash(*hash)
        // -1 means that there has been no compaction.
        .compact_revision(if compacted > 0 { compacted } else { -1 })
        .hash_revision(*revision);
    Ok(())
}

pub fn move_leader(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let target = node_of(MoveLeaderRequest::decode(request)?.target_id);
    let start = || {
        context.check_credit()?;
        let target = target.ok_or(Status::BAD_TRANSFEREE)?;
        let tag = context.call(0).tag;
        Ok(context.service.transfer_leader(context.connection, tag, Some(target))?)
    };
    match work.operation.result(start)? {
        Operation::Transferred(Ok(_)) => {}
        Operation::Transferred(Err(NotLed::NotLeader(_))) => return Err(Status::NOT_LEADER.into()),
        Operation::Transferred(Err(NotLed::NoMember | NotLed::Unfit | NotLed::OtherMode)) => {
            return Err(Status::BAD_TRANSFEREE.into());
        }
        other => return Err(other.failure()),
    }
    HeaderResponse::write(&mut reply.bytes).header(&context.header());
    Ok(())
}
