//! Framing: `length u32 · crc32 u32 (of the body) · body`. A checksum mismatch or an excessive
//! length closes the link.
//!
//! Timeouts apply to each read or write, not to a whole frame. A slow link stays up as long as it
//! makes progress, and a silent one is detected within one timeout.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use steadfast_base::coverage::{self, Mark};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// Maximum size of a frame body. Raft messages, forwarded ops and snapshot chunks are limited to
/// about 256 KiB, which leaves headroom for later releases.
pub const FRAME_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a frame body during the handshake.
pub const HANDSHAKE_BYTES_MAX: usize = 64 << 10;
const HEADER_BYTES: usize = 8;
/// Maximum size of one read. The buffer grows in steps of this size, so a forged length cannot
/// force a large allocation.
const STEP_BYTES: usize = 256 << 10;

/// Appends a frame to a buffer.
pub fn encode(out: &mut Vec<u8>, body: &[u8]) {
    // A faulty peer can forward an op that fills a frame, and must not be able to stop this node.
    debug_assert!(body.len() <= FRAME_BYTES_MAX, "the receiver would close the link");
    out.extend((body.len() as u32).to_le_bytes());
    out.extend(crc32fast::hash(body).to_le_bytes());
    out.extend_from_slice(body);
}

/// Writes one frame.
///
/// # Errors
/// The stream's errors, or `TimedOut` if a write takes longer than `step_timeout`.
pub async fn write<S: AsyncWrite + Unpin>(
    stream: &mut S,
    body: &[u8],
    step_timeout: Duration,
) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    encode(&mut bytes, body);
    write_encoded(stream, &bytes, step_timeout).await
}

/// Writes frames that are already encoded.
///
/// # Errors
/// The same errors as `write`.
pub async fn write_encoded<S: AsyncWrite + Unpin>(
    stream: &mut S,
    bytes: &[u8],
    step_timeout: Duration,
) -> io::Result<()> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let written = with_timeout(step_timeout, stream.write(rest)).await?;
        rest = rest.get(written..).filter(|_| written > 0).ok_or(io::ErrorKind::WriteZero)?;
    }
    with_timeout(step_timeout, stream.flush()).await
}

/// Reads one frame and returns its body, which may have at most `max_len` bytes.
///
/// # Errors
/// The same errors as `FrameDecoder::step`.
pub async fn read<S: AsyncRead + Unpin>(
    stream: &mut S,
    max_len: usize,
    step_timeout: Duration,
) -> io::Result<Bytes> {
    let mut reader = FrameDecoder::default();
    loop {
        if let Some(body) = reader.step(stream, max_len, step_timeout).await? {
            return Ok(body);
        }
    }
}

/// Reads frames incrementally, so that the caller can observe progress on a large one.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    header: [u8; HEADER_BYTES],
    body: Vec<u8>,
    /// Bytes of the current frame received so far, including the header.
    received: usize,
}

impl FrameDecoder {
    /// Performs one read. If the read completes a frame, returns its body and resets the decoder
    /// for the next frame.
    ///
    /// # Errors
    /// The stream's errors, `TimedOut` if no data arrives within `step_timeout`, or `InvalidData`
    /// for an excessive length or a checksum mismatch.
    pub async fn step<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        max_len: usize,
        step_timeout: Duration,
    ) -> io::Result<Option<Bytes>> {
        let buffer = match self.received.checked_sub(HEADER_BYTES) {
            None => &mut self.header[self.received..],
            Some(filled) => {
                if filled == self.body.len() {
                    self.body.resize((filled + STEP_BYTES).min(self.length()), 0);
                }
                &mut self.body[filled..]
            }
        };
        let read = with_timeout(step_timeout, stream.read(buffer)).await?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.received += read;
        if self.received >= HEADER_BYTES && self.length() > max_len {
            return Err(invalid("frame exceeds the maximum length"));
        }
        if self.received < HEADER_BYTES || self.received - HEADER_BYTES < self.length() {
            return Ok(None);
        }
        assert_eq!(self.body.len(), self.length(), "no byte of the next frame is read");
        let Self { header, mut body, .. } = std::mem::take(self);
        body.shrink_to_fit(); // the in-memory log retains this buffer
        if crc32fast::hash(&body) != read_u32(header, 4) {
            return Err(invalid("frame checksum mismatch"));
        }
        Ok(Some(Bytes::from(body)))
    }

    /// Returns the body length from the header.
    fn length(&self) -> usize {
        read_u32(self.header, 0) as usize
    }
}

fn read_u32(header: [u8; HEADER_BYTES], offset: usize) -> u32 {
    u32::from_le_bytes(header[offset..offset + 4].try_into().expect("the range has four bytes"))
}

/// Returns an `InvalidData` error, which closes the stream.
pub(super) fn invalid(text: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Applies a timeout to an I/O operation. A dead stream can stay silent forever without an error.
pub(super) async fn with_timeout<T>(
    step_timeout: Duration,
    future: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout(step_timeout, future).await.unwrap_or_else(|_| {
        coverage::reached(Mark::StreamTimedOut);
        Err(io::ErrorKind::TimedOut.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::block_on;

    fn read_all(mut bytes: &[u8], max_len: usize) -> io::Result<Bytes> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("the runtime starts");
        let _entered = runtime.enter();
        block_on(read(&mut bytes, max_len, Duration::from_secs(1)))
    }

    #[test]
    fn frames_round_trip_and_corruption_is_rejected() {
        for length in [0, 1, STEP_BYTES, STEP_BYTES + 1] {
            let body: Vec<u8> = (0..length).map(|offset| offset as u8).collect();
            let mut bytes = Vec::new();
            encode(&mut bytes, &body);
            assert_eq!(read_all(&bytes, FRAME_BYTES_MAX).expect("the frame is intact"), body);
        }
        let mut bytes = Vec::new();
        encode(&mut bytes, b"a body");
        for offset in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[offset] ^= 1;
            assert!(read_all(&changed, FRAME_BYTES_MAX).is_err(), "byte {offset} was changed");
            assert!(read_all(&bytes[..offset], FRAME_BYTES_MAX).is_err(), "truncated at {offset}");
        }
        assert!(read_all(&bytes, 5).is_err(), "exceeds the limit");
        let oversized = [&u32::MAX.to_le_bytes()[..], &[0; 100]].concat();
        let error =
            read_all(&oversized, FRAME_BYTES_MAX).expect_err("the length exceeds the limit");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
