//! The memory layout of nodes and versions, and all code that accesses them.
//!
//! A node is one block with a header, a tower and the key. A version is one block with a header and the value:
//!
//! ```text
//!  Node     newest 8 | prefix 8 | key length 4 | height 1 | moved 1 + 2 | next[0] 8 | ... | next[height - 1] 8 | key
//!  Version  revision 8 | create revision 8 | version 8 | older 8 | value length 4 | value hash 4 | (expiry 8 or 16) | (jump 16) | value
//! ```
//!
//! A quarter of the nodes on each level are also on the next, so a tower has 4/3 pointers on average. A key with one version thus
//! takes 24 + 10.7 + 40 = 74.7 bytes in addition to the key and the value, and 8 more if it expires. Block sizes are rounded up to a
//! multiple of 8 up to 256 bytes, and by up to 1/16 above that (module `pool`).
//!
//! **Jumps.** With history on, a key can have millions of versions. Each version then also points to a much older one, 2^k - 1 versions down
//! the chain, in the pattern of skew binary numbers. A search for a revision therefore takes a logarithmic number of steps. A jump is not
//! updated when its target is freed, so it records the target's revision, and is followed only if that revision is known to be intact.
//! Tombstones have no jump, so that a removal takes as little memory as possible.
//!
//! **Why references stay valid.** [`NodeRef`] and [`VersionRef`] point to memory that is not freed during their lifetime. The first
//! reference of a walk is the list's head. The head comes from an `unsafe` call whose caller guarantees that nothing linked is freed: the
//! caller either is the writer and frees nothing meanwhile, or holds a pin. Every other reference is obtained by loading a pointer. A node
//! or version that a reader reaches this way was not unlinked before the pin began (module `skiplist`, "Freeing"), so it lives as long as
//! the pin.

mod memory;

use std::alloc::Layout;
use std::marker::PhantomData;
use std::ptr::{self, NonNull};

pub(super) use self::memory::{Head, Memory, blocks_bytes_max};
use base::pool::{block_bytes, charged_bytes};
use protocol::transaction::Expiry;
use protocol::watch::Happened;
use protocol::{Index, LogTime, SessionId};

use crate::changes::Cause;
use crate::sync::{Alive, AtomicBool, AtomicPtr, Ordering};
use crate::{Found, OmittedValue, Versioned, digest};

pub(super) const CACHE_LINE: usize = 64;

/// A key and its chain of versions.
#[repr(C)]
pub(super) struct Node {
    alive: Alive,
    /// The newest version. Null only in the list's head.
    newest: AtomicPtr<Version>,
    /// [`Wanted::prefix`] of the key. The prefix decides most comparisons, and lies in a cache line that a search loads anyway.
    prefix: u64,
    key_bytes: u32,
    /// Number of pointers in the tower, at least 1.
    height: u8,
    /// A copy has taken the node's place (C-96).
    is_moved: AtomicBool,
}

/// One value of a key, or a tombstone for its removal.
#[repr(C)]
pub(super) struct Version {
    alive: Alive,
    revision: u64,
    /// In a tombstone, the [`Cause`] of the removal.
    create_revision: u64,
    /// Writes since the key was created; 0 marks a tombstone.
    version: u64,
    /// The previous version, if a reader or a view may still need it.
    older: AtomicPtr<Version>,
    /// Length of the value. The top two bits hold the kind of [`Expiry`], whose numbers are stored after the header. The next bit is set
    /// if a [`Jump`] follows them, and the one after it is [`IN_LOG_TIME`].
    value_bytes: u32,
    /// The upper half of the value's [`digest::of_bytes`], stored so that a write need not read the value that it replaces.
    value_hash: u32,
}

/// A pointer from a version to a much older version of its key (see the module docs).
#[repr(C)]
pub(super) struct Jump {
    /// Changes only when the target is moved. Never null.
    to: AtomicPtr<Version>,
    /// The number of revisions between the two versions. The largest value stands for any greater distance, and such a jump is never taken.
    revisions: u32,
    /// The jump spans 2^level - 1 versions.
    level: u8,
    /// The level of the target's own jump, or 0 if it has none.
    next_level: u8,
}

