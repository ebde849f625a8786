//! From argv to the table: an open-addressed index over the names, made by the compiler; then arity and key positions.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{
    Arity, CommandSpec, FAMILIES, Flags, GATEWAY_COMMANDS, Group, Handler, Keys, ReadHandler,
};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::spec::args::KEYWORD_BYTES_MAX;

const INDEX_BITS: u32 = 10;
const INDEX_SIZE: usize = 1 << INDEX_BITS;
/// What a script is told, other than clients.
pub(crate) const WRONG_NUMBER_IN_SCRIPT: ReplyError =
    ReplyError::fixed("ERR Wrong number of args calling Redis command from script");
/// The same of a command that there is not.
pub(crate) const UNKNOWN_IN_SCRIPT: ReplyError =
    ReplyError::fixed("ERR Unknown Redis command called from script");
/// Bytes of arguments that the error for an unknown command repeats.
const SHOWN_BYTES_MAX: usize = 128;

/// A command in the index.
#[derive(Clone, Copy)]
struct Indexed {
    code: u64,
    spec: &'static CommandSpec,
    group: Group,
    is_subcommand: bool,
    /// Its name has eight letters at the most and nothing else: no other word of its length has this code.
    is_exact: bool,
}

/// A name as a number, without the bit that tells the case of a letter. Of a name of up to eight bytes, each is in it.
#[inline]
const fn code_of(name: &[u8]) -> u64 {
    const CASELESS: u64 = !0x2020_2020_2020_2020;
    if let (Some(front), Some(back)) = (name.first_chunk(), name.last_chunk()) {
        let (front, back) = (u64::from_le_bytes(*front), u64::from_le_bytes(*back));
        let more = if name.len() > size_of::<u64>() { back & CASELESS } else { 0 };
        return front & CASELESS ^ more.rotate_left(1);
    }
    let (low, high) = match (name.first_chunk(), name.last_chunk(), name) {
        (Some(front), Some(back), _) => (u32::from_le_bytes(*front), u32::from_le_bytes(*back)),
        (.., [first, .., last]) => (u32::from_le_bytes([*first, name[1], *last, 0]), 0),
        (.., [only]) => (*only as u32, 0),
        _ => (0, 0),
    };
    (low as u64 | (high as u64) << 32) & CASELESS
}

/// Where the search for a code begins (Fibonacci hashing).
const fn place_of(code: u64) -> usize {
    (code.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - INDEX_BITS)) as usize
}

static INDEX: [Option<Indexed>; INDEX_SIZE] = {
    let mut index = [None; INDEX_SIZE];
    let mut families = FAMILIES;
    while let [family, later @ ..] = families {
        let mut commands = family.commands;
        while let [spec, later @ ..] = commands {
            let mut name = spec.name.as_bytes();
            let code = code_of(name);
            let (mut is_subcommand, mut is_exact) = (false, name.len() <= size_of::<u64>());
            while let [byte, rest @ ..] = name {
                is_subcommand |= *byte == b'|';
                is_exact &= byte.is_ascii_alphabetic();
                name = rest;
            }
            let mut place = place_of(code);
            while index[place].is_some() {
                place = (place + 1) % INDEX_SIZE;
            }
            index[place] =
                Some(Indexed { code, spec, group: family.group, is_subcommand, is_exact });
            commands = later;
        }
        families = later;
    }
    index
};

/// The command of a name; a subcommand's is `CONTAINER|SUBCOMMAND`. Case does not matter.
pub fn lookup(name: &[u8]) -> Option<&'static CommandSpec> {
    found(name).map(|found| found.spec)
}

/// The group of a command.
pub fn group_of(name: &str) -> Option<Group> {
    found(name.as_bytes()).map(|found| found.group)
}

/// Most names are short, and stand where the search for them begins.
#[inline]
fn found(name: &[u8]) -> Option<&'static Indexed> {
    let code = code_of(name);
    let first = INDEX[place_of(code)].as_ref()?;
    if first.code == code && first.is_exact && first.spec.name.len() == name.len() {
        return Some(first);
    }
    search(name, code)
}

