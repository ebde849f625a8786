//! Renders a run as a web page: the violation, the injected faults, and a timeline of all nodes and
//! clients in which the causal cone is highlighted. The page is one self-contained file, and the
//! same report always produces the same bytes.

use std::time::Duration;

use crate::world::Report;

mod arrows;
mod axis;
mod canvas;
mod clients;
mod cone;
mod lanes;
mod logs;
mod notes;
mod roles;
#[cfg(test)]
mod sample;
mod scene;
mod spans;
mod summary;
mod svg;
mod wire;

use axis::seconds;
use canvas::{Canvas, Layer};
use scene::Scene;
use svg::{SvgElement, escape, px};

/// The maximum number of elements in a drawing. Failed runs have a higher limit.
const MAX_ELEMENTS: usize = 4_000;
const MAX_ELEMENTS_ON_FAILURE: usize = 7_000;
const STYLE: &str = include_str!("style.css");
/// Highlights the clicked element by making its id the URL fragment.
const SCRIPT: &str = "document.addEventListener('click',e=>{const t=e.target.closest('svg [id]');\
if(t&&!e.target.closest('a'))location.hash=t.id})";
/// The height of the row of lane names.
const NAMES_HEIGHT: f64 = 30.0;
/// The height of a printed slice of the drawing relative to its width, for A4 landscape.
const PRINT_SLICE_RATIO: f64 = 0.66;

/// Returns the HTML page for a run. `command` is the command line that replays the run.
pub fn page(report: &Report, command: &str) -> String {
    let scene = Scene::new(report);
    let passed = scene.subject.is_none();
    let budget = if passed { MAX_ELEMENTS } else { MAX_ELEMENTS_ON_FAILURE };
    let (drawing, omitted) = drawing(&scene).finish(budget);
    let title = report.violations.first().map_or("all checks passed", |first| first.check);
    let title = escape(title);
    let omitted_counts: Vec<String> =
        omitted.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    let omitted = if omitted_counts.is_empty() {
        String::new()
    } else {
        format!(
            "<p class=\"run\">Omitted or merged for readability: {}.</p>\n",
            escape(&omitted_counts.join(", "))
        )
    };
    let (scenario, seed) = (escape(&report.plan.header.scenario), report.plan.header.seed);
    let head = summary::header(&scene, command) + &summary::legend(&scene);
    let class = if passed { "whole" } else { "failed" };
    let (width, height) = (px(scene.width), px(scene.height()));
    let (names, print_slices) = (names(&scene), slices(&scene));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta \
         name=\"viewport\" content=\"width=device-width\">\n<meta name=\"color-scheme\" \
         content=\"light dark\">\n<title>{scenario}, seed {seed}: \
         {title}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n<header>\n{head}</header>\n<main \
         style=\"min-width:{width}px\">\n<svg class=\"names\" viewBox=\"0 0 {width} \
         {NAMES_HEIGHT}\" width=\"{width}\">\n<g id=\"names\">{names}</g>\n</svg>\n<svg \
         class=\"run\" viewBox=\"0 0 {width} {height}\" width=\"{width}\">\n{PATTERNS}<g \
         id=\"drawing\" \
         class=\"{class}\">\n{drawing}\n</g>\n</svg>\n</main>\n{print_slices}<footer>{omitted}</footer>\n<script>{SCRIPT}</script>\n</body>\n</html>\n"
    )
}

/// Hatch patterns, which keep areas distinguishable without colour.
const PATTERNS: &str = "<defs>\
<pattern id=\"hatch\" width=\"5\" height=\"5\" patternUnits=\"userSpaceOnUse\" patternTransform=\"rotate(45)\">\
<path d=\"M0 0V5\" class=\"hatching\"/></pattern>\
<pattern id=\"gap\" width=\"4\" height=\"4\" patternUnits=\"userSpaceOnUse\" patternTransform=\"rotate(-45)\">\
<path d=\"M0 0V4\" class=\"gapping\"/></pattern></defs>\n";

fn drawing(scene: &Scene<'_>) -> Canvas {
    let mut canvas = Canvas::default();
    draw_time_axis(scene, &mut canvas);
    lanes::draw(scene, &mut canvas);
    arrows::draw(scene, &mut canvas);
    clients::draw(scene, &mut canvas);
    logs::draw(scene, &mut canvas);
    notes::draw(scene, &mut canvas);
    canvas
}

/// Draws the time labels, the axis breaks, and a line across all lanes at the time of the
/// violation.
fn draw_time_axis(scene: &Scene<'_>, canvas: &mut Canvas) {
    let right = scene.notes_x - 14.0;
    let note_times: Vec<Duration> = scene.notes.iter().map(|note| note.at).collect();
    for (y, at) in scene.axis.labels(&note_times, 12.0, 40.0) {
        canvas.add(Layer::Background, SvgElement::line((54.0, y), (60.0, y)).class("grid"));
        canvas.add(Layer::Background, SvgElement::text(50.0, y + 3.0, &seconds(at)).class("time"));
    }
    for (top, bottom, idle) in &scene.axis.breaks {
        let y = f64::midpoint(*top, *bottom);
        let zigzag = format!("M{} {}l4 -4l4 8l4 -8l4 8l4 -4", px(54.0), px(y));
        let tip = format!("{} without notable events", seconds(*idle));
        canvas.add(Layer::Background, SvgElement::path(&zigzag).class("break").title(&tip));
    }
    if let Some(subject) = &scene.subject {
        let y = scene.y(subject.at);
        canvas.add(Layer::Note, SvgElement::line((54.0, y), (right, y)).class("verdict-line"));
    }
}

