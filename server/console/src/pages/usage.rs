//! The part of the Keys page that shows hits, misses and evictions by prefix, and the hottest keys.

use maud::{Markup, html};
use steadfast_status::{PrefixRow, UsageReply};

use super::search::{Scan, Search, key_link};
use crate::failure::{Failure, Result};
use crate::layout::{section, table};
use crate::page_request::PageRequest;
use crate::resp::Value;
use crate::text::{self, UNKNOWN, binary, count, duration, unescape};

const HOT_KEYS_MAX: usize = 10;

/// Adds up the replies of all nodes that the console reaches.
pub(super) async fn read(request: &PageRequest) -> Result<UsageReply> {
    let mut sum = Err(Failure::Timeout);
    for target in request.access.targets() {
        let reply =
            async { request.connect(target).await?.call(&[b"INSPECT", b"USAGE"]).await }.await;
        match (&mut sum, reply.map(|it| UsageReply::from_json(it.bytes()).unwrap_or_default())) {
            (Ok(sum), reply) => UsageReply::merge(sum, reply.unwrap_or_default()),
            (_, reply) => sum = reply,
        }
    }
    sum
}

pub(super) fn render(request: &PageRequest, search: &Search, usage: &UsageReply) -> Markup {
    let cells = |row: &PrefixRow| {
        html! {
            td.number { (count(row.keys)) }
            td.number { (text::bytes(row.bytes)) }
            td.number { (count(row.hits)) }
            td.number { (count(row.misses)) }
            td.number { (row.hit_ratio().as_deref().unwrap_or(UNKNOWN)) }
            td.number { (count(row.evictions)) }
        }
    };
    let prefixes = html! {
        @for row in &usage.prefixes {
            @let prefix = unescape(&row.prefix);
            tr { th.key scope="row" { a href=(search.list_url(Scan::AllKeys, &prefix)) { (binary(&prefix)) "*" } } (cells(row)) }
        }
        tr { th scope="row" { span.muted { "All keys" } } (cells(&usage.total)) }
    };
    let hottest = html! {
        @for key in usage.hottest.iter().take(HOT_KEYS_MAX) {
            @let name = unescape(&key.name);
            tr {
                td.key { (key_link(key.db, &Value::Text(name.clone(), name.len()))) }
                td.number { (key.db) }
                td.number { (count(key.reads)) }
            }
        }
    };
    let clients =
        if request.access.supervisor().is_some() { "all clients" } else { "this node's clients" };
    let note = format!(
        "Estimates for all databases, with the reads of {clients} in the last {}",
        duration(usage.milliseconds)
    );
    let headings = ["Prefix", ">Keys", ">Memory", ">Hits", ">Misses", ">Hit ratio", ">Evictions"];
    html! {
        (section("Hits and misses", &note, Ok(table(&headings, &prefixes))))
        @if !usage.hottest.is_empty() {
            (section("Hottest keys", "", Ok(table(&["Key", ">Database", ">Reads"], &hottest))))
        }
    }
}
