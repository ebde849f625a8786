//! What Redis has to answer, given what we have: the same, but for the exceptions that stand here, each with its reason. What was chosen by
//! chance is looked up there, and what was taken by chance is taken there, too, so that both go on from the same state.

use steadfast_core::base::number::{parse_double, print_double};
use steadfast_generate::{Call, Words};

use crate::script::Answer;
use crate::twins::Twins;
use crate::world::words;

/// How an answer may differ from Redis's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leeway {
    /// The same elements in another order.
    Order,
    /// Other elements, as many, that are there; none twice that may not be.
    Chance,
    /// Other bytes that mean the same value: each side restores the other's.
    Payload,
    /// The same number, but for the sign of a zero.
    Sign,
    /// Another form of the same type.
    Form,
    /// Another number.
    Number,
}

/// The only answers that may differ from Redis's: command, option, how, and why. `*` stands for every command that answers scores.
pub const EXCEPTIONS: &[(&str, &str, Leeway, &str)] = &[
    ("DUMP", "", Leeway::Payload, "a value is written in the oldest form that Redis still reads"),
    ("FUNCTION|DUMP", "", Leeway::Payload, "nothing is compressed, and libraries are in order"),
    ("FUNCTION|LIST", "", Leeway::Order, "libraries are in the order of their names"),
    ("HGETALL", "", Leeway::Order, LARGE),
    ("HKEYS", "", Leeway::Order, LARGE),
    ("HRANDFIELD", "", Leeway::Chance, CHANCE),
    ("HSCAN", "", Leeway::Order, LARGE),
    ("HVALS", "", Leeway::Order, LARGE),
    ("KEYS", "", Leeway::Order, SLOTS),
    (
        "OBJECT|ENCODING",
        "",
        Leeway::Form,
        "what is small is packed as in Redis 7.4, and SORT leaves it so; a string's form is that of its bytes",
    ),
    (
        "OBJECT|IDLETIME",
        "",
        Leeway::Number,
        "Redis measures it by a clock of its own, in whole seconds",
    ),
    ("OBJECT|REFCOUNT", "", Leeway::Number, "Redis shares small integers, and says so"),
    ("RANDOMKEY", "", Leeway::Chance, CHANCE),
    ("SCAN", "", Leeway::Order, SLOTS),
    ("SDIFF", "", Leeway::Order, LARGE),
    ("SINTER", "", Leeway::Order, LARGE),
    ("SMEMBERS", "", Leeway::Order, LARGE),
    ("SPOP", "", Leeway::Chance, CHANCE),
    ("SRANDMEMBER", "", Leeway::Chance, CHANCE),
    ("SSCAN", "", Leeway::Order, LARGE),
    ("SUNION", "", Leeway::Order, LARGE),
    ("XINFO|STREAM", "", Leeway::Number, "Redis counts its nodes, which it fills by bytes as well"),
    ("ZRANDMEMBER", "", Leeway::Chance, CHANCE),
    (
        "ZSCAN",
        "",
        Leeway::Order,
        "a large sorted set is in the order of scores, not in that of a hash table",
    ),
    ("*", "WITHSCORES", Leeway::Sign, "a zero has no sign, which Redis keeps in large sorted sets"),
];
const LARGE: &str = "a large hash or set is in an order that all replicas share";
const SLOTS: &str = "keys are in the order of their slots";
const CHANCE: &str = "each server draws its own numbers";

/// What one answer of Redis is compared with.
#[derive(Clone, Debug)]
pub enum Check {
    /// This answer, with some leeway.
    Is(Answer, Vec<Leeway>),
    /// An answer of this shape: as many elements.
    Shape(Answer),
    /// So many elements, none of them missing.
    Found(usize),
    /// Each element by its own check.
    Each(Vec<Self>),
    /// A payload that is restored as this value, which this command reads.
    Restores(Words, Answer),
}

/// The leeway of a call; `settled` is the machine it ran on, if that is still in the state that it saw.
fn leeway(call: &Call, settled: Option<(&Twins, u16)>) -> Vec<Leeway> {
    let call = call.inner.as_deref().unwrap_or(call);
    let name = call.spec.name;
    let own = EXCEPTIONS.iter().filter(|(its, ..)| *its == name).map(|(_, _, leeway, _)| *leeway);
    let mut all: Vec<Leeway> = own.collect();
    all.extend(name.starts_with(['Z', 'B']).then_some(Leeway::Sign));
    if let Some((twins, db)) = settled
        && let [_, key] = &call.argv[..]
    {
        // Where Redis has an order, it is ours.
        let form = twins.read(db, &[b"OBJECT".to_vec(), b"ENCODING".to_vec(), key.clone()]);
        let is_ordered =
            ["listpack", "intset"].iter().position(|own| form == Answer::Bulk((*own).into()));
        let is_hash = name.starts_with('H');
        if is_ordered == Some(usize::from(!is_hash)) {
            all.retain(|leeway| *leeway != Leeway::Order);
        }
    }
    all
}

