//! The results of a load, and their text and JSON output.

use std::io;
use std::time::Duration;

use generator::latencies::{PERCENTILES, percentile_name};
use generator::load::measured::Measured;
use generator::load::{Load, Run, Target};
use generator::machine::process::Usage;
use generator::machine::stages::{Stage, Stages};
use generator::machine::stolen;
use serde_json::{Value, json};

use crate::report::{Figure, Figures, Series, Table, wrap};

/// The names of a run's figures. A percentile's name is `p` and its number, such as [`P50`].
pub(crate) const PER_SECOND: &str = "per_second";
pub(crate) const P50: &str = "p50";
pub(crate) const P99: &str = "p99";
pub(crate) const P999: &str = "p99.9";
pub(crate) const MAX: &str = "p100";
pub(crate) const SERVER_CPU: &str = "server_cpu_us_per_op";
pub(crate) const RESIDENT: &str = "server_resident_bytes";
pub(crate) const FLUSHES: &str = "disk_flushes_per_op";
pub(crate) const DISK_BYTES: &str = "disk_bytes_per_op";
pub(crate) const DRIVER_CPU: &str = "driver_cpu_us_per_op";
pub(crate) const STOLEN: &str = "stolen_percent";
pub(crate) const LATENESS: &str = "generator_late_p99_us";
pub(crate) const FAILED: &str = "failed";

#[derive(Clone, Debug)]
pub struct Report {
    pub load: Load,
    /// The runs; never empty.
    pub runs: Vec<Run>,
}

/// Returns the run's figures. Those of servers that are not monitored are unknown.
pub(crate) fn figures_of(run: &Run) -> Figures {
    let Usage { cpu, resident, flushes, disk_bytes, own_cpu, stolen_percent, .. } = &run.used;
    let operations = run.measured.completed_in_time().max(1) as f64;
    let per_operation = |amount: Option<u64>| amount.map_or(f64::NAN, |amount| amount as f64 / operations);
    let us_per_operation = |time: Duration| time.as_secs_f64() * 1e6 / operations;
    let server_cpu = cpu.iter().copied().reduce(Duration::saturating_add);
    let latencies = run.measured.latencies();
    let mut figures = Figures::default();
    figures.add(PER_SECOND, "/s", 0, run.per_second());
    for at in PERCENTILES {
        figures.add(&format!("p{at}"), &format!("{} us", percentile_name(at)), 0, latencies.us(at));
    }
    figures.add(SERVER_CPU, "CPU us/op", 1, server_cpu.map_or(f64::NAN, us_per_operation));
    figures.add_bytes(RESIDENT, "RSS MB", resident.iter().max().map_or(f64::NAN, |bytes| *bytes as f64));
    figures.add(FLUSHES, "flushes/op", 4, per_operation(*flushes));
    figures.add(DISK_BYTES, "disk B/op", 0, per_operation(*disk_bytes));
    figures.add(DRIVER_CPU, "client CPU us/op", 1, us_per_operation(*own_cpu));
    if !run.measured.lateness.is_empty() {
        figures.add(LATENESS, "late p99 us", 0, run.measured.lateness.us(99.0));
    }
    figures.add(STOLEN, "steal time %", 1, stolen_percent.unwrap_or(f64::NAN));
    figures.add_total(FAILED, "failed", run.measured.failures());
    figures
}

fn run_json(run: &Run, figures: &Figures) -> Value {
    let mut object = json!({
        "completed": run.measured.completed(),
        FAILED: run.measured.failures(),
        "latency_us": run.measured.latencies().json(),
        "server_cpu_seconds": run.used.cpu.iter().map(Duration::as_secs_f64).collect::<Value>(),
        RESIDENT: run.used.resident,
    });
    for name in [PER_SECOND, SERVER_CPU, FLUSHES, DISK_BYTES, DRIVER_CPU, LATENESS, STOLEN] {
        object[name] = figures.value(name).into();
    }
    object
}

impl Report {
    /// Writes the key set if the load needs it, and measures the load.
    pub(crate) fn fill_and_measure(load: &Load, target: &Target) -> io::Result<Report> {
        if load.mix.needs_keys() {
            load.fill(target)?;
        }
        Report::measure(load, target)
    }

