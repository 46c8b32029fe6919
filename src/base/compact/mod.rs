//! A map, a set and a sort that compile to little code.
//!
//! The standard library compiles a whole B-tree for each pair of key and value types, and a whole sort for each
//! comparison: 10 to 50 kB every time. Most of our maps have one entry per member, thread or file, and most of our
//! sorts run rarely, so that code would cost build time and gain nothing.
//!
//! The crates for sorted vectors do not fit: `litemap` has no set and compiles a sort for each map type that is
//! collected or extended, `sorted_vector_map` makes us build `itertools` and `quickcheck`, and `vecset` is at version
//! 0.0. `vecmap-rs` and `indexmap` iterate in the order of insertion.

mod map;
mod set;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;

pub use map::{Entry, SmallMap};
pub use set::SmallSet;

/// Like [`slice::sort`]. See [`sort_by`].
pub fn sort<T: Ord>(items: &mut [T]) {
    sort_by(items, T::cmp);
}

/// Like [`slice::sort_by_key`]. See [`sort_by`].
pub fn sort_by_key<T, K: Ord>(items: &mut [T], mut key: impl FnMut(&T) -> K) {
    sort_by(items, |one, other| key(one).cmp(&key(other)));
}

/// Like [`slice::sort_by`], and stable too, but all callers share one sort. It allocates, and compares through a
/// pointer, so it is not for hot paths.
pub fn sort_by<T>(items: &mut [T], mut compare: impl FnMut(&T, &T) -> Ordering) {
    if items.len() > 1 {
        let sources = sorted_positions(items.len(), &mut |one, other| compare(&items[one], &items[other]));
        permute(sources, &mut |one, other| items.swap(one, other));
    }
}

fn sorted_positions(count: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..count).collect();
    positions.sort_by(|one, other| compare(*one, *other));
    positions
}

/// Brings the item at `sources[position]` to each `position`.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        // The item from `start` travels along its cycle. A position that has its item becomes its own source.
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}
