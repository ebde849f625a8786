//! Derives the expected Redis replies from Steadfast's replies. They must be equal, apart from the
//! exceptions listed here. When Steadfast chooses elements at random, the test looks them up in
//! Redis. When Steadfast removes random elements, the test removes the same ones from Redis, so
//! that both servers keep the same state.

use steadfast_core::base::number::{parse_double, print_double};
use steadfast_generate::{Argv, Call};

use crate::replica_pair::ReplicaPair;
use crate::script::Resp2Reply;
use crate::world::split_args;

/// How a reply may differ from Redis's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tolerance {
    /// The same elements in a different order.
    Order,
    /// The same number of elements, all of which exist, with duplicates only where allowed.
    Random,
    /// A different serialization of the same value. Each side restores the other's payload.
    Payload,
    /// The same number, except for the sign of zero.
    Sign,
    /// A different encoding of the same type.
    Encoding,
    /// Any integer.
    Number,
}

/// The only replies that may differ from Redis's, as (command, option, tolerance, reason). `*`
/// stands for every command that returns scores.
pub const EXCEPTIONS: &[(&str, &str, Tolerance, &str)] = &[
    (
        "DUMP",
        "",
        Tolerance::Payload,
        "values are written in the oldest encoding that Redis still reads",
    ),
    ("FUNCTION|DUMP", "", Tolerance::Payload, "nothing is compressed, and libraries are sorted"),
    ("FUNCTION|LIST", "", Tolerance::Order, "libraries are sorted by name"),
    ("HGETALL", "", Tolerance::Order, LARGE_COLLECTION),
    ("HKEYS", "", Tolerance::Order, LARGE_COLLECTION),
    ("HRANDFIELD", "", Tolerance::Random, RANDOM_CHOICE),
    ("HSCAN", "", Tolerance::Order, LARGE_COLLECTION),
    ("HVALS", "", Tolerance::Order, LARGE_COLLECTION),
    ("KEYS", "", Tolerance::Order, SLOT_ORDER),
    (
        "OBJECT|ENCODING",
        "",
        Tolerance::Encoding,
        "small values are packed as in Redis 7.4 and SORT does not unpack them; a string's \
         encoding depends only on its bytes",
    ),
    (
        "OBJECT|IDLETIME",
        "",
        Tolerance::Number,
        "Redis measures it with a separate clock, in whole seconds",
    ),
    ("OBJECT|REFCOUNT", "", Tolerance::Number, "Redis shares small integers"),
    ("RANDOMKEY", "", Tolerance::Random, RANDOM_CHOICE),
    ("SCAN", "", Tolerance::Order, SLOT_ORDER),
    ("SDIFF", "", Tolerance::Order, LARGE_COLLECTION),
    ("SINTER", "", Tolerance::Order, LARGE_COLLECTION),
    ("SMEMBERS", "", Tolerance::Order, LARGE_COLLECTION),
    ("SPOP", "", Tolerance::Random, RANDOM_CHOICE),
    ("SRANDMEMBER", "", Tolerance::Random, RANDOM_CHOICE),
    ("SSCAN", "", Tolerance::Order, LARGE_COLLECTION),
    ("SUNION", "", Tolerance::Order, LARGE_COLLECTION),
    (
        "XINFO|STREAM",
        "",
        Tolerance::Number,
        "Redis reports its node count, and also limits nodes by size",
    ),
    ("ZRANDMEMBER", "", Tolerance::Random, RANDOM_CHOICE),
    (
        "ZSCAN",
        "",
        Tolerance::Order,
        "a large sorted set is in score order, not in hash table order",
    ),
    (
        "*",
        "WITHSCORES",
        Tolerance::Sign,
        "Redis keeps negative zero in large sorted sets, and Steadfast does not",
    ),
];
const LARGE_COLLECTION: &str =
    "a large hash or set has a deterministic order that differs from Redis's";
const SLOT_ORDER: &str = "keys are in slot order";
const RANDOM_CHOICE: &str = "each server has its own random numbers";

