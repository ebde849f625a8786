//! The page that shows all of a long element of a collection, or of a stream entry.

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use serde::Deserialize;

use super::search::{key_url, pager};
use super::value::read_scan;
use crate::failure::{Failure, Result};
use crate::layout::{Page, section, staleness};
use crate::page_request::{NodeConnection, PageRequest};
use crate::preview;
use crate::resp::Value;
use crate::text::{self, binary, binary_block, count, unescape, url};

const PAGE: Page = Page { tab: "/keys", title: "Element", refresh: None };
const PAGE_BYTES: usize = 64 << 10;
const GONE: Failure = Failure::Rejected("The key or the element no longer exists.");

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ElementQuery {
    db: u16,
    name: String,
    /// A field, an index, a rank or a stream ID. For a set, it is the position in a step of `SSCAN`, and
    /// the count and the cursor of that step.
    part: String,
    /// The first byte to show.
    from: usize,
}

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(query): Query<ElementQuery>,
) -> Response {
    let key = unescape(&query.name);
    let title = html! { p.key-name { (binary(&key)) } a.button href=(key_url(query.db, &key)) { "All elements" } };
    PAGE.render(&request, &title, content(&request, &query, &key).await)
}

async fn content(request: &PageRequest, query: &ElementQuery, key: &[u8]) -> Result<Markup> {
    let mut reader = request.open(None, query.db).await?;
    let element = read(&mut reader.node, key, &query.part).await?;
    let rest = element.get(query.from..).unwrap_or_default();
    let shown = text::beginning(rest, rest.len(), PAGE_BYTES);
    let whole = (shown.len() == element.len()).then(|| Value::Text(shown.to_vec(), shown.len()));
    let formatted = whole.and_then(|whole| preview::formatted(&whole, usize::MAX, None));
    let db = query.db.to_string();
    let link = |from: usize| {
        url(
            "/element",
            &[
                ("db", &db),
                ("name", &query.name),
                ("part", &query.part),
                ("from", &from.to_string()),
            ],
        )
    };
    let next = (shown.len() < rest.len()).then(|| link(query.from + shown.len()));
    Ok(html! {
        (staleness(&reader))
        (section("Value", &format!("{} bytes", count(element.len() as u64)), Ok(formatted.unwrap_or_else(|| binary_block(shown)))))
        (pager("This page shows a part of the element.", (query.from > 0).then(|| link(0)), next))
    })
}

async fn read(node: &mut NodeConnection, key: &[u8], escaped_part: &str) -> Result<Vec<u8>> {
    let part = &unescape(escaped_part)[..];
    node.avoid_touching_keys().await;
    node.keep_whole_elements();
    let element = match node.call(&[b"TYPE", key]).await?.bytes() {
        b"hash" => node.call(&[b"HGET", key, part]).await?,
        b"list" => node.call(&[b"LINDEX", key, part]).await?,
        b"zset" => node.call(&[b"ZRANGE", key, part, part]).await?.at(0).clone(),
        b"set" => {
            let [position, count, cursor] = escaped_part.split(' ').collect::<Vec<_>>()[..] else {
                return Err(GONE);
            };
            let (members, _) = read_scan(
                node,
                b"SSCAN",
                key,
                cursor,
                count.parse::<u8>().map_err(|_| GONE)?.into(),
            )
            .await?;
            members.at(position.parse().map_err(|_| GONE)?).clone()
        }
        b"stream" => {
            let entries = node.call(&[b"XRANGE", key, part, part, b"COUNT", b"1"]).await?;
            let fields = entries.items().first().ok_or(GONE)?.at(1).pairs().iter();
            return Ok(fields
                .flat_map(|[name, value]| [name.bytes(), b": ", value.bytes(), b"\n"].concat())
                .collect());
        }
        _ => Value::Nil,
    };
    if let Value::Text(bytes, _) = element { Ok(bytes) } else { Err(GONE) }
}
