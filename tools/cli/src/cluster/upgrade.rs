//! `raftkv upgrade`: raises the feature level once all members run this version (C-36).

use std::process::ExitCode;

use base::exit_code;
use clap::Subcommand;
use client::Client;
use client::internal::NodeReport;
use protocol::members::{MemberAction, MemberChange};
use protocol::reply::{Effect, NodeStatus, Reason};
use protocol::{FEATURE_LEVEL, Incarnation, NodeId};
use serde_json::json;

use crate::args::Globals;
use crate::cluster::status;
use crate::output;
use crate::output::report::Report;

const SUBJECT: &str = "upgrade";

#[derive(Subcommand, Clone, Debug)]
pub enum UpgradeVerb {
    /// Raise the feature level now; older versions can then neither join nor open the data
    Finish {
        /// Only check whether that is possible
        #[arg(long)]
        dry_run: bool,
    },
}

pub(crate) fn run(client: &mut Client, globals: &Globals, verb: &UpgradeVerb) -> Result<ExitCode, Report> {
    let UpgradeVerb::Finish { dry_run } = *verb;
    let reports = status::ask_all(client, SUBJECT)?;
    let before = level(&reports);
    // The leader knows only its own setting.
    let holder = statuses(&reports).find(|status| status.counter("setting_cluster_level") == Some(1));
    if let Some(holder) = holder.filter(|_| before < FEATURE_LEVEL.into()) {
        let what = format!("node {} has `cluster-level = \"hold\"`, which keeps the feature level", holder.id);
        let hint = "set `cluster-level = \"auto\"` on all nodes, and reload them";
        return Err(Report::new("LEVEL_HELD", exit_code::CONFLICT, what, hint));
    }
    let action = MemberAction::RaiseLevel;
    let change = MemberChange { action, is_rehearsal: dry_run, node: NodeId(0), incarnation: Incarnation(0) };
    client.admin().change_members(change).map_err(|error| failed(&error))?;

    let after = if dry_run { before.max(FEATURE_LEVEL.into()) } else { level(&status::ask_all(client, SUBJECT)?) };
    let text = match (after > before, dry_run) {
        (false, _) => format!("the feature level is {before} already"),
        (true, true) => format!("the feature level can rise from {before} to {after}; upgrade any archiver first"),
        (true, false) => format!("the feature level has risen from {before} to {after}"),
    };
    let object = json!({ "ok": true, "level_before": before, "level": after, "dry_run": dry_run });
    if dry_run { output::show(globals, &text, &object) } else { output::done(globals, &text, &object) }
}

fn failed(error: &client::Error) -> Report {
    if error.reason == Reason::Malformed {
        let what = format!("the node at {} runs an older version", error.endpoint.as_deref().unwrap_or("an endpoint"));
        return Report::new("CANNOT_CHANGE", exit_code::NOT_APPLIED, what, "upgrade and restart all nodes first");
    }
    let report = Report::of(error, SUBJECT);
    if report.effect == Effect::Unknown { report.with_hint("it is safe to run the command again") } else { report }
}

/// The highest feature level that a node has reported.
fn level(reports: &[NodeReport]) -> u64 {
    statuses(reports).filter_map(|status| status.counter("feature_level")).max().unwrap_or(0)
}

fn statuses(reports: &[NodeReport]) -> impl Iterator<Item = &NodeStatus> {
    reports.iter().filter_map(|report| report.status.as_ref().ok())
}
