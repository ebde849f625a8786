//! The Overview page: the nodes, charts and recent events, and the actions on nodes.

use std::time::{Duration, Instant};

use axum::extract::Query;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use maud::{Markup, html};
use serde::Deserialize;
use steadfast_status::{AssessedNode, Condition, Health};

use super::diagram;
use super::login::outdated_form;
use super::{resources, shards};
use crate::charts::Period;
use crate::cluster_status::{ClusterStatus, Event};
use crate::failure::{Failure, Result};
use crate::layout::{Page, empty, form_token, section, table};
use crate::page_request::PageRequest;
use crate::ports::{DemoReport, NodeAction, NodeState, Supervisor};
use crate::text::{UNKNOWN, ago, capitalized, count, duration, plural};

const PAGE: Page = Page { tab: "/", title: "Overview", refresh: Some(Duration::from_secs(1)) };
const EVENTS_MAX: usize = 10;
/// A node reports the lag from the time of the previous request. An older value is not shown.
const LAG_AGE_MAX: Duration = Duration::from_secs(6);

/// Which buttons the user gets.
#[derive(Clone, Copy)]
struct Permissions {
    control: bool,
    transfer: bool,
}

#[derive(Deserialize)]
pub(crate) struct OverviewQuery {
    period: Option<Period>,
}

pub(crate) async fn show(
    Extension(request): Extension<PageRequest>,
    Query(query): Query<OverviewQuery>,
) -> Response {
    let supervisor = request.access.supervisor();
    let control = supervisor.is_some() && update_may_control(&request).await;
    let transfer =
        allows(&request, &[b"RAFT", b"TRANSFER", b"1"]).await.unwrap_or(None) == Some(true);
    let may = Permissions { control, transfer };
    let is_demo = supervisor.and_then(Supervisor::demo).is_some();
    let period = query.period.unwrap_or(if is_demo { Period::Minute } else { Period::Hour });
    let cluster = ClusterStatus::take(&request, period).await;
    let content = cluster.map(|cluster| content(&request, &cluster, period, may));
    let periods = html! {
        nav.switcher aria-label="Period of the charts" {
            @for choice in [Period::Minute, Period::Hour] {
                a.button href={ "/?period=" (choice.name()) }
                    aria-current=[(choice == period).then_some("true")] { "Last " (choice.name()) }
            }
        }
    };
    PAGE.render(&request, &periods, content)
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
        Some(
            ClusterStatus::take(request, Period::Minute)
                .await?
                .group
                .leader
                .ok_or_else(no_leader)?,
        )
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
    let (answer, mut state) = (allows(request, &[b"SHUTDOWN"]).await, request.session.state());
    if let Ok(Some(may_control)) = answer {
        state.may_control = may_control;
    }
    answer.is_ok() && state.may_control
}

/// Asks the first node that can tell whether the user may run a command. Returns `None` if all nodes are
/// stopped, paused or loading.
async fn allows(request: &PageRequest, command: &[&[u8]]) -> Result<Option<bool>> {
    let mut result = Ok(None);
    for target in request.access.targets() {
        match async { request.connect(target).await?.allows(command).await }.await {
            Ok(is_allowed) => return Ok(Some(is_allowed)),
            Err(Failure::Credentials) => return Ok(Some(false)),
            Err(failure) if failure.is_loading() => {}
            Err(failure) => result = Err(failure),
        }
    }
    result
}

fn content(
    request: &PageRequest,
    cluster: &ClusterStatus,
    period: Period,
    may: Permissions,
) -> Markup {
    let (supervisor, infos) = (request.access.supervisor(), cluster.infos());
    let scope = match infos.first() {
        _ if cluster.is_single_node() => String::new(),
        Some(info) if supervisor.is_none() => {
            format!("The clients of node {}. A dashed line marks an election.", info.node_id())
        }
        _ => "All nodes. A dashed line marks an election.".to_owned(),
    };
    let events = cluster.events().map(|mut events| {
        events.retain(|it| !cluster.is_single_node() || it.fields.field("term").number().is_none());
        event_list(&events)
    });
    html! {
        (status(cluster, supervisor.and_then(Supervisor::demo)))
        @if !cluster.is_single_node() {
            section.card.topology aria-label="Nodes" {
                (diagram::render(cluster))
                (node_table(request, cluster, may))
            }
        } @else if supervisor.is_some() {
            (actions(request, cluster, cluster.group.nodes[0].id, None, may.control))
        }
        div #problems {
            @for problem in &cluster.group.problems {
                p.banner.warn.bad[cluster.group.health == Health::Critical] { (capitalized(problem)) "." }
            }
            @for note in &cluster.group.notes { p.banner { (capitalized(note)) "." } }
        }
        (resources::render(cluster))
        @if let Some((reporter, reply)) = cluster.shards() { (shards::render(reporter, reply)) }
        (section("Activity", &scope, cluster.charts(period).map(|charts| charts.render())))
        (section("Recent events", "", events))
    }
}

fn version(member: &AssessedNode) -> &str {
    member.status.as_ref().map_or(UNKNOWN, |status| &status.version)
}

