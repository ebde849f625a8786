//! HyperLogLog cardinality estimation with 16,384 registers of 6 bits. The string format is the
//! same as Redis's, so values can be migrated to and from Redis.
//!
//! ```text
//! string = "HYLL" · encoding u8 (0 dense, 1 sparse) · 3 unused bytes
//!          · cached estimate u64 (the top bit marks it stale) · registers
//! dense  = 6 bits per register, starting at the low bits of each byte
//! sparse = a sequence of runs:
//!          00llllll           l+1 registers with value 0
//!          01llllll llllllll  l+1 registers with value 0, up to 16,384
//!          1vvvvvll           l+1 registers with value v+1
//! ```
//!
//! Like Redis since 4.0, this uses the estimator from Ertl, "New cardinality estimation algorithms
//! for HyperLogLog sketches" (2017).

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::array::from_fn;
use core::cell::Cell;
use core::ops::Range;

use libm::{round, sqrt};
use steadfast_base::cpu::with_wide_vectors;

use crate::base::xxh3::xxh3_128;

const MAGIC: &[u8; 4] = b"HYLL";
const HEADER_BYTES: usize = 16;
const ENCODING_OFFSET: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The byte whose top bit marks the cached estimate as stale.
const STALE_OFFSET: usize = 15;
const STALE_BIT: u8 = 0x80;
/// The number of hash bits that select a register. Trailing zeros are counted in the remaining
/// bits.
const INDEX_BITS: u32 = 14;
const COUNTED_BITS: u32 = 64 - INDEX_BITS;
const REGISTERS: usize = 1 << INDEX_BITS;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// The default of `hll-sparse-max-bytes`. A sparse HyperLogLog that would exceed it is converted to
/// dense.
pub(crate) const SPARSE_BYTES_MAX: usize = 3000;
/// The limits of the sparse run encodings.
const SHORT_ZERO_RUN_MAX: usize = 64;
const SPARSE_VALUE_MAX: u8 = 32;
const VALUE_RUN_MAX: usize = 4;
const SEED: u64 = 0xadc8_3b19;
/// The number of runs that are checked for merging after a change, starting at the preceding run.
const MERGE_SCAN_RUNS: usize = 5;

/// The error for malformed registers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CorruptHll;

/// The unpacked registers, one per byte.
pub(crate) type Registers = [u8; REGISTERS];

/// A cache of recent estimates. Redis caches the estimate in the string itself, but in Steadfast a
/// read must not modify the replicated state. This cache is local to each node.
#[derive(Debug, Default)]
pub(crate) struct EstimateCache {
    by_digest: DirectMappedCache,
    /// A hit here avoids even hashing the string.
    by_version: DirectMappedCache,
}

#[derive(Debug, Default)]
struct DirectMappedCache([Cell<Option<(u128, u64)>>; 16]);

impl DirectMappedCache {
    fn get_or_compute(
        &self,
        key: u128,
        compute: impl FnOnce() -> Result<u64, CorruptHll>,
    ) -> Result<u64, CorruptHll> {
        let slot = &self.0[key as usize % self.0.len()];
        match slot.get() {
            Some((cached_key, cached)) if cached_key == key => Ok(cached),
            _ => compute().inspect(|value| slot.set(Some((key, *value)))),
        }
    }
}

impl EstimateCache {
    /// Returns the estimated cardinality of `bytes`. `version` is used as a cache key, so it must
    /// change whenever the contents do.
    pub(crate) fn estimate(&self, bytes: &[u8], version: u128) -> Result<u64, CorruptHll> {
        self.by_version.get_or_compute(version, || {
            self.by_digest.get_or_compute(xxh3_128(bytes), || {
                let mut registers = EMPTY_REGISTERS;
                merge(&mut registers, bytes)?;
                Ok(estimate(&registers))
            })
        })
    }
}

/// The registers of an empty HyperLogLog.
pub(crate) const EMPTY_REGISTERS: Registers = [0; REGISTERS];

