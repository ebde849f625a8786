//! The health of a node, as a list of problems. `/readyz`, `INFO health`, the metrics and the log
//! all use this list. So do `steadfast status` and the console, through `status.rs`.
//!
//! The names of the problems are listed in docs/monitoring.md.

use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::machine::SET_ASIDE_SUFFIX;
use steadfast_core::shard::ShardState;
use steadfast_replication::membership::bootstrap::ExclusionReason;
use steadfast_replication::types::{StateHealth, UNAVAILABLE_AFTER, Unavailability};
use steadfast_status::{LoadingCause, LoadingReason, NO_QUORUM, NodeStatus, Problem, Severity};

use super::{NodeView, SectionContext, SectionFields};
use crate::shard::LinkProblems;

/// How long a starting node may apply no entry, although it has a leader.
const START_PAUSE_MAX: Duration = Duration::from_secs(10);
/// A few long-lived buffers can stay in the spill file after memory has become available again.
const SPILLED_BYTES_MAX: u64 = 1 << 20;
const LOG_INTERVAL: Duration = Duration::from_millis(500);
/// The problems that are logged where they are detected, with more detail.
const LOGGED_ELSEWHERE: [&str; 8] = [
    "shutting-down",
    "diverged",
    "disputed",
    "too-small",
    "waiting",
    "rejoining",
    "disk-full",
    "memory-full",
];

/// Returns the reason why the node is not ready, if there is one, followed by the warnings.
pub(crate) fn problems(node: NodeView<'_>) -> Vec<Problem> {
    readiness_problem(node)
        .into_iter()
        .chain(warnings(node))
        .chain(state_warnings(node))
        .chain(configuration_warnings(node))
        .chain(shard_warnings(node))
        .collect()
}

/// Returns why a new client could not read and write, or why this node could not help to elect a
/// leader. A rolling update stops the next node once there is no such problem.
pub(crate) fn readiness_problem(node: NodeView<'_>) -> Option<Problem> {
    let (lifecycle, waiting) = (&node.front.lifecycle, node.status().wait_reason());
    Some(match node.replica.health() {
        _ if lifecycle.is_stopping() => {
            Severity::Notice.problem("shutting-down", "this node is shutting down")
        }
        StateHealth::Diverged => Severity::Error.problem(
            "diverged",
            "the state of this node has diverged from the cluster's and is being replaced",
        ),
        StateHealth::Disputed => Severity::Error.problem(
            "disputed",
            "the state of this node differs from another voter's, and it is waiting for more \
             voters to confirm which is correct",
        ),
        _ if node.replica.is_too_small() => Severity::Error.problem(
            "too-small",
            "this node has too little memory for the data of its cluster. Give it more memory. \
             To shrink the cluster instead, delete keys, or lower `maxmemory` under a policy that evicts",
        ),
        _ if !lifecycle.has_started() && !waiting.is_empty() => {
            Severity::Error.problem("waiting", waiting)
        }
        StateHealth::Healthy => {
            let problem = progress_problem(node).or_else(|| routine_step(node))?;
            snapshot_transfer(node).unwrap_or(problem)
        }
    })
}

/// Returns whether the node is starting, and nothing keeps it from finishing.
pub(crate) fn is_loading(node: NodeView<'_>) -> bool {
    let lifecycle = &node.front.lifecycle;
    !lifecycle.is_serving()
        && !lifecycle.is_stopping()
        && readiness_problem(node).is_some_and(|problem| problem.severity == Severity::Notice)
}

/// Returns the `LOADING` error that states why the node is not ready, unless it is ready.
pub(crate) fn loading_error(node: NodeView<'_>) -> Option<ReplyError> {
    let Problem { name, message, .. } = readiness_problem(node)?;
    let cause = match node.status().exclusion().map(|exclusion| exclusion.reason) {
        Some(ExclusionReason::Replaced) => LoadingCause::LostDisk,
        _ if name == NO_QUORUM => LoadingCause::NoQuorum,
        _ => LoadingCause::Other,
    };
    Some(ReplyError::new(LoadingReason { cause, message }.to_error()))
}

/// Describes the snapshot that this node is receiving, unless it has another reason to be behind.
fn snapshot_transfer(node: NodeView<'_>) -> Option<Problem> {
    let (percent, progress) = (node.status().incoming_snapshot_percent(), node.status().progress());
    let is_only_behind =
        progress.unavailability.map_or(!progress.awaits_disk, |it| it == Unavailability::Behind);
    (percent > 0 && is_only_behind).then(|| {
        let message = format!("this node has received {percent}% of a snapshot from another node");
        Severity::Notice.problem("loading", message)
    })
}

