//! Logging in and out, and the check that a request has a session.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Query, Request, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use maud::html;
use serde::Deserialize;

use crate::charts::Period;
use crate::cluster_status::ClusterStatus;
use crate::failure::Failure;
use crate::guard::{authority, header};
use crate::layout::{dialog, failure_dialog, login_url};
use crate::page_request::{Console, NodeAccess, PageRequest};
use crate::ports::Browser;
use crate::sessions::{Credentials, Session};
use crate::text::url;

/// The name and the attributes of the session cookie.
struct Cookie {
    /// Includes the port, because browsers share cookies between the ports of a host.
    name: String,
    is_secure: bool,
}

impl Cookie {
    fn new(headers: &HeaderMap, browser: Browser) -> Self {
        let port = authority(headers).and_then(|authority| authority.port_u16()).unwrap_or(0);
        let has_tls_proxy = header(headers, "origin").is_some_and(|it| it.starts_with("https:"));
        Self { name: format!("steadfast-{port}"), is_secure: browser.is_tls || has_tls_proxy }
    }

    fn read<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        // Other programs on the same host may have set cookies that are not ASCII.
        let cookies = headers.get("cookie")?.as_bytes().split(|byte| *byte == b';');
        let mut cookies = cookies.filter_map(|cookie| str::from_utf8(cookie).ok());
        cookies.find_map(|cookie| cookie.trim().strip_prefix(&self.name)?.strip_prefix('='))
    }

    fn attach(&self, id: &str, response: impl IntoResponse) -> Response {
        let secure = if self.is_secure { "; Secure" } else { "" };
        let cookie = format!("{}={id}; Path=/; HttpOnly; SameSite=Lax{secure}", self.name);
        ([(SET_COOKIE, cookie)], response).into_response()
    }
}

/// Adds a [`PageRequest`] to a request that has a session. A GET begins a session only with the token,
/// because any service that fetches URLs for its users could otherwise read the data.
pub(crate) async fn require_session(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<Browser>,
    mut request: Request,
    next: Next,
) -> Response {
    let (cookie, ip) = (Cookie::new(request.headers(), browser), browser.address.ip());
    let mut access = NodeAccess::new(Arc::clone(&console), browser);
    let (token, page) = token_and_page(&request);
    if let Some(token) = token {
        access = access.with_token(&token);
        if access.browser.has_token && access.check_login(None).await.is_ok() {
            return begin_session(&access, request.headers(), None, &page);
        }
    }
    let id = cookie.read(request.headers());
    if let Some(session) = id.and_then(|id| console.sessions.find(id, ip, Instant::now())) {
        access.browser.has_token = session.state().has_token;
        request.extensions_mut().insert(PageRequest { access, session, page });
        return next.run(request).await;
    }
    if request.method() != Method::GET {
        return Redirect::to("/login").into_response();
    }
    match access.check_login(None).await {
        Ok(()) if request.uri().path() == "/" => {
            let request =
                PageRequest { access, session: Session::new(None, ip, Instant::now()), page };
            let cluster = ClusterStatus::take(&request, Period::Minute).await;
            start_page(StatusCode::OK, cluster.ok().as_ref(), &request.page)
        }
        Ok(()) => start_page(StatusCode::FORBIDDEN, None, &page),
        Err(Failure::Credentials) => Redirect::to(&login_url(&page)).into_response(),
        Err(Failure::Token) => token_page(&page),
        Err(failure) => failure_dialog(&failure),
    }
}

/// Splits the address of a GET into the console's token and the page that was asked for.
fn token_and_page(request: &Request) -> (Option<String>, String) {
    let uri = request.uri();
    let parameters: Vec<_> =
        form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).collect();
    let named = |name| parameters.iter().find(|it| it.0 == name).map(|it| it.1.to_string());
    let others = parameters.iter().filter(|it| it.0 != "token");
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(others).finish();
    let asked = format!("{}{}{query}", uri.path(), if query.is_empty() { "" } else { "?" });
    let page = NextPage { next: named("next").unwrap_or(asked) }.page().to_owned();
    if request.method() == Method::GET { (named("token"), page) } else { (None, "/".to_owned()) }
}

/// Where a login leads.
#[derive(Deserialize)]
pub(crate) struct NextPage {
    #[serde(default)]
    next: String,
}

impl NextPage {
    /// Any site can choose the parameter, so it must not lead to another one.
    fn page(&self) -> &str {
        let is_plain = self.next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
        if is_plain && self.next.starts_with('/') && !self.next.starts_with("//") {
            &self.next
        } else {
            "/"
        }
    }
}

