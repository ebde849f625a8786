//! The table of the commands that the state machine runs.

use super::server::in_script;
use super::{
    bitmap, connection, generic, geo, hash, hyperloglog, list, pubsub, scripting, server, set,
    stream, string, zset,
};
use crate::base::error::Result;
use crate::spec::{CommandSpec, Family, Table};
use crate::txn::{Callable, Handler};

/// Every family, in the order of docs/commands.md.
pub const FAMILIES: &[Family<Handler>] = &[
    bitmap::FAMILY,
    string::condition::FAMILY,
    connection::FAMILY,
    generic::dump::FAMILY,
    string::fence::FAMILY,
    scripting::functions::FAMILY,
    generic::FAMILY,
    geo::FAMILY,
    hash::FAMILY,
    hash::ttl::FAMILY,
    hyperloglog::FAMILY,
    string::increx::FAMILY,
    server::FAMILY,
    list::FAMILY,
    list::blocking::FAMILY,
    list::multi_move::FAMILY,
    server::memory::FAMILY,
    generic::object::FAMILY,
    pubsub::FAMILY,
    scripting::FAMILY,
    set::FAMILY,
    generic::sort::FAMILY,
    stream::FAMILY,
    stream::delete::FAMILY,
    stream::groups::FAMILY,
    stream::info::FAMILY,
    stream::nack::FAMILY,
    stream::read::FAMILY,
    string::FAMILY,
    string::throttle::FAMILY,
    zset::FAMILY,
    zset::blocking::FAMILY,
];

/// The commands of all families.
pub static TABLE: Table<Handler> = Table::new(FAMILIES);

/// The commands that scripts and `FENCED` can find.
pub(crate) static CALLABLE: Callable =
    Callable { table: &TABLE, script_only: &in_script::COMMANDS };

/// The entry with this name in [`TABLE`], see [`Table::get`].
pub fn lookup(name: &[u8]) -> Option<&'static CommandSpec<Handler>> {
    TABLE.get(name)
}

/// The entry of `argv` in [`TABLE`], with its arity checked.
///
/// # Errors
/// See [`Table::resolve`].
#[inline]
pub fn resolve(argv: &[&[u8]]) -> Result<&'static CommandSpec<Handler>> {
    TABLE.resolve(argv)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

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
            assert_eq!(spec.keys.positions(&words).expect("it has keys"), keys, "{line}");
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

    /// The declared categories and key flags agree with what the handler is able to do.
    #[test]
    fn entries_agree_with_their_handlers() {
        use crate::spec::{Categories, KeyAccess};
        for spec in TABLE.specs() {
            let name = spec.name;
            // These go through the log although Redis does not count them as writes.
            let is_exempt = spec.categories.intersects(Categories::SCRIPTING | Categories::PUB_SUB);
            assert!(is_exempt || spec.writes_data() == spec.handler.is_write(), "{name}");
            let writes_key =
                (0..2).any(|nth| spec.keys.flags(nth).access().contains(KeyAccess::WRITE));
            assert!(!writes_key || spec.handler.is_write(), "{name}");
            if spec.keys.flags(0).is_key() && !is_exempt {
                assert!(spec.categories.intersects(Categories::READ | Categories::WRITE), "{name}");
            }
        }
    }
}
