//! How many different elements a set has, estimated from 16,384 registers of 6 bits, in the strings that Redis makes for it: a dumped one
//! works there, and the other way round.
//!
//! ```text
//! string  = "HYLL" · form u8 (0 dense, 1 sparse) · 3 bytes · estimate u64, whose highest bit says that it is out of date · registers
//! dense   = each register in 6 bits, the lowest bits of a byte first
//! sparse  = runs: 00llllll  l+1 registers of 0 · 01llllll llllllll  the same, up to 16,384 · 1vvvvvll  l+1 registers of v+1
//! ```
//!
//! The estimate is that of Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017), as in Redis since 4.0.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::array::from_fn;
use core::cell::Cell;
use core::ops::Range;

use libm::{round, sqrt};

use crate::base::xxh3::xxh3_128;

const MAGIC: &[u8; 4] = b"HYLL";
const HEAD_BYTES: usize = 16;
const FORM_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The byte with the bit that says that the estimate is out of date.
const STALE_AT: usize = 15;
const STALE: u8 = 0x80;
/// Bits of a hash that choose a register, and those whose zeroes are counted.
const INDEX_BITS: u32 = 14;
const COUNTED_BITS: u32 = 64 - INDEX_BITS;
const REGISTERS: usize = 1 << INDEX_BITS;
const DENSE_BYTES: usize = HEAD_BYTES + REGISTERS * 6 / 8;
/// The default of `hll-sparse-max-bytes`: a sparse one that would grow longer becomes dense.
pub(crate) const SPARSE_BYTES_MAX: usize = 3000;
/// What runs can hold.
const ZEROES_MAX: usize = 64;
const VALUE_MAX: u8 = 32;
const VALUES_MAX: usize = 4;
const SEED: u64 = 0xadc8_3b19;
/// Runs from the one before a change on that are looked at for equal neighbours.
const MERGED_RUNS: usize = 5;

/// The registers are not what they should be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Damaged;

/// The registers one by one.
pub(crate) type Registers = [u8; REGISTERS];

/// Estimates that were made lately, each with the digest of the string: who counts again gets the same. Redis writes them into the string,
/// which a read may not do here. Not part of the state.
#[derive(Debug, Default)]
pub(crate) struct Estimates {
    by_digest: Remembered,
    /// Who finds one here need not even read the string.
    by_version: Remembered,
}

#[derive(Debug, Default)]
struct Remembered([Cell<Option<(u128, u64)>>; 16]);

impl Remembered {
    fn get_or(
        &self,
        name: u128,
        make: impl FnOnce() -> Result<u64, Damaged>,
    ) -> Result<u64, Damaged> {
        let place = &self.0[name as usize % self.0.len()];
        match place.get() {
            Some((own, known)) if own == name => Ok(known),
            _ => make().inspect(|made| place.set(Some((name, *made)))),
        }
    }
}

impl Estimates {
    /// How many different elements were added to this one, about. Other bytes have another `version`.
    pub(crate) fn of(&self, bytes: &[u8], version: u128) -> Result<u64, Damaged> {
        self.by_version.get_or(version, || {
            self.by_digest.get_or(xxh3_128(bytes), || {
                let mut registers = NO_REGISTERS;
                merge(&mut registers, bytes)?;
                Ok(estimate(&registers))
            })
        })
    }
}

/// Those of one without elements.
pub(crate) const NO_REGISTERS: Registers = [0; REGISTERS];

/// Whether it is in the dense form.
pub(crate) fn is_dense(bytes: &[u8]) -> bool {
    bytes.get(FORM_AT) == Some(&DENSE)
}

/// Whether a string can be one.
pub(crate) fn is_one(bytes: &[u8]) -> bool {
    let is_dense = is_dense(bytes);
    let is_known = is_dense || bytes.get(FORM_AT) == Some(&SPARSE);
    let fits = if is_dense { bytes.len() == DENSE_BYTES } else { bytes.len() >= HEAD_BYTES };
    bytes.starts_with(MAGIC) && is_known && fits
}

/// One without elements.
pub(crate) fn empty() -> Vec<u8> {
    let mut bytes = vec![0; HEAD_BYTES];
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[FORM_AT] = SPARSE;
    put_zeroes(&mut bytes, REGISTERS);
    bytes
}

