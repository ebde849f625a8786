//! Searches the keys in short steps with a pause after each, so that other clients never wait long.
//! One page examines a limited number of keys, however many the database has.

use std::time::Duration;

use maud::{Markup, html};
use serde::Deserialize;
use tokio::time::Instant;

use crate::failure::Result;
use crate::key_groups::{STEP_KEYS, pause_after_step};
use crate::page_request::{DataConnection, NodeConnection};
use crate::resp::Value;
use crate::text::{self, count, escape, unescape, unescape_pattern, url};

/// A page ends once it has this many keys. Its last step may add more.
const PAGE_KEYS: u64 = 50;
/// A page also ends after examining this many keys, or after this time.
const EXAMINED_KEYS_MAX: u64 = 500_000;
const PAGE_TIME: Duration = Duration::from_secs(2);
/// The name that TYPE reports for a JSON document.
pub(super) const JSON_TYPE: &str = "ReJSON-RL";
const TYPES: [&str; 7] = ["string", "hash", "list", "set", "zset", "stream", JSON_TYPE];
/// How much of a key's name a list shows.
const NAME_BYTES_MAX: usize = 200;

/// The parameters of a page that searches keys.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Search {
    pub(super) db: u16,
    pattern: String,
    /// The position in the tree of keys, which is shown if there is no pattern.
    pub(super) prefix: String,
    /// The type of the keys, or empty for all types.
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) cursor: u64,
}

/// The command that runs the steps of a search.
#[derive(Clone, Copy)]
pub(super) enum Scan {
    AllKeys,
    LocksAndQueues,
}

impl Scan {
    const fn path(self) -> &'static str {
        match self {
            Self::AllKeys => "/keys",
            Self::LocksAndQueues => "/locks",
        }
    }
}

/// The result of a search for one page.
pub(super) struct Found {
    pub(super) keys: Vec<Value>,
    /// The cursor of the next page, or 0 if there is none.
    pub(super) next: u64,
    examined: u64,
}

impl Search {
    pub(super) fn is_filtered(&self) -> bool {
        !self.pattern.is_empty()
    }

    /// Returns the only key that can match, if the pattern has no wildcards.
    pub(super) fn exact_key(&self) -> Option<Vec<u8>> {
        let key = self.pattern.as_bytes();
        (!key.is_empty() && !has_wildcards(key)).then(|| key.to_vec())
    }

    /// Finds the keys of one page.
    pub(super) async fn run(&self, node: &mut NodeConnection, scan: Scan) -> Result<Found> {
        let pattern = unescape_pattern(if self.is_filtered() { &self.pattern } else { "*" });
        let until = Instant::now() + PAGE_TIME;
        let mut found = Found { keys: Vec::new(), next: self.cursor, examined: 0 };
        let literal = self.literal_keys(node, scan).await;
        loop {
            // Examine as many keys as should fill the page at the rate of matches so far.
            let (matches, began) = (found.keys.len() as u64, Instant::now());
            let step =
                ((PAGE_KEYS - matches) * (found.examined + 1) / (matches + 1)).min(STEP_KEYS);
            let (cursor, count) = (found.next.to_string(), step.to_string());
            let (cursor, count) = (cursor.as_bytes(), count.as_bytes());
            let argv: &[&[u8]] = match scan {
                Scan::AllKeys if self.kind.is_empty() => {
                    &[b"SCAN", cursor, b"MATCH", &pattern, b"COUNT", count]
                }
                Scan::AllKeys => &[
                    b"SCAN",
                    cursor,
                    b"MATCH",
                    &pattern,
                    b"COUNT",
                    count,
                    b"TYPE",
                    self.kind.as_bytes(),
                ],
                Scan::LocksAndQueues => &[b"INSPECT", b"SCAN", cursor, &pattern, count],
            };
            let reply = node.call(argv).await?;
            found.next = reply.at(0).text().parse().unwrap_or(0);
            found.keys.extend_from_slice(reply.at(1).items());
            found.examined += step;
            if found.next == 0
                || found.keys.len() as u64 >= PAGE_KEYS
                || found.examined >= EXAMINED_KEYS_MAX
                || began >= until
            {
                found.keys.retain(|key| !literal.contains(key));
                found.keys.extend(literal.into_iter().filter(|_| self.cursor == 0));
                return Ok(found);
            }
            pause_after_step(began).await;
        }
    }

