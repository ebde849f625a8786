//! Metrics that are specific to Steadfast: the node's Raft state and the outcomes of requests. Most
//! come from the status that replication publishes, so they are available while the event loop is
//! busy.

use steadfast_core::base::stamp::UnixMillis;
use steadfast_replication::api::Status;
use steadfast_replication::ports::Clock;
use steadfast_replication::types::{Role, StateHealth};
use steadfast_status::{Problem, Severity};

use super::NodeReport;
use super::exposition::{MetricFamilies, MetricType};

/// Adds the metrics from the replication status.
pub(in crate::http) fn add_status(
    families: &mut MetricFamilies,
    node: u64,
    status: &Status,
    clock: &dyn Clock,
) {
    add_role_and_members(families, node, status);
    add_state_health(families, status);
    add_raft_state(families, status, clock);
    add_storage(families, status);
    let wall_ms = status.wall_offset().to_wall(UnixMillis(status.log_time_ms(clock)));
    let ahead_ms = wall_ms as i64 - clock.wall_ms() as i64;
    let help = "Offset of the cluster's wall time (used by TIME and EXPIREAT) from this machine's \
         clock, in seconds";
    families.gauge("steadfast_clock_offset_seconds", help, ahead_ms as f64 / 1e3);
    let help = "Time from proposing a write until it is committed, in seconds";
    families.histogram("steadfast_commit_duration_seconds", help, status.commit_latency());
    if let Some(syncs) = status.sync_latency() {
        let help = "Duration of log fsync calls in seconds";
        families.histogram("steadfast_fsync_duration_seconds", help, syncs);
    }
}

/// Adds the term, the leader, and this node's progress in the log.
fn add_raft_state(families: &mut MetricFamilies, status: &Status, clock: &dyn Clock) {
    let has_leader = status.leader_id() != 0;
    let help = "Current Raft term";
    families.gauge("steadfast_raft_term", help, status.term() as f64);
    let help = "Whether this node knows the current leader";
    families.gauge("steadfast_raft_leader_known", help, flag(has_leader));
    let help = "Node id of the leader, or 0 if no leader is known";
    families.gauge("steadfast_raft_leader_id", help, status.leader_id() as f64);
    let help = "Whether this node is the leader and holds a lease for local reads";
    families.gauge("steadfast_raft_lease_held", help, flag(status.lease_index(clock).is_some()));
    let help = "Index of the last log entry that this node knows to be committed";
    families.gauge("steadfast_raft_commit_index", help, status.commit_index() as f64);
    let help = "Index of the last entry in this node's log";
    families.gauge("steadfast_raft_last_index", help, status.last_index() as f64);
    let help = "Index of the last entry at which this node's state digest matched a majority of \
                voters";
    families.gauge("steadfast_raft_checked_index", help, status.checked_index() as f64);
    let help = "Whether this node has lost its log and is recovering it from the other nodes";
    families.gauge("steadfast_raft_rejoining", help, flag(status.is_rejoining()));
}

/// Adds the metrics of the latest snapshot, the log after it, and the disk.
fn add_storage(families: &mut MetricFamilies, status: &Status) {
    let help = "Index of the last entry in the latest snapshot";
    families.gauge("steadfast_snapshot_index", help, status.snapshot_index() as f64);
    let help = "Size of the latest snapshot in bytes";
    families.gauge("steadfast_snapshot_bytes", help, status.snapshot_bytes() as f64);
    let help = "Bytes of log written since the latest snapshot";
    families.gauge("steadfast_log_bytes", help, status.log_bytes() as f64);
    let help = "Size of the retained history in bytes";
    families.gauge("steadfast_history_bytes", help, status.history_bytes() as f64);
    let help = "Unix time of the oldest state that can be recovered, or 0 if there is none";
    let oldest = status.history_oldest_ms().div_ceil(1000);
    families.gauge("steadfast_history_oldest_timestamp_seconds", help, oldest as f64);
    let help = "Whether the disk of this node is full";
    families.gauge("steadfast_disk_full", help, flag(status.disk_full()));
}