fn progress_problem(node: NodeView<'_>) -> Option<Problem> {
    if is_injected(Canary::ReadyWithoutProgress) {
        return None;
    }
    let (status, waited) = (node.status(), node.replica.time_without_progress());
    let (progress, has_started) = (status.progress(), node.front.lifecycle.has_started());
    let (name, message) = match progress.unavailability {
        Some(Unavailability::NoQuorum) => (
            NO_QUORUM,
            "this node has no contact with a leader or a majority of the voters. Start the nodes \
             that are down, or repair the network",
        ),
        Some(Unavailability::NoLeader) => (
            "no-leader",
            "a majority of the voters is reachable, but has not elected a leader. Check their \
             logs and disks",
        ),
        Some(Unavailability::CutOff) => (
            "cut-off",
            "the cluster has a leader, but this node has no contact with it. Check the network \
             and the name lookups in both directions",
        ),
        Some(Unavailability::DiskStalled) if !status.disk_full() => (
            "disk-stalled",
            "the disk of this node has not stored entries that the other nodes have. Check the disk",
        ),
        Some(Unavailability::DiskFull | Unavailability::DiskStalled) => (
            "disk-full",
            "the disk of this node is full, so clients must use the other nodes. Free some disk space",
        ),
        Some(Unavailability::Behind) => (
            "behind",
            "this node has not received entries that the other nodes have stored. If it does not \
             catch up, check the network",
        ),
        None if status.leader_id() == 0 && !node.replica.is_unavailable()
            || status.lacks_disk_space() =>
        {
            return None;
        }
        None if waited >= UNAVAILABLE_AFTER && progress.awaits_disk => {
            ("no-progress", "the log is waiting for the disk of this node. Check the disk")
        }
        // Rebuilding the search indexes of a snapshot can take minutes.
        None if node.replica.is_restoring() => return None,
        None if waited >= UNAVAILABLE_AFTER && has_started => (
            "no-progress",
            "requests are waiting, but the cluster commits none of them. Check the disks of all \
             nodes and the network",
        ),
        None if waited >= START_PAUSE_MAX => (
            "no-progress",
            "this node cannot finish starting, because it gets no committed entries from its \
             leader. Check the other nodes. If the volumes were restored from snapshots, this one \
             may be newer than the others: see docs/backup.md",
        ),
        None => return None,
    };
    Some(Severity::Error.problem(name, message))
}

fn routine_step(node: NodeView<'_>) -> Option<Problem> {
    let (lifecycle, status) = (&node.front.lifecycle, node.status());
    let (name, message) = match status.awaited_voter() {
        _ if lifecycle.is_importing() => {
            ("loading", "this node is importing Redis data from its data directory")
        }
        _ if !lifecycle.is_serving() => {
            ("loading", "this node is loading its data or joining its cluster")
        }
        _ if status.leader_id() == 0 => (
            "electing",
            "no leader: a majority of the nodes is unreachable, or an election is in progress",
        ),
        _ if node.replica.is_restoring() => {
            ("loading", "this node is far behind and is installing a snapshot from another node")
        }
        _ if status.is_rejoining() => (
            "rejoining",
            "this node is recovering its log from the other nodes and cannot vote yet",
        ),
        0 => return None,
        voter => (
            "awaiting-voter",
            &*format!(
                "node {voter} has not connected to this node yet: it may be down, or have an \
                 outdated address for this node"
            ),
        ),
    };
    Some(Severity::Notice.problem(name, message))
}

fn warnings(node: NodeView<'_>) -> Vec<Problem> {
    let (status, progress) = (node.status(), node.status().progress());
    let mut found = Vec::new();
    let mut warn = |name, message: &str| found.push(Severity::Warning.problem(name, message));
    if status.disk_full() {
        let reason = progress.unavailability;
        if !matches!(reason, Some(Unavailability::DiskFull | Unavailability::DiskStalled)) {
            warn("disk-full", "the disk is full, so writes are refused. Free some disk space");
        }
    } else if progress.lacks_disk_space {
        warn(
            "disk-full",
            "the disks of other nodes are full, so writes are refused. Free some space",
        );
    } else if status.is_disk_space_low() {
        warn("disk-space-low", "the disk may be too full for the next snapshot. Free some space");
    }
    if node.replica.has_slow_disk() {
        warn("disk-slow", "writes have waited over two seconds for a sync. Check all nodes' disks");
    }
    if node.front.env.process().spilled_bytes().0 > SPILLED_BYTES_MAX {
        warn(
            "memory-spilled",
            "memory is exhausted, so some values are kept in a file and are slow to access. This \
             usually ends as keys are replaced. If it does not, restart the node or give it more memory",
        );
    }
    let list = |ids: &[u64]| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(" and node ");
    if !progress.silent_peers.is_empty() {
        let peers = list(&progress.silent_peers);
        warn(
            "peer-unreachable",
            &format!(
                "no contact with node {peers}. Start the nodes that are down, or repair the network"
            ),
        );
    }
    if !progress.unavailable_peers.is_empty() {
        let peers = list(&progress.unavailable_peers);
        warn(
            "peer-unavailable",
            &format!(
                "node {peers} cannot serve clients. Run `steadfast cluster status` for the reason"
            ),
        );
    }
    found
}

