//! A stream that is subject to its node's network conditions and its process's gate. Without active
//! faults, it passes all data through unchanged.
//!
//! Delayed data is read from the network as it arrives and is held in a bounded buffer until its
//! delivery time. A stalled stream leaves data in the network, so that the sender sees
//! backpressure.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::conditions::{NetworkConditions, StreamFaults};
use crate::base::rng::SimRng;
use crate::ports::gate::Gate;

/// Limits of the incoming and outgoing buffers.
const INCOMING_BYTES_MAX: usize = 1 << 20;
const OUTGOING_BYTES_MAX: usize = 64 << 10;
/// The size of one read from the network.
const READ_CHUNK_BYTES: usize = 16 << 10;
/// The longest idle time for which a rate-limited stream accumulates credit.
const BURST: Duration = Duration::from_millis(100);
/// Credit is counted in millionths of a byte.
const CREDIT_PER_BYTE: u64 = 1_000_000;

/// Wraps a stream and applies the active faults to it.
pub(super) struct FaultyStream<S> {
    /// `None` once the stream has been reset.
    stream: Option<S>,
    conditions: NetworkConditions,
    gate: Gate,
    rng: SimRng,
    is_peer: bool,
    /// The version of the network conditions that this stream last saw.
    seen_version: u64,
    /// The number of bytes until the stream is reset.
    bytes_until_reset: Option<u64>,
    /// Received chunks, each with its delivery time.
    incoming: VecDeque<(Instant, VecDeque<u8>)>,
    incoming_bytes: usize,
    last_due: Option<Instant>,
    coalesce_until: Option<Instant>,
    /// How the other side closed the stream. Reported after all buffered data has been delivered.
    end_of_stream: Option<Result<(), io::ErrorKind>>,
    /// Data that was written but not yet sent.
    outgoing: VecDeque<u8>,
    credit: u64,
    credited_at: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
    /// The tasks waiting to read and to write. A reset wakes both.
    reader: Option<Waker>,
    writer: Option<Waker>,
}

