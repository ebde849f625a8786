//! The page of search indexes: their sizes and fields, and a box for queries.

use std::time::Duration;

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use serde::Deserialize;
use tokio::time::timeout;

use super::search::{key_link, pager};
use crate::failure::{Failure, Result};
use crate::layout::{INDEXES_TAB, Page, empty, section, staleness, table};
use crate::page_request::{NodeConnection, PageRequest};
use crate::resp::Value;
use crate::text::{self, binary, count, escape, plural, shortened, unescape, url};

const PAGE: Page = Page { tab: INDEXES_TAB, title: "Indexes", refresh: None };
const PAGE_RESULTS: u32 = 10;
/// How many fields of each result are shown, and how much of each.
const SHOWN_FIELDS_MAX: usize = 5;
const SHOWN_BYTES_MAX: usize = 200;
/// How long the page of a key waits for other shards, which it needs only for the types of vectors.
const VECTOR_TYPES_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IndexQuery {
    index: String,
    query: String,
    offset: u32,
}

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(query): Query<IndexQuery>,
) -> Response {
    PAGE.render(&request, &html! {}, content(&request, &query).await)
}

/// Returns the name of each index, with its reply to `FT.INFO`.
async fn read_indexes(node: &mut NodeConnection) -> Result<Vec<(Value, Result<Value>)>> {
    let mut indexes = Vec::new();
    for name in node.call(&[b"FT._LIST"]).await?.items() {
        indexes.push((name.clone(), call_all_shards(node, &[b"FT.INFO", name.bytes()]).await));
    }
    Ok(indexes)
}

/// Runs a command for which the node of a shard waits for the other shards.
async fn call_all_shards(node: &mut NodeConnection, argv: &[&[u8]]) -> Result<Value> {
    node.call(argv).await.map_err(|failure| match failure {
        Failure::Timeout if node.is_shard => Failure::ShardTimeout,
        other => other,
    })
}

/// Returns the name and the element type of each vector that an index expects in a hash. This
/// must be the last use of `node`, because it may leave a reply unread.
pub(super) async fn vector_fields(node: &mut NodeConnection, key: &[u8]) -> Vec<(Value, String)> {
    let limit = if node.is_shard { VECTOR_TYPES_TIMEOUT } else { Duration::MAX };
    let indexes = timeout(limit, read_indexes(node)).await.into_iter().flatten();
    let indexes: Vec<_> = indexes.flatten().collect();
    let covers = |info: &&Value| {
        prefixes(info).is_empty() || prefixes(info).iter().any(|it| key.starts_with(it.bytes()))
    };
    let vectors = indexes
        .iter()
        .flat_map(|(_, info)| info)
        .filter(covers)
        .flat_map(fields)
        .filter(|it| is_vector(it));
    vectors
        .map(|it| (it.field("identifier").clone(), it.field("data_type").text().into()))
        .collect()
}

fn prefixes(info: &Value) -> &[Value] {
    info.field("index_definition").field("prefixes").items()
}

fn fields(info: &Value) -> &[Value] {
    info.field("attributes").items()
}

fn is_vector(field: &Value) -> bool {
    field.field("type").bytes() == b"VECTOR"
}

async fn content(request: &PageRequest, query: &IndexQuery) -> Result<Markup> {
    let mut reader = request.open(None, 0).await?;
    reader.node.avoid_touching_keys().await;
    let indexes = read_indexes(&mut reader.node).await?;
    if indexes.is_empty() {
        return Ok(html! { .card { (empty("No search indexes", "Create one with FT.CREATE.")) } });
    }
    let results =
        if query.query.is_empty() { None } else { Some(search(&mut reader.node, query).await) };
    let headings = ["Index", "Keys", "Fields", ">Documents", ">Memory", ">Indexed", ">Failures"];
    let rows = html! { @for (name, info) in &indexes { (index_row(name, info)) } };
    Ok(html! {
        (staleness(&reader))
        form.search.query role="search" action=(PAGE.tab) {
            select name="index" aria-label="Index" {
                @for name in indexes.iter().map(|(name, _)| escape(name.bytes())) {
                    option value=(name) selected[name == query.index] { (name) }
                }
            }
            input type="search" name="query" value=(query.query) aria-label="Query" required
                placeholder="Query, such as refund @year:[2020 2030], or * for all" spellcheck="false"
                autocapitalize="none";
            button.primary { "Search" }
        }
        @if let Some(results) = results { (section("Results", "", results)) }
        (section("All indexes", "", Ok(table(&headings, &rows))))
    })
}