/// Returns the warnings about the replicated state.
fn state_warnings(node: NodeView<'_>) -> Vec<Problem> {
    let (machine, mut found) = (node.machine(), Vec::new());
    // While the log is replayed, the state describes the past.
    if !node.front.lifecycle.is_serving() {
        return found;
    }
    let mut warn = |name, message: &str| found.push(Severity::Warning.problem(name, message));
    if machine.has_interrupted_load() {
        warn(
            "load-interrupted",
            "a restore or an import was interrupted, so data may be missing. Run it again, or \
             accept the data with LOAD ABORT",
        );
    }
    if machine.is_full() {
        warn(
            "memory-full",
            "memory is full, so writes are refused with OOM. No key may be evicted. Delete keys, \
             protect fewer, choose an `allkeys-` policy, or raise `maxmemory` and the memory of the \
             smallest node",
        );
    }
    if let Some(keys) = node.replica.evicted_prefixes().filter(|_| node.config().evict_warning) {
        warn(
            "evicting-without-ttl",
            &format!(
                "keys without a TTL were evicted in the last ten minutes: {keys}. To keep them, add \
                 memory, or get OOM instead with `maxmemory-policy volatile-lru` or \
                 `evict-protect-keys`. If they are cache entries, give them a TTL, or start with \
                 `--evict-warning no`"
            ),
        );
    }
    if let jobs @ 1.. = machine.set_aside_jobs() {
        let dropped = match machine.statistics().dropped_jobs {
            0 => String::new(),
            count => format!(" {count} older job(s) were lost, because a list was full."),
        };
        warn(
            "jobs-set-aside",
            &format!(
                "{jobs} job(s) may or may not have reached a worker, and are kept in the lists \"*{}\" \
                 in the databases of their queues.{dropped} Queue those again that have not run, and \
                 delete the others (docs/guides/queues.md)",
                SET_ASIDE_SUFFIX.escape_ascii()
            ),
        );
    }
    if machine.has_too_few_replicas() {
        warn(
            "too-few-replicas",
            "writes are refused with NOREPLICAS. Start the missing nodes, or lower \
             `min-replicas-to-write`",
        );
    }
    found
}

/// Returns the warnings about the node's flags and files.
fn configuration_warnings(node: NodeView<'_>) -> impl Iterator<Item = Problem> {
    let (env, is_serving) = (&node.front.env, node.front.lifecycle.is_serving());
    let mut found = env.process().file_report().warnings;
    if is_serving && env.configured().expects_password() && node.machine().users().is_default_open()
    {
        let message = "the flags and files have a password, but the cluster requires none. Set it with \
                       CONFIG SET requirepass, or restart the node without it";
        found.push(("no-password", message.to_owned()));
    }
    if let Some(id) = distrusting_peer(node) {
        let message = format!(
            "node {id} does not trust the certificate of this node, so they cannot connect again. Give all \
             nodes the old and the new CA until every certificate has been replaced"
        );
        found.push(("certificate-untrusted", message));
    }
    found.into_iter().map(|(name, message)| Severity::Warning.problem(name, message))
}

/// Returns a peer whose status lacks the CA of this node's certificate.
fn distrusting_peer(node: NodeView<'_>) -> Option<u64> {
    let own = node.front.env.process().peer_trust()?;
    node.status().peer_summaries().into_iter().find_map(|(id, text)| {
        (!NodeStatus::from_json(text.as_bytes())?.trust?.trusts(&own)).then_some(id)
    })
}

