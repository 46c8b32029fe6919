//! The pages beside the gateway, and gRPC's health service. The request of a page is its path and query.

use etcd_wire::messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use etcd_wire::protobuf::Sink;
use health::{Kind, Probe, Question};

use super::call::context::{Context, Halt};
use super::call::reply::Reply;
use super::call::work::{Task, Work};
use super::maintenance::API_VERSION;
use super::status::{Code, Status};

pub fn check_health(context: &mut Context<'_>, request: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let status = serving_status(context, request)?;
    if status == ServingStatus::ServiceUnknown {
        return Err(Status::UNKNOWN_SERVICE.into());
    }
    HealthCheckResponse::write(&mut reply.bytes).status(status);
    Ok(())
}

/// Reports the status whenever it has changed. The call is run once a second.
pub fn watch_health(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let status = serving_status(context, request)?;
    if matches!(work.task, Task::Reporting(last) if last == status) {
        return Err(Halt::Wait);
    }
    work.task = Task::Reporting(status);
    HealthCheckResponse::write(&mut reply.bytes).status(status);
    Ok(())
}

/// As in etcd, the only service is the whole server, whose name is empty.
fn serving_status(context: &Context<'_>, request: &[u8]) -> Result<ServingStatus, Status> {
    if !HealthCheckRequest::decode(request)?.service.is_empty() {
        return Ok(ServingStatus::ServiceUnknown);
    }
    let is_ready = context.history.is_some() && context.host.vitals().answer(Probe::Ready).is_ok();
    Ok(if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing })
}

pub fn version(_: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    reply.bytes.raw(version_page().as_bytes());
    Ok(())
}

/// The JSON of `/version`, which the peer port has too.
pub fn version_page() -> String {
    format!(r#"{{"etcdserver":"{API_VERSION}","etcdcluster":"{API_VERSION}","storage":"{API_VERSION}"}}"#)
}

/// Answers `/health`, `/livez` and `/readyz`. At this port, a node is ready only if a read would succeed too.
pub fn probe(context: &mut Context<'_>, target: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let question = question(target).ok_or(Status::new(Code::NotFound, "raftkv: there is no such check"))?;
    let question = if context.shared.settings.is_under_etcd_flags { question.under_etcd_flags() } else { question };
    context.host.vitals().answer_question(question).map_err(|finding| match finding.kind {
        Kind::NoLeader | Kind::NotFormed => Status::NO_LEADER,
        Kind::WritesRefused => Status { code: Code::Unavailable, ..Status::NO_SPACE },
        _ => Status::new(Code::Unavailable, format!("raftkv: {}", finding.text)),
    })?;
    if question.probe == Probe::Ready {
        work.confirm(context)?;
        context.history()?;
    }
    for check in listed_checks(target) {
        reply.bytes.raw(format!("[+]{check} ok\n").as_bytes());
    }
    reply.bytes.raw(if question.is_json { health::HEALTHY.as_bytes() } else { b"ok\n" });
    Ok(())
}

/// The members that the error of a request for `target` has besides the usual ones, each followed by a comma.
pub fn failure_fields(target: &[u8], status: &Status) -> String {
    if !question(target).is_some_and(|question| question.is_json) {
        return String::new();
    }
    let reason = match &status.text {
        text if *text == Status::NO_LEADER.text => health::NO_LEADER,
        text if *text == Status::NO_SPACE.text => health::NO_SPACE,
        text => text,
    };
    format!(r#""health":"false","reason":{},"#, serde_json::Value::from(reason))
}

pub fn metrics(context: &mut Context<'_>, _: &[u8], _: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    context.begin_report(1)?;
    reply.bytes.raw(context.host.metrics().as_bytes());
    reply.bytes.raw(context.shared.metrics.text().as_bytes());
    Ok(())
}

/// Answers OPTIONS, by which load balancers test that the port is open.
pub fn options(_: &mut Context<'_>, _: &[u8], _: &mut Work, _: &mut Reply) -> Result<(), Halt> {
    Ok(())
}

fn question(target: &[u8]) -> Option<Question> {
    let (path, query) = split(target);
    Question::of(path, query)
}

/// Returns etcd's names for the checks of a probe, if the request has the parameter `verbose`.
fn listed_checks(target: &[u8]) -> Vec<&str> {
    let (path, query) = split(target);
    let mut checks = match path {
        _ if !query.split('&').any(|parameter| parameter.split('=').next() == Some("verbose")) => Vec::new(),
        "/health" => Vec::new(),
        "/livez" => vec!["serializable_read"],
        "/readyz" => vec!["data_corruption", "serializable_read", "linearizable_read", "non_learner"],
        single => single.rsplit('/').take(1).collect(),
    };
    checks.retain(|check| !query.split('&').any(|parameter| parameter.strip_prefix("exclude=") == Some(check)));
    checks
}

/// Splits a request's target into its path and its query.
fn split(target: &[u8]) -> (&str, &str) {
    let target = str::from_utf8(target).unwrap_or_default();
    target.split_once('?').unwrap_or((target, ""))
}
