//! The system calls below level 3, which map, advise and unmap memory.

use std::ptr::NonNull;

/// Size of a system page, in bytes. Mappings are rounded up to a multiple of it.
pub(super) const SYSTEM_PAGE_BYTES: usize = 4096;

/// Maps `bytes` of zeroes aligned to `align`, a power of two. Returns `None` if the system is out of memory.
pub(super) fn map(bytes: usize, align: usize) -> Option<NonNull<u8>> {
    // If huge pages are enabled, the kernel already aligns mappings of the size of a huge page.
    let memory = map_anywhere(bytes)?;
    if memory.addr().get() % align == 0 {
        return Some(memory);
    }
    // SAFETY: the memory was just mapped, and no other code has seen it.
    unsafe { unmap(memory, bytes) };
    let wide = map_anywhere(bytes.checked_add(align)?)?;
    let before = wide.addr().get().next_multiple_of(align) - wide.addr().get();
    let after = align - before;
    // SAFETY: `wide` is `before` + `bytes` + `after` long. Only its two ends are unmapped, and no other code has seen them.
    unsafe {
        let memory = wide.add(before);
        unmap(wide, before);
        unmap(memory.add(bytes), after);
        Some(memory)
    }
}

fn map_anywhere(bytes: usize) -> Option<NonNull<u8>> {
    let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: a new private mapping at an address chosen by the kernel changes no existing memory.
    let memory = unsafe { libc::mmap(std::ptr::null_mut(), bytes, protection, flags, -1, 0) };
    (memory != libc::MAP_FAILED).then(|| NonNull::new(memory.cast()).expect("address 0 is never mapped"))
}

/// Returns memory to the system.
///
/// # Safety
/// The range consists of whole system pages within a mapping from [`map`], and is not used now or later.
pub(super) unsafe fn unmap(memory: NonNull<u8>, bytes: usize) {
    if bytes == 0 {
        return;
    }
    // SAFETY: guaranteed by the caller.
    let failed = unsafe { libc::munmap(memory.as_ptr().cast(), bytes) };
    // Splitting a larger mapping can exceed the limit on mappings. The range then stays mapped, but its pages are released.
    if failed != 0 {
        // SAFETY: guaranteed by the caller.
        unsafe { libc::madvise(memory.as_ptr().cast(), bytes, libc::MADV_DONTNEED) };
    }
}

/// Advises the kernel to use huge pages. Has no effect if the system has none.
pub(super) fn advise_huge(memory: NonNull<u8>, bytes: usize) {
    // SAFETY: the advice changes no contents, and a wrong address only makes the call fail.
    unsafe { libc::madvise(memory.as_ptr().cast(), bytes, libc::MADV_HUGEPAGE) };
}
