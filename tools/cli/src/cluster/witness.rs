//! `raftkv witness`: sets or removes the bucket through which two voters fail over, and lets one of them start alone.
//!
//! The nodes talk to the bucket, with their own credentials. This command only gives them steps, and polls.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::exit_code;
use clap::Subcommand;
use client::Client;
use diagnostics::{Query, WitnessPlace, WitnessRefusal, WitnessReport, WitnessStep};
use health::named;
use protocol::pair::WITNESS_LEVEL;
use protocol::reply::{Effect, Role};
use serde_json::json;
use terminal::ProgressLine;

use crate::args::Globals;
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
        /// URL of the store [default: that of the leader's AWS_ variables, else AWS]
        #[arg(long, env = "AWS_ENDPOINT_URL", hide_env_values = true, value_name = "URL")]
        s3_endpoint: Option<String>,
        /// Region of the bucket [default: that of the leader's AWS_ variables, else us-east-1]
        #[arg(long, env = "AWS_REGION", hide_env_values = true, value_name = "NAME")]
        region: Option<String>,
        /// Only test the bucket
        #[arg(long)]
        dry_run: bool,
    },
    /// Stop using the witness; two voters then tolerate no failure
    Remove,
    /// Declare that a node's data directory is no older copy, so that it may go on without the other member
    Claim,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, verb: &WitnessVerb) -> Result<ExitCode, Report> {
    let address = choose(client, matches!(verb, WitnessVerb::Claim))?;
    let mut steps = Steps { source: Source { client, address }, globals };
    match verb {
        WitnessVerb::Set { location, s3_endpoint, region, dry_run } => {
            let given =
                |value: &Option<String>| value.as_deref().map(str::trim).filter(|it| !it.is_empty()).map(String::from);
            let step =
                WitnessStep::Locate { location: location.clone(), endpoint: given(s3_endpoint), region: given(region) };
            steps.set(step, *dry_run)
        }
        WitnessVerb::Remove => steps.remove(),
        WitnessVerb::Claim => steps.claim(),
    }
}

/// Chooses the leader. Without one, a claim goes to the only voter that answers, since it is about one data directory.
fn choose(client: &mut Client, is_claim: bool) -> Result<String, Report> {
    let given = client.pipeline().settings().endpoints.clone();
    let reports = status::ask_all(client, "witness")?;
    let mut answers = Vec::from_iter(reports.iter().filter_map(|it| Some((&it.address, it.status.as_ref().ok()?))));
    answers.sort_by_key(|(_, status)| std::cmp::Reverse((status.role == Role::Leader, status.term)));
    if is_claim && answers[0].1.role != Role::Leader {
        answers.retain(|(address, _)| given.contains(address));
        let mut nodes = Vec::from_iter(answers.iter().map(|(_, status)| status.id.0));
        nodes.sort_unstable();
        nodes.dedup();
        if nodes.len() != 1 {
            let what = format!("a claim is for one node, but {} answer", named(&nodes));
            let hint = "`raftkv status` shows which node waits for a claim: give only its address with --endpoints";
            return Err(Report::new("USAGE", exit_code::USAGE, what, hint));
        }
    }
    Ok(answers[0].0.clone())
}

struct Steps<'c> {
    source: Source<'c>,
    globals: &'c Globals,
}