/// The page for a browser that needs the token.
fn token_page(page: &str) -> Response {
    let content = html! {
        p.muted { (Failure::Token) " You can also " a href=(login_url(page)) { "log in as an ACL user" } "." }
        form.login method="get" action="/" {
            label { "Token" input name="token" autocomplete="off" autofocus required; }
            input type="hidden" name="next" value=(page);
            button.primary { "Open the console" }
        }
    };
    dialog(StatusCode::FORBIDDEN, "Web console", &content)
}

/// The page for a browser that has no session and needs no password.
fn start_page(status: StatusCode, cluster: Option<&ClusterStatus>, page: &str) -> Response {
    let content = html! {
        @if let Some((tone, label, detail)) = cluster.map(ClusterStatus::summary) {
            p role="status" { strong class={ "state " (tone) } { (label) } br; (detail) }
        }
        p.muted { "No password is needed. You can also " a href=(login_url(page)) { "log in as an ACL user" } "." }
        form.login method="post" action=(url("/session", &[("next", page)])) {
            button.primary autofocus { "Open the console" }
        }
    };
    dialog(status, "Web console", &content)
}

/// Begins a session as the user `default`, and returns to the page that showed the form.
pub(crate) async fn begin_without_password(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<Browser>,
    Query(next): Query<NextPage>,
    headers: HeaderMap,
) -> Response {
    let page = next.page();
    let access = NodeAccess::new(console, browser);
    match access.check_login(None).await {
        Ok(()) => begin_session(&access, &headers, None, page),
        Err(Failure::Credentials) => Redirect::to(&login_url(page)).into_response(),
        Err(Failure::Token) => token_page(page),
        Err(failure) => failure_dialog(&failure),
    }
}

/// Asks for a password only if the node would admit this browser, so that the browser never sends
/// one over a connection that should have used TLS.
pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<Browser>,
    Query(next): Query<NextPage>,
) -> Response {
    match NodeAccess::new(console, browser).check_login(None).await {
        Ok(()) | Err(Failure::Credentials | Failure::Token) => form("default", None, next.page()),
        Err(failure) => failure_dialog(&failure),
    }
}

#[derive(Deserialize)]
pub(crate) struct LoginForm {
    user: String,
    password: String,
    #[serde(default)]
    token: String,
}

pub(crate) async fn log_in(
    State(console): State<Arc<Console>>,
    Extension(browser): Extension<Browser>,
    Query(next): Query<NextPage>,
    headers: HeaderMap,
    Form(LoginForm { user, password, token }): Form<LoginForm>,
) -> Response {
    let credentials = Credentials { user, password };
    let access = NodeAccess::new(console, browser).with_token(&token);
    if let Err(failure) = access.check_login(Some(&credentials)).await {
        return form(&credentials.user, Some(&failure), next.page());
    }
    begin_session(&access, &headers, Some(credentials), next.page())
}

/// Replaces the browser's session with a new one, and redirects to `page`.
fn begin_session(
    access: &NodeAccess,
    headers: &HeaderMap,
    credentials: Option<Credentials>,
    page: &str,
) -> Response {
    let (cookie, sessions) = (Cookie::new(headers, access.browser), &access.console.sessions);
    if let Some(previous) = cookie.read(headers) {
        sessions.remove(previous);
    }
    let session = sessions.create(credentials, access.browser.address.ip(), Instant::now());
    session.state().has_token = access.browser.has_token;
    cookie.attach(&session.id, Redirect::to(page))
}

#[derive(Deserialize)]
pub(crate) struct LogoutForm {
    token: String,
}

pub(crate) async fn log_out(
    Extension(request): Extension<PageRequest>,
    Form(LogoutForm { token }): Form<LogoutForm>,
) -> Response {
    if !request.session.accepts_form(&token) {
        return outdated_form();
    }
    request.access.console.sessions.remove(&request.session.id);
    Redirect::to("/login").into_response()
}

/// The response to a form that lacks the session's token.
pub(super) fn outdated_form() -> Response {
    let text = "The form does not belong to this session. Nothing was changed.";
    failure_dialog(&Failure::Refused(text.to_owned()))
}

fn form(user: &str, failure: Option<&Failure>, page: &str) -> Response {
    let content = html! {
        p.muted { "Use an ACL user of this cluster. The console can do only what that user can." }
        @if let Some(failure) = failure { p.banner.bad role="alert" { (failure) } }
        form.login method="post" action=(login_url(page)) {
            label {
                "User"
                input name="user" value=(user) autocomplete="username" autocapitalize="none" required;
            }
            label {
                "Password"
                input name="password" type="password" autocomplete="current-password" autofocus;
            }
            @if matches!(failure, Some(Failure::Token)) {
                label { "Token" input name="token" autocomplete="off"; }
            }
            button.primary { "Log in" }
        }
    };
    dialog(failure.map_or(StatusCode::OK, Failure::status), "Log in", &content)
}