/// Returns whether the HyperLogLog uses the dense encoding.
pub(crate) fn is_dense(bytes: &[u8]) -> bool {
    bytes.get(ENCODING_OFFSET) == Some(&DENSE)
}

/// Returns whether a string has the header and length of a HyperLogLog.
pub(crate) fn is_valid(bytes: &[u8]) -> bool {
    let is_dense = is_dense(bytes);
    let is_known = is_dense || bytes.get(ENCODING_OFFSET) == Some(&SPARSE);
    let fits = if is_dense { bytes.len() == DENSE_BYTES } else { bytes.len() >= HEADER_BYTES };
    bytes.starts_with(MAGIC) && is_known && fits
}

/// Returns an empty HyperLogLog.
pub(crate) fn empty() -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[ENCODING_OFFSET] = SPARSE;
    put_zeroes(&mut bytes, REGISTERS);
    bytes
}

fn put_zeroes(out: &mut Vec<u8>, count: usize) {
    if count > SHORT_ZERO_RUN_MAX {
        out.extend([0x40 | ((count - 1) >> 8) as u8, (count - 1) as u8]);
    } else if count > 0 {
        out.push((count - 1) as u8);
    }
}

fn put_values(out: &mut Vec<u8>, value: u8, count: usize) {
    if count > 0 {
        out.push(0x80 | (value - 1) << 2 | (count - 1) as u8);
    }
}

/// A run of equal registers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SparseRun {
    value: u8,
    count: usize,
    /// The size of the run's encoding.
    bytes: usize,
}

impl SparseRun {
    /// Decodes a one-byte run. Returns `None` if the run has a second byte.
    const fn from_byte(byte: u8) -> Option<Self> {
        let (value, count) = match byte {
            0x80.. => ((byte >> 2 & 31) + 1, (byte & 3) + 1),
            0x40.. => return None,
            _ => (0, byte + 1),
        };
        Some(Self { value, count: count as usize, bytes: 1 })
    }
}

fn run_at(bytes: &[u8], at: usize) -> Option<SparseRun> {
    let first = *bytes.get(at)?;
    SparseRun::from_byte(first).or_else(|| {
        let low = usize::from(*bytes.get(at + 1)?);
        Some(SparseRun { value: 0, count: (usize::from(first & 63) << 8 | low) + 1, bytes: 2 })
    })
}

/// The length of each one-byte run, indexed by that byte. The first byte of a two-byte run maps
/// to 0.
static SHORT_RUN_LENGTHS: [u8; 256] = {
    let (mut counts, mut byte) = ([0; 256], 0);
    while byte < counts.len() {
        if let Some(run) = SparseRun::from_byte(byte as u8) {
            counts[byte] = run.count as u8;
        }
        byte += 1;
    }
    counts
};

/// Formats the runs of a sparse HyperLogLog for PFDEBUG DECODE. `z` and `Z` are zero runs of one
/// and two bytes.
pub(crate) fn format_runs(bytes: &[u8]) -> String {
    let (mut runs, mut at) = (Vec::new(), HEADER_BYTES);
    while let Some(run) = run_at(bytes, at) {
        runs.push(match run {
            SparseRun { value: 0, count, bytes: 1 } => format!("z:{count}"),
            SparseRun { value: 0, count, .. } => format!("Z:{count}"),
            SparseRun { value, count, .. } => format!("v:{value},{count}"),
        });
        at += run.bytes;
    }
    runs.join(" ")
}

/// Returns the byte offset and bit shift of a dense register.
const fn dense_position(index: usize) -> (usize, usize) {
    (HEADER_BYTES + index * 6 / 8, index * 6 % 8)
}

fn dense_register(bytes: &[u8], index: usize) -> u8 {
    register_at(bytes, dense_position(index))
}

fn register_at(bytes: &[u8], (at, shift): (usize, usize)) -> u8 {
    let byte = |at| bytes.get(at).copied().map_or(0, u16::from);
    ((byte(at) | byte(at + 1) << 8) >> shift & 63) as u8
}

/// Raises a dense register to `value`. Returns true if it was lower.
fn raise_dense(bytes: &mut [u8], index: usize, value: u8) -> bool {
    raise_at(bytes, dense_position(index), value)
}

