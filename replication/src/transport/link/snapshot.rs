//! Snapshot transfer. Each snapshot uses its own stream, and is accepted once it is complete and
//! matches its checksum.
//!
//! The receiver writes data to disk as it arrives and keeps it if the stream breaks. Its next
//! welcome reports the progress, so that a sender of the same snapshot can resume. After a checksum
//! mismatch the data is discarded and the transfer restarts. The sender is notified, because its
//! own file may be corrupted.
//!
//! A deposed leader may send a snapshot at the same time as its successor. The receiver accepts
//! only the snapshot from the later term. Otherwise the two streams would keep cancelling each
//! other.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use tokio::io::{AsyncWrite, BufReader};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::{LinkContext, Links, PeerDialer, PeerEvent, RECONNECT_MIN, connect};
use crate::membership::{MemberList, Membership};
use crate::node::io::Input;
use crate::ports::Stream;
use crate::storage::{CHUNKS_MAX, IncomingChunk, IncomingSnapshot, ReceiveOutcome, SnapshotStream};
use crate::transport::frame::{self, FRAME_BYTES_MAX, FrameDecoder, invalid};
use crate::transport::handshake::{PartialSnapshot, StreamPurpose};
use crate::types::SnapshotMeta;
use crate::wire::{RaftMessage, SnapshotMetadata};

const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between the receiver's keepalive frames. The receiver sends `ARRIVED` once it has the
/// whole snapshot.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const ARRIVED: &[u8] = b"arrived";
/// The receiver's reply to a checksum mismatch. Older releases treat it as `ARRIVED`, and later
/// detect through Raft that the snapshot is still missing.
const DAMAGED: &[u8] = b"damaged";
/// Larger snapshots are rejected.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 40;
/// Snapshot bytes per frame. A partly received frame is sent again after a stream breaks.
const FRAME_DATA_BYTES: usize = 8 << 10;
/// Maximum backoff between transfer attempts.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between warnings about failed transfers to a peer.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The first frame of a snapshot stream.
#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotStreamHeader {
    #[prost(message, optional, tag = "1")]
    message: Option<RaftMessage>,
    #[prost(message, optional, tag = "2")]
    metadata: Option<SnapshotMetadata>,
    #[prost(uint64, tag = "3")]
    bytes: u64,
    #[prost(uint32, tag = "4")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "5")]
    member_list: Bytes,
    /// The offset at which this stream starts, as reported by the receiver.
    #[prost(uint64, tag = "6")]
    from: u64,
}

/// A snapshot that is being received, or whose transfer was interrupted.
#[derive(Default)]
pub(super) struct SnapshotReceiver {
    /// The number of the newest stream. Data on older streams is rejected.
    streams: u64,
    /// The highest term of any sender.
    term: u64,
    /// Whether the newest stream is still open.
    is_open: bool,
    sink: Option<SnapshotSink>,
}

/// A transfer's progress, and the channels that carry its data to the log writer and return the
/// result.
struct SnapshotSink {
    /// The snapshot's identity and progress.
    partial: PartialSnapshot,
    /// A resumed transfer must have the same membership, because the file header already contains
    /// it.
    membership: Membership,
    parts: mpsc::Sender<IncomingChunk>,
    result: oneshot::Receiver<ReceiveOutcome>,
}

impl SnapshotSink {
    /// Returns the channel for the data, unless all data has arrived.
    fn channel_if_incomplete(&self) -> Option<mpsc::Sender<IncomingChunk>> {
        (self.partial.received_bytes < self.partial.bytes).then(|| self.parts.clone())
    }
}

impl SnapshotReceiver {
    /// Returns the progress to report to the next sender.
    pub(super) fn partial(&self) -> Option<PartialSnapshot> {
        self.sink.as_ref().map(|sink| sink.partial.clone())
    }

    fn percent(&self) -> u64 {
        match &self.sink {
            _ if !self.is_open => 0,
            Some(SnapshotSink { partial, .. }) => {
                (100 * partial.received_bytes / partial.bytes.max(1)).clamp(1, 100)
            }
            None => 100, // the log writer is verifying it
        }
    }

