//! Describes which arguments of a command are keys, and how the command uses each key.

use alloc::vec::Vec;
use core::iter::once;

use super::KeyFlags;
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;

/// Where the keys are in argv (index 0 is the command's name), and what the command does with them
/// ([`Keys::flags`]).
#[derive(Clone, Copy, Debug)]
pub enum Keys {
    /// No keys.
    None,
    /// Every `step`-th argument from `first` to `last`. A negative `last` counts from the end.
    Range {
        /// Index of the first key.
        first: usize,
        /// Index of the last key; negative counts from the end of argv.
        last: isize,
        /// Distance between keys.
        step: usize,
        /// What the command does with each key.
        flags: KeyFlags,
    },
    /// The first argument is the key. How it is accessed depends on the other arguments (SET).
    Variable {
        /// All flags that any call may have.
        flags: KeyFlags,
        /// Returns the flags for a specific call.
        for_call: fn(&[&[u8]]) -> KeyFlags,
    },
    /// Consecutive keys, where the first has a different role from the rest (LMOVE, SINTERSTORE).
    FirstAndRest {
        /// Index of the first key.
        first: usize,
        /// Index of the last key; negative counts from the end of argv.
        last: isize,
        /// What the command does with the first key, and with each of the others.
        flags: [KeyFlags; 2],
    },
    /// A key count at this index, followed by the keys (EVAL).
    Counted {
        /// Index of the count.
        at: usize,
        /// What the command does with each key.
        flags: KeyFlags,
    },
    /// A key count at this index, followed by key-value pairs (MSETEX).
    CountedPairs {
        /// Index of the count.
        at: usize,
    },
    /// The first half of the arguments after the STREAMS keyword (XREAD).
    Streams {
        /// The first index at which STREAMS may appear.
        from: usize,
    },
    /// The first argument, plus the keys of the inner command that starts at the third argument
    /// (FENCED).
    Fenced {
        /// Finds the keys of the inner command from its argv.
        inner: fn(&[&[u8]]) -> Result<Self>,
    },
    /// The first argument, and the one after the last STORE (SORT).
    Sort,
    /// The first argument; patterns name further keys (SORT_RO).
    SortReadOnly,
    /// The first argument, and the one after the last STORE or STOREDIST (GEORADIUS).
    Radius {
        /// Index of the first option.
        from: usize,
    },
    /// The first argument, and the keys after the count at this index (ZUNIONSTORE).
    FirstAndCounted {
        /// Index of the count.
        at: usize,
    },
}

/// Which of its keys a blocking command waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AwaitedKeys {
    /// Any of them.
    All,
    /// The command waits on any of its keys, but only while all of them exist. Deleting a key also
    /// deletes the consumer group that the command reads from.
    AllWhileExisting,
    /// The command waits only on the first key, from which it moves elements to the second key.
    First,
    /// The command waits until its key no longer exists.
    Absent,
}

impl Keys {
    /// Where the inner command of [`Self::Fenced`] begins in argv.
    pub const FENCED_AT: usize = 3;

    /// One key at this index.
    pub const fn at(index: usize, flags: KeyFlags) -> Self {
        Self::Range { first: index, last: index as isize, step: 1, flags }
    }

    /// Whether the command has no keys.
    pub const fn is_none(self) -> bool {
        matches!(self, Self::None)
    }

    /// Returns whether the command has keys that [`Self::legacy_range`] does not describe.
    pub const fn are_movable(self) -> bool {
        !matches!(
            self,
            Self::None | Self::Range { .. } | Self::Variable { .. } | Self::FirstAndRest { .. }
        )
    }

    /// The first key, the last key and the step, as `COMMAND` reports them.
    pub const fn legacy_range(self) -> (i64, i64, i64) {
        match self {
            Self::None
            | Self::Counted { .. }
            | Self::CountedPairs { .. }
            | Self::Streams { .. } => (0, 0, 0),
            Self::FirstAndCounted { .. }
            | Self::Variable { .. }
            | Self::Fenced { .. }
            | Self::Sort
            | Self::SortReadOnly
            | Self::Radius { .. } => (1, 1, 1),
            Self::FirstAndRest { first, last, .. } => (first as i64, last as i64, 1),
            Self::Range { first, last, step, .. } => (first as i64, last as i64, step as i64),
        }
    }

    /// Returns the declared flags of a call's `nth` key (zero-based).
    pub const fn flags(self, nth: usize) -> KeyFlags {
        match (self, nth) {
            (Self::Range { flags, .. } | Self::Counted { flags, .. }, _) => flags,
            (Self::FirstAndRest { flags, .. }, 0) => flags[0],
            (Self::FirstAndRest { flags, .. }, _) => flags[1],
            (Self::None, _) => KeyFlags::NOT_KEY,
            (Self::Variable { flags, .. }, _) => flags.union(KeyFlags::VARIABLE),
            (Self::Fenced { .. }, 1..) => KeyFlags::RW_ACCESS_UPDATE.union(KeyFlags::VARIABLE),
            (Self::CountedPairs { .. }, _)
            | (Self::FirstAndCounted { .. }, 0)
            | (Self::Sort | Self::Radius { .. }, 1..) => KeyFlags::OW_UPDATE,
            _ => KeyFlags::RO_ACCESS,
        }
    }

