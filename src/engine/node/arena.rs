//! An arena for small request and entry bodies read from sockets. The bodies stay in it until their entries are dropped.
//!
//! The log in memory, the disk write and every peer's queue share one copy of a body without allocating. For values of
//! 2 KiB, separate allocations take 1.23 times as much CPU time.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::limits::{ARENA_BODY_BYTES_MAX, ARENA_BYTES};

/// The number of oldest blocks checked for reuse before a new one is allocated. The oldest blocks usually become free first.
const REUSE_CANDIDATES: usize = 4;

/// A per-thread arena that stores bodies consecutively in blocks of [`ARENA_BYTES`]. A block is reused once all its contents have been
/// dropped, on any thread.
///
/// One short body keeps a whole block, so the number of blocks is bounded. While all are in use, each body gets an
/// allocation of its own (C-27).
#[derive(Debug)]
pub struct Arena {
    blocks_max: usize,
    /// The block being filled.
    block: Option<BytesMut>,
    /// The full blocks, oldest first. Each block's reference count shows whether it is still in use.
    filled: VecDeque<BytesMut>,
    /// The number of blocks started since the last call to [`Arena::settle`].
    begun: usize,
}

impl Arena {
    /// Creates an arena whose blocks take at most about `bytes_max`.
    pub fn new(bytes_max: usize) -> Arena {
        Arena { blocks_max: bytes_max.div_ceil(ARENA_BYTES), block: None, filled: VecDeque::new(), begun: 0 }
    }

    /// Copies bytes out of a read buffer. Small bodies go into a block, so that they neither pin the buffer nor need their own
    /// allocation (C-27).
    pub fn keep(&mut self, bytes: &[u8]) -> Bytes {
        self.keep_joined([bytes])
    }

    /// Like [`Arena::keep`], for a body that consists of these parts.
    pub fn keep_joined<const N: usize>(&mut self, parts: [&[u8]; N]) -> Bytes {
        let length = parts.iter().map(|part| part.len()).sum();
        if length > ARENA_BODY_BYTES_MAX {
            return parts.concat().into();
        }
        let mut block = match self.block.take() {
            Some(block) if block.capacity() >= length => block,
            full => match self.next(full) {
                Some(block) => block,
                None => return parts.concat().into(),
            },
        };
        parts.iter().for_each(|part| block.extend_from_slice(part));
        let kept = block.split().freeze();
        self.block = Some(block);
        kept
    }

    /// Releases surplus free blocks, keeping as many as were started since the last call, plus one. Call this about once a second.
    pub fn settle(&mut self) {
        let most = std::mem::take(&mut self.begun) + 1;
        let mut free = 0;
        self.filled.retain_mut(|block| {
            let is_free = is_free(block);
            free += usize::from(is_free);
            !is_free || free <= most
        });
    }

    /// Frees the blocks that are not in use. The others still count towards the bound.
    pub fn release(&mut self) {
        self.block.take_if(is_free);
        self.filled.retain_mut(|block| !is_free(block));
    }

    /// Replaces the full block with a reused or newly allocated one, unless all that the arena may have are in use.
    #[cold]
    fn next(&mut self, full: Option<BytesMut>) -> Option<BytesMut> {
        self.begun += usize::from(full.is_some());
        self.filled.extend(full);
        if let Some(place) = self.filled.iter_mut().take(REUSE_CANDIDATES).position(is_free) {
            return self.filled.remove(place);
        }
        if self.filled.len() < self.blocks_max {
            return Some(BytesMut::with_capacity(ARENA_BYTES));
        }
        // Later blocks may be free, so the next search continues with them.
        self.filled.rotate_left(REUSE_CANDIDATES.min(self.filled.len()));
        None
    }
}