    /// Resumes or starts a transfer from the leader of `term`. Returns the stream's number and, for
    /// a new transfer, the request for the log writer.
    fn open(
        &mut self,
        term: u64,
        meta: &SnapshotMeta,
        received_bytes: u64,
    ) -> io::Result<(u64, Option<IncomingSnapshot>)> {
        if term < self.term {
            return Err(invalid("snapshot from a leader of an older term"));
        }
        self.term = term;
        let resumed = PartialSnapshot { received_bytes, ..PartialSnapshot::empty_for(meta) };
        self.sink.take_if(|sink| {
            !sink.partial.is_same_snapshot(&resumed) || sink.membership != meta.membership
        });
        // An older stream may have delivered more bytes since the offset was reported. Those bytes
        // are then received twice.
        if self.sink.as_ref().map_or(0, |sink| sink.partial.received_bytes) < received_bytes {
            self.sink = None;
            return Err(invalid("snapshot resumes beyond the received data"));
        }
        if received_bytes > 0 {
            coverage::reached(Mark::SnapshotResumed);
        }
        self.streams += 1;
        self.is_open = true;
        if let Some(sink) = &mut self.sink {
            sink.partial = resumed;
            return Ok((self.streams, None));
        }
        let (parts, chunks) = mpsc::channel(CHUNKS_MAX);
        let (outcome_tx, result) = oneshot::channel();
        let membership = meta.membership.clone();
        self.sink = Some(SnapshotSink { partial: resumed, membership, parts, result });
        Ok((self.streams, Some(IncomingSnapshot { meta: meta.clone(), chunks, outcome_tx })))
    }

    /// Returns the transfer, unless a newer stream has replaced this one.
    fn sink(&mut self, stream: u64) -> io::Result<&mut SnapshotSink> {
        self.sink.as_mut().filter(|_| self.streams == stream).ok_or_else(|| {
            coverage::reached(Mark::StreamReplaced);
            invalid("replaced by a newer snapshot stream")
        })
    }

    /// Passes a chunk to the log writer through a reserved channel slot.
    fn add(
        &mut self,
        stream: u64,
        permit: mpsc::Permit<'_, IncomingChunk>,
        chunk: Bytes,
    ) -> io::Result<()> {
        let partial = &mut self.sink(stream)?.partial;
        let offset = partial.received_bytes;
        assert!(offset < partial.bytes, "a stream is read only while data is missing");
        partial.received_bytes += chunk.len() as u64;
        permit.send(IncomingChunk::Bytes(offset, chunk));
        Ok(())
    }

    /// Ends the transfer and returns the sink, which delivers the result.
    fn end(&mut self, stream: u64) -> io::Result<SnapshotSink> {
        self.sink(stream)?;
        Ok(self.sink.take().expect("the stream has a sink"))
    }

    fn close(&mut self, stream: u64) {
        self.is_open &= self.streams != stream;
    }
}

impl PartialSnapshot {
    fn empty_for(meta: &SnapshotMeta) -> Self {
        let SnapshotMeta { index, term, bytes, checksum, .. } = *meta;
        Self { index, term, bytes, checksum, received_bytes: 0 }
    }

    /// Whether both describe the same snapshot. Snapshots at the same index may differ between
    /// nodes, so the length and the checksum are compared too.
    fn is_same_snapshot(&self, other: &Self) -> bool {
        let normalized = Self { received_bytes: other.received_bytes, ..self.clone() };
        normalized == *other || is_injected(Canary::WrongPrefixResumed)
    }
}

/// Retry state for a peer whose last snapshot transfer failed.
#[derive(Clone, Copy)]
pub(super) struct RetryState {
    /// The delay before the next attempt.
    backoff: Duration,
    /// The number of bytes that the peer had received at the last attempt.
    received_bytes: u64,
    /// When a failure was last logged.
    logged_at: Instant,
}

impl Links {
    /// Streams a snapshot to a peer and reports the result with `Input::SnapshotSent`. Returns
    /// `false` if there is no link to the receiver. An earlier transfer to the same peer is aborted
    /// silently, because its report would be mistaken for the result of this transfer.
    pub fn send_snapshot(&self, message: RaftMessage, snapshot: SnapshotStream) -> bool {
        let Some(peer) = self.peers.get(&message.to) else { return false };
        assert!(message.snapshot.is_some(), "the receiver checks the data against this message");
        let (shared, dialer) = (Arc::clone(&self.shared), Arc::clone(&peer.dialer));
        let to = message.to;
        let task = self.shared.net.spawn(Box::pin(async move {
            let sent = transfer(&shared, &dialer, message, snapshot).await;
            let arrived = sent.is_ok();
            match sent {
                Ok(()) => shared.record_success(to),
                Err(error) => shared.back_off(to, &error).await,
            }
            // This fails only if the driver has stopped.
            let _ = shared.emit(PeerEvent::Input(Input::SnapshotSent { to, arrived })).await;
        }));
        self.transfers.borrow_mut().insert(to, task);
        true
    }

    /// Returns how much of a snapshot has arrived, from 1 to 100, or 0 if none is being received.
    pub fn incoming_snapshot_percent(&self) -> u64 {
        self.shared.incoming_snapshot.borrow().percent()
    }

    /// Discards a partial snapshot that the local commit index has made obsolete.
    pub fn set_commit_index(&self, index: u64) {
        let mut incoming = self.shared.incoming_snapshot.borrow_mut();
        if !incoming.is_open {
            incoming.sink.take_if(|sink| sink.partial.index <= index);
        }
    }
}

