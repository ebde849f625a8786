//! Draws the nodes on a circle, with a line from the leader to each other node. A node keeps its
//! position, so an election is visible as a change of color and lines.

use std::f64::consts::TAU;

use maud::{Markup, html};
use steadfast_status::{AssessedNode, Condition};

use crate::cluster_status::ClusterStatus;

pub(super) fn render(cluster: &ClusterStatus) -> Markup {
    let count = cluster.group.nodes.len();
    let position = |index: usize| {
        let angle = TAU * index as f64 / count as f64;
        let (radius, center_y): (f64, f64) = match count {
            3 => (76.0, 134.0),
            _ => (68.0, 115.0),
        };
        let (x, y) = (1.45 * radius * angle.sin(), radius * angle.cos());
        ((160.0 + x).round(), (center_y - y).round())
    };
    let nodes: Vec<(&AssessedNode, (f64, f64))> =
        cluster.group.nodes.iter().zip((0..count).map(position)).collect();
    let is_leader = |member: &AssessedNode| cluster.group.leader == Some(member.id);
    let leader = nodes.iter().find(|(member, _)| is_leader(member));
    let size: i32 = if count > 5 { 17 } else { 26 };
    html! {
        // The table beside the diagram has the same information.
        svg.diagram viewBox="0 0 320 230" aria-hidden="true" {
            g {
                @if let Some((_, (from_x, from_y))) = leader {
                    @for (member, (x, y)) in nodes.iter().filter(|(it, _)| !is_leader(it)) {
                        line.down[member.condition == Condition::Down] x1=(from_x) y1=(from_y) x2=(x) y2=(y) {}
                    }
                }
            }
            @for (member, (x, y)) in &nodes {
                @let (condition, tone) = cluster.describe(member);
                g class={ "node " (if is_leader(member) { "leader" } else { tone }) }
                    transform={ "translate(" (x) " " (y) ")" } {
                    circle r=(size) {}
                    text.id y="6" { (member.id) }
                    text y=(if *y < 115.0 { -size - 9 } else { size + 18 }) {
                        (cluster.role(member).unwrap_or(condition))
                    }
                }
            }
        }
    }
}
