//! Tests of the writer's fingers, shortcuts and cached search paths against a model.

use std::collections::{BTreeMap, BTreeSet};

use base::random::SplitMix64;
use protocol::Index;
use protocol::transaction::Expiry;

use super::*;
use crate::Versioned;
use crate::operations::Written;

type Model = BTreeMap<Vec<u8>, u64>;

/// Generates a mix of keys: arbitrary bytes, common prefixes of up to 70 bytes, trailing zeroes, and short keys.
fn key(number: u64) -> Vec<u8> {
    match number % 7 {
        0 => number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes().repeat(2),
        1 => format!("customers/{number:08}").into_bytes(),
        2 => format!("customers/of/the/year/{number:06}").into_bytes(),
        3 => [format!("zeroes/{}", number / 100).into_bytes(), vec![0; number as usize % 100 / 5]].concat(),
        4 => format!("/registry/pods/namespace-{}/a-deployment-{:04}", number % 3, number / 7).into_bytes(),
        5 => format!("{}{}", "/long".repeat(10 + number as usize % 5), number / 35).into_bytes(),
        _ => format!("{number:x}").into_bytes(),
    }
}

/// Returns a write without an expiry.
fn written(value: &[u8]) -> Write<'_> {
    Write { value: Written::Value(value), ends: Expiry::Never, resets_history: false }
}

struct Rig {
    writer: Writer,
    model: Model,
    revision: u64,
}

impl Rig {
    fn new() -> Self {
        let built = Builder::new().finish(Index(0));
        Self { writer: Writer::over(built), model: Model::new(), revision: 0 }
    }

    /// Writes the revision to the key, or removes it.
    fn change(&mut self, key: &[u8], remove: bool) {
        self.revision += 1;
        let value = self.revision.to_be_bytes();
        let found = self.writer.change(self.revision, key, |old| {
            let write = if remove { old.map(|_| Write::TOMBSTONE) } else { Some(written(&value)) };
            (old.map(|old| u64::from_be_bytes(old.versioned.value.try_into().unwrap())), write)
        });
        assert_eq!(found, self.model.get(key).copied(), "{key:?}");
        if remove {
            self.model.remove(key);
        } else {
            self.model.insert(key.to_vec(), self.revision);
        }
    }

    fn publish(&mut self) {
        self.writer.publish(self.revision, 0, false);
    }

    /// Checks that lookups agree with the model, that the fingers are exactly the tall nodes, and that shortcuts point to linked nodes.
    fn check(&self) {
        for (key, value) in &self.model {
            let newest = self.writer.found(key).expect("it is there").versioned;
            assert_eq!(newest.value, value.to_be_bytes(), "{key:?}");
        }
        check_fingers(self.writer.list(), &self.writer.fingers);
        // SAFETY: nothing is freed meanwhile.
        let head = unsafe { self.writer.list().head() };
        let mut linked: BTreeSet<_> =
            std::iter::successors(head.next(0), |node| node.next(0)).map(NodeRef::pointer).collect();
        assert!(self.writer.shortcuts.nodes().iter().all(|node| linked.remove(node)));
    }
}

fn check_fingers(list: &List, fingers: &Fingers) {
    // SAFETY: nothing is freed meanwhile.
    let head = unsafe { list.head() };
    let tall = std::iter::successors(head.next(FINGER_HEIGHT), |node| node.next(FINGER_HEIGHT));
    let tall: Vec<Vec<u8>> = tall.map(|node| node.key().to_vec()).collect();
    assert!(tall.windows(2).all(|pair| pair[0] < pair[1]));
    assert_eq!(fingers.keys(), tall);
}

#[test]
fn every_tall_node_has_a_finger_after_inserts_and_removals() {
    let mut random = SplitMix64::new(7);
    let mut rig = Rig::new();
    let keys = testkit::amount(15_000, 60_000);
    let rounds = 10;
    for round in 0..rounds {
        // The list mostly grows at first, then mostly shrinks, and ends up nearly empty.
        let removes = [0, 2, 4, 8, 10, 10, 5, 0, 9, 10][round];
        for _ in 0..keys / 2 {
            let key = key(random.below(keys));
            rig.change(&key, random.below(10) < removes);
            if random.below(8) == 0 {
                rig.publish();
            }
        }
        rig.publish();
        rig.check();
    }
    for key in rig.model.clone().into_keys() {
        rig.change(&key, true);
    }
    rig.publish();
    while rig.writer.is_reclaiming() {
        rig.writer.reclaim(1_000);
    }
    assert_eq!((rig.writer.fingers.keys().len(), rig.writer.fingers.chunks()), (0, 0));
    assert!(rig.writer.shortcuts.is_empty());
}

