//! Command summaries and `HELP` replies must be our own writing, not copies of Redis's.

use std::collections::BTreeSet;

use steadfast_core::base::reply::Reply;

use crate::harness::Client;
use crate::reference::Server;

/// Shorter sentences can be equal by coincidence.
const WORDS_MIN: usize = 7;
const CONTAINERS: [&str; 16] = [
    "ACL", "CLIENT", "CLUSTER", "COMMAND", "CONFIG", "DEBUG", "FUNCTION", "LATENCY", "MEMORY",
    "MODULE", "OBJECT", "PUBSUB", "SCRIPT", "SLOWLOG", "XGROUP", "XINFO",
];

/// Appends the strings in a reply to `text`. Consecutive indented lines, which `HELP` uses for
/// descriptions, are joined. The unindented lines of `HELP` show syntax, and are left out.
fn collect(reply: &Reply<'_>, text: &mut String) {
    match reply {
        Reply::Array(items) => items.iter().for_each(|item| collect(item, text)),
        Reply::Status(line) if line.starts_with(b" ") => *text += &String::from_utf8_lossy(line),
        Reply::Bulk(string) => text.extend(["\n", &String::from_utf8_lossy(string), "\n"]),
        _ => text.push('\n'),
    }
}

/// Returns the long sentences of a server's built-in documentation, in lower case.
fn sentences(connect: &dyn Fn() -> Client) -> BTreeSet<String> {
    let (mut client, mut text) = (connect(), String::new());
    let help = CONTAINERS.into_iter().map(|name| [name, "HELP"]);
    for command in help.chain([["COMMAND", "DOCS"], ["MEMORY", "DOCTOR"], ["LATENCY", "DOCTOR"]]) {
        collect(&client.call(&command).expect("the server replies"), &mut text);
    }
    let text = text.to_lowercase();
    let sentences = text.split(['.', '\n']).map(|it| it.split_whitespace().collect::<Vec<_>>());
    sentences.filter(|words| words.len() >= WORDS_MIN).map(|words| words.join(" ")).collect()
}

#[test]
#[ignore = "needs a real Redis"]
fn no_help_sentence_is_copied_from_redis() {
    let [steadfast, redis] = [Server::Node, Server::Redis].map(|server| server.run("", sentences));
    assert!(steadfast.len() > 300 && redis.len() > 300, "{} {}", steadfast.len(), redis.len());
    let copied: Vec<_> = steadfast.intersection(&redis).collect();
    assert!(copied.is_empty(), "{copied:#?}");
}