fn raise_at(bytes: &mut [u8], (at, shift): (usize, usize), value: u8) -> bool {
    if register_at(bytes, (at, shift)) >= value {
        return false;
    }
    let (mask, value) = (63_u16 << shift, u16::from(value) << shift);
    for (at, mask, value) in [(at, mask, value), (at + 1, mask >> 8, value >> 8)] {
        if let Some(byte) = bytes.get_mut(at) {
            *byte = *byte & !(mask as u8) | value as u8;
        }
    }
    true
}

/// Spreads eight dense registers over one byte each, by splitting them in halves three times.
#[inline]
const fn unpack([a, b, c, d, e, f]: [u8; 6]) -> [u8; 8] {
    let fours = u64::from_le_bytes([a, b, c, 0, d, e, f, 0]);
    let twos = fours & 0x0000_0FFF_0000_0FFF | (fours & 0x00FF_F000_00FF_F000) << 4;
    (twos & 0x003F_003F_003F_003F | (twos & 0x0FC0_0FC0_0FC0_0FC0) << 2).to_le_bytes()
}

/// The inverse of [`unpack`].
#[inline]
const fn pack(registers: [u8; 8]) -> [u8; 6] {
    let ones = u64::from_le_bytes(registers);
    let twos = ones & 0x003F_003F_003F_003F | (ones & 0x3F00_3F00_3F00_3F00) >> 2;
    let fours = twos & 0x0000_0FFF_0000_0FFF | (twos & 0x0FFF_0000_0FFF_0000) >> 4;
    let [a, b, c, _, d, e, f, _] = fours.to_le_bytes();
    [a, b, c, d, e, f]
}

/// Replaces all registers of a HyperLogLog, and gives it the dense encoding.
pub(crate) fn set_dense(bytes: &mut Vec<u8>, registers: &Registers) {
    bytes.resize(DENSE_BYTES, 0);
    bytes[ENCODING_OFFSET] = DENSE;
    let packed = bytes[HEADER_BYTES..].as_chunks_mut().0.iter_mut();
    packed.zip(registers.as_chunks().0).for_each(|(six, eight)| *six = pack(*eight));
}

/// Merges `bytes` into `into` by taking the maximum of each pair of registers.
pub(crate) fn merge(into: &mut Registers, bytes: &[u8]) -> Result<(), CorruptHll> {
    if is_dense(bytes) {
        let packed = bytes.get(HEADER_BYTES..DENSE_BYTES).ok_or(CorruptHll)?.as_chunks().0;
        // Two plain loops, which the compiler turns into vector instructions.
        let mut unpacked = [[0; 8]; REGISTERS / 8];
        with_wide_vectors(
            #[inline(always)]
            || {
                unpacked.iter_mut().zip(packed).for_each(|(eight, six)| *eight = unpack(*six));
                into.iter_mut()
                    .zip(unpacked.as_flattened())
                    .for_each(|(it, new)| *it = *new.max(it));
            },
        );
        return Ok(());
    }
    let (mut at, mut index) = (HEADER_BYTES, 0);
    while let Some(run) = run_at(bytes, at) {
        let covered = into.get_mut(index..index + run.count).ok_or(CorruptHll)?;
        if run.value > 0 {
            covered.iter_mut().for_each(|register| *register = run.value.max(*register));
        }
        (at, index) = (at + run.bytes, index + run.count);
    }
    if index == REGISTERS && at == bytes.len() { Ok(()) } else { Err(CorruptHll) }
}

/// Converts a HyperLogLog to the dense encoding.
pub(crate) fn make_dense(bytes: &mut Vec<u8>) -> Result<(), CorruptHll> {
    if is_dense(bytes) {
        return Ok(());
    }
    let mut registers = EMPTY_REGISTERS;
    merge(&mut registers, bytes)?;
    set_dense(bytes, &registers);
    Ok(())
}

/// Returns the register index and value for an element.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur64(element);
    let counted = hash >> INDEX_BITS | 1 << COUNTED_BITS;
    (hash as usize & (REGISTERS - 1), counted.trailing_zeros() as u8 + 1)
}

