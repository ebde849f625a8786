//! The libFuzzer entry point for `steadfast_fuzz::frame_decode`. Run it with
//! `FUZZ_TARGETS=frame_decode .ci/full fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| steadfast_fuzz::frame_decode(input));