/// The contents of a version that is about to be allocated.
pub(super) struct NewVersion<'a> {
    pub(super) revision: u64,
    pub(super) create_revision: u64,
    /// 0 for a tombstone.
    pub(super) version: u64,
    pub(super) ends: Expiry,
    pub(super) value: &'a [u8],
}

/// Bit position of the expiry kind in `value_bytes`.
const EXPIRY_SHIFT: u32 = 30;
/// Bit position of the flag for a jump in `value_bytes`.
const JUMP_SHIFT: u32 = 29;
/// The flag in `value_bytes` for a deadline in log time. The length has the bits below it.
const IN_LOG_TIME: u32 = 1 << 28;
const _: () = assert!(base::limits::LARGE_VALUE_BYTES_MAX < IN_LOG_TIME as usize && size_of::<Jump>() <= JUMP_BYTES);
const JUMP_BYTES: usize = 16;
/// The charge for a tombstone.
pub(super) const TOMBSTONE_BYTES: usize = charged_bytes(size_of::<Version>());
/// The expiry kind of a key with a named lease, for which the lease's id and name are stored.
const NAMED: u8 = 3;

impl<'a> NewVersion<'a> {
    /// Describes an existing value, such as one loaded from a snapshot.
    pub(super) fn of(versioned: &Versioned<'a>, ends: Expiry) -> Self {
        Self {
            ends,
            revision: versioned.revision.0,
            create_revision: versioned.create_revision.0,
            version: versioned.version,
            value: versioned.value,
        }
    }

    pub(super) fn tombstone(revision: u64, cause: Cause) -> Self {
        Self { revision, create_revision: cause as u64, version: 0, ends: Expiry::Never, value: &[] }
    }
}

/// A key being searched for, with its precomputed prefix.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'k> {
    key: &'k [u8],
    prefix: u64,
}

impl<'k> Wanted<'k> {
    #[inline]
    pub(super) fn new(key: &'k [u8]) -> Self {
        Self { key, prefix: Self::prefix_of(key) }
    }

    pub(super) fn key(&self) -> &'k [u8] {
        self.key
    }

    /// Returns the first eight bytes as a number, padded with zeroes. If two prefixes differ, their keys are ordered the same way.
    pub(super) fn prefix(&self) -> u64 {
        self.prefix
    }

    #[inline]
    pub(super) fn fingerprint(&self) -> Fingerprint {
        let end = self.key.last_chunk().copied().unwrap_or_default();
        Fingerprint { prefix: self.prefix, bytes: self.key.len(), end }
    }

    #[inline]
    fn prefix_of(key: &[u8]) -> u64 {
        if let Some(first) = key.first_chunk() {
            return u64::from_be_bytes(*first);
        }
        let mut first = [0; 8];
        first[..key.len()].copy_from_slice(key);
        u64::from_be_bytes(first)
    }
}

/// A fingerprint that distinguishes most keys without reading them: prefix, length and last eight bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fingerprint {
    prefix: u64,
    bytes: usize,
    end: [u8; 8],
}

/// A node that is not freed during `'a`.
#[derive(Clone, Copy)]
pub(super) struct NodeRef<'a> {
    node: NonNull<Node>,
    life: PhantomData<&'a Node>,
}

/// A version that is not freed during `'a`.
#[derive(Clone, Copy)]
pub(super) struct VersionRef<'a> {
    version: NonNull<Version>,
    life: PhantomData<&'a Version>,
}

impl PartialEq for NodeRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.node == other.node
    }
}

impl PartialEq for VersionRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version
    }
}

impl<'a> NodeRef<'a> {
    /// # Safety
    /// `node` came from [`Memory::node`] and is not freed during `'a`.
    pub(super) unsafe fn new(node: NonNull<Node>) -> Self {
        Self { node, life: PhantomData }
    }

