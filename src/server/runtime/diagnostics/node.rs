//! The reports about this node alone, from which [`super::cluster`] builds those about the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::PoisonError;

use base::time::Span;
use diagnostics::{Activity, BusyClient, ClientGroup, ClientId, Clients, HotKey, NodeDetails, Query, ToJson};
use engine::service::Refusal;
use front::{ClientInfo, Protocol, RequestKind};
use protocol::UserId;
use protocol::reply::Reason;

use super::timeline::Sampler;
use super::{Diagnostics, Reported, freeze, orders, thread_is_busy, witness};
use crate::limits::diagnostics::{CLIENT_GROUPS_MAX, HOLDERS_MAX, SAMPLING_PERIOD_MS};
use crate::runtime::io_loop::IoLoop;
use crate::system;

/// The number of a group's connections whose addresses are listed.
const ADDRESSES_MAX: usize = 4;

/// Answers a query of this node's own survey thread, or of another member's. That thread has checked the client's permissions.
pub(super) fn report(diagnostics: &Diagnostics, query: &Query) -> Reported {
    Ok(match query {
        Query::NodeDetails { seconds } => details(diagnostics, *seconds).to_json(),
        Query::NodeClients { each } => clients(diagnostics, *each)?.to_json(),
        Query::NodeSlow => orders::slow_requests(&diagnostics.process).to_json(),
        Query::NodeOrder { order, giver } => orders::carry_out(diagnostics, order, *giver)?.to_json(),
        Query::NodeFreeze { step, user, giver } => {
            freeze::carry_out(diagnostics, *step, UserId(*user), *giver)?.to_json()
        }
        Query::NodeWitness { trial } => witness::of_node(diagnostics, trial.as_ref()).to_json(),
        Query::NodeActivity => activity(diagnostics)?.to_json(),
        Query::NodeHolders => holders(diagnostics)?.to_json(),
        Query::NodeClock => system::wall_clock_ms().to_json(),
        _ => return Err(Refusal::invalid(Reason::Unsupported, "nodes do not ask each other for this report")),
    })
}

fn details(diagnostics: &Diagnostics, seconds: u64) -> NodeDetails {
    let process = &diagnostics.process;
    let (now_ms, history) = (system::wall_clock_ms(), process.published.history(system::now()));
    let since_ms = now_ms.saturating_sub(seconds.saturating_mul(1_000));
    NodeDetails {
        now_ms,
        is_installing_snapshot: process.published.needs_snapshot(),
        state_bytes_max: process.live.state_bytes_max(),
        keys_bytes_max: process.published.memory.keys_max(),
        memory_bytes: process.memory_limit(),
        history_bytes_max: history.is_on.then(|| process.live.loaded().history_bytes_max),
        history_seconds: history.seconds,
        samples: diagnostics.timeline.since(since_ms),
        events: process.events.since(since_ms),
        outages: process.events.outages(),
        archive_lags: process.published.archive.lags(system::now()).into_iter().collect(),
        last_backup_ms: Some(process.gauges.last_backup() * 1_000).filter(|at_ms| *at_ms > 0),
    }
}

/// Runs an errand on each io thread in turn.
fn of_io_threads<R: Send + 'static>(
    diagnostics: &Diagnostics,
    errand: fn(&mut IoLoop) -> R,
) -> Result<Vec<R>, Refusal> {
    diagnostics.io.iter().map(|thread| thread.run(errand).ok_or_else(thread_is_busy)).collect()
}

/// Returns the open connections, oldest first, each with whether it uses TLS.
fn connections(diagnostics: &Diagnostics) -> Result<Vec<(ClientInfo, bool)>, Refusal> {
    let mut connections: Vec<_> = of_io_threads(diagnostics, IoLoop::clients)?.into_iter().flatten().collect();
    connections.sort_by_key(|(client, _)| client.opened);
    Ok(connections)
}

fn host_name(host: Option<IpAddr>) -> String {
    host.map_or_else(|| "unix".to_owned(), |host| host.to_string())
}

fn host_of(client: &ClientInfo) -> Option<IpAddr> {
    client.address.map(|address| address.ip().to_canonical())
}

