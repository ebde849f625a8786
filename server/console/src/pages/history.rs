//! The History page: how far back a node can restore its data, and how to undo each flush. It only
//! shows the commands, because a restore reads the node's files, which no Redis client may do.

use std::time::Duration;

use axum::Extension;
use axum::response::Response;
use maud::{Markup, html};

use crate::failure::Result;
use crate::info::Info;
use crate::layout::{Page, empty, section, summary};
use crate::page_request::PageRequest;
use crate::resp::Value;
use crate::text::{self, ago, date, plural};

const PAGE: Page =
    Page { tab: "/history", title: "History", refresh: Some(Duration::from_secs(5)) };

pub(crate) async fn show(Extension(request): Extension<PageRequest>) -> Response {
    PAGE.render(&request, &html! {}, content(&request).await)
}

async fn content(request: &PageRequest) -> Result<Markup> {
    let mut reader = request.open(None, 0).await?;
    let info = reader.info?;
    if info.number("aof_enabled") == 0 {
        let advice = "It runs without persistence, so it cannot restore past data.";
        return Ok(html! { .card { (empty("This node keeps no history", advice)) } });
    }
    let setting = reader.node.call(&[b"CONFIG", b"GET", b"dir"]).await.unwrap_or(Value::Nil);
    let dir = match setting.field("dir") {
        Value::Nil => None,
        dir => shlex::try_quote(&dir.text()).map(String::from).ok(),
    };
    let dir = dir.as_deref().unwrap_or("DIR");
    let flags = format!("--dir {dir} --port {}", info.number("tcp_port"));
    let events = reader.node.call(&[b"INSPECT", b"EVENTS"]).await;
    let oldest = match info.number("history_oldest_time") {
        0 => text::UNKNOWN.to_owned(),
        seconds => date(seconds * 1000),
    };
    let other_points = html! {
        .prose {
            p { "List the exact ranges, which can have gaps, and all flushes:" }
            (command(&format!("steadfast history list --dir {dir}")))
            p { "Restore the keys that match a pattern as they were at an entry or a time:" }
            (command(&format!("steadfast restore {flags} --to POINT --match 'PATTERN'")))
        }
    };
    let machine = format!(
        "Run the commands on the machine of node {}, with the login and TLS flags that its clients need{}",
        info.node_id(),
        if dir == "DIR" { ". Replace DIR with its data directory" } else { "" }
    );
    Ok(html! {
        (summary(&[
            ("Recoverable from", oldest),
            ("Up to", format!("Now (entry {})", info.number("raft_applied_index"))),
            ("Log and snapshots on disk", text::bytes(info.number("disk_used_bytes"))),
        ]))
        (section("Flushes", &machine, events.map(|events| flushes(&events, &info, &flags))))
        (section("Other points in time", "", Ok(other_points)))
    })
}

fn flushes(events: &Value, info: &Info, flags: &str) -> Markup {
    let is_flush = |event: &&Value| event.field("event").bytes().starts_with(b"flush");
    let flushes: Vec<&Value> = events.items().iter().filter(is_flush).collect();
    // Of the time before its start, a node knows only the last flush of each database.
    let is_listed =
        |index: &u64| flushes.iter().any(|it| it.field("index").number() == Some(*index));
    let earlier = info.text("history_flushes").rsplit(',').filter_map(|index| index.parse().ok());
    let earlier: Vec<u64> = earlier.filter(|index| !is_listed(index)).collect();
    if flushes.is_empty() && earlier.is_empty() {
        return empty(
            "No recent flushes",
            "A FLUSHALL or FLUSHDB appears here with the command that undoes it.",
        );
    }
    html! {
        @for flush in flushes {
            @let name = flush.field("event").text().to_uppercase();
            @let [time, index, keys] =
                ["time", "index", "keys"].map(|name| flush.field(name).number().unwrap_or(0));
            .prose.flush {
                p {
                    strong { (name) " removed " (plural(keys, "key", "keys")) }
                    span.muted { " at entry " (index) ", " (ago(time)) }
                }
                @if time.div_ceil(1000) < info.number("history_oldest_time") {
                    p.muted { "This flush is older than the history, so this node cannot undo it." }
                } @else {
                    @let db = match flush.field("db").number() {
                        _ if name != "FLUSHDB" => String::new(),
                        Some(db) => format!(" --db {db}"),
                        None => " --db DB".to_owned(),
                    };
                    (command(&format!("steadfast undo {flags} --flush {index}{db}")))
                    p.muted {
                        "This restores the flushed keys and keeps later writes. "
                        @if db.ends_with("DB") { "Run it once for each flushed database, and replace DB with its number." }
                    }
                }
            }
        }
        @for index in earlier {
            .prose.flush {
                p { strong { "An earlier flush" } span.muted { " at entry " (index) } }
                (command(&format!("steadfast undo {flags} --flush {index}")))
                p.muted { "This restores the flushed keys and keeps later writes. Add --dry-run to count them first." }
            }
        }
    }
}

fn command(line: &str) -> Markup {
    html! { pre.command { code { (line) } } }
}