    pub(super) fn pointer(self) -> NonNull<Node> {
        self.node
    }

    fn header(self) -> &'a Node {
        // SAFETY: the node lives during 'a and its header is initialised. All mutable fields of the header are atomic.
        let header = unsafe { self.node.as_ref() };
        header.alive.read();
        header
    }

    #[inline]
    fn tower(self, level: usize) -> &'a AtomicPtr<Node> {
        assert!(level < usize::from(self.header().height), "a tower is not taller than its node");
        // SAFETY: the tower begins after the header and has `height` initialised pointers, `level` is below `height`, and the node's
        // pointer is valid for the whole allocation.
        unsafe { &*self.node.as_ptr().add(1).cast::<AtomicPtr<Node>>().add(level) }
    }

    pub(super) fn height(self) -> usize {
        usize::from(self.header().height)
    }

    /// Whether a node that a record points to has been replaced by a copy, so that only its key is valid. A pin that does not see the
    /// mark has begun before the move, as for anything else that is unlinked.
    pub(super) fn is_moved(self) -> bool {
        self.header().is_moved.load(Ordering::Relaxed)
    }

    /// Writer only.
    pub(super) fn mark_moved(self) {
        self.header().is_moved.store(true, Ordering::Relaxed);
    }

    /// Returns the charge for the node's block, in bytes.
    #[inline]
    pub(super) fn bytes(self) -> usize {
        charged_bytes(self.size())
    }

    #[inline]
    fn size(self) -> usize {
        node_layout(self.height(), self.header().key_bytes as usize).size()
    }

    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        let header = self.header();
        // SAFETY: the key follows the tower, is `key_bytes` long, and is never written again.
        unsafe {
            let key = self.node.as_ptr().add(1).cast::<AtomicPtr<Node>>().add(usize::from(header.height)).cast::<u8>();
            std::slice::from_raw_parts(key, header.key_bytes as usize)
        }
    }

    /// Returns whether this node's key sorts before the wanted key.
    #[inline]
    pub(super) fn is_before(self, wanted: &Wanted<'_>) -> bool {
        let prefix = self.header().prefix;
        prefix < wanted.prefix || prefix == wanted.prefix && is_less(self.key(), wanted.key)
    }

    /// Returns whether this node has the wanted key. Other keys usually differ in the prefix, so their bytes are not read.
    pub(super) fn is(self, wanted: &Wanted<'_>) -> bool {
        self.header().prefix == wanted.prefix && self.key() == wanted.key
    }

    /// Returns the next node on `level`. The acquire load pairs with [`NodeRef::set_next`], so that node's header, tower and key are initialised.
    #[inline]
    pub(super) fn next(self, level: usize) -> Option<NodeRef<'a>> {
        let next = NonNull::new(self.tower(level).load(Ordering::Acquire))?;
        // SAFETY: the next node is linked, so it is valid for as long as this one (see the module docs).
        Some(unsafe { NodeRef::new(next) })
    }

    /// Prefetches the parts of the node that a search on `level` reads: the header, one tower pointer and usually the start of the key.
    /// They span one or two cache lines.
    #[inline]
    pub(super) fn prefetch(self, level: usize) {
        let tower = self.node.as_ptr().wrapping_add(1).cast::<AtomicPtr<Node>>();
        prefetch(self.node.as_ptr().cast());
        prefetch(tower.wrapping_add(level + 2).cast());
    }

    /// Like [`NodeRef::prefetch`], for a comparison with `wanted`. Long keys that are near each other differ only late.
    #[inline]
    pub(super) fn prefetch_for(self, level: usize, wanted: &Wanted<'_>) {
        self.prefetch(level);
        if wanted.key.len() > 2 * size_of::<u64>() {
            let key = self.node.as_ptr().wrapping_add(1).cast::<AtomicPtr<Node>>().wrapping_add(level + 1).cast::<i8>();
            prefetch(key.wrapping_add(wanted.key.len().min(CACHE_LINE)));
        }
    }

    /// Prefetches the parts that are read when a search ends at this node: the key and the header of the newest version.
    #[inline]
    pub(super) fn prefetch_found(self) {
        self.prefetch_key();
        prefetch_version(self.header().newest.load(Ordering::Relaxed));
    }

    #[inline]
    pub(super) fn prefetch_key(self) {
        let header = self.header();
        let tower = self.node.as_ptr().wrapping_add(1).cast::<AtomicPtr<Node>>();
        let key = tower.wrapping_add(usize::from(header.height)).cast::<i8>();
        prefetch(key);
        prefetch(key.wrapping_add(header.key_bytes as usize).wrapping_sub(1));
    }

    /// Sets the next node on `level`. Writer only. The release store pairs with [`NodeRef::next`]. Unlinking needs release ordering too,
    /// because this pointer may be the first through which a reader reaches `next`.
    pub(super) fn set_next(self, level: usize, next: Option<NodeRef<'_>>) {
        self.tower(level).store(raw(next.map(|next| next.node)), Ordering::Release);
    }

    /// Returns the newest version, which is `None` only for the head. The acquire load pairs with [`NodeRef::set_newest`], so this version
    /// and all older ones are initialised.
    #[inline]
    pub(super) fn newest(self) -> Option<VersionRef<'a>> {
        let newest = NonNull::new(self.header().newest.load(Ordering::Acquire))?;
        // SAFETY: the version is linked, so it is valid for as long as our reference to the node (see the module docs).
        Some(unsafe { VersionRef::new(newest) })
    }

    /// Sets the newest version. Writer only. The release store pairs with [`NodeRef::newest`].
    pub(super) fn set_newest(self, version: VersionRef<'_>) {
        self.header().newest.store(version.version.as_ptr(), Ordering::Release);
    }

    /// Returns the newest version at or below `revision`, unless that is a tombstone.
    ///
    /// # Safety
    /// As for [`VersionRef::at`].
    #[inline]
    pub(super) unsafe fn at(self, revision: u64, intact: u64) -> Option<VersionRef<'a>> {
        // SAFETY: guaranteed by the caller.
        unsafe { self.newest()?.at(revision, intact) }.filter(|version| !version.is_tombstone())
    }

    /// Returns the newest version, published or not, unless that is a tombstone.
    #[inline]
    pub(super) fn current(self) -> Option<VersionRef<'a>> {
        self.newest().filter(|version| !version.is_tombstone())
    }
}

