//! What a command takes, and what is left of it behind the words that were typed. It is read from what `COMMAND DOCS` answers, or from the
//! notation of Redis's documentation: `key [NX | XX] [EX seconds]`.

use steadfast_server::resp::Frame;

/// Arguments of a command.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Syntax {
    /// A word that is typed as it is.
    Token(String),
    /// A value by its name, and whether it is a number.
    Value(String, bool),
    Sequence(Vec<Self>),
    OneOf(Vec<Self>),
    Optional(Box<Self>),
    /// The same again, as often as one likes.
    Repeated(Box<Self>),
}

impl Syntax {
    /// Of a command that takes nothing.
    pub(super) fn nothing() -> Self {
        Self::Sequence(Vec::new())
    }

    fn is_nothing(&self) -> bool {
        matches!(self, Self::Sequence(parts) if parts.is_empty())
    }

    /// As people read it.
    pub(super) fn shown(&self) -> String {
        let join =
            |parts: &[Self], mark| parts.iter().map(Self::shown).collect::<Vec<_>>().join(mark);
        match self {
            Self::Token(text) if text.is_empty() => "\"\"".to_owned(),
            Self::Token(text) | Self::Value(text, _) => text.clone(),
            Self::Sequence(parts) => join(parts, " "),
            Self::OneOf(parts) => join(parts, "|"),
            Self::Optional(inner) => format!("[{}]", inner.shown()),
            Self::Repeated(inner) => format!("[{} ...]", inner.shown()),
        }
    }

    /// What is left behind these words; none if they do not fit.
    pub(super) fn behind(&self, words: &[Vec<u8>]) -> Option<Self> {
        words.iter().try_fold(self.clone(), |left, word| left.after(word))
    }

    fn after(&self, word: &[u8]) -> Option<Self> {
        match self {
            Self::Token(text) => text.as_bytes().eq_ignore_ascii_case(word).then(Self::nothing),
            Self::Value(_, is_number) => {
                let is_one = || std::str::from_utf8(word).is_ok_and(|it| it.parse::<f64>().is_ok());
                (!is_number || is_one()).then(Self::nothing)
            }
            Self::OneOf(parts) => parts.iter().find_map(|part| part.after(word)),
            Self::Optional(inner) => inner.after(word),
            Self::Repeated(inner) => {
                let left = inner.after(word)?;
                Some(Self::Sequence([left, self.clone()].into_iter().flat_map(flat).collect()))
            }
            Self::Sequence(parts) => Self::after_part(parts, word),
        }
    }

    /// Options that stand beside each other come in any order: what was passed over may follow, until something comes that must.
    fn after_part(parts: &[Self], word: &[u8]) -> Option<Self> {
        for (at, part) in parts.iter().enumerate() {
            let can_miss = matches!(part, Self::Optional(_) | Self::Repeated(_));
            let Some(left) = part.after(word) else {
                if can_miss {
                    continue;
                }
                return None;
            };
            let passed = parts.iter().take(at).filter(|part| matches!(part, Self::Optional(_)));
            let passed: Vec<Self> = if can_miss { passed.cloned().collect() } else { Vec::new() };
            let rest = parts.iter().skip(at + 1).cloned();
            return Some(Self::Sequence(flat(left).chain(passed).chain(rest).collect()));
        }
        None
    }

    /// The `arguments` of `COMMAND DOCS`.
    pub(super) fn of_docs(arguments: Frame) -> Self {
        let mut arguments: Vec<Argument> =
            arguments.into_elements().into_iter().map(Argument::of).collect();
        // A node of ours tells the words of the notation.
        if arguments.iter().any(|it| it.name.contains(['[', ']', '<', '>', '|'])) {
            let words: Vec<String> = arguments.into_iter().map(|it| it.name).collect();
            return Self::of_notation(&words.join(" "));
        }
        Self::Sequence(arguments.drain(..).map(Argument::syntax).collect())
    }

    /// The notation of the documentation.
    pub(super) fn of_notation(text: &str) -> Self {
        let mut spaced = String::new();
        for letter in text.chars() {
            match letter {
                '[' | ']' | '<' | '>' | '|' => spaced.extend([' ', letter, ' ']),
                other => spaced.push(other),
            }
        }
        Self::choice(&mut spaced.split_whitespace())
    }

