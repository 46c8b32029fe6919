//! The order of keys. Keys are sorted by their bytes, and an empty upper bound means that a range has no end.

/// Returns the end of the range of all keys that start with `prefix`. It is empty if no key sorts after them.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    bytes_of_prefix_end(prefix).collect()
}

/// Whether the range from `prefix` to its [`prefix_end`] ends no earlier than a range that ends at `to`.
pub fn ends_within_prefix(to: &[u8], prefix: &[u8]) -> bool {
    let mut end = bytes_of_prefix_end(prefix).peekable();
    end.peek().is_none() || !to.is_empty() && to.iter().copied().le(end)
}

fn bytes_of_prefix_end(prefix: &[u8]) -> impl Iterator<Item = u8> + '_ {
    // A byte of 255 cannot be raised, so such bytes are dropped from the end.
    let raised = prefix.iter().rposition(|byte| *byte < u8::MAX);
    raised.into_iter().flat_map(move |last| prefix[..last].iter().copied().chain([prefix[last] + 1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_the_first_key_without_it() {
        assert_eq!(prefix_end(b"a/"), b"a0");
        assert_eq!(prefix_end(b"a\xff\xff"), b"b");
        assert_eq!((prefix_end(b"\xff"), prefix_end(b"")), (Vec::new(), Vec::new()));
    }

    #[test]
    fn a_range_without_an_end_fits_only_a_prefix_without_one() {
        assert!(ends_within_prefix(b"a0", b"a/") && ends_within_prefix(b"a/z", b"a/"));
        assert!(!ends_within_prefix(b"a0\0", b"a/") && !ends_within_prefix(b"", b"a/"));
        assert!(ends_within_prefix(b"", b"\xff") && ends_within_prefix(b"", b""));
    }
}
