//! The INFO command: sections of `name:value` lines, with Redis's names and order.
//!
//! A section is built as a list of values before it is formatted, so that the metrics can read the
//! same values (`fields`). A Redis field that has no meaning here gets the value that monitoring
//! tools treat as healthy. Omitted Redis fields are listed with their reasons in
//! `server/cli/tests/node/info.rs`.

mod commands;
pub(crate) mod health;
mod memory;
mod node;
mod persistence;
mod stats;
pub(crate) mod status;
pub(crate) mod topology;
mod view;

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::cell::OnceCell;
use std::fmt::{self, Write};

pub(crate) use memory::MemoryInfo;
pub(crate) use view::NodeView;

use crate::client::session::Session;
use crate::ports::ProcessUsage;

/// The value of an INFO field.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum InfoValue {
    /// An integer.
    Int(i64),
    /// A float and its number of decimal places.
    Float(f64, usize),
    /// A string.
    Text(String),
    /// Named parts, printed as `a=1,b=2`.
    Parts(Vec<(&'static str, Self)>),
}

/// One `name:value` line of INFO.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InfoField {
    /// The field name.
    pub name: Cow<'static, str>,
    /// The field value.
    pub value: InfoValue,
}

/// The fields of a section, in order.
#[derive(Debug, Default)]
pub(crate) struct SectionFields(Vec<InfoField>);

impl SectionFields {
    fn put(&mut self, name: impl Into<Cow<'static, str>>, value: impl Into<InfoValue>) {
        self.0.push(InfoField { name: name.into(), value: value.into() });
    }

    /// Adds a byte count and its `_human` variant, as Redis does.
    fn put_bytes(&mut self, name: &'static str, bytes: u64) {
        self.put(name, bytes);
        self.put([name, "_human"].concat(), human_bytes(bytes));
    }
}

macro_rules! ints {
    ($($int:ty)*) => {$(
        impl From<$int> for InfoValue {
            fn from(number: $int) -> Self {
                Self::Int(number.into())
            }
        }
    )*};
}

ints! { bool u32 u16 i64 i32 }

impl From<u64> for InfoValue {
    fn from(number: u64) -> Self {
        Self::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl From<usize> for InfoValue {
    fn from(number: usize) -> Self {
        Self::from(number as u64)
    }
}

impl From<String> for InfoValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for InfoValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl fmt::Display for InfoValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(number) => number.fmt(f),
            Self::Float(number, digits) => write!(f, "{number:.digits$}"),
            // A line break in a setting would add a field to INFO, and so a label to the metrics.
            Self::Text(text) if text.contains(['\r', '\n']) => {
                f.write_str(&text.replace(['\r', '\n'], " "))
            }
            Self::Text(text) => f.write_str(text),
            Self::Parts(parts) => parts.iter().enumerate().try_for_each(|(at, (name, value))| {
                write!(f, "{}{name}={value}", if at == 0 { "" } else { "," })
            }),
        }
    }
}

/// Formats a byte count in Redis's human-readable form.
fn human_bytes(bytes: u64) -> String {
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

/// The inputs of a section: the node, and the calling client's session if there is one.
#[derive(Clone, Copy)]
struct SectionContext<'a> {
    node: NodeView<'a>,
    session: Option<&'a Session>,
    usage: &'a OnceCell<ProcessUsage>,
}

impl<'a> SectionContext<'a> {
    /// Returns the process's resource usage, which is queried once for all sections.
    fn usage(&self) -> &'a ProcessUsage {
        self.usage.get_or_init(|| self.node.front.env.process().usage())
    }
}

/// Determines when a section is included even though it was not requested by name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Inclusion {
    Always,
    /// Only with `all` or `everything`.
    WithAll,
}

type Section = (&'static str, Inclusion, fn(SectionContext<'_>, &mut SectionFields));

const SECTIONS: [Section; 15] = [
    ("Server", Inclusion::Always, node::server),
    ("Clients", Inclusion::Always, node::clients),
    ("Memory", Inclusion::Always, memory::memory),
    ("Persistence", Inclusion::Always, persistence::persistence),
    ("Stats", Inclusion::Always, stats::stats),
    ("Replication", Inclusion::Always, node::replication),
    ("CPU", Inclusion::Always, node::cpu),
    ("Modules", Inclusion::Always, modules),
    ("Commandstats", Inclusion::WithAll, commands::commandstats),
    ("Errorstats", Inclusion::Always, commands::errorstats),
    ("Latencystats", Inclusion::WithAll, commands::latencystats),
    ("Raft", Inclusion::Always, node::raft),
    ("Health", Inclusion::Always, health::section),
    ("Cluster", Inclusion::Always, node::cluster),
    ("Keyspace", Inclusion::Always, stats::keyspace),
];

/// The names and versions of the Redis modules whose commands are built in. Client libraries refuse to
/// use JSON and search unless these are listed.
pub(crate) const MODULES: [(&str, i64); 2] = [("ReJSON", 20803), ("search", 21005)];

fn modules(_: SectionContext<'_>, fields: &mut SectionFields) {
    for (name, version) in MODULES {
        fields.put(
            "module",
            format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"),
        );
    }
}

/// Returns the name and fields of each requested section, or of the default sections if `names` is
/// empty.
pub(crate) fn fields(
    node: NodeView<'_>,
    session: Option<&Session>,
    names: &[&[u8]],
) -> Vec<(&'static str, Vec<InfoField>)> {
    let is_requested =
        |name: &str| names.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let all = is_requested("all") || is_requested("everything");
    let is_default = names.is_empty() || is_requested("default");
    let usage = OnceCell::new();
    let selected = SECTIONS.iter().filter(|(name, inclusion, _)| {
        all || is_default && *inclusion == Inclusion::Always || is_requested(name)
    });
    selected
        .map(|(name, _, render)| {
            let mut fields = SectionFields(Vec::with_capacity(64));
            render(SectionContext { node, session, usage: &usage }, &mut fields);
            (*name, fields.0)
        })
        .collect()
}

/// Returns the text of the INFO reply for the requested sections.
pub(crate) fn sections(node: NodeView<'_>, session: Option<&Session>, names: &[&[u8]]) -> String {
    let mut out = String::with_capacity(4 << 10);
    for (name, fields) in fields(node, session, names) {
        out.extend([if out.is_empty() { "# " } else { "\r\n# " }, name, "\r\n"]);
        for InfoField { name, value } in fields {
            out.extend([&name, ":"]);
            match value {
                InfoValue::Int(number) => out.push_str(number.format_into(&mut NumBuffer::new())),
                value => write!(out, "{value}").expect("writing to a string does not fail"),
            }
            out.push_str("\r\n");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn human_bytes_matches_redis() {
        for (bytes, text) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.00K"),
            (916_360, "894.88K"),
            (12_259_328, "11.69M"),
            (25_324_937_216, "23.59G"),
            (u64::MAX, "16.00E"),
        ] {
            assert_eq!(human_bytes(bytes), text);
        }
    }
}
