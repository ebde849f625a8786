//! Adds latency to an in-memory stream without limiting its bandwidth.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until};

/// Returns a stream that exchanges data with `stream`, with a delay in each direction.
pub fn delayed(stream: DuplexStream, latency: Duration) -> DuplexStream {
    if latency.is_zero() {
        return stream;
    }
    let (inner, outer) = duplex(1 << 20);
    let (one, other) = (split(stream), split(inner));
    for (mut source, mut sink) in [(one.0, other.1), (other.0, one.1)] {
        let (sender, mut in_transit) = mpsc::unbounded_channel();
        spawn_local(async move {
            let mut bytes = Vec::new();
            while let Ok(1..) = source.read_buf(&mut bytes).await {
                drop(sender.send((Instant::now() + latency, std::mem::take(&mut bytes))));
            }
        });
        spawn_local(async move {
            while let Some((arrival, bytes)) = in_transit.recv().await {
                sleep_until(arrival).await;
                sink.write_all(&bytes).await?;
            }
            sink.shutdown().await
        });
    }
    outer
}
