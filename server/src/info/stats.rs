//! The INFO sections `stats` (totals since startup or CONFIG RESETSTAT) and `keyspace`.

use steadfast_core::state::local::stats::Statistics;
use steadfast_core::state::pubsub::SubscriptionKind;

use super::{InfoValue, NodeView, SectionContext, SectionFields};
use crate::stats::Counter;

pub(super) fn stats(SectionContext { node, .. }: SectionContext<'_>, out: &mut SectionFields) {
    let counters = &node.front.stats.counters;
    let (activity, machine) = (&node.front.stats.activity, node.machine().statistics());
    let (traffic, lookups) = (&activity.traffic, node.machine().stats().lookups());
    let [ops, input, output] =
        node.front.stats.samples().rates.each_ref().map(crate::stats::Rate::per_second);
    let zeros = |out: &mut SectionFields, names: &[&'static str]| {
        names.iter().for_each(|name| out.put(*name, 0));
    };
    out.put("total_connections_received", counters.get(Counter::ConnectionsReceived));
    out.put("total_commands_processed", counters.get(Counter::CommandsReceived));
    out.put("instantaneous_ops_per_sec", ops.round() as u64);
    out.put("total_net_input_bytes", traffic.received.get());
    out.put("total_net_output_bytes", traffic.sent.get());
    zeros(out, &["total_net_repl_input_bytes", "total_net_repl_output_bytes"]);
    out.put("instantaneous_input_kbps", InfoValue::Float(input / 1024.0, 2));
    out.put("instantaneous_output_kbps", InfoValue::Float(output / 1024.0, 2));
    out.put("instantaneous_input_repl_kbps", InfoValue::Float(0.0, 2));
    out.put("instantaneous_output_repl_kbps", InfoValue::Float(0.0, 2));
    out.put("rejected_connections", counters.get(Counter::ConnectionsRejected));
    zeros(out, &["sync_full", "sync_partial_ok", "sync_partial_err"]);
    out.put("expired_subkeys", machine.expired_fields);
    out.put("expired_keys", machine.expired_keys);
    out.put("expired_stale_perc", InfoValue::Float(0.0, 2)); // keys are deleted when they expire
    zeros(out, &["expired_time_cap_reached_count", "expire_cycle_cpu_milliseconds"]);
    evictions(node, out);
    out.put("evicted_clients", counters.get(Counter::EvictedClients));
    zeros(out, &["total_eviction_exceeded_time", "current_eviction_exceeded_time"]);

    out.put("keyspace_hits", lookups.hits);
    out.put("keyspace_misses", lookups.misses);
    let names = |kind| node.machine().subscriptions().count(kind);
    out.put("pubsub_channels", names(SubscriptionKind::Channel));
    out.put("pubsub_patterns", names(SubscriptionKind::Pattern));
    out.put("pubsubshard_channels", names(SubscriptionKind::Shard));
    zeros(out, &["latest_fork_usec", "total_forks", "migrate_cached_sockets"]);
    zeros(out, &["slave_expires_tracked_keys", "active_defrag_hits", "active_defrag_misses"]);
    zeros(out, &["active_defrag_key_hits", "active_defrag_key_misses"]);
    zeros(out, &["total_active_defrag_time", "current_active_defrag_time"]);
    let (keys, items, prefixes) = node.front.tracking.size();
    out.put("tracking_total_keys", keys);
    out.put("tracking_total_items", items);
    out.put("tracking_total_prefixes", prefixes);
    zeros(out, &["unexpected_error_replies"]);
    out.put("total_error_replies", activity.commands.total_errors());
    zeros(out, &["dump_payload_sanitizations"]);
    out.put("total_reads_processed", traffic.reads.get());
    out.put("total_writes_processed", traffic.writes.get());
    zeros(out, &["io_threaded_reads_processed", "io_threaded_writes_processed"]);
    out.put(
        "client_query_buffer_limit_disconnections",
        counters.get(Counter::QueryLimitDisconnections),
    );
    out.put(
        "client_output_buffer_limit_disconnections",
        counters.get(Counter::OutputLimitDisconnections),
    );
    zeros(out, &["reply_buffer_shrinks", "reply_buffer_expands"]);
    let denials = node.front.stats.acl_log.borrow();
    out.put("acl_access_denied_auth", denials.count("auth"));
    out.put("acl_access_denied_cmd", denials.count("command"));
    out.put("acl_access_denied_key", denials.count("key"));
    out.put("acl_access_denied_channel", denials.count("channel"));
    state_machine_counters(&machine, out);
    out.put("scrub_rounds", counters.get(Counter::ScrubRounds));
}

fn evictions(node: NodeView<'_>, out: &mut SectionFields) {
    let (counters, machine) = (&node.front.stats.counters, node.machine().statistics());
    out.put("evicted_keys", machine.evicted_keys);
    let refused = machine.rejected_oom + counters.get(Counter::RefusedOutOfMemory);
    out.put("refused_out_of_memory", refused);
    out.put("evicted_lock_like_keys", machine.evicted_lock_like_keys);
    out.put("evicted_keys_without_ttl", machine.evicted_persistent_keys);
    out.put("evicted_collections", machine.evicted_collections);
    out.put("evicted_keys_fallback", machine.evicted_keys_fallback);
    let refused = machine.rejected_protected + counters.get(Counter::RefusedByProtection);
    out.put("refused_by_evict_protection", refused);
}

/// Adds the counters of the state machine that Redis does not have.
fn state_machine_counters(machine: &Statistics, out: &mut SectionFields) {
    out.put("total_requests_applied", machine.requests);
    out.put("requests_too_late", machine.too_late);
    out.put("contained_panics", machine.contained_panics);
    out.put("cancelled_requests", machine.cancelled_requests);
    out.put("once_retries", machine.once_retries);
    out.put("queue_returned_jobs", machine.returned_jobs);
    out.put("queue_dead_jobs", machine.dead_jobs);
}

pub(super) fn keyspace(SectionContext { node, .. }: SectionContext<'_>, out: &mut SectionFields) {
    for db in node.machine().databases_in_use() {
        let stats = node.machine().database_stats(db);
        let parts = vec![
            ("keys", stats.keys.into()),
            ("expires", stats.expires.into()),
            ("avg_ttl", stats.avg_ttl_ms.into()),
            ("subexpiry", stats.subexpiry.into()),
        ];
        out.put(format!("db{db}"), InfoValue::Parts(parts));
    }
}
