//! The ordered table that holds all state other than the keys: sessions, leases, and the index of expiring keys.
//!
//! A table is a B-tree whose nodes are [`CowVec`]s in the store's [`CountedHeap`]. That gives it three properties:
//!
//! - *Its memory is counted* (C-185). A row is charged as if its node were half full, so the charge depends only on the
//!   rows, and not on the order in which they came. A table that is loaded from a snapshot costs the same.
//! - *It is cloned in constant time* (C-22). A change then copies the nodes on its path, and the clone stays as it was.
//! - *It can be moved* in bounded steps, between which it may change (C-96).
//!
//! Each row is stored once, in a leaf or in a branch. Every node has at least [`ROWS_MIN`] rows, except for the last
//! node of each level. Ids and deadlines mostly ascend, so that node is split unevenly, which leaves full nodes behind.
//!
//! The standard library's trees use the global allocator, which neither counts their memory nor returns it. With them,
//! 8 MiB of keys take 107 MiB once 19 of 20 keys have expired. The skip list would also do, but these tables have no
//! concurrent readers, and a write in a session would then need a second search and a new version.

#[cfg(all(test, not(loom)))]
mod tests;

use std::ops::{Add, ControlFlow};
use std::{fmt, mem};

use base::pool::{CountedHeap, CowVec};

const ROWS_MIN: usize = 15;
const ROWS_MAX: usize = 2 * ROWS_MIN + 1;
/// Moving this many bytes counts as one step.
const STEP_BYTES: usize = 512;

/// An item of a [`Table`].
pub(super) trait Row: Clone {
    type Number: Copy + Ord;

    /// The key, which must not change while the row is in a table.
    fn key(&self) -> Key<'_, Self::Number>;

    /// The charges for the vectors that the row owns.
    fn bytes(&self) -> usize {
        0
    }

    /// Calls [`CowVec::relocate`] on the vectors that the row owns.
    fn relocate(&mut self, _heap: &CountedHeap) {}
}

/// Rows are ordered by a number, and those with equal numbers by some bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key<'k, N>(pub(super) N, pub(super) &'k [u8]);

/// Rows with distinct keys, in ascending order. The default table is in the global allocator.
#[derive(Clone)]
pub(super) struct Table<T: Row> {
    /// It has no blocks while the table is empty.
    root: Node<T>,
    nodes: Nodes,
    len: usize,
    /// The sum of [`Row::bytes`].
    owned_bytes: usize,
    unmoved: Unmoved<T::Number>,
}

/// The memory of one or more tables, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TableMemory {
    /// The rows and what they own.
    pub(super) rows: usize,
    /// The same with the rows' share of their nodes. It covers all nodes but the last of each level.
    pub(super) charged: usize,
    /// The blocks that are actually allocated.
    pub(super) allocated: usize,
}

/// A table of any type, as a cycle of defragmentation sees it.
pub(super) trait Movable {
    /// Makes [`Movable::move_rows`] start at the first row.
    fn begin_moves(&mut self);

    /// Moves the next blocks out of draining spans, and deducts the work from `steps`. Returns true once all rows have
    /// been visited. The table must have no clone, because moving a shared block would free nothing.
    fn move_rows(&mut self, steps: &mut usize) -> bool;
}

/// An iterator over rows. It searches the table once for each leaf, so it needs no stack.
pub(super) struct Rows<'t, T> {
    root: &'t Node<T>,
    /// The next rows that are adjacent in memory. There are none only at the end.
    run: &'t [T],
}

#[derive(Clone)]
struct Node<T> {
    rows: CowVec<T>,
    /// A leaf has none. In a branch, child n has the keys between those of the rows n - 1 and n.
    children: CowVec<Node<T>>,
}

/// Allocates the nodes of one table, and counts their bytes.
#[derive(Clone, Default)]
struct Nodes {
    heap: CountedHeap,
    bytes: usize,
}

/// The rows that the current cycle of defragmentation has yet to visit.
#[derive(Clone)]
enum Unmoved<N> {
    All,
    From(N, Box<[u8]>),
    Nothing,
}

impl<T: Row> Table<T> {
    /// The charge for a row, without what it owns: its share of a node with the fewest rows, and of that node's parent.
    pub(super) const ROW_BYTES: usize =
        (Node::<T>::LEAF_BYTES + Node::<T>::CHILDREN_BYTES.div_ceil(ROWS_MIN + 1)).div_ceil(ROWS_MIN);

