//! The Cluster page: the nodes, charts and recent events, and the actions on nodes.

use std::time::{Duration, Instant};

use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use maud::{Markup, html};
use serde::Deserialize;

use super::diagram::{self, describe};
use super::login::outdated_form;
use crate::cluster_status::{ClusterStatus, Event, Health, Member};
use crate::failure::{Failure, Result};
use crate::layout::{Page, empty, form_token, section, table};
use crate::page_request::PageRequest;
use crate::ports::{DemoReport, NodeAction, Supervisor};
use crate::text::{UNKNOWN, ago, count, plural};

const PAGE: Page = Page { tab: "/", title: "Cluster", refresh: Some(Duration::from_secs(1)) };
const EVENTS_MAX: usize = 10;

pub(crate) async fn show(Extension(request): Extension<PageRequest>) -> Response {
    let may_control = request.access.supervisor().is_some() && update_may_control(&request).await;
    let cluster = ClusterStatus::take(&request).await;
    let content = cluster.map(|cluster| content(&request, cluster, may_control));
    PAGE.render(&request, &html! {}, content)
}

#[derive(Deserialize)]
pub(crate) struct TransferForm {
    token: String,
    node: u64,
}

pub(crate) async fn transfer(
    Extension(request): Extension<PageRequest>,
    Form(TransferForm { token, node }): Form<TransferForm>,
) -> Response {
    if !request.session.accepts_form(&token) {
        return outdated_form();
    }
    let notice = match request_transfer(&request, node).await {
        Ok(()) => Ok(format!("The leader was asked to transfer leadership to node {node}.")),
        Err(failure) => Err(format!("The transfer was not confirmed: {failure}")),
    };
    request.session.state().notice = Some(notice);
    Redirect::to("/").into_response()
}

#[derive(Deserialize)]
pub(crate) struct ControlForm {
    token: String,
    node: u64,
    action: NodeAction,
}

pub(crate) async fn control(
    Extension(request): Extension<PageRequest>,
    Form(ControlForm { token, node, action }): Form<ControlForm>,
) -> Response {
    if !request.session.accepts_form(&token) {
        return outdated_form();
    }
    let result = match request.access.supervisor() {
        None => Err("only `steadfast dev` controls processes. Nothing was changed".to_owned()),
        Some(supervisor) if update_may_control(&request).await => supervisor.control(node, action),
        Some(_) => {
            Err("no node has confirmed that the user may run SHUTDOWN. Nothing was changed"
                .to_owned())
        }
    };
    request.session.state().notice =
        result.err().map(|it| Err(format!("The action failed: {it}.")));
    Redirect::to("/").into_response()
}

async fn request_transfer(request: &PageRequest, to: u64) -> Result<()> {
    let target = if request.access.supervisor().is_some() {
        let no_leader = || Failure::Unreachable("The cluster has no leader.".to_owned());
        Some(ClusterStatus::take(request).await?.leader.ok_or_else(no_leader)?.0)
    } else {
        None
    };
    let mut leader = request.connect(target).await?;
    leader.call(&[b"RAFT", b"TRANSFER", to.to_string().as_bytes()]).await.map(drop)
}

/// Returns whether the user may stop and start processes, which requires the permission for
/// `SHUTDOWN`. If every node is stopped, paused or loading, the last answer applies, so that the
/// user can restart one. It does not apply after other failures, which the user could provoke.
async fn update_may_control(request: &PageRequest) -> bool {
    let (user, mut has_failed) = (request.session.user().as_bytes(), false);
    for target in request.access.targets() {
        let reply = match request.connect(target).await {
            Ok(mut node) => node.call(&[b"ACL", b"DRYRUN", user, b"SHUTDOWN"]).await,
            Err(failure) => Err(failure),
        };
        let may_control = match reply {
            Ok(reply) => reply.bytes() == b"OK",
            Err(failure) if failure.is_denied() || matches!(failure, Failure::Credentials) => false,
            Err(Failure::Reply(text)) if text.starts_with("LOADING") => continue,
            Err(_) => {
                has_failed = true;
                continue;
            }
        };
        request.session.state().may_control = may_control;
        return may_control;
    }
    !has_failed && request.session.state().may_control
}

fn content(request: &PageRequest, mut cluster: ClusterStatus, may_control: bool) -> Markup {
    let (now, mut state) = (Instant::now(), request.session.state());
    // A node reports the lag from the time of the previous request, which may be long ago.
    if !state.timeline.is_current(now) || cluster.leader.is_none() {
        cluster.members.iter_mut().for_each(|member| member.lag = None);
    }
    state.timeline.record(&cluster.infos(), cluster.leader.map(|(_, term)| term), now);
    let charts = state.timeline.render();
    drop(state);
    let supervisor = request.access.supervisor();
    let scope = match cluster.infos().first() {
        Some(info) if supervisor.is_none() => format!("Node {}", info.node_id()),
        _ => "All nodes".to_owned(),
    };
    let events = cluster.events().map(|events| event_list(&events));
    html! {
        (overview(&cluster, supervisor.and_then(Supervisor::demo)))
        section.card.topology aria-label="Nodes" {
            (diagram::render(&cluster))
            (node_table(request, &cluster, may_control))
        }
        div #problems {
            @for (id, problem) in cluster.problems() {
                p.banner.bad[!problem.is_warning] { "Node " (id) ": " (problem.message) "." }
            }
        }
        (section("Activity", &format!("{scope}, last minute. A dashed line marks an election."), Ok(charts)))
        (section("Recent events", "", events))
    }
}

