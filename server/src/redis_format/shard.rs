//! Records in an RDB file which hash slots it has, and checks that several files have each slot once.

use std::fmt;

use steadfast_core::shard::{Batch, BatchPhase, Layout, SlotSet};

/// The part of a deployment's keys that one state of a shard has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardSlots {
    /// The name of the shard.
    pub name: String,
    /// The slots whose keys are in the state.
    pub slots: SlotSet,
    /// The slots that were on their way to another shard. That shard's state may lack them too.
    moving: SlotSet,
}

/// Why some files or states are not a complete copy of a deployment.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages document the variants
pub enum CoverageError {
    #[error("slots {0} are missing")]
    Missing(SlotSet),
    #[error("slots {0} occur more than once")]
    Repeated(SlotSet),
}

impl ShardSlots {
    /// Describes the state that has this layout.
    pub fn of(layout: &Layout) -> Self {
        let outgoing = layout.outgoing().filter(|batch| batch.phase() != BatchPhase::Aborted);
        let moving: SlotSet = outgoing.iter().map(Batch::slots).collect();
        Self { name: layout.name().into(), slots: layout.owned_slots().difference(&moving), moving }
    }

    pub(super) fn encode(&self) -> String {
        format!("{} {} {}", self.name, self.slots, self.moving)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let text = bytes.escape_ascii().to_string();
        let [name, slots, moving] = text.split(' ').collect::<Vec<_>>()[..] else { return None };
        let (slots, moving) = (SlotSet::parse(slots)?, SlotSet::parse(moving)?);
        Some(Self { name: name.into(), slots, moving })
    }
}

impl fmt::Display for ShardSlots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {}", self.name)?;
        if self.slots.is_empty() {
            f.write_str(" (no slots")?;
        } else {
            write!(f, " (slots {}", self.slots)?;
        }
        if !self.moving.is_empty() {
            write!(f, "; it lacks slots {}, which were moving", self.moving)?;
        }
        f.write_str(")")
    }
}

/// Checks that each slot is in exactly one of `sets`.
///
/// # Errors
/// A slot is in none of them, or in several.
pub fn check_coverage<'a>(
    sets: impl IntoIterator<Item = &'a SlotSet>,
) -> Result<(), CoverageError> {
    let (mut missing, mut repeated) = (SlotSet::all(), SlotSet::default());
    for slots in sets {
        slots.difference(&missing).ranges().for_each(|range| repeated.set(range, true));
        missing = missing.difference(slots);
    }
    match (missing.is_empty(), repeated.is_empty()) {
        (false, _) => Err(CoverageError::Missing(missing)),
        (_, false) => Err(CoverageError::Repeated(repeated)),
        _ => Ok(()),
    }
}
