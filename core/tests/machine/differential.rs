//! Compares the golden scripts and the command table with real Redis and Valkey servers. Run these tests with `.ci/test differential`.
//!
//! In a script, `advance` sets the clock of the server. A `# since:` header names the release to compare with, instead of Redis 7.4.
//! Scripts with a `# differs:` header and scripts in `log_time` describe intended differences and are not compared.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Duration;

use goldenscript::{Command, Context, Runner};
use steadfast_core::state::settings::Settings;

use crate::redis::{Redis, Wire};
use crate::script::{Answer, is_unordered, scripts, split, unroll};

struct Differential<'a> {
    redis: &'a mut Redis,
    /// Its time.
    now: u64,
    connections: BTreeMap<String, Wire>,
    /// Connections that wait.
    waiting: BTreeSet<String>,
    /// Connections that have subscribed to something.
    listening: BTreeSet<String>,
}

impl Differential<'_> {
    /// A line for each connection that has waited and is answered now.
    fn served(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        for name in self.waiting.clone() {
            let wire = self.connections.get_mut(&name);
            if let Some(answer) = wire.and_then(Wire::waited) {
                self.waiting.remove(&name);
                lines.push(format!("{name} ← {}", answer.show()));
            }
        }
        lines
    }

    /// A line for each message that other connections have been sent by now.
    fn heard(&mut self) -> Result<Vec<String>, Box<dyn Error>> {
        let mut lines = Vec::new();
        for name in &self.listening {
            let wire = self.connections.get_mut(name).ok_or("who listens is connected")?;
            let messages = wire.messages()?;
            lines.extend(messages.iter().map(|message| format!("{name} ← {}", message.show())));
        }
        Ok(lines)
    }
}

impl Runner for Differential<'_> {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        if command.name == "advance" {
            let millis: u64 =
                command.consume_args().next_pos().ok_or("advance by how much?")?.parse()?;
            self.now += millis;
            self.redis.set_clock(self.now);
            std::thread::sleep(LOOKS); // it looks by its own clock for what is over
            return Ok([self.heard()?, self.served()].concat().join("\n"));
        }
        let name = context.prefix.clone().unwrap_or_default();
        let redis = &mut *self.redis;
        let wire = self.connections.entry(name.clone()).or_insert_with(|| redis.connect());
        let argv = split(&unroll(&command.name));
        let may_wait =
            steadfast_core::commands::resolve(&argv.iter().map(Vec::as_slice).collect::<Vec<_>>())
                .is_ok_and(|spec| spec.flags.contains(steadfast_core::spec::Flags::BLOCKING));
        let answer = if may_wait { wire.ask_to_wait(&argv)? } else { Some(wire.ask(&argv)?) };
        let answer = answer.unwrap_or_else(|| {
            self.waiting.insert(name.clone());
            Answer::Simple(b"(waits)".to_vec())
        });
        let answer = if is_unordered(&argv) { answer.sorted() } else { answer };
        let answer = vec![format!("{} → {}", command.name, answer.show())];
        let heard = self.heard()?;
        if argv[0].to_ascii_uppercase().ends_with(b"SUBSCRIBE") {
            self.listening.insert(name);
        }
        Ok([answer, heard, self.served()].concat().join("\n"))
    }
}

/// The time at which scripts begin, as in `world`.
const START: u64 = 1_700_000_000_000;
/// How long Redis takes to notice what is over.
const LOOKS: Duration = Duration::from_millis(250);

/// The releases that a `# since:` header may name.
const REDIS_8_8: &str = "Redis 8.8";
const VALKEY_9_1: &str = "Valkey 9.1";
/// `.ci/install` has no package of this release yet, so its scripts run only against Steadfast.
const REDIS_8_10: &str = "Redis 8.10";

/// What the head of a script says behind a word.
fn said<'a>(script: &'a str, word: &str) -> Option<&'a str> {
    script.lines().find_map(|line| line.strip_prefix("# ")?.strip_prefix(word)).map(str::trim)
}

/// The lines in which a server answers a script differently.
fn compare(redis: &mut Redis, path: &Path, ours: &str) -> Vec<String> {
    redis.set_clock(START);
    for line in
        ["FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH", "CONFIG SET notify-keyspace-events \"\""]
    {
        redis.connect().ask(&split(line)).expect("Redis answers");
    }
    let mut runner = Differential {
        redis,
        now: START,
        connections: BTreeMap::new(),
        waiting: BTreeSet::new(),
        listening: BTreeSet::new(),
    };
    let theirs = match goldenscript::generate(&mut runner, ours) {
        Ok(theirs) => theirs,
        Err(error) => return vec![format!("{}: {error}", path.display())],
    };
    if ours.lines().count() != theirs.lines().count() {
        return vec![format!("{}, as they answer it:\n{theirs}", path.display())];
    }
    let both = ours.lines().zip(theirs.lines()).filter(|(our, their)| our != their);
    both.map(|(our, their)| format!("{}\n  ours:   {our}\n  theirs: {their}", path.display()))
        .collect()
}

