//! Actions that change data or end a client. A link opens a page that describes the action, and only
//! that page's form performs it. An action fails if its subject has changed since that page opened.

use std::hash::{DefaultHasher, Hash, Hasher};

use axum::extract::Query;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use maud::{Markup, html};
use serde::Deserialize;

use super::login::outdated_form;
use super::search::key_url;
use crate::failure::{Failure, Result};
use crate::info::attribute;
use crate::layout::{Page, form_token};
use crate::page_request::{NodeConnection, PageRequest};
use crate::preview::{self, indent_json};
use crate::resp::Value;
use crate::text::{binary, escape, escape_lines, shortened, unescape, url};

/// The size of the largest value that can be edited.
pub(crate) const EDITED_BYTES_MAX: usize = 16 << 10;
/// The size of the largest job or lock that an action reads.
const READ_BYTES_MAX: usize = 1 << 20;
/// How often a transaction is tried while clients change other parts of its key.
const ATTEMPTS_MAX: usize = 10;

const GONE: Failure = Failure::Rejected("The key, element or client no longer exists.");
const CHANGED: Failure = Failure::Rejected(
    "Another client has changed this value since the page opened. Cancel and start again.",
);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum Kind {
    Delete,
    Expire,
    EditString,
    EditJson,
    EditField,
    EditElement,
    EditMember,
    EditScore,
    Release,
    Retry,
    Disconnect,
}

impl Kind {
    /// Returns the label of the link, the title of the page, and the consequence.
    const fn texts(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Delete => ("Delete", "Delete key", "The key is deleted on all nodes."),
            Self::Expire => {
                ("Expire", "Set expiry", "Leave the field empty to keep the key forever.")
            }
            Self::EditString => (
                "Edit",
                "Replace value",
                "The TTL stays the same, but a lock becomes an ordinary key. \\xNN stands for one byte.",
            ),
            Self::EditField | Self::EditElement | Self::EditMember => {
                ("Edit", "Replace value", "The TTL stays the same. \\xNN stands for one byte.")
            }
            Self::EditJson | Self::EditScore => {
                ("Edit", "Replace value", "The TTL stays the same.")
            }
            Self::Release => (
                "Release",
                "Release lock",
                "The holder is not told, and may still be working when the next client gets the lock.",
            ),
            Self::Retry => (
                "Retry",
                "Retry job",
                "The job leaves this list, and joins the queue as with LPUSH.",
            ),
            Self::Disconnect => (
                "Disconnect",
                "Disconnect client",
                "Its pending job returns to the queue. Most clients reconnect by themselves.",
            ),
        }
    }

    /// Returns whether the console and the user's ACL rules allow this action on a key.
    pub(super) async fn is_allowed(self, node: &mut NodeConnection, key: &[u8]) -> bool {
        let commands: Vec<Vec<&[u8]>> = match self {
            Self::Delete => vec![vec![b"DEL", key]],
            Self::Expire => vec![vec![b"TTL", key], vec![b"EXPIRE", key, b"1"]],
            Self::Release => vec![
                vec![b"DEL", key],
                vec![b"FENCE", key, b""],
                vec![b"FENCED", key, b"1", b"DEL", key],
            ],
            Self::Disconnect => vec![vec![b"CLIENT", b"KILL", b"ID", b"1"]],
            _ => [
                self.writes(key, b"0", b"", key),
                vec![vec![b"WATCH", key], vec![b"MULTI"], vec![b"EXEC"]],
            ]
            .concat(),
        };
        for command in &commands {
            if !node.may_write() || !node.allows(command).await.unwrap_or(false) {
                return false;
            }
        }
        true
    }

    /// Returns the transaction of an edit or a retry. `new` is the new value, or the queue.
    fn writes<'a>(
        self,
        key: &'a [u8],
        part: &'a [u8],
        old: &'a [u8],
        new: &'a [u8],
    ) -> Vec<Vec<&'a [u8]>> {
        let commands: &[&[&[u8]]] = match self {
            Self::EditString => &[&[b"SET", key, new, b"KEEPTTL"]],
            Self::EditJson => &[&[b"JSON.SET", key, b"$", new]],
            Self::EditField => &[&[b"HSETEX", key, b"KEEPTTL", b"FIELDS", b"1", part, new]],
            Self::EditElement => &[&[b"LSET", key, part, new]],
            Self::EditMember if new == part => &[&[b"SADD", key, new]],
            Self::EditMember => &[&[b"SADD", key, new], &[b"SREM", key, part]],
            Self::EditScore => &[&[b"ZADD", key, b"XX", new.trim_ascii(), part]],
            // A transaction continues after an error. With LMOVE as its last step, the job then
            // stays in the dead-letter list.
            _ => &[
                &[b"RPUSH", key, old],
                &[b"LREM", key, b"1", old],
                &[b"LMOVE", key, new, b"RIGHT", b"LEFT"],
            ],
        };
        commands.iter().map(|command| command.to_vec()).collect()
    }

    /// Renders a link to the confirmation page. `subject` completes the label for screen readers.
    pub(super) fn link(self, subject: &[u8], parameters: &[(&str, &str)]) -> Markup {
        let (kind, label) = (format!("{self:?}"), self.texts().0);
        let subject = escape(&subject[..subject.len().min(100)]);
        html! {
            a.button.danger[self == Self::Delete] aria-label={ (label) " " (subject) }
                href=(url("/action", &[&[("kind", &*kind)], parameters].concat())) { (label) }
        }
    }
}

