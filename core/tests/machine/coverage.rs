//! Measures the coverage of random commands: how many succeeded, and how often each command, option
//! and error occurred. The expected items come from the command table and the source code, so new
//! ones are included automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use steadfast_core::commands::FAMILIES;
use steadfast_generate::{Call, is_generated_for_redis, options};

use crate::script::{Resp2Reply, scripts};

/// The prefixes that identify a string literal as an error reply.
const ERROR_CODES: [&str; 9] = [
    "ERR ",
    "WRONGTYPE ",
    "NOSCRIPT ",
    "BUSYKEY ",
    "NOTBUSY ",
    "UNBLOCKED ",
    "INVALIDOBJ ",
    "BUSYGROUP ",
    "NOGROUP ",
];

const FIELDS_EXPIRE: &str = "field expiry is not compared";
const NEWER_COMMAND: &str = "the command is newer than Redis 7.4";
/// Errors in the source code that random commands do not trigger, each with the reason.
const UNREACHABLE_ERRORS: &[(&str, &str)] = &[
    ("ERR ACL failure in script", USERS),
    ("ERR An LFU maxmemory policy is selected", SETTINGS),
    ("ERR BITFIELD_RO only supports", "the syntax has no other subcommand"),
    ("ERR BY option of SORT denied", USERS),
    ("ERR CONFIG SET failed", SETTINGS),
    ("ERR Error in ACL SETUSER", USERS),
    ("ERR FUNCTION FLUSH only supports", "the syntax lists only valid options"),
    ("ERR FUNCTION LOAD timeout", "the generated libraries load within a few instructions"),
    ("ERR GET option of SORT denied", USERS),
    ("ERR Mandatory argument FIELDS", FIELDS_EXPIRE),
    ("ERR Number of fields must", FIELDS_EXPIRE),
    ("ERR Parameter `numFields`", FIELDS_EXPIRE),
    ("ERR The `numfields`", FIELDS_EXPIRE),
    ("ERR invalid expire time, must", FIELDS_EXPIRE),
    ("ERR this command can", NEWER_COMMAND),
    ("ERR unsupported ", "the syntax lists only valid units and options"),
    ("ERR Increment is not", NEWER_COMMAND),
    ("ERR must be exactly 16", NEWER_COMMAND),
    ("ERR LBOUND ", NEWER_COMMAND),
    ("ERR UBOUND ", NEWER_COMMAND),
    ("ERR max_burst and quantity can", NEWER_COMMAND),
    ("ERR the rate is too low", NEWER_COMMAND),
    ("ERR Insufficient memory, transient memory for LCS", "generated strings are short"),
    ("ERR the results of the GET patterns are too large", "generated strings are short"),
    ("ERR the reply is too large for a read", "generated strings are short"),
    (
        "ERR the reply would be too large because an argument is repeated",
        "generated strings are short",
    ),
    ("ERR GEOSEARCHSTORE is not compatible", "the syntax has none of these options"),
    ("ERR Invalid OVERFLOW type", "the syntax lists only valid options"),
    ("ERR exactly one of ", "the syntax has exactly one of each"),
    ("ERR the ANY argument requires", "the syntax allows it only after COUNT"),
    ("ERR Invalid IDLE option", GROUPS),
    ("ERR Invalid RETRYCOUNT option", GROUPS),
    ("ERR Invalid TIME option", GROUPS),
    ("ERR Invalid min-idle-time", GROUPS),
    ("ERR Missing GROUP option", "the syntax requires it"),
    ("ERR NOVALUES option", "only the syntax of HSCAN has it"),
    ("ERR syntax error, LIMIT cannot", "the syntax allows it only after a strategy"),
    ("ERR syntax error, XTRIM must", "the syntax requires a strategy"),
    ("ERR the script is too long", "generated scripts are short"),
    ("ERR updating the search indexes", "Redis 7.4 has no search commands"),
    ("ERR Invalid arguments specified for command", "only COMMAND GETKEYS returns it"),
    ("ERR The ", USERS),
    ("ERR Unknown option or number of arguments for CONFIG SET", SETTINGS),
    ("ERR TESTFAILED ", "the self-test does not fail"),
    ("ERR Unknown PFDEBUG ", "the syntax lists only valid subcommands"),
    ("ERR Use SCRIPT DEBUG", DEBUGGER),
    ("ERR Pre-GA function format", "no release writes this format"),
    ("ERR Wrong restore policy given", "the syntax lists only valid policies"),
    ("ERR library name argument was not given", "the syntax requires it after LIBRARYNAME"),
    ("ERR function libraries would exceed", "generated libraries are short"),
    ("ERR a script can", "an earlier check rejects nested scripts"),
    ("ERR internal error", "only a bug causes it"),
    ("ERR reached lua stack limit", "generated replies are not nested that deeply"),
    ("ERR the interpreter failed", "only a bug causes it"),
    ("ERR the script cache is full", "generated scripts do not fill the cache"),
    ("ERR the script has published too much", "a generated script publishes at most once"),
    ("ERR the script was stopped", "generated scripts stay within the budget"),
    ("ERR ACL users would exceed their total size limit", USERS),
    ("ERR the subscription limit is reached", "no client subscribes"),
    ("ERR script debugging is not supported", DEBUGGER),
    ("ERR timeout is out of range", "Redis 7.0.15 treats a timeout that is too large as negative"),
    ("ERR unknown error", "every error has a text"),
    ("ERR value is out of range, value must between 0 and 1", "no generated script calls WAITAOF"),
    ("INVALIDOBJ ", "generated commands do not corrupt a HyperLogLog"),
    ("NOTBUSY ", "scripts never run concurrently with other commands"),
    ("UNBLOCKED ", "no client blocks"),
    ("WRONGTYPE Key is not", "HyperLogLog commands rarely get another kind of string"),
    ("ERR with shards, ", SHARDS),
    ("ERR Can not run script on cluster", SHARDS),
    ("ERR Script attempted to access a non local key", SHARDS),
    ("ERR Script attempted to access keys that do not hash", SHARDS),
    ("ERR the script called a command that scripts cannot use with shards", SHARDS),
    ("ERR First argument must be a number", MISUSE),
    ("ERR Function already exists in the library", MISUSE),
    ("ERR Invalid log level", MISUSE),
    ("ERR Invalid replication flags", MISUSE),
    ("ERR RESP version must", MISUSE),
    ("ERR callback argument given", MISUSE),
    ("ERR calling redis.register_function", MISUSE),
    ("ERR description argument given", MISUSE),
    ("ERR first argument to redis.", MISUSE),
    ("ERR flags argument to redis.", MISUSE),
    ("ERR function_name argument given", MISUSE),
    ("ERR named argument key given", MISUSE),
    ("ERR redis.log() ", MISUSE),
    ("ERR redis.register_function ", MISUSE),
    ("ERR redis.set_repl() ", MISUSE),
    ("ERR redis.setresp() ", MISUSE),
    ("ERR second argument to redis.", MISUSE),
    ("ERR unknown argument given to redis.", MISUSE),
    ("ERR unknown flag given", MISUSE),
    ("ERR wrong number of arguments to redis.", MISUSE),
    ("ERR wrong number or type of arguments", MISUSE),
    ("ERR the command would take too long", LIMITS),
    ("ERR the commands that are blocked on this key", "no client blocks"),
    ("ERR the script was not run, because an earlier", LIMITS),
    ("ERR the pattern is too complex", LIMITS),
    ("ERR the reads of the transaction have used up", LIMITS),
    ("ERR the transaction exceeded its budget", LIMITS),
];
const MISUSE: &str = "the generated scripts pass valid arguments to the `redis` library";
const LIMITS: &str = "the generated commands stay far below the limits on work";
const GROUPS: &str = "the group rarely exists; the golden scripts of XCLAIM cover it";
const SHARDS: &str = "the commands run on a cluster without shards";
const SETTINGS: &str = "settings are not generated";
const USERS: &str = "all commands run with full permissions";
const DEBUGGER: &str = "script debugging is not supported";