    /// Up to the closing bracket.
    fn choice<'a>(words: &mut impl Iterator<Item = &'a str>) -> Self {
        let (mut choices, mut parts) = (Vec::new(), Vec::new());
        while let Some(word) = words.next() {
            match word {
                "[" => {
                    let inner = Self::choice(words);
                    parts.push(match inner {
                        Self::Repeated(_) => inner,
                        _ => Self::Optional(Box::new(inner)),
                    });
                }
                "<" => parts.push(Self::choice(words)),
                "]" | ">" => break,
                "|" => choices.push(Self::Sequence(std::mem::take(&mut parts))),
                "..." => parts = vec![Self::Repeated(Box::new(Self::single(parts)))],
                word if word.chars().any(char::is_lowercase) => {
                    parts.push(Self::Value(word.to_owned(), false));
                }
                word => parts.push(Self::Token(word.to_owned())),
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

/// The parts of a sequence, or the thing itself.
fn flat(syntax: Syntax) -> impl Iterator<Item = Syntax> {
    let parts = match syntax {
        nothing if nothing.is_nothing() => Vec::new(),
        Syntax::Sequence(parts) => parts,
        other => vec![other],
    };
    parts.into_iter()
}

/// One of the `arguments` of `COMMAND DOCS`.
#[derive(Default)]
struct Argument {
    /// What people call it.
    name: String,
    token: Option<String>,
    kind: String,
    inner: Vec<Self>,
    is_optional: bool,
    is_multiple: bool,
    repeats_token: bool,
}

impl Argument {
    fn of(map: Frame) -> Self {
        let mut own = Self::default();
        let text = |answer: &Frame| {
            String::from_utf8_lossy(answer.text().unwrap_or_default()).into_owned()
        };
        let mut fields = map.into_elements().into_iter();
        while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
            match &*text(&name) {
                "name" if own.name.is_empty() => own.name = text(&value),
                "display_text" | "display" => own.name = text(&value),
                "token" => own.token = Some(text(&value)),
                "type" => own.kind = text(&value),
                "arguments" => {
                    own.inner = value.into_elements().into_iter().map(Self::of).collect();
                }
                "flags" => {
                    let flags: Vec<String> = value.into_elements().iter().map(text).collect();
                    let has = |flag: &str| flags.iter().any(|own| own == flag);
                    own.is_optional = has("optional");
                    own.is_multiple = has("multiple");
                    own.repeats_token = has("multiple_token");
                }
                _ => {}
            }
        }
        own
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
        let own = Syntax::single(parts);
        if self.is_optional { Syntax::Optional(Box::new(own)) } else { own }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hints get shorter with each word, options may come in any order, and what is half typed shows first.
    #[test]
    fn what_is_left_is_hinted() {
        let set = Syntax::of_notation("key value [NX | XX] [GET] [EX seconds | KEEPTTL]");
        let left = |syntax: &Syntax, line: &str| {
            let words: Vec<_> =
                line.split_whitespace().map(|word| word.as_bytes().into()).collect();
            syntax.behind(&words).map(|left| left.shown())
        };
        assert_eq!(set.shown(), "key value [NX|XX] [GET] [EX seconds|KEEPTTL]");
        let cases = [
            ("k", "value [NX|XX] [GET] [EX seconds|KEEPTTL]"),
            ("k v ex", "seconds [NX|XX] [GET]"),
            ("k v ex 5 xx", "[GET]"),
        ];
        for (line, expected) in cases {
            assert_eq!(left(&set, line).as_deref(), Some(expected), "{line}");
        }
        assert_eq!(left(&set, "k v what"), None);
        let mset = Syntax::of_notation("key value [key value ...]");
        assert_eq!(left(&mset, "a").as_deref(), Some("value [key value ...]"));
        assert_eq!(left(&mset, "a b c").as_deref(), Some("value [key value ...]"));
        let pushed = Syntax::of_notation("key <BEFORE | AFTER> pivot element");
        assert_eq!(left(&pushed, "k").as_deref(), Some("BEFORE|AFTER pivot element"));
        assert_eq!(left(&pushed, "k after").as_deref(), Some("pivot element"));
    }

    /// Brackets that do not match are no reason to fail.
    #[test]
    fn any_notation_is_read() {
        for text in ["", "]", "[", "[[a", "| |", "... ...", "a ]]] b <"] {
            let _ = Syntax::of_notation(text).shown();
        }
    }
}
