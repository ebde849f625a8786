//! Hash field expiration: HEXPIRE and its variants, HGETDEL, HGETEX and HSETEX. Test scripts:
//! tests/scripts/hash.

use alloc::vec::Vec;

use crate::base::budget::ELEMENT_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::commands::options::count::at_least;
use crate::commands::options::expiry::{ExpiryOption, deadline_or_past, invalid_expire_time};
use crate::commands::options::reply_limit::check_repetition;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::load::check_field_deadlines;
use crate::txn::{Handler, Txn, View};
use crate::types::Hash;

/// The maximum field deadline that Redis accepts, as a Unix time in milliseconds.
pub const FIELD_DEADLINE_MAX: u64 = (1 << 46) - 1;
/// The reply codes for a missing field and for a field without a deadline.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const INVALID_FIELD_COUNT: &str = "ERR Number of fields must be a positive integer";

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Hash,
    commands: &[
        CommandSpec {
            name: "HEXPIRE",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hexpire),
            summary: "Makes hash fields expire after a number of seconds.",
            syntax: "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HEXPIREAT",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hexpireat),
            summary: "Makes hash fields expire at a Unix time in seconds.",
            syntax: "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HEXPIRETIME",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hexpiretime),
            summary: "Returns the Unix time in seconds at which each given hash field expires.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HGETDEL",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hgetdel),
            summary: "Removes hash fields and returns the values they had.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "8.0.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HGETEX",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hgetex),
            summary: "Reads hash fields, and optionally sets or clears their TTLs.",
            syntax: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]",
            since: "8.0.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HPERSIST",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hpersist),
            summary: "Clears the TTLs of hash fields so that they no longer expire.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HPEXPIRE",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hpexpire),
            summary: "Makes hash fields expire after a number of milliseconds.",
            syntax: "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HPEXPIREAT",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hpexpireat),
            summary: "Makes hash fields expire at a Unix time in milliseconds.",
            syntax: "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HPEXPIRETIME",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hpexpiretime),
            summary: "Returns the Unix time in milliseconds at which each given hash field expires.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HPTTL",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hpttl),
            summary: "Returns how many milliseconds remain until each given hash field expires.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HSETEX",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hsetex),
            summary: "Writes hash fields and their TTLs in one step.",
            syntax: "key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
            since: "8.0.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HTTL",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(httl),
            summary: "Returns how many seconds remain until each given hash field expires.",
            syntax: "key FIELDS numfields field [field ...]",
            since: "7.4.0",
            complexity: "O(N) for N fields",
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
    deadlines_reply(view, args, |at, _| at.div_ceil(1000))
}

fn hgetdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    tx.get::<Hash>(key)?;
    let fields = fields(&mut args, INVALID_FIELD_COUNT)?;
    get_and_modify(tx, key, fields, "hdel", Hash::remove)
}

fn hgetex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let hash = tx.get::<Hash>(key)?;
    let ExArgs { lifetime, field_args: fields, .. } = ExArgs::parse(tx, args, &HGETEX)?;
    let value = |field: &&[u8]| hash?.get(field);
    check_repetition(fields.iter(), || {
        fields.iter().filter_map(value).map(|value| value.len() as u64).sum()
    })?;
    match lifetime {
        FieldLifetime::Unspecified => {
            let value = |field| value(field).map_or(Reply::Nil, Reply::bulk);
            Ok(tx.view().budget().to_owned_reply(Reply::Array(fields.iter().map(value).collect())))
        }
        FieldLifetime::Keyword => get_and_modify(tx, key, fields, "hpersist", |hash, field| {
            let has_deadline = hash.as_ref().deadline(field).is_some_and(|at| at != NEVER);
            if has_deadline {
                hash.set_deadline(field, NEVER);
            }
            has_deadline
        }),
        FieldLifetime::Until(at) => {
            let expiry = FieldExpiry::new(tx, key, at)?;
            reserve_deadlines(tx, fields)?;
            get_and_modify(tx, key, fields, expiry.event(), |hash, field| {
                expiry.apply(hash, field);
                true
            })
        }
    }
}

