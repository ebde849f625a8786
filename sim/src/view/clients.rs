//! Draws the client lanes, with a bar for each operation from its invocation to its return. A bar
//! is open at the bottom if the outcome is unknown, and hollow with a cross if the operation was
//! rejected. Answered operations far from the violation and from faults are merged.

use std::time::Duration;

use super::axis::seconds;
use super::canvas::{Canvas, Layer, Priority};
use super::scene::Scene;
use super::svg::{SvgElement, px};
use crate::history::{Operation, Outcome};
use crate::trace::Actor;

/// The width of a bar. The bars of a pipeline are drawn side by side.
const BAR_WIDTH: f64 = 7.0;
/// The maximum number of bars side by side.
const MAX_COLUMNS: usize = 3;
/// The extra length of the bar of an operation with an unknown outcome.
const OPEN_TAIL_HEIGHT: f64 = 18.0;
/// Bars are merged if they are less than this many pixels apart.
const MERGE_GAP: f64 = 2.0;

pub(super) fn draw(scene: &Scene<'_>, canvas: &mut Canvas) {
    for number in 1..=scene.report.plan.header.clients {
        let Some(x) = scene.x(Actor::Client(number)) else { continue };
        let axis = SvgElement::line((x, scene.y(Duration::ZERO)), (x, scene.axis.bottom()));
        canvas.add(Layer::Background, axis.class("thread"));
        client(scene, canvas, number, x);
    }
}

/// Consecutive operations that are drawn as one bar.
#[derive(Default)]
struct MergedBar {
    from: f64,
    to: f64,
    count: usize,
}

impl MergedBar {
    fn flush(&mut self, canvas: &mut Canvas, x: f64, emphasis: &str) {
        if self.count > 0 {
            let bar = SvgElement::rect(x - 2.0, self.from, 4.0, (self.to - self.from).max(1.5));
            let bar = bar.class(&format!("busy{emphasis}"));
            let bar = bar.title(&format!("{} answered operations", self.count));
            canvas.add_optional((Layer::Lane, Priority::High), "bars of answered operations", bar);
        }
        *self = Self::default();
    }
}

fn client(scene: &Scene<'_>, canvas: &mut Canvas, number: u64, x: f64) {
    let mut merged = MergedBar::default();
    let mut columns = [Duration::ZERO; MAX_COLUMNS];
    for (at, operation) in scene.operations(number) {
        let is_in_cone = scene.cone.operations.contains(&at);
        let is_answered = matches!(operation.outcome, Outcome::Reply(_));
        let until = operation.returned.unwrap_or(operation.invoked);
        let (top, bottom) = (scene.y(operation.invoked), scene.y(until));
        if is_answered && !is_in_cone && !scene.is_near(until) {
            if merged.count > 0 && top - merged.to > MERGE_GAP {
                merged.flush(canvas, x, scene.emphasis_class(false));
            }
            merged.from = if merged.count == 0 { top } else { merged.from };
            merged.to = f64::max(merged.to, bottom);
            merged.count += 1;
            continue;
        }
        let column = columns
            .iter()
            .position(|busy_until| *busy_until <= operation.invoked)
            .unwrap_or(MAX_COLUMNS - 1);
        if let Some(busy_until) = columns.get_mut(column) {
            *busy_until = until.max(operation.invoked + Duration::from_micros(1));
        }
        let left = x - BAR_WIDTH / 2.0 + (BAR_WIDTH + 1.5) * column as f64;
        let bar = bar(operation, left, (top, (bottom - top).max(3.0)));
        let named = scene.subject.as_ref().is_some_and(|subject| subject.operations.contains(&at));
        let class =
            format!("{}{}", if named { " named" } else { "" }, scene.emphasis_class(is_in_cone));
        let returned = operation.returned.map_or_else(|| "never returned".to_owned(), seconds);
        let tip =
            format!("{} \u{2013} {returned}: {}", seconds(operation.invoked), operation.readable());
        let id = format!("o{number}-{}", operation.invoked.as_micros());
        let group = SvgElement::new("g").class(&format!("operation{class}")).title(&tip);
        let group = if is_in_cone && column == 0 { group.set("id", &id) } else { group };
        let priority = if is_in_cone { Priority::Required } else { Priority::High };
        canvas.add_optional((Layer::Lane, priority), "operations", group.child(bar));
    }
    merged.flush(canvas, x, scene.emphasis_class(false));
}

fn bar(operation: &Operation, x: f64, (y, height): (f64, f64)) -> SvgElement {
    match &operation.outcome {
        Outcome::Reply(_) => {
            SvgElement::rect(x, y, BAR_WIDTH, height).num("rx", 1.5).class("answered")
        }
        Outcome::NotApplied(_) => {
            let middle = y + height / 2.0;
            let shape = format!(
                "M{x} {y}h{BAR_WIDTH}v{height}h-{BAR_WIDTH}zM{x} {}l{BAR_WIDTH} \
                 {BAR_WIDTH}m0-{BAR_WIDTH}l-{BAR_WIDTH} {BAR_WIDTH}",
                px(middle - BAR_WIDTH / 2.0),
                x = px(x),
                y = px(y),
                height = px(height)
            );
            SvgElement::path(&shape).class("refused")
        }
        Outcome::Unknown(_) => {
            let (length, x, y) = (px(height + OPEN_TAIL_HEIGHT), px(x), px(y));
            let shape = format!("M{x} {y}m0 {length}v-{length}h{BAR_WIDTH}v{length}");
            SvgElement::path(&shape).class("unknown")
        }
    }
}