/// Returns the warnings that involve other shards. Their names begin with `shard-`, which tells
/// `steadfast cluster status` that they are no reason to postpone the maintenance of this shard.
fn shard_warnings(node: NodeView<'_>) -> Vec<Problem> {
    let layout = node.machine().shard().filter(|_| node.front.lifecycle.is_serving());
    let Some((layout, links)) = layout.zip(node.front.links.as_ref()) else { return Vec::new() };
    let LinkProblems { unreachable, is_outdated } = links.problems(layout.version());
    let mut found = Vec::new();
    let mut warn = |name, message: &str| found.push(Severity::Warning.problem(name, message));
    if layout.shards().is_empty() {
        warn(
            "shard-without-slots",
            "this shard has no slots, so commands with keys fail. Run `steadfast shard create`, or \
             `steadfast shard add`",
        );
    }
    let recovery = match layout.state() {
        ShardState::Serving if node.front.lifecycle.is_unconfirmed_copy() => Some(
            "this node runs from a copy, and serves no key until every other shard has confirmed its \
             slots. Start the shards that are down. If the whole shard has new addresses or is the \
             only one, run `steadfast shard replace`",
        ),
        ShardState::Serving => layout.lost_owner().map(|_| {
            "a shard was given up, and its slots are served again once every other shard knows that. \
             Start the shards that are down, or give them up too"
        }),
        ShardState::Repairing => Some(
            "this shard was recovered, and serves no key until every other shard has confirmed its \
             slots. Start, replace or give up the shards that are down",
        ),
        ShardState::Detached => Some(
            "this group was recovered, and serves no key until `steadfast shard replace` attaches it",
        ),
        ShardState::Retired => {
            Some("this group was replaced or given up, and serves no key. Stop its nodes")
        }
    };
    if let Some(message) = recovery {
        warn("shard-recovering", message);
    }
    let now = node.machine().last_stamp().time.0;
    if let Some(batch) = layout.outgoing().filter(|batch| now > batch.deadline()) {
        let target = &layout.shards()[batch.target as usize].name;
        warn(
            "shard-move-delayed",
            &format!(
                "a move of slots to shard {target} is waiting for that shard, and the slots may be \
                 unavailable meanwhile. Check that it has a leader"
            ),
        );
    }
    if !unreachable.is_empty() {
        let shards = unreachable.join(" and shard ");
        warn(
            "shard-unreachable",
            &format!(
                "no link to or from shard {shards}, so published messages are lost, and users and \
                 settings may be outdated. Start the nodes that are down, or check the shard secret \
                 and the access to `cluster-port`"
            ),
        );
    }
    if is_outdated {
        warn(
            "shard-outdated",
            "another shard has newer users, settings, queue rules or indexes. Check that this shard \
             has a leader, and read the leader's log",
        );
    }
    found
}

/// The `health` section of INFO.
pub(super) fn section(context: SectionContext<'_>, out: &mut SectionFields) {
    let problems = problems(context.node);
    out.put("health_ready", problems.iter().all(|it| it.severity == Severity::Warning));
    out.put("health_problems", problems.len());
    for (number, Problem { name, severity, message }) in problems.into_iter().enumerate() {
        // Clients split a value at commas if it has an equals sign.
        let message = message.replace('=', " ");
        out.put(
            format!("health_problem_{number}"),
            format!("{} {name} {message}", severity.name()),
        );
    }
}

/// Logs each problem when it begins and when it ends.
#[derive(Debug, Default)]
pub(crate) struct HealthLog {
    next_check: Option<Duration>,
    logged: Vec<Problem>,
}

impl HealthLog {
    /// Returns true once per interval, when the problems should be recorded.
    pub(crate) fn is_due(&mut self, now: Duration) -> bool {
        let is_due = self.next_check.take_if(|at| now >= *at).is_some();
        self.next_check.get_or_insert(now + LOG_INTERVAL);
        is_due
    }

    pub(crate) fn record(&mut self, mut problems: Vec<Problem>) {
        for ended in self.logged.iter().filter(|old| problems.iter().all(|it| it.name != old.name))
        {
            tracing::info!("health: `{}` has ended", ended.name);
        }
        problems.retain(|problem| !LOGGED_ELSEWHERE.contains(&&*problem.name));
        for Problem { name, severity, message } in
            problems.iter().filter(|it| !self.logged.contains(it))
        {
            match severity {
                Severity::Error => tracing::warn!("health: not ready, `{name}`: {message}"),
                Severity::Notice => tracing::info!("health: not ready, `{name}`: {message}"),
                Severity::Warning => tracing::warn!("health: `{name}`: {message}"),
            }
        }
        self.logged = problems;
    }
}
