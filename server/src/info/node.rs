//! The INFO sections that describe the node: `server`, `clients`, `replication`, `cpu`, `raft` and
//! `cluster`.

use std::time::Duration;

use steadfast_core::commands::REDIS_VERSION;
use steadfast_replication::api::MemberInfo;
use steadfast_replication::types::StateHealth;

use super::topology::{self, ReportedRole};
use super::{InfoValue, SectionContext, SectionFields};
use crate::config::address;
use crate::config::secret::Secret;

const NO_COMMIT: &str = "00000000";

pub(super) fn server(context: SectionContext<'_>, out: &mut SectionFields) {
    let (node, usage) = (context.node, context.usage());
    let config = node.config();
    let (uptime, now_us) = (node.uptime().as_secs(), node.wall_us());
    out.put("redis_version", REDIS_VERSION);
    out.put("redis_git_sha1", NO_COMMIT);
    out.put("redis_git_dirty", 0);
    out.put("redis_build_id", format!("steadfast-{}", env!("CARGO_PKG_VERSION")));
    out.put("steadfast_version", env!("CARGO_PKG_VERSION"));
    if config.shard.is_on() {
        out.put("shard_name", config.shard.name.as_str());
    }
    let at_sentinel = context.session.is_some_and(|session| session.endpoints.is_sentinel_port);
    out.put("redis_mode", config.mode.name(at_sentinel));
    let system_name = Some(&usage.system).filter(|system| !system.is_empty());
    out.put("os", system_name.map_or(std::env::consts::OS, |system| system));
    out.put("arch_bits", usize::BITS);
    out.put("monotonic_clock", "POSIX clock_gettime");
    out.put("multiplexing_api", if cfg!(target_os = "macos") { "kqueue" } else { "epoll" });
    out.put("process_id", std::process::id());
    out.put("process_supervised", "no");
    // 40 hex digits, different after each restart.
    out.put(
        "run_id",
        format!("{:024x}{:016x}", node.replica.node_id(), node.replica.incarnation()),
    );
    out.put("tcp_port", if config.port > 0 { config.port } else { config.tls.port });
    out.put("server_time_usec", now_us);
    out.put("uptime_in_seconds", uptime);
    out.put("uptime_in_days", uptime / 86_400);
    let hz = config.ignored_values.get("hz").map_or("10", Secret::reveal); // the setting has no effect
    out.put("hz", hz);
    out.put("configured_hz", hz);
    out.put("lru_clock", (now_us / 1_000_000) & 0xFF_FFFF);
    out.put("executable", &*usage.executable);
    let file = config.file.as_ref();
    let path = file.map(|file| std::path::absolute(file).unwrap_or_else(|_| file.into()));
    out.put("config_file", path.map_or_default(|path| path.display().to_string()));
    out.put("io_threads_active", 0);
    for (name, value) in config.listener_fields() {
        out.put(name, value);
    }
}

pub(super) fn clients(SectionContext { node, .. }: SectionContext<'_>, out: &mut SectionFields) {
    let (clients, stats) = (&node.front.clients, node.machine().memory_stats());
    let (all, (input_max, output_max)) = (clients.totals(), clients.largest_buffers());
    let subscribers = node.machine().subscriptions().subscriber_count(clients.node());
    out.put("connected_clients", clients.count());
    out.put("cluster_connections", 0);
    out.put("maxclients", node.config().maxclients);
    out.put("client_recent_max_input_buffer", input_max);
    out.put("client_recent_max_output_buffer", output_max);
    out.put("blocked_clients", node.blocked_count());
    out.put("tracking_clients", node.front.tracking.client_count());
    out.put("pubsub_clients", subscribers + all.sentinel_subscribers);
    out.put("watching_clients", all.watching);
    out.put("clients_in_timeout_table", stats.timed_requests);
    out.put("total_watched_keys", all.watched_keys);
    out.put("total_blocking_keys", stats.blocking_keys);
    out.put("total_blocking_keys_on_nokey", stats.wake_on_delete_keys);
    out.put("once_sessions", stats.once_sessions);
    out.put("queue_pending_jobs", stats.pending_jobs);
    out.put("queue_unconfirmed_pops", stats.unconfirmed_pops);
    out.put("queue_set_aside_jobs", node.machine().set_aside_jobs());
    out.put("queue_dropped_jobs", node.machine().statistics().dropped_jobs);
}

