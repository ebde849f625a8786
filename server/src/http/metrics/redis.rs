//! Converts INFO fields to metrics with the names that redis_exporter uses
//! (<https://github.com/oliver006/redis_exporter>), so that existing Redis dashboards and alerts
//! work. To export a new INFO field, add a row here.

use std::collections::BTreeMap;

use steadfast_core::base::error::Code;

use super::exposition::MetricFamilies;
use super::exposition::MetricType::{self, Counter, Gauge};
use crate::info::{InfoField, InfoValue};

/// `(INFO field, metric name, metric type, scale)`. The field's value is multiplied by `scale` to
/// convert it to the metric's unit.
type MetricMapping = (&'static str, &'static str, MetricType, f64);

const MICROSECOND: f64 = 1e-6;

const FIELDS: &[MetricMapping] = &[
    // ---- Server ----
    ("uptime_in_seconds", "redis_uptime_in_seconds", Gauge, 1.0),
    ("process_id", "redis_process_id", Gauge, 1.0),
    ("io_threads_active", "redis_io_threads_active", Gauge, 1.0),
    // ---- Clients ----
    ("connected_clients", "redis_connected_clients", Gauge, 1.0),
    ("blocked_clients", "redis_blocked_clients", Gauge, 1.0),
    ("maxclients", "redis_max_clients", Gauge, 1.0),
    ("maxclients", "redis_config_maxclients", Gauge, 1.0),
    ("tracking_clients", "redis_tracking_clients", Gauge, 1.0),
    ("pubsub_clients", "redis_pubsub_clients", Gauge, 1.0),
    ("watching_clients", "redis_watching_clients", Gauge, 1.0),
    ("clients_in_timeout_table", "redis_clients_in_timeout_table", Gauge, 1.0),
    ("total_watched_keys", "redis_total_watched_keys", Gauge, 1.0),
    ("total_blocking_keys", "redis_total_blocking_keys", Gauge, 1.0),
    ("total_blocking_keys_on_nokey", "redis_total_blocking_keys_on_nokey", Gauge, 1.0),
    ("once_sessions", "steadfast_once_sessions", Gauge, 1.0),
    ("queue_pending_jobs", "steadfast_queue_pending_jobs", Gauge, 1.0),
    ("queue_unconfirmed_pops", "steadfast_queue_unconfirmed_pops", Gauge, 1.0),
    ("queue_set_aside_jobs", "steadfast_queue_set_aside_jobs", Gauge, 1.0),
    ("queue_dropped_jobs", "steadfast_queue_dropped_jobs_total", Counter, 1.0),
    ("client_recent_max_input_buffer", "redis_client_recent_max_input_buffer_bytes", Gauge, 1.0),
    ("client_recent_max_output_buffer", "redis_client_recent_max_output_buffer_bytes", Gauge, 1.0),
    // ---- Memory ----
    ("used_memory", "redis_memory_used_bytes", Gauge, 1.0),
    ("used_memory_rss", "redis_memory_used_rss_bytes", Gauge, 1.0),
    ("used_memory_peak", "redis_memory_used_peak_bytes", Gauge, 1.0),
    ("used_memory_overhead", "redis_memory_used_overhead_bytes", Gauge, 1.0),
    ("used_memory_startup", "redis_memory_used_startup_bytes", Gauge, 1.0),
    ("used_memory_dataset", "redis_memory_used_dataset_bytes", Gauge, 1.0),
    ("used_memory_lua", "redis_memory_used_lua_bytes", Gauge, 1.0),
    ("used_memory_vm_eval", "redis_memory_used_vm_eval_bytes", Gauge, 1.0),
    ("used_memory_vm_functions", "redis_memory_used_vm_functions_bytes", Gauge, 1.0),
    ("used_memory_vm_total", "redis_memory_used_vm_total", Gauge, 1.0),
    ("used_memory_scripts_eval", "redis_memory_used_scripts_eval_bytes", Gauge, 1.0),
    ("used_memory_scripts", "redis_memory_used_scripts_bytes", Gauge, 1.0),
    ("used_memory_functions", "redis_memory_used_functions_bytes", Gauge, 1.0),
    ("number_of_cached_scripts", "redis_number_of_cached_scripts", Gauge, 1.0),
    ("number_of_functions", "redis_number_of_functions", Gauge, 1.0),
    ("number_of_libraries", "redis_number_of_libraries", Gauge, 1.0),
    ("total_system_memory", "redis_total_system_memory_bytes", Gauge, 1.0),
    // Alerts divide by this metric, so it must be the limit at which writes are refused.
    ("maxmemory_effective", "redis_memory_max_bytes", Gauge, 1.0),
    ("maxmemory", "redis_config_maxmemory", Gauge, 1.0),
    ("maxmemory_effective", "steadfast_memory_data_limit_bytes", Gauge, 1.0),
    ("used_memory_spilled", "steadfast_memory_spilled_bytes", Gauge, 1.0),
    ("evict_protection_lifted", "steadfast_evict_protection_lifted", Gauge, 1.0),
    ("evict_protection_refusing", "steadfast_evict_protection_rejecting_writes", Gauge, 1.0),
    ("compressed_keys", "steadfast_compressed_keys", Gauge, 1.0),
    ("compression_saved_memory", "steadfast_compression_saved_bytes", Gauge, 1.0),
    ("used_memory_lock_like", "steadfast_memory_lock_like_bytes", Gauge, 1.0),
    ("used_memory_without_ttl", "steadfast_memory_without_ttl_bytes", Gauge, 1.0),
    ("allocator_active", "redis_allocator_active_bytes", Gauge, 1.0),
    ("allocator_allocated", "redis_allocator_allocated_bytes", Gauge, 1.0),
    ("allocator_resident", "redis_allocator_resident_bytes", Gauge, 1.0),
    ("allocator_frag_ratio", "redis_allocator_frag_ratio", Gauge, 1.0),
    ("allocator_frag_bytes", "redis_allocator_frag_bytes", Gauge, 1.0),
    ("allocator_rss_ratio", "redis_allocator_rss_ratio", Gauge, 1.0),
    ("allocator_rss_bytes", "redis_allocator_rss_bytes", Gauge, 1.0),
    ("mem_fragmentation_ratio", "redis_mem_fragmentation_ratio", Gauge, 1.0),
    ("mem_fragmentation_bytes", "redis_mem_fragmentation_bytes", Gauge, 1.0),
    ("mem_not_counted_for_evict", "redis_mem_not_counted_for_eviction_bytes", Gauge, 1.0),
    ("mem_total_replication_buffers", "redis_mem_total_replication_buffers_bytes", Gauge, 1.0),
    ("mem_replication_backlog", "redis_mem_replication_backlog_bytes", Gauge, 1.0),
    ("mem_clients_slaves", "redis_mem_clients_slaves", Gauge, 1.0),
    ("mem_clients_normal", "redis_mem_clients_normal", Gauge, 1.0),
    ("mem_cluster_links", "redis_mem_cluster_links_bytes", Gauge, 1.0),
    ("mem_aof_buffer", "redis_mem_aof_buffer_bytes", Gauge, 1.0),
    ("active_defrag_running", "redis_active_defrag_running", Gauge, 1.0),
    ("lazyfree_pending_objects", "redis_lazyfree_pending_objects", Gauge, 1.0),
    ("lazyfreed_objects", "redis_lazyfreed_objects", Gauge, 1.0),
    // ---- Persistence ----
    ("loading", "redis_loading_dump_file", Gauge, 1.0),
    ("async_loading", "redis_async_loading", Gauge, 1.0),
    ("rdb_changes_since_last_save", "redis_rdb_changes_since_last_save", Gauge, 1.0),
    ("rdb_bgsave_in_progress", "redis_rdb_bgsave_in_progress", Gauge, 1.0),
    ("rdb_last_save_time", "redis_rdb_last_save_timestamp_seconds", Gauge, 1.0),
    ("rdb_last_bgsave_status", "redis_rdb_last_bgsave_status", Gauge, 1.0),
    ("rdb_last_bgsave_time_sec", "redis_rdb_last_bgsave_duration_sec", Gauge, 1.0),
    ("rdb_current_bgsave_time_sec", "redis_rdb_current_bgsave_duration_sec", Gauge, 1.0),
    ("rdb_saves", "redis_rdb_saves_total", Counter, 1.0),
    ("rdb_last_cow_size", "redis_rdb_last_cow_size_bytes", Gauge, 1.0),
    ("aof_enabled", "redis_aof_enabled", Gauge, 1.0),
    ("aof_rewrite_in_progress", "redis_aof_rewrite_in_progress", Gauge, 1.0),
    ("aof_rewrite_scheduled", "redis_aof_rewrite_scheduled", Gauge, 1.0),
    ("aof_last_rewrite_time_sec", "redis_aof_last_rewrite_duration_sec", Gauge, 1.0),
    ("aof_current_rewrite_time_sec", "redis_aof_current_rewrite_duration_sec", Gauge, 1.0),
    ("aof_last_bgrewrite_status", "redis_aof_last_bgrewrite_status", Gauge, 1.0),
    ("aof_last_write_status", "redis_aof_last_write_status", Gauge, 1.0),
    ("aof_last_cow_size", "redis_aof_last_cow_size_bytes", Gauge, 1.0),
    ("aof_current_size", "redis_aof_current_size_bytes", Gauge, 1.0),
    ("aof_base_size", "redis_aof_base_size_bytes", Gauge, 1.0),
    ("aof_pending_bio_fsync", "redis_aof_pending_bio_fsync", Gauge, 1.0),
    ("aof_delayed_fsync", "redis_aof_delayed_fsync", Gauge, 1.0),
    ("disk_used_bytes", "steadfast_disk_used_bytes", Gauge, 1.0),
    ("disk_free_bytes", "steadfast_disk_free_bytes", Gauge, 1.0),
    ("snapshot_step_usec_max", "steadfast_snapshot_step_max_seconds", Gauge, MICROSECOND),
    // ---- Stats ----
    ("total_connections_received", "redis_connections_received_total", Counter, 1.0),
    ("rejected_connections", "redis_rejected_connections_total", Counter, 1.0),
    ("total_commands_processed", "redis_commands_processed_total", Counter, 1.0),
    ("total_net_input_bytes", "redis_net_input_bytes_total", Counter, 1.0),
    ("total_net_output_bytes", "redis_net_output_bytes_total", Counter, 1.0),
    ("expired_keys", "redis_expired_keys_total", Counter, 1.0),
    ("expired_subkeys", "redis_expired_subkeys_total", Counter, 1.0),
    ("expired_stale_perc", "redis_expired_stale_percentage", Gauge, 1.0),
    ("expired_time_cap_reached_count", "redis_expired_time_cap_reached_total", Counter, 1.0),
    ("evicted_keys", "redis_evicted_keys_total", Counter, 1.0),
    ("refused_out_of_memory", "steadfast_requests_rejected_oom_total", Counter, 1.0),
    ("evicted_lock_like_keys", "steadfast_evicted_lock_like_keys_total", Counter, 1.0),
    ("evicted_keys_without_ttl", "steadfast_evicted_keys_without_ttl_total", Counter, 1.0),
    ("evicted_collections", "steadfast_evicted_collections_total", Counter, 1.0),
    ("evicted_keys_fallback", "steadfast_evicted_keys_fallback_total", Counter, 1.0),
    (
        "refused_by_evict_protection",
        "steadfast_requests_rejected_evict_protection_total",
        Counter,
        1.0,
    ),
    ("evicted_clients", "redis_evicted_clients_total", Counter, 1.0),
    ("total_eviction_exceeded_time", "redis_eviction_exceeded_time_ms_total", Counter, 1.0),
    ("current_eviction_exceeded_time", "redis_current_eviction_exceeded_time_ms", Gauge, 1.0),
    ("once_retries", "steadfast_once_retries_total", Counter, 1.0),
    ("queue_returned_jobs", "steadfast_queue_returned_jobs_total", Counter, 1.0),
    ("queue_dead_jobs", "steadfast_queue_dead_jobs_total", Counter, 1.0),
    ("keyspace_hits", "redis_keyspace_hits_total", Counter, 1.0),
    ("keyspace_misses", "redis_keyspace_misses_total", Counter, 1.0),
    ("pubsub_channels", "redis_pubsub_channels", Gauge, 1.0),
    ("pubsub_patterns", "redis_pubsub_patterns", Gauge, 1.0),
    ("pubsubshard_channels", "redis_pubsubshard_channels", Gauge, 1.0),
    ("tracking_total_keys", "redis_tracking_total_keys", Gauge, 1.0),
    ("tracking_total_items", "redis_tracking_total_items", Gauge, 1.0),
    ("tracking_total_prefixes", "redis_tracking_total_prefixes", Gauge, 1.0),
    ("total_error_replies", "redis_total_error_replies", Counter, 1.0),
    ("unexpected_error_replies", "redis_unexpected_error_replies", Counter, 1.0),
    ("total_reads_processed", "redis_total_reads_processed", Counter, 1.0),
    ("total_writes_processed", "redis_total_writes_processed", Counter, 1.0),
    (
        "client_query_buffer_limit_disconnections",
        "redis_client_query_buffer_limit_disconnections_total",
        Counter,
        1.0,
    ),
    (
        "client_output_buffer_limit_disconnections",
        "redis_client_output_buffer_limit_disconnections_total",
        Counter,
        1.0,
    ),
    ("acl_access_denied_auth", "redis_acl_access_denied_auth_total", Counter, 1.0),
    ("acl_access_denied_cmd", "redis_acl_access_denied_cmd_total", Counter, 1.0),
    ("acl_access_denied_key", "redis_acl_access_denied_key_total", Counter, 1.0),
    ("acl_access_denied_channel", "redis_acl_access_denied_channel_total", Counter, 1.0),
    ("requests_too_late", "steadfast_requests_deadline_exceeded_total", Counter, 1.0),
    ("cancelled_requests", "steadfast_cancelled_requests_total", Counter, 1.0),
    ("contained_panics", "steadfast_command_panics_total", Counter, 1.0),
    ("scrub_rounds", "steadfast_memory_scrub_rounds_total", Counter, 1.0),
    // ---- Replication and Cluster ----
    ("connected_slaves", "redis_connected_slaves", Gauge, 1.0),
    ("master_repl_offset", "redis_master_repl_offset", Gauge, 1.0),
    ("second_repl_offset", "redis_second_repl_offset", Gauge, 1.0),
    ("repl_backlog_active", "redis_repl_backlog_is_active", Gauge, 1.0),
    ("repl_backlog_size", "redis_replication_backlog_bytes", Gauge, 1.0),
    ("repl_backlog_first_byte_offset", "redis_repl_backlog_first_byte_offset", Gauge, 1.0),
    ("repl_backlog_histlen", "redis_repl_backlog_history_bytes", Gauge, 1.0),
    ("cluster_enabled", "redis_cluster_enabled", Gauge, 1.0),
    ("disk_scrub_rounds", "steadfast_disk_scrub_rounds_total", Counter, 1.0),
    // ---- CPU ----
    ("used_cpu_sys", "redis_cpu_sys_seconds_total", Counter, 1.0),
    ("used_cpu_user", "redis_cpu_user_seconds_total", Counter, 1.0),
    ("used_cpu_sys_children", "redis_cpu_sys_children_seconds_total", Counter, 1.0),
    ("used_cpu_user_children", "redis_cpu_user_children_seconds_total", Counter, 1.0),
    ("used_cpu_sys_main_thread", "redis_cpu_sys_main_thread_seconds_total", Counter, 1.0),
    ("used_cpu_user_main_thread", "redis_cpu_user_main_thread_seconds_total", Counter, 1.0),
];