impl Steps<'_> {
    fn set(&mut self, locate: WitnessStep, is_dry_run: bool) -> Result<ExitCode, Report> {
        let before = self.carry_out(locate)?;
        let place = before.located.clone().unwrap_or_default();
        let shown = text::printable(&format!("{} at {}", place.location(), place.endpoint)).to_string();
        let voters = self.try_store(&place, &shown)?;
        let raises_level = before.level < WITNESS_LEVEL;
        let mut object = json!({
            "ok": true,
            "witness": place.location(),
            "endpoint": place.endpoint,
            "region": place.region,
            "dry_run": is_dry_run,
            "raises_level": raises_level,
        });
        let level = |verb| format!("the feature level {verb} {WITNESS_LEVEL} for good");
        if is_dry_run {
            let passed = format!("{shown} has passed the test from {}; nothing was changed", named(&voters));
            let lines = [Some(passed), raises_level.then(|| level("would rise to"))];
            return output::show(self.globals, &paragraphs(lines), &object);
        }
        self.order(WitnessStep::Set(place.clone()))?;
        let is_new = |witness: &WitnessPlace| witness.is_at(&place) && Some(witness) != before.witness.as_ref();
        self.await_change(|report| report.witness.as_ref().is_some_and(is_new))?;
        // The witness is set, so a failure to look at it must not become the command's result.
        let is_ready = |report: &WitnessReport| readiness(report).is_ok();
        let last = self.look_until(self.globals.timeout(), is_ready).unwrap_or_default();
        let (Ok(state) | Err(state)) = readiness(&last);
        object["fails_over"] = (last.voters.len() == 2 && is_ready(&last)).into();
        let lines = [Some(format!("the witness is {shown}")), raises_level.then(|| level("has risen to")), Some(state)];
        output::done(self.globals, &paragraphs(lines), &object)
    }

    /// Waits until all voters have passed their trials, and returns them.
    fn try_store(&mut self, place: &WitnessPlace, shown: &str) -> Result<Vec<u32>, Report> {
        let mut progress = ProgressLine::every(POLL_INTERVAL);
        let mut all_answered = Instant::now();
        let result = loop {
            let report = match self.carry_out(WitnessStep::Try(place.clone())) {
                Ok(report) if report.have_all_passed() => break Ok(report.voters),
                Ok(report) => report,
                Err(failed) => break Err(failed),
            };
            let trials = || report.nodes.values().filter_map(|state| state.trial.as_ref());
            if let Some((node, why)) = report.failure() {
                let what = format!("node {node} cannot use {shown}: {why}");
                let hint = "each node uses its own credentials; correct the cause, and run the command again";
                break Err(Report::new("WITNESS_UNUSABLE", exit_code::PROBLEMS, what, hint));
            }
            match report.missing.first() {
                None => all_answered = Instant::now(),
                Some(missing) if all_answered.elapsed() >= self.globals.timeout() => {
                    let what = format!("node {} has not tested the bucket: {}", missing.node, missing.why);
                    let hint = "every voter must answer; `raftkv status` shows which do";
                    break Err(Report::new("UNREACHABLE", exit_code::NOT_APPLIED, what, hint));
                }
                Some(_) => {}
            }
            let done: u32 = trials().map(|trial| trial.races).sum();
            let planned: u32 = trials().map(|trial| trial.races_planned).sum();
            progress.update(|_| format!("testing conditional writes: {done} of {planned} races"));
            std::thread::sleep(POLL_INTERVAL);
        };
        progress.clear();
        result
    }

    fn remove(&mut self) -> Result<ExitCode, Report> {
        let before = self.ask_to_change(WitnessStep::Remove)?;
        if before.refusal == Some(WitnessRefusal::NoWitness) {
            return output::show(self.globals, "the cluster has no witness", &json!({ "ok": true, "removed": false }));
        }
        accepted(before)?;
        let after = self.await_change(|report| report.witness.is_none())?;
        let removed = "the witness is removed, and its objects may be deleted".to_owned();
        let warning = (after.voters.len() == 2).then(|| "the loss of either node now stops the cluster".to_owned());
        output::done(self.globals, &paragraphs([Some(removed), warning]), &json!({ "ok": true, "removed": true }))
    }

    fn claim(&mut self) -> Result<ExitCode, Report> {
        if let Ok(status) = self.source.client.status_of(&self.source.address)
            && let Some(log) = health::WaitingLog::of(&status)
        {
            output::note(self.globals, &format!("node {}: {}", status.id, status::waiting_log(log)));
        }
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut before = self.ask_to_change(WitnessStep::Claim)?;
        while before.refusal == Some(WitnessRefusal::Unchecked) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
            before = self.ask_to_change(WitnessStep::Claim)?;
        }
        let result = |leader, is_claimed| json!({ "ok": true, "leader": leader, "claimed": is_claimed });
        if let (Some(WitnessRefusal::HasLeader), Some(leader)) = (before.refusal, before.leader) {
            let text = format!("node {leader} leads, so there is nothing to claim");
            return output::show(self.globals, &text, &result(leader, false));
        }
        let node = accepted(before)?.node;
        let has_ended = |report: &WitnessReport| report.leader.is_some() || report.has_lost;
        let last = self.look_until(SETTLE_TIMEOUT, has_ended).map_err(as_unknown)?;
        if let Some(leader) = last.leader {
            let text = match last.voters.len() {
                1 => {
                    format!("node {leader} leads alone: new writes are on one disk until the other node has caught up")
                }
                _ => format!("node {leader} leads"),
            };
            return output::done(self.globals, &text, &result(leader, true));
        }
        let status = self.source.client.status_of(&self.source.address).ok();
        let findings = status.iter().flat_map(health::Finding::reported).filter(|finding| !finding.kind.is_warning());
        let why = String::from_iter(findings.map(|finding| format!("; {}", finding.text)));
        let what = format!("node {node} does not lead{why}");
        Err(match last.has_lost {
            true => {
                let hint = "start the other node; if it is lost for good, see `raftkv recover --help`";
                Report::new("CLAIM_LOST", exit_code::CONFLICT, what, hint)
            }
            false => {
                let hint = "the node keeps trying until it restarts; `raftkv status` shows what it waits for";
                Report { effect: Effect::Unknown, ..Report::new("CLAIM_PENDING", exit_code::UNKNOWN, what, hint) }
            }
        })
    }

    /// Waits for the end of a change that the leader has begun, and fails unless it `is_made`.
    fn await_change(&mut self, is_made: impl Fn(&WitnessReport) -> bool) -> Result<WitnessReport, Report> {
        let last = self.look_until(SETTLE_TIMEOUT, |report| report.is_settled).map_err(as_unknown)?;
        if last.is_settled && is_made(&last) {
            return Ok(last);
        }
        let what =
            "the leader has not completed the change, which needs every voter and, for a new witness, the bucket";
        let report = Report::new("NOT_CHANGED", exit_code::NOT_APPLIED, what, "`raftkv status` shows what has failed");
        // Another leader may still commit an entry that this node has appended.
        Err(if last.is_settled && last.leader == Some(last.node) { report } else { as_unknown(report) })
    }

    /// Returns the first report that `has_ended`, or else the last one.
    fn look_until(
        &mut self,
        patience: Duration,
        has_ended: impl Fn(&WitnessReport) -> bool,
    ) -> Result<WitnessReport, Report> {
        let deadline = Instant::now() + patience.max(self.globals.timeout());
        loop {
            let report = self.carry_out(WitnessStep::Look)?;
            if has_ended(&report) || Instant::now() >= deadline {
                return Ok(report);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sends a step that changes nothing.
    fn carry_out(&mut self, step: WitnessStep) -> Result<WitnessReport, Report> {
        let hint = "`raftkv status` shows which nodes answer; then run the command again";
        let harmless = |report: Report| match report.effect {
            Effect::Unknown => Report { effect: Effect::None, exit: exit_code::NOT_APPLIED, ..report.with_hint(hint) },
            _ => report,
        };
        self.ask(step).map_err(harmless).and_then(accepted)
    }

    /// Follows the leader, which may change during the test of a store.
    fn ask(&mut self, step: WitnessStep) -> Result<WitnessReport, Report> {
        let query = Query::Witness(step);
        let deadline = Instant::now() + self.globals.timeout();
        loop {
            let report: WitnessReport = self.source.ask(&query)?;
            if report.refusal != Some(WitnessRefusal::NotLeader) || Instant::now() >= deadline {
                return Ok(report);
            }
            std::thread::sleep(POLL_INTERVAL);
            let asked = std::mem::replace(&mut self.source.address, choose(self.source.client, false)?);
            // There is a leader, but this client has no access to it.
            if asked == self.source.address && report.leader.is_some() && self.source.address.starts_with("unix:") {
                return Ok(report);
            }
        }
    }

    fn order(&mut self, step: WitnessStep) -> Result<WitnessReport, Report> {
        self.ask_to_change(step).and_then(accepted)
    }

    /// A step whose answer is missing may still have been carried out.
    fn ask_to_change(&mut self, step: WitnessStep) -> Result<WitnessReport, Report> {
        self.ask(step).map_err(|report| match report.exit {
            exit_code::NOT_APPLIED | exit_code::UNKNOWN | exit_code::LIMIT => as_unknown(report),
            _ => report,
        })
    }
}

fn as_unknown(report: Report) -> Report {
    let hint = "`raftkv status` shows the witness and the leader; repeating the command does no harm";
    Report { effect: Effect::Unknown, exit: exit_code::UNKNOWN, ..report.with_hint(hint) }
}

/// Says what the witness does for these voters. The text is an error while that is not all that it could do.
fn readiness(report: &WitnessReport) -> Result<String, String> {
    let can_take_over = |voter| report.nodes.get(voter).is_some_and(|node| node.can_take_over);
    match report.voters.len() {
        1 => Ok("it takes effect when the cluster has a second voter".to_owned()),
        2 if report.voters.iter().all(can_take_over) => {
            Ok("both nodes reach the witness; 1 further failure is tolerated".to_owned())
        }
        0 | 2 => Err("the nodes have not confirmed yet that they could fail over: see `raftkv status`".to_owned()),
        count => Ok(format!("it is not used while the cluster has {count} voters")),
    }
}

fn paragraphs(lines: impl IntoIterator<Item = Option<String>>) -> String {
    Vec::from_iter(lines.into_iter().flatten()).join("\n")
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
