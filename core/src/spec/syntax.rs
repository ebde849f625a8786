//! Parses the `syntax` of a table entry into the tree that `COMMAND DOCS` reports, and from which
//! tests generate random commands.
//!
//! | Notation | Meaning |
//! |---|---|
//! | `name` | A value. A word without lower-case letters is a token. |
//! | `[a b]`, `<a b>` | An optional and a required group |
//! | `[a \| b]`, `<a \| b>` | At most one, and exactly one, of the alternatives |
//! | `a b [a b ...]`, `<a b ...>` | One or more times |
//! | `[a b ...]` | Any number of times |
//! | `TOKEN a b`, `TOKEN <a \| b>` | A token introduces the required values or the choice after it |

use alloc::vec::Vec;
use core::mem::take;

/// A node of a command's argument tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    token: Option<&'static str>,
    body: Body,
    is_optional: bool,
    repetition: Repetition,
}

/// The part of an argument that follows its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// The argument is only a token.
    Empty,
    /// A placeholder, such as `key`.
    Value(&'static str),
    /// Exactly one of these arguments.
    OneOf(Vec<Argument>),
    /// All of these arguments.
    Block(Vec<Argument>),
}

/// Which part of an argument may occur more than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repetition {
    /// Nothing repeats.
    None,
    /// The body repeats, as in `WEIGHTS weight [weight ...]`.
    Body,
    /// The token and the body repeat, as in `GET pattern [GET pattern ...]`.
    TokenAndBody,
}

impl Argument {
    /// Returns the top-level arguments of a syntax string.
    pub fn parse_all(mut syntax: &'static str) -> Vec<Self> {
        parse_contents(&mut syntax).0
    }

    /// Returns the literal word that starts the argument.
    pub const fn token(&self) -> Option<&'static str> {
        self.token
    }

    /// Returns the part of the argument that follows its token.
    pub const fn body(&self) -> &Body {
        &self.body
    }

    /// Returns whether a call may omit the argument.
    pub const fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Returns the part of the argument that a call may repeat.
    pub const fn repetition(&self) -> Repetition {
        self.repetition
    }

    /// Returns the arguments inside a block or a choice.
    pub fn children(&self) -> &[Self] {
        match &self.body {
            Body::OneOf(children) | Body::Block(children) => children,
            Body::Empty | Body::Value(_) => &[],
        }
    }

    const fn new(body: Body) -> Self {
        Self { token: None, body, is_optional: false, repetition: Repetition::None }
    }

    /// Returns the only argument of a sequence, or else a block.
    fn group(mut sequence: Vec<Self>) -> Self {
        if sequence.len() == 1 { sequence.remove(0) } else { Self::new(Body::Block(sequence)) }
    }
}

/// Consumes a word or a bracket. Returns an empty string at the end.
fn next_word(rest: &mut &'static str) -> &'static str {
    let text = rest.trim_start();
    let length = text.find([' ', '[', ']', '<', '>']).map_or(text.len(), |at| at.max(1));
    *rest = &text[length..];
    &text[..length]
}

/// Parses arguments up to a closing bracket or the end. Also returns whether they end with `...`.
fn parse_contents(rest: &mut &'static str) -> (Vec<Argument>, bool) {
    let (mut choices, mut sequence, mut repeats) = (Vec::new(), Vec::new(), false);
    loop {
        match next_word(rest) {
            "" | "]" | ">" => break,
            "|" => choices.push(Argument::group(attach_tokens(take(&mut sequence)))),
            "..." => repeats = true,
            bracket @ ("[" | "<") => parse_group(rest, bracket == "[", &mut sequence),
            name if name.contains(char::is_lowercase) => {
                sequence.push(Argument::new(Body::Value(name)));
            }
            token => sequence.push(Argument { token: Some(token), ..Argument::new(Body::Empty) }),
        }
    }
    let sequence = attach_tokens(sequence);
    if choices.is_empty() {
        return (sequence, repeats);
    }
    choices.push(Argument::group(sequence));
    (alloc::vec![Argument::new(Body::OneOf(choices))], repeats)
}

/// Parses a group after its opening bracket, and appends it to `sequence`. A group that repeats the
/// end of `sequence` replaces that end.
fn parse_group(rest: &mut &'static str, is_optional: bool, sequence: &mut Vec<Argument>) {
    let (contents, repeats) = parse_contents(rest);
    let first_occurrence =
        (0..sequence.len()).find(|at| repeats && attach_tokens(sequence[*at..].into()) == contents);
    let mut group = Argument::group(contents);
    match first_occurrence {
        Some(at) => sequence.truncate(at),
        None => group.is_optional |= is_optional,
    }
    if repeats {
        group.repetition = group.token.map_or(Repetition::Body, |_| Repetition::TokenAndBody);
    }
    sequence.push(group);
}

/// Joins each required token with the arguments that it introduces.
fn attach_tokens(sequence: Vec<Argument>) -> Vec<Argument> {
    let is_operand = |it: &Argument| it.token.is_none() && !it.is_optional;
    let is_value = |it: &Argument| is_operand(it) && !matches!(it.body, Body::OneOf(_));
    let (mut joined, mut rest) = (Vec::new(), sequence.into_iter().peekable());
    while let Some(mut argument) = rest.next() {
        if argument.body == Body::Empty
            && !argument.is_optional
            && let Some(first) = rest.next_if(is_operand)
        {
            let takes_more = is_value(&first);
            let more = core::iter::from_fn(|| rest.next_if(|it| takes_more && is_value(it)));
            let operands = core::iter::once(first).chain(more).collect();
            argument = Argument { token: argument.token, ..Argument::group(operands) };
        }
        joined.push(argument);
    }
    joined
}