async fn search(node: &mut NodeConnection, query: &IndexQuery) -> Result<Markup> {
    let index = unescape(&query.index);
    let info = call_all_shards(node, &[b"FT.INFO", &index]).await?;
    let shown = fields(&info).iter().filter(|it| !is_vector(it)).take(SHOWN_FIELDS_MAX);
    let shown: Vec<_> = shown.map(|field| field.field("attribute").text()).collect();
    let options = format!("DIALECT 2 LIMIT {} {PAGE_RESULTS} RETURN {}", query.offset, shown.len());
    let mut argv = vec![&b"FT.SEARCH"[..], &index, query.query.as_bytes()];
    argv.extend(options.split(' ').chain(shown.iter().map(|name| &**name)).map(str::as_bytes));
    let reply = call_all_shards(node, &argv).await?;
    let total = reply.at(0).number().unwrap_or(0);
    if total == 0 {
        return Ok(empty("No documents match", "The query * matches all documents."));
    }
    let rows = html! {
        // Without any field to return, a result is only a key.
        @for result in reply.items()[1..].chunks(if shown.is_empty() { 1 } else { 2 }) {
            tr {
                th.key scope="row" { (key_link(0, &result[0])) }
                @for name in &shown {
                    td.key { (shortened(result[result.len() - 1].field(name), SHOWN_BYTES_MAX)) }
                }
            }
        }
    };
    let link = |offset: u32| {
        url(
            PAGE.tab,
            &[("index", &query.index), ("query", &query.query), ("offset", &offset.to_string())],
        )
    };
    let next = Some(query.offset.saturating_add(PAGE_RESULTS)).filter(|it| u64::from(*it) < total);
    let headings: Vec<&str> = ["Key"].into_iter().chain(shown.iter().map(|it| &**it)).collect();
    Ok(html! {
        (table(&headings, &rows))
        .note.pager {
            span { (plural(total, "match", "matches")) }
            (pager("", (query.offset > 0).then(|| link(0)), next.map(link)))
        }
    })
}

fn index_row(name: &Value, info: &Result<Value>) -> Markup {
    let all = url(PAGE.tab, &[("index", &escape(name.bytes())), ("query", "*")]);
    html! { tr {
        th.key scope="row" { a href=(all) { (binary(name.bytes())) } }
        @match info {
            Err(failure) => td.muted colspan="6" title=(failure) { (failure.title()) },
            Ok(info) => {
                @let number = |name| count(info.field(name).number().unwrap_or(0));
                @let decimal = |name| info.field(name).text().parse::<f64>().unwrap_or(0.0);
                td.key {
                    span.tag { (info.field("index_definition").field("key_type").text()) }
                    @for prefix in prefixes(info) { " " (binary(prefix.bytes())) "*" }
                }
                td {
                    @for field in fields(info) {
                        div {
                            (binary(field.field("attribute").bytes())) " "
                            small.muted {
                                (field.field("type").text())
                                @if let Some(dimensions) = field.field("dim").number() {
                                    " " (dimensions) " × " (field.field("data_type").text())
                                }
                            }
                        }
                    }
                }
                td.number { (number("num_docs")) }
                td.number { (text::bytes((decimal("total_index_memory_sz_mb") * f64::from(1 << 20)) as u64)) }
                td.number { ((100.0 * decimal("percent_indexed")) as u64) "%" }
                td.number { (number("hash_indexing_failures")) }
            }
        }
    } }
}
