//! A request in which some arguments are replaced with their frames (`crate::compression`). The format is
//! described in the parent module.
//!
//! Such a request decodes like any other, so code that needs only its command names or its client does not
//! expand it. Code that needs the arguments calls [`Request::expand`].

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use super::{Call, EntryReader, Request, RequestBody, framed, push_once, put_length};
use crate::compression::{Frame, LENGTHS};

/// The kind of the request that wraps another one with compressed arguments.
pub(super) const COMPRESSED_KIND: u8 = 10;
/// A larger request is not compressed. Even a full node has this much memory for its expanded copy.
pub const EXPANDED_BYTES_MAX: usize = 4 << 20;
/// The command name and the first argument, which is usually the key, always stay readable.
const PLAIN_ARGUMENTS: usize = 2;

/// An argument of a request.
struct Argument<'a> {
    /// The position in its call.
    position: usize,
    /// The position among the arguments of all calls.
    number: u32,
    bytes: &'a [u8],
}

/// Appends `request` without its wrappers. `put` appends the bytes of each argument, and returns whether it
/// could. Returns false if it could not, or if the request has no commands.
fn rewrite(
    request: &Request<'_>,
    out: &mut Vec<u8>,
    put: &mut dyn FnMut(Argument<'_>, &mut Vec<u8>) -> bool,
) -> bool {
    let (mut number, mut is_valid) = (0, true);
    let mut put_call = |call: Call<'_>, out: &mut Vec<u8>| {
        out.extend_from_slice(&call.db.to_le_bytes());
        put_length(out, call.arguments().count());
        for (position, bytes) in call.arguments().enumerate() {
            let argument = Argument { position, number, bytes };
            framed(out, |out| is_valid = is_valid && put(argument, out));
            number += 1;
        }
    };
    let put_header = |kind: u8, out: &mut Vec<u8>| {
        out.push(kind);
        out.extend([request.client, request.latest.0].map(u64::to_le_bytes).as_flattened());
    };
    match request.body {
        RequestBody::Command(call) => framed(out, |out| {
            put_header(1, out);
            put_call(call, out);
        }),
        RequestBody::Transaction(it) => framed(out, |out| {
            put_header(2, out);
            // The watches are followed by the number of calls.
            out.extend_from_slice(&it.watch_count.to_le_bytes());
            out.extend_from_slice(&it.watches.rest[..it.watches.rest.len() - it.calls.rest.len()]);
            it.calls().for_each(|call| put_call(call, out));
        }),
        RequestBody::Unblock { .. } | RequestBody::Control(_) => return false,
    }
    is_valid
}

