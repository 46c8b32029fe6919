//! `raftkv top`: shows the rates of all nodes, the hottest keys and the costliest clients.

mod slow;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use client::Client;
use diagnostics::{BusyClient, Percentiles, Query, Sample, SlowRequests, Top};
use terminal::table;

use crate::args::{Globals, Output};
use crate::diagnosis::reports::{self, Source, micros};
use crate::output::report::Report;
use crate::output::screen::Screen;
use crate::output::{self};
use crate::text;

const INTERVAL: Duration = Duration::from_secs(1);
/// How often a single report is asked for again while some node has only just begun to sample.
const ATTEMPTS_MAX: usize = 3;
/// The number of keys and of clients that are shown.
const ROWS: usize = 10;

#[derive(Args, Clone, Debug)]
pub struct TopArgs {
    /// Print one report instead of redrawing the terminal
    #[arg(long)]
    once: bool,
    /// Rank the clients by their estimated cost, or by their number of requests
    #[arg(long, value_enum, default_value_t = Ranking::Cost, value_name = "ORDER")]
    by: Ranking,
    /// List the last hundred slow requests instead
    #[arg(long, conflicts_with = "by")]
    slow: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Ranking {
    Cost,
    Count,
}

/// Redraws a terminal until the process is interrupted. Otherwise prints one report.
pub(crate) fn run(client: &mut Client, globals: &Globals, arguments: &TopArgs) -> Result<ExitCode, Report> {
    let mut source = Source::choose(client, globals)?;
    if arguments.slow {
        let slow: SlowRequests = source.ask(&Query::Slow)?;
        reports::note_missing(globals, &slow.missing);
        return output::show(globals, &slow::view(&slow), &reports::as_json(&slow));
    }
    // The rates are shown even if the query for the slow requests fails.
    let text_of = |source: &mut Source<'_>, top: &Top, rows| {
        let slow = source.ask(&Query::Slow).ok().and_then(|slow| slow::summary(&slow));
        [view(top, arguments.by, rows)].into_iter().chain(slow).collect::<Vec<_>>().join("\n\n")
    };
    let mut top: Top = source.ask(&Query::Top)?;
    if arguments.once || globals.output == Output::Json || !terminal::is_screen(&std::io::stdout()) {
        for attempt in 0..ATTEMPTS_MAX {
            // A report covers the time since the previous one, so the first only begins the second that is shown.
            if attempt == 0 || top.is_starting {
                std::thread::sleep(INTERVAL);
                top = source.ask(&Query::Top)?;
            }
        }
        return output::show(globals, &text_of(&mut source, &top, ROWS), &reports::as_json(&top));
    }
    let (screen, mut next) = (output::check(Screen::enter())?, Ok(top));
    loop {
        let lines = rustix::termios::tcgetwinsize(std::io::stdout()).map_or(0, |size| usize::from(size.ws_row));
        let text = next.as_ref().map_or_else(Report::text, |top| {
            let left = lines.saturating_sub(top.nodes.len() + 2 * (top.missing.len() + top.problems.len()) + 9);
            text_of(&mut source, top, if lines == 0 { ROWS } else { (left / 2).max(1) })
        });
        output::check(screen.draw(&text))?;
        std::thread::sleep(INTERVAL);
        if next.is_err() {
            // The node may have died. If no other answers, the next query shows the error again.
            let address = Source::choose(source.client, globals).map(|other| other.address);
            source.address = address.unwrap_or(source.address);
        }
        next = source.ask(&Query::Top);
    }
}

fn view_clients(clients: &[BusyClient]) -> String {
    let row = |client: &BusyClient| {
        let rates = [
            format!("{:.0}%", 100.0 * client.cost_share),
            format!("{:.0}", client.requests_per_second),
            terminal::size(client.bytes_per_second as u64),
            format!("{:.0}", client.visits_per_second),
        ];
        let host = format!("{}{}", client.host, if client.is_limited { " (limited)" } else { "" });
        rates.into_iter().chain([&client.protocol, &client.user, &host].map(|name| text::printable(name))).collect()
    };
    let heading = ["cost", "requests/s", "bytes/s", "scanned/s", "protocol", "user", "address"];
    table::fitted(&heading, &[0, 1, 2, 3], clients.iter().map(row).collect())
}

fn view(top: &Top, ranking: Ranking, rows: usize) -> String {
    let rate = |rate: f64| format!("{rate:.0}");
    let node = |(node, sample): (&u32, &Sample)| {
        let of = |kind: &str| f64::from(sample.kinds.get(kind).copied().unwrap_or(0.0));
        let sum = |rates: &std::collections::BTreeMap<String, f32>| {
            rates.values().fold(0.0, |sum, rate| sum + f64::from(*rate))
        };
        let rates =
            [of("read"), of("write"), (sum(&sample.kinds) - of("read") - of("write")).max(0.0), sum(&sample.errors)]
                .map(rate);
        let p99 = |latency: Option<Percentiles>| latency.map_or_else(|| "-".to_owned(), |latency| micros(latency.p99));
        [node.to_string()]
            .into_iter()
            .chain(rates)
            .chain([sample.read_us, sample.write_us, sample.sync_us].map(p99))
            .collect()
    };
    let heading = ["node", "reads/s", "writes/s", "other/s", "errors/s", "read p99", "write p99", "sync p99"];
    let mut parts = vec![table::fitted(&heading, &[0, 1, 2, 3, 4, 5, 6, 7], top.nodes.iter().map(node).collect())];
    let problems = top.problems.iter().map(|problem| text::printable(problem));
    for note in top.missing.iter().map(reports::describe).chain(problems) {
        parts[0] += &format!("\n{}", text::wrap(&note, table::COLUMNS));
    }
    let keys = top
        .keys
        .iter()
        .take(rows)
        .map(|key| vec![rate(key.reads_per_second), rate(key.writes_per_second), text::show(&key.key.0)]);
    let clients = if ranking == Ranking::Count { &top.clients } else { &top.costliest };
    parts.push(match top.keys.is_empty() {
        true if top.is_starting => "sampling requests ...".to_owned(),
        true => "no key was read or written in the last second".to_owned(),
        false => table::fitted(&["reads/s", "writes/s", "hottest keys (sampled)"], &[0, 1], keys.collect()),
    });
    parts.extend((!clients.is_empty()).then(|| view_clients(&clients[..clients.len().min(rows)])));
    parts.join("\n\n")
}
