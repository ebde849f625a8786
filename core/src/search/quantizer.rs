//! Compresses a vector to one bit per dimension, and bounds distances from those bits (Gao and Long,
//! "RaBitQ", SIGMOD 2024).
//!
//! A code has the signs of the vector after it was centered and rotated. They give an unbiased
//! estimate of the distance, whose standard error is known. A search computes exact distances only
//! for the vectors whose lower bound is near enough.
//!
//! Every result is bit-identical on all CPUs, for the reasons in `vector.rs`.

use alloc::borrow::Cow;
use alloc::vec;
use alloc::vec::Vec;
use core::f32::consts::FRAC_1_SQRT_2;

use steadfast_base::cpu::with_population_count;

use super::vector::{Metric, VectorSpace, sum};
use crate::base::prefetch::prefetch;
use crate::base::rng::Rng;

const WORD_BITS: usize = u64::BITS as usize;
const ROTATION_ROUNDS: usize = 4;
/// A component of a query is rounded to one of eight levels.
const QUERY_BITS: usize = 3;
const LEVEL_MAX: f32 = 7.0;
/// That rounding multiplies the standard error by about this factor.
const QUERY_ERROR: f32 = 1.1;
/// Bounds are lowered by this fraction of their terms, to cover the rounding of floats.
const TOLERANCE: f32 = 1e-5;
/// A code ends with three floats: the part of the distance that does not depend on the query, the
/// factor of the signs, and the standard error for a query of length 1.
const FACTOR_BYTES: usize = 12;
/// The factors of a document that every search must examine.
const UNBOUNDED: [f32; 3] = [f32::NEG_INFINITY, 0.0, 0.0];
/// The most codes that [`QuantizedQuery::scan`] compares with one word of the query in a row.
pub(super) const GROUP_CODES: usize = 64;
const CACHE_LINE_BYTES: usize = 64;
/// One word of a full group takes eight cache lines, and the factors take the others. A CPU cannot
/// prefetch many more at once.
const PREFETCHED_LINES_PER_WORD: usize = 10;

/// A document, and a lower bound on its distance from a query. The bound is never NaN.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) id: u32,
    pub(super) bound: f32,
}

/// Encodes the vectors of one field.
#[derive(Debug)]
pub(super) struct Quantizer {
    space: VectorSpace,
    center: Vec<f32>,
}

impl Quantizer {
    pub(super) const fn code_bytes(space: &VectorSpace) -> usize {
        space.dimensions.next_multiple_of(WORD_BITS) / 8 + FACTOR_BYTES
    }

    /// Returns the work of encoding a vector or a query.
    pub(super) const fn work(space: &VectorSpace) -> usize {
        64 * space.dimensions
    }

    /// Uses the mean of some documents as the center. Each item holds their prepared vectors.
    pub(super) fn train(
        space: VectorSpace,
        sample: &mut dyn Iterator<Item = Cow<'_, [u8]>>,
    ) -> Self {
        let (mut sums, mut count) = (vec![0.0; space.dimensions], 0.0);
        for vectors in sample {
            let first = space.components(&vectors[..space.prepared_bytes()]);
            sums.iter_mut().zip(first).for_each(|(sum, it)| *sum += f64::from(it));
            count += 1.0;
        }
        let means = sums.iter().map(|sum| (sum / count) as f32);
        Self { space, center: means.map(|it| if it.is_finite() { it } else { 0.0 }).collect() }
    }

    /// Returns the center as little-endian floats.
    pub(super) fn center(&self) -> Vec<u8> {
        self.center.iter().flat_map(|it| it.to_le_bytes()).collect()
    }

