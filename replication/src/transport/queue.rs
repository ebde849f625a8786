//! The bounded send queue of a peer. It has three lanes, and it updates a frame's timestamps when the
//! frame is sent.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use prost::Message as _;
use tokio::sync::mpsc;

use crate::ports::Clock;
use crate::wire::PeerFrame;

/// The limits of one lane. When a lane is full, new frames are dropped, and Raft or the outbox
/// resends them.
const QUEUE_FRAMES_MAX: usize = 4096;
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// The sending side of a peer's queue. Each lane is ordered and has its own capacity. Raft messages
/// overtake proposals, because a leader would step down if its followers' responses waited behind a
/// large request. Progress reports overtake both, so that a busy link does not seem to be down.
pub(super) struct PeerQueue {
    reports: LaneSender,
    raft: LaneSender,
    ops: LaneSender,
    clock: Arc<dyn Clock>,
}

struct QueuedFrame {
    bytes: Vec<u8>,
    /// The frame's log time and wall time (each 0 if absent), and the monotonic time at which it
    /// was queued.
    times: Option<([u64; 2], Duration)>,
}

impl QueuedFrame {
    fn new(frame: &PeerFrame, clock: &dyn Clock) -> Self {
        let times = [frame.log_time_ms, frame.wall_ms];
        Self {
            bytes: frame.encode_to_vec(),
            times: (times != [0, 0]).then(|| (times, clock.monotonic())),
        }
    }

    /// Returns the frame's bytes, with its timestamps advanced by the time spent in the queue.
    /// `echo_us` lets the peer bound the age of the time sample.
    ///
    /// The adjustment matters because a restarted peer has no other time sample to compare with. If
    /// that peer became the leader with a stale sample, locks would expire early once log time
    /// caught up.
    fn finalize(self, clock: &dyn Clock, echo_us: u64) -> Vec<u8> {
        let Self { mut bytes, times } = self;
        if let Some((times, since)) = times {
            let waited_ms = clock.monotonic().saturating_sub(since).as_millis() as u64;
            let advance =
                |ms: u64| if ms > 0 && waited_ms > 0 { ms.saturating_add(waited_ms) } else { 0 };
            let [log_time_ms, wall_ms] = times.map(advance);
            // In protobuf, the last occurrence of a field wins, and zero fields are not encoded.
            bytes.extend(
                PeerFrame { log_time_ms, echo_us, wall_ms, ..PeerFrame::default() }.encode_to_vec(),
            );
        }
        bytes
    }
}

struct LaneSender {
    frames: mpsc::Sender<QueuedFrame>,
    queued_bytes: Arc<AtomicUsize>,
}

/// The receiving side of a peer's queue.
pub(super) struct PeerQueueReceiver {
    reports: LaneReceiver,
    raft: LaneReceiver,
    ops: LaneReceiver,
    clock: Arc<dyn Clock>,
    /// The clock reading in the peer's last pong on the current stream, in microseconds.
    pub(super) echo_us: Arc<AtomicU64>,
}

struct LaneReceiver {
    frames: mpsc::Receiver<QueuedFrame>,
    queued_bytes: Arc<AtomicUsize>,
}

impl PeerQueue {
    pub(super) fn new(clock: Arc<dyn Clock>) -> (Self, PeerQueueReceiver) {
        let ((raft, raft_end), (ops, ops_end)) = (LaneSender::open(), LaneSender::open());
        let (reports, reports_end) = LaneSender::open();
        let echo_us = Arc::default();
        let receiver = PeerQueueReceiver {
            reports: reports_end,
            raft: raft_end,
            ops: ops_end,
            clock: Arc::clone(&clock),
            echo_us,
        };
        (Self { reports, raft, ops, clock }, receiver)
    }

    pub(super) fn has_ops(&self) -> bool {
        self.ops.queued_bytes.load(Relaxed) > 0
    }

    pub(super) fn push(&self, frame: &PeerFrame) {
        let lane = match frame {
            PeerFrame { raft: Some(_), .. } => &self.raft,
            PeerFrame { progress: Some(_), .. } => &self.reports,
            _ => &self.ops,
        };
        lane.push(QueuedFrame::new(frame, &*self.clock));
    }
}

impl LaneSender {
    fn open() -> (Self, LaneReceiver) {
        let (sender, frames) = mpsc::channel(QUEUE_FRAMES_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let end = LaneReceiver { frames, queued_bytes: Arc::clone(&queued_bytes) };
        (Self { frames: sender, queued_bytes }, end)
    }

    fn push(&self, frame: QueuedFrame) {
        let bytes = self.queued_bytes.load(Relaxed) + frame.bytes.len();
        if bytes <= QUEUE_BYTES_MAX && self.frames.try_send(frame).is_ok() {
            self.queued_bytes.store(bytes, Relaxed);
        }
    }
}

impl PeerQueueReceiver {
    pub(super) async fn next(&mut self) -> Option<Vec<u8>> {
        let frame = tokio::select! {
            biased;
            frame = self.reports.next() => frame,
            frame = self.raft.next() => frame,
            frame = self.ops.next() => frame,
        };
        frame.map(|frame| frame.finalize(&*self.clock, self.echo_us.load(Relaxed)))
    }

