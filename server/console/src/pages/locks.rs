//! The page of locks, queues and consumer groups. Keys that clients are waiting for are found
//! directly. All others are found by a scan, because the node keeps no index of them. The scan
//! groups similar keys, so that many sessions or chat histories cannot hide a few locks or queues.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};

use super::action::Kind;
use super::search::{Scan, Search, has_wildcards, key_link, key_url};
use crate::failure::Result;
use crate::key_groups::{Group, Grouping, Groups};
use crate::layout::{Page, empty, section, staleness, table};
use crate::page_request::{DataConnection, NodeConnection, PageRequest};
use crate::resp::Value;
use crate::text::{UNKNOWN, binary, count, duration, escape, shortened, url};

const PAGE: Page =
    Page { tab: "/locks", title: "Locks and queues", refresh: Some(Duration::from_secs(2)) };
/// The most keys of each kind that are taken from the scan.
const SHOWN_KEYS_MAX: usize = 50;
/// How many keys are shown of a group that is too large to show in full.
const EXAMPLES_MAX: usize = 3;
/// The most keys with waiters or pending jobs that the first page adds.
const AWAITED_KEYS_MAX: usize = 50;
/// The most consumer groups that are shown for one stream.
const GROUPS_MAX: usize = 20;
/// How much of a lock's value is read.
const HOLDER_LAST_BYTE: &[u8] = b"63";

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(search): Query<Search>,
) -> Response {
    let reader = request.open(None, search.db).await;
    let form = search.form(Scan::LocksAndQueues, reader.as_ref().ok());
    let content = async { content(&request, reader?, &search).await }.await;
    // A search starts from the beginning each time, which is too expensive to repeat.
    Page { refresh: PAGE.refresh.filter(|_| !search.is_filtered()), ..PAGE }
        .render(&request, &form, content)
}

/// The rules of `QUEUE SET` for one database. It has none if the user may not list them.
pub(super) struct QueueRules {
    rules: Vec<Value>,
    is_shard: bool,
}

impl QueueRules {
    pub(super) async fn read(node: &mut NodeConnection, db: u16) -> Self {
        let all = node.call(&[b"QUEUE", b"LIST"]).await.unwrap_or(Value::Nil);
        let rules = all.items().iter().filter(|it| it.field("db").number() == Some(db.into()));
        Self { rules: rules.cloned().collect(), is_shard: node.is_shard }
    }

    /// If the list `key` holds dead jobs, returns the escaped name of their queue. The name is empty
    /// if several queues share the list, because a job does not record where it came from. It is
    /// `fallback` if the name of the list fits two queues.
    pub(super) fn queue_of_dead_jobs(&self, key: &[u8], fallback: &str) -> Option<String> {
        let rules = self
            .rules
            .iter()
            .filter(|it| matches!(it.field("deadletter"), Value::Text(list, _) if list == key));
        match rules.map(|rule| rule.field("pattern").bytes()).collect::<Vec<_>>()[..] {
            [] => key.strip_suffix(b":dead").map(|queue| {
                if self.is_shard && may_have_added_tag(queue) {
                    fallback.into()
                } else {
                    escape(queue)
                }
            }),
            [queue] if !has_wildcards(queue) => Some(escape(queue)),
            _ => Some(String::new()),
        }
    }
}

/// On a shard, `{jobs}:dead` is the dead-letter list of both `jobs` and `{jobs}`. A queue whose name
/// has a `}` but no hash tag gets a tag in front of its name.
fn may_have_added_tag(name: &[u8]) -> bool {
    let mut parts = name.split(|byte| *byte == b'}');
    name.starts_with(b"{") && (name.ends_with(b"}") || parts.nth(2).is_some())
}

/// The table rows of the page.
#[derive(Default)]
struct Rows {
    locks: Vec<Markup>,
    queues: Vec<Markup>,
    groups: Vec<Markup>,
}