impl<'a> VersionRef<'a> {
    /// # Safety
    /// `version` came from [`Memory::version`] and is not freed during `'a`.
    pub(super) unsafe fn new(version: NonNull<Version>) -> Self {
        Self { version, life: PhantomData }
    }

    pub(super) fn pointer(self) -> NonNull<Version> {
        self.version
    }

    /// Prefetches the start of the value. The processor fetches the rest of a long value by itself while it is copied.
    #[inline]
    pub(super) fn prefetch_value(self) {
        self.versioned()
            .value
            .chunks(CACHE_LINE)
            .take(6)
            .for_each(|line| prefetch(line.as_ptr_range().end.wrapping_sub(1).cast()));
    }

    fn header(self) -> &'a Version {
        // SAFETY: the version lives during 'a and is initialised; only `older` changes in the header, and it is atomic.
        let header = unsafe { self.version.as_ref() };
        header.alive.read();
        header
    }

    pub(super) fn revision(self) -> u64 {
        self.header().revision
    }

    pub(super) fn is_tombstone(self) -> bool {
        self.header().version == 0
    }

    /// Returns the charge for the version's block, in bytes.
    #[inline]
    pub(super) fn bytes(self) -> usize {
        charged_bytes(self.header().size())
    }

    /// Returns whether both versions have the same optional fields, and values of the same length.
    #[inline]
    fn has_layout_of(self, other: VersionRef<'_>) -> bool {
        self.header().value_bytes == other.header().value_bytes
    }

    /// Returns the size that the version's block would have without a jump.
    #[inline]
    fn plain_bytes(self) -> usize {
        let header = self.header();
        block_bytes(header.size() - usize::from(header.has_jump()) * JUMP_BYTES)
    }

    #[inline]
    pub(super) fn ends(self) -> Expiry {
        let header = self.header();
        if header.value_bytes >> EXPIRY_SHIFT == 0 {
            return Expiry::Never;
        }
        let (kind, numbers) =
            ((header.value_bytes >> EXPIRY_SHIFT) as u8, self.version.as_ptr().wrapping_add(1).cast::<u64>());
        // SAFETY: a version with an expiry stores one number, or two for a named lease, right after its header, whose size is a multiple of 8.
        // The numbers are never written again.
        unsafe {
            match kind {
                NAMED => Expiry::Named { lease: SessionId(*numbers), name: *numbers.add(1) },
                _ if header.value_bytes & IN_LOG_TIME != 0 => Expiry::AtLogTime(LogTime(*numbers)),
                _ => Expiry::from_wire(kind, *numbers).expect("written by `Memory::version`"),
            }
        }
    }

    /// Returns this version or the newest older one at or below `revision`, which may be a tombstone.
    ///
    /// # Safety
    /// No version with a revision above `intact` was unlinked before `'a` began.
    #[inline]
    pub(super) unsafe fn at(self, revision: u64, intact: u64) -> Option<VersionRef<'a>> {
        if self.revision() <= revision {
            return Some(self);
        }
        // SAFETY: guaranteed by the caller.
        unsafe { self.oldest_after(revision, intact) }.older()
    }

    /// Returns the oldest version above `revision` that can be reached from this one, or this version if there is none.
    ///
    /// # Safety
    /// As for [`VersionRef::at`].
    pub(super) unsafe fn oldest_after(mut self, revision: u64, intact: u64) -> VersionRef<'a> {
        // SAFETY: guaranteed by the caller.
        while let Some(older) = unsafe { self.step_towards(revision, intact) } {
            self = older;
        }
        self
    }

    /// Returns the oldest version above `revision` that this one points to.
    ///
    /// # Safety
    /// As for [`VersionRef::at`].
    #[inline]
    pub(super) unsafe fn step_towards(self, revision: u64, intact: u64) -> Option<VersionRef<'a>> {
        // SAFETY: guaranteed by the caller.
        let far = unsafe { self.jump_above(revision.max(intact)) };
        far.or_else(|| self.older().filter(|older| older.revision() > revision))
    }

    /// Returns the jump for `new`, which supersedes this version, if it gets one. No two jumps of a chain cross.
    ///
    /// # Safety
    /// As for [`VersionRef::at`].
    #[inline]
    pub(super) unsafe fn next_jump(self, new: &NewVersion<'_>, intact: u64) -> Option<Jump> {
        if new.version == 0 {
            return None;
        }
        let previous = if self.is_tombstone() { self.older()? } else { self };
        let distance = |from: u64| u32::try_from(new.revision - from).unwrap_or(u32::MAX);
        let own = previous.jump();
        // Two consecutive jumps of the same level merge into one of the next level.
        // SAFETY: guaranteed by the caller.
        let middle = own.filter(|own| own.level == own.next_level).and_then(|_| unsafe { previous.jump_above(intact) });
        Some(match middle.and_then(|middle| Some((middle.revision(), middle.jump()?))) {
            Some((middle, far)) => {
                Jump { revisions: distance(middle).saturating_add(far.revisions), level: far.level + 1, ..far.copy() }
            }
            None => Jump {
                to: AtomicPtr::new(previous.version.as_ptr()),
                revisions: distance(previous.revision()),
                level: 1,
                next_level: own.map_or(0, |own| own.level),
            },
        })
    }

    /// Follows this version's jump if it leads to a revision above `intact`.
    ///
    /// # Safety
    /// As for [`VersionRef::at`].
    unsafe fn jump_above(self, intact: u64) -> Option<VersionRef<'a>> {
        let jump = self
            .jump()
            .filter(|jump| jump.revisions < u32::MAX && self.revision() - u64::from(jump.revisions) > intact)?;
        // Pairs with the store in `redirect_jump`.
        let target = NonNull::new(jump.to.load(Ordering::Acquire))?;
        // SAFETY: the target's revision is above `intact`, so it was linked when `'a` began or later, and is not freed during `'a`.
        Some(unsafe { VersionRef::new(target) })
    }

    /// Points this version's jump to `copy` if it leads to `original`. Writer only.
    pub(super) fn redirect_jump(self, original: VersionRef<'_>, copy: VersionRef<'_>) {
        if let Some(jump) = self.jump().filter(|jump| jump.to.load(Ordering::Relaxed) == original.version.as_ptr()) {
            jump.to.store(copy.version.as_ptr(), Ordering::Release);
        }
    }

    fn jump(self) -> Option<&'a Jump> {
        let header = self.header();
        // SAFETY: if the flag is set, a jump follows the expiry at a multiple of 8. Its only mutable field is atomic.
        header.has_jump().then(|| unsafe {
            &*self.version.as_ptr().add(1).byte_add(header.extra_bytes() - JUMP_BYTES).cast::<Jump>()
        })
    }

    /// Returns the change that created this version.
    pub(super) fn happened(self) -> Happened<'a> {
        match self.is_tombstone() {
            true => Cause::ALL[self.header().create_revision as usize].at(Index(self.revision())),
            false => Happened::Written(self.versioned()),
        }
    }

    pub(super) fn omitted_value(self) -> OmittedValue {
        OmittedValue { bytes: self.header().value_len() as u32, hash: self.header().value_hash }
    }

    /// Returns the hash of the change that created this version. `key` is the hash of the key's bytes.
    pub(super) fn change_hash(self, key: u64) -> u32 {
        (digest::hash([key, self.revision(), self.header().create_revision, self.hash(key)]) >> 32) as u32
    }

    /// Returns the next older version that is still linked. The acquire load pairs with [`VersionRef::set_older`], so a version that
    /// was just moved is initialised.
    pub(super) fn older(self) -> Option<VersionRef<'a>> {
        let older = NonNull::new(self.header().older.load(Ordering::Acquire))?;
        // SAFETY: the older version is linked, so it is valid for as long as our reference to this one (see the module docs).
        Some(unsafe { VersionRef::new(older) })
    }

    /// Unlinks the versions between this one and `older`. Writer only. The release store pairs with [`VersionRef::older`].
    pub(super) fn set_older(self, older: Option<VersionRef<'_>>) {
        self.header().older.store(raw(older.map(|older| older.version)), Ordering::Release);
    }

    /// Returns this version's contribution to the state digest, or 0 for a tombstone. `key` is the hash of the key's bytes.
    #[inline]
    pub(super) fn hash(self, key: u64) -> u64 {
        let &Version { revision, create_revision, version, value_hash, .. } = self.header();
        if version == 0 {
            return 0;
        }
        let hash = digest::hash([key, revision, create_revision, version.rotate_left(32) ^ u64::from(value_hash)]);
        if self.header().value_bytes >> EXPIRY_SHIFT == 0 {
            return hash;
        }
        let (kind, number) = self.ends().to_wire();
        let kind = u32::from(kind) | self.header().value_bytes & IN_LOG_TIME;
        digest::hash([hash, kind.into(), number, self.ends().lease_name()])
    }

    #[inline]
    pub(super) fn found(self) -> Found<'a> {
        Found { versioned: self.versioned(), ends: self.ends() }
    }

    pub(super) fn versioned(self) -> Versioned<'a> {
        let header = self.header();
        // SAFETY: the value follows the header and the optional fields, has the length stored in the header, and is never written again.
        let value = unsafe {
            let after = self.version.as_ptr().add(1).cast::<u8>();
            std::slice::from_raw_parts(after.add(header.extra_bytes()), header.value_len())
        };
        Versioned {
            value,
            revision: Index(header.revision),
            create_revision: Index(header.create_revision),
            version: header.version,
        }
    }
}

