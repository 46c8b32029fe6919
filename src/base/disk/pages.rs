//! Append buffers for direct I/O, which requires whole pages at an aligned address and an aligned offset.
#![forbid(unsafe_code)]

use std::ops::Range;

use super::PAGE_BYTES;

const PAGE: usize = PAGE_BYTES as usize;

/// A reusable buffer for one append to a file. If the append starts in the middle of a page, the buffer also holds the earlier bytes
/// of that page.
///
/// ```text
/// memory   | unused | earlier bytes |  this append  | zeroes |
///                   ^ start         ^ offset                 ^ end of a page
/// ```
#[derive(Debug, Default)]
pub struct Pages {
    /// The buffer, which ends with the append. The trailing zeroes exist only during [`Pages::with_whole`].
    memory: Vec<u8>,
    /// The position in `memory` of the first page. Its address is aligned, unless `memory` has grown since.
    start: usize,
    /// The append's offset in the file.
    offset: u64,
}

impl Pages {
    /// Begins an append, and reserves space for `bytes` bytes. The caller pushes the data onto the end of the returned
    /// vector. A longer append may have to be moved once before it is written.
    ///
    /// `offset` must be the start of a page, or lie between the start and the end of the last append (to replace a failed append).
    pub fn begin(&mut self, offset: u64, bytes: usize) -> &mut Vec<u8> {
        let earlier = (offset % PAGE_BYTES) as usize;
        let follows = (self.offset..=self.offset + self.appended().len() as u64).contains(&offset);
        assert!(follows || earlier == 0, "the bytes before offset {offset} are not known");
        let end = if follows { self.appended_at() + (offset - self.offset) as usize } else { 0 };
        self.offset = offset;
        self.align(end - earlier..end, bytes);
        self.buffer()
    }

    /// Returns the vector that ends with the append, to push more data onto it.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.memory
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the bytes that were added since [`Pages::begin`].
    pub fn appended(&self) -> &[u8] {
        &self.memory[self.appended_at()..]
    }

    /// Calls `write` with the offset and the bytes of all pages that the append touches. The last page is padded with zeroes.
    pub(super) fn with_whole<T>(&mut self, write: impl FnOnce(u64, &[u8]) -> T) -> T {
        self.align(self.start..self.memory.len(), 0);
        let end = self.memory.len();
        self.memory.resize(self.start + (end - self.start).next_multiple_of(PAGE), 0);
        let whole = &self.memory[self.start..];
        assert!(whole.as_ptr().addr().is_multiple_of(PAGE), "the padding has not moved the buffer");
        let result = write(self.offset - self.offset % PAGE_BYTES, whole);
        self.memory.truncate(end);
        result
    }

    /// Keeps only the bytes in `kept`, at an aligned address, with space for `more` bytes and for the padding.
    fn align(&mut self, kept: Range<usize>, more: usize) {
        let length = kept.len();
        let capacity = PAGE + (length + more).next_multiple_of(PAGE);
        self.memory.reserve(capacity.saturating_sub(self.memory.len()));
        let address = self.memory.as_ptr().addr();
        self.start = address.next_multiple_of(PAGE) - address;
        let end = self.start + length;
        if kept.start != self.start {
            self.memory.resize(self.memory.len().max(end), 0);
            self.memory.copy_within(kept, self.start);
        }
        self.memory.truncate(end);
    }

    fn appended_at(&self) -> usize {
        self.start + (self.offset % PAGE_BYTES) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;

    /// The appends get larger, so that the buffer reallocates, also inside those whose length is not announced. One
    /// append in eight fails and is replaced, and one in 32 starts a new file.
    #[test]
    fn whole_pages_hold_what_the_file_holds() {
        for seed in 0..testkit::amount(10, 50) {
            let (mut random, mut pages, mut file) = (SplitMix64::new(seed), Pages::default(), Vec::new());
            for turn in 1..200 {
                let to_page_end = PAGE - file.len() % PAGE;
                let lengths = [0, 1, to_page_end - 1, to_page_end, to_page_end + 1, random.below(100 * turn) as usize];
                let bytes: Vec<u8> = (0..lengths[random.below(6) as usize]).map(|_| random.draw() as u8).collect();
                let offset = file.len();
                let announced = if random.below(2) == 0 { bytes.len() } else { 0 };
                pages.begin(offset as u64, announced).extend(&bytes);
                file.extend(&bytes);

                let mut expected = file[offset - offset % PAGE..].to_vec();
                expected.resize(expected.len().next_multiple_of(PAGE), 0);
                let whole = pages.with_whole(|offset, whole| (offset as usize, whole.to_vec()));
                assert!(whole == (offset - offset % PAGE, expected), "seed {seed}, turn {turn}");
                assert!((pages.offset(), pages.appended()) == (offset as u64, &bytes), "seed {seed}, turn {turn}");
                match random.below(32) {
                    0 => file = vec![0; PAGE],
                    1..=4 => file.truncate(offset),
                    _ => {}
                }
            }
        }
    }

    #[test]
    #[should_panic(expected = "are not known")]
    fn an_append_after_a_gap_is_refused() {
        let mut pages = Pages::default();
        pages.begin(0, 8).extend([1; 8]);
        pages.begin(16, 8);
    }
}
