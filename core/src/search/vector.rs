//! Vectors and their distances.
//!
//! A distance is bit-identical on every CPU. IEEE 754 defines the result of each operation, the code
//! fixes their order, and Rust neither reorders nor fuses them.

use alloc::vec::Vec;

/// The number of partial sums. They are independent, so the compiler can use SIMD instructions.
const LANES: usize = 16;

/// The format of a component in a hash field or a query parameter. All are little-endian. An index
/// converts every component to `f32`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Element {
    Float32,
    Float64,
    Float16,
    Bfloat16,
    Int8,
    Uint8,
}

impl Element {
    pub(crate) const NAMES: [(&str, Self); 6] = [
        ("FLOAT32", Self::Float32),
        ("FLOAT64", Self::Float64),
        ("FLOAT16", Self::Float16),
        ("BFLOAT16", Self::Bfloat16),
        ("INT8", Self::Int8),
        ("UINT8", Self::Uint8),
    ];

    const fn bytes(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::Bfloat16 => 2,
            Self::Int8 | Self::Uint8 => 1,
        }
    }

    fn decode(self, bytes: &[u8]) -> f32 {
        let bits = bytes.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        match self {
            Self::Float64 => f64::from_bits(bits) as f32,
            Self::Float32 => f32::from_bits(bits as u32),
            Self::Bfloat16 => f32::from_bits((bits as u32) << 16),
            Self::Float16 => {
                let (exponent, fraction) = ((bits >> 10 & 31) as i32, (bits & 1023) as f32);
                let magnitude = match exponent {
                    0 => libm::scalbnf(fraction, -24),
                    31 => f32::INFINITY,
                    _ => libm::scalbnf(1024.0 + fraction, exponent - 25),
                };
                if bits >> 15 == 1 { -magnitude } else { magnitude }
            }
            Self::Int8 => f32::from(bits as i8),
            Self::Uint8 => f32::from(bits as u8),
        }
    }
}

/// `DISTANCE_METRIC`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Metric {
    /// One minus the cosine of the angle. A vector of zeros has the distance 1 from every vector.
    Cosine,
    /// The square of the Euclidean distance.
    L2,
    /// One minus the dot product.
    InnerProduct,
}

impl Metric {
    pub(crate) const NAMES: [(&str, Self); 3] =
        [("COSINE", Self::Cosine), ("L2", Self::L2), ("IP", Self::InnerProduct)];
}

/// The vectors of one field.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VectorSpace {
    pub(crate) element: Element,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
}

impl VectorSpace {
    /// Returns the length of an encoded vector, in bytes.
    pub(super) const fn encoded_bytes(&self) -> usize {
        self.dimensions * self.element.bytes()
    }

    /// Decodes a vector, and calls [`Self::prepare`].
    pub(super) fn decode(&self, bytes: &[u8]) -> Option<Vec<f32>> {
        (bytes.len() == self.encoded_bytes()).then_some(())?;
        self.prepare(bytes.chunks(self.element.bytes()).map(|it| self.element.decode(it)).collect())
    }

    /// Returns the form of a vector that [`Self::distance`] needs, or `None` if the vector has the
    /// wrong length or a component that is not finite.
    pub(super) fn prepare(&self, mut vector: Vec<f32>) -> Option<Vec<f32>> {
        (vector.len() == self.dimensions && vector.iter().all(|it| it.is_finite())).then_some(())?;
        if self.metric == Metric::Cosine {
            let length = libm::sqrt(vector.iter().map(|it| f64::from(*it) * f64::from(*it)).sum());
            if length > 0.0 {
                vector.iter_mut().for_each(|it| *it = (f64::from(*it) / length) as f32);
            }
        }
        Some(vector)
    }

    /// Returns the distance of two prepared vectors. It is never NaN, whose bits differ between CPUs.
    pub(super) fn distance(&self, one: &[f32], other: &[f32]) -> f32 {
        let distance = match self.metric {
            Metric::Cosine => (1.0 - sum(one, other, |a, b| a * b)).clamp(0.0, 2.0),
            Metric::InnerProduct => 1.0 - sum(one, other, |a, b| a * b),
            Metric::L2 => sum(one, other, |a, b| (a - b) * (a - b)),
        };
        if distance.is_nan() { f32::INFINITY } else { distance }
    }
}

/// Sums `term` over the pairs of components.
#[inline]
fn sum(one: &[f32], other: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    let ((one, one_rest), (other, other_rest)) =
        (one.as_chunks::<LANES>(), other.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (a, b) in one.iter().zip(other) {
        for lane in 0..LANES {
            sums[lane] += term(a[lane], b[lane]);
        }
    }
    let rest = one_rest.iter().zip(other_rest).map(|(a, b)| term(*a, *b));
    sums.into_iter().chain(rest).fold(0.0, |total, part| total + part)
}
