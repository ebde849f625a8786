//! Draws each node's log as a column. The index grows to the right, time runs downwards, and the
//! colour shows the term. A dashed line shows the highest index that any node has applied. Entries
//! that a node applied or acknowledged and later lost are drawn as a hole.

use std::collections::BTreeMap;
use std::time::Duration;

use super::canvas::{Canvas, Layer};
use super::scene::{LOG_WIDTH, Scene};
use super::svg::{SvgElement, px};
use crate::trace::{Actor, EventKind};

/// The number of colours that terms cycle through.
const COLOURS: u64 = 6;
/// The number of entries drawn before the first relevant one.
const CONTEXT_ENTRIES: u64 = 4;

/// The changes of a node's applied index over time. `None` means that the node is down.
type AppliedHistory = Vec<(Duration, Option<u64>)>;

/// The range of log indexes that is drawn.
#[derive(Debug, Clone, Copy)]
struct IndexRange {
    from: u64,
    to: u64,
}

impl IndexRange {
    /// Returns the x offset of an entry's right edge within the column.
    fn x(self, index: u64) -> f64 {
        let at = index.clamp(self.from, self.to) - self.from;
        LOG_WIDTH * at as f64 / (self.to - self.from).max(1) as f64
    }
}

pub(super) fn draw(scene: &Scene<'_>, canvas: &mut Canvas) {
    let mut steps: BTreeMap<u64, AppliedHistory> =
        scene.nodes().map(|id| (id, Vec::new())).collect();
    let mut highest: AppliedHistory = Vec::new();
    let mut terms: BTreeMap<u64, u64> = BTreeMap::new();
    terms.extend(scene.report.log.iter().map(|(index, record)| (*index, record.term)));
    for event in &scene.report.events {
        let Actor::Node(id) = event.actor else { continue };
        let Some(history) = steps.get_mut(&id) else { continue };
        match event.kind {
            EventKind::Applied { index, .. } | EventKind::Restored { index, .. } => {
                history.push((event.at, Some(index)));
                let above = highest.last().and_then(|(_, index)| *index);
                if above.is_none_or(|above| above < index) {
                    highest.push((event.at, Some(index)));
                }
            }
            EventKind::Stopped(_) => history.push((event.at, None)),
            _ => {}
        }
    }
    let until = scene.subject.as_ref().map_or(scene.end, |subject| subject.at);
    let before = highest.iter().rfind(|(at, _)| *at <= until);
    let to = before.and_then(|(_, index)| *index).unwrap_or(0);
    let from = first_index(scene, &steps);
    let range = IndexRange { from, to: to.max(from + 1) };
    for (id, history) in &steps {
        let x = scene.log_x(*id);
        frame(scene, canvas, x, range);
        for (term, entries) in term_runs(&terms, range) {
            let path = filled_path(scene, history, x, (range, entries));
            let tip =
                format!("n{id}: entries {}\u{2013}{} of term {term}", entries.0 + 1, entries.1);
            let class = format!("log term-{}", term % COLOURS);
            canvas.add(Layer::Log, SvgElement::path(&path).class(&class).title(&tip));
        }
        draw_missing(scene, canvas, history, (*id, x, range));
        let commit = line(scene, &highest, x, range);
        canvas.add(
            Layer::Mark,
            SvgElement::path(&commit).class("commit").title("highest index applied by any node"),
        );
        draw_lost_suffix(scene, canvas, (*id, x, range));
    }
}

/// Returns the first index to draw. For a failed run, takes the nodes' applied indexes at the start
/// of the detail window and begins just below the lowest one.
fn first_index(scene: &Scene<'_>, steps: &BTreeMap<u64, AppliedHistory>) -> u64 {
    let Some(subject) = &scene.subject else { return 0 };
    let index_at_window_start = |history: &AppliedHistory| {
        let inside = history.iter().find(|(at, index)| scene.is_in_window(*at) && index.is_some());
        inside.and_then(|(_, index)| *index)
    };
    let lowest = steps
        .values()
        .filter_map(index_at_window_start)
        .chain(subject.entries.iter().copied())
        .min();
    lowest.unwrap_or(0).saturating_sub(CONTEXT_ENTRIES)
}

fn frame(scene: &Scene<'_>, canvas: &mut Canvas, x: f64, range: IndexRange) {
    let (top, bottom) = (scene.y(Duration::ZERO), scene.axis.bottom());
    let frame = SvgElement::rect(x, top, LOG_WIDTH, bottom - top);
    canvas.add(Layer::Background, frame.class("column"));
    for (at, index, anchor) in [(x, range.from, "start"), (x + LOG_WIDTH, range.to, "end")] {
        let text = SvgElement::text(at, top - 4.0, &index.to_string()).set("text-anchor", anchor);
        canvas.add(Layer::Note, text.class("index"));
    }
}

/// Returns the runs of consecutive entries with the same term, as `(term, (index before the run,
/// last index))`.
fn term_runs(terms: &BTreeMap<u64, u64>, range: IndexRange) -> Vec<(u64, (u64, u64))> {
    let mut term_runs: Vec<(u64, (u64, u64))> = Vec::new();
    for (index, term) in terms.range(range.from + 1..=range.to) {
        match term_runs.last_mut() {
            Some((last, entries)) if last == term => entries.1 = *index,
            _ => term_runs.push((*term, (index - 1, *index))),
        }
    }
    term_runs
}

