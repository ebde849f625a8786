//! Finds the group of keys that uses the most memory in a sample.
//!
//! A group is a type and a pattern of names. The search reads the names part by part, and follows the
//! branch with the most bytes. A part that has few values, such as `chat` or `v1`, makes a branch of each
//! value. One that has many, such as a user's name or a hash, does not divide the keys.
//!
//! The sample can miss a small group altogether, so a part with many values matches only the shapes that
//! are common there. That tells `balance:7` from bare hashes.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::base::canary::{Canary, is_injected};
use crate::keyspace::classes::{ClassUsage, Strata, Stratum};
use crate::types::value::{ItemRef, TypeName};

/// Only this much of a name decides its group.
pub(super) const NAME_BYTES_MAX: usize = 256;
const STEPS_MAX: usize = 16;
/// So many parts with many values must have a common shape. In free text, each one would exclude some keys.
const STRICT_STEPS_MAX: usize = 3;
const MAJORITY_KEYS_MIN: usize = 8;
/// A part has few values if this many have three quarters of the bytes. An application has more names
/// than versions.
const WORDS_MAX: usize = 16;
const OTHER_VALUES_MAX: usize = 4;
/// A shape or a size is common if it has this fraction of the bytes.
pub(super) const COMMON_DIVISOR: u64 = 32;
/// So many letters before a number are a part of their own, as in `balance7`.
const WORD_BYTES_MIN: usize = 3;
/// So many hexadecimal digits are an ID even if they begin like a word, as those of a UUID can.
const HEX_BYTES_MIN: usize = 8;

/// What a part of a name consists of.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Characters {
    /// The name has no further part.
    None,
    Letters,
    Digits,
    Mixed,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Shape {
    characters: Characters,
    is_last: bool,
}

/// Letters and digits between separators, which are all other ASCII characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Part<'a> {
    shape: Shape,
    text: &'a [u8],
    /// The later parts.
    rest: &'a [u8],
}

impl<'a> Part<'a> {
    fn first(name: &'a [u8]) -> Self {
        Self::at(skip_separators(&name[..name.len().min(NAME_BYTES_MAX)]))
    }

    fn next(self) -> Self {
        Self::at(self.rest)
    }

    fn at(name: &'a [u8]) -> Self {
        let mut end = run_length(name);
        let letters = name[..end].iter().position(u8::is_ascii_digit).unwrap_or(end);
        let ends_in_number = name[letters..end].iter().all(u8::is_ascii_digit);
        let is_hex = end >= HEX_BYTES_MIN && name[..end].iter().all(u8::is_ascii_hexdigit);
        let characters = if end == 0 {
            Characters::None
        } else if !is_hex && (letters == end || letters >= WORD_BYTES_MIN && ends_in_number) {
            end = letters;
            Characters::Letters
        } else {
            let is_number = letters == 0 && ends_in_number;
            let joined = end + hyphenated_length(&name[end..]);
            let is_joined = core::mem::replace(&mut end, joined) < joined;
            if is_number && !is_joined { Characters::Digits } else { Characters::Mixed }
        };
        let rest = skip_separators(&name[end..]);
        Self { shape: Shape { characters, is_last: rest.is_empty() }, text: &name[..end], rest }
    }
}

const fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric()
}

fn run_length(name: &[u8]) -> usize {
    name.iter().position(|byte| is_separator(*byte)).unwrap_or(name.len())
}

fn skip_separators(name: &[u8]) -> &[u8] {
    &name[name.iter().take_while(|byte| is_separator(**byte)).count()..]
}

/// Returns the length of the rest of a UUID or a date.
fn hyphenated_length(name: &[u8]) -> usize {
    let mut end = 0;
    while let Some(rest) = name[end..].strip_prefix(b"-")
        && let run @ [_, ..] = &rest[..run_length(rest)]
        && run.iter().all(u8::is_ascii_hexdigit)
    {
        end += 1 + run.len();
    }
    end
}

/// Returns the lengths of the prefixes of a name that a further part follows, in ascending order.
pub(super) fn prefix_lengths(name: &[u8]) -> impl Iterator<Item = usize> {
    let length = name.len().min(NAME_BYTES_MAX);
    let parts = core::iter::successors(Some(Part::first(name)), |part| Some(part.next()));
    parts.take_while(|part| !part.shape.is_last).map(move |part| length - part.rest.len())
}

