//! Exact inverses of the changes of the running request, and an estimate of the memory that they keep.

use alloc::boxed::Box;
use alloc::vec::{Drain, Vec};

use super::pubsub;
use super::settings::Settings;
use crate::acl;
use crate::keyspace::slot::{Removal, Removals};
use crate::keyspace::{Database, Place, is_charged};
use crate::script::cache::{self, Scripts};
use crate::script::functions;
use crate::types::value::{Content, Record};

/// Room for this many inverses is kept from command to command.
const KEPT_COUNT: usize = 1024;
/// What an inverse takes by itself, for the memory estimate.
const UNDO_BYTES: u64 = 128;
/// What a database takes beside its keys.
const DATABASE_BYTES: u64 = 2 << 20;
/// What changes at the ends of a tree copy of it, while the undo list shares the tree.
const COPIED_BYTES: u64 = 2048;

/// How a value is kept in whose place there is another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kept {
    /// The two have nothing in common.
    Whole,
    /// The new one was made of it: trees share what has not changed.
    Shared,
    /// The new one has its trees, which the journal restores. It counts as much as a shared one: it may have come to be that.
    Husk,
}

/// Inverses, applied in reverse order.
#[derive(Debug)]
pub(super) enum Undo {
    Revision(u64),
    /// A key was added at the end of its slot.
    Pushed(Place),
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
    /// This many keys were deleted in a row. [`UndoList::pop_removal`] returns them.
    Removed(usize),
    /// The string was `length` bytes long and held `bytes` from `offset` on.
    Overwritten {
        place: Place,
        /// `changed` and `granted`.
        revisions: (u64, u64),
        length: usize,
        offset: usize,
        bytes: Box<[u8]>,
        /// Whether this was the request's first partial change of the string.
        is_first: bool,
    },
    /// The value of one item is that of another now.
    Moved {
        from: Place,
        to: Place,
    },
    /// A key was added to the renamed keys of the request, or removed from them.
    Renamed {
        db: usize,
        key: Box<[u8]>,
        was_listed: bool,
    },
    Flushed {
        db: usize,
        old: Box<Database>,
        /// Whether the same request has flushed the database before, and so has allocated this one.
        is_repeated: bool,
    },
    Swapped {
        one: usize,
        other: usize,
        swapped_at: (u64, u64),
    },
    /// The request blocks, as the waiter with this number.
    Blocked(u64),
    Script(cache::Change),
    ScriptsFlushed(Box<Scripts>),
    Library(functions::Change),
    /// The previous settings, and the previous `Replicated::exhausted_at`.
    Configured(Box<Settings>, u64),
    Subscription(pubsub::Change),
    Message(pubsub::Queued),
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
                if shares { (bytes.min(COPIED_BYTES), bytes) } else { (bytes, 0) }
            }
            // A deletion keeps exactly what the state releases, and notifications have a limit of their own.
            Self::Removed(_)
            | Self::Message(pubsub::Queued::Announced(_) | pubsub::Queued::Missed(_)) => {
                return (0, 0);
            }
            Self::Overwritten { bytes, .. } => (bytes.len() as u64, 0),
            Self::Renamed { key, .. } => (UNDO_BYTES + 2 * key.len() as u64, 0),
            Self::Flushed { old, is_repeated, .. } => {
                (u64::from(*is_repeated) * DATABASE_BYTES + old.charged_bytes(), 0)
            }
            // Until the commit, the charged database may have groups without keys.
            Self::Swapped { one, other, .. } if is_charged(*one) != is_charged(*other) => {
                (DATABASE_BYTES, 0)
            }
            Self::Script(change) => (change.bytes() as u64, 0),
            Self::ScriptsFlushed(scripts) => (scripts.size().1 as u64, 0),
            Self::Library(change) => (change.bytes() as u64, 0),
            Self::Configured(old, _) => ((size_of::<Settings>() + old.used_bytes()) as u64, 0),
            Self::Subscription(change) => (change.bytes() as u64, 0),
            Self::Message(pubsub::Queued::Published(bytes)) => (*bytes as u64, 0),
            Self::User(change) => (change.bytes() as u64, 0),
            _ => (0, 0),
        };
        (UNDO_BYTES + kept, shared)
    }
}

/// The inverses of the running request, oldest first.
#[derive(Debug, Default)]
pub(super) struct UndoList {
    list: Vec<Undo>,
    removals: Removals,
    /// Inverses, with each deleted key counted as one.
    len: usize,
    kept: u64,
    shared: u64,
    /// What changes of trees have copied at the most, or taken out of them.
    copied: u64,
}

impl UndoList {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // its kind is known where it is made, and so it is written once
    pub(super) fn push(&mut self, undo: Undo) {
        let (kept, shared) = undo.bytes();
        self.kept += kept;
        self.shared += shared;
        self.len += 1;
        self.list.push(undo);
    }

    /// Records that a key was deleted.
    pub(super) fn push_removal(&mut self, removal: Removal) {
        self.kept += removal.item.as_ref().used_bytes();
        self.len += 1;
        self.removals.push(removal);
        match self.list.last_mut() {
            Some(Undo::Removed(count)) => *count += 1,
            _ => self.list.push(Undo::Removed(1)),
        }
    }

    /// Takes the deleted key for which [`Self::pop`] has just returned [`Undo::Removed`].
    pub(super) fn pop_removal(&mut self) -> Removal {
        let removal = self.removals.pop().expect("every counted deletion is stored");
        self.kept -= removal.item.as_ref().used_bytes();
        removal
    }

    /// Takes all deleted keys, oldest first. [`Self::drain`] must follow.
    pub(super) fn drain_removals(&mut self, visit: &mut dyn FnMut(Removal)) {
        self.removals.drain(visit);
    }

    /// Takes the newest inverse. The list must not be empty.
    pub(super) fn pop(&mut self) -> Undo {
        self.len -= 1;
        if let Some(Undo::Removed(count @ 2..)) = self.list.last_mut() {
            *count -= 1;
            return Undo::Removed(1);
        }
        let undo = self.list.pop().expect("`len` counts the inverses");
        let (kept, shared) = undo.bytes();
        self.kept -= kept;
        self.shared -= shared;
        undo
    }

    /// Records that a change has copied `bytes` of a tree, or has taken them out of it.
    pub(super) const fn note_copies(&mut self, bytes: usize) {
        self.copied += bytes as u64;
    }

    /// Bytes that changes of trees have copied.
    pub(super) const fn copied(&self) -> u64 {
        self.copied
    }

    /// Those since then were taken back, and are made again.
    pub(super) const fn forget_copies(&mut self, copied: u64) {
        self.copied = copied;
    }

    /// Deterministic estimate of the bytes that it takes, without those that the state has as well.
    pub(super) fn bytes(&self) -> u64 {
        self.kept + self.shared.min(self.copied)
    }

    /// Takes all of them out, the first one first.
    pub(super) fn drain(&mut self) -> Drain<'_, Undo> {
        (self.len, self.kept, self.shared, self.copied) = (0, 0, 0, 0);
        self.list.drain(..)
    }

    /// Gives back the room of a command that did much.
    pub(super) fn shrink(&mut self) {
        self.list.shrink_to(KEPT_COUNT);
    }
}