/// Adds an element. Returns true if a register changed.
pub(crate) fn add(
    bytes: &mut Vec<u8>,
    element: &[u8],
    sparse_bytes_max: usize,
) -> Result<bool, CorruptHll> {
    let (index, value) = register_of(element);
    raise(bytes, index, value, sparse_bytes_max)
}

/// Returns the byte range of a dense HyperLogLog that adding `element` would change, or `None` if
/// nothing would change. The range includes the stale bit unless that bit is already set.
pub(crate) fn changed_range(bytes: &[u8], element: &[u8]) -> Option<Range<usize>> {
    let (index, value) = register_of(element);
    let (at, _) = dense_position(index);
    let is_stale = bytes.get(STALE_OFFSET).is_some_and(|byte| byte & STALE_BIT != 0);
    let from = if is_stale { at } else { STALE_OFFSET };
    (dense_register(bytes, index) < value).then_some(from..bytes.len().min(at + 2))
}

/// Computes the patch that adds `elements` to a dense HyperLogLog. Returns the offset of the patch
/// and the bytes to write there, or `None` if nothing would change.
pub(crate) fn dense_patch(bytes: &[u8], elements: &[&[u8]]) -> Option<(usize, Vec<u8>)> {
    let changed = elements.iter().filter_map(|element| changed_range(bytes, element));
    let changed =
        changed.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end))?;
    let (start, mut patch) = (changed.start, bytes[changed].to_vec());
    for (index, value) in elements.iter().map(|element| register_of(element)) {
        // Check the original bytes, because an unchanged register may lie partly or fully outside
        // the patch.
        if dense_register(bytes, index) < value {
            let (at, shift) = dense_position(index);
            raise_at(&mut patch, (at - start, shift), value);
        }
    }
    if start == STALE_OFFSET {
        patch[0] |= STALE_BIT;
    }
    Some((start, patch))
}

/// Raises a register to `value`. Returns true if it was lower.
pub(crate) fn raise(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    sparse_bytes_max: usize,
) -> Result<bool, CorruptHll> {
    let was_lower = if is_dense(bytes) {
        raise_dense(bytes, index, value)
    } else {
        raise_sparse(bytes, index, value, sparse_bytes_max)?
    };
    if was_lower {
        mark_stale(bytes);
    }
    Ok(was_lower)
}

/// Marks the cached estimate as stale.
pub(crate) fn mark_stale(bytes: &mut [u8]) {
    if let Some(byte) = bytes.get_mut(STALE_OFFSET) {
        *byte |= STALE_BIT;
    }
}

/// Raises a sparse register by splitting its run into up to three runs and merging equal neighbors.
/// The result matches Redis byte for byte.
fn raise_sparse(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    sparse_bytes_max: usize,
) -> Result<bool, CorruptHll> {
    let promote = |bytes: &mut Vec<u8>| {
        make_dense(bytes)?;
        Ok(raise_dense(bytes, index, value))
    };
    if value > SPARSE_VALUE_MAX {
        return promote(bytes);
    }
    let (mut at, mut first, mut before) = (HEADER_BYTES, 0, None);
    let run = loop {
        // Zero runs and value runs alternate unpredictably, so a lookup table avoids branch
        // mispredictions.
        while let Some(count @ 1..) =
            bytes.get(at).map(|byte| SHORT_RUN_LENGTHS[usize::from(*byte)])
            && first + usize::from(count) <= index
        {
            (before, at, first) = (Some(at), at + 1, first + usize::from(count));
        }
        let run = run_at(bytes, at).ok_or(CorruptHll)?;
        if index < first + run.count {
            break run;
        }
        (before, at, first) = (Some(at), at + run.bytes, first + run.count);
    };
    if run.value >= value {
        return Ok(false);
    }
    let mut new = Vec::new();
    let (left, right) = (index - first, first + run.count - 1 - index);
    let put = |out: &mut Vec<u8>, count| match run.value {
        0 => put_zeroes(out, count),
        value => put_values(out, value, count),
    };
    put(&mut new, left);
    put_values(&mut new, value, 1);
    put(&mut new, right);
    if new.len() > run.bytes && bytes.len() + new.len() - run.bytes > sparse_bytes_max {
        return promote(bytes);
    }
    bytes.splice(at..at + run.bytes, new);
    merge_runs(bytes, before.unwrap_or(HEADER_BYTES));
    Ok(true)
}

