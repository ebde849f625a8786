//! Generates the arguments of stream commands. IDs, groups and consumers come from small sets, so
//! that commands often refer to the same ones.

use crate::GeneratorRng;

/// The stream whose IDs are timestamps. The other streams have small IDs.
const AUTO_ID_KEY: &[u8] = b"q0";
/// The maximum milliseconds part of a small ID. Streams reach this value quickly, so most entries
/// share it.
const SMALL_ID_MS_MAX: usize = 9;

/// The largest possible ID.
const ID_MAX: &[u8] = b"18446744073709551615-18446744073709551615";

/// Generates an argument for a placeholder of a stream command. `by_id` is true if a trim threshold
/// is an ID, and `key` is the most recent key argument.
pub(crate) fn placeholder(
    rng: &mut GeneratorRng<'_>,
    command: &str,
    placeholder: &str,
    key: &[u8],
    by_id: bool,
) -> Option<Vec<u8>> {
    Some(match placeholder {
        // Avoid approximate trimming when comparing with Redis. For `MINID ~`, Redis also takes the
        // deleted entries in a stream node into account.
        "~" if rng.redis_comparable => b"=".to_vec(),
        "~" | "=" | "$" => placeholder.as_bytes().to_vec(),
        "id" | "last-id" | "lastid" | "max-deleted-id" | "start" | "end" | "*"
            if rng.one_in(60) =>
        {
            rng.choose_bytes(&[
                "x",
                "",
                "-",
                "+",
                "$",
                ">",
                "0-0",
                "0",
                "5-",
                "18446744073709551615-*",
            ])
        }
        "id" | "min-idle-time" | "ms" | "unix-time-milliseconds" | "count"
            if command == "XCLAIM" && rng.one_in(8) =>
        {
            b"x".to_vec()
        }
        "start" if rng.one_in(20) => [&b"("[..], ID_MAX].concat(),
        "end" if rng.one_in(20) => b"(0-0".to_vec(),
        "*" if key == AUTO_ID_KEY => b"*".to_vec(),
        "*" | "id" if command == "XADD" => {
            format!("{}-*", rng.below(SMALL_ID_MS_MAX + 1)).into_bytes()
        }
        "id" if command == "XREADGROUP" && !rng.one_in(3) => b">".to_vec(),
        "id" if command.starts_with("XREAD") && rng.one_in(3) => b"0".to_vec(),
        "id" if command == "XREAD" && rng.one_in(8) => b"$".to_vec(),
        "start" if rng.one_in(2) => b"-".to_vec(),
        "end" if rng.one_in(2) => b"+".to_vec(),
        "start" | "end" if rng.one_in(4) => [b"(", &*id(rng)].concat(),
        "threshold" if !by_id => rng.numbered("", 40),
        "id" | "last-id" | "lastid" | "start" | "end" | "threshold" => id(rng),
        "max-deleted-id" => rng.choose_bytes(&["0-1", "1-1", "5-0"]),
        "numids" => rng.choose_bytes(&["1", "2"]),
        "group" => rng.numbered("g", 3),
        "consumer" => rng.numbered("c", 4),
        "min-idle-time" | "ms" => rng.choose_bytes(&["0", "0", "1000", "40000", "-1"]),
        "entries-added" | "entries-read" if rng.one_in(6) => rng.choose_bytes(&["-1", "-5"]),
        "entries-added" | "entries-read" => rng.numbered("", 90),
        _ => return None,
    })
}

/// Generates an ID that is likely to exist.
fn id(rng: &mut GeneratorRng<'_>) -> Vec<u8> {
    let ms = if rng.one_in(4) { rng.below(SMALL_ID_MS_MAX + 2) } else { SMALL_ID_MS_MAX };
    if rng.one_in(6) {
        return ms.to_string().into_bytes();
    }
    format!("{ms}-{}", rng.below(40)).into_bytes()
}