fn status(cluster: &ClusterStatus, demo: Option<DemoReport>) -> Markup {
    let total = cluster.group.nodes.len();
    let up =
        cluster.group.nodes.iter().filter(|member| member.condition != Condition::Down).count();
    let (tone, status, detail) = cluster.summary();
    let keys = cluster.infos().first().map(|info| count(info.key_counts().values().sum()));
    html! {
        dl.card.summary {
            div.wide {
                dt { "Status" }
                dd #status role="status" { span class={ "state " (tone) } { (status) } }
                dd #detail .muted { (detail) }
            }
            @if let [node] = &cluster.group.nodes[..] {
                div { dt { "Address" } dd { (node.address) } }
                div { dt { "Version" } dd { (version(node)) } }
                @if let Some(info) = cluster.infos().first() {
                    div { dt { "Uptime" } dd { (duration(info.number("uptime_in_seconds").max(1) * 1000)) } }
                }
            } @else {
                div { dt { "Nodes up" } dd { (up) " of " (total) } }
                @let failures = cluster.tolerated_failures();
                div { dt { "Failures tolerated" } dd #tolerated .warn[failures == 0] { (failures) } }
            }
            div { dt { "Keys" } dd { (keys.as_deref().unwrap_or(UNKNOWN)) } }
            @if let Some(demo) = &demo {
                div { dt { "Acknowledged writes" } dd #acknowledged { (count(demo.acknowledged)) } }
                div {
                    dt { "Lost writes" }
                    dd #lost class=(if demo.lost == 0 { "good" } else { "bad" }) { (count(demo.lost)) }
                }
            }
        }
        @let stopped = demo.as_ref().and_then(|demo| demo.stopped);
        p #demo-note .banner hidden[stopped.is_none()] {
            @if let Some(reason) = stopped { "The demo has stopped, because " (reason) ". Restart `steadfast dev --demo` to run it again." }
        }
        p.banner.bad hidden[demo.as_ref().is_none_or(|demo| demo.last_problem.is_none())] {
            @if let Some(problem) = demo.and_then(|demo| demo.last_problem) {
                "The demo found a problem: " (problem)
            }
        }
    }
}

fn node_table(request: &PageRequest, cluster: &ClusterStatus, may: Permissions) -> Markup {
    let shown = request.session.state().overview_shown.replace(Instant::now());
    let (leader, has_lag) =
        (cluster.group.leader, shown.is_some_and(|at| at.elapsed() <= LAG_AGE_MAX));
    let reaches_leader = cluster.infos().iter().any(|info| Some(info.node_id()) == leader);
    let is_supervised = request.access.supervisor().is_some();
    let own_id = cluster.infos().first().map(|info| info.node_id()).filter(|_| !is_supervised);
    let optional = |number: Option<u64>| number.map_or_else(|| UNKNOWN.to_owned(), count);
    let rows = html! {
        @for member in &cluster.group.nodes {
            @let (condition, tone) = cluster.describe(member);
            @let may_lead = reaches_leader && leader != Some(member.id) && member.is_voter
                && member.condition.is_serving();
            tr id={ "node-" (member.id) } {
                th scope="row" {
                    "Node " (member.id)
                    @if own_id == Some(member.id) { small.muted { " this node" } }
                    small.address.muted { (member.address) }
                }
                td { span.tag[leader == Some(member.id)] { (cluster.role(member).as_deref().unwrap_or(UNKNOWN)) } }
                td { span class={ "state " (tone) } { (condition) } }
                td { (version(member)) }
                td.number title="Committed entries that the node lacks" {
                    (optional(cluster.lag(member.id).filter(|_| has_lag)))
                }
                td { (actions(request, cluster, member.id, may.transfer.then_some(may_lead), may.control)) }
            }
        }
    };
    html! {
        .nodes {
            (table(&["Node", "Role", "Health", "Version", ">Lag", ">Actions"], &rows))
            @if let Some(id) = leader.filter(|_| !reaches_leader && !is_supervised) {
                p.note { "To transfer leadership, open the console of node " (id) "." }
            }
        }
    }
}

/// The buttons of one node. They keep their positions, so that an update does not move one away
/// from the pointer. `may_lead` is `None` for a single node, and for a user who may not transfer leadership.
fn actions(
    request: &PageRequest,
    cluster: &ClusterStatus,
    id: u64,
    may_lead: Option<bool>,
    may_control: bool,
) -> Markup {
    let is_stopped = cluster.process(id) == Some(NodeState::Stopped);
    let pause = if cluster.process(id) == Some(NodeState::Paused) { "Resume" } else { "Pause" };
    html! {
        form.actions method="post" action="/process" {
            (form_token(request))
            input type="hidden" name="node" value=(id);
            @if let Some(may_lead) = may_lead {
                button formaction="/transfer" disabled[!may_lead]
                    aria-label={ "Make leader: node " (id) } { "Make leader" }
            }
            @if may_control {
                @for (label, applies) in [(pause, !is_stopped), ("Restart", true), ("Kill", !is_stopped)] {
                    button.danger[label == "Kill"] name="action" value=(label.to_lowercase())
                        disabled[!applies] aria-label={ (label) " node " (id) } {
                        (label)
                    }
                }
            }
        }
    }
}

fn event_list(events: &[Event]) -> Markup {
    if events.is_empty() {
        return empty("No events", "Events such as snapshots and flushes appear here.");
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
