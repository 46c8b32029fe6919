//! The watches of the API servers, and the check that each delivers every write once, in order and with the value
//! before.

use etcd_wire::messages::{Event, EventType, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse};
use net::grpc::{Status, printable};

use super::tally::Tally;
use crate::kubernetes::objects::{Slot, Slots, Stamp, slot_of};
use crate::kubernetes::plan::{Action, RESOURCES, Resource};
use crate::messages::revision_in;

/// One API server's watch of one resource.
pub(super) struct Watcher {
    server: usize,
    /// `None` for a resource without objects.
    resource: Option<Resource>,
    pub(super) stream: Option<u32>,
    pub(super) stage: Stage,
    /// The revision up to which all events have arrived. After a cancellation it is 0, and the watch starts anew.
    pub(super) revision: i64,
    /// When the write of the last event was due.
    pub(super) last_due: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Wanted,
    Requested,
    Created,
}

impl Watcher {
    /// Creates the watcher of a connection, which begins after `revision`.
    pub(super) fn new(line: usize, revision: i64) -> Watcher {
        let resource = Resource::ALL.get(line % RESOURCES).copied();
        Watcher { server: line / RESOURCES, resource, stream: None, stage: Stage::Wanted, revision, last_due: 0 }
    }

    /// Appends the request for a watch of this range, with the options of an API server.
    pub(super) fn put_request(&self, (first, end): &(Vec<u8>, Vec<u8>), out: &mut Vec<u8>) {
        let start = if self.revision == 0 { 0 } else { self.revision + 1 };
        let create = WatchCreateRequest::build(|create| {
            create.key(first).range_end(end).start_revision(start).prev_kv(true).progress_notify(true)
        });
        WatchRequest::write(out).create_request(&create);
    }

    /// Takes a WatchResponse that has arrived at `now`.
    pub(super) fn take(&mut self, reply: &[u8], now: u64, slots: &mut Slots, tally: &mut Tally) -> Result<(), Status> {
        let response = WatchResponse::decode(reply)?;
        if response.canceled {
            tally.cancelled += 1;
            self.stage = Stage::Wanted;
            if response.compact_revision == 0 {
                return Err(Status::local(&format!("a watch was cancelled: {}", printable(response.cancel_reason))));
            }
            self.revision = 0;
            return Err(Status::local("a watch was cancelled, because its revision was compacted"));
        }
        if response.created {
            self.stage = Stage::Created;
        }
        let is_progress = response.events.count == 0 && (!response.created || self.revision == 0);
        if is_progress {
            self.revision = self.revision.max(revision_in(response.header)?);
        }
        for event in response.events.iter() {
            let is_right = self.check(event, now, slots, tally)?;
            tally.wrong += u64::from(!is_right);
        }
        Ok(())
    }

    /// Counts an event and any that were skipped before it, and returns whether the event itself is right.
    fn check(&mut self, event: &[u8], now: u64, slots: &mut Slots, tally: &mut Tally) -> Result<bool, Status> {
        let event = Event::decode(event)?;
        let current = KeyValue::decode(event.kv.unwrap_or_default())?;
        let previous = event.prev_kv.map(KeyValue::decode).transpose()?;
        let is_in_order = current.mod_revision >= self.revision;
        self.revision = self.revision.max(current.mod_revision);
        let Some(resource) = self.resource else { return Ok(false) };
        let Some(slot) = slot_of(current.key).and_then(|slot| slots.of_mut(resource).get_mut(slot as usize)) else {
            return Ok(false);
        };
        let before = previous.and_then(|previous| Stamp::of(previous.value, resource)).map(|stamp| stamp.write);
        let seen = slot.seen[self.server];
        let write = if event.kind == Some(EventType::Delete) {
            tally.arrived(now, None);
            before.unwrap_or(seen).saturating_add(1)
        } else {
            let Some(stamp) = Stamp::of(current.value, resource) else { return Ok(false) };
            tally.arrived(now, Some(stamp.due));
            self.last_due = stamp.due;
            stamp.write
        };
        slot.seen[self.server] = seen.max(write);
        if slot.is_in_doubt {
            return Ok(is_in_order);
        }
        tally.skipped += u64::from(write.saturating_sub(seen).saturating_sub(1));
        let has_its_previous = match resource.action(write) {
            Action::Create => previous.is_none(),
            Action::Update | Action::Delete => before == write.checked_sub(1),
        };
        Ok(is_in_order && write > seen && has_its_previous)
    }
}