async fn content(
    request: &PageRequest,
    mut reader: DataConnection,
    search: &Search,
) -> Result<Markup> {
    let node = &mut reader.node;
    node.avoid_touching_keys().await;
    let (mut keys, groups, footer, is_partial) = if search.is_filtered() {
        let found = search.run(node, Scan::LocksAndQueues).await?;
        let pager = search.pager(Scan::LocksAndQueues, &found);
        (found.keys, Groups::default(), pager, found.next != 0)
    } else {
        let scan = request.scan(node, search.db, Grouping::LocksAndQueues).await?;
        let awaited =
            node.call(&[b"INSPECT", b"AWAITED", AWAITED_KEYS_MAX.to_string().as_bytes()]).await?;
        let note = html! {
            (scan.note())
            @if awaited.items().len() == AWAITED_KEYS_MAX {
                p.muted { "More keys may have waiters or pending jobs. Search for them by pattern." }
            }
        };
        (awaited.items().to_vec(), scan.groups, note, scan.progress.is_some())
    };
    let mut examples = Vec::new();
    let [more_locks, more_lists, more_streams, more_others] = ["lock", "list", "stream", "other"]
        .map(|kind| select_keys(groups.of_kind(kind).collect(), &mut keys, &mut examples));
    keys.sort_by(|one, other| one.bytes().cmp(other.bytes()));
    keys.extend(examples);
    let rows = Rows::read(node, search.db, &keys).await?;
    let list = |headings: &[&str], rows: &[Markup], more: &[&Group], title: &str, advice: &str| {
        Ok(html! {
            @match rows {
                [] if is_partial => (empty(title, "Not all keys have been examined yet.")),
                [] => (empty(title, advice)),
                _ => (table(headings, &html! { @for row in rows { (row) } })),
            }
            (large_groups(search, more))
        })
    };
    let locks =
        ["Lock", "Holder", ">Fencing token", ">Time left", ">Waiters", "Next in line", ">Actions"];
    let queues = ["Queue", ">Depth", ">Waiting workers", ">Pending jobs", ">Dead jobs"];
    let groups = ["Stream", "Group", ">Depth", ">Consumers", ">Waiting workers", ">Pending jobs"];
    Ok(html! {
        (staleness(&reader))
        (section("Locks", "Keys taken with BSETNX, or with SET NX and a TTL", list(
            &locks, &rows.locks, &more_locks, "No locks", "A lock appears here while a client holds it.",
        )))
        (section("Queues", "Lists, and missing keys that clients are waiting for", list(
            &queues, &rows.queues, &more_lists, "No queues", "A queue appears here when it has jobs or workers.",
        )))
        (section("Consumer groups", "Up to 20 for each stream. Waiting workers are counted for the whole stream", list(
            &groups, &rows.groups, &more_streams, "No consumer groups", "Create one with XGROUP CREATE.",
        )))
        (large_groups(search, &more_others))
        (footer)
    })
}

/// Adds all keys of the smallest groups to `keys`, and a few keys of the others to `examples`.
/// Returns those other groups.
fn select_keys<'a>(
    mut groups: Vec<&'a Group>,
    keys: &mut Vec<Value>,
    examples: &mut Vec<Value>,
) -> Vec<&'a Group> {
    let mut room = SHOWN_KEYS_MAX;
    groups.sort_by_key(|group| group.keys);
    groups.retain(|group| {
        let is_complete = group.keys <= group.largest.len().min(room) as u64;
        let names = group.largest.iter().map(|(name, _)| name.clone());
        let names = names.take(if is_complete { room } else { room.min(EXAMPLES_MAX) });
        room -= names.len();
        if is_complete { &mut *keys } else { &mut *examples }.extend(names);
        !is_complete
    });
    groups
}

/// Links to the full list of each group.
fn large_groups(search: &Search, groups: &[&Group]) -> Markup {
    let mut totals: BTreeMap<&[u8], u64> = BTreeMap::new();
    groups.iter().for_each(|group| *totals.entry(&group.prefix).or_default() += group.keys);
    html! {
        p.note.switcher hidden[totals.is_empty()] {
            "Shown only in part:"
            @for (prefix, keys) in totals {
                " " a href=(search.list_url(Scan::LocksAndQueues, prefix)) { (binary(prefix)) "* (" (count(keys)) ")" }
            }
        }
    }
}

