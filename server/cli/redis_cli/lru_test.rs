//! `--lru-test`: a cache that is read and filled, 80 % of the time for 20 % of its keys. It tells how often a key was still there.

use std::time::{Duration, Instant};

use steadfast_server::os::draw_entropy;
use steadfast_server::resp::Frame;

use super::Stop;
use super::print::{complain, say};
use super::session::Session;

/// Commands that are sent at once.
const AT_ONCE: usize = 250;
const A_LINE: Duration = Duration::from_secs(1);
/// The exponent with which 20 % of the keys take 80 %.
const ALPHA: f64 = 6.2;

/// Numbers by chance, good enough for keys: xorshift.
struct Dice(u64);

impl Dice {
    fn roll(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// A key among so many, by a power law: those with low numbers come more often.
    fn key(&mut self, keys: f64) -> Vec<u8> {
        let share = (self.roll() >> 11) as f64 / (1_u64 << 53) as f64;
        let last = keys + 1.0;
        let place = ((last.powf(ALPHA + 1.0) - 1.0) * share + 1.0).powf(1.0 / (ALPHA + 1.0));
        format!("lru:{}", (last - place.floor()).clamp(1.0, keys)).into_bytes()
    }
}

/// Goes on until somebody ends it.
pub(super) fn run(session: &mut Session) -> Result<(), Stop> {
    let keys = session.options.lru_keys.max(1) as f64;
    let mut dice = Dice(draw_entropy() | 1);
    loop {
        let (began, mut hits, mut misses) = (Instant::now(), 0_u64, 0_u64);
        while began.elapsed() < A_LINE {
            for _ in 0..AT_ONCE {
                let value = format!("{:05}", dice.roll() % 100_000).into_bytes();
                session.send(&[b"SET".to_vec(), dice.key(keys), value])?;
            }
            for _ in 0..AT_ONCE {
                session.receive()?;
            }
            for _ in 0..AT_ONCE {
                session.send(&[b"GET".to_vec(), dice.key(keys)])?;
            }
            for _ in 0..AT_ONCE {
                match session.receive()? {
                    Frame::Error(text) => complain(&String::from_utf8_lossy(&text)),
                    Frame::Nil | Frame::NilArray => misses += 1,
                    _ => hits += 1,
                }
            }
        }
        let gets = hits + misses;
        let share = |part: u64| 100.0 * part as f64 / gets.max(1) as f64;
        say(format!(
            "{gets} Gets/sec | Hits: {hits} ({:.2}%) | Misses: {misses} ({:.2}%)\n",
            share(hits),
            share(misses)
        ))?;
    }
}
