//! Gets the statuses of other nodes through a node's socket.
//!
//! A socket gives access to its own node only, so under TLS or with users the other nodes deny the client. That says
//! nothing about their health. The node can ask them over the peer port instead.

use client::internal::NodeReport;
use client::{Client, Denial};
use diagnostics::{FromJson as _, Query, Statuses, Text};
use protocol::frame;
use protocol::reply::{NodeStatus, Reply, ReplyBody};

/// Replaces such denials by statuses. A denial stays if the node cannot ask.
pub(crate) fn fill_in(client: &mut Client, reports: &mut [NodeReport]) {
    let is_denied =
        |report: &NodeReport| report.status.as_ref().is_err_and(|error| error.denial() == Some(Denial::BeyondSocket));
    if !reports.iter().any(is_denied) {
        return;
    }
    for (address, status) in ask(client, reports).unwrap_or_default() {
        if let Some(report) = reports.iter_mut().find(|report| report.address == address && is_denied(report)) {
            report.status = Ok(status);
        }
    }
}

/// Returns the statuses with the client addresses under which the socket's node lists their members.
fn ask(client: &mut Client, reports: &[NodeReport]) -> Option<Vec<(String, NodeStatus)>> {
    let mut sockets = reports.iter().filter(|report| client::internal::socket_path(&report.address).is_some());
    let (socket, own) = sockets.find_map(|report| Some((&report.address, report.status.as_ref().ok()?)))?;
    let json = client.diagnostics(socket, &Query::Statuses.to_string()).ok()?;
    let with_address = |status: NodeStatus| {
        let member = own.members.iter().find(|member| member.id == status.id)?;
        Some((member.client_address.clone(), status))
    };
    Some(Statuses::from_json(&json).ok()?.replies.iter().filter_map(decode).filter_map(with_address).collect())
}

pub fn decode(Text(bytes): &Text) -> Option<NodeStatus> {
    let (frame, _) = frame::split(bytes, bytes.len()).ok()??;
    match Reply::decode(&frame).ok()?.body {
        ReplyBody::Status(status) => Some(*status),
        _ => None,
    }
}
