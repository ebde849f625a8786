//! The part of the Overview page that compares memory and disk with their limits.

use maud::{Markup, html};
use steadfast_status::{NodeStatus, Usage};

use crate::cluster_status::ClusterStatus;
use crate::text::{UNKNOWN, ago, bytes, duration};

pub(super) fn render(cluster: &ClusterStatus) -> Markup {
    let infos = cluster.infos();
    let Some(info) = infos.first() else { return html! { div hidden {} } };
    let (data, policy) = (
        Usage { used: info.number("used_memory"), limit: info.number("maxmemory_effective") },
        info.text("maxmemory_policy"),
    );
    let note = match info.number("compression_saved_memory") {
        0 => format!("Policy {policy}"),
        saved => format!("Policy {policy}. Compression saves {}", bytes(saved)),
    };
    let memory = fullest(cluster, |node| Some(node.memory));
    let disk = fullest(cluster, |node| node.disk.filter(|disk| disk.used > 0));
    html! {
        dl #resources .card.summary {
            // A cache that evicts is meant to be full.
            (gauge("Data", data, &note, policy == "noeviction"))
            @if let Some((usage, node)) = memory { (gauge("Process memory", usage, &node, true)) }
            @if let Some((usage, node)) = disk {
                (gauge("Disk", usage, &format!("{} free. {node}", bytes(usage.limit - usage.used)), true))
            }
            div #backup {
                dt { "Last backup" }
                @if let Some(unix_ms) = cluster.group.last_backup_ms() {
                    dd { (ago(unix_ms)) }
                    dd.muted { "By " code { "steadfast backup" } " or " code { "archive" } }
                } @else {
                    dd { "None known" }
                    dd.muted {
                        "No backup or archiver in the last "
                        (duration(info.number("uptime_in_seconds").max(1) * 1000))
                    }
                }
                @if info.number("rdb_saves") > 0 {
                    dd.muted { "RDB file saved " (ago(info.number("rdb_last_save_time") * 1000)) }
                }
            }
        }
    }
}

/// Returns the usage of the node that is closest to its limit, and a note that names the node.
fn fullest(
    cluster: &ClusterStatus,
    usage: fn(&NodeStatus) -> Option<Usage>,
) -> Option<(Usage, String)> {
    let usages = cluster.group.statuses().filter_map(|node| Some((usage(node)?, node.id)));
    let (usage, id) =
        usages.max_by_key(|(usage, _)| (usage.used * 1000).checked_div(usage.limit))?;
    Some((
        usage,
        if cluster.is_single_node() { String::new() } else { format!("Highest: node {id}") },
    ))
}

fn gauge(label: &str, Usage { used, limit }: Usage, note: &str, warns_if_full: bool) -> Markup {
    html! {
        div {
            dt { (label) }
            dd {
                @if used == 0 { (UNKNOWN) } @else { (bytes(used)) }
                small.muted { @if limit == 0 { " without a limit" } @else { " of " (bytes(limit)) } }
                @if limit > 0 {
                    progress.warn[warns_if_full && used > limit / 10 * 9] value=(used) max=(limit)
                        aria-label=(label) {}
                }
            }
            dd.muted { (note) }
        }
    }
}