/// Returns `encoded` with each long argument replaced by the frame that `compress` returns for it, or `None`
/// if there is no frame. `encoded` is one request that has no other wrapper than that of `ONCE`.
pub fn compress_request(
    encoded: &[u8],
    mut compress: impl FnMut(&Call<'_>, &[u8]) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    let request = EntryReader { rest: encoded }.request().ok()?;
    let is_candidate = |position: usize, bytes: &[u8]| {
        position >= PLAIN_ARGUMENTS && LENGTHS.contains(&bytes.len())
    };
    // The frames come first, so that a request without any is not copied.
    let arguments = request.body.calls().flat_map(|call| {
        call.arguments().enumerate().map(move |(position, bytes)| (call, position, bytes))
    });
    let candidates = (0_u32..).zip(arguments).filter(|(_, it)| is_candidate(it.1, it.2));
    let frames: Vec<_> = candidates
        .take_while(|_| encoded.len() <= EXPANDED_BYTES_MAX)
        .filter_map(|(number, (call, _, bytes))| Some((number, compress(&call, bytes)?)))
        .collect();
    frames.first()?;
    let (mut out, mut unwritten) = (Vec::with_capacity(encoded.len()), frames.iter().peekable());
    framed(&mut out, |out| {
        out.push(COMPRESSED_KIND);
        framed(out, |out| out.extend(frames.iter().flat_map(|(it, _)| it.to_le_bytes())));
        push_once(out, request.once.as_ref(), |out| {
            rewrite(&request, out, &mut |argument, out| {
                let frame = unwritten.next_if(|(number, _)| *number == argument.number);
                out.extend_from_slice(frame.map_or(argument.bytes, |(_, frame)| frame));
                true
            });
        });
    });
    Some(out)
}

/// The commands of a request as its client has sent them, and the frames that they were logged with.
#[derive(Debug, Default)]
pub struct Expanded {
    /// A request without wrappers.
    encoded: Vec<u8>,
    /// The place of each expanded argument in `encoded`, and its frame. Sorted by [`sort_key`].
    frames: Vec<(Range<usize>, Box<[u8]>)>,
}

/// Arguments of different lengths are told apart without reading them.
const fn sort_key(text: &[u8]) -> (usize, &[u8]) {
    (text.len(), text)
}

impl Expanded {
    /// Returns the request that this was expanded from, with its original arguments.
    pub fn request<'a>(&'a self, compressed: &Request<'a>) -> Request<'a> {
        let plain = EntryReader { rest: &self.encoded }.request();
        let body = plain.expect("a rewritten request is valid").body;
        Request { body, frames: &[], ..*compressed }
    }

    /// Returns the frame of the argument that equals `text`, if there is one.
    pub fn frame_of(&self, text: &[u8]) -> Option<Frame<'_>> {
        let key = |(range, _): &(Range<usize>, _)| sort_key(&self.encoded[range.clone()]);
        let at = self.frames.partition_point(|it| key(it) < sort_key(text));
        self.frames.get(at).filter(|it| key(it) == sort_key(text)).map(|(_, frame)| Frame(frame))
    }

    /// Returns the number of frames.
    pub const fn frame_count(&self) -> usize {
        self.frames.len()
    }
}

