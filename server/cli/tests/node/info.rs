//! INFO: its sections, its fields and their values.

use std::collections::BTreeMap;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, query, wait_for};
use crate::reference::{Server, test_on_node_and_redis};

/// Sections and fields of Redis 7.0.15, in order.
const REDIS_SECTIONS: [(&str, &str); 13] = [
    (
        "Server",
        "redis_version redis_git_sha1 redis_git_dirty redis_build_id redis_mode os arch_bits monotonic_clock multiplexing_api \
         atomicvar_api gcc_version process_id process_supervised run_id tcp_port server_time_usec uptime_in_seconds \
         uptime_in_days hz configured_hz lru_clock executable config_file io_threads_active",
    ),
    (
        "Clients",
        "connected_clients cluster_connections maxclients client_recent_max_input_buffer client_recent_max_output_buffer \
         blocked_clients tracking_clients clients_in_timeout_table",
    ),
    (
        "Memory",
        "used_memory used_memory_human used_memory_rss used_memory_rss_human used_memory_peak used_memory_peak_human \
         used_memory_peak_perc used_memory_overhead used_memory_startup used_memory_dataset used_memory_dataset_perc \
         allocator_allocated allocator_active allocator_resident total_system_memory total_system_memory_human used_memory_lua \
         used_memory_vm_eval used_memory_lua_human used_memory_scripts_eval number_of_cached_scripts number_of_functions \
         number_of_libraries used_memory_vm_functions used_memory_vm_total used_memory_vm_total_human used_memory_functions \
         used_memory_scripts used_memory_scripts_human maxmemory maxmemory_human maxmemory_policy allocator_frag_ratio \
         allocator_frag_bytes allocator_rss_ratio allocator_rss_bytes rss_overhead_ratio rss_overhead_bytes \
         mem_fragmentation_ratio mem_fragmentation_bytes mem_not_counted_for_evict mem_replication_backlog \
         mem_total_replication_buffers mem_clients_slaves mem_clients_normal mem_cluster_links mem_aof_buffer mem_allocator \
         active_defrag_running lazyfree_pending_objects lazyfreed_objects",
    ),
    (
        "Persistence",
        "loading async_loading current_cow_peak current_cow_size current_cow_size_age current_fork_perc \
         current_save_keys_processed current_save_keys_total rdb_changes_since_last_save rdb_bgsave_in_progress \
         rdb_last_save_time rdb_last_bgsave_status rdb_last_bgsave_time_sec rdb_current_bgsave_time_sec rdb_saves \
         rdb_last_cow_size rdb_last_load_keys_expired rdb_last_load_keys_loaded aof_enabled aof_rewrite_in_progress \
         aof_rewrite_scheduled aof_last_rewrite_time_sec aof_current_rewrite_time_sec aof_last_bgrewrite_status aof_rewrites \
         aof_rewrites_consecutive_failures aof_last_write_status aof_last_cow_size module_fork_in_progress \
         module_fork_last_cow_size",
    ),
    (
        "Stats",
        "total_connections_received total_commands_processed instantaneous_ops_per_sec total_net_input_bytes \
         total_net_output_bytes total_net_repl_input_bytes total_net_repl_output_bytes instantaneous_input_kbps \
         instantaneous_output_kbps instantaneous_input_repl_kbps instantaneous_output_repl_kbps rejected_connections sync_full \
         sync_partial_ok sync_partial_err expired_keys expired_stale_perc expired_time_cap_reached_count \
         expire_cycle_cpu_milliseconds evicted_keys evicted_clients total_eviction_exceeded_time current_eviction_exceeded_time \
         keyspace_hits keyspace_misses pubsub_channels pubsub_patterns pubsubshard_channels latest_fork_usec total_forks \
         migrate_cached_sockets slave_expires_tracked_keys active_defrag_hits active_defrag_misses active_defrag_key_hits \
         active_defrag_key_misses total_active_defrag_time current_active_defrag_time tracking_total_keys tracking_total_items \
         tracking_total_prefixes unexpected_error_replies total_error_replies dump_payload_sanitizations total_reads_processed \
         total_writes_processed io_threaded_reads_processed io_threaded_writes_processed reply_buffer_shrinks \
         reply_buffer_expands",
    ),
    (
        "Replication",
        "role connected_slaves master_failover_state master_replid master_replid2 master_repl_offset second_repl_offset \
         repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen",
    ),
    (
        "CPU",
        "used_cpu_sys used_cpu_user used_cpu_sys_children used_cpu_user_children used_cpu_sys_main_thread \
         used_cpu_user_main_thread",
    ),
    ("Modules", ""),
    ("Commandstats", ""),
    ("Errorstats", ""),
    ("Latencystats", ""),
    ("Cluster", "cluster_enabled"),
    ("Keyspace", ""),
];

