//! The part of the Overview page that compares memory and disk with their limits.

use maud::{Markup, html};

use crate::cluster_status::ClusterStatus;
use crate::info::Info;
use crate::text::{UNKNOWN, ago, bytes, duration};

/// The bytes in use, and the limit. A limit of 0 means that there is none.
type Usage = (u64, u64);

pub(super) fn render(cluster: &ClusterStatus) -> Markup {
    let infos = cluster.infos();
    let Some(info) = infos.first() else { return html! { div hidden {} } };
    let (data, policy) = (
        (info.number("used_memory"), info.number("maxmemory_effective")),
        info.text("maxmemory_policy"),
    );
    let (memory, disk) = (fullest(cluster, memory_usage), fullest(cluster, disk_usage));
    let backup_seconds = infos.iter().map(|it| it.number("backup_last_time")).max().unwrap_or(0);
    html! {
        dl #resources .card.summary {
            // A cache that evicts is meant to be full.
            (gauge("Data", data, &format!("Policy {policy}"), policy == "noeviction"))
            @if let Some((usage, node)) = memory { (gauge("Process memory", usage, &node, true)) }
            @if let Some((usage, node)) = disk {
                (gauge("Disk", usage, &format!("{} free. {node}", bytes(usage.1 - usage.0)), true))
            }
            div #backup {
                dt { "Last backup" }
                @if backup_seconds > 0 {
                    dd { (ago(backup_seconds * 1000)) }
                    dd.muted { "By " code { "steadfast backup" } }
                } @else {
                    dd { "None known" }
                    dd.muted {
                        "No " code { "steadfast backup" } " in the last "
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

fn memory_usage(info: &Info) -> Option<Usage> {
    Some((info.number("used_memory_rss"), info.number("process_memory_limit")))
}

/// Other files on the disk are left out, so the limit is what the node could grow to.
fn disk_usage(info: &Info) -> Option<Usage> {
    let used = Some(info.number("disk_used_bytes")).filter(|used| *used > 0)?;
    Some((used, used.saturating_add(info.number("disk_free_bytes"))))
}

/// Returns the usage of the node that is closest to its limit, and a note that names the node.
fn fullest(cluster: &ClusterStatus, usage: fn(&Info) -> Option<Usage>) -> Option<(Usage, String)> {
    let running = cluster.members.iter().filter(|member| member.health.is_up());
    let usages = running.filter_map(|member| Some((usage(member.info.as_ref()?)?, member.id)));
    let (usage, id) = usages.max_by_key(|((used, limit), _)| (used * 1000).checked_div(*limit))?;
    Some((
        usage,
        if cluster.is_single_node() { String::new() } else { format!("Highest: node {id}") },
    ))
}

fn gauge(label: &str, (used, limit): Usage, note: &str, warns_if_full: bool) -> Markup {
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
