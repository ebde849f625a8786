//! The page of one key. It reads a part of the value whose size is limited, and never refreshes
//! itself.

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use serde::Deserialize;

use super::action::{EDITED_BYTES_MAX, Kind};
use super::indexes::vector_fields;
use super::keys::KeySummary;
use super::locks::QueueRules;
use super::search::{JSON_TYPE, pager};
use crate::failure::{Failure, Result};
use crate::layout::{Page, empty, section, staleness, summary, table};
use crate::page_request::{NodeConnection, PageRequest};
use crate::preview::{self, indent_json};
use crate::resp::Value;
use crate::text::{self, binary, binary_block, count, escape, shortened, unescape, url};

const PAGE: Page = Page { tab: "/keys", title: "Key", refresh: None };
/// How much of a string one page shows.
const STRING_BYTES: u64 = 16 << 10;
/// The size of the largest JSON document that is shown.
const JSON_BYTES_MAX: u64 = 128 << 10;
/// A page of a stream ends after this many bytes.
const STREAM_BYTES: usize = 64 << 10;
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
    /// For a dead-letter list, the queue from whose row the user has come.
    queue: String,
    /// The actions that the page offers. The node decides that, not the URL.
    #[serde(skip)]
    allowed: Vec<Kind>,
}

impl KeyQuery {
    /// Links to an action on this key, or on a part of it.
    fn link(&self, kind: Kind, part: Option<&[u8]>, value: &str) -> Markup {
        let (db, escaped) = (self.db.to_string(), escape(part.unwrap_or_default()));
        let parameters = [("db", &*db), ("name", &self.name), ("part", &escaped), ("value", value)];
        html! { @if self.allowed.contains(&kind) { (kind.link(part.unwrap_or(b"key"), &parameters)) } }
    }

    /// Links to the page that edits `value`, unless it or the name of its part is too large.
    fn edit_link(&self, kind: Kind, part: &[u8], value: &Value) -> Markup {
        let fits = part.len() <= SHOWN_BYTES_MAX && value.length() <= EDITED_BYTES_MAX;
        html! { @if fits { (self.link(kind, Some(part), "")) } }
    }

    /// Links to the page that shows all of an element, which `part` identifies.
    fn element_link(&self, part: &[u8]) -> Markup {
        let (db, escaped) = (self.db.to_string(), escape(part));
        let link = url("/element", &[("db", &db), ("name", &self.name), ("part", &escaped)]);
        html! { @if part.len() <= SHOWN_BYTES_MAX { " " a href=(link) { "Show all" } } }
    }

    /// Shows an element, with a link to the rest if it is long.
    fn cell(&self, value: &Value, part: &[u8], vector_type: Option<&str>) -> Markup {
        html! {
            td.key {
                (preview::show(value, SHOWN_BYTES_MAX, vector_type))
                @if value.length() > SHOWN_BYTES_MAX && vector_type.is_none() { (self.element_link(part)) }
            }
        }
    }

    fn key_actions(&self, edit: Option<Kind>) -> Markup {
        html! {
            .actions {
                @for kind in edit.into_iter().chain([Kind::Expire, Kind::Delete]) { (self.link(kind, None, "")) }
            }
        }
    }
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
    PAGE.render(&request, &title, content(&request, query, &key).await)
}

