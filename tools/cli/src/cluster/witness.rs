//! `raftkv witness`: sets or removes the bucket through which two voters fail over, and lets one of them start alone.
//!
//! The nodes talk to the bucket, with their own credentials. This command only gives them steps, and polls.

use std::cmp::Reverse;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::exit_code;
use clap::Subcommand;
use client::Client;
use diagnostics::{Query, WitnessPlace, WitnessRefusal, WitnessReport, WitnessStep};
use health::named;
use protocol::Term;
use protocol::pair::WITNESS_LEVEL;
use protocol::reply::{Effect, Role};
use serde_json::json;
use terminal::ProgressLine;

use crate::args::Globals;
use crate::args::synonyms::REMOVE_ALIASES;
use crate::cluster::status;
use crate::diagnosis::reports::Source;
use crate::output::report::Report;
use crate::{output, text};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a change or a claim may take, unless `--timeout` is longer. The leader gives a change up after 8 s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Subcommand, Clone, Debug)]
pub enum WitnessVerb {
    /// Test a bucket from every voter, and make it the witness
    Set {
        /// The place for the witness's objects; the bucket must exist
        #[arg(value_name = "s3://BUCKET/PREFIX")]
        location: String,
        /// URL of the store [default: that of the leader's settings or AWS_ variables, else AWS]
        #[arg(long, env = "AWS_ENDPOINT_URL", hide_env_values = true, value_name = "URL")]
        s3_endpoint: Option<String>,
        /// Region of the bucket [default: that of the leader's settings or AWS_ variables, else us-east-1]
        #[arg(long, env = "AWS_REGION", hide_env_values = true, value_name = "NAME")]
        region: Option<String>,
        /// Only test the bucket
        #[arg(long)]
        dry_run: bool,
    },
    /// Stop using the witness; two voters then tolerate no failure
    #[command(aliases = REMOVE_ALIASES)]
    Remove,
    /// Let a restarted node go on without the other; never use it on a disk that was restored from an earlier copy
    Claim,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, verb: &WitnessVerb) -> Result<ExitCode, Report> {
    let address = if matches!(verb, WitnessVerb::Claim) { node_to_claim(client)? } else { likely_leader(client)? };
    let mut steps = Steps { source: Source { client, address }, globals };
    match verb {
        WitnessVerb::Set { location, s3_endpoint, region, dry_run } => {
            let (endpoint, region) = (unless_blank(s3_endpoint.as_deref()), unless_blank(region.as_deref()));
            steps.set(WitnessStep::Locate { location: location.clone(), endpoint, region }, *dry_run)
        }
        WitnessVerb::Remove => steps.remove(),
        WitnessVerb::Claim => steps.claim(),
    }
}

/// An empty variable of the environment counts as unset.
fn unless_blank(value: Option<&str>) -> Option<String> {
    let value = value?.trim();
    if value.is_empty() { None } else { Some(value.to_owned()) }
}

/// A node that has sent its status.
struct Answering {
    address: String,
    id: u32,
    is_leader: bool,
    term: Term,
}

/// Returns at least one node. Leaders come first, and then the higher terms.
fn answering_nodes(client: &mut Client) -> Result<Vec<Answering>, Report> {
    let mut nodes = Vec::new();
    for report in status::ask_all(client, "witness")? {
        let Ok(status) = report.status else { continue };
        let is_leader = status.role == Role::Leader;
        nodes.push(Answering { address: report.address, id: status.id.0, is_leader, term: status.term });
    }
    nodes.sort_by_key(|node| Reverse((node.is_leader, node.term)));
    Ok(nodes)
}

fn likely_leader(client: &mut Client) -> Result<String, Report> {
    Ok(answering_nodes(client)?.remove(0).address)
}

