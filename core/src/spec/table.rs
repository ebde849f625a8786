//! Looks up a command's table entry by name, in an open-addressed index that is built at compile
//! time.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::args::KEYWORD_BYTES_MAX;
use super::{CommandFamily, CommandGroup, CommandSpec, Flags, Keys};
use crate::base::error::{ReplyError, Result};

const INDEX_BITS: u32 = 10;
const INDEX_SIZE: usize = 1 << INDEX_BITS;
/// The maximum number of argument bytes quoted in an unknown-command error.
const SHOWN_BYTES_MAX: usize = 128;

/// A set of commands with a case-insensitive index over their names.
#[derive(Debug)]
pub struct Table<H: 'static> {
    families: &'static [CommandFamily<H>],
    index: [Option<IndexEntry<H>>; INDEX_SIZE],
}

/// A command in the index.
#[derive(Debug)]
struct IndexEntry<H: 'static> {
    fingerprint: u64,
    spec: &'static CommandSpec<H>,
    group: CommandGroup,
    is_subcommand: bool,
    /// Set if the name consists of at most eight letters. No other name of the same length then has
    /// this fingerprint.
    is_exact: bool,
}

/// Packs a name into a number, clearing the ASCII case bit of each byte. For names of up to eight
/// bytes, every byte is included.
#[inline]
const fn fingerprint_of(name: &[u8]) -> u64 {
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

/// Returns the first bucket to probe for a fingerprint (Fibonacci hashing).
const fn bucket_of(fingerprint: u64) -> usize {
    (fingerprint.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - INDEX_BITS)) as usize
}

impl<H> Table<H> {
    /// Builds the index. Call it in the initializer of a `static`.
    #[allow(clippy::large_stack_arrays)] // evaluated at compile time
    pub const fn new(families: &'static [CommandFamily<H>]) -> Self {
        let mut index = [const { None }; INDEX_SIZE];
        let (mut rest, mut count) = (families, 0);
        while let [family, tail @ ..] = rest {
            count += family.commands.len();
            assert!(
                2 * count <= INDEX_SIZE,
                "the index must be at most half full to keep probe sequences short"
            );
            let mut commands = family.commands;
            while let [spec, later @ ..] = commands {
                let mut name = spec.name.as_bytes();
                let fingerprint = fingerprint_of(name);
                let (mut is_subcommand, mut is_exact) = (false, name.len() <= size_of::<u64>());
                while let [byte, rest @ ..] = name {
                    is_subcommand |= *byte == b'|';
                    is_exact &= byte.is_ascii_alphabetic();
                    name = rest;
                }
                let entry =
                    IndexEntry { fingerprint, spec, group: family.group, is_subcommand, is_exact };
                Self::insert(&mut index, entry);
                commands = later;
            }
            rest = tail;
        }
        Self { families, index }
    }

    /// If two names collide, the shorter one gets the bucket. Frequent commands have short names, so
    /// adding a rare command does not slow them down.
    const fn insert(index: &mut [Option<IndexEntry<H>>; INDEX_SIZE], mut entry: IndexEntry<H>) {
        let mut bucket = bucket_of(entry.fingerprint);
        while let Some(occupant) = &mut index[bucket] {
            if entry.spec.name.len() < occupant.spec.name.len() {
                core::mem::swap(occupant, &mut entry);
            }
            bucket = (bucket + 1) % INDEX_SIZE;
        }
        index[bucket] = Some(entry);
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
    pub fn group_of(&self, name: &str) -> Option<CommandGroup> {
        self.find(name.as_bytes()).map(|found| found.group)
    }

    /// Returns whether `name` is a command with subcommands in this table.
    pub fn is_container(&self, name: &[u8]) -> bool {
        self.specs().any(|spec| is_container_of(spec.name, name))
    }

    /// Returns the entry of the subcommand or command that `argv` begins with, without checking the
    /// arity.
    pub fn identify(&self, argv: &[&[u8]]) -> Option<&'static CommandSpec<H>> {
        let name = argv.first()?;
        let subcommand = argv.get(1).and_then(|subcommand| self.get_subcommand(name, subcommand));
        subcommand.or_else(|| {
            self.find(name).filter(|found| !found.is_subcommand).map(|found| found.spec)
        })
    }