/// A family of INFO fields with a common prefix, such as `db0:keys=1,expires=0`. The field name,
/// with or without the prefix, becomes the value of `label`.
struct FieldGroup {
    prefix: &'static str,
    label: &'static str,
    label_includes_prefix: bool,
    parts: &'static [MetricMapping],
}

const GROUPS: &[FieldGroup] = &[
    FieldGroup {
        prefix: "cmdstat_",
        label: "cmd",
        label_includes_prefix: false,
        parts: &[
            ("calls", "redis_commands_total", Counter, 1.0),
            ("usec", "redis_commands_duration_seconds_total", Counter, MICROSECOND),
            ("rejected_calls", "redis_commands_rejected_calls_total", Counter, 1.0),
            ("failed_calls", "redis_commands_failed_calls_total", Counter, 1.0),
        ],
    },
    FieldGroup {
        prefix: "db",
        label: "db",
        label_includes_prefix: true,
        parts: &[
            ("keys", "redis_db_keys", Gauge, 1.0),
            ("expires", "redis_db_keys_expiring", Gauge, 1.0),
            ("avg_ttl", "redis_db_avg_ttl_seconds", Gauge, 1e-3),
            ("subexpiry", "redis_db_keys_with_expiring_items", Gauge, 1.0),
        ],
    },
];

