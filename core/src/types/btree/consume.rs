//! Frees the already consumed part of a tree during a single front-to-back pass. Without this, a
//! snapshot would keep every old leaf alive until it had written the last one. That would double
//! the memory used by a collection that is heavily modified in the meantime.

use alloc::rc::Rc;

use super::free_queue::FreeQueue;
use super::{Node, Tree, child_containing};

impl Tree {
    /// Releases the leaves before `rank`. Ranks, length and byte count are unchanged. After this
    /// call, the caller may only read the tree from `rank` onward or free it.
    pub(crate) fn release_front(&mut self, mut rank: usize, free_queue: &mut FreeQueue) {
        let (empty, mut node) = (Node::default(), &mut self.root);
        while rank > 0
            && let Node::Inner(children) = node
        {
            let children = Rc::make_mut(children);
            let (at, before) = child_containing(children, rank);
            for child in &mut children[..at] {
                free_queue.defer_free_node(core::mem::replace(&mut child.node, empty.clone()));
            }
            (node, rank) = (&mut children[at].node, rank - before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The unread entries and the original tree stay intact, and at most one leaf of consumed
    /// entries remains.
    #[test]
    fn release_front_frees_only_consumed_leaves() {
        let (mut tree, mut free_queue) = (Tree::default(), FreeQueue::default());
        (0..5000).for_each(|rank| tree.insert(rank, &rank.to_le_bytes().repeat(8)));
        let mut snapshot = tree.clone();
        for rank in (0..5200).step_by(35) {
            snapshot.release_front(rank, &mut free_queue);
            free_queue.step(usize::MAX);
            assert!(snapshot.iter_from(rank).eq(tree.iter_from(rank)), "{rank}");
            assert!(snapshot.iter().count() <= tree.len().saturating_sub(rank) + 16, "{rank}");
        }
        assert_eq!(
            (tree.iter().count(), snapshot.len(), snapshot.bytes()),
            (5000, 5000, tree.bytes())
        );
    }
}