fn hpersist(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let exists = tx.get::<Hash>(key)?.is_some();
    let fields = fields(&mut args, INVALID_FIELD_COUNT)?;
    if !exists {
        return Ok(codes_reply(fields.iter().map(|_| NO_FIELD)));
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
        let codes: Vec<i64> = fields.iter().map(persist).collect();
        let has_changed = codes.contains(&1);
        (codes_reply(codes.into_iter()), has_changed)
    })
}

fn hpexpire(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire(tx, args, ExpiryOption::Px, "hpexpire")
}

fn hpexpireat(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire(tx, args, ExpiryOption::PxAt, "hpexpireat")
}

fn hpexpiretime<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    deadlines_reply(view, args, |at, _| at)
}

fn hpttl<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    deadlines_reply(view, args, u64::saturating_sub)
}

fn hsetex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let ExArgs { lifetime, field_args, must_exist } = ExArgs::parse(tx, args, &HSETEX)?;
    let (pairs, _) = field_args.as_chunks::<2>();
    let hash = tx.get::<Hash>(key)?;
    let exists = |field: &[u8]| hash.is_some_and(|hash| hash.get(field).is_some());
    if must_exist.is_some_and(|must| pairs.iter().any(|[field, _]| exists(field) != must)) {
        return Ok(Reply::Int(0));
    }
    let expiry = match lifetime {
        FieldLifetime::Until(at) => Some(FieldExpiry::new(tx, key, at)?),
        FieldLifetime::Unspecified | FieldLifetime::Keyword => None,
    };
    let set = if lifetime == FieldLifetime::Keyword { Hash::set_keep_ttl } else { Hash::set };
    tx.edit::<Hash, _>(key, "hset", |hash| {
        hash.reserve(pairs.len());
        for [field, value] in pairs {
            set(hash, field, value);
        }
        ((), true)
    })?;
    if let Some(expiry) = expiry {
        tx.edit::<Hash, _>(key, expiry.event(), |hash| {
            pairs.iter().for_each(|[field, _]| expiry.apply(hash, field));
            ((), true)
        })?;
    }
    Ok(Reply::Int(1))
}

fn httl<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    deadlines_reply(view, args, |at, now| at.saturating_sub(now).div_ceil(1000))
}

/// The NX, XX, GT or LT option. For GT and LT, a field without a deadline has an infinite TTL.
#[derive(Clone, Copy)]
enum ExpireCondition {
    Always,
    IfNoDeadline,
    IfHasDeadline,
    IfExtends,
    IfShortens,
}

impl ExpireCondition {
    fn parse(args: &mut Args<'_>) -> Self {
        let all = [
            ("NX", Self::IfNoDeadline),
            ("XX", Self::IfHasDeadline),
            ("GT", Self::IfExtends),
            ("LT", Self::IfShortens),
        ];
        args.consume_one_of(&all).unwrap_or(Self::Always)
    }

    const fn allows(self, old: u64, new: u64) -> bool {
        match self {
            Self::Always => true,
            Self::IfNoDeadline => old == NEVER,
            Self::IfHasDeadline => old != NEVER,
            Self::IfExtends => old < new,
            Self::IfShortens => old > new,
        }
    }
}

/// A deadline to set on fields. If the deadline is in the past, the fields are deleted instead.
struct FieldExpiry {
    at: u64,
    is_past: bool,
}

impl FieldExpiry {
    fn new(tx: &Txn<'_>, key: &[u8], at: u64) -> Result<Self> {
        check_field_deadlines(tx, key, at)?;
        Ok(Self { at, is_past: at <= tx.now().0 })
    }

    /// Returns the name of the keyspace event.
    const fn event(&self) -> &'static str {
        if self.is_past { "hdel" } else { "hexpire" }
    }

    fn apply(&self, hash: &mut Hash, field: &[u8]) {
        if self.is_past {
            hash.remove(field);
        } else {
            hash.set_deadline(field, self.at);
        }
    }
}

