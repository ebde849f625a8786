//! The argument trees of `COMMAND DOCS`, from which tools make hints. The structure comes from the
//! syntax of a command, and the type of a value from the name of its placeholder.

use steadfast_core::base::reply::Reply;
use steadfast_core::spec::syntax::{Argument, Body, Repetition};
use steadfast_core::spec::{CommandSpec, Keys};

use super::key_specs::key_specs;
use super::replies::integer;

/// Each type with its placeholders. All other placeholders are strings.
const TYPES: [(&str, &str); 5] = [
    ("key", "destination destkey dst key key1 key2 newkey source sourcekey src"),
    (
        "integer",
        "bit bits client-id count count-per-period cursor db decrement destination-db dialect \
         digest dimensions end entries-added entries-read exactly excess frequency increment index \
         index1 index2 integer len limit max-burst maxage milliseconds min-idle-time min-match-len \
         ms nargs num num-matches numfields numids numkeys numlocal numreplicas offset period port \
         protover quantity rank seconds slop slot start stop token ttl version weight",
    ),
    ("double", "float height latitude longitude max min number radius score timeout width"),
    ("pattern", "pattern"),
    ("unix-time", "unix-time-milliseconds unix-time-seconds"),
];

/// Exceptions to [`TYPES`]: a type, its placeholders, and the prefixes of the command names.
const EXCEPTIONS: [(&str, &str, &str); 10] = [
    ("double", "increment weight", "FT. HINCRBYFLOAT INCRBYFLOAT"),
    ("integer", "number", "ONCE"),
    ("integer", "rate", "HOTKEYS"),
    ("integer", "timeout", "CLIENT|PAUSE FT. WAIT"),
    ("integer", "value", "BITFIELD SETBIT"),
    ("string", "index", "FT."),
    ("string", "max min", "ZLEXCOUNT ZRANGEBYLEX ZRANGESTORE ZREMRANGEBYLEX ZREVRANGEBYLEX"),
    ("string", "min-idle-time", "XAUTOCLAIM XCLAIM"),
    ("string", "start end", "XAUTOCLAIM XPENDING XRANGE XREVRANGE"),
    ("string", "start stop", "ZRANGE"),
];

/// Returns the `arguments` field of a command's documentation.
pub(super) fn argument_docs(spec: &CommandSpec<()>) -> Reply<'static> {
    let last_key_spec = key_specs(spec.keys).len().saturating_sub(1);
    ArgumentDocs { spec, next_key_spec: 0, last_key_spec }.list(&Argument::parse_all(spec.syntax))
}

/// Describes the arguments of one command, from left to right.
struct ArgumentDocs<'a> {
    spec: &'a CommandSpec<()>,
    next_key_spec: usize,
    last_key_spec: usize,
}

impl ArgumentDocs<'_> {
    fn list(&mut self, arguments: &[Argument]) -> Reply<'static> {
        Reply::Array(arguments.iter().map(|argument| self.describe(argument)).collect())
    }

    fn describe(&mut self, argument: &Argument) -> Reply<'static> {
        let text = |text: &'static str| Reply::bulk(text.as_bytes());
        let (name, children) = (Reply::bulk_owned(name(argument)), argument.children());
        let (kind, display_text) = match argument.body() {
            Body::Empty => ("pure-token", Some(name.clone())),
            Body::Value(placeholder) => (self.value_type(placeholder), Some(text(placeholder))),
            Body::OneOf(_) => ("oneof", None),
            Body::Block(_) => ("block", None),
        };
        let flags = [
            argument.is_optional().then_some("optional"),
            (argument.repetition() != Repetition::None).then_some("multiple"),
            (argument.repetition() == Repetition::TokenAndBody).then_some("multiple_token"),
        ];
        let flags: Vec<_> = flags.into_iter().flatten().map(Reply::status).collect();
        let fields = [
            ("name", Some(name)),
            ("type", Some(text(kind))),
            ("display_text", display_text),
            ("key_spec_index", self.key_spec_index(kind).map(integer)),
            ("token", argument.token().map(text)),
            ("flags", (!flags.is_empty()).then_some(Reply::Set(flags))),
            ("arguments", (!children.is_empty()).then(|| self.list(children))),
        ];
        Reply::Map(fields.into_iter().filter_map(|(key, it)| Some((text(key), it?))).collect())
    }

    fn value_type(&self, placeholder: &str) -> &'static str {
        let exceptions = EXCEPTIONS.into_iter().filter_map(|(kind, names, prefixes)| {
            prefixes.split(' ').any(|it| self.spec.name.starts_with(it)).then_some((kind, names))
        });
        exceptions
            .chain(TYPES)
            .find(|(_, names)| names.split(' ').any(|name| name == placeholder))
            // An argument of the type `key` must refer to a key specification.
            .filter(|(kind, _)| *kind != "key" || !self.spec.keys.is_none())
            .map_or("string", |(kind, _)| kind)
    }

    /// Returns the key specification that covers the next argument, whose type is `kind`.
    fn key_spec_index(&mut self, kind: &str) -> Option<usize> {
        let index = match (kind, self.spec.keys) {
            ("key", _) => self.next_key_spec.min(self.last_key_spec),
            ("pattern", Keys::Sort | Keys::SortReadOnly) => 1,
            _ => return None,
        };
        self.next_key_spec = index + 1;
        Some(index)
    }
}

/// Names an argument after its placeholder, its token or its children.
fn name(argument: &Argument) -> String {
    match (argument.body(), argument.token()) {
        (Body::Value(placeholder), _) => (*placeholder).to_owned(),
        (_, Some(token)) => token.to_ascii_lowercase(),
        (_, None) => argument.children().iter().map(name).collect::<Vec<_>>().join("-"),
    }
}
