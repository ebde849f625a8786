//! The fuzz targets, as plain functions over bytes. `fuzz_targets` passes them to libFuzzer, and
//! `tests/replay.rs` runs them on stable Rust. Each target panics if a decoder violates an
//! invariant.

mod documents;
mod peers;

use std::collections::BTreeMap;

pub use documents::{json_document, json_path, search_query};
pub use peers::peer_handshake;
use steadfast_core::base::compression::{Frame, LEVEL, compress};
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{self, BatchPart};
use steadfast_core::machine::{Sink, StateMachine};
use steadfast_core::rdb::ValuePart;
use steadfast_core::state::load::SizeEstimator;
use steadfast_replication::storage::memory::recover_from_bytes;
use steadfast_server::redis_format::{InputReader, RdbItem, RdbReader, ReadError, next_command};
use steadfast_server::replica::sandbox::LuaSandbox;
use steadfast_server::resp::{Decoded, Decoder, RequestLimits, read_reply};

const LIMITS: RequestLimits = RequestLimits { bulk_bytes_max: 1 << 16, request_bytes_max: 1 << 18 };

/// Decodes `stream` in chunks of the given size. Returns the arguments of each command, and whether
/// there was a protocol error.
fn decode_in_chunks(stream: &[u8], chunk_size: usize) -> (Vec<Vec<Vec<u8>>>, bool) {
    let mut decoder = Decoder::new(LIMITS);
    let (mut buffer, mut decoded_commands) = (Vec::new(), Vec::new());
    for chunk in stream.chunks(chunk_size.max(1)) {
        buffer.extend_from_slice(chunk);
        loop {
            match decoder.decode(&buffer) {
                Decoded::NeedMore => break,
                Decoded::Error(_) => return (decoded_commands, true),
                Decoded::Command { consumed } => {
                    let source = decoder.unquoted().unwrap_or(&buffer);
                    let arg = |range: &std::ops::Range<usize>| source[range.clone()].to_vec();
                    decoded_commands.push(decoder.argv().iter().map(arg).collect());
                    buffer.drain(..consumed);
                }
            }
        }
    }
    (decoded_commands, false)
}

/// Checks that the decoded commands do not depend on how the input is split into chunks.
pub fn resp_decode(input: &[u8]) {
    let whole = decode_in_chunks(input, input.len());
    assert_eq!(whole, decode_in_chunks(input, 7));
    assert_eq!(whole, decode_in_chunks(input, 1));
    let _ = read_reply(input);
}

struct NullSink;

impl Sink for NullSink {
    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }
}

/// Checks that an arbitrary entry is either applied completely or rejected with the state
/// unchanged. The input is tried both as an entry and as the batch inside a proposal.
///
/// There is one exception. A request that is split across entries cannot be validated until its
/// last part is applied. If that request is malformed, the state machine must reject every later
/// entry.
pub fn entry_decode(input: &[u8]) {
    let mut machine = StateMachine::new();
    let mut sandbox = LuaSandbox::new();
    let before = machine.digest();
    let register = entry::encode_register(1, 1, "");
    let stamp = Stamp::new(UnixMillis(1_000), 7);
    if machine.apply(1, input, &mut sandbox, &mut NullSink).is_err() && machine.digest() != before {
        let is_part = |op| matches!(op, Ok(entry::Op::Proposal(proposal)) if proposal.part != BatchPart::Whole);
        let has_part = entry::decode_entry(input).is_ok_and(|(_, mut ops)| ops.any(is_part));
        assert!(has_part, "a rejected entry changed the state");
        let valid = entry::encode_entry(stamp, [&register[..]]);
        let next = machine.apply(1, &valid, &mut sandbox, &mut NullSink);
        assert!(next.is_err(), "the state machine continued after a partly applied entry");
    }
    let proposal = entry::encode_proposal(1, 1, 1, BatchPart::Whole, input);
    let payload = entry::encode_entry(stamp, [&register[..], &proposal[..]]);
    // An undecodable request makes the whole entry invalid on every replica, so no part of it is
    // applied.
    let mut machine = StateMachine::new();
    if machine.apply(1, &payload, &mut sandbox, &mut NullSink).is_err() {
        assert_eq!(machine.digest(), before, "a rejected entry changed the state");
    }
    let _ = entry::decode_op(input);
}

/// Checks that a frame expands to the length that it states, which is bounded, or not at all. The input is
/// also tried as a string to compress, and as an argument of a compressed request.
pub fn frame_decode(input: &[u8]) {
    let (frame, mut out) = (Frame(input), vec![7]);
    let length = if frame.expand_into(&mut out) { frame.length() } else { 0 };
    assert!(out.len() == 1 + length && out[0] == 7 && frame.length() <= 16 * input.len());
    if let Some(frame) = compress(input, LEVEL) {
        assert!(Frame(&frame).expand().is_some_and(|text| text == input));
    }
    let mut request = Vec::new();
    entry::push_command(
        &mut request,
        1,
        UnixMillis(u64::MAX),
        0,
        &[b"SET", b"key", &vec![0; input.len() + 600]],
    );
    let request = entry::compress_request(&request, |_, _| Some(input.to_vec()));
    request.iter().for_each(|request| entry_decode(request));
}

