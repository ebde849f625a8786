//! The LOAD commands, with which `steadfast restore`, `steadfast import` and the first start write
//! their data. See `state/load`. Tests: tests/scripts/server/load.golden.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::base::budget::ELEMENT_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::base::quoting::quoted;
use crate::base::reply::Reply;
use crate::commands::options::definition::{fields, non_negative};
use crate::level_1;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Flags, Keys, categories, flags,
};
use crate::state::load::{LoadOption, LoadPhase, LoadRoom, NO_NAME, PartKind, decode_records};
use crate::state::settings::unknown_setting_error;
use crate::state::tables::indexes::index_definitions;
use crate::txn::load::{self, RunningLoad};
use crate::txn::{Handler, Txn, View};

const FLAGS: Flags = flags!(ADMIN | NO_SCRIPT | NO_MULTI);

const INVALID_RECORDS: ReplyError = ReplyError::from_static(
    "ERR the records are malformed; nothing was stored. Use the tool of the node's release",
);
const KEY_OF_OTHER_SHARD: ReplyError = ReplyError::from_static(
    "ERR a key is in a slot that this shard does not own; no key of this batch was stored. Load \
     into a shard only the keys of its own slots",
);

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        CommandSpec {
            name: "LOAD|ABORT",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: FLAGS,
            categories: categories!(),
            handler: Handler::Write(abort),
            summary: "Ends the load of any connection, and clears the warning about an interrupted one.",
            syntax: "",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "LOAD|BEGIN",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: FLAGS.union(Flags::BEGINS_LOAD),
            categories: categories!(WRITE),
            handler: Handler::Write(begin),
            summary: "Starts a restore or an import on this connection, which then gets a push message for each evicted key.",
            syntax: "[POSTPONE | UNDO] [NAME number]",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "LOAD|CONFIG",
            arity: Arity::AtLeast(4),
            keys: Keys::None,
            flags: FLAGS.union(Flags::CHANGES_DEFINITIONS),
            categories: categories!(),
            handler: Handler::Write(configure),
            summary: "Applies the replicated settings of a backup.",
            syntax: "parameter value [parameter value ...]",
            since: "0.1.0",
            complexity: "O(N) for N settings",
        },
        CommandSpec {
            name: "LOAD|END",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: FLAGS,
            categories: categories!(),
            handler: Handler::Write(end),
            summary: "Marks the load of this connection as complete.",
            syntax: "",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "LOAD|FLUSH",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: FLAGS.union(Flags::ALL_SLOTS),
            categories: categories!(WRITE),
            handler: Handler::Write(flush),
            summary: "Deletes all keys, indexes and function libraries before a load.",
            syntax: "",
            since: "0.1.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "LOAD|KEYS",
            arity: Arity::Exactly(4),
            keys: Keys::None,
            flags: FLAGS,
            categories: categories!(WRITE),
            handler: Handler::Write(keys),
            summary: "Stores a batch of keys, and returns the outcome for each.",
            syntax: "<EVICT | RETAIN | excess> records",
            since: "0.1.0",
            complexity: "O(N*log(N)) in the size of the values",
        },
        CommandSpec {
            name: "LOAD|NOTE",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: FLAGS,
            categories: categories!(),
            handler: Handler::Write(note),
            summary: "Writes to the log which flush this load undoes, for a repeated undo.",
            syntax: "data",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "LOAD|PART",
            arity: Arity::Exactly(6),
            keys: Keys::None,
            flags: FLAGS,
            categories: categories!(WRITE),
            handler: Handler::Write(part),
            summary: "Stores a part of a large value. The key appears with the last part.",
            syntax: "<EVICT | RETAIN | excess> index <CHUNK | MORE | LAST> record",
            since: "0.1.0",
            complexity: "O(N*log(N)) in the size of the part",
        },
        CommandSpec {
            name: "LOAD|STATUS",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: FLAGS,
            categories: categories!(),
            handler: Handler::Read(status),
            summary: "Returns the state of the load, the memory limits, the replicated settings and the search indexes, or the sizes of held locks.",
            syntax: "[LOCKS key [key ...]]",
            since: "0.1.0",
            complexity: "O(N) for N indexes",
        },
    ],
};

fn abort(tx: &mut Txn<'_>, _: Args<'_>) -> Result<Reply<'static>> {
    load::abort(tx).map(|()| Reply::Ok)
}

fn begin(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let options = [("POSTPONE", LoadOption::Postpone), ("UNDO", LoadOption::Undo)];
    let (_subcommand, option) = (args.bytes()?, args.consume_one_of(&options));
    let has_name = !level_1::forgets_interrupted_loads(tx.view().level()) && args.consume("NAME");
    let name = if has_name { Some(non_negative("name", args.int()?)?) } else { None };
    args.end()?;
    load::begin(tx, option, name.filter(|it| *it != NO_NAME)).map(|()| Reply::Ok)
}

fn configure(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    load::for_administrator(&tx.view())?;
    let (_subcommand, mut settings) = (args.bytes()?, tx.settings().clone());
    while let Some(name) = args.next_arg() {
        let set = settings.set_at(tx.view().level(), name, args.bytes()?);
        set.unwrap_or_else(|| Err(unknown_setting_error(&String::from_utf8_lossy(name))))?;
    }
    tx.configure(settings);
    Ok(Reply::Ok)
}

fn end(tx: &mut Txn<'_>, _: Args<'_>) -> Result<Reply<'static>> {
    RunningLoad::of(tx)?.finish();
    Ok(Reply::Ok)
}