/// The expectation for one Redis reply.
#[derive(Clone, Debug)]
pub enum Expectation {
    /// This reply, within the tolerances.
    Equals(Resp2Reply, Vec<Tolerance>),
    /// A reply of the same type and, for arrays, the same length.
    SameShape(Resp2Reply),
    /// An array of this length with no nil or zero element.
    AllPresent(usize),
    /// An array whose elements each meet their own expectation.
    Each(Vec<Self>),
    /// A DUMP payload. After the payload is restored, the given command must return the given
    /// reply.
    RestoresTo(Argv, Resp2Reply),
}

/// Returns the tolerances for a call. `unchanged` holds the replicas and the database number, and
/// is `Some` only if the state has not changed since the call.
fn tolerances_of(call: &Call, unchanged: Option<(&ReplicaPair, u16)>) -> Vec<Tolerance> {
    let call = call.inner.as_deref().unwrap_or(call);
    let name = call.spec.name;
    let listed = EXCEPTIONS
        .iter()
        .filter(|(command, ..)| *command == name)
        .map(|(_, _, tolerance, _)| *tolerance);
    let mut all: Vec<Tolerance> = listed.collect();
    all.extend(name.starts_with(['Z', 'B']).then_some(Tolerance::Sign));
    if let Some((replicas, db)) = unchanged
        && let [_, key] = &call.argv[..]
    {
        // The order must match if Redis defines an order for this encoding.
        let encoding = replicas.read(db, &[b"OBJECT".to_vec(), b"ENCODING".to_vec(), key.clone()]);
        let is_ordered = ["listpack", "intset"]
            .iter()
            .position(|listed| encoding == Resp2Reply::Bulk((*listed).into()));
        let is_hash = name.starts_with('H');
        if is_ordered == Some(usize::from(!is_hash)) {
            all.retain(|tolerance| *tolerance != Tolerance::Order);
        }
    }
    all
}

/// Returns the commands to send to Redis for a call, each with its expected reply.
pub fn expectations(
    replicas: &ReplicaPair,
    db: u16,
    call: &Call,
    steadfast_reply: &Resp2Reply,
) -> Vec<(Argv, Expectation)> {
    let tolerances = tolerances_of(call, call.inner.is_none().then_some((replicas, db)));
    if call.spec.name == "DBSIZE" {
        // Redis counts expired keys until they are accessed, so scan first.
        let expire_keys = (
            split_args("SCAN 0 COUNT 1000000"),
            Expectation::SameShape(Resp2Reply::Array(vec![Resp2Reply::Nil; 2])),
        );
        return vec![
            expire_keys,
            (call.argv.clone(), Expectation::Equals(steadfast_reply.clone(), tolerances)),
        ];
    }
    let found = match steadfast_reply {
        Resp2Reply::Array(items) => !items.is_empty(),
        other => matches!(other, Resp2Reply::Bulk(_)),
    };
    if found && tolerances.contains(&Tolerance::Random) {
        return random_expectations(call, steadfast_reply);
    }
    if call.spec.name == "FUNCTION|DUMP" {
        return function_dump_expectations(replicas, steadfast_reply);
    }
    if let (true, Resp2Reply::Bulk(payload)) =
        (tolerances.contains(&Tolerance::Payload), steadfast_reply)
    {
        return dump_expectations(replicas, db, &call.argv[1], payload);
    }
    vec![(call.argv.clone(), Expectation::Equals(steadfast_reply.clone(), tolerances))]
}

/// Returns the commands to send to Redis for a transaction, each with its expected reply.
pub fn transaction_expectations(
    calls: &[Call],
    steadfast_reply: Resp2Reply,
) -> Vec<(Argv, Expectation)> {
    let simple = |text: &str| Expectation::Equals(Resp2Reply::Simple(text.into()), Vec::new());
    let Resp2Reply::Array(replies) = steadfast_reply else {
        return vec![(split_args("EXEC"), simple("an array"))];
    };
    let each = calls.iter().zip(replies).map(|(call, steadfast_reply)| {
        Expectation::Equals(steadfast_reply, tolerances_of(call, None))
    });
    let mut all = vec![(split_args("MULTI"), simple("OK"))];
    all.extend(calls.iter().map(|call| (call.argv.clone(), simple("QUEUED"))));
    all.push((split_args("EXEC"), Expectation::Each(each.collect())));
    all
}

