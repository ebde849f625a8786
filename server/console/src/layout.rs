//! The frame around every page, and the elements that several pages share.

use std::time::Duration;

use axum::body::to_bytes;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{DOCTYPE, Markup, html};

use crate::failure::{Failure, Result};
use crate::guard::header;
use crate::page_request::{DataConnection, PageRequest};
use crate::text::url;

/// The only page whose commands cover all shards.
pub(crate) const INDEXES_TAB: &str = "/indexes";
/// The path and the label of each entry in the navigation.
const TABS: [(&str, &str); 7] = [
    ("/", "Overview"),
    ("/keys", "Keys"),
    ("/locks", "Locks and queues"),
    (INDEXES_TAB, "Indexes"),
    ("/clients", "Clients"),
    ("/history", "History"),
    ("/prompt", "Prompt"),
];

/// The fixed properties of a page.
pub(crate) struct Page {
    /// The path of the navigation entry that the page belongs to.
    pub(crate) tab: &'static str,
    pub(crate) title: &'static str,
    /// How often the browser loads the content again, if it does.
    pub(crate) refresh: Option<Duration>,
}

impl Page {
    /// Builds the response. `controls` is not refreshed, so it can hold what the user is typing.
    pub(crate) fn render(
        &self,
        request: &PageRequest,
        controls: &Markup,
        content: Result<Markup>,
    ) -> Response {
        let (status, content) = match content {
            Ok(content) => (StatusCode::OK, content),
            Err(Failure::Credentials) => {
                request.access.console.sessions.remove(&request.session.id);
                return Redirect::to(&login_url(&request.page)).into_response();
            }
            Err(failure) => (failure.status(), html! { .card { (problem(&failure)) } }),
        };
        let notice = request.session.state().notice.take();
        let scope = request.access.shard().map(|name| match self.tab {
            INDEXES_TAB => "All shards".to_owned(),
            _ => format!("Shard {name}"),
        });
        let body = html! {
            a.skip href="#main" { "Skip to content" }
            (self.header(request))
            main #main {
                .title {
                    h1 { (self.title) @if let Some(scope) = &scope { " " span #scope .tag { (scope) } } }
                    (controls)
                    @if self.refresh.is_some() {
                        label.toggle { input #updates type="checkbox" checked; "Live updates" }
                    }
                }
                #offline .banner.bad role="alert" hidden {
                    "The console does not respond, so this page is out of date. Trying again."
                }
                @match notice {
                    Some(Ok(text)) => p.banner role="status" { (text) },
                    Some(Err(text)) => p.banner.bad role="alert" { (text) },
                    None => {}
                }
                #content data-refresh=[self.refresh.map(|it| it.as_millis())] { (content) }
            }
        };
        let title = scope.map_or_else(|| self.title.into(), |it| format!("{} · {it}", self.title));
        (status, document(&title, &body)).into_response()
    }

    fn header(&self, request: &PageRequest) -> Markup {
        html! {
            header {
                a.brand href="/" { (brand()) }
                nav aria-label="Pages" {
                    @for (path, label) in TABS {
                        a href=(path) aria-current=[(path == self.tab).then_some("page")] { (label) }
                    }
                }
                form.account method="post" action="/logout" {
                    (form_token(request))
                    span.muted { "User " strong { bdi { (request.session.user()) } } }
                    @if request.session.credentials.is_some() {
                        button { "Log out" }
                    } @else {
                        a.button href=(login_url(&request.page)) { "Log in" }
                    }
                }
            }
        }
    }
}

fn brand() -> Markup {
    html! { img src="/icon.svg" alt="" width="24" height="24"; "Steadfast" }
}

fn document(title: &str, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Steadfast" }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/console.css";
                script src="/console.js" defer {}
            }
            body { (body) }
        }
    }
}

/// Builds a page without navigation, for a browser that has no session.
pub(crate) fn dialog(status: StatusCode, title: &str, content: &Markup) -> Response {
    let body = html! {
        main.dialog { p.brand { (brand()) } .card { h1 { (title) } (content) } }
    };
    (status, document(title, &body)).into_response()
}

pub(crate) fn failure_dialog(failure: &Failure) -> Response {
    let content = html! { p { (failure) } a.button href="/" { "Try again" } };
    dialog(failure.status(), failure.title(), &content)
}

/// Returns the URL of the login form that leads to `page`.
pub(crate) fn login_url(page: &str) -> String {
    if page == "/" { "/login".to_owned() } else { url("/login", &[("next", page)]) }
}

/// Turns the plain text with which axum rejects a malformed address or form into a page.
pub(crate) async fn explain_rejection(response: Response) -> Response {
    let (status, kind) = (response.status(), header(response.headers(), "content-type"));
    if !status.is_client_error() || !kind.is_some_and(|it| it.starts_with("text/plain")) {
        return response;
    }
    let reason = to_bytes(response.into_body(), 4 << 10).await.unwrap_or_default();
    let content = html! {
        p { "The address or the form has an invalid value. Nothing was changed." }
        p.muted { (String::from_utf8_lossy(&reason)) }
        a.button href="/" { "Open the console" }
    };
    dialog(status, "Invalid request", &content)
}

pub(crate) async fn not_found() -> Response {
    let content = html! {
        p { "Besides the console, a node serves /metrics, /healthz and /readyz." }
        a.button href="/" { "Open the console" }
    };
    dialog(StatusCode::NOT_FOUND, "Page not found", &content)
}

/// The hidden field that shows that a form comes from the session's own pages.
pub(crate) fn form_token(request: &PageRequest) -> Markup {
    html! { input type="hidden" name="token" value=(request.session.form_token); }
}

pub(crate) fn problem(failure: &Failure) -> Markup {
    html! {
        .empty.problem {
            strong { (failure.title()) }
            @if let Some(address) = failure.moved_to() {
                p { "Open the console of that shard. Its clients connect to " (address) "." }
            } @else {
                p { (failure) }
            }
        }
    }
}

pub(crate) fn empty(title: &str, advice: &str) -> Markup {
    html! { .empty { strong { (title) } p { (advice) } } }
}

/// A titled part of a page. A failure affects only this part.
pub(crate) fn section(title: &str, note: &str, content: Result<Markup>) -> Markup {
    html! {
        section.card aria-label=(title) {
            .heading { h2 { (title) } span.muted { (note) } }
            (content.unwrap_or_else(|failure| problem(&failure)))
        }
    }
}

/// A table that scrolls sideways in a narrow window. A heading that begins with `>` belongs to a
/// column of numbers.
pub(crate) fn table(headings: &[&str], rows: &Markup) -> Markup {
    html! {
        .scroll tabindex="0" {
            table {
                thead { tr {
                    @for heading in headings {
                        th.number[heading.starts_with('>')] scope="col" {
                            (heading.trim_start_matches('>'))
                        }
                    }
                } }
                tbody { (rows) }
            }
        }
    }
}

/// A row of labelled values.
pub(crate) fn summary(items: &[(&str, String)]) -> Markup {
    html! {
        dl.card.summary { @for (label, value) in items { div { dt { (label) } dd { (value) } } } }
    }
}

/// Warns that the page shows a node's own copy of the data, if it does.
pub(crate) fn staleness(reader: &DataConnection) -> Markup {
    html! {
        @if reader.is_stale {
            p.banner.warn {
                strong { "No leader. " }
                "This page shows one node's copy of the data, which may be out of date."
            }
        }
    }
}