/// Implements HEXPIRE and its variants.
fn expire(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    option: ExpiryOption,
    command: &str,
) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let exists = tx.get::<Hash>(key)?.is_some();
    let at = field_deadline(tx, option, args.bytes()?, command)?;
    let condition = ExpireCondition::parse(&mut args);
    let fields = fields(&mut args, "ERR Parameter `numFields` should be greater than 0")?;
    if !exists {
        return Ok(codes_reply(fields.iter().map(|_| NO_FIELD)));
    }
    let expiry = FieldExpiry::new(tx, key, at)?;
    reserve_deadlines(tx, fields)?;
    tx.edit::<Hash, _>(key, expiry.event(), |hash| {
        let allows = |old| condition.allows(old, at);
        let expire = |field: &&[u8]| {
            let code = if expiry.is_past {
                let is_allowed = hash.as_ref().deadline(field).map(allows);
                is_allowed.map(|is_allowed| if is_allowed && hash.remove(field) { 2 } else { 0 })
            } else {
                hash.set_deadline_if(field, at, allows).map(i64::from)
            };
            code.unwrap_or(NO_FIELD)
        };
        let codes: Vec<i64> = fields.iter().map(expire).collect();
        let has_changed = codes.iter().any(|code| *code > 0);
        (codes_reply(codes.into_iter()), has_changed)
    })
}

/// Converts the argument of an expiry option to a deadline in log time. The deadline may be in the
/// past.
fn field_deadline(tx: &Txn<'_>, option: ExpiryOption, number: &[u8], command: &str) -> Result<u64> {
    if parse_int(number).ok_or(ReplyError::NOT_AN_INTEGER)? < 0 {
        return Err(ReplyError::from_static("ERR invalid expire time, must be >= 0"));
    }
    let at = deadline_or_past(tx.now_with_offset(), option, number, command)?;
    let is_too_late = tx.now_with_offset().wall_offset.to_wall(at) > FIELD_DEADLINE_MAX;
    if is_too_late { Err(invalid_expire_time(command)) } else { Ok(at.0) }
}

/// Parses `FIELDS numfields field [field ...]`. Fails with `count_error` if `numfields` is not a
/// positive integer.
fn fields<'a>(args: &mut Args<'a>, count_error: &'static str) -> Result<&'a [&'a [u8]]> {
    if !args.consume("FIELDS") {
        let text = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(ReplyError::from_static(text));
    }
    let count = at_least(1, args.bytes()?, count_error)?;
    let fields = args.rest();
    if fields.len() != count {
        let text = "ERR The `numfields` parameter must match the number of arguments";
        return Err(ReplyError::from_static(text));
    }
    Ok(fields)
}

/// Replies with `convert(deadline, now)` for each field. Both arguments to `convert` are Unix times
/// in milliseconds.
fn deadlines_reply<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    convert: fn(u64, u64) -> u64,
) -> Result<Reply<'a>> {
    let hash = view.get::<Hash>(args.bytes()?)?;
    let fields = fields(&mut args, INVALID_FIELD_COUNT)?;
    let wall = |time| view.wall_offset().to_wall(time);
    let code = |field: &&[u8]| match hash.and_then(|hash| hash.deadline(field)) {
        None => NO_FIELD,
        Some(NEVER) => NO_DEADLINE,
        Some(at) => convert(wall(UnixMillis(at)), wall(view.clock())) as i64,
    };
    Ok(codes_reply(fields.iter().map(code)))
}

fn codes_reply<'a>(numbers: impl Iterator<Item = i64>) -> Reply<'a> {
    Reply::Array(numbers.map(Reply::Int).collect())
}

/// The expiry option of HGETEX or HSETEX.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FieldLifetime {
    Unspecified,
    /// PERSIST for HGETEX, or KEEPTTL for HSETEX.
    Keyword,
    /// A deadline in log time.
    Until(u64),
}

/// The differences in syntax between HGETEX and HSETEX.
struct ExSyntax {
    command: &'static str,
    /// The expiry option that takes no argument.
    keyword: &'static str,
    duplicate_error: &'static str,
    /// Set for HSETEX: each field is followed by a value, and FNX and FXX are allowed.
    has_values: bool,
}

const HGETEX: ExSyntax = ExSyntax {
    command: "hgetex",
    keyword: "PERSIST",
    duplicate_error: "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
    has_values: false,
};

