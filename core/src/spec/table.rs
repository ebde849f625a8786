//! Finds the table entry of a command by its name, in an open-addressed index that the compiler builds.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::args::KEYWORD_BYTES_MAX;
use super::{CommandSpec, Family, Group};
use crate::base::error::{ReplyError, Result};

const INDEX_BITS: u32 = 10;
const INDEX_SIZE: usize = 1 << INDEX_BITS;
/// Bytes of arguments that the error for an unknown command repeats.
const SHOWN_BYTES_MAX: usize = 128;

/// A set of commands with an index over their names. Names are compared without regard to case.
#[derive(Debug)]
pub struct Table<H: 'static> {
    families: &'static [Family<H>],
    index: [Option<Indexed<H>>; INDEX_SIZE],
}

/// A command in the index.
#[derive(Debug)]
struct Indexed<H: 'static> {
    code: u64,
    spec: &'static CommandSpec<H>,
    group: Group,
    is_subcommand: bool,
    /// Whether the name is at most eight letters and nothing else, so that no other word of its length has this code.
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

impl<H> Table<H> {
    /// Builds the index. Call it in the initializer of a `static`.
    #[allow(clippy::large_stack_arrays)] // evaluated by the compiler
    pub const fn new(families: &'static [Family<H>]) -> Self {
        let mut index = [const { None }; INDEX_SIZE];
        let (mut rest, mut count) = (families, 0);
        while let [family, later @ ..] = rest {
            count += family.commands.len();
            assert!(
                2 * count <= INDEX_SIZE,
                "the index is at most half full, so that every search ends soon"
            );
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
            rest = later;
        }
        Self { families, index }
    }

    /// All entries, family by family.
    pub fn specs(&self) -> impl Iterator<Item = &'static CommandSpec<H>> + use<H> {
        self.families.iter().flat_map(|family| family.commands)
    }

    /// The entry with this name. The name of a subcommand is `CONTAINER|SUBCOMMAND`.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<&'static CommandSpec<H>> {
        self.find(name).map(|found| found.spec)
    }

    /// The entry of a subcommand.
    pub fn get_subcommand(&self, container: &[u8], name: &[u8]) -> Option<&'static CommandSpec<H>> {
        // Joining the arguments copies them, and a client may send arguments of any length.
        if container.len().max(name.len()) > KEYWORD_BYTES_MAX {
            return None;
        }
        self.get(&[container, b"|", name].concat())
    }

    /// The group of the command with this name.
    pub fn group_of(&self, name: &str) -> Option<Group> {
        self.find(name.as_bytes()).map(|found| found.group)
    }

    /// Whether the table has subcommands of the command with this name.
    pub fn is_container(&self, name: &[u8]) -> bool {
        self.specs().any(|spec| is_container_of(spec.name, name))
    }

    /// The entry of the subcommand or command that `argv` begins with, whatever its arity.
    pub fn identify(&self, argv: &[&[u8]]) -> Option<&'static CommandSpec<H>> {
        let name = argv.first()?;
        let subcommand = argv.get(1).and_then(|subcommand| self.get_subcommand(name, subcommand));
        subcommand.or_else(|| {
            self.find(name).filter(|found| !found.is_subcommand).map(|found| found.spec)
        })
    }

    /// The entry of `argv`, with its arity checked.
    ///
    /// # Errors
    /// Redis's texts for an unknown command, an unknown subcommand, and a wrong number of arguments.
    #[inline]
    pub fn resolve(&self, argv: &[&[u8]]) -> Result<&'static CommandSpec<H>> {
        self.resolve_top_level(argv).unwrap_or_else(|| self.resolve_subcommand(argv))
    }

    /// Like [`Self::resolve`], but returns `None` unless the first argument alone names an entry.
    #[inline]
    pub fn resolve_top_level(&self, argv: &[&[u8]]) -> Option<Result<&'static CommandSpec<H>>> {
        let Indexed { spec, is_subcommand, .. } = *self.find(argv.first()?)?;
        if is_subcommand {
            return None;
        }
        Some(spec.check_arity(argv.len()))
    }

    /// Like [`Self::resolve`], but takes the first argument for a container.
    ///
    /// # Errors
    /// As for [`Self::resolve`].
    pub fn resolve_subcommand(&self, argv: &[&[u8]]) -> Result<&'static CommandSpec<H>> {
        let [name, arguments @ ..] = argv else { return Err(ReplyError::SYNTAX) };
        let found = arguments.first().and_then(|subcommand| self.get_subcommand(name, subcommand));
        match (found, arguments.first()) {
            (Some(spec), _) => spec.check_arity(argv.len()),
            _ if !self.is_container(name) => Err(unknown_command(name, arguments)),
            (None, None) => Err(wrong_arity(&String::from_utf8_lossy(name))),
            (None, Some(subcommand)) => Err(unknown_subcommand(name, subcommand)),
        }
    }

    /// Most names are short, and are found where the search for them begins.
    #[inline]
    fn find(&self, name: &[u8]) -> Option<&Indexed<H>> {
        let code = code_of(name);
        let first = self.index[place_of(code)].as_ref()?;
        if first.code == code && first.is_exact && first.spec.name.len() == name.len() {
            return Some(first);
        }
        self.search(name, code)
    }

    #[inline(never)]
    fn search(&self, name: &[u8], code: u64) -> Option<&Indexed<H>> {
        let places = (place_of(code)..).map_while(|place| self.index[place % INDEX_SIZE].as_ref());
        places
            .filter(|found| found.code == code)
            .find(|found| found.spec.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

/// Whether `spec_name` is a subcommand of the container `name`.
#[inline]
pub fn is_container_of(spec_name: &str, name: &[u8]) -> bool {
    let parts = spec_name.as_bytes().split_at_checked(name.len());
    matches!(parts, Some((container, [b'|', ..])) if container.eq_ignore_ascii_case(name))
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
fn unknown_subcommand(name: &[u8], sub: &[u8]) -> ReplyError {
    let name = String::from_utf8_lossy(name).to_ascii_uppercase();
    let sub = shown(sub, SHOWN_BYTES_MAX);
    ReplyError::made(
        [b"ERR unknown subcommand '", sub, b"'. Try ", name.as_bytes(), b" HELP."].concat(),
    )
}

/// `ERR unknown subcommand or wrong number of arguments for 'x'. Try SCRIPT HELP.`
pub(crate) fn wrong_subcommand(container: &str, argv: &[&[u8]]) -> ReplyError {
    let sub = shown(argv[1], SHOWN_BYTES_MAX);
    let front = b"ERR unknown subcommand or wrong number of arguments for '";
    ReplyError::made([front, sub, b"'. Try ", container.as_bytes(), b" HELP."].concat())
}

/// What an error repeats of a word: not more than there is room for, and nothing from a NUL on, where Redis's texts end.
fn shown(word: &[u8], room: usize) -> &[u8] {
    let word = word.get(..room).unwrap_or(word);
    memchr::memchr(0, word).map_or(word, |end| &word[..end])
}

/// `ERR unknown command 'x', with args beginning with: 'a' 'b' `
fn unknown_command(name: &[u8], arguments: &[&[u8]]) -> ReplyError {
    let name = shown(name, SHOWN_BYTES_MAX);
    let mut shown_args: Vec<u8> = Vec::new();
    for word in arguments {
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