    /// Measures the load's runs on a target that has the key set.
    pub(crate) fn measure(load: &Load, target: &Target) -> io::Result<Report> {
        let runs = (0..load.repeats.max(1)).map(|_| load.measure_once(target)).collect::<io::Result<_>>()?;
        Ok(Report { load: load.clone(), runs })
    }

    /// The number of successful requests in all runs.
    pub fn completed(&self) -> u64 {
        self.runs.iter().map(|run| run.measured.completed()).sum()
    }

    pub fn failures(&self) -> u64 {
        self.runs.iter().map(|run| run.measured.failures()).sum()
    }

    /// Successes per second, as the median of the runs.
    pub fn per_second(&self) -> f64 {
        self.series("").median(PER_SECOND)
    }

    pub(crate) fn series(&self, name: &str) -> Series {
        Series::new(name, self.runs.iter().map(figures_of).collect())
    }

    /// Fails if no request succeeded.
    pub(crate) fn check_answered(&self) -> io::Result<()> {
        if self.completed() > 0 {
            return Ok(());
        }
        let why = self.merged().failed.keys().next().map_or_else(String::new, |name| format!(": {name}"));
        Err(io::Error::other(format!("no request succeeded, and {} failed{why}", self.failures())))
    }

    /// Sums the leader's stage timings over all runs.
    pub(crate) fn stages(&self) -> Stages {
        let mut sum = Stages::default();
        self.runs.iter().filter_map(|run| run.used.stages.as_ref()).for_each(|stages| sum.add(stages));
        sum
    }

    /// Merges the counts and latencies of all runs.
    pub(crate) fn merged(&self) -> Measured {
        let mut merged = Measured::default();
        self.runs.iter().for_each(|run| merged.add(&run.measured));
        merged
    }

    pub fn text(&self) -> String {
        let series = self.series("");
        let merged = self.merged();
        let mut text = wrap("", &self.load.to_string());
        let mut line = |label: &str, figure: Figure, unit: &str| {
            let (median, range) = figure.texts();
            let range = range.map_or(String::new(), |[min, max]| format!(" [{min}-{max}]"));
            text.extend(figure.is_known().then(|| format!("  {label:<16} {median:>12}{range} {unit}\n")));
        };
        line("throughput", series.figure(PER_SECOND), "/s");
        for at in PERCENTILES {
            line(&percentile_name(at), series.figure(&format!("p{at}")).shown_in(1.0, 1), "us");
        }
        line("server CPU", series.figure(SERVER_CPU), "us/op, all servers");
        line("server memory", series.figure(RESIDENT).shown_in(1e6, 1), "MB, largest server");
        line("disk flushes", series.figure(FLUSHES), "/op, whole machine");
        line("disk bytes", series.figure(DISK_BYTES), "B/op, whole machine");
        line("driver CPU", series.figure(DRIVER_CPU), "us/op");
        line("driver late, p99", series.figure(LATENESS).shown_in(1.0, 1), "us");
        for (name, latencies) in merged.apart().into_iter().flatten() {
            let figures = PERCENTILES.map(|at| format!("{} {:.0}", percentile_name(at), latencies.us(at)));
            text += &wrap(&format!("  {name:<16} "), &format!("{} ({}, us)", latencies.len(), figures.join(", ")));
        }
        text += &stages_text(&self.stages(), self.load.duration.as_secs_f64() * self.runs.len() as f64);
        if merged.missing > 0 {
            text += &format!("  {:<16} {:>12} reads of keys that do not exist\n", "missing", merged.missing);
        }
        for (why, count) in &merged.failed {
            text += &wrap(&format!("  {:<16} {count:>12}  ", "failed"), why);
        }
        text.extend(stolen::warning(&series.values(STOLEN)).map(|words| wrap("  ", &words)));
        text
    }