/// Chooses the leader, which has nothing to claim. Without one, the operator's endpoints must name a single node that
/// answers, since a claim is about one data directory.
fn node_to_claim(client: &mut Client) -> Result<String, Report> {
    let given = client.pipeline().settings().endpoints.clone();
    let mut nodes = answering_nodes(client)?;
    if !nodes[0].is_leader {
        nodes.retain(|node| given.contains(&node.address));
        let mut ids = Vec::from_iter(nodes.iter().map(|node| node.id));
        ids.sort_unstable();
        ids.dedup();
        if ids.len() != 1 {
            let what = format!("a claim is for one node, but {} answer", named(&ids));
            let hint = "`raftkv status` shows which node waits for a claim: give only its address with --endpoints";
            return Err(Report::new("USAGE", exit_code::USAGE, what, hint));
        }
    }
    Ok(nodes.remove(0).address)
}

struct Steps<'c> {
    source: Source<'c>,
    globals: &'c Globals,
}

impl Steps<'_> {
    fn set(&mut self, locate: WitnessStep, is_dry_run: bool) -> Result<ExitCode, Report> {
        let before = self.query(locate)?;
        let place = before.located.clone().unwrap_or_default();
        if !is_dry_run {
            check_settings(&before, Some(&place))?;
        }
        let shown = text::printable(&place.to_string()).to_string();
        let mut progress = ProgressLine::every(POLL_INTERVAL);
        let tested = self.test_store(&place, &shown, &mut progress);
        progress.clear();
        let voters = tested?;
        let raises_level = before.level < WITNESS_LEVEL;
        let mut object = json!({
            "ok": true,
            "witness": place.location(),
            "endpoint": place.endpoint,
            "region": place.region,
            "dry_run": is_dry_run,
            "raises_level": raises_level,
        });
        if is_dry_run {
            let mut lines = vec![format!("{shown} has passed the test from {}; nothing was changed", named(&voters))];
            if raises_level {
                lines.push(format!("the feature level would rise to {WITNESS_LEVEL} for good"));
            }
            return output::show(self.globals, &lines.join("\n"), &object);
        }
        let begun = self.request_change(WitnessStep::Set(place.clone()))?;
        check_settings(&begun, Some(&place))?;
        accepted(begun)?;
        let is_new = |witness: &WitnessPlace| witness.is_at(&place) && Some(witness) != before.witness.as_ref();
        self.await_change(|report| report.witness.as_ref().is_some_and(is_new))?;
        // The witness is set, so a failure to look at it must not become the command's result.
        let last = self.poll_until(self.globals.timeout(), |report| !awaits_failover(report)).unwrap_or_default();
        object["fails_over"] = can_fail_over(&last).into();
        let mut lines = vec![format!("the witness is {shown}")];
        if raises_level {
            lines.push(format!("the feature level has risen to {WITNESS_LEVEL} for good"));
        }
        lines.push(effect_of_witness(&last));
        output::done(self.globals, &lines.join("\n"), &object)
    }

    /// Waits until all voters have passed their trials, and returns them.
    fn test_store(
        &mut self,
        place: &WitnessPlace,
        shown: &str,
        progress: &mut ProgressLine,
    ) -> Result<Vec<u32>, Report> {
        let mut all_answered_at = Instant::now();
        loop {
            let report = self.query(WitnessStep::Try(place.clone()))?;
            if report.have_all_passed() {
                return Ok(report.voters);
            }
            if let Some((node, why)) = report.failure() {
                let what = format!("node {node} cannot use {shown}: {why}");
                let hint = "each node uses its own credentials; correct the cause, and run the command again";
                return Err(Report::new("WITNESS_UNUSABLE", exit_code::PROBLEMS, what, hint));
            }
            if report.missing.is_empty() {
                all_answered_at = Instant::now();
            } else if all_answered_at.elapsed() >= self.globals.timeout() {
                let missing = &report.missing[0];
                let what = format!("node {} has not tested the bucket: {}", missing.node, missing.why);
                let hint = "every voter must answer; `raftkv status` shows which do";
                return Err(Report::new("UNREACHABLE", exit_code::NOT_APPLIED, what, hint));
            }
            let trials = || report.nodes.values().filter_map(|state| state.trial.as_ref());
            let done: u32 = trials().map(|trial| trial.races).sum();
            let planned: u32 = trials().map(|trial| trial.races_planned).sum();
            progress.update(|_| format!("testing conditional writes: {done} of {planned} races"));
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn remove(&mut self) -> Result<ExitCode, Report> {
        let before = self.request_change(WitnessStep::Remove)?;
        if before.refusal == Some(WitnessRefusal::NoWitness) {
            return output::show(self.globals, "the cluster has no witness", &json!({ "ok": true, "removed": false }));
        }
        check_settings(&before, None)?;
        accepted(before)?;
        let after = self.await_change(|report| report.witness.is_none())?;
        let mut lines = vec!["the witness is removed, and its objects may be deleted"];
        if after.voters.len() == 2 {
            lines.push("the loss of either node now stops the cluster");
        }
        output::done(self.globals, &lines.join("\n"), &json!({ "ok": true, "removed": true }))
    }

    fn claim(&mut self) -> Result<ExitCode, Report> {
        if let Ok(status) = self.source.client.status_of(&self.source.address)
            && let Some(log) = health::WaitingLog::of(&status)
        {
            output::note(self.globals, &format!("node {}: {}", status.id, status::waiting_log(log)));
        }
        // A node that has just started refuses a claim until the witness has answered it.
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut before = self.request_change(WitnessStep::Claim)?;
        while before.refusal == Some(WitnessRefusal::Unchecked) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
            before = self.request_change(WitnessStep::Claim)?;
        }
        let result = |leader, is_claimed| json!({ "ok": true, "leader": leader, "claimed": is_claimed });
        if let (Some(WitnessRefusal::HasLeader), Some(leader)) = (before.refusal, before.leader) {
            let text = format!("node {leader} leads, so there is nothing to claim");
            return output::show(self.globals, &text, &result(leader, false));
        }
        let node = accepted(before)?.node;
        let has_ended = |report: &WitnessReport| report.leader.is_some() || report.has_lost;
        let last = self.poll_until(SETTLE_TIMEOUT, has_ended).map_err(as_unknown)?;
        let Some(leader) = last.leader else { return Err(self.failed_claim(node, &last)) };
        let text = if last.voters.len() == 1 {
            format!("node {leader} leads alone: new writes are on one disk until the other node has caught up")
        } else {
            format!("node {leader} leads")
        };
        output::done(self.globals, &text, &result(leader, true))
    }

    /// The error of a claim after which no node leads. It lists the node's problems.
    fn failed_claim(&mut self, node: u32, last: &WitnessReport) -> Report {
        let status = self.source.client.status_of(&self.source.address).ok();
        let findings = status.iter().flat_map(health::Finding::reported).filter(|finding| !finding.kind.is_warning());
        let why = String::from_iter(findings.map(|finding| format!("; {}", finding.text)));
        let what = format!("node {node} does not lead{why}");
        if last.has_lost {
            let hint = "start the other node; if it is lost for good, see `raftkv recover --help`";
            return Report::new("CLAIM_LOST", exit_code::CONFLICT, what, hint);
        }
        let hint = "the node keeps trying until it restarts; `raftkv status` shows what it waits for";
        Report { effect: Effect::Unknown, ..Report::new("CLAIM_PENDING", exit_code::UNKNOWN, what, hint) }
    }

    /// Waits for the end of a change that the leader has begun, and fails unless it `is_made`.
    fn await_change(&mut self, is_made: impl Fn(&WitnessReport) -> bool) -> Result<WitnessReport, Report> {
        let last = self.poll_until(SETTLE_TIMEOUT, |report| report.is_settled).map_err(as_unknown)?;
        if last.is_settled && is_made(&last) {
            return Ok(last);
        }
        let what =
            "the leader has not completed the change, which needs every voter and, for a new witness, the bucket";
        let report = Report::new("NOT_CHANGED", exit_code::NOT_APPLIED, what, "`raftkv status` shows what has failed");
        // Another leader may still commit an entry that this node has appended.
        let is_given_up = last.is_settled && last.leader == Some(last.node);
        Err(if is_given_up { report } else { as_unknown(report) })
    }

    /// Returns the first report that `has_ended`, or else the last one.
    fn poll_until(
        &mut self,
        timeout: Duration,
        has_ended: impl Fn(&WitnessReport) -> bool,
    ) -> Result<WitnessReport, Report> {
        let deadline = Instant::now() + timeout.max(self.globals.timeout());
        loop {
            let report = self.query(WitnessStep::Look)?;
            if has_ended(&report) || Instant::now() >= deadline {
                return Ok(report);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sends a step that changes nothing, so that a missing answer leaves no doubt. A refusal is an error.
    fn query(&mut self, step: WitnessStep) -> Result<WitnessReport, Report> {
        match self.send_to_leader(step) {
            Ok(report) => accepted(report),
            Err(failed) if failed.effect == Effect::Unknown => {
                let hint = "`raftkv status` shows which nodes answer; then run the command again";
                Err(Report { effect: Effect::None, exit: exit_code::NOT_APPLIED, ..failed.with_hint(hint) })
            }
            Err(failed) => Err(failed),
        }
    }

    /// Sends a step that begins a change, which may have happened even if the answer is missing. The caller must look
    /// for a refusal in the report.
    fn request_change(&mut self, step: WitnessStep) -> Result<WitnessReport, Report> {
        self.send_to_leader(step).map_err(|report| match report.exit {
            exit_code::NOT_APPLIED | exit_code::UNKNOWN | exit_code::LIMIT => as_unknown(report),
            _ => report,
        })
    }

    /// Sends a step to the chosen node. If it needs the leader, which may change during the test of a store, it is sent
    /// again to the new one.
    fn send_to_leader(&mut self, step: WitnessStep) -> Result<WitnessReport, Report> {
        let query = Query::Witness(step);
        let deadline = Instant::now() + self.globals.timeout();
        loop {
            let report: WitnessReport = self.source.ask(&query)?;
            if report.refusal != Some(WitnessRefusal::NotLeader) || Instant::now() >= deadline {
                return Ok(report);
            }
            std::thread::sleep(POLL_INTERVAL);
            let next = likely_leader(self.source.client)?;
            // There is a leader, but this client has access only to the socket of a follower.
            if next == self.source.address && next.starts_with("unix:") && report.leader.is_some() {
                return Ok(report);
            }
            self.source.address = next;
        }
    }
}

fn as_unknown(report: Report) -> Report {
    let hint = "`raftkv status` shows the witness and the leader; repeating the command does no harm";
    Report { effect: Effect::Unknown, exit: exit_code::UNKNOWN, ..report.with_hint(hint) }
}

/// Whether there are two voters, and each has confirmed that it could take over.
fn can_fail_over(report: &WitnessReport) -> bool {
    let can_take_over = |voter| report.nodes.get(voter).is_some_and(|node| node.can_take_over);
    report.voters.len() == 2 && report.voters.iter().all(can_take_over)
}

/// Whether that confirmation is still to come. A report without voters says nothing yet.
fn awaits_failover(report: &WitnessReport) -> bool {
    matches!(report.voters.len(), 0 | 2) && !can_fail_over(report)
}

/// Says what the witness does for these voters.
fn effect_of_witness(report: &WitnessReport) -> String {
    if awaits_failover(report) {
        return "the nodes have not confirmed yet that they could fail over: see `raftkv status`".to_owned();
    }
    match report.voters.len() {
        1 => "the nodes fail over when the cluster has a second voter".to_owned(),
        2 => "both nodes reach the witness; 1 further failure is tolerated".to_owned(),
        count => format!("it is not used while the cluster has {count} voters"),
    }
}

/// Refuses a change to the `intended` witness, or to none, if a voter's setting names another. The leader does so too.
fn check_settings(report: &WitnessReport, intended: Option<&WitnessPlace>) -> Result<(), Report> {
    let Some((node, setting)) = report.contradicted_setting(intended) else { return Ok(()) };
    let what = format!("the setting `witness` of node {node} names {setting} in {}", setting.region);
    let verb = if intended.is_some() { "change" } else { "remove" };
    let hint = format!("first {verb} that setting on all voters, and reload them");
    Err(Report::new("CONTRADICTS_SETTING", exit_code::CONFLICT, text::printable(&what).to_string(), &hint))
}

/// Turns a report with a refusal into an error.
fn accepted(report: WitnessReport) -> Result<WitnessReport, Report> {
    let Some(refusal) = report.refusal else { return Ok(report) };
    let node = report.node;
    let (name, exit, what, hint) = match (refusal, report.leader) {
        (WitnessRefusal::NotLeader, Some(leader)) => (
            "NOT_LEADER",
            exit_code::NOT_APPLIED,
            format!("only the leader changes the witness, and that is node {leader}"),
            "run the command on the leader's machine, or give its address and an administrator's credentials",
        ),
        (WitnessRefusal::NotLeader, None) => (
            "NO_LEADER",
            exit_code::NOT_APPLIED,
            "only a leader changes the witness, and there is none".to_owned(),
            "`raftkv status` shows what the cluster waits for",
        ),
        (WitnessRefusal::Busy | WitnessRefusal::NotTried | WitnessRefusal::HasLeader, _) => (
            "BUSY",
            exit_code::NOT_APPLIED,
            "another change of the witness or of the members is in progress".to_owned(),
            "try again in a few seconds",
        ),
        (WitnessRefusal::LevelHeld, _) => (
            "LEVEL_HELD",
            exit_code::CONFLICT,
            format!(
                "a witness raises the feature level to {WITNESS_LEVEL} for good, but node {node} has `cluster-level = \"hold\"`"
            ),
            "set `cluster-level = \"auto\"` and reload",
        ),
        (WitnessRefusal::Setting, _) => (
            "CONTRADICTS_SETTING",
            exit_code::CONFLICT,
            "the change contradicts the setting `witness`".to_owned(),
            "first change that setting on all voters, and reload them",
        ),
        (WitnessRefusal::TooLarge, _) => (
            "TOO_LARGE",
            exit_code::LIMIT,
            "the members' addresses and the witness do not fit into one configuration".to_owned(),
            "choose a shorter prefix",
        ),
        (WitnessRefusal::NoWitness, _) => (
            "NO_WITNESS",
            exit_code::CONFLICT,
            format!("node {node} knows of no witness, so it cannot go on alone"),
            "start the other members; if they are lost for good, see `raftkv recover --help`",
        ),
        (WitnessRefusal::NotOfPair, _) => (
            "NOT_OF_PAIR",
            exit_code::CONFLICT,
            format!(
                "node {node} cannot go on alone, because the cluster may have writes that it lacks. The voters are {}",
                named(&report.voters)
            ),
            "start the voters; if they are lost for good, see `raftkv recover --help`",
        ),
        (WitnessRefusal::Frozen, _) => (
            "FROZEN",
            exit_code::CONFLICT,
            format!("node {node} is frozen for a move back to etcd, so it does not go on alone"),
            "start the other node, or first end the freeze with `raftkv move cancel`",
        ),
        (WitnessRefusal::Unchecked, _) => (
            "BUSY",
            exit_code::NOT_APPLIED,
            format!("node {node} still waits for the witness, which may show that its data directory is outdated"),
            "try again in a few seconds",
        ),
        (WitnessRefusal::OutdatedCopy, _) => (
            "OUTDATED_COPY",
            exit_code::CONFLICT,
            format!("the witness shows that the data directory of node {node} is an outdated copy, which lacks writes"),
            "follow the remedy that `raftkv status` shows; if no later directory is left, see `raftkv recover --help`",
        ),
        (WitnessRefusal::ShortCopy, _) => (
            "SHORT_COPY",
            exit_code::CONFLICT,
            format!("node {node} runs on a copy that lacks entries, which may have been acknowledged"),
            "start the other node, or follow the remedy that `raftkv status` shows",
        ),
    };
    Err(Report::new(name, exit, what, hint))
}