    pub(super) fn new(heap: &CountedHeap) -> Self {
        let nodes = Nodes { heap: heap.clone(), bytes: 0 };
        Self { root: Node::default(), nodes, len: 0, owned_bytes: 0, unmoved: Unmoved::Nothing }
    }

    /// The heap for the vectors that rows own.
    pub(super) fn heap(&self) -> &CountedHeap {
        &self.nodes.heap
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn memory(&self) -> TableMemory {
        TableMemory {
            rows: self.len * size_of::<T>() + self.owned_bytes,
            charged: self.len * Self::ROW_BYTES + self.owned_bytes,
            allocated: self.nodes.bytes + self.owned_bytes,
        }
    }

    /// The most bytes of nodes that are copied if this many rows change while a clone exists. On each level, a change
    /// touches one node and at most one of its siblings.
    pub(super) fn copy_bytes_max(&self, rows: usize) -> usize {
        let leaves = self.len.div_ceil(ROWS_MIN);
        let levels = std::iter::successors(Some(leaves), |&nodes| (nodes > 1).then(|| nodes.div_ceil(ROWS_MIN + 1)));
        let copied: usize = levels.map(|nodes| nodes.min(rows.saturating_mul(2))).sum();
        self.nodes.bytes.min(copied * (Node::<T>::LEAF_BYTES + Node::<T>::CHILDREN_BYTES))
    }

    #[inline]
    pub(super) fn first(&self) -> Option<&T> {
        let mut node = &self.root;
        while let Some(child) = node.children.first() {
            node = child;
        }
        node.rows.first()
    }

    #[inline]
    pub(super) fn get<'k>(&self, key: impl Into<Key<'k, T::Number>>) -> Option<&T> {
        let key = key.into();
        let mut node = &self.root;
        loop {
            match node.search(key) {
                Ok(at) => return Some(&node.rows[at]),
                Err(at) => node = node.children.get(at)?,
            }
        }
    }

    pub(super) fn iter(&self) -> Rows<'_, T> {
        self.root.rows_past(|_| false)
    }

    /// The rows whose keys are at least `key`.
    pub(super) fn starting_at<'k>(&self, key: impl Into<Key<'k, T::Number>>) -> Rows<'_, T> {
        let key = key.into();
        self.root.rows_past(|row| row.key() < key)
    }

    /// The rows whose numbers are above `number`.
    pub(super) fn after(&self, number: T::Number) -> Rows<'_, T> {
        self.root.rows_past(|row| row.key().0 <= number)
    }

    /// Passes the row with this key to `change`, together with the table's heap. Returns `None` if there is no such
    /// row.
    #[inline]
    pub(super) fn update<'k, R>(
        &mut self,
        key: impl Into<Key<'k, T::Number>>,
        change: impl FnOnce(&mut T, &CountedHeap) -> R,
    ) -> Option<R> {
        let key = key.into();
        let mut node = &mut self.root;
        let row = loop {
            match node.search(key) {
                Ok(at) => break &mut node.rows.to_mut()[at],
                Err(at) => node = node.children.to_mut().get_mut(at)?,
            }
        };
        let before = row.bytes();
        let result = change(row, &self.nodes.heap);
        self.owned_bytes = self.owned_bytes - before + row.bytes();
        Some(result)
    }

    /// Adds a row, whose vectors must be in the table's heap. Returns false, and drops the row, if its key is taken.
    pub(super) fn insert(&mut self, row: T) -> bool {
        if self.is_empty() {
            self.root = self.nodes.leaf();
        } else if self.root.rows.len() == ROWS_MAX {
            let full = mem::replace(&mut self.root, self.nodes.branch());
            self.root.children.push(full);
        }
        // Full nodes are split on the way down, so the parent of a split node always has space for its middle row.
        let mut node = &mut self.root;
        let mut is_last = true;
        loop {
            let Err(at) = node.search(row.key()) else { return false };
            let Some(child) = node.children.get(at) else {
                self.len += 1;
                self.owned_bytes += row.bytes();
                node.rows.insert(at, row);
                return true;
            };
            let is_child_last = is_last && at == node.rows.len();
            if child.rows.len() == ROWS_MAX {
                let is_appended = is_child_last && child.rows[ROWS_MAX - 1].key() < row.key();
                node.split(at, if is_appended { ROWS_MAX - 2 } else { ROWS_MIN }, &mut self.nodes);
            } else {
                is_last = is_child_last;
                node = &mut node.children.to_mut()[at];
            }
        }
    }

    /// Takes the row with this key. Unless the table has a clone, this allocates nothing.
    pub(super) fn remove<'k>(&mut self, key: impl Into<Key<'k, T::Number>>) -> Option<T> {
        let key = key.into();
        self.remove_at(|node| node.search(key))
    }

    pub(super) fn pop_first(&mut self) -> Option<T> {
        self.remove_at(Node::locate_first)
    }

    fn remove_at(&mut self, locate: impl Fn(&Node<T>) -> Result<usize, usize> + Copy) -> Option<T> {
        let row = self.root.remove(locate, &mut self.nodes)?;
        self.len -= 1;
        self.owned_bytes -= row.bytes();
        if self.root.rows.is_empty() {
            let below = if self.root.is_leaf() { Node::default() } else { self.root.children.remove(0) };
            self.nodes.free(mem::replace(&mut self.root, below));
        }
        Some(row)
    }
}