/// The parameters of the link and the fields of the form. Binary strings are escaped.
#[derive(Deserialize)]
pub(crate) struct Action {
    kind: Kind,
    /// The node of a client, in a development cluster.
    node: Option<u64>,
    #[serde(default)]
    db: u16,
    /// The name of a key, or the ID of a client.
    #[serde(default)]
    name: String,
    /// A field, a member or an index within the key.
    #[serde(default)]
    part: String,
    /// What the user enters: a value, a number of seconds or the name of a queue.
    #[serde(default)]
    value: String,
    /// Identifies what the user has seen: a hash of the value, a TTL, a fencing token or an address.
    #[serde(default)]
    expected: String,
    #[serde(default)]
    token: String,
}

pub(crate) async fn confirm(
    Extension(request): Extension<PageRequest>,
    Query(mut action): Query<Action>,
) -> Response {
    let details = async { action.prepare(&mut action.connect(&request).await?).await }.await;
    action.render(&request, details)
}

pub(crate) async fn perform(
    Extension(request): Extension<PageRequest>,
    Form(action): Form<Action>,
) -> Response {
    if !request.session.accepts_form(&action.token) {
        return outdated_form();
    }
    let (failure, outcome) = match action.connect(&request).await {
        Err(failure) => (failure, "Nothing was changed."),
        Ok(mut node) => match action.run(&mut node).await {
            Ok(message) => {
                request.session.state().notice = Some(Ok(message.to_owned()));
                return Redirect::to(&action.next_page()).into_response();
            }
            Err(failure) if failure.is_outcome_unknown() => {
                (failure, "The change may have been applied. Check before you try again.")
            }
            Err(failure) => (failure, "Nothing was changed."),
        },
    };
    // The form is shown again, so that the user's input is not lost.
    let alert = html! { p.banner.bad role="alert" { strong { (outcome) } " " (failure) } };
    (failure.status(), action.render(&request, Ok(alert))).into_response()
}

impl Action {
    async fn connect(&self, request: &PageRequest) -> Result<NodeConnection> {
        let node = match self.node {
            Some(id) if request.access.supervisor().is_some() => request.connect(Some(id)).await?,
            _ => request.open(None, self.db).await?.node,
        };
        node.check_may_write()?;
        Ok(node)
    }

