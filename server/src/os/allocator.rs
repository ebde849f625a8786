//! Tunes the C library's allocator so that no single call takes long.
//!
//! glibc keeps small freed chunks in fastbins and consolidates them all at once when a larger chunk
//! is freed. After deleting a set of a million members, that blocked the event loop for 3 ms. With
//! fastbins disabled, each chunk is merged when it is freed.
#![allow(unsafe_code)] // calls the C library

/// Configures the allocator. Call this before any large allocation.
pub fn set_up_allocator() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: `mallopt` changes allocator parameters under the allocator's lock, and does not touch
    // memory in use.
    unsafe {
        // cannot fail for this value, and a failure would be harmless
        libc::mallopt(libc::M_MXFAST, 0);
        // By default glibc raises this threshold up to 32 MiB. Large client buffers would then be
        // copied when they grow, and stay resident after they are freed.
        libc::mallopt(libc::M_MMAP_THRESHOLD, 3 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 6 << 20);
    }
}

/// Returns free pages to the OS. Does nothing without glibc.
pub(super) fn release_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: `malloc_trim` releases only free pages, under the allocator's lock.
    unsafe {
        libc::malloc_trim(0); // the result only reports whether anything was released
    }
}
