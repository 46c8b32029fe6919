//! The HTML report of a comparison. Its readers may not know this load generator, so terms are explained where they are used.

use std::fmt::Write as _;

use super::bars::{self, Bar, Group};
use super::lines::Line;
use super::scale::grouped;
use super::{escaped, percentile_plot, percentile_points, stages, Page};
use crate::compare::{ratio, Comparison, Side};
use crate::figure::Figure;
use crate::load::Load;
use crate::peers::Peer;
use crate::report::{Report, Run};

/// A plotted metric: its title, a note on which direction is better, and the function that extracts it from a run.
type Plotted = (&'static str, &'static str, fn(&Run) -> f64);

const PLOTTED: [Plotted; 3] = [
    ("Throughput, requests per second", "Longer bars are better.", Run::per_second),
    ("Median latency, microseconds", "Shorter bars are better.", |run| run.measured.percentile_us(50.0)),
    (
        "CPU time of all servers per request, microseconds",
        "Shorter bars are better. The servers and the load generator share this machine's cores.",
        |run| run.server_cpu_us().unwrap_or(0.0),
    ),
];

impl Page {
    /// Adds a comparison: the setup, the ratios, bar charts of all loads, and a section for each load.
    pub(crate) fn comparison(mut self, compared: &[Comparison]) -> Page {
        self.body += &introduction(compared);
        self.body += &ratios(compared);
        for (title, direction, figure) in PLOTTED {
            let groups: Vec<Group> = compared.iter().map(|compared| group(compared, figure)).collect();
            let range = match compared.iter().any(|compared| compared.load.repeats > 1) {
                true => " The bar is the median of all runs; the thin line extends from the lowest run to the highest.",
                false => "",
            };
            let _ = writeln!(
                self.body,
                "<section><h2>{title}</h2><p>{direction}{range} Each load has its own scale.</p>{}</section>",
                bars::html(&groups)
            );
        }
        compared.iter().for_each(|compared| self.body += &load(compared));
        self
    }
}

/// Describes a load, such as `update, 64 connections × 16`.
fn words(load: &Load) -> String {
    let Load { name, connections, depth, .. } = load;
    match (connections, depth) {
        (1, 1) => format!("{name}, 1 connection"),
        (_, 1) => format!("{name}, {connections} connections"),
        _ => format!("{name}, {connections} connections × {depth}"),
    }
}

fn introduction(compared: &[Comparison]) -> String {
    let mut out = String::from("<section><h2>What is compared</h2><dl>\n");
    let mut seen = Vec::new();
    for side in compared.iter().flat_map(|compared| &compared.sides).filter(|side| side.peer != Peer::Baseline) {
        if !seen.contains(&side.peer) {
            seen.push(side.peer);
            let caveat = side.peer.caveat(&side.version).map_or(String::new(), |words| format!(" Note: {words}."));
            let _ = writeln!(out, "<dt>{}</dt><dd>{}</dd>", side.peer.name(), escaped(&(about(side) + &caveat)));
        }
    }
    if compared.iter().flat_map(|compared| &compared.sides).any(|side| side.peer == Peer::Baseline) {
        out += "<dt>baseline</dt><dd>Not a store, but the best case on this machine: three processes that only send the same bytes to \
                each other and sync them to disk, without checking, ordering or keeping anything.</dd>\n";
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
            grouped(load.keys as f64, 0),
            load.key_bytes,
            load.value_bytes
        );
    }
    out + "</section>\n"
}

fn about(side: &Side) -> String {
    match side.peer {
        Peer::Raftkv | Peer::RaftkvGrpc | Peer::Etcd => {
            format!("{}: a write is acknowledged once two nodes have synced it to disk.", side.version)
        }
        Peer::Redis => {
            format!("{}: a write is acknowledged once it is synced to disk, and there is no second copy.", side.version)
        }
        Peer::Baseline => side.version.clone(),
    }
}

