//! A fixed-size encoding of a request's command name, cheap enough to copy for every request.

use super::{Request, RequestBody};

/// The size of an encoded name: a four-byte length plus the longest command name.
pub const ENCODED_BYTES: usize = 24;

/// Encodes the command name of `request`. The bytes after the name are arbitrary.
#[inline]
pub fn encode(request: &Request<'_>) -> [u8; ENCODED_BYTES] {
    let arguments: &[u8] = match &request.body {
        RequestBody::Command(call) => call.arguments.rest,
        RequestBody::Transaction(_) => b"\x04\0\0\0EXEC",
        RequestBody::Unblock { .. } => b"\x0e\0\0\0CLIENT UNBLOCK",
        RequestBody::Control(_) => b"\x07\0\0\0CONTROL",
    };
    arguments.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; ENCODED_BYTES];
        padded[..arguments.len()].copy_from_slice(arguments);
        padded
    })
}

/// Extracts the command name from the result of [`encode`], exactly as the client spelled it.
pub fn decode(encoded: &[u8; ENCODED_BYTES]) -> &[u8] {
    let [a, b, c, d, name @ ..] = encoded;
    name.get(..u32::from_le_bytes([*a, *b, *c, *d]) as usize).unwrap_or(name)
}