const HSETEX: ExSyntax = ExSyntax {
    command: "hsetex",
    keyword: "KEEPTTL",
    duplicate_error: "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
    has_values: true,
};

/// The parsed arguments of HGETEX or HSETEX. Options may appear in any order.
struct ExArgs<'a> {
    lifetime: FieldLifetime,
    /// The fields, alternating with their values for HSETEX.
    field_args: &'a [&'a [u8]],
    /// `Some(true)` if all fields must exist (FXX), or `Some(false)` if none may exist (FNX).
    must_exist: Option<bool>,
}

impl<'a> ExArgs<'a> {
    fn parse(tx: &Txn<'_>, mut args: Args<'a>, syntax: &ExSyntax) -> Result<Self> {
        let mut lifetime = FieldLifetime::Unspecified;
        let (mut parsed_fields, mut must_exist) = (None, None);
        while let Some(arg) = args.next_arg() {
            let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
            if is("FIELDS") {
                if parsed_fields.is_some() {
                    return Err(ReplyError::from_static(
                        "ERR FIELDS keyword specified multiple times",
                    ));
                }
                parsed_fields = Some(parse_counted_fields(&mut args, syntax)?);
            } else if let Some(option) = ExpiryOption::from_name(arg) {
                reject_duplicate(lifetime != FieldLifetime::Unspecified, syntax.duplicate_error)?;
                let missing = ReplyError::from_static("ERR missing expire time");
                let number = args.next_arg().ok_or(missing)?;
                let at = field_deadline(tx, option, number, syntax.command)?;
                lifetime = FieldLifetime::Until(at);
            } else if is(syntax.keyword) {
                reject_duplicate(lifetime != FieldLifetime::Unspecified, syntax.duplicate_error)?;
                lifetime = FieldLifetime::Keyword;
            } else if syntax.has_values && (is("FNX") || is("FXX")) {
                let duplicate_error = "ERR Only one of FXX or FNX arguments can be specified";
                reject_duplicate(must_exist.is_some(), duplicate_error)?;
                must_exist = Some(is("FXX"));
            } else {
                return Err(ReplyError::new([b"ERR unknown argument: ", arg].concat()));
            }
        }
        let field_args = parsed_fields.ok_or_else(|| crate::spec::wrong_arity(syntax.command))?;
        Ok(Self { lifetime, field_args, must_exist })
    }
}

fn reject_duplicate(is_duplicate: bool, text: &'static str) -> Result<()> {
    if is_duplicate { Err(ReplyError::from_static(text)) } else { Ok(()) }
}

/// Parses the arguments after FIELDS: a count, followed by that many fields or field-value pairs.
fn parse_counted_fields<'a>(args: &mut Args<'a>, syntax: &ExSyntax) -> Result<&'a [&'a [u8]]> {
    let number = args.next_arg().ok_or_else(|| crate::spec::wrong_arity(syntax.command))?;
    let count = parse_int(number).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or_else(|| ReplyError::from_static("ERR invalid number of fields"))?;
    let width = if syntax.has_values { 2 } else { 1 };
    let field_args = args.next_n(count as usize * width);
    field_args.ok_or_else(|| ReplyError::from_static("ERR wrong number of arguments"))
}

/// Replies with the values of `fields`, and calls `change` on each field that exists. `change`
/// returns true if it modified the hash.
fn get_and_modify(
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
                hash.as_ref().get(field).filter(|value| budget.try_reserve_copy(value))?.to_vec();
            has_changed |= change(hash, field);
            Some(value)
        };
        let values =
            fields.iter().map(take).map(|value| value.map_or(Reply::Nil, Reply::bulk_owned));
        (Reply::Array(values.collect()), has_changed)
    })
}

/// Reserves memory for a deadline on each field. Each deadline is stored in two trees.
fn reserve_deadlines(tx: &mut Txn<'_>, fields: &[&[u8]]) -> Result<()> {
    tx.expect_edits(2 * fields.len());
    tx.view().budget().reserve_each(2, fields.iter().map(|field| field.len() + ELEMENT_BYTES).sum())
}
