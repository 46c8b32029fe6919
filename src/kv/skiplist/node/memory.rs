//! The allocation of nodes and versions, and the count of their bytes (C-94).

use std::alloc::{self, Layout};
use std::ptr::{self, NonNull};

use base::pool::{block_bytes, charged_bytes, out_of_memory};

use super::{
    EXPIRY_SHIFT, IN_LOG_TIME, JUMP_BYTES, JUMP_SHIFT, Jump, NAMED, NewVersion, Node, NodeRef, Version, VersionRef,
    Wanted, extra_bytes, node_layout, raw, version_layout,
};
use crate::OmittedValue;
use crate::skiplist::blocks::Blocks;
use crate::sync::{Alive, AtomicBool, AtomicPtr, LEVELS};

/// The charges for the existing keys: their nodes and their newest versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::skiplist) struct Live {
    pub(in crate::skiplist) bytes: usize,
    /// The size of their blocks alone, as if no version had a jump. Overwriting a value with one of the same size never
    /// changes this.
    pub(in crate::skiplist) plain_bytes: usize,
}

/// Allocates and frees nodes and versions, and counts their bytes. Owned by the writer, or by the code that frees its list.
pub(in crate::skiplist) struct Memory {
    /// The charges for the allocated blocks.
    bytes: usize,
    live: Live,
    pub(in crate::skiplist) blocks: Blocks,
}

/// The head of a list: a node of maximum height without a key. Readers find it at a fixed address, so it cannot be
/// moved. It is outside the list's heap, where it would keep its span mapped for ever.
pub(in crate::skiplist) struct Head(NonNull<Node>);

impl Head {
    pub(in crate::skiplist) fn new() -> Self {
        let layout = node_layout(LEVELS, 0);
        // SAFETY: the layout has a header in it, so its size is not 0.
        let block = NonNull::new(unsafe { alloc::alloc(layout) }).unwrap_or_else(|| out_of_memory(layout));
        // SAFETY: the block was just allocated with the layout of this node.
        Self(unsafe { write_node(block, &[], LEVELS, None, |_| None) })
    }

    pub(in crate::skiplist) fn pointer(&self) -> NonNull<Node> {
        self.0
    }
}

impl Drop for Head {
    fn drop(&mut self) {
        // SAFETY: the head is dropped with its list's header, which is not read now or later. Atomics need no drop.
        unsafe { alloc::dealloc(self.0.as_ptr().cast(), node_layout(LEVELS, 0)) };
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self { bytes: 0, live: Live::default(), blocks: Blocks::new() }
    }
}

