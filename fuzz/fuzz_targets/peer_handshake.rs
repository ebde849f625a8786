//! The libFuzzer entry point for `steadfast_fuzz::peer_handshake`. Run it with
//! `FUZZ_TARGETS=peer_handshake .ci/full fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| steadfast_fuzz::peer_handshake(input));
