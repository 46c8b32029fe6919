//! The recent events of a node: elections, membership changes, snapshots, stalls, a full store, the witness, times
//! alone, and the outages of its peers.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use base::time::Span;
use diagnostics::{Event, EventKind, Outage};
use engine::replica::Published;
use protocol::NodeId;
use protocol::configuration::Configuration;

use crate::limits::diagnostics::EVENTS_MAX;
use crate::system;

/// Events are rare, and the lock is held only to copy them.
#[derive(Default)]
pub(in crate::runtime) struct Events {
    events: Mutex<VecDeque<Event>>,
    outages: Mutex<Vec<Outage>>,
}

/// The lasting conditions of a node whose beginning and end are events.
#[derive(Clone, Copy, Default)]
pub(in crate::runtime) struct Conditions {
    is_stalled: bool,
    is_short_of_space: bool,
    is_full: bool,
}

impl Events {
    /// Records an event. The dashboard shows the events of all nodes together, and equal texts once, so a text must name the nodes that it is about.
    pub(in crate::runtime) fn add(&self, kind: EventKind, text: String) {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        if events.len() == EVENTS_MAX {
            // Frequent snapshots must not push out the rarer events.
            let count = |kind| events.iter().filter(|event| event.kind == kind).count();
            let oldest_of_commonest_kind = (0..EVENTS_MAX).rev().max_by_key(|position| count(events[*position].kind));
            events.remove(oldest_of_commonest_kind.unwrap_or(0));
        }
        events.push_back(Event { at_ms: system::wall_clock_ms(), kind, text });
    }

    pub(in crate::runtime) fn add_member_changes(&self, before: &Configuration, after: &Configuration) {
        member_changes(before, after).for_each(|text| self.add(EventKind::Member, text));
    }

    /// Records the conditions of node `own` that have begun or ended since `known`, and updates that.
    pub(in crate::runtime) fn add_changes(&self, known: &mut Conditions, own: NodeId, published: &Published) {
        let update = |was: &mut bool, is: bool, subject: &str, [begun, ended]: [&str; 2]| {
            if std::mem::replace(was, is) != is {
                let (kind, words) = if is { (EventKind::Down, begun) } else { (EventKind::Up, ended) };
                self.add(kind, format!("{subject} {words}"));
            }
        };
        let node = format!("node {own}");
        let disk = published.disk();
        let is_full = published.is_state_full() || published.is_memory_full();
        update(&mut known.is_stalled, disk.is_stalled, &node, ["is stalled", "is no longer stalled"]);
        let of_space = ["is short of disk space", "has enough disk space again"];
        update(&mut known.is_short_of_space, disk.is_short_of_space, &node, of_space);
        update(&mut known.is_full, is_full, "the store", ["is full", "is no longer full"]);
    }

    /// Records that contact with a peer was lost `ago`, unless that is known already.
    pub(in crate::runtime) fn begin_outage(&self, NodeId(peer): NodeId, ago: Span, is_silent: bool) {
        let mut outages = self.outages.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = outages.iter_mut().find(|outage| outage.peer == peer && outage.until_ms.is_none()) {
            open.is_silent &= is_silent;
            return;
        }
        if outages.len() == EVENTS_MAX {
            // A flapping connection must not push out the start of an outage that still lasts.
            let oldest_ended = outages.iter().position(|outage| outage.until_ms.is_some());
            outages.remove(oldest_ended.unwrap_or(0));
        }
        let since_ms = system::wall_clock_ms().saturating_sub(ago.as_millis());
        outages.push(Outage { peer, since_ms, until_ms: None, is_silent });
    }

    pub(in crate::runtime) fn end_outage(&self, NodeId(peer): NodeId) {
        let mut outages = self.outages.lock().unwrap_or_else(PoisonError::into_inner);
        for outage in outages.iter_mut().filter(|outage| outage.peer == peer) {
            outage.until_ms.get_or_insert_with(system::wall_clock_ms);
        }
    }

    pub(in crate::runtime) fn outages(&self) -> Vec<Outage> {
        self.outages.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(in crate::runtime) fn since(&self, at_ms: u64) -> Vec<Event> {
        self.events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .filter(|event| event.at_ms >= at_ms)
            .cloned()
            .collect()
    }
}

fn member_changes<'a>(before: &'a Configuration, after: &'a Configuration) -> impl Iterator<Item = String> + 'a {
    let changed = after.members().filter_map(|member| {
        let id = member.id;
        Some(match before.member(id) {
            None => format!("node {id} joined as a learner"),
            Some(former) if former.incarnation != member.incarnation => format!("node {id} has a new data directory"),
            Some(_) if after.is_voter(id) && !before.is_voter(id) => format!("node {id} became a voter"),
            Some(former) if former != member => format!("node {id} moved to {}", member.client_address),
            Some(_) => return None,
        })
    });
    let removed = before.members().filter(|member| after.member(member.id).is_none());
    changed.chain(removed.map(|member| format!("node {} was removed", member.id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_events_do_not_push_out_rare_ones() {
        let events = Events::default();
        events.add(EventKind::Election, "rare".to_owned());
        (0..3 * EVENTS_MAX).for_each(|number| events.add(EventKind::Snapshot, number.to_string()));
        events.add(EventKind::Election, "new".to_owned());
        let kept = events.since(0);
        assert_eq!((kept.len(), &*kept[0].text, &*kept[EVENTS_MAX - 2].text), (EVENTS_MAX, "rare", "299"));
    }
}
