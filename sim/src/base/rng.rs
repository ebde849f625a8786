//! Seeded random numbers for a run. Each value is a function of (seed, stream name, position), so
//! skipping values in one stream does not affect any other stream. Only integer arithmetic is used,
//! so the values are the same on every machine.

/// SplitMix64's finalizer.
const fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}

/// Returns the value at position `n` of the stream named `stream` for `seed`.
pub fn random_at(seed: u64, stream: &str, n: u64) -> u64 {
    let name = stream.bytes().fold(0xCBF2_9CE4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3)
    });
    mix(mix(seed ^ mix(name)).wrapping_add(mix(n)))
}

/// A random number generator that returns the values of one named stream in order.
#[derive(Debug, Clone)]
pub struct SimRng {
    seed: u64,
    stream: String,
    n: u64,
}

impl SimRng {
    /// Creates a generator at the start of the stream named `stream` for `seed`.
    pub fn new(seed: u64, stream: impl Into<String>) -> Self {
        Self { seed, stream: stream.into(), n: 0 }
    }

    /// Returns the next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.n += 1;
        random_at(self.seed, &self.stream, self.n)
    }

    /// Returns a number in `0..end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        let bits = u128::from(self.next_u64());
        ((bits * u128::from(end)) >> 64) as u64
    }

    /// Returns a number in `from..=to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to.saturating_sub(from) + 1)
    }

    /// Returns true with a probability of `percent` percent.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns a random element of `choices`, which must not be empty.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        let at = self.below(choices.len() as u64) as usize;
        *choices.get(at).expect("choices must not be empty")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_independent_and_reproducible() {
        let mut one = SimRng::new(7, "net");
        let first = [one.next_u64(), one.next_u64(), one.next_u64()];
        assert_eq!(first, [random_at(7, "net", 1), random_at(7, "net", 2), random_at(7, "net", 3)]);
        assert_ne!(random_at(7, "net", 1), random_at(7, "disk", 1));
        assert_ne!(random_at(7, "net", 1), random_at(8, "net", 1));
        assert!((0..1000).all(|_| (3..=5).contains(&one.between(3, 5))));
        assert_eq!(one.below(0), 0);
    }
}