impl<T: Row> Node<T> {
    const LEAF_BYTES: usize = CowVec::<T>::bytes_for(ROWS_MAX);
    /// The bytes that a branch takes beyond a leaf.
    const CHILDREN_BYTES: usize = CowVec::<Self>::bytes_for(ROWS_MAX + 1);

    fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    /// Returns the position of the row with this key, or else that of the child which can have it.
    #[inline]
    fn search(&self, key: Key<'_, T::Number>) -> Result<usize, usize> {
        self.rows.binary_search_by(|row| row.key().cmp(&key))
    }

    /// Like [`Node::search`], for the lowest key.
    fn locate_first(&self) -> Result<usize, usize> {
        if self.is_leaf() && !self.rows.is_empty() {
            return Ok(0);
        }
        Err(0)
    }

    /// Like [`Node::search`], for the highest key of a node that has rows.
    fn locate_last(&self) -> Result<usize, usize> {
        if self.is_leaf() {
            return Ok(self.rows.len() - 1);
        }
        Err(self.rows.len())
    }

    /// Iterates from the first row for which `is_before` does not hold.
    fn rows_past(&self, is_before: impl Fn(&T) -> bool) -> Rows<'_, T> {
        let mut run: &[T] = &[];
        let mut below = Some(self);
        while let Some(node) = below {
            let at = node.rows.partition_point(&is_before);
            if at < node.rows.len() {
                run = if node.is_leaf() { &node.rows[at..] } else { &node.rows[at..=at] };
            }
            below = node.children.get(at);
        }
        Rows { root: self, run }
    }

    /// Splits a full child after `kept` rows. The next row moves up into this node.
    fn split(&mut self, at: usize, kept: usize, nodes: &mut Nodes) {
        let left = &mut self.children.to_mut()[at];
        let mut right = if left.is_leaf() { nodes.leaf() } else { nodes.branch() };
        right.rows.append_from(&mut left.rows, kept + 1);
        right.children.append_from(&mut left.children, kept + 1);
        self.rows.insert(at, left.rows.remove(kept));
        self.children.insert(at + 1, right);
    }

    /// Takes the row to which `locate` leads. This node may be left with too few rows.
    fn remove(&mut self, locate: impl Fn(&Self) -> Result<usize, usize> + Copy, nodes: &mut Nodes) -> Option<T> {
        let place = locate(self);
        if self.is_leaf() {
            return Some(self.rows.remove(place.ok()?));
        }
        let (Ok(at) | Err(at)) = place;
        let child = &mut self.children.to_mut()[at];
        let row = if place.is_ok() {
            let previous = child.remove(Self::locate_last, nodes).expect("every child has rows");
            mem::replace(&mut self.rows.to_mut()[at], previous)
        } else {
            child.remove(locate, nodes)?
        };
        if child.rows.len() < ROWS_MIN {
            self.refill(at, nodes);
        }
        Some(row)
    }

    /// Merges a child that has too few rows with a sibling, or gives it a row of that sibling if both do not fit.
    fn refill(&mut self, at: usize, nodes: &mut Nodes) {
        let between = at.saturating_sub(1);
        let pair = self.children.to_mut().get_disjoint_mut([between, between + 1]);
        let [left, right] = pair.expect("every branch has two children");
        if left.rows.len() + right.rows.len() < ROWS_MAX {
            left.rows.push(self.rows.remove(between));
            left.rows.append_from(&mut right.rows, 0);
            left.children.append_from(&mut right.children, 0);
            return nodes.free(self.children.remove(between + 1));
        }
        let middle = &mut self.rows.to_mut()[between];
        if at == between {
            left.rows.push(mem::replace(middle, right.rows.remove(0)));
            if !right.is_leaf() {
                left.children.push(right.children.remove(0));
            }
        } else {
            let last = left.rows.len() - 1;
            right.rows.insert(0, mem::replace(middle, left.rows.remove(last)));
            if !left.is_leaf() {
                right.children.insert(0, left.children.remove(last + 1));
            }
        }
    }

    /// Relocates this node, and all below it from the key `from` on. Breaks at the row at which `steps` have run out.
    fn relocate(
        &mut self,
        from: Option<Key<'_, T::Number>>,
        heap: &CountedHeap,
        steps: &mut usize,
    ) -> ControlFlow<Unmoved<T::Number>> {
        self.rows.relocate(heap);
        self.children.relocate(heap);
        let first = self.rows.partition_point(|row| Some(row.key()) < from);
        for at in first..=self.rows.len() {
            if let Some(child) = self.children.to_mut().get_mut(at) {
                child.relocate(from, heap, steps)?;
            }
            let Some(row) = self.rows.to_mut().get_mut(at) else { break };
            if *steps == 0 {
                let Key(number, bytes) = row.key();
                return ControlFlow::Break(Unmoved::From(number, bytes.into()));
            }
            row.relocate(heap);
            *steps = steps.saturating_sub(1 + row.bytes() / STEP_BYTES);
        }
        ControlFlow::Continue(())
    }
}

