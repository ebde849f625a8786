//! The page of locks, queues and consumer groups. Keys that clients are waiting for are found
//! directly. All others are found by a search, because the node keeps no index of them.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};

use super::search::{Scan, Search, key_link, key_url};
use crate::failure::Result;
use crate::layout::{Page, empty, section, staleness, table};
use crate::page_request::{DataConnection, NodeConnection, PageRequest};
use crate::resp::Value;
use crate::text::{UNKNOWN, binary, count, duration, shortened};

const PAGE: Page =
    Page { tab: "/locks", title: "Locks and queues", refresh: Some(Duration::from_secs(2)) };
/// The most keys that one refresh examines.
const EXAMINED_KEYS_MAX: u64 = 20_000;
/// The most keys with waiters or pending jobs that the first page adds.
const AWAITED_KEYS_MAX: &[u8] = b"50";
/// The most consumer groups that are shown for one stream.
const GROUPS_MAX: usize = 20;
/// How much of a lock's value is read.
const HOLDER_LAST_BYTE: &[u8] = b"63";

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(search): Query<Search>,
) -> Response {
    let reader = request.open(None, search.db).await;
    let form = search.form(PAGE.tab, reader.as_ref().ok());
    let content = async { content(reader?, &search).await }.await;
    PAGE.render(&request, &form, content)
}

/// The table rows of the page.
#[derive(Default)]
struct Rows {
    locks: Vec<Markup>,
    queues: Vec<Markup>,
    groups: Vec<Markup>,
}

async fn content(mut reader: DataConnection, search: &Search) -> Result<Markup> {
    let node = &mut reader.node;
    node.avoid_touching_keys().await;
    let mut found = search.run(node, Scan::LocksAndQueues, EXAMINED_KEYS_MAX).await?;
    let mut keys = std::mem::take(&mut found.keys);
    if search.cursor == 0 && !search.is_filtered() {
        keys.extend_from_slice(
            node.call(&[b"INSPECT", b"AWAITED", AWAITED_KEYS_MAX]).await?.items(),
        );
    }
    let mut usages = BTreeMap::new();
    for key in &keys {
        usages.insert(key.bytes(), (key, node.call(&[b"INSPECT", b"KEY", key.bytes()]).await?));
    }
    // A dead-letter list appears in the row of its queue. If it matches its own rule, it may be its
    // own dead-letter list.
    let dead_letters: Vec<&Value> = usages
        .values()
        .filter_map(|(key, usage)| Some(usage.field("deadletter")).filter(|list| list != key))
        .collect();
    let mut rows = Rows::default();
    for (key, usage) in usages.values() {
        if !dead_letters.contains(key) {
            rows.add(node, search.db, key, usage).await;
        }
    }
    let list = |headings: &[&str], rows: &[Markup], title: &str, advice: &str| {
        Ok(match rows {
            [] if found.next != 0 => empty(title, "Other pages may have some."),
            [] => empty(title, advice),
            _ => table(headings, &html! { @for row in rows { (row) } }),
        })
    };
    let locks = ["Lock", "Holder", ">Fencing token", ">Time left", ">Waiters"];
    let queues = ["Queue", ">Depth", ">Waiting workers", ">Pending jobs", ">Dead jobs"];
    let groups = ["Stream", "Group", ">Depth", ">Consumers", ">Waiting workers", ">Pending jobs"];
    Ok(html! {
        (staleness(&reader))
        (section("Locks", "Keys taken with BSETNX, or with SET NX and a TTL", list(
            &locks, &rows.locks, "No locks", "A lock appears here while a client holds it.",
        )))
        (section("Queues", "Lists, and missing keys that clients are waiting for", list(
            &queues, &rows.queues, "No queues", "A queue appears here when it has jobs or workers.",
        )))
        (section("Consumer groups", "Waiting workers are counted for the whole stream", list(
            &groups, &rows.groups, "No consumer groups", "Create one with XGROUP CREATE.",
        )))
        (search.pager(PAGE.tab, &found))
    })
}

impl Rows {
    /// Adds the rows for one key. `usage` is its reply to `INSPECT KEY`. A value is shown as unknown
    /// if its command fails, because the user may lack the command or the key may have changed.
    async fn add(&mut self, node: &mut NodeConnection, db: u16, key: &Value, usage: &Value) {
        let name = html! { th.key scope="row" { (key_link(db, key)) } };
        let (kind, waiters) = (usage.field("type").text(), number(usage.field("waiters")));
        match &*kind {
            "string" => {
                let holder = node.call(&[b"GETRANGE", key.bytes(), b"0", HOLDER_LAST_BYTE]).await;
                let time_left = usage.field("ttl").number().map(duration);
                self.locks.push(html! { tr {
                    (name)
                    td.key { @if let Ok(it) = holder { (binary(it.bytes())) } @else { (UNKNOWN) } }
                    td.number { @if let Some(it) = usage.field("token").number() { (it) } @else { (UNKNOWN) } }
                    td.number { (time_left.as_deref().unwrap_or("No expiry")) }
                    (waiters)
                } });
            }
            // A lock that was released since the search is missing too, but nothing refers to it.
            "none" if ["waiters", "pending"].map(|it| usage.field(it).number()) == [Some(0); 2] => {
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
                            Some(dead) => a.bad href=(key_url(db, dead_letter)) { (count(dead)) },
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

fn number(value: &Value) -> Markup {
    html! { td.number { @if let Some(number) = value.number() { (count(number)) } @else { (UNKNOWN) } } }
}
