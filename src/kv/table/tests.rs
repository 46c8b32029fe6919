//! A table and its clones, compared with the standard library's map.

use std::collections::BTreeMap;

use base::random::SplitMix64;

use super::*;

#[derive(Clone, Debug)]
struct Entry {
    number: u64,
    value: CowVec<u8>,
}

type Model = BTreeMap<u64, Vec<u8>>;

impl Row for Entry {
    type Number = u64;

    fn key(&self) -> Key<'_, u64> {
        self.number.into()
    }

    fn bytes(&self) -> usize {
        self.value.bytes()
    }

    fn relocate(&mut self, heap: &CountedHeap) {
        self.value.relocate(heap);
    }
}

fn pair(entry: &Entry) -> (u64, Vec<u8>) {
    (entry.number, entry.value.to_vec())
}

/// Checks the shape below a node. Returns its height, and the bytes of its nodes.
fn check_shape(node: &Node<Entry>, is_last: bool) -> (usize, usize) {
    assert!(node.rows.len() >= if is_last { 1 } else { ROWS_MIN });
    assert!(node.is_leaf() || node.children.len() == node.rows.len() + 1);
    let children = node.children.iter().enumerate();
    let below: Vec<_> = children.map(|(at, child)| check_shape(child, is_last && at == node.rows.len())).collect();
    let height = below.first().map_or(0, |(height, _)| *height);
    assert!(below.iter().all(|(other, _)| *other == height), "all leaves have the same depth");
    (height + 1, node.rows.bytes() + node.children.bytes() + below.iter().map(|(_, bytes)| bytes).sum::<usize>())
}

/// Compares all rows, and checks the count of the memory. Returns the height of the tree.
fn check(table: &Table<Entry>, model: &Model) -> usize {
    assert!(table.iter().map(pair).eq(model.clone()));
    assert_eq!(table.len(), model.len());
    let (height, node_bytes) = if model.is_empty() { (0, 0) } else { check_shape(&table.root, true) };
    let TableMemory { charged, allocated, .. } = table.memory();
    assert_eq!(allocated, node_bytes + table.iter().map(Row::bytes).sum::<usize>(), "C-185");
    let last_nodes = height * (Node::<Entry>::LEAF_BYTES + Node::<Entry>::CHILDREN_BYTES);
    assert!(allocated <= charged + last_nodes, "C-185: {allocated} bytes are charged as {charged}");
    height
}

/// Applies a random operation to the table and to the model. `inserts` of 10 operations are insertions.
fn change(table: &mut Table<Entry>, model: &mut Model, random: &mut SplitMix64, inserts: u64, ascends: bool) {
    let end = model.last_key_value().map_or(1, |(last, _)| last + 1);
    let drawn = random.below(end + 100);
    let taken = model.range(drawn..).next().map_or(end - 1, |(number, _)| *number);
    let value = vec![drawn as u8; random.below(20) as usize];
    if random.below(10) < inserts {
        let number = if ascends { end + random.below(9) } else { drawn };
        let is_new = table.insert(Entry { number, value: CowVec::from_slice(table.heap(), &value) });
        assert_eq!(is_new, !model.contains_key(&number));
        model.entry(number).or_insert(value);
        return;
    }
    match random.below(6) {
        0 => assert_eq!(table.pop_first().as_ref().map(pair), model.pop_first()),
        1 => assert_eq!(table.remove(end - 1).as_ref().map(pair), model.remove_entry(&(end - 1))),
        2 => assert_eq!(table.remove(drawn).as_ref().map(pair), model.remove_entry(&drawn)),
        3 | 4 => assert_eq!(table.remove(taken).as_ref().map(pair), model.remove_entry(&taken)),
        _ => assert_eq!(
            table.update(taken, |entry, heap| entry.value = CowVec::from_slice(heap, &value)),
            model.get_mut(&taken).map(|old| old.clone_from(&value))
        ),
    }
    let number = |entry: &Entry| entry.number;
    assert_eq!(table.get(drawn).map(|entry| &*entry.value), model.get(&drawn).map(Vec::as_slice));
    assert_eq!(table.first().map(number), model.keys().next().copied());
    assert_eq!(table.starting_at(drawn).next().map(number), model.range(drawn..).next().map(|(key, _)| *key));
    assert_eq!(table.after(drawn).next().map(number), model.range(drawn + 1..).next().map(|(key, _)| *key));
}

#[test]
fn a_table_equals_a_map_and_its_clones_stay_as_they_were_c22() {
    for seed in 0..testkit::amount(4, 400) {
        let mut random = SplitMix64::new(seed);
        let heap = CountedHeap::unlimited();
        let mut table = Table::new(&heap);
        let mut model = Model::new();
        let mut height_max = 0;
        // The table grows, and then shrinks until it is empty.
        for round in 0.. {
            let inserts = if round < 30 { 8 } else { 1 };
            let ascends = seed % 2 == 0 && random.below(4) > 0;
            let clone = (random.below(2) == 0).then(|| (table.clone(), model.clone()));
            let before = heap.bytes();
            let copy_bytes_max = table.copy_bytes_max(1);
            change(&mut table, &mut model, &mut random, 0, false);
            assert!(heap.bytes() <= before + copy_bytes_max + CowVec::<u8>::bytes_for(20));
            (0..150).for_each(|_| change(&mut table, &mut model, &mut random, inserts, ascends));
            if let Some((table, model)) = clone {
                check(&table, &model);
            }
            height_max = height_max.max(check(&table, &model));
            assert_eq!(heap.bytes(), table.memory().allocated, "C-185: a block is lost");
            if model.is_empty() {
                break;
            }
        }
        assert!(height_max >= 3, "branches were split and merged");
        assert_eq!(table.memory(), TableMemory::default());
    }
}

#[test]
fn ascending_rows_leave_full_nodes() {
    let mut table = Table::new(&CountedHeap::unlimited());
    (0..5_000_u64).for_each(|number| assert!(table.insert((number, number))));
    let TableMemory { rows, allocated, .. } = table.memory();
    assert!(allocated < rows + rows / 5, "{allocated} bytes for {rows}");
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs spans")]
fn a_cycle_moves_every_block_although_the_table_changes_between_its_steps_c186() {
    let heap = CountedHeap::unlimited();
    let mut table = Table::new(&heap);
    let mut model = Model::new();
    let mut random = SplitMix64::new(1);
    (0..4_000).for_each(|_| change(&mut table, &mut model, &mut random, 9, true));
    assert!(heap.begin_drain(usize::MAX, usize::MAX));
    table.begin_moves();
    let mut steps = 0;
    while !table.move_rows(&mut 10) {
        assert_eq!(table.pop_first().as_ref().map(pair), model.pop_first());
        steps += 1;
    }
    heap.end_drain();
    assert!(steps > 100, "{steps} steps");
    assert_eq!(heap.mapped(), base::pool::SPAN_BYTES, "C-186: the old span is unmapped");
    check(&table, &model);
}