#[inline(never)]
fn search(name: &[u8], code: u64) -> Option<&'static Indexed> {
    let places = (place_of(code)..).map_while(|place| INDEX[place % INDEX_SIZE].as_ref());
    places
        .filter(|found| found.code == code)
        .find(|found| found.spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// The command of an argv, its arity checked.
///
/// # Errors
/// Redis's own texts for an unknown command, an unknown subcommand, and a wrong number of arguments.
#[inline]
pub fn resolve(argv: &[&[u8]]) -> Result<&'static CommandSpec> {
    named(argv).unwrap_or_else(|| resolve_subcommand(argv))
}

fn resolve_subcommand(argv: &[&[u8]]) -> Result<&'static CommandSpec> {
    let Some(name) = argv.first() else { return Err(ReplyError::SYNTAX) };
    let spec = subcommand(name, argv)?;
    check_arity(spec.name, spec.arity, argv.len())?;
    Ok(spec)
}

/// The command that the first word names by itself, its arity checked; none if it names none, or a container.
#[inline]
pub fn named(argv: &[&[u8]]) -> Option<Result<&'static CommandSpec>> {
    let Indexed { spec, is_subcommand, .. } = *found(argv.first()?)?;
    if is_subcommand {
        return None;
    }
    Some(check_arity(spec.name, spec.arity, argv.len()).map(|()| spec))
}

/// The same for a script's call, to which Redis says less.
///
/// # Errors
/// Redis's own texts for an unknown command, a wrong number of arguments, and a command that no script may call.
pub fn resolve_in_script(argv: &[&[u8]]) -> Result<&'static CommandSpec> {
    let name = argv.first().copied().unwrap_or_default();
    let refused = "ERR This Redis command is not allowed from script";
    let text = match resolve(argv) {
        Ok(spec) if !spec.flags.has(Flags::NO_SCRIPT) => return Ok(spec),
        Ok(_) => refused,
        Err(_) if GATEWAY_COMMANDS.iter().any(|own| own.as_bytes().eq_ignore_ascii_case(name)) => {
            refused
        }
        Err(_) if is_known(argv) => return Err(WRONG_NUMBER_IN_SCRIPT),
        Err(_) => return Err(UNKNOWN_IN_SCRIPT),
    };
    Err(ReplyError::fixed(text))
}

/// Whether there is a command of this name, whatever its arguments.
fn is_known(argv: &[&[u8]]) -> bool {
    match argv {
        [] => false,
        [name, ..] if name.contains(&b'|') => false,
        [name] => lookup(name).is_some() || is_container(name),
        [name, sub, ..] => lookup(name).is_some() || lookup_subcommand(name, sub).is_some(),
    }
}

fn lookup_subcommand(name: &[u8], sub: &[u8]) -> Option<&'static CommandSpec> {
    // Joining the words copies them, and a client may send words of any length.
    if name.len().max(sub.len()) > KEYWORD_BYTES_MAX {
        return None;
    }
    lookup(&[name, b"|", sub].concat())
}

fn subcommand(name: &[u8], argv: &[&[u8]]) -> Result<&'static CommandSpec> {
    let sub = argv.get(1);
    let found = sub.and_then(|sub| lookup_subcommand(name, sub));
    found.ok_or_else(|| match sub {
        _ if !is_container(name) => unknown_command(argv),
        None => wrong_arity(&String::from_utf8_lossy(name)),
        Some(sub) => unknown_subcommand(name, sub),
    })
}

/// Whether there are subcommands of this command.
pub(crate) fn is_container(name: &[u8]) -> bool {
    FAMILIES.iter().flat_map(|f| f.commands).any(|spec| is_container_of(spec.name, name))
}

/// Whether `spec_name` is a subcommand of the container `name`.
#[inline]
pub fn is_container_of(spec_name: &str, name: &[u8]) -> bool {
    let parts = spec_name.as_bytes().split_at_checked(name.len());
    matches!(parts, Some((container, [b'|', ..])) if container.eq_ignore_ascii_case(name))
}

