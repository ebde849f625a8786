//! Deadlines of fields of hashes, and what reads or sets fields together with them. Table first; handlers below in the same order.
//! Scripts: tests/scripts/hash.

use alloc::vec::Vec;

use crate::base::budget::ELEMENT_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::commands::options::expiry::{ExpiryOption, deadline_or_past, invalid};
use crate::commands::options::reply_limit::refuse_repetition;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::txn::{Handler, Txn, View};
use crate::types::Hash;

/// The latest deadline that Redis gives a field, in milliseconds.
pub const FIELD_DEADLINE_MAX: u64 = (1 << 46) - 1;
/// What is answered for a field that is not there, and for one that has no deadline.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const NO_COUNT: &str = "ERR Number of fields must be a positive integer";

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::Hash,
    commands: &[
        CommandSpec {
            name: "HEXPIRE",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hexpire),
            summary: "Sets the time to live of fields of a hash in seconds.",
            syntax: "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HEXPIREAT",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hexpireat),
            summary: "Sets the time at which fields of a hash expire, in seconds since the Unix epoch.",
            syntax: "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HEXPIRETIME",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hexpiretime),
            summary: "Returns when fields of a hash expire, in seconds since the Unix epoch.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HGETDEL",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hgetdel),
            summary: "Returns the values of fields of a hash and deletes them.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "8.0.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HGETEX",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hgetex),
            summary: "Returns the values of fields of a hash after setting their expiration times.",
            syntax: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]",
            since: "8.0.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HPERSIST",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hpersist),
            summary: "Removes the expiration of fields of a hash.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HPEXPIRE",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hpexpire),
            summary: "Sets the time to live of fields of a hash in milliseconds.",
            syntax: "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HPEXPIREAT",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hpexpireat),
            summary: "Sets the time at which fields of a hash expire, in milliseconds since the Unix epoch.",
            syntax: "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HPEXPIRETIME",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hpexpiretime),
            summary: "Returns when fields of a hash expire, in milliseconds since the Unix epoch.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HPTTL",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hpttl),
            summary: "Returns the time to live of fields of a hash in milliseconds.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HSETEX",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hsetex),
            summary: "Sets fields of a hash together with their expiration times.",
            syntax: "key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
            since: "8.0.0",
            complexity: "O(N) where N is the number of specified fields",
        },
        CommandSpec {
            name: "HTTL",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(httl),
            summary: "Returns the time to live of fields of a hash in seconds.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) where N is the number of specified fields",
        },
    ],
};

fn hexpire(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire(tx, args, ExpiryOption::Ex, "hexpire")
}

fn hexpireat(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire(tx, args, ExpiryOption::ExAt, "hexpireat")
}

fn hexpiretime<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    about_deadlines(view, args, |at, _| at.div_ceil(1000))
}

fn hgetdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    tx.get::<Hash>(key)?;
    let fields = fields(&mut args, NO_COUNT)?;
    take_values(tx, key, fields, "hdel", Hash::remove)
}

fn hgetex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let hash = tx.get::<Hash>(key)?;
    let Wanted { lifetime, words: fields, .. } = Wanted::parse(tx, args, &HGETEX)?;
    let value = |field: &&[u8]| hash?.get(field);
    refuse_repetition(fields.iter(), || {
        fields.iter().filter_map(value).map(|value| value.len() as u64).sum()
    })?;
    match lifetime {
        FieldLifetime::Unsaid => {
            let value = |field| value(field).map_or(Reply::Nil, Reply::bulk);
            Ok(tx.view().budget().own(Reply::Array(fields.iter().map(value).collect())))
        }
        FieldLifetime::Word => take_values(tx, key, fields, "hpersist", |hash, field| {
            let has_deadline = hash.as_ref().deadline(field).is_some_and(|at| at != NEVER);
            if has_deadline {
                hash.set_deadline(field, NEVER);
            }
            has_deadline
        }),
        FieldLifetime::Until(at) => {
            let end = End::of(tx, at);
            reserve_deadlines(tx, fields)?;
            take_values(tx, key, fields, end.event(), |hash, field| {
                end.give(hash, field);
                true
            })
        }
    }
}

