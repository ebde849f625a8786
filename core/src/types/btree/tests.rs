//! Tests that compare trees with a `Vec` model.

use alloc::vec;

use super::*;
use crate::base::rng::Rng;
use crate::types::FreeQueue;

type Model = Vec<Vec<u8>>;

fn random_entry(rng: &mut Rng) -> Vec<u8> {
    let length = match rng.below(40) {
        0 => 2000 + rng.below(3000),
        1 => 600,
        2 => 0,
        _ => 1 + rng.below(60),
    };
    (0..length).map(|_| rng.next() as u8).collect()
}

/// Checks counts, prefixes and sizes, and that all leaves are at the same depth. Returns the depth.
fn check(node: &Node, is_root: bool) -> usize {
    match node {
        Node::Leaf(leaf) => {
            assert!(leaf.size() <= SEALED_BYTES_MAX || leaf.iter().count() == 1);
            assert!(leaf.capacity() <= 3 * leaf.size());
            0
        }
        Node::Inner(children) => {
            assert!((if is_root { 2 } else { 1 }..=CHILDREN_MAX).contains(&children.len()));
            let depths: Vec<usize> = children
                .iter()
                .map(|child| {
                    let mut count = 0;
                    child.node.walk(&mut |_| count += 1);
                    assert!(count == child.count && count > 0);
                    assert_eq!(child.prefix, child.node.first_entry().map_or(0, prefix_of));
                    check(&child.node, false)
                })
                .collect();
            assert!(depths.iter().all(|depth| *depth == depths[0]));
            depths[0] + 1
        }
    }
}

fn assert_matches_model(tree: &Tree, model: &Model) {
    check(&tree.root, true);
    assert_eq!(tree.len(), model.len());
    assert_eq!(tree.bytes(), model.iter().map(Vec::len).sum::<usize>());
    assert!(tree.iter().eq(model.iter().map(Vec::as_slice)));
    assert!(tree.iter_back_from(usize::MAX).eq(model.iter().rev().map(Vec::as_slice)));
}

/// Also checks that clones are unaffected by later changes.
#[test]
fn changes_match_vec_model() {
    let mut rng = Rng::seeded(11);
    for bias in [3, 5, 7] {
        let (mut tree, mut model) = (Tree::default(), Model::new());
        let mut clones: Vec<(Tree, Model)> = Vec::new();
        for round in 0..6000 {
            let length = model.len() as u64;
            let end = if rng.below(3) == 0 { rng.below(2) * length } else { rng.below(length + 1) }
                as usize;
            match rng.below(10) {
                0 if rng.below(100) == 0 => {
                    let to = (end + rng.below(300) as usize).min(model.len());
                    let mut seen = Model::new();
                    tree.remove_range(end, to, &mut |entry| seen.push(entry.to_vec()));
                    assert_eq!(seen, model.drain(end..to).collect::<Model>());
                }
                0..3 if end < model.len() => {
                    let new = random_entry(&mut rng);
                    let mut seen = Model::new();
                    tree.replace(end, &new, &mut |old| seen.push(old.to_vec()));
                    assert_eq!(seen, model[end..=end]);
                    model[end] = new;
                }
                choice if choice >= bias && end < model.len() => {
                    assert_eq!(tree.remove(end), model.remove(end));
                }
                _ => {
                    let new = random_entry(&mut rng);
                    if bias == 7 {
                        tree.insert_and_seal(end, &new);
                    } else {
                        tree.insert(end, &new);
                    }
                    model.insert(end, new);
                }
            }
            if round % 500 == 0 {
                assert_matches_model(&tree, &model);
                clones.push((tree.clone(), model.clone()));
            }
            let rank = rng.below(model.len() as u64 + 1) as usize;
            assert_eq!(tree.get(rank), model.get(rank).map(Vec::as_slice));
            assert_eq!(tree.iter_from(rank).next(), model.get(rank).map(Vec::as_slice));
            let last = rank.checked_sub(1).map(|last| &*model[last]);
            assert_eq!(tree.iter_back_from(rank).next(), last);
        }
        clones.iter().for_each(|(tree, model)| assert_matches_model(tree, model));
        while !model.is_empty() {
            let at = rng.below(model.len() as u64) as usize;
            assert_eq!(tree.remove(at), model.remove(at));
        }
        assert_matches_model(&tree, &model);
    }
}

