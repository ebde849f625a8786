//! The HELP subcommand of node-local containers. Its text is generated from both command tables.

use steadfast_core::base::reply::Reply;
use steadfast_core::commands;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, flags, is_container_of,
};

use super::LocalHandler::{self, Plain};
use super::{Context, LocalOutcome, entry};
use crate::client::session::Session;

/// The help of containers whose other subcommands are all in the core's table.
pub(super) const FEED: CommandFamily<LocalHandler> =
    CommandFamily { group: CommandGroup::Stream, commands: &[help("FEED|HELP", "0.1.0")] };
pub(super) const LOAD: CommandFamily<LocalHandler> =
    CommandFamily { group: CommandGroup::Server, commands: &[help("LOAD|HELP", "0.1.0")] };
pub(super) const QUEUE: CommandFamily<LocalHandler> =
    CommandFamily { group: CommandGroup::List, commands: &[help("QUEUE|HELP", "0.1.0")] };

/// Returns the table entry for `CONTAINER|HELP`.
pub(super) const fn help(name: &'static str, since: &'static str) -> CommandSpec<LocalHandler> {
    let summary = "Lists the subcommands and describes each one.";
    entry(name, Arity::Exactly(2), flags!(STALE), Plain(help_reply), (summary, "", since))
}

fn help_reply(_: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let container = argv[0];
    let name = String::from_utf8_lossy(container).to_ascii_uppercase();
    let mut lines =
        vec![format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
    let local = super::TABLE.specs().map(|spec| spec.with_handler(()));
    let all = local.chain(commands::TABLE.specs().map(|spec| spec.with_handler(())));
    let mut subcommands: Vec<_> =
        all.filter(|spec| is_container_of(spec.name, container)).collect();
    subcommands.sort_by_key(|spec| spec.name);
    for spec in subcommands {
        let sub = &spec.name[container.len() + 1..];
        lines.push([sub, spec.syntax].join(" ").trim_end().to_owned());
        lines.push(["    ", spec.summary].concat());
    }
    let lines = lines.into_iter().map(|line| Reply::Status(line.into_bytes().into()));
    Ok(Reply::Array(lines.collect()))
}
