//! The libFuzzer entry points of the cost fuzzer, and the functions that the instrumented code calls.
//! The script `rustc` tells the linker to replace each function `f` with `__wrap_f`.
#![no_main]
#![allow(unsafe_code)] // wrappers that forward to the C library, and counters that libFuzzer reads

use std::ffi::c_int;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU8, Ordering};

use libfuzzer_sys::{Corpus, fuzz_mutator, fuzz_target};
use steadfast_cost::{Checker, count_bytes, count_work, mutate};

static CHECKER: LazyLock<Checker> = LazyLock::new(Checker::verified);

/// libFuzzer treats these counters like code coverage.
#[used]
#[unsafe(link_section = "__libfuzzer_extra_counters")]
static FEATURES: [AtomicU8; 1 << 14] = [const { AtomicU8::new(0) }; _];

fuzz_target!(init: { LazyLock::force(&CHECKER); }, |input: &[u8]| -> Corpus {
    let Some(features) = CHECKER.check(&String::from_utf8_lossy(input)) else {
        return Corpus::Reject;
    };
    for feature in features {
        FEATURES[feature as usize % FEATURES.len()].store(1, Ordering::Relaxed);
    }
    Corpus::Keep
});

fuzz_mutator!(|data: &mut [u8], size: usize, size_max: usize, seed: u32| {
    let text = mutate(&String::from_utf8_lossy(&data[..size]), size_max, seed.into());
    data[..text.len()].copy_from_slice(text.as_bytes());
    text.len()
});

unsafe extern "C" {
    fn __real_memcpy(to: *mut u8, from: *const u8, length: usize) -> *mut u8;
    fn __real_memmove(to: *mut u8, from: *const u8, length: usize) -> *mut u8;
    fn __real_memset(to: *mut u8, byte: c_int, length: usize) -> *mut u8;
    fn __real_memcmp(one: *const u8, other: *const u8, length: usize) -> c_int;
}

#[unsafe(no_mangle)]
extern "C" fn __wrap___sanitizer_cov_trace_pc() {
    count_work(1);
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_memcpy(to: *mut u8, from: *const u8, length: usize) -> *mut u8 {
    count_bytes(length);
    // SAFETY: the arguments are those of a call to `memcpy`.
    unsafe { __real_memcpy(to, from, length) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_memmove(to: *mut u8, from: *const u8, length: usize) -> *mut u8 {
    count_bytes(length);
    // SAFETY: the arguments are those of a call to `memmove`.
    unsafe { __real_memmove(to, from, length) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_memset(to: *mut u8, byte: c_int, length: usize) -> *mut u8 {
    count_bytes(length);
    // SAFETY: the arguments are those of a call to `memset`.
    unsafe { __real_memset(to, byte, length) }
}

/// Compares in growing parts, so that most bytes after the first difference are not counted.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_memcmp(one: *const u8, other: *const u8, length: usize) -> c_int {
    let (mut done, mut order) = (0, 0);
    while done < length && order == 0 {
        let part = (length - done).min(64 + done);
        // SAFETY: both buffers have `length` bytes, and the part ends within them.
        order = unsafe { __real_memcmp(one.add(done), other.add(done), part) };
        done += part;
    }
    count_bytes(done);
    order
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_bcmp(one: *const u8, other: *const u8, length: usize) -> c_int {
    // SAFETY: `bcmp` has the same requirements as `memcmp`.
    unsafe { __wrap_memcmp(one, other, length) }
}
