//! The pages beside the gateway, and gRPC's health service.

use protocol::message::Capacity;

use super::call::context::{Context, Halt};
use super::call::reply::Reply;
use super::call::work::Work;
use super::maintenance::API_VERSION;
use super::messages::{HealthCheckResponse, ServingStatus};
use super::status::{Code, Status};
use super::wire::Sink;

pub fn check_health(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let is_ready = context.history.is_some() && context.service.published().ready().is_ok();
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

/// Succeeds if a linearizable read would.
pub fn ready(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.published().leader().ok_or(Status::NO_LEADER)?;
    work.confirm(context)?;
    context.history()?;
    live(context, &[], work, reply)
}

pub fn live(_: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    reply.bytes.raw(b"ok\n");
    Ok(())
}

pub fn metrics(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.service.check_logged_in(context.connection)?;
    reply.bytes.raw(context.host.metrics().as_bytes());
    Ok(())
}
