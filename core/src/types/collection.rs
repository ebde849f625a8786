//! The trait that every value type except strings implements. The types are listed in `value.rs`.
//!
//! The digest, the memory estimate, snapshots, the scrub, undo and lazy freeing are written against this trait, and name no type.

use super::value::{Content, Variant};
use super::{Grave, Tree, entry_term};

/// One representation of a type, such as a listpack or a skiplist.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Encoding {
    /// Identifies the type and the encoding in digests and snapshots.
    pub(crate) tag: u8,
    /// The reply of OBJECT ENCODING.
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
    /// The entries of a tree, which are numbered from `first`.
    NumberedTree,
    /// The entries of a tree, followed by the `first` entries of a second tree (`ends`).
    TwoTrees,
}

/// A value type with elements. COPY clones the value, so a large one should keep its data in trees, whose clones share their nodes.
pub(crate) trait Collection: Variant + Clone + Default {
    /// The reply of TYPE.
    const NAME: &'static str;
    /// All encodings of the type.
    const ENCODINGS: &'static [Encoding];
    /// Whether clients can block on a key of this type. Eviction protects such keys if they have no TTL.
    const IS_QUEUE: bool;
    /// The number of trees that store each element.
    const TREES: usize = 1;
    /// The number of trees that store each entry of the second tree of [`Layout::TwoTrees`].
    const SECOND_TREES: usize = 1;
    /// Positions in its trees that a command edits for each argument. Edits at the ends of a tree do not count.
    const EDITS: usize;

    /// The value as commands read it.
    fn view(&self) -> Self::Ref<'_>;
    /// The number of elements, fields or members.
    fn count(&self) -> usize;
    /// Whether a key with this value is deleted.
    fn is_empty(&self) -> bool {
        self.count() == 0
    }
    /// The tag of the current encoding.
    fn tag(&self) -> u8;
    /// The data that the digest covers and that snapshots store.
    fn content(&self) -> Content<'_>;

    /// All trees of the value, including indexes.
    fn all_trees(&self) -> [Option<&Tree>; 3];
    /// The trees of [`Self::all_trees`] in the same order. Undo restores a value through them.
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3];
    /// Hands the trees to the queue that frees them in steps.
    fn free_later(self, queue: &mut Grave);

    /// Decodes the content of an encoding with [`Layout::Bytes`]. `None` if the bytes are invalid.
    fn decode_bytes(tag: u8, bytes: &[u8]) -> Option<Self>;
    /// An empty value in any other encoding, for [`Self::decode_entry`] to fill. `first` is that of [`Content::Entries`].
    fn begin_decoding(tag: u8, first: i64) -> Self;
    /// Appends the next entry from a snapshot. Returns false if the entry is invalid or out of order.
    fn decode_entry(&mut self, entry: &[u8], is_of_second_tree: bool) -> bool;

    /// The digest term of the entry at `rank` of the content.
    fn digest_term(&self, _rank: usize, entry: &[u8]) -> u128 {
        entry_term(entry)
    }
    /// Whether the index that repeats an entry of the content agrees with it. `None` if no index repeats the entry.
    fn index_agrees(&self, _entry: &[u8], _is_of_second_tree: bool) -> Option<bool> {
        None
    }
    /// Frees the indexes of a copy that only a snapshot in progress reads.
    fn drop_indexes(&mut self) {}
    /// Frees the first `count` entries of such a copy, which the snapshot has written. Later entries keep their ranks.
    fn drop_written(&mut self, _count: usize, _queue: &mut Grave) {}
}
