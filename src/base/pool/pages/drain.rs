//! Draining: sparse spans are closed to allocation while their owner moves its blocks out of them (C-186).
//!
//! A draining span is unmapped as soon as its last block is freed. Spans that still have blocks at the end are opened
//! again.
//!
//! A span is *sparse* if a block has been freed in it, and its remaining blocks are charged less than the span takes.
//! Moves free blocks only in draining spans, so each drain lowers the number of sparse spans, and repeated drains end.
//! Every span is then either paid for by its blocks, or has been filled without any free in between.

use std::ptr::NonNull;

use super::{CLASS_BYTES_MAX, CLASSES, PAGES, Pages, Slab, Span, charge, slab_blocks, span_of};
use crate::pool::{DrainingSpans, SPAN_BYTES};

/// The most spans that are drained at once. Closing or opening this many takes about a millisecond.
const DRAINED_SPANS_MAX: usize = 256;
/// The most by which new spans, other than the last, take more than their slabs are charged. A span falls short only by
/// the pages that its end has beyond those of the older spans, because its slabs did not fit there. Those differences
/// add up to less than the largest slab.
const SHORTFALL_BYTES_MAX: usize = SPAN_BYTES / 7;

/// The blocks that a drain moves, by class.
struct Moves([usize; CLASSES]);

impl Moves {
    /// The most bytes that are mapped for the copies.
    fn mapped_max(&self) -> usize {
        let in_whole_slabs = |class: usize| self.0[class].next_multiple_of(slab_blocks(class)) * charge(class);
        ((0..CLASSES).map(in_whole_slabs).sum::<usize>() + SHORTFALL_BYTES_MAX).next_multiple_of(SPAN_BYTES)
    }
}

impl Pages {
    /// Closes the sparsest spans, until they have `unused_bytes` between them. The copies of their blocks map at most
    /// `free_bytes`, or one span if that is more: the slabs of one span always fit into a new one.
    pub(in crate::pool) fn begin_drain(&mut self, mut unused_bytes: usize, free_bytes: usize) -> DrainingSpans {
        self.trim();
        let sparse = self.spans.iter().filter_map(|&(serial, span)| {
            // SAFETY: all spans in the list are mapped.
            let Span { charged, has_holes, .. } = *unsafe { span.as_ref() };
            (has_holes && charged < SPAN_BYTES).then_some((charged, serial, span))
        });
        let mut sparse: Vec<_> = sparse.collect();
        sparse.sort_unstable();
        let mut moves = Moves([0; CLASSES]);
        let mut addresses = Vec::new();
        for (charged, _, span) in sparse.into_iter().take(DRAINED_SPANS_MAX) {
            // SAFETY: the span is mapped, and does not change meanwhile.
            for Slab { class, used, .. } in unsafe { slabs_of(span).map(|slab| slab.read()) } {
                moves.0[usize::from(class)] += usize::from(used);
            }
            let is_enough = unused_bytes == 0 || moves.mapped_max() > free_bytes;
            if is_enough && !addresses.is_empty() {
                break;
            }
            unused_bytes = unused_bytes.saturating_sub(SPAN_BYTES - charged);
            self.set_draining(span, true);
            addresses.push(span.addr().get());
        }
        addresses.sort_unstable();
        DrainingSpans(addresses)
    }

    /// Opens the draining spans that still have blocks. Returns their number.
    pub(in crate::pool) fn end_drain(&mut self) -> usize {
        // SAFETY: all spans in the list are mapped.
        let is_draining = |span: &NonNull<Span>| unsafe { span.as_ref() }.is_draining;
        let left: Vec<_> = self.spans.iter().map(|(_, span)| *span).filter(is_draining).collect();
        left.iter().for_each(|span| self.set_draining(*span, false));
        left.len()
    }

    /// Whether a block is in a draining span.
    ///
    /// # Safety
    /// The block was allocated from these pages with the same `bytes`, and has not been freed.
    pub(in crate::pool) unsafe fn is_draining(&self, block: NonNull<u8>, bytes: usize) -> bool {
        // SAFETY: a block of a class lies in a span, which stays mapped until that block is freed.
        bytes <= CLASS_BYTES_MAX && unsafe { span_of(block).as_ref() }.is_draining
    }

    /// Takes a span that has blocks, and its slabs, out of the lists from which blocks are allocated, or puts them
    /// back.
    fn set_draining(&mut self, span: NonNull<Span>, is_draining: bool) {
        let this = span.as_ptr();
        // SAFETY: the span is in `spans`, and `self` is borrowed exclusively. Outside a drain, a slab is in its list
        // exactly if it has a free block.
        unsafe {
            assert!((*this).is_draining != is_draining && (*this).charged > 0, "one drain at a time, of spans in use");
            (*this).is_draining = is_draining;
            self.update_run(span);
            for slab in slabs_of(span) {
                let Slab { class, used, .. } = slab.read();
                let is_full = usize::from(used) == slab_blocks(class.into());
                match (is_full, is_draining) {
                    (true, _) => {}
                    (false, true) => self.unlink(slab),
                    (false, false) => self.link(slab),
                }
            }
        }
    }
}

/// Iterates over the slabs of a span.
///
/// # Safety
/// The span stays mapped, and no other thread uses its header, while the iterator is used.
unsafe fn slabs_of(span: NonNull<Span>) -> impl Iterator<Item = NonNull<Slab>> {
    let this = span.as_ptr();
    // SAFETY: guaranteed by the caller.
    (1..PAGES).filter_map(move |page| unsafe {
        let begins_slab = !(*this).is_free(page) && usize::from((*this).first[page]) == page;
        begins_slab.then(|| NonNull::new_unchecked(&raw mut (*this).slabs[page]))
    })
}
