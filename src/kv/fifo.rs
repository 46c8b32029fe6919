//! A queue that grows in chunks. Pushing never copies existing items, so a long queue causes no latency spike.

use std::collections::VecDeque;

const CHUNK: usize = 256;
/// Maximum number of empty chunks kept for reuse. A large group of writes fills and empties several chunks.
const SPARE_MAX: usize = 16;

/// A first-in, first-out queue.
pub(super) struct Fifo<T> {
    /// Only the last chunk can be empty.
    chunks: VecDeque<VecDeque<T>>,
    spare: Vec<VecDeque<T>>,
    length: usize,
}

impl<T> Default for Fifo<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), spare: Vec::new(), length: 0 }
    }
}

impl<T> Fifo<T> {
    pub(super) fn len(&self) -> usize {
        self.length
    }

    /// The bytes of the items. The chunks take a bounded amount more.
    pub(super) fn bytes(&self) -> usize {
        self.length * size_of::<T>()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.length == 0
    }

    #[inline]
    pub(super) fn push(&mut self, item: T) {
        if self.chunks.back().is_none_or(|chunk| chunk.len() == CHUNK) {
            self.chunks.push_back(self.spare.pop().unwrap_or_else(|| VecDeque::with_capacity(CHUNK)));
        }
        self.chunks.back_mut().expect("one was pushed").push_back(item);
        self.length += 1;
    }

    pub(super) fn front(&self) -> Option<&T> {
        self.chunks.front()?.front()
    }

    /// Returns the item at `position`, counted from the front.
    #[inline]
    pub(super) fn get(&self, position: usize) -> Option<&T> {
        let first = self.chunks.front()?;
        match position.checked_sub(first.len()) {
            None => first.get(position),
            Some(offset) => self.chunks.get(1 + offset / CHUNK)?.get(offset % CHUNK),
        }
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<T> {
        let item = self.chunks.front_mut()?.pop_front()?;
        self.length -= 1;
        if self.chunks.len() > 1 && self.chunks[0].is_empty() {
            let emptied = self.chunks.pop_front().filter(|_| self.spare.len() < SPARE_MAX);
            self.spare.extend(emptied);
        }
        Some(item)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_order_over_chunks() {
        let mut fifo = Fifo::default();
        let (mut pushed, mut popped) = (0, 0);
        for round in 0..200 {
            for _ in 0..round % 7 {
                fifo.push(pushed);
                pushed += 1;
            }
            for _ in 0..round % 5 {
                assert_eq!(fifo.front().copied(), (popped < pushed).then_some(popped));
                if let Some(item) = fifo.pop() {
                    assert_eq!(item, popped);
                    popped += 1;
                }
            }
            assert_eq!(fifo.len(), pushed - popped);
            assert!((0..).map_while(|position| fifo.get(position).copied()).eq(popped..pushed));
        }
        assert!(pushed - popped > CHUNK / 2, "the test reaches over chunks");
        while fifo.pop().is_some() {
            popped += 1;
        }
        assert_eq!(pushed, popped);
        assert!(fifo.is_empty());
    }
}
