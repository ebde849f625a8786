//! The server accepts the command lines, files and settings that Redis 7.4 accepts.

use std::fs;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::process::Stdio;

use steadfast_core::base::reply::Reply;
use steadfast_core::state::settings::Settings;
use steadfast_server::config::Config;

use crate::harness::{
    Client, Node, TempDir, format_reply, free_port, query, startup_error, steadfast, wait_for,
};
use crate::reference::{Server, test_on_node_and_redis};
use crate::three_nodes::Cluster;

const DEFAULTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/redis-7.4/defaults.conf");

fn parse(arguments: &[&str]) -> Result<Config, String> {
    let arguments: Vec<String> = arguments.iter().map(|arg| (*arg).to_owned()).collect();
    Config::load(&arguments, &|_| None)
        .map(|started| started.config)
        .map_err(|error| error.to_string())
}

/// Returns the value of a setting after parsing `arguments`.
fn value(arguments: &[&str], name: &str) -> String {
    let config = parse(arguments).unwrap_or_else(|error| panic!("{arguments:?}: {error}"));
    let found = config.matching(&config.replicated_settings(), &[name.as_bytes()]);
    found.into_iter().next().expect("the setting exists").1
}

fn write(dir: &TempDir, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().expect("the path has a parent"))
        .expect("the directory is writable");
    fs::write(&path, content).expect("the directory is writable");
    path.display().to_string()
}

/// Flags are split and quoted as by redis-server.
#[test]
fn flags_are_parsed_as_by_redis() {
    for (arguments, name, expected) in [
        (&["--appendonly yes", "--maxmemory 128mb"][..], "maxmemory", "134217728"),
        (&["--timeout ", "5"], "timeout", "5"),
        (&["--timeout 5\n"], "timeout", "5"),
        (&["--timeout 5\nmaxclients 7"], "maxclients", "7"),
        (&["--requirepass \"a b=c\""], "requirepass", "a b=c"),
        (&["--requirepass", "a \"b"], "requirepass", "a \"b"),
        (&["--requirepass", "--secret", "--timeout", "1"], "requirepass", "--secret"),
        (&["--requirepass=a b"], "requirepass", "a b"),
        (&["--save 60", "1000"], "save", "60 1000"),
        (&["--save", "60 1000"], "save", "60 1000"),
        (&["--save", "\"\""], "save", ""),
        (&["--save \"\""], "save", ""),
        (&["--save", "--timeout", "1"], "save", ""),
        (&["--timeout", "1", "--save"], "save", ""),
        (&["--protected-mode", "--timeout", "1"], "timeout", "1"),
        (&["--databases", "1000000"], "databases", "65535"),
        (&["--bind-source-addr", "127.0.0.1"], "bind-source-addr", "127.0.0.1"),
    ] {
        assert_eq!(value(arguments, name), expected, "{arguments:?}");
    }
    let error = parse(&["--requirepass \"secret"]).expect_err("the quote is not closed");
    assert!(error.contains("--requirepass") && !error.contains("secret"), "{error}");
}

/// The last value of a setting wins, under any of its aliases. Cumulative settings keep all their
/// values.
#[test]
fn later_settings_override_earlier_ones() {
    for (line, name, expected) in [
        ("--replicaof redis 6379 --slaveof NO ONE", "replicaof", ""),
        ("--tls-protocols TLSv1 --tls-protocols TLSv1.3", "tls-protocols", "TLSv1.3"),
        ("--lua-time-limit 1 --busy-reply-threshold 2", "lua-time-limit", "2"),
        ("--shutdown-on-sigint save --shutdown-on-sigint now", "shutdown-on-sigint", "now"),
        ("--save 9 1 --timeout 1 --save 3 2", "save", "9 1 3 2"),
        (
            "--client-output-buffer-limit normal 1 2 3 --client-output-buffer-limit pubsub 4 5 6",
            "client-output-buffer-limit",
            "normal 1 2 3 slave 268435456 67108864 60 pubsub 4 5 6",
        ),
    ] {
        assert_eq!(value(&line.split(' ').collect::<Vec<_>>(), name), expected, "{line}");
    }
}

