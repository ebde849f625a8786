//! Draws Raft messages between the lanes. Each arrow runs from the send event to the receive event.
//! It is bent if the message was delayed, and ends in a cross if the message was lost. Heartbeats
//! are drawn as ticks on the sender's lane.

use std::collections::BTreeMap;
use std::time::Duration;

use super::axis::seconds;
use super::canvas::{Canvas, Layer, Priority};
use super::lanes::LANE_HALF_WIDTH;
use super::notes::describe_message;
use super::scene::Scene;
use super::svg::{SvgElement, px};
use super::wire::{DeliveryStatus, Flight, is_heartbeat};
use crate::trace::Actor;

/// A message that is in flight for at least this long is drawn as delayed.
const DELAY_THRESHOLD: Duration = Duration::from_millis(40);
/// Unimportant messages on the same link are merged into one arrow if they are less than this many
/// pixels apart.
const MIN_ARROW_GAP: f64 = 5.0;
/// Heartbeats are merged into one tick if they are less than this many pixels apart.
const MIN_TICK_GAP: f64 = 3.0;

pub(super) fn draw(scene: &Scene<'_>, canvas: &mut Canvas) {
    let mut last_tick = BTreeMap::new();
    let mut last_arrow = BTreeMap::new();
    for flight in &scene.flights {
        let (from, to) = (Actor::Node(flight.message.from), Actor::Node(flight.message.to));
        let (Some(from_x), Some(to_x)) = (scene.x(from), scene.x(to)) else { continue };
        let Some(sent) = scene.report.events.get(flight.sent).map(|event| event.at) else {
            continue;
        };
        let side = if to_x > from_x { 1.0 } else { -1.0 };
        let (start, y) = (from_x + side * LANE_HALF_WIDTH, scene.y(sent));
        if is_heartbeat(flight.message) {
            let last_y = last_tick.entry((from, to)).or_insert(f64::MIN);
            if y - *last_y < MIN_TICK_GAP {
                canvas.count_omitted("heartbeats", 1);
                continue;
            }
            *last_y = y;
            let lost = if flight.delivery == DeliveryStatus::Lost { " lost" } else { "" };
            let tick = SvgElement::line((start, y), (start + side * 5.0, y + 1.0));
            let tick = tick.class(&format!("tick{lost}{}", scene.emphasis_class(false)));
            let priority = if scene.is_near(sent) { Priority::High } else { Priority::Low };
            canvas.add_optional((Layer::Message, priority), "heartbeats", tick);
            continue;
        }
        let ends = ((start, y), to_x - side * LANE_HALF_WIDTH, side);
        let last_y = last_arrow.entry((from, to)).or_insert(f64::MIN);
        arrow(scene, canvas, flight, (sent, ends), last_y);
    }
}

type ArrowEnds = ((f64, f64), f64, f64);

fn arrow(
    scene: &Scene<'_>,
    canvas: &mut Canvas,
    flight: &Flight<'_>,
    (sent, ends): (Duration, ArrowEnds),
    last_y: &mut f64,
) {
    let ((x, y), end, side) = ends;
    let received = match flight.delivery {
        DeliveryStatus::Received(at) => Some(at),
        _ => None,
    };
    let is_in_cone = scene.cone.events.contains(&flight.sent)
        || received.is_some_and(|at| scene.cone.events.contains(&at));
    let received_at = received.and_then(|at| scene.report.events.get(at)).map(|event| event.at);
    let expected_at = sent + Duration::from_millis(scene.report.plan.header.latency_ms);
    let (mut shape, status) = match (received_at, flight.delivery) {
        (Some(at), _) if at.saturating_sub(sent) >= DELAY_THRESHOLD => {
            let near = (end - side * 12.0, scene.y(expected_at.min(at)));
            (
                format!(
                    "M{} {}L{} {}L{} {}",
                    px(x),
                    px(y),
                    px(near.0),
                    px(near.1),
                    px(end),
                    px(scene.y(at))
                ),
                "",
            )
        }
        (Some(at), _) => (format!("M{} {}L{} {}", px(x), px(y), px(end), px(scene.y(at))), ""),
        (None, delivery) => {
            let stop = (x + (end - x) * 0.6, y + (scene.y(expected_at) - y) * 0.6);
            let line = format!("M{} {}L{} {}", px(x), px(y), px(stop.0), px(stop.1));
            if delivery == DeliveryStatus::InFlight {
                (line, " under-way")
            } else {
                let cross = format!("M{} {}l6 6m0-6l-6 6", px(stop.0 - 3.0), px(stop.1 - 3.0));
                (line + &cross, " lost")
            }
        }
    };
    if let Some(at) = received_at {
        // The arrowhead is part of the path, because not all browsers give SVG markers the line's
        // colour.
        let (back, tip) = (px(side * -5.0), format!("{} {}", px(end), px(scene.y(at))));
        shape.extend(["m", &back, " -2.6L", &tip, "l", &back, " 2.6"]);
    }
    let to = received_at
        .map_or_else(|| "never received".to_owned(), |at| format!("received at {}", seconds(at)));
    let tip = format!(
        "{} {} ({}), {to}",
        seconds(sent),
        flight.message,
        describe_message(flight.message)
    );
    let class = format!("message{status}{}", scene.emphasis_class(is_in_cone));
    let element = SvgElement::path(&shape).class(&class).title(&tip);
    let is_close =
        if scene.subject.is_some() { scene.is_in_fine_window(sent) } else { scene.is_near(sent) };
    let priority = match (is_in_cone, is_close || status == " lost") {
        (true, _) => Priority::Required,
        (_, true) => Priority::High,
        _ => Priority::Low,
    };
    let min_gap = match priority {
        Priority::Low => MIN_ARROW_GAP,
        Priority::High if scene.subject.is_none() => MIN_ARROW_GAP / 2.0,
        _ => 0.0,
    };
    if y - *last_y < min_gap {
        canvas.count_omitted("messages", 1);
        return;
    }
    *last_y = y;
    let element = element.set("id", &format!("e{}", flight.sent));
    canvas.add_optional((Layer::Message, priority), "messages", element);
}
