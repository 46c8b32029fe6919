//! The pages beside the gateway, and gRPC's health service.

use health::{Kind, Probe};
use protocol::message::Capacity;

use super::call::context::{Context, Halt};
use super::call::reply::Reply;
use super::call::work::Work;
use super::maintenance::API_VERSION;
use super::messages::{HealthCheckResponse, ServingStatus};
use super::status::{Code, Status};
use super::wire::Sink;

pub fn check_health(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let is_ready = context.history.is_some() && check(context, Probe::Ready).is_ok();
    let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse::write(&mut reply.bytes).status(status);
    Ok(())
}

pub fn version(_: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    reply.bytes.raw(
        format!(r#"{{"etcdserver":"{API_VERSION}","etcdcluster":"{API_VERSION}","storage":"{API_VERSION}"}}"#)
            .as_bytes(),
    );
    Ok(())
}

pub fn health(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    ready(context, &[], work, &mut Reply::default())?;
    if context.service.published().capacity() != Capacity::Enough {
        return Err(Status { code: Code::Unavailable, ..Status::NO_SPACE }.into());
    }
    reply.bytes.raw(br#"{"health":"true","reason":""}"#);
    Ok(())
}

/// Succeeds if the node is ready, and a read at this port would succeed too.
pub fn ready(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    check(context, Probe::Ready)?;
    work.confirm(context)?;
    context.history()?;
    live(context, &[], work, reply)
}

pub fn live(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    check(context, Probe::Live)?;
    reply.bytes.raw(b"ok\n");
    Ok(())
}

pub fn metrics(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.check_logged_in(context.connection)?;
    reply.bytes.raw(context.host.metrics().as_bytes());
    Ok(())
}

fn check(context: &Context<'_>, probe: Probe) -> Result<(), Status> {
    context.host.vitals().answer(probe).map_err(|finding| match finding.kind {
        Kind::NoLeader | Kind::NotFormed => Status::NO_LEADER,
        _ => Status::new(Code::Unavailable, format!("raftkv: {}", finding.text)),
    })
}
