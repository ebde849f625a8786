//! The part of the Overview page that shows all shards: a map of the slots, and each shard's state.

use maud::{Markup, html};
use steadfast_status::{ListedShard, ShardsReply};

use crate::cluster_status::describe_health;
use crate::failure::Result;
use crate::layout::{empty, section, table};
use crate::text::{UNKNOWN, count, plural};

const LISTED_RANGES_MAX: usize = 8;
/// A range with fewer slots is too narrow for a name in the map.
const NAMED_SLOTS_MIN: u16 = 256;

/// Renders the reply of node `reporter` to `INSPECT SHARDS`.
pub(super) fn render(reporter: u64, reply: &Result<ShardsReply>) -> Markup {
    let content = reply.as_ref().map_err(Clone::clone).map(|reply| match &reply.shards[..] {
        [] => empty("No slots are assigned", "Run steadfast shard create."),
        shards => html! { (slot_map(shards)) (shard_table(reply)) },
    });
    section("All shards", &format!("As node {reporter} of this shard sees them"), content)
}

/// Formats the ranges. A shard with many shows only the first ones.
fn range_list(shard: &ListedShard) -> String {
    let list =
        shard.slot_ranges().split(',').take(LISTED_RANGES_MAX).collect::<Vec<_>>().join(", ");
    match shard.slots.len() {
        0 => "None".to_owned(),
        1..=LISTED_RANGES_MAX => list,
        all => format!("{list} and {} more", all - LISTED_RANGES_MAX),
    }
}

fn slot_count(shard: &ListedShard) -> u64 {
    shard.slots.iter().map(|[first, last]| u64::from(last + 1 - first)).sum()
}

fn slot_map(shards: &[ListedShard]) -> Markup {
    let total: u64 = shards.iter().map(slot_count).sum();
    let percent = |slots: u16| format!("{:.3}%", 100.0 * f64::from(slots) / total as f64);
    html! {
        // The table below the map has the same information.
        .slot-map aria-hidden="true" { svg {
            @for shard in shards {
                @for [first, last] in &shard.slots {
                    // The inner element cuts off a name that is wider than its range.
                    svg class=(describe_health(shard.health()).1) x=(percent(*first)) width=(percent(last + 1 - first)) {
                        rect width="100%" height="100%" {}
                        @if last + 1 - first >= NAMED_SLOTS_MIN { text x="50%" y="50%" { (shard.name) } }
                    }
                }
            }
        } }
    }
}

fn shard_table(reply: &ShardsReply) -> Markup {
    let rows = html! {
        @for shard in &reply.shards {
            @let is_own = shard.name == reply.name;
            @let (condition, tone) = describe_health(shard.health());
            tr id={ "shard-" (shard.name) } {
                th scope="row" { (shard.name) @if is_own { small.muted { " this shard" } } }
                td {
                    (range_list(shard)) " " small.muted { "(" (count(slot_count(shard))) ")" }
                    @if let Some(open) = reply.open_move.as_ref().filter(|_| is_own) {
                        br;
                        span.state.warn { "Moving " (plural(open.remaining_slots, "slot", "slots")) " to shard " (open.target) }
                    }
                }
                td { span class={ "state " (tone) } { (condition) } }
                td {
                    // A shard without a leader still names a node for its clients.
                    @match shard.nodes.iter().find(|node| node.is_leader && shard.is_available) {
                        Some(leader) => (leader.address),
                        None => (UNKNOWN),
                    }
                }
                td.number { (shard.nodes.iter().filter(|node| node.is_up).count()) " of " (shard.nodes.len()) }
            }
        }
    };
    table(&["Shard", "Slots", "Health", "Leader", ">Nodes up"], &rows)
}