pub(super) fn replication(
    SectionContext { node, session, .. }: SectionContext<'_>,
    out: &mut SectionFields,
) {
    let offset = node.machine().applied_index();
    match topology::role(node, session) {
        ReportedRole::Master(replicas) => {
            out.put("role", "master");
            out.put("connected_slaves", replicas.len());
            for (number, replica) in replicas.iter().enumerate() {
                let address = format!("ip={},port={}", replica.host, replica.port);
                let state = format!("{address},state=online,offset={offset},lag=0");
                out.put(format!("slave{number}"), state);
            }
        }
        ReportedRole::Replica { master, is_connected } => {
            out.put("role", "slave");
            out.put("master_host", master.host);
            out.put("master_port", master.port);
            out.put("master_link_status", if is_connected { "up" } else { "down" });
            out.put("master_sync_in_progress", 0);
            out.put("slave_repl_offset", offset);
            out.put("slave_read_only", 0);
            out.put("connected_slaves", 0);
        }
    }
    if let Some(count) = node.machine().good_replicas() {
        out.put("min_slaves_good_slaves", count);
    }
    out.put("master_failover_state", "no-failover");
    out.put("master_replid", format!("{:040x}", node.machine().cluster_id()));
    out.put("master_replid2", "0".repeat(40));
    out.put("master_repl_offset", node.machine().applied_index());
    out.put("second_repl_offset", -1);
    out.put("repl_backlog_active", 0);
    out.put("repl_backlog_size", 0);
    out.put("repl_backlog_first_byte_offset", 0);
    out.put("repl_backlog_histlen", 0);
}

pub(super) fn cpu(context: SectionContext<'_>, out: &mut SectionFields) {
    let usage = context.usage();
    let seconds = |time: Duration| InfoValue::Float(time.as_secs_f64(), 6);
    let ((user, system), (main_user, main_system)) = (usage.cpu, usage.main_cpu);
    out.put("used_cpu_sys", seconds(system));
    out.put("used_cpu_user", seconds(user));
    out.put("used_cpu_sys_children", seconds(Duration::ZERO)); // there are no child processes
    out.put("used_cpu_user_children", seconds(Duration::ZERO));
    out.put("used_cpu_sys_main_thread", seconds(main_system));
    out.put("used_cpu_user_main_thread", seconds(main_user));
}

pub(super) fn raft(SectionContext { node, .. }: SectionContext<'_>, out: &mut SectionFields) {
    let (status, machine) = (node.status(), node.machine());
    out.put("raft_node_id", node.replica.node_id());
    out.put("raft_role", super::status::role(node).name());
    out.put("raft_leader_id", status.leader_id());
    out.put("raft_term", status.term());
    out.put(
        "raft_lease",
        if status.lease_index(node.front.env.clock()).is_some() { "held" } else { "none" },
    );
    out.put("raft_commit_index", status.commit_index());
    out.put("raft_last_index", status.last_index());
    out.put("raft_applied_index", machine.applied_index());
    out.put("raft_state_digest", format!("{:032x}", machine.digest()));
    out.put("raft_semantics_level", status.level());
    out.put("raft_supported_level", node.config().semantics_level);
    out.put("disk_scrub_rounds", status.disk_scrub_rounds());
    out.put("raft_rejoining", status.is_rejoining());
    out.put("raft_checked_index", status.checked_index());
    out.put("raft_diverged", status.state_health() == StateHealth::Diverged);
    out.put("raft_disputed", status.state_health() == StateHealth::Disputed);
    out.put("raft_divergences", status.divergences());
    out.put("raft_repairs", status.repairs());
    for MemberInfo { id, host, port, is_voter } in status.members() {
        let votes = if is_voter { "yes" } else { "no" };
        let link =
            if id == node.replica.node_id() || status.is_connected(id) { "up" } else { "down" };
        let description = format!("peer={},link={link},votes={votes}", address(&host, port));
        out.put(format!("raft_member_{id}"), description);
    }
    for (ticket, reason) in status.rejected_changes() {
        out.put(format!("raft_change_refused_{ticket}"), reason);
    }
}

pub(super) fn cluster(SectionContext { node, .. }: SectionContext<'_>, out: &mut SectionFields) {
    out.put("cluster_enabled", node.config().mode.cluster_enabled);
}
