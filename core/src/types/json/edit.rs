//! Changes the tree of a JSON document, with the same effect on the order of members and on
//! overlapping matches as in RedisJSON.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Node;
use crate::base::budget::ALLOCATION_BYTES;
use crate::base::cost::VISIT;
use crate::base::error::Result;
use crate::base::meter::Meter;

/// The memory of one step of a [`Pointer`], without its name.
const STEP_BYTES: usize = 32 + ALLOCATION_BYTES;

/// The indexes and member names that lead to a node. Unlike a location, a pointer can be used after
/// the document has changed. Each name comes with the position at which it is tried first.
pub(crate) struct Pointer(Vec<(usize, Option<String>)>);

impl Pointer {
    /// Converts the location of a match in the document `root`.
    pub(crate) fn new(root: &Node, location: &[usize], meter: &Meter<'_>) -> Result<Self> {
        let (mut node, mut steps) = (root, Vec::with_capacity(location.len()));
        for position in location.iter().copied() {
            let name = if let Node::Object(all) = node { Some(&all[position].0) } else { None };
            meter.allocate(STEP_BYTES + name.map_or(0, String::len))?;
            steps.push((position, name.cloned()));
            node = node.child(position).expect("the location of a match exists");
        }
        meter.spend(VISIT * steps.len()).map(|()| Self(steps))
    }

    /// Returns the node that the pointer now leads to, if any.
    pub(crate) fn find<'n>(
        &self,
        root: &'n mut Node,
        meter: &Meter<'_>,
    ) -> Result<Option<&'n mut Node>> {
        let mut node = root;
        for (position, name) in &self.0 {
            let child = match (node, name) {
                (Node::Array(elements), None) => elements.get_mut(*position),
                (Node::Object(members), Some(name)) => {
                    if members.get(*position).is_some_and(|it| it.0 == *name) {
                        Some(&mut members[*position].1)
                    } else {
                        meter.spend(members.len() * (16 + name.len()))?;
                        members.iter_mut().find(|it| it.0 == *name).map(|it| &mut it.1)
                    }
                }
                _ => None,
            };
            let Some(child) = child else { return Ok(None) };
            node = child;
        }
        Ok(Some(node))
    }
}

/// The members of an object during a change. The last member takes the place of a removed one, so
/// each member is identified by its position before the change.
struct Members<'n> {
    list: &'n mut Vec<(String, Node)>,
    position_by_id: Vec<usize>,
    id_by_position: Vec<usize>,
}

impl<'n> Members<'n> {
    fn new(list: &'n mut Vec<(String, Node)>) -> Self {
        let ids: Vec<usize> = (0..list.len()).collect();
        Self { list, position_by_id: ids.clone(), id_by_position: ids }
    }

    /// Appends a member whose value is null, and returns its ID.
    fn add(&mut self, name: &str) -> usize {
        let id = self.position_by_id.len();
        self.position_by_id.push(self.list.len());
        self.id_by_position.push(id);
        self.list.push((name.into(), Node::Null));
        id
    }

    fn remove(&mut self, id: usize) {
        let position = self.position_by_id[id];
        self.list.swap_remove(position);
        self.id_by_position.swap_remove(position);
        if let Some(moved) = self.id_by_position.get(position) {
            self.position_by_id[*moved] = position;
        }
    }
}

impl Node {
    /// Removes the descendants at `locations`, which must be sorted.
    pub(crate) fn remove_all(&mut self, locations: &[Vec<usize>]) {
        self.remove_below(0, locations);
    }

    fn remove_below(&mut self, depth: usize, locations: &[Vec<usize>]) {
        let mut removed = Vec::new();
        for group in locations.chunk_by(|one, other| one[depth] == other[depth]) {
            let position = group[0][depth];
            if group[0].len() > depth + 1 {
                self.at_mut(&[position]).remove_below(depth + 1, group);
            } else {
                removed.push(position);
            }
        }
        match self {
            Self::Array(elements) => {
                let mut is_kept = (0..).map(|position| removed.binary_search(&position).is_err());
                elements.retain(|_| is_kept.next() == Some(true));
            }
            Self::Object(list) => {
                // RedisJSON removes names in ascending order, then numbers in descending order.
                removed.sort_by_cached_key(|id| {
                    let name = &list[*id].0;
                    (name.parse::<u64>().ok().map(Reverse), name)
                });
                let mut members = Members::new(list);
                removed.into_iter().for_each(|id| members.remove(id));
            }
            _ => {}
        }
    }

    /// Applies a merge patch (RFC 7396). The caller reserves the memory for a copy of `patch`.
    pub(crate) fn merge(&mut self, patch: &Self, meter: &Meter<'_>) -> Result<()> {
        let Self::Object(changes) = patch else {
            self.clone_from(patch);
            return Ok(());
        };
        let Self::Object(list) = self else {
            *self = Self::Object(Vec::with_capacity(changes.len()));
            return self.merge(patch, meter);
        };
        meter.spend(list.iter().chain(changes).map(|it| VISIT + it.0.len()).sum())?;
        let mut ids: BTreeMap<&str, _> = changes.iter().map(|it| (&*it.0, None)).collect();
        for (id, (name, _)) in list.iter().enumerate() {
            if let Some(found) = ids.get_mut(name.as_str()) {
                *found = Some(id);
            }
        }
        let mut members = Members::new(list);
        for (name, change) in changes {
            match (ids[name.as_str()], change) {
                (None, Self::Null) => {}
                (Some(id), Self::Null) => members.remove(id),
                (id, _) => {
                    let id = id.unwrap_or_else(|| members.add(name));
                    members.list[members.position_by_id[id]].1.merge(change, meter)?;
                }
            }
        }
        Ok(())
    }
}
