//! The syntax of the command table as a grammar, `key [NX | XX] [COUNT count] <LEFT | RIGHT> member [member ...]`, and sentences of it.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::SplitWhitespace;

use steadfast_core::spec::CommandSpec;
use steadfast_core::txn::Handler;

use crate::Dice;

/// Times that what may come again comes at most in a long command.
const LONG: usize = 300;

/// A part of a syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    /// A word that stands for itself, in capitals.
    Option(&'static str),
    /// What a value is.
    Value(&'static str),
    /// One of these, or none.
    Maybe(Vec<Vec<Self>>),
    /// One of these.
    One(Vec<Vec<Self>>),
    /// Any number of times.
    Again(Vec<Self>),
}

/// A place in a sentence: a word, or what value stands there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// A word that stands for itself.
    Option(&'static str),
    /// What a value is.
    Value(&'static str),
}

/// Words of a syntax; brackets stand by themselves.
struct Reader(Peekable<std::vec::IntoIter<&'static str>>);

impl Reader {
    fn new(syntax: &'static str) -> Self {
        let mut tokens = Vec::new();
        let words: SplitWhitespace<'static> = syntax.split_whitespace();
        for mut word in words {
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

    /// Alternatives up to a closing bracket or the end, and whether they may come again.
    fn alternatives(&mut self) -> (Vec<Vec<Part>>, bool) {
        let (mut all, mut now, mut again) = (Vec::new(), Vec::new(), false);
        while let Some(token) = self.0.next() {
            match token {
                "]" | ">" => break,
                "|" => all.push(std::mem::take(&mut now)),
                "..." => again = true,
                "[" => now.push(match self.alternatives() {
                    (alternatives, true) => Part::Again(alternatives.concat()),
                    (alternatives, false) => Part::Maybe(alternatives),
                }),
                "<" => now.push(Part::One(self.alternatives().0)),
                word if word.bytes().all(|byte| byte.is_ascii_uppercase()) => {
                    now.push(Part::Option(word));
                }
                word => now.push(Part::Value(word)),
            }
        }
        all.push(now);
        (all, again)
    }
}

fn parse(syntax: &'static str) -> Part {
    Part::One(Reader::new(syntax).alternatives().0)
}

/// The options of a command: the words of its syntax that stand for themselves.
pub fn options(spec: &CommandSpec<Handler>) -> BTreeSet<&'static str> {
    let tokens = Reader::new(spec.syntax).0;
    tokens.filter(|token| token.bytes().all(|byte| byte.is_ascii_uppercase())).collect()
}

/// A sentence: mostly one that the syntax allows, now and then one with two options that exclude each other.
pub(crate) fn sentence(dice: &mut Dice<'_>, syntax: &'static str) -> Vec<Slot> {
    let mut slots = Vec::new();
    let length = if dice.one_in(12) { Length::Long } else { Length::Short };
    expand(dice, &parse(syntax), length, &mut slots);
    slots
}

/// A sentence in which every part that may be repeated occurs `times` more.
pub(crate) fn repeating_sentence(
    dice: &mut Dice<'_>,
    syntax: &'static str,
    times: usize,
) -> Vec<Slot> {
    let mut slots = Vec::new();
    expand(dice, &parse(syntax), Length::Repeated(times), &mut slots);
    slots
}

/// How often the parts of a sentence occur that may be repeated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Length {
    Short,
    Long,
    Repeated(usize),
}

fn expand(dice: &mut Dice<'_>, part: &Part, length: Length, slots: &mut Vec<Slot>) {
    match part {
        Part::Option(word) => slots.push(Slot::Option(word)),
        Part::Value(word) => slots.push(Slot::Value(word)),
        Part::One(alternatives) => one_of(dice, alternatives, length, slots),
        Part::Maybe(alternatives) => {
            if dice.one_in(2) {
                one_of(dice, alternatives, length, slots);
            }
            if dice.one_in(10) {
                one_of(dice, alternatives, length, slots);
            }
        }
        Part::Again(parts) => {
            // Nobody names a hundred keys, but where each has a value.
            let (times, inner) = match length {
                Length::Repeated(times) => (times, Length::Short),
                Length::Long if parts != &[Part::Value("key")] => (dice.below(LONG), length),
                Length::Long | Length::Short => (dice.below(4), Length::Short),
            };
            for _ in 0..times {
                all(dice, parts, inner, slots);
            }
        }
    }
}

fn one_of(dice: &mut Dice<'_>, alternatives: &[Vec<Part>], length: Length, slots: &mut Vec<Slot>) {
    let chosen = alternatives.get(dice.below(alternatives.len()));
    all(dice, chosen.expect("a syntax has an alternative at least"), length, slots);
}

/// Parts in their order, but that options which follow each other may trade places.
fn all(dice: &mut Dice<'_>, parts: &[Part], length: Length, slots: &mut Vec<Slot>) {
    let mut parts: Vec<&Part> = parts.iter().collect();
    for options in parts.chunk_by_mut(|one, other| is_free(one) && is_free(other)) {
        let count = options.len();
        options.rotate_left(dice.below(count));
    }
    for part in parts {
        expand(dice, part, length, slots);
    }
}

/// Whether it is an option that may stand anywhere among others.
fn is_free(part: &Part) -> bool {
    let Part::Maybe(alternatives) = part else { return false };
    alternatives.iter().all(|parts| matches!(parts.first(), Some(Part::Option(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Brackets, alternatives and repetitions are read as Redis means them.
    #[test]
    fn a_syntax_is_read() {
        let Part::One(mut all) = parse("key [NX | EX seconds] <LEFT | RIGHT> member [member ...]")
        else {
            panic!("it is one sentence");
        };
        let (value, option) = (Part::Value, Part::Option);
        assert_eq!(
            all.pop().expect("it has one"),
            [
                value("key"),
                Part::Maybe(vec![vec![option("NX")], vec![option("EX"), value("seconds")]]),
                Part::One(vec![vec![option("LEFT")], vec![option("RIGHT")]]),
                value("member"),
                Part::Again(vec![value("member")]),
            ]
        );
    }
}
