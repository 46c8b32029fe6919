//! Renders `/metrics` in the Prometheus text format.

use std::fmt::{Display, Write as _};
use std::time::Duration;

use base::metrics::{CoarseHistogram, Counter, Measure, Metrics, Unit};
use base::time::{Span, Time};
use protocol::reply::Build;

use super::Reporter;
use super::metrics_table::{Kind, TABLE, Value};
use crate::runtime::shared::process::Process;
use crate::system;

pub(super) fn text(reporter: &Reporter, now: Time) -> String {
    let process = &reporter.process;
    let mut page = Page { text: String::with_capacity(32 * 1024) };
    page.head("build_info", "gauge", "Always 1; the labels name version, commit and format versions.");
    let _ = writeln!(page.text, "raftkv_build_info{{{}}} 1", build_labels(&process.build));
    for row in TABLE {
        let (name, kind) = match row.kind {
            Kind::Gauge => (row.name.to_owned(), "gauge"),
            Kind::Counter => (format!("{}_total", row.name), "counter"),
        };
        page.head(&name, kind, row.help);
        match (row.read)(reporter, now) {
            Value::Number(number) => page.value(&name, number),
            Value::Fraction(fraction) => page.value(&name, fraction),
            Value::ByTwo([first, second], values) => values.iter().for_each(|([one, other], number)| {
                page.value(&format!("{name}{{{first}=\"{one}\",{second}=\"{other}\"}}"), number);
            }),
            Value::By(label, values) => {
                values.iter().for_each(|(of, number)| page.value(&format!("{name}{{{label}=\"{of}\"}}"), number));
            }
        }
    }
    for counter in Counter::ALL {
        let name = format!("{}_total", counter.name());
        page.head(&name, "counter", counter.help());
        page.value(&name, process.metrics.total(*counter));
    }
    Measure::ALL.iter().for_each(|measure| page.histogram(&process.metrics, *measure));
    page.process(process);
    page.text
}

fn build_labels(build: &Build) -> String {
    let formats = build.formats.iter().map(|(name, version)| format!(",{name}=\"{version}\""));
    format!("version=\"{}\",commit=\"{}\"{}", build.version, build.commit, formats.collect::<String>())
}

struct Page {
    text: String,
}

impl Page {
    fn head(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.text, "# HELP raftkv_{name} {help}\n# TYPE raftkv_{name} {kind}");
    }

    fn value(&mut self, name: &str, value: impl Display) {
        let _ = writeln!(self.text, "raftkv_{name} {value}");
    }

    /// Adds the series that Prometheus' own client libraries export. Those that need `/proc` are left out if it is not mounted.
    fn process(&mut self, process: &Process) {
        let seconds = |span: Span| Duration::from(span).as_secs_f64();
        let started = (process.started_ms / 1_000) as f64;
        let memory = system::memory_bytes().map(|sizes| sizes.map(|bytes| bytes as f64));
        for (name, help, value) in [
            ("cpu_seconds_total", "User and system CPU time.", Some(system::cpu_time().map(seconds).iter().sum())),
            ("start_time_seconds", "When the process started, in seconds since the Unix epoch.", Some(started)),
            ("virtual_memory_bytes", "Size of the address space.", memory.map(|[all, _]| all)),
            ("resident_memory_bytes", "Resident memory.", memory.map(|[_, resident]| resident)),
            ("open_fds", "Open file descriptors.", system::open_files().map(|open| open as f64)),
            ("max_fds", "The limit on open file descriptors.", Some(process.files_max as f64)),
        ] {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            if let Some(value) = value {
                let _ = writeln!(
                    self.text,
                    "# HELP process_{name} {help}\n# TYPE process_{name} {kind}\nprocess_{name} {value}"
                );
            }
        }
    }

    fn histogram(&mut self, metrics: &Metrics, measure: Measure) {
        let (name, scale) = match measure.unit() {
            Unit::Micros => (format!("{}_seconds", measure.name().trim_end_matches("_us")), 1e-6),
            Unit::Number => (measure.name().to_owned(), 1.0),
        };
        self.head(&name, "histogram", measure.help());
        let peers = if measure.is_per_peer() { metrics.peers().into_iter().map(Some).collect() } else { vec![None] };
        for peer in peers {
            let label = peer.map(|peer| format!("peer=\"{peer}\"")).unwrap_or_default();
            write_histogram(
                &mut self.text,
                &format!("raftkv_{name}"),
                &label,
                &metrics.histogram(measure, peer),
                scale,
            );
        }
    }
}

/// Writes the series of one histogram. `label` may be empty, and `scale` converts the values to the unit of `name`.
pub(super) fn write_histogram(text: &mut String, name: &str, label: &str, histogram: &CoarseHistogram, scale: f64) {
    let (first, only) = match label {
        "" => (String::new(), String::new()),
        label => (format!("{label},"), format!("{{{label}}}")),
    };
    let bounds = histogram.buckets.iter().map(|(bound, count)| ((*bound as f64 * scale).to_string(), *count));
    for (bound, count) in bounds.chain([("+Inf".to_owned(), histogram.count)]) {
        let _ = writeln!(text, "{name}_bucket{{{first}le=\"{bound}\"}} {count}");
    }
    let _ = writeln!(text, "{name}_sum{only} {}", histogram.sum as f64 * scale);
    let _ = writeln!(text, "{name}_count{only} {}", histogram.count);
}