fn hpersist(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let is_there = tx.get::<Hash>(key)?.is_some();
    let fields = fields(&mut args, NO_COUNT)?;
    if !is_there {
        return Ok(answers(fields.iter().map(|_| NO_FIELD)));
    }
    tx.edit::<Hash, _>(key, "hpersist", |hash| {
        let persist = |field: &&[u8]| match hash.as_ref().deadline(field) {
            None => NO_FIELD,
            Some(NEVER) => NO_DEADLINE,
            Some(_) => {
                hash.set_deadline(field, NEVER);
                1
            }
        };
        let answers: Vec<i64> = fields.iter().map(persist).collect();
        let has_changed = answers.contains(&1);
        (answers, has_changed)
    })
    .map(|found| answers(found.into_iter()))
}

fn hpexpire(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire(tx, args, ExpiryOption::Px, "hpexpire")
}

fn hpexpireat(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire(tx, args, ExpiryOption::PxAt, "hpexpireat")
}

fn hpexpiretime<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    about_deadlines(view, args, |at, _| at)
}

fn hpttl<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    about_deadlines(view, args, u64::saturating_sub)
}

fn hsetex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let Wanted { lifetime, words, must_be_there } = Wanted::parse(tx, args, &HSETEX)?;
    let (pairs, _) = words.as_chunks::<2>();
    let hash = tx.get::<Hash>(key)?;
    let is_there = |field: &[u8]| hash.is_some_and(|hash| hash.get(field).is_some());
    if must_be_there.is_some_and(|must| pairs.iter().any(|[field, _]| is_there(field) != must)) {
        return Ok(Reply::Int(0));
    }
    let set = if lifetime == FieldLifetime::Word { Hash::revalue } else { Hash::set };
    tx.edit::<Hash, _>(key, "hset", |hash| {
        hash.expect(pairs.len());
        for [field, value] in pairs {
            set(hash, field, value);
        }
        ((), true)
    })?;
    if let FieldLifetime::Until(at) = lifetime {
        let end = End::of(tx, at);
        tx.edit::<Hash, _>(key, end.event(), |hash| {
            pairs.iter().for_each(|[field, _]| end.give(hash, field));
            ((), true)
        })?;
    }
    Ok(Reply::Int(1))
}

fn httl<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    about_deadlines(view, args, |at, now| at.saturating_sub(now).div_ceil(1000))
}

/// Which fields get a deadline, by the one that they have; a field without one would last for ever.
#[derive(Clone, Copy)]
enum Condition {
    Always,
    None,
    Any,
    Earlier,
    Later,
}

impl Condition {
    fn eat(args: &mut Args<'_>) -> Self {
        let all =
            [("NX", Self::None), ("XX", Self::Any), ("GT", Self::Earlier), ("LT", Self::Later)];
        let found = all.into_iter().find(|(word, _)| args.eat(word));
        found.map_or(Self::Always, |(_, condition)| condition)
    }

    const fn allows(self, old: u64, new: u64) -> bool {
        match self {
            Self::Always => true,
            Self::None => old == NEVER,
            Self::Any => old != NEVER,
            Self::Earlier => old < new,
            Self::Later => old > new,
        }
    }
}

/// The deadline that a command gives to fields. One that has passed deletes them.
struct End {
    at: u64,
    is_past: bool,
}

impl End {
    fn of(tx: &Txn<'_>, at: u64) -> Self {
        Self { at, is_past: at <= tx.now().0 }
    }

    /// What is told of it.
    const fn event(&self) -> &'static str {
        if self.is_past { "hdel" } else { "hexpire" }
    }

    fn give(&self, hash: &mut Hash, field: &[u8]) {
        if self.is_past {
            hash.remove(field);
        } else {
            hash.set_deadline(field, self.at);
        }
    }
}

