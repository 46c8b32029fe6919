//! The keys of a file of etcd while its changes are replayed. Each has the extent of its latest version, but no value.
//!
//! All keys share three allocations, which the allocator returns to the system before the node loads its store. Removed
//! keys leave them after a while, so the memory follows the most keys that etcd had at one time.

use std::hash::{BuildHasher as _, RandomState};

use hashbrown::hash_table::{Entry, HashTable};

use super::records::Extent;

/// The bytes of a key by which one round sorts. With their count and the key's number, they make a `u128`.
const PIECE_BYTES: usize = 11;
/// Fewer removed keys than this are not worth a collection.
const REMOVED_KEYS_MIN: usize = 1024;

/// The latest version of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Latest {
    pub(super) extent: Extent,
    /// The hash of the key and all fields of its version.
    pub(super) hash: u64,
    pub(super) value_bytes: u32,
    pub(super) has_lease: bool,
}

#[derive(Default)]
pub(super) struct KeyIndex {
    /// The keys in the order of their creation.
    rows: Vec<Row>,
    /// The names of all rows, one after the other.
    names: Vec<u8>,
    /// The rows that have a version.
    table: HashTable<Slot>,
    /// Clients choose the keys, so the hash function is keyed.
    hasher: RandomState,
    /// The sum of [`Latest::hash`] over all keys, which does not depend on the way to them.
    sum: u64,
}

struct Row {
    /// The offset in `names`. The name ends where the next begins.
    name: usize,
    /// `None` once the key is removed.
    latest: Option<Latest>,
}

#[derive(Clone, Copy)]
struct Slot {
    row: u32,
    /// The hash of the name, so that the table grows without reading the names.
    hash: u32,
}

impl KeyIndex {
    pub(super) fn count(&self) -> usize {
        self.table.len()
    }

    pub(super) fn sum(&self) -> u64 {
        self.sum
    }

    /// Gives a key a new version, or removes it. Returns the version that it had.
    pub(super) fn set(&mut self, key: &[u8], latest: Option<Latest>) -> Option<Latest> {
        let KeyIndex { rows, names, table, .. } = self;
        let hash = self.hasher.hash_one(key) as u32;
        let is_same = |slot: &Slot| slot.hash == hash && name_of(rows, names, slot.row as usize) == key;
        let replaced = match table.entry(widened(hash), is_same, |slot| widened(slot.hash)) {
            Entry::Occupied(entry) => {
                let slot = if latest.is_some() { *entry.get() } else { entry.remove().0 };
                std::mem::replace(&mut rows[slot.row as usize].latest, latest)
            }
            Entry::Vacant(_) if latest.is_none() => None,
            Entry::Vacant(entry) => {
                entry.insert(Slot { row: u32::try_from(rows.len()).expect("no memory holds so many keys"), hash });
                reserve(rows, 1);
                reserve(names, key.len());
                rows.push(Row { name: names.len(), latest });
                names.extend_from_slice(key);
                None
            }
        };
        let hash_of = |version: Option<Latest>| version.map_or(0, |version| version.hash);
        self.sum = self.sum.wrapping_add(hash_of(latest)).wrapping_sub(hash_of(replaced));
        if self.rows.len() - self.count() > REMOVED_KEYS_MIN.max(self.count() / 2) {
            self.drop_removed();
        }
        replaced
    }