/// What Redis is asked instead of a command, and what it has to answer.
pub fn checks(twins: &Twins, db: u16, call: &Call, ours: &Answer) -> Vec<(Words, Check)> {
    let leeway = leeway(call, call.inner.is_none().then_some((twins, db)));
    if call.spec.name == "DBSIZE" {
        // Redis counts what is over until it has looked at it.
        let look =
            (words("SCAN 0 COUNT 1000000"), Check::Shape(Answer::Array(vec![Answer::Nil; 2])));
        return vec![look, (call.argv.clone(), Check::Is(ours.clone(), leeway))];
    }
    let found = match ours {
        Answer::Array(items) => !items.is_empty(),
        other => matches!(other, Answer::Bulk(_)),
    };
    if found && leeway.contains(&Leeway::Chance) {
        return by_chance(call, ours);
    }
    if call.spec.name == "FUNCTION|DUMP" {
        return libraries(twins, ours);
    }
    if let (true, Answer::Bulk(payload)) = (leeway.contains(&Leeway::Payload), ours) {
        return payloads(twins, db, &call.argv[1], payload);
    }
    vec![(call.argv.clone(), Check::Is(ours.clone(), leeway))]
}

/// The same for a transaction.
pub fn of_transaction(calls: &[Call], ours: Answer) -> Vec<(Words, Check)> {
    let simple = |text: &str| Check::Is(Answer::Simple(text.into()), Vec::new());
    let Answer::Array(answers) = ours else { return vec![(words("EXEC"), simple("an array"))] };
    let each = calls.iter().zip(answers).map(|(call, ours)| Check::Is(ours, leeway(call, None)));
    let mut all = vec![(words("MULTI"), simple("OK"))];
    all.extend(calls.iter().map(|call| (call.argv.clone(), simple("QUEUED"))));
    all.push((words("EXEC"), Check::Each(each.collect())));
    all
}

/// Redis draws as many, and has those that we have drawn; it loses those that we have lost.
fn by_chance(call: &Call, ours: &Answer) -> Vec<(Words, Check)> {
    let (name, argv) = (call.spec.name, &call.argv);
    let with_values = argv.len() == 4;
    let drawn = match ours {
        Answer::Array(items) => items.as_slice(),
        one => std::slice::from_ref(one),
    };
    let bytes = |answer: &Answer| match answer {
        Answer::Bulk(bytes) => bytes.clone(),
        other => panic!("{name} answers {other:?}"),
    };
    let step = if with_values { 2 } else { 1 };
    let members: Words = drawn.iter().step_by(step).map(bytes).collect();
    if !argv.get(2).is_some_and(|count| count.starts_with(b"-")) {
        let distinct: std::collections::BTreeSet<_> = members.iter().collect();
        assert_eq!(distinct.len(), members.len(), "{name}: one comes twice");
    }
    let values = drawn.iter().skip(1).step_by(2).cloned().collect();
    let count = members.len();
    let mut same = argv.clone();
    if name == "SPOP" {
        same[0] = b"SRANDMEMBER".to_vec();
    }
    let key = argv.get(1).cloned();
    let by = |command: &str| [vec![command.into()], key.into_iter().collect(), members].concat();
    let all_there = if with_values {
        Check::Is(Answer::Array(values), vec![Leeway::Sign])
    } else {
        Check::Found(count)
    };
    let asked = match name {
        "RANDOMKEY" => (by("EXISTS"), Check::Is(Answer::Int(1), Vec::new())),
        "SPOP" => (by("SREM"), Check::Is(Answer::Int(count as i64), Vec::new())),
        "HRANDFIELD" => (by("HMGET"), all_there),
        "ZRANDMEMBER" => (by("ZMSCORE"), all_there),
        _ => (by("SMISMEMBER"), Check::Found(count)),
    };
    vec![(same, Check::Shape(ours.clone())), asked]
}

/// The command that reads all of a value of this type.
fn reader(kind: &Answer, key: &[u8]) -> Words {
    let Answer::Simple(kind) = kind else { panic!("a type is a status") };
    let line = match kind.as_slice() {
        b"string" => "GET _",
        b"list" => "LRANGE _ 0 -1",
        b"hash" => "HGETALL _",
        b"set" => "SMEMBERS _",
        b"stream" => "XRANGE _ - +",
        _ => "ZRANGE _ 0 -1 WITHSCORES",
    };
    let mut argv = words(line);
    argv[1] = key.to_vec();
    argv
}