/// Inserting a large entry in the middle of the last leaf adds two leaves, even if the parent nodes
/// are full.
#[test]
fn no_node_has_too_many_children() {
    let mut tree = Tree::default();
    for count in 0..600 {
        tree.insert(count, &[7; 100]);
        let mut changed = tree.clone();
        changed.insert(count.saturating_sub(3), &[8; 700]);
        check(&changed.root, true);
    }
}

/// Also covers the case where all entries have the same prefix.
#[test]
fn seek_finds_lower_bound() {
    let mut rng = Rng::seeded(5);
    for shared in [0, 8, 20] {
        let mut tree = Tree::default();
        let mut model = Model::new();
        for _ in 0..4000 {
            let mut key = vec![b'k'; shared];
            key.extend((0..rng.below(5)).map(|_| rng.below(6) as u8));
            let (rank, found) = tree.seek(&key);
            assert_eq!(rank, model.partition_point(|entry| *entry < key));
            assert_eq!(found, model.get(rank).map(Vec::as_slice));
            if found == Some(&key) && rng.below(3) > 0 {
                tree.remove(rank);
                model.remove(rank);
            } else {
                tree.insert(rank, &key);
                model.insert(rank, key);
            }
        }
        assert_matches_model(&tree, &model);
    }
}

/// An edit that uses the finger must reach the same position as a full descent, and a stale finger
/// must not be used.
#[test]
fn edits_after_seek_match_model() {
    let (mut tree, mut model, mut rng) = (Tree::default(), Model::new(), Rng::seeded(8));
    for round in 0..30_000 {
        // the entries are unordered, so this rank is arbitrary
        let seek_rank = tree.seek(&random_entry(&mut rng)).0;
        for _ in 0..=rng.below(3) {
            let rank = seek_rank.saturating_sub(rng.below(4) as usize / 3).min(model.len());
            let (new, mut seen) = (random_entry(&mut rng), Model::new());
            let mut record = |old: &[u8]| seen.push(old.to_vec());
            let (removals, inserts) = match rng.below(40) {
                choice @ 0..12 => (if choice == 0 { 6 } else { 1 }.min(model.len() - rank), false),
                12..18 if rank < model.len() => (1, true),
                _ => (0, true),
            };
            match (removals, inserts) {
                (_, false) => tree.remove_range(rank, rank + removals, &mut record),
                (0, _) => tree.insert(rank, &new),
                _ => tree.replace(rank, &new, &mut record),
            }
            assert!(model.splice(rank..rank + removals, inserts.then_some(new)).eq(seen));
        }
        if round % 3000 == 0 {
            assert_matches_model(&tree, &model);
        }
    }
    assert!(check(&tree.root, true) >= 3);
    assert_matches_model(&tree, &model);
}

fn count_leaves(node: &Node) -> usize {
    match node {
        Node::Leaf(_) => 1,
        Node::Inner(children) => children.iter().map(|child| count_leaves(&child.node)).sum(),
    }
}

fn leaf_addresses(node: &Node) -> Vec<*const u8> {
    match node {
        Node::Leaf(leaf) => vec![leaf.bytes().as_ptr()],
        Node::Inner(children) => children.iter().flat_map(|it| leaf_addresses(&it.node)).collect(),
    }
}

#[test]
fn adjacent_ranges_copy_each_leaf_once() {
    let (mut rng, mut tree) = (Rng::seeded(1), Tree::default());
    let model: Model = (0..5000).map(|_| random_entry(&mut rng)).collect();
    model.iter().for_each(|entry| tree.insert(tree.len(), entry));
    let mut copies = vec![0; count_leaves(&tree.root)];
    for first in (0..model.len()).step_by(70) {
        let copy = tree.copy_range(&(first..first + 70));
        let pairs = leaf_addresses(&tree.root).into_iter().zip(leaf_addresses(&copy.root));
        copies.iter_mut().zip(pairs).for_each(|(it, (old, new))| *it += usize::from(old != new));
        tree = copy;
    }
    assert!(copies.iter().all(|count| *count == 1));
    assert_matches_model(&tree, &model);
}

