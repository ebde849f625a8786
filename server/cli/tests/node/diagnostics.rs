//! MONITOR, SLOWLOG, LATENCY, MEMORY and CLIENT LIST. The expected replies are those of Redis 7.4.
//! The DOCTOR reports are worded differently, so they are checked only on Steadfast.

use steadfast_core::base::reply::Reply;

use crate::handshake::{assert_replies, show};
use crate::harness::{Client, Node, TempDir, format_reply, query, wait_for};
use crate::reference::{Server, test_on_node_and_redis};

/// Reads MONITOR lines up to the one that contains `marker`. Returns them without timestamps and
/// ports.
fn read_monitor_lines(monitor: &mut Client, marker: &str) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let Reply::Status(line) = monitor.receive().expect("the connection is open") else {
            panic!("MONITOR lines must be simple strings")
        };
        let line = String::from_utf8(line.into_owned()).expect("non-ASCII bytes are escaped");
        if line.contains(marker) {
            return lines;
        }
        let (time, rest) = line.split_once(" [").expect("the line starts with a timestamp");
        let (seconds, micros) = time.split_once('.').expect("the timestamp has a fraction");
        assert!(seconds.parse::<u64>().is_ok_and(|seconds| seconds > 1_600_000_000), "{line}");
        assert!(micros.len() == 6 && micros.bytes().all(|byte| byte.is_ascii_digit()), "{line}");
        let (source, args) = rest.split_once("] ").expect("the line names its source");
        let origin = source.split(':').next().expect("split yields at least one item");
        lines.push(format!("[{origin}] {args}"));
    }
}

fn run_command(client: &mut Client, line: &str) {
    let args: Vec<&str> = line.split(' ').collect();
    client.call(&args).expect("the connection is open");
}

/// MONITOR shows commands in order and exactly as sent, with a script's calls after the script. It
/// omits passwords, administrative commands and rejected commands.
fn monitor(server: Server) {
    server.run("", |connect| {
        let (mut monitor, mut client) = (connect(), connect());
        assert_replies(&mut monitor, &[("MONITOR", "+OK")]);
        client
            .call(&["SET", "k", "a\"b\\c\n\r\t\u{7}\u{8}\u{0}é"])
            .expect("the connection is open");
        for line in [
            "get k",
            "GET",
            "NOSUCH x",
            "SELECT 3",
            "MULTI",
            "SET k 1",
            "GET k",
            "EXEC",
            "CONFIG GET port",
            "AUTH pw",
            "AUTH default pw",
            "HELLO 2 AUTH default pw SETNAME me",
            "CLIENT SETNAME x",
            "LPUSH l x",
            "BLPOP l 0",
            "INFO cpu",
        ] {
            run_command(&mut client, line);
        }
        let script = "redis.call('SET',KEYS[1],ARGV[1]); return redis.call('get',KEYS[1])";
        client.call(&["EVAL", script, "1", "a", "b"]).expect("the connection is open");
        run_command(&mut client, "PING marker");
        let quoted = format!("[3 127.0.0.1] \"EVAL\" \"{script}\" \"1\" \"a\" \"b\"");
        assert_eq!(
            read_monitor_lines(&mut monitor, "marker"),
            [
                r#"[0 127.0.0.1] "SET" "k" "a\"b\\c\n\r\t\a\b\x00\xc3\xa9""#,
                r#"[0 127.0.0.1] "get" "k""#,
                r#"[3 127.0.0.1] "SELECT" "3""#,
                r#"[3 127.0.0.1] "MULTI""#,
                r#"[3 127.0.0.1] "SET" "k" "1""#,
                r#"[3 127.0.0.1] "GET" "k""#,
                r#"[3 127.0.0.1] "EXEC""#,
                r#"[3 127.0.0.1] "AUTH" "(redacted)""#,
                r#"[3 127.0.0.1] "AUTH" "(redacted)" "(redacted)""#,
                r#"[3 127.0.0.1] "HELLO" "2" "AUTH" "(redacted)" "(redacted)" "SETNAME" "me""#,
                r#"[3 127.0.0.1] "CLIENT" "SETNAME" "x""#,
                r#"[3 127.0.0.1] "LPUSH" "l" "x""#,
                r#"[3 127.0.0.1] "BLPOP" "l" "0""#,
                r#"[3 127.0.0.1] "INFO" "cpu""#,
                &*quoted,
                r#"[3 lua] "SET" "a" "b""#,
                r#"[3 lua] "get" "a""#,
            ]
        );
    });
}