impl Rows {
    async fn read(node: &mut NodeConnection, db: u16, keys: &[Value]) -> Result<Self> {
        let mut usages: Vec<(&Value, Value)> = Vec::new();
        for key in keys {
            if usages.iter().all(|(known, _)| *known != key) {
                usages.push((key, node.call(&[b"INSPECT", b"KEY", key.bytes()]).await?));
            }
        }
        // A lock that was released since the scan is missing too, but nothing refers to it.
        usages.retain(|(_, usage)| {
            usage.field("type").bytes() != b"none"
                || ["waiters", "pending"].map(|it| usage.field(it).number()) != [Some(0); 2]
        });
        let (mut rows, rules) = (Self::default(), QueueRules::read(node, db).await);
        for (key, usage) in &usages {
            // A dead-letter list appears in the row of its queue. If it matches its own rule, it may
            // be its own dead-letter list.
            if usages.iter().any(|(queue, it)| queue != key && it.field("deadletter") == *key) {
                continue;
            }
            // An empty queue without workers has no row.
            if usage.field("type").bytes() == b"list"
                && rules.queue_of_dead_jobs(key.bytes(), "").is_some()
                && let Ok(Value::Int(dead)) = node.call(&[b"LLEN", key.bytes()]).await
            {
                rows.queues.push(html! { tr {
                    th.key scope="row" { (key_link(db, key)) }
                    (number(&Value::Nil)) (number(usage.field("waiters"))) (number(usage.field("pending")))
                    td.number { a.bad href=(key_url(db, key.bytes())) { (count(dead as u64)) } }
                } });
            } else {
                rows.add(node, db, key, usage).await;
            }
        }
        Ok(rows)
    }

    /// Adds the rows for one key. `usage` is its reply to `INSPECT KEY`. A value is shown as unknown
    /// if its command fails, because the user may lack the command or the key may have changed.
    async fn add(&mut self, node: &mut NodeConnection, db: u16, key: &Value, usage: &Value) {
        let name = html! { th.key scope="row" { (key_link(db, key)) } };
        let (kind, waiters) = (usage.field("type").text(), number(usage.field("waiters")));
        let (db, escaped) = (db.to_string(), escape(key.bytes()));
        match &*kind {
            "string" => {
                let holder = node.call(&[b"GETRANGE", key.bytes(), b"0", HOLDER_LAST_BYTE]).await;
                let time_left = usage.field("ttl").number().map(duration);
                let may_release = Kind::Release.is_allowed(node, key.bytes()).await;
                self.locks.push(html! { tr {
                    (name)
                    td.key { @if let Ok(it) = holder { (binary(it.bytes())) } @else { (UNKNOWN) } }
                    td.number { @if let Some(it) = usage.field("token").number() { (it) } @else { (UNKNOWN) } }
                    td.number { (time_left.as_deref().unwrap_or("No expiry")) }
                    (waiters)
                    td.key { (line(usage)) }
                    td.number { @if may_release { (Kind::Release.link(key.bytes(), &[("db", &db), ("name", &escaped)])) } }
                } });
            }
            "list" | "none" => {
                let depth = node.call(&[b"LLEN", key.bytes()]).await;
                let dead_letter = usage.field("deadletter");
                let dead = match dead_letter {
                    Value::Nil => None,
                    list => {
                        node.call(&[b"LLEN", list.bytes()]).await.ok().and_then(|it| it.number())
                    }
                };
                let dead_jobs = url(
                    "/key",
                    &[("db", &db), ("name", &escape(dead_letter.bytes())), ("queue", &escaped)],
                );
                self.queues.push(html! { tr {
                    (name)
                    @match &depth {
                        Ok(depth) => (number(depth)),
                        Err(failure) => td.number.muted title=(failure) { (failure.title()) },
                    }
                    (waiters) (number(usage.field("pending")))
                    td.number {
                        @match dead {
                            None => (UNKNOWN),
                            Some(0) => "0",
                            Some(dead) => a.bad href=(dead_jobs) { (count(dead)) },
                        }
                    }
                } });
            }
            "stream" => {
                let groups = node.call(&[b"XINFO", b"GROUPS", key.bytes()]).await;
                if let Err(failure) = &groups {
                    self.groups.push(html! { tr {
                        (name) td.muted colspan="5" title=(failure) { (failure.title()) }
                    } });
                }
                for group in groups.iter().flat_map(Value::items).take(GROUPS_MAX) {
                    self.groups.push(html! { tr {
                        (name)
                        td.key { (shortened(group.field("name"), 100)) }
                        (number(group.field("lag"))) (number(group.field("consumers")))
                        (waiters) (number(group.field("pending")))
                    } });
                }
            }
            _ => {}
        }
    }
}

/// Lists the first waiters of a lock.
fn line(usage: &Value) -> Markup {
    let listed = usage.field("line").items();
    let more = usage.field("waiters").number().unwrap_or(0).saturating_sub(listed.len() as u64);
    html! {
        ol.line { @for value in listed { li { (binary(value.bytes())) } } }
        @if !listed.is_empty() && more > 0 { span.muted { "and " (count(more)) " more" } }
    }
}

fn number(value: &Value) -> Markup {
    html! { td.number { @if let Some(number) = value.number() { (count(number)) } @else { (UNKNOWN) } } }
}
