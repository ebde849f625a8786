//! The source of randomness for the generators.

/// Makes random choices from a caller-supplied source of uniform numbers.
pub struct GeneratorRng<'a> {
    source: &'a mut dyn FnMut() -> u64,
    /// Set if the output will be compared with Redis 7.4. In that case, the generator avoids newer
    /// features and implementation-specific behavior.
    pub(crate) redis_comparable: bool,
}

impl<'a> GeneratorRng<'a> {
    /// Creates a generator whose output can be compared with Redis 7.4.
    pub fn new(source: &'a mut dyn FnMut() -> u64) -> Self {
        Self { source, redis_comparable: true }
    }

    /// Creates a generator that covers all features, including those that cannot be compared with
    /// Redis 7.4.
    pub fn unrestricted(source: &'a mut dyn FnMut() -> u64) -> Self {
        Self { source, redis_comparable: false }
    }

    /// Returns the next number from the source.
    pub fn next_u64(&mut self) -> u64 {
        (self.source)()
    }

    /// Returns a number in `0..bound`. `bound` must not be 0.
    pub fn below(&mut self, bound: usize) -> usize {
        ((u128::from(self.next_u64()) * bound as u128) >> 64) as usize
    }

    /// Returns true with probability `1 / bound`.
    pub fn one_in(&mut self, bound: usize) -> bool {
        self.below(bound) == 0
    }

    /// Returns a random element of a non-empty slice.
    pub fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.get(self.below(choices.len())).expect("there is at least one choice")
    }

    /// Returns a random element of a non-empty slice, as bytes.
    pub fn choose_bytes(&mut self, choices: &[&str]) -> Vec<u8> {
        self.choose(choices).as_bytes().to_vec()
    }

    /// Returns `prefix` followed by a random number in `0..bound`.
    pub fn numbered(&mut self, prefix: &str, bound: usize) -> Vec<u8> {
        format!("{prefix}{}", self.below(bound)).into_bytes()
    }
}
