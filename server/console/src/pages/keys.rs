//! The Keys page: a tree of prefixes with their memory, or a search by pattern.

use std::cmp::Reverse;
use std::time::Duration;

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};

use super::search::{Scan, Search, is_complete, key_link, type_label};
use super::usage;
use crate::failure::{Failure, Result};
use crate::key_groups::{Group, Grouping, ScanResult};
use crate::layout::{Page, empty, section, staleness, table};
use crate::page_request::{NodeConnection, PageRequest};
use crate::resp::Value;
use crate::text::{self, UNKNOWN, binary, count, escape, plural, unescape};

const PAGE: Page = Page { tab: "/keys", title: "Keys", refresh: None };
/// How soon the browser asks again while a scan is incomplete.
const SCAN_REFRESH: Duration = Duration::from_millis(100);

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(search): Query<Search>,
) -> Response {
    let reader = request.open(None, search.db).await;
    let (form, mut page) = (search.form(Scan::AllKeys, reader.as_ref().ok()), PAGE);
    let content = async {
        let mut reader = reader?;
        let content = if search.is_filtered() {
            matches(&mut reader.node, &search).await?
        } else {
            let grouping =
                Grouping::Prefixes { parent: unescape(&search.prefix), kind: search.kind.clone() };
            match request.scan(&mut reader.node, search.db, grouping).await {
                // INSPECT is an administrative command, but a list needs only SCAN.
                Err(failure) if failure.is_denied() => matches(&mut reader.node, &search).await?,
                scan => {
                    let scan = scan?;
                    page.refresh = scan.progress.map(|_| SCAN_REFRESH);
                    let is_root = search.prefix.is_empty()
                        && search.kind.is_empty()
                        && scan.progress.is_none();
                    let usage = if is_root { usage::read(&request).await.ok() } else { None };
                    html! {
                        (tree(&mut reader.node, &search, &scan).await?)
                        @if let Some(usage) = usage { (usage::render(&request, &search, &usage)) }
                    }
                }
            }
        };
        Ok(html! { (staleness(&reader)) (content) })
    };
    let content = content.await;
    page.render(&request, &form, content)
}

/// The properties that every key has.
pub(super) struct KeySummary {
    /// The reply to `TYPE`, which is `none` for a missing key.
    pub(super) kind: String,
    /// The memory that the key uses, if the user may ask for it.
    pub(super) bytes: Option<u64>,
    /// The time until the key expires, as text.
    pub(super) ttl: String,
}

impl KeySummary {
    pub(super) async fn read(node: &mut NodeConnection, key: &[u8]) -> Result<Self> {
        let kind = node.call(&[b"TYPE", key]).await?.text().into_owned();
        let bytes = node.call(&[b"MEMORY", b"USAGE", key]).await.ok().and_then(|it| it.number());
        let ttl = match node.call(&[b"PTTL", key]).await {
            Ok(Value::Int(-1)) => "No expiry".to_owned(),
            Ok(Value::Int(left @ 0..)) => text::duration(left as u64),
            _ => UNKNOWN.to_owned(),
        };
        Ok(Self { kind, bytes, ttl })
    }

    pub(super) fn size(&self) -> String {
        self.bytes.map_or_else(|| UNKNOWN.to_owned(), text::bytes)
    }
}