impl LinkContext {
    /// Records a peer's progress, and resets the backoff if the peer has received more data.
    fn record_progress(&self, to: u64, received_bytes: u64) {
        if let Some(retry) = self.snapshot_retries.borrow_mut().get_mut(&to) {
            if received_bytes > retry.received_bytes {
                retry.backoff = RECONNECT_MIN;
            }
            retry.received_bytes = received_bytes;
        }
    }

    fn record_success(&self, to: u64) {
        if self.snapshot_retries.borrow_mut().remove(&to).is_some() {
            tracing::info!("node {to} received a snapshot after retries");
        }
    }

    /// Waits before a failure is reported, because the report triggers a retry. The backoff grows
    /// with each failure, and is reset when the peer connects to this node.
    async fn back_off(&self, to: u64, error: &io::Error) {
        coverage::reached(Mark::SnapshotNotDelivered);
        let previous = self.snapshot_retries.borrow().get(&to).copied();
        let last_warning = previous
            .map(|known| known.logged_at)
            .filter(|logged_at| logged_at.elapsed() < WARNING_INTERVAL);
        if last_warning.is_none() {
            tracing::warn!("failed to send a snapshot to node {to}, retrying: {error}");
        }
        let pause = previous.map_or(RECONNECT_MIN, |known| known.backoff);
        let has_reconnected = timeout(pause, self.redial(to).notified()).await.is_ok();
        let backoff = if has_reconnected { RECONNECT_MIN } else { (pause * 2).min(RETRY_MAX) };
        let logged_at = last_warning.unwrap_or_else(Instant::now);
        let received_bytes = previous.map_or(0, |previous| previous.received_bytes);
        self.snapshot_retries
            .borrow_mut()
            .insert(to, RetryState { backoff, received_bytes, logged_at });
    }

    /// Receives a snapshot from a peer.
    pub(super) async fn receive_snapshot(
        &self,
        peer: u64,
        mut stream: BufReader<Box<dyn Stream>>,
    ) -> io::Result<()> {
        let header = frame::read(&mut stream, FRAME_BYTES_MAX, SNAPSHOT_TIMEOUT).await?;
        let head = SnapshotStreamHeader::decode(header)
            .map_err(|_| invalid("malformed snapshot header"))?;
        let (Some(message), Some(metadata)) = (head.message, head.metadata) else {
            return Err(invalid("the snapshot header has no Raft message or metadata"));
        };
        let announced = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        if message.from != peer || announced != Some(&metadata) {
            return Err(invalid("the snapshot does not match its Raft message"));
        }
        let member_list =
            MemberList::decode(&head.member_list).ok_or_else(|| invalid("invalid member list"))?;
        if head.bytes > SNAPSHOT_BYTES_MAX {
            return Err(invalid("the snapshot exceeds the maximum size"));
        }
        let mut meta = metadata.into_meta();
        meta.membership.member_list = member_list;
        (meta.bytes, meta.checksum) = (head.bytes, head.checksum);
        let (number, arrival) =
            self.incoming_snapshot.borrow_mut().open(message.term, &meta, head.from)?;
        if let Some(arrival) = arrival {
            self.emit(PeerEvent::SnapshotIncoming(arrival)).await?;
        }
        let result = self.receive_state(number, &mut stream).await;
        self.incoming_snapshot.borrow_mut().close(number);
        match result? {
            ReceiveOutcome::Stored(received) => {
                let input = Input::SnapshotReceived { message, meta, received };
                self.emit(PeerEvent::Input(input)).await?;
                frame::write(&mut stream, ARRIVED, SNAPSHOT_TIMEOUT).await
            }
            ReceiveOutcome::Damaged => {
                frame::write(&mut stream, DAMAGED, SNAPSHOT_TIMEOUT).await?;
                Err(invalid("snapshot checksum mismatch"))
            }
            ReceiveOutcome::NoSpace => Err(invalid("not enough disk space for the snapshot")),
        }
    }

    /// Passes all snapshot data to the log writer and returns the writer's result.
    async fn receive_state(
        &self,
        number: u64,
        stream: &mut BufReader<Box<dyn Stream>>,
    ) -> io::Result<ReceiveOutcome> {
        let (mut decoder, mut keepalive) = (FrameDecoder::default(), Keepalive::new());
        loop {
            let parts = self.incoming_snapshot.borrow_mut().sink(number)?.channel_if_incomplete();
            let Some(parts) = parts else { break };
            let chunk = decoder.step(stream, FRAME_BYTES_MAX, SNAPSHOT_TIMEOUT).await?;
            keepalive.send_if_due(stream).await?;
            let Some(chunk) = chunk else { continue };
            if chunk.is_empty() {
                return Err(invalid("the snapshot is truncated"));
            }
            match keepalive.during(parts.reserve(), stream).await? {
                Ok(permit) => self.incoming_snapshot.borrow_mut().add(number, permit, chunk)?,
                Err(_) => break, // the log writer has aborted; its result has the reason
            }
        }
        let SnapshotSink { parts, result, .. } = self.incoming_snapshot.borrow_mut().end(number)?;
        let _ = keepalive.during(parts.send(IncomingChunk::End), stream).await?;
        let outcome = keepalive.during(result, stream).await?;
        outcome.map_err(|_| invalid("the log writer has stopped"))
    }
}

