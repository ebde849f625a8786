//! Draws the node lanes: each node's roles, faults and disk operations.

use std::collections::BTreeMap;
use std::time::Duration;

use super::axis::seconds;
use super::canvas::{Canvas, Layer, Priority};
use super::roles::{NodeRole, RolePeriod};
use super::scene::Scene;
use super::spans::{FaultSpan, losses};
use super::svg::{SvgElement, px};
use crate::plan::{CutFrom, Fault};
use crate::trace::{Actor, EventKind};

pub(super) const LANE_HALF_WIDTH: f64 = 8.0;
/// The distance from the middle of a lane to a wall, which is the symbol for a partition.
const WALL_OFFSET: f64 = 21.0;
const WALL_WIDTH: f64 = 7.0;
/// The distance from the middle of a lane to the first fault bracket.
const BRACKET_OFFSET: f64 = 36.0;
const BRACKET_PITCH: f64 = 9.0;
/// The minimum height at which a role period is labelled with the role's letter.
const MIN_LETTER_HEIGHT: f64 = 11.0;
/// Marks of the same kind are merged if they are less than this many pixels apart. The first limit
/// applies near the violation or a fault, and the second applies elsewhere.
const MIN_MARK_GAP_NEAR: f64 = 4.0;
const MIN_MARK_GAP_FAR: f64 = 8.0;
/// The height of a label beside a bracket.
const LABEL_HEIGHT: f64 = 13.0;

pub(super) fn draw(scene: &Scene<'_>, canvas: &mut Canvas) {
    for (id, periods) in &scene.roles {
        let Some(x) = scene.x(Actor::Node(*id)) else { continue };
        let mut before = None;
        for (at, period) in periods.iter().enumerate() {
            let to = periods.get(at + 1).map_or(scene.end, |next| next.from);
            lane(scene, canvas, x, *period, to);
            if before.is_some_and(|term| term != period.term) && period.role != NodeRole::Down {
                let y = scene.y(period.from) + 9.0;
                let text =
                    SvgElement::text(x - LANE_HALF_WIDTH - 2.5, y, &format!("t{}", period.term));
                canvas.add_optional((Layer::Note, Priority::High), "terms", text.class("term"));
            }
            before = Some(period.term);
        }
        draw_faults(scene, canvas, *id, x);
    }
    draw_disk_events(scene, canvas);
}

fn lane(scene: &Scene<'_>, canvas: &mut Canvas, x: f64, period: RolePeriod, to: Duration) {
    let (top, bottom) = (scene.y(period.from), scene.y(to));
    let role = period.role;
    let tip = format!(
        "{}, term {}, {} \u{2013} {}",
        role.class(),
        period.term,
        seconds(period.from),
        seconds(to)
    );
    let bar =
        SvgElement::rect(x - LANE_HALF_WIDTH, top, LANE_HALF_WIDTH * 2.0, (bottom - top).max(1.0));
    let bar = bar.class(&format!("lane {}", role.class())).title(&tip);
    canvas.add(Layer::Lane, bar);
    if bottom - top >= MIN_LETTER_HEIGHT {
        let letter = SvgElement::text(x, top + 9.5, role.letter());
        canvas.add(Layer::Mark, letter.class(&format!("letter {}", role.class())));
    }
}

/// Draws the faults of a node as labelled walls and brackets.
fn draw_faults(scene: &Scene<'_>, canvas: &mut Canvas, id: u64, x: f64) {
    let mut next_free_y = f64::MIN;
    let mut columns: Vec<Duration> = Vec::new(); // the time until which each column is occupied
    for span in scene.spans.iter().filter(|span| span.nodes.contains(&id)) {
        let to = span.to.unwrap_or(scene.end);
        let (top, bottom) = (scene.y(span.from), scene.y(to).max(scene.y(span.from) + 3.0));
        let tip = format!(
            "fault {}: {}, {} \u{2013} {}",
            span.number,
            span.text,
            seconds(span.from),
            seconds(to)
        );
        let side = if span.is_cut() {
            draw_walls(canvas, (span, id, x), (top, bottom), &tip);
            x - WALL_OFFSET - WALL_WIDTH / 2.0
        } else {
            let column = columns.iter().position(|until| *until <= span.from);
            let column = column.unwrap_or(columns.len());
            columns.resize(columns.len().max(column + 1), Duration::ZERO);
            if let Some(until) = columns.get_mut(column) {
                *until = to;
            }
            let side = x - BRACKET_OFFSET - BRACKET_PITCH * column.min(3) as f64;
            let bottom = if span.is_instant() { top + 3.0 } else { bottom };
            let hook = format!("M{} {}h-5V{}h5", px(side + 5.0), px(top), px(bottom));
            canvas.add(Layer::Mark, SvgElement::path(&hook).class("bracket").title(&tip));
            side
        };
        if span.is_pause() {
            let faded = SvgElement::rect(
                x - LANE_HALF_WIDTH - 1.0,
                top,
                LANE_HALF_WIDTH * 2.0 + 2.0,
                bottom - top,
            );
            canvas.add(Layer::Mark, faded.class("paused").title(&tip));
        }
        let y = f64::max(top, next_free_y);
        next_free_y = y + LABEL_HEIGHT;
        label(canvas, span, side.min(x - BRACKET_OFFSET) - 9.0, y);
    }
}