/// Whether the block has no live bodies, and so can be reused in full.
fn is_free(block: &mut BytesMut) -> bool {
    block.try_reclaim(ARENA_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A body that fills 1/32 of a block.
    const PART: [u8; ARENA_BYTES / 32] = [7; ARENA_BYTES / 32];

    fn fill(arena: &mut Arena) -> Vec<Bytes> {
        (0..32).map(|_| arena.keep(&PART)).collect()
    }

    #[test]
    fn small_bodies_share_a_block_and_large_ones_do_not() {
        let mut arena = Arena::new(64 * ARENA_BYTES);
        let small: Vec<Bytes> = (0..20).map(|n| arena.keep(&[n; ARENA_BODY_BYTES_MAX])).collect();
        for (n, bytes) in (0..).zip(&small) {
            assert_eq!(bytes[..], [n; ARENA_BODY_BYTES_MAX]);
        }
        assert_eq!(small[1].as_ptr() as usize - small[0].as_ptr() as usize, ARENA_BODY_BYTES_MAX);
        let before = arena.block.as_ref().map(BytesMut::capacity);
        let large = arena.keep(&[7; ARENA_BODY_BYTES_MAX + 1]);
        assert_eq!(large[..], [7; ARENA_BODY_BYTES_MAX + 1]);
        assert_eq!(arena.block.as_ref().map(BytesMut::capacity), before, "it has an allocation of its own");
        assert!(arena.keep(&[]).is_empty());
    }

    #[test]
    fn a_block_is_filled_again_when_nothing_in_it_is_held() {
        let mut arena = Arena::new(64 * ARENA_BYTES);
        let mut first = fill(&mut arena);
        let second = fill(&mut arena);
        let place = first[0].as_ptr();
        first.drain(1..);
        let third = fill(&mut arena);
        assert!(second.iter().chain(&third).all(|bytes| bytes[..] == PART && bytes.as_ptr() != place));
        assert_eq!(first[0][..], PART, "one that is held is left alone");
        drop(first);
        let last = arena.keep(&[9]);
        assert_eq!((last.as_ptr(), &last[..]), (place, &[9][..]));
    }

    #[test]
    fn a_pinned_block_does_not_prevent_reuse_of_others() {
        let mut arena = Arena::new(64 * ARENA_BYTES);
        let held = fill(&mut arena);
        let places: Vec<_> = (0..100).map(|_| fill(&mut arena)[0].as_ptr()).collect();
        assert!(places[2..].iter().all(|place| places[..2].contains(place)));
        assert!(held.iter().all(|bytes| bytes[..] == PART));
    }

    #[test]
    fn blocks_are_released_after_a_burst() {
        let mut arena = Arena::new(64 * ARENA_BYTES);
        let held: Vec<_> = (0..50).map(|_| fill(&mut arena)).collect();
        arena.settle();
        assert_eq!(arena.filled.len(), 49, "nothing is free");
        drop(held);
        arena.settle();
        assert_eq!(arena.filled.len(), 1);
    }

    #[test]
    fn short_bodies_keep_a_bounded_number_of_blocks_c27() {
        let mut arena = Arena::new(8 * ARENA_BYTES);
        let mut held: Vec<Bytes> = (0..20).map(|_| fill(&mut arena).swap_remove(0)).collect();
        assert_eq!(held.iter().filter(|bytes| !bytes.is_unique()).count(), 8, "the others share no block");
        assert!(held.iter().all(|bytes| bytes[..] == PART));
        let place = held.remove(6).as_ptr();
        assert!(fill(&mut arena).iter().any(|bytes| bytes.as_ptr() == place), "a free block is found anywhere");
    }

    #[test]
    fn a_release_keeps_filling_a_block_that_is_in_use_c27() {
        let mut arena = Arena::new(8 * ARENA_BYTES);
        let first = arena.keep(&[1]);
        arena.release();
        assert_eq!(arena.keep(&[2]).as_ptr(), first.as_ptr().wrapping_add(1));
        drop(first);
        arena.release();
        assert!(arena.block.is_none() && arena.filled.is_empty());
    }
}
