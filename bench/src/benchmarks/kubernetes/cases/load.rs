//! The main case: the API servers start with their lists, and then run their load.

use std::io;
use std::time::Instant;

use generator::kubernetes::dataset::Dataset;
use generator::kubernetes::load::{self, Tally};
use generator::kubernetes::plan::{Pace, Plan};
use generator::machine::process::{Monitored, Usage};
use generator::machine::stolen::DISTURBED_PERCENT;
use net::{Caller, Endpoints};

use super::add_cpu;
use crate::benchmarks::kubernetes::conclusion::{achieved, judge};
use crate::benchmarks::kubernetes::report::Outcome;
use crate::report::Figures;

/// From this share of all cores on, the machine counts as full.
const FULL: f64 = 0.85;

pub(crate) fn load(dataset: &mut Dataset<'_>, servers: &Monitored, outcome: &mut Outcome) -> io::Result<()> {
    let figures = &mut outcome.figures;
    let start = Instant::now();
    dataset.list()?;
    figures.add("list_seconds", "lists of all API servers, s", 1, start.elapsed().as_secs_f64());
    servers.wait_for_rest();
    let (tally, used) = load::run(dataset, servers)?;
    let busy = used.own_cpu.as_secs_f64() / used.elapsed.as_secs_f64();
    add_latencies(figures, dataset.plan, &tally);
    let us_per_write = 1e6 / tally.acknowledged.max(1) as f64;
    if !servers.pids().is_empty() {
        add_servers(figures, &used, leader(dataset.endpoints), us_per_write);
    }
    let own_cpu = used.own_cpu.as_secs_f64();
    figures.add("generator_cpu_us_per_write", "generator, CPU us/write", 1, own_cpu * us_per_write);
    figures.add("generator_busy_percent", "  busy, % of a core", 0, busy * 100.0);
    if matches!(dataset.plan.pace, Pace::Rate(_)) {
        figures.add("generator_late_p99_ms", "  late, p99 ms", 1, tally.lateness.ms(99.0));
    }
    outcome.notes = notes(&tally, &used);
    outcome.conclusion = Some(judge(dataset.plan, &tally, busy));
    outcome.failures = tally.failures;
    if tally.unsent > 0 {
        outcome.failures.insert("due and never sent: the rate is too high".to_owned(), tally.unsent);
    }
    Ok(())
}

fn add_latencies(figures: &mut Figures, plan: &Plan, tally: &Tally) {
    figures.add("writes", "writes", 0, tally.writes.len() as f64);
    figures.add("writes_per_second", "writes/s", 0, achieved(plan, tally));
    figures.add("events_per_second", "events/s", 0, tally.events as f64 / plan.duration.as_secs_f64());
    let kinds = [
        ("small_write", "small write", &tally.small_writes),
        ("write", "any write", &tally.writes),
        ("event_delay", "delay of an event", &tally.delays),
    ];
    for (name, label, latencies) in kinds.into_iter().filter(|(_, _, latencies)| !latencies.is_empty()) {
        figures.add(&format!("{name}_p50_ms"), &format!("{label}, p50 ms"), 2, latencies.ms(50.0));
        figures.add(&format!("{name}_p99_ms"), "  p99 ms", 2, latencies.ms(99.0));
        figures.add(&format!("{name}_max_ms"), "  max ms", 2, latencies.ms(100.0));
    }
    figures.add("counts", "counts and key lists", 0, tally.counts.len() as f64);
    figures.add("count_max_ms", "  max ms", 2, tally.counts.ms(100.0));
    figures.add("compactions", "compactions", 0, tally.compactions as f64);
    figures.add_total("failed", "failed requests", tally.failed_requests());
    figures.add_total("events_missed", "missed events", tally.missed());
    figures.add_total("events_wrong", "wrong events", tally.wrong);
}

fn add_servers(figures: &mut Figures, used: &Usage, leader: Option<usize>, us_per_write: f64) {
    let cpu: f64 = used.cpu.iter().map(|cpu| cpu.as_secs_f64()).sum();
    figures.add("servers_cpu_us_per_write", "all servers, CPU us/write", 1, cpu * us_per_write);
    let (leaders, followers): (Vec<usize>, Vec<usize>) = (0..used.cpu.len()).partition(|at| Some(*at) == leader);
    add_cpu(figures, used, "leader", &leaders, "us/write", us_per_write);
    add_cpu(figures, used, "follower", &followers, "us/write", us_per_write);
    let resident = used.resident.iter().copied().max().unwrap_or(0);
    figures.add("server_resident_mb", "largest server's memory, MB", 0, resident as f64 / 1e6);
}

fn notes(tally: &Tally, used: &Usage) -> Vec<String> {
    let mut notes = Vec::from_iter(tally.not_compacted.map(|why| format!("The store was not compacted: {why}.")));
    let cores = generator::machine::cores();
    let cpu: f64 = used.cpu.iter().chain([&used.own_cpu]).map(|cpu| cpu.as_secs_f64()).sum();
    if !used.cpu.is_empty() && cpu >= FULL * cores as f64 * used.elapsed.as_secs_f64() {
        notes.push(format!("The servers and the generator filled all {cores} cores; separate machines do more."));
    }
    if used.stolen_percent.is_some_and(|percent| percent > DISTURBED_PERCENT) {
        notes.push(format!("The host disturbed a run: steal time was above {DISTURBED_PERCENT} %."));
    }
    notes
}

/// Returns the position of the endpoint that leads.
fn leader(endpoints: &Endpoints) -> Option<usize> {
    let status = |client: usize| Caller::connect(endpoints, client)?.status();
    (0..endpoints.addresses.len()).find(|client| status(*client).is_ok_and(|status| status.leads))
}