/// The labels that redis_exporter puts on `redis_instance_info`.
const INSTANCE_LABELS: [&str; 10] = [
    "role",
    "redis_version",
    "redis_build_id",
    "redis_mode",
    "os",
    "maxmemory_policy",
    "tcp_port",
    "run_id",
    "process_id",
    "master_replid",
];

/// Adds the metrics for the fields of INFO.
pub(in crate::http) fn add(families: &mut MetricFamilies, info: &[InfoField]) {
    let fields: BTreeMap<&str, &InfoValue> = info.iter().map(|it| (&*it.name, &it.value)).collect();
    for (field, name, kind, scale) in FIELDS {
        if let Some(value) = fields.get(field).and_then(|value| number(value)) {
            families.add(name, *kind, &format!("INFO field {field}"), &[], value * scale);
        }
    }
    for FieldGroup { prefix, label, label_includes_prefix, parts } in GROUPS {
        for (field, value) in &fields {
            let Some(suffix) = field.strip_prefix(prefix) else { continue };
            let label_value = if *label_includes_prefix { field } else { suffix };
            for (part, name, kind, scale) in *parts {
                if let Some(value) = part_number(value, part) {
                    let help = format!("Value of {part} in the INFO fields {prefix}*");
                    families.add(name, *kind, &help, &[(label, label_value)], value * scale);
                }
            }
        }
    }
    add_errors(families, &fields);
    let values = INSTANCE_LABELS.map(|name| fields.get(name).map(ToString::to_string));
    let values = values.iter().map(|value| value.as_deref().unwrap_or_default());
    let labels: Vec<_> = INSTANCE_LABELS.into_iter().zip(values).collect();
    families.add("redis_instance_info", Gauge, "Information about this server", &labels, 1.0);
}

