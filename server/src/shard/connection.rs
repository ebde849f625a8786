//! Reads and writes the frames of the connections between shards.

use std::io;
use std::time::Duration;

use prost::Message;
use steadfast_replication::transport::frame;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::wire::{Body, FRAME_BYTES_MAX, Frame};

/// A connection is closed if a read or a write makes no progress for this long. The links run on
/// the event loop, so this is much longer than most scripts.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A frame up to this size is covered by the memory of its connection.
pub(super) const SMALL_FRAME_BYTES: usize = 4 << 10;
/// The memory for the larger frames that are being received on all connections, in bytes.
pub(super) const INPUT_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

/// Fails with `TimedOut` unless `operation` ends within `limit`.
pub(super) async fn within<T>(
    limit: Duration,
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout(limit, operation).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Appends a frame to a buffer.
pub(super) fn encode(out: &mut Vec<u8>, body: Option<Body>) {
    frame::encode(out, &Frame { body }.encode_to_vec());
}

pub(super) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    body: Option<Body>,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    encode(&mut bytes, body);
    frame::write_encoded(stream, &bytes, SILENCE_MAX).await
}

/// Reads a frame. A large one first waits until `input` has a permit for each of its bytes.
pub(super) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    input: &Semaphore,
) -> io::Result<Option<Body>> {
    let length = within(SILENCE_MAX, stream.read_u32_le()).await?;
    let is_large = (SMALL_FRAME_BYTES + 1..=FRAME_BYTES_MAX).contains(&(length as usize));
    let _permits = if is_large { input.acquire_many(length).await.ok() } else { None };
    let length = length.to_le_bytes();
    let bytes = frame::read(&mut length.chain(stream), FRAME_BYTES_MAX, SILENCE_MAX).await?;
    Ok(Frame::decode(bytes).map_err(|_| unexpected_frame())?.body)
}

pub(super) fn unexpected_frame() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it sent an unexpected frame")
}