/// Sends keepalive frames to the snapshot's sender, which would otherwise time out while the data
/// is still in transit or being verified.
struct Keepalive(Instant);

impl Keepalive {
    fn new() -> Self {
        Self(Instant::now())
    }

    async fn send_if_due(&mut self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        if self.0.elapsed() < KEEPALIVE_INTERVAL {
            return Ok(());
        }
        self.0 = Instant::now();
        frame::write(stream, &[], SNAPSHOT_TIMEOUT).await
    }

    /// Awaits `future` while sending keepalives.
    async fn during<T>(
        &mut self,
        future: impl Future<Output = T>,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<T> {
        let mut work = pin!(future);
        loop {
            match timeout(KEEPALIVE_INTERVAL, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_elapsed) => self.send_if_due(stream).await?,
            }
        }
    }
}

async fn transfer(
    shared: &LinkContext,
    dialer: &PeerDialer,
    message: RaftMessage,
    SnapshotStream { meta, start_offset, mut chunks, rejected }: SnapshotStream,
) -> io::Result<()> {
    let established = connect(shared, dialer, StreamPurpose::Snapshot).await?;
    if !established.formed {
        return Err(invalid("the peer is not ready to receive it"));
    }
    let is_resumable = |partial: &PartialSnapshot| {
        partial.received_bytes <= meta.bytes
            && partial.is_same_snapshot(&PartialSnapshot::empty_for(&meta))
    };
    let partial = established.partial_snapshot.filter(is_resumable);
    let received_bytes = partial.map_or(0, |partial| partial.received_bytes);
    shared.record_progress(message.to, received_bytes);
    // if the reader has stopped, no chunks arrive and the transfer fails below
    let _ = start_offset.send(received_bytes);
    let metadata = Some(SnapshotMetadata::from_meta(&meta));
    let message = Some(message);
    let (bytes, checksum) = (meta.bytes, meta.checksum);
    let member_list = meta.membership.member_list.encode().into();
    let header = SnapshotStreamHeader {
        message,
        metadata,
        bytes,
        checksum,
        member_list,
        from: received_bytes,
    };
    let (mut reader, mut writer) = tokio::io::split(established.stream);
    let send = async {
        frame::write(&mut writer, &header.encode_to_vec(), SNAPSHOT_TIMEOUT).await?;
        let (mut unsent, mut frames) = (meta.bytes - received_bytes, Vec::new());
        while unsent > 0
            && let Some(chunk) = chunks.recv().await
        {
            frames.clear();
            chunk.chunks(FRAME_DATA_BYTES).for_each(|part| frame::encode(&mut frames, part));
            frame::write_encoded(&mut writer, &frames, SNAPSHOT_TIMEOUT).await?;
            unsent = unsent.saturating_sub(chunk.len() as u64);
        }
        // The receiver detects this as an early end of the stream.
        if unsent > 0 { Err(invalid("failed to read the whole snapshot file")) } else { Ok(()) }
    };
    let receive_ack = async {
        loop {
            let ack = frame::read(&mut reader, FRAME_BYTES_MAX, SNAPSHOT_TIMEOUT).await?;
            if !ack.is_empty() {
                return Ok(ack);
            }
        }
    };
    let ((), ack) = tokio::try_join!(send, receive_ack)?;
    if ack == DAMAGED {
        // ignored if the reader started at offset 0, because it has already verified the file
        let _ = rejected.send(());
        // before retrying, wait until the file has been verified again
        while chunks.recv().await.is_some() {}
        return Err(invalid("the peer received all of it, but it does not match its checksum"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_stream_has_a_percentage() {
        let mut receiver = SnapshotReceiver::default();
        let meta = SnapshotMeta { bytes: 8, ..SnapshotMeta::default() };
        let (stream, _incoming) = receiver.open(1, &meta, 0).unwrap();
        assert_eq!(receiver.percent(), 1);
        let parts = receiver.sink(stream).unwrap().channel_if_incomplete().unwrap();
        receiver.add(stream, parts.try_reserve().unwrap(), Bytes::from_static(b"ab")).unwrap();
        assert_eq!(receiver.percent(), 25);
        receiver.close(stream);
        assert_eq!(receiver.percent(), 0);
    }
}
