//! Fingers: an index of the tall nodes, from which the writer's searches start.
//!
//! The upper levels of a skip list form a search tree whose nodes are scattered in memory. A search from the head spends most of its time
//! there, with a cache line and a branch for each of about twenty nodes. The writer, which alone links and unlinks, keeps a private sorted
//! array of the tall nodes and the first bytes of their keys. A binary search over a few dense cache lines finds the last tall node before
//! a key, and only the lower levels are walked. Readers do not use this index.
//!
//! With a million keys, an insert takes 0.96 us, against 4.8 to 7.2 us in crossbeam's skip list.

use std::alloc::Layout;
use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use base::pool::charged_bytes;

use super::blocks::Blocks;
use super::node::{CACHE_LINE, Node, NodeRef, Wanted, prefetch};
use super::warm::LANES;
use crate::StoreMemory;
use crate::sync::FINGER_HEIGHT;

/// Maximum number of fingers per chunk. A chunk is an array, so an insertion moves half of its fingers on average.
pub(super) const CHUNK: usize = if cfg!(loom) { 2 } else { 31 };

/// The most bytes at the start of a chunk's keys that a search skips because all of those keys share them.
const SHARED_BYTES_MAX: usize = 56;
const PREFIX_BYTES: usize = size_of::<u64>();
/// The words in the sequel of a chunk's first key, and in that of a finger.
const LONG: usize = (SHARED_BYTES_MAX - PREFIX_BYTES) / size_of::<u64>();
const SHORT: usize = 2;

/// All linked nodes that are taller than [`FINGER_HEIGHT`], in the order of their keys.
pub(super) struct Fingers {
    /// [`Wanted::prefix`] of each chunk's first key.
    firsts: Vec<u64>,
    /// The following bytes of each chunk's first key, up to [`SHARED_BYTES_MAX`].
    sequels: Vec<Sequel<LONG>>,
    /// The chunks, none of which is empty.
    chunks: Vec<Owned>,
    /// The allocator for chunks. Like the nodes, they use huge pages once there are many.
    blocks: Blocks,
    /// The last results of [`count_before`] among keys with equal prefixes, which the next search tries first. One guess is for the search
    /// among the chunks, and the other for the search within a chunk.
    guesses: [Cell<usize>; 2],
}

// SAFETY: only the owner of the list reads the fingers, and nothing in them is bound to a thread.
unsafe impl Send for Fingers {}

/// Further bytes of a key as big-endian words, padded with zeroes. When the first eight bytes are equal (as in
/// `/registry/pods/...`), these order the keys without a read of their nodes. They are kept in a separate array, so that
/// other searches do not load them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Sequel<const WORDS: usize>([u64; WORDS]);

impl<const WORDS: usize> Sequel<WORDS> {
    #[inline]
    fn of(key: &[u8], from: usize) -> Self {
        let (mut words, rest) = ([[0; 8]; WORDS], key.get(from..).unwrap_or_default());
        let len = rest.len().min(size_of::<Self>());
        words.as_flattened_mut()[..len].copy_from_slice(&rest[..len]);
        Sequel(words.map(u64::from_be_bytes))
    }
}

#[repr(C)]
struct Chunk {
    len: usize,
    /// [`Wanted::prefix`] of the keys.
    prefixes: [u64; CHUNK],
    nodes: [NonNull<Node>; CHUNK],
    heights: [u8; CHUNK],
    /// The offset of the sequels in their keys. If it is above [`PREFIX_BYTES`], all keys begin with that much of `shared`.
    offset: u8,
    shared: [u8; SHARED_BYTES_MAX],
    sequels: [Sequel<SHORT>; CHUNK],
}

/// An initialised chunk, in a block that its [`Fingers`] owns exclusively.
struct Owned(NonNull<Chunk>);

/// The position where a finger is, or would be inserted.
struct FingerPosition {
    chunk: usize,
    at: usize,
}

impl Fingers {
    /// Returns the last tall node before the wanted key, or the head if there is none. `head` guarantees that no linked node is freed during `'a`.
    pub(super) fn before<'a>(&self, head: NodeRef<'a>, wanted: &Wanted<'_>) -> NodeRef<'a> {
        let FingerPosition { chunk, at } = self.place(wanted);
        if at == 0 {
            return head; // the key precedes the first chunk, or there are no chunks
        }
        // SAFETY: a finger points to a linked node (`Fingers::insert`), and `head` guarantees that linked nodes are not freed.
        unsafe { NodeRef::new(self.chunks[chunk].nodes[at - 1]) }
    }