/// A setting is rejected if ignoring it would silently change the requested behavior.
#[test]
fn unsafe_settings_are_refused() {
    for (line, expected) in [
        ("--replicaof no one --replicaof redis 6379", "cannot replicate from Redis"),
        ("--loadmodule /auth.so --loadmodule /libredis_cell.so", "modules cannot be loaded"),
        ("--sentinel", "cannot run as a Sentinel"),
        ("--node-id 1 --cluster 1=a:1 --tls-replication yes", "needs --tls-cert-file"),
    ] {
        let error = parse(&line.split(' ').collect::<Vec<_>>()).expect_err(line);
        assert!(error.contains(expected), "{line}: {error}");
    }
    assert!(parse(&["--loadmodule", "/libredis_cell.so", "--tls-replication", "yes"]).is_ok());
}

/// Wildcards include files in alphabetical order and skip hidden files. A pattern without matches
/// is not an error.
#[test]
fn include_supports_wildcards() {
    let dir = TempDir::new();
    write(&dir, "conf.d/b.conf", "timeout 77\n");
    write(&dir, "conf.d/a.conf", b"# Latin-1: \xe4\ntimeout 1\nmaxclients 7\n");
    write(&dir, "conf.d/.hidden.conf", "nonsense\n");
    write(&dir, "conf.d/c.disabled", "nonsense\n");
    let root = dir.path().display();
    let text = format!("include {root}/conf.?/*.conf\ninclude {root}/missing/*.conf\n");
    let main = write(&dir, "redis.conf", text);
    assert_eq!([value(&[&main], "timeout"), value(&[&main], "maxclients")], ["77", "7"]);
    assert_eq!(value(&["--include", &format!("{root}/conf.d/[a].conf")], "timeout"), "1");
    let error =
        parse(&["--include", &format!("{root}/missing.conf")]).expect_err("the file is missing");
    assert!(error.contains("missing.conf"), "{error}");
}

/// Redis uses `dir` as its working directory.
#[test]
fn relative_paths_are_resolved_against_dir() {
    let dir = TempDir::new();
    let root = dir.path().display().to_string();
    write(&dir, "conf.d/a.conf", "timeout 77\n");
    write(&dir, "users.acl", "user default on nopass ~* +@all\n");
    let text =
        format!("logfile redis.log\naclfile users.acl\ndir {root}/\ninclude conf.d/*\ndir ./\n");
    let main = write(&dir, "redis.conf", text);
    assert_eq!(value(&[&main], "timeout"), "77");
    assert_eq!(value(&[&main], "dir"), root);
    assert_eq!(value(&[&main], "logfile"), format!("{root}/redis.log"));
    assert_eq!(value(&[&main], "aclfile"), format!("{root}/users.acl"));
    assert!(Path::new(&value(&[], "dir")).is_absolute());
}

/// Three nodes start from a file with every Redis setting, and still sync every write.
#[test]
fn cluster_starts_with_every_redis_setting() {
    let cluster = Cluster::start(&["--include", DEFAULTS]);
    assert_eq!(query(&mut cluster.nodes[0].client(), "SET k v"), "OK");
    let member = parse(&[DEFAULTS, "--node-id", "1", "--cluster", "1=a:1"])
        .expect("the configuration is valid");
    assert_eq!(member.appendfsync, Config::default().appendfsync);
    assert_ne!(
        parse(&[DEFAULTS]).expect("the configuration is valid").appendfsync,
        member.appendfsync
    );
}

/// These settings are used by Bitnami's image and charts, Argo CD, Debian and the test suites of
/// client libraries.
#[test]
fn settings_of_common_deployments_are_accepted() {
    let dir = TempDir::new();
    for text in [
        "appendonly yes\nsave \"\"\nrename-command FLUSHDB \"\"\nrename-command FLUSHALL \"\"\nbind 0.0.0.0 ::\nmasterauth x\n\
         replica-announce-port 6379\nreplica-announce-ip redis-0.redis-headless\ntls-replication yes\ntls-key-file-pass x\n",
        "cluster-enabled yes\ncluster-config-file /data/nodes.conf\ncluster-node-timeout 5000\ncluster-require-full-coverage no\n\
         cluster-migration-barrier 2\ncluster-port 16379\ncluster-preferred-endpoint-type hostname\ncluster-slave-no-failover yes\n",
        "daemonize yes\nsupervised auto\npidfile /run/redis/redis-server.pid\nserver-cpulist 0-7:2\nsocket-mark-id 1\n",
        "enable-debug-command local\nenable-module-command yes\nenable-protected-configs yes\ndatabases 1024\n",
        "lua-replicate-commands yes\nlist-max-ziplist-entries 512\nlist-max-ziplist-value 64\nslave-read-only yes\n",
    ] {
        assert_eq!(parse(&[&write(&dir, "redis.conf", text)]).map(drop), Ok(()), "{text}");
    }
    let names = ["--cluster-announce-ip 10.0.0.1", "--cluster-announce-hostname a.example"];
    let by_name = [&names[..], &["--cluster-preferred-endpoint-type hostname"]].concat();
    assert_eq!(parse(&names).expect("the configuration is valid").announced(), "10.0.0.1:6379");
    assert_eq!(parse(&by_name).expect("the configuration is valid").announced(), "a.example:6379");
}