impl Nodes {
    fn leaf<T: Row>(&mut self) -> Node<T> {
        self.bytes += Node::<T>::LEAF_BYTES;
        Node { rows: CowVec::new(&self.heap, &[], ROWS_MAX), children: CowVec::default() }
    }

    fn branch<T: Row>(&mut self) -> Node<T> {
        self.bytes += Node::<T>::CHILDREN_BYTES;
        Node { children: CowVec::new(&self.heap, &[], ROWS_MAX + 1), ..self.leaf() }
    }

    fn free<T>(&mut self, node: Node<T>) {
        assert!(node.rows.is_empty() && node.children.is_empty(), "only an empty node is freed");
        self.bytes -= node.rows.bytes() + node.children.bytes();
    }
}

impl<T: Row> Movable for Table<T> {
    fn begin_moves(&mut self) {
        self.unmoved = Unmoved::All;
    }

    fn move_rows(&mut self, steps: &mut usize) -> bool {
        let from = match &self.unmoved {
            Unmoved::All => None,
            Unmoved::From(number, bytes) => Some(Key(*number, bytes)),
            Unmoved::Nothing => return true,
        };
        self.unmoved = self.root.relocate(from, &self.nodes.heap, steps).break_value().unwrap_or(Unmoved::Nothing);
        matches!(self.unmoved, Unmoved::Nothing)
    }
}

impl<'t, T: Row> Iterator for Rows<'t, T> {
    type Item = &'t T;

    fn next(&mut self) -> Option<&'t T> {
        let row = self.run.split_off_first()?;
        if self.run.is_empty() {
            *self = self.root.rows_past(|other| other.key() <= row.key());
        }
        Some(row)
    }
}

/// A pair is its own key.
impl<A: Copy + Ord, B: Copy + Ord> Row for (A, B) {
    type Number = Self;

    fn key(&self) -> Key<'_, Self> {
        Key::from(*self)
    }
}

impl<N> From<N> for Key<'_, N> {
    #[inline]
    fn from(number: N) -> Self {
        Key(number, &[])
    }
}

impl TableMemory {
    /// The part of the charge for which `heap` has mapped nothing. These must be all tables of that heap.
    pub(super) fn unmapped(self, heap: &CountedHeap) -> usize {
        let gaps = heap.mapped().saturating_sub(heap.bytes());
        self.charged.saturating_sub(self.allocated + gaps)
    }
}

impl Add for TableMemory {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            rows: self.rows + other.rows,
            charged: self.charged + other.charged,
            allocated: self.allocated + other.allocated,
        }
    }
}

impl<T: Row> Default for Table<T> {
    fn default() -> Self {
        Self::new(&CountedHeap::default())
    }
}

impl<T> Default for Node<T> {
    fn default() -> Self {
        Self { rows: CowVec::default(), children: CowVec::default() }
    }
}

impl<T: Row + fmt::Debug> fmt::Debug for Table<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