    /// Like [`Fingers::before`] for up to [`LANES`] keys, with overlapping memory fetches. Each result replaces the head in `heads`.
    pub(super) fn before_each<'a>(&self, wanted: &[Wanted<'_>], heads: &mut [NodeRef<'a>]) {
        let mut chunks = [0; LANES];
        for (chunks, wanted) in chunks.iter_mut().zip(wanted) {
            *chunks = self.count_chunks_before(wanted);
            if let Some(chunk) = chunks.checked_sub(1) {
                self.chunks[chunk].prefetch(self.firsts[chunk] == wanted.prefix());
            }
        }
        for ((node, wanted), chunks) in heads.iter_mut().zip(wanted).zip(chunks) {
            if let Some(chunk) = chunks.checked_sub(1) {
                let chunk = &self.chunks[chunk];
                // The chunk's first key is before the wanted key, so the count is at least 1.
                let before = chunk.nodes[chunk.count_before(wanted, &self.guesses[1]) - 1];
                // SAFETY: a finger points to a linked node (`Fingers::insert`), and the head guarantees that linked nodes are not freed.
                *node = unsafe { NodeRef::new(before) };
            }
        }
    }

    /// Adds a finger for a node, unless the node is too short. The node must not have a finger already.
    ///
    /// # Safety
    /// The node is linked, and [`Fingers::remove`] is called before it is unlinked.
    pub(super) unsafe fn insert(&mut self, node: NodeRef<'_>) {
        if node.height() <= FINGER_HEIGHT {
            return;
        }
        let wanted = Wanted::new(node.key());
        let mut place = self.place(&wanted);
        if self.chunks.is_empty() {
            let chunk = self.new_chunk(node.pointer());
            self.insert_chunk(0, chunk);
        }
        if self.chunks[place.chunk].len == CHUNK {
            // Keys inserted in ascending order leave full chunks rather than half-full ones.
            let is_last = place.chunk + 1 == self.chunks.len() && place.at == CHUNK;
            let kept = if is_last { CHUNK } else { CHUNK / 2 };
            let mut rest = self.new_chunk(node.pointer());
            self.chunks[place.chunk].split_off(kept, &mut rest);
            self.insert_chunk(place.chunk + 1, rest);
            if place.at > kept || is_last {
                place = FingerPosition { chunk: place.chunk + 1, at: place.at - kept };
            }
        }
        self.chunks[place.chunk].insert(place.at, wanted.prefix(), node);
        if place.at == 0 {
            self.note_first(place.chunk);
        }
    }

    /// Removes the finger of a node, if the node is tall enough to have one.
    pub(super) fn remove(&mut self, node: NodeRef<'_>) {
        if node.height() <= FINGER_HEIGHT {
            return;
        }
        let mut place = self.place(&Wanted::new(node.key()));
        if self.chunks[place.chunk].len == place.at {
            place = FingerPosition { chunk: place.chunk + 1, at: 0 };
        }
        let chunk = &mut self.chunks[place.chunk];
        assert!(chunk.nodes[place.at] == node.pointer(), "each tall node has a finger");
        chunk.remove(place.at);
        if chunk.len == 0 {
            self.drop_chunk(place.chunk);
            return;
        }
        if place.at == 0 {
            self.note_first(place.chunk);
        }
        // Merge neighbouring chunks that are nearly empty.
        self.join(place.chunk);
        if let Some(previous) = place.chunk.checked_sub(1) {
            self.join(previous);
        }
    }

    /// Returns the charges for the chunks, and the size of the arrays that list them.
    pub(super) fn bytes(&self) -> usize {
        self.chunk_bytes() + self.chunks.capacity() * size_of::<(u64, Sequel<LONG>, Owned)>()
    }

    pub(super) fn memory(&self) -> StoreMemory {
        let blocks = StoreMemory { overhead: self.bytes() as u64, ..StoreMemory::default() };
        blocks + StoreMemory::beyond_blocks(self.mapped(), self.chunk_bytes(), || self.blocks.untouched())
    }

    /// Moves the chunks out of the sparsest spans (C-96), as [`Blocks::begin_drain`] chooses them. Returns false if no
    /// span is sparse.
    pub(super) fn defragment(&mut self, unused_bytes: usize, free_bytes: usize) -> bool {
        if !self.blocks.begin_drain(unused_bytes, free_bytes) {
            return false;
        }
        for Owned(chunk) in &mut self.chunks {
            if self.blocks.is_draining(*chunk) {
                let copy = self.blocks.take(Layout::new::<Chunk>()).cast::<Chunk>();
                // SAFETY: both blocks have the layout of a chunk, and nothing else refers to either of them.
                unsafe {
                    copy.write(chunk.read());
                    self.blocks.give(std::mem::replace(chunk, copy).cast(), Layout::new::<Chunk>());
                }
            }
        }
        self.blocks.end_drain();
        true
    }

    /// Returns the bytes that are mapped for the chunks.
    pub(super) fn mapped(&self) -> usize {
        self.blocks.mapped()
    }

    pub(super) fn release_idle(&mut self) {
        self.blocks.release_idle();
    }

    fn chunk_bytes(&self) -> usize {
        self.chunks.len() * charged_bytes(size_of::<Chunk>())
    }

    /// Merges the next chunk into this one if both are nearly empty.
    fn join(&mut self, chunk: usize) {
        let len = |chunk: usize| self.chunks.get(chunk).map_or(CHUNK, |chunk| chunk.len);
        if len(chunk) + len(chunk + 1) <= CHUNK / 4 {
            let (kept, gone) = self.chunks.split_at_mut(chunk + 1);
            kept[chunk].append(&gone[0]);
            self.drop_chunk(chunk + 1);
        }
    }

    /// Allocates an empty chunk. `any` is a placeholder for the unused entries.
    fn new_chunk(&mut self, any: NonNull<Node>) -> Owned {
        let chunk = self.blocks.take(Layout::new::<Chunk>()).cast::<Chunk>();
        let empty = Chunk {
            len: 0,
            prefixes: [0; CHUNK],
            nodes: [any; CHUNK],
            heights: [0; CHUNK],
            offset: PREFIX_BYTES as u8,
            shared: [0; SHARED_BYTES_MAX],
            sequels: [Sequel([0; SHORT]); CHUNK],
        };
        // SAFETY: we own the block exclusively, and it has the size and alignment of a chunk.
        unsafe { chunk.as_ptr().write(empty) };
        Owned(chunk)
    }

    fn insert_chunk(&mut self, at: usize, chunk: Owned) {
        self.firsts.insert(at, 0);
        self.sequels.insert(at, Sequel([0; LONG]));
        self.chunks.insert(at, chunk);
        if self.chunks[at].len > 0 {
            self.note_first(at);
        }
    }

    fn note_first(&mut self, chunk: usize) {
        self.firsts[chunk] = self.chunks[chunk].prefixes[0];
        self.sequels[chunk] = Sequel::of(self.chunks[chunk].node(0).key(), PREFIX_BYTES);
    }

    fn drop_chunk(&mut self, chunk: usize) {
        self.firsts.remove(chunk);
        self.sequels.remove(chunk);
        let Owned(chunk) = self.chunks.remove(chunk);
        if self.chunks.len() <= self.chunks.capacity() / 4 {
            self.firsts.shrink_to_fit();
            self.sequels.shrink_to_fit();
            self.chunks.shrink_to_fit();
        }
        // SAFETY: the chunk came from these blocks, is no longer referenced, and needs no drop.
        unsafe { self.blocks.give(chunk.cast(), Layout::new::<Chunk>()) };
    }

    /// For each level in `FINGER_HEIGHT..levels`, calls `passed` with the last node before the wanted key, or with the head if there is none.
    /// The nodes are found by scanning the fingers backwards. Each additional level makes the scan four times as long, but only a quarter as
    /// many nodes are that tall, so the average cost stays low.
    pub(super) fn passed<'a>(
        &self,
        head: NodeRef<'a>,
        wanted: &Wanted<'_>,
        levels: usize,
        mut passed: impl FnMut(usize, NodeRef<'a>),
    ) {
        assert!(levels > FINGER_HEIGHT, "lower levels are walked");
        let mut level = FINGER_HEIGHT;
        let FingerPosition { chunk, at } = self.place(wanted);
        let before = self.chunks.iter().take(chunk + 1).enumerate().rev();
        for (number, fingers) in before {
            let end = if number == chunk { at } else { fingers.len };
            for position in (0..end).rev() {
                while usize::from(fingers.heights[position]) > level {
                    // SAFETY: a finger points to a linked node (`Fingers::insert`), and `head` guarantees that linked nodes are not freed.
                    passed(level, unsafe { NodeRef::new(fingers.nodes[position]) });
                    level += 1;
                    if level == levels {
                        return;
                    }
                }
            }
        }
        (level..levels).for_each(|level| passed(level, head));
    }

    /// Returns the position just after the last finger that precedes the wanted key. Only in the first chunk can this be index 0.
    fn place(&self, wanted: &Wanted<'_>) -> FingerPosition {
        let chunks = self.count_chunks_before(wanted);
        let chunk = chunks.saturating_sub(1);
        let at = match chunks {
            0 => 0,
            _ => self.chunks[chunk].count_before(wanted, &self.guesses[1]),
        };
        FingerPosition { chunk, at }
    }

    /// Counts the chunks whose first key is before the wanted key.
    fn count_chunks_before(&self, wanted: &Wanted<'_>) -> usize {
        let node = |chunk: usize| self.chunks[chunk].node(0);
        count_before(&self.firsts, (&self.sequels, PREFIX_BYTES), node, wanted, &self.guesses[0])
    }

    #[cfg(all(test, not(loom)))]
    pub(super) fn keys(&self) -> Vec<Vec<u8>> {
        let nodes = self.chunks.iter().enumerate().flat_map(|(number, chunk)| {
            let first = (chunk.prefixes[0], Sequel::of(chunk.node(0).key(), PREFIX_BYTES));
            assert_eq!(first, (self.firsts[number], self.sequels[number]));
            (0..chunk.len).map(move |at| (chunk, at))
        });
        nodes
            .map(|(chunk, at)| {
                let key = chunk.node(at).key();
                assert!(chunk.is_shared_by(key));
                assert_eq!(chunk.prefixes[at], Wanted::new(key).prefix());
                assert_eq!(chunk.sequels[at], Sequel::of(key, chunk.offset.into()));
                key.to_vec()
            })
            .collect()
    }

    #[cfg(all(test, not(loom)))]
    pub(super) fn chunks(&self) -> usize {
        self.chunks.len()
    }
}