impl Memory {
    /// Returns the charges for the allocated blocks.
    pub(in crate::skiplist) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::skiplist) fn live(&self) -> Live {
        self.live
    }

    /// Counts that `new` has become the newest version of `node`, in place of the value `replaced`. Returns the bytes
    /// that the keys no longer need because of this change.
    #[inline]
    pub(in crate::skiplist) fn count_change(
        &mut self,
        node: NodeRef<'_>,
        replaced: Option<VersionRef<'_>>,
        new: VersionRef<'_>,
    ) -> usize {
        if !new.is_tombstone() && replaced.is_some_and(|old| old.has_layout_of(new)) {
            return new.bytes();
        }
        let (bytes, plain_bytes) = replaced.map_or((0, 0), |old| (old.bytes(), old.plain_bytes()));
        if new.is_tombstone() {
            let node_bytes = node.bytes();
            // A snapshot can have a removal without the value that it removed.
            if replaced.is_some() {
                self.live.bytes -= bytes + node_bytes;
                self.live.plain_bytes -= plain_bytes + block_bytes(node.size());
            }
            return bytes + node_bytes + new.bytes();
        }
        if replaced.is_none() {
            self.live.bytes += node.bytes();
            self.live.plain_bytes += block_bytes(node.size());
        }
        self.live.bytes = self.live.bytes + new.bytes() - bytes;
        self.live.plain_bytes = self.live.plain_bytes + new.plain_bytes() - plain_bytes;
        bytes
    }

    /// Allocates an unlinked copy of a node, with the same successors and versions.
    pub(in crate::skiplist) fn copy_node(&mut self, node: NodeRef<'_>) -> NonNull<Node> {
        self.node(node.key(), node.height(), node.newest().map(VersionRef::pointer), |level| node.next(level))
    }

    /// Allocates an unlinked copy of a version, which points to the same older versions.
    pub(in crate::skiplist) fn copy_version(&mut self, version: VersionRef<'_>) -> NonNull<Version> {
        let same = NewVersion::of(&version.versioned(), version.ends());
        self.version(&same, version.older().map(VersionRef::pointer), version.jump().map(Jump::copy))
    }

    /// Returns cached blocks to their spans if the list has shrunk much. Call this after a batch of frees.
    #[inline]
    pub(in crate::skiplist) fn trim(&mut self) {
        self.blocks.trim(self.bytes);
    }

    /// Allocates an unlinked node whose tower points to `next(level)` on each level.
    pub(in crate::skiplist) fn node<'n>(
        &mut self,
        key: &[u8],
        height: usize,
        newest: Option<NonNull<Version>>,
        next: impl Fn(usize) -> Option<NodeRef<'n>>,
    ) -> NonNull<Node> {
        let block = self.take(node_layout(height, key.len()));
        // SAFETY: the block was just allocated with the layout of this node.
        unsafe { write_node(block, key, height, newest, next) }
    }

    /// Allocates an unlinked version on top of `older`.
    pub(in crate::skiplist) fn version(
        &mut self,
        new: &NewVersion<'_>,
        older: Option<NonNull<Version>>,
        jump: Option<Jump>,
    ) -> NonNull<Version> {
        let (version, value) = self.version_without_value(new, OmittedValue::of(new.value), older, jump);
        // SAFETY: the new block is large enough for a value of this length.
        unsafe { ptr::copy_nonoverlapping(new.value.as_ptr(), value, new.value.len()) };
        version
    }

    /// Like [`Memory::version`], but the value consists of zeroes until [`Memory::fill`] supplies it.
    pub(in crate::skiplist) fn blank_version(
        &mut self,
        new: &NewVersion<'_>,
        omitted: OmittedValue,
        older: Option<NonNull<Version>>,
        jump: Option<Jump>,
    ) -> NonNull<Version> {
        let (version, value) = self.version_without_value(new, omitted, older, jump);
        // SAFETY: the new block is large enough for a value of this length.
        unsafe { value.write_bytes(0, omitted.bytes as usize) };
        version
    }

    /// Supplies the value of a blank version. Returns false, and changes nothing, if its length or hash is not the
    /// expected one.
    ///
    /// # Safety
    /// The version came from this `Memory`, has not been freed, and no reference to its value exists.
    pub(in crate::skiplist) unsafe fn fill(&mut self, version: NonNull<Version>, value: &[u8]) -> bool {
        // SAFETY: the version has not been freed.
        let blank = unsafe { VersionRef::new(version) };
        let is_expected = blank.omitted_value() == OmittedValue::of(value);
        if is_expected {
            // SAFETY: the value follows the optional fields and has this length, and the caller guarantees that nobody
            // reads it.
            unsafe {
                let start = version.as_ptr().add(1).cast::<u8>().add(blank.header().extra_bytes());
                ptr::copy_nonoverlapping(value.as_ptr(), start, value.len());
            }
        }
        is_expected
    }

    /// Allocates a version, and returns it with the address of its value, which the caller must initialise.
    #[inline(always)]
    fn version_without_value(
        &mut self,
        new: &NewVersion<'_>,
        value: OmittedValue,
        older: Option<NonNull<Version>>,
        jump: Option<Jump>,
    ) -> (NonNull<Version>, *mut u8) {
        let ((kind, number), name) = (new.ends.to_wire(), new.ends.lease_name());
        let kind = if name == 0 { kind } else { NAMED };
        let clock = if matches!(new.ends, protocol::transaction::Expiry::AtLogTime(_)) { IN_LOG_TIME } else { 0 };
        let flags = u32::from(kind) << EXPIRY_SHIFT | u32::from(jump.is_some()) << JUMP_SHIFT | clock;
        assert!(value.bytes < IN_LOG_TIME, "limits.rs bounds a value");
        let extra_bytes = extra_bytes(flags);
        let version = self.take(version_layout(extra_bytes + value.bytes as usize)).cast::<Version>();
        let header = Version {
            alive: Alive::new(),
            revision: new.revision,
            create_revision: new.create_revision,
            version: new.version,
            older: AtomicPtr::new(raw(older)),
            value_bytes: value.bytes | flags,
            value_hash: value.hash,
        };
        // SAFETY: we own the allocation exclusively, and it is large enough for header, expiry, jump and value, in that order. The header's size
        // is a multiple of 8.
        unsafe {
            version.as_ptr().write(header);
            let after = version.as_ptr().add(1).cast::<u8>();
            if kind != 0 {
                after.cast::<u64>().write(number);
            }
            if kind == NAMED {
                after.cast::<u64>().add(1).write(name);
            }
            if let Some(jump) = jump {
                after.add(extra_bytes - JUMP_BYTES).cast::<Jump>().write(jump);
            }
            (version, after.add(extra_bytes))
        }
    }

    /// # Safety
    /// The node came from this `Memory`, is freed only once, and is not read now or later.
    pub(in crate::skiplist) unsafe fn free_node(&mut self, node: NonNull<Node>) {
        // SAFETY: the node has not been freed yet.
        let header = unsafe { node.as_ref() };
        let layout = node_layout(usize::from(header.height), header.key_bytes as usize);
        header.alive.end();
        // SAFETY: the node was allocated with this layout, and the caller guarantees the rest. Atomics need no drop.
        unsafe { self.give(node.cast(), layout) }
    }

    /// # Safety
    /// The version came from this `Memory`, is freed only once, and is not read now or later.
    pub(in crate::skiplist) unsafe fn free_version(&mut self, version: NonNull<Version>) {
        // SAFETY: the version has not been freed yet.
        let header = unsafe { version.as_ref() };
        let layout = header.layout();
        header.alive.end();
        // SAFETY: the version was allocated with this layout, and the caller guarantees the rest.
        unsafe { self.give(version.cast(), layout) }
    }

    fn take(&mut self, layout: Layout) -> NonNull<u8> {
        self.bytes += charged_bytes(layout.size());
        self.blocks.take(layout)
    }

    /// # Safety
    /// `memory` came from [`Memory::take`] with this layout and is no longer used.
    unsafe fn give(&mut self, memory: NonNull<u8>, layout: Layout) {
        self.bytes -= charged_bytes(layout.size());
        // SAFETY: guaranteed by the caller.
        unsafe { self.blocks.give(memory, layout) };
    }
}

