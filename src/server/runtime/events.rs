//! The recent events of a node: elections, membership changes, snapshots and lost connections.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use diagnostics::{Event, EventKind};
use engine::limits::diagnostics::EVENTS_MAX;
use protocol::configuration::Configuration;

use crate::system;

/// Events are rare, and the lock is held only to copy them.
#[derive(Default)]
pub(super) struct Events(Mutex<VecDeque<Event>>);

impl Events {
    /// Records an event. The dashboard shows the events of all nodes together, and equal texts once, so a text must name the nodes that it is about.
    pub(super) fn add(&self, kind: EventKind, text: String) {
        let mut events = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if events.len() == EVENTS_MAX {
            // A flapping connection must not push out the rarer events.
            let count = |kind| events.iter().filter(|event| event.kind == kind).count();
            let oldest_of_commonest_kind = (0..EVENTS_MAX).rev().max_by_key(|position| count(events[*position].kind));
            events.remove(oldest_of_commonest_kind.unwrap_or(0));
        }
        events.push_back(Event { at_ms: system::wall_clock_ms(), kind, text });
    }

    pub(super) fn add_member_changes(&self, before: &Configuration, after: &Configuration) {
        member_changes(before, after).for_each(|text| self.add(EventKind::Member, text));
    }

    pub(super) fn since(&self, at_ms: u64) -> Vec<Event> {
        self.0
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
        (0..3 * EVENTS_MAX).for_each(|number| events.add(EventKind::Connection, number.to_string()));
        events.add(EventKind::Election, "new".to_owned());
        let kept = events.since(0);
        assert_eq!((kept.len(), &*kept[0].text, &*kept[EVENTS_MAX - 2].text), (EVENTS_MAX, "rare", "299"));
    }
}
