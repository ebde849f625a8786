//! ACL: users, their permissions, and the effect of changes on open connections. The expected
//! replies are those of Redis 7.4.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::handshake::{Line, show};
use crate::harness::{Client, Node, TempDir, query, startup_error, wait_for};
use crate::reference::{Server, test_on_node_and_redis};
use crate::three_nodes::Cluster;

fn call(client: &mut Client, line: &str) -> String {
    let argv: Vec<&str> = line.split(' ').collect();
    let reply = show(&client.call(&argv).expect("connection is open"));
    reply.replace(" sanitize-payload", "")
}

fn assert_replies(client: &mut Client, steps: &[Line]) {
    for (line, expected) in steps {
        let reply = call(client, line);
        match expected.strip_suffix('…') {
            Some(start) => assert!(reply.starts_with(start), "{line}: {reply}"),
            None => assert_eq!(&reply, expected, "{line}"),
        }
    }
}

/// Returns whether the server has closed the connection.
fn is_closed(client: &mut Client) -> bool {
    client.receive().is_err()
}

const NOPERM: &str = "-NOPERM …";
// SHA-256 of `password`
const HASH: &str = "5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";

/// Checks how `ACL LIST` and `ACL GETUSER` format the user that each set of rules creates.
fn rules_are_formatted_like_redis(server: Server) {
    let password = format!("on #{HASH} resetchannels -@all");
    let cases = [
        ("", "off resetchannels -@all"),
        ("on nopass allkeys allchannels allcommands", "on nopass ~* &* +@all"),
        ("ON >password >password", &password),
        ("nopass >password on", &password),
        ("on >password >x <x", &password),
        ("~a ~a %R~b %W~c %r~c", "off ~a %R~b ~c resetchannels -@all"),
        ("%R~a %W~a", "off ~a resetchannels -@all"),
        ("~a allkeys resetkeys ~b", "off ~b resetchannels -@all"),
        ("&a &b &a", "off resetchannels &a &b -@all"),
        ("+get", "off resetchannels -@all +get"),
        ("+@read", "off resetchannels -@all +@read"),
        ("+@all -get", "off resetchannels +@all -get"),
        ("+@all -@dangerous", "off resetchannels +@all -@dangerous"),
        ("+config|get", "off resetchannels -@all +config|get"),
        ("+select|0", "off resetchannels -@all +select|0"),
        ("+@all nocommands", "off resetchannels -@all"),
        ("on +get reset", "off resetchannels -@all"),
        (
            "(+get ~a) (%R~b &c)",
            "off resetchannels -@all (~a resetchannels -@all +get) (%R~b resetchannels &c -@all)",
        ),
        ("(+get ~a) clearselectors", "off resetchannels -@all"),
    ];
    server.run("", |connect| {
        let mut client = connect();
        for (rules, expected) in cases {
            let line = format!("ACL SETUSER bob {rules}");
            assert_eq!(call(&mut client, line.trim_end()), "+OK", "{rules}");
            let listed = format!("[user bob {expected} user default on nopass ~* &* +@all]");
            assert_eq!(call(&mut client, "ACL LIST"), listed, "{rules}");
            assert_eq!(call(&mut client, "ACL DELUSER bob nobody"), ":1");
        }
        assert_replies(
            &mut client,
            &[
                ("ACL SETUSER bob on nopass %R~a &b +get (+set ~c)", "+OK"),
                (
                    "ACL GETUSER bob",
                    "[flags [on nopass] passwords [] commands -@all +get keys %R~a channels &b selectors [[commands -@all +set keys ~c channels ]]]",
                ),
                ("ACL GETUSER nobody", "nil"),
                ("ACL USERS", "[bob default]"),
            ],
        );
    });
}

