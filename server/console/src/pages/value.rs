//! The page of one key. It reads a part of the value whose size is limited, and never refreshes
//! itself.

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use serde::Deserialize;

use super::keys::KeySummary;
use super::search::pager;
use crate::failure::{Failure, Result};
use crate::layout::{Page, empty, section, staleness, summary, table};
use crate::page_request::{NodeConnection, PageRequest};
use crate::resp::Value;
use crate::text::{self, binary, binary_block, count, shortened, unescape, url};

const PAGE: Page = Page { tab: "/keys", title: "Key", refresh: None };
/// How much of a string one page shows.
const STRING_BYTES: u64 = 16 << 10;
/// The name that TYPE reports for a JSON document.
const JSON_TYPE: &str = "ReJSON-RL";
const ELEMENTS_MAX: u64 = 100;
/// A page requests about this much of a collection, estimated from the average element.
const COLLECTION_BYTES: u64 = 256 << 10;
/// Redis commands return whole elements, so larger ones are not requested.
const AVERAGE_ELEMENT_BYTES_MAX: u64 = 4 << 20;
/// How much of an element is shown, and how many fields of a stream entry.
const SHOWN_BYTES_MAX: usize = 1 << 10;
const SHOWN_FIELDS_MAX: usize = 20;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyQuery {
    db: u16,
    name: String,
    /// An offset, a cursor or a stream ID, depending on the type. Empty for the first page.
    from: String,
}

/// A part of a value, and the position of the next part if there is one.
type Part = (Markup, Option<String>);

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(query): Query<KeyQuery>,
) -> Response {
    let key = unescape(&query.name);
    let back = url("/keys", &[("db", &query.db.to_string())]);
    let title = html! { p.key-name { (binary(&key)) } a.button href=(back) { "All keys" } };
    PAGE.render(&request, &title, content(&request, &query, &key).await)
}

async fn content(request: &PageRequest, query: &KeyQuery, key: &[u8]) -> Result<Markup> {
    let mut reader = request.open(None, query.db).await?;
    let (warning, node) = (staleness(&reader), &mut reader.node);
    node.avoid_touching_keys().await;
    let key_summary = KeySummary::read(node, key).await?;
    let (length_command, unit) = match key_summary.kind.as_str() {
        "string" => ("STRLEN", "Bytes"),
        JSON_TYPE => {
            return json_content(node, key, key_summary).await.map(|it| html! { (warning) (it) });
        }
        "list" => ("LLEN", "Elements"),
        "hash" => ("HLEN", "Fields"),
        "set" => ("SCARD", "Members"),
        "zset" => ("ZCARD", "Members"),
        "stream" => ("XLEN", "Entries"),
        _ => {
            let advice = "It may have expired, or a client may have deleted it.";
            return Ok(html! { (warning) .card { (empty("This key does not exist", advice)) } });
        }
    };
    let length = node.call(&[length_command.as_bytes(), key]).await?.number().unwrap_or(0);
    let part = read_part(node, key, &key_summary, length, &query.from).await;
    let next = part.as_ref().ok().and_then(|(_, next)| next.clone());
    let db = query.db.to_string();
    let link = |from: &str| url("/key", &[("db", &db), ("name", &query.name), ("from", from)]);
    let first = (!query.from.is_empty()).then(|| link(""));
    Ok(html! {
        (warning)
        (summary(&[
            ("Type", key_summary.kind.clone()),
            (unit, count(length)),
            ("Size", key_summary.size()),
            ("TTL", key_summary.ttl),
        ]))
        (section("Value", "", part.map(|(markup, _)| markup)))
        (pager("This page shows a part of the value.", first, next.map(|next| link(&next))))
    })
}

/// JSON.GET cannot return a part of a document, so a large one is not requested.
async fn json_content(
    node: &mut NodeConnection,
    key: &[u8],
    key_summary: KeySummary,
) -> Result<Markup> {
    let value = if key_summary.bytes.is_none_or(|bytes| bytes > STRING_BYTES) {
        Ok(empty(Failure::TooLarge.title(), "Read this document with JSON.GET and a path."))
    } else {
        let argv: [&[u8]; 8] =
            [b"JSON.GET", key, b"INDENT", b"  ", b"NEWLINE", b"\n", b"SPACE", b" "];
        node.call(&argv).await.map(|text| binary_block(text.bytes()))
    };
    Ok(html! {
        (summary(&[("Type", "JSON".to_owned()), ("Size", key_summary.size()), ("TTL", key_summary.ttl)]))
        (section("Value", "", value))
    })
}