/// Prefetches a node's header and, for most nodes, the start of its key.
#[inline]
pub(super) fn prefetch_node(node: *const Node) {
    prefetch(node.cast());
    prefetch(node.cast::<i8>().wrapping_add(CACHE_LINE - 1));
}

/// Prefetches a version's header, which spans one or two cache lines.
#[inline]
pub(super) fn prefetch_version(version: *const Version) {
    prefetch(version.cast());
    prefetch(version.wrapping_add(1).cast::<i8>().wrapping_sub(1));
}

/// Computes `a < b` for keys with equal prefixes. Most such keys differ in the next eight bytes, which avoids a call to `memcmp`.
#[inline]
fn is_less(a: &[u8], b: &[u8]) -> bool {
    let second_word = |key: &[u8]| key.first_chunk::<16>()?.last_chunk().copied().map(u64::from_be_bytes);
    match (second_word(a), second_word(b)) {
        (Some(a), Some(b)) if a != b => a < b,
        _ => a < b,
    }
}

#[cfg(all(target_arch = "x86_64", not(loom)))]
#[inline]
pub(super) fn prefetch(address: *const i8) {
    // SAFETY: a prefetch is a hint. It never faults and changes nothing.
    unsafe { std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address) }
}

#[cfg(not(all(target_arch = "x86_64", not(loom))))]
pub(super) fn prefetch(_address: *const i8) {}