/// Returns the expectations for a command with a random reply. Redis must return the same number of
/// elements, and must contain the elements that Steadfast chose. Elements that Steadfast popped are
/// removed from Redis too.
fn random_expectations(call: &Call, steadfast_reply: &Resp2Reply) -> Vec<(Argv, Expectation)> {
    let (name, argv) = (call.spec.name, &call.argv);
    let with_values = argv.len() == 4;
    let sampled = match steadfast_reply {
        Resp2Reply::Array(items) => items.as_slice(),
        one => std::slice::from_ref(one),
    };
    let bytes = |reply: &Resp2Reply| match reply {
        Resp2Reply::Bulk(bytes) => bytes.clone(),
        other => panic!("{name} returned {other:?}"),
    };
    let step = if with_values { 2 } else { 1 };
    let members: Argv = sampled.iter().step_by(step).map(bytes).collect();
    if !argv.get(2).is_some_and(|count| count.starts_with(b"-")) {
        let distinct: std::collections::BTreeSet<_> = members.iter().collect();
        assert_eq!(distinct.len(), members.len(), "{name}: duplicate element");
    }
    let values = sampled.iter().skip(1).step_by(2).cloned().collect();
    let count = members.len();
    let mut same = argv.clone();
    if name == "SPOP" {
        same[0] = b"SRANDMEMBER".to_vec();
    }
    let key = argv.get(1).cloned();
    let on_members =
        |command: &str| [vec![command.into()], key.into_iter().collect(), members].concat();
    let all_present = if with_values {
        Expectation::Equals(Resp2Reply::Array(values), vec![Tolerance::Sign])
    } else {
        Expectation::AllPresent(count)
    };
    let lookup = match name {
        "RANDOMKEY" => (on_members("EXISTS"), Expectation::Equals(Resp2Reply::Int(1), Vec::new())),
        "SPOP" => {
            (on_members("SREM"), Expectation::Equals(Resp2Reply::Int(count as i64), Vec::new()))
        }
        "HRANDFIELD" => (on_members("HMGET"), all_present),
        "ZRANDMEMBER" => (on_members("ZMSCORE"), all_present),
        _ => (on_members("SMISMEMBER"), Expectation::AllPresent(count)),
    };
    vec![(same, Expectation::SameShape(steadfast_reply.clone())), lookup]
}

/// Returns the command that reads a whole value of this type.
fn read_command(kind: &Resp2Reply, key: &[u8]) -> Argv {
    let Resp2Reply::Simple(kind) = kind else { panic!("TYPE should return a status") };
    let line = match kind.as_slice() {
        b"string" => "GET _",
        b"list" => "LRANGE _ 0 -1",
        b"hash" => "HGETALL _",
        b"set" => "SMEMBERS _",
        b"stream" => "XRANGE _ - +",
        _ => "ZRANGE _ 0 -1 WITHSCORES",
    };
    let mut argv = split_args(line);
    argv[1] = key.to_vec();
    argv
}

/// Each server must restore the other's DUMP payload.
fn dump_expectations(
    replicas: &ReplicaPair,
    db: u16,
    key: &[u8],
    payload: &[u8],
) -> Vec<(Argv, Expectation)> {
    let kind = replicas.read(db, &[b"TYPE".to_vec(), key.to_vec()]);
    let value = replicas.read(db, &read_command(&kind, key));
    let copy = read_command(&kind, b"restored");
    let restore = [&b"RESTORE"[..], b"restored", b"0", payload, b"REPLACE"].map(<[u8]>::to_vec);
    let same = |reply| Expectation::Equals(reply, vec![Tolerance::Order, Tolerance::Sign]);
    vec![
        (
            [b"DUMP".to_vec(), key.to_vec()].into(),
            Expectation::RestoresTo(copy.clone(), value.clone()),
        ),
        (restore.into(), same(Resp2Reply::Simple(b"OK".to_vec()))),
        (copy, same(value)),
        (split_args("DEL restored"), same(Resp2Reply::Int(1))),
    ]
}