/// Returns the drawing cut into page-sized slices, each headed by the lane names. The slices are
/// shown only in print.
fn slices(scene: &Scene<'_>) -> String {
    let (width, height) = (scene.width, scene.height());
    let step = width * PRINT_SLICE_RATIO - NAMES_HEIGHT;
    let mut html = String::from("<div class=\"paper\">\n");
    let mut top = 0.0;
    while top + scene::ROW_HEIGHT < height {
        let part = step.min(height - top);
        let names = format!("<use href=\"#names\" y=\"{}\"/>", px(top - NAMES_HEIGHT));
        let view =
            format!("0 {} {} {}", px(top - NAMES_HEIGHT), px(width), px(part + NAMES_HEIGHT));
        // Cover the part of the previous slice that would show behind the lane names.
        let cut = SvgElement::rect(0.0, top - NAMES_HEIGHT * 2.0, width, NAMES_HEIGHT * 2.0);
        let cut = cut.class("cover").render();
        html.extend(["<svg viewBox=\"", &view, "\"><use href=\"#drawing\"/>", &cut, &names]);
        html += "</svg>\n";
        top += step - scene::ROW_HEIGHT; // overlap the slices, so that every note appears in full
    }
    html + "</div>\n"
}

/// Returns the row of lane names, which stays visible while scrolling.
fn names(scene: &Scene<'_>) -> String {
    let mut names = vec![SvgElement::text(50.0, 20.0, "time").class("time")];
    for (actor, x) in &scene.lanes {
        names.push(SvgElement::text(*x, 20.0, &actor.to_string()).class("name"));
    }
    names.push(SvgElement::text(scene.notes_x, 20.0, "events").class("head"));
    for id in scene.nodes() {
        names.push(SvgElement::text(scene.log_x(id), 20.0, &format!("n{id} log")).class("head"));
    }
    names.into_iter().map(SvgElement::render).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAND: &str = "cargo run --bin steadfast-sim -- replay a<b.plan";

    #[test]
    fn page_is_complete_deterministic_and_escaped() {
        let report = sample::report();
        let page = page(&report, COMMAND);
        assert_eq!(page, super::page(&report, COMMAND));
        let has = |text: &str| assert!(page.contains(text), "the page lacks {text}");
        has("<b>persistence</b>: a node lost an entry or a vote");
        has("n2 acknowledged entry 7 in term 1, but after a power cut its log ends at 5");
        has(
            "<li value=\"4\"><time>1.500 s</time> the leader (n1) is cut off from its peers, for 0.300 s.",
        );
        has("<li value=\"9\"><time>1.900 s</time> n2 loses power, for 0.500 s.");
        has("replay a&lt;b.plan</code>");
        for name in ["n1", "n2", "n3", "c1", "c2"] {
            has(&format!("class=\"name\">{name}</text>"));
        }
        has("class=\"lane leader\"");
        has("class=\"wall\"");
        has("class=\"paused\"");
        has("class=\"flash\"");
        has("<use href=\"#drawing\"/>");
        has("3 sectors</text>");
        has("6\u{2013}7 lost</text>");
        has("SET key &lt;&amp;&gt;");
        assert!(!page.contains("<&"), "text from the run is escaped");
    }

    /// Void HTML elements appear only in the head, so every element of the body must be closed.
    #[test]
    fn elements_are_properly_nested() {
        let page = page(&sample::report(), COMMAND);
        let body = page.split_once("<body>").expect("the page has a body").1;
        let body = body.split_once("<script>").expect("the page has a script").0;
        let mut open: Vec<&str> = Vec::new();
        for tag in body.split('<').skip(1) {
            let (tag, _) = tag.split_once('>').expect("every tag is terminated");
            if let Some(name) = tag.strip_prefix('/') {
                assert_eq!(open.pop(), Some(name));
            } else if !tag.ends_with('/') {
                open.push(tag.split_whitespace().next().expect("every tag has a name"));
            }
        }
        assert!(open.is_empty(), "{open:?}");
    }

    #[test]
    fn ids_are_unique_and_links_resolve() {
        let page = page(&sample::report(), COMMAND);
        let values = |key: &str| -> Vec<String> {
            let all = page.split(key).skip(1).filter_map(|rest| rest.split('"').next());
            all.map(str::to_owned).collect()
        };
        let ids = values(" id=\"");
        let unique: std::collections::BTreeSet<&String> = ids.iter().collect();
        assert_eq!(unique.len(), ids.len());
        let targets = values(" href=\"#");
        assert!(!targets.is_empty());
        assert!(targets.iter().all(|target| unique.contains(target)), "{targets:?} {ids:?}");
    }

    #[test]
    fn passing_run_has_no_cone() {
        let mut report = sample::report();
        report.violations.clear();
        let page = page(&report, COMMAND);
        assert!(page.contains("All checks passed."));
        assert!(!page.contains(" faint\"") && !page.contains(" cone\""));
    }

    #[test]
    fn large_run_is_downsampled_to_fit_budget() {
        let mut report = sample::report();
        report.violations.clear();
        let heartbeat = wire::message("MsgHeartbeat", 1, 3, 1, 0);
        let append = wire::message("MsgAppend", 1, 2, 1, 0);
        for at in 0..9_000 {
            let at = Duration::from_millis(2500 + at);
            let actor = crate::trace::Actor::Node(1);
            for message in [&heartbeat, &append] {
                let kind = crate::trace::EventKind::Sent(message.clone());
                report.events.push(crate::trace::Event { at, actor, kind });
            }
        }
        let page = page(&report, COMMAND);
        let drawn = page.matches("<path ").count() + page.matches("<line ").count();
        assert!(drawn < MAX_ELEMENTS + 200, "{drawn} elements");
        assert!(
            page.contains("Omitted or merged for readability:") && page.contains(" heartbeats, ")
        );
        assert!(page.len() < 3 << 20);
    }
}
