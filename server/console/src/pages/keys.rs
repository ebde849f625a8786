//! The Keys page: a search by pattern, with the type, size and TTL of each key.

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};

use super::search::{Scan, Search, is_complete, key_link};
use crate::failure::{Failure, Result};
use crate::layout::{Page, empty, staleness, table};
use crate::page_request::{DataConnection, NodeConnection, PageRequest};
use crate::resp::Value;
use crate::text::{self, UNKNOWN};

const PAGE: Page = Page { tab: "/keys", title: "Keys", refresh: None };
/// The most keys that one request examines.
const EXAMINED_KEYS_MAX: u64 = 50_000;

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(search): Query<Search>,
) -> Response {
    let reader = request.open(None, search.db).await;
    let form = search.form(PAGE.tab, reader.as_ref().ok());
    let content = async { content(reader?, &search).await }.await;
    PAGE.render(&request, &form, content)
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

async fn content(mut reader: DataConnection, search: &Search) -> Result<Markup> {
    let (mut keys, pager, has_more) = if let Some(key) = search.exact_key() {
        let length = key.len();
        (vec![Value::Text(key, length)], html! {}, false)
    } else {
        let found = search.run(&mut reader.node, Scan::AllKeys, EXAMINED_KEYS_MAX).await?;
        let pager = search.pager(PAGE.tab, &found);
        (found.keys, pager, found.next != 0)
    };
    keys.sort_by(|one, other| one.bytes().cmp(other.bytes()));
    let mut rows = Vec::new();
    for key in keys {
        let summary = if is_complete(&key) {
            KeySummary::read(&mut reader.node, key.bytes()).await
        } else {
            Err(Failure::TooLarge)
        };
        let cells = match summary {
            Ok(summary) if summary.kind == "none" => continue,
            Ok(summary) => html! {
                td { span.tag { (summary.kind) } }
                td.number { (summary.size()) }
                td.number { (summary.ttl) }
            },
            Err(failure @ (Failure::Reply(_) | Failure::TooLarge)) => {
                html! { td.muted colspan="3" title=(failure) { (failure.title()) } }
            }
            Err(failure) => return Err(failure),
        };
        rows.push(html! { tr { th.key scope="row" { (key_link(search.db, &key)) } (cells) } });
    }
    Ok(html! {
        (staleness(&reader))
        .card {
            @if !rows.is_empty() {
                (table(&["Key", "Type", ">Size", ">TTL"], &html! { @for row in rows { (row) } }))
            } @else if has_more {
                (empty("No match so far", "Continue the search on the next page."))
            } @else if search.is_filtered() || search.cursor != 0 {
                (empty("No matching keys", "A pattern must match the whole name, as in *user*. \\xNN is one byte."))
            } @else {
                (empty("This database is empty", "Keys appear here when a client writes them."))
            }
        }
        (pager)
    })
}