    /// Fills in the form from the current data. Returns a description of that data.
    async fn prepare(&mut self, node: &mut NodeConnection) -> Result<Markup> {
        let key = &unescape(&self.name)[..];
        node.avoid_touching_keys().await;
        match self.kind {
            Kind::Delete => {}
            Kind::Expire => {
                let ttl = Some(node.call(&[b"TTL", key]).await?).filter(|it| *it != Value::Int(-2));
                self.value = ttl.ok_or(GONE)?.number().map_or_default(|it| it.to_string());
                self.expected.clone_from(&self.value);
            }
            Kind::Release => {
                let holder = self.read(node).await?;
                let token = node.call(&[b"FENCE", key, holder.bytes()]).await?.number();
                self.expected = token.ok_or(GONE)?.to_string();
                return Ok(html! {
                    p { "Held by " (shortened(&holder, 200)) " with fencing token " (self.expected) "." }
                });
            }
            Kind::Disconnect => {
                let client = node.call(&[b"CLIENT", b"LIST", b"ID", key]).await?;
                let field = |name| attribute(&client.text(), ' ', name).to_owned();
                self.expected = Some(field("addr")).filter(|it| !it.is_empty()).ok_or(GONE)?;
                return Ok(html! {
                    p { "User " (field("user")) " at " (self.expected) " " (field("name")) }
                });
            }
            Kind::Retry => {
                let job = self.read(node).await?;
                self.expected = fingerprint(&job);
                return Ok(html! { div { (preview::show(&job, EDITED_BYTES_MAX, None)) } });
            }
            _ => {
                let value = self.read(node).await?;
                if value.length() > EDITED_BYTES_MAX {
                    return Err(Failure::TooLarge);
                }
                self.expected = fingerprint(&value);
                self.value = match self.kind {
                    Kind::EditJson => escape_lines(&indent_json(value.bytes())),
                    Kind::EditMember => escape_lines(&unescape(&self.part)),
                    _ => escape_lines(value.bytes()),
                };
            }
        }
        Ok(html! {})
    }

    /// Reads the value that an edit replaces, the job to retry, or the lock's holder.
    async fn read(&self, node: &mut NodeConnection) -> Result<Value> {
        let (key, part) = (&unescape(&self.name)[..], &unescape(&self.part)[..]);
        let argv: &[&[u8]] = match self.kind {
            Kind::EditString | Kind::Release => &[b"GET", key],
            Kind::EditJson => &[b"JSON.GET", key],
            Kind::EditField => &[b"HGET", key, part],
            Kind::EditMember => &[b"SISMEMBER", key, part],
            Kind::EditScore => &[b"ZSCORE", key, part],
            _ => &[b"LINDEX", key, part],
        };
        existing(node.call_with_limit(argv, READ_BYTES_MAX).await?)
    }