/// Redis restores our payload, and we restore its own.
fn payloads(twins: &Twins, db: u16, key: &[u8], payload: &[u8]) -> Vec<(Words, Check)> {
    let kind = twins.read(db, &[b"TYPE".to_vec(), key.to_vec()]);
    let value = twins.read(db, &reader(&kind, key));
    let copy = reader(&kind, b"restored");
    let restore = [&b"RESTORE"[..], b"restored", b"0", payload, b"REPLACE"].map(<[u8]>::to_vec);
    let same = |answer| Check::Is(answer, vec![Leeway::Order, Leeway::Sign]);
    vec![
        ([b"DUMP".to_vec(), key.to_vec()].into(), Check::Restores(copy.clone(), value.clone())),
        (restore.into(), same(Answer::Simple(b"OK".to_vec()))),
        (copy, same(value)),
        (words("DEL restored"), same(Answer::Int(1))),
    ]
}

/// Redis restores our libraries, and has the same ones then.
fn libraries(twins: &Twins, ours: &Answer) -> Vec<(Words, Check)> {
    let Answer::Bulk(payload) = ours else { return Vec::new() };
    let restore = [&b"FUNCTION"[..], b"RESTORE", payload, b"FLUSH"].map(<[u8]>::to_vec);
    let list = words("FUNCTION LIST WITHCODE");
    let listed = Check::Is(twins.read(0, &list), vec![Leeway::Order]);
    let is_ok = Check::Is(Answer::Simple(b"OK".to_vec()), Vec::new());
    vec![(list.clone(), listed.clone()), (restore.into(), is_ok), (list, listed)]
}

/// An answer with everything made equal that may differ.
fn level(answer: Answer, leeway: &[Leeway]) -> Answer {
    let may = |what| leeway.contains(&what);
    match answer {
        Answer::Array(items) => {
            let items = items.into_iter().map(|item| level(item, leeway)).collect();
            if may(Leeway::Order) { Answer::Array(items).sorted() } else { Answer::Array(items) }
        }
        Answer::Bulk(bytes) if may(Leeway::Sign) => match parse_double(&bytes) {
            Some(number) => Answer::Bulk(print_double(number + 0.0).into_bytes()),
            None => Answer::Bulk(bytes),
        },
        Answer::Bulk(bytes) if may(Leeway::Form) => Answer::Bulk(match &bytes[..] {
            b"embstr" | b"raw" => b"int".to_vec(),
            b"listpack" | b"hashtable" | b"skiplist" => b"quicklist".to_vec(),
            _ => bytes,
        }),
        Answer::Int(_) if may(Leeway::Number) => Answer::Int(0),
        other => other,
    }
}

impl Check {
    /// What is wrong with an answer of Redis; nothing if it is as it should be.
    pub fn complaint(&self, theirs: &Answer, scratch: &mut Twins) -> Option<String> {
        let is_fine = match (self, theirs) {
            (Self::Is(ours, leeway), theirs) => {
                ours == theirs || level(ours.clone(), leeway) == level(theirs.clone(), leeway)
            }
            (Self::Shape(Answer::Array(ours)), Answer::Array(theirs)) => ours.len() == theirs.len(),
            (Self::Shape(ours), theirs) => {
                std::mem::discriminant(ours) == std::mem::discriminant(theirs)
            }
            (Self::Found(count), Answer::Array(items)) => {
                items.len() == *count
                    && !items.iter().any(|item| [Answer::Nil, Answer::Int(0)].contains(item))
            }
            (Self::Each(checks), Answer::Array(items)) => {
                let mut pairs = checks.iter().zip(items);
                return if checks.len() == items.len() {
                    pairs.find_map(|(check, item)| check.complaint(item, scratch))
                } else {
                    Some(format!("{} answers, and not {}", items.len(), checks.len()))
                };
            }
            (Self::Restores(reader, value), Answer::Bulk(payload)) => {
                let restore = [&b"RESTORE"[..], b"restored", b"0", payload, b"REPLACE"];
                scratch.ask(&restore.map(<[u8]>::to_vec));
                let restored = scratch.read(0, reader);
                return Self::Is(value.clone(), vec![Leeway::Order, Leeway::Sign])
                    .complaint(&restored, scratch);
            }
            _ => false,
        };
        (!is_fine).then(|| format!("  ours:   {}\n  theirs: {}", self.show(), theirs.show()))
    }

    fn show(&self) -> String {
        match self {
            Self::Is(ours, _) => ours.show(),
            other => format!("{other:?}"),
        }
    }
}