    /// Returns the keys in any order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Latest)> {
        (0..self.rows.len()).filter_map(|row| Some((name_of(&self.rows, &self.names, row), self.rows[row].latest?)))
    }

    /// The most memory that the index has taken, or will take for [`KeyIndex::into_sorted`].
    pub(super) fn memory(&self) -> usize {
        // While the table grows, the old one has half its size.
        let while_filled = self.table.allocation_size() * 3 / 2;
        let while_sorted = self.count() * (size_of::<u128>() + size_of::<Extent>());
        self.rows.capacity() * size_of::<Row>() + self.names.capacity() + while_filled.max(while_sorted)
    }

    /// Returns the extents in the order of their keys. It sorts copies of the keys' first bytes, and then each run of
    /// equal copies by the next bytes, so that a key is read once per round instead of once per comparison.
    pub(super) fn into_sorted(self) -> Vec<Extent> {
        let mut pieces = Vec::with_capacity(self.count());
        let KeyIndex { rows, names, table, .. } = self;
        drop(table);
        pieces.extend((0_u32..).zip(&rows).filter(|(_, row)| row.latest.is_some()).map(|(row, _)| u128::from(row)));
        let row_of = |piece: u128| piece as u32 as usize;
        let mut runs = vec![(&mut pieces[..], 0)];
        while let Some((run, start)) = runs.pop() {
            for piece in run.iter_mut() {
                let row = row_of(*piece);
                *piece = piece_of(&name_of(&rows, &names, row)[start..]) | row as u128;
            }
            run.sort_unstable();
            let equal = run.chunk_by_mut(|one, other| one >> u32::BITS == other >> u32::BITS);
            runs.extend(equal.filter(|run| run.len() > 1).map(|run| (run, start + PIECE_BYTES)));
        }
        pieces.iter().map(|piece| rows[row_of(*piece)].latest.expect("removed keys were left out").extent).collect()
    }

    /// Closes the gaps that removed keys have left.
    fn drop_removed(&mut self) {
        self.table.clear();
        let mut kept = 0;
        let mut end = 0;
        for row in 0..self.rows.len() {
            let Row { name: start, latest: latest @ Some(_) } = self.rows[row] else { continue };
            let name = name_of(&self.rows, &self.names, row);
            let bytes = name.len();
            let slot = Slot { row: kept as u32, hash: self.hasher.hash_one(name) as u32 };
            self.table.insert_unique(widened(slot.hash), slot, |slot| widened(slot.hash));
            self.names.copy_within(start..start + bytes, end);
            self.rows[kept] = Row { name: end, latest };
            kept += 1;
            end += bytes;
        }
        self.rows.truncate(kept);
        self.names.truncate(end);
    }
}

/// Grows a vector by a quarter. Doubling would take address space that counts against a limit on memory.
pub(super) fn reserve<T>(vector: &mut Vec<T>, more: usize) {
    if vector.capacity() - vector.len() < more {
        vector.reserve_exact(more.max(vector.len() / 4));
    }
}

fn name_of<'n>(rows: &[Row], names: &'n [u8], row: usize) -> &'n [u8] {
    &names[rows[row].name..rows.get(row + 1).map_or(names.len(), |next| next.name)]
}

/// The table uses the lowest and the highest bits of a hash.
fn widened(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Returns the first bytes of `rest` in the highest bits of a number. Their count follows them, which orders a key
/// before the same key with more zero bytes.
fn piece_of(rest: &[u8]) -> u128 {
    let bytes = rest.len().min(PIECE_BYTES);
    let mut piece = [0; size_of::<u128>()];
    piece[..bytes].copy_from_slice(&rest[..bytes]);
    piece[PIECE_BYTES] = bytes as u8;
    u128::from_be_bytes(piece)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use base::random::SplitMix64;

    use super::*;

    fn latest(offset: u64) -> Latest {
        Latest { extent: Extent { offset, bytes: 1 }, hash: offset, value_bytes: 0, has_lease: false }
    }

    #[test]
    fn the_index_agrees_with_a_sorted_map() {
        let mut random = SplitMix64::new(7);
        let mut index = KeyIndex::default();
        let mut model = BTreeMap::new();
        for offset in 0..20_000 {
            // The keys share long beginnings, and some differ only in the number of zero bytes at their end.
            let mut key = vec![0; random.below(35) as usize];
            key.extend((0..random.below(3)).map(|_| random.below(6) as u8));
            let new = (random.below(5) < 3).then_some(offset);
            let replaced = index.set(&key, new.map(latest)).map(|replaced| replaced.extent.offset);
            assert_eq!(replaced, if new.is_some() { model.insert(key, offset) } else { model.remove(&key) });
        }
        assert_eq!((index.count(), index.sum()), (model.len(), model.values().sum()));
        assert!(index.into_sorted().iter().map(|extent| extent.offset).eq(model.into_values()));
    }

    #[test]
    fn removed_keys_take_no_memory() {
        let mut index = KeyIndex::default();
        for number in 0..50_000_u64 {
            index.set(&number.to_be_bytes(), Some(latest(number)));
            index.set(&number.wrapping_sub(10).to_be_bytes(), None);
        }
        assert!(index.count() == 10 && index.memory() < 100_000, "{} bytes", index.memory());
    }
}
