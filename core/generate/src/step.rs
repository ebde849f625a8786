//! Generates test steps. A step runs a command in one of the databases, either directly, in a
//! transaction or in a script.

use steadfast_core::commands::{FAMILIES, lookup, resolve};
use steadfast_core::script::sha1_hex;
use steadfast_core::spec::{CommandSpec, Flags};
use steadfast_core::txn::Handler;

use crate::args::fill;
use crate::grammar::{Slot, sentence};
use crate::{Argv, DATABASES, GeneratorRng, functions, lua};

/// Commands that are never generated, as `(command, reason)`.
const EXCLUDED: &[(&str, &str)] = &[
    ("FENCED", "the generator has no valid fencing token"),
    ("FUNCTION|HELP", "the help text differs from Redis's"),
    ("FUNCTION|KILL", "functions never run concurrently with another command"),
    ("LOAD", "the generator has no valid records"),
    ("MEMORY|USAGE", "memory usage is implementation-specific"),
    ("PSUBSCRIBE", SUBSCRIBER_MODE),
    ("PUNSUBSCRIBE", SUBSCRIBER_MODE),
    ("SCRIPT|DEBUG", "script debugging is not supported"),
    ("SCRIPT|KILL", "scripts never run concurrently with another command"),
    ("PFSELFTEST", "takes a second in Redis"),
    ("SCRIPT|HELP", "the help text differs from Redis's"),
    ("SSUBSCRIBE", SUBSCRIBER_MODE),
    ("SUBSCRIBE", SUBSCRIBER_MODE),
    ("SUNSUBSCRIBE", SUBSCRIBER_MODE),
    ("TIME", "the compared servers have different clocks"),
    ("UNSUBSCRIBE", SUBSCRIBER_MODE),
];
const SUBSCRIBER_MODE: &str = "a subscribed connection accepts only a few commands";

/// Options that were added to existing commands after Redis 7.4.
const NEWER_OPTIONS: &[(&str, &[&str])] = &[
    ("SET", &["IFEQ", "IFNE", "IFDEQ", "IFDNE"]),
    ("XADD", &["KEEPREF", "DELREF", "ACKED"]),
    ("XREADGROUP", &["CLAIM"]),
    ("XTRIM", &["KEEPREF", "DELREF", "ACKED"]),
];

/// Returns whether a command can be compared with Redis 7.4.
///
/// Commands from Redis modules, whose `since` version starts with 0, are excluded. So are the hash
/// field expiry commands added in 7.4, because Redis keeps counting an expired field until that
/// field is accessed. The `HELP` texts are our own.
pub fn is_redis_comparable(spec: &CommandSpec<Handler>) -> bool {
    !["7.4", "8.", "9.", "0."].iter().any(|newer| spec.since.starts_with(newer))
        && !spec.name.ends_with("|HELP")
}

/// Returns whether a command's option is generated for comparisons with Redis 7.4. Pass `""` as the
/// option to check the command itself.
pub fn is_generated_for_redis(name: &str, option: &str) -> bool {
    is_generated(name)
        && lookup(name.as_bytes()).is_none_or(is_redis_comparable)
        && !NEWER_OPTIONS.iter().any(|(command, newer)| *command == name && newer.contains(&option))
}

/// Returns whether a command is generated in any mode.
pub fn is_generated(name: &str) -> bool {
    let container = name.split('|').next();
    !EXCLUDED.iter().any(|(command, _)| *command == name || Some(*command) == container)
}

impl GeneratorRng<'_> {
    fn generates(&self, name: &str) -> bool {
        if self.redis_comparable { is_generated_for_redis(name, "") } else { is_generated(name) }
    }
}

/// Returns whether a command's reply is random.
pub fn has_random_reply(name: &str) -> bool {
    ["HRANDFIELD", "RANDOMKEY", "SPOP", "SRANDMEMBER", "ZRANDMEMBER"].contains(&name)
}

/// Returns whether a command must not be used in transactions or scripts, because comparing its
/// reply needs special handling.
fn must_run_alone(name: &str) -> bool {
    has_random_reply(name)
        || ["BITCOUNT", "BITPOS", "DBSIZE", "DUMP", "FUNCTION|DUMP", "PFCOUNT"].contains(&name)
}

/// A generated command and its components.
#[derive(Clone, Debug)]
pub struct Call {
    /// The entry in the command table.
    pub spec: &'static CommandSpec<Handler>,
    /// The name and arguments.
    pub argv: Argv,
    /// The option keywords in `argv`.
    pub options: Vec<&'static str>,
    /// The command that the script or function runs, if any.
    pub inner: Option<Box<Self>>,
}

/// One step of a generated sequence.
#[derive(Clone, Debug)]
pub enum Step {
    /// A single command in the given database.
    Command(u16, Call),
    /// A transaction in the given database. None of its commands is rejected when queued.
    Exec(u16, Vec<Call>),
    /// Advances the clock by this many milliseconds.
    Advance(u64),
}

