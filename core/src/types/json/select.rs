//! Finds the nodes that a JSON path selects, in the order of RFC 9535. A short path can select a
//! node many times, so every step is charged to a meter.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::path::{Condition, Operand, Segment, Selector};
use super::{JsonPath, Node};
use crate::base::cost::VISIT;
use crate::base::error::Result;
use crate::base::meter::Meter;

/// The estimated memory of a match without its location, in bytes.
const MATCH_BYTES: usize = 96;

/// A node that a path has selected.
#[derive(Clone, Debug)]
pub(crate) struct Match<'n> {
    pub(crate) node: &'n Node,
    /// The position of each ancestor below the root in its parent, followed by that of the node.
    pub(crate) location: Vec<usize>,
}

impl JsonPath {
    /// Returns the nodes that the path selects in the document `root`.
    ///
    /// # Errors
    /// `meter` is exhausted.
    pub(crate) fn select<'n>(&self, root: &'n Node, meter: &Meter<'_>) -> Result<Vec<Match<'n>>> {
        Selection { root, meter }.follow(&self.segments, root)
    }
}

struct Selection<'n, 'm> {
    root: &'n Node,
    meter: &'m Meter<'m>,
}

impl<'n> Selection<'n, '_> {
    fn follow(&self, segments: &[Segment], start: &'n Node) -> Result<Vec<Match<'n>>> {
        let mut matches = vec![Match { node: start, location: Vec::new() }];
        for segment in segments {
            self.meter.spend(VISIT)?;
            for parent in core::mem::take(&mut matches) {
                self.select_children(segment, parent.node, &parent.location, &mut matches)?;
                if segment.is_recursive {
                    self.select_below(segment, parent, &mut matches)?;
                }
            }
        }
        Ok(matches)
    }

    /// Applies a segment to all descendants of a node. This does not recurse, because filters nest
    /// and each of them can start again at the root.
    fn select_below(
        &self,
        segment: &Segment,
        Match { node, mut location }: Match<'n>,
        matches: &mut Vec<Match<'n>>,
    ) -> Result<()> {
        let mut ancestors = vec![node.children().enumerate()];
        while let Some(children) = ancestors.last_mut() {
            if let Some((position, child)) = children.next() {
                location.push(position);
                self.select_children(segment, child, &location, matches)?;
                ancestors.push(child.children().enumerate());
            } else {
                ancestors.pop();
                location.pop();
            }
        }
        Ok(())
    }

    fn select_children(
        &self,
        segment: &Segment,
        parent: &'n Node,
        location: &[usize],
        matches: &mut Vec<Match<'n>>,
    ) -> Result<()> {
        for selector in &segment.selectors {
            self.meter.spend(VISIT)?;
            for position in self.positions(selector, parent)? {
                let Some(node) = parent.child(position) else { break };
                if let Selector::Filter(condition) = selector
                    && !self.meter.temporarily(|| self.holds(condition, node))?
                {
                    continue;
                }
                self.meter.allocate(MATCH_BYTES + size_of_val(location))?;
                matches.push(Match { node, location: [location, &[position]].concat() });
            }
        }
        Ok(())
    }

    /// Returns the positions of the children that a selector considers.
    fn positions(
        &self,
        selector: &Selector,
        parent: &Node,
    ) -> Result<impl Iterator<Item = usize> + use<>> {
        let length = parent.len() as i64;
        let from_start = |index: i64| if index < 0 { index + length } else { index };
        let single = |position: usize| (position..position + 1, 1);
        let (range, step) = match (selector, parent) {
            (Selector::All | Selector::Filter(_), _) => (0..parent.len(), 1),
            (Selector::Name(name), Node::Object(members)) => {
                self.meter.spend(members.len() * (16 + name.len()))?;
                members.iter().position(|member| member.0 == *name).map_or((0..0, 1), single)
            }
            (Selector::Index(index), Node::Array(_)) => {
                usize::try_from(from_start(*index)).map_or((0..0, 1), single)
            }
            (Selector::Slice { start, end, step }, Node::Array(_)) => {
                let bound = |index: i64| from_start(index).clamp(0, length) as usize;
                (bound(start.unwrap_or(0))..bound(end.unwrap_or(length)), *step)
            }
            _ => (0..0, 1),
        };
        Ok(range.step_by(step))
    }

    fn holds(&self, condition: &Condition, node: &'n Node) -> Result<bool> {
        self.meter.spend(VISIT)?;
        let any_is = |conditions: &[Condition], wanted: bool| -> Result<bool> {
            for condition in conditions {
                if self.holds(condition, node)? == wanted {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        Ok(match condition {
            Condition::Any(conditions) => any_is(conditions, true)?,
            Condition::All(conditions) => !any_is(conditions, false)?,
            Condition::Not(inner) => !self.holds(inner, node)?,
            Condition::Exists(Operand::Literal(literal)) => *literal != Node::Bool(false),
            Condition::Exists(path) => !self.values(path, node)?.is_empty(),
            Condition::Compare(left, orders, right) => {
                let (left, right) = (self.values(left, node)?, self.values(right, node)?);
                for (one, other) in left.iter().flat_map(|it| core::iter::repeat(it).zip(&right)) {
                    self.meter.spend(one.node.used_bytes() + other.node.used_bytes())?;
                    if compare(one.node, other.node).is_some_and(|order| orders.contains(&order)) {
                        return Ok(true);
                    }
                }
                false
            }
        })
    }

    /// Returns a literal, or the nodes that a path selects.
    fn values<'o>(&self, operand: &'o Operand, node: &'n Node) -> Result<Vec<Match<'o>>>
    where
        'n: 'o,
    {
        match operand {
            Operand::Literal(literal) => Ok(vec![Match { node: literal, location: Vec::new() }]),
            Operand::Relative(segments) => self.follow(segments, node),
            Operand::Absolute(segments) => self.follow(segments, self.root),
        }
    }
}

/// Orders two numbers or two strings. Other values are either equal or have no order.
fn compare(left: &Node, right: &Node) -> Option<Ordering> {
    match (left, right) {
        (Node::Number(one), Node::Number(other)) => match (one.as_i128(), other.as_i128()) {
            (Some(one), Some(other)) => Some(one.cmp(&other)),
            _ => one.as_f64().partial_cmp(&other.as_f64()),
        },
        (Node::String(one), Node::String(other)) => Some(one.cmp(other)),
        _ => (left == right).then_some(Ordering::Equal),
    }
}