    /// The inverse of [`Self::center`]. Returns `None` if the length is wrong.
    pub(super) fn with_center(space: VectorSpace, bytes: &[u8]) -> Option<Self> {
        let center = bytes.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it)).collect();
        (bytes.len() == 4 * space.dimensions).then_some(Self { space, center })
    }

    /// Returns a prepared vector minus the center, rotated. Also returns the dot product of that
    /// difference and the center.
    fn residual(&self, vector: &[u8]) -> (Vec<f32>, f32) {
        let mut residual = self.space.components(vector);
        residual.iter_mut().zip(&self.center).for_each(|(it, center)| *it -= center);
        let with_center = dot(&residual, &self.center);
        residual.resize(residual.len().next_multiple_of(WORD_BITS), 0.0);
        rotate(&mut residual);
        (residual, with_center)
    }

    /// Returns the code for the prepared vectors of a document. It is empty if there is none. One
    /// code cannot describe several vectors, so searches examine such a document exactly.
    pub(super) fn encode(&self, vectors: &[u8]) -> Vec<u8> {
        let Some((first, others)) = vectors.split_at_checked(self.space.prepared_bytes()) else {
            return Vec::new();
        };
        let (residual, with_center) = self.residual(first);
        let (square, dimensions) = (dot(&residual, &residual), residual.len() as f32);
        let scale = square / sum(&residual, &residual, |it: f32, _| it.abs());
        let variance = (scale * scale * dimensions - square).abs() / (dimensions - 1.0);
        let offset = if self.space.metric == Metric::L2 { square } else { -with_center };
        let factors = [offset - TOLERANCE * offset.abs(), scale, libm::sqrtf(variance)];
        let is_bounded = others.is_empty() && factors.iter().all(|it| it.is_finite());
        let signs = residual.chunks(WORD_BITS).map(|chunk| pack(chunk, |it| it > 0.0));
        let factors = if is_bounded { factors } else { UNBOUNDED }.map(f32::to_le_bytes);
        signs.flat_map(u64::to_le_bytes).chain(factors.into_iter().flatten()).collect()
    }

    /// Prepares a query whose bounds lie `standard_errors` below the estimates.
    pub(super) fn query(&self, vector: &[u8], standard_errors: f32) -> QuantizedQuery {
        let (residual, with_center) = self.residual(vector);
        let square = dot(&residual, &residual);
        let largest = residual.iter().fold(f32::MIN_POSITIVE, |largest, it| largest.max(it.abs()));
        let level = |it: f32| ((it / largest + 1.0) * (LEVEL_MAX / 2.0) + 0.5) as u8;
        let planes = residual
            .chunks(WORD_BITS)
            .map(|chunk| core::array::from_fn(|bit| pack(chunk, |it| level(it) >> bit & 1 == 1)));
        let product = with_center + dot(&self.center, &self.center);
        let (offset, factor) = match self.space.metric {
            Metric::L2 => (square - TOLERANCE * square, 2.0),
            _ => (1.0 - product - TOLERANCE * (1.0 + product.abs()), 1.0),
        };
        QuantizedQuery {
            planes: planes.collect(),
            offset,
            scale: factor * largest / LEVEL_MAX,
            error: factor * standard_errors * QUERY_ERROR * libm::sqrtf(square),
        }
    }
}

/// A query that can be compared with codes.
pub(super) struct QuantizedQuery {
    /// For each word of a code, one word per bit of the levels.
    planes: Vec<[u64; QUERY_BITS]>,
    offset: f32,
    scale: f32,
    error: f32,
}

impl QuantizedQuery {
    /// Returns the work of computing one bound.
    pub(super) const fn work(&self) -> usize {
        32 + 8 * self.planes.len()
    }

    /// Appends the documents whose lower bound is at most `limit` to `out`. A group has the codes of
    /// up to 64 documents with consecutive ids, and the first of those ids.
    pub(super) fn scan(&self, groups: &[(u32, &[u8])], limit: f32, out: &mut Vec<Candidate>) {
        // A batch with many groups has small ones, so its prefetches must be more groups ahead.
        let mut later = groups.iter().skip(1 + groups.len() / 64).map(|(_, codes)| *codes);
        with_population_count(
            #[inline(always)]
            || {
                for group in groups {
                    self.scan_group(*group, later.next().unwrap_or_default(), limit, out);
                }
            },
        );
    }

    /// Also prefetches `later`.
    #[inline(always)]
    #[allow(clippy::inline_always)] // see `with_population_count`
    fn scan_group(
        &self,
        (first, codes): (u32, &[u8]),
        later: &[u8],
        limit: f32,
        out: &mut Vec<Candidate>,
    ) {
        let codes = codes.chunks_exact(8 * self.planes.len() + FACTOR_BYTES);
        let differences = &mut [0; GROUP_CODES][..codes.len()];
        let mut lines = later.iter().step_by(CACHE_LINE_BYTES);
        // With the words in the outer loop, the query stays in registers.
        for (word, &planes) in self.planes.iter().enumerate() {
            lines.by_ref().take(PREFETCHED_LINES_PER_WORD).for_each(prefetch);
            for (code, different) in codes.clone().zip(&mut *differences) {
                let signs = u64::from_le_bytes(code.as_chunks().0[word]);
                let count = |bit: usize| (signs ^ planes[bit]).count_ones() << bit;
                *different += count(0) + count(1) + count(2);
            }
        }
        let Self { offset, scale, error, .. } = *self;
        let highest = LEVEL_MAX as i32 * (WORD_BITS * self.planes.len()) as i32;
        for (position, (code, different)) in codes.zip(&*differences).enumerate() {
            let factors: &[u8; FACTOR_BYTES] = code.last_chunk().expect("a code has its factors");
            let factor = |number: usize| f32::from_le_bytes(factors.as_chunks().0[number]);
            let product = scale * (highest - 2 * *different as i32) as f32;
            let bound = offset + factor(0) - factor(1) * product - factor(2) * error;
            let bound = if bound < f32::INFINITY { bound } else { f32::NEG_INFINITY };
            if bound <= limit {
                out.push(Candidate { id: first + position as u32, bound });
            }
        }
    }
}

