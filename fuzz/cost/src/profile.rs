//! Attributes a cost to the functions of the state machine.

use std::collections::BTreeMap;

use crate::counters::Sample;

/// Amounts of a cost, by call stack. A stack lists the outermost function first.
pub(crate) struct Profile(Vec<(Vec<String>, u64)>);

impl Profile {
    pub(crate) fn new(samples: &[Sample]) -> Self {
        Self(samples.iter().map(|it| (functions(&it.trace.to_string()), it.amount)).collect())
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().map(|(_, amount)| amount).sum()
    }

    /// Removes the cost of the stacks that have all functions of `path`, in that order. The functions
    /// are separated by ` > `, and may omit the start of their module path.
    pub(crate) fn remove(&mut self, path: &str) {
        let suffixes: Vec<_> = path.split(" > ").map(|name| format!("::{name}")).collect();
        self.0.retain(|(stack, _)| {
            let mut stack = stack.iter();
            !suffixes.iter().all(|suffix| stack.any(|function| function.ends_with(suffix)))
        });
    }

    /// Follows the most expensive call from each function. Returns each function on the way with its
    /// percentage of the total.
    pub(crate) fn most_expensive_stack(&self) -> Vec<(u64, &str)> {
        let (mut stacks, mut path): (Vec<_>, _) = (self.0.iter().collect(), Vec::new());
        loop {
            let (depth, mut callees) = (path.len(), BTreeMap::<_, u64>::new());
            stacks.retain(|(stack, _)| stack.len() > depth);
            for (stack, amount) in &stacks {
                *callees.entry(stack[depth].as_str()).or_default() += amount;
            }
            let Some((callee, amount)) = callees.into_iter().max_by_key(|it| it.1) else {
                return path;
            };
            stacks.retain(|(stack, _)| stack[depth] == callee);
            path.push((100 * amount / self.total(), callee));
        }
    }
}

/// Extracts the state machine's functions from a printed stack trace, without angle brackets.
fn functions(trace: &str) -> Vec<String> {
    let names = trace.lines().rev().filter_map(|line| Some(line.split_once(": ")?.1));
    let names = names.filter(|name| {
        name.trim_start_matches('<').starts_with("steadfast_") && name.contains("::")
    });
    let names = names.filter(|name| !name.contains("steadfast_cost") && !name.contains("{closure"));
    names.map(|name| name.replace(['<', '>'], "")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_path_is_removed() {
        let stack = |caller| {
            functions(&format!(
                "0: alloc::grow\n1: steadfast_core::copy\n at a.rs:1:2\n2: <steadfast_core::State>::{caller}"
            ))
        };
        let mut profile = Profile(vec![(stack("undo"), 30), (stack("set"), 10)]);
        let expected = [(75, "steadfast_core::State::undo"), (75, "steadfast_core::copy")];
        assert_eq!(profile.most_expensive_stack(), expected);
        for (path, left) in
            [("copy > undo", 40), ("do", 40), ("State::undo > copy", 10), ("copy", 0)]
        {
            profile.remove(path);
            assert_eq!(profile.total(), left, "{path}");
        }
    }
}
