//! The state shared by the writer and the readers: the root, the readers' slots and the table of views.

use std::ptr::NonNull;
use std::sync::Mutex;

use protocol::Index;

use super::list::{List, WholeList};
use crate::Hold;
use crate::stamps::SharedStamps;
use crate::sync::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, Ordering, READERS};
use crate::users::RecentUsers;
use crate::view::ViewTable;

/// The value of a slot that pins no revision.
const IDLE: u64 = u64::MAX;

/// The shared state, which lives as long as the store or any reader.
pub(super) struct Shared {
    /// The currently published list (C-19).
    root: AtomicPtr<List>,
    slots: [Slot; READERS],
    /// Number of slots that were ever taken. The writer scans only these.
    slots_used: AtomicUsize,
    pub(super) views: ViewTable,
    pub(super) users: RecentUsers,
    pub(super) stamps: SharedStamps,
    /// See [`crate::Pinned::forgotten`]. Relaxed ordering suffices, because it is stored before its entry is published.
    pub(super) forgotten: AtomicU64,
    /// The snapshot in progress holds memory that is needed. Only a hint, so it is accessed with relaxed ordering.
    pub(super) is_snapshot_urgent: AtomicBool,
    /// The list of a dropped store, and the remains of replaced lists (at least their headers, about 300 bytes each). The mutex is
    /// locked only to add a list, never on the read path.
    retired_lists: Mutex<Vec<WholeList>>,
}

/// The slot in which a reader announces its pinned revision. The reader writes it on every pin, so it has its own cache lines (two,
/// because they are fetched in pairs).
#[repr(align(128))]
pub(super) struct Slot {
    /// A lower bound on the revision that the reader is reading, or `IDLE`.
    revision: AtomicU64,
    /// The epoch in which the pin began, or an earlier one. Meaningless while `revision` is `IDLE`.
    epoch: AtomicU64,
    /// The two revisions of the reader's [`Hold`], or `IDLE`. They are only a request, so they are accessed with
    /// relaxed ordering.
    held: AtomicU64,
    keeping_up: AtomicU64,
    taken: AtomicBool,
}

/// The lowest revision and the lowest epoch that readers have announced. Each is `u64::MAX` if no reader holds a pin.
#[derive(Clone, Copy)]
pub(super) struct Oldest {
    pub(super) revision: u64,
    pub(super) epoch: u64,
}

impl Shared {
    pub(super) fn new(root: NonNull<List>) -> Self {
        let slot = |_| Slot {
            revision: AtomicU64::new(IDLE),
            epoch: AtomicU64::new(0),
            held: AtomicU64::new(IDLE),
            keeping_up: AtomicU64::new(IDLE),
            taken: AtomicBool::new(false),
        };
        Self {
            root: AtomicPtr::new(root.as_ptr()),
            slots: std::array::from_fn(slot),
            slots_used: AtomicUsize::new(0),
            views: ViewTable::new(),
            users: RecentUsers::default(),
            stamps: SharedStamps::default(),
            forgotten: AtomicU64::new(0),
            is_snapshot_urgent: AtomicBool::new(false),
            retired_lists: Mutex::new(Vec::new()),
        }
    }

    /// Returns the published list. The acquire load pairs with the release store that publishes a list, so its `applied` and its head are set.
    ///
    /// The list's header lives as long as `self`, even if the list is replaced. This is needed because a reader loads `root.applied`
    /// *before* its slot protects anything (C-19). Suppose that a replaced list's header were freed with its nodes. A reader could load the
    /// root and be interrupted while its slot is still idle. The writer would replace the root, find no slot at or below the old revision,
    /// and free the list. The reader would then load `applied` from freed memory.
    pub(super) fn root(&self) -> &List {
        // SAFETY: the pointer comes from a Box that is freed only when `self` is dropped.
        unsafe { &*self.root.load(Ordering::Acquire) }
    }

    /// Makes a separately built list the root. Writer only. The release store pairs with [`Shared::root`]. A reader that sees the new root
    /// also sees that its `applied` is set and above the old list's, and that the old list's views are closed.
    pub(super) fn replace_root(&self, root: NonNull<List>) {
        self.root.store(root.as_ptr(), Ordering::Release);
    }