/// Shows one level of the tree: the prefixes below `search.prefix`, and its largest keys.
async fn tree(node: &mut NodeConnection, search: &Search, scan: &ScanResult) -> Result<Markup> {
    let (parent, (keys, bytes)) = (unescape(&search.prefix), scan.groups.total());
    let link = |prefix: &[u8]| search.url(Scan::AllKeys, &[("prefix", &escape(prefix))]);
    let mut prefixes: Vec<&Group> = scan.groups.of_kind("prefix").collect();
    prefixes.sort_by_key(|group| Reverse(group.bytes));
    let (direct, other) = (scan.groups.of_kind("keys").next(), scan.groups.of_kind("other").next());
    let largest: Vec<Value> =
        direct.iter().flat_map(|it| &it.largest).map(|it| it.0.clone()).collect();
    let largest_table = key_table(node, search, &largest).await?;
    let rows = html! {
        @for group in prefixes.iter().copied().chain(direct).chain(other) {
            tr {
                th.key scope="row" {
                    @match (&*group.kind, &group.largest[..]) {
                        ("keys", _) => span.muted { "Keys at this level" },
                        ("other", _) => span.muted { "Other prefixes" },
                        (_, [(key, _)]) if group.keys == 1 && other.is_none() => (key_link(search.db, key)),
                        _ => a href=(link(&group.prefix)) { (binary(&group.prefix)) "…" },
                    }
                }
                td.number { (count(group.keys)) }
                td.number { (text::bytes(group.bytes)) }
                td.share { progress value=(group.bytes) max=(bytes) aria-label="Share of the memory" {} }
            }
        }
    };
    let parts: Vec<&[u8]> = parent.split_inclusive(|byte| *byte == b':').take(20).collect();
    let note =
        if other.is_some() { "With so many prefixes, the counts are lower bounds" } else { "" };
    Ok(html! {
        nav.pager aria-label="Prefix" {
            a href=(link(b"")) { "db " (search.db) }
            @for (index, part) in parts.iter().enumerate() {
                " › " a href=(link(&parts[..=index].concat())) { (binary(part)) }
            }
            span #total .muted { (plural(keys, "key", "keys")) ", " (text::bytes(bytes)) }
            a.button href=(search.list_url(Scan::AllKeys, &parent)) { "List all" }
        }
        (scan.note())
        @if !prefixes.is_empty() {
            (section("Prefixes", note, Ok(table(&["Prefix", ">Keys", ">Memory", "Share"], &rows))))
        }
        @if let Some((group, table)) = direct.zip(largest_table) {
            @let note = format!("The largest {} of {}", largest.len(), count(group.keys));
            (section("Keys", if group.keys > largest.len() as u64 { &note } else { "" }, Ok(table)))
        }
        @if keys == 0 && scan.progress.is_none() {
            .card { (empty("No keys", "Keys appear here when a client writes them.")) }
        }
    })
}

async fn matches(node: &mut NodeConnection, search: &Search) -> Result<Markup> {
    let (mut keys, pager, has_more) = if let Some(key) = search.exact_key() {
        let length = key.len();
        (vec![Value::Text(key, length)], html! {}, false)
    } else {
        let found = search.run(node, Scan::AllKeys).await?;
        let pager = search.pager(Scan::AllKeys, &found);
        (found.keys, pager, found.next != 0)
    };
    keys.sort_by(|one, other| one.bytes().cmp(other.bytes()));
    let table = key_table(node, search, &keys).await?;
    Ok(html! {
        .card {
            @if let Some(table) = table {
                (table)
            } @else if has_more {
                (empty("No match so far", "Continue the search on the next page."))
            } @else {
                (empty("No matching keys", "A pattern must match the whole name, as in *user*. \\xNN is one byte."))
            }
        }
        (pager)
    })
}

/// Shows the type, size and TTL of each key. Returns `None` if none of the keys exists.
async fn key_table(
    node: &mut NodeConnection,
    search: &Search,
    keys: &[Value],
) -> Result<Option<Markup>> {
    let mut rows = Vec::new();
    for key in keys {
        let summary = if is_complete(key) {
            KeySummary::read(node, key.bytes()).await
        } else {
            Err(Failure::TooLarge)
        };
        let cells = match summary {
            Ok(summary) if summary.kind == "none" => continue,
            Ok(summary) if !search.kind.is_empty() && summary.kind != search.kind => continue,
            Ok(summary) => html! {
                td { span.tag { (type_label(&summary.kind)) } }
                td.number { (summary.size()) }
                td.number { (summary.ttl) }
            },
            Err(failure @ (Failure::Reply(_) | Failure::TooLarge)) => {
                html! { td.muted colspan="3" title=(failure) { (failure.title()) } }
            }
            Err(failure) => return Err(failure),
        };
        rows.push(html! { tr { th.key scope="row" { (key_link(search.db, key)) } (cells) } });
    }
    let headings = ["Key", "Type", ">Size", ">TTL"];
    Ok((!rows.is_empty()).then(|| table(&headings, &html! { @for row in rows { (row) } })))
}