/// The Redis fields that Steadfast omits, each with the reason.
const OMITTED_FIELDS: [(&str, &str); 2] = [
    ("atomicvar_api", "describes how Redis was compiled"),
    ("gcc_version", "describes how Redis was compiled"),
];

/// Runs `INFO` and returns its sections with their fields.
fn info_sections(client: &mut Client, args: &[&str]) -> Vec<(String, Vec<(String, String)>)> {
    let argv = [&["INFO"], args].concat();
    let text = match client.call(&argv).expect("connection is open") {
        Reply::Bulk(text) | Reply::Verbatim(text) => {
            String::from_utf8(text.into_owned()).expect("INFO is UTF-8")
        }
        other => panic!("{argv:?} returned {other:?}"),
    };
    let mut sections: Vec<(String, Vec<(String, String)>)> = Vec::new();
    for line in text.split("\r\n").filter(|line| !line.is_empty()) {
        match (line.strip_prefix("# "), line.split_once(':')) {
            (Some(name), _) => sections.push((name.to_owned(), Vec::new())),
            (None, Some((name, value))) => {
                let (_, fields) =
                    sections.last_mut().expect("a section header precedes the fields");
                fields.push((name.to_owned(), value.to_owned()));
            }
            _ => panic!("invalid INFO line `{line}`"),
        }
    }
    sections
}

fn fields(client: &mut Client, section: &str) -> BTreeMap<String, String> {
    info_sections(client, &[section]).into_iter().flat_map(|(_, fields)| fields).collect()
}

fn execute(client: &mut Client, line: &str) {
    let argv: Vec<&str> = line.split(' ').collect();
    client.call(&argv).expect("connection is open");
}

/// All of Redis's sections are present and in order, with all fields except the omitted ones.
fn all_redis_fields_are_present(server: Server) {
    server.run("", |connect| {
        let sections = info_sections(&mut connect(), &["everything"]);
        let is_steadfast = sections[0].1.iter().any(|(name, _)| name == "steadfast_version");
        let names = sections
            .iter()
            .map(|(name, _)| &**name)
            .filter(|name| !["Raft", "Health"].contains(name));
        assert_eq!(names.collect::<Vec<_>>(), REDIS_SECTIONS.map(|(name, _)| name));
        for (section, expected) in REDIS_SECTIONS {
            let (_, fields) =
                sections.iter().find(|(name, _)| name == section).expect("the section exists");
            let has = |name: &str| fields.iter().any(|(field, _)| field == name);
            for name in expected.split_ascii_whitespace() {
                let is_omitted =
                    is_steadfast && OMITTED_FIELDS.iter().any(|(field, _)| *field == name);
                assert_eq!(has(name), !is_omitted, "{name} of {section}");
            }
        }
    });
}

/// Covers the default sections and selection by name. Unknown section names are ignored.
fn arguments_select_sections(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let mut names = |args: &[&str]| -> Vec<String> {
            let sections = info_sections(&mut client, args).into_iter().map(|(name, _)| name);
            sections.filter(|name| name != "Raft" && name != "Health").collect()
        };
        let defaults = names(&[]);
        assert!(defaults.contains(&"Errorstats".to_owned()), "{defaults:?}");
        assert!(!defaults.contains(&"Commandstats".to_owned()), "{defaults:?}");
        assert_eq!(names(&["default"]), defaults);
        assert_eq!(names(&["all"]).len(), REDIS_SECTIONS.len());
        assert_eq!(names(&["cpu", "nosuch", "SERVER"]), ["Server", "CPU"]);
        assert_eq!(names(&["latencystats", "default"]).len(), defaults.len() + 1);
        assert!(names(&["nosuch"]).is_empty());
    });
}