/// Draws a fault's number in a circle, with a short description to its left.
fn label(canvas: &mut Canvas, span: &FaultSpan, x: f64, y: f64) {
    let number = span.number.to_string();
    let half = 3.5 + 3.0 * number.len() as f64;
    let circle =
        SvgElement::rect(x - half, y - 5.5, half * 2.0, 11.0).num("rx", 5.5).class("badge");
    canvas.add(Layer::Note, circle.title(&span.text));
    canvas.add(Layer::Note, SvgElement::text(x, y + 3.2, &number).class("number"));
    canvas.add(
        Layer::Note,
        SvgElement::text(x - half - 3.0, y + 3.2, &span.short_label()).class("what"),
    );
}

fn draw_walls(
    canvas: &mut Canvas,
    (span, id, x): (&FaultSpan, u64, f64),
    (top, bottom): (f64, f64),
    tip: &str,
) {
    let Some(Fault::Cut { from, held, .. }) = &span.fault else { return };
    let sides: &[f64] = match from {
        CutFrom::Node(other) if *other > id => &[1.0],
        CutFrom::Node(_) => &[-1.0],
        _ => &[-1.0, 1.0],
    };
    let kind = match (from, held) {
        (_, true) => "wall held",
        (CutFrom::Clients, false) => "wall clients",
        _ => "wall",
    };
    for side in sides {
        // The client lanes are to the right of the last node.
        let left = x + side * WALL_OFFSET - WALL_WIDTH / 2.0;
        let wall = SvgElement::rect(left, top, WALL_WIDTH, bottom - top).num("rx", 2.0);
        canvas.add(Layer::Wall, wall.class(kind).title(tip));
    }
}

/// Draws marks for disk operations, applied entries and process stops.
fn draw_disk_events(scene: &Scene<'_>, canvas: &mut Canvas) {
    let mut last: BTreeMap<(Actor, &str), f64> = BTreeMap::new();
    for (at, event) in scene.report.events.iter().enumerate() {
        let Some(x) = scene.x(event.actor) else { continue };
        let (y, is_in_cone) = (scene.y(event.at), scene.cone.events.contains(&at));
        let tip = format!("{} {}", seconds(event.at), event.kind);
        match &event.kind {
            EventKind::Disk { kind, .. } => {
                let last_y = last.entry((event.actor, kind)).or_insert(f64::MIN);
                let near = is_in_cone || scene.is_near(event.at);
                if !is_in_cone
                    && y - *last_y < if near { MIN_MARK_GAP_NEAR } else { MIN_MARK_GAP_FAR }
                {
                    canvas.count_omitted("disk operations", 1);
                    continue;
                }
                *last_y = y;
                let mark = disk_mark(kind, x + LANE_HALF_WIDTH + 4.0, y).title(&tip);
                let mark = mark.set("id", &format!("e{at}"));
                let mark = mark.class(&format!("disk {kind}{}", scene.emphasis_class(is_in_cone)));
                let priority = if near { Priority::High } else { Priority::Low };
                canvas.add_optional((Layer::Mark, priority), "disk operations", mark);
            }
            EventKind::Applied { .. } | EventKind::Restored { .. } if is_in_cone => {
                let mark = SvgElement::new("circle").num("cx", x).num("cy", y).num("r", 3.5);
                let mark = mark.set("id", &format!("e{at}")).class("applied").title(&tip);
                canvas.add(Layer::Note, mark);
            }
            EventKind::Stopped(reason) => {
                draw_stop(canvas, reason, (x, y), &format!("e{at}"), &tip);
            }
            _ => {}
        }
    }
}

fn disk_mark(kind: &str, x: f64, y: f64) -> SvgElement {
    match kind {
        "write" => SvgElement::rect(x, y - 2.5, 5.0, 5.0),
        "sync" => SvgElement::rect(x + 7.0, y - 2.5, 5.0, 5.0),
        _ => SvgElement::path(&format!("M{} {}h5", px(x), px(y))),
    }
}

/// Draws a lightning bolt for a power cut, with scissors if data was lost, or a cross for any other
/// stop.
fn draw_stop(canvas: &mut Canvas, reason: &str, (x, y): (f64, f64), id: &str, tip: &str) {
    let is_power = reason.contains("loses power");
    let shape = if is_power {
        format!("M{} {}l-6 8h4.5l-3 7l8.5-9.5h-4.5l3-5.5z", px(x + 1.0), px(y - 8.0))
    } else {
        format!("M{} {}l9 9m0-9l-9 9", px(x - 4.5), px(y - 4.5))
    };
    let class = if is_power { "flash" } else { "killed" };
    canvas.add(Layer::Note, SvgElement::path(&shape).set("id", id).class(class).title(tip));
    let lost = losses(reason);
    if !lost.is_empty() {
        let (left, top) = (x + LANE_HALF_WIDTH + 4.0, y - 4.0);
        let scissors = format!(
            "M{} {}l8 6m0-6l-8 6m-1.5 1.2a1.6 1.6 0 1 0 .1 0zm0-8.4a1.6 1.6 0 1 0 .1 0z",
            px(left + 2.0),
            px(top + 1.0)
        );
        canvas.add(Layer::Note, SvgElement::path(&scissors).class("scissors").title(tip));
        let text = SvgElement::text(left + 13.0, y + 3.5, &lost).class("lost-sectors");
        canvas.add(Layer::Note, text);
    }
}
