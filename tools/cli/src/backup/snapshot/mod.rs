//! `raftkv snapshot take`: makes a node write a snapshot now. The submodules implement `snapshot save`.

mod retention;
mod save;
mod target;

use std::process::ExitCode;

use base::exit_code;
use client::Client;
use client::internal::NodeReport;
use protocol::reply::Effect;
use serde_json::json;

use crate::args::Globals;
use crate::output;
use crate::output::report::Report;

pub(crate) use save::save;
pub use save::save_quietly;
pub use save::{SaveArgs, SnapshotCheck, WholeSnapshot};

#[derive(clap::Args, Clone, Debug)]
pub struct TakeArgs {
    /// Id of the node to take the snapshot [default: the leader, or the endpoint if only one is given]
    #[arg(long, value_name = "N")]
    pub node: Option<u32>,
}

pub(crate) fn take(client: &mut Client, globals: &Globals, arguments: &TakeArgs) -> Result<ExitCode, Report> {
    let address = match (arguments.node, globals.given_endpoints().as_slice()) {
        (Some(node), _) => Some(address_of(client, node)?),
        (None, [only]) => Some(only.clone()),
        (None, _) => leader(&client.status_all()),
    };
    let taken = client.admin().take_snapshot(address.as_deref()).map_err(|error| not_taken(&error))?;
    let (node, index, bytes) = (taken.node, taken.last.index, taken.bytes);
    let file = format!("snapshot-{:016x}", index.0);
    let text = format!(
        "node {node} took a snapshot of everything up to revision {index}: {bytes} bytes, {file} in its data directory"
    );
    let object = json!({
        "ok": true, "node": node.0, "index": index.0, "term": taken.last.term.0, "bytes": bytes, "file": file,
    });
    output::done(globals, &text, &object)
}

/// Reports a failed snapshot request. If the outcome is unknown, the snapshot may still complete; a retry is safe because it changes no keys.
fn not_taken(error: &client::Error) -> Report {
    let report = Report::of(error, "snapshot");
    if report.effect != Effect::Unknown {
        return report;
    }
    let hint = "the snapshot may still be in progress; a large state needs a longer --timeout; it is safe to retry";
    report.with_hint(hint)
}

/// Returns the leader's address, if the leader is among the nodes that answered.
pub(crate) fn leader(reports: &[NodeReport]) -> Option<String> {
    let leads =
        |report: &&NodeReport| report.status.as_ref().is_ok_and(|status| status.role == protocol::reply::Role::Leader);
    reports.iter().find(leads).map(|report| report.address.clone())
}

fn address_of(client: &mut Client, node: u32) -> Result<String, Report> {
    let reports = client.status_all();
    if reports.iter().all(|report| report.status.is_err()) {
        let report = Report::of_no_answer(&reports, "snapshot");
        if report.exit == exit_code::DENIED {
            return Err(report);
        }
    }
    let statuses = reports.iter().filter_map(|report| report.status.as_ref().ok());
    let member = statuses.flat_map(|status| &status.members).find(|member| member.id.0 == node);
    member.map(|member| member.client_address.clone()).ok_or_else(|| {
        Report::usage(format!("no reachable node knows of node {node}; `raftkv status` shows the members"))
    })
}
