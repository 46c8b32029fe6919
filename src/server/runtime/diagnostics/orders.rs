//! Carries out `clients close` and `clients limit` at this node, and lists its slow requests.

use std::net::SocketAddr;
use std::sync::Arc;

use diagnostics::{ClientId, Limit, NodeOrdered, Order, Selection, SlowRequest, SlowRequests, Subject};
use engine::service::Refusal;
use front::ClientInfo;
use front::limits::RATE_LIMITS_MAX;
use kv::Users;
use log::info;
use protocol::reply::Reason;

use super::{Diagnostics, thread_is_busy};
use crate::runtime::shared::process::Process;
use crate::system;

/// Refuses a limit for a user who does not exist. It would look as if it had stopped a flood.
pub(super) fn check(order: &Order, users: &Users) -> Result<(), Refusal> {
    match order {
        Order::Limit(Limit { subject: Subject::User(Some(name)), .. }) if users.named(name).is_none() => {
            let text = format!("there is no user `{name}`, so nothing was limited; `raftkv top` shows who is busy");
            Err(Refusal::invalid(Reason::None, text))
        }
        _ => Ok(()),
    }
}

/// `giver` is the address of the client that has given the order, or `None` on a Unix socket.
pub(super) fn carry_out(
    diagnostics: &Diagnostics,
    order: &Order,
    giver: Option<SocketAddr>,
) -> Result<NodeOrdered, Refusal> {
    let (rates, mut closed) = (&diagnostics.process.live.rates, 0);
    match order {
        Order::Close(selection) => closed = close(diagnostics, selection, giver)?,
        Order::Limit(limit) if rates.add(limit.clone()) => {}
        Order::Limit(_) => {
            return Err(Refusal::invalid(Reason::Overload, format!("it already has {RATE_LIMITS_MAX} limits")));
        }
        Order::ResetLimits => rates.reset(),
        Order::ShowLimits => {}
    }
    match order {
        Order::Close(_) => info!("`{order}` has closed {closed} connections"),
        Order::Limit(_) | Order::ResetLimits => info!("`{order}` has changed the rate limits"),
        Order::ShowLimits => {}
    }
    Ok(NodeOrdered { closed, limits: rates.in_force() })
}

fn close(diagnostics: &Diagnostics, selection: &Selection, giver: Option<SocketAddr>) -> Result<u64, Refusal> {
    let process = &diagnostics.process;
    let (node, users, selection) = (process.config.id.0, process.published.users.known().users, selection.clone());
    let is_selected = Arc::new(move |client: &ClientInfo| {
        let id = ClientId { node, number: client.number };
        client.address != giver && selection.matches(id, users.name_of(client.user), client.address)
    });
    // A thread that is too busy must not spare the connections of the threads after it.
    let threads = diagnostics.io.iter();
    let closed = threads.map(|thread| {
        let is_selected = is_selected.clone();
        thread.run(move |io_loop| io_loop.close_clients(&*is_selected))
    });
    closed.collect::<Vec<_>>().into_iter().sum::<Option<u64>>().ok_or_else(thread_is_busy)
}

pub(super) fn slow_requests(process: &Process) -> SlowRequests {
    let (log, node) = (&process.live.logs.slow, process.config.id.0);
    let (recent, now, now_ms) = (log.recent(), system::now(), system::wall_clock_ms());
    let describe = |request: engine::slow::SlowRequest| SlowRequest {
        node,
        at_ms: now_ms.saturating_sub(now.since(request.arrived + request.took).as_millis()),
        took_us: request.took.as_micros(),
        stage: request.stage.to_owned(),
        result: request.ending.name().to_owned(),
        user: request.user,
        address: request.address.map_or_else(|| "unix".to_owned(), |address| address.to_string()),
        client: ClientId { node, number: request.connection }.to_string(),
        protocol: request.protocol.to_owned(),
        operation: request.operation.to_owned(),
        key: (*request.key).into(),
        request_bytes: request.request_bytes as u64,
        reply_bytes: request.reply_bytes as u64,
    };
    SlowRequests {
        now_ms,
        threshold_ms: log.threshold().map(|threshold| threshold.as_millis()),
        requests: recent.into_iter().rev().map(describe).collect(),
        ..SlowRequests::default()
    }
}