    pub(crate) fn json(&self) -> Value {
        let load = &self.load;
        let series = self.series("");
        let merged = self.merged();
        let percentiles = PERCENTILES.map(|at| format!("p{at}"));
        let latency: Value = percentiles.iter().map(|name| (name, series.median(name))).collect();
        let apart: Value = merged.apart().into_iter().flatten().map(|(name, of)| (name, of.json())).collect();
        let mut object = json!({
            "ok": self.failures() == 0,
            "workload": load.name,
            "connections": load.connections,
            "depth": load.depth,
            "rate": load.rate,
            "threads": load.threads,
            "key_bytes": load.key_bytes,
            "value_bytes": load.value_bytes.max,
            "value_bytes_min": load.value_bytes.min,
            "keys": load.keys,
            "seconds": load.duration.as_secs_f64(),
            "completed": self.completed(),
            "missing": merged.missing,
            "failed": self.failures(),
            "failures": merged.failed,
            "latency_us": latency,
            "latency_us_apart": apart,
            "stages": stages_json(&self.stages()),
            "runs": self.runs.iter().zip(&series.runs).map(|(run, figures)| run_json(run, figures)).collect::<Value>(),
        });
        for name in [PER_SECOND, SERVER_CPU, RESIDENT, FLUSHES, DISK_BYTES, DRIVER_CPU, LATENESS, STOLEN] {
            object[name] = series.median(name).into();
        }
        object
    }
}

/// Formats one line per stage. `seconds` is the duration of the measurement.
fn stages_text(stages: &Stages, seconds: f64) -> String {
    let stages = stages.each();
    let mut table = Table::new(&["mean us", "times /s"]);
    for Stage { name, times, mean_us } in &stages {
        table.push(&format!("  {name}"), vec![Figure::of(&[*mean_us], 1), Figure::of(&[times / seconds], 0)]);
    }
    match stages.is_empty() {
        true => String::new(),
        false => format!("  leader stages\n{}", table.text()),
    }
}

fn stages_json(stages: &Stages) -> Value {
    let stage = |stage: Stage| json!({ "stage": stage.name, "times": stage.times, "mean_us": stage.mean_us });
    stages.each().into_iter().map(stage).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use generator::load::workload::Kind;
    use net::nanos;

    use super::*;

    /// Creates a run of one second in which `count` updates took `latency` each, and the servers used 1 ms of CPU time.
    pub(crate) fn example_run(count: u64, latency: Duration) -> Run {
        let mut measured = Measured::default();
        (0..count).for_each(|_| measured.succeeded(Kind::Update, nanos(latency), false));
        let used = Usage { cpu: vec![Duration::from_millis(1)], resident: vec![5_000_000], ..Usage::default() };
        Run { elapsed: Duration::from_secs(1), measured, used }
    }

    fn report() -> Report {
        let mut runs = Vec::from([25, 100, 50].map(|count| example_run(count, Duration::from_millis(1))));
        runs.iter_mut().for_each(|run| run.measured.fail("overload".to_owned(), 1));
        Report { load: Load { repeats: 3, ..Load::updates() }, runs }
    }

    #[test]
    fn a_report_shows_the_median_run_and_the_spread() {
        let report = report();
        let json = report.json();
        assert_eq!((&json["completed"], &json["per_second"], &json["ok"]), (&175.into(), &50.0.into(), &false.into()));
        assert_eq!(json["failures"]["overload"], 3);
        assert_eq!(json["server_cpu_us_per_op"], 20.0);
        assert_eq!(json["runs"].as_array().map(Vec::len), Some(3));
        assert_eq!(json["disk_bytes_per_op"], Value::Null);
        let text = report.text();
        assert!(text.contains("throughput                 50 [25-100] /s"), "{text}");
        assert!(text.contains("3  overload") && text.contains("p99.99") && !text.contains("disk"), "{text}");
    }

    #[test]
    fn each_stage_with_samples_has_a_line() {
        let text = stages_text(&Stages::parse("raftkv_apply_seconds_sum 2\nraftkv_apply_seconds_count 1000"), 2.0);
        assert!(text.contains("apply") && text.contains("2000.0") && text.lines().count() == 3, "{text}");
        assert_eq!(stages_text(&Stages::default(), 1.0), "");
    }

    #[test]
    fn a_report_warns_of_steal_time() {
        let mut report = report();
        assert!(!report.text().contains("host"), "{}", report.text());
        report.runs[1].used.stolen_percent = Some(18.0);
        assert!(report.text().contains("the host disturbed 1 of 3 runs"), "{}", report.text());
        assert_eq!(report.json()["runs"][1]["stolen_percent"], 18.0);
    }
}
