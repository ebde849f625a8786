//! Compares the golden scripts and the command table with real Redis and Valkey servers. Run these
//! tests with `.ci/test differential`.
//!
//! In a script, `advance` sets the clock of the server. A `# since:` header names the release to
//! compare with, instead of Redis 7.4. Scripts with a `# differs:` header and scripts in `log_time`
//! describe intended differences and are not compared.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Duration;

use goldenscript::{Command, Context, Runner};
use steadfast_core::state::settings::Settings;

use crate::redis::{Redis, RedisConnection};
use crate::script::{Resp2Reply, expand_repeats, is_unordered, scripts, split};

struct RedisRunner<'a> {
    redis: &'a mut Redis,
    /// The server's fake clock, in Unix milliseconds.
    now: u64,
    connections: BTreeMap<String, RedisConnection>,
    /// Connections with a blocked command.
    waiting: BTreeSet<String>,
    /// Connections that have subscribed.
    subscribers: BTreeSet<String>,
}

impl RedisRunner<'_> {
    /// Returns a line for each blocked connection that has now received its reply.
    fn poll_blocked(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        for name in self.waiting.clone() {
            let connection = self.connections.get_mut(&name);
            if let Some(reply) = connection.and_then(RedisConnection::poll_reply) {
                self.waiting.remove(&name);
                lines.push(format!("{name} ← {}", reply.show()));
            }
        }
        lines
    }

    /// Returns a line for each message that the subscribers have received.
    fn poll_messages(&mut self) -> Result<Vec<String>, Box<dyn Error>> {
        let mut lines = Vec::new();
        for name in &self.subscribers {
            let connection =
                self.connections.get_mut(name).ok_or("a subscriber has no connection")?;
            let messages = connection.messages()?;
            lines.extend(messages.iter().map(|message| format!("{name} ← {}", message.show())));
        }
        Ok(lines)
    }
}

impl Runner for RedisRunner<'_> {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        if command.name == "advance" {
            let millis: u64 = command
                .consume_args()
                .next_pos()
                .ok_or("advance needs a number of milliseconds")?
                .parse()?;
            self.now += millis;
            self.redis.set_clock(self.now);
            std::thread::sleep(EXPIRY_DELAY); // Redis checks for expiry and timeouts on a real-time timer
            return Ok([self.poll_messages()?, self.poll_blocked()].concat().join("\n"));
        }
        let name = context.prefix.clone().unwrap_or_default();
        let redis = &mut *self.redis;
        let connection = self.connections.entry(name.clone()).or_insert_with(|| redis.connect());
        let argv = split(&expand_repeats(&command.name));
        let may_wait =
            steadfast_core::commands::resolve(&argv.iter().map(Vec::as_slice).collect::<Vec<_>>())
                .is_ok_and(|spec| spec.flags.contains(steadfast_core::spec::Flags::BLOCKING));
        let reply = if may_wait {
            connection.query_blocking(&argv)?
        } else {
            Some(connection.query(&argv)?)
        };
        let result = reply.unwrap_or_else(|| {
            self.waiting.insert(name.clone());
            Resp2Reply::Simple(b"(waits)".to_vec())
        });
        let reply = if is_unordered(&argv) { result.sorted() } else { result };
        let result = vec![format!("{} → {}", command.name, reply.show())];
        let messages = self.poll_messages()?;
        if argv[0].to_ascii_uppercase().ends_with(b"SUBSCRIBE") {
            self.subscribers.insert(name);
        }
        Ok([result, messages, self.poll_blocked()].concat().join("\n"))
    }
}

/// The start time of every script, the same as in `world`.
const START: u64 = 1_700_000_000_000;
/// How long Redis takes to notice expired keys and timeouts.
const EXPIRY_DELAY: Duration = Duration::from_millis(250);

/// The releases that a `# since:` header may name.
const REDIS_8_8: &str = "Redis 8.8";
const VALKEY_9_1: &str = "Valkey 9.1";
/// `.ci/install` has no package for this release yet, so its scripts run only against Steadfast.
const REDIS_8_10: &str = "Redis 8.10";

/// Returns the value of a header line such as `# since:`.
fn header_value<'a>(script: &'a str, header: &str) -> Option<&'a str> {
    script.lines().find_map(|line| line.strip_prefix("# ")?.strip_prefix(header)).map(str::trim)
}

