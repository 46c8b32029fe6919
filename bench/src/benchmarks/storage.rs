//! `raftkv bench storage`: measures the latency of a synced append, and the bytes that the kernel writes for it, for
//! each write method. The methods alternate in rounds, so that drift in the machine's speed affects all of them
//! equally.

use std::io;
use std::path::PathBuf;

use generator::storage::{Call, Case, METHODS};
use serde_json::json;

use crate::machine;
use crate::report::{Figure, Output, Table, wrap};

const APPEND_BYTES: [usize; 2] = [512, 4096];

#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Directory on the disk to measure; files of 32 MiB are written there and removed.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Number of rounds; each round measures every write method.
    #[arg(long, default_value_t = 10)]
    pub rounds: u32,
    /// Synced appends per method and round.
    #[arg(long, default_value_t = 300)]
    pub appends: u32,
}

pub fn run(args: &Args) -> io::Result<Output> {
    let mut cases = Vec::new();
    for append_bytes in APPEND_BYTES {
        for method in METHODS {
            match Case::new(&args.dir, method, append_bytes) {
                Ok(case) => cases.push(case),
                Err(error) if method.call == Call::Direct => eprintln!("{}: left out, {error}", method.name),
                Err(error) => return Err(error),
            }
        }
    }
    for _ in 0..args.rounds {
        for case in &mut cases {
            case.round(args.appends)?;
        }
    }
    Ok(output(&cases, args))
}

fn output(cases: &[Case], args: &Args) -> Output {
    let mut table = Table::new(&["p50 us", "p99 us", "p99.9 us", "B/sync", "rounds' p50 us"]);
    let mut results = Vec::new();
    for case in cases {
        let [p50, p99, p999] = [50.0, 99.0, 99.9].map(|at| case.latencies.us(at));
        let bytes_per_sync = case.bytes_written / case.latencies.len().max(1);
        let rounds = Figure::of(&case.round_medians, 1);
        let mut figures = Vec::from([p50, p99, p999].map(|us| Figure::of(&[us], 1)));
        figures.extend([Figure::of(&[bytes_per_sync as f64], 0), rounds]);
        table.push(&format!("{:>4} B {}", case.append_bytes, case.method.name), figures);
        results.push(json!({
            "way": case.method.name,
            "append_bytes": case.append_bytes,
            "p50_us": p50,
            "p50_us_lowest_round": rounds.min,
            "p50_us_highest_round": rounds.max,
            "p99_us": p99,
            "p99_9_us": p999,
            "bytes_written_per_sync": bytes_per_sync,
        }));
    }
    let machine = machine::description(&args.dir);
    let title = format!("{machine}; {} rounds of {} synced appends", args.rounds, args.appends);
    let json =
        json!({ "machine": machine, "rounds": args.rounds, "appends_per_round": args.appends, "results": results });
    Output::new(wrap("", &title) + &table.text(), json)
}
