//! `raftkv bench put`, `update`, `get` and `mix`: loads on a running cluster, which may hold the keys of others.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use client::{Client, Settings};
use generator::load::{Load, Target};
use generator::machine::process::Monitored;
use generator::{dialect, interrupt};
use net::{Endpoints, check_endpoints};
use protocol::reply::{Effect, Role};

use crate::own_keys::OwnKeys;
use crate::report::Output;
use crate::report::html::{Page, escaped, latency_charts, latency_line};
use crate::results::Report;
use crate::stores::ADMIN_PORT_ABOVE;
use crate::{Environment, NOT_STARTED};

/// How long a cluster may be unreachable before the benchmark reports an error.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `measure` on the cluster of the command line, prints its report, and then removes its keys.
pub(crate) fn on_running_cluster(
    environment: &Environment,
    keep_keys: bool,
    page: Option<&Path>,
    measure: &dyn Fn(&Target) -> io::Result<Output>,
) -> ExitCode {
    let prepared = find_leader(environment).and_then(|target| {
        interrupt::defer();
        Ok((target, OwnKeys::claim(environment, keep_keys)?))
    });
    let (target, keys) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => return environment.failed(NOT_STARTED, &error, Effect::Unknown),
    };
    let prefix = keys.prefix;
    let code = environment.finish(measure(&Target { prefix: Some(prefix), ..target }), page);
    if keep_keys {
        return code;
    }
    let Err(error) = keys.remove() else { return code };
    let what = format!("the benchmark's keys remain until `raftkv remove --prefix '{prefix}'`");
    environment.failed(&what, &error, Effect::Unknown)
}

pub(crate) fn run(load: &Load, target: &Target) -> io::Result<Output> {
    let report = Report::fill_and_measure(load, target)?;
    report.check_answered()?;
    Ok(Output::new(report.text(), report.json()).with_limits().with_page(page(&report)))
}

/// Waits for a leader and returns the cluster's client addresses, with the leader's first.
fn find_leader(environment: &Environment) -> io::Result<Target> {
    let Environment { endpoints, access, timeout, .. } = environment;
    check_endpoints(endpoints)?;
    let unreachable_patience = Some(UNREACHABLE_TIMEOUT.min(*timeout));
    let settings = Settings { timeout: *timeout, unreachable_patience, ..Settings::new(endpoints.clone()) };
    let mut client = Client::with_access(settings, access.clone())?;
    // A linearizable read succeeds once there is a leader.
    client.get(b"raftkv bench").map_err(io::Error::other)?;
    let answering = client.status_all().into_iter().filter_map(|node| Some((node.address, node.status.ok()?)));
    let (names, statuses): (Vec<_>, Vec<_>) = answering.unzip();
    let leaders = (0..names.len()).filter(|node| statuses[*node].role == Role::Leader);
    let leader = leaders.max_by_key(|node| statuses[*node].term);
    let leader = leader.ok_or_else(|| io::Error::other("no node reports itself as leader"))?;
    let mut endpoints = Endpoints::resolve(&names, access, *timeout)?;
    endpoints.addresses.swap(0, leader);
    let leader = endpoints.address(0);
    // Stage timings come from /metrics, which is read without TLS.
    let admin_port = leader.port().checked_add(ADMIN_PORT_ABOVE).filter(|_| access.tls().is_none());
    let admin = admin_port.map(|port| SocketAddr::new(leader.ip(), port));
    let monitored = Monitored::listening(&endpoints.addresses).with_stages_of(admin);
    Ok(Target { endpoints, protocol: &dialect::RAFTKV, monitored, prefix: None })
}

fn page(report: &Report) -> Page {
    let mut lines = Vec::new();
    for (number, run) in report.runs.iter().enumerate() {
        let name = if report.runs.len() == 1 { String::new() } else { format!("run {}", number + 1) };
        lines.push(latency_line(&name, number, &run.measured.latencies()));
    }
    let charts = latency_charts("Latency", lines, "the leader", &report.stages());
    let mut page = Page::new("raftkv under load");
    page.section(&report.load.to_string(), &format!("{charts}<pre>{}</pre>", escaped(&report.text())));
    page
}
