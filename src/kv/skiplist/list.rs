//! The list structure (a head, a tower per key, a chain of versions per node) and the code that frees a whole list.

use std::ptr::NonNull;
use std::sync::Arc;

use super::change_log::SharedLog;
use super::fingers::Fingers;
use super::node::{Head, Memory, Node, NodeRef, Version, Wanted};
use crate::fifo::Fifo;
use crate::sync::{AtomicU64, AtomicUsize, LEVELS, Ordering};

/// A published list.
pub(super) struct List {
    /// The newest revision that readers may see (C-19).
    applied: AtomicU64,
    /// The number of keys, and the revision since which it is the same. Both may be ahead of `applied`.
    keys: AtomicU64,
    keys_since: AtomicU64,
    /// The number of the writer's current round of reclamation (C-20).
    epoch: AtomicU64,
    /// Number of levels in use. Only a hint: a reader with a stale value starts lower, or finds a level empty.
    height: AtomicUsize,
    head: Head,
    pub(super) log: Arc<SharedLog>,
}

impl List {
    /// Creates an empty list at revision 0.
    pub(super) fn new(log: Arc<SharedLog>) -> NonNull<List> {
        let [applied, keys, keys_since, epoch] = [0; 4].map(AtomicU64::new);
        let list = List { applied, keys, keys_since, epoch, height: AtomicUsize::new(1), head: Head::new(), log };
        NonNull::from(Box::leak(Box::new(list)))
    }

    /// Returns the published revision. The acquire load pairs with [`List::publish`]: all versions up to that revision are linked.
    pub(super) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Publishes a revision with its number of keys. Writer only. The release store pairs with [`List::applied`].
    pub(super) fn publish(&self, applied: u64, keys: u64) {
        if keys != self.keys.load(Ordering::Relaxed) {
            self.keys_since.store(applied, Ordering::Relaxed);
            self.keys.store(keys, Ordering::Release);
        }
        self.applied.store(applied, Ordering::Release);
    }

    /// Returns the number of keys at a revision from [`List::applied`], unless a later one has changed that number. The
    /// acquire load pairs with [`List::publish`]: a reader that sees a later number also sees its later revision.
    pub(super) fn keys_at(&self, revision: u64) -> Option<u64> {
        let keys = self.keys.load(Ordering::Acquire);
        (self.keys_since.load(Ordering::Relaxed) <= revision).then_some(keys)
    }

    /// Returns the current epoch. The acquire load pairs with [`List::begin_epoch`]: everything unlinked in an earlier epoch is
    /// unreachable.
    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Writer only. The release store pairs with [`List::epoch`].
    pub(super) fn begin_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Ordering::Release);
    }

    /// Returns the head node, where a walk begins.
    ///
    /// # Safety
    /// No node or version that is linked now or later may be freed during `'a`. The writer ensures this by freeing nothing during `'a`. A
    /// reader must take a pin before this call and hold it throughout `'a`.
    pub(super) unsafe fn head<'a>(&self) -> NodeRef<'a> {
        // SAFETY: the head is freed only with the list, and the caller guarantees that the list stays alive.
        unsafe { NodeRef::new(self.head.pointer()) }
    }

    /// Returns the first node at or after `key`. Calls `passed` with the last node before `key` on each level in use.
    pub(super) fn seek<'a>(
        &self,
        head: NodeRef<'a>,
        key: &[u8],
        passed: impl FnMut(usize, NodeRef<'a>),
    ) -> Option<NodeRef<'a>> {
        descend(head, self.levels(), &Wanted::new(key), passed)
    }

    /// Returns the number of levels in use, at least 1. The value is only a hint.
    pub(super) fn levels(&self) -> usize {
        self.height.load(Ordering::Relaxed)
    }

    /// Raises the number of levels in use to `height`. Writer only. Relaxed ordering suffices, because the value is a hint.
    pub(super) fn raise(&self, height: usize) {
        if height > self.height.load(Ordering::Relaxed) {
            self.height.store(height, Ordering::Relaxed);
        }
    }
}

/// Searches from `node` and returns the first node at or after the wanted key. `node` must be the head or precede the key, and have at
/// least `levels` levels. Calls `passed` with the last node before the key on each of these levels.
pub(super) fn descend<'a>(
    mut node: NodeRef<'a>,
    levels: usize,
    wanted: &Wanted<'_>,
    mut passed: impl FnMut(usize, NodeRef<'a>),
) -> Option<NodeRef<'a>> {
    let mut after: Option<NodeRef<'a>> = None;
    for level in (0..levels).rev() {
        let mut next = node.next(level);
        // A node that the level above stopped at need not be compared again.
        while let Some(nearer) = next.filter(|&next| Some(next) != after && next.is_before(wanted)) {
            node = nearer;
            next = node.next(level);
        }
        after = next;
        passed(level, node);
    }
    after
}

/// Advances `node` to the last node before the wanted key on `level`, and returns its successor. Each step decrements `steps`. Returns
/// `None` if `steps` runs out.
pub(super) fn along<'a>(
    node: &mut NodeRef<'a>,
    level: usize,
    wanted: &Wanted<'_>,
    steps: &mut usize,
) -> Option<Option<NodeRef<'a>>> {
    let mut next = node.next(level);
    while let Some(nearer) = next.filter(|next| next.is_before(wanted)) {
        *steps = steps.checked_sub(1)?;
        *node = nearer;
        next = node.next(level);
    }
    Some(next)
}

