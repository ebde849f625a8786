//! INFO: this node in sections of `name:value` lines, in Redis's words and order. A section is a list of values before it is text, so that
//! whoever measures reads the same ones (`fields`). Where a word of Redis has no meaning here, its value is the one that monitoring takes
//! for healthy; those of its words that are left out stand in `tests/node/info.rs`, with the reason.

mod commands;
mod eviction;
mod memory;
mod node;
mod persistence;
mod stats;
pub(crate) mod topology;
mod view;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::fmt::{self, Write};

pub(crate) use memory::Memory;
pub(crate) use view::NodeView;

use crate::client::session::Session;
use crate::ports::Usage;

/// What a field says.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    /// A whole number.
    Int(i64),
    /// Another one, with so many digits behind the point.
    Float(f64, usize),
    /// Anything else.
    Text(String),
}

/// One line.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Field {
    /// Its name, as clients look for it.
    pub name: Cow<'static, str>,
    /// Its value.
    pub value: Value,
}

/// The fields of a section, in order.
#[derive(Debug, Default)]
pub(crate) struct Fields(Vec<Field>);

impl Fields {
    fn put(&mut self, name: impl Into<Cow<'static, str>>, value: impl Into<Value>) {
        self.0.push(Field { name: name.into(), value: value.into() });
    }

    /// A number of bytes, and the same for people, as Redis puts it behind many.
    fn put_bytes(&mut self, name: &'static str, bytes: u64) {
        self.put(name, bytes);
        self.put(format!("{name}_human"), human(bytes));
    }
}

macro_rules! ints {
    ($($int:ty)*) => {$(
        impl From<$int> for Value {
            fn from(number: $int) -> Self {
                Self::Int(number.into())
            }
        }
    )*};
}

ints! { bool u32 u16 i64 i32 }

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Self::from(number as u64)
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(number) => number.fmt(f),
            Self::Float(number, digits) => write!(f, "{number:.digits$}"),
            Self::Text(text) => f.write_str(text),
        }
    }
}

/// Bytes as Redis writes them for people.
fn human(bytes: u64) -> String {
    let mut unit = 1_u64 << 10;
    if bytes < unit {
        return format!("{bytes}B");
    }
    let mut units = "KMGTPE".chars();
    let mut name = units.next().expect("a u64 is less than 1024 exbibytes");
    while bytes / unit >= 1024 {
        unit <<= 10;
        name = units.next().expect("a u64 is less than 1024 exbibytes");
    }
    format!("{:.2}{name}", bytes as f64 / unit as f64)
}

/// What a section is made of: the node, and who asks, if a client does.
#[derive(Clone, Copy)]
struct Asked<'a> {
    node: NodeView<'a>,
    session: Option<&'a Session>,
    usage: &'a OnceCell<Usage>,
}

impl<'a> Asked<'a> {
    /// What the system says of the process, asked once for all sections.
    fn usage(&self) -> &'a Usage {
        self.usage.get_or_init(|| self.node.front.env.process().usage())
    }
}

/// When a section is told that is not asked for by its name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Told {
    Always,
    /// With `all` and `everything`.
    WithAll,
}

type Section = (&'static str, Told, fn(Asked<'_>, &mut Fields));

const SECTIONS: [Section; 14] = [
    ("Server", Told::Always, node::server),
    ("Clients", Told::Always, node::clients),
    ("Memory", Told::Always, memory::memory),
    ("Persistence", Told::Always, persistence::persistence),
    ("Stats", Told::Always, stats::stats),
    ("Replication", Told::Always, node::replication),
    ("CPU", Told::Always, node::cpu),
    ("Modules", Told::Always, |_, _| {}),
    ("Commandstats", Told::WithAll, commands::commandstats),
    ("Errorstats", Told::Always, commands::errorstats),
    ("Latencystats", Told::WithAll, commands::latencystats),
    ("Raft", Told::Always, node::raft),
    ("Cluster", Told::Always, node::cluster),
    ("Keyspace", Told::Always, stats::keyspace),
];

/// The sections asked for, or what is told without asking; each with its name and its fields.
pub(crate) fn fields(
    node: NodeView<'_>,
    session: Option<&Session>,
    names: &[&[u8]],
) -> Vec<(&'static str, Vec<Field>)> {
    let is_asked = |name: &str| names.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let all = is_asked("all") || is_asked("everything");
    let usual = names.is_empty() || is_asked("default");
    let usage = OnceCell::new();
    let wanted = SECTIONS
        .iter()
        .filter(|(name, told, _)| all || usual && *told == Told::Always || is_asked(name));
    wanted
        .map(|(name, _, make)| {
            let mut fields = Fields::default();
            make(Asked { node, session, usage: &usage }, &mut fields);
            (*name, fields.0)
        })
        .collect()
}

/// The same as text, as clients get it.
pub(crate) fn sections(node: NodeView<'_>, session: Option<&Session>, names: &[&[u8]]) -> String {
    let mut out = String::new();
    for (name, fields) in fields(node, session, names) {
        let separator = if out.is_empty() { "" } else { "\r\n" };
        let mut line = |text: fmt::Arguments<'_>| {
            out.write_fmt(text).expect("writing to a string does not fail");
        };
        line(format_args!("{separator}# {name}\r\n"));
        fields.iter().for_each(|field| line(format_args!("{}:{}\r\n", field.name, field.value)));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Amounts for people are those of Redis.
    #[test]
    fn bytes_for_people() {
        for (bytes, text) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.00K"),
            (916_360, "894.88K"),
            (12_259_328, "11.69M"),
            (25_324_937_216, "23.59G"),
            (u64::MAX, "16.00E"),
        ] {
            assert_eq!(human(bytes), text);
        }
    }
}
