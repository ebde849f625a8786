//! Command syntax, used to hint at the arguments that remain to be typed. It is parsed from
//! `COMMAND DOCS`, or from the notation of the Redis documentation: `key [NX | XX] [EX seconds]`.

use steadfast_server::resp::Frame;

/// The grammar of a command's arguments.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Syntax {
    /// A literal keyword.
    Token(String),
    /// `(name, is_number)`: an argument supplied by the user.
    Value(String, bool),
    Sequence(Vec<Self>),
    OneOf(Vec<Self>),
    Optional(Box<Self>),
    /// Zero or more repetitions.
    Repeated(Box<Self>),
}

impl Syntax {
    /// Returns the syntax of a command without arguments.
    pub(super) fn empty() -> Self {
        Self::Sequence(Vec::new())
    }

    /// Formats the syntax for display.
    pub(super) fn to_notation(&self) -> String {
        let join = |parts: &[Self], mark| {
            parts.iter().map(Self::to_notation).collect::<Vec<_>>().join(mark)
        };
        match self {
            Self::Token(text) if text.is_empty() => "\"\"".to_owned(),
            Self::Token(text) | Self::Value(text, _) => text.clone(),
            Self::Sequence(parts) => join(parts, " "),
            Self::OneOf(parts) => join(parts, "|"),
            Self::Optional(inner) => format!("[{}]", inner.to_notation()),
            Self::Repeated(inner) => format!("[{} ...]", inner.to_notation()),
        }
    }

    /// Returns the syntax that remains after these arguments, or `None` if they do not match.
    pub(super) fn remaining_after(&self, tokens: &[Vec<u8>]) -> Option<Self> {
        tokens.iter().try_fold(self.clone(), |remaining, token| remaining.after(token))
    }

    fn after(&self, token: &[u8]) -> Option<Self> {
        match self {
            Self::Token(text) => text.as_bytes().eq_ignore_ascii_case(token).then(Self::empty),
            Self::Value(_, is_number) => {
                let parses_as_number =
                    || std::str::from_utf8(token).is_ok_and(|it| it.parse::<f64>().is_ok());
                (!is_number || parses_as_number()).then(Self::empty)
            }
            Self::OneOf(parts) => parts.iter().find_map(|part| part.after(token)),
            Self::Optional(inner) => inner.after(token),
            Self::Repeated(inner) => {
                let remaining = inner.after(token)?;
                Some(Self::Sequence(
                    [remaining, self.clone()].into_iter().flat_map(flatten).collect(),
                ))
            }
            Self::Sequence(parts) => Self::after_part(parts, token),
        }
    }

    /// Matches one argument against a sequence. Adjacent optional parts may appear in any order, so
    /// a skipped optional part remains available until a required part matches.
    fn after_part(parts: &[Self], token: &[u8]) -> Option<Self> {
        for (at, part) in parts.iter().enumerate() {
            let is_optional = matches!(part, Self::Optional(_) | Self::Repeated(_));
            let Some(remaining) = part.after(token) else {
                if is_optional {
                    continue;
                }
                return None;
            };
            let skipped = parts.iter().take(at).filter(|part| matches!(part, Self::Optional(_)));
            let passed: Vec<Self> =
                if is_optional { skipped.cloned().collect() } else { Vec::new() };
            let rest = parts.iter().skip(at + 1).cloned();
            return Some(Self::Sequence(flatten(remaining).chain(passed).chain(rest).collect()));
        }
        None
    }

    /// Parses the `arguments` field of `COMMAND DOCS`.
    pub(super) fn from_docs(arguments: Frame) -> Self {
        let arguments: Vec<Argument> =
            arguments.into_elements().into_iter().map(Argument::from_reply).collect();
        // Steadfast splits the syntax notation into tokens and returns each token as an argument
        // name. Reassemble the notation and parse it.
        if arguments.iter().any(|it| it.name.contains(['[', ']', '<', '>', '|'])) {
            let tokens: Vec<String> = arguments.into_iter().map(|it| it.name).collect();
            return Self::from_notation(&tokens.join(" "));
        }
        Self::Sequence(arguments.into_iter().map(Argument::syntax).collect())
    }

    /// Parses the notation of the Redis documentation.
    pub(super) fn from_notation(text: &str) -> Self {
        let mut spaced = String::new();
        for character in text.chars() {
            match character {
                '[' | ']' | '<' | '>' | '|' => spaced.extend([' ', character, ' ']),
                other => spaced.push(other),
            }
        }
        Self::parse_choice(&mut spaced.split_whitespace())
    }

