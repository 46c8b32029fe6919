//! `raftkv top`: shows the rates of all nodes, the hottest keys and the busiest clients.

use std::process::ExitCode;
use std::time::Duration;

use client::Client;
use diagnostics::{Percentiles, Query, Sample, Top};

use crate::args::{Globals, Output};
use crate::report::Report;
use crate::reports::{self, micros, Source};
use crate::screen::Screen;
use crate::{output, table, text};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often a single report is asked for again while some node has only just begun to sample.
const ATTEMPTS_MAX: usize = 3;
/// The number of keys and of clients that are shown.
const ROWS: usize = 10;

/// Redraws a terminal until the process is interrupted. Otherwise prints one report.
pub(crate) fn run(client: &mut Client, globals: &Globals, once: bool) -> Result<ExitCode, Report> {
    let mut source = Source::choose(client, globals)?;
    let mut top: Top = source.ask(&Query::Top)?;
    if once || globals.output == Output::Json || !output::is_screen(&std::io::stdout()) {
        for _ in 0..ATTEMPTS_MAX {
            if top.is_starting {
                std::thread::sleep(INTERVAL);
                top = source.ask(&Query::Top)?;
            }
        }
        return output::show(globals, &view(&top, ROWS), &reports::as_json(&top));
    }
    let (screen, mut next) = (output::check(Screen::enter())?, Ok(top));
    loop {
        let lines = rustix::termios::tcgetwinsize(std::io::stdout()).map_or(0, |size| usize::from(size.ws_row));
        let text = next.as_ref().map_or_else(Report::text, |top| {
            let left = lines.saturating_sub(top.nodes.len() + 2 * top.missing.len() + 7);
            view(top, if lines == 0 { ROWS } else { (left / 2).max(1) })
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

fn view(top: &Top, rows: usize) -> String {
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
    top.missing
        .iter()
        .for_each(|missing| parts[0] += &format!("\n{}", text::wrap(&reports::describe(missing), table::COLUMNS)));
    let keys = top
        .keys
        .iter()
        .take(rows)
        .map(|key| vec![rate(key.reads_per_second), rate(key.writes_per_second), text::show(&key.key.0)]);
    let clients = top.clients.iter().take(rows).map(|client| {
        let names = [&client.protocol, &client.user, &client.host].map(|name| text::printable(name));
        [rate(client.requests_per_second)].into_iter().chain(names).collect()
    });
    parts.push(match top.keys.is_empty() {
        true if top.is_starting => "sampling requests ...".to_owned(),
        true => "no key was read or written in the last second".to_owned(),
        false => table::fitted(&["reads/s", "writes/s", "hottest keys (sampled)"], &[0, 1], keys.collect()),
    });
    parts.extend((!top.clients.is_empty()).then(|| {
        table::fitted(&["requests/s", "protocol", "user", "busiest clients (sampled)"], &[0], clients.collect())
    }));
    parts.join("\n\n")
}
