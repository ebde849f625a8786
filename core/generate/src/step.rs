//! Steps of a stream: which command, in which database, alone, in a transaction or in a script.

use steadfast_core::commands::{FAMILIES, lookup, resolve};
use steadfast_core::script::sha1_hex;
use steadfast_core::spec::{CommandSpec, Flags};
use steadfast_core::txn::Handler;

use crate::grammar::{Slot, sentence};
use crate::words::fill;
use crate::{DATABASES, Dice, Words, functions, lua};

/// Commands that are never drawn, or not with an option, and why.
const NOT_DEALT: &[(&str, &str, &str)] = &[
    ("FENCED", "", "nobody who draws knows a token"),
    ("FUNCTION|HELP", "", "says what there is here"),
    ("FUNCTION|KILL", "", "no function ever runs beside another command"),
    ("MEMORY|USAGE", "", "what a key takes is our own business"),
    ("PSUBSCRIBE", "", MESSAGES),
    ("PUNSUBSCRIBE", "", MESSAGES),
    ("SCRIPT|DEBUG", "", "there is no debugger"),
    ("SCRIPT|KILL", "", "no script ever runs beside another command"),
    ("PFSELFTEST", "", "takes Redis a second"),
    ("SCRIPT|HELP", "", "says what there is here"),
    ("SSUBSCRIBE", "", MESSAGES),
    ("SUBSCRIBE", "", MESSAGES),
    ("SUNSUBSCRIBE", "", MESSAGES),
    ("TIME", "", "nobody who compares has the same clock"),
    ("UNSUBSCRIBE", "", MESSAGES),
];
const MESSAGES: &str = "a connection that waits for messages takes few commands";

/// Options that Redis 7.4 does not have, of commands that it has.
const NEWER_OPTIONS: &[(&str, &[&str])] = &[
    ("SET", &["IFEQ", "IFNE", "IFDEQ", "IFDNE"]),
    ("XADD", &["KEEPREF", "DELREF", "ACKED"]),
    ("XREADGROUP", &["CLAIM"]),
    ("XTRIM", &["KEEPREF", "DELREF", "ACKED"]),
];

/// Whether Redis 7.4 has a command, which judges ours. What began with a 0 is of a module. Not judged are deadlines of fields either, which
/// came with 7.4: there a field that has ended counts until somebody has looked for it.
pub fn is_judged(spec: &CommandSpec<Handler>) -> bool {
    !["7.4", "8.", "9.", "0."].iter().any(|newer| spec.since.starts_with(newer))
}

/// Whether a command is drawn that Redis 7.4 judges; with an option, whether that is. The option `""` stands for the command itself.
pub fn is_dealt(name: &str, option: &str) -> bool {
    is_ever_dealt(name, option)
        && lookup(name.as_bytes()).is_none_or(is_judged)
        && !NEWER_OPTIONS.iter().any(|(own, newer)| *own == name && newer.contains(&option))
}

/// Whether a command is drawn at all.
pub fn is_ever_dealt(name: &str, option: &str) -> bool {
    !NOT_DEALT.iter().any(|(own, its, _)| *own == name && (its.is_empty() || *its == option))
}

impl Dice<'_> {
    fn deals(&self, name: &str, option: &str) -> bool {
        if self.is_judged { is_dealt(name, option) } else { is_ever_dealt(name, option) }
    }
}

/// Whether a command answers by chance.
pub fn is_by_chance(name: &str) -> bool {
    ["HRANDFIELD", "RANDOMKEY", "SPOP", "SRANDMEMBER", "ZRANDMEMBER"].contains(&name)
}

/// Whether a command stands neither in transactions nor in scripts: whoever compares its answer has to look behind it.
fn is_alone(name: &str) -> bool {
    is_by_chance(name)
        || ["BITCOUNT", "BITPOS", "DBSIZE", "DUMP", "FUNCTION|DUMP", "PFCOUNT"].contains(&name)
}

/// One command with all that it was made of.
#[derive(Clone, Debug)]
pub struct Call {
    /// Its entry in the table.
    pub spec: &'static CommandSpec<Handler>,
    /// Its words.
    pub argv: Words,
    /// The options among them.
    pub options: Vec<&'static str>,
    /// What a script calls.
    pub inner: Option<Box<Self>>,
}

/// One step of a stream.
#[derive(Clone, Debug)]
pub enum Step {
    /// A command by itself.
    Ask(u16, Call),
    /// A transaction; none of its commands is refused before it runs.
    Exec(u16, Vec<Call>),
    /// Time goes on by so many milliseconds.
    Advance(u64),
}

/// How often a command is drawn: what makes values more often than what takes them away, and what empties everything seldom.
fn weight(name: &str) -> usize {
    match name {
        "FLUSHALL" | "FLUSHDB" | "OBJECT|HELP" | "PUBSUB|HELP" => 4,
        "MOVE" | "FUNCTION|DELETE" | "FUNCTION|FLUSH" | "FUNCTION|RESTORE" => 8,
        "OBJECT|ENCODING" | "XNACK" | "ZINCRBY" => 90,
        "XADD" => 250,
        "HEXPIRE" | "HPEXPIRE" | "HSET" | "SADD" | "ZADD" | "RPUSH" | "LPUSH" | "SET" | "EVAL"
        | "FUNCTION|LOAD" => 120,
        _ => 30,
    }
}

