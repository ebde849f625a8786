//! The undo list: the exact inverse of each change that the running request has made, and an
//! estimate of the memory that the inverses retain.

use alloc::boxed::Box;
use alloc::collections::LinkedList;
use alloc::rc::Rc;
use alloc::vec::{Drain, Vec};

use super::pubsub;
use super::settings::Settings;
use super::tables::RowUndo;
use super::tables::indexes::IndexUndo;
use crate::acl;
use crate::keyspace::slot::{Removal, Removals};
use crate::keyspace::{Database, Location, is_charged};
use crate::script::cache::{self, ScriptCache};
use crate::script::functions;
use crate::search::index::{DocumentUndo, Index};
use crate::types::value::{Content, KeyRole, Record};

/// The capacity of the undo list that is retained between commands.
const RETAINED_CAPACITY: usize = 1024;
/// The estimated overhead of one inverse.
const UNDO_BYTES: u64 = 128;
/// The estimated size of a database, excluding its keys.
const DATABASE_BYTES: u64 = 2 << 20;
/// The estimated bytes copied by edits at the ends of a tree that the undo list shares.
const COPIED_BYTES: u64 = 2048;

/// How a replaced value relates to the value that replaced it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OldValueKind {
    /// The two values share no data.
    Independent,
    /// The new value is an edited clone, and shares the unchanged tree nodes.
    Shared,
    /// The new value has taken over the trees, and the journal can restore them. This is charged
    /// like `Shared`, because another replica may make the same edit on a clone.
    Placeholder,
}

/// The inverse of one change. Inverses are applied in reverse order.
#[derive(Debug)]
pub(super) enum Undo {
    Revision(u64),
    /// A key was added at the end of its slot.
    Pushed(Location),
    Replaced {
        location: Location,
        old: Record,
        kept: OldValueKind,
    },
    /// The key's previous deadline and revision.
    DeadlineChanged {
        location: Location,
        expires_at: u64,
        modified_revision: u64,
    },
    RoleChanged {
        location: Location,
        old: Option<KeyRole>,
    },
    /// This many keys were deleted in a row. [`UndoList::pop_removal`] returns them.
    Removed(usize),
    /// Before a partial overwrite, the string was `length` bytes long and contained `bytes` at
    /// `offset`.
    Overwritten {
        location: Location,
        /// The previous revision and fencing token.
        revisions: (u64, u64),
        length: usize,
        offset: usize,
        bytes: Box<[u8]>,
        /// Set if this was the request's first partial overwrite of the string.
        is_first: bool,
    },
    /// A value was moved from one item to another.
    Moved {
        from: Location,
        to: Location,
    },
    /// A key was added to or removed from the request's renamed keys.
    Renamed {
        db: usize,
        key: Box<[u8]>,
        was_listed: bool,
    },
    Flushed {
        db: usize,
        old: Box<Database>,
        /// Set if the same request had already flushed this database, which means that the request
        /// itself allocated `old`.
        is_repeated: bool,
    },
    Swapped {
        one: usize,
        other: usize,
        swapped_at: (u64, u64),
    },
    /// The request blocked, and was registered as the waiter with this number.
    Blocked(u64),
    Script(cache::ScriptUndo),
    ScriptsFlushed(Box<ScriptCache>),
    Library(functions::LibraryUndo),
    /// The previous settings.
    Configured(Box<Settings>),
    Subscription(pubsub::SubscriptionChange),
    Message(pubsub::MessageUndo),
    User(acl::UserUndo),
    Row(RowUndo),
    Index(Box<IndexUndo>),
    /// An entry was buffered for a feed.
    FeedEntry,
}

