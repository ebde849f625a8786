//! The command prompt. The lines of one submission run on one new connection. They are sent as
//! inline commands, so the node splits and unquotes the arguments.

use axum::extract::Query;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use maud::{Markup, html};
use serde::Deserialize;

use super::login::outdated_form;
use crate::failure::{Failure, Result};
use crate::layout::{Page, form_token, staleness};
use crate::page_request::{NodeConnection, PageRequest};
use crate::resp::Value;
use crate::text::{escape, escape_lines, url};

const PAGE: Page = Page { tab: "/prompt", title: "Prompt", refresh: None };
const LINES_MAX: usize = 20;
/// How much text one submission may add to the transcript, which every session keeps in memory.
const OUTPUT_BYTES_MAX: usize = 16 << 10;
const TRANSCRIPT_BYTES_MAX: usize = 32 << 10;

/// Commands that change the connection's user or protocol, that have no single reply, or whose
/// job would return to its queue when the connection closes.
const UNSUPPORTED: &str = "auth hello reset monitor subscribe psubscribe ssubscribe unsubscribe \
    punsubscribe sunsubscribe sync psync client|reply blpop brpop";
/// Commands that change nothing, although they lack the flag `readonly`.
const HARMLESS: &str = "ping echo time info role lastsave select command inspect pubsub acl|whoami \
    client|list client|info config|get feed|list function|list latency|doctor latency|history \
    latency|latest memory|doctor memory|stats module|list queue|list raft|nodes slowlog|get slowlog|len";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PromptForm {
    token: String,
    db: u16,
    commands: String,
}

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(PromptForm { db, .. }): Query<PromptForm>,
) -> Response {
    let content = request.open(None, 0).await.map(|reader| {
        html! {
            (staleness(&reader))
            @if let Err(failure) = reader.node.check_may_write() { p.banner { (failure) } }
            (form(&request, db))
            @for (input, output) in &request.session.state().transcript {
                .card.exchange { pre.data.input { (input) } pre.data.output { (output) } }
            }
        }
    });
    PAGE.render(&request, &html! {}, content)
}

pub(crate) async fn submit(
    Extension(request): Extension<PageRequest>,
    Form(PromptForm { token, mut db, commands }): Form<PromptForm>,
) -> Response {
    if !request.session.accepts_form(&token) {
        return outdated_form();
    }
    let lines: Vec<&str> = commands.lines().map(str::trim).filter(|it| !it.is_empty()).collect();
    let output = run(&request, &lines, &mut db).await;
    let output = output.unwrap_or_else(|failure| format!("{failure}\nNo command was run."));
    let transcript = &mut request.session.state().transcript;
    transcript.push_front((shorten(&lines.join("\n"), OUTPUT_BYTES_MAX / 4), output));
    let mut bytes = 0;
    transcript.retain(|(input, output)| {
        bytes += (input.len() + output.len()).max(TRANSCRIPT_BYTES_MAX / 20);
        bytes <= TRANSCRIPT_BYTES_MAX
    });
    // After the redirect, reloading the page does not repeat the commands.
    Redirect::to(&url(PAGE.tab, &[("db", &db.to_string())])).into_response()
}

/// Checks all lines, and then runs them until one fails. Returns the replies as text, or an error if
/// no line was sent. `db` follows any `SELECT`.
async fn run(request: &PageRequest, lines: &[&str], db: &mut u16) -> Result<String> {
    if !(1..=LINES_MAX).contains(&lines.len()) {
        return Err(Failure::Rejected("Enter between 1 and 20 commands."));
    }
    let (mut node, mut is_in_transaction) = (request.open(None, *db).await?.node, false);
    let mut names = Vec::new();
    for line in lines {
        let [name, argument] = check(&mut node, line).await?;
        is_in_transaction =
            name == "multi" || is_in_transaction && name != "exec" && name != "discard";
        names.push([name, argument]);
    }
    if is_in_transaction {
        return Err(Failure::Rejected("Enter the whole transaction at once, up to its EXEC."));
    }
    let (mut output, bytes_max) = (Vec::new(), OUTPUT_BYTES_MAX / lines.len());
    for (index, (line, [name, argument])) in lines.iter().zip(names).enumerate() {
        let reply = node.call_inline(line).await;
        let text = match &reply {
            Ok(reply) => format_reply(reply, 0),
            Err(it) if it.is_outcome_unknown() => {
                format!("{it} The command may have been applied.")
            }
            Err(failure) => format!("(error) {failure}"),
        };
        output.push(shorten(&text, bytes_max));
        if name == "select" && text == "OK" {
            *db = argument.trim_matches(['"', '\'']).parse().unwrap_or(*db);
        }
        if (reply.is_err() || node.is_broken()) && index + 1 < lines.len() {
            output.push("The remaining commands were not sent.".to_owned());
            break;
        }
    }
    Ok(output.join("\n"))
}