async fn content(request: &PageRequest, mut query: KeyQuery, key: &[u8]) -> Result<Markup> {
    let mut reader = request.open(None, query.db).await?;
    let (warning, node) = (staleness(&reader), &mut reader.node);
    node.avoid_touching_keys().await;
    let key_summary = KeySummary::read(node, key).await?;
    let edits: &[Kind] = match key_summary.kind.as_str() {
        "string" => &[Kind::EditString],
        JSON_TYPE => &[Kind::EditJson],
        "list" => &[Kind::EditElement, Kind::Retry],
        "hash" => &[Kind::EditField],
        "set" => &[Kind::EditMember],
        "zset" => &[Kind::EditScore],
        _ => &[],
    };
    for &kind in edits.iter().chain(&[Kind::Expire, Kind::Delete]) {
        if kind.is_allowed(node, key).await {
            query.allowed.push(kind);
        }
    }
    let query = &query;
    let (length_command, unit) = match key_summary.kind.as_str() {
        "string" => ("STRLEN", "Bytes"),
        JSON_TYPE => {
            return json_content(node, query, key, key_summary)
                .await
                .map(|it| html! { (warning) (it) });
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
    let part = read_part(node, key, &key_summary, length, query).await;
    let next = part.as_ref().ok().and_then(|(_, next)| next.clone());
    let db = query.db.to_string();
    let link = |from: &str| {
        url("/key", &[("db", &db), ("name", &query.name), ("from", from), ("queue", &query.queue)])
    };
    let first = (!query.from.is_empty()).then(|| link(""));
    let is_editable = key_summary.kind == "string" && length <= EDITED_BYTES_MAX as u64;
    Ok(html! {
        (warning)
        (summary(&[
            ("Type", key_summary.kind.clone()),
            (unit, count(length)),
            ("Size", key_summary.size()),
            ("TTL", key_summary.ttl),
        ]))
        (query.key_actions(is_editable.then_some(Kind::EditString)))
        (section("Value", "", part.map(|(markup, _)| markup)))
        (pager("This page shows a part of the value.", first, next.map(|next| link(&next))))
    })
}

/// JSON.GET cannot return a part of a document, so a large one is not requested.
async fn json_content(
    node: &mut NodeConnection,
    query: &KeyQuery,
    key: &[u8],
    key_summary: KeySummary,
) -> Result<Markup> {
    let (value, is_editable) = if key_summary.bytes.is_none_or(|bytes| bytes > JSON_BYTES_MAX) {
        (
            Ok(empty(Failure::TooLarge.title(), "Read this document with JSON.GET and a path.")),
            false,
        )
    } else {
        let text = node.call(&[b"JSON.GET", key]).await;
        let is_editable = text.as_ref().is_ok_and(|text| text.length() <= EDITED_BYTES_MAX);
        (text.map(|text| binary_block(&indent_json(text.bytes()))), is_editable)
    };
    Ok(html! {
        (summary(&[("Type", "JSON".to_owned()), ("Size", key_summary.size()), ("TTL", key_summary.ttl)]))
        (query.key_actions(is_editable.then_some(Kind::EditJson)))
        (section("Value", "", value))
    })
}

async fn read_part(
    node: &mut NodeConnection,
    key: &[u8],
    summary: &KeySummary,
    length: u64,
    query: &KeyQuery,
) -> Result<Part> {
    let from = &query.from;
    let offset = from.parse::<u64>().unwrap_or(0).min(length);
    if summary.kind == "string" {
        let (value, _) = read_range(node, b"GETRANGE", key, (offset, STRING_BYTES), length).await?;
        let shown = text::beginning(value.bytes(), (length - offset) as usize, usize::MAX);
        let next =
            Some(offset + shown.len() as u64).filter(|end| (offset + 1..length).contains(end));
        let start = (offset == 0).then(|| Value::Text(value.bytes().to_vec(), length as usize));
        let formatted = start.and_then(|start| preview::formatted(&start, usize::MAX, None));
        return Ok((
            formatted.unwrap_or_else(|| binary_block(shown)),
            next.map(|it| it.to_string()),
        ));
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
            let queue =
                QueueRules::read(node, query.db).await.queue_of_dead_jobs(key, &query.queue);
            let queue = queue.or_else(|| Some(query.queue.clone()).filter(|it| !it.is_empty()));
            Ok((list_table(query, &list, offset, queue.as_deref()), next))
        }
        "zset" => {
            let (set, next) = read_range(node, b"ZRANGE", key, (offset, elements), length).await?;
            let rows = html! {
                @for (rank, [member, score]) in (offset..).zip(set.pairs()) {
                    tr {
                        (query.cell(member, rank.to_string().as_bytes(), None))
                        td.key { (binary(score.bytes())) }
                        td.number { (query.edit_link(Kind::EditScore, member.bytes(), score)) }
                    }
                }
            };
            Ok((table(&["Member", "Score", ">Actions"], &rows), next))
        }
        "hash" => {
            let (fields, next) = read_scan(node, b"HSCAN", key, from, elements).await?;
            let vectors = if query.db == 0 { vector_fields(node, key).await } else { Vec::new() };
            Ok((hash_table(query, &fields, &vectors), next))
        }
        "set" => {
            let (set, next) = read_scan(node, b"SSCAN", key, from, elements).await?;
            let rows = html! {
                @for (position, member) in set.items().iter().enumerate() {
                    @let part = format!("{position} {elements} {from}");
                    tr {
                        (query.cell(member, part.as_bytes(), None))
                        td.number { (query.edit_link(Kind::EditMember, member.bytes(), member)) }
                    }
                }
            };
            Ok((table(&["Member", ">Actions"], &rows), next))
        }
        _ => read_stream(node, key, query, elements).await,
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

pub(super) async fn read_scan(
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
    query: &KeyQuery,
    count: u64,
) -> Result<Part> {
    let from = query.from.as_str();
    let (end, limit) = (if from.is_empty() { "+" } else { from }, (count + 1).to_string());
    let reply =
        node.call(&[b"XREVRANGE", key, end.as_bytes(), b"-", b"COUNT", limit.as_bytes()]).await?;
    // The newest entries can be much larger than the average one.
    let mut bytes = 0;
    let fits = |entry: &&Value| {
        let had_room = bytes < STREAM_BYTES;
        bytes +=
            entry.at(1).items().iter().map(|it| it.length().min(SHOWN_BYTES_MAX)).sum::<usize>();
        had_room
    };
    let shown = reply.items().iter().take(count as usize).take_while(fits).count();
    let next = reply.items().get(shown).map(|entry| entry.at(0).text().into_owned());
    let rows = html! {
        @for entry in &reply.items()[..shown] {
            @let fields = entry.at(1).pairs();
            tr {
                td.index { (entry.at(0).text()) }
                td.key {
                    @for [name, value] in fields.iter().take(SHOWN_FIELDS_MAX) {
                        div {
                            span.muted { (shortened(name, SHOWN_BYTES_MAX)) " " }
                            (preview::show(value, SHOWN_BYTES_MAX, None))
                        }
                    }
                    @if fields.len() > SHOWN_FIELDS_MAX {
                        .muted { "and " (fields.len() - SHOWN_FIELDS_MAX) " more" }
                    }
                    @if fields.len() > SHOWN_FIELDS_MAX || entry.at(1).items().iter().any(|it| it.length() > SHOWN_BYTES_MAX) {
                        (query.element_link(entry.at(0).bytes()))
                    }
                }
            }
        }
    };
    Ok((table(&["ID, newest first", "Fields"], &rows), next))
}

/// `queue` is set for a dead-letter list.
fn list_table(query: &KeyQuery, list: &Value, offset: u64, queue: Option<&str>) -> Markup {
    let rows = html! {
        @for (index, element) in (offset..).map(|it| it.to_string()).zip(list.items()) {
            tr {
                td.index { (index) }
                (query.cell(element, index.as_bytes(), None))
                td.number {
                    @if let Some(queue) = queue { (query.link(Kind::Retry, Some(index.as_bytes()), queue)) " " }
                    (query.edit_link(Kind::EditElement, index.as_bytes(), element))
                }
            }
        }
    };
    table(&["Index", "Element", ">Actions"], &rows)
}

/// `vectors` has the name and the element type of each vector field.
fn hash_table(query: &KeyQuery, pairs: &Value, vectors: &[(Value, String)]) -> Markup {
    let rows = html! {
        @for [name, value] in pairs.pairs() {
            @let vector = vectors.iter().find(|(field, _)| field == name);
            tr {
                td.key { (preview::show(name, SHOWN_BYTES_MAX, None)) }
                (query.cell(value, name.bytes(), vector.map(|(_, kind)| &**kind)))
                td.number { (query.edit_link(Kind::EditField, name.bytes(), value)) }
            }
        }
    };
    table(&["Field", "Value", ">Actions"], &rows)
}