/// Every command that is drawn, as often as it should be.
fn draw(dice: &mut Dice<'_>) -> &'static CommandSpec<Handler> {
    let all = FAMILIES.iter().flat_map(|family| family.commands);
    let dealt = all.filter(|spec| dice.deals(spec.name, ""));
    let dealt: Vec<_> = dealt.map(|spec| (spec, weight(spec.name))).collect();
    let mut at = dice.below(dealt.iter().map(|(_, weight)| weight).sum());
    for (spec, weight) in dealt {
        if at < weight {
            return spec;
        }
        at -= weight;
    }
    unreachable!("the number is below the sum of the weights")
}

/// The next step.
pub fn step(dice: &mut Dice<'_>) -> Step {
    if dice.one_in(300) {
        // One more than whole seconds: a deadline is never met to the millisecond, where Redis keeps the key for that one.
        return Step::Advance(1 + 1000 * dice.below(40) as u64);
    }
    let first = any_call(dice);
    let db = match first.spec.name {
        "FLUSHDB" => DATABASES - 1, // the others have time to grow
        _ if dice.one_in(6) => dice.below(usize::from(DATABASES)) as u16,
        _ => 0,
    };
    let may_wait = first.spec.flags.contains(Flags::BLOCKING);
    if !may_join(&first) || !(may_wait || dice.one_in(20)) {
        return Step::Ask(db, first);
    }
    let others = (0..dice.below(4)).map(|_| any_call(dice)).filter(may_join);
    let mut calls: Vec<Call> = others.collect();
    calls.push(first);
    Step::Exec(db, calls)
}

/// Whether a call may stand in a transaction or a script: what it does there is known beforehand.
fn may_join(call: &Call) -> bool {
    let words: Vec<&[u8]> = call.argv.iter().map(Vec::as_slice).collect();
    !is_alone(call.spec.name) && resolve(&words).is_ok()
}

fn any_call(dice: &mut Dice<'_>) -> Call {
    let spec = draw(dice);
    call(dice, spec)
}

/// A call of this command: mostly as it should be, now and then with a word too few or too many.
pub fn call(dice: &mut Dice<'_>, spec: &'static CommandSpec<Handler>) -> Call {
    if spec.name.starts_with("EVAL") || spec.name.starts_with("FCALL") {
        return eval(dice, spec);
    }
    let mut slots = sentence(dice, spec.syntax);
    let mut lacks_option = false; // then its operand goes, too
    slots.retain(|slot| match slot {
        Slot::Option(word) => {
            let is_dealt = dice.deals(spec.name, word);
            lacks_option = !is_dealt && (word.starts_with("IF") || *word == "CLAIM");
            is_dealt
        }
        Slot::Value(_) => !std::mem::take(&mut lacks_option),
    });
    let mut argv: Words = spec.name.split('|').map(|word| word.as_bytes().to_vec()).collect();
    argv.extend(fill(dice, spec, &mut slots));
    let options = slots.iter().filter_map(|slot| match slot {
        Slot::Option(word) => Some(*word),
        Slot::Value(_) => None,
    });
    let options = options.collect();
    match dice.below(120) {
        0 if argv.len() > 1 + usize::from(spec.name.contains('|')) => drop(argv.pop()),
        1 => argv.push(b"MORE".to_vec()),
        2 => argv[0].make_ascii_lowercase(),
        3 if dice.one_in(10) => argv[0] = b"NONE".to_vec(),
        _ => {}
    }
    Call { spec, argv, options, inner: None }
}

/// A script, by its body or its digest; or a function.
fn eval(dice: &mut Dice<'_>, spec: &'static CommandSpec<Handler>) -> Call {
    let only_reads = spec.name.ends_with("_RO");
    let (mut body, mut inner, mut args) = (lua::script(dice), None, Vec::new());
    if !dice.one_in(3) {
        let call = loop {
            let call = any_call(dice);
            let fits = !only_reads || !call.spec.handler.is_write();
            if call.inner.is_none() && !is_alone(call.spec.name) && (fits || dice.one_in(20)) {
                break call;
            }
        };
        body = lua::caller(dice, only_reads).into();
        args.clone_from(&call.argv);
        inner = Some(Box::new(call));
    }
    if spec.name.starts_with("EVALSHA") {
        body = sha1_hex(&body).to_vec();
    }
    if spec.name.starts_with("FCALL") {
        body = functions::caller(dice, only_reads);
    }
    let keys = if dice.one_in(30) { dice.word(&["-1", "x", "1000", ""]) } else { b"0".to_vec() };
    let argv = [vec![spec.name.into(), body, keys], args].concat();
    Call { spec, argv, options: Vec::new(), inner }
}