/// Merges adjacent runs with equal values among the next few runs from offset `at`.
fn merge_runs(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGE_SCAN_RUNS {
        let Some(run) = run_at(bytes, at) else { return };
        let next = run_at(bytes, at + run.bytes).filter(|next| next.value == run.value);
        match next.filter(|_| run.value > 0) {
            Some(next) if run.count + next.count <= VALUE_RUN_MAX => {
                let mut merged = Vec::new();
                put_values(&mut merged, run.value, run.count + next.count);
                bytes.splice(at..at + 2, merged);
            }
            _ => at += run.bytes,
        }
    }
}

/// Returns the estimated cardinality.
pub(crate) fn estimate(registers: &Registers) -> u64 {
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    // Adjacent registers are often equal. Four histograms avoid a data dependency between
    // consecutive increments.
    let mut counts = [[0_u32; 64]; 4];
    for eight in registers.as_chunks::<8>().0.iter().filter(|it| **it != [0; 8]) {
        for (at, value) in eight.iter().enumerate() {
            counts[at % 4][usize::from(value & 63)] += 1;
        }
    }
    let mut histogram: [u32; 64] = from_fn(|value| counts.iter().map(|it| it[value]).sum());
    histogram[0] = REGISTERS as u32 - histogram[1..].iter().sum::<u32>();
    let (register_count, highest) = (REGISTERS as f64, COUNTED_BITS as usize + 1);
    let mut sum =
        register_count * tau((register_count - f64::from(histogram[highest])) / register_count);
    for value in (1..highest).rev() {
        sum = f64::midpoint(sum, f64::from(histogram[value]));
    }
    sum += register_count * sigma(f64::from(histogram[0]) / register_count);
    round(ALPHA * register_count * register_count / sum) as u64
}

#[allow(clippy::float_cmp)] // iterates to a fixed point
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if before == z {
            return z;
        }
    }
}

#[allow(clippy::float_cmp)] // iterates to a fixed point
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = sqrt(x);
        let before = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if before == z {
            return z / 3.0;
        }
    }
}

/// The number of elements that [`self_test`] adds.
const SELF_TEST_ELEMENTS: u32 = 3000;
/// The approximate number of bytes that the self-test scans.
pub(crate) const SELF_TEST_BYTES: usize = 2 * SELF_TEST_ELEMENTS as usize * SPARSE_BYTES_MAX;

/// Adds a few thousand elements, and returns true if the sparse and dense encodings agree and the
/// estimate is within 4%. The standard error is 0.81%.
pub(crate) fn self_test() -> Result<bool, CorruptHll> {
    let (mut sparse, mut dense) = (empty(), empty());
    make_dense(&mut dense)?;
    for count in 1..=SELF_TEST_ELEMENTS {
        let element = count.to_le_bytes();
        if add(&mut sparse, &element, SPARSE_BYTES_MAX)?
            != add(&mut dense, &element, SPARSE_BYTES_MAX)?
        {
            return Ok(false);
        }
    }
    make_dense(&mut sparse)?;
    let mut registers = EMPTY_REGISTERS;
    merge(&mut registers, &dense)?;
    let error = estimate(&registers).abs_diff(u64::from(SELF_TEST_ELEMENTS));
    Ok(sparse[HEADER_BYTES..] == dense[HEADER_BYTES..]
        && error * 100 < 4 * u64::from(SELF_TEST_ELEMENTS))
}

