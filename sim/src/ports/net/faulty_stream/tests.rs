//! Tests of stream faults, with an in-memory stream instead of the network.

use std::future::{Future, poll_fn};

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{advance, sleep, timeout};

use super::*;
use crate::ports::net::conditions::{Delay, StreamScope};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

struct Fixture {
    stream: FaultyStream<DuplexStream>,
    other: DuplexStream,
    conditions: NetworkConditions,
    gate: Gate,
}

impl Fixture {
    fn new(seed: u64) -> Self {
        let (stream, other) = duplex(1 << 22);
        let (conditions, gate) = (NetworkConditions::default(), Gate::default());
        let rng = SimRng::new(seed, "stream");
        let stream = FaultyStream::new(stream, true, conditions.clone(), gate.clone(), rng);
        Self { stream, other, conditions, gate }
    }

    async fn read(&mut self, max: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; max];
        let count = poll_fn(|cx| {
            let mut buffer = ReadBuf::new(&mut bytes);
            let read = self.stream.read(cx, &mut buffer);
            read.map_ok(|()| buffer.filled().len())
        });
        let count = count.await?;
        bytes.truncate(count);
        Ok(bytes)
    }

    async fn read_all(&mut self, length: usize) -> Vec<u8> {
        let mut all = Vec::new();
        while all.len() < length {
            let read = self.read(1 << 16).await.expect("the stream is not reset");
            assert!(!read.is_empty(), "the stream ended after {} bytes", all.len());
            all.extend(read);
        }
        all
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        poll_fn(|cx| self.stream.write(cx, bytes)).await
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.other.write_all(bytes).await.expect("the buffer has space");
    }
}

fn run(work: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("the runtime builds");
    runtime.block_on(work);
}

fn pattern(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at % 251) as u8).collect()
}

/// Under changing faults, all bytes arrive exactly once and in order, followed by the end of the
/// stream.
#[test]
fn data_is_never_lost_or_reordered() {
    for seed in 0..60 {
        run(async {
            let mut rng = SimRng::new(seed, "conditions");
            let mut fixture = Fixture::new(seed);
            let sent = pattern(20_000);
            let (mut received, mut written, mut at) = (Vec::new(), Vec::new(), 0);
            while received.len() < sent.len() || written.len() < sent.len() {
                let size = rng.between(1, 3000) as usize;
                let chunk =
                    sent.get(at..(at + size).min(sent.len())).expect("the range is in bounds");
                fixture.send(chunk).await;
                at += chunk.len();
                let mean = ms(rng.between(1, 40));
                fixture.conditions.set(StreamFaults {
                    scope: rng.pick(&[StreamScope::All, StreamScope::Peers, StreamScope::Clients]),
                    split: rng.chance(50).then_some(rng.between(1, 700)),
                    coalesce: ms(rng.pick(&[0, 0, 20])),
                    rate: rng.chance(30).then_some(100_000),
                    delay: rng.pick(&[Delay::None, Delay::Exponential(mean), Delay::Bimodal(mean)]),
                    stalled: rng.chance(10),
                    silent: rng.chance(10),
                    reset_within: None,
                });
                let rest = sent.get(written.len()..).expect("the range is in bounds");
                if let Ok(count) = timeout(ms(50), fixture.write(rest)).await {
                    let count = count.expect("the stream is not reset");
                    written.extend_from_slice(rest.get(..count).expect("the count is in bounds"));
                }
                if let Ok(read) = timeout(ms(50), fixture.read(4096)).await {
                    received.extend(read.expect("the stream is not reset"));
                }
            }
            fixture.conditions.set(StreamFaults::default());
            poll_fn(|cx| fixture.stream.flush(cx)).await.expect("the stream is not reset");
            assert!(received == sent, "seed {seed}");
            let mut arrived = vec![0; sent.len()];
            fixture.other.read_exact(&mut arrived).await.expect("all data was sent");
            assert!(arrived == sent, "seed {seed}");
            drop(std::mem::replace(&mut fixture.other, duplex(1).0));
            assert!(fixture.read(10).await.expect("a clean close is not an error").is_empty());
        });
    }
}