    /// Returns the keys whose name is the text of the pattern, such as `queue[1]`, which it does not match.
    async fn literal_keys(&self, node: &mut NodeConnection, scan: Scan) -> Vec<Value> {
        let (mut names, mut keys) =
            (vec![self.pattern.clone().into_bytes(), unescape(&self.pattern)], Vec::new());
        names.dedup();
        // A lookup for every `user:*` would count as a miss.
        names.retain(|name| name.iter().any(|byte| b"[\\".contains(byte)));
        for name in names {
            let command: &[&[u8]] = &[b"TYPE", &name];
            if !node.allows(command).await.unwrap_or(false) {
                continue;
            }
            let Ok(kind) = node.call(command).await else { continue };
            let is_listed = match kind.bytes() {
                b"none" => false,
                _ if matches!(scan, Scan::AllKeys) => true,
                b"string" => {
                    let details = node.call(&[b"INSPECT", b"KEY", &name]).await;
                    details.is_ok_and(|it| it.field("token").number().is_some())
                }
                kind => kind == b"list" || kind == b"stream",
            };
            if is_listed {
                keys.push(Value::Text(name.clone(), name.len()));
            }
        }
        keys
    }

    /// Renders the search form. It offers the databases that have keys, if `reader` knows them.
    pub(super) fn form(&self, scan: Scan, reader: Option<&DataConnection>) -> Markup {
        let info = reader.and_then(|reader| reader.info.as_ref().ok());
        let databases = info.map(|info| {
            let mut databases = info.key_counts();
            databases.entry(self.db.into()).or_insert(0);
            databases
        });
        html! {
            form.search role="search" action=(scan.path()) {
                input type="search" name="pattern" value=(self.pattern) aria-label="Key pattern"
                    placeholder="Pattern, such as user:*" spellcheck="false" autocapitalize="none";
                @if matches!(scan, Scan::AllKeys) {
                    input type="hidden" name="prefix" value=(self.prefix);
                    select name="type" aria-label="Type" {
                        option value="" { "All types" }
                        @for kind in TYPES { option value=(kind) selected[kind == self.kind] { (type_label(kind)) } }
                    }
                }
                @if let Some(databases) = databases {
                    select name="db" aria-label="Database" {
                        @for (db, keys) in databases {
                            option value=(db) selected[db == u64::from(self.db)] {
                                "db " (db) " (" (text::plural(keys, "key", "keys")) ")"
                            }
                        }
                    }
                } @else {
                    input type="number" name="db" value=(self.db) min="0" aria-label="Database" required;
                }
                button.primary { "Search" }
            }
        }
    }

    /// Returns the URL of a page with the same database and type, and these other parameters.
    pub(super) fn url(&self, scan: Scan, parameters: &[(&str, &str)]) -> String {
        let db = self.db.to_string();
        url(scan.path(), &[&[("db", &*db), ("type", &*self.kind)], parameters].concat())
    }

    /// Returns the URL of the list of keys that begin with `prefix`.
    pub(super) fn list_url(&self, scan: Scan, prefix: &[u8]) -> String {
        self.url(scan, &[("pattern", &text::prefix_pattern(prefix))])
    }

    pub(super) fn pager(&self, scan: Scan, found: &Found) -> Markup {
        let link = |cursor: u64| {
            self.url(scan, &[("pattern", &self.pattern), ("cursor", &cursor.to_string())])
        };
        let note = match found.next {
            0 => "End of the search.".to_owned(),
            _ => format!("Examined {} keys. The database has more.", count(found.examined)),
        };
        pager(
            &note,
            (self.cursor != 0).then(|| link(0)),
            (found.next != 0).then(|| link(found.next)),
        )
    }
}

/// Renders the links to the first and the next page. Renders nothing if there is only one page.
pub(super) fn pager(note: &str, first: Option<String>, next: Option<String>) -> Markup {
    html! {
        @if first.is_some() || next.is_some() {
            nav.pager aria-label="Paging" {
                span.muted { (note) }
                @if let Some(first) = first { a.button href=(first) { "First page" } }
                @if let Some(next) = next { a.button href=(next) rel="next" { "Next page" } }
            }
        }
    }
}

pub(super) fn has_wildcards(pattern: &[u8]) -> bool {
    pattern.iter().any(|byte| b"*?[\\".contains(byte))
}

pub(super) fn type_label(kind: &str) -> &str {
    if kind == JSON_TYPE { "JSON" } else { kind }
}

/// Whether the console has the whole name of a key, so that it can send commands for the key.
pub(super) fn is_complete(key: &Value) -> bool {
    key.bytes().len() == key.length()
}

/// Returns the URL of the page that shows a key's value.
pub(super) fn key_url(db: u16, key: &[u8]) -> String {
    url("/key", &[("db", &db.to_string()), ("name", &escape(key))])
}

/// Shows the name of a key as a link to its value.
pub(super) fn key_link(db: u16, key: &Value) -> Markup {
    let name = text::shortened(key, NAME_BYTES_MAX);
    html! {
        @if is_complete(key) {
            a href=(key_url(db, key.bytes())) {
                @if key.length() == 0 { em { "empty name" } } @else { (name) }
            }
        } @else {
            (name)
        }
    }
}
