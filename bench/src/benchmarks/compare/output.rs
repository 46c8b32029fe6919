//! Text and JSON output of a comparison.

use serde_json::{Value, json};

use super::{Comparison, Side, goals};
use crate::report::{Output, Series, Table, wrap};
use crate::results::{FAILED, FLUSHES, P50, P99, PER_SECOND, RESIDENT, SERVER_CPU};

pub(super) fn output(compared: &[Comparison], with_goals: bool) -> Output {
    let mut sides = compared.iter().flat_map(|comparison| &comparison.sides);
    let mut json = json!({
        "ok": sides.all(|side| side.report.failures() == 0),
        "loads": compared.iter().map(load_json).collect::<Value>(),
    });
    let mut text: String = compared.iter().map(load_text).collect();
    if compared.iter().any(|comparison| comparison.warning().is_some()) {
        text += "disturbed runs distort rates and ratios: raise --retry-budget to repeat them\n";
    }
    if with_goals {
        let goals = goals::check(compared);
        text += &goals.text;
        json["goals"] = goals.json;
    }
    if let Some(Comparison { load, sides, .. }) = compared.iter().max_by_key(|comparison| comparison.sides.len()) {
        text.extend(sides.iter().filter_map(|side| side.peer.caveat(&side.version)).map(|words| wrap("", words)));
        if sides.len() > 1 {
            text += "raftkv is better if the ratio of /s is above 1, or that of p50 or CPU is below 1\n";
        }
        let versions = sides.iter().map(|side| side.version.as_str()).collect::<Vec<_>>().join("; ");
        let method = format!("each run alone after a fresh start, with {} keys; median [min-max]", load.keys);
        text += &wrap("", &format!("{versions}; {method}"));
    }
    Output::new(text, json).with_machine()
}

fn load_text(comparison: &Comparison) -> String {
    let mut text = wrap("", &comparison.load.to_string());
    let columns = [PER_SECOND, P50, P99, SERVER_CPU, RESIDENT, FLUSHES, FAILED];
    text += &Table::by_series(&comparison.series(), &columns).text();
    let ratios: Vec<Series> = comparison.sides.iter().filter_map(|side| comparison.ratios(side.peer)).collect();
    text += &Table::by_series(&ratios, &[PER_SECOND, P50, SERVER_CPU]).text();
    text.extend(comparison.notes().iter().map(|note| wrap("  ", note)));
    text
}

fn load_json(comparison: &Comparison) -> Value {
    let report = |side: &Side| {
        let mut object = side.report.json();
        object["peer"] = side.peer.json_name().into();
        object["version"] = side.version.replacen(side.peer.name(), side.peer.json_name(), 1).into();
        object["stored_keys"] = side.stored_keys().into();
        object["repeats_caused"] = side.repeats_caused.into();
        object
    };
    let ratios = |side: &Side| {
        let ratios = comparison.ratios(side.peer)?;
        let mut object =
            Value::from_iter([PER_SECOND, P50, P99, SERVER_CPU].map(|name| (name, ratios.figure(name).json())));
        object["against"] = side.peer.json_name().into();
        Some(object)
    };
    let Comparison { load, sides, left_out } = comparison;
    json!({
        "load": load.to_string(),
        "peers": sides.iter().map(report).collect::<Value>(),
        "left_out": left_out.iter().map(|peer| peer.json_name()).collect::<Value>(),
        "ratios": (!sides.is_empty()).then(|| sides.iter().filter_map(ratios).collect::<Value>()),
    })
}