#[test]
fn split_fault_limits_chunk_size() {
    run(async {
        let mut fixture = Fixture::new(1);
        fixture.send(&pattern(1000)).await;
        assert_eq!(fixture.read(1000).await.expect("read succeeds").len(), 1000);
        assert_eq!(fixture.write(&pattern(1000)).await.expect("write succeeds"), 1000);
        fixture.conditions.set(StreamFaults { split: Some(3), ..StreamFaults::default() });
        fixture.send(&pattern(1000)).await;
        for _ in 0..100 {
            assert!((1..=3).contains(&fixture.read(1000).await.expect("read succeeds").len()));
            assert!((1..=3).contains(&fixture.write(&[0; 1000]).await.expect("write succeeds")));
        }
        fixture.conditions.set(StreamFaults {
            split: Some(1),
            scope: StreamScope::Clients,
            ..StreamFaults::default()
        });
        assert_eq!(
            fixture.write(&pattern(1000)).await.expect("write succeeds"),
            1000,
            "the fault applies only to client streams"
        );
    });
}

#[test]
fn coalescing_delay_and_rate_limit_postpone_data() {
    run(async {
        let mut fixture = Fixture::new(1);
        let start = Instant::now();
        fixture.conditions.set(StreamFaults { coalesce: ms(100), ..StreamFaults::default() });
        fixture.send(b"one").await;
        assert!(timeout(ms(50), fixture.read(100)).await.is_err());
        fixture.send(b"two").await;
        assert_eq!(fixture.read(100).await.expect("read succeeds"), b"onetwo");
        assert_eq!(start.elapsed(), ms(100));
        fixture
            .conditions
            .set(StreamFaults { delay: Delay::Fixed(ms(70)), ..StreamFaults::default() });
        fixture.send(b"three").await;
        assert_eq!(fixture.read(100).await.expect("read succeeds"), b"three");
        assert_eq!(start.elapsed(), ms(170));
        fixture.conditions.set(StreamFaults { rate: Some(1000), ..StreamFaults::default() });
        fixture.send(&pattern(2000)).await;
        assert_eq!(fixture.read_all(2000).await, pattern(2000));
        assert!((ms(2070)..ms(2370)).contains(&start.elapsed()), "{:?}", start.elapsed());
    });
}

/// A stalled stream sends but does not read. A silent stream does neither and reports no error.
#[test]
fn stalled_and_silent_streams_recover_without_loss() {
    run(async {
        let mut fixture = Fixture::new(1);
        fixture.conditions.set(StreamFaults { stalled: true, ..StreamFaults::default() });
        fixture.send(b"held").await;
        fixture.write(b"sent").await.expect("write succeeds");
        let mut arrived = [0; 4];
        fixture.other.read_exact(&mut arrived).await.expect("the data was sent");
        assert!(timeout(ms(5000), fixture.read(100)).await.is_err());
        fixture.conditions.set(StreamFaults { silent: true, ..StreamFaults::default() });
        assert_eq!(fixture.write(b"kept").await.expect("the write is buffered"), 4);
        assert!(timeout(ms(5000), fixture.other.read_exact(&mut arrived)).await.is_err());
        let mut written = 0;
        while let Ok(count) = timeout(ms(100), fixture.write(&[0; 10_000])).await {
            written += count.expect("a silent stream reports no error");
        }
        assert_eq!(written, OUTGOING_BYTES_MAX - 4);
        let conditions = fixture.conditions.clone();
        let recover = async move {
            sleep(ms(300)).await;
            conditions.set(StreamFaults::default());
        };
        let (read, ()) = tokio::join!(fixture.read(100), recover);
        assert_eq!(read.expect("read succeeds"), b"held", "the waiting reader is woken");
        fixture.other.read_exact(&mut arrived).await.expect("the data was sent");
        assert_eq!(&arrived, b"kept");
    });
}