async fn read_part(
    node: &mut NodeConnection,
    key: &[u8],
    summary: &KeySummary,
    length: u64,
    from: &str,
) -> Result<Part> {
    let offset = from.parse::<u64>().unwrap_or(0).min(length);
    if summary.kind == "string" {
        let (value, next) =
            read_range(node, b"GETRANGE", key, (offset, STRING_BYTES), length).await?;
        return Ok((binary_block(value.bytes()), next));
    }
    let average = summary.bytes.map_or(COLLECTION_BYTES / 10, |bytes| bytes / length.max(1));
    if average > AVERAGE_ELEMENT_BYTES_MAX {
        let advice = format!(
            "The elements average {}. Read them with a Redis client.",
            text::bytes(average)
        );
        return Ok((empty(Failure::TooLarge.title(), &advice), None));
    }
    let elements = (COLLECTION_BYTES / average.max(1)).clamp(1, ELEMENTS_MAX);
    match summary.kind.as_str() {
        "list" => {
            let (list, next) = read_range(node, b"LRANGE", key, (offset, elements), length).await?;
            let rows = html! {
                @for (index, element) in (offset..).zip(list.items()) {
                    tr { td.index { (index) } (cell(element)) }
                }
            };
            Ok((table(&["Index", "Element"], &rows), next))
        }
        "zset" => {
            let (set, next) = read_range(node, b"ZRANGE", key, (offset, elements), length).await?;
            Ok((pair_table(["Member", "Score"], &set), next))
        }
        "hash" => {
            let (fields, next) = read_scan(node, b"HSCAN", key, from, elements).await?;
            Ok((pair_table(["Field", "Value"], &fields), next))
        }
        "set" => {
            let (set, next) = read_scan(node, b"SSCAN", key, from, elements).await?;
            let rows = html! { @for member in set.items() { tr { (cell(member)) } } };
            Ok((table(&["Member"], &rows), next))
        }
        _ => read_stream(node, key, from, elements).await,
    }
}

/// Reads `count` bytes or elements from `offset`, of a value that has `length` of them.
async fn read_range(
    node: &mut NodeConnection,
    command: &[u8],
    key: &[u8],
    (offset, count): (u64, u64),
    length: u64,
) -> Result<(Value, Option<String>)> {
    let (first, last) = (offset.to_string(), (offset + count - 1).to_string());
    let mut argv = vec![command, key, first.as_bytes(), last.as_bytes()];
    argv.extend((command == b"ZRANGE").then_some(&b"WITHSCORES"[..]));
    let next = (offset + count < length).then(|| (offset + count).to_string());
    Ok((node.call(&argv).await?, next))
}

async fn read_scan(
    node: &mut NodeConnection,
    command: &[u8],
    key: &[u8],
    from: &str,
    count: u64,
) -> Result<(Value, Option<String>)> {
    let (cursor, count) = (if from.is_empty() { "0" } else { from }, count.to_string());
    let reply = node.call(&[command, key, cursor.as_bytes(), b"COUNT", count.as_bytes()]).await?;
    let next = reply.at(0).text().into_owned();
    Ok((reply.at(1).clone(), (next != "0").then_some(next)))
}

/// Reads the newest entries, or those before the ID `from`.
async fn read_stream(
    node: &mut NodeConnection,
    key: &[u8],
    from: &str,
    count: u64,
) -> Result<Part> {
    let (end, limit) = (if from.is_empty() { "+" } else { from }, (count + 1).to_string());
    let reply =
        node.call(&[b"XREVRANGE", key, end.as_bytes(), b"-", b"COUNT", limit.as_bytes()]).await?;
    let next = reply.items().get(count as usize).map(|entry| entry.at(0).text().into_owned());
    let rows = html! {
        @for entry in reply.items().iter().take(count as usize) {
            @let fields = entry.at(1).pairs();
            tr {
                td.index { (entry.at(0).text()) }
                td.key {
                    @for [name, value] in fields.iter().take(SHOWN_FIELDS_MAX) {
                        div {
                            span.muted { (shortened(name, SHOWN_BYTES_MAX)) " " }
                            (shortened(value, SHOWN_BYTES_MAX))
                        }
                    }
                    @if fields.len() > SHOWN_FIELDS_MAX {
                        .muted { "and " (fields.len() - SHOWN_FIELDS_MAX) " more" }
                    }
                }
            }
        }
    };
    Ok((table(&["ID, newest first", "Fields"], &rows), next))
}

fn pair_table(headings: [&str; 2], pairs: &Value) -> Markup {
    table(
        &headings,
        &html! { @for [name, value] in pairs.pairs() { tr { (cell(name)) (cell(value)) } } },
    )
}

fn cell(value: &Value) -> Markup {
    html! { td.key { (shortened(value, SHOWN_BYTES_MAX)) } }
}