/// Runs the scripts whose `# since:` header is `release` on the server that the environment variable names, and compares the replies.
fn compare_scripts(release: Option<&str>, variable: &str) {
    let mut redis = Redis::start_of(variable);
    let (mut compared, mut differences) = (0, Vec::new());
    for path in scripts() {
        let ours = fs::read_to_string(&path).expect("scripts are text");
        let since = said(&ours, "since:");
        assert!(
            matches!(since, None | Some(REDIS_8_8 | VALKEY_9_1 | REDIS_8_10)),
            "{}: unknown release {since:?}",
            path.display()
        );
        let uses_log_time = path.parent().is_some_and(|family| family.ends_with("log_time"));
        if since == release && !uses_log_time && said(&ours, "differs:").is_none() {
            differences.extend(compare(&mut redis, &path, &ours));
            compared += 1;
        }
    }
    assert!(compared > 0, "no script was compared with {variable}");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "needs a real Redis"]
fn golden_scripts_match_redis_7_4() {
    compare_scripts(None, "STEADFAST_REDIS");
}

#[test]
#[ignore = "needs a real Redis"]
fn golden_scripts_match_redis_8_8() {
    compare_scripts(Some(REDIS_8_8), "STEADFAST_REDIS_8_8");
}

#[test]
#[ignore = "needs a real Valkey"]
fn golden_scripts_match_valkey_9_1() {
    compare_scripts(Some(VALKEY_9_1), "STEADFAST_VALKEY_9_1");
}

/// Redis reads and shows the classes of events as we do, and refuses what we refuse.
#[test]
#[ignore = "needs a real Redis"]
fn redis_shows_settings_the_same() {
    let mut redis = Redis::start();
    let mut wire = redis.connect();
    let name = b"notify-keyspace-events";
    let mut ask = |words: &[&[u8]]| {
        let words: Vec<Vec<u8>> = words.iter().map(|word| word.to_vec()).collect();
        wire.ask(&words).expect("Redis answers").show()
    };
    let letters = b"Ag$lshzxeKEtmdn";
    for seed in 0..2000_usize {
        // Every letter alone, then all kinds of sets of them in all kinds of orders; some with a letter that is none.
        let mut rng = seed.wrapping_mul(0x9e37_79b9);
        let mut text: Vec<u8> = letters.get(seed).into_iter().copied().collect();
        while text.is_empty() || (seed > letters.len() && rng % 16 != 0) {
            text.push(if rng % 499 == 0 { b'q' } else { letters[rng % letters.len()] });
            rng = rng / 3 + seed % 7;
            if text.len() > 20 {
                break;
            }
        }
        let theirs = match ask(&[b"CONFIG", b"SET", name, &text]).as_str() {
            "OK" => ask(&[b"CONFIG", b"GET", name]),
            refused => refused.to_owned(),
        };
        let mut settings = Settings::default();
        let ours = match settings.set(name, &text).expect("it is one of them") {
            Ok(()) => {
                let (name, value) = settings.all().next().expect("it is the first");
                format!("[\"{name}\", \"{value}\"]")
            }
            Err(error) => format!("(error) {}", String::from_utf8_lossy(error.text())),
        };
        assert_eq!(ours, theirs, "{}", text.escape_ascii());
    }
}

/// Each command of Redis is on the page of commands, or is listed as missing on the page of differences.
#[test]
#[ignore = "needs a real Redis"]
fn the_page_leaves_no_command_out() {
    let mut redis = Redis::start();
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let read = |name| fs::read_to_string(docs.join(name)).expect("it is part of the repository");
    let page = read("commands.md") + &read("differences-from-redis.md");
    let first = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    let said: BTreeSet<String> =
        first.flat_map(|names| names.split(", ")).map(str::to_ascii_lowercase).collect();
    let answer = redis.connect().ask(&split("COMMAND LIST")).expect("Redis answers");
    let Answer::Array(names) = answer else { panic!("it is no list: {answer:?}") };
    let names: BTreeSet<String> =
        names.iter().map(|name| name.show().trim_matches('"').replace('|', " ")).collect();
    let is_container = |name: &String| names.iter().any(|it| it.starts_with(&format!("{name} ")));
    let missing: Vec<_> =
        names.iter().filter(|name| !is_container(name) && !said.contains(*name)).collect();
    assert!(names.len() > 300 && missing.is_empty(), "{missing:?} of {}", names.len());
}