/// An unlinked node or version that is kept until no reader can reach it (C-20).
pub(super) struct Retired {
    /// The epoch in which the item was unlinked.
    pub(super) epoch: u64,
    pub(super) what: Unlinked,
}

pub(super) enum Unlinked {
    Version(NonNull<Version>),
    /// A node together with its versions.
    Node(NonNull<Node>),
    /// A node whose versions now belong to its copy.
    MovedNode(NonNull<Node>),
}

/// A generator of tower heights: 1 with probability 3/4, 2 with 3/16 and so on.
pub(super) struct Heights {
    /// State of a xorshift generator.
    random: u64,
}

impl Default for Heights {
    fn default() -> Self {
        Self { random: 0x9E37_79B9_7F4A_7C15 }
    }
}

impl Heights {
    pub(super) fn draw(&mut self) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let zeros = (self.random >> 16).trailing_zeros() as usize; // the low bits of a xorshift are its weakest
        (1 + zeros / 2).min(LEVELS)
    }
}

/// A list without a writer, together with all memory allocated for it.
pub(super) struct WholeList {
    list: NonNull<List>,
    /// The first node that is not freed yet.
    next: Option<NonNull<Node>>,
    pub(super) retired: Fifo<Retired>,
    pub(super) memory: Memory,
    /// The former writer's fingers. They are large, so they are freed with the list rather than on the thread that replaced it.
    pub(super) fingers: Box<Fingers>,
}

// SAFETY: `WholeList` owns the memory that it points to, and none of that memory is bound to a thread.
unsafe impl Send for WholeList {}

impl WholeList {
    /// Takes ownership of a list. All of `list` must have been allocated from `memory`.
    pub(super) fn new(list: NonNull<List>, memory: Memory) -> Self {
        // SAFETY: the header lives as long as this list, or as long as the `Shared` that refers to it (`Shared::root`).
        let head = unsafe { list.as_ref().head.pointer() };
        Self { list, next: Some(head), retired: Fifo::default(), memory, fingers: Box::default() }
    }

    /// Returns the list's header.
    pub(super) fn list(&self) -> &List {
        // SAFETY: the header is freed only with this list.
        unsafe { self.list.as_ref() }
    }

    pub(super) fn list_pointer(&self) -> NonNull<List> {
        self.list
    }

    /// Frees at most `steps` nodes or retired items. Returns true once everything but the header is freed.
    ///
    /// # Safety
    /// The list is not read now or later, and all earlier reads happened before this call.
    pub(super) unsafe fn free_some(&mut self, steps: usize) -> bool {
        for _ in 0..steps {
            if let Some(retired) = self.retired.pop() {
                // SAFETY: guaranteed by the caller. A retired item is no longer linked, so it is freed only here.
                unsafe { free_unlinked(&mut self.memory, retired.what) };
            } else if let Some(node) = self.next {
                // SAFETY: the node is linked, so it has not been freed. Its successor is loaded before it is freed.
                unsafe {
                    self.next = NodeRef::new(node).next(0).map(NodeRef::pointer);
                    if node != self.list().head.pointer() {
                        free_with_versions(&mut self.memory, node);
                    }
                }
            } else {
                break;
            }
        }
        let done = self.retired.is_empty() && self.next.is_none();
        let left = self.memory.bytes();
        assert!(!done || left == 0, "{left} bytes of the skip list were lost");
        self.memory.trim();
        if done {
            self.memory.blocks.release_idle();
            self.list().log.clear();
            (*self.fingers, self.retired) = Default::default();
        }
        done
    }

    /// Frees the rest of the list, including the header.
    ///
    /// # Safety
    /// As for [`WholeList::free_some`]. In addition, the header is not read now or later.
    pub(super) unsafe fn free(mut self) {
        // SAFETY: guaranteed by the caller.
        let done = unsafe { self.free_some(usize::MAX) };
        assert!(done, "nothing is left");
        // SAFETY: the header is a leaked Box, and is reclaimed only once.
        drop(unsafe { Box::from_raw(self.list.as_ptr()) });
    }
}

/// # Safety
/// The item is not read now or later, and is freed only once.
pub(super) unsafe fn free_unlinked(memory: &mut Memory, what: Unlinked) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        match what {
            Unlinked::Version(version) => memory.free_version(version),
            Unlinked::Node(node) => free_with_versions(memory, node),
            Unlinked::MovedNode(node) => memory.free_node(node),
        }
    }
}

/// # Safety
/// Neither the node nor any version in its chain is read now or later, and each is freed only once.
unsafe fn free_with_versions(memory: &mut Memory, node: NonNull<Node>) {
    // SAFETY: nothing here has been freed yet, and a version's successor is loaded before the version is freed.
    unsafe {
        let mut version = NodeRef::new(node).newest();
        while let Some(newer) = version {
            version = newer.older();
            memory.free_version(newer.pointer());
        }
        memory.free_node(node);
    }
}
