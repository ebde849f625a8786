//! Collects the effects of the commands that run, also of those inside scripts. An undo needs them twice.
//! Its tool takes them from a replay of the log after the flush, and while it loads the keys, the state
//! machine copies them into its record (`state/load/later_writes.rs`).

use alloc::vec::Vec;

use bitflags::bitflags;

use crate::state::State;
use crate::state::load::{ElementId, KeyId};

/// A command with more effects interrupts an undo, which bounds the memory of the recorder.
pub(crate) const COMMAND_EFFECTS_MAX: usize = 1 << 16;
/// The count of a removal that applies to all equal elements.
pub(crate) const ALL_COPIES: u8 = u8::MAX;

/// The effect on a key of a command that came after a flush. The strongest effect is the smallest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaterWrite {
    /// It has deleted or overwritten the whole key.
    Deleted,
    /// Whether it would have deleted the old value, or what it would have made of it, is unknown.
    MaybeDeleted,
    /// Any other write has named the key.
    Named,
    /// A script has looked for the missing key, as one that releases a lock does. A blocked read counts too.
    Read,
}

bitflags! {
    /// What commands have revealed about a key.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub struct KeyUses: u8 {
        /// Elements were pushed to the right end.
        const GROWS_RIGHT = 1;
        /// A client has popped from it, or has waited for it.
        const HAS_CONSUMERS = 1 << 1;
        /// Elements were removed by name.
        const HAS_REMOVALS = 1 << 2;
        /// Its deadline was set or removed.
        const CHANGES_TTL = 1 << 3;
        /// An amount was added to its value, or to a field or a score.
        const COUNTS = 1 << 4;
        /// Its value, a field or a score may have been set in another way.
        const SETS_VALUES = 1 << 5;
    }
}

impl KeyUses {
    /// Returns whether the later values have started again at 0, so that the old ones must be added.
    pub const fn only_counts(self) -> bool {
        self.contains(Self::COUNTS) && !self.contains(Self::SETS_VALUES)
    }
}

/// What one or more commands have done to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyWrites {
    /// The strongest effect.
    pub effect: LaterWrite,
    /// All uses.
    pub uses: KeyUses,
}

impl KeyWrites {
    /// Returns the combined effect.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { effect: self.effect.min(other.effect), uses: self.uses | other.uses }
    }
}

impl From<LaterWrite> for KeyWrites {
    fn from(effect: LaterWrite) -> Self {
        Self { effect, uses: KeyUses::empty() }
    }
}

/// Something that a command has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordedWrite {
    /// It has used a key.
    Key(KeyId, KeyWrites),
    /// It would have removed this many old copies of an element. 255 stands for all. See also
    /// `ElementId::refilled_with`.
    Removal(KeyId, ElementId, u8),
    /// A load has begun. Only a replay records this and the following variants.
    LoadBegun,
    /// The running load undoes the flush in this entry.
    Undoing(u64),
    /// The running load has stored or merged a key.
    Loaded(KeyId),
    /// A key was evicted.
    Evicted(KeyId),
    /// This database was flushed or swapped, or all were flushed.
    Emptied(Option<usize>),
    /// Two databases were swapped.
    Swapped,
}

/// The effects that have not been rolled back.
#[derive(Debug, Default)]
pub(crate) struct WriteRecorder {
    is_on: bool,
    /// Whether a replay takes the effects. Otherwise they are dropped after each command.
    is_replay: bool,
    effects: Vec<RecordedWrite>,
}

impl State {
    /// Returns the number of effects that a replay has recorded and not yet taken.
    pub const fn recorded_writes(&self) -> usize {
        self.local.writes.len()
    }
}

impl WriteRecorder {
    #[inline]
    pub(crate) const fn is_on(&self) -> bool {
        self.is_on
    }

    pub(crate) const fn len(&self) -> usize {
        self.effects.len()
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.effects.truncate(len);
    }

    /// Keeps all later effects until [`Self::take`].
    pub(crate) const fn begin_replay(&mut self) {
        (self.is_on, self.is_replay) = (true, true);
    }

    pub(crate) fn take(&mut self) -> Vec<RecordedWrite> {
        core::mem::take(&mut self.effects)
    }

    /// Records the next command. Pass the result to [`Self::end_command`].
    pub(crate) const fn begin_command(&mut self) -> usize {
        self.is_on = true;
        self.len()
    }

    /// Returns the effects of the command.
    pub(crate) fn end_command(&mut self, start: usize) -> Vec<RecordedWrite> {
        self.is_on = self.is_replay;
        if self.is_replay { self.effects[start..].to_vec() } else { self.take() }
    }

    pub(crate) fn push(&mut self, effect: RecordedWrite) {
        if self.is_replay || self.len() <= COMMAND_EFFECTS_MAX {
            self.effects.push(effect);
        }
    }

    /// Records something that only a replay needs.
    #[inline]
    pub(crate) fn push_for_replay(&mut self, effect: impl FnOnce() -> RecordedWrite) {
        if self.is_replay {
            self.effects.push(effect());
        }
    }
}