    /// Parses alternatives up to the closing bracket.
    fn parse_choice<'a>(tokens: &mut impl Iterator<Item = &'a str>) -> Self {
        let (mut choices, mut parts) = (Vec::new(), Vec::new());
        while let Some(token) = tokens.next() {
            match token {
                "[" => {
                    let inner = Self::parse_choice(tokens);
                    parts.push(match inner {
                        Self::Repeated(_) => inner,
                        _ => Self::Optional(Box::new(inner)),
                    });
                }
                "<" => parts.push(Self::parse_choice(tokens)),
                "]" | ">" => break,
                "|" => choices.push(Self::Sequence(std::mem::take(&mut parts))),
                "..." => parts = vec![Self::Repeated(Box::new(Self::single(parts)))],
                token if token.chars().any(char::is_lowercase) => {
                    parts.push(Self::Value(token.to_owned(), false));
                }
                token => parts.push(Self::Token(token.to_owned())),
            }
        }
        if choices.is_empty() {
            return Self::single(parts);
        }
        choices.push(Self::Sequence(parts));
        Self::OneOf(choices)
    }

    fn single(mut parts: Vec<Self>) -> Self {
        match (parts.pop(), parts.is_empty()) {
            (Some(only), true) => only,
            (last, _) => Self::Sequence(parts.into_iter().chain(last).collect()),
        }
    }
}

/// Returns the parts of a sequence. If `syntax` is not a sequence, it is returned as the only part.
fn flatten(syntax: Syntax) -> impl Iterator<Item = Syntax> {
    let parts = match syntax {
        Syntax::Sequence(parts) => parts,
        other => vec![other],
    };
    parts.into_iter()
}

/// One element of the `arguments` field of `COMMAND DOCS`.
#[derive(Default)]
struct Argument {
    /// The display name.
    name: String,
    token: Option<String>,
    kind: String,
    inner: Vec<Self>,
    is_optional: bool,
    is_multiple: bool,
    repeats_token: bool,
}

impl Argument {
    fn from_reply(map: Frame) -> Self {
        let mut argument = Self::default();
        let mut fields = map.into_elements().into_iter();
        while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
            match &*name.lossy_text() {
                "name" if argument.name.is_empty() => argument.name = value.lossy_text(),
                "display_text" | "display" => argument.name = value.lossy_text(),
                "token" => argument.token = Some(value.lossy_text()),
                "type" => argument.kind = value.lossy_text(),
                "arguments" => {
                    argument.inner =
                        value.into_elements().into_iter().map(Self::from_reply).collect();
                }
                "flags" => {
                    let flags: Vec<String> =
                        value.into_elements().iter().map(Frame::lossy_text).collect();
                    let has = |flag: &str| flags.iter().any(|candidate| candidate == flag);
                    argument.is_optional = has("optional");
                    argument.is_multiple = has("multiple");
                    argument.repeats_token = has("multiple_token");
                }
                _ => {}
            }
        }
        argument
    }

    fn syntax(self) -> Syntax {
        let inner = self.inner.into_iter().map(Self::syntax).collect();
        let body = match &*self.kind {
            "pure-token" => None,
            "oneof" => Some(Syntax::OneOf(inner)),
            "block" => Some(Syntax::Sequence(inner)),
            "integer" | "double" | "unix-time" => Some(Syntax::Value(self.name, true)),
            _ => Some(Syntax::Value(self.name, false)),
        };
        let token = self.token.map(Syntax::Token);
        let whole: Vec<Syntax> = token.into_iter().chain(body.clone()).collect();
        let mut parts = whole.clone();
        if self.is_multiple {
            let again = if self.repeats_token { whole } else { body.into_iter().collect() };
            parts.push(Syntax::Repeated(Box::new(Syntax::single(again))));
        }
        let argument = Syntax::single(parts);
        if self.is_optional { Syntax::Optional(Box::new(argument)) } else { argument }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_shows_the_remaining_arguments() {
        let set = Syntax::from_notation("key value [NX | XX] [GET] [EX seconds | KEEPTTL]");
        let remaining = |syntax: &Syntax, line: &str| {
            let tokens: Vec<_> =
                line.split_whitespace().map(|token| token.as_bytes().into()).collect();
            syntax.remaining_after(&tokens).map(|left| left.to_notation())
        };
        assert_eq!(set.to_notation(), "key value [NX|XX] [GET] [EX seconds|KEEPTTL]");
        let cases = [
            ("k", "value [NX|XX] [GET] [EX seconds|KEEPTTL]"),
            ("k v ex", "seconds [NX|XX] [GET]"),
            ("k v ex 5 xx", "[GET]"),
        ];
        for (line, expected) in cases {
            assert_eq!(remaining(&set, line).as_deref(), Some(expected), "{line}");
        }
        assert_eq!(remaining(&set, "k v what"), None);
        let mset = Syntax::from_notation("key value [key value ...]");
        assert_eq!(remaining(&mset, "a").as_deref(), Some("value [key value ...]"));
        assert_eq!(remaining(&mset, "a b c").as_deref(), Some("value [key value ...]"));
        let pushed = Syntax::from_notation("key <BEFORE | AFTER> pivot element");
        assert_eq!(remaining(&pushed, "k").as_deref(), Some("BEFORE|AFTER pivot element"));
        assert_eq!(remaining(&pushed, "k after").as_deref(), Some("pivot element"));
    }

    #[test]
    fn malformed_notation_does_not_panic() {
        for text in ["", "]", "[", "[[a", "| |", "... ...", "a ]]] b <"] {
            let _ = Syntax::from_notation(text).to_notation();
        }
    }
}