fn clients(diagnostics: &Diagnostics, each: bool) -> Result<Clients, Refusal> {
    let process = &diagnostics.process;
    let (connections, users) = (connections(diagnostics)?, process.published.users.known().users);
    let (mut groups, now) = (BTreeMap::new(), system::now());
    for (client, tls) in connections {
        let (host, user, protocol) = (host_of(&client), users.name_of(client.user), client.protocol.name());
        let group =
            groups.entry((tls, host, user, protocol, each.then_some(client.number))).or_insert_with(|| ClientGroup {
                node: process.config.id.0,
                host: host_name(host),
                user: user.to_owned(),
                protocol: protocol.to_owned(),
                tls,
                age_ms: now.since(client.opened).as_millis(),
                ..ClientGroup::default()
            });
        group.connections += 1;
        group.watches += client.watches as u64;
        if group.ids.len() < ADDRESSES_MAX {
            group.ids.push(ClientId { node: group.node, number: client.number }.to_string());
            group.addresses.extend(client.address.map(|address| address.to_string()));
        }
    }
    // Clients without TLS come first, so they are the last to be omitted.
    let mut groups = groups.into_values();
    let clients = groups.by_ref().take(CLIENT_GROUPS_MAX).collect();
    Ok(Clients { clients, omitted: groups.map(|group| group.connections).sum(), missing: Vec::new() })
}

fn holders(diagnostics: &Diagnostics) -> Result<Vec<(u64, String, String)>, Refusal> {
    let users = diagnostics.process.published.users.known().users;
    let of_client = |(client, _): (ClientInfo, bool)| {
        let (user, host) = (users.name_of(client.user), host_of(&client));
        client.leases.into_iter().map(move |lease| (lease.0, user.to_owned(), host_name(host)))
    };
    Ok(connections(diagnostics)?.into_iter().flat_map(of_client).take(HOLDERS_MAX).collect())
}

/// Estimates the activity since the last estimate. All who ask within one period get the same estimate.
fn activity(diagnostics: &Diagnostics) -> Result<Activity, Refusal> {
    let process = &diagnostics.process;
    let (mut last, now) = (diagnostics.activity.lock().unwrap_or_else(PoisonError::into_inner), system::now());
    if let Some((_, activity)) =
        last.as_ref().filter(|(totals, _)| now.since(totals.at) < Span::millis(SAMPLING_PERIOD_MS))
    {
        return Ok(activity.clone());
    }
    let (threads, users) = (of_io_threads(diagnostics, IoLoop::take_samples)?, process.published.users.known().users);
    let (mut keys, mut clients) = (Vec::new(), Vec::new());
    let client = |host, user, protocol: Protocol| BusyClient {
        host: host_name(host),
        user: users.name_of(user).to_owned(),
        protocol: protocol.name().to_owned(),
        ..BusyClient::default()
    };
    for samples in threads.iter().flatten() {
        let per_second = |count: u64| count as f64 * 1e6 / samples.period.as_micros().max(1) as f64;
        let rate = per_second(samples.weight);
        for request in &samples.requests {
            let (reads_per_second, writes_per_second) =
                if request.kind == RequestKind::Write { (0.0, rate) } else { (rate, 0.0) };
            let client = client(request.host, request.user, request.protocol);
            clients.push(BusyClient { requests_per_second: rate, writes_per_second, ..client });
            keys.extend((!request.key.is_empty()).then(|| HotKey {
                key: (*request.key).into(),
                reads_per_second,
                writes_per_second,
            }));
        }
        clients.extend(samples.traffic.iter().map(|traffic| BusyClient {
            bytes_per_second: per_second(traffic.bytes),
            visits_per_second: per_second(traffic.visited),
            is_limited: traffic.was_delayed,
            ..client(traffic.host, traffic.user, traffic.protocol)
        }));
    }
    let is_starting = threads.iter().any(Option::is_none);
    let totals = Sampler::new(process);
    let sample = match last.as_ref().filter(|_| !is_starting) {
        Some((before, _)) => totals.sample_since(before, process),
        None => diagnostics.timeline.newest(),
    };
    let activity = Activity { is_starting, sample, ..Activity::of(keys, clients) };
    Ok(last.insert((totals, activity)).1.clone())
}
