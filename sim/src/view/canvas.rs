//! Collects the elements of the drawing in layers. If there are too many, the lowest-priority
//! elements are downsampled evenly across the run.

use std::collections::BTreeMap;

use super::svg::SvgElement;

/// The drawing layers, from back to front.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layer {
    Background,
    Wall,
    Log,
    Message,
    Lane,
    Mark,
    Note,
}

/// The importance of an element.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// Always drawn.
    Required,
    /// Close to the violation or to a fault.
    High,
    /// Omitted first.
    Low,
}

#[derive(Debug)]
struct CanvasItem {
    layer: Layer,
    priority: Priority,
    kind: &'static str,
    svg: String,
}

/// The elements of a drawing, and counts of the omitted ones.
#[derive(Debug, Default)]
pub(super) struct Canvas {
    items: Vec<CanvasItem>,
    omitted: BTreeMap<&'static str, usize>,
}

impl Canvas {
    /// Adds an element that is always drawn.
    pub(super) fn add(&mut self, layer: Layer, element: SvgElement) {
        self.items.push(CanvasItem {
            layer,
            priority: Priority::Required,
            kind: "",
            svg: element.render(),
        });
    }

    /// Adds an element that may be omitted. `kind` is its plural name for the page footer.
    pub(super) fn add_optional(
        &mut self,
        (layer, priority): (Layer, Priority),
        kind: &'static str,
        element: SvgElement,
    ) {
        self.items.push(CanvasItem { layer, priority, kind, svg: element.render() });
    }

    /// Counts elements that the caller has chosen not to draw.
    pub(super) fn count_omitted(&mut self, kind: &'static str, count: usize) {
        *self.omitted.entry(kind).or_default() += count;
    }

    /// Returns the SVG, downsampled to `budget` elements, and the number of omitted elements of
    /// each kind.
    pub(super) fn finish(self, budget: usize) -> (String, BTreeMap<&'static str, usize>) {
        let Self { items, mut omitted } = self;
        let count =
            |priority: Priority| items.iter().filter(|item| item.priority == priority).count();
        let mut remaining = budget.saturating_sub(count(Priority::Required));
        let mut kept: Vec<CanvasItem> = Vec::new();
        let shares = [Priority::Required, Priority::High, Priority::Low].map(|priority| {
            let all = count(priority);
            let share = if priority == Priority::Required { all } else { all.min(remaining) };
            remaining -= if priority == Priority::Required { 0 } else { share };
            (all, share)
        });
        let mut seen = [0_usize; 3];
        for item in items {
            let priority = item.priority as usize;
            let (Some((all, share)), Some(seen)) = (shares.get(priority), seen.get_mut(priority))
            else {
                continue;
            };
            let keep = *seen * share / all != (*seen + 1) * share / all;
            *seen += 1;
            if keep {
                kept.push(item);
            } else {
                *omitted.entry(item.kind).or_default() += 1;
            }
        }
        kept.sort_by_key(|item| item.layer);
        let lines: Vec<String> = kept.into_iter().map(|item| item.svg).collect();
        omitted.retain(|_, count| *count > 0);
        (lines.join("\n"), omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_priority_is_downsampled_evenly_to_fit_budget() {
        let mut canvas = Canvas::default();
        for at in 0..100 {
            let tick = |class: &str| SvgElement::new("i").num("x", f64::from(at)).class(class);
            canvas.add_optional((Layer::Mark, Priority::Low), "ticks", tick("far"));
            canvas.add_optional((Layer::Mark, Priority::High), "arrows", tick("near"));
            canvas.add(Layer::Background, tick("must"));
        }
        canvas.count_omitted("dots", 3);
        canvas.count_omitted("none", 0);
        let (svg, omitted) = canvas.finish(210);
        let count = |class: &str| svg.matches(class).count();
        assert_eq!((count("must"), count("near"), count("far")), (100, 100, 10));
        assert_eq!(omitted, [("dots", 3), ("ticks", 90)].into());
        let first = svg.find("near").expect("the element is drawn");
        assert!(
            svg.rfind("must").is_some_and(|last| last < first),
            "the background is drawn first"
        );
        let halves = svg.split_once("x=\"50\" class=\"near\"").expect("the element is drawn");
        assert_eq!(halves.0.matches("far").count(), 5, "evenly");
    }
}