/// Counts the events of acknowledged writes that have not arrived, and that no later event has shown to be skipped.
pub(super) fn undelivered(slots: &Slots) -> u64 {
    let of_slot = |slot: &Slot| slot.seen.iter().map(|seen| u64::from(slot.writes.saturating_sub(*seen))).sum::<u64>();
    Resource::ALL.iter().flat_map(|resource| slots.of(*resource)).filter(|slot| !slot.is_in_doubt).map(of_slot).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::objects::Objects;
    use crate::kubernetes::plan::API_SERVERS;
    use crate::kubernetes::plan::tests::plan;
    use crate::random::Random;

    /// An event of the first pod's slot: the number of its write, and whether it has the previous value.
    type Delivered = (u32, bool);

    /// Acknowledges the writes up to 8. The first API server gets these events, and the others get all. Returns the
    /// counts of skipped, undelivered and wrong events.
    fn audit(events: &[Delivered], is_in_doubt: bool) -> (u64, u64, u64) {
        let mut slots = Slots::new(&plan(1));
        let mut tally = Tally::new(0..1);
        let mut objects = Objects::new(&mut Random::new(1));
        let mut stored = |write: u32| {
            let (key, value) = objects.build(Resource::Pod, 0, Stamp { write, due: 0 });
            let value = if Resource::Pod.exists_after(write) { value } else { &[] };
            KeyValue::build(|stored| stored.key(key).value(value).mod_revision(u64::from(write)))
        };
        let slot = &mut slots.of_mut(Resource::Pod)[0];
        slot.writes = 8;
        slot.is_in_doubt = is_in_doubt;
        for server in 0..API_SERVERS {
            let mut watcher = Watcher::new(server * RESOURCES + Resource::Pod as usize, 1);
            for (write, has_previous) in if server == 0 { events } else { &ALL }.iter().copied() {
                let kind = if write == 6 { EventType::Delete } else { EventType::Put };
                let event = Event::build(|event| match event.kind(kind).kv(&stored(write)) {
                    event if has_previous => event.prev_kv(&stored(write - 1)),
                    event => event,
                });
                let mut reply = Vec::new();
                WatchResponse::write(&mut reply).events(&event);
                watcher.take(&reply, 0, &mut slots, &mut tally).expect("it is valid");
            }
        }
        (tally.skipped, undelivered(&slots), tally.wrong)
    }

    /// Four updates, the removal, the creation of the next pod, and its first update.
    const ALL: [Delivered; 7] = [(2, true), (3, true), (4, true), (5, true), (6, true), (7, false), (8, true)];

    #[test]
    fn any_missing_event_is_counted_once() {
        assert_eq!(audit(&ALL, false), (0, 0, 0));
        for missing in 0..ALL.len() {
            let mut events = ALL.to_vec();
            events.remove(missing);
            let is_last = u64::from(missing == events.len());
            assert_eq!(audit(&events, false), (1 - is_last, is_last, 0), "without event {missing}");
        }
        assert_eq!(audit(&[], false), (0, 7, 0));
    }

    #[test]
    fn repeated_and_disordered_events_and_lost_previous_values_are_wrong() {
        let changed = |change: fn(&mut Vec<Delivered>)| {
            let mut events = ALL.to_vec();
            change(&mut events);
            audit(&events, false).2
        };
        assert_eq!(changed(|events| events.insert(1, (2, true))), 1);
        assert_eq!(changed(|events| events.swap(0, 1)), 1);
        assert_eq!(changed(|events| events[1].1 = false), 1);
        assert_eq!(changed(|events| events[4].1 = false), 1);
    }

    #[test]
    fn a_write_with_an_unknown_outcome_raises_no_false_alarm() {
        assert_eq!(audit(&ALL[1..5], true), (0, 0, 0));
    }
}