fn register_waker(waiting: &mut Option<Waker>, cx: &Context<'_>) {
    if !waiting.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
        *waiting = Some(cx.waker().clone());
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> FaultyStream<S> {
    /// Wraps a peer or client stream.
    pub(super) fn new(
        stream: S,
        is_peer: bool,
        conditions: NetworkConditions,
        gate: Gate,
        rng: SimRng,
    ) -> Self {
        Self {
            stream: Some(stream),
            conditions,
            gate,
            rng,
            is_peer,
            seen_version: 0,
            bytes_until_reset: None,
            incoming: VecDeque::new(),
            incoming_bytes: 0,
            last_due: None,
            coalesce_until: None,
            end_of_stream: None,
            outgoing: VecDeque::new(),
            credit: 0,
            credited_at: None,
            timer: None,
            reader: None,
            writer: None,
        }
    }

    /// Returns the inner stream if no fault is active and nothing is buffered.
    fn passthrough(&mut self) -> Option<Pin<&mut S>> {
        let is_unaffected = !self.conditions.has_faults()
            && self.bytes_until_reset.is_none()
            && self.incoming.is_empty()
            && self.outgoing.is_empty()
            && self.end_of_stream.is_none();
        self.stream.as_mut().filter(|_| is_unaffected).map(Pin::new)
    }

    fn current_faults(&mut self) -> StreamFaults {
        let (faults, version) = self.conditions.faults_for(self.is_peer);
        if self.seen_version != version {
            self.seen_version = version;
            self.bytes_until_reset = faults.reset_within.map(|max| self.rng.between(1, max));
        }
        if self.bytes_until_reset.is_none() {
            self.bytes_until_reset = self.conditions.take_reset(self.is_peer);
        }
        faults
    }

    /// Counts transferred bytes, and resets the stream when its limit is reached. If unread data
    /// remains, the other side sees a reset instead of a clean close.
    fn count_transferred(&mut self, count: usize) {
        let Some(bytes_until_reset) = &mut self.bytes_until_reset else { return };
        *bytes_until_reset = bytes_until_reset.saturating_sub(count as u64);
        if *bytes_until_reset == 0 {
            self.stream = None;
            self.incoming.clear();
            self.outgoing.clear();
            self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
        }
    }

    /// Returns how many of `count` bytes may be transferred in one call.
    fn bound(&mut self, faults: StreamFaults, count: usize) -> usize {
        let split = faults.split.map_or(u64::MAX, |max| self.rng.between(1, max));
        split.min(self.bytes_until_reset.unwrap_or(u64::MAX)).max(1).min(count as u64) as usize
    }

    /// Moves available data from the network into the incoming buffer.
    fn fill_incoming(&mut self, cx: &mut Context<'_>, faults: StreamFaults) {
        let Some(stream) = &mut self.stream else { return };
        while self.end_of_stream.is_none() && self.incoming_bytes < INCOMING_BYTES_MAX {
            let mut space = vec![0; READ_CHUNK_BYTES];
            let mut buffer = ReadBuf::new(&mut space);
            match Pin::new(&mut *stream).poll_read(cx, &mut buffer) {
                Poll::Pending => return,
                Poll::Ready(Err(error)) => self.end_of_stream = Some(Err(error.kind())),
                Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
                    self.end_of_stream = Some(Ok(()));
                }
                Poll::Ready(Ok(())) => {
                    let bytes: VecDeque<u8> = buffer.filled().iter().copied().collect();
                    let now = Instant::now();
                    let mut due = now + faults.delay.sample(&mut self.rng);
                    if !faults.coalesce.is_zero() {
                        let until = self.coalesce_until.filter(|until| *until > now);
                        let until = until.unwrap_or(now + faults.coalesce);
                        self.coalesce_until = Some(until);
                        due = due.max(until);
                    }
                    due = due.max(self.last_due.unwrap_or(due));
                    self.last_due = Some(due);
                    self.incoming_bytes += bytes.len();
                    self.incoming.push_back((due, bytes));
                }
            }
        }
    }

    /// Returns the number of bytes that the rate limit allows now, or the time at which it allows
    /// the next byte.
    fn credit(&mut self, rate: u64, now: Instant) -> Result<u64, Instant> {
        let rate = rate.max(1);
        let since = now - self.credited_at.unwrap_or(now);
        let max = (rate * BURST.as_micros() as u64).max(CREDIT_PER_BYTE);
        self.credited_at = Some(now);
        self.credit = (self.credit + since.as_micros() as u64 * rate).min(max);
        if self.credit >= CREDIT_PER_BYTE {
            return Ok(self.credit / CREDIT_PER_BYTE);
        }
        Err(now + Duration::from_micros((CREDIT_PER_BYTE - self.credit).div_ceil(rate)))
    }

    /// Copies the data that is due into `buf`.
    fn deliver(
        &mut self,
        cx: &mut Context<'_>,
        faults: StreamFaults,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some((due, _)) = self.incoming.front() else {
            return match self.end_of_stream {
                None => Poll::Pending,
                Some(Ok(())) => Poll::Ready(Ok(())),
                Some(Err(kind)) => Poll::Ready(Err(kind.into())),
            };
        };
        let (due, now) = (*due, Instant::now());
        if due > now {
            return self.wait_until(cx, due);
        }
        let mut bound = self.bound(faults, buf.remaining());
        if let Some(rate) = faults.rate {
            match self.credit(rate, now) {
                Ok(bytes) => bound = bound.min(bytes as usize),
                Err(at) => return self.wait_until(cx, at),
            }
        }
        let before = buf.filled().len();
        while let Some((_, bytes)) = self.incoming.front_mut().filter(|(due, _)| *due <= now) {
            let remaining = bound - (buf.filled().len() - before);
            let (chunk, _) = bytes.as_slices();
            let front = chunk.get(..remaining.min(chunk.len())).unwrap_or_default();
            if front.is_empty() {
                break;
            }
            buf.put_slice(front);
            let count = front.len();
            bytes.drain(..count);
            if bytes.is_empty() {
                self.incoming.pop_front();
            }
        }
        let count = buf.filled().len() - before;
        self.incoming_bytes -= count;
        self.credit = self.credit.saturating_sub(count as u64 * CREDIT_PER_BYTE);
        self.count_transferred(count);
        Poll::Ready(Ok(()))
    }

    fn wait_until(&mut self, cx: &mut Context<'_>, at: Instant) -> Poll<io::Result<()>> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
        timer.as_mut().reset(at);
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Sends the data that was buffered while the stream was silent.
    fn flush_outgoing(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            let Some(stream) = &mut self.stream else { break };
            let (chunk, _) = self.outgoing.as_slices();
            let count = ready!(Pin::new(stream).poll_write(cx, chunk))?;
            self.outgoing.drain(..count);
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.gate.is_closed() {
            return Poll::Pending;
        }
        register_waker(&mut self.reader, cx);
        if let Some(stream) = self.passthrough() {
            return stream.poll_read(cx, buf);
        }
        let faults = self.current_faults();
        if self.stream.is_none() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if faults.stalled || faults.silent {
            self.conditions.wake_on_change(cx.waker());
            return Poll::Pending;
        }
        if buf.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        if let Poll::Ready(Err(error)) = self.flush_outgoing(cx) {
            return Poll::Ready(Err(error));
        }
        self.fill_incoming(cx, faults);
        self.deliver(cx, faults, buf)
    }

    pub(super) fn write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.gate.is_closed() {
            return Poll::Pending;
        }
        register_waker(&mut self.writer, cx);
        if let Some(stream) = self.passthrough() {
            return stream.poll_write(cx, bytes);
        }
        let faults = self.current_faults();
        if self.stream.is_none() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if faults.silent {
            let taken = bytes.len().min(OUTGOING_BYTES_MAX.saturating_sub(self.outgoing.len()));
            if taken == 0 && !bytes.is_empty() {
                self.conditions.wake_on_change(cx.waker());
                return Poll::Pending;
            }
            self.outgoing.extend(bytes.iter().take(taken));
            return Poll::Ready(Ok(taken));
        }
        ready!(self.flush_outgoing(cx))?;
        let bound = self.bound(faults, bytes.len());
        let Some(stream) = &mut self.stream else { return Poll::Ready(Ok(0)) };
        let bytes = bytes.get(..bound).unwrap_or_default();
        let count = ready!(Pin::new(stream).poll_write(cx, bytes))?;
        self.count_transferred(count);
        Poll::Ready(Ok(count))
    }

    pub(super) fn flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.gate.is_closed() {
            return Poll::Pending;
        }
        if self.is_silent() {
            return Poll::Ready(Ok(())); // the data counts as buffered by the kernel
        }
        ready!(self.flush_outgoing(cx))?;
        let Some(stream) = &mut self.stream else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        Pin::new(stream).poll_flush(cx)
    }

    pub(super) fn shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.gate.is_closed() {
            return Poll::Pending;
        }
        if self.is_silent() {
            return Poll::Ready(Ok(())); // the other side is not notified
        }
        ready!(self.flush_outgoing(cx))?;
        let Some(stream) = &mut self.stream else { return Poll::Ready(Ok(())) };
        Pin::new(stream).poll_shutdown(cx)
    }
}

impl<S> FaultyStream<S> {
    fn is_silent(&self) -> bool {
        self.conditions.has_faults() && self.conditions.faults_for(self.is_peer).0.silent
    }
}

impl<S> Drop for FaultyStream<S> {
    /// Dropping a turmoil stream notifies the other side. After a power cut or while the stream is
    /// silent, the stream is leaked instead, so that no notification is sent.
    fn drop(&mut self) {
        if self.gate.is_powered_off() || self.is_silent() {
            std::mem::forget(self.stream.take());
        }
    }
}

#[cfg(test)]
mod tests;
