//! The libFuzzer entry point for `steadfast_fuzz::log_recover`. Run it with
//! `FUZZ_TARGETS=log_recover .ci/full fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| steadfast_fuzz::log_recover(input));
