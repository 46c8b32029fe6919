//! Asks a node for the reports behind `usage`, `top`, `clients`, `doctor` and the lists of locks and leases.

use base::exit_code;
use client::Client;
use diagnostics::{FromJson, Missing, Query, ToJson};
use protocol::reply::Role;
use serde_json::Value;

use crate::args::Globals;
use crate::cluster::status;
use crate::output;
use crate::output::report::Report;
use crate::text;

/// The node that a command asks. That node asks the others if a report is about the whole cluster.
pub struct Source<'c> {
    pub client: &'c mut Client,
    pub address: String,
}

impl<'c> Source<'c> {
    /// Chooses the only endpoint, or else the node with the newest state. Among equals it prefers a follower, which has less work.
    pub fn choose(client: &'c mut Client, globals: &Globals) -> Result<Source<'c>, Report> {
        if let [only] = globals.given_endpoints().as_slice() {
            return Ok(Source { client, address: only.clone() });
        }
        let nodes = status::ask_all(client, "status")?;
        let answers = nodes.iter().filter_map(|node| Some((node.status.as_ref().ok()?, &node.address)));
        let best = answers.max_by_key(|(status, _)| (status.applied_index, status.role != Role::Leader));
        Ok(Source { client, address: best.expect("some node has answered").1.clone() })
    }

    pub fn ask<T: FromJson>(&mut self, query: &Query) -> Result<T, Report> {
        let answer = self.client.diagnostics(&self.address, &query.to_string());
        let json = answer.map_err(|error| Report::of(&error, "report"))?;
        let unreadable = |error| format!("the report of the node at {} cannot be read: {error}", self.address);
        T::from_json(&json).map_err(|error| {
            Report::new("UNSUPPORTED", exit_code::OTHER, unreadable(error), "use the same version as the node")
        })
    }
}

/// Converts a report to the output of `-o json`.
pub(crate) fn as_json(report: &impl ToJson) -> Value {
    let mut object: Value = report.to_json().parse().expect("it was just written as JSON");
    object["ok"] = true.into();
    object
}

pub(crate) fn describe(Missing { node, why }: &Missing) -> String {
    format!("node {node} is left out: {}", text::printable(why))
}

pub(crate) fn note_missing(globals: &Globals, missing: &[Missing]) {
    missing.iter().for_each(|missing| output::note(globals, &describe(missing)));
}

pub(crate) fn micros(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} us"),
        1_000..1_000_000 => format!("{:.1} ms", us as f64 / 1e3),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_get_units() {
        assert_eq!([999, 1_250, 2_000_000].map(micros), ["999 us", "1.2 ms", "2.0 s"]);
    }
}