impl Chunk {
    fn node(&self, at: usize) -> NodeRef<'_> {
        assert!(at < self.len, "finger index out of range");
        // SAFETY: a finger points to a linked node (`Fingers::insert`). The reference is used only in this module, which frees no node.
        // Only the writer frees nodes, and it owns the fingers and is executing this module's code meanwhile.
        unsafe { NodeRef::new(self.nodes[at]) }
    }

    /// Prefetches the parts of the chunk that a search reads.
    fn prefetch(&self, with_sequels: bool) {
        let from: *const Self = self;
        let bytes = if with_sequels { size_of::<Self>() } else { std::mem::offset_of!(Self, heights) };
        (0..bytes).step_by(CACHE_LINE).for_each(|at| {
            prefetch(from.cast::<i8>().wrapping_add(at));
        });
    }

    /// Counts the keys before the wanted key, which must be after the first.
    fn count_before(&self, wanted: &Wanted<'_>, guess: &Cell<usize>) -> usize {
        if self.prefixes[0] == wanted.prefix() && !self.is_shared_by(wanted.key()) {
            return self.len;
        }
        count_before(&self.prefixes[..self.len], (&self.sequels, self.offset.into()), |at| self.node(at), wanted, guess)
    }

    /// Whether a sequel of `key` can be compared with those of this chunk.
    #[inline]
    fn is_shared_by(&self, key: &[u8]) -> bool {
        let offset = usize::from(self.offset);
        offset == PREFIX_BYTES || key.starts_with(&self.shared[..offset])
    }

    /// Begins the sequels after the bytes that all keys share. This reads every node, but few insertions need it.
    fn align_sequels(&mut self) {
        let Some(last) = self.len.checked_sub(1) else { return };
        let (first, mut shared) = (self.node(0).key(), [0; SHARED_BYTES_MAX]);
        let pairs = first.iter().zip(self.node(last).key()).take(SHARED_BYTES_MAX);
        let len = pairs.take_while(|(first, last)| first == last).count();
        shared[..len].copy_from_slice(&first[..len]);
        (self.offset, self.shared) = (len.max(PREFIX_BYTES) as u8, shared);
        for at in 0..self.len {
            self.sequels[at] = Sequel::of(self.node(at).key(), self.offset.into());
        }
    }

    fn insert(&mut self, at: usize, prefix: u64, node: NodeRef<'_>) {
        self.prefixes.copy_within(at..self.len, at + 1);
        self.nodes.copy_within(at..self.len, at + 1);
        self.heights.copy_within(at..self.len, at + 1);
        self.sequels.copy_within(at..self.len, at + 1);
        self.sequels[at] = Sequel::of(node.key(), self.offset.into());
        let height = u8::try_from(node.height()).expect("LEVELS fits");
        (self.prefixes[at], self.nodes[at], self.heights[at]) = (prefix, node.pointer(), height);
        self.len += 1;
        if self.len == 1 || !self.is_shared_by(node.key()) {
            self.align_sequels();
        }
    }

    fn remove(&mut self, at: usize) {
        self.prefixes.copy_within(at + 1..self.len, at);
        self.nodes.copy_within(at + 1..self.len, at);
        self.heights.copy_within(at + 1..self.len, at);
        self.sequels.copy_within(at + 1..self.len, at);
        self.len -= 1;
    }

    /// Moves the fingers at index `kept` and above into `rest`, which must be empty.
    fn split_off(&mut self, kept: usize, rest: &mut Self) {
        rest.append_from(self, kept);
        self.len = kept;
        self.align_sequels();
    }

    fn append(&mut self, other: &Self) {
        self.append_from(other, 0);
    }

    fn append_from(&mut self, other: &Self, first: usize) {
        let len = self.len + other.len - first;
        self.prefixes[self.len..len].copy_from_slice(&other.prefixes[first..other.len]);
        self.nodes[self.len..len].copy_from_slice(&other.nodes[first..other.len]);
        self.heights[self.len..len].copy_from_slice(&other.heights[first..other.len]);
        self.len = len;
        self.align_sequels();
    }
}

