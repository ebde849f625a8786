//! HELP of the containers that this node's table has: it is made from both tables.

use steadfast_core::base::reply::Reply;
use steadfast_core::commands::{self, Arity, CommandSpec, Docs, Flags, Keys, is_container_of};

use super::LocalHandler::{self, Plain};
use super::{LocalOutcome, NodeFacts};
use crate::client::session::Session;

/// `CONTAINER|HELP`, for the table of its family.
pub(super) const fn help(name: &'static str, since: &'static str) -> CommandSpec<LocalHandler> {
    CommandSpec {
        name,
        arity: Arity::Exactly(2),
        keys: Keys::None,
        flags: Flags::STALE,
        handler: Plain(answer),
        docs: Docs {
            summary: "Returns helpful text about the different subcommands.",
            syntax: "",
            since,
            complexity: "O(1)",
        },
    }
}

fn answer(_: &mut Session, _: &mut dyn NodeFacts, argv: &[&[u8]]) -> LocalOutcome {
    let container = argv.first().copied().unwrap_or_default();
    let name = String::from_utf8_lossy(container).to_ascii_uppercase();
    let mut lines =
        vec![format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
    let own = super::FAMILIES.iter().flat_map(|family| family.commands);
    let core = commands::FAMILIES.iter().flat_map(|family| family.commands);
    let all = own.map(|spec| (spec.name, spec.docs)).chain(core.map(|it| (it.name, it.docs)));
    let mut subcommands: Vec<_> =
        all.filter(|(name, _)| is_container_of(name, container)).collect();
    subcommands.sort_by_key(|(name, _)| *name);
    for (name, docs) in subcommands {
        let sub = name.split_once('|').map_or(name, |(_, sub)| sub);
        lines.push([sub, docs.syntax].join(" ").trim_end().to_owned());
        lines.push(["    ", docs.summary].concat());
    }
    let lines = lines.into_iter().map(|line| Reply::Status(line.into_bytes().into()));
    LocalOutcome::Reply(Reply::Array(lines.collect()))
}