/// The encodings of small and large values.
const ENCODINGS: [&str; 9] =
    ["embstr", "hashtable", "int", "intset", "listpack", "quicklist", "raw", "skiplist", "stream"];

/// Counts of the commands, options, errors and encodings that occurred.
#[derive(Debug, Default)]
pub struct Coverage {
    pub calls: usize,
    pub successes: usize,
    /// Commands that have succeeded.
    pub succeeded: BTreeSet<&'static str>,
    /// The number of hash fields that expired.
    pub expired_fields: u64,
    commands: BTreeMap<&'static str, usize>,
    options: BTreeMap<(&'static str, &'static str), usize>,
    errors: BTreeMap<String, usize>,
    encodings: BTreeMap<String, usize>,
}

impl Coverage {
    /// Counts a call and its reply.
    pub fn add(&mut self, call: &Call, reply: &Resp2Reply) {
        self.calls += 1;
        if !matches!(reply, Resp2Reply::Error(_)) {
            self.successes += 1;
            self.succeeded.insert(call.spec.name);
        }
        *self.commands.entry(call.spec.name).or_default() += 1;
        for option in &call.options {
            *self.options.entry((call.spec.name, option)).or_default() += 1;
        }
        if let ("OBJECT|ENCODING", Resp2Reply::Bulk(encoding)) = (call.spec.name, reply) {
            *self.encodings.entry(String::from_utf8_lossy(encoding).into_owned()).or_default() += 1;
        }
        self.count_errors(reply);
        if let Some(inner) = &call.inner {
            for option in &inner.options {
                *self.options.entry((inner.spec.name, option)).or_default() += 1;
            }
        }
    }

