//! Finds the nodes that a JSON path selects, in the order of RFC 9535. A short path can select a
//! node many times, so every step is charged to a meter.

use alloc::vec;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::cmp::Ordering;

use super::path::{Condition, Operand, Segment, Selector};
use super::regex::Regexes;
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
        Selection { root, meter, regexes: RefCell::default() }.follow(&self.segments, root)
    }
}

struct Selection<'n, 'm> {
    root: &'n Node,
    meter: &'m Meter<'m>,
    regexes: RefCell<Regexes>,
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
                    && !self.passes_filter(condition, node)?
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
            (Selector::Index(index), Node::Array(_)) => single(from_start(*index).max(0) as usize),
            (Selector::Slice { start, end, step }, Node::Array(_)) => {
                let bound = |index: i64| from_start(index).clamp(0, length) as usize;
                (bound(start.unwrap_or(0))..bound(end.unwrap_or(length)), *step)
            }
            _ => (0..0, 1),
        };
        Ok(range.step_by(step))
    }

    /// Tests a condition, and releases its memory except for the patterns that it has compiled.
    fn passes_filter(&self, condition: &Condition, node: &'n Node) -> Result<bool> {
        let before = self.regexes.borrow().used_bytes();
        let passes = self.meter.temporarily(|| self.holds(condition, node))?;
        self.meter.allocate(self.regexes.borrow().used_bytes() - before).map(|()| passes)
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
                self.any_pair([left, right], node, &|one, other| {
                    Ok(match compare(one, other) {
                        Some(order) => orders.contains(&order),
                        None => *orders == [Ordering::Equal] && one == other,
                    })
                })?
            }
            Condition::Matches(text, pattern) => {
                self.any_pair([text, pattern], node, &|text, pattern| {
                    let (Node::String(text), Node::String(pattern)) = (text, pattern) else {
                        return Ok(false);
                    };
                    self.regexes.borrow_mut().is_match(pattern, text, self.meter)
                })?
            }
        })
    }

    /// Returns whether `test` holds for any value of one operand with any value of the other.
    fn any_pair(
        &self,
        [left, right]: [&Operand; 2],
        node: &'n Node,
        test: &dyn Fn(&Node, &Node) -> Result<bool>,
    ) -> Result<bool> {
        let (left, right) = (self.values(left, node)?, self.values(right, node)?);
        for (one, other) in left.iter().flat_map(|it| core::iter::repeat(it).zip(&right)) {
            self.meter.spend(one.node.used_bytes() + other.node.used_bytes())?;
            if test(one.node, other.node)? {
                return Ok(true);
            }
        }
        Ok(false)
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

/// Orders two scalars of the same type. Other values have no order.
fn compare(left: &Node, right: &Node) -> Option<Ordering> {
    match (left, right) {
        (Node::Number(one), Node::Number(other)) => match (one.as_i128(), other.as_i128()) {
            (Some(one), Some(other)) => Some(one.cmp(&other)),
            _ => one.as_f64().partial_cmp(&other.as_f64()),
        },
        (Node::String(one), Node::String(other)) => Some(one.cmp(other)),
        (Node::Bool(one), Node::Bool(other)) => Some(one.cmp(other)),
        (Node::Null, Node::Null) => Some(Ordering::Equal),
        _ => None,
    }
}
