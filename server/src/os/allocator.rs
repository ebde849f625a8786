//! How memory is allocated: as the C library does it, except that no single call may take long.
//!
//! glibc puts small pieces that are freed on lists, and joins them with their neighbours all at once, whenever a larger piece is freed:
//! after a set of a million members that took the event loop 3 ms. Without these lists each piece is joined as it is freed.
#![allow(unsafe_code)] // a call to the C library: docs/decisions/2026-12-18-freed-memory-is-joined-at-once.md

/// To be called before anything large is allocated.
pub fn set_up_allocator() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: it changes a number of the allocator's own, under the allocator's own lock; no memory in use is touched.
    unsafe {
        libc::mallopt(libc::M_MXFAST, 0); // it can't fail for this value, and would only leave things as they were
        // By default glibc raises this threshold up to 32 MiB. Large client buffers would then be copied when they grow, and stay resident
        // after they are freed.
        libc::mallopt(libc::M_MMAP_THRESHOLD, 3 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 6 << 20);
    }
}

/// Gives back to the system what is not used; on another C library, nothing.
pub(super) fn release_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: it looks for free pages under the allocator's own lock; no memory in use is touched.
    unsafe {
        libc::malloc_trim(0); // whether there was anything is of no interest
    }
}