/// Checks that the console may send a line. Returns its first two words in lower case.
async fn check(node: &mut NodeConnection, line: &str) -> Result<[String; 2]> {
    let mut words = line.split_ascii_whitespace().map(str::to_ascii_lowercase);
    let [name, second] = [(); 2].map(|()| words.next().unwrap_or_default());
    // The node must find the same name in the line as this function does.
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        || line.contains(|it: char| it.is_control() && it != '\t')
    {
        return Err(Failure::Rejected(
            "Begin each line with the name of a command, without quotes. Write control characters \
             as \"\\xNN\".",
        ));
    }
    let subcommand = format!("{name}|{second}");
    let is_in = |list: &str| list.split(' ').any(|it| it == name || it == subcommand);
    if is_in(UNSUPPORTED) {
        return Err(Failure::Rejected(
            "This command needs a connection of its own. Use `steadfast cli`.",
        ));
    }
    if !node.may_write() && !is_in(HARMLESS) {
        let specs =
            node.call(&[b"COMMAND", b"INFO", name.as_bytes(), subcommand.as_bytes()]).await?;
        if *specs.at(0) == Value::Nil {
            return Err(Failure::Rejected("The node does not know this command."));
        }
        let mut flags = specs.items().iter().flat_map(|spec| spec.at(2).items());
        if !flags.any(|flag| flag.bytes() == b"readonly") {
            node.check_may_write()?;
        }
    }
    Ok([name, second])
}

/// Formats a reply much as `redis-cli` does. `indent` is the column at which the reply begins.
fn format_reply(reply: &Value, indent: usize) -> String {
    match reply {
        Value::Nil => "(nil)".to_owned(),
        Value::Int(number) => format!("(integer) {number}"),
        Value::Error(text) => format!("(error) {text}"),
        Value::Omitted => "… (the rest of the reply is not shown)".to_owned(),
        Value::Text(_, 0) => "(empty string)".to_owned(),
        Value::Text(bytes, length) => {
            let text = if indent > 0 {
                escape(bytes)
            } else {
                escape_lines(bytes).replace("\\x0d\n", "\n")
            };
            if bytes.len() < *length { format!("{text}… ({length} bytes)") } else { text }
        }
        Value::Array(items) if items.is_empty() => "(empty array)".to_owned(),
        Value::Array(items) => {
            let width = items.len().to_string().len();
            let line = |(number, item)| {
                format!("{number:>width$}) {}", format_reply(item, indent + width + 2))
            };
            (1..).zip(items).map(line).collect::<Vec<_>>().join(&format!("\n{:indent$}", ""))
        }
    }
}

fn shorten(text: &str, bytes_max: usize) -> String {
    match text.char_indices().find(|(at, _)| *at >= bytes_max) {
        Some((end, _)) => format!("{}… (the rest is not shown)", &text[..end]),
        None => text.to_owned(),
    }
}

fn form(request: &PageRequest, db: u16) -> Markup {
    html! {
        form.card.prompt method="post" action=(PAGE.tab) {
            (form_token(request))
            textarea #commands .data name="commands" rows="2" aria-label="Commands" required autofocus
                placeholder="GET session:42" spellcheck="false" autocapitalize="none" {}
            .pager {
                span.muted { "Enter runs the commands, and Shift+Enter adds a line." }
                label { "Database " input type="number" name="db" value=(db) min="0" max="65535" required; }
                button.primary { "Run" }
            }
        }
    }
}