/// CONFIG GET returns every setting in `defaults.conf`, and Steadfast recognizes every setting that
/// `CONFIG GET *` returns.
fn every_setting_is_known(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let text = fs::read_to_string(DEFAULTS).expect("the fixture exists");
        for name in text.lines().skip(1).filter_map(|line| line.split(' ').next()) {
            let reply = query(&mut client, &format!("CONFIG GET {name}"));
            assert!(reply.starts_with(&format!("[{name} ")), "{name}: {reply}");
        }
        let Ok(Reply::Array(all)) = client.call(&["CONFIG", "GET", "*"]) else {
            panic!("expected an array")
        };
        for name in all.iter().step_by(2).map(format_reply) {
            let known = Config::default().matching(&Settings::default(), &[name.as_bytes()]);
            assert_eq!(known.len(), 1, "{name}");
        }
        assert_eq!(
            query(&mut client, "CONFIG GET key-load-*"),
            "[]",
            "hidden settings do not match patterns"
        );
        assert_eq!(query(&mut client, "CONFIG GET TimeOut"), "[TimeOut 0]");
    });
}

/// CONFIG GET returns the value that CONFIG SET stored, even for ignored settings.
fn settings_round_trip(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        for (name, value) in [
            ("appendfsync", "no"),
            ("appendfsync", "always"),
            ("cluster-allow-reads-when-down", "yes"),
            ("cluster-node-timeout", "5000"),
            ("cluster-preferred-endpoint-type", "hostname"),
            ("cluster-require-full-coverage", "no"),
            ("cluster-slave-validity-factor", "0"),
            ("key-load-delay", "-1"),
            ("replica-read-only", "yes"),
            ("replica-read-only", "no"),
            ("shutdown-on-sigterm", "nosave now"),
            ("tls-key-file-pass", "secret"),
        ] {
            let reply =
                client.call(&["CONFIG", "SET", name, value]).expect("the connection is open");
            assert_eq!(format_reply(&reply), "OK", "{name}");
            assert_eq!(
                query(&mut client, &format!("CONFIG GET {name}")),
                format!("[{name} {value}]")
            );
        }
        for (setting, expected) in [
            ("cluster-enabled yes", "can't set immutable config"),
            ("enable-debug-command yes", "can't set immutable config"),
            ("maxmemory 1gb DBFILENAME other.rdb", "can't set protected config"),
            ("dir /", "can't set protected config"),
        ] {
            let reply = query(&mut client, &format!("CONFIG SET {setting}"));
            assert!(reply.ends_with(expected), "{setting}: {reply}");
        }
        assert_eq!(query(&mut client, "CONFIG GET maxmemory"), "[maxmemory 0]");
    });
}

test_on_node_and_redis!(every_setting_is_known, settings_round_trip);

/// A node that replies before syncing cannot switch to `appendfsync always` at runtime. The change
/// requires a restart.
#[test]
fn appendfsync_cannot_become_stronger() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--appendfsync", "everysec"]);
    let mut client = node.client();
    assert!(query(&mut client, "CONFIG SET appendfsync always").contains("restart the node"));
    assert_eq!(query(&mut client, "CONFIG GET appendfsync"), "[appendfsync everysec]");
}

/// DEBUG and protected settings work once they are enabled. The replies match Redis's.
#[test]
fn protected_commands_can_be_enabled() {
    let dir = TempDir::new();
    let flags = ["--enable-debug-command", "local", "--enable-protected-configs", "yes"];
    let node = Node::start(dir.path(), &flags);
    let mut client = node.client();
    for (command, reply) in [
        ("CONFIG SET dbfilename other.rdb", "OK"),
        ("SET k v", "OK"),
        ("DEBUG SLEEP 0.01", "OK"),
        ("DEBUG SLEEP -1", "OK"),
        ("DEBUG RELOAD", "OK"),
        ("DEBUG SET-ACTIVE-EXPIRE 1", "OK"),
        ("DEBUG OBJECT k", "Value at:0x0 refcount:1 encoding:embstr serializedlength:2 lru:"),
        ("DEBUG OBJECT missing", "-ERR no such key"),
        ("DEBUG ERROR MINE", "-MINE"),
        ("DEBUG PROTOCOL map", "[0 0 1 1 2 0]"),
        ("DEBUG PROTOCOL double", "3.141"),
        ("DEBUG PROTOCOL push", "-ERR RESP2 is not supported"),
        ("DEBUG SEGFAULT", "-ERR unknown subcommand or wrong number of arguments for 'SEGFAULT'"),
    ] {
        let found = query(&mut client, command);
        assert!(found.starts_with(reply), "{command}: {found}");
    }
}