/// Adds the error counts. A custom error code from a script counts as `ERR`, because it may contain
/// stored data, and the metrics need no password.
fn add_errors(families: &mut MetricFamilies, fields: &BTreeMap<&str, &InfoValue>) {
    let mut counts: BTreeMap<&str, f64> = BTreeMap::new();
    for (field, value) in fields {
        if let Some(code) = field.strip_prefix("errorstat_")
            && let Some(count) = part_number(value, "count")
        {
            let code = if Code::of(code.as_bytes()).is_some() { code } else { "ERR" };
            *counts.entry(code).or_default() += count;
        }
    }
    let help = "Value of count in the INFO fields errorstat_*";
    for (code, count) in counts {
        families.add("redis_errors_total", Counter, help, &[("err", code)], count);
    }
}

fn number(value: &InfoValue) -> Option<f64> {
    match value {
        InfoValue::Int(number) => Some(*number as f64),
        InfoValue::Float(number, _) => Some(*number).filter(|number| number.is_finite()),
        InfoValue::Text(text) if text == "ok" => Some(1.0),
        InfoValue::Text(text) if text == "err" => Some(0.0),
        InfoValue::Text(_) | InfoValue::Parts(_) => None,
    }
}

fn part_number(value: &InfoValue, name: &str) -> Option<f64> {
    let InfoValue::Parts(parts) = value else { return None };
    number(&parts.iter().find(|(part, _)| *part == name)?.1)
}

