//! The part of the Overview page that shows all shards: a map of the slots, and each shard's state.

use maud::{Markup, html};

use crate::failure::Result;
use crate::layout::{empty, section, table};
use crate::resp::Value;
use crate::text::{UNKNOWN, count, plural};

const LISTED_RANGES_MAX: usize = 8;
/// A range with fewer slots is too narrow for a name in the map.
const NAMED_SLOTS_MIN: u64 = 256;

/// One shard in the reply to `INSPECT SHARDS`.
struct Shard<'a> {
    name: String,
    is_own: bool,
    /// The first and the last slot of each range.
    ranges: Vec<[u64; 2]>,
    is_available: bool,
    nodes: &'a [Value],
    /// The running move, or nil. A node knows only that of its own shard.
    open_move: &'a Value,
}

impl<'a> Shard<'a> {
    fn new(reply: &'a Value, fields: &'a Value) -> Self {
        let bounds = |range: &[Value; 2]| range.each_ref().map(|it| it.number().unwrap_or(0));
        let is_own = fields.field("name") == reply.field("name");
        Self {
            name: fields.field("name").text().into_owned(),
            is_own,
            ranges: fields.field("slots").pairs().iter().map(bounds).collect(),
            is_available: has_flag(fields, "available"),
            nodes: fields.field("nodes").items(),
            open_move: if is_own { reply.field("move") } else { &Value::Nil },
        }
    }

    fn nodes_with(&self, flag: &'static str) -> impl Iterator<Item = &'a Value> {
        self.nodes.iter().filter(move |node| has_flag(node, flag))
    }

    /// Formats the ranges. A shard with many shows only the first ones.
    fn range_list(&self) -> String {
        let ranges = self.ranges.iter().take(LISTED_RANGES_MAX).map(|[first, last]| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        });
        let list = ranges.collect::<Vec<_>>().join(", ");
        match self.ranges.len() {
            0 => "None".to_owned(),
            1..=LISTED_RANGES_MAX => list,
            all => format!("{list} and {} more", all - LISTED_RANGES_MAX),
        }
    }

    fn slot_count(&self) -> u64 {
        self.ranges.iter().map(|[first, last]| last + 1 - first).sum()
    }

    /// Returns the label of the shard's condition, and the style class for it.
    fn describe(&self) -> (&'static str, &'static str) {
        let [up, linked] = ["up", "linked"].map(|flag| self.nodes_with(flag).count());
        match self.is_available {
            false if up == 0 => ("Unreachable", "bad"),
            false => ("No leader", "bad"),
            true if up < self.nodes.len() => ("Degraded", "warn"),
            true if linked < up => ("Links missing", "warn"),
            true => ("Available", "good"),
        }
    }
}

fn has_flag(fields: &Value, name: &str) -> bool {
    fields.field(name).number() == Some(1)
}

/// Renders the reply of node `reporter` to `INSPECT SHARDS`.
pub(super) fn render(reporter: u64, reply: &Result<Value>) -> Markup {
    let content = reply.as_ref().map_err(Clone::clone).map(|reply| {
        let shards = reply.field("shards").items().iter().map(|it| Shard::new(reply, it));
        match &shards.collect::<Vec<_>>()[..] {
            [] => empty("No slots are assigned", "Run steadfast shard create."),
            shards => html! { (slot_map(shards)) (shard_table(shards)) },
        }
    });
    section("All shards", &format!("As node {reporter} of this shard sees them"), content)
}

fn slot_map(shards: &[Shard<'_>]) -> Markup {
    let total: u64 = shards.iter().map(Shard::slot_count).sum();
    let percent = |slots: u64| format!("{:.3}%", 100.0 * slots as f64 / total as f64);
    html! {
        // The table below the map has the same information.
        .slot-map aria-hidden="true" { svg {
            @for shard in shards {
                @for [first, last] in &shard.ranges {
                    // The inner element cuts off a name that is wider than its range.
                    svg class=(shard.describe().1) x=(percent(*first)) width=(percent(last + 1 - first)) {
                        rect width="100%" height="100%" {}
                        @if last + 1 - first >= NAMED_SLOTS_MIN { text x="50%" y="50%" { (shard.name) } }
                    }
                }
            }
        } }
    }
}

fn shard_table(shards: &[Shard<'_>]) -> Markup {
    let rows = html! {
        @for shard in shards {
            @let (condition, tone) = shard.describe();
            tr id={ "shard-" (shard.name) } {
                th scope="row" { (shard.name) @if shard.is_own { small.muted { " this shard" } } }
                td {
                    (shard.range_list()) " " small.muted { "(" (count(shard.slot_count())) ")" }
                    @if let Some(remaining) = shard.open_move.field("remaining-slots").number() {
                        br;
                        span.state.warn { "Moving " (plural(remaining, "slot", "slots")) " to shard " (shard.open_move.field("target").text()) }
                    }
                }
                td { span class={ "state " (tone) } { (condition) } }
                td {
                    // A shard without a leader still names a node for its clients.
                    @match shard.nodes_with("leader").next().filter(|_| shard.is_available) {
                        Some(leader) => (leader.field("address").text()),
                        None => (UNKNOWN),
                    }
                }
                td.number { (shard.nodes_with("up").count()) " of " (shard.nodes.len()) }
            }
        }
    };
    table(&["Shard", "Slots", "Health", "Leader", ">Nodes up"], &rows)
}