/// Renders the table of raftkv's throughput relative to each other store, with one row per load.
fn ratios(compared: &[Comparison]) -> String {
    let mut others: Vec<Peer> = Vec::new();
    for side in compared.iter().flat_map(|compared| compared.sides.iter().skip(1)) {
        if !others.contains(&side.peer) {
            others.push(side.peer);
        }
    }
    if others.is_empty() {
        return String::new();
    }
    let heads: String = others.iter().map(|peer| format!("<th>× {}</th>", peer.name())).collect();
    let mut out = format!(
        "<section><h2>raftkv's throughput relative to the other stores</h2><p>Higher is better for raftkv; 1 means equally fast. Ratios are computed \
         per round; each cell shows the median, with the range below it.</p>\
         <div class=\"scroll\"><table><tr><th></th><th>raftkv per second</th>{heads}</tr>\n"
    );
    for Comparison { load, sides, .. } in compared {
        let Some(ours) = sides.first() else { continue };
        let against = |peer: &Peer| {
            let theirs = sides.iter().find(|side| side.peer == *peer);
            cell(theirs.map(|theirs| ratio(&ours.report, &theirs.report, Run::per_second)), 2)
        };
        let cells: String = others.iter().map(against).collect();
        let per_second = grouped(ours.report.per_second(), 0);
        let _ = writeln!(out, "<tr><td>{}</td><td>{per_second}</td>{cells}</tr>", escaped(&words(load)));
    }
    out += "</table></div>";
    if compared.iter().any(|compared| compared.warning().is_some()) {
        out += "<p>This virtual machine's host disturbed some runs. Each load below says how many.</p>";
    }
    out + "</section>\n"
}

fn group(compared: &Comparison, figure: fn(&Run) -> f64) -> Group {
    let bar = |side: &Side| Bar {
        name: side.peer.name().to_owned(),
        colour: side.peer as usize,
        figure: side.report.figure(figure),
    };
    Group { name: words(&compared.load), bars: compared.sides.iter().map(bar).collect() }
}

/// Renders the section for one load.
fn load(compared @ Comparison { load, sides, left_out }: &Comparison) -> String {
    let mut out = format!("<section><h2>{}</h2>", escaped(&words(load)));
    out += &table(sides);
    out.extend(compared.repeated().into_iter().chain(compared.warning()).map(|words| format!("<p>Note: {words}.</p>")));
    for peer in left_out {
        let why = match peer {
            Peer::Baseline => "it stores no keys to read",
            _ => "it does not support this load",
        };
        let _ = writeln!(out, "<p>{} is left out: {why}.</p>", peer.name());
    }
    let line = |side: &Side| {
        let points = percentile_points(&side.report.merged());
        Line { name: side.peer.name().to_owned(), colour: side.peer as usize, points }
    };
    out += "<div class=\"sides\">";
    out += &percentile_plot("Latency of all runs", sides.iter().map(line).collect());
    if let Some(side) = sides.iter().find(|side| !side.report.stages().each().is_empty()) {
        out += &stages::html(&format!("{}'s leader", side.peer.name()), &side.report.stages().each());
    }
    out + "</div></section>\n"
}