/// What a group requires of one part of a name.
#[derive(PartialEq, Eq, Debug)]
enum Step {
    Constant(Shape, Box<[u8]>),
    /// Any value of these shapes, except for those that have a branch of their own.
    Variable {
        shapes: Vec<Shape>,
        except: Vec<Box<[u8]>>,
    },
}

impl Step {
    fn matches(&self, part: &Part<'_>) -> bool {
        match self {
            Self::Constant(shape, text) => *shape == part.shape && **text == *part.text,
            Self::Variable { shapes, except } => {
                shapes.contains(&part.shape) && except.iter().all(|text| **text != *part.text)
            }
        }
    }

    /// Returns the branch with the most bytes among the next parts of `keys`. Unless `is_strict` is set,
    /// a part with many values also matches their rare shapes.
    fn heaviest(keys: &mut [SampledKey<'_>], is_strict: bool) -> Self {
        keys.sort_unstable_by_key(|key| (key.part.shape, key.part.text, key.stratum));
        let mut by_stratum = [0; Stratum::COUNT];
        keys.iter().for_each(|key| by_stratum[key.stratum.index()] += 1);
        let (mut constant, mut variable, mut except) = (None, Vec::new(), Vec::new());
        for same_shape in keys.chunk_by(|one, other| one.part.shape == other.part.shape) {
            let values = same_shape.chunk_by(|one, other| one.part.text == other.part.text);
            let (has_few, total) = (has_few_values(same_shape), weight(same_shape));
            let mut rest = (0, 0, same_shape[0].part.shape);
            for same in values {
                let (bytes, Part { shape, text, .. }) = (weight(same), same[0].part);
                if has_few || stands_out(same, total, &by_stratum) {
                    constant = constant.max(Some((bytes, shape, text)));
                    except.extend((!has_few).then(|| text.into()));
                } else {
                    rest = (rest.0 + bytes, rest.1 + same.len(), shape);
                }
            }
            variable.extend((rest.1 > 0).then_some(rest));
        }
        let (total, heaviest) =
            (variable.iter().map(|it| it.0).sum::<u64>(), variable.iter().copied().max());
        let is_common = |(bytes, keys, _)| keys > 1 && bytes >= total / COMMON_DIVISOR;
        variable.retain(|it| !is_strict || Some(*it) == heaviest || is_common(*it));
        match constant {
            Some((bytes, shape, text)) if bytes >= variable.iter().map(|it| it.0).sum() => {
                Self::Constant(shape, text.into())
            }
            _ => Self::Variable { shapes: variable.into_iter().map(|it| it.2).collect(), except },
        }
    }
}

/// Takes keys whose next parts have one shape, sorted by that part.
fn has_few_values(keys: &[SampledKey<'_>]) -> bool {
    let values_max = match keys[0].part.shape.characters {
        Characters::None => return false,
        Characters::Letters => WORDS_MAX,
        Characters::Digits | Characters::Mixed => OTHER_VALUES_MAX,
    };
    let values = keys.chunk_by(|one, other| one.part.text == other.part.text);
    let mut weights: Vec<_> = values.map(weight).collect();
    weights.sort_unstable_by_key(|bytes| Reverse(*bytes));
    let heaviest: u64 = weights.iter().take(values_max).sum();
    weights.len() < keys.len() && heaviest >= weight(keys) / 4 * 3
}

/// Returns whether one of many values has a branch of its own: a word with most of the bytes of its shape,
/// as one large hash has, or with most of the keys of some size, as the balances among tenants have.
/// `same` must be sorted by stratum.
fn stands_out(same: &[SampledKey<'_>], shape_bytes: u64, by_stratum: &[usize]) -> bool {
    let is_majority = |keys: &[SampledKey<'_>]| {
        keys.len() >= MAJORITY_KEYS_MIN && 2 * keys.len() > by_stratum[keys[0].stratum.index()]
    };
    same[0].part.shape.characters == Characters::Letters
        && (2 * weight(same) > shape_bytes
            || same.chunk_by(|one, other| one.stratum == other.stratum).any(is_majority))
}

/// The type of a key, and whether it has a role. The locks among cache entries thus have their own group.
type Kind = (TypeName, bool);

fn kind_of(item: &ItemRef<'_>) -> Kind {
    (item.record.value.type_name(), item.record.role.is_some())
}

/// A key of a sample, which stands for several keys of its stratum.
#[derive(Clone, Copy, Debug)]
pub(super) struct SampledKey<'a> {
    /// The next part of its name.
    part: Part<'a>,
    kind: Kind,
    pub(super) stratum: Stratum,
    own_bytes: u64,
    /// The bytes of the keys that it stands for.
    pub(super) bytes: u64,
}

impl<'a> SampledKey<'a> {
    pub(super) fn new(item: &ItemRef<'a>, stratum: Stratum, bytes: u64) -> Self {
        Self {
            part: Part::first(item.key),
            kind: kind_of(item),
            stratum,
            own_bytes: item.used_bytes(),
            bytes,
        }
    }
}

pub(super) fn weight(keys: &[SampledKey<'_>]) -> u64 {
    keys.iter().map(|key| key.bytes).sum()
}

/// Returns the size below which `keys` have only an uncommon part of their bytes.
fn smallest_common_size(keys: &mut [SampledKey<'_>]) -> u64 {
    keys.sort_unstable_by_key(|key| key.own_bytes);
    let (uncommon, mut bytes) = (weight(keys) / COMMON_DIVISOR, 0);
    let first = keys.iter().find(|key| {
        bytes += key.bytes;
        bytes > uncommon
    });
    first.map_or(0, |key| key.own_bytes)
}

/// Keys of one type with similar names.
#[derive(Debug)]
pub(super) struct Group {
    steps: Vec<Step>,
    kind: Kind,
    /// Smaller keys are not members.
    key_bytes_min: u64,
    /// Where the keys of the group are common enough to be searched for.
    pub(super) strata: Strata,
    /// The estimated keys and bytes of the group in those strata.
    pub(super) usage: ClassUsage,
    /// Set if the group is a cache. Otherwise, it loses keys only when no key with a TTL is left.
    pub(super) competes: bool,
}

impl Group {
    /// Removes the largest group from a sample, and returns it with its keys. The caller fills in its
    /// strata and usage.
    pub(super) fn take_largest<'a>(
        sample: &mut Vec<SampledKey<'a>>,
    ) -> Option<(Self, Vec<SampledKey<'a>>)> {
        let (mut keys, mut steps, mut variable_steps) = (sample.clone(), Vec::new(), 0);
        while steps.len() < STEPS_MAX
            && keys
                .iter()
                .any(|key| steps.is_empty() || key.part.shape.characters != Characters::None)
        {
            let step = Step::heaviest(&mut keys, variable_steps < STRICT_STEPS_MAX);
            keys.retain(|key| step.matches(&key.part));
            keys.iter_mut().for_each(|key| key.part = key.part.next());
            variable_steps += usize::from(matches!(step, Step::Variable { .. }));
            steps.push(step);
        }
        keys.sort_unstable_by_key(|key| key.kind);
        let kinds = keys.chunk_by(|one, other| one.kind == other.kind);
        let mut members = kinds.max_by_key(|same| weight(same))?.to_vec();
        let (kind, (strata, usage)) = (members[0].kind, Default::default());
        let mut group = Self { steps, kind, key_bytes_min: 0, strata, usage, competes: false };
        // Among many words, only their size tells `balance:7` from `alice:7`.
        if group.varies_in(|it| it == Characters::Letters) {
            group.key_bytes_min = smallest_common_size(&mut members) / 2;
        }
        let keys =
            sample.extract_if(.., |key| group.matches(key.kind, key.part, key.own_bytes)).collect();
        Some((group, keys))
    }

    pub(super) const fn type_name(&self) -> TypeName {
        self.kind.0
    }

    /// Returns whether the names have a part with digits that varies, as those of cache entries do.
    pub(super) fn has_ids(&self) -> bool {
        self.varies_in(|it| matches!(it, Characters::Digits | Characters::Mixed))
    }

    fn varies_in(&self, is_match: fn(Characters) -> bool) -> bool {
        let has_match = |shapes: &[Shape]| shapes.iter().any(|it| is_match(it.characters));
        self.steps.iter().any(|it| matches!(it, Step::Variable { shapes, .. } if has_match(shapes)))
    }

    pub(super) fn contains(&self, item: &ItemRef<'_>) -> bool {
        self.matches(kind_of(item), Part::first(item.key), item.used_bytes())
            || is_injected(Canary::GroupsIgnored)
    }

    fn matches(&self, kind: Kind, first: Part<'_>, bytes: u64) -> bool {
        let parts = core::iter::successors(Some(first), |part| Some(part.next()));
        kind == self.kind
            && bytes >= self.key_bytes_min
            && self.steps.iter().zip(parts).all(|(step, part)| step.matches(&part))
    }
}
