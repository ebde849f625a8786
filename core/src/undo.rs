//! Exact inverses of what the command being applied has done, and how much memory they keep: a script may call a million commands.

use alloc::boxed::Box;
use alloc::vec::{Drain, Vec};

use crate::acl;
use crate::functions;
use crate::keyspace::{Database, Place};
use crate::pubsub;
use crate::record::{Content, Item, Record};
use crate::scripts::{self, Scripts};
use crate::settings::Settings;

/// Room for this many inverses is kept from command to command.
const KEPT_COUNT: usize = 1024;
/// What an inverse takes by itself, for the memory estimate.
const UNDO_BYTES: u64 = 128;
/// What a database takes beside its keys.
const DATABASE_BYTES: u64 = 2 << 20;
/// What a change of a tree copies of it, if somebody else has the tree as well.
const COPIED_BYTES: u64 = 2048;

/// How a value is kept in whose place there is another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kept {
    /// The two have nothing in common.
    Whole,
    /// The new one was made of it: trees share what has not changed.
    Shared,
    /// The new one has its trees, which the journal restores. It counts as much as a shared one: it may have come to be that.
    Husk,
}

/// Inverses, applied in reverse order.
#[derive(Debug)]
pub(crate) enum Undo {
    Revision(u64),
    Pushed {
        db: usize,
        slot: u16,
    },
    Replaced {
        place: Place,
        old: Record,
        kept: Kept,
    },
    /// The key's deadline and last change were these.
    Retimed {
        place: Place,
        expires_at: u64,
        changed: u64,
    },
    Removed {
        place: Place,
        old: Item,
        deleted_at: u64,
    },
    /// The string was `length` bytes long and held `bytes` from `offset` on.
    Overwritten {
        place: Place,
        facts: (u64, u64),
        length: usize,
        offset: usize,
        bytes: Box<[u8]>,
    },
    /// The value of one item is that of another now.
    Moved {
        from: Place,
        to: Place,
    },
    Flushed {
        db: usize,
        old: Box<Database>,
    },
    Swapped {
        one: usize,
        other: usize,
        swapped_at: (u64, u64),
    },
    Script(scripts::Change),
    ScriptsFlushed(Box<Scripts>),
    Library(functions::Change),
    Configured(Settings),
    PubSub(pubsub::Change),
    User(acl::Change),
}

impl Undo {
    /// Bytes that it keeps for itself, and those of a tree that it may share with the state.
    #[inline(always)]
    #[allow(clippy::inline_always)] // as `UndoList::push`
    fn bytes(&self) -> (u64, u64) {
        let (kept, shared) = match self {
            Self::Replaced { old, kept, .. } => {
                let bytes = old.value.used_bytes() as u64;
                let shares =
                    *kept != Kept::Whole && matches!(old.value.content(), Content::Entries { .. });
                if shares { (0, bytes) } else { (bytes, 0) }
            }
            Self::Removed { old, .. } => (old.as_ref().used_bytes(), 0),
            Self::Overwritten { bytes, .. } => (bytes.len() as u64, 0),
            Self::Flushed { old, .. } => (DATABASE_BYTES + old.used_bytes(), 0),
            _ => (0, 0),
        };
        (UNDO_BYTES + kept, shared)
    }
}

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct UndoList {
    list: Vec<Undo>,
    kept: u64,
    shared: u64,
    /// What changes of trees have copied at the most, or taken out of them.
    copied: u64,
}

impl UndoList {
    pub(crate) const fn len(&self) -> usize {
        self.list.len()
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // its kind is known where it is made, and so it is written once
    pub(crate) fn push(&mut self, undo: Undo) {
        let (kept, shared) = undo.bytes();
        self.kept += kept;
        self.shared += shared;
        self.list.push(undo);
    }

    pub(crate) fn pop(&mut self) -> Option<Undo> {
        let undo = self.list.pop()?;
        let (kept, shared) = undo.bytes();
        self.kept -= kept;
        self.shared -= shared;
        Some(undo)
    }

    /// A tree was changed, and has lost so many bytes.
    pub(crate) const fn note_change(&mut self, lost: usize) {
        self.copied += COPIED_BYTES + lost as u64;
    }

    /// Bytes that changes of trees have copied.
    pub(crate) const fn copied(&self) -> u64 {
        self.copied
    }

    /// Those since then were taken back, and are made again.
    pub(crate) const fn forget_copies(&mut self, copied: u64) {
        self.copied = copied;
    }

    /// Deterministic estimate of the bytes that it takes, without those that the state has as well.
    pub(crate) fn bytes(&self) -> u64 {
        self.kept + self.shared.min(self.copied)
    }

    /// Takes all of them out, the first one first.
    pub(crate) fn drain(&mut self) -> Drain<'_, Undo> {
        (self.kept, self.shared, self.copied) = (0, 0, 0);
        self.list.drain(..)
    }

    /// Gives back the room of a command that did much.
    pub(crate) fn shrink(&mut self) {
        self.list.shrink_to(KEPT_COUNT);
    }
}
