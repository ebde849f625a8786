//! Command syntax, used to hint at the arguments that remain to be typed. It is parsed from
//! `COMMAND DOCS`.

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
        let arguments = arguments.into_elements().into_iter().map(Argument::from_reply);
        Self::Sequence(arguments.map(Argument::syntax).collect())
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
    use super::super::docs::CommandDocs;

    #[test]
    fn hint_shows_the_remaining_arguments() {
        let docs = CommandDocs::built_in();
        for (line, expected) in [
            ("expire", Some("key seconds [NX|XX|GT|LT]")),
            ("expire k soon", None),
            ("scan 0 count", Some("count [MATCH pattern] [TYPE type]")),
            ("scan 0 count 5 match x", Some("[TYPE type]")),
            ("set k v what", None),
            ("mset a", Some("value [key value ...]")),
            ("mset a b c", Some("value [key value ...]")),
            ("linsert k", Some("BEFORE|AFTER pivot element")),
            ("linsert k after", Some("pivot element")),
        ] {
            let args: Vec<_> = line.split(' ').map(|arg| arg.as_bytes().into()).collect();
            let syntax = &docs.find(&args).expect("the command exists").syntax;
            let hint = syntax.remaining_after(&args[1..]).map(|rest| rest.to_notation());
            assert_eq!(hint.as_deref(), expected, "{line}");
        }
    }
}
