//! The keys and values of the objects, and what the generator knows about each.
//!
//! A key ends with its slot, and a value begins with a [`Stamp`]. A watcher therefore finds an event's object and its
//! age without a search, and sees from the number of the write whether it has missed one.

use protocol::keys::prefix_end;

use super::plan::{API_SERVERS, Plan, Resource};
use crate::random::{Random, mix};

/// The state of a slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    /// The mod revision of the slot's object, or 0 if it has none.
    pub(super) revision: i64,
    /// The number of acknowledged writes.
    pub(super) writes: u32,
    /// The number of the last write that each API server's watch has delivered.
    pub(super) seen: [u32; API_SERVERS],
    /// Whether a write is in flight.
    pub(super) is_busy: bool,
    /// Whether a write has failed. It may have taken effect, so the slot's events cannot be checked any more.
    pub(super) is_in_doubt: bool,
}

/// The slots of the resources that are written.
pub(super) struct Slots([Vec<Slot>; Resource::ALL.len()]);

/// The first bytes of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// The number of the write in its slot.
    pub(super) write: u32,
    /// When the write was due, in nanoseconds on the load's clock.
    pub(super) due: u64,
}

/// Builds keys and values in buffers that it reuses.
#[derive(Clone)]
pub struct Objects {
    /// The prefix of all keys. It is as long as `/registry/`, because the length of a common prefix affects a search.
    pub prefix: String,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// The factor that scatters slots over names, and its inverse modulo 2^32.
const SCATTER: u32 = 0x9e37_79b1;
const GATHER: u32 = 0x0e8b_2f51;
const _: () = assert!(SCATTER.wrapping_mul(GATHER) == 1);
const SLOT_DIGITS: usize = 8;
const STAMP_BYTES: usize = 12;

impl Slots {
    pub(super) fn new(plan: &Plan) -> Slots {
        let slot =
            |writes| Slot { revision: 0, writes, seen: [writes; API_SERVERS], is_busy: false, is_in_doubt: false };
        Slots(Resource::ALL.map(|of| (0..plan.slots(of)).map(|number| slot(plan.first_writes(of, number))).collect()))
    }

    pub(super) fn of(&self, resource: Resource) -> &[Slot] {
        &self.0[resource as usize]
    }

    pub(super) fn of_mut(&mut self, resource: Resource) -> &mut [Slot] {
        &mut self.0[resource as usize]
    }
}

impl Stamp {
    /// Reads the stamp of a value, which must have the size of its resource.
    pub(super) fn of(value: &[u8], resource: Resource) -> Option<Stamp> {
        let (write, rest) = value.split_first_chunk().filter(|_| value.len() == resource.value_bytes())?;
        Some(Stamp { write: u32::from_le_bytes(*write), due: u64::from_le_bytes(*rest.first_chunk()?) })
    }
}

impl Objects {
    /// Chooses a random prefix.
    pub(super) fn new(random: &mut Random) -> Objects {
        let name: String = (0..3).map(|_| char::from(random.letter_or_digit())).collect();
        let value = (0..Resource::Node.value_bytes()).map(|_| random.next() as u8).collect();
        Objects { prefix: format!("/bench{name}/"), key: Vec::new(), value }
    }

    /// Returns the first key of all objects and the end of their range.
    pub(super) fn range(&self) -> (Vec<u8>, Vec<u8>) {
        (self.prefix.clone().into_bytes(), prefix_end(self.prefix.as_bytes()))
    }

    /// Returns the range of the resource with this number.
    pub(super) fn range_of(&self, resource: usize) -> (Vec<u8>, Vec<u8>) {
        let first = match Resource::ALL.get(resource) {
            Some(resource) => format!("{}{}", self.prefix, folder(*resource)),
            None => format!("{}resource-{resource}/", self.prefix),
        };
        let end = prefix_end(first.as_bytes());
        (first.into_bytes(), end)
    }

    /// Returns the key and the value for a write of a slot.
    pub(super) fn build(&mut self, resource: Resource, slot: u32, stamp: Stamp) -> (&[u8], &[u8]) {
        let key = &mut self.key;
        key.clear();
        key.extend_from_slice(self.prefix.as_bytes());
        key.extend_from_slice(folder(resource).as_bytes());
        match resource {
            Resource::Lease => key.extend_from_slice(b"kube-node-lease/node-"),
            Resource::Node => key.extend_from_slice(b"node-"),
            Resource::Pod | Resource::Event => {
                let generation = (stamp.write - 1) / resource.life();
                key.extend_from_slice(b"namespace-");
                put_hex(key, slot, 2);
                key.extend_from_slice(b"/workload-");
                put_hex(key, mix(u64::from(generation) << 32 | u64::from(slot)) as u32, 8);
                key.push(b'-');
            }
        }
        put_hex(key, slot.wrapping_mul(SCATTER), SLOT_DIGITS);
        self.value[..4].copy_from_slice(&stamp.write.to_le_bytes());
        self.value[4..STAMP_BYTES].copy_from_slice(&stamp.due.to_le_bytes());
        (key, &self.value[..resource.value_bytes()])
    }
}

/// Returns the slot of a key.
pub(super) fn slot_of(key: &[u8]) -> Option<u32> {
    let digits = key.last_chunk::<SLOT_DIGITS>()?;
    let scattered = digits.iter().try_fold(0, |number, digit| Some(number << 4 | char::from(*digit).to_digit(16)?))?;
    Some(scattered.wrapping_mul(GATHER))
}

fn folder(resource: Resource) -> &'static str {
    match resource {
        Resource::Lease => "leases/",
        Resource::Node => "minions/",
        Resource::Pod => "pods/",
        Resource::Event => "events/",
    }
}

/// Appends the last `digits` hexadecimal digits of `number`.
fn put_hex(out: &mut Vec<u8>, number: u32, digits: usize) {
    out.extend((0..digits).rev().map(|place| b"0123456789abcdef"[(number >> (4 * place) & 15) as usize]));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_names_its_slot_and_its_write() {
        let mut objects = Objects::new(&mut Random::new(1));
        assert_eq!(objects.prefix.len(), "/registry/".len());
        for resource in Resource::ALL {
            let (first, end) = objects.range_of(resource as usize);
            for slot in [0, 1, 999_999, u32::MAX] {
                let stamp = Stamp { write: 9, due: 1 << 40 };
                let (key, value) = objects.build(resource, slot, stamp);
                assert!((&first[..]..&end[..]).contains(&key));
                assert_eq!((slot_of(key), Stamp::of(value, resource)), (Some(slot), Some(stamp)));
                assert_eq!(Stamp::of(&value[1..], resource), None);
            }
        }
    }

    #[test]
    fn a_pod_keeps_its_name_for_one_life() {
        let mut objects = Objects::new(&mut Random::new(1));
        let mut key = |write| objects.build(Resource::Pod, 5, Stamp { write, due: 0 }).0.to_vec();
        assert!(key(1) == key(6) && key(6) != key(7) && key(7) == key(12));
    }
}
