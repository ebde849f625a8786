//! Generates function libraries, both valid and invalid. Most valid functions run the command
//! passed in their arguments.

use crate::GeneratorRng;
use crate::payload::finish;

/// Valid libraries. Function names within a library must not differ only by case, because Redis 7
/// crashes when it deletes such a library.
const LIBRARIES: [&str; 6] = [
    "#!lua name=caller\nredis.register_function('call', function(_, args) return redis.call(unpack(args)) end)",
    "#!lua name=caller\nlocal function call(_, args) return {redis.pcall(unpack(args)), args[1]} end\n\
     redis.register_function('call', call) redis.register_function('pcall', call)",
    "#!lua name=reader\nredis.register_function{function_name = 'read', flags = {'no-writes'}, description = 'reads', \
     callback = function(_, args) return redis.call(unpack(args)) end}",
    "#!lua name=Other\nredis.register_function('pcall', function(_, args) return redis.pcall(unpack(args)) end)",
    "#!lua name=Other\nredis.register_function('CALL', function(_, args) return redis.call(unpack(args)) end)",
    "#!lua name=keys\nredis.register_function('keys', function(keys, args) return {keys, args, #keys} end)",
];
/// Invalid libraries, one for each error that depends only on the library's source.
const INVALID_LIBRARIES: [&str; 20] = [
    "return 1",
    "#!lua name=x",
    "#!lua\nreturn 1",
    "#!lua name=a-b\nreturn 1",
    "#!lua name=x flags=no-writes\nreturn 1",
    "#!lua name=x name=y\nreturn 1",
    "#!python name=x\nreturn 1",
    "#!lua name=x\nreturn 1",
    "#!lua name=x\nreturn (",
    "#!lua name=x\nredis.call('SET', 'a', 1)",
    "#!lua name=x\nx = 1",
    "#!lua name=x\nredis.register_function('f')",
    "#!lua name=x\nredis.register_function('f', 1)",
    "#!lua name=x\nredis.register_function('a b', function() end)",
    "#!lua name=x\nredis.register_function{callback = function() end}",
    "#!lua name=x\nredis.register_function{function_name = 'f'}",
    "#!lua name=x\nredis.register_function{function_name = 'f', callback = function() end, flags = {'some'}}",
    "#!lua name=x\nredis.register_function{function_name = 'f', callback = function() end, more = 1}",
    "#!lua name=x\nredis.register_function{function_name = {}, callback = function() end}",
    "#!lua name=x\nlocal f = function() end redis.register_function('f', f) redis.register_function('f', f)",
];
const LIBRARY_NAMES: [&str; 5] = ["caller", "reader", "Other", "keys", "none"];
/// Names of the functions that run the command passed in their arguments.
const CALLERS: [&str; 4] = ["call", "call", "Call", "pcall"];

/// Generates an argument for a placeholder of a FUNCTION subcommand. Returns `None` for other
/// placeholders.
pub(crate) fn placeholder(
    rng: &mut GeneratorRng<'_>,
    command: &str,
    placeholder: &str,
) -> Option<Vec<u8>> {
    Some(match placeholder {
        "serialized-value" if command == "FUNCTION|RESTORE" => payload(rng),
        "function-code" => library(rng),
        "library-name" => rng.choose_bytes(&LIBRARY_NAMES),
        "library-name-pattern" => rng.choose_bytes(&["*", "C*", "other", "?e*", "none"]),
        _ => return None,
    })
}

/// Generates the source of a library.
pub(crate) fn library(rng: &mut GeneratorRng<'_>) -> Vec<u8> {
    if rng.one_in(4) { rng.choose_bytes(&INVALID_LIBRARIES) } else { rng.choose_bytes(&LIBRARIES) }
}

/// Generates a function name. It usually names a function that runs the command passed in its
/// arguments.
pub(crate) fn caller(rng: &mut GeneratorRng<'_>, read_only: bool) -> Vec<u8> {
    match rng.below(12) {
        0 => rng.choose_bytes(&["none", "keys"]),
        1 => b"read".to_vec(),
        _ if read_only => b"read".to_vec(),
        _ => rng.choose_bytes(&CALLERS),
    }
}

/// Generates a FUNCTION RESTORE payload with up to two libraries. The second library is always
/// invalid. If both were valid, Redis could name either one in a conflict error.
pub(crate) fn payload(rng: &mut GeneratorRng<'_>) -> Vec<u8> {
    let mut body = Vec::new();
    let first = (!rng.one_in(8)).then(|| library(rng));
    let invalid = rng.one_in(6).then(|| rng.choose_bytes(&INVALID_LIBRARIES));
    for text in first.into_iter().chain(invalid) {
        body.extend([245, 0x40 | (text.len() >> 8) as u8, text.len() as u8]);
        body.extend(text);
    }
    match rng.below(6) {
        0 => body.push(99), // an unknown type
        1 => body.push(245),
        _ => {}
    }
    finish(rng, body)
}
