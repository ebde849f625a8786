//! The notes shown beside the lanes: faults, process starts and stops, leader changes, and every
//! event in the causal cone. Each note is placed at the time of its event, and the axis reserves
//! space for it.

use std::time::Duration;

use super::canvas::{Canvas, Layer};
use super::roles::NodeRole;
use super::scene::{ROW_HEIGHT, Scene};
use super::spans::losses;
use super::svg::{SvgElement, px, truncate_text};
use super::wire::{DeliveryStatus, Flight};
use crate::trace::{Actor, EventKind, TracedMessage};

/// The maximum length of a note.
const MAX_NOTE_CHARS: usize = 60;
/// The end of a fault gets no note if the fault is shorter than this.
const SHORT_FAULT: Duration = Duration::from_secs(1);

/// One line of text beside the lanes.
#[derive(Debug)]
pub(super) struct Note {
    pub(super) at: Duration,
    /// The lane that the note belongs to.
    pub(super) actor: Actor,
    pub(super) text: String,
    pub(super) class: &'static str,
    /// The id of the SVG element that the note links to.
    pub(super) target: Option<String>,
}

/// Returns all notes, sorted by time.
pub(super) fn notes(scene: &Scene<'_>) -> Vec<Note> {
    let mut notes = Vec::new();
    add_event_notes(scene, &mut notes);
    add_leader_notes(scene, &mut notes);
    add_message_notes(scene, &mut notes);
    add_operation_notes(scene, &mut notes);
    if let (Some(subject), Some(violation)) = (&scene.subject, scene.report.violations.first()) {
        let text = format!("violation: {}", violation.check);
        notes.push(note(subject.at, Actor::World, text, "verdict"));
    }
    notes.sort_by_key(|note| note.at);
    notes.dedup_by(|one, other| one.at == other.at && one.text == other.text);
    notes
}

fn note(at: Duration, actor: Actor, text: String, class: &'static str) -> Note {
    Note { at, actor, text, class, target: None }
}

/// Adds notes for faults, starts and stops, and for the disk and state machine events in the cone.
fn add_event_notes(scene: &Scene<'_>, notes: &mut Vec<Note>) {
    for (at, event) in scene.report.events.iter().enumerate() {
        let is_in_cone = scene.cone.events.contains(&at);
        let class = if is_in_cone { "cone" } else { "plain" };
        let actor = event.actor;
        let (text, class) = match &event.kind {
            EventKind::Fault { number, begins: None } => {
                if is_short(scene, *number, event.at) {
                    continue;
                }
                (format!("fault {number} ends"), "fault")
            }
            EventKind::Fault { number, begins: Some(text) } => {
                let begun = scene.spans.iter();
                let mut begun =
                    begun.filter(|span| (span.number, span.from) == (*number, event.at));
                let text = begun.next().map_or(text.as_str(), |span| span.text.as_str());
                (format!("fault {number}: {text}"), "fault")
            }
            EventKind::Started => (format!("{actor} starts"), class),
            EventKind::Stopped(reason) => match losses(reason) {
                lost if !lost.is_empty() => (format!("{actor} loses power; lost: {lost}"), class),
                _ if is_stopped_by_fault(scene, actor, event.at) => continue,
                _ => (format!("{actor} {reason}"), class),
            },
            EventKind::Note(text) if actor == Actor::World && text.contains("healed") => {
                (text.clone(), "fault")
            }
            EventKind::Restored { index, .. } if is_in_cone => {
                (format!("{actor} restores its state up to entry {index}"), class)
            }
            EventKind::Applied { index, term, .. } if is_in_cone => {
                (format!("{actor} applies entry {index} of term {term}"), class)
            }
            EventKind::Disk { kind, file, bytes } if is_in_cone && is_subject(scene, actor) => {
                let bytes = if *bytes > 0 { format!(", {bytes} bytes") } else { String::new() };
                (format!("{actor} {kind} {file}{bytes}"), class)
            }
            _ => continue,
        };
        let is_drawn = is_in_cone && event.kind != EventKind::Started;
        let target = is_drawn.then(|| format!("e{at}"));
        notes.push(Note { target, ..note(event.at, actor, text, class) });
    }
}

/// Returns whether a fault was so short that its end needs no note.
fn is_short(scene: &Scene<'_>, number: u32, ended_at: Duration) -> bool {
    let mut spans = scene.spans.iter().filter(|span| span.number == number);
    spans.any(|span| span.to == Some(ended_at) && ended_at.saturating_sub(span.from) < SHORT_FAULT)
}

/// Returns whether a fault's note already reports that the process stopped.
fn is_stopped_by_fault(scene: &Scene<'_>, actor: Actor, at: Duration) -> bool {
    let Actor::Node(id) = actor else { return false };
    scene.spans.iter().any(|span| span.is_stop() && span.from == at && span.nodes.contains(&id))
}

fn is_subject(scene: &Scene<'_>, actor: Actor) -> bool {
    let Actor::Node(id) = actor else { return false };
    scene.subject.as_ref().is_some_and(|subject| subject.nodes.contains(&id))
}

