//! A tree that is kept only to be read once, from front to back, lets go of what was read. Otherwise a snapshot would keep every leaf as it
//! was until it has written the last one, and a collection that changes all over would be there twice.

use alloc::rc::Rc;

use super::free_queue::Grave;
use super::{Node, Tree, child_holding};

impl Tree {
    /// Gives up leaves in front of `rank`. Ranks, length and bytes stay; nothing may follow but reading from that rank on, and burying.
    pub(crate) fn forget_front(&mut self, mut rank: usize, grave: &mut Grave) {
        let (hollow, mut node) = (Node::default(), &mut self.root);
        while rank > 0
            && let Node::Inner(children) = node
        {
            let children = Rc::make_mut(children);
            let (at, before) = child_holding(children, rank);
            for child in &mut children[..at] {
                grave.bury_node(core::mem::replace(&mut child.node, hollow.clone()));
            }
            (node, rank) = (&mut children[at].node, rank - before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is still to be read stays, so does the tree that it was cloned from, and no more than a leaf of the rest.
    #[test]
    fn only_what_was_read_goes() {
        let (mut tree, mut grave) = (Tree::default(), Grave::default());
        (0..5000).for_each(|rank| tree.insert(rank, &rank.to_le_bytes().repeat(8)));
        let mut kept = tree.clone();
        for rank in (0..5200).step_by(35) {
            kept.forget_front(rank, &mut grave);
            grave.step(usize::MAX);
            assert!(kept.iter_from(rank).eq(tree.iter_from(rank)), "{rank}");
            assert!(kept.iter().count() <= tree.len().saturating_sub(rank) + 16, "{rank}");
        }
        assert_eq!((tree.iter().count(), kept.len(), kept.bytes()), (5000, 5000, tree.bytes()));
    }
}