#[cfg(test)]
mod tests {
    use super::super::exposition::ExpositionFormat;
    use super::*;

    /// Each kind of field is converted as redis_exporter does, and unknown fields are ignored.
    #[test]
    fn info_fields_become_metrics() {
        let parts = |parts: &[(&'static str, i64)]| {
            InfoValue::Parts(parts.iter().map(|(name, value)| (*name, (*value).into())).collect())
        };
        let info = [
            ("redis_version", "7.4.1".into()),
            ("used_memory", 1024.into()),
            ("used_memory_human", "1K".into()),
            ("aof_last_write_status", "ok".into()),
            ("maxclients", 5.into()),
            ("cmdstat_get", parts(&[("calls", 21), ("usec", 1_500_000), ("rejected_calls", 1)])),
            ("cmdstat_config|get", parts(&[("calls", 2)])),
            ("errorstat_ERR", parts(&[("count", 4)])),
            ("db0", parts(&[("keys", 3), ("avg_ttl", 2500)])),
            ("db15", parts(&[("keys", 1)])),
        ];
        let mut families = MetricFamilies::default();
        add(&mut families, &info.map(|(name, value)| InfoField { name: name.into(), value }));
        let text = families.write(ExpositionFormat::Prometheus);
        for line in [
            "redis_memory_used_bytes 1024",
            "redis_aof_last_write_status 1",
            "redis_max_clients 5",
            "redis_config_maxclients 5",
            "redis_commands_total{cmd=\"get\"} 21",
            "redis_commands_total{cmd=\"config|get\"} 2",
            "redis_commands_duration_seconds_total{cmd=\"get\"} 1.5",
            "redis_commands_rejected_calls_total{cmd=\"get\"} 1",
            "redis_errors_total{err=\"ERR\"} 4",
            "redis_db_keys{db=\"db0\"} 3",
            "redis_db_keys{db=\"db15\"} 1",
            "redis_db_avg_ttl_seconds{db=\"db0\"} 2.5",
        ] {
            assert!(text.lines().any(|actual| actual == line), "{line} is not in\n{text}");
        }
        assert!(text.contains("redis_instance_info{role=\"\",redis_version=\"7.4.1\","), "{text}");
        assert!(!text.contains("1K"), "{text}");
    }

    /// A duplicate name would produce a duplicate series.
    #[test]
    fn metric_names_are_unique() {
        let parts = GROUPS.iter().flat_map(|group| group.parts);
        let mut names: Vec<&str> = FIELDS.iter().chain(parts).map(|row| row.1).collect();
        let all = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all);
    }
}
