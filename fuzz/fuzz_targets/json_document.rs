//! The libFuzzer entry point for `steadfast_fuzz::json_document`. Run it with
//! `FUZZ_TARGETS=json_document .ci/full fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| steadfast_fuzz::json_document(input));