    pub(super) fn try_next(&mut self) -> Option<Vec<u8>> {
        let frame = [&mut self.reports, &mut self.raft, &mut self.ops]
            .into_iter()
            .find_map(LaneReceiver::try_next);
        frame.map(|frame| frame.finalize(&*self.clock, self.echo_us.load(Relaxed)))
    }
}

impl LaneReceiver {
    /// Cancel-safe: a dequeued frame is always returned.
    async fn next(&mut self) -> Option<QueuedFrame> {
        let frame = self.frames.recv().await;
        self.record_dequeue(frame)
    }

    fn try_next(&mut self) -> Option<QueuedFrame> {
        let frame = self.frames.try_recv().ok();
        self.record_dequeue(frame)
    }

    fn record_dequeue(&self, frame: Option<QueuedFrame>) -> Option<QueuedFrame> {
        let bytes = frame.as_ref().map_or(0, |frame| frame.bytes.len());
        let queued = self.queued_bytes.load(Relaxed);
        assert!((bytes..=QUEUE_BYTES_MAX).contains(&queued), "the sender has counted each frame");
        self.queued_bytes.store(queued - bytes, Relaxed);
        frame
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::wire::{ProgressReport, RaftMessage};

    fn frame(raft: bool, ops: &[u8]) -> PeerFrame {
        let ops = vec![Bytes::copy_from_slice(ops)];
        PeerFrame { raft: raft.then(RaftMessage::default), ops, ..PeerFrame::default() }
    }

    #[derive(Default)]
    struct ManualClock {
        now_ms: AtomicU64,
    }

    impl Clock for ManualClock {
        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.now_ms.load(Relaxed))
        }

        fn wall_us(&self) -> u64 {
            unreachable!("the queue reads only the monotonic clock")
        }
    }

    /// Each lane keeps its order and has its own capacity.
    #[test]
    fn raft_messages_overtake_proposals() {
        let (queue, mut receiver) = PeerQueue::new(Arc::new(ManualClock::default()));
        let large = frame(false, &vec![7; QUEUE_BYTES_MAX / 4]);
        let mut expected = vec![frame(true, b"a"), frame(true, b"b"), large.clone(), large.clone()];
        for pushed in [&large, &expected[0], &large, &expected[1], &large] {
            queue.push(pushed);
        }
        expected.push(large.clone());
        queue.push(&large); // dropped, because the encoding overhead counts too
        for frame in expected {
            assert_eq!(receiver.try_next(), Some(frame.encode_to_vec()));
        }
        assert_eq!(receiver.try_next(), None);
        queue.push(&large);
        assert_eq!(receiver.try_next(), Some(large.encode_to_vec()), "the lane has capacity again");
    }

    /// The driver resends no proposal while it sees one in the queue.
    #[test]
    fn progress_report_comes_first_and_does_not_count_as_a_proposal() {
        let (queue, mut receiver) = PeerQueue::new(Arc::new(ManualClock::default()));
        let report =
            PeerFrame { progress: Some(ProgressReport::default()), ..PeerFrame::default() };
        queue.push(&frame(true, b"a"));
        queue.push(&report);
        assert!(!queue.has_ops());
        assert_eq!(receiver.try_next(), Some(report.encode_to_vec()));
    }

    #[test]
    fn times_advance_while_a_frame_is_queued() {
        let clock = Arc::new(ManualClock { now_ms: 5_000.into() });
        let (queue, mut receiver) = PeerQueue::new(clock.clone());
        let old = PeerFrame { log_time_ms: 7_000, wall_ms: 9_000, ..frame(true, b"a") };
        let untimed = frame(true, b"b");
        queue.push(&old);
        queue.push(&untimed);
        clock.now_ms.fetch_add(817, Relaxed);
        queue.push(&old);
        let mut next = || {
            let bytes = receiver.try_next().expect("three frames are queued");
            PeerFrame::decode(&bytes[..]).expect("the frame decodes")
        };
        assert_eq!(next(), PeerFrame { log_time_ms: 7_817, wall_ms: 9_817, ..old.clone() });
        assert_eq!(next(), untimed);
        assert_eq!(next(), old, "the frame spent no time in the queue");
        assert_eq!(queue.raft.queued_bytes.load(Relaxed), 0);
    }
}