fn put_zeroes(out: &mut Vec<u8>, count: usize) {
    if count > ZEROES_MAX {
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
struct Run {
    value: u8,
    count: usize,
    /// How many bytes say so.
    bytes: usize,
}

impl Run {
    /// What one byte says by itself; none if it has a second one.
    const fn short(byte: u8) -> Option<Self> {
        let (value, count) = match byte {
            0x80.. => ((byte >> 2 & 31) + 1, (byte & 3) + 1),
            0x40.. => return None,
            _ => (0, byte + 1),
        };
        Some(Self { value, count: count as usize, bytes: 1 })
    }
}

fn run_at(bytes: &[u8], at: usize) -> Option<Run> {
    let first = *bytes.get(at)?;
    Run::short(first).or_else(|| {
        let low = usize::from(*bytes.get(at + 1)?);
        Some(Run { value: 0, count: (usize::from(first & 63) << 8 | low) + 1, bytes: 2 })
    })
}

/// The registers of a run of one byte, by that byte; 0 where it has a second one.
static SHORT_RUNS: [u8; 256] = {
    let (mut counts, mut byte) = ([0; 256], 0);
    while byte < counts.len() {
        if let Some(run) = Run::short(byte as u8) {
            counts[byte] = run.count as u8;
        }
        byte += 1;
    }
    counts
};

/// The runs of a sparse one, as PFDEBUG shows them: `z` and `Z` are registers without a value, in one byte and in two.
pub(crate) fn runs_of(bytes: &[u8]) -> String {
    let (mut runs, mut at) = (Vec::new(), HEAD_BYTES);
    while let Some(run) = run_at(bytes, at) {
        runs.push(match run {
            Run { value: 0, count, bytes: 1 } => format!("z:{count}"),
            Run { value: 0, count, .. } => format!("Z:{count}"),
            Run { value, count, .. } => format!("v:{value},{count}"),
        });
        at += run.bytes;
    }
    runs.join(" ")
}

/// Where a register of a dense one begins: its byte, and how far from the lowest bit.
const fn dense_place(index: usize) -> (usize, usize) {
    (HEAD_BYTES + index * 6 / 8, index * 6 % 8)
}

fn dense_register(bytes: &[u8], index: usize) -> u8 {
    register_at(bytes, dense_place(index))
}

fn register_at(bytes: &[u8], (at, shift): (usize, usize)) -> u8 {
    let byte = |at| bytes.get(at).copied().map_or(0, u16::from);
    ((byte(at) | byte(at + 1) << 8) >> shift & 63) as u8
}

/// Raises a register of a dense one; whether it was lower.
fn raise_dense(bytes: &mut [u8], index: usize, value: u8) -> bool {
    raise_at(bytes, dense_place(index), value)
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

/// Raises each of the registers to what this one has.
pub(crate) fn merge(into: &mut Registers, bytes: &[u8]) -> Result<(), Damaged> {
    if is_dense(bytes) {
        let packed = bytes.get(HEAD_BYTES..DENSE_BYTES).ok_or(Damaged)?.chunks_exact(3);
        for (own, packed) in into.chunks_exact_mut(4).zip(packed) {
            let four = u32::from_le_bytes([packed[0], packed[1], packed[2], 0]);
            for (at, own) in own.iter_mut().enumerate() {
                *own = (*own).max((four >> (6 * at) & 63) as u8);
            }
        }
        return Ok(());
    }
    let (mut at, mut index) = (HEAD_BYTES, 0);
    while let Some(run) = run_at(bytes, at) {
        let covered = into.get_mut(index..index + run.count).ok_or(Damaged)?;
        covered.iter_mut().for_each(|own| *own = run.value.max(*own));
        (at, index) = (at + run.bytes, index + run.count);
    }
    if index == REGISTERS && at == bytes.len() { Ok(()) } else { Err(Damaged) }
}

/// The same one in the dense form.
pub(crate) fn make_dense(bytes: &mut Vec<u8>) -> Result<(), Damaged> {
    if is_dense(bytes) {
        return Ok(());
    }
    let mut registers = NO_REGISTERS;
    merge(&mut registers, bytes)?;
    bytes.truncate(HEAD_BYTES);
    bytes.resize(DENSE_BYTES, 0);
    bytes[FORM_AT] = DENSE;
    for (index, value) in registers.into_iter().enumerate().filter(|(_, value)| *value > 0) {
        raise_dense(bytes, index, value);
    }
    Ok(())
}

/// The register of an element, and what it is raised to.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur64(element);
    let counted = hash >> INDEX_BITS | 1 << COUNTED_BITS;
    (hash as usize & (REGISTERS - 1), counted.trailing_zeros() as u8 + 1)
}

/// Adds an element; whether a register was raised.
pub(crate) fn add(
    bytes: &mut Vec<u8>,
    element: &[u8],
    sparse_bytes_max: usize,
) -> Result<bool, Damaged> {
    let (index, value) = register_of(element);
    raise(bytes, index, value, sparse_bytes_max)
}

/// The bytes of a dense one that change if an element is added, with the estimate's if that is not out of date; none if none do.
pub(crate) fn changed_by(bytes: &[u8], element: &[u8]) -> Option<Range<usize>> {
    let (index, value) = register_of(element);
    let (at, _) = dense_place(index);
    let is_stale = bytes.get(STALE_AT).is_some_and(|byte| byte & STALE != 0);
    let from = if is_stale { at } else { STALE_AT };
    (dense_register(bytes, index) < value).then_some(from..bytes.len().min(at + 2))
}

/// What of a dense one changes if these elements are added: from which byte on, and into what. None if nothing does.
pub(crate) fn patch_for(bytes: &[u8], elements: &[&[u8]]) -> Option<(usize, Vec<u8>)> {
    let changed = elements.iter().filter_map(|element| changed_by(bytes, element));
    let changed =
        changed.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end))?;
    let (start, mut patch) = (changed.start, bytes[changed].to_vec());
    for (index, value) in elements.iter().map(|element| register_of(element)) {
        // One that stays as it is may stand anywhere, and half of it in the patch.
        if dense_register(bytes, index) < value {
            let (at, shift) = dense_place(index);
            raise_at(&mut patch, (at - start, shift), value);
        }
    }
    if start == STALE_AT {
        patch[0] |= STALE;
    }
    Some((start, patch))
}