/// The cached paths are only hints. Changes still work with other keys, another order, skipped duplicates and removals in between.
#[test]
fn changes_find_their_keys_whatever_was_warmed() {
    let mut random = SplitMix64::new(11);
    let mut rig = Rig::new();
    let rounds = testkit::amount(4_000, 20_000);
    for round in 0..rounds {
        let range = if round % 2 == 0 { 40 } else { 4_000 };
        let count = random.below(LANES as u64 + 4);
        let warmed: Vec<Vec<u8>> = (0..count).map(|_| key(random.below(range))).collect();
        rig.writer.warm(warmed.iter().map(Vec::as_slice));
        for key_warmed in &warmed {
            match random.below(8) {
                0 => {}                                            // the warmed key is not changed
                1 => rig.change(&key(random.below(range)), false), // a different key is changed
                2 => rig.publish(),                                // removed keys may be unlinked
                3 => rig.change(key_warmed, true),
                _ => rig.change(key_warmed, false),
            }
        }
        if random.below(2) == 0 {
            rig.publish();
        }
        if round % 1_000 == 0 {
            rig.check();
        }
    }
    rig.check();
}

/// A cached search path may be used for the wrong key, because retries are skipped and batch commands are not prefetched. The writer must
/// then discard the path rather than walk a long way from it to the key.
#[test]
fn a_path_to_another_key_is_abandoned() {
    let mut rig = Rig::new();
    let key = |number: u64| format!("customers/{number:06}/name").into_bytes();
    let keys = 20_000;
    for number in 0..keys {
        rig.change(&key(2 * number), false);
    }
    rig.publish();
    let (near, far) = (key(41), key(2 * keys - 1));
    rig.writer.warm([&near[..], &far].into_iter());
    for number in 1..LANES as u64 {
        rig.change(&key(40).repeat(number as usize + 1), false); // inserted in between, in ascending order
    }
    // SAFETY: nothing is freed meanwhile.
    let head = unsafe { rig.writer.list().head() };
    let path = rig.writer.walked.take(Wanted::new(&near).fingerprint()).expect("it was warmed");
    let place = rig.writer.place_along(head, &Wanted::new(&near), path).expect("what was inserted since is little");
    assert!(place.node.is_none() && place.before[0].next(0).is_some_and(|node| node.key() == key(42)));
    let wanted = Wanted::new(&far);
    assert!(rig.writer.place_along(head, &wanted, path).is_none(), "it is walked no further than a batch inserts");
    let place = rig.writer.place(head, &wanted, Some(path));
    assert!(place.node.is_none() && place.before[0].key() == key(2 * keys - 2));
    assert!(rig.writer.walked.take(Wanted::new(&key(40)).fingerprint()).is_none(), "nobody asked for it");
    assert!(rig.writer.walked.take(Wanted::new(&far).fingerprint()).is_some());
}

/// Keys inserted in order leave full chunks, not half-full ones.
#[test]
fn a_built_list_has_its_fingers_in_full_chunks() {
    let keys: u64 = 100_000;
    let mut builder = Builder::new();
    for number in 0..keys {
        let versioned = Versioned { value: b"v", revision: Index(1), create_revision: Index(1), version: 1 };
        builder.push(&crate::Item { key: &number.to_be_bytes(), versioned }).unwrap();
    }
    let mut writer = Writer::over(builder.finish(Index(1)));
    check_fingers(writer.list(), &writer.fingers);
    let fingers = writer.fingers.keys().len();
    assert!(writer.fingers.chunks() <= fingers.div_ceil(fingers::CHUNK), "{fingers}");
    // The writer that receives the list keeps using its fingers.
    for number in 0..keys / 2 {
        let write = |_: Option<Found<'_>>| ((), Some(Write::TOMBSTONE));
        writer.change(2, &(2 * number).to_be_bytes(), write);
    }
    writer.publish(2, 0, false);
    check_fingers(writer.list(), &writer.fingers);
    assert!(writer.fingers.keys().len() < fingers);
}

#[test]
fn keys_that_are_written_again_get_shortcuts_up_to_a_bound() {
    for (keys, remembered) in
        [(10_000, 9_800..=10_000), (400_000, 280_000..=327_680)].into_iter().take(testkit::amount(1, 2))
    {
        let mut rig = Rig::new();
        for expected in [0..=0, remembered] {
            (0..keys).for_each(|number| rig.change(format!("key:{number:012}").as_bytes(), false));
            let count = rig.writer.shortcuts.nodes().len();
            assert!(expected.contains(&count), "{count} of {keys}");
        }
        rig.publish();
        rig.check();
        let _old = rig.writer.replace(Builder::new().finish(Index(rig.revision + 1)), Default::default());
        assert!(rig.writer.shortcuts.is_empty());
    }
}

#[test]
fn keys_with_the_same_tag_are_distinguished() {
    let mut seen = BTreeMap::new();
    let twin = |key: Vec<u8>| Some([seen.insert(Tag::of(digest::of_bytes(&key)), key.clone())?, key]);
    let twins =
        (0..).map(|number: u64| format!("customers/{number}").into_bytes()).find_map(twin).expect("tags are few");
    let (mut rig, mut random) = (Rig::new(), SplitMix64::new(3));
    for _ in 0..1_000 {
        rig.writer.warm(twins.iter().map(Vec::as_slice));
        rig.change(&twins[random.below(2) as usize], random.below(4) == 0);
        rig.publish();
        rig.check();
    }
}
