//! Size classes. A requested size is rounded up to the next class:
//!
//! ```text
//!  up to 256 B        in steps of 8 B                        wastes less than 8 B
//!  up to 256 KiB      sixteen steps from 2^n to 2^(n + 1)    wastes less than 1/16 (6.25 %) of the requested size
//! ```
//!
//! A larger block has no class. It gets a separate mapping of whole system pages.

/// Classes up to this size are multiples of [`SMALL_STEP`].
const SMALL_MAX: usize = 256;
const SMALL_STEP: usize = 8;
/// Number of classes up to [`SMALL_MAX`].
const SMALL_CLASSES: usize = SMALL_MAX / SMALL_STEP;
/// Steps between two powers of two.
const STEPS: usize = 16;
/// Powers of two from [`SMALL_MAX`] to [`CLASS_BYTES_MAX`].
const DOUBLINGS: usize = (CLASS_BYTES_MAX / SMALL_MAX).ilog2() as usize;

/// The largest class, in bytes.
pub(super) const CLASS_BYTES_MAX: usize = 256 * 1024;
pub(super) const CLASSES: usize = SMALL_CLASSES + STEPS * DOUBLINGS;

/// Returns the smallest class that holds `bytes`, which must be at most [`CLASS_BYTES_MAX`].
#[inline]
pub(super) const fn class_for(bytes: usize) -> usize {
    let last = bytes.saturating_sub(1);
    if last < SMALL_MAX {
        return last / SMALL_STEP;
    }
    let doubling = last.ilog2() - SMALL_MAX.ilog2();
    let step = last >> (last.ilog2() - STEPS.ilog2()); // from STEPS to 2 * STEPS - 1
    SMALL_CLASSES + STEPS * doubling as usize + step - STEPS
}

/// Returns the block size of the class that holds `bytes`, without determining the class.
#[inline]
pub(super) fn rounded(bytes: usize) -> usize {
    let last = bytes.saturating_sub(1);
    // The small classes have the step of the doubling below `SMALL_MAX`, so no branch is needed.
    let step = 1 << ((last | (STEPS * SMALL_STEP)).ilog2() - STEPS.ilog2());
    (last | (step - 1)) + 1
}

/// Returns the block size of a class, in bytes.
pub(super) const fn class_bytes(class: usize) -> usize {
    if class < SMALL_CLASSES {
        return (class + 1) * SMALL_STEP;
    }
    let (doubling, step) = ((class - SMALL_CLASSES) / STEPS, (class - SMALL_CLASSES) % STEPS);
    (STEPS + step + 1) << (doubling + (SMALL_MAX / STEPS).ilog2() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_size_is_its_own_class_and_the_next_byte_is_the_next_one() {
        for class in 0..CLASSES {
            assert_eq!(class_for(class_bytes(class)), class);
            if class + 1 < CLASSES {
                assert_eq!(class_for(class_bytes(class) + 1), class + 1);
            }
        }
        assert_eq!(class_bytes(CLASSES - 1), CLASS_BYTES_MAX);
    }

    #[test]
    fn rounding_wastes_little() {
        for bytes in 1..=CLASS_BYTES_MAX {
            assert_eq!(rounded(bytes), class_bytes(class_for(bytes)));
            let lost = rounded(bytes) - bytes;
            assert!(lost < SMALL_STEP || (bytes > SMALL_MAX && 16 * lost < bytes), "{lost} of {bytes}");
        }
    }
}
