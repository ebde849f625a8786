//! Hints to the processor of what is read soon. It does not wait for them, and nothing but time depends on them.

/// The number of keys that are prefetched at once: as many as the processor can wait for.
pub const PREFETCHED_KEYS_MAX: usize = 16;

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;

/// Asks for the cache lines of a value.
#[inline]
pub(crate) fn prefetch<T: ?Sized>(value: &T) {
    prefetch_front(value, usize::MAX);
}

/// The same for no more than its first bytes.
#[inline]
pub(crate) fn prefetch_front<T: ?Sized>(value: &T, bytes_max: usize) {
    let start = core::ptr::from_ref(value).cast::<u8>();
    let end = start.wrapping_add(size_of_val(value).min(bytes_max));
    let mut line = start.wrapping_sub(start.addr() % LINE_BYTES);
    while line < end && start < end {
        branches::prefetch_read_data::<u8, 0>(line);
        line = line.wrapping_add(LINE_BYTES);
    }
}
