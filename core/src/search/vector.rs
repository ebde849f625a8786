//! Vectors and their distances.
//!
//! A distance is bit-identical on every CPU. IEEE 754 defines the result of each operation, the code
//! fixes their order, and Rust neither reorders nor fuses them.

use alloc::vec::Vec;
use core::ops::Add;

/// The number of partial sums. They are independent, so the compiler can use SIMD instructions.
const LANES: usize = 16;

/// The format of a component in a hash field or a query parameter. All are little-endian. Distances
/// are computed with `f64` for `Float64`, and with `f32` for all others.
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

    /// Rounds a JSON number to the nearest value of this type. Returns `None` if it does not fit.
    fn round(self, number: f64) -> Option<f64> {
        let with_precision = |bits: i32, exponent_min: i32| {
            let exponent = libm::ilogb(number).max(exponent_min) - bits;
            libm::scalbn(libm::rint(libm::scalbn(number, -exponent)), exponent)
        };
        let integer = Some(number).filter(|it| libm::modf(*it).0 == 0.0);
        match self {
            Self::Float64 | Self::Float32 => Some(number),
            Self::Bfloat16 => Some(with_precision(7, -126)),
            Self::Float16 => Some(with_precision(10, -14)).filter(|it| it.abs() <= 65_504.0),
            Self::Int8 => integer.filter(|it| (-128.0..=127.0).contains(it)),
            Self::Uint8 => integer.filter(|it| (0.0..=255.0).contains(it)),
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

    const fn is_double(&self) -> bool {
        matches!(self.element, Element::Float64)
    }

    /// Returns the length of a prepared vector, in bytes.
    pub(super) const fn prepared_bytes(&self) -> usize {
        self.dimensions * if self.is_double() { 8 } else { 4 }
    }

    /// Converts an encoded vector into the form that [`Self::distance`] needs: little-endian floats,
    /// with length 1 for the cosine. Returns `None` if the vector has the wrong number of
    /// components, or one that is not finite.
    pub(super) fn prepare(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        (bytes.len() == self.encoded_bytes()).then_some(())?;
        self.normalize(match self.element {
            Element::Float32 | Element::Float64 => bytes.into(),
            other => {
                bytes.chunks(other.bytes()).flat_map(|it| other.decode(it).to_le_bytes()).collect()
            }
        })
    }

    /// Like [`Self::prepare`], for the elements of a JSON array.
    pub(super) fn prepare_numbers(
        &self,
        numbers: impl ExactSizeIterator<Item = Option<f64>>,
    ) -> Option<Vec<u8>> {
        (numbers.len() == self.dimensions).then_some(())?;
        let mut bytes = Vec::with_capacity(self.prepared_bytes());
        for number in numbers {
            match self.element.round(number?)? {
                number if self.is_double() => bytes.extend(number.to_le_bytes()),
                number => bytes.extend((number as f32).to_le_bytes()),
            }
        }
        self.normalize(bytes)
    }

    fn normalize(&self, mut vector: Vec<u8>) -> Option<Vec<u8>> {
        let square = if self.is_double() {
            sum_doubles(&vector, &vector, |it, _| it * it)
        } else {
            sum_floats(&vector, &vector, |it, _| f64::from(it) * f64::from(it))
        };
        if self.metric == Metric::Cosine && square > 0.0 {
            let length = libm::sqrt(square);
            if self.is_double() {
                let divide =
                    |it: &mut [u8; 8]| *it = (f64::from_le_bytes(*it) / length).to_le_bytes();
                vector.as_chunks_mut().0.iter_mut().for_each(divide);
            } else {
                let length = (length as f32).min(f32::MAX);
                let divide =
                    |it: &mut [u8; 4]| *it = (f32::from_le_bytes(*it) / length).to_le_bytes();
                vector.as_chunks_mut().0.iter_mut().for_each(divide);
            }
        }
        square.is_finite().then_some(vector)
    }

    /// Returns the components of a prepared vector.
    pub(super) fn components(&self, vector: &[u8]) -> Vec<f32> {
        if self.is_double() {
            return vector.chunks(8).map(|it| self.element.decode(it)).collect();
        }
        vector.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it)).collect()
    }

    /// Returns the distance from a prepared vector to the nearest of some others, or `None` if there
    /// is none. It is never NaN, whose bits differ between CPUs.
    pub(super) fn distance(&self, one: &[u8], others: &[u8]) -> Option<f64> {
        let distances = others.chunks(one.len()).map(|other| {
            let distance = match (self.metric, self.is_double()) {
                (Metric::L2, true) => sum_doubles(one, other, |a, b| (a - b) * (a - b)),
                (Metric::L2, false) => sum_floats(one, other, |a, b| (a - b) * (a - b)).into(),
                (_, true) => 1.0 - sum_doubles(one, other, |a, b| a * b),
                (_, false) => f64::from(1.0 - sum_floats(one, other, |a, b| a * b)),
            };
            match self.metric {
                _ if distance.is_nan() => f64::INFINITY,
                Metric::Cosine => distance.clamp(0.0, 2.0),
                _ => distance,
            }
        });
        distances.min_by(f64::total_cmp)
    }

    /// Rounds a radius to the precision of the distances.
    pub(crate) fn round_distance(&self, distance: f64) -> f64 {
        if self.is_double() { distance } else { (distance as f32).into() }
    }

    /// Maps a distance to the score of FT.HYBRID, which is higher for a nearer vector.
    pub(crate) fn similarity(&self, distance: f64) -> f64 {
        if self.metric == Metric::L2 { 1.0 / (1.0 + distance) } else { (2.0 - distance) / 2.0 }
    }
}

#[inline]
fn sum_floats<S>(one: &[u8], other: &[u8], term: impl Fn(f32, f32) -> S) -> S
where
    S: Copy + Default + Add<Output = S>,
{
    sum(one.as_chunks().0, other.as_chunks().0, |a, b| {
        term(f32::from_le_bytes(a), f32::from_le_bytes(b))
    })
}

#[inline]
fn sum_doubles(one: &[u8], other: &[u8], term: impl Fn(f64, f64) -> f64) -> f64 {
    sum(one.as_chunks().0, other.as_chunks().0, |a, b| {
        term(f64::from_le_bytes(a), f64::from_le_bytes(b))
    })
}

/// Sums `term` over the pairs of components.
#[inline]
pub(super) fn sum<T: Copy, S>(one: &[T], other: &[T], term: impl Fn(T, T) -> S) -> S
where
    S: Copy + Default + Add<Output = S>,
{
    let ((one, one_rest), (other, other_rest)) =
        (one.as_chunks::<LANES>(), other.as_chunks::<LANES>());
    let mut sums = [S::default(); LANES];
    for (a, b) in one.iter().zip(other) {
        for lane in 0..LANES {
            sums[lane] = sums[lane] + term(a[lane], b[lane]);
        }
    }
    let rest = one_rest.iter().zip(other_rest).map(|(a, b)| term(*a, *b));
    sums.into_iter().chain(rest).fold(S::default(), |total, part| total + part)
}