/// A table row: its title, its decimal places, and the function that extracts its value.
type Row = (&'static str, usize, fn(&Report) -> Option<Figure>);

const ROWS: [Row; 9] = [
    ("requests per second", 0, |report| Some(report.figure(Run::per_second))),
    ("median latency, ms", 2, |report| Some(latency_ms(report, 50.0))),
    ("99 % are faster than, ms", 2, |report| Some(latency_ms(report, 99.0))),
    ("99.9 % are faster than, ms", 2, |report| Some(latency_ms(report, 99.9))),
    ("server CPU time per request, µs", 1, |report| report.figure_if_known(Run::server_cpu_us)),
    ("load generator CPU time per request, µs", 1, |report| Some(report.figure(Run::driver_cpu_us))),
    ("memory of the largest server, MB", 0, |report| report.figure_if_known(|run| Some(run.resident_bytes()? / 1e6))),
    ("disk flushes per request", 4, |report| report.figure_if_known(Run::flushes)),
    ("steal time (CPU time taken by the host), %", 1, |report| report.figure_if_known(|run| run.used.stolen_percent)),
];

fn latency_ms(report: &Report, percentile: f64) -> Figure {
    report.figure(|run| run.measured.percentile_us(percentile) / 1e3)
}

fn table(sides: &[Side]) -> String {
    let heads: String = sides.iter().map(|side| format!("<th>{}</th>", side.peer.name())).collect();
    let mut out = format!("<div class=\"scroll\"><table><tr><th></th>{heads}</tr>\n");
    for (title, digits, figure) in ROWS {
        let cells: String = sides.iter().map(|side| cell(figure(&side.report), digits)).collect();
        let _ = writeln!(out, "<tr><td>{title}</td>{cells}</tr>");
    }
    let stored = |side: &Side| {
        side.stored_keys.map_or("<td></td>".into(), |keys| format!("<td>{}</td>", grouped(keys as f64, 0)))
    };
    let stored: String = sides.iter().map(stored).collect();
    let _ = writeln!(out, "<tr><td>keys in the store when the load began</td>{stored}</tr>");
    out + "</table></div>\n"
}

/// Renders a table cell with the median and, for several runs, the range below it.
fn cell(figure: Option<Figure>, digits: usize) -> String {
    let Some(Figure { median, min, max, count }) = figure else { return "<td></td>".to_owned() };
    let [median, min, max] = [median, min, max].map(|figure| grouped(figure, digits));
    let range = if count > 1 { format!("<small>{min}–<wbr>{max}</small>") } else { String::new() };
    format!("<td>{median}{range}</td>")
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::*;
    use crate::measured::Measured;
    use crate::process::Usage;
    use crate::workload::{Kind, Mix};

    fn compared(name: &str, kind: Kind, depth: u32, peers: &[(Peer, u32)]) -> Comparison {
        let load = Load { connections: 64, depth, repeats: 2, ..Load::of(name, Mix::only(kind)) };
        let run = |count: u32| {
            let mut measured = Measured::default();
            (0..count).for_each(|_| measured.succeeded(kind, Duration::from_micros(500), false));
            Run { elapsed: Duration::from_secs(1), measured, used: Usage::default() }
        };
        let side = |(peer, count): &(Peer, u32)| Side {
            peer: *peer,
            version: format!("{} 1.0", peer.name()),
            report: Report { load: load.clone(), runs: vec![run(*count), run(count * 2)] },
            stored_keys: (*peer != Peer::Baseline).then_some(10_000),
            repeats_caused: 0,
        };
        Comparison { sides: peers.iter().map(side).collect(), left_out: vec![], load }
    }

    #[test]
    fn terms_and_directions_are_explained_where_they_are_used() {
        let all = [(Peer::Raftkv, 2000), (Peer::Baseline, 4000), (Peer::Etcd, 500)];
        let update = compared("update", Kind::Update, 16, &all);
        let mut get = compared("get", Kind::Read, 1, &[all[0], all[2]]);
        get.left_out = vec![Peer::Baseline];
        let page = Page::new("t", Path::new(".")).comparison(&[update, get]).body;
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
            assert!(page.contains(said), "{said}: {page}");
        }
        assert!(!page.contains("goal") && !page.contains("NaN") && !page.contains("64x16"), "{page}");
        let alone = Page::new("t", Path::new(".")).comparison(&[compared("put", Kind::Create, 1, &all[..1])]).body;
        assert!(
            !alone.contains("baseline") && !alone.contains("etcd"),
            "what was not measured is not explained: {alone}"
        );
    }

    #[test]
    fn a_page_warns_of_steal_time() {
        let mut put = [compared("put", Kind::Create, 1, &[(Peer::Raftkv, 20), (Peer::Etcd, 5)])];
        let page = |compared: &[Comparison]| Page::new("t", Path::new(".")).comparison(compared).body;
        assert!(!page(&put).contains("disturbed") && !page(&put).contains("repeated"));
        put[0].sides[0].repeats_caused = 3;
        assert!(page(&put).contains("rounds repeated because of steal time: raftkv 3."));
        put[0].sides[1].report.runs[0].used.stolen_percent = Some(18.0);
        let page = page(&put);
        assert!(page.contains("disturbed some runs") && page.contains("the host disturbed 1 of 4 runs"), "{page}");
    }
}
