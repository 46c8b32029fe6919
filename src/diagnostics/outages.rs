//! Turns what each node has noticed about its peers into one event per failure (C-144).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Event, EventKind, NodeOverview};

/// Nodes notice one failure at different times, and their clocks differ.
const TOLERANCE_MS: u64 = 500;

/// A time in which one node had no contact with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub peer: u32,
    pub since_ms: u64,
    /// `None` while it lasts.
    pub until_ms: Option<u64>,
    /// The connection stayed open, but the peer did not answer.
    pub is_silent: bool,
}

/// An outage with the node that has noticed it.
type Noticed = (u32, Outage);

/// Returns the events of all outages, by the clock `now_ms`, and sets `down_since_ms` of the nodes that give no report.
pub fn judge_outages(nodes: &mut [NodeOverview], now_ms: u64) -> Vec<Event> {
    let noticed = noticed_by_all(nodes, now_ms);
    let mut events = Vec::new();
    let mut failures: Vec<Outage> = Vec::new();
    for &(observer, outage) in &noticed {
        if is_cut_off(&noticed, observer, outage) && !was_down(nodes, outage, now_ms) {
            continue;
        }
        let is_mutual = lost_during(&noticed, outage.peer, outage).contains(&observer);
        if is_mutual && !is_cut_off(&noticed, outage.peer, outage) {
            events.extend(link_events(observer, outage).filter(|_| observer < outage.peer));
            continue;
        }
        let outage = Outage { is_silent: outage.is_silent || is_mutual, ..outage };
        match failures.iter_mut().rfind(|failure| failure.peer == outage.peer && failure.overlaps(outage)) {
            Some(failure) => failure.extend(outage),
            None => failures.push(outage),
        }
    }
    for failure in failures {
        let node = nodes.iter_mut().find(|node| node.id == failure.peer).expect("outages of others were left out");
        if failure.until_ms.is_none() && node.role == "down" {
            node.down_since_ms = Some(failure.since_ms);
        }
        events.extend(failure_events(failure));
    }
    events
}

/// The outages of members, oldest first.
fn noticed_by_all(nodes: &[NodeOverview], now_ms: u64) -> Vec<Noticed> {
    let mut noticed = Vec::new();
    for (observer, details) in nodes.iter().filter_map(|node| Some((node.id, node.details.as_ref()?))) {
        let shift = |ms: u64| ms.saturating_add_signed(crate::skew_ms(now_ms, details.now_ms));
        for outage in details.outages.iter().filter(|outage| nodes.iter().any(|node| node.id == outage.peer)) {
            noticed.push((
                observer,
                Outage { since_ms: shift(outage.since_ms), until_ms: outage.until_ms.map(shift), ..*outage },
            ));
        }
    }
    noticed.sort_by_key(|(_, outage)| outage.since_ms);
    noticed
}

/// The peers that `node` had lost at some time during `outage`.
fn lost_during(noticed: &[Noticed], node: u32, outage: Outage) -> BTreeSet<u32> {
    let lost = noticed.iter().filter(|(observer, other)| *observer == node && other.overlaps(outage));
    lost.map(|(_, other)| other.peer).collect()
}

/// If two nodes have lost each other, both were running. The one that has lost more peers is taken to be cut off.
fn is_cut_off(noticed: &[Noticed], node: u32, outage: Outage) -> bool {
    let own = lost_during(noticed, node, outage);
    let mut of_peers = own.iter().map(|peer| lost_during(noticed, *peer, outage));
    of_peers.any(|theirs| theirs.contains(&node) && theirs.len() < own.len())
}

/// Whether the peer is known to have been down, because it has started since or gives no report.
fn was_down(nodes: &[NodeOverview], outage: Outage, now_ms: u64) -> bool {
    nodes.iter().any(|node| node.id == outage.peer && now_ms.saturating_sub(node.uptime_ms) > outage.since_ms)
}

fn failure_events(Outage { peer, since_ms, until_ms, is_silent }: Outage) -> impl Iterator<Item = Event> {
    let text = if is_silent { format!("node {peer} hangs or is cut off") } else { format!("node {peer} is down") };
    let end = until_ms.map(|at_ms| {
        let text = format!("node {peer} is back after {}", duration(at_ms.saturating_sub(since_ms)));
        Event { at_ms, kind: EventKind::Up, text }
    });
    std::iter::once(Event { at_ms: since_ms, kind: EventKind::Down, text }).chain(end)
}

