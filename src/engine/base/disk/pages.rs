//! Append buffers for direct I/O, which requires whole pages at an aligned address and an aligned offset.
#![forbid(unsafe_code)]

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
    /// The position in `memory` of the first page; its address is aligned.
    start: usize,
    /// The append's offset in the file.
    offset: u64,
}

impl Pages {
    /// Begins an append of at most `bytes` bytes. The caller pushes the data onto the end of the returned vector.
    ///
    /// `offset` must be the start of a page, or lie between the start and the end of the last append (to replace a failed append).
    pub fn begin(&mut self, offset: u64, bytes: usize) -> &mut Vec<u8> {
        let earlier = (offset % PAGE_BYTES) as usize;
        let follows = (self.offset..=self.offset + self.appended().len() as u64).contains(&offset);
        assert!(follows || earlier == 0, "the bytes before offset {offset} are not known");
        let end = if follows { self.appended_at() + (offset - self.offset) as usize } else { 0 };
        let capacity = PAGE + (earlier + bytes).next_multiple_of(PAGE);
        self.memory.reserve(capacity.saturating_sub(self.memory.len()));
        let address = self.memory.as_ptr().addr();
        (self.start, self.offset) = (address.next_multiple_of(PAGE) - address, offset);
        self.memory.resize(self.memory.len().max(self.appended_at()), 0);
        self.memory.copy_within(end - earlier..end, self.start);
        self.memory.truncate(self.appended_at());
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
        let end = self.memory.len();
        self.memory.resize(self.start + (end - self.start).next_multiple_of(PAGE), 0);
        let whole = &self.memory[self.start..];
        assert!(whole.as_ptr().addr().is_multiple_of(PAGE), "an append must not exceed its announced length");
        let result = write(self.offset - self.offset % PAGE_BYTES, whole);
        self.memory.truncate(end);
        result
    }

    fn appended_at(&self) -> usize {
        self.start + (self.offset % PAGE_BYTES) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;

    /// The appends get larger, so that the buffer reallocates. One append in eight fails and is replaced, and one in 32 starts a new file.
    #[test]
    fn whole_pages_hold_what_the_file_holds() {
        for seed in 0..crate::amount(10, 50) {
            let (mut random, mut pages, mut file) = (SplitMix64::new(seed), Pages::default(), Vec::new());
            for turn in 1..200 {
                let to_page_end = PAGE - file.len() % PAGE;
                let lengths = [0, 1, to_page_end - 1, to_page_end, to_page_end + 1, random.below(100 * turn) as usize];
                let bytes: Vec<u8> = (0..lengths[random.below(6) as usize]).map(|_| random.draw() as u8).collect();
                let offset = file.len();
                pages.begin(offset as u64, bytes.len()).extend(&bytes);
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
