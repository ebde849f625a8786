//! Rejects product code that decides by the wording of an error, which anyone may improve. Such code
//! must compare a `Code`, a whole `ReplyError` constant or a field, or ask for the state instead.
//!
//! The check reads text, not types. It finds searches for an error code or for a phrase, and searches
//! in a variable whose name suggests an error.

use std::fs;

use regex_automata::dfa::regex::Regex;

use crate::{any_pattern, root, rust_files};

const PRODUCT: [&str; 10] = [
    "core/base/src",
    "core/lua/src",
    "core/src",
    "replication/src",
    "server/cli/src",
    "server/console/src",
    "server/ops/src",
    "server/src",
    "server/status/src",
    "server/tools/src",
];

const FROM_REDIS: &str = "Redis defines this text, and it has no code of its own";
const HIDES_ARGUMENTS: &str =
    "removes the arguments that Redis's text for an unknown command repeats";

/// `(file, part of the line, reason)`. An empty file name stands for all files.
const EXCEPTIONS: &[(&str, &str, &str)] = &[
    ("", r#"trim_prefix("ERR ")"#, "removes the generic code before the message is shown"),
    ("", r#"" (os error""#, "shortens an error of the operating system before it is shown"),
    ("core/src/types/json/node.rs", "recursion limit", "serde_json has only a text for this error"),
    ("server/console/src/failure.rs", "ERR unknown command", FROM_REDIS),
    ("server/console/src/page_request.rs", "ERR max number", FROM_REDIS),
    ("server/console/src/page_request.rs", "AUTH_RENAMED", HIDES_ARGUMENTS),
    ("server/ops/src/import/target.rs", ", with args", HIDES_ARGUMENTS),
    ("server/src/os/tls/pem.rs", "BEGIN ", "a PEM header, not an error"),
    ("server/tools/src/bucket/http.rs", "certificate", "the TLS library has only a text here"),
    ("server/tools/src/client/mod.rs", "failed to lookup", "shortens an error of the resolver"),
    ("server/tools/src/client/mod.rs", "ERR AUTH <password>", FROM_REDIS),
    (
        "server/tools/src/offline/migrate/old_program.rs",
        "line",
        "shortens a report of version 0.1.0",
    ),
    ("server/tools/src/redis_cli/keyspace.rs", "ERR no such key", FROM_REDIS),
    ("server/tools/src/transfer/psync.rs", "not an integer", "the reply of another server"),
    ("server/tools/src/transfer/source.rs", ", with args", HIDES_ARGUMENTS),
];

/// The starts of errors that the Python client compares, as `(code that redis-py removes, phrase)`.
/// A script can return any code, and the reply to a repeated ONCE may be a script's recorded error,
/// so the code alone could make the client repeat a write. The last phrase has no code of its own.
const PYTHON_PHRASES: [(&str, &str); 4] = [
    ("", "CANCELLED the ONCE request"),
    ("", "NOREPLY the ONCE request"),
    ("OOM ", "this node"),
    ("ERR ", "with shards, ONCE without a command"),
];

fn comparisons() -> Regex {
    const SEARCH: &str =
        r"\.((starts|ends)_with|contains|(strip|trim)_(pre|suf)fix|r?split(_once)?|find)\(\s*&?";
    const CALLS: &str = r"(\s*\.[a-z_]+\(\))*";
    any_pattern(&[
        &format!(r#"{SEARCH}b?"({})""#, codes().join("|")),
        &format!(r#"{SEARCH}b?"[^"\n]*[A-Za-z] [^"\n]*""#),
        &format!(r#"{SEARCH}b?" \(os error"#),
        &format!(r#"(error|reason|message){CALLS}\s*{SEARCH}(b?"[^"\n]*[A-Za-z]|[A-Z][A-Z])"#),
        &format!(r#"(text|reply){CALLS}\s*\.contains\((b?"[A-Za-z]|[A-Z][A-Z])"#),
        &format!(r#"(error|reason|message){CALLS} [=!]= (b?"[A-Za-z]|[A-Z_]+\.text\(\))"#),
        r"(reason|message) [=!]= [A-Z][A-Z]",
        r"text\.starts_with\([A-Z][A-Z]",
    ])
}

/// Returns the first words of Steadfast's errors.
fn codes() -> Vec<String> {
    let text = fs::read_to_string(root().join("core/src/base/error.rs")).expect("the file exists");
    let word = |line: &str| Some(line.split_once(" = b\"")?.1.strip_suffix("\";")?.to_owned());
    text.lines().filter_map(word).filter(|word| !word.contains(' ')).collect()
}

/// Returns the number and the text of each line of `code` that compares wording.
fn offending_lines<'a>(pattern: &Regex, code: &'a str) -> Vec<(usize, &'a str)> {
    let lines = pattern.find_iter(code).map(|found| code[..found.end()].lines().count());
    let lines = lines.filter_map(|number| Some((number, code.lines().nth(number - 1)?.trim())));
    lines.filter(|(_, line)| !line.starts_with("//")).collect()
}

/// Returns the path and the code of each file of the product, without the tests.
fn product_code() -> Vec<(String, String)> {
    let files = rust_files().into_iter().filter_map(|(path, text)| {
        let path = path.strip_prefix(root()).ok()?;
        let is_test = path.ends_with("tests.rs") || path.iter().any(|part| part == "tests");
        let code = text.split("#[cfg(test)]\nmod tests {").next()?;
        (!is_test && PRODUCT.iter().any(|directory| path.starts_with(directory)))
            .then(|| (path.display().to_string(), code.to_owned()))
    });
    files.collect()
}

#[test]
fn no_decision_depends_on_the_wording_of_an_error() {
    let (pattern, mut problems, mut unused) = (comparisons(), Vec::new(), EXCEPTIONS.to_vec());
    for (path, code) in product_code() {
        for (number, line) in offending_lines(&pattern, &code) {
            let applies = |(file, part, _): &(&str, &str, &str)| {
                (file.is_empty() || *file == path) && line.contains(part)
            };
            unused.retain(|exception| !applies(exception));
            if !EXCEPTIONS.iter().any(applies) {
                problems.push(format!("{path}:{number}: {line}"));
            }
        }
    }
    problems
        .extend(unused.iter().map(|(file, part, _)| format!("unused exception: {file} {part}")));
    assert!(problems.is_empty(), "compare a code or a field instead:\n{}", problems.join("\n"));
}

#[test]
fn comparisons_of_wording_are_found() {
    let pattern = comparisons();
    for code in [
        r#"if line.starts_with(b"TRYAGAIN") {"#,
        r#"if line.starts_with("OOM ") {"#,
        r#"line.split("; nothing was applied")"#,
        r#"plan.error.contains("eviction")"#,
        "error\n    .text()\n    .starts_with(NOT_SERVED)",
        r#"text.contains("unknown")"#,
        "error == TOO_LARGE.text()",
        "reason == NO_QUORUM",
    ] {
        assert_eq!(offending_lines(&pattern, code).len(), 1, "{code}");
    }
    for code in [
        "error.code() == Some(Code::TryAgain)",
        "error == TOO_LARGE",
        "reason == FenceReason::Removed",
        r#"name.strip_prefix("snapshot-")"#,
        r#"// error.contains("eviction")"#,
    ] {
        assert_eq!(offending_lines(&pattern, code), [], "{code}");
    }
}

#[test]
fn phrases_of_the_python_client_stay_in_the_errors() {
    let path = root().join("server/python-client/steadfast/_errors.py");
    let (python, product) = (fs::read_to_string(path).expect("the file exists"), product_code());
    for (code, phrase) in PYTHON_PHRASES {
        assert!(python.contains(&format!("startswith(\"{phrase}\")")), "unused phrase: {phrase}");
        let literal = format!("\"{code}{phrase}");
        assert!(
            product.iter().any(|(_, text)| text.contains(&literal)),
            "no error starts {literal}"
        );
    }
}