/// Returns `(top, bottom, applied index)` for each step.
fn rows(scene: &Scene<'_>, steps: &AppliedHistory) -> Vec<(f64, f64, Option<u64>)> {
    let mut rows = Vec::new();
    for (at, (from, index)) in steps.iter().enumerate() {
        let to = steps.get(at + 1).map_or(scene.end, |(to, _)| *to);
        rows.push((scene.y(*from), scene.y(to), *index));
    }
    rows
}

/// Returns the path of the area in which the node had applied `entries`.
fn filled_path(
    scene: &Scene<'_>,
    steps: &AppliedHistory,
    x: f64,
    (range, entries): (IndexRange, (u64, u64)),
) -> String {
    let left = range.x(entries.0);
    let mut path = String::new();
    let mut open: Option<(f64, f64, f64)> = None; // width, top, bottom
    for (top, bottom, index) in rows(scene, steps) {
        let extent = index.map_or(0.0, |index| range.x(index.min(entries.1)) - left).max(0.0);
        match &mut open {
            Some((last, _, to)) if (*last - extent).abs() < 0.4 => *to = bottom,
            _ => {
                path += &open.map_or_else(String::new, |row| block(x + left, row));
                open = Some((extent, top, bottom));
            }
        }
    }
    path + &open.map_or_else(String::new, |row| block(x + left, row))
}

fn block(x: f64, (extent, from, to): (f64, f64, f64)) -> String {
    if extent <= 0.0 || to <= from {
        return String::new();
    }
    format!("M{} {}h{}V{}H{}z", px(x), px(from), px(extent), px(to), px(x))
}

/// Draws the entries that a node had applied before a restart and has not yet reapplied.
fn draw_missing(
    scene: &Scene<'_>,
    canvas: &mut Canvas,
    steps: &AppliedHistory,
    (id, x, range): (u64, f64, IndexRange),
) {
    let (mut best, mut path) = (0, String::new());
    for (top, bottom, index) in rows(scene, steps) {
        let Some(index) = index else { continue };
        best = best.max(index);
        let (left, right) = (range.x(index), range.x(best));
        path += &block(x + left, (right - left, top, bottom));
    }
    if !path.is_empty() {
        let tip = format!("n{id} applied these entries earlier and has not reapplied them yet");
        canvas.add(Layer::Log, SvgElement::path(&path).class("missing").title(&tip));
    }
}

fn line(scene: &Scene<'_>, steps: &AppliedHistory, x: f64, range: IndexRange) -> String {
    let mut path = String::new();
    let mut last = f64::MIN;
    for (top, bottom, index) in rows(scene, steps) {
        let at = x + range.x(index.unwrap_or(0));
        if path.is_empty() {
            path.extend(["M", &px(at), " ", &px(top)]);
            last = at;
        } else if at - last >= 0.4 {
            path.extend(["H", &px(at)]);
            last = at;
        }
        path.extend(["V", &px(bottom)]);
    }
    path
}

/// Draws the acknowledged entries that are missing from a node's disk, if the violation reports
/// any.
fn draw_lost_suffix(
    scene: &Scene<'_>,
    canvas: &mut Canvas,
    (id, x, range): (u64, f64, IndexRange),
) {
    let (Some(subject), Some(violation)) = (&scene.subject, scene.report.violations.first()) else {
        return;
    };
    let Some((acknowledged, last_index)) =
        lost_suffix(&violation.text).filter(|_| subject.nodes.contains(&id))
    else {
        return;
    };
    let (left, right) = (x + range.x(last_index), x + range.x(acknowledged));
    let y = scene.y(subject.at);
    let tip = format!("n{id} acknowledged entry {acknowledged}, but its log ends at {last_index}");
    let hole = SvgElement::rect(left, y - 12.0, (right - left).max(5.0), 12.0);
    canvas.add(Layer::Note, hole.class("hole").title(&tip));
    let label = if acknowledged == last_index + 1 {
        format!("{acknowledged} lost")
    } else {
        format!("{}\u{2013}{acknowledged} lost", last_index + 1)
    };
    let text = SvgElement::text(x, y + 11.0, &label);
    canvas.add(Layer::Note, text.class("hole-text"));
}

/// Parses the acknowledged index and the log's last index from the text of a violation.
fn lost_suffix(text: &str) -> Option<(u64, u64)> {
    let number = |after: &str| {
        let digits = text.split_once(after)?.1;
        digits.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    };
    let (acknowledged, last_index) = (number("acknowledged entry ")?, number("its log ends at ")?);
    (acknowledged > last_index).then_some((acknowledged, last_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_suffix_is_parsed_from_violation() {
        let text = "n2 acknowledged entry 7 in term 1, but after a power cut its log ends at 5";
        assert_eq!(lost_suffix(text), Some((7, 5)));
        assert_eq!(
            lost_suffix("n2 acknowledged entry 7 in term 1, but after a power cut its term is 0"),
            None
        );
    }

    #[test]
    fn term_runs_are_contiguous_and_fit_the_column() {
        let terms = [(1, 1), (2, 1), (3, 2), (4, 4), (5, 4)].into();
        let range = IndexRange { from: 1, to: 5 };
        assert_eq!(term_runs(&terms, range), [(1, (1, 2)), (2, (2, 3)), (4, (3, 5))]);
        assert!((range.x(0) - 0.0).abs() < 1e-9 && (range.x(99) - LOG_WIDTH).abs() < 1e-9);
        assert!((range.x(3) - LOG_WIDTH / 2.0).abs() < 1e-9);
    }
}