    /// Adds the counts from another command stream.
    pub fn merge(&mut self, other: Self) {
        self.calls += other.calls;
        self.successes += other.successes;
        self.succeeded.extend(other.succeeded);
        self.expired_fields += other.expired_fields;
        for (command, count) in other.commands {
            *self.commands.entry(command).or_default() += count;
        }
        for (option, count) in other.options {
            *self.options.entry(option).or_default() += count;
        }
        for (text, count) in other.errors {
            *self.errors.entry(text).or_default() += count;
        }
        for (encoding, count) in other.encodings {
            *self.encodings.entry(encoding).or_default() += count;
        }
    }

    fn count_errors(&mut self, reply: &Resp2Reply) {
        match reply {
            Resp2Reply::Error(text) => {
                let text = String::from_utf8_lossy(text);
                *self.errors.entry(without_names(&text)).or_default() += 1;
            }
            Resp2Reply::Array(items) => items.iter().for_each(|item| self.count_errors(item)),
            _ => {}
        }
    }

    /// Returns the count of each expected command, option, encoding and error.
    pub fn lines(&self) -> Vec<(String, usize)> {
        let mut lines = Vec::new();
        for spec in FAMILIES.iter().flat_map(|family| family.commands) {
            if !is_generated_for_redis(spec.name, "") {
                continue;
            }
            let count = self.commands.get(spec.name).copied().unwrap_or_default();
            lines.push((spec.name.to_owned(), count));
            for option in
                options(spec).into_iter().filter(|option| is_generated_for_redis(spec.name, option))
            {
                let count = self.options.get(&(spec.name, option)).copied().unwrap_or_default();
                lines.push((format!("{} {option}", spec.name), count));
            }
        }
        for encoding in ENCODINGS {
            lines.push((
                encoding.to_owned(),
                self.encodings.get(encoding).copied().unwrap_or_default(),
            ));
        }
        for text in source_error_texts() {
            let matching = self.errors.iter().filter(|(error, _)| error.starts_with(&text));
            lines.push((text.clone(), matching.map(|(_, count)| count).sum()));
        }
        lines
    }
}

/// Replaces the quoted parts of an error, which echo the command's arguments.
fn without_names(text: &str) -> String {
    let text = text.split(" script: ").next().unwrap_or_default();
    let parts = text.split('\'').enumerate();
    let parts: Vec<&str> = parts.map(|(at, part)| if at % 2 == 0 { part } else { "…" }).collect();
    parts.join("'")
}

/// The source files and directories of ONCE, QUEUE, FEED, LOAD, JSON, search and shards. Redis 7.4 lacks
/// these commands, so they are not generated.
const OWN_COMMAND_FILES: [&str; 11] = [
    "shard",
    "load.rs",
    "machine/once.rs",
    "list/queue.rs",
    "stream/feed.rs",
    "options/definition.rs",
    "json",
    "search",
    "base/cursor.rs",
    "txn/indexes.rs",
    "base/meter.rs",
];

/// Returns the expected errors from the source code, each cut off at its first placeholder, escape
/// or quote.
fn source_error_texts() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut directories, mut found) =
        (vec![root.join("src"), root.join("lua/src")], BTreeSet::new());
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).expect("failed to read a source directory").flatten() {
            let path: PathBuf = entry.path();
            if OWN_COMMAND_FILES.iter().chain(&[".DS_Store"]).any(|file| path.ends_with(file)) {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
                continue;
            }
            let text = fs::read_to_string(&path).expect("failed to read a source file");
            let text = text.split("#[cfg(test)]").next().unwrap_or_default();
            let starts =
                text.split('"').filter(|it| ERROR_CODES.iter().any(|code| it.starts_with(code)));
            found.extend(starts.map(|it| {
                let end = it.find(['{', '\\', '\'']).unwrap_or(it.len());
                it[..end].to_owned()
            }));
        }
    }
    found.retain(|text| !UNREACHABLE_ERRORS.iter().any(|(prefix, _)| text.starts_with(prefix)));
    // Commands that Redis 7.4 lacks are not generated. Their errors appear only in golden scripts
    // with a `# since:` line.
    let scripts = scripts()
        .into_iter()
        .map(|path| fs::read_to_string(path).expect("failed to read a golden script"));
    let (newer, older): (Vec<_>, Vec<_>) = scripts.partition(|script| script.contains("# since:"));
    let (newer, older) = (newer.concat(), older.concat());
    found.retain(|text| older.contains(text) || !newer.contains(text));
    found.remove("ERR ");
    assert!(found.len() > 50, "too few error texts were found in the source code");
    found
}
