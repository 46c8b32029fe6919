//! Text and JSON output of a comparison.

use std::path::Path;

use serde_json::{json, Value};

use super::{ratio, Comparison, Side};
use crate::figure::Figure;
use crate::goals;
use crate::report::Run;

/// Formats the comparison as text, including the check against the performance goals if `with_goals` is set.
pub(super) fn as_text(compared: &[Comparison], with_goals: bool) -> String {
    let mut text = String::new();
    for one @ Comparison { load, sides, left_out } in compared {
        text += &format!("{load}\n");
        text += &format!(
            "  {:<9} {:>26} {:>24} {:>12} {:>20} {:>8} {:>10} {:>10}\n",
            "", "/s", "p50 us", "p99 us", "CPU us/op", "RSS MB", "flushes/op", "failed"
        );
        sides.iter().for_each(|side| text += &line(side));
        for peer in left_out {
            text += &format!("  {:<9} {:>26}: it does not support this load\n", peer.name(), "left out");
        }
        text.extend(one.repeated().into_iter().chain(one.warning()).map(|words| format!("  {words}\n")));
        let Some((ours, others)) = sides.split_first() else { continue };
        for theirs in others {
            text += &format!(
                "  raftkv / {}: throughput {}, p50 {}, CPU {}\n",
                theirs.peer.name(),
                ratio(&ours.report, &theirs.report, Run::per_second).short(2),
                ratio(&ours.report, &theirs.report, |run| run.measured.percentile_us(50.0)).short(2),
                ratio(&ours.report, &theirs.report, |run| run.server_cpu_us().unwrap_or(0.0)).short(3),
            );
        }
    }
    if compared.iter().any(|one| one.warning().is_some()) {
        text += "disturbed runs distort rates and ratios: raise --retry-budget to repeat them\n";
    }
    if with_goals {
        text += &goals::as_text(compared);
    }
    if let Some(Comparison { load, sides, .. }) = compared.iter().max_by_key(|compared| compared.sides.len()) {
        let versions: Vec<&str> = sides.iter().map(|side| side.version.as_str()).collect();
        for side in sides {
            text += &side.peer.caveat(&side.version).map_or(String::new(), |words| format!("{words}\n"));
        }
        if sides.len() > 1 {
            text += "raftkv is better if the throughput ratio is above 1, or the p50 or CPU ratio is below 1\n";
        }
        text += &format!(
            "{}; each run alone after a fresh start, with {} keys; median [min-max]; {}\n",
            versions.join("; "),
            load.keys,
            crate::machine::description_with_limits(Path::new("."))
        );
    }
    text
}

fn line(Side { peer, report, .. }: &Side) -> String {
    let known = |figure: Option<Figure>, digits| figure.map_or("-".to_owned(), |figure| figure.short(digits));
    format!(
        "  {:<9} {:>26} {:>24} {:>12.0} {:>20} {:>8.0} {:>10.4} {:>10}\n",
        peer.name(),
        report.figure(Run::per_second).short(0),
        report.figure(|run| run.measured.percentile_us(50.0)).short(0),
        report.percentile_us(99.0),
        known(report.figure_if_known(Run::server_cpu_us), 1),
        report.figure_if_known(Run::resident_bytes).map_or(0.0, |figure| figure.median / 1e6),
        report.figure_if_known(Run::flushes).map_or(0.0, |figure| figure.median),
        report.failures(),
    )
}

pub(super) fn as_json(compared: &[Comparison], with_goals: bool) -> Value {
    let failed: u64 = compared.iter().flat_map(|compared| &compared.sides).map(|side| side.report.failures()).sum();
    let mut object = json!({
        "ok": failed == 0,
        "machine": crate::machine::description(Path::new(".")),
        "limits": crate::limits::summary::as_json(Path::new(".")),
        "loads": compared.iter().map(load_json).collect::<Vec<_>>(),
    });
    if with_goals {
        object["goals"] = goals::as_json(compared);
    }
    object
}

fn load_json(Comparison { load, sides, left_out }: &Comparison) -> Value {
    let reports = sides.iter().map(|Side { peer, version, report, stored_keys, repeats_caused }| {
        let mut object = report.as_json();
        object["peer"] = peer.json_name().into();
        object["version"] = version.replacen(peer.name(), peer.json_name(), 1).into();
        object["stored_keys"] = (*stored_keys).into();
        object["repeats_caused"] = (*repeats_caused).into();
        object
    });
    let ratios = sides.split_first().map(|(Side { report: ours, .. }, others)| {
        let ratios = others.iter().map(|Side { peer, report: theirs, .. }| {
            json!({
                "against": peer.json_name(),
                "per_second": ratio(ours, theirs, Run::per_second).json(),
                "p50": ratio(ours, theirs, |run| run.measured.percentile_us(50.0)).json(),
                "p99": ratio(ours, theirs, |run| run.measured.percentile_us(99.0)).json(),
                "server_cpu_us_per_op": ratio(ours, theirs, |run| run.server_cpu_us().unwrap_or(0.0)).json(),
            })
        });
        ratios.collect::<Vec<_>>()
    });
    let left_out: Vec<&str> = left_out.iter().map(|peer| peer.json_name()).collect();
    json!({
        "load": load.to_string(), "peers": reports.collect::<Vec<_>>(), "left_out": left_out, "ratios": ratios,
    })
}