    pub(super) fn slot(&self, slot: usize) -> &Slot {
        &self.slots[slot]
    }

    pub(super) fn take_slot(&self) -> Option<usize> {
        let slot = self.slots.iter().position(Slot::take)?;
        // Relaxed suffices: only the thread that owns the store takes slots (the store is not Sync). If another thread scans the slots to
        // free a replaced list and misses this one, its fence precedes the fence of the new reader's first pin.
        self.slots_used.fetch_max(slot + 1, Ordering::Relaxed);
        Some(slot)
    }

    /// Scans the pins. The caller must issue a `fence(SeqCst)` between publishing and this call. A pin that is missed here then sees
    /// everything stored before that fence.
    pub(super) fn oldest(&self) -> Oldest {
        let pins = self.used_slots().iter().filter_map(Slot::announced);
        pins.fold(Oldest { revision: IDLE, epoch: IDLE }, |oldest, pin| Oldest {
            revision: oldest.revision.min(pin.revision),
            epoch: oldest.epoch.min(pin.epoch),
        })
    }

    /// Returns the lowest revisions among the readers' holds. Both are `u64::MAX` if there is no hold.
    pub(super) fn oldest_hold(&self) -> Hold {
        self.used_slots().iter().fold(Hold::at(Index(IDLE)), |oldest, slot| Hold {
            revision: oldest.revision.min(Index(slot.held.load(Ordering::Relaxed))),
            keeping_up: oldest.keeping_up.min(Index(slot.keeping_up.load(Ordering::Relaxed))),
        })
    }

    fn used_slots(&self) -> &[Slot] {
        &self.slots[..self.slots_used.load(Ordering::Relaxed)]
    }

    /// Keeps a list until the last owner of `self` is dropped, which frees the rest of it.
    pub(super) fn retire(&self, whole: WholeList) {
        self.retired_lists.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).push(whole);
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let retired_lists = self.retired_lists.get_mut().unwrap_or_else(|poisoned| poisoned.into_inner());
        for whole in retired_lists.drain(..) {
            // SAFETY: the store, every reader and every replaced list are gone, since each holds a reference to `self`. Their last uses
            // happened before this, because the reference count is released and acquired.
            unsafe { whole.free() };
        }
    }
}

impl Slot {
    /// Announces a pin. The release stores pair with [`Slot::announced`], so the reads of an earlier pin happen before anything that the
    /// writer frees after seeing either value. The caller then issues a `fence(SeqCst)`, which pairs with the writer's.
    pub(super) fn announce(&self, revision: u64, epoch: u64) {
        self.epoch.store(epoch, Ordering::Release);
        self.revision.store(revision, Ordering::Release);
    }

    /// Ends a pin. The release store pairs with [`Slot::announced`], so the pin's reads happen before anything that the writer then frees.
    pub(super) fn retract(&self) {
        self.revision.store(IDLE, Ordering::Release);
    }

    /// Returns the announcement of the pin, if there is one. The acquire loads pair with [`Slot::announce`] and [`Slot::retract`]. The
    /// epoch may belong to a later pin than the revision, in which case the earlier pin has ended.
    fn announced(&self) -> Option<Oldest> {
        let revision = self.revision.load(Ordering::Acquire);
        (revision != IDLE).then(|| Oldest { revision, epoch: self.epoch.load(Ordering::Acquire) })
    }

    pub(super) fn hold(&self, hold: Option<Hold>) {
        let Hold { revision, keeping_up } = hold.unwrap_or(Hold::at(Index(IDLE)));
        self.held.store(revision.0, Ordering::Relaxed);
        self.keeping_up.store(keeping_up.0, Ordering::Relaxed);
    }

    /// Tries to claim the slot. The acquire pairs with [`Slot::release`], so the previous owner's retraction is visible.
    fn take(&self) -> bool {
        self.taken.compare_exchange(false, true, Ordering::Acquire, Ordering::Relaxed).is_ok()
    }

    /// Frees the slot for another reader. The release store pairs with [`Slot::take`].
    pub(super) fn release(&self) {
        self.retract();
        self.hold(None);
        self.taken.store(false, Ordering::Release);
    }
}
