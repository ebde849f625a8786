//! CPU prefetch hints. They do not block and affect only performance.

/// The maximum number of keys in one prefetch batch. It matches the number of loads that the CPU
/// can keep in flight.
pub const PREFETCHED_KEYS_MAX: usize = 16;

/// The size of a cache line.
const LINE_BYTES: usize = 64;

/// Prefetches the cache lines of `value`.
#[inline]
pub(crate) fn prefetch<T: ?Sized>(value: &T) {
    prefetch_prefix(value, usize::MAX);
}

/// Prefetches at most the first `bytes_max` bytes of `value`.
#[inline]
pub(crate) fn prefetch_prefix<T: ?Sized>(value: &T, bytes_max: usize) {
    let start = core::ptr::from_ref(value).cast::<u8>();
    let end = start.wrapping_add(size_of_val(value).min(bytes_max));
    let mut line = start.wrapping_sub(start.addr() % LINE_BYTES);
    while line < end && start < end {
        branches::prefetch_read_data::<u8, 0>(line);
        line = line.wrapping_add(LINE_BYTES);
    }
}