/// Other ACL errors, and a few related commands that succeed.
const ERROR_CASES: &[Line] = &[
    ("ACL USERS", "[default]"),
    (
        "ACL SETUSER bob allkeys ~a",
        "-ERR Error in ACL SETUSER modifier '~a': Adding a pattern after the * pattern (or the 'allkeys'…",
    ),
    (
        "ACL SETUSER bob &* &a",
        "-ERR Error in ACL SETUSER modifier '&a': Adding a pattern after the * pattern (or the 'allchannels'…",
    ),
    ("ACL SETUSER bob (+get ~a", "-ERR Unmatched parenthesis in acl selector starting at '(+get'."),
    ("ACL SETUSER a\tb on", "-ERR Usernames can't contain spaces or null characters"),
    ("ACL SETUSER", "-ERR wrong number of arguments for 'acl|setuser' command"),
    ("ACL DELUSER bob default", "-ERR The 'default' user cannot be removed"),
    ("ACL NOPE", "-ERR unknown subcommand 'NOPE'. Try ACL HELP."),
    ("ACL CAT nope", "-ERR Unknown category 'nope'"),
    ("ACL CAT a b", "-ERR unknown subcommand or wrong number of arguments for…"),
    (
        "ACL GENPASS 0",
        "-ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
    ),
    ("ACL GENPASS x", "-ERR value is not an integer or out of range"),
    ("ACL LOG x", "-ERR value is not an integer or out of range"),
    ("ACL LOAD", "-ERR This Redis instance is not configured to use an ACL file. You may want…"),
    ("ACL SAVE", "-ERR This Redis instance is not configured to use an ACL file. You may want…"),
    ("ACL DRYRUN nobody GET a", "-ERR User 'nobody' not found"),
    ("ACL DRYRUN default NOPE a", "-ERR Command 'NOPE' not found"),
    ("ACL DRYRUN default GET a", "+OK"),
    ("ACL HELP", "[+ACL <subcommand> [<arg> [value] [opt] ...]. Subcommands are: +CAT […"),
];

/// An invalid rule fails with the same error text as in Redis, and none of the rules in that
/// command is applied.
fn invalid_rules_are_rejected(server: Server) {
    let unknown = "Unknown command or category name in ACL";
    let cases = [
        ("+nope", unknown),
        ("-nope", unknown),
        ("+@nope", unknown),
        ("+config|nope", unknown),
        ("-select|0", unknown),
        ("+", unknown),
        ("nope", "Syntax error"),
        ("%~a", "Syntax error"),
        ("%x~a", "Syntax error"),
        ("+select|", "Syntax error"),
        ("+config|get|port", "Allowing first-arg of a subcommand is not supported"),
        (
            "#00",
            "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
        ),
    ];
    server.run("", |connect| {
        let mut client = connect();
        for (rule, expected) in cases {
            let reply = format!("-ERR Error in ACL SETUSER modifier '{rule}': {expected}");
            assert_eq!(call(&mut client, &format!("ACL SETUSER bob on {rule}")), reply);
        }
        assert_replies(&mut client, ERROR_CASES);
        assert_eq!(call(&mut client, "ACL GENPASS").len(), 64);
        assert_eq!(call(&mut client, "ACL GENPASS 5").len(), 2);
    });
}

/// Returns the ACL categories of every command of a server.
fn categories_by_command(server: Server) -> BTreeMap<String, BTreeSet<String>> {
    server.run("", |connect| {
        let mut client = connect();
        let mut list = |line: &str| {
            let names = call(&mut client, line);
            names.trim_matches(['[', ']']).split_whitespace().map(str::to_owned).collect::<Vec<_>>()
        };
        let mut commands: BTreeMap<_, _> =
            list("COMMAND LIST").into_iter().map(|name| (name, BTreeSet::new())).collect();
        for category in list("ACL CAT") {
            for name in list(&format!("ACL CAT {category}")) {
                commands.entry(name).or_default().insert(category.clone());
            }
        }
        commands
    })
}

#[test]
fn get_is_in_the_read_category() {
    assert!(categories_by_command(Server::Node)["get"].contains("read"));
}

#[test]
fn search_and_json_commands_have_their_own_categories() {
    for (name, categories) in categories_by_command(Server::Node) {
        // As in Redis, only the subcommands of a container have categories.
        let is_search = name.starts_with("ft.") && name != "ft.cursor";
        assert_eq!(categories.contains("search"), is_search, "{name}");
        assert_eq!(categories.contains("json"), name.starts_with("json."), "{name}");
    }
}

