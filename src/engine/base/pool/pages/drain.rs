//! Draining: sparse spans are closed to allocation while their owner moves its blocks out of them (C-96).
//!
//! A draining span is unmapped as soon as its last block is freed. Spans that still have blocks at the end are opened
//! again.

use std::ptr::NonNull;

use super::{extent, slab_number, span_of, Pages, Slab, Span, PAGES, SLAB_PAGES};
use crate::pool::{DrainingSpans, SPAN_BYTES};

/// A span with more bytes in use is not worth draining. Slabs and spans waste about this much even when they are full.
const SPARSE_BYTES_MAX: usize = SPAN_BYTES / 16 * 15;
/// The most spans that are drained at once. Closing or opening this many takes about a millisecond.
const DRAINED_SPANS_MAX: usize = 256;

impl Pages {
    /// Closes up to `spans_max` of the sparsest spans. Unless there is only one, their blocks take at most `bytes_max`.
    pub(in crate::base::pool) fn begin_drain(&mut self, spans_max: usize, mut bytes_max: usize) -> DrainingSpans {
        self.trim();
        // SAFETY: all spans in the list are mapped.
        let headers = self.spans.iter().map(|span| unsafe { span.as_ref() });
        let mut sparse: Vec<(usize, usize)> =
            headers.filter(|span| span.given <= SPARSE_BYTES_MAX).map(|span| (span.given, span.number)).collect();
        sparse.sort_unstable();
        let mut addresses = Vec::new();
        for (given, number) in sparse.into_iter().take(spans_max.min(DRAINED_SPANS_MAX)) {
            if given > bytes_max && !addresses.is_empty() {
                break;
            }
            bytes_max = bytes_max.saturating_sub(given);
            let span = self.spans[number];
            self.set_draining(span, true);
            addresses.push(span.addr().get());
        }
        addresses.sort_unstable();
        DrainingSpans(addresses)
    }

    /// Opens the draining spans that still have blocks. Returns their number.
    pub(in crate::base::pool) fn end_drain(&mut self) -> usize {
        // SAFETY: all spans in the list are mapped.
        let is_draining = |span: &NonNull<Span>| unsafe { span.as_ref() }.is_draining;
        let left: Vec<_> = self.spans.iter().copied().filter(is_draining).collect();
        left.iter().for_each(|span| self.set_draining(*span, false));
        left.len()
    }

    /// Frees a slab of a draining span if it has no blocks left, and then the span if it has no slabs left.
    ///
    /// # Safety
    /// The slab lies in a draining span.
    pub(super) unsafe fn note_drained(&mut self, slab: NonNull<Slab>) {
        // SAFETY: the span is mapped, and `self` is borrowed exclusively. Neither the slab nor the span is in a list.
        unsafe {
            let Slab { used, class, .. } = *slab.as_ptr();
            if used > 0 {
                return;
            }
            let span = span_of(slab.cast());
            (*span.as_ptr()).give(slab_number(slab), SLAB_PAGES[usize::from(class)].into());
            if span.as_ref().is_idle() {
                self.unmap_span(span);
            }
        }
    }

    /// Takes a span that has blocks, and its slabs, out of the lists from which blocks are allocated, or puts them
    /// back.
    fn set_draining(&mut self, span: NonNull<Span>, is_draining: bool) {
        let this = span.as_ptr();
        // SAFETY: the span is mapped, and `self` is borrowed exclusively. Outside a drain, a span is in `open` exactly
        // if it has a free page, and a slab is in its list exactly if it has a free block.
        unsafe {
            assert!((*this).is_draining != is_draining && (*this).given > 0, "one drain at a time, of spans in use");
            (*this).is_draining = is_draining;
            match ((*this).is_full(), is_draining) {
                (true, _) => {}
                (false, true) => self.close(span),
                (false, false) => self.open(span),
            }
            for page in 1..PAGES {
                let begins_slab = !(*this).is_free(page) && usize::from((*this).first[page]) == page;
                if !begins_slab {
                    continue;
                }
                let slab = NonNull::new_unchecked(&raw mut (*this).slabs[page]);
                let is_full = usize::from(slab.as_ref().used) == extent(slab).1;
                match (is_full, is_draining) {
                    (true, _) => {}
                    (false, true) => self.unlink(slab),
                    (false, false) => self.link(slab),
                }
            }
        }
    }
}
