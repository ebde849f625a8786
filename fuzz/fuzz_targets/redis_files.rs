//! The libFuzzer entry point for `steadfast_fuzz::redis_files`. Run it with
//! `FUZZ_TARGETS=redis_files .ci/full fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| steadfast_fuzz::redis_files(input));
