//! Scripts that run without an interpreter come to what they come to in one.

use std::collections::BTreeMap;

use steadfast_core::error::ReplyError;
use steadfast_core::reply::Reply;
use steadfast_core::script::{
    Called, ScriptBudget, ScriptEngine, ScriptFailure, ScriptHost, sha1_hex,
};
use steadfast_generate::{Dice, simple_script};
use steadfast_lua::Engine;

const ROOMY: ScriptBudget =
    ScriptBudget { instructions_max: 10_000_000, memory_bytes_max: 64 << 20 };
/// Nobody but a fresh interpreter runs a script that may use up so little.
const SHORT: ScriptBudget = ScriptBudget { instructions_max: 399_999, ..ROOMY };

/// Texts by their keys, and everything that was asked for.
#[derive(Clone, PartialEq, Debug, Default)]
struct Host {
    texts: BTreeMap<Vec<u8>, Vec<u8>>,
    asked: Vec<Vec<Vec<u8>>>,
    rewinds: u32,
}

impl Host {
    fn reply(&mut self, argv: &[&[u8]]) -> Reply<'static> {
        match argv {
            [b"get", key] => {
                self.texts.get(*key).map_or(Reply::Nil, |text| Reply::bulk_owned(text.as_slice()))
            }
            [b"set", key, text] => {
                self.texts.insert(key.to_vec(), text.to_vec());
                Reply::Ok
            }
            [b"del", key] => Reply::flag(self.texts.remove(*key).is_some()),
            [b"incr", key] => self.add(key, b"1"),
            [b"incrby", key, step] => self.add(key, step),
            [b"pttl", _] => Reply::Int(-2),
            [b"list", ..] => Reply::Array(vec![Reply::Int(5), Reply::Nil, Reply::bulk(b"x")]),
            [b"map"] => Reply::Map(vec![(Reply::bulk(b"field"), Reply::bulk(b"9"))]),
            [b"score"] => Reply::Double(1.5),
            [b"ok"] => Reply::status("PONG"),
            _ => Reply::Error(ReplyError::fixed("ERR on purpose")),
        }
    }

    fn add(&mut self, key: &[u8], step: &[u8]) -> Reply<'static> {
        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<i64>().ok();
        let text = self.texts.get(key).map_or(&b"0"[..], Vec::as_slice);
        let sum = number(text).zip(number(step)).and_then(|(one, other)| one.checked_add(other));
        let Some(sum) = sum else { return Reply::Error(ReplyError::fixed("ERR no integer")) };
        self.texts.insert(key.to_vec(), sum.to_string().into_bytes());
        Reply::Int(sum)
    }
}

impl ScriptHost for Host {
    fn call(&mut self, argv: &[&[u8]]) -> Result<Called, ReplyError> {
        self.asked.push(argv.iter().map(|word| word.to_vec()).collect());
        Ok(Called { reply: self.reply(argv), instructions: 10 })
    }
    fn rewind(&mut self) {
        *self = Self { rewinds: self.rewinds + 1, ..Self::default() };
    }
    fn seed(&self) -> u64 {
        7
    }
}

/// What a script came to, what it left, and whether it ran without an interpreter.
fn run(body: &[u8], argv: &[&[u8]]) -> (Result<Reply<'static>, ScriptFailure>, Host, bool) {
    let sha = String::from_utf8(sha1_hex(body).to_vec()).expect("hex");
    let run = |budget| {
        let (mut engine, mut host) = (Engine::new(), Host::default());
        let outcome = engine.run(&sha, body, &[b"one", b"two"], argv, budget, &mut host);
        (outcome, engine.instructions_used(), host)
    };
    let ((outcome, used, mut host), expected) = (run(ROOMY), run(SHORT));
    host.rewinds = 0;
    let text = String::from_utf8_lossy(body);
    assert_eq!((&outcome, &host), (&expected.0, &expected.2), "{text}\nwith {argv:?}");
    (outcome, host, used.is_none())
}