/// Returns the most that the node and the version of one write are charged.
pub(in crate::skiplist) fn blocks_bytes_max(key_bytes: usize, value_bytes: usize) -> usize {
    let all_flags = u32::from(NAMED) << EXPIRY_SHIFT | 1 << JUMP_SHIFT;
    // A block of the largest class is charged more than a slightly larger one, which is mapped by itself.
    let shortest = charged_bytes(version_layout(value_bytes).size());
    let longest = charged_bytes(version_layout(extra_bytes(all_flags) + value_bytes).size());
    charged_bytes(node_layout(LEVELS, key_bytes).size()) + shortest.max(longest)
}

/// Initialises a node whose tower points to `next(level)` on each level.
///
/// # Safety
/// The caller owns the block, which has the layout of a node with this key and this height.
#[inline(always)]
unsafe fn write_node<'n>(
    block: NonNull<u8>,
    key: &[u8],
    height: usize,
    newest: Option<NonNull<Version>>,
    next: impl Fn(usize) -> Option<NodeRef<'n>>,
) -> NonNull<Node> {
    let node = block.cast::<Node>();
    let header = Node {
        alive: Alive::new(),
        newest: AtomicPtr::new(raw(newest)),
        prefix: Wanted::prefix_of(key),
        key_bytes: u32::try_from(key.len()).expect("limits.rs bounds a key"),
        height: u8::try_from(height).expect("LEVELS fits"),
        is_moved: AtomicBool::new(false),
    };
    // SAFETY: we own the allocation exclusively, and it is large enough for header, tower and key. Each part is written
    // where `NodeRef` reads it, with the alignment from `node_layout`.
    unsafe {
        node.as_ptr().write(header);
        let tower = node.as_ptr().add(1).cast::<AtomicPtr<Node>>();
        for level in 0..height {
            tower.add(level).write(AtomicPtr::new(raw(next(level).map(NodeRef::pointer))));
        }
        ptr::copy_nonoverlapping(key.as_ptr(), tower.add(height).cast::<u8>(), key.len());
    }
    node
}