impl Undo {
    /// Returns the bytes that this inverse owns, and the bytes of a tree that it may share with the
    /// state.
    #[inline(always)]
    #[allow(clippy::inline_always)] // see `UndoList::push`
    fn bytes(&self) -> (u64, u64) {
        let (kept, shared) = match self {
            Self::Replaced { old, kept, .. } => {
                let bytes = old.value.used_bytes() as u64;
                let shares = *kept != OldValueKind::Independent
                    && matches!(old.value.content(), Content::Entries { .. });
                if shares { (bytes.min(COPIED_BYTES), bytes) } else { (bytes, 0) }
            }
            // A deletion retains exactly the memory that the state releases, and notifications and
            // feed entries have their own limits.
            Self::Removed(_)
            | Self::FeedEntry
            | Self::Message(
                pubsub::MessageUndo::Notification(_) | pubsub::MessageUndo::Missed(_),
            ) => {
                return (0, 0);
            }
            Self::Overwritten { bytes, .. } => (bytes.len() as u64, 0),
            Self::Renamed { key, .. } => (UNDO_BYTES + 2 * key.len() as u64, 0),
            Self::Flushed { old, is_repeated, .. } => {
                (u64::from(*is_repeated) * DATABASE_BYTES + old.charged_bytes(), 0)
            }
            // Until the request commits, the swapped database beyond the first 16 may hold empty
            // groups.
            Self::Swapped { one, other, .. } if is_charged(*one) != is_charged(*other) => {
                (DATABASE_BYTES, 0)
            }
            Self::Script(change) => (change.bytes() as u64, 0),
            Self::ScriptsFlushed(scripts) => (scripts.size().1 as u64, 0),
            Self::Library(change) => (change.bytes() as u64, 0),
            Self::Configured(old) => ((size_of::<Settings>() + old.used_bytes()) as u64, 0),
            Self::Subscription(change) => (change.bytes() as u64, 0),
            Self::Message(pubsub::MessageUndo::Published(bytes)) => (*bytes as u64, 0),
            Self::User(change) => (change.bytes() as u64, 0),
            Self::Row(change) => (change.bytes() as u64, 0),
            Self::Index(change) => (change.old.as_ref().map_or(0, Index::used_bytes), 0),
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
    /// The inverses of changes to search indexes, each with its position among all inverses and the
    /// name of its index. A linked list has no spare capacity, so an element takes less memory than
    /// the removal of its document releases.
    #[allow(clippy::linkedlist)]
    documents: LinkedList<(usize, Rc<[u8]>, DocumentUndo)>,
    /// The number of inverses, counting each deleted key as one.
    len: usize,
    kept: u64,
    shared: u64,
    /// An upper bound on the bytes that edits have copied or removed from trees.
    copied: u64,
}

impl UndoList {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    // the variant is known at the call site, so it can be constructed in place
    #[allow(clippy::inline_always)]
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

    /// Takes the deleted key. Call this right after [`Self::pop`] has returned [`Undo::Removed`].
    pub(super) fn pop_removal(&mut self) -> Removal {
        let removal = self.removals.pop().expect("every counted deletion is stored");
        self.kept -= removal.item.as_ref().used_bytes();
        removal
    }

    /// Takes all deleted keys, oldest first. The caller must also call [`Self::drain`].
    pub(super) fn drain_removals(&mut self, visit: &mut dyn FnMut(Removal)) {
        self.removals.drain(visit);
    }

    /// Records the inverse of a change to a document, if a rollback to `first_revision` needs it.
    pub(super) fn push_document(
        &mut self,
        index: &Rc<[u8]>,
        undo: DocumentUndo,
        first_revision: u64,
    ) {
        if let Some(undo) = undo.needed_part(first_revision) {
            self.kept += undo.bytes() as u64;
            self.documents.push_back((self.len, Rc::clone(index), undo));
            self.len += 1;
        }
    }

    /// Takes the newest inverse if it belongs to a document, with the name of its index.
    pub(super) fn pop_document(&mut self) -> Option<(Rc<[u8]>, DocumentUndo)> {
        self.documents.back().filter(|(position, ..)| position + 1 == self.len)?;
        let (_, index, undo) = self.documents.pop_back()?;
        self.kept -= undo.bytes() as u64;
        self.len -= 1;
        Some((index, undo))
    }

    /// Takes the newest inverse, which must exist. Call [`Self::pop_document`] first.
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

    /// Records that a change copied or removed `bytes` of a tree.
    pub(super) const fn record_copied_bytes(&mut self, bytes: usize) {
        self.copied += bytes as u64;
    }

    /// Returns the bytes that tree edits have copied.
    pub(super) const fn copied(&self) -> u64 {
        self.copied
    }

    /// Resets the count of copied bytes to its value at a savepoint.
    pub(super) const fn reset_copied_bytes(&mut self, copied: u64) {
        self.copied = copied;
    }

    /// Returns a deterministic estimate of the list's memory, excluding data shared with the state.
    pub(super) fn bytes(&self) -> u64 {
        self.kept + self.shared.min(self.copied)
    }

    /// Removes all inverses, oldest first.
    pub(super) fn drain(&mut self) -> Drain<'_, Undo> {
        (self.len, self.kept, self.shared, self.copied) = (0, 0, 0, 0);
        if !self.documents.is_empty() {
            self.documents.clear();
        }
        self.list.drain(..)
    }

    /// Releases the excess capacity left by a large command.
    pub(super) fn shrink(&mut self) {
        self.list.shrink_to(RETAINED_CAPACITY);
    }
}
