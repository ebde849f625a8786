//! The top of the page: the violation in one sentence, the injected faults with their times, and
//! the command that replays the run.

use std::collections::BTreeMap;
use std::time::Duration;

use super::axis::seconds;
use super::scene::Scene;
use super::spans::FaultSpan;
use super::svg::escape;
use crate::trace::{Actor, EventKind};

/// A fault that occurs at least this many times is listed on one line.
const MIN_REPEATS_TO_GROUP: usize = 3;

/// A one-line description of each check's violation.
const CHECK_DESCRIPTIONS: &[(&str, &str)] = &[
    ("durability", "an acknowledged write is not in the log"),
    ("one-log", "the nodes' logs differ"),
    ("equal-state", "nodes that applied the same entries have different states"),
    ("persistence", "a node lost an entry or a vote that it had acknowledged as durable"),
    ("one-leader", "two nodes were the leader in the same term"),
    ("exactly-once", "a request appears in the log more times than it was sent"),
    ("replies", "a reply differs from the result of replaying the log"),
    ("real-time", "the log's order contradicts real time"),
    ("not-applied", "a request that was reported as not applied is in the log"),
    ("watch", "a transaction's outcome is inconsistent with its watched keys"),
    ("expiry", "a key expired at the wrong time"),
    ("stale-read", "a read missed a write that was acknowledged before it"),
    ("linearizable", "no order of the operations explains the replies that the clients received"),
    ("log-time", "log time deviates from real time"),
    ("wall-time", "the cluster's wall time does not follow the clocks of a majority"),
    ("incarnations", "a node restarted without increasing its incarnation"),
    ("protocol", "a server's reply violates the protocol"),
    ("final-state", "a node's final state does not match the log"),
    ("progress", "the cluster did not finish its work after all faults had healed"),
    ("no-unexpected-exit", "a node exited unexpectedly"),
    ("no-panic", "a panic occurred"),
    ("lock-exclusion", "two clients held the same lock at the same time"),
    ("lock-retention", "a lock was lost while it was held"),
    ("lock-token", "a client released another client's lock"),
    ("jobs", "a job was lost, or delivered again after it was acknowledged"),
    ("fence", "a lock's fencing token did not increase"),
    ("client-cache", "a client received no invalidation for a cached key that changed"),
    ("divergence", "a node served clients after it had detected its divergence"),
    ("messages", "a subscriber missed a message, or received it twice or out of order"),
    ("transactions", "the transactions have a dependency cycle"),
    ("checker-disagreement", "two checkers disagree about the same history"),
    ("total-balance", "transfers between accounts changed the total"),
    ("limiter-window", "a rate limiter admitted more than its limit"),
    ("unique-time", "two requests got the same value from TIME"),
    ("limiter-stuck", "a rate limiter never admitted another request"),
    ("availability", "a node did not serve clients after the faults had healed"),
    ("stability", "there was an unnecessary election, snapshot transfer or rejection"),
    ("rejections", "a node rejected a request without reason, or served one after a lost WATCH"),
    ("sessions", "the sessions of an unreachable node did not expire in time"),
    ("discovery", "a client was sent to the wrong node"),
    ("client-progress", "a client completed no write while a majority served"),
    ("readiness", "a node that completed no write reported that it was ready"),
    ("outage", "a cluster that was only slow completed no write"),
    ("departures", "a job or a lock went to a client that was gone"),
    ("backup", "a restored node differs from its backup"),
    ("undo", "undoing a flush lost a later write, or left out a key"),
    ("disk-usage", "a node used more disk space than allowed"),
    ("memory", "a node used more memory than allowed"),
];

/// Returns the description of a check's violation, or a generic one for an unlisted check.
pub(super) fn describe_check(check: &str) -> &str {
    CHECK_DESCRIPTIONS
        .iter()
        .find(|(name, _)| *name == check)
        .map_or("a guarantee was violated", |(_, text)| text)
}

/// Returns the HTML of the page header.
pub(super) fn header(scene: &Scene<'_>, command: &str) -> String {
    let report = scene.report;
    let plan = &report.plan.header;
    let [answered, rejected, unknown] = report.counts;
    let mut html = format!(
        "<p class=\"run\">{} &middot; seed {} &middot; {} nodes &middot; {} clients &middot; {} \
         simulated &middot; {answered} commands answered, {rejected} rejected, {unknown} with \
         unknown outcome</p>\n",
        escape(&plan.scenario),
        plan.seed,
        report.plan.nodes(),
        plan.clients,
        seconds(report.simulated)
    );
    match report.violations.split_first() {
        None => html += "<h1>All checks passed.</h1>\n",
        Some((first, rest)) => {
            let (check, description) = (escape(first.check), escape(describe_check(first.check)));
            html.extend(["<h1><b>", &check, "</b>: ", &description, ".</h1>\n"]);
            html.extend(["<p class=\"seen\">", &escape(&first.text), "</p>\n"]);
            let others = rest.iter().map(|violation| {
                let (check, text) = (escape(violation.check), escape(&violation.text));
                format!("<li><b>{check}</b> {text}</li>\n")
            });
            if !rest.is_empty() {
                let others: String = others.take(20).collect();
                let more = format!("{} more violations, probably secondary symptoms", rest.len());
                html.extend(["<details><summary>", &more, "</summary>\n<ul>", &others]);
                html += "</ul></details>\n";
            }
        }
    }
    html += &fault_list(scene);
    let command = escape(command);
    html.extend(["<p class=\"replay\"><span>Replay</span> <code>", &command, "</code></p>\n"]);
    html
}