impl Default for Fingers {
    fn default() -> Self {
        Self {
            firsts: Vec::new(),
            sequels: Vec::new(),
            chunks: Vec::new(),
            blocks: Blocks::new(),
            guesses: Default::default(),
        }
    }
}

impl Drop for Fingers {
    fn drop(&mut self) {
        for Owned(chunk) in self.chunks.drain(..) {
            // SAFETY: as in `drop_chunk`.
            unsafe { self.blocks.give(chunk.cast(), Layout::new::<Chunk>()) };
        }
    }
}

impl Deref for Owned {
    type Target = Chunk;

    fn deref(&self) -> &Chunk {
        // SAFETY: the chunk is initialised, and this value owns it exclusively until it is freed.
        unsafe { self.0.as_ref() }
    }
}

impl DerefMut for Owned {
    fn deref_mut(&mut self) -> &mut Chunk {
        // SAFETY: as above.
        unsafe { self.0.as_mut() }
    }
}

/// Counts the keys before the wanted key. Of keys with the wanted prefix, `sequels` has the bytes from `offset` on, and
/// the bytes in between are those of the wanted key. A full key is read only if its sequel matches too. The previous
/// result is tried first, because keys with a common prefix often arrive in order, for example during an import.
fn count_before<'a, const WORDS: usize>(
    prefixes: &[u64],
    (sequels, offset): (&[Sequel<WORDS>], usize),
    node: impl Fn(usize) -> NodeRef<'a>,
    wanted: &Wanted<'_>,
    guess: &Cell<usize>,
) -> usize {
    let last = guess.get();
    let mut own = None;
    let mut own = || *own.get_or_insert_with(|| Sequel::of(wanted.key(), offset));
    if last > 0 && prefixes.get(last - 1) == Some(&wanted.prefix()) {
        let is_before_next = prefixes.get(last).is_none_or(|next| *next > wanted.prefix() || own() < sequels[last]);
        if is_before_next && sequels[last - 1] < own() {
            return last;
        }
    }
    let below = prefixes.partition_point(|prefix| *prefix < wanted.prefix());
    if prefixes.get(below) != Some(&wanted.prefix()) {
        return below;
    }
    let alike = &sequels[below..prefixes.partition_point(|prefix| *prefix <= wanted.prefix())];
    let own = own();
    let less = alike.partition_point(|sequel| *sequel < own);
    if alike.get(less) != Some(&own) {
        guess.set(below + less);
        return below + less;
    }
    let (mut from, mut to) = (below + less, below + alike.partition_point(|sequel| *sequel <= own));
    while from < to {
        let middle = from.midpoint(to);
        if node(middle).key() < wanted.key() {
            from = middle + 1;
        } else {
            to = middle;
        }
    }
    from
}
