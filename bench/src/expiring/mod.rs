//! Benchmarks of key expiry and lease keep-alives. Runs alternate between raftkv and etcd. Each run starts a fresh cluster, and
//! no other store runs at the same time.

mod background;
pub(crate) mod expiry;
pub(crate) mod leases;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{json, Value};

use crate::args::parse_duration;
use crate::figure::Figure;
use crate::limits::summary;
use crate::load::Load;
use crate::peers::{Peer, Running};
use crate::report::Run;
use crate::{machine, scratch};

/// Flags that `raftkv bench expiry` and `raftkv bench sessions` share.
#[derive(clap::Args, Clone, Debug)]
struct Rounds {
    /// Stores to measure, separated by commas: raftkv, etcd
    #[arg(long, value_delimiter = ',', default_value = "raftkv,etcd", value_parser = Peer::parse_replicated, value_name = "PEER,...")]
    peers: Vec<Peer>,
    /// Puts per second on other keys, whose latency is measured
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=1_000_000), value_name = "N")]
    rate: u32,
    /// How long each steady load is measured
    #[arg(long, default_value_t = 2.0, value_parser = parse_duration, value_name = "SECONDS")]
    duration: f64,
    /// Number of runs of each store
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    repeats: u32,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first and removed afterwards
    #[arg(long, default_value = "raftkv-bench-lasting", value_name = "DIR")]
    dir: PathBuf,
}

/// The results of one phase of a run. All runs have the same phases with the same rows.
struct Phase {
    /// The JSON field name.
    name: &'static str,
    heading: String,
    rows: Vec<Row>,
}

struct Row {
    /// The JSON field name.
    name: &'static str,
    label: &'static str,
    /// The number of decimal places.
    digits: usize,
    value: f64,
}

/// All runs of one store.
struct Side {
    peer: Peer,
    rounds: Vec<Vec<Phase>>,
}

/// The number of keys that the background puts overwrite.
const PUT_KEYS: u64 = 1_000;

impl Rounds {
    /// Runs all rounds, reversing the order of the stores in every other round, and prints the report.
    fn run(&self, title: &str, in_json: bool, mut round: impl FnMut(Peer) -> io::Result<Vec<Phase>>) -> io::Result<()> {
        let versions = self.peers.iter().map(|peer| peer.version()).collect::<io::Result<Vec<String>>>()?;
        let mut sides: Vec<Side> = self.peers.iter().map(|peer| Side { peer: *peer, rounds: Vec::new() }).collect();
        for number in 0..self.repeats {
            for place in 0..sides.len() {
                let place = if number % 2 == 0 { place } else { sides.len() - 1 - place };
                let side = &mut sides[place];
                eprintln!("{title}: {}, {} of {}", side.peer.name(), number + 1, self.repeats);
                side.rounds.push(round(side.peer)?);
            }
        }
        scratch::remove(&self.dir)?;
        crate::print(&match in_json {
            true => format!("{}\n", as_json(&sides, &versions)),
            false => format!(
                "{title}; {} puts per second\n{}{}",
                self.rate,
                as_text(&sides),
                machine::foot(&versions, self.repeats)
            ),
        })
    }

    /// Starts a fresh cluster and writes the keys for the background puts.
    fn start(&self, peer: Peer, timeout: Duration) -> io::Result<Running> {
        let running = peer.start_alone(&self.dir)?;
        running.fill(&Load { keys: PUT_KEYS, ..Load::updates() }, timeout)?;
        Ok(running)
    }

    /// Sleeps for the duration of a steady load.
    fn wait(&self) {
        std::thread::sleep(Duration::from_secs_f64(self.duration));
    }
}

impl Phase {
    fn new(name: &'static str, heading: &str) -> Phase {
        Phase { name, heading: heading.to_owned(), rows: Vec::new() }
    }

    fn row(mut self, name: &'static str, label: &'static str, digits: usize, value: f64) -> Phase {
        self.rows.push(Row { name, label, digits, value });
        self
    }

    fn puts(self, puts: &Run) -> Phase {
        self.row("put_p50_ms", "put p50, ms", 1, puts.measured.percentile_us(50.0) / 1e3)
            .row("put_p99_ms", "put p99, ms", 1, puts.measured.percentile_us(99.0) / 1e3)
            .row("puts", "puts answered", 0, puts.measured.completed() as f64)
            .row("puts_failed", "puts failed", 0, puts.measured.failures() as f64)
    }
}

impl Side {
    fn figure(&self, phase: usize, row: usize) -> Figure {
        Figure::of(self.rounds.iter().map(|round| round[phase].rows[row].value))
    }
}

/// Formats a table with one column per store. Two stores fit in 80 characters.
fn as_text(sides: &[Side]) -> String {
    let line = |label: &str, cell: &dyn Fn(&Side) -> String| {
        sides.iter().fold(format!("  {label:<26}"), |line, side| line + &format!(" {:>25}", cell(side))) + "\n"
    };
    let mut text = line("", &|side| side.peer.name().to_owned());
    for (phase, Phase { heading, rows, .. }) in sides[0].rounds[0].iter().enumerate() {
        text += &format!("{heading}\n");
        for (row, Row { label, digits, .. }) in rows.iter().enumerate() {
            text += &line(label, &|side| side.figure(phase, row).short(*digits));
        }
    }
    text
}

fn as_json(sides: &[Side], versions: &[String]) -> Value {
    let peers = sides.iter().zip(versions).map(|(side, version)| {
        let mut peer = json!({ "peer": side.peer.name(), "version": version });
        for (phase, Phase { name, rows, .. }) in side.rounds[0].iter().enumerate() {
            for (place, row) in rows.iter().enumerate() {
                peer[*name][row.name] = side.figure(phase, place).json();
            }
        }
        peer
    });
    let (machine, limits) = (machine::description(Path::new(".")), summary::as_json(Path::new(".")));
    json!({ "ok": true, "machine": machine, "limits": limits, "peers": peers.collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn millions_with_their_spread_fit_80_columns() {
        let round = |value| vec![Phase::new("kept", "kept").row("per_second", "keep-alives answered/s", 0, value)];
        let side = |peer| Side { peer, rounds: [3e6, 1e6, 2e6].map(round).into() };
        let text = as_text(&[Peer::Raftkv, Peer::Etcd].map(side));
        assert_eq!(text.matches("2000000 [1000000-3000000]").count(), 2, "{text}");
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
    }
}