    /// The positions of the keys in `argv`.
    ///
    /// # Errors
    /// Returns Redis's error if the key count does not match the arguments.
    pub fn positions(self, argv: &[&[u8]]) -> Result<Vec<usize>> {
        let positions = match self {
            Self::None => Some(Vec::new()),
            Self::Range { first, last, step, .. } => range(argv, first, last, step),
            Self::FirstAndRest { first, last, .. } => range(argv, first, last, 1),
            Self::Variable { .. } | Self::SortReadOnly => range(argv, 1, 1, 1),
            Self::Counted { at, .. } => counted(argv, at, 1),
            Self::CountedPairs { at } => counted(argv, at, 2),
            Self::Fenced { inner } => argv.get(Self::FENCED_AT..).and_then(|argv| {
                // FENCED cannot be nested, so the recursion ends here.
                let keys = inner(argv).ok().filter(|keys| !matches!(keys, Self::Fenced { .. }))?;
                let positions = keys.positions(argv).ok()?.into_iter();
                Some(once(1).chain(positions.map(|at| at + Self::FENCED_AT)).collect())
            }),
            Self::Streams { .. } => first_stream_key(argv)
                .map(|first| (first..first + (argv.len() - first) / 2).collect()),
            Self::Sort => Some(once(1).chain(sort_target(argv)).collect()),
            Self::Radius { .. } => Some(once(1).chain(radius_target(argv)).collect()),
            Self::FirstAndCounted { at } => {
                counted(argv, at, 1).map(|rest| once(1).chain(rest).collect())
            }
        };
        // `redis.acl_check_cmd` passes calls whose arity has not been checked.
        let positions = positions.filter(|positions| positions.iter().all(|at| *at < argv.len()));
        positions.ok_or(ReplyError::from_static("ERR Invalid arguments specified for command"))
    }

    /// Returns the keys in `argv`, or none if they cannot be located. The handler rejects such a
    /// call.
    pub fn extract<'a>(self, argv: &[&'a [u8]]) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.positions(argv).unwrap_or_default().into_iter().map(move |at| argv[at])
    }

    /// The position in `argv` of each key, and what the call does with it.
    ///
    /// # Errors
    /// Returns Redis's error if the key count does not match the arguments.
    pub fn with_flags(self, argv: &[&[u8]]) -> Result<Vec<(usize, KeyFlags)>> {
        let positions = self.positions(argv)?.into_iter();
        Ok(match self {
            Self::Variable { for_call, .. } => positions.map(|at| (at, for_call(argv))).collect(),
            Self::Fenced { inner } => {
                let argv = &argv[Self::FENCED_AT..];
                let keys = inner(argv)?.with_flags(argv)?.into_iter();
                once((1, self.flags(0)))
                    .chain(keys.map(|(at, flags)| (at + Self::FENCED_AT, flags)))
                    .collect()
            }
            _ => positions.enumerate().map(|(nth, at)| (at, self.flags(nth))).collect(),
        })
    }
}

/// Returns every `step`-th position from `first` to `last`. A negative `last` counts from the end.
fn range(argv: &[&[u8]], first: usize, last: isize, step: usize) -> Option<Vec<usize>> {
    let last = if last < 0 { argv.len() as isize + last } else { last };
    let last = usize::try_from(last).ok().filter(|last| *last < argv.len())?;
    Some((first..=last).step_by(step).collect())
}

/// Reads the key count at index `at`, and returns that many positions after it, `step` apart.
fn counted(argv: &[&[u8]], at: usize, step: usize) -> Option<Vec<usize>> {
    let count = usize::try_from(parse_int(argv.get(at)?)?).ok()?;
    let available = argv.len().saturating_sub(at + 1) / step;
    (count <= available).then(|| (0..count).map(|nth| at + 1 + nth * step).collect())
}

/// Returns the index after the STREAMS keyword of XREAD and XREADGROUP, skipping the options before
/// it.
fn first_stream_key(argv: &[&[u8]]) -> Option<usize> {
    let mut at = 1;
    loop {
        let arg = argv.get(at)?;
        let is = |option: &str| arg.eq_ignore_ascii_case(option.as_bytes());
        at += match () {
            () if is("STREAMS") => return Some(at + 1).filter(|first| *first < argv.len()),
            () if is("BLOCK") || is("CLAIM") || is("COUNT") => 2,
            () if is("GROUP") => 3,
            () if is("NOACK") => 1,
            () => return None,
        };
    }
}

/// Returns the index of the destination key of GEORADIUS, if any. At least five arguments precede
/// the options.
pub(crate) fn radius_target(argv: &[&[u8]]) -> Option<usize> {
    let (mut at, mut target) = (5, None);
    while let Some([arg, _, ..]) = argv.get(at..) {
        if arg.eq_ignore_ascii_case(b"STORE") || arg.eq_ignore_ascii_case(b"STOREDIST") {
            at += 1; // the key may itself be named STORE
            target = Some(at);
        }
        at += 1;
    }
    target
}

/// Returns the index of the destination key of SORT, if any. The values of other options are not
/// mistaken for STORE.
pub(crate) fn sort_target(argv: &[&[u8]]) -> Option<usize> {
    let (mut at, mut target) = (2, None);
    while let Some(arg) = argv.get(at) {
        let is = |option: &str| arg.eq_ignore_ascii_case(option.as_bytes());
        if is("STORE") && at + 1 < argv.len() {
            target = Some(at + 1);
        }
        at += match () {
            () if is("LIMIT") => 3,
            () if is("GET") || is("BY") || is("STORE") => 2,
            () => 1,
        };
    }
    target
}