/// The reply to MONITOR follows the replies to earlier commands.
fn monitor_waits_for_earlier_replies(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        client.send_raw(b"SET k 1\r\nMONITOR\r\n").expect("the request is sent");
        for _ in 0..2 {
            assert_eq!(client.receive().expect("the connection is open"), Reply::Ok);
        }
    });
}

fn monitor_is_rejected_in_transaction_and_replies_once(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        assert_replies(&mut client, &[("MULTI", "+OK"), ("MONITOR", "+QUEUED")]);
        let reply = query(&mut client, "EXEC");
        assert!(reply.contains("ERR MONITOR isn't allowed"), "{reply}");
        client.send_raw(b"MONITOR\r\nMONITOR\r\nPING\r\n").expect("the request is sent");
        for expected in ["OK", "PONG"] {
            assert_eq!(format_reply(&client.receive().expect("the connection is open")), expected);
        }
    });
}

/// A monitor cannot access keys, and has the flag `O` in CLIENT LIST. RESET ends monitor mode.
fn reset_leaves_monitor_mode(server: Server) {
    server.run("", |connect| {
        let (mut monitor, mut client) = (connect(), connect());
        assert_replies(
            &mut monitor,
            &[("MONITOR", "+OK"), ("GET k", "-ERR Replica can't interact with the keyspace")],
        );
        let flags = |client: &mut Client| {
            let list = show(&client.call(&["CLIENT", "LIST"]).expect("the connection is open"));
            list.lines().filter(|line| line.contains(" flags=O ")).count()
        };
        assert_eq!(flags(&mut client), 1);
        assert_replies(&mut monitor, &[("RESET", "+RESET"), ("GET k", "nil")]);
        assert_eq!(flags(&mut client), 0);
        run_command(&mut client, "ECHO unheard");
        assert_replies(&mut monitor, &[("PING", "+PONG")]);
    });
}

/// A monitor that does not read is disconnected before it can exhaust the node's memory.
#[test]
fn slow_monitor_is_disconnected() {
    let dir = TempDir::new();
    let limit = ["--client-output-buffer-limit", "normal", "100000", "0", "0"];
    let node = Node::start(dir.path(), &limit);
    let (mut monitor, mut client) = (node.client(), node.client());
    assert_replies(&mut monitor, &[("MONITOR", "+OK")]);
    let long = "x".repeat(50_000);
    wait_for("the monitor is disconnected", || {
        client.call(&["ECHO", &long]).expect("the connection is open");
        let list = show(&client.call(&["CLIENT", "LIST"]).expect("the connection is open"));
        (!list.contains(" flags=O ")).then_some(())
    });
}

/// SLOWLOG lists slow commands, newest first, with truncated arguments and redacted secrets.
fn slowlog(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let long = "x".repeat(130);
        assert_replies(
            &mut client,
            &[
                ("CLIENT SETNAME me", "+OK"),
                ("CONFIG SET slowlog-log-slower-than 0", "+OK"),
                ("SLOWLOG RESET", "+OK"),
                ("SET k v", "+OK"),
                ("AUTH default secret", "+OK"),
                ("CONFIG SET masterauth secret", "+OK"),
                ("MULTI", "+OK"),
                ("EXEC", "[]"),
            ],
        );
        client.call(&["SET", "k", &long]).expect("the connection is open");
        let many: Vec<String> = (0..40).map(|number| number.to_string()).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        client.call(&[&["DEL"], &many[..]].concat()).expect("the connection is open");
        assert_replies(&mut client, &[("CONFIG SET slowlog-log-slower-than -1", "+OK")]);
        let Ok(Reply::Array(entries)) = client.call(&["SLOWLOG", "GET", "-1"]) else {
            panic!("SLOWLOG GET must return an array")
        };
        let mut args = Vec::new();
        for entry in &entries {
            let Reply::Array(fields) = entry else { panic!("{entry:?}") };
            assert!(matches!(fields[..2], [Reply::Int(_), Reply::Int(1_600_000_000..)]));
            assert!(show(&fields[4]).starts_with("127.0.0.1:") && show(&fields[5]) == "me");
            args.push(show(&fields[3]));
        }
        let shown: Vec<&str> = many[..30].to_vec();
        assert_eq!(
            args,
            [
                format!("[DEL {} ... (10 more arguments)]", shown.join(" ")),
                format!("[SET k {}... (2 more bytes)]", "x".repeat(128)),
                "[MULTI]".to_owned(),
                "[CONFIG SET masterauth (redacted)]".to_owned(),
                "[AUTH (redacted) (redacted)]".to_owned(),
                "[SET k v]".to_owned(),
                "[SLOWLOG RESET]".to_owned(),
            ]
        );
        assert_replies(
            &mut client,
            &[
                ("SLOWLOG LEN", ":7"),
                ("CONFIG SET slowlog-max-len 2", "+OK"),
                ("SLOWLOG GET 0", "[]"),
                ("SLOWLOG GET x", "-ERR count should be greater than or equal to -1"),
                ("SLOWLOG GET -2", "-ERR count should be greater than or equal to -1"),
                (
                    "SLOWLOG GET 1 2",
                    "-ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP.",
                ),
                ("SLOWLOG NOSUCH", "-ERR unknown subcommand 'NOSUCH'. Try SLOWLOG HELP."),
                (
                    "SLOWLOG HELP",
                    "[+SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are: +GET […",
                ),
                ("SLOWLOG RESET", "+OK"),
                ("SLOWLOG LEN", ":0"),
            ],
        );
    });
}