/// Checks that recovery either fails or returns contiguous entries.
pub fn log_recover(input: &[u8]) {
    let example = example_log();
    for name in example.keys() {
        let mut files = example.clone();
        files.insert(name.clone(), input.to_vec());
        if let Ok(recovered) = recover_from_bytes(files) {
            assert!(recovered.entries.windows(2).all(|pair| pair[0].index + 1 == pair[1].index));
        }
    }
    // Use the input to corrupt a valid log. If recovery succeeds, it must return a prefix of the
    // original entries.
    let mut files = example.clone();
    for (at, byte) in input
        .chunks(5)
        .filter_map(|c| Some((u32::from_le_bytes(c.get(..4)?.try_into().ok()?), *c.get(4)?)))
    {
        for (_, bytes) in files.iter_mut().filter(|(name, _)| name.starts_with("log-")) {
            let at = at as usize % bytes.len();
            bytes[at] ^= byte;
        }
    }
    let original = recover_from_bytes(example).expect("the example log is valid").entries;
    if let Ok(recovered) = recover_from_bytes(files) {
        assert!(
            original.starts_with(&recovered.entries),
            "recovery returned an entry that was never written"
        );
    }
}

/// Returns the files of a valid log, keyed by file name.
fn example_log() -> BTreeMap<String, Vec<u8>> {
    use steadfast_replication::storage::memory::example_log_files;
    use steadfast_replication::storage::{LogConfig, NodeMeta};
    use steadfast_replication::types::{EntryKind, LogEntry};
    let entry = |index| LogEntry {
        index,
        term: 1,
        kind: EntryKind::Normal,
        payload: vec![index as u8; 40].into(),
    };
    let meta = NodeMeta { node_id: 1, storage_id: 77, incarnation: 1, ..NodeMeta::default() };
    let config = LogConfig { segment_bytes: 1024, ..LogConfig::default() };
    example_log_files(meta, config, (1..=30).map(entry))
}

/// Checks that an arbitrary snapshot is either rejected or restores a state that survives a
/// snapshot round trip.
pub fn snapshot_decode(input: &[u8]) {
    if let Ok(machine) = StateMachine::restore(&mut std::iter::once(input)) {
        let mut snapshot = Vec::new();
        machine.snapshot(&mut |chunk| snapshot.extend(chunk));
        let restored = StateMachine::restore(&mut std::iter::once(&snapshot[..]))
            .expect("a new snapshot can be restored");
        assert_eq!(restored.digest(), machine.digest());
    }
}

/// Checks that the RDB and AOF readers stop at the end of the file or at the first corruption. The
/// decoded data must be no larger than the input, except that integers and compressed key names may
/// expand.
pub fn redis_files(input: &[u8]) {
    let mut file = InputReader::new(input, 0);
    if let Ok(rdb) = RdbReader::new(&mut file) {
        let (mut payloads, mut estimator) = (0, SizeEstimator::default());
        let _ = rdb.read_all::<ReadError>(&mut |item| {
            if let RdbItem::Key(entry) = item {
                payloads += if entry.part == ValuePart::Whole { entry.payload.len() } else { 0 };
                estimator.key_bytes(0, &entry.header(), (&entry.payload, ValuePart::Middle));
            }
            Ok(())
        });
        // In RDB version 12 and later, the reader converts some encodings to larger ones.
        assert!(payloads <= input.len() || input.get(..9) >= Some(b"REDIS0012"));
    }
    let (mut file, mut arg_bytes) = (InputReader::new(input, 0), 0);
    while let Ok(Some(command)) = next_command(&mut file) {
        arg_bytes += command.iter().map(Vec::len).sum::<usize>();
        assert!(file.offset() <= input.len() as u64);
    }
    assert!(arg_bytes <= input.len());
}

/// Returns valid inputs that seed the corpus of `target`.
pub fn examples(target: &str) -> Vec<Vec<u8>> {
    let argv: [&[u8]; 5] = [b"SET", b"key", b"value", b"PX", b"1000"];
    let mut batch = Vec::new();
    entry::push_command(&mut batch, 1, UnixMillis(u64::MAX), 0, &argv);
    entry::push_command(&mut batch, 1, UnixMillis(u64::MAX), 0, &[b"INCR", b"n"]);
    entry::push_transaction(
        &mut batch,
        1,
        UnixMillis(u64::MAX),
        &[],
        &[(1, vec![b"APPEND".to_vec(), b"k".to_vec(), b"x".to_vec()])],
    );
    let ops = [
        entry::encode_bootstrap(9, [1, 2], &[], &[]),
        entry::encode_register(1, 1, ""),
        entry::encode_proposal(1, 1, 1, BatchPart::Whole, &batch),
        entry::encode_tick(),
    ];
    let payload = entry::encode_entry(Stamp::new(UnixMillis(5), 3), ops.iter().map(|op| &op[..]));
    match target {
        "resp_decode" => vec![
            b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\nPING \"a\\x41\" 'b'\r\n".to_vec(),
            b"*1\r\n$4\r\nPING\r\n*0\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n".to_vec(),
        ],
        "entry_decode" => vec![payload, batch],
        "peer_handshake" => peers::examples(),
        "log_recover" => example_log().into_values().collect(),
        "snapshot_decode" => {
            let mut machine = StateMachine::new();
            machine
                .apply(1, &payload, &mut LuaSandbox::new(), &mut NullSink)
                .expect("the example entry is valid");
            let mut snapshot = Vec::new();
            machine.snapshot(&mut |chunk| snapshot.extend(chunk));
            vec![snapshot]
        }
        _ => Vec::new(),
    }
}