impl Request<'_> {
    /// Returns whether some arguments are frames.
    #[inline]
    pub const fn is_compressed(&self) -> bool {
        !self.frames.is_empty()
    }

    fn frame_numbers(&self) -> impl Iterator<Item = u32> {
        self.frames.as_chunks().0.iter().copied().map(u32::from_le_bytes)
    }

    /// Returns the total length of the strings that the frames stand for.
    fn string_bytes(&self) -> usize {
        let mut numbers = self.frame_numbers().peekable();
        let arguments = (0..).zip(self.body.calls().flat_map(|call| call.arguments()));
        let frames = arguments.filter(|(number, _)| numbers.next_if_eq(number).is_some());
        frames.map(|(_, bytes)| Frame(bytes).length()).sum()
    }

    /// Returns the most memory that [`Self::expand`] takes, or 0 if the request is not compressed.
    pub fn expansion_bytes(&self) -> usize {
        if !self.is_compressed() {
            return 0;
        }
        let frames = self.frame_numbers().count() * 2 * size_of::<(Range<usize>, Box<[u8]>)>();
        self.encoded.len() + self.string_bytes().min(EXPANDED_BYTES_MAX) + frames
    }

    /// Expands the frames. Returns `None` if the request is not compressed, or is damaged.
    pub fn expand(&self) -> Option<Expanded> {
        let strings = self.is_compressed().then(|| self.string_bytes())?;
        let (mut numbers, mut frames) = (self.frame_numbers().peekable(), Vec::new());
        let mut encoded = Vec::new();
        (strings <= EXPANDED_BYTES_MAX)
            .then(|| encoded.reserve_exact(self.encoded.len() + strings))?;
        let is_valid = rewrite(self, &mut encoded, &mut |argument, out| {
            if numbers.next_if_eq(&argument.number).is_none() {
                out.extend_from_slice(argument.bytes);
                return true;
            }
            let start = out.len();
            let is_valid =
                argument.position >= PLAIN_ARGUMENTS && Frame(argument.bytes).expand_into(out);
            frames.push((start..out.len(), Box::from(argument.bytes)));
            is_valid
        });
        frames.sort_by_key(|(range, _)| sort_key(&encoded[range.clone()]));
        (is_valid && numbers.next().is_none()).then_some(Expanded { encoded, frames })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::super::{
        OnceId, WatchedKey, command_name, decode_whole_batch, push_command, push_named,
        push_transaction, raise_latest,
    };
    use super::*;
    use crate::compression::{LEVEL, compress};
    use crate::stamp::UnixMillis;

    fn compressed(plain: &[u8]) -> Option<Vec<u8>> {
        compress_request(plain, |_, text| compress(text, LEVEL))
    }

    fn decoded(encoded: &[u8]) -> Request<'_> {
        decode_whole_batch(encoded).expect("the request is valid")[0]
    }

    fn command(argv: &[&[u8]]) -> Vec<u8> {
        let mut plain = Vec::new();
        push_command(&mut plain, 7, UnixMillis(0), 3, argv);
        plain
    }

    #[test]
    fn request_expands_to_what_was_compressed() {
        let (a, b) = (vec![b'a'; 900], vec![b'b'; 900]);
        let argv = [b"MSET".to_vec(), a.clone(), b.clone(), b"key".to_vec(), a.clone()];
        let watched = [WatchedKey { db: 1, present: true, revision: 9, key: b"key".to_vec() }];
        let mut transaction = Vec::new();
        push_once(&mut transaction, Some(&OnceId { session: b"s", number: 4 }), |it| {
            let calls = [(1, argv.to_vec()), (2, vec![b"PING".to_vec()]), (3, argv.to_vec())];
            push_transaction(it, 7, UnixMillis(0), &watched, &calls);
        });
        for plain in [command(&argv.each_ref().map(Vec::as_slice)), transaction] {
            let mut named = Vec::new();
            push_named(&mut named, b"name", |it| {
                it.extend(compressed(&plain).expect("it shrinks"));
            });
            raise_latest(&mut named, UnixMillis(5)).expect("the request is valid");
            let (logged, sent) = (decoded(&named), decoded(&plain));
            assert!(named.len() < plain.len() / 2 && logged.expansion_bytes() > plain.len());
            assert_eq!(command_name(&named), command_name(&plain));
            assert_eq!(logged.body.calls().next().and_then(|it| it.likely_key()), Some(&a[..]));

            let expanded = logged.expand().expect("the frames are valid");
            let expected = Request { latest: UnixMillis(5), encoded: &named, ..sent };
            assert_eq!(expanded.request(&logged), expected);
            for text in [&a, &b] {
                assert_eq!(expanded.frame_of(text).and_then(Frame::expand).as_ref(), Some(text));
            }
            assert_eq!((expanded.frame_of(&a[1..]), expanded.frame_of(&[b'c'; 900])), (None, None));
        }
    }

    #[test]
    fn damaged_or_oversized_request_does_not_expand() {
        let text = vec![b'a'; 1 << 20];
        assert_eq!(compressed(&command(&[b"MSET", b"k", &text, &text, &text, &text])), None);
        let encoded =
            compressed(&command(&[b"MSET", b"k", &text, b"k", b"v"])).expect("it shrinks");
        let valid = decoded(&encoded);
        assert!(valid.expand().is_some());
        for numbers in [&[1_u32][..], &[3], &[2, 2], &[2, 5], &[2, 1]] {
            let frames: Vec<u8> = numbers.iter().flat_map(|it| it.to_le_bytes()).collect();
            assert!(Request { frames: &frames, ..valid }.expand().is_none(), "{numbers:?}");
        }
        let frame = compress(&text, LEVEL).expect("it shrinks");
        let bomb = command(&[b"MSET", b"k", &frame, &frame, &frame, &frame, &frame]);
        let frames = [2_u32, 3, 4, 5, 6].map(u32::to_le_bytes);
        assert!(Request { frames: frames.as_flattened(), ..decoded(&bomb) }.expand().is_none());
    }
}
