//! Asks the leader how long some leases are sure to exist.
//!
//! The query goes the way of the last acknowledged write, so it needs no address that the renewals do not need. A node
//! of 0.10.0 refuses it, and a follower does if it cannot forward it. The client then reads the leader's list of leases.

use std::time::Duration;

use protocol::SessionId;
use protocol::command::{Command, LEASES_KEPT_MAX};
use protocol::reply::{NodeStatus, OpenLease, Reply, ReplyBody, Role};
use protocol::request::Request;
use protocol::transaction::{StepResult, TransactionResult};

use crate::background::{Background, Node};
use crate::caller::Read;
use crate::clock::uptime;
use crate::error::{Cause, Error};

/// A leader's answer about some leases.
#[derive(Debug, Default)]
pub(crate) struct TimesLeft {
    pub(crate) asked: Duration,
    /// The time that each lease had left when the leader was asked. A lease that is gone is not listed.
    pub(crate) times: Vec<(SessionId, Duration)>,
}

/// Returns the time that each of the sorted `leases` has left. They are of the cluster of `node`.
pub(crate) async fn times_left(background: &Background, node: &Node, leases: &[SessionId]) -> Option<TimesLeft> {
    match query(background, node, leases).await {
        Ok(times) => Some(times),
        Err(error) if error.cause == Cause::Answered => list(background, node, leases).await,
        Err(_) => None,
    }
}

async fn query(background: &Background, node: &Node, leases: &[SessionId]) -> Result<TimesLeft, Error> {
    let mut left = TimesLeft { asked: uptime(), times: Vec::new() };
    for leases in leases.chunks(LEASES_KEPT_MAX) {
        let mut encoded = Vec::new();
        Command::encode_keep_leases(leases, &mut encoded);
        let renewal = Command::decode(&encoded).expect("it was just encoded");
        let (promises, _) = background.query_leases(node, renewal, promises).await?;
        left.times.extend(leases.iter().zip(promises).filter_map(|(lease, promise)| Some((*lease, promise?))));
    }
    Ok(left)
}

/// Reads the reply to a query. It has no results if a leader of 0.10.0 has taken a forwarded query for a renewal.
fn promises(reply: &Reply<'_>) -> Vec<Option<Duration>> {
    let ReplyBody::Decided(TransactionResult { results: Some(results), .. }) = reply.body else { return Vec::new() };
    let promise = |result| match result {
        StepResult::Number { sum, .. } => u64::try_from(sum).ok().map(Duration::from_millis),
        _ => None,
    };
    results.map(promise).collect()
}

/// Reads the times from the leader's list of leases, at the leader's own address. Only a node that leads throughout is
/// believed, because a follower's figure is an estimate, which may be too high.
async fn list(background: &Background, node: &Node, mut leases: &[SessionId]) -> Option<TimesLeft> {
    let mut address = node.address.clone();
    let led_term =
        |status: &NodeStatus| (status.role == Role::Leader).then_some((status.cluster, status.id, status.term));
    let mut status = status_of(background, &address).await?;
    // The leader may have changed since the last renewal.
    if status.role != Role::Leader {
        let leader = status.members.iter().find(|member| Some(member.id) == status.leader)?;
        address.clone_from(&leader.client_address);
        status = status_of(background, &address).await?;
    }
    let before = led_term(&status)?;
    let asked = uptime();
    let mut times = Vec::new();
    while let Some(&first) = leases.first() {
        let page = leases_from(background, &address, first).await?;
        let wanted = page.iter().filter(|lease| leases.binary_search(&lease.id).is_ok());
        times.extend(wanted.map(|lease| (lease.id, Duration::from_millis(lease.left_ms))));
        let Some(last) = page.last().filter(|last| last.id >= first) else { break };
        leases = &leases[leases.partition_point(|lease| *lease <= last.id)..];
    }
    let after = led_term(&status_of(background, &address).await?)?;
    let is_believed = after == before && status.cluster == node.cluster;
    if is_believed { Some(TimesLeft { asked, times }) } else { None }
}

async fn status_of(background: &Background, address: &str) -> Option<NodeStatus> {
    let read: Read<_> = |reply| match &reply.body {
        ReplyBody::Status(status) => Some((**status).clone()),
        _ => None,
    };
    background.submit_to(address, Request::Status, read).await.ok()?.0
}

async fn leases_from(background: &Background, address: &str, first: SessionId) -> Option<Vec<OpenLease>> {
    let read: Read<_> = |reply| match &reply.body {
        ReplyBody::Leases(page) => Some(page.clone()),
        _ => None,
    };
    background.submit_to(address, Request::Leases { after: SessionId(first.0.saturating_sub(1)) }, read).await.ok()?.0
}