    /// Performs the action, and returns the message for its success.
    async fn run(&self, node: &mut NodeConnection) -> Result<&'static str> {
        let (key, expected) = (&unescape(&self.name)[..], self.expected.as_bytes());
        let (argv, message): (&[&[u8]], _) = match self.kind {
            Kind::Delete => (&[b"DEL", key], "The key was deleted."),
            // Only an expiry that the user has seen is removed.
            Kind::Expire if self.value.is_empty() && !expected.is_empty() => {
                (&[b"PERSIST", key], "The expiry was removed.")
            }
            // EXPIRE would delete the key.
            Kind::Expire if !self.value.parse::<u64>().is_ok_and(|seconds| seconds > 0) => {
                return Err(Failure::Rejected("Enter a positive number of seconds."));
            }
            Kind::Expire => (&[b"EXPIRE", key, self.value.as_bytes()], "The expiry was set."),
            Kind::Release => (&[b"FENCED", key, expected, b"DEL", key], "The lock was released."),
            // A node that has restarted uses the same IDs for other clients.
            Kind::Disconnect => (
                &[b"CLIENT", b"KILL", b"ID", key, b"ADDR", expected],
                "The client was disconnected.",
            ),
            Kind::Retry if self.value.is_empty() || unescape(&self.value) == key => {
                return Err(Failure::Rejected("Enter the name of the job's queue."));
            }
            Kind::Retry => {
                return self.replace(node).await.map(|()| "The job is back in its queue.");
            }
            _ => return self.replace(node).await.map(|()| "The value was replaced."),
        };
        existing(node.call(argv).await?).map(|_| message)
    }

    /// Writes in a transaction, provided that the value is still the one that the user has seen.
    async fn replace(&self, node: &mut NodeConnection) -> Result<()> {
        let (key, part) = (&unescape(&self.name)[..], &unescape(&self.part)[..]);
        // Browsers send every line break as CRLF.
        let new = &unescape(&self.value.replace("\r\n", "\n"))[..];
        for _ in 0..ATTEMPTS_MAX {
            node.call(&[b"WATCH", key]).await?;
            let old = self.read(node).await?;
            if fingerprint(&old) != self.expected {
                return Err(CHANGED);
            }
            if self.kind == Kind::Retry {
                node.call(&[b"LLEN", new]).await?; // fails if the queue has another type
            }
            if node.transaction(&self.kind.writes(key, part, old.bytes(), new)).await? {
                return Ok(());
            }
        }
        Err(Failure::Rejected("Other clients change this key too often. Use the command prompt."))
    }

    const fn tab(&self) -> &'static str {
        match self.kind {
            Kind::Release | Kind::Retry => "/locks",
            Kind::Disconnect => "/clients",
            _ => "/keys",
        }
    }

    fn next_page(&self) -> String {
        let node = self.node.map_or_default(|id| id.to_string());
        match self.kind {
            Kind::Disconnect => url(self.tab(), &[("node", &node)]),
            Kind::Delete | Kind::Release => url(self.tab(), &[("db", &self.db.to_string())]),
            _ => key_url(self.db, &unescape(&self.name)),
        }
    }

    fn render(&self, request: &PageRequest, details: Result<Markup>) -> Response {
        let (_, title, consequence) = self.kind.texts();
        let (kind, db) = (format!("{:?}", self.kind), self.db.to_string());
        let Self { name, part, expected, .. } = self;
        let fields =
            [("kind", &kind), ("db", &db), ("name", name), ("part", part), ("expected", expected)];
        let form = |details: Markup| {
            html! {
                form.card.confirm method="post" action="/action" {
                    (form_token(request))
                    @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
                    @if let Some(id) = self.node { input type="hidden" name="node" value=(id); }
                    h2 {
                        @if self.kind == Kind::Disconnect { "Client " } @else { span.muted { "db " (db) " › " } }
                        (binary(&unescape(name)))
                        @if !part.is_empty() { span.muted { " › " } (binary(&unescape(part))) }
                    }
                    (details)
                    (self.input())
                    p.muted { (consequence) }
                    .switcher { button.primary { (title) } a.button href=(self.next_page()) { "Cancel" } }
                }
            }
        };
        Page { tab: self.tab(), title, refresh: None }.render(request, &html! {}, details.map(form))
    }

    fn input(&self) -> Markup {
        html! {
            @match self.kind {
                Kind::Delete | Kind::Release | Kind::Disconnect => {},
                Kind::Expire => label { "Seconds" input type="number" name="value" min="1" value=(self.value); },
                Kind::Retry => label { "Queue" input.data name="value" value=(self.value) required; },
                Kind::EditScore => label { "Value" input name="value" value=(self.value) required; },
                // Browsers drop a line break that directly follows the tag.
                _ => textarea.data name="value" aria-label="Value" rows="14" spellcheck="false" {
                    "\n" (self.value)
                },
            }
        }
    }
}

fn existing(reply: Value) -> Result<Value> {
    if matches!(reply, Value::Nil | Value::Int(0)) { Err(GONE) } else { Ok(reply) }
}

fn fingerprint(value: &Value) -> String {
    let mut hasher = DefaultHasher::new();
    value.bytes().hash(&mut hasher);
    hasher.finish().to_string()
}