    /// Returns the entry for the inner command of FENCED.
    ///
    /// # Errors
    /// [`Self::resolve`] fails, or the command cannot be used with FENCED.
    pub fn resolve_fenced(&self, argv: &[&[u8]]) -> Result<&'static CommandSpec<H>> {
        let spec = self.resolve(argv)?;
        if matches!(spec.keys, Keys::Fenced { .. }) || spec.flags.contains(Flags::PUB_SUB) {
            return Err(ReplyError::from_static(
                "ERR this command cannot be used with FENCED; it was not run",
            ));
        }
        Ok(spec)
    }

    /// Returns the entry for `argv`, after checking its arity.
    ///
    /// # Errors
    /// Returns Redis's error for an unknown command, an unknown subcommand, or a wrong number of
    /// arguments.
    #[inline]
    pub fn resolve(&self, argv: &[&[u8]]) -> Result<&'static CommandSpec<H>> {
        self.resolve_top_level(argv).unwrap_or_else(|| self.resolve_subcommand(argv))
    }

    /// Like [`Self::resolve`], but does not look up subcommands. Returns `None` unless the first
    /// argument names an entry by itself.
    #[inline]
    pub fn resolve_top_level(&self, argv: &[&[u8]]) -> Option<Result<&'static CommandSpec<H>>> {
        let IndexEntry { spec, is_subcommand, .. } = *self.find(argv.first()?)?;
        if is_subcommand {
            return None;
        }
        Some(spec.check_arity(argv.len()))
    }

    /// Like [`Self::resolve`], but treats the first argument as a container.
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

    /// The fast path handles short names in their first bucket, which covers most lookups.
    #[inline]
    fn find(&self, name: &[u8]) -> Option<&IndexEntry<H>> {
        let fingerprint = fingerprint_of(name);
        let first = self.index[bucket_of(fingerprint)].as_ref()?;
        if first.fingerprint == fingerprint && first.is_exact && first.spec.name.len() == name.len()
        {
            return Some(first);
        }
        self.search(name, fingerprint)
    }

    #[inline(never)]
    fn search(&self, name: &[u8], fingerprint: u64) -> Option<&IndexEntry<H>> {
        let candidates =
            (bucket_of(fingerprint)..).map_while(|bucket| self.index[bucket % INDEX_SIZE].as_ref());
        candidates
            .filter(|found| found.fingerprint == fingerprint)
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
    ReplyError::new(format!(
        "ERR wrong number of arguments for '{}' command",
        name.to_ascii_lowercase()
    ))
}

/// `ERR unknown subcommand 'x'. Try SCRIPT HELP.`
fn unknown_subcommand(name: &[u8], sub: &[u8]) -> ReplyError {
    let name = String::from_utf8_lossy(name).to_ascii_uppercase();
    let sub = truncate_for_error(sub, SHOWN_BYTES_MAX);
    ReplyError::new(
        [b"ERR unknown subcommand '", sub, b"'. Try ", name.as_bytes(), b" HELP."].concat(),
    )
}

/// `ERR unknown subcommand or wrong number of arguments for 'x'. Try SCRIPT HELP.`
pub(crate) fn wrong_subcommand(container: &str, argv: &[&[u8]]) -> ReplyError {
    let sub = truncate_for_error(argv[1], SHOWN_BYTES_MAX);
    let front = b"ERR unknown subcommand or wrong number of arguments for '";
    ReplyError::new([front, sub, b"'. Try ", container.as_bytes(), b" HELP."].concat())
}

/// Truncates an argument for an error message, at `max_bytes` or at the first NUL, as Redis does.
fn truncate_for_error(arg: &[u8], max_bytes: usize) -> &[u8] {
    let truncated = arg.get(..max_bytes).unwrap_or(arg);
    memchr::memchr(0, truncated).map_or(truncated, |end| &truncated[..end])
}

/// `ERR unknown command 'x', with args beginning with: 'a' 'b' `
fn unknown_command(name: &[u8], arguments: &[&[u8]]) -> ReplyError {
    let name = truncate_for_error(name, SHOWN_BYTES_MAX);
    let mut shown_args: Vec<u8> = Vec::new();
    for arg in arguments {
        if shown_args.len() >= SHOWN_BYTES_MAX {
            break;
        }
        let max_bytes = SHOWN_BYTES_MAX - shown_args.len();
        shown_args.push(b'\'');
        shown_args.extend_from_slice(truncate_for_error(arg, max_bytes));
        shown_args.extend_from_slice(b"' ");
    }
    ReplyError::new(
        [b"ERR unknown command '", name, b"', with args beginning with: ", &shown_args].concat(),
    )
}
