//! Runs every fuzz target on its checked-in seeds, on pseudo-random bytes, and on mutated seeds.

use std::fs;
use std::path::Path;

const INPUTS: u64 = 1_000; // `.ci/full fuzz` tries many more
const BYTES_MAX: u64 = 700;

/// SplitMix64, so that every run uses the same inputs.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

fn replay(target: &str, run: fn(&[u8])) {
    let seed_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(target);
    let mut seeds: Vec<_> = fs::read_dir(seed_dir)
        .expect("each target has seeds")
        .map(|f| f.expect("readable").path())
        .collect();
    seeds.sort();
    let mut inputs: Vec<Vec<u8>> =
        seeds.iter().map(|path| fs::read(path).expect("readable")).collect();
    inputs.extend(steadfast_fuzz::examples(target));
    inputs.iter().for_each(|input| run(input));
    let mut state = 7;
    for _ in 0..INPUTS {
        let noise: Vec<u8> = (0..next_random(&mut state) % BYTES_MAX)
            .map(|_| next_random(&mut state) as u8)
            .collect();
        run(&noise);
        let pick = next_random(&mut state) as usize % inputs.len();
        let mut mutated = inputs[pick].clone();
        for _ in 0..=next_random(&mut state) % 4 {
            if mutated.is_empty() {
                break;
            }
            let at = next_random(&mut state) as usize % mutated.len();
            match next_random(&mut state) % 3 {
                0 => mutated[at] ^= 1 << (next_random(&mut state) % 8),
                1 => mutated.truncate(at),
                _ => mutated[at] = [0, 0xFF, 0x7F, b'\n'][next_random(&mut state) as usize % 4],
            }
        }
        run(&mutated);
    }
}

/// Client input cannot make the decoder panic, and chunk boundaries do not affect the result.
#[test]
fn resp_decode() {
    replay("resp_decode", steadfast_fuzz::resp_decode);
}

/// An entry from a peer or a log cannot make the decoder or the state machine panic.
#[test]
fn entry_decode() {
    replay("entry_decode", steadfast_fuzz::entry_decode);
}

/// A damaged frame cannot crash the decoder or make it exceed the stated length.
#[test]
fn frame_decode() {
    replay("frame_decode", steadfast_fuzz::frame_decode);
}

/// A corrupted segment cannot make recovery panic or return an entry that was never written.
#[test]
fn log_recover() {
    replay("log_recover", steadfast_fuzz::log_recover);
}

/// A Redis file cannot make the reader panic, hang, or allocate more memory than the file's
/// contents justify.
#[test]
fn redis_files() {
    replay("redis_files", steadfast_fuzz::redis_files);
}

/// A snapshot cannot make its decoder panic, and the restored state survives a round trip.
#[test]
fn snapshot_decode() {
    replay("snapshot_decode", steadfast_fuzz::snapshot_decode);
}

/// A peer without the cluster secret cannot make a node panic or pass authentication.
#[test]
fn peer_handshake() {
    replay("peer_handshake", steadfast_fuzz::peer_handshake);
}

/// A JSON text cannot make a command panic, and a stored document is printed the same way again.
#[test]
fn json_document() {
    replay("json_document", steadfast_fuzz::json_document);
}

/// A JSON path cannot make a command panic or damage a document.
#[test]
fn json_path() {
    replay("json_path", steadfast_fuzz::json_path);
}

/// A query or an expression cannot make a search panic.
#[test]
fn search_query() {
    replay("search_query", steadfast_fuzz::search_query);
}