/// Checks a number of words.
#[inline]
pub fn check_arity(name: &str, arity: Arity, words: usize) -> Result<()> {
    let fits = match arity {
        Arity::Exactly(count) => words == count,
        Arity::AtLeast(count) => words >= count,
    };
    if fits { Ok(()) } else { Err(wrong_arity(name)) }
}

/// `ERR wrong number of arguments for 'get' command`.
#[cold]
pub fn wrong_arity(name: &str) -> ReplyError {
    ReplyError::made(format!(
        "ERR wrong number of arguments for '{}' command",
        name.to_ascii_lowercase()
    ))
}

/// `ERR unknown subcommand 'x'. Try SCRIPT HELP.`
pub fn unknown_subcommand(name: &[u8], sub: &[u8]) -> ReplyError {
    let name = String::from_utf8_lossy(name).to_ascii_uppercase();
    let sub = shown(sub, SHOWN_BYTES_MAX);
    ReplyError::made(
        [b"ERR unknown subcommand '", sub, b"'. Try ", name.as_bytes(), b" HELP."].concat(),
    )
}

/// `ERR unknown subcommand or wrong number of arguments for 'x'. Try SCRIPT HELP.`
pub(super) fn wrong_subcommand(container: &str, argv: &[&[u8]]) -> ReplyError {
    let sub = shown(argv.get(1).copied().unwrap_or_default(), SHOWN_BYTES_MAX);
    let front = b"ERR unknown subcommand or wrong number of arguments for '";
    ReplyError::made([front, sub, b"'. Try ", container.as_bytes(), b" HELP."].concat())
}

