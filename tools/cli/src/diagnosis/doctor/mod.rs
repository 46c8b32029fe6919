//! `raftkv doctor`: checks whether a cluster and its machines are fit, or whether this machine is fit to run a node.

mod checks;
mod machine;

use std::path::Path;
use std::process::ExitCode;

use base::exit_code;
use diagnostics::{DoctorFacts, Query};
use serde_json::json;

use crate::args::Globals;
use crate::cluster::status;
use crate::diagnosis::reports::Source;
use crate::output;
use crate::output::report::Report;
use crate::{connect, text};
use checks::{Check, Severity};

/// The width of the columns before a check's text.
const MARGIN: usize = 24;

pub(crate) fn run(globals: &Globals, dir: Option<&Path>) -> Result<ExitCode, Report> {
    let checks = match dir {
        Some(dir) => checks::of_machine(&machine::measure(dir)?, None),
        None => of_cluster(globals)?,
    };
    let is_ok = checks.iter().all(|check| check.result != Severity::Problem);
    output::result(&output::chosen(globals, &view(&checks), &json!({ "ok": is_ok, "checks": checks })))?;
    Ok(ExitCode::from(if is_ok { exit_code::DONE } else { exit_code::PROBLEMS }))
}

fn of_cluster(globals: &Globals) -> Result<Vec<Check>, Report> {
    let client = &mut connect(globals)?;
    let reports = status::survey(client, "status").map_err(|report| match report.exit {
        exit_code::DENIED => report,
        _ => Report {
            hint: format!("{}; `raftkv doctor --dir DIR` checks this machine without a cluster", report.hint),
            ..report
        },
    })?;
    let nodes = status::rows(&reports, globals.endpoints.is_empty());
    let has_socket = nodes.iter().any(|node| client::internal::socket_path(&node.address).is_some());
    let (mut checks, mut facts) = (checks::of_statuses(&nodes), Vec::new());
    for (node, status) in nodes.iter().filter_map(|node| Some((node, node.status.as_ref()?))) {
        match (Source { client, address: node.address.clone() }).ask::<DoctorFacts>(&Query::DoctorFacts) {
            Ok(of_node) => facts.push((status.id.0, of_node)),
            // A socket gives access to one machine, so the others stay unchecked.
            Err(report) if report.exit == exit_code::DENIED && !has_socket => return Err(report),
            Err(report) => checks.push(checks::unchecked(status.id.0, report.what, report.hint)),
        }
    }
    checks.extend(checks::of_nodes(&facts));
    // Without a leader, this read would only wait for its timeout. Other checks report why a node cannot answer it.
    let has_leader = nodes.iter().any(|node| node.role() == "leader");
    if has_leader {
        checks.extend(client.history().ok().map(|history| checks::history(history, &facts)));
    }
    Ok(checks)
}

/// Shows each check that did not pass. Of a check that all nodes pass, shows the node that is closest to the limit.
fn view(checks: &[Check]) -> String {
    let mut lines = Vec::new();
    for (position, first) in checks.iter().enumerate() {
        if checks[..position].iter().any(|earlier| earlier.name == first.name) {
            continue;
        }
        let all = || checks.iter().filter(|check| check.name == first.name);
        let mut shown: Vec<&Check> = all().filter(|check| check.result != Severity::Ok).collect();
        if shown.is_empty() {
            shown.extend(all().rev().max_by(|one, other| one.rank.total_cmp(&other.rank)));
        }
        for (number, check) in shown.iter().enumerate() {
            let node = check.node.map_or_else(String::new, |node| format!("node {node}: "));
            lines.push(beside(&format!("{:9}{}", check.result.name(), check.name), &format!("{node}{}", check.text)));
            let is_repeated = shown.get(number + 1).is_some_and(|next| next.remedy == check.remedy);
            lines
                .extend(check.remedy.iter().filter(|_| !is_repeated).map(|remedy| beside("", &format!("-> {remedy}"))));
        }
    }
    let count = |result| checks.iter().filter(|check| check.result == result).count() as u64;
    let summary = match (count(Severity::Problem), count(Severity::Warning)) {
        (0, 0) => "all checks passed".to_owned(),
        (problems, warnings) => {
            format!("{}, {}", text::counted(problems, "problem"), text::counted(warnings, "warning"))
        }
    };
    format!("{summary}\n\n{}", lines.join("\n"))
}

/// Wraps `text` into a column to the right of `label`.
fn beside(label: &str, text: &str) -> String {
    let wrapped = text::wrap(&text::printable(text), 80 - MARGIN);
    format!("{label:MARGIN$}{}", wrapped.replace('\n', &format!("\n{:MARGIN$}", "")))
}
