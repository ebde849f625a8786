//! What random commands have come to: how many succeeded, and how often each command, option and error text was there. What can be there
//! is read from the command table and from the core's source, so that nothing new is forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use steadfast_core::commands::FAMILIES;
use steadfast_generate::{Call, is_dealt, options};

use crate::script::{Answer, scripts};

/// What an error begins with.
const CODES: [&str; 9] = [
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

const FIELDS_EXPIRE: &str = "deadlines of fields are not judged";
const NEWER: &str = "is of a command that came later";
/// Error texts of the source that no stream can meet, and why.
const UNHEARD: &[(&str, &str)] = &[
    ("ERR ACL failure in script", USERS),
    ("ERR An LFU maxmemory policy is selected", SETTINGS),
    ("ERR BITFIELD_RO only supports", "its syntax has nothing else"),
    ("ERR BY option of SORT denied", USERS),
    ("ERR CONFIG SET failed", SETTINGS),
    ("ERR Error in ACL SETUSER", USERS),
    ("ERR FUNCTION FLUSH only supports", "the syntax has those that there are"),
    ("ERR FUNCTION LOAD timeout", "the generated libraries load within a few instructions"),
    ("ERR GET option of SORT denied", USERS),
    ("ERR Mandatory argument FIELDS", FIELDS_EXPIRE),
    ("ERR Number of fields must", FIELDS_EXPIRE),
    ("ERR Parameter `numFields`", FIELDS_EXPIRE),
    ("ERR The `numfields`", FIELDS_EXPIRE),
    ("ERR invalid expire time, must", FIELDS_EXPIRE),
    ("ERR this command can", NEWER),
    ("ERR Increment is not", NEWER),
    ("ERR LBOUND ", NEWER),
    ("ERR UBOUND ", NEWER),
    ("ERR max_burst and quantity can", NEWER),
    ("ERR the rate is too low", NEWER),
    ("ERR Insufficient memory, transient memory for LCS", "strings are short here"),
    ("ERR the GET patterns find too much", "strings are short here"),
    ("ERR the reply would be too long", "strings are short here"),
    ("ERR the same is asked for too often", "strings are short here"),
    ("ERR GEOSEARCHSTORE is not compatible", "its syntax has none of these options"),
    ("ERR Invalid OVERFLOW type", "the syntax has those that there are"),
    ("ERR exactly one of ", "the syntax has one of each"),
    ("ERR the ANY argument requires", "the syntax has it behind COUNT"),
    ("ERR unsupported unit provided", "the syntax has those that there are"),
    ("ERR Invalid IDLE option", GROUPS),
    ("ERR Invalid RETRYCOUNT option", GROUPS),
    ("ERR Invalid TIME option", GROUPS),
    ("ERR Invalid min-idle-time", GROUPS),
    ("ERR Missing GROUP option", "the syntax has it"),
    ("ERR NOVALUES option", "no other syntax has it"),
    ("ERR syntax error, LIMIT cannot", "the syntax has it behind a strategy"),
    ("ERR syntax error, XTRIM must", "the syntax has one"),
    ("ERR the script is too long", "scripts are short here"),
    ("ERR Invalid arguments specified for command", "is what COMMAND GETKEYS answers"),
    ("ERR The ", USERS),
    ("ERR Unknown option or number of arguments for CONFIG SET", SETTINGS),
    ("ERR TESTFAILED ", "it does not"),
    ("ERR Unknown PFDEBUG ", "the syntax has those that there are"),
    ("ERR Use SCRIPT DEBUG", DEBUGGER),
    ("ERR Pre-GA function format", "no release has ever written it"),
    ("ERR Wrong restore policy given", "the syntax has those that there are"),
    ("ERR library name argument was not given", "the syntax has it behind LIBRARYNAME"),
    ("ERR libraries of functions may take", "libraries are short here"),
    ("ERR a script can", "scripts are refused each other before"),
    ("ERR internal error", "there is none"),
    ("ERR reached lua stack limit", "is where replies are nested deeper than any client follows"),
    ("ERR the interpreter failed", "it does not"),
    (
        "ERR the script cache is full",
        "a script's budget and the cache are larger than what is drawn",
    ),
    ("ERR the script publishes too much", "a script publishes once"),
    ("ERR the script was stopped", "a script's budget and the cache are larger than what is drawn"),
    ("ERR there is no room for more ACL rules", USERS),
    ("ERR there are too many subscriptions", "nobody subscribes"),
    ("ERR there is no debugger", DEBUGGER),
    ("ERR timeout is out of range", "Redis 7.0.15 takes what is too large for negative"),
    ("ERR unknown error", "every error has a text"),
    ("ERR value is out of range, value must between 0 and 1", "no generated script calls WAITAOF"),
    ("INVALIDOBJ ", "nobody else writes into a HyperLogLog"),
    ("NOTBUSY ", "no script runs beside another command"),
    ("UNBLOCKED ", "nobody waits"),
    ("WRONGTYPE Key is not", "seldom does a HyperLogLog's command meet another string"),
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
    ("ERR the pattern is too complex", LIMITS),
    ("ERR the reads of the transaction have used up", LIMITS),
    ("ERR the transaction has used up", LIMITS),
];
const MISUSE: &str = "the generated scripts pass valid arguments to the `redis` library";
const LIMITS: &str = "the generated commands stay far below the limits on work";
const GROUPS: &str = "seldom is the group there; the scripts of XCLAIM have it";
const SETTINGS: &str = "settings are no data";
const USERS: &str = "everybody may do everything here";
const DEBUGGER: &str = "there is no debugger";

/// Forms of values: large collections and small ones.
const FORMS: [&str; 9] =
    ["embstr", "hashtable", "int", "intset", "listpack", "quicklist", "raw", "skiplist", "stream"];

/// Counts of what there was.
#[derive(Debug, Default)]
pub struct Coverage {
    pub calls: usize,
    pub good: usize,
    /// Commands that have succeeded.
    pub succeeded: BTreeSet<&'static str>,
    /// Fields of hashes that were deleted at their deadlines.
    pub expired_fields: u64,
    commands: BTreeMap<&'static str, usize>,
    options: BTreeMap<(&'static str, &'static str), usize>,
    errors: BTreeMap<String, usize>,
    forms: BTreeMap<String, usize>,
}

impl Coverage {
    /// Counts a call and what it was answered.
    pub fn add(&mut self, call: &Call, answer: &Answer) {
        self.calls += 1;
        if !matches!(answer, Answer::Error(_)) {
            self.good += 1;
            self.succeeded.insert(call.spec.name);
        }
        *self.commands.entry(call.spec.name).or_default() += 1;
        for option in &call.options {
            *self.options.entry((call.spec.name, option)).or_default() += 1;
        }
        if let ("OBJECT|ENCODING", Answer::Bulk(form)) = (call.spec.name, answer) {
            *self.forms.entry(String::from_utf8_lossy(form).into_owned()).or_default() += 1;
        }
        self.hear(answer);
        if let Some(inner) = &call.inner {
            for option in &inner.options {
                *self.options.entry((inner.spec.name, option)).or_default() += 1;
            }
        }
    }

    /// Adds what there was in another stream.
    pub fn absorb(&mut self, other: Self) {
        self.calls += other.calls;
        self.good += other.good;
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
        for (form, count) in other.forms {
            *self.forms.entry(form).or_default() += count;
        }
    }

    fn hear(&mut self, answer: &Answer) {
        match answer {
            Answer::Error(text) => {
                let text = String::from_utf8_lossy(text);
                *self.errors.entry(without_names(&text)).or_default() += 1;
            }
            Answer::Array(items) => items.iter().for_each(|item| self.hear(item)),
            _ => {}
        }
    }

    /// How often each command, option, form of a value and error text was there that can be.
    pub fn lines(&self) -> Vec<(String, usize)> {
        let mut lines = Vec::new();
        for spec in FAMILIES.iter().flat_map(|family| family.commands) {
            if !is_dealt(spec.name, "") {
                continue;
            }
            let count = self.commands.get(spec.name).copied().unwrap_or_default();
            lines.push((spec.name.to_owned(), count));
            for option in options(spec).into_iter().filter(|option| is_dealt(spec.name, option)) {
                let count = self.options.get(&(spec.name, option)).copied().unwrap_or_default();
                lines.push((format!("{} {option}", spec.name), count));
            }
        }
        for form in FORMS {
            lines.push((form.to_owned(), self.forms.get(form).copied().unwrap_or_default()));
        }
        for text in texts() {
            let heard = self.errors.iter().filter(|(heard, _)| heard.starts_with(&text));
            lines.push((text.clone(), heard.map(|(_, count)| count).sum()));
        }
        lines
    }
}

/// An error text without what it repeats of a command.
fn without_names(text: &str) -> String {
    let text = text.split(" script: ").next().unwrap_or_default();
    let parts = text.split('\'').enumerate();
    let parts: Vec<&str> = parts.map(|(at, part)| if at % 2 == 0 { part } else { "…" }).collect();
    parts.join("'")
}

/// Every error text of the source, up to where it repeats something.
fn texts() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut folders, mut found) = (vec![root.join("src"), root.join("lua/src")], BTreeSet::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("it is a folder").flatten() {
            let path: PathBuf = entry.path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let text = fs::read_to_string(&path).expect("sources are text");
            let text = text.split("#[cfg(test)]").next().unwrap_or_default();
            let starts = text.split('"').filter(|it| CODES.iter().any(|code| it.starts_with(code)));
            found.extend(starts.map(|it| {
                let end = it.find(['{', '\\', '\'']).unwrap_or(it.len());
                it[..end].to_owned()
            }));
        }
    }
    found.retain(|text| !UNHEARD.iter().any(|(unheard, _)| text.starts_with(unheard)));
    // Commands that Redis 7.4 lacks are not drawn. Their errors are those that only golden scripts with a `# since:` line show.
    let scripts =
        scripts().into_iter().map(|path| fs::read_to_string(path).expect("scripts are text"));
    let (newer, older): (Vec<_>, Vec<_>) = scripts.partition(|script| script.contains("# since:"));
    let (newer, older) = (newer.concat(), older.concat());
    found.retain(|text| older.contains(text) || !newer.contains(text));
    found.remove("ERR ");
    assert!(found.len() > 50, "the source has its error texts elsewhere");
    found
}