fn raw<T>(pointer: Option<NonNull<T>>) -> *mut T {
    pointer.map_or(ptr::null_mut(), NonNull::as_ptr)
}

#[inline]
fn node_layout(height: usize, key_bytes: usize) -> Layout {
    // The tower needs no padding: Node holds an AtomicPtr, so its size is a multiple of a pointer's alignment.
    let bytes = size_of::<Node>() + height * size_of::<AtomicPtr<Node>>() + key_bytes;
    Layout::from_size_align(bytes, align_of::<Node>()).expect("a key is far below isize::MAX")
}

impl Jump {
    /// Writer only, so a relaxed load suffices.
    fn copy(&self) -> Jump {
        Jump { to: AtomicPtr::new(self.to.load(Ordering::Relaxed)), ..*self }
    }
}

impl Version {
    #[inline]
    fn has_jump(&self) -> bool {
        self.value_bytes >> JUMP_SHIFT & 1 == 1
    }

    #[inline]
    fn size(&self) -> usize {
        size_of::<Version>() + self.extra_bytes() + self.value_len()
    }

    #[inline]
    fn value_len(&self) -> usize {
        (self.value_bytes & (IN_LOG_TIME - 1)) as usize
    }

    #[inline]
    fn extra_bytes(&self) -> usize {
        extra_bytes(self.value_bytes)
    }

    #[inline]
    fn layout(&self) -> Layout {
        version_layout(self.extra_bytes() + self.value_len())
    }
}

/// Returns the size of the expiry and the jump that lie between a version's header and its value.
#[inline]
fn extra_bytes(value_bytes: u32) -> usize {
    const BY_FLAGS: [u8; 8] = [0, 16, 8, 24, 8, 24, 16, 32];
    BY_FLAGS[(value_bytes >> JUMP_SHIFT) as usize].into()
}

/// Returns the layout of a version with `bytes` bytes after its header.
fn version_layout(bytes: usize) -> Layout {
    Layout::from_size_align(size_of::<Version>() + bytes, align_of::<Version>())
        .expect("a value is far below isize::MAX")
}
