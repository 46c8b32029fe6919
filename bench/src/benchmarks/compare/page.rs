//! The HTML report of a comparison. Its readers may not know this load generator, so terms are explained where they are
//! used.

use std::fmt::Write as _;

use generator::load::Load;

use super::{Comparison, Side};
use crate::report::html::bars::{self, Bar, Group};
use crate::report::html::{Page, escaped, grouped, latency_charts, latency_line, short, time};
use crate::report::{Figure, Table};
use crate::results::{DRIVER_CPU, FLUSHES, P50, P99, P999, PER_SECOND, RESIDENT, SERVER_CPU, STOLEN};
use crate::stores::Peer;

/// The bar charts: a figure, its title, and a note on which direction is better.
const PLOTTED: [(&str, &str, &str); 3] = [
    (PER_SECOND, "Throughput, requests per second", "Longer bars are better."),
    (P50, "Median latency", "Shorter bars are better."),
    (
        SERVER_CPU,
        "CPU time of all servers per request",
        "Shorter bars are better. The servers and the load generator share this machine's cores.",
    ),
];

/// The rows of a load's table: a figure, its label, the amount that is shown as 1, and its decimal places.
const ROWS: [(&str, &str, f64, usize); 9] = [
    (PER_SECOND, "requests per second", 1.0, 0),
    (P50, "median latency, ms", 1e3, 2),
    (P99, "99 % are faster than, ms", 1e3, 2),
    (P999, "99.9 % are faster than, ms", 1e3, 2),
    (SERVER_CPU, "server CPU time per request, µs", 1.0, 1),
    (DRIVER_CPU, "load generator CPU time per request, µs", 1.0, 1),
    (RESIDENT, "memory of the largest server, MB", 1e6, 0),
    (FLUSHES, "disk flushes per request", 1.0, 4),
    (STOLEN, "steal time (CPU time taken by the host), %", 1.0, 1),
];

/// Builds the page: the setup, the ratios, bar charts of all loads, and a section for each load.
pub(super) fn page(compared: &[Comparison]) -> Page {
    let mut stores: Vec<&Side> = Vec::new();
    for side in compared.iter().flat_map(|comparison| &comparison.sides) {
        if stores.iter().all(|known| known.peer != side.peer) {
            stores.push(side);
        }
    }
    let mut page = Page::new("raftkv compared with other stores");
    page.section("What is compared", &introduction(compared, &stores));
    if stores.len() > 1 {
        page.section("raftkv's throughput relative to the other stores", &ratios(compared, &stores[1..]));
    }
    let range = match compared.iter().any(|comparison| comparison.load.repeats > 1) {
        true => " The bar is the median of all runs; the thin line extends from the lowest run to the highest.",
        false => "",
    };
    for (figure, title, direction) in PLOTTED {
        let groups: Vec<Group> = compared.iter().map(|comparison| group(comparison, figure)).collect();
        let bars = bars::html(&groups, if figure == PER_SECOND { short } else { time });
        page.section(title, &format!("<p>{direction}{range} Each load has its own scale.</p>{bars}"));
    }
    for comparison in compared {
        page.section(&words(&comparison.load), &load(comparison));
    }
    page
}

/// Describes a load, such as `update, 64 connections × 16`.
fn words(load: &Load) -> String {
    let Load { name, connections, depth, .. } = load;
    match (connections, depth) {
        (1, 1) => format!("{name}, 1 connection"),
        (1, _) => format!("{name}, 1 connection × {depth}"),
        (_, 1) => format!("{name}, {connections} connections"),
        _ => format!("{name}, {connections} connections × {depth}"),
    }
}

fn introduction(compared: &[Comparison], stores: &[&Side]) -> String {
    let mut out = String::from("<dl>\n");
    for side in stores {
        let caveat = side.peer.caveat(&side.version).map_or(String::new(), |words| format!(" Note: {words}."));
        let _ = writeln!(out, "<dt>{}</dt><dd>{}</dd>", side.peer.name(), escaped(&(about(side) + &caveat)));
    }
    for (name, meaning) in [
        ("update", "Replaces the value of an existing key."),
        ("put", "Creates a new key."),
        ("get", "Reads a key. Reads of raftkv and etcd are linearizable: they return the newest acknowledged value."),
        ("mix", "Reads and updates, half of each."),
    ] {
        if compared.iter().any(|compared| compared.load.name == name) {
            let _ = writeln!(out, "<dt>{name}</dt><dd>{meaning}</dd>");
        }
    }
    if compared.iter().any(|compared| compared.load.depth > 1) {
        out += "<dt>64 connections × 16</dt><dd>Each of 64 connections has 16 requests in flight. Without a second number it has \
                one: the next request is sent when the last one is answered.</dd>\n";
    }
    out += "</dl>\n";
    if let Some(Comparison { load, .. }) = compared.first() {
        let _ = writeln!(
            out,
            "<p style=\"margin-top:14px\">The stores run in alternation under the same load generator, which shares their machine. \
             For each run a single store is freshly started, and holds exactly {} keys of {} B with values of {} B when the load \
             begins; only <em>put</em> adds more.</p>",
            grouped(&load.keys.to_string()),
            load.key_bytes,
            load.value_bytes
        );
    }
    out
}