/// MurmurHash64A. Reads its input as little-endian on every platform.
fn murmur64(bytes: &[u8]) -> u64 {
    const M: u64 = 0xc6a4_a793_5bd1_e995;
    let (words, rest) = bytes.as_chunks::<8>();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(M);
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(M);
        word ^= word >> 47;
        hash = (hash ^ word.wrapping_mul(M)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let rest = rest.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        hash = (hash ^ rest).wrapping_mul(M);
    }
    hash ^= hash >> 47;
    hash = hash.wrapping_mul(M);
    hash ^ hash >> 47
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers both a stale and an up-to-date cached estimate.
    #[test]
    fn dense_patch_matches_add() {
        let mut bytes = empty();
        make_dense(&mut bytes).unwrap();
        for round in 0..30_000_usize {
            let words = (0..=round % 3).map(|at| ((round + at) * 7 % 50_000).to_le_bytes());
            let words: Vec<_> = words.collect();
            let elements: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
            if round % 5 == 0 {
                bytes[STALE_OFFSET] &= !STALE_BIT;
            }
            let (mut patched, patch) = (bytes.clone(), dense_patch(&bytes, &elements));
            let raised = elements
                .iter()
                .filter(|element| add(&mut bytes, element, SPARSE_BYTES_MAX).unwrap());
            assert_eq!(raised.count() > 0, patch.is_some());
            let (start, patch) = patch.unwrap_or_default();
            patched[start..][..patch.len()].copy_from_slice(&patch);
            assert!(patched == bytes, "{round}");
        }
    }

    fn registers(bytes: &[u8]) -> Registers {
        let mut registers = EMPTY_REGISTERS;
        merge(&mut registers, bytes).expect("the HyperLogLog is valid");
        registers
    }

    /// The standard error is 0.81%, so the estimate should be within 3%.
    #[test]
    fn encodings_agree_and_estimates_are_accurate() {
        let (mut bytes, mut dense, estimates) = (empty(), empty(), EstimateCache::default());
        make_dense(&mut dense).expect("the HyperLogLog is valid");
        for count in 1..=30_000_u32 {
            let element = format!("element {count}");
            let raised = add(&mut bytes, element.as_bytes(), SPARSE_BYTES_MAX);
            let (before, changed) = (dense.clone(), changed_range(&dense, element.as_bytes()));
            assert_eq!(raised, add(&mut dense, element.as_bytes(), SPARSE_BYTES_MAX));
            assert_eq!(raised, Ok(changed.is_some()));
            let changed = changed.unwrap_or(0..0);
            assert!(before[..changed.start] == dense[..changed.start]);
            assert!(before[changed.end..] == dense[changed.end..]);
            if count.is_multiple_of(3000) || count < 100 {
                assert!(is_valid(&bytes));
                assert!(registers(&bytes) == registers(&dense));
                let estimate = estimate(&registers(&bytes));
                assert_eq!(
                    [0, 0, 1].map(|later| estimates.estimate(&dense, xxh3_128(&dense) ^ later)),
                    [Ok(estimate); 3]
                );
                let estimate = estimate as f64;
                assert!((estimate / f64::from(count) - 1.0).abs() < 0.03, "{estimate} of {count}");
            }
        }
        assert_eq!(estimate(&registers(&empty())), 0);
    }

    fn is_intact(bytes: &[u8]) -> bool {
        let mut registers = EMPTY_REGISTERS;
        merge(&mut registers, bytes).is_ok()
    }

    #[test]
    fn corrupted_input_is_read_or_rejected() {
        let mut intact = empty();
        for at in 0..300 {
            add(&mut intact, format!("{at}").as_bytes(), SPARSE_BYTES_MAX)
                .expect("the HyperLogLog is valid");
        }
        for at in HEADER_BYTES..intact.len() {
            for change in [1, 0x40, 0x80, 0xFF] {
                let mut bytes = intact.clone();
                bytes[at] ^= change;
                let was_intact = is_intact(&bytes);
                let added = (0..50)
                    .map(|at| add(&mut bytes, format!("new {at}").as_bytes(), SPARSE_BYTES_MAX));
                assert!(added.filter(Result::is_err).count() == 0 || !was_intact);
            }
            assert!(!is_intact(&intact[..at]));
        }
    }
}
