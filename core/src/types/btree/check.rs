//! Checks the structural invariants of a tree. With debug assertions, every change checks the nodes
//! on its path from the root to a leaf.

use core::mem::discriminant;

use super::{CHILDREN_MAX, Node, SEALED_BYTES_MAX, Tree, child_containing};

impl Tree {
    /// Checks the nodes on the path to the entry at `rank`, or to the last entry if `rank` is out
    /// of range.
    pub(super) fn debug_check_path(&self, mut rank: usize) {
        if !cfg!(debug_assertions) {
            return;
        }
        let (mut node, mut count, mut children_min) = (&self.root, self.count, 2);
        let leaf = loop {
            let children = match node {
                Node::Leaf(leaf) => break leaf,
                Node::Inner(children) => children,
            };
            debug_assert!(
                (children_min..=CHILDREN_MAX).contains(&children.len()),
                "the fan-out is within its limits"
            );
            debug_assert!(
                children.iter().all(|child| child.count > 0),
                "only the root can be empty"
            );
            let sum: usize = children.iter().map(|child| child.count).sum();
            debug_assert_eq!(sum, count, "a node's count is the sum of its children's counts");
            let (at, before) = child_containing(children, rank);
            let child = &children[at];
            let kind = discriminant(&child.node);
            debug_assert!(
                children.iter().all(|sibling| discriminant(&sibling.node) == kind),
                "all leaves are at the same depth"
            );
            debug_assert_eq!(
                child.prefix,
                child.node.prefix(),
                "the cached prefix matches the first entry"
            );
            (node, count, rank, children_min) = (&child.node, child.count, rank - before, 1);
        };
        let mut entries = leaf.iter();
        let found = entries.by_ref().count();
        debug_assert_eq!(
            (found, entries.bytes_left()),
            (count, 0),
            "a leaf holds exactly the entries that its parent counts"
        );
        debug_assert!(
            leaf.size() <= SEALED_BYTES_MAX || count == 1,
            "only a leaf with a single entry may exceed the size limit"
        );
    }
}

#[cfg(test)]
mod tests {
    use alloc::rc::Rc;

    use super::*;

    /// The corrupted counts still add up to the right total, so only the leaf check can detect the
    /// error.
    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "needs debug assertions")]
    #[should_panic(expected = "a leaf holds exactly the entries that its parent counts")]
    fn edit_detects_wrong_count_on_its_path() {
        let mut tree = Tree::default();
        (0..500).for_each(|rank| tree.insert(rank, b"entry"));
        if let Node::Inner(children) = &mut tree.root {
            let children = Rc::make_mut(children);
            children[0].count += 1;
            children[1].count -= 1;
        }
        tree.replace(0, b"other", &mut |_| {});
    }
}