#[test]
#[ignore = "needs a real Redis"]
fn command_categories_match_redis() {
    let (steadfast, redis) =
        (categories_by_command(Server::Node), categories_by_command(Server::Redis));
    let common: Vec<_> = steadfast
        .iter()
        .filter_map(|(name, categories)| Some((name, categories, redis.get(name)?)))
        .collect();
    assert!(common.len() > 300, "only {} commands were compared", common.len());
    let differing: Vec<_> =
        common.iter().filter(|(_, steadfast, redis)| steadfast != redis).collect();
    assert!(
        differing.is_empty(),
        "command, Steadfast categories, Redis categories: {differing:#?}"
    );
}

/// Covers authentication, permission checks, `ACL LOG` and `CLIENT KILL USER`.
fn permissions_are_enforced_and_logged(server: Server) {
    server.run("", |connect| {
        let (mut admin, mut client) = (connect(), connect());
        assert_replies(
            &mut admin,
            &[
                (
                    "ACL SETUSER bob on >p ~a* &n +get +set +multi +exec +eval +subscribe +client|info",
                    "+OK",
                ),
                ("ACL SETUSER off >p", "+OK"),
                ("ACL WHOAMI", "default"),
            ],
        );
        let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
        assert_replies(
            &mut client,
            &[
                (
                    "AUTH p",
                    "-ERR AUTH <password> called without any password configured for the default user.…",
                ),
                ("AUTH bob x", wrong),
                ("AUTH nobody p", wrong),
                ("AUTH off p", wrong),
                ("HELLO 2 AUTH bob x", wrong),
                ("AUTH default x", "+OK"),
                ("HELLO 2 AUTH bob p", "[server redis…"),
                ("ACL WHOAMI", NOPERM),
                ("SET a1 x", "+OK"),
                ("SET b x", NOPERM),
                ("GET a1", "x"),
                ("MGET a1", NOPERM),
                ("SUBSCRIBE m", NOPERM),
                ("MULTI", "+OK"),
                ("SET a1 y", "+QUEUED"),
                ("GET b", NOPERM),
                ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
                ("GET a1", "x"),
                ("NOPE", "-ERR unknown command…"),
            ],
        );
        let script = "return {redis.acl_check_cmd('get', 'a'), redis.acl_check_cmd('get', 'b'), redis.acl_check_cmd('config', 'get', 'x')}";
        let allowed = client.call(&["EVAL", script, "0"]).expect("connection is open");
        assert_eq!(show(&allowed), "[:1 nil nil]");
        let info = call(&mut client, "CLIENT INFO");
        assert!(info.contains(" user=bob "), "{info}");
        let listed = call(&mut admin, "ACL LOG 100");
        for expected_entry in [
            "count :1 reason command context toplevel object mget username bob age-seconds 0",
            "count :1 reason channel context toplevel object m username bob",
            "count :1 reason key context multi object b username bob",
            "reason auth context toplevel object AUTH username nobody",
        ] {
            assert!(listed.contains(expected_entry), "{expected_entry}: {listed}");
        }
        assert_replies(
            &mut client,
            &[
                ("RESET", "+RESET"),
                ("ACL WHOAMI", "default"),
                ("ACL LOG RESET", "+OK"),
                ("ACL LOG", "[]"),
            ],
        );
        assert_replies(&mut client, &[("AUTH bob p", "+OK"), ("GET a1", "x")]);
        assert_eq!(call(&mut admin, "CLIENT KILL USER nobody"), "-ERR No such user 'nobody'");
        assert_eq!(call(&mut admin, "CLIENT KILL USER bob"), ":1");
        assert!(is_closed(&mut client));
    });
}

/// With `requirepass`, the `default` user needs that password. Passwords added by `ACL SETUSER`
/// work too.
fn default_user_has_requirepass_password(server: Server) {
    server.run("password", |connect| {
        let mut client = connect();
        assert_replies(
            &mut client,
            &[
                ("ACL WHOAMI", "-NOAUTH Authentication required."),
                ("AUTH x", "-WRONGPASS invalid username-password pair or user is disabled."),
                ("AUTH password", "+OK"),
            ],
        );
        let listed = format!("[user default on #{HASH} ~* &* +@all]");
        assert_eq!(call(&mut client, "ACL LIST"), listed);
        assert_eq!(call(&mut client, "ACL SETUSER default >more"), "+OK");
        assert_replies(&mut connect(), &[("AUTH more", "+OK")]);
        assert_replies(
            &mut connect(),
            &[("AUTH default password", "+OK"), ("ACL WHOAMI", "default")],
        );
    });
}

