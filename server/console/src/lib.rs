//! The web console. It is only a Redis client: each request opens a connection, logs in as the
//! session's ACL user, and renders the replies as HTML. The caller supplies the connections
//! ([`Connector`]) and serves the [`router`].
//!
//! `guard` rejects requests that another site may have caused, `sessions` remembers logins,
//! `page_request` connects a request to a node, and `pages` renders. See docs/console.md.
//!
//! # Example
//!
//! Pages read what they show from replies such as that of `INFO`.
//!
//! ```
//! let info = steadfast_console::Info::parse("# Raft\r\nraft_node_id:2\r\n");
//! assert_eq!(info.number("raft_node_id"), 2);
//! ```

mod charts;
mod cluster_status;
mod failure;
mod guard;
mod info;
mod key_groups;
mod layout;
mod page_request;
mod pages;
mod ports;
mod preview;
mod resp;
mod sessions;
mod text;

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{from_fn_with_state, map_response};
use axum::routing::{get, post};

pub use info::Info;
pub use ports::{
    Browser, ConnectError, Connected, Connecting, Connector, DemoReport, NodeAction, NodeState,
    Stream, Supervisor,
};
pub use sessions::random_secret;
pub use text::{escape, unescape};

use page_request::Console;
use pages::{
    action, clients, element, history, indexes, keys, locks, login, overview, prompt, value,
};

/// The largest form that the console reads from a browser without a session.
const FORM_BYTES_MAX: usize = 8 << 10;
/// The largest form within a session. Each byte of an edited value may arrive as `%5CxNN`.
const SESSION_FORM_BYTES_MAX: usize = 10 * action::EDITED_BYTES_MAX;

/// Returns the routes of the console. Each request must carry a [`Browser`] extension. `hosts`
/// lists the host names that browsers may use in addition to `localhost` and IP addresses,
/// separated by spaces.
pub fn router(connector: impl Connector, hosts: &str) -> Router {
    let console = Arc::new(Console::new(connector));
    let asset = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(CONTENT_TYPE, kind)], text) })
    };
    Router::new()
        .route("/", get(overview::show))
        .route("/keys", get(keys::show))
        .route("/key", get(value::show))
        .route("/element", get(element::show))
        .route("/locks", get(locks::show))
        .route("/clients", get(clients::show))
        .route("/history", get(history::show))
        .route("/indexes", get(indexes::show))
        .route("/prompt", get(prompt::show).post(prompt::submit))
        .route("/action", get(action::confirm).post(action::perform))
        .route("/transfer", post(overview::transfer))
        .route("/process", post(overview::control))
        .route("/logout", post(login::log_out))
        .route_layer(DefaultBodyLimit::max(SESSION_FORM_BYTES_MAX))
        .route_layer(from_fn_with_state(Arc::clone(&console), login::require_session))
        .route("/login", get(login::show).post(login::log_in))
        .route("/session", post(login::begin_without_password))
        .route("/console.css", asset("text/css", include_str!("../assets/console.css")))
        .route("/console.js", asset("text/javascript", include_str!("../assets/console.js")))
        .route("/icon.svg", asset("image/svg+xml", include_str!("../assets/icon.svg")))
        .fallback(layout::not_found)
        .layer(map_response(layout::explain_rejection))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(from_fn_with_state(Arc::<str>::from(hosts), guard::check))
        .with_state(console)
}
