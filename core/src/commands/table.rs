//! The table of the commands that the state machine runs.

use super::server::in_script;
use super::{
    bitmap, connection, generic, geo, hash, hyperloglog, json, list, pubsub, scripting, search,
    server, set, stream, string, zset,
};
use crate::base::error::Result;
use crate::spec::{CommandFamily, CommandSpec, Table};
use crate::txn::{CallableCommands, Handler};

/// Every family, in the order of docs/commands.md.
pub const FAMILIES: &[CommandFamily<Handler>] = &[
    bitmap::FAMILY,
    string::condition::FAMILY,
    connection::FAMILY,
    generic::dump::FAMILY,
    string::fair_lock::FAMILY,
    string::fence::FAMILY,
    scripting::functions::FAMILY,
    generic::FAMILY,
    geo::FAMILY,
    hash::FAMILY,
    hash::ttl::FAMILY,
    hyperloglog::FAMILY,
    string::increx::FAMILY,
    json::FAMILY,
    server::FAMILY,
    list::FAMILY,
    list::blocking::FAMILY,
    list::multi_move::FAMILY,
    list::queue::FAMILY,
    server::load::FAMILY,
    server::memory::FAMILY,
    generic::object::FAMILY,
    pubsub::FAMILY,
    scripting::FAMILY,
    search::FAMILY,
    set::FAMILY,
    generic::sort::FAMILY,
    stream::FAMILY,
    stream::delete::FAMILY,
    stream::feed::FAMILY,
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

/// The commands that scripts and `FENCED` can call.
pub(crate) static CALLABLE: CallableCommands =
    CallableCommands { table: &TABLE, script_only: &in_script::COMMANDS };

/// Returns the command with the given name from [`TABLE`]. See [`Table::get`].
pub fn lookup(name: &[u8]) -> Option<&'static CommandSpec<Handler>> {
    TABLE.get(name)
}

/// Finds the command for `argv` in [`TABLE`] and checks its arity.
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

    /// Lookup ignores case, but rejects a name with one byte changed, removed or added.
    #[test]
    fn lookup_rejects_similar_names() {
        for spec in FAMILIES.iter().flat_map(|family| family.commands) {
            let name = spec.name.to_ascii_lowercase().into_bytes();
            let is_found =
                |candidate: &[u8]| lookup(candidate).is_some_and(|it| it.name == spec.name);
            assert!(is_found(&name) && is_found(spec.name.as_bytes()), "{}", spec.name);
            assert!(!is_found(&name[1..]) && !is_found(&[&name, &name[name.len() - 1..]].concat()));
            for (at, byte) in (0..name.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut candidate = name.clone();
                candidate[at] = byte;
                assert_eq!(
                    is_found(&candidate),
                    candidate.eq_ignore_ascii_case(&name),
                    "{candidate:?}"
                );
            }
        }
    }

    #[test]
    fn sort_destination_follows_last_store_option() {
        for (line, keys) in [
            ("SORT k", &[1][..]),
            ("SORT k STORE t", &[1, 3]),
            ("SORT k BY store GET store LIMIT store 1 DESC", &[1]),
            ("sort k limit 0 1 store t asc store u", &[1, 9]),
            ("SORT k STORE STORE STORE", &[1, 3]),
            ("SORT k GET", &[1]),
            ("SORT k LIMIT STORE", &[1]),
        ] {
            let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let spec = lookup(b"SORT").expect("SORT is in the table");
            assert_eq!(spec.keys.positions(&argv).expect("SORT has keys"), keys, "{line}");
        }
    }

    #[test]
    fn lookup_matches_case_insensitive_linear_search() {
        let names: Vec<_> = FAMILIES.iter().flat_map(|it| it.commands).map(|it| it.name).collect();
        let check = |candidate: &[u8]| {
            let expected =
                names.iter().find(|name| name.as_bytes().eq_ignore_ascii_case(candidate));
            assert_eq!(lookup(candidate).map(|spec| spec.name), expected.copied(), "{candidate:?}");
        };
        for name in names.iter().map(|name| name.as_bytes()) {
            check(name);
            check(&[b"\0", name].concat());
            check(&[b" ", name].concat());
            for bit in 0..8 * name.len() {
                let mut candidate = name.to_vec();
                candidate[bit / 8] ^= 1 << (bit % 8);
                check(&candidate);
            }
            if name.len() > 8 {
                let mut candidate = name.to_vec();
                candidate.swap(0, 8); // keeps the same hash code
                check(&candidate);
            }
        }
    }

    /// The declared categories and key flags are consistent with the handler's type.
    #[test]
    fn spec_flags_match_handlers() {
        use crate::spec::{Categories, KeyAccess};
        for spec in TABLE.specs() {
            let name = spec.name;
            // These commands go through the log even though Redis does not classify them as writes.
            // An administrative command is not in `@write`, because `+@write` would allow it.
            let exempt = Categories::SCRIPTING | Categories::PUB_SUB | Categories::ADMIN;
            let is_exempt = spec.acl_categories().intersects(exempt);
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