fn overview(cluster: &ClusterStatus, demo: Option<DemoReport>) -> Markup {
    let total = cluster.members.len();
    let up = cluster.members.iter().filter(|member| member.health.is_up()).count();
    let (tone, status, detail) = cluster.summary();
    let keys = cluster.infos().first().map(|info| count(info.key_counts().values().sum()));
    html! {
        dl.card.summary {
            div.wide {
                dt { "Status" }
                dd #status role="status" { span class={ "state " (tone) } { (status) } }
                dd #detail .muted { (detail) }
            }
            div { dt { "Nodes up" } dd { (up) " of " (total) } }
            div { dt { "Keys" } dd { (keys.as_deref().unwrap_or(UNKNOWN)) } }
            @if let Some(demo) = &demo {
                div { dt { "Acknowledged writes" } dd #acknowledged { (count(demo.acknowledged)) } }
                div {
                    dt { "Lost writes" }
                    dd #lost class=(if demo.lost == 0 { "good" } else { "bad" }) { (count(demo.lost)) }
                }
            }
        }
        p.banner.bad hidden[demo.as_ref().is_none_or(|demo| demo.last_problem.is_none())] {
            @if let Some(problem) = demo.and_then(|demo| demo.last_problem) {
                "The demo found a problem: " (problem)
            }
        }
    }
}

fn node_table(request: &PageRequest, cluster: &ClusterStatus, may_control: bool) -> Markup {
    let leader = cluster.leader.map(|(id, _)| id);
    let reaches_leader = cluster.infos().iter().any(|info| Some(info.node_id()) == leader);
    let is_supervised = request.access.supervisor().is_some();
    let own_id = cluster.infos().first().map(|info| info.node_id()).filter(|_| !is_supervised);
    let optional = |number: Option<u64>| number.map_or_else(|| UNKNOWN.to_owned(), count);
    let rows = html! {
        @for member in &cluster.members {
            @let (condition, tone) = describe(member.health);
            @let may_lead = reaches_leader && leader != Some(member.id) && member.is_voter
                && member.health == Health::Healthy;
            tr id={ "node-" (member.id) } {
                th scope="row" {
                    "Node " (member.id)
                    @if own_id == Some(member.id) { small.muted { " this node" } }
                }
                td { span.tag[leader == Some(member.id)] { (member.role.unwrap_or(UNKNOWN)) } }
                td { span class={ "state " (tone) } { (condition) } }
                td.number data-label="Term" { (optional(member.term)) }
                td.number data-label="Lag" title="Committed entries that the node lacks" {
                    (optional(member.lag))
                }
                td { (actions(request, member, may_lead, is_supervised.then_some(may_control))) }
            }
        }
    };
    html! {
        .nodes {
            (table(&["Node", "Role", "Health", ">Term", ">Lag", ">Actions"], &rows))
            @if let Some(id) = leader.filter(|_| !reaches_leader && !is_supervised) {
                p.note { "To transfer leadership, open the console of node " (id) "." }
            }
        }
    }
}

/// The buttons of one node. They keep their positions, so that an update does not move one away
/// from the pointer. `may_control` is `None` without a supervisor.
fn actions(
    request: &PageRequest,
    member: &Member,
    may_lead: bool,
    may_control: Option<bool>,
) -> Markup {
    let (id, is_stopped) = (member.id, member.health == Health::Stopped);
    let pause = if member.health == Health::Paused { "Resume" } else { "Pause" };
    html! {
        form.actions method="post" action="/process" {
            (form_token(request))
            input type="hidden" name="node" value=(id);
            button formaction="/transfer" disabled[!may_lead]
                aria-label={ "Make leader: node " (id) } { "Make leader" }
            @if let Some(is_allowed) = may_control {
                @for (label, applies) in [(pause, !is_stopped), ("Restart", true), ("Kill", !is_stopped)] {
                    button.danger[label == "Kill"] name="action" value=(label.to_lowercase())
                        disabled[!(is_allowed && applies)] aria-label={ (label) " node " (id) } {
                        (label)
                    }
                }
            }
        }
    }
}

fn event_list(events: &[Event]) -> Markup {
    if events.is_empty() {
        return empty("No events", "Elections, snapshots and flushes appear here.");
    }
    html! {
        ol.events {
            @for Event { reporter, fields } in events.iter().take(EVENTS_MAX) {
                @let [time, node, term, index, keys] = ["time", "node", "term", "index", "keys"]
                    .map(|name| fields.field(name).number().unwrap_or(0));
                li {
                    @match &*fields.field("event").text() {
                        "leader" => span.state.good {
                            "Node " (node) " leads term " (term)
                        },
                        "leader-lost" => span.state.bad {
                            "Node " (reporter) " no longer sees node " (node) " as the leader of term " (term)
                        },
                        "snapshot" => span.state {
                            "Node " (reporter) " saved a snapshot at entry " (index)
                        },
                        command => span.state.warn {
                            span {
                                (command.to_uppercase()) " removed " (plural(keys, "key", "keys")) ". "
                                a href="/history" { "Undo" }
                            }
                        },
                    }
                    (ago(time))
                }
            }
        }
    }
}