/// LATENCY without recorded events, and LATENCY HISTOGRAM.
fn latency(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        assert_replies(
            &mut client,
            &[
                ("CONFIG SET latency-monitor-threshold 100000", "+OK"),
                ("LATENCY LATEST", "[]"),
                ("LATENCY HISTORY command", "[]"),
                ("LATENCY GRAPH command", "-ERR No samples available for event 'command'"),
                ("LATENCY RESET", ":0"),
                ("LATENCY RESET command", ":0"),
                ("LATENCY NOSUCH", "-ERR unknown subcommand 'NOSUCH'. Try LATENCY HELP."),
                (
                    "LATENCY HELP",
                    "[+LATENCY <subcommand> [<arg> [value] [opt] ...]. Subcommands are: +DOCTOR…",
                ),
                ("CONFIG RESETSTAT", "+OK"),
                ("SET k v", "+OK"),
                ("SET k v", "+OK"),
                ("LATENCY HISTOGRAM set nosuch", "[set [calls :2 histogram_usec [:…"),
                ("LATENCY HISTOGRAM nosuch", "[]"),
                ("CONFIG SET latency-tracking no", "+OK"),
                ("CONFIG RESETSTAT", "+OK"),
                ("GET k", "v"),
                ("LATENCY HISTOGRAM get", "[]"),
                (
                    "CONFIG SET latency-tracking-info-percentiles 101",
                    "-ERR CONFIG SET failed (possibly related to argument 'latency-tracking-info-percentiles') - \
                     latency-tracking-info-percentiles parameters should sit between [0.0,100.0]",
                ),
            ],
        );
    });
}

/// A slow command is recorded as an event with samples, a graph and a report.
fn slow_commands_are_events(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        assert_replies(&mut client, &[("CONFIG SET latency-monitor-threshold 1", "+OK")]);
        let script = "for i = 1, 3000000 do end";
        client.call(&["EVAL", script, "0"]).expect("the connection is open");
        let latest = show(&client.call(&["LATENCY", "LATEST"]).expect("the connection is open"));
        assert!(latest.contains("[command :"), "{latest}");
        assert_replies(
            &mut client,
            &[
                ("LATENCY HISTORY command", "[[:1…"),
                ("LATENCY GRAPH command", "command - high …"),
                ("LATENCY RESET command", ":1"),
            ],
        );
    });
}

