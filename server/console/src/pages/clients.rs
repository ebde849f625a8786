//! The page of one node's clients and slow log. It does not refresh itself, because the cost of
//! `CLIENT LIST` grows with the number of clients.

use std::cmp::Reverse;

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use serde::Deserialize;

use super::action::Kind;
use super::search::pager;
use crate::failure::Result;
use crate::info::{Info, attribute};
use crate::layout::{Page, empty, section, summary, table};
use crate::page_request::{NodeConnection, PageRequest};
use crate::resp::Value;
use crate::text::{self, UNKNOWN, ago, binary, count, duration, shortened, url};

const PAGE: Page = Page { tab: "/clients", title: "Clients and slow log", refresh: None };
/// With more clients than this, the page asks before it lists them.
const UNCONFIRMED_CLIENTS_MAX: u64 = 2000;
const SHOWN_CLIENTS_MAX: usize = 200;
const SLOW_COMMANDS_MAX: &[u8] = b"50";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ClientsQuery {
    /// The node to ask, in a development cluster.
    node: Option<u64>,
    /// Whether to list the clients even if there are many.
    all: bool,
    /// A word that a client's line in `CLIENT LIST` must contain, such as its name or its address.
    search: String,
    /// How many clients the earlier pages have.
    from: usize,
}

impl ClientsQuery {
    /// Returns the URL of another list of the same node's clients.
    fn url(&self, search: &str, from: usize) -> String {
        let (node, from) = (self.node.map_or_default(|id| id.to_string()), from.to_string());
        url("/clients", &[("node", &node), ("all", "true"), ("search", search), ("from", &from)])
    }

    /// The address `host:500` does not match `host:5001`.
    fn matches(&self, client: &str) -> bool {
        let (search, field) = (self.search.trim(), |name| attribute(client, ' ', name));
        let has_port = search.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        ["id", "addr"].iter().any(|name| field(name) == search)
            || !has_port && field("addr").contains(search)
            || ["name", "user", "cmd", "lib-name"].iter().any(|name| field(name).contains(search))
    }
}

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(query): Query<ClientsQuery>,
) -> Response {
    let form = html! {
        form.search role="search" action="/clients" {
            input type="search" name="search" value=(query.search) aria-label="Client"
                placeholder="ID, address, name, user or command" spellcheck="false" autocapitalize="none";
            @if let Some(id) = query.node { input type="hidden" name="node" value=(id); }
            button.primary { "Search" }
        }
    };
    PAGE.render(&request, &form, content(&request, query).await)
}

async fn content(request: &PageRequest, query: ClientsQuery) -> Result<Markup> {
    let mut reader = request.open(query.node, 0).await?;
    let info = reader.info.as_ref().ok();
    let id = info.map(Info::node_id);
    let query = &ClientsQuery { node: id.or(query.node), ..query };
    let connected = info.map(|info| info.number("connected_clients"));
    let clients = if connected.is_none_or(|it| it > UNCONFIRMED_CLIENTS_MAX) && !query.all {
        Ok(html! {
            .empty {
                strong {
                    @if let Some(connected) = connected { (count(connected)) " clients are connected" }
                    @else { "The number of clients is unknown" }
                }
                p { "Listing many clients delays other commands for a moment." }
                a.button href=(query.url(&query.search, 0)) { "List them" }
            }
        })
    } else {
        client_table(&mut reader.node, query).await
    };
    let slow_log = reader.node.call(&[b"SLOWLOG", b"GET", SLOW_COMMANDS_MAX]).await;
    let targets: Vec<u64> = request.access.targets().into_iter().flatten().collect();
    Ok(html! {
        @if targets.len() > 1 {
            nav.switcher aria-label="Nodes" {
                @for target in targets {
                    a.button href={ "/clients?node=" (target) }
                        aria-current=[(id == Some(target)).then_some("true")] { "Node " (target) }
                }
            }
        }
        @if let Some(info) = info {
            (summary(&[
                ("Node", info.node_id().to_string()),
                ("Connected", connected.map_or_else(|| UNKNOWN.to_owned(), count)),
                ("Blocked", count(info.number("blocked_clients"))),
                ("Subscribed", count(info.number("pubsub_clients"))),
                ("Limit", count(info.number("maxclients"))),
            ]))
        }
        (section("Slow log", "Newest first", slow_log.map(|log| slow_table(&log, query))))
        div #clients { (section("Clients", "Largest memory use first", clients)) }
    })
}