#[test]
fn random_ones_agree_with_lua() {
    let (mut number, mut simple, mut good) = (0_u64, 0, 0);
    let mut source = || {
        number =
            number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        number ^ (number >> 29)
    };
    let mut dice = Dice::new(&mut source);
    for _ in 0..20_000 {
        let body = simple_script(&mut dice);
        let arguments: [&[u8]; 2] = [dice_text(&mut dice), dice_text(&mut dice)];
        let (outcome, _, is_simple) = run(&body, &arguments);
        simple += u32::from(is_simple);
        good += u32::from(outcome.is_ok());
    }
    assert!(simple > 4000 && good > 5000, "{simple} were simple, {good} answered");
}

fn dice_text(dice: &mut Dice<'_>) -> &'static [u8] {
    dice.of(&["", "0", "5", "-7", "2.50", "text", "1e3", "007", "inf"]).as_bytes()
}

/// Scripts of redis-py's locks and of others, word for word.
#[test]
fn locks_need_no_interpreter() {
    let release = include_str!("../../../tests/scripts/scripting/lock_release.lua");
    let extend = include_str!("../../../tests/scripts/scripting/lock_extend.lua");
    let redlock = r#"if redis.call("get",KEYS[1]) == ARGV[1] then
        return redis.call("del",KEYS[1])
    else
        return 0
    end"#;
    let limit = "local current = redis.call('incr', KEYS[1])
        if tonumber(current) == 1 then redis.call('set', KEYS[2], ARGV[1]) end
        if current > tonumber(ARGV[2]) then return {0, current} end
        return {1, current}";
    for body in [release, extend, redlock, limit] {
        let own = format!("redis.call('set', KEYS[1], '3') {body}");
        for body in [body, &own] {
            let (outcome, _, is_simple) = run(body.as_bytes(), &[b"3", b"10", b"0"]);
            assert!(is_simple && outcome.is_ok(), "{body}: {outcome:?}");
        }
    }
}

/// Where it could tell that it is not Lua, it is Lua's.
#[test]
fn what_is_not_plain_is_for_lua() {
    let long = vec![b'x'; 200_000];
    let many = |text: &str, count: usize| text.repeat(count);
    for body in [
        // Texts in a reply, lists in lists, and long lists of numbers, are counted.
        format!("local a = ARGV[1] return {{{}}}", many("a, ", 900)),
        format!("local a = 1 {} return a", many("a = {a} ", 40)),
        format!("local a = {{1, 2}} {} return a", many("a = {a, a} ", 15)),
        // Lua has one constant for zero with and without a sign.
        "if ARGV[2] == 'x' then return -0 end return 0 .. ''".to_owned(),
        "local a = ARGV[2] == 'x' and 0 * -1 return redis.call('get', 0)".to_owned(),
        "return 0 / -(5) .. ''".to_owned(),
        "return ARGV[2] % 0.1 .. ''".to_owned(),
        "return (ARGV[2] - 10) / 0 .. ''".to_owned(),
    ] {
        let (mut engine, sha) = (Engine::new(), sha1_hex(body.as_bytes()));
        let sha = std::str::from_utf8(&sha).expect("hex");
        let argv: [&[u8]; 2] = [&long, b"10"];
        drop(engine.run(sha, body.as_bytes(), &[], &argv, ROOMY, &mut Host::default()));
        assert!(engine.instructions_used().is_some(), "{body:.80}");
    }
}

/// What was done is taken back before Lua begins, and a script that had to go there goes there at once for a while.
#[test]
fn errors_are_for_lua_to_tell() {
    let (mut engine, body) = (Engine::new(), b"redis.call('incr', 'x') return redis.call('fail')");
    let mut rewinds = Vec::new();
    for _ in 0..66 {
        let mut host = Host::default();
        let outcome = engine.run("1", body, &[], &[], ROOMY, &mut host);
        let expected = "ERR on purpose script: 1, on @user_script:1.";
        assert_eq!(outcome, Err(ScriptFailure::Error(ReplyError::fixed(expected))));
        assert_eq!((host.asked.len(), host.texts.len()), (2, 1));
        rewinds.push(host.rewinds);
    }
    assert_eq!(rewinds.iter().sum::<u32>(), 2, "{rewinds:?}");
    assert_eq!((rewinds[0], rewinds[65]), (1, 1));
}