fn add_leader_notes(scene: &Scene<'_>, notes: &mut Vec<Note>) {
    for (id, periods) in &scene.roles {
        for period in periods.iter().filter(|candidate| candidate.role == NodeRole::Leader) {
            let text = format!("n{id} is the leader in term {}", period.term);
            notes.push(note(period.from, Actor::Node(*id), text, "plain"));
        }
    }
}

fn add_message_notes(scene: &Scene<'_>, notes: &mut Vec<Note>) {
    for flight in &scene.flights {
        let received = match flight.delivery {
            DeliveryStatus::Received(at) => scene.cone.events.contains(&at),
            _ => false,
        };
        if !received && !scene.cone.events.contains(&flight.sent) {
            continue;
        }
        let Some(event) = scene.report.events.get(flight.sent) else { continue };
        let text = describe_flight(flight);
        let target = Some(format!("e{}", flight.sent));
        notes.push(Note { target, ..note(event.at, event.actor, text, "cone") });
    }
}

fn describe_flight(flight: &Flight<'_>) -> String {
    let TracedMessage { from, to, term, .. } = flight.message;
    let end = match flight.delivery {
        DeliveryStatus::Lost => ", lost",
        DeliveryStatus::InFlight => ", in flight",
        DeliveryStatus::Received(_) => "",
    };
    format!("n{from} \u{2192} n{to}  {}, term {term}{end}", describe_message(flight.message))
}

/// Returns a short description of a Raft message.
pub(super) fn describe_message(message: &TracedMessage) -> String {
    let TracedMessage { index, entries, reject, .. } = message;
    match (message.name(), *reject) {
        ("MsgAppend", _) if *entries == 1 => format!("entry {}", index + 1),
        ("MsgAppend", _) if *entries > 1 => {
            format!("entries {}\u{2013}{}", index + 1, index + *entries as u64)
        }
        ("MsgAppend", _) => format!("probe at {index}"),
        ("MsgAppendResponse", false) => format!("acknowledges up to {index}"),
        ("MsgAppendResponse", true) => format!("rejects entries after {index}"),
        ("MsgRequestVote", _) => "requests a vote".to_owned(),
        ("MsgRequestPreVote", _) => "requests a pre-vote".to_owned(),
        ("MsgRequestVoteResponse", false) => "grants the vote".to_owned(),
        ("MsgRequestVoteResponse", true) => "rejects the vote".to_owned(),
        ("MsgRequestPreVoteResponse", false) => "grants the pre-vote".to_owned(),
        ("MsgRequestPreVoteResponse", true) => "rejects the pre-vote".to_owned(),
        ("MsgSnapshot", _) => "snapshot".to_owned(),
        (name, _) => name.trim_start_matches("Msg").to_owned(),
    }
}

fn add_operation_notes(scene: &Scene<'_>, notes: &mut Vec<Note>) {
    for at in &scene.cone.operations {
        let Some(operation) = scene.report.operations.get(*at) else { continue };
        let number = operation.client.trim_start_matches('c').parse().unwrap_or_default();
        let actor = Actor::Client(number);
        let is_named =
            scene.subject.as_ref().is_some_and(|subject| subject.operations.contains(at));
        let class = if is_named { "named" } else { "cone" };
        let (client, node) = (&operation.client, operation.connection.node);
        let request = format!("{client} \u{2192} n{node}  {}", operation.request.readable());
        let mut line = |at: Duration, text: String| {
            let target = Some(format!("o{number}-{}", operation.invoked.as_micros()));
            notes.push(Note { target, ..note(at, actor, text, class) });
        };
        line(operation.invoked, request);
        if let Some(returned) = operation.returned {
            line(returned, format!("{client} \u{2190} n{node}  {}", operation.outcome.readable()));
        }
    }
}

/// Returns the y coordinate of each note. A note is placed at its event's time, or in the next free
/// row if that position is taken.
pub(super) fn y_positions(scene: &Scene<'_>) -> Vec<f64> {
    let mut next_free_y = 0.0;
    let position = |note: &Note| {
        let y = f64::max(scene.y(note.at), next_free_y);
        next_free_y = y + ROW_HEIGHT;
        y
    };
    scene.notes.iter().map(position).collect()
}

/// Draws the notes, each with a thin line from its lane.
pub(super) fn draw(scene: &Scene<'_>, canvas: &mut Canvas) {
    for (note, y) in scene.notes.iter().zip(y_positions(scene)) {
        let at = scene.y(note.at);
        let x = scene.notes_x;
        let from = scene.x(note.actor).map_or(x - 10.0, |lane| lane + 9.0);
        let bend = format!(
            "M{} {}H{}L{} {}H{}",
            px(from),
            px(at),
            px(x - 14.0),
            px(x - 8.0),
            px(y),
            px(x - 3.0)
        );
        canvas
            .add(Layer::Background, SvgElement::path(&bend).class(&format!("hair {}", note.class)));
        let text = SvgElement::text(x, y + 3.5, &truncate_text(&note.text, MAX_NOTE_CHARS));
        let text = text.class(&format!("note {}", note.class)).title(&note.text);
        let text = match &note.target {
            Some(target) => SvgElement::new("a").set("href", &format!("#{target}")).child(text),
            None => text,
        };
        canvas.add(Layer::Note, text);
    }
}