async fn client_table(node: &mut NodeConnection, query: &ClientsQuery) -> Result<Markup> {
    let id = query.node.map_or_default(|id| id.to_string());
    let may_disconnect = Kind::Disconnect.is_allowed(node, b"").await;
    let reply = node.call(&[b"CLIENT", b"LIST"]).await?;
    let list = reply.text();
    let number =
        |client: &str, name: &str| attribute(client, ' ', name).parse::<u64>().unwrap_or(0);
    let mut clients: Vec<&str> = list.lines().filter(|client| query.matches(client)).collect();
    clients.sort_by_cached_key(|client| Reverse(number(client, "tot-mem")));
    if clients.is_empty() {
        return Ok(empty("No matching clients", "The client may have disconnected."));
    }
    let end = query.from.saturating_add(SHOWN_CLIENTS_MAX).min(clients.len());
    let note = format!(
        "Clients {} to {end} of {}.",
        end.min(query.from.saturating_add(1)),
        count(clients.len() as u64)
    );
    let rows = html! {
        @for client in clients.iter().skip(query.from).take(SHOWN_CLIENTS_MAX) {
            @let field = |name| attribute(client, ' ', name);
            @let short = |name| binary(&field(name).as_bytes()[..field(name).len().min(100)]);
            tr {
                td.index { (field("id")) }
                td.index { (field("addr")) }
                td.key { (short("name")) }
                td { (short("user")) }
                td {
                    span.data { (field("cmd").replace('|', " ")) }
                    @if field("flags").contains('b') { " " span.tag { "blocked" } }
                }
                @for name in ["age", "idle"] {
                    td.number { @match number(client, name) { 0 => "0 s", it => (duration(it * 1000)), } }
                }
                td.number { (text::bytes(number(client, "tot-mem"))) }
                td.number {
                    @if may_disconnect { (Kind::Disconnect.link(field("id").as_bytes(), &[("node", &id), ("name", field("id"))])) }
                }
            }
        }
    };
    let first = (query.from > 0).then(|| query.url(&query.search, 0));
    let next = (end < clients.len()).then(|| query.url(&query.search, end));
    Ok(html! {
        (table(&["ID", "Address", "Name", "User", "Last command", ">Age", ">Idle", ">Memory", ">Actions"], &rows))
        .note hidden[clients.len() <= SHOWN_CLIENTS_MAX] { (pager(&note, first, next)) }
    })
}

fn slow_table(log: &Value, query: &ClientsQuery) -> Markup {
    if log.items().is_empty() {
        return empty(
            "No slow commands",
            "Commands appear here if they exceed slowlog-log-slower-than.",
        );
    }
    let rows = html! {
        @for entry in log.items() {
            @let [time, micros] = [1, 2].map(|index| entry.at(index).number().unwrap_or(0));
            tr {
                td.key { @for argument in entry.at(3).items() { (shortened(argument, 200)) " " } }
                td.index {
                    a href={ (query.url(&entry.at(4).text(), 0)) "#clients" } { (entry.at(4).text()) }
                    " " (shortened(entry.at(5), 100))
                }
                td.number { (format!("{:.1} ms", micros as f64 / 1000.0)) }
                td.number { (ago(time * 1000)) }
            }
        }
    };
    table(&["Command", "Client", ">Duration", ">When"], &rows)
}