/// Shuts a background server down when the test ends.
struct Daemon(u16);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = Client::connect(self.0).and_then(|mut client| client.call(&["SHUTDOWN"]));
    }
}

/// With `daemonize yes` the command returns when the server is ready, or fails with its error.
/// Settings may come from standard input.
#[test]
fn daemonize_starts_a_background_server() {
    let (dir, port) = (TempDir::new(), free_port());
    let data = dir.path().join("data");
    let text = format!(
        "port {port}\ndir {}\npidfile pid\nlogfile log\nunixsocket socket\n",
        data.display()
    );
    let file = write(&dir, "redis.conf", text);
    let stdin = fs::File::open(write(&dir, "stdin", "timeout 77\n")).expect("the file exists");
    let daemon = Daemon(port);
    let output = steadfast(&["server", &file, "--daemonize", "yes", "-"]).stdin(stdin).output();
    let output = output.expect("the binary runs");
    assert!(output.status.success(), "{output:?}");
    let mut client = Client::connect(port).expect("the server is ready");
    assert_eq!(query(&mut client, "SET k v"), "OK");
    assert_eq!(query(&mut client, "CONFIG GET timeout"), "[timeout 77]");
    let pid = fs::read_to_string(data.join("pid")).expect("the pid file is in `dir`");
    assert!(query(&mut client, "INFO server").contains(&format!("process_id:{}\r", pid.trim())));
    assert!(data.join("log").exists() && UnixStream::connect(data.join("socket")).is_ok());

    let other = dir.path().join("other").display().to_string();
    let error = startup_error(&["server", &file, "--dir", &other, "--daemonize", "yes"]);
    assert!(error.contains("cannot listen for clients"), "{error}");
    drop(daemon);
    wait_for("the server removes its pid file", || (!data.join("pid").exists()).then_some(()));
}

/// The daemon also starts if the executable is named `redis-server`.
#[test]
fn daemonize_works_under_the_name_redis_server() {
    let (dir, port) = (TempDir::new(), free_port());
    let program_dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("daemon-{port}"));
    let program = program_dir.join("redis-server");
    fs::create_dir_all(&program_dir).expect("the directory is writable");
    fs::hard_link(env!("CARGO_BIN_EXE_steadfast"), &program)
        .expect("both are in the target directory");
    let _daemon = Daemon(port);
    let flags = ["--daemonize", "yes", "--port", &port.to_string(), "--pidfile", "pid", "--dir"];
    let output = std::process::Command::new(&program).args(flags).arg(dir.path()).output();
    fs::remove_dir_all(&program_dir).expect("the directory exists");
    let output = output.expect("the binary runs");
    assert!(output.status.success(), "{output:?}");
}

/// Under systemd the server stays in the foreground and reports readiness, which `Type=notify`
/// waits for.
#[test]
fn systemd_is_notified() {
    let (dir, port) = (TempDir::new(), free_port());
    let (path, data) = (dir.path().join("notify"), dir.path().join("data").display().to_string());
    let socket = UnixDatagram::bind(&path).expect("the directory is writable");
    socket.set_nonblocking(true).expect("the socket is open");
    let daemon = Daemon(port);
    let flags =
        ["--supervised systemd", "--daemonize yes", "--dir", &data, "--port", &port.to_string()];
    let child = steadfast(&flags).env("NOTIFY_SOCKET", &path).stdout(Stdio::null()).spawn();
    let mut child = child.expect("the binary runs");
    let mut message = [0; 8];
    wait_for("the notification arrives", || socket.recv(&mut message).ok());
    assert_eq!(&message, b"READY=1\n");
    let info = query(&mut Client::connect(port).expect("the server is ready"), "INFO server");
    drop(daemon);
    assert!(child.wait().expect("the child exits").success());
    assert!(info.contains(&format!("process_id:{}\r", child.id())), "{info}");
}