/// Returns the HTML list of the faults that started.
fn fault_list(scene: &Scene<'_>) -> String {
    if scene.spans.is_empty() {
        return "<p>No faults were injected.</p>\n".to_owned();
    }
    let mut lines: Vec<(Duration, String)> = Vec::new();
    let mut by_text: BTreeMap<&str, Vec<&FaultSpan>> = BTreeMap::new();
    for span in &scene.spans {
        by_text.entry(span.text.as_str()).or_default().push(span);
    }
    for spans in by_text.values() {
        if spans.len() >= MIN_REPEATS_TO_GROUP {
            lines.extend(repeated_fault_item(spans));
        } else {
            lines.extend(spans.iter().map(|span| (span.from, fault_item(span))));
        }
    }
    for event in &scene.report.events {
        let text = match (event.actor, &event.kind) {
            (Actor::Node(_), EventKind::Stopped(reason)) if reason.starts_with("exited") => {
                format!("{} {}", event.actor, reason.trim_end_matches('.'))
            }
            (Actor::World, EventKind::Note(text)) if text.contains("healed") => text.clone(),
            _ => continue,
        };
        let (time, text) = (seconds(event.at), escape(&text));
        lines.push((event.at, format!("<li class=\"mute\"><time>{time}</time> {text}.</li>\n")));
    }
    lines.sort_by_key(|(at, _)| *at); // the sort is stable
    let lines: String = lines.into_iter().map(|(_, line)| line).collect();
    format!("<h2>Injected faults</h2>\n<ol>\n{lines}</ol>\n")
}

fn fault_item(span: &FaultSpan) -> String {
    let duration = match span.to.map(|to| to.saturating_sub(span.from)) {
        Some(elapsed) if !elapsed.is_zero() => format!(", for {}", seconds(elapsed)),
        None if !span.is_instant() => ", until the end of the run".to_owned(),
        _ => String::new(),
    };
    let outcome = match span.outcome.join("; ") {
        text if text.is_empty() => text,
        text => format!(" <i>{}.</i>", escape(&text)),
    };
    let (number, time, text) = (span.number, seconds(span.from), escape(&span.text));
    format!("<li value=\"{number}\"><time>{time}</time> {text}{duration}.{outcome}</li>\n")
}

/// Returns a single list item for a repeated fault.
fn repeated_fault_item(spans: &[&FaultSpan]) -> Option<(Duration, String)> {
    let (first, last) = (spans.first()?, spans.last()?);
    let (number, time, text) = (first.number, seconds(first.from), escape(&first.text));
    let (times, last_time) = (spans.len(), seconds(last.from));
    let line = format!(
        "<li value=\"{number}\"><time>{time}</time> {text}, {times} times, most recently at \
         {last_time}.</li>\n"
    );
    Some((first.from, line))
}

/// Returns the HTML of the legend.
pub(super) fn legend(scene: &Scene<'_>) -> String {
    let symbol = |svg: &str, text: &str| {
        format!(
            "<span><svg width=\"22\" height=\"14\" aria-hidden=\"true\">{svg}</svg>{text}</span>\n"
        )
    };
    let lane = |role: &str, letter: &str| {
        format!(
            "<rect x=\"3\" y=\"0\" width=\"16\" height=\"14\" class=\"lane {role}\"/>\
             <text x=\"11\" y=\"11\" class=\"letter {role}\">{letter}</text>"
        )
    };
    let mut html = String::from("<p class=\"legend\">");
    if scene.has_messages() {
        html += &symbol(&lane("leader", "L"), "leader");
        html += &symbol(&lane("candidate", "C"), "candidate");
        html += &symbol(&lane("follower", "F"), "follower");
    }
    html += &symbol(&lane("up", ""), "up");
    html += &symbol(&lane("down", ""), "down");
    html += &symbol("<rect x=\"8\" width=\"7\" height=\"14\" class=\"wall\"/>", "partition");
    html += &symbol("<path d=\"M14 1h-5V13h5\" class=\"bracket\"/>", "other fault");
    html += &symbol(
        "<rect x=\"8\" width=\"7\" height=\"14\" rx=\"1.5\" class=\"answered\"/>",
        "answered",
    );
    html += &symbol("<path d=\"M8 14v-13h7v13\" class=\"unknown\"/>", "outcome unknown");
    html +=
        &symbol("<path d=\"M8 1h7v12h-7zM8 3.5l7 7m0-7l-7 7\" class=\"refused\"/>", "not applied");
    if scene.has_messages() {
        html += &symbol(
            "<path d=\"M1 7h12m-3 -3l6 6m0-6l-6 6\" class=\"message lost\"/>",
            "lost message",
        );
        html += &symbol("<path d=\"M1 7h5\" class=\"tick\"/>", "heartbeat");
    }
    html += &symbol(
        "<rect x=\"4\" y=\"4\" width=\"5\" height=\"5\" class=\"disk write\"/>\
         <rect x=\"12\" y=\"4\" width=\"5\" height=\"5\" class=\"disk sync\"/>",
        "disk write, sync",
    );
    html += &symbol(
        "<rect x=\"1\" y=\"2\" width=\"19\" height=\"10\" class=\"log term-1\"/>",
        "log, coloured by term",
    );
    html += &symbol(
        "<rect x=\"1\" y=\"2\" width=\"19\" height=\"10\" class=\"missing\"/>",
        "applied earlier, not yet reapplied",
    );
    html += &symbol("<path d=\"M11 0V14\" class=\"commit\"/>", "highest index applied by any node");
    html + "</p>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_descriptions_are_distinct_and_have_a_default() {
        let texts: std::collections::BTreeSet<&str> =
            CHECK_DESCRIPTIONS.iter().map(|(name, _)| describe_check(name)).collect();
        assert_eq!(texts.len(), CHECK_DESCRIPTIONS.len());
        assert_eq!(describe_check("new-check"), "a guarantee was violated");
    }
}