/// A connection is closed when its user is deleted or loses access to a channel that it is
/// subscribed to. A client that deletes its own user gets the reply first.
fn connections_close_when_access_is_revoked(server: Server) {
    server.run("", |connect| {
        let mut admin = connect();
        let mut login = |rules: &str| {
            let line = format!("ACL SETUSER bob on nopass ~* +@all {rules}");
            assert_eq!(call(&mut admin, &line), "+OK");
            let mut client = connect();
            assert_eq!(call(&mut client, "AUTH bob x"), "+OK");
            client
        };
        let (mut subscriber, mut other) = (login("&news"), login("&news"));
        assert_eq!(call(&mut other, "PING"), "+PONG");
        assert!(call(&mut subscriber, "SUBSCRIBE news").contains("subscribe"));
        let mut blocked = login("&more");
        blocked.send(&["BLPOP", "list", "0"]).expect("send request");
        wait_for("the client is blocked", || {
            call(&mut login("&more"), "CLIENT LIST").contains("cmd=blpop").then_some(())
        });
        assert_eq!(call(&mut other, "ACL SETUSER bob resetchannels &more"), "+OK");
        assert!(is_closed(&mut subscriber));
        assert_eq!(call(&mut other, "ACL DELUSER bob"), ":1");
        assert!(is_closed(&mut other) && is_closed(&mut blocked));
    });
}

/// Starts a node with `file` as its ACL file.
fn start_with_acl_file(dir: &Path, file: &Path, more: &[&str]) -> Node {
    let file = file.display().to_string();
    let mut arguments = vec!["--aclfile", &*file];
    arguments.extend(more);
    Node::start(dir, &arguments)
}

/// The ACL file takes effect at the first startup, after a restart and after `ACL LOAD`. `ACL SAVE`
/// writes it.
#[test]
fn acl_file_is_loaded_and_saved() {
    let (dir, config_dir) = (TempDir::new(), TempDir::new());
    let file = config_dir.path().join("users.acl");
    let write = |text: &str| fs::write(&file, text).expect("write file");
    write("user default off\nuser ops on >p ~* &* +@all\n\nuser bob on >p +get ~a");
    let mut node = start_with_acl_file(dir.path(), &file, &[]);
    let login = |node: &Node| {
        wait_for("the node is ready", || {
            let mut client = Client::connect(node.port).ok()?;
            (call(&mut client, "PING") == "-NOAUTH Authentication required.").then_some(())?;
            (call(&mut client, "AUTH ops p") == "+OK").then_some(())?;
            (call(&mut client, "PING") == "+PONG").then_some(client)
        })
    };
    let mut ops = login(&node);
    assert_replies(
        &mut ops,
        &[("ACL USERS", "[bob default ops]"), ("ACL SETUSER carol on", "+OK"), ("ACL SAVE", "+OK")],
    );
    let saved = fs::read_to_string(&file).expect("read file");
    assert!(saved.contains("\nuser carol on sanitize-payload resetchannels -@all\n"), "{saved}");
    write("user ops on >p ~* &* +@all\nuser bob +nope");
    let wrong = format!(
        "-ERR {}:2: Error in applying operation '+nope': Unknown command or category name in ACL. WARNING: ACL errors detected, no change to \
         the previously active ACL rules was performed",
        file.display()
    );
    assert_eq!(call(&mut ops, "ACL LOAD"), wrong);
    node.kill();
    let stderr = node.restart_error();
    assert!(stderr.contains("Aborting Redis startup because of ACL errors:"), "{stderr}");
    write("user default off\nuser ops on >p ~* &* +@all\n");
    node.restart();
    let mut ops = login(&node);
    assert_replies(&mut ops, &[("ACL USERS", "[default ops]"), ("ACL SETUSER carol on", "+OK")]);
    assert_replies(&mut ops, &[("ACL LOAD", "+OK"), ("ACL USERS", "[default ops]")]);
}