/// Redis must restore Steadfast's function dump and then list the same libraries.
fn function_dump_expectations(
    replicas: &ReplicaPair,
    steadfast_reply: &Resp2Reply,
) -> Vec<(Argv, Expectation)> {
    let Resp2Reply::Bulk(payload) = steadfast_reply else { return Vec::new() };
    let restore = [&b"FUNCTION"[..], b"RESTORE", payload, b"FLUSH"].map(<[u8]>::to_vec);
    let list = split_args("FUNCTION LIST WITHCODE");
    let listed = Expectation::Equals(replicas.read(0, &list), vec![Tolerance::Order]);
    let is_ok = Expectation::Equals(Resp2Reply::Simple(b"OK".to_vec()), Vec::new());
    vec![(list.clone(), listed.clone()), (restore.into(), is_ok), (list, listed)]
}

/// Normalizes the parts of a reply that may differ.
fn normalize(reply: Resp2Reply, tolerances: &[Tolerance]) -> Resp2Reply {
    let allows = |kind| tolerances.contains(&kind);
    match reply {
        Resp2Reply::Array(items) => {
            let items = items.into_iter().map(|item| normalize(item, tolerances)).collect();
            if allows(Tolerance::Order) {
                Resp2Reply::Array(items).sorted()
            } else {
                Resp2Reply::Array(items)
            }
        }
        Resp2Reply::Bulk(bytes) if allows(Tolerance::Sign) => match parse_double(&bytes) {
            Some(number) => Resp2Reply::Bulk(print_double(number + 0.0).into_bytes()),
            None => Resp2Reply::Bulk(bytes),
        },
        Resp2Reply::Bulk(bytes) if allows(Tolerance::Encoding) => {
            Resp2Reply::Bulk(match &bytes[..] {
                b"embstr" | b"raw" => b"int".to_vec(),
                b"listpack" | b"hashtable" | b"skiplist" => b"quicklist".to_vec(),
                _ => bytes,
            })
        }
        Resp2Reply::Int(_) if allows(Tolerance::Number) => Resp2Reply::Int(0),
        other => other,
    }
}

impl Expectation {
    /// Describes how Redis's reply differs from the expectation, or returns `None` if it matches.
    pub fn mismatch(&self, redis_reply: &Resp2Reply, scratch: &mut ReplicaPair) -> Option<String> {
        let is_match = match (self, redis_reply) {
            (Self::Equals(steadfast_reply, tolerances), actual) => {
                steadfast_reply == actual
                    || normalize(steadfast_reply.clone(), tolerances)
                        == normalize(actual.clone(), tolerances)
            }
            (Self::SameShape(Resp2Reply::Array(steadfast_reply)), Resp2Reply::Array(actual)) => {
                steadfast_reply.len() == actual.len()
            }
            (Self::SameShape(expected), received) => {
                std::mem::discriminant(expected) == std::mem::discriminant(received)
            }
            (Self::AllPresent(count), Resp2Reply::Array(items)) => {
                items.len() == *count
                    && !items
                        .iter()
                        .any(|item| [Resp2Reply::Nil, Resp2Reply::Int(0)].contains(item))
            }
            (Self::Each(expectations), Resp2Reply::Array(items)) => {
                let mut pairs = expectations.iter().zip(items);
                return if expectations.len() == items.len() {
                    pairs.find_map(|(check, item)| check.mismatch(item, scratch))
                } else {
                    Some(format!("got {} replies, expected {}", items.len(), expectations.len()))
                };
            }
            (Self::RestoresTo(read_command, value), Resp2Reply::Bulk(payload)) => {
                let restore = [&b"RESTORE"[..], b"restored", b"0", payload, b"REPLACE"];
                scratch.query(&restore.map(<[u8]>::to_vec));
                let restored = scratch.read(0, read_command);
                return Self::Equals(value.clone(), vec![Tolerance::Order, Tolerance::Sign])
                    .mismatch(&restored, scratch);
            }
            _ => false,
        };
        (!is_match)
            .then(|| format!("  steadfast: {}\n  redis:     {}", self.show(), redis_reply.show()))
    }

    fn show(&self) -> String {
        match self {
            Self::Equals(steadfast_reply, _) => steadfast_reply.show(),
            other => format!("{other:?}"),
        }
    }
}
