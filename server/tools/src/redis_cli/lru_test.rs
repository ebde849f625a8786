//! `--lru-test`: simulates a cache workload in which 20% of the keys receive 80% of the accesses,
//! and reports the hit rate.

use std::time::{Duration, Instant};

use steadfast_server::os::random_seed;
use steadfast_server::resp::Frame;

use super::CliError;
use super::print::{print_error, write_stdout};
use super::session::Session;

const PIPELINE_SIZE: usize = 250;
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The power-law exponent that gives an 80/20 distribution.
const ALPHA: f64 = 6.2;

/// A xorshift generator, which is good enough for choosing keys.
struct XorShift(u64);

impl XorShift {
    fn next_u64(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// Picks a key from a keyspace of size `keys`, using a power law that favors low-numbered keys.
    fn key(&mut self, keys: f64) -> Vec<u8> {
        let share = (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
        let last = keys + 1.0;
        let rank = ((last.powf(ALPHA + 1.0) - 1.0) * share + 1.0).powf(1.0 / (ALPHA + 1.0));
        format!("lru:{}", (last - rank.floor()).clamp(1.0, keys)).into_bytes()
    }
}

/// Runs until interrupted.
pub(super) fn run(session: &mut Session) -> Result<(), CliError> {
    let keys = session.options.lru_keys.max(1) as f64;
    let mut rng = XorShift(random_seed() | 1);
    loop {
        let (started, mut hits, mut misses) = (Instant::now(), 0_u64, 0_u64);
        while started.elapsed() < REPORT_INTERVAL {
            for _ in 0..PIPELINE_SIZE {
                let value = format!("{:05}", rng.next_u64() % 100_000).into_bytes();
                session.send(&[b"SET".to_vec(), rng.key(keys), value])?;
            }
            for _ in 0..PIPELINE_SIZE {
                session.receive()?;
            }
            for _ in 0..PIPELINE_SIZE {
                session.send(&[b"GET".to_vec(), rng.key(keys)])?;
            }
            for _ in 0..PIPELINE_SIZE {
                match session.receive()? {
                    Frame::Error(text) => print_error(&String::from_utf8_lossy(&text)),
                    Frame::Nil | Frame::NilArray => misses += 1,
                    _ => hits += 1,
                }
            }
        }
        let gets = hits + misses;
        let share = |part: u64| 100.0 * part as f64 / gets.max(1) as f64;
        write_stdout(format!(
            "{gets} Gets/sec | Hits: {hits} ({:.2}%) | Misses: {misses} ({:.2}%)\n",
            share(hits),
            share(misses)
        ))?;
    }
}