#[test]
fn sequential_inserts_fill_leaves() {
    for at_end in [true, false] {
        let mut tree = Tree::default();
        for _ in 0..100_000 {
            tree.insert(if at_end { tree.len() } else { 0 }, &[7; 16]);
        }
        assert!(count_leaves(&tree.root) <= 100_000 / (LEAF_BYTES_MAX / 17) + 1);
        let mut sealed = Tree::default();
        for number in 0..100_000_u32 {
            let rank = if at_end { sealed.len() } else { 0 };
            sealed.insert_and_seal(rank, &[&[7; 12][..], &number.to_be_bytes()].concat());
        }
        assert!(count_leaves(&sealed.root) <= 100_000 / (SEALED_BYTES_MAX / 17) * 11 / 10);
        check(&sealed.root, true);
        for number in 0..100_000_u32 {
            let rank = if at_end { 0 } else { sealed.len() - 1 };
            assert!(sealed.remove(rank).ends_with(&number.to_be_bytes()));
        }
    }
}

/// Long entries pushed at the end of a queue share leaves. In the middle of a tree, each would get
/// its own leaf.
#[test]
fn long_entries_share_leaves_at_the_ends() {
    let mut tree = Tree::default();
    (0..=u8::MAX).for_each(|number| tree.insert_and_seal(0, &[number; 1000]));
    assert_eq!(count_leaves(&tree.root), 64);
    for number in 0..=u8::MAX {
        assert_eq!(tree.remove(tree.len() - 1), [number; 1000]);
        check(&tree.root, true);
    }
}

/// Spare capacity must stay small, because `maxmemory` does not count it and even the smallest
/// stream is a tree.
#[test]
fn small_tree_has_little_spare_capacity() {
    let mut tree = Tree::default();
    (0..2).for_each(|rank| tree.insert_and_seal(rank, &[7; 1000]));
    assert!(matches!(&tree.root, Node::Leaf(leaf) if leaf.capacity() <= leaf.size() * 9 / 8));
}

/// Covers small and large batches of changes, in-place edits and rebalancing, and trees that are
/// dropped or attached again.
#[test]
fn journal_restores_attached_trees() {
    let (mut rng, journal, mut free_queue) =
        (Rng::seeded(2), Journal::default(), FreeQueue::default());
    let mut tree = Tree::default();
    for _ in 0..1500 {
        let mut versions = Vec::new();
        for _ in 0..=rng.below(3) {
            let (mut placeholder, model) =
                (tree.clone(), tree.iter().map(<[u8]>::to_vec).collect::<Model>());
            journal.attach(&mut tree, &mut placeholder);
            versions.push((placeholder, model));
            for _ in 0..[0, 1, 1, 3, 100][rng.below(5) as usize] {
                let rank = rng.below(tree.len() as u64 + 1) as usize;
                match rng.below(1000) {
                    0 => tree = Tree::default(),
                    1..30 => tree.remove_range(rank, rank + rng.below(9) as usize, &mut |_| {}),
                    30..200 if rank < tree.len() => drop(tree.remove(rank)),
                    200..400 if rank < tree.len() => {
                        tree.replace(rank, &random_entry(&mut rng), &mut |_| {});
                    }
                    _ => tree.insert_and_seal(rank, &random_entry(&mut rng)),
                }
            }
        }
        if rng.below(2) == 0 {
            for (placeholder, model) in versions.into_iter().rev() {
                tree = placeholder;
                journal.restore([Some(&mut tree), None, None]);
                assert_matches_model(&tree, &model);
            }
        }
        journal.commit(&mut free_queue);
        free_queue.step(usize::MAX);
    }
}

/// A change within a leaf must copy nothing and leave nothing to free.
#[test]
fn attached_tree_is_changed_in_place() {
    let (mut tree, journal, mut free_queue) =
        (Tree::default(), Journal::default(), FreeQueue::default());
    (0..5000).for_each(|rank| tree.insert(rank, b"before"));
    let (mut placeholder, address) = (tree.clone(), tree.get(777).map(<[u8]>::as_ptr));
    journal.attach(&mut tree, &mut placeholder);
    tree.replace(777, b"behind", &mut |_| {});
    journal.commit(&mut free_queue);
    assert!(tree.get(777).map(<[u8]>::as_ptr) == address && free_queue.is_empty());
}