/// Runs a script on the server and returns the lines that differ.
fn compare(redis: &mut Redis, path: &Path, steadfast_output: &str) -> Vec<String> {
    redis.set_clock(START);
    for line in
        ["FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH", "CONFIG SET notify-keyspace-events \"\""]
    {
        redis.connect().query(&split(line)).expect("Redis should reply");
    }
    let mut runner = RedisRunner {
        redis,
        now: START,
        connections: BTreeMap::new(),
        waiting: BTreeSet::new(),
        subscribers: BTreeSet::new(),
    };
    let redis_output = match goldenscript::generate(&mut runner, steadfast_output) {
        Ok(output) => output,
        Err(error) => return vec![format!("{}: {error}", path.display())],
    };
    if steadfast_output.lines().count() != redis_output.lines().count() {
        return vec![format!("{}, with the server's replies:\n{redis_output}", path.display())];
    }
    let both = steadfast_output
        .lines()
        .zip(redis_output.lines())
        .filter(|(steadfast_line, redis_line)| steadfast_line != redis_line);
    both.map(|(steadfast_line, redis_line)| {
        format!("{}\n  steadfast: {steadfast_line}\n  server:    {redis_line}", path.display())
    })
    .collect()
}

/// Runs the scripts whose `# since:` header is `release`, and compares the replies. The environment
/// variable `variable` names the server to run them on.
fn compare_scripts(release: Option<&str>, variable: &str) {
    let mut redis = Redis::start_with_fake_clock(variable);
    let (mut compared, mut differences) = (0, Vec::new());
    for path in scripts() {
        let steadfast_output = fs::read_to_string(&path).expect("failed to read a golden script");
        let since = header_value(&steadfast_output, "since:");
        assert!(
            matches!(since, None | Some(REDIS_8_8 | VALKEY_9_1 | REDIS_8_10)),
            "{}: unknown release {since:?}",
            path.display()
        );
        let uses_log_time = path.parent().is_some_and(|family| family.ends_with("log_time"));
        if since == release
            && !uses_log_time
            && header_value(&steadfast_output, "differs:").is_none()
        {
            differences.extend(compare(&mut redis, &path, &steadfast_output));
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

/// Redis parses, prints and rejects event classes in the same way as Steadfast.
#[test]
#[ignore = "needs a real Redis"]
fn notify_keyspace_events_setting_matches_redis() {
    let mut redis = Redis::start();
    let mut connection = redis.connect();
    let name = b"notify-keyspace-events";
    let mut query = |args: &[&[u8]]| {
        let argv: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
        connection.query(&argv).expect("Redis should reply").show()
    };
    let letters = b"Ag$lshzxeKEtmdn";
    for seed in 0..2000_usize {
        // Try each letter alone, then random combinations, some with an invalid letter.
        let mut rng = seed.wrapping_mul(0x9e37_79b9);
        let mut text: Vec<u8> = letters.get(seed).into_iter().copied().collect();
        while text.is_empty() || (seed > letters.len() && rng % 16 != 0) {
            text.push(if rng % 499 == 0 { b'q' } else { letters[rng % letters.len()] });
            rng = rng / 3 + seed % 7;
            if text.len() > 20 {
                break;
            }
        }
        let redis_output = match query(&[b"CONFIG", b"SET", name, &text]).as_str() {
            "OK" => query(&[b"CONFIG", b"GET", name]),
            refused => refused.to_owned(),
        };
        let mut settings = Settings::default();
        let steadfast_output = match settings.set(name, &text).expect("the setting exists") {
            Ok(()) => {
                let (name, value) = settings.all().next().expect("it is the first setting");
                format!("[\"{name}\", \"{value}\"]")
            }
            Err(error) => format!("(error) {}", String::from_utf8_lossy(error.text())),
        };
        assert_eq!(steadfast_output, redis_output, "{}", text.escape_ascii());
    }
}

/// Each Redis command is in `docs/commands.md`, or is listed as missing in
/// `docs/differences-from-redis.md`.
#[test]
#[ignore = "needs a real Redis"]
fn docs_list_every_redis_command() {
    let mut redis = Redis::start();
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let read =
        |name| fs::read_to_string(docs.join(name)).expect("failed to read the documentation");
    let page = read("commands.md") + &read("differences-from-redis.md");
    let first = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    let documented: BTreeSet<String> =
        first.flat_map(|names| names.split(", ")).map(str::to_ascii_lowercase).collect();
    let reply = redis.connect().query(&split("COMMAND LIST")).expect("Redis should reply");
    let Resp2Reply::Array(names) = reply else { panic!("expected an array: {reply:?}") };
    let names: BTreeSet<String> =
        names.iter().map(|name| name.show().trim_matches('"').replace('|', " ")).collect();
    let is_container = |name: &String| names.iter().any(|it| it.starts_with(&format!("{name} ")));
    let missing: Vec<_> =
        names.iter().filter(|name| !is_container(name) && !documented.contains(*name)).collect();
    assert!(names.len() > 300 && missing.is_empty(), "{missing:?} of {}", names.len());
}