fn about(side: &Side) -> String {
    match side.peer {
        Peer::Raftkv | Peer::RaftkvGrpc | Peer::Etcd => {
            format!("{}: a write is acknowledged once two nodes have synced it to disk.", side.version)
        }
        Peer::Redis => {
            format!("{}: a write is acknowledged once it is synced to disk, and there is no second copy.", side.version)
        }
        Peer::Baseline => "Not a store, but the best case on this machine: three processes that only send the same \
            bytes to each other and sync them to disk, without checking, ordering or keeping anything."
            .to_owned(),
    }
}

/// Renders the table of raftkv's throughput relative to each other store, with one row per load.
fn ratios(compared: &[Comparison], others: &[&Side]) -> String {
    let mut heads = vec!["raftkv per second".to_owned()];
    heads.extend(others.iter().map(|other| format!("× {}", other.peer.name())));
    let mut table = Table::new(&heads.iter().map(String::as_str).collect::<Vec<_>>());
    for comparison in compared {
        let Some(ours) = comparison.sides.first() else { continue };
        let mut figures = vec![ours.series.figure(PER_SECOND)];
        for other in others {
            figures.push(comparison.ratios(other.peer).map_or(Figure::of(&[], 0), |ratios| ratios.figure(PER_SECOND)));
        }
        table.push(&words(&comparison.load), figures);
    }
    let mut out = format!(
        "<p>Higher is better for raftkv; 1 means equally fast. Ratios are computed per round; each cell shows the \
         median, with the range below it.</p>{}",
        table.html()
    );
    if compared.iter().any(|comparison| comparison.warning().is_some()) {
        out += "<p>This virtual machine's host disturbed some runs. Each load below says how many.</p>";
    }
    out
}

fn group(comparison: &Comparison, figure: &str) -> Group {
    let bar = |side: &Side| Bar {
        name: side.peer.name().to_owned(),
        colour: side.peer as usize,
        figure: side.series.figure(figure),
    };
    Group { name: words(&comparison.load), bars: comparison.sides.iter().map(bar).collect() }
}

/// Renders the table, the notes and the charts of one load.
fn load(comparison: &Comparison) -> String {
    let sides = &comparison.sides;
    let mut table = Table::with_columns_for(&comparison.series());
    for (figure, label, unit, digits) in ROWS {
        table.push(label, sides.iter().map(|side| side.series.figure(figure).shown_in(unit, digits)).collect());
    }
    let stored = |side: &Side| Figure::of(side.stored_keys().map(|keys| keys as f64).as_slice(), 0);
    table.push("keys in the store when the load began", sides.iter().map(stored).collect());
    let mut out = table.html();
    out.extend(comparison.notes().iter().map(|note| format!("<p>Note: {note}.</p>")));
    let line = |side: &Side| latency_line(side.peer.name(), side.peer as usize, &side.report.merged().latencies());
    let stages = sides.first().map(|ours| ours.report.stages()).unwrap_or_default();
    out + &latency_charts("Latency of all runs", sides.iter().map(line).collect(), "raftkv's leader", &stages)
}

#[cfg(test)]
mod tests {
    use super::super::tests::comparison;
    use super::*;

    #[test]
    fn terms_and_directions_are_explained_where_they_are_used() {
        let all = [(Peer::Raftkv, 2000), (Peer::Baseline, 4000), (Peer::Etcd, 500)];
        let update = comparison("update:64x16", &all);
        let mut get = comparison("get:64", &[all[0], all[2]]);
        get.left_out = vec![Peer::Baseline];
        let html = page(&[update, get]).body;
        for said in [
            "<dt>baseline</dt><dd>Not a store",
            "64 connections × 16</dt>",
            "Replaces the value of an existing key",
            "Longer bars are better",
            "Shorter bars are better",
            "the thin line extends from the lowest run to the highest",
            "holds exactly 10,000 keys",
            "keys in the store when the load began",
            "baseline is left out: it stores no keys",
            "<td>4.00<small>4.00–<wbr>4.00</small></td>",
        ] {
            assert!(html.contains(said), "{said}: {html}");
        }
        assert!(!html.contains("goal") && !html.contains("NaN") && !html.contains("64x16"), "{html}");
        let alone = page(&[comparison("put:64", &all[..1])]).body;
        assert!(
            !alone.contains("baseline") && !alone.contains("etcd"),
            "what was not measured is not explained: {alone}"
        );
    }

    #[test]
    fn a_page_warns_of_steal_time() {
        let mut put = [comparison("put:64", &[(Peer::Raftkv, 20), (Peer::Etcd, 5)])];
        let page = |compared: &[Comparison]| page(compared).body;
        assert!(!page(&put).contains("disturbed") && !page(&put).contains("repeated"));
        put[0].sides[0].repeats_caused = 3;
        assert!(page(&put).contains("rounds repeated because of steal time: raftkv 3."));
        let etcd = &mut put[0].sides[1];
        etcd.report.runs[0].used.stolen_percent = Some(18.0);
        etcd.series = etcd.report.series("etcd");
        let page = page(&put);
        assert!(page.contains("disturbed some runs") && page.contains("the host disturbed 1 of 4 runs"), "{page}");
    }
}