/// Sets deadlines.
fn expire(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    option: ExpiryOption,
    command: &str,
) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let is_there = tx.get::<Hash>(key)?.is_some();
    let at = field_deadline(tx, option, args.bytes()?, command)?;
    let condition = Condition::eat(&mut args);
    let fields = fields(&mut args, "ERR Parameter `numFields` should be greater than 0")?;
    if !is_there {
        return Ok(answers(fields.iter().map(|_| NO_FIELD)));
    }
    let end = End::of(tx, at);
    reserve_deadlines(tx, fields)?;
    tx.edit::<Hash, _>(key, end.event(), |hash| {
        let allows = |old| condition.allows(old, at);
        let expire = |field: &&[u8]| {
            let answer = if end.is_past {
                let is_allowed = hash.as_ref().deadline(field).map(allows);
                is_allowed.map(|is_allowed| if is_allowed && hash.remove(field) { 2 } else { 0 })
            } else {
                hash.set_deadline_if(field, at, allows).map(i64::from)
            };
            answer.unwrap_or(NO_FIELD)
        };
        let answers: Vec<i64> = fields.iter().map(expire).collect();
        let has_changed = answers.iter().any(|answer| *answer > 0);
        (answers, has_changed)
    })
    .map(|found| answers(found.into_iter()))
}

/// The deadline that an option's number names, in log time. It may have passed.
fn field_deadline(tx: &Txn<'_>, option: ExpiryOption, number: &[u8], command: &str) -> Result<u64> {
    if parse_int(number).ok_or(ReplyError::NOT_AN_INTEGER)? < 0 {
        return Err(ReplyError::fixed("ERR invalid expire time, must be >= 0"));
    }
    let at = deadline_or_past(tx.present(), option, number, command)?;
    let is_too_late = tx.present().wall_offset.to_wall(at) > FIELD_DEADLINE_MAX;
    if is_too_late { Err(invalid(command)) } else { Ok(at.0) }
}

/// The fields that a command names, with their number in front. `wrong` is said of a number that is none.
fn fields<'a>(args: &mut Args<'a>, wrong: &'static str) -> Result<&'a [&'a [u8]]> {
    if !args.eat("FIELDS") {
        let text = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(ReplyError::fixed(text));
    }
    let count = parse_int(args.bytes()?).filter(|count| *count > 0);
    let count = count.ok_or_else(|| ReplyError::fixed(wrong))?;
    let fields = args.rest();
    if fields.len() as i64 != count {
        let text = "ERR The `numfields` parameter must match the number of arguments";
        return Err(ReplyError::fixed(text));
    }
    Ok(fields)
}

/// What `show` makes of each field's deadline and now, both in wall time.
fn about_deadlines<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    show: fn(u64, u64) -> u64,
) -> Result<Reply<'a>> {
    let hash = view.get::<Hash>(args.bytes()?)?;
    let fields = fields(&mut args, NO_COUNT)?;
    let wall = |time| view.wall_offset().to_wall(time);
    let answer = |field: &&[u8]| match hash.and_then(|hash| hash.deadline(field)) {
        None => NO_FIELD,
        Some(NEVER) => NO_DEADLINE,
        Some(at) => show(wall(UnixMillis(at)), wall(view.clock())) as i64,
    };
    Ok(answers(fields.iter().map(answer)))
}

fn answers<'a>(numbers: impl Iterator<Item = i64>) -> Reply<'a> {
    Reply::Array(numbers.map(Reply::Int).collect())
}

/// What HGETEX and HSETEX are told about the deadlines of their fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FieldLifetime {
    /// Nothing.
    Unsaid,
    /// The word without a number: PERSIST of HGETEX, KEEPTTL of HSETEX.
    Word,
    /// A deadline in log time.
    Until(u64),
}

/// What tells HGETEX and HSETEX apart in their arguments.
struct Form {
    command: &'static str,
    /// The word without a number.
    word: &'static str,
    twice: &'static str,
    /// Each field has its value behind it, and there may be a condition.
    has_values: bool,
}

const HGETEX: Form = Form {
    command: "hgetex",
    word: "PERSIST",
    twice: "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
    has_values: false,
};

