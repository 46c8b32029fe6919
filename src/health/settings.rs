//! Finds the settings that differ between nodes, or await a restart.
//!
//! A node reports a setting as the status counter `setting_KEY`. A value that is no number stands in the counter's
//! name, as in `setting_KEY:VALUE`.

use std::collections::BTreeMap;

use protocol::reply::NodeStatus;

use crate::{Finding, Kind, named};

const SETTING_PREFIX: &str = "setting_";
const RESTART_PREFIX: &str = "restart_for_";

/// The settings whose counters are 0 or 1, with the values that a user writes for those.
const SWITCHES: [(&str, [&str; 2]); 3] = [
    ("cluster-level", ["auto", "hold"]),
    ("redis-flush-db0", ["false", "true"]),
    ("tls-client-certs", ["optional", "required"]),
];

/// The status counter of a setting whose value is text.
pub fn text_setting_counter(key: &str, value: &str) -> (String, u64) {
    (format!("{SETTING_PREFIX}{key}:{value}"), 1)
}

pub(crate) fn is_carrier(counter: &str) -> bool {
    counter.starts_with(SETTING_PREFIX) && counter.contains(':')
}

pub(crate) fn findings(statuses: &[&NodeStatus]) -> Vec<Finding> {
    let mut settings: BTreeMap<String, BTreeMap<String, Vec<u32>>> = BTreeMap::new();
    let mut restarts: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for status in statuses {
        for (name, number) in &status.counters {
            if let Some(name) = name.strip_prefix(SETTING_PREFIX) {
                let (key, value) = key_and_value(name, *number);
                settings.entry(key).or_default().entry(value).or_default().push(status.id.0);
            } else if let Some(name) = name.strip_prefix(RESTART_PREFIX) {
                restarts.entry(name.replace('_', "-")).or_default().push(status.id.0);
            }
        }
    }
    let mut findings = Vec::new();
    for (key, values) in settings.iter().filter(|(_, values)| values.len() > 1) {
        let groups = Vec::from_iter(values.iter().map(|(value, nodes)| format!("{value} on {}", named(nodes))));
        let text = format!("`{key}` differs: {}; give all nodes the same value", groups.join(", but "));
        findings.push(Finding::new(Kind::SettingDiffers, text));
    }
    for (key, nodes) in restarts {
        findings
            .push(Finding { nodes, ..Finding::new(Kind::RestartNeeded, format!("a restart is needed for `{key}`")) });
    }
    findings
}

/// Decodes a counter, whose `name` is without the prefix.
fn key_and_value(name: &str, number: u64) -> (String, String) {
    if let Some((key, text)) = name.split_once(':') {
        return (key.replace('_', "-"), text.to_owned());
    }
    let key = name.replace('_', "-");
    let value = match SWITCHES.iter().find(|(switch, _)| *switch == key) {
        Some((_, words)) => words[usize::from(number > 0)].to_owned(),
        None => number.to_string(),
    };
    (key, value)
}

#[cfg(test)]
mod tests {
    use protocol::NodeId;

    use super::*;

    #[test]
    fn a_difference_names_the_values() {
        let status = |id, bytes, witness| {
            let counters = vec![("setting_key_bytes_max".to_owned(), bytes), text_setting_counter("witness", witness)];
            NodeStatus { id: NodeId(id), counters, ..NodeStatus::default() }
        };
        let found = findings(&[&status(0, 64, "s3://a_b/c"), &status(1, 99, "none"), &status(2, 64, "none")]);
        let expected = [
            "`key-bytes-max` differs: 64 on nodes 0, 2, but 99 on node 1; give all nodes the same value",
            "`witness` differs: none on nodes 1, 2, but s3://a_b/c on node 0; give all nodes the same value",
        ];
        assert_eq!(Vec::from_iter(found.iter().map(|finding| &finding.text)), expected);
    }
}