/// `user` lines in redis.conf define the initial users, and `CONFIG REWRITE` updates these lines.
/// They cannot be combined with `aclfile`.
#[test]
fn users_in_config_file_are_loaded_and_rewritten() {
    let (dir, config_dir) = (TempDir::new(), TempDir::new());
    let file = config_dir.path().join("redis.conf").display().to_string();
    let port = crate::harness::free_port().to_string();
    let text = format!("port {port}\ndir \"{}\"\n", dir.path().display());
    let write = |more: &str| fs::write(&file, format!("{text}{more}")).expect("write file");
    for (more, expected) in [
        ("user bob on\nuser bob off\n", "line 4 of"),
        (
            "user bob >secret +nope\n",
            "Error loading ACL rule '+nope' for the user named 'bob': Unknown command",
        ),
        (
            "user bob on\naclfile users.acl\n",
            "please define either an ACL file or declare users directly in your redis.conf",
        ),
        ("aclfile nowhere.acl\n", "No such file or directory"),
        ("rename-command nope x\n", "No such command in rename-command"),
        ("rename-command get set\n", "Target command name already exists"),
    ] {
        write(more);
        let stderr = startup_error(&["server", &file]);
        assert!(stderr.contains(expected) && !stderr.contains("secret"), "{stderr}");
    }
    write("user bob on >p ~a (+get ~b)\n");
    let mut server =
        crate::harness::steadfast(&["server", &file]).spawn().expect("spawn steadfast");
    let mut client = wait_for("the node is ready", || {
        let mut client = Client::connect(port.parse().ok()?).ok()?;
        (call(&mut client, "PING") == "+PONG").then_some(client)
    });
    assert_replies(
        &mut client,
        &[
            ("ACL USERS", "[bob default]"),
            ("ACL SETUSER bob -@all +set", "+OK"),
            ("CONFIG REWRITE", "+OK"),
        ],
    );
    let _ = server.kill();
    let _ = server.wait();
    let text = fs::read_to_string(&file).expect("path exists");
    assert!(text.contains("-@all +set \"(~b resetchannels -@all +get)\"\n"), "{text}");
}

