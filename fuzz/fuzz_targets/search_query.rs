//! The libFuzzer entry point for `steadfast_fuzz::search_query`. Run it with
//! `FUZZ_TARGETS=search_query .ci/full fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| steadfast_fuzz::search_query(input));
