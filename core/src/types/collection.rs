//! The trait that every value type except strings implements. The types are listed in `value.rs`.
//!
//! The digest, the memory estimate, snapshots, the scrub, undo and lazy freeing use only this
//! trait, never a concrete type.

use super::value::{CollectionVariant, Content};
use super::{FreeQueue, Tree, entry_term};

/// One representation of a type, such as a listpack or a skiplist.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Encoding {
    /// Identifies the type and the encoding in digests and snapshots.
    pub(crate) tag: u8,
    /// The name that OBJECT ENCODING reports.
    pub(crate) name: &'static str,
    pub(crate) layout: Layout,
}

impl Encoding {
    pub(crate) const fn new(tag: u8, name: &'static str, layout: Layout) -> Self {
        Self { tag, name, layout }
    }
}

/// The shape of an encoding's [`Content`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Layout {
    /// A string of bytes.
    Bytes,
    /// The entries of a tree.
    Tree,
    /// The entries of a tree, numbered consecutively starting at `first`.
    NumberedTree,
    /// The entries of a tree, followed by those of a second tree. `first` holds the number of
    /// entries in the second tree.
    TwoTrees,
}

/// A value type that contains elements. COPY clones the value, so a large value should keep its
/// data in trees, which are cheap to clone.
pub(crate) trait Collection: CollectionVariant + Clone + Default {
    /// The name that TYPE reports.
    const NAME: &'static str;
    /// All encodings of the type.
    const ENCODINGS: &'static [Encoding];
    /// Whether clients can block on a key of this type. Such keys are protected from eviction
    /// unless they have a TTL.
    const IS_QUEUE: bool;
    /// The number of trees that store each element.
    const TREES: usize = 1;
    /// For [`Layout::TwoTrees`], the number of trees that hold a copy of each entry of the second
    /// tree.
    const SECOND_TREES: usize = 1;
    /// The number of tree positions that a command edits per argument. Edits at the ends of a tree
    /// do not count.
    const EDITS: usize;

    /// Returns the read-only view that commands use.
    fn view(&self) -> Self::Ref<'_>;
    /// Returns the number of elements, fields or members.
    fn count(&self) -> usize;
    /// Returns whether the value is empty, in which case its key is deleted.
    fn is_empty(&self) -> bool {
        self.count() == 0
    }
    /// Returns the tag of the current encoding.
    fn tag(&self) -> u8;
    /// Returns the data that the digest covers and that snapshots store.
    fn content(&self) -> Content<'_>;

    /// Returns all trees of the value, including indexes.
    fn all_trees(&self) -> [Option<&Tree>; 3];
    /// Returns mutable references to the trees of [`Self::all_trees`], in the same order. Undo uses
    /// them to restore the value.
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3];
    /// Moves the value's trees to `queue`, which frees them incrementally.
    fn free_later(self, queue: &mut FreeQueue);

    /// Decodes the content of an encoding with [`Layout::Bytes`]. Returns `None` if the bytes are
    /// invalid.
    fn decode_bytes(tag: u8, bytes: &[u8]) -> Option<Self>;
    /// Returns an empty value in a tree-based encoding, for [`Self::decode_entry`] to fill. `first`
    /// comes from [`Content::Entries`].
    fn begin_decoding(tag: u8, first: i64) -> Self;
    /// Appends the next entry from a snapshot. Returns false if the entry is invalid or out of
    /// order.
    fn decode_entry(&mut self, entry: &[u8], in_second_tree: bool) -> bool;

    /// Returns the digest term of the entry at `rank` of the content.
    fn digest_term(&self, _rank: usize, entry: &[u8]) -> u128 {
        entry_term(entry)
    }
    /// Returns whether the index is consistent with an entry of the content, or `None` if the entry
    /// is not indexed.
    fn index_agrees(&self, _entry: &[u8], _in_second_tree: bool) -> Option<bool> {
        None
    }
    /// Frees the indexes. Called on a clone that is used only to write a snapshot.
    fn drop_indexes(&mut self) {}
    /// Frees the first `count` entries of a clone once they have been written to the snapshot. The
    /// remaining entries keep their ranks.
    fn drop_written(&mut self, _count: usize, _queue: &mut FreeQueue) {}
}
