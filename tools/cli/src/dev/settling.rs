//! Waits until a cluster has noticed that nodes were started or killed.
//!
//! The nodes connect to each other one by one, so a `raftkv status` in that moment would blame the network. These waits
//! use the findings of that command, so that it is right when it follows at once.

use std::path::Path;
use std::time::{Duration, Instant};

use health::{Finding, Kind};

use super::state::State;
use super::{POLL_INTERVAL, all_endpoints, probe};
use crate::args::Globals;
use crate::cluster::status::{self, Row};
use crate::output::report::Report;

/// The longest wait. A cluster with a paused or a full node never settles.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);

/// Waits until the running nodes are connected, and follow a leader if they are a majority. Returns whether the
/// `started` ones have joined their cluster.
pub(super) fn wait_until_joined(globals: &Globals, state: &State, dir: &Path, started: &[u32]) -> Result<bool, Report> {
    let is_of_started = |finding: &Finding| finding.nodes.iter().any(|node| started.contains(node));
    let has_joined = |rows: &[Row], node: &u32| {
        let status = rows.iter().find(|row| row.id == Some(*node)).and_then(|row| row.status.as_ref());
        status.is_some_and(|status| status.leader.is_some())
    };
    let rows = poll_until(globals, state, dir, |rows| {
        let (findings, running) = (health::judge(rows), state.running_nodes());
        let is_refused = findings.iter().any(|finding| finding.kind == Kind::Refused && is_of_started(finding));
        let has_exited = started.iter().any(|node| !running.contains(node));
        if is_refused || has_exited {
            return true;
        }
        if running.len() <= state.nodes as usize / 2 {
            return findings.iter().all(|finding| finding.kind != Kind::NotConnected);
        }
        started.iter().all(|node| has_joined(rows, node)) && !findings.iter().any(passes_by_itself)
    })?;
    let is_behind =
        health::judge(&rows).iter().any(|finding| finding.kind == Kind::CatchingUp && is_of_started(finding));
    Ok(started.iter().all(|node| has_joined(&rows, node)) && !is_behind)
}

/// Waits until no node believes that it is connected to the killed `node`.
pub(super) fn wait_until_missed(globals: &Globals, state: &State, dir: &Path, node: u32) -> Result<(), Report> {
    let seems_to_hang = |finding: &Finding| finding.kind == Kind::Unreachable && finding.nodes == [node];
    poll_until(globals, state, dir, |rows| !health::judge(rows).iter().any(seems_to_hang))?;
    Ok(())
}

fn passes_by_itself(finding: &Finding) -> bool {
    matches!(finding.kind, Kind::NoLeader | Kind::NotFormed | Kind::NotConnected | Kind::CatchingUp)
}

/// Returns the first statuses that are settled, or else the last ones.
fn poll_until(
    globals: &Globals,
    state: &State,
    dir: &Path,
    is_settled: impl Fn(&[Row]) -> bool,
) -> Result<Vec<Row>, Report> {
    let deadline = Instant::now() + SETTLED_WITHIN;
    loop {
        let rows = status::rows(&probe(globals, dir, all_endpoints(state, dir))?.status_all(), true);
        if is_settled(&rows) || Instant::now() >= deadline {
            return Ok(rows);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
