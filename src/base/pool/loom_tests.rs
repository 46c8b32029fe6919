//! Loom models of magazine exchanges, run on the shipped code:
//!
//! ```text
//! RUSTFLAGS="--cfg loom" cargo test --release --lib pool::loom
//! ```
//!
//! The depot has only one slot here, so that all threads contend for it. Every access to a magazine is guarded (`sync::Touched`): a model
//! fails if two threads own the same magazine, or if a thread does not see the previous owner's writes.

use std::ptr::NonNull;

use loom::sync::Arc;
use loom::thread;

use super::depot::{Depot, Magazine};

/// A class whose magazines hold one block.
const CLASS: usize = super::class::CLASSES - 1;

fn full(block: usize) -> Box<Magazine> {
    let mut magazine = Magazine::new(CLASS);
    magazine.push(NonNull::without_provenance(block.try_into().expect("not 0")));
    assert!(magazine.is_full());
    magazine
}

/// Returns the blocks that the caller still holds after offering a full magazine.
fn left(result: Result<Option<Box<Magazine>>, Box<Magazine>>) -> Vec<usize> {
    match result {
        Ok(empty) => {
            assert!(empty.is_none_or(|mut empty| empty.pop().is_none()), "it is empty");
            Vec::new()
        }
        Err(full) => blocks(full),
    }
}

fn blocks(mut magazine: Box<Magazine>) -> Vec<usize> {
    std::iter::from_fn(|| magazine.pop()).map(|block| block.addr().get()).collect()
}

/// Takes a full magazine, if there is one, and returns its blocks.
fn take(depot: &Depot) -> Vec<usize> {
    match depot.full_for_empty(0, Magazine::new(CLASS)) {
        Ok(full) => blocks(full),
        Err(mut empty) => {
            assert!(empty.pop().is_none(), "its own comes back");
            Vec::new()
        }
    }
}

/// Runs the three sides concurrently, and checks that each block in `given` ends up exactly once with a thread or in the depot.
fn model(given: &'static [usize], sides: [fn(&Depot) -> Vec<usize>; 3]) {
    loom::model(move || {
        let depot = Arc::new(Depot::new());
        let [first, second, third] = sides;
        let others = [first, second].map(|side| {
            let depot = Arc::clone(&depot);
            thread::spawn(move || side(&depot))
        });
        let mut found = third(&depot);
        for other in others {
            found.extend(other.join().expect("no panic"));
        }
        found.extend(depot.clear(0).flat_map(blocks));
        found.sort_unstable();
        assert_eq!(found, given);
    });
}

#[test]
fn no_magazine_is_lost_or_duplicated() {
    model(
        &[8, 16],
        [|depot| left(depot.empty_for_full(0, full(8))), |depot| left(depot.empty_for_full(0, full(16))), take],
    );
}

#[test]
fn two_takers_do_not_get_the_same_one() {
    model(&[8], [take, take, |depot| left(depot.empty_for_full(0, full(8)))]);
}

/// ABA: the slot holds the same pointer as full, then empty, then full again, while another thread inspects it.
#[test]
fn a_reused_magazine_has_one_owner() {
    let round = |depot: &Depot| {
        let mut magazine = match depot.empty_for_full(0, full(8)) {
            Ok(_) => match depot.full_for_empty(0, Magazine::new(CLASS)) {
                Ok(magazine) => magazine,
                Err(_) => return Vec::new(),
            },
            Err(magazine) => magazine,
        };
        let block = magazine.pop().expect("a full one");
        magazine.push(block);
        left(depot.empty_for_full(0, magazine))
    };
    model(&[8], [take, take, round]);
}
