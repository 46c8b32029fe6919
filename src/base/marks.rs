//! Coverage marks: named rare code paths that the simulator counts. `mark!("name")` compiles to nothing without debug assertions, and so
//! costs nothing in shipped builds.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// Whether this build counts marks. If not, every count is 0.
pub const ARE_COUNTED: bool = cfg!(debug_assertions);

/// Records that this code path was taken.
#[macro_export]
macro_rules! mark {
    ($name:literal) => {
        #[cfg(debug_assertions)]
        $crate::marks::hit($name)
    };
}

thread_local! {
    static HITS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Increments this thread's count for a mark.
pub fn hit(name: &'static str) {
    HITS.with_borrow_mut(|hits| *hits.entry(name).or_default() += 1);
}

/// Returns this thread's count for a mark since the last call to [`take`].
pub fn hits(name: &str) -> u64 {
    HITS.with_borrow(|hits| hits.get(name).copied().unwrap_or(0))
}

/// Returns this thread's counts and resets them.
pub fn take() -> BTreeMap<&'static str, u64> {
    HITS.take()
}