/// What an error repeats of a word: not more than there is room for, and nothing from a NUL on, where Redis's texts end.
fn shown(word: &[u8], room: usize) -> &[u8] {
    let word = word.get(..room).unwrap_or(word);
    word.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// `ERR unknown command 'x', with args beginning with: 'a' 'b' `
fn unknown_command(argv: &[&[u8]]) -> ReplyError {
    let name = shown(argv.first().copied().unwrap_or_default(), SHOWN_BYTES_MAX);
    let mut shown_args: Vec<u8> = Vec::new();
    for word in argv.iter().skip(1) {
        if shown_args.len() >= SHOWN_BYTES_MAX {
            break;
        }
        let room = SHOWN_BYTES_MAX - shown_args.len();
        shown_args.push(b'\'');
        shown_args.extend_from_slice(shown(word, room));
        shown_args.extend_from_slice(b"' ");
    }
    ReplyError::made(
        [b"ERR unknown command '", name, b"', with args beginning with: ", &shown_args].concat(),
    )
}

/// The positions of the keys in an argv.
///
/// # Errors
/// Redis's text, if the count of keys does not fit.
pub fn keys_of<H>(spec: &CommandSpec<H>, argv: &[&[u8]]) -> Result<Vec<usize>> {
    positions(spec.keys, argv)
}

fn positions(keys: Keys, argv: &[&[u8]]) -> Result<Vec<usize>> {
    let invalid = ReplyError::fixed("ERR Invalid arguments specified for command");
    match keys {
        Keys::None => Ok(Vec::new()),
        Keys::Range { first, last, step, .. } => range(argv, first, last, step).ok_or(invalid),
        Keys::FirstAndRest { first, last, .. } => range(argv, first, last, 1).ok_or(invalid),
        Keys::Counted { at, .. } => counted(argv, at, 1).ok_or(invalid),
        Keys::CountedPairs { at } => counted(argv, at, 2).ok_or(invalid),
        Keys::Fenced => {
            let inner = argv.get(3..).unwrap_or_default();
            // None is fenced twice, however deep a client would have it.
            let spec = resolve(inner).ok().filter(|spec| spec.keys != Keys::Fenced);
            let keys = positions(spec.ok_or(invalid)?.keys, inner)?;
            Ok(core::iter::once(1).chain(keys.into_iter().map(|at| at + 3)).collect())
        }
        Keys::Streams { .. } => {
            let first = behind_streams(argv).ok_or(invalid)?;
            Ok((first..first + (argv.len() - first) / 2).collect())
        }
        Keys::Sort => Ok(core::iter::once(1).chain(sort_target(argv)).collect()),
        Keys::SortReadOnly => range(argv, 1, 1, 1).ok_or(invalid),
        Keys::Radius { .. } => Ok(core::iter::once(1).chain(radius_target(argv)).collect()),
        Keys::FirstAndCounted { at } => {
            let counted = counted(argv, at, 1).ok_or(invalid)?;
            Ok(core::iter::once(1).chain(counted).collect())
        }
    }
}

/// Every `step`-th position from `first` to `last`, which counts from the end if it is negative.
fn range(argv: &[&[u8]], first: usize, last: isize, step: usize) -> Option<Vec<usize>> {
    let last = if last < 0 { argv.len() as isize + last } else { last };
    let last = usize::try_from(last).ok().filter(|last| *last < argv.len())?;
    Some((first..=last).step_by(step).collect())
}

/// Every `step`-th position after the count at index `at`, as many as it says.
fn counted(argv: &[&[u8]], at: usize, step: usize) -> Option<Vec<usize>> {
    let count = usize::try_from(parse_int(argv.get(at)?)?).ok()?;
    let available = argv.len().saturating_sub(at + 1) / step;
    (count <= available).then(|| (0..count).map(|nth| at + 1 + nth * step).collect())
}

/// The index behind the word STREAMS of XREAD and XREADGROUP, in front of which options stand.
fn behind_streams(argv: &[&[u8]]) -> Option<usize> {
    let mut at = 1;
    loop {
        let word = argv.get(at)?;
        let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        at += match () {
            () if is("STREAMS") => return Some(at + 1).filter(|first| *first < argv.len()),
            () if is("BLOCK") || is("CLAIM") || is("COUNT") => 2,
            () if is("GROUP") => 3,
            () if is("NOACK") => 1,
            () => return None,
        };
    }
}

/// Whether XREAD or XREADGROUP is told to wait.
fn has_block(argv: &[&[u8]]) -> bool {
    let options = argv.iter().take_while(|word| !word.eq_ignore_ascii_case(b"STREAMS"));
    options.skip(1).any(|word| word.eq_ignore_ascii_case(b"BLOCK"))
}

/// Where GEORADIUS stores, if it does. In front of its options stand five words at the least.
pub(super) fn radius_target(argv: &[&[u8]]) -> Option<usize> {
    let (mut at, mut target) = (5, None);
    while let Some([word, _, ..]) = argv.get(at..) {
        if word.eq_ignore_ascii_case(b"STORE") || word.eq_ignore_ascii_case(b"STOREDIST") {
            at += 1; // the key may itself be named STORE
            target = Some(at);
        }
        at += 1;
    }
    target
}

/// Where SORT stores, if it does. Words behind other options are not taken for a STORE.
pub(super) fn sort_target(argv: &[&[u8]]) -> Option<usize> {
    let (mut at, mut target) = (2, None);
    while let Some(word) = argv.get(at) {
        let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        if is("STORE") && at + 1 < argv.len() {
            target = Some(at + 1);
        }
        at += match () {
            () if is("LIMIT") => 3,
            () if is("GET") || is("BY") || is("STORE") => 2,
            () => 1,
        };
    }
    target
}

impl<H> CommandSpec<H> {
    /// The arity as COMMAND says it: negative means "at least".
    pub const fn arity_number(&self) -> i64 {
        match self.arity {
            Arity::Exactly(count) => count as i64,
            Arity::AtLeast(count) => -(count as i64),
        }
    }

    /// First key, last key and step as COMMAND says them.
    pub const fn key_numbers(&self) -> (i64, i64, i64) {
        match self.keys {
            Keys::None
            | Keys::Counted { .. }
            | Keys::CountedPairs { .. }
            | Keys::Streams { .. } => (0, 0, 0),
            Keys::FirstAndCounted { .. }
            | Keys::Fenced
            | Keys::Sort
            | Keys::SortReadOnly
            | Keys::Radius { .. } => (1, 1, 1),
            Keys::FirstAndRest { first, last, .. } => (first as i64, last as i64, 1),
            Keys::Range { first, last, step, .. } => (first as i64, last as i64, step as i64),
        }
    }
}

impl CommandSpec {
    /// Whether it may change something.
    pub const fn is_write(&self) -> bool {
        !matches!(self.handler, Handler::Read(_) | Handler::Block { read: Some(_), .. })
    }

    /// Whether these words may wait for a key.
    #[inline]
    pub fn may_wait(&self, argv: &[&[u8]]) -> bool {
        let says_so = matches!(self.keys, Keys::Streams { .. });
        matches!(self.handler, Handler::Block { .. }) && (!says_so || has_block(argv))
    }

    /// What serves these words from applied state; none if they have to go through the log.
    #[inline]
    pub fn reader(&self, argv: &[&[u8]]) -> Option<ReadHandler> {
        match self.handler {
            Handler::Read(read) => Some(read),
            Handler::Block { read, .. } => read.filter(|_| !has_block(argv)),
            Handler::Either { changes, read, .. } => Some(read).filter(|_| !changes(argv)),
            Handler::Write(_) | Handler::Unless { .. } | Handler::Script { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each command is found in any case of letters, and by no word that differs from its name in one byte, or is one shorter or longer.
    #[test]
    fn names_are_told_apart() {
        for spec in FAMILIES.iter().flat_map(|family| family.commands) {
            let name = spec.name.to_ascii_lowercase().into_bytes();
            let is_found = |word: &[u8]| lookup(word).is_some_and(|it| it.name == spec.name);
            assert!(is_found(&name) && is_found(spec.name.as_bytes()), "{}", spec.name);
            assert!(!is_found(&name[1..]) && !is_found(&[&name, &name[name.len() - 1..]].concat()));
            for (at, byte) in (0..name.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut word = name.clone();
                word[at] = byte;
                assert_eq!(is_found(&word), word.eq_ignore_ascii_case(&name), "{word:?}");
            }
        }
    }

    /// SORT's target is found behind the last STORE that is one.
    #[test]
    fn sort_stores_where_it_says() {
        for (line, keys) in [
            ("SORT k", &[1][..]),
            ("SORT k STORE t", &[1, 3]),
            ("SORT k BY store GET store LIMIT store 1 DESC", &[1]),
            ("sort k limit 0 1 store t asc store u", &[1, 9]),
            ("SORT k STORE STORE STORE", &[1, 3]),
            ("SORT k GET", &[1]),
            ("SORT k LIMIT STORE", &[1]),
        ] {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let spec = lookup(b"SORT").expect("it is in the table");
            assert_eq!(keys_of(spec, &words).expect("it has keys"), keys, "{line}");
        }
    }

    /// Whatever byte of a name is another one, or is put in front, the index answers as a walk over the table does.
    #[test]
    fn the_index_forgives_case_and_nothing_else() {
        let names: Vec<_> = FAMILIES.iter().flat_map(|it| it.commands).map(|it| it.name).collect();
        let check = |word: &[u8]| {
            let walked = names.iter().find(|name| name.as_bytes().eq_ignore_ascii_case(word));
            assert_eq!(lookup(word).map(|spec| spec.name), walked.copied(), "{word:?}");
        };
        for name in names.iter().map(|name| name.as_bytes()) {
            check(name);
            check(&[b"\0", name].concat());
            check(&[b" ", name].concat());
            for bit in 0..8 * name.len() {
                let mut word = name.to_vec();
                word[bit / 8] ^= 1 << (bit % 8);
                check(&word);
            }
            if name.len() > 8 {
                let mut word = name.to_vec();
                word.swap(0, 8); // the code stays
                check(&word);
            }
        }
    }
}