const HSETEX: Form = Form {
    command: "hsetex",
    word: "KEEPTTL",
    twice: "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
    has_values: true,
};

/// The arguments of HGETEX and HSETEX, which come in any order.
struct Wanted<'a> {
    lifetime: FieldLifetime,
    /// The fields, with their values if the form has them.
    words: &'a [&'a [u8]],
    /// Whether all fields have to be there (FXX), or none (FNX).
    must_be_there: Option<bool>,
}

impl<'a> Wanted<'a> {
    fn parse(tx: &Txn<'_>, mut args: Args<'a>, form: &Form) -> Result<Self> {
        let mut lifetime = FieldLifetime::Unsaid;
        let (mut words, mut must_be_there) = (None, None);
        while let Some(word) = args.maybe() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            if is("FIELDS") {
                if words.is_some() {
                    return Err(ReplyError::fixed("ERR FIELDS keyword specified multiple times"));
                }
                words = Some(counted(&mut args, form)?);
            } else if let Some(option) = ExpiryOption::of(word) {
                refuse_second(lifetime != FieldLifetime::Unsaid, form.twice)?;
                let missing = ReplyError::fixed("ERR missing expire time");
                let number = args.maybe().ok_or(missing)?;
                let at = field_deadline(tx, option, number, form.command)?;
                lifetime = FieldLifetime::Until(at);
            } else if is(form.word) {
                refuse_second(lifetime != FieldLifetime::Unsaid, form.twice)?;
                lifetime = FieldLifetime::Word;
            } else if form.has_values && (is("FNX") || is("FXX")) {
                let twice = "ERR Only one of FXX or FNX arguments can be specified";
                refuse_second(must_be_there.is_some(), twice)?;
                must_be_there = Some(is("FXX"));
            } else {
                return Err(ReplyError::made([b"ERR unknown argument: ", word].concat()));
            }
        }
        let words = words.ok_or_else(|| crate::spec::wrong_arity(form.command))?;
        Ok(Self { lifetime, words, must_be_there })
    }
}

fn refuse_second(is_second: bool, text: &'static str) -> Result<()> {
    if is_second { Err(ReplyError::fixed(text)) } else { Ok(()) }
}

/// The words behind FIELDS: a number, and so many fields.
fn counted<'a>(args: &mut Args<'a>, form: &Form) -> Result<&'a [&'a [u8]]> {
    let number = args.maybe().ok_or_else(|| crate::spec::wrong_arity(form.command))?;
    let count = parse_int(number).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or_else(|| ReplyError::fixed("ERR invalid number of fields"))?;
    let width = if form.has_values { 2 } else { 1 };
    let words = args.take(count as usize * width);
    words.ok_or_else(|| ReplyError::fixed("ERR wrong number of arguments"))
}

/// Answers the values of fields, and does something with each that is there; `change` answers whether it has changed anything.
fn take_values(
    tx: &mut Txn<'_>,
    key: &[u8],
    fields: &[&[u8]],
    event: &str,
    change: impl Fn(&mut Hash, &[u8]) -> bool,
) -> Result<Reply<'static>> {
    let budget = tx.budget();
    tx.edit::<Hash, _>(key, event, |hash| {
        let mut has_changed = false;
        let take = |field: &&[u8]| {
            let value =
                hash.as_ref().get(field).filter(|value| budget.admits_copy(value))?.to_vec();
            has_changed |= change(hash, field);
            Some(value)
        };
        let values = fields.iter().map(take).map(owned_or_nil).collect();
        (Reply::Array(values), has_changed)
    })
}

/// Reserves what a deadline for each of these fields stores, in two trees.
fn reserve_deadlines(tx: &mut Txn<'_>, fields: &[&[u8]]) -> Result<()> {
    tx.expect_edits(2 * fields.len());
    tx.view().budget().reserve_each(2, fields.iter().map(|field| field.len() + ELEMENT_BYTES).sum())
}

fn owned_or_nil(value: Option<Vec<u8>>) -> Reply<'static> {
    value.map_or(Reply::Nil, Reply::bulk_owned)
}