/// MEMORY, DEBUG and LOLWUT reply as in Redis.
fn memory(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        assert_replies(
            &mut client,
            &[
                ("MEMORY PURGE", "+OK"),
                (
                    "MEMORY HELP",
                    "[+MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are: +DOCTOR…",
                ),
                ("MEMORY MALLOC-STATS", "…"),
                ("MEMORY USAGE nosuch", "nil"),
                ("MEMORY USAGE", "-ERR wrong number of arguments for 'memory|usage' command"),
                ("MEMORY NOSUCH", "-ERR unknown subcommand 'NOSUCH'. Try MEMORY HELP."),
                ("SET k v", "+OK"),
                ("MEMORY USAGE k SAMPLES 0", ":…"),
                ("DEBUG", "-ERR wrong number of arguments for 'debug' command"),
                ("DEBUG SLEEP 0", "-ERR DEBUG command not allowed. …"),
                ("LOLWUT", "Redis ver. 7.…"),
                ("LOLWUT VERSION 5", "…"),
            ],
        );
        let Ok(Reply::Array(stats)) = client.call(&["MEMORY", "STATS"]) else {
            panic!("MEMORY STATS must return an array")
        };
        let names: Vec<String> = stats.iter().step_by(2).map(show).collect();
        assert_eq!(
            names.join(" "),
            "peak.allocated total.allocated startup.allocated replication.backlog clients.slaves clients.normal cluster.links \
             aof.buffer lua.caches functions.caches db.0 overhead.db.hashtable.lut overhead.db.hashtable.rehashing \
             overhead.total db.dict.rehashing.count keys.count keys.bytes-per-key dataset.bytes \
             dataset.percentage peak.percentage allocator.allocated allocator.active allocator.resident allocator.muzzy \
             allocator-fragmentation.ratio allocator-fragmentation.bytes allocator-rss.ratio allocator-rss.bytes rss-overhead.ratio \
             rss-overhead.bytes fragmentation fragmentation.bytes"
        );
    });
}

/// COMMAND GETKEYSANDFLAGS returns each key with its access flags. The keys of a script are assumed
/// to be read and written.
#[test]
fn keys_and_flags() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    assert_replies(
        &mut node.client(),
        &[
            ("COMMAND GETKEYSANDFLAGS GET k", "[[k [+RO +access]]]"),
            ("COMMAND GETKEYSANDFLAGS EVAL x 1 k", "[[k [+RW +access +update]]]"),
            ("COMMAND GETKEYSANDFLAGS ZUNIONSTORE a 1 b", "[[a [+OW +update]] [b [+RO +access]]]"),
            ("COMMAND GETKEYSANDFLAGS SORT a STORE b", "[[a [+RO +access]] [b [+OW +update]]]"),
            ("COMMAND GETKEYSANDFLAGS ECHO x", "-ERR The command has no key arguments"),
        ],
    );
}

/// The flags in CLIENT INFO, and CLIENT KILL MAXAGE (new in Redis 7.4).
#[test]
fn clients_have_flags_and_ages() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut client, mut old) = (node.client(), node.client());
    assert_replies(&mut client, &[("CLIENT NO-EVICT on", "+OK"), ("CLIENT NO-TOUCH on", "+OK")]);
    let info = show(&client.call(&["CLIENT", "INFO"]).expect("the connection is open"));
    assert!(info.contains(" flags=eT ") && info.contains(" rbs="), "{info}");
    assert_replies(
        &mut client,
        &[
            ("CLIENT NO-EVICT off", "+OK"),
            ("CLIENT KILL MAXAGE x", "-ERR maxage is not an integer or out of range"),
            ("CLIENT KILL MAXAGE 0", "-ERR maxage should be greater than 0"),
            ("CLIENT KILL MAXAGE 100000", ":0"),
        ],
    );
    wait_for("the other client is one second old", || {
        (show(&client.call(&["CLIENT", "KILL", "MAXAGE", "1"]).ok()?) == ":1").then_some(())
    });
    assert!(old.call(&["PING"]).is_err(), "the connection is closed");
}

test_on_node_and_redis!(
    monitor,
    monitor_waits_for_earlier_replies,
    monitor_is_rejected_in_transaction_and_replies_once,
    reset_leaves_monitor_mode,
    slowlog,
    latency,
    slow_commands_are_events,
    memory,
);

#[test]
fn doctor_reports_describe_the_node() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    assert_replies(
        &mut node.client(),
        &[
            ("MEMORY DOCTOR", "This node uses too little memory…"),
            ("LATENCY DOCTOR", "Latency monitoring is disabled…"),
            ("CONFIG SET latency-monitor-threshold 100000", "+OK"),
            ("LATENCY DOCTOR", "This node has recorded no latency spikes…"),
            ("CONFIG SET latency-monitor-threshold 1", "+OK"),
            ("EVAL for\ti=1,3000000\tdo\tend 0", "nil"),
            ("LATENCY DOCTOR", "This node has recorded latency spikes…"),
        ],
    );
}
