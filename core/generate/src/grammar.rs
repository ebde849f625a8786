//! Generates random sentences from the syntax strings in the command table.

use std::collections::BTreeSet;

use steadfast_core::spec::CommandSpec;
use steadfast_core::spec::syntax::{Argument, Body, Repetition};
use steadfast_core::txn::Handler;

use crate::GeneratorRng;

/// The limit on repetitions in a long command.
const LONG_REPEATS_MAX: usize = 300;

/// One argument of a sentence: a keyword or a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// A literal keyword.
    Option(&'static str),
    /// A placeholder for a value, such as `key`.
    Value(&'static str),
}

/// Returns whether a token is a word. A symbol such as `*` is generated like a placeholder, because
/// it does not suit every key.
fn is_keyword(token: &str) -> bool {
    token.starts_with(char::is_uppercase)
}

/// Returns the option keywords in a command's syntax.
pub fn options(spec: &CommandSpec<Handler>) -> BTreeSet<&'static str> {
    let (mut keywords, mut pending) = (BTreeSet::new(), Argument::parse_all(spec.syntax));
    while let Some(argument) = pending.pop() {
        keywords.extend(argument.token().filter(|token| is_keyword(token)));
        pending.extend_from_slice(argument.children());
    }
    keywords
}

/// Generates a sentence. It is usually valid, but sometimes has two mutually exclusive options.
pub(crate) fn sentence(rng: &mut GeneratorRng<'_>, syntax: &'static str) -> Vec<Slot> {
    let mut slots = Vec::new();
    let length = if rng.one_in(12) { Length::Long } else { Length::Short };
    expand_sequence(rng, &Argument::parse_all(syntax), length, &mut slots);
    slots
}

/// Generates a sentence in which every repeatable part occurs `times` extra times.
pub(crate) fn repeating_sentence(
    rng: &mut GeneratorRng<'_>,
    syntax: &'static str,
    times: usize,
) -> Vec<Slot> {
    let mut slots = Vec::new();
    expand_sequence(rng, &Argument::parse_all(syntax), Length::Repeated(times), &mut slots);
    slots
}

/// How many times the repeatable parts of a sentence occur.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Length {
    Short,
    Long,
    Repeated(usize),
}

fn expand(rng: &mut GeneratorRng<'_>, node: &Argument, length: Length, slots: &mut Vec<Slot>) {
    if !node.is_optional() || rng.one_in(2) {
        expand_present(rng, node, length, slots);
    }
    if node.is_optional() && rng.one_in(10) {
        expand_present(rng, node, length, slots);
    }
}

/// Expands an argument that is not omitted, with its repetitions.
fn expand_present(
    rng: &mut GeneratorRng<'_>,
    node: &Argument,
    length: Length,
    slots: &mut Vec<Slot>,
) {
    let token =
        node.token().map(|it| if is_keyword(it) { Slot::Option(it) } else { Slot::Value(it) });
    slots.extend(token);
    expand_body(rng, node.body(), length, slots);
    let times = match length {
        _ if node.repetition() == Repetition::None => 0,
        Length::Repeated(times) => times,
        // Long lists of bare keys are unrealistic, so a key is repeated many times only if it comes
        // with a value.
        Length::Long if *node.body() != Body::Value("key") => rng.below(LONG_REPEATS_MAX),
        Length::Long | Length::Short => rng.below(4),
    };
    for _ in 0..times {
        slots.extend(token.filter(|_| node.repetition() == Repetition::TokenAndBody));
        expand_body(rng, node.body(), Length::Short, slots);
    }
}

fn expand_body(rng: &mut GeneratorRng<'_>, body: &Body, length: Length, slots: &mut Vec<Slot>) {
    match body {
        Body::Empty => {}
        Body::Value(name) => slots.push(Slot::Value(name)),
        Body::OneOf(choices) => {
            let chosen = &choices[rng.below(choices.len())];
            expand(rng, chosen, length, slots);
        }
        Body::Block(nodes) => expand_sequence(rng, nodes, length, slots),
    }
}

/// Expands a sequence in order, except that adjacent options may be reordered.
fn expand_sequence(
    rng: &mut GeneratorRng<'_>,
    nodes: &[Argument],
    length: Length,
    slots: &mut Vec<Slot>,
) {
    let mut ordered: Vec<&Argument> = nodes.iter().collect();
    for options in ordered.chunk_by_mut(|one, other| is_reorderable(one) && is_reorderable(other)) {
        let count = options.len();
        options.rotate_left(rng.below(count));
    }
    for node in ordered {
        expand(rng, node, length, slots);
    }
}

/// Returns whether the node is an option that may appear in any order among other options.
fn is_reorderable(node: &Argument) -> bool {
    node.is_optional() && starts_with_keyword(node)
}

fn starts_with_keyword(node: &Argument) -> bool {
    match (node.token(), node.body()) {
        (Some(token), _) => is_keyword(token),
        (None, Body::OneOf(choices)) => choices.iter().all(starts_with_keyword),
        (None, _) => node.children().first().and_then(Argument::token).is_some_and(is_keyword),
    }
}