fn link_events(observer: u32, outage: Outage) -> impl Iterator<Item = Event> {
    let event = move |at_ms, what| Event {
        at_ms,
        kind: EventKind::Connection,
        text: format!("nodes {observer} and {} {what}", outage.peer),
    };
    let end = outage.until_ms.map(|at_ms| event(at_ms, "are connected again"));
    std::iter::once(event(outage.since_ms, "lost their connection")).chain(end)
}

fn duration(ms: u64) -> String {
    match ms.div_ceil(1_000) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

impl Outage {
    fn overlaps(self, other: Outage) -> bool {
        let begins_in = |one: Outage, other: Outage| {
            other.until_ms.is_none_or(|until_ms| one.since_ms <= until_ms.saturating_add(TOLERANCE_MS))
        };
        begins_in(self, other) && begins_in(other, self)
    }

    /// Adds a later observation of the same failure. A closed connection says more than silence.
    fn extend(&mut self, later: Outage) {
        self.until_ms = self.until_ms.zip(later.until_ms).map(|(own, other)| own.max(other));
        self.is_silent &= later.is_silent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeDetails;

    const NOW_MS: u64 = 100_000;

    /// Each entry is the observer, the peer, the start and the end in seconds, and whether the peer was silent. Nodes
    /// in `down` give no report.
    fn judged(down: &[u32], noticed: &[(u32, u32, u64, Option<u64>, bool)]) -> (Vec<String>, Vec<Option<u64>>) {
        let node = |id: u32| {
            let outage = |&(_, peer, since, until, is_silent): &(u32, u32, u64, Option<u64>, bool)| Outage {
                peer,
                since_ms: since * 1_000,
                until_ms: until.map(|until| until * 1_000),
                is_silent,
            };
            let outages = noticed.iter().filter(|one| one.0 == id).map(outage).collect();
            let details =
                (!down.contains(&id)).then(|| NodeDetails { now_ms: NOW_MS, outages, ..NodeDetails::default() });
            let (role, uptime_ms) = if details.is_some() { ("follower", NOW_MS) } else { ("down", 0) };
            NodeOverview { id, role, uptime_ms, details, ..NodeOverview::default() }
        };
        let mut nodes: Vec<_> = (0..3).map(node).collect();
        let events = judge_outages(&mut nodes, NOW_MS);
        let lines = events.iter().map(|event| format!("{} {}", event.at_ms / 1_000, event.text)).collect();
        (lines, nodes.iter().map(|node| node.down_since_ms).collect())
    }

    #[test]
    fn a_death_is_one_line_however_many_nodes_notice_it_c144() {
        let deaths = [
            (1, 0, 10, Some(22), false),
            (2, 0, 11, Some(21), false),
            (1, 0, 50, None, false),
            (2, 0, 50, None, false),
        ];
        let (lines, down_since) = judged(&[0], &deaths);
        assert_eq!(lines, ["10 node 0 is down", "22 node 0 is back after 12 s", "50 node 0 is down"]);
        assert_eq!(down_since, [Some(50_000), None, None]);
    }

    #[test]
    fn a_node_that_was_cut_off_does_not_accuse_the_others_c144() {
        let partition = [(0, 2, 10, Some(30), true), (2, 0, 11, Some(30), false), (2, 1, 11, Some(30), true)];
        let (lines, _) = judged(&[], &[&partition[..], &[(1, 2, 20, Some(30), false)]].concat());
        assert_eq!(lines, ["10 node 2 hangs or is cut off", "30 node 2 is back after 20 s"]);
        // A follower has no reason to ask another follower, so it may notice nothing.
        assert_eq!(judged(&[], &partition).0, lines);
    }

    #[test]
    fn one_broken_link_blames_neither_end_and_a_removed_node_is_not_down_c144() {
        let (lines, _) = judged(&[], &[(0, 1, 10, None, false), (1, 0, 10, None, false), (2, 7, 5, None, false)]);
        assert_eq!(lines, ["10 nodes 0 and 1 lost their connection"]);
    }
}