/// Lookups, calls, rejections and errors are counted as in Redis, and `CONFIG RESETSTAT` resets
/// them.
fn commands_are_counted(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        execute(&mut client, "CONFIG RESETSTAT");
        for line in [
            "SET k 1",
            "GET k",
            "GET nosuch",
            "MGET k nosuch k",
            "EXISTS k nosuch",
            "TTL k",
            "HGET nosuch f",
            "HSET h f v",
            "HGETALL h",
            "INCR k",
            "INCR h",
            "GET h",
            "GET",
            "NOSUCH",
            "ACL SETUSER counted",
            "MULTI",
            "INCR k",
            "GET k",
            "INCR h",
            "EXEC",
            "MULTI",
            "GET",
            "EXEC",
        ] {
            execute(&mut client, line);
        }
        let stats = fields(&mut client, "stats");
        let counted = ["keyspace_hits", "keyspace_misses", "total_error_replies"];
        assert_eq!(counted.map(|name| &*stats[name]), ["8", "4", "7"]);
        let commands = fields(&mut client, "commandstats");
        let count = |name: &str| {
            let line = commands.get(&format!("cmdstat_{name}")).map_or("", String::as_str);
            let number = |name: &str| {
                let value =
                    line.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
                value.and_then(|number| number.parse::<u64>().ok()).unwrap_or(u64::MAX)
            };
            (number("calls"), number("rejected_calls"), number("failed_calls"))
        };
        for (name, expected) in [
            ("get", (4, 2, 1)),
            ("incr", (4, 0, 2)),
            ("mget", (1, 0, 0)),
            ("multi", (2, 0, 0)),
            ("exec", (2, 0, 1)),
            ("config|resetstat", (1, 0, 0)),
            ("acl|setuser", (1, 0, 0)),
        ] {
            assert_eq!(count(name), expected, "{name}");
        }
        let errors = fields(&mut client, "errorstats");
        assert_eq!(errors["errorstat_ERR"], "count=3");
        assert_eq!(errors["errorstat_WRONGTYPE"], "count=3");
        assert_eq!(errors["errorstat_EXECABORT"], "count=1");
        let times = fields(&mut client, "latencystats");
        let get_latency = &times["latency_percentiles_usec_get"];
        assert!(
            get_latency.starts_with("p50=") && get_latency.contains(",p99.9="),
            "{get_latency}"
        );
        execute(&mut client, "CONFIG RESETSTAT");
        assert_eq!(fields(&mut client, "stats")["keyspace_hits"], "0");
    });
}

/// The process, memory and network statistics have realistic values.
#[test]
fn values_reflect_the_process() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--hz", "20"]);
    let mut client = node.client();
    let number = |fields: &BTreeMap<String, String>, name: &str| -> f64 {
        fields[name].parse().unwrap_or_else(|_| panic!("{name} is {}", fields[name]))
    };
    execute(&mut client, &format!("SET k {}", "x".repeat(1 << 20)));
    let memory = fields(&mut client, "memory");
    let used = number(&memory, "used_memory");
    assert!((1_048_576.0..2_000_000.0).contains(&used), "{used}");
    assert_eq!(memory["used_memory_human"], "1.00M");
    assert!(number(&memory, "used_memory_peak") >= used);
    assert!(number(&memory, "used_memory_rss") > used);
    assert!(number(&memory, "total_system_memory") > number(&memory, "used_memory_rss"));
    assert!(number(&memory, "mem_fragmentation_ratio") < 10.0);
    let stats = fields(&mut client, "stats");
    assert!(number(&stats, "total_net_input_bytes") > 1_048_576.0);
    assert!(number(&stats, "total_net_output_bytes") > 0.0);
    let server = fields(&mut client, "server");
    assert_eq!((server["run_id"].len(), &*server["hz"]), (40, "20"));
    let kernel = if cfg!(target_os = "macos") { "Darwin " } else { "Linux " };
    assert!(server["os"].starts_with(kernel) && !server["executable"].is_empty());
    assert_eq!(server["listener0"], format!("name=tcp,bind=127.0.0.1,port={}", node.port));
    wait_for("CPU time increases", || {
        (number(&fields(&mut client, "cpu"), "used_cpu_user_main_thread") > 0.0).then_some(())
    });
    wait_for("the command rate is positive", || {
        let rate = number(&fields(&mut client, "stats"), "instantaneous_ops_per_sec");
        (rate > 0.0).then_some(())
    });

    let before = fields(&mut client, "persistence");
    assert!(number(&before, "rdb_changes_since_last_save") >= 1.0);
    assert_eq!((&*before["rdb_saves"], &*before["rdb_last_bgsave_time_sec"]), ("0", "-1"));
    execute(&mut client, "SAVE");
    wait_for("the snapshot is counted", || {
        let after = fields(&mut client, "persistence");
        (after["rdb_saves"] == "1" && after["rdb_changes_since_last_save"] == "0").then_some(())
    });
}

test_on_node_and_redis!(
    all_redis_fields_are_present,
    arguments_select_sections,
    commands_are_counted,
);

/// These counts are kept up to date, not computed from the connections.
#[test]
fn client_counts_follow_the_connections() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let fields = ["pubsub_clients", "tracking_clients", "watching_clients", "total_watched_keys"];
    let expect = |counts: [&str; 4]| {
        let actual = || fields.map(|field| node.info(field).expect("the field exists"));
        wait_for("the counts are right", || (actual() == counts).then_some(()));
    };
    let mut clients = [node.client(), node.client(), node.client()];
    for (client, line) in clients.iter_mut().zip(["SUBSCRIBE a", "CLIENT TRACKING ON", "WATCH a b"])
    {
        query(client, line);
    }
    expect(["1", "1", "1", "2"]);
    query(&mut clients[2], "UNWATCH");
    query(&mut clients[1], "RESET");
    expect(["1", "0", "0", "0"]);
    drop(clients);
    expect(["0", "0", "0", "0"]);
}