/// Raises a register; whether it was lower.
pub(crate) fn raise(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    sparse_bytes_max: usize,
) -> Result<bool, Damaged> {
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

/// The estimate that stands in it counts no more.
pub(crate) fn mark_stale(bytes: &mut [u8]) {
    if let Some(byte) = bytes.get_mut(STALE_AT) {
        *byte |= STALE;
    }
}

/// The run that holds the register is cut into up to three, and equal neighbours are joined, all as Redis does it: the bytes are the same.
fn raise_sparse(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    sparse_bytes_max: usize,
) -> Result<bool, Damaged> {
    let promote = |bytes: &mut Vec<u8>| {
        make_dense(bytes)?;
        Ok(raise_dense(bytes, index, value))
    };
    if value > VALUE_MAX {
        return promote(bytes);
    }
    let (mut at, mut first, mut before) = (HEAD_BYTES, 0, None);
    let run = loop {
        // Short runs of zeroes and of values take turns as they like: a table tells their lengths, and no branch is guessed wrong.
        while let Some(count @ 1..) = bytes.get(at).map(|byte| SHORT_RUNS[usize::from(*byte)])
            && first + usize::from(count) <= index
        {
            (before, at, first) = (Some(at), at + 1, first + usize::from(count));
        }
        let run = run_at(bytes, at).ok_or(Damaged)?;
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
    join_runs(bytes, before.unwrap_or(HEAD_BYTES));
    Ok(true)
}

/// Joins equal neighbours among some runs from here on.
fn join_runs(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGED_RUNS {
        let Some(run) = run_at(bytes, at) else { return };
        let next = run_at(bytes, at + run.bytes).filter(|next| next.value == run.value);
        match next.filter(|_| run.value > 0) {
            Some(next) if run.count + next.count <= VALUES_MAX => {
                let mut joined = Vec::new();
                put_values(&mut joined, run.value, run.count + next.count);
                bytes.splice(at..at + 2, joined);
            }
            _ => at += run.bytes,
        }
    }
}

/// How many different elements were added, about.
pub(crate) fn estimate(registers: &Registers) -> u64 {
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    // Neighbours are often equal, and to count both in one place is to wait for the first.
    let mut counts = [[0_u32; 64]; 4];
    for four in registers.chunks_exact(4) {
        for (counts, value) in counts.iter_mut().zip(four) {
            counts[usize::from(value & 63)] += 1;
        }
    }
    let histogram: [u32; 64] = from_fn(|value| counts.iter().map(|counts| counts[value]).sum());
    let (all, highest) = (REGISTERS as f64, COUNTED_BITS as usize + 1);
    let mut sum = all * tau((all - f64::from(histogram[highest])) / all);
    for value in (1..highest).rev() {
        sum = (sum + f64::from(histogram[value])) * 0.5;
    }
    sum += all * sigma(f64::from(histogram[0]) / all);
    round(ALPHA * all * all / sum) as u64
}

#[allow(clippy::float_cmp)] // until nothing changes any more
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

#[allow(clippy::float_cmp)] // until nothing changes any more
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

/// How many elements [`self_test`] adds.
const TESTED: u32 = 3000;
/// As many bytes as it goes over, about.
pub(crate) const SELF_TEST_BYTES: usize = 2 * TESTED as usize * SPARSE_BYTES_MAX;

/// Whether both forms say the same of a few thousand elements, and the estimate is as good as it is said to be: 0.81 %, seldom four times
/// as much.
pub(crate) fn self_test() -> Result<bool, Damaged> {
    let (mut sparse, mut dense) = (empty(), empty());
    make_dense(&mut dense)?;
    for count in 1..=TESTED {
        let element = count.to_le_bytes();
        if add(&mut sparse, &element, SPARSE_BYTES_MAX)?
            != add(&mut dense, &element, SPARSE_BYTES_MAX)?
        {
            return Ok(false);
        }
    }
    make_dense(&mut sparse)?;
    let mut registers = NO_REGISTERS;
    merge(&mut registers, &dense)?;
    let off = estimate(&registers).abs_diff(u64::from(TESTED));
    Ok(sparse[HEAD_BYTES..] == dense[HEAD_BYTES..] && off * 100 < 4 * u64::from(TESTED))
}

/// MurmurHash64A, little-endian everywhere.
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

    /// A patch makes of a dense one what adding does, whether its estimate was out of date or not.
    #[test]
    fn patches_are_what_adding_does() {
        let mut bytes = empty();
        make_dense(&mut bytes).unwrap();
        for round in 0..30_000_usize {
            let words = (0..=round % 3).map(|at| ((round + at) * 7 % 50_000).to_le_bytes());
            let words: Vec<_> = words.collect();
            let elements: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
            if round % 5 == 0 {
                bytes[STALE_AT] &= !STALE;
            }
            let (mut patched, patch) = (bytes.clone(), patch_for(&bytes, &elements));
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
        let mut registers = NO_REGISTERS;
        merge(&mut registers, bytes).expect("it is whole");
        registers
    }

    /// Both forms say the same at every size, and the estimate is as good as it is said to be: 0.81 %, seldom thrice as much.
    #[test]
    fn forms_agree_and_estimates_are_near() {
        let (mut bytes, mut dense, estimates) = (empty(), empty(), Estimates::default());
        make_dense(&mut dense).expect("it is whole");
        for count in 1..=30_000_u32 {
            let element = format!("element {count}");
            let raised = add(&mut bytes, element.as_bytes(), SPARSE_BYTES_MAX);
            let (before, changed) = (dense.clone(), changed_by(&dense, element.as_bytes()));
            assert_eq!(raised, add(&mut dense, element.as_bytes(), SPARSE_BYTES_MAX));
            assert_eq!(raised, Ok(changed.is_some()));
            let changed = changed.unwrap_or(0..0);
            assert!(before[..changed.start] == dense[..changed.start]);
            assert!(before[changed.end..] == dense[changed.end..]);
            if count.is_multiple_of(3000) || count < 100 {
                assert!(is_one(&bytes));
                assert!(registers(&bytes) == registers(&dense));
                let estimate = estimate(&registers(&bytes));
                assert_eq!(
                    [0, 0, 1].map(|later| estimates.of(&dense, xxh3_128(&dense) ^ later)),
                    [Ok(estimate); 3]
                );
                let estimate = estimate as f64;
                assert!((estimate / f64::from(count) - 1.0).abs() < 0.03, "{estimate} of {count}");
            }
        }
        assert_eq!(estimate(&registers(&empty())), 0);
    }

    fn is_whole(bytes: &[u8]) -> bool {
        let mut registers = NO_REGISTERS;
        merge(&mut registers, bytes).is_ok()
    }

    /// Whatever the bytes, they are read or refused.
    #[test]
    fn damage_is_refused() {
        let mut whole = empty();
        for at in 0..300 {
            add(&mut whole, format!("{at}").as_bytes(), SPARSE_BYTES_MAX).expect("it is whole");
        }
        for at in HEAD_BYTES..whole.len() {
            for change in [1, 0x40, 0x80, 0xFF] {
                let mut bytes = whole.clone();
                bytes[at] ^= change;
                let was_whole = is_whole(&bytes);
                let added = (0..50)
                    .map(|at| add(&mut bytes, format!("new {at}").as_bytes(), SPARSE_BYTES_MAX));
                assert!(added.filter(Result::is_err).count() == 0 || !was_whole);
            }
            assert!(!is_whole(&whole[..at]));
        }
    }
}