fn dot(one: &[f32], other: &[f32]) -> f32 {
    sum(one, other, |a, b| a * b)
}

fn pack(components: &[f32], test: impl Fn(f32) -> bool) -> u64 {
    components.iter().rev().fold(0, |bits, it| bits << 1 | u64::from(test(*it)))
}

/// Applies a fixed orthogonal transform that spreads each component over all others (Ailon and
/// Chazelle, "The fast Johnson-Lindenstrauss transform", 2009). A Hadamard transform needs a power
/// of two, so the rounds apply it to the start and to the end in turn, and then mix the halves.
fn rotate(vector: &mut [f32]) {
    let (length, mut rng) = (1_usize << vector.len().ilog2(), Rng::seeded(0));
    let scale = 1.0 / libm::sqrtf(length as f32);
    for round in 0..ROTATION_ROUNDS {
        let start = round % 2 * (vector.len() - length);
        let part = &mut vector[start..][..length];
        for chunk in part.as_chunks_mut::<8>().0 {
            // Each of the first three stages is too short for a loop.
            let signs = rng.next() as u32;
            let mut it: [f32; 8] = core::array::from_fn(|lane| {
                chunk[lane] * f32::from_bits(scale.to_bits() | (signs >> lane) << 31)
            });
            for _ in 0..3 {
                let [a, b, c, d, e, f, g, h] = it;
                it = [a + e, a - e, b + f, b - f, c + g, c - g, d + h, d - h];
            }
            *chunk = it;
        }
        for stage in 4..=length.ilog2() {
            part.chunks_mut(1 << stage).for_each(|block| mix_halves(block, 1.0));
        }
        if length < vector.len() {
            mix_halves(vector, FRAC_1_SQRT_2);
        }
    }
}

#[inline]
fn mix_halves(block: &mut [f32], scale: f32) {
    let (first, second) = block.split_at_mut(block.len() / 2);
    for (a, b) in first.iter_mut().zip(second) {
        (*a, *b) = (scale * (*a + *b), scale * (*a - *b));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::xxh3::xxh3_128;
    use crate::search::vector::Element;

    /// The hash fixes the bits of the codes and the bounds, which all replicas must agree on.
    #[test]
    fn bounds_fail_as_often_as_their_standard_error_predicts() {
        let (mut rng, mut all) = (Rng::seeded(1), Vec::new());
        for ((_, metric), dimensions) in Metric::NAMES.into_iter().zip([384, 100, 960]) {
            let space = VectorSpace { element: Element::Uint8, dimensions, metric };
            let random = |_| {
                let bytes: Vec<_> = (0..dimensions).map(|_| rng.next() as u8).collect();
                space.prepare(&bytes).unwrap()
            };
            let vectors: Vec<_> = (0..1000).map(random).collect();
            let quantizer = Quantizer::train(space, &mut vectors.iter().map(Cow::from));
            let (query, mut bounds, mut failures) =
                (quantizer.query(&vectors[0], 2.0), Vec::new(), 0);
            for vector in &vectors {
                let code = quantizer.encode(vector);
                query.scan(&[(0, &code)], f32::MAX, &mut bounds);
                query.scan_group((0, &code), &[], f32::MAX, &mut bounds);
                let [portable, bound] = [(); 2].map(|()| bounds.pop().unwrap().bound);
                assert_eq!(bound.to_bits(), portable.to_bits());
                failures += usize::from(Some(bound.into()) > space.distance(&vectors[0], vector));
                all.extend(code.into_iter().chain(bound.to_le_bytes()));
            }
            assert!((8..40).contains(&failures), "{metric:?}: {failures}");
        }
        assert_eq!(xxh3_128(&all) as u32, 3_447_694_254);
    }
}