/// Returns a command's relative frequency. Commands that add data are more frequent than those that
/// remove it, and flushes are rare.
fn weight(name: &str) -> usize {
    match name {
        "FLUSHALL" | "FLUSHDB" | "OBJECT|HELP" | "PUBSUB|HELP" => 4,
        "MOVE" | "FUNCTION|DELETE" | "FUNCTION|FLUSH" | "FUNCTION|RESTORE" => 8,
        "OBJECT|ENCODING" | "XNACK" | "ZINCRBY" => 90,
        "XADD" => 250,
        "HEXPIRE" | "HPEXPIRE" | "HSET" | "SADD" | "ZADD" | "RPUSH" | "LPUSH" | "SET" | "EVAL"
        | "FUNCTION|LOAD" | "JSON.SET" | "FT.CREATE" | "FT.HYBRID" => 120,
        _ => 30,
    }
}

/// Chooses a command by weight.
fn choose_command(rng: &mut GeneratorRng<'_>) -> &'static CommandSpec<Handler> {
    let all = FAMILIES.iter().flat_map(|family| family.commands);
    let candidates = all.filter(|spec| rng.generates(spec.name));
    let weighted: Vec<_> = candidates.map(|spec| (spec, weight(spec.name))).collect();
    let mut remaining = rng.below(weighted.iter().map(|(_, weight)| weight).sum());
    for (spec, weight) in weighted {
        if remaining < weight {
            return spec;
        }
        remaining -= weight;
    }
    unreachable!("the number is below the sum of the weights")
}

/// Generates the next step.
pub fn step(rng: &mut GeneratorRng<'_>) -> Step {
    if rng.one_in(300) {
        // The extra millisecond keeps the clock from landing exactly on a deadline, where Redis
        // would still treat the key as live.
        return Step::Advance(1 + 1000 * rng.below(40) as u64);
    }
    let first = any_call(rng);
    let db = match first.spec.name {
        "FLUSHDB" => DATABASES - 1, // flush only the last database, so that the others can grow
        _ if rng.one_in(6) => rng.below(usize::from(DATABASES)) as u16,
        _ => 0,
    };
    let may_block = first.spec.flags.contains(Flags::BLOCKING);
    if !can_nest(&first) || !(may_block || rng.one_in(20)) {
        return Step::Command(db, first);
    }
    let others = (0..rng.below(4)).map(|_| any_call(rng)).filter(can_nest);
    let mut calls: Vec<Call> = others.collect();
    calls.push(first);
    Step::Exec(db, calls)
}

/// Returns whether a call has a predictable result inside a transaction or a script.
fn can_nest(call: &Call) -> bool {
    let argv: Vec<&[u8]> = call.argv.iter().map(Vec::as_slice).collect();
    !must_run_alone(call.spec.name) && resolve(&argv).is_ok()
}

fn any_call(rng: &mut GeneratorRng<'_>) -> Call {
    let spec = choose_command(rng);
    call(rng, spec)
}

/// Generates a call to `spec`. The call is usually well formed, but occasionally has a missing or
/// extra argument.
pub fn call(rng: &mut GeneratorRng<'_>, spec: &'static CommandSpec<Handler>) -> Call {
    if spec.name.starts_with("EVAL") || spec.name.starts_with("FCALL") {
        return eval(rng, spec);
    }
    let mut slots = sentence(rng, spec.syntax);
    let mut skip_operand = false; // set after dropping an option that has an operand
    slots.retain(|slot| match slot {
        Slot::Option(keyword) => {
            let is_kept = !rng.redis_comparable || is_generated_for_redis(spec.name, keyword);
            skip_operand = !is_kept && (keyword.starts_with("IF") || *keyword == "CLAIM");
            is_kept
        }
        Slot::Value(_) => !std::mem::take(&mut skip_operand),
    });
    let mut argv: Argv = spec.name.split('|').map(|keyword| keyword.as_bytes().to_vec()).collect();
    argv.extend(fill(rng, spec, &mut slots));
    let options = slots.iter().filter_map(|slot| match slot {
        Slot::Option(keyword) => Some(*keyword),
        Slot::Value(_) => None,
    });
    let options = options.collect();
    match rng.below(120) {
        0 if argv.len() > 1 + usize::from(spec.name.contains('|')) => drop(argv.pop()),
        1 => argv.push(b"MORE".to_vec()),
        2 => argv[0].make_ascii_lowercase(),
        3 if rng.one_in(10) => argv[0] = b"NONE".to_vec(),
        _ => {}
    }
    Call { spec, argv, options, inner: None }
}

/// Generates a call to EVAL, EVALSHA, FCALL or one of their read-only variants.
fn eval(rng: &mut GeneratorRng<'_>, spec: &'static CommandSpec<Handler>) -> Call {
    let read_only = spec.name.ends_with("_RO");
    let (mut body, mut inner, mut args) = (lua::script(rng), None, Vec::new());
    if !rng.one_in(3) {
        let call = loop {
            let call = any_call(rng);
            let fits = !read_only || !call.spec.handler.is_write();
            if call.inner.is_none() && !must_run_alone(call.spec.name) && (fits || rng.one_in(20)) {
                break call;
            }
        };
        body = lua::caller(rng, read_only).into();
        args.clone_from(&call.argv);
        inner = Some(Box::new(call));
    }
    if spec.name.starts_with("EVALSHA") {
        body = sha1_hex(&body).to_vec();
    }
    if spec.name.starts_with("FCALL") {
        body = functions::caller(rng, read_only);
    }
    let keys =
        if rng.one_in(30) { rng.choose_bytes(&["-1", "x", "1000", ""]) } else { b"0".to_vec() };
    let argv = [vec![spec.name.into(), body, keys], args].concat();
    Call { spec, argv, options: Vec::new(), inner }
}