/// All nodes have the same users, including a node that catches up from a snapshot.
#[test]
fn users_are_replicated() {
    let mut cluster = Cluster::start(&["--snapshot-log-bytes", "20000"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.nodes[follower].client();
    cluster.nodes[follower].kill();
    let mut client = cluster.nodes[leader].client();
    assert_replies(
        &mut client,
        &[("ACL SETUSER bob on >p ~a* +get", "+OK"), ("ACL SETUSER default -debug", "+OK")],
    );
    let value = "x".repeat(5000);
    for number in 0..100 {
        assert_eq!(query(&mut client, &format!("SET k{number} {value}")), "OK");
    }
    cluster.nodes[follower].restart();
    let mut restarted = cluster.nodes[follower].client();
    let listed = call(&mut client, "ACL LIST");
    assert!(listed.contains("user bob on #") && listed.contains("+@all -debug"), "{listed}");
    wait_for("the follower has caught up", || {
        (call(&mut restarted, "ACL LIST") == listed).then_some(())
    });
    assert_replies(&mut restarted, &[("AUTH bob p", "+OK"), ("SET a x", NOPERM), ("GET a", "nil")]);
    cluster.assert_equal();
}

/// A renamed command exists only under its new name, and an empty name disables it. This applies to
/// clients, transactions and scripts.
#[test]
fn commands_are_renamed() {
    let dir = TempDir::new();
    let rename = ["--rename-command", "CONFIG", "b840", "--rename-command", "FLUSHALL", ""];
    let node = Node::start(dir.path(), &rename);
    let mut client = node.client();
    let script = |client: &mut Client, body: &str| {
        show(&client.call(&["EVAL", body, "0"]).expect("connection is open"))
    };
    assert_replies(
        &mut client,
        &[
            (
                "CONFIG GET port",
                "-ERR unknown command 'CONFIG', with args beginning with: 'GET' 'port' ",
            ),
            ("B840 GET maxclients", "[maxclients…"),
            ("b840 SET notify-keyspace-events A", "+OK"),
            ("SET a 1", "+OK"),
            ("FLUSHALL", "-ERR unknown command 'FLUSHALL', with args beginning with: "),
            ("COMMAND INFO flushall", "[nil]"),
            ("COMMAND INFO b840", "[[config…"),
            ("COMMAND GETKEYS flushall x", "-ERR Invalid command specified"),
            ("ACL DRYRUN default flushall", "-ERR Command 'flushall' not found"),
            ("MULTI", "+OK"),
            ("flushall", "-ERR unknown command…"),
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
        ],
    );
    let reply = script(&mut client, "return redis.call('flushall')");
    assert!(reply.starts_with("-ERR Unknown Redis command called from script"), "{reply}");
    assert_eq!(script(&mut client, "return redis.call('get', 'a')"), "1");
}

/// A restarted node may have outdated users. Until it has caught up, it rejects `AUTH`,
/// administrative commands and large requests. Once it has, clients that connected in the meantime
/// must authenticate.
#[test]
fn clients_are_unauthenticated_until_users_are_current() {
    let mut cluster = Cluster::start(&[]);
    let mut client = cluster.nodes[0].client();
    assert_replies(&mut client, &[("ACL SETUSER bob on >old", "+OK"), ("SAVE", "+OK")]);
    cluster.nodes[0].pause(); // keeps the node from receiving the new passwords
    assert_replies(
        &mut cluster.nodes[1].client(),
        &[("ACL SETUSER bob resetpass", "+OK"), ("ACL SETUSER default resetpass >new", "+OK")],
    );
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[0].restart();
    let port = cluster.nodes[0].port;
    wait_for("the node has loaded its snapshot", || {
        (cluster.nodes[0].info("raft_applied_index")? != "0").then_some(())
    });
    let mut early = Client::connect(port).expect("connect to node");
    assert_replies(
        &mut early,
        &[
            ("PING", "-LOADING…"),
            ("CONFIG GET requirepass", "-LOADING…"),
            ("CLIENT LIST", "-LOADING…"),
            ("SHUTDOWN", "-LOADING…"),
            ("CLIENT SETNAME early", "+OK"),
        ],
    );
    let mut large = Client::connect(port).expect("connect to node");
    // the node may close the connection before the whole request is sent
    let _ = large.send(&["SET", "a", &"x".repeat(1 << 20)]);
    assert!(show(&large.receive().expect("receive error reply")).starts_with("-LOADING"));
    let mut other = Client::connect(port).expect("connect to node");
    assert_replies(&mut other, &[("AUTH bob old", "-LOADING…")]);
    cluster.nodes[1].restart();
    wait_for("the node is ready", || {
        let mut client = Client::connect(port).ok()?;
        (call(&mut client, "AUTH new") == "+OK").then_some(())
    });
    assert_replies(&mut early, &[("PING", "-NOAUTH…"), ("AUTH new", "+OK"), ("PING", "+PONG")]);
    assert_replies(&mut other, &[("CLIENT LIST", "-NOAUTH…"), ("AUTH bob old", "-WRONGPASS…")]);
}

test_on_node_and_redis!(
    rules_are_formatted_like_redis,
    invalid_rules_are_rejected,
    permissions_are_enforced_and_logged,
    default_user_has_requirepass_password,
    connections_close_when_access_is_revoked,
);

/// Rules that would exceed the total size limit for all users are rejected before the node copies
/// them. The error does not echo the rules.
#[test]
fn oversized_rules_are_rejected_early() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let error = node.client().call_error(&["ACL", "SETUSER", "big", &"x".repeat(17 << 20)]);
    assert!(error.starts_with("ERR the ACL rules are too long"), "{error:.100}");
}

/// Changes of users in a pipeline share a batch, but each needs the permission that the earlier ones have left.
#[test]
fn pipeline_cannot_outrun_its_own_revocation() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut observer, mut admin) = (node.client(), node.client());
    assert_replies(
        &mut admin,
        &[("ACL SETUSER admin on >word +@all", "+OK"), ("AUTH admin word", "+OK")],
    );
    let pipeline = b"ACL SETUSER a on\r\nACL SETUSER admin -acl\r\nACL SETUSER b on\r\nACL SETUSER admin +acl\r\n";
    admin.send_raw(pipeline).expect("send the pipeline");
    for expected in ["+OK", "+OK", "-NOPERM", "-NOPERM"] {
        let reply = show(&admin.receive().expect("the connection is open"));
        assert!(reply.starts_with(expected), "{reply}");
    }
    assert_eq!(query(&mut observer, "ACL USERS").replace('"', ""), "[a admin default]");
}
