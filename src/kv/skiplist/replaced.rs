//! A replaced list, kept alive until its last reader has left (C-20).

use std::fmt;

use super::list::WholeList;
use super::shared::Shared;
use crate::limits;
use crate::sync::{Arc, Ordering, fence};
use crate::tables::Tables;

/// A replaced list, to be passed to the thread that frees it. If it is dropped early, its remaining memory is freed when the store and all
/// its readers are gone.
pub struct ReplacedList {
    shared: Arc<Shared>,
    /// The highest revision that a reader can have pinned in this list.
    applied: u64,
    /// `None` only during drop.
    whole: Option<WholeList>,
    /// The tables of the same state. No reader uses them, but freeing them would delay the writer.
    tables: Option<Box<Tables>>,
    /// No reader is in the list, and none can enter it.
    left: bool,
}

impl ReplacedList {
    /// Wraps `whole`, the list that was the root of `shared` up to revision `applied`.
    pub(super) fn new(shared: Arc<Shared>, applied: u64, whole: WholeList, tables: Tables) -> Self {
        Self { shared, applied, whole: Some(whole), tables: Some(Box::new(tables)), left: false }
    }

    /// Frees up to [`limits::REPLACED_LIST_STEPS`] nodes, provided that all readers have left the list. If any part remains, returns it as
    /// `Err`, and the caller must call this method again. Wait before the next call if [`ReplacedList::has_no_readers`] is still false.
    #[expect(clippy::result_large_err, reason = "the list is returned for another attempt")]
    pub fn try_free(mut self) -> Result<(), Self> {
        self.tables = None;
        self.left = self.left || self.every_reader_has_left();
        if !self.left {
            return Err(self);
        }
        let whole = self.whole.as_mut().expect("taken when it is dropped");
        // SAFETY: no pin can reach the list, and no pin will (`every_reader_has_left`).
        match unsafe { whole.free_some(limits::REPLACED_LIST_STEPS) } {
            true => Ok(()),
            false => Err(self),
        }
    }

    /// Returns whether [`ReplacedList::try_free`] has found that all readers have left.
    pub fn has_no_readers(&self) -> bool {
        self.left
    }

    /// Returns the bytes that are not freed yet.
    pub fn bytes(&self) -> u64 {
        let tables = self.tables.as_ref().map_or(0, |tables| tables.heap.bytes());
        (self.whole.as_ref().expect("taken when it is dropped").memory.bytes() + tables) as u64
    }

    /// Checks that no reader can reach the old list. The writer stored the new root before it handed out the old list. If a slot is above
    /// the old list's applied revision, its reader has already seen the new root. If this check finds a slot idle or not yet taken, the next
    /// reader to use that slot issues its fence after the fence in this check, and therefore loads the new root.
    fn every_reader_has_left(&self) -> bool {
        // Pairs with the fence in `Reader::pin`.
        fence(Ordering::SeqCst);
        self.shared.oldest().revision > self.applied
    }
}

impl Drop for ReplacedList {
    /// Hands the list to `Shared` to be freed later. Readers may still load its header (`Shared::root`) or have its remaining nodes pinned.
    fn drop(&mut self) {
        if let Some(whole) = self.whole.take() {
            self.shared.retire(whole);
        }
    }
}

impl fmt::Debug for ReplacedList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplacedList").field("applied", &self.applied).field("left", &self.left).finish_non_exhaustive()
    }
}