/// Adds this node's role and the state of its connection to each other member.
fn add_role_and_members(families: &mut MetricFamilies, node: u64, status: &Status) {
    let current_role = status.role();
    for (role, name) in [
        (Role::Leader, "leader"),
        (Role::Follower, "follower"),
        (Role::Candidate, "candidate"),
        (Role::Learner, "learner"),
    ] {
        let help = "1 for this node's current Raft role, and 0 for the other roles";
        let labels = [("role", name)];
        families.add(
            "steadfast_raft_role",
            MetricType::Gauge,
            help,
            &labels,
            flag(role == current_role),
        );
    }
    for member in status.members().into_iter().filter(|member| member.id != node) {
        let (id, voter) = (member.id.to_string(), if member.is_voter { "yes" } else { "no" });
        let help = "Whether this node is connected to the member";
        let labels = [("id", id.as_str()), ("voter", voter)];
        let up = flag(status.is_connected(member.id));
        families.add("steadfast_raft_member_connected", MetricType::Gauge, help, &labels, up);
    }
}

/// Adds metrics for whether this node's state has diverged from the other replicas, and how many
/// times it has done so.
fn add_state_health(families: &mut MetricFamilies, status: &Status) {
    let is = |health| flag(status.state_health() == health);
    let help = "Whether this node has stopped serving because its state has diverged and is being \
         replaced";
    families.gauge("steadfast_raft_diverged", help, is(StateHealth::Diverged));
    let help = "Whether this node has stopped serving because its state differs from another voter's and \
         no majority has confirmed either one";
    families.gauge("steadfast_raft_disputed", help, is(StateHealth::Disputed));
    let help = "Total number of times that this node's state was found to have diverged";
    families.counter("steadfast_raft_divergences_total", help, status.divergences() as f64);
    let help =
        "Total number of times that a diverged state was replaced by a snapshot from the leader";
    families.counter("steadfast_raft_repairs_total", help, status.repairs() as f64);
}

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

/// Adds the metrics from the event loop's report.
pub(in crate::http) fn add_report(families: &mut MetricFamilies, report: &NodeReport) {
    let lag = report.status.commit_index().saturating_sub(report.applied_index);
    let help = "Whether this node is ready, as reported by /readyz";
    families.gauge("steadfast_ready", help, flag(report.readiness_problem().is_none()));
    let help = "Index of the last entry that this node has applied";
    families.gauge("steadfast_raft_applied_index", help, report.applied_index as f64);
    let help = "Number of committed entries that this node has not yet applied";
    families.gauge("steadfast_raft_lag_entries", help, lag as f64);
    let help = "Number of writes that are waiting for a leader or for the log to catch up";
    families.gauge("steadfast_requests_waiting", help, report.waiting as f64);
    let help = "Size of the waiting writes in bytes";
    families.gauge("steadfast_requests_waiting_bytes", help, report.waiting_bytes as f64);
    let help = "Number of write batches that have been proposed but not yet applied";
    families.gauge("steadfast_proposals_in_flight", help, report.proposals_in_flight as f64);
    let help = "Start time of this node in seconds since the Unix epoch";
    families.gauge("redis_start_time_seconds", help, report.started_ms as f64 / 1e3);
    add_health(families, &report.problems);
    let help =
        "Total number of requests that were not applied because this node could not serve them";
    families.counter("steadfast_requests_rejected_total", help, report.rejected as f64);
    let help =
        "Total number of writes whose connection this node closed without knowing their outcome";
    families.counter("steadfast_requests_unknown_outcome_total", help, report.unknown as f64);
}

fn add_health(families: &mut MetricFamilies, problems: &[Problem]) {
    for severity in [Severity::Error, Severity::Notice, Severity::Warning] {
        let count = problems.iter().filter(|it| it.severity == severity).count() as f64;
        let (help, labels) = ("Number of health problems", [("level", severity.name())]);
        families.add("steadfast_health_problems", MetricType::Gauge, help, &labels, count);
    }
    for problem in problems {
        let (help, labels) = ("1 for each current health problem", [("problem", &*problem.name)]);
        families.add("steadfast_health_problem", MetricType::Gauge, help, &labels, 1.0);
    }
}
