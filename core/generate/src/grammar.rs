//! Parses the syntax strings in the command table as a grammar, and generates random sentences from
//! that grammar. An example syntax string is `key [NX | XX] [COUNT count] <LEFT | RIGHT> member
//! [member ...]`.

use std::collections::BTreeSet;
use std::iter::Peekable;

use steadfast_core::spec::CommandSpec;
use steadfast_core::txn::Handler;

use crate::GeneratorRng;

/// The limit on repetitions in a long command.
const LONG_REPEATS_MAX: usize = 300;

/// A node of a parsed syntax string.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SyntaxNode {
    /// A literal keyword, in upper case.
    Option(&'static str),
    /// A placeholder for a value.
    Value(&'static str),
    /// At most one of the alternatives.
    Optional(Vec<Vec<Self>>),
    /// Exactly one of the alternatives.
    OneOf(Vec<Vec<Self>>),
    /// A sequence that occurs any number of times.
    Repeated(Vec<Self>),
}

/// One argument of a sentence: a keyword or a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// A literal keyword.
    Option(&'static str),
    /// A placeholder for a value, such as `key`.
    Value(&'static str),
}

/// Parses a syntax string. Each bracket is a separate token.
struct SyntaxParser(Peekable<std::vec::IntoIter<&'static str>>);

impl SyntaxParser {
    fn new(syntax: &'static str) -> Self {
        let mut tokens = Vec::new();
        for mut word in syntax.split_whitespace() {
            while let Some(rest) = word.strip_prefix(['[', '<']) {
                tokens.push(&word[..1]);
                word = rest;
            }
            let inner = word.trim_end_matches([']', '>']);
            tokens.extend(Some(inner).filter(|inner| !inner.is_empty()));
            tokens.extend((inner.len()..word.len()).map(|at| &word[at..=at]));
        }
        Self(tokens.into_iter().peekable())
    }

    /// Parses alternatives up to a closing bracket or the end of the input. Also returns whether
    /// the alternatives may repeat.
    fn alternatives(&mut self) -> (Vec<Vec<SyntaxNode>>, bool) {
        let (mut all, mut current, mut repeats) = (Vec::new(), Vec::new(), false);
        while let Some(token) = self.0.next() {
            match token {
                "]" | ">" => break,
                "|" => all.push(std::mem::take(&mut current)),
                "..." => repeats = true,
                "[" => current.push(match self.alternatives() {
                    (alternatives, true) => SyntaxNode::Repeated(alternatives.concat()),
                    (alternatives, false) => SyntaxNode::Optional(alternatives),
                }),
                "<" => current.push(SyntaxNode::OneOf(self.alternatives().0)),
                word if word.bytes().all(|byte| byte.is_ascii_uppercase()) => {
                    current.push(SyntaxNode::Option(word));
                }
                word => current.push(SyntaxNode::Value(word)),
            }
        }
        all.push(current);
        (all, repeats)
    }
}

fn parse(syntax: &'static str) -> SyntaxNode {
    SyntaxNode::OneOf(SyntaxParser::new(syntax).alternatives().0)
}

/// Returns the option keywords in a command's syntax.
pub fn options(spec: &CommandSpec<Handler>) -> BTreeSet<&'static str> {
    let tokens = SyntaxParser::new(spec.syntax).0;
    tokens.filter(|token| token.bytes().all(|byte| byte.is_ascii_uppercase())).collect()
}

/// Generates a sentence. It is usually valid, but sometimes has two mutually exclusive options.
pub(crate) fn sentence(rng: &mut GeneratorRng<'_>, syntax: &'static str) -> Vec<Slot> {
    let mut slots = Vec::new();
    let length = if rng.one_in(12) { Length::Long } else { Length::Short };
    expand(rng, &parse(syntax), length, &mut slots);
    slots
}

/// Generates a sentence in which every repeatable part occurs `times` extra times.
pub(crate) fn repeating_sentence(
    rng: &mut GeneratorRng<'_>,
    syntax: &'static str,
    times: usize,
) -> Vec<Slot> {
    let mut slots = Vec::new();
    expand(rng, &parse(syntax), Length::Repeated(times), &mut slots);
    slots
}

/// How many times the repeatable parts of a sentence occur.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Length {
    Short,
    Long,
    Repeated(usize),
}

fn expand(rng: &mut GeneratorRng<'_>, node: &SyntaxNode, length: Length, slots: &mut Vec<Slot>) {
    match node {
        SyntaxNode::Option(word) => slots.push(Slot::Option(word)),
        SyntaxNode::Value(word) => slots.push(Slot::Value(word)),
        SyntaxNode::OneOf(alternatives) => expand_one_of(rng, alternatives, length, slots),
        SyntaxNode::Optional(alternatives) => {
            if rng.one_in(2) {
                expand_one_of(rng, alternatives, length, slots);
            }
            if rng.one_in(10) {
                expand_one_of(rng, alternatives, length, slots);
            }
        }
        SyntaxNode::Repeated(nodes) => {
            // Long lists of bare keys are unrealistic, so a key is repeated many times only if it
            // comes with a value.
            let (times, inner) = match length {
                Length::Repeated(times) => (times, Length::Short),
                Length::Long if nodes != &[SyntaxNode::Value("key")] => {
                    (rng.below(LONG_REPEATS_MAX), length)
                }
                Length::Long | Length::Short => (rng.below(4), Length::Short),
            };
            for _ in 0..times {
                expand_sequence(rng, nodes, inner, slots);
            }
        }
    }
}

fn expand_one_of(
    rng: &mut GeneratorRng<'_>,
    alternatives: &[Vec<SyntaxNode>],
    length: Length,
    slots: &mut Vec<Slot>,
) {
    let chosen = &alternatives[rng.below(alternatives.len())];
    expand_sequence(rng, chosen, length, slots);
}

/// Expands a sequence in order, except that adjacent options may be reordered.
fn expand_sequence(
    rng: &mut GeneratorRng<'_>,
    nodes: &[SyntaxNode],
    length: Length,
    slots: &mut Vec<Slot>,
) {
    let mut ordered: Vec<&SyntaxNode> = nodes.iter().collect();
    for options in ordered.chunk_by_mut(|one, other| is_reorderable(one) && is_reorderable(other)) {
        let count = options.len();
        options.rotate_left(rng.below(count));
    }
    for node in ordered {
        expand(rng, node, length, slots);
    }
}

/// Returns whether the node is an option that may appear in any order among other options.
fn is_reorderable(node: &SyntaxNode) -> bool {
    let SyntaxNode::Optional(alternatives) = node else { return false };
    alternatives.iter().all(|nodes| matches!(nodes.first(), Some(SyntaxNode::Option(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_brackets_alternatives_and_repetitions() {
        let SyntaxNode::OneOf(mut all) =
            parse("key [NX | EX seconds] <LEFT | RIGHT> member [member ...]")
        else {
            panic!("the root is not a list of alternatives");
        };
        let (value, option) = (SyntaxNode::Value, SyntaxNode::Option);
        assert_eq!(
            all.pop().expect("there is one alternative"),
            [
                value("key"),
                SyntaxNode::Optional(vec![
                    vec![option("NX")],
                    vec![option("EX"), value("seconds")]
                ]),
                SyntaxNode::OneOf(vec![vec![option("LEFT")], vec![option("RIGHT")]]),
                value("member"),
                SyntaxNode::Repeated(vec![value("member")]),
            ]
        );
    }
}
