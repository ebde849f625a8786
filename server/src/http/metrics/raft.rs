//! Metrics that no Redis has: how this node stands in its cluster, and what becomes of requests. Most are read from what replication
//! publishes, also while the event loop is busy.

use steadfast_core::base::stamp::UnixMillis;
use steadfast_replication::api::Status;
use steadfast_replication::ports::Clock;
use steadfast_replication::types::{Role, StateHealth};

use super::Report;
use super::exposition::{Families, Kind};

/// Adds what replication publishes on this node.
pub(in crate::http) fn add_status(
    families: &mut Families,
    node: u64,
    status: &Status,
    clock: &impl Clock,
) {
    add_place(families, node, status);
    add_state_health(families, status);
    let known = status.leader_id() != 0;
    let wall_ms = status.wall_offset().to_wall(UnixMillis(status.log_time_ms(clock)));
    let ahead_ms = wall_ms as i64 - clock.wall_ms() as i64;
    for (name, help, value) in [
        ("steadfast_raft_term", "Term: it rises with each election", status.term() as f64),
        ("steadfast_raft_leader_known", "Whether this node knows who leads", flag(known)),
        (
            "steadfast_raft_leader_id",
            "Who leads; 0 if nobody is known to",
            status.leader_id() as f64,
        ),
        (
            "steadfast_raft_lease_held",
            "Whether this node leads and answers reads without asking the others",
            flag(status.lease_index(clock).is_some()),
        ),
        (
            "steadfast_raft_commit_index",
            "Last entry of the log that is known here to be committed",
            status.commit_index() as f64,
        ),
        ("steadfast_raft_last_index", "Last entry of the log here", status.last_index() as f64),
        (
            "steadfast_raft_checked_index",
            "Last entry after which most voters had the same state as this node",
            status.checked_index() as f64,
        ),
        (
            "steadfast_raft_rejoining",
            "Whether this node has lost its log and gets it back from the others",
            flag(status.is_rejoining()),
        ),
        (
            "steadfast_snapshot_index",
            "Entry that the newest snapshot reaches to",
            status.snapshot_index() as f64,
        ),
        ("steadfast_snapshot_bytes", "Its size", status.snapshot_bytes() as f64),
        ("steadfast_log_bytes", "Log since that snapshot", status.log_bytes() as f64),
        (
            "steadfast_disk_full",
            "Whether writes are refused because the disk is full",
            flag(status.disk_full()),
        ),
        (
            "steadfast_clock_offset_seconds",
            "The cluster's wall time, which TIME and EXPIREAT use, minus this machine's clock",
            ahead_ms as f64 / 1e3,
        ),
    ] {
        families.gauge(name, help, value);
    }
    let help = "Time of a write on its way from the event loop into the committed log";
    families.histogram("steadfast_commit_duration_seconds", help, status.commits());
    if let Some(syncs) = status.syncs() {
        let help = "Time of each fsync of the log";
        families.histogram("steadfast_fsync_duration_seconds", help, syncs);
    }
}

/// This node's role, and whom it has a link to.
fn add_place(families: &mut Families, node: u64, status: &Status) {
    let own = status.role();
    for (role, name) in [
        (Role::Leader, "leader"),
        (Role::Follower, "follower"),
        (Role::Candidate, "candidate"),
        (Role::Learner, "learner"),
    ] {
        let help = "1 for the role that this node has";
        let labels = [("role", name)];
        families.put("steadfast_raft_role", Kind::Gauge, help, &labels, flag(role == own));
    }
    for member in status.members().into_iter().filter(|member| member.id != node) {
        let (id, votes) = (member.id.to_string(), if member.votes { "yes" } else { "no" });
        let help = "Each other member: whether this node has a link to it";
        let labels = [("id", id.as_str()), ("votes", votes)];
        let up = flag(status.is_connected(member.id));
        families.put("steadfast_raft_member_connected", Kind::Gauge, help, &labels, up);
    }
}

/// Whether this node's state differs from that of the others, and how often it did.
fn add_state_health(families: &mut Families, status: &Status) {
    let is = |health| flag(status.state_health() == health);
    let help =
        "Whether this node does not serve because its state has diverged and is being replaced";
    families.gauge("steadfast_raft_diverged", help, is(StateHealth::Diverged));
    let help = "Whether this node does not serve because its state differs from another voter's and there is no verdict yet";
    families.gauge("steadfast_raft_disputed", help, is(StateHealth::Disputed));
    let help = "Times that the state of this node was found to have diverged";
    families.counter("steadfast_raft_divergences_total", help, status.divergences() as f64);
    let help = "Times that a diverged state was replaced by a snapshot from the leader";
    families.counter("steadfast_raft_repairs_total", help, status.repairs() as f64);
}

fn flag(is_so: bool) -> f64 {
    f64::from(u8::from(is_so))
}

/// Adds what the event loop says of requests.
pub(in crate::http) fn add_report(families: &mut Families, report: &Report) {
    let behind = report.status.commit_index().saturating_sub(report.applied_index);
    for (name, help, value) in [
        (
            "steadfast_ready",
            "Whether clients are served: what /readyz says",
            flag(report.ready.is_ok()),
        ),
        (
            "steadfast_raft_applied_index",
            "Last entry that is applied here",
            report.applied_index as f64,
        ),
        (
            "steadfast_raft_lag_entries",
            "Entries that are committed and not applied here: how far this node is behind the leader",
            behind as f64,
        ),
        (
            "steadfast_requests_waiting",
            "Writes that wait for a leader, or for a slow log",
            report.waiting as f64,
        ),
        ("steadfast_requests_waiting_bytes", "Their size", report.waiting_bytes as f64),
        (
            "steadfast_parcels_underway",
            "Batches of writes handed over and not yet applied",
            report.underway as f64,
        ),
        (
            "redis_start_time_seconds",
            "When this node began, since the Unix epoch",
            report.started_ms as f64 / 1e3,
        ),
    ] {
        families.gauge(name, help, value);
    }
    let help = "Requests that were answered CLUSTERDOWN, TRYAGAIN or LOADING: surely not applied";
    families.counter("steadfast_requests_refused_total", help, report.refused as f64);
    let help = "Requests that were answered UNKNOWN: applied or not, nobody could say in time";
    families.counter("steadfast_requests_unknown_total", help, report.unknown as f64);
}