/// With `save` rules, FLUSHALL would overwrite the node's dump.rdb, which may be the file that is
/// being restored. The databases are therefore flushed one by one.
fn flush(tx: &mut Txn<'_>, _: Args<'_>) -> Result<Reply<'static>> {
    RunningLoad::of(tx)?;
    let databases = load::for_administrator(&tx.view())?.databases_with_data();
    databases.into_iter().for_each(|db| tx.flush_db(db));
    tx.flush_libraries();
    Ok(Reply::Ok)
}

/// Parses the subcommand and the room.
fn room(args: &mut Args<'_>) -> Result<LoadRoom> {
    args.bytes()?;
    LoadRoom::parse(args.bytes()?).ok_or(ReplyError::SYNTAX)
}

fn keys(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (room, budget, level) = (room(&mut args)?, tx.budget(), tx.view().level());
    let mut loader = RunningLoad::of(tx)?.keys(room);
    let records = decode_records(args.bytes()?, &budget, level).ok_or(INVALID_RECORDS)?;
    if !records.iter().all(|(header, _)| loader.owns(header.key)) {
        return Err(KEY_OF_OTHER_SHARD);
    }
    let mut outcomes = Vec::with_capacity(records.len());
    for next in records.chunks(PREFETCHED_KEYS_MAX) {
        loader.prefetch(next.iter().map(|(header, _)| header.key));
        let next = next.iter().take_while(|_| !budget.is_exceeded());
        outcomes.extend(next.map(|(header, value)| loader.store(header, value) as u8));
    }
    loader.finish();
    Ok(Reply::bulk_owned(outcomes))
}

fn note(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let load = RunningLoad::of(tx)?;
    if let Some(index) = args.rest()[1].first_chunk() {
        load.note_undo(u64::from_be_bytes(*index));
    }
    Ok(Reply::Ok)
}

fn part(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let kinds = [PartKind::Chunk, PartKind::More, PartKind::Last].map(|it| (it.name(), it));
    let (room, number) = (room(&mut args)?, non_negative("index", args.int()?)?);
    let (kind, budget) = (args.consume_one_of(&kinds).ok_or(ReplyError::SYNTAX)?, tx.budget());
    let level = tx.view().level();
    let mut loader = RunningLoad::of(tx)?.keys(room);
    let records = decode_records(args.bytes()?, &budget, level);
    let Some([(header, bytes)]) = records.as_deref() else { return Err(INVALID_RECORDS) };
    if !loader.owns(header.key) {
        return Err(KEY_OF_OTHER_SHARD);
    }
    let outcome = loader.store_part(header, (number, kind), bytes);
    loader.finish();
    Ok(Reply::bulk_owned([outcome as u8]))
}

/// Replies with a map of strings. Sizes are in bytes, and are empty if there is no limit.
/// `indexes` has a line with the quoted arguments of FT.CREATE for each search index. Only a shard
/// has the fields `shard` and `slots`. With `LOCKS`, replies with [`load::lock_bytes`] of each key.
fn status<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (state, _subcommand) = (load::for_administrator(view)?, args.bytes()?);
    if args.consume("LOCKS") {
        let bytes = args.rest().iter().map(|key| load::lock_bytes(view, key));
        return Ok(Reply::Array(
            bytes.map(|it| it.map_or(Reply::Nil, |it| Reply::Int(it as i64))).collect(),
        ));
    }
    args.end()?;
    let phase = match state.load_phase() {
        None => "none",
        Some(LoadPhase::Running(_)) => "running",
        Some(LoadPhase::Ending) => "ending",
        Some(LoadPhase::Interrupted) => "interrupted",
    };
    let keys: usize = state.databases_in_use().map(|db| state.key_count(db)).sum();
    let size = |bytes: Option<u64>| bytes.map_or_else(String::new, |bytes| bytes.to_string());
    let mut indexes = Vec::new();
    for command in index_definitions(state) {
        // Quoting can turn a byte into four, and the reply is a copy of the lines.
        let bytes = command.iter().map(|arg| 4 * arg.len() + ELEMENT_BYTES).sum();
        view.budget().reserve_each(3, bytes)?;
        view.work().add_instructions(bytes as u64);
        indexes.push(command[1..].iter().map(|arg| quoted(arg)).collect::<Vec<_>>().join(&b' '));
    }
    let flag = |is_set: bool| if is_set { "yes" } else { "no" }.to_string();
    let is_evicting =
        state.exceeds_limit() && state.candidate_bytes() > 0 && !state.retains_excess();
    let own = [
        ("phase", phase.to_string()),
        ("cluster-id", format!("{:032x}", state.cluster_id())),
        ("keys", keys.to_string()),
        ("has-had-keys", flag(state.has_had_keys())),
        ("has-users", flag(!state.users().have_only_requirepass())),
        ("evicting", flag(is_evicting)),
        ("used", state.used_bytes().to_string()),
        ("limit", size(state.memory_limit())),
        ("capacity", size(state.gateways.min_capacity())),
    ];
    let for_undo = [
        ("evictable", state.candidate_bytes().to_string()),
        ("without-ttl", state.persistent_bytes().to_string()),
        ("level", state.level().to_string()),
        ("interrupted", flag(state.has_interrupted_load())),
    ];
    let for_undo = for_undo.into_iter().filter(|_| !level_1::records_declared_keys(state.level()));
    let shard = state.shard().into_iter().flat_map(|layout| {
        [("shard", layout.name().to_string()), ("slots", layout.served_slots().to_string())]
    });
    let all =
        own.into_iter().chain(for_undo).chain(shard).chain(state.settings().all_at(state.level()));
    let all = all.map(|(name, value)| (name, Reply::bulk_owned(value)));
    Ok(fields(all.chain([("indexes", Reply::bulk_owned(indexes.join(&b'\n')))]).collect()))
}