/// The limit counts bytes in both directions, and both sides see the stream end.
#[test]
fn stream_is_reset_after_byte_limit() {
    run(async {
        for after in 1..20 {
            let mut fixture = Fixture::new(1);
            fixture.conditions.reset_next(after);
            assert!(fixture.conditions.is_reset_pending());
            fixture.send(&[7; 100]).await;
            let split = after as usize / 2;
            if split > 0 {
                assert_eq!(fixture.write(&pattern(split)).await.expect("write succeeds"), split);
            }
            let rest = fixture.read(100).await.expect("some bytes remain before the reset").len();
            assert_eq!((split + rest) as u64, after);
            assert!(!fixture.conditions.is_reset_pending() && !fixture.conditions.has_faults());
            let reset = fixture.read(100).await.expect_err("the stream is reset").kind();
            let broken = fixture.write(&[1]).await.expect_err("the stream is reset").kind();
            assert_eq!(
                (reset, broken),
                (io::ErrorKind::ConnectionReset, io::ErrorKind::BrokenPipe)
            );
            let mut seen = Vec::new();
            fixture
                .other
                .read_to_end(&mut seen)
                .await
                .expect("the other side sees the end of the stream");
            assert_eq!(seen.len(), split);
        }
        let mut fixture = Fixture::new(2);
        fixture.conditions.set(StreamFaults { reset_within: Some(50), ..StreamFaults::default() });
        fixture.send(&[7; 100]).await;
        let read = fixture.read_until_reset().await;
        assert!((1..=50).contains(&read), "{read}");
        let mut spared = Fixture::new(2);
        spared.conditions.set(StreamFaults {
            reset_within: Some(50),
            split: Some(1),
            ..StreamFaults::default()
        });
        spared.send(&[7; 100]).await;
        assert_eq!(spared.read(100).await.expect("read succeeds").len(), 1);
        spared.conditions.set(StreamFaults::default());
        assert_eq!(spared.read_all(99).await.len(), 99);
    });
}

impl Fixture {
    async fn read_until_reset(&mut self) -> usize {
        let mut read = 0;
        while let Ok(bytes) = self.read(100).await {
            read += bytes.len();
        }
        read
    }
}

#[test]
fn reset_during_write_wakes_reader() {
    struct Flag(std::sync::atomic::AtomicBool);
    impl std::task::Wake for Flag {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.store(true, std::sync::atomic::Ordering::Relaxed);
        }
    }
    run(async {
        let mut fixture = Fixture::new(1);
        let flag = std::sync::Arc::new(Flag(false.into()));
        let waker = Waker::from(std::sync::Arc::clone(&flag));
        let mut space = [0; 10];
        let mut buffer = ReadBuf::new(&mut space);
        assert!(fixture.stream.read(&mut Context::from_waker(&waker), &mut buffer).is_pending());
        fixture.conditions.reset_next(3);
        assert_eq!(fixture.write(b"hello").await.expect("write succeeds"), 3);
        assert!(flag.0.load(std::sync::atomic::Ordering::Relaxed));
    });
}

/// Operations stay pending without failing. The other side sees the stream close, unless power was
/// cut.
#[test]
fn closed_gate_blocks_all_io() {
    for powered_off in [false, true] {
        run(async {
            let mut fixture = Fixture::new(1);
            fixture.send(b"unread").await;
            if powered_off {
                fixture.gate.cut_power();
            }
            fixture.gate.close();
            assert_eq!(fixture.gate.is_powered_off(), powered_off);
            assert!(timeout(ms(1000), fixture.read(100)).await.is_err());
            assert!(timeout(ms(1000), fixture.write(b"late")).await.is_err());
            advance(ms(1)).await;
            let Fixture { stream, mut other, .. } = fixture;
            drop(stream);
            let mut seen = Vec::new();
            let end = timeout(ms(1000), other.read_to_end(&mut seen)).await;
            assert_eq!((end.is_err(), seen.len()), (powered_off, 0));
        });
    }
}
