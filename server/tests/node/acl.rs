//! ACL: users, their permissions, and the effect of changes on open connections. The expected replies are those of Redis 7.4.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::handshake::{Line, show};
use crate::harness::{Client, Node, TempDir, refusal, said, wait_for};
use crate::reference::{Server, test_on_node_and_redis};
use crate::three_nodes::Cluster;

fn ask(client: &mut Client, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let reply = show(&client.call(&words).expect("the connection holds"));
    reply.replace(" sanitize-payload", "")
}

fn agree(client: &mut Client, conversation: &[Line]) {
    for (line, expected) in conversation {
        let reply = ask(client, line);
        match expected.strip_suffix('…') {
            Some(start) => assert!(reply.starts_with(start), "{line}: {reply}"),
            None => assert_eq!(&reply, expected, "{line}"),
        }
    }
}

/// Whether the other end has closed the connection.
fn has_ended(client: &mut Client) -> bool {
    client.receive().is_err()
}

const NO_COMMAND: &str = "-NOPERM …";
const HASH: &str = "5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8"; // of `password`

/// Rules, and how the user is shown that they make.
fn rules_are_shown_as_redis_shows_them(server: Server) {
    let password = format!("on #{HASH} resetchannels -@all");
    let shown = [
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
        for (rules, expected) in shown {
            let line = format!("ACL SETUSER bob {rules}");
            assert_eq!(ask(&mut client, line.trim_end()), "+OK", "{rules}");
            let listed = format!("[user bob {expected} user default on nopass ~* &* +@all]");
            assert_eq!(ask(&mut client, "ACL LIST"), listed, "{rules}");
            assert_eq!(ask(&mut client, "ACL DELUSER bob nobody"), ":1");
        }
        agree(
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

/// What else is refused, and what is answered beside that.
const REFUSED: &[Line] = &[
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

/// What is no rule is refused in Redis's words, and nothing of the line holds.
fn wrong_rules_are_refused(server: Server) {
    let unknown = "Unknown command or category name in ACL";
    let refused = [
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
        for (rule, why) in refused {
            let reply = format!("-ERR Error in ACL SETUSER modifier '{rule}': {why}");
            assert_eq!(ask(&mut client, &format!("ACL SETUSER bob on {rule}")), reply);
        }
        agree(&mut client, REFUSED);
        assert_eq!(ask(&mut client, "ACL GENPASS").len(), 64);
        assert_eq!(ask(&mut client, "ACL GENPASS 5").len(), 2);
    });
}

/// Returns the ACL categories of every command of a server.
fn categories_by_command(server: Server) -> BTreeMap<String, BTreeSet<String>> {
    server.run("", |connect| {
        let mut client = connect();
        let mut list = |line: &str| {
            let names = ask(&mut client, line);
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
#[ignore = "needs a real Redis"]
fn command_categories_match_redis() {
    let (ours, theirs) =
        (categories_by_command(Server::Node), categories_by_command(Server::Redis));
    let common: Vec<_> =
        ours.iter().filter_map(|(name, own)| Some((name, own, theirs.get(name)?))).collect();
    assert!(common.len() > 300, "only {} commands were compared", common.len());
    let differing: Vec<_> = common.iter().filter(|(_, ours, theirs)| ours != theirs).collect();
    assert!(differing.is_empty(), "command, our categories, those of Redis: {differing:#?}");
}

/// Who somebody is, what that allows, and what is told of it.
fn users_log_in(server: Server) {
    server.run("", |connect| {
        let (mut admin, mut client) = (connect(), connect());
        agree(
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
        agree(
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
                ("ACL WHOAMI", NO_COMMAND),
                ("SET a1 x", "+OK"),
                ("SET b x", NO_COMMAND),
                ("GET a1", "x"),
                ("MGET a1", NO_COMMAND),
                ("SUBSCRIBE m", NO_COMMAND),
                ("MULTI", "+OK"),
                ("SET a1 y", "+QUEUED"),
                ("GET b", NO_COMMAND),
                ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
                ("GET a1", "x"),
                ("NOPE", "-ERR unknown command…"),
            ],
        );
        let script = "return {redis.acl_check_cmd('get', 'a'), redis.acl_check_cmd('get', 'b'), redis.acl_check_cmd('config', 'get', 'x')}";
        let may = client.call(&["EVAL", script, "0"]).expect("the connection holds");
        assert_eq!(show(&may), "[:1 nil nil]");
        let own = ask(&mut client, "CLIENT INFO");
        assert!(own.contains(" user=bob "), "{own}");
        let listed = ask(&mut admin, "ACL LOG 100");
        for said in [
            "count :1 reason command context toplevel object mget username bob age-seconds 0",
            "count :1 reason channel context toplevel object m username bob",
            "count :1 reason key context multi object b username bob",
            "reason auth context toplevel object AUTH username nobody",
        ] {
            assert!(listed.contains(said), "{said}: {listed}");
        }
        agree(
            &mut client,
            &[
                ("RESET", "+RESET"),
                ("ACL WHOAMI", "default"),
                ("ACL LOG RESET", "+OK"),
                ("ACL LOG", "[]"),
            ],
        );
        agree(&mut client, &[("AUTH bob p", "+OK"), ("GET a1", "x")]);
        assert_eq!(ask(&mut admin, "CLIENT KILL USER nobody"), "-ERR No such user 'nobody'");
        assert_eq!(ask(&mut admin, "CLIENT KILL USER bob"), ":1");
        assert!(has_ended(&mut client));
    });
}

/// With a password of the node `default` needs it; what ACL SETUSER gives beside it counts as well, here.
fn default_has_the_password_of_the_node(server: Server) {
    server.run("password", |connect| {
        let mut client = connect();
        agree(
            &mut client,
            &[
                ("ACL WHOAMI", "-NOAUTH Authentication required."),
                ("AUTH x", "-WRONGPASS invalid username-password pair or user is disabled."),
                ("AUTH password", "+OK"),
            ],
        );
        let listed = format!("[user default on #{HASH} ~* &* +@all]");
        assert_eq!(ask(&mut client, "ACL LIST"), listed);
        assert_eq!(ask(&mut client, "ACL SETUSER default >more"), "+OK");
        agree(&mut connect(), &[("AUTH more", "+OK")]);
        agree(&mut connect(), &[("AUTH default password", "+OK"), ("ACL WHOAMI", "default")]);
    });
}

/// Connections end with their users, and with what they listen to; whoever deletes itself is answered first.
fn connections_end_with_their_users(server: Server) {
    server.run("", |connect| {
        let mut admin = connect();
        let mut login = |rules: &str| {
            let line = format!("ACL SETUSER bob on nopass ~* +@all {rules}");
            assert_eq!(ask(&mut admin, &line), "+OK");
            let mut client = connect();
            assert_eq!(ask(&mut client, "AUTH bob x"), "+OK");
            client
        };
        let (mut listener, mut other) = (login("&news"), login("&news"));
        assert_eq!(ask(&mut other, "PING"), "+PONG");
        assert!(ask(&mut listener, "SUBSCRIBE news").contains("subscribe"));
        let mut blocked = login("&more");
        blocked.send(&["BLPOP", "list", "0"]).expect("it takes requests");
        wait_for("it waits", || {
            ask(&mut login("&more"), "CLIENT LIST").contains("cmd=blpop").then_some(())
        });
        assert_eq!(ask(&mut other, "ACL SETUSER bob resetchannels &more"), "+OK");
        assert!(has_ended(&mut listener));
        assert_eq!(ask(&mut other, "ACL DELUSER bob"), ":1");
        assert!(has_ended(&mut other) && has_ended(&mut blocked));
    });
}

/// A node on `file`, with these arguments beside it.
fn with_users(dir: &Path, file: &Path, more: &[&str]) -> Node {
    let file = file.display().to_string();
    let mut arguments = vec!["--aclfile", &*file];
    arguments.extend(more);
    Node::start(dir, &arguments)
}

/// The ACL file holds from the first moment, after a restart and after ACL LOAD. ACL SAVE writes it.
#[test]
fn files_of_users() {
    let (dir, folder) = (TempDir::new(), TempDir::new());
    let file = folder.path().join("users.acl");
    let write = |text: &str| fs::write(&file, text).expect("the directory is ours");
    write("user default off\nuser ops on >p ~* &* +@all\n\nuser bob on >p +get ~a");
    let mut node = with_users(dir.path(), &file, &[]);
    let login = |node: &Node| {
        wait_for("it serves", || {
            let mut client = Client::connect(node.port).ok()?;
            (ask(&mut client, "PING") == "-NOAUTH Authentication required.").then_some(())?;
            (ask(&mut client, "AUTH ops p") == "+OK").then_some(client)
        })
    };
    let mut ops = login(&node);
    agree(
        &mut ops,
        &[("ACL USERS", "[bob default ops]"), ("ACL SETUSER carol on", "+OK"), ("ACL SAVE", "+OK")],
    );
    let saved = fs::read_to_string(&file).expect("it was written");
    assert!(saved.contains("\nuser carol on sanitize-payload resetchannels -@all\n"), "{saved}");
    write("user ops on >p ~* &* +@all\nuser bob +nope");
    let wrong = format!(
        "-ERR {}:2: Error in applying operation '+nope': Unknown command or category name in ACL. WARNING: ACL errors detected, no change to \
         the previously active ACL rules was performed",
        file.display()
    );
    assert_eq!(ask(&mut ops, "ACL LOAD"), wrong);
    node.kill();
    let refused = node.refused();
    assert!(refused.contains("Aborting Redis startup because of ACL errors:"), "{refused}");
    write("user default off\nuser ops on >p ~* &* +@all\n");
    node.restart();
    let mut ops = login(&node);
    agree(&mut ops, &[("ACL USERS", "[default ops]"), ("ACL SETUSER carol on", "+OK")]);
    agree(&mut ops, &[("ACL LOAD", "+OK"), ("ACL USERS", "[default ops]")]);
}

/// Users of redis.conf are founders' users, too, and CONFIG REWRITE writes there what has become of them. A file and lines exclude each
/// other.
#[test]
fn lines_of_users() {
    let (dir, folder) = (TempDir::new(), TempDir::new());
    let file = folder.path().join("redis.conf").display().to_string();
    let port = crate::harness::free_port().to_string();
    let text = format!("port {port}\ndir \"{}\"\n", dir.path().display());
    let write =
        |more: &str| fs::write(&file, format!("{text}{more}")).expect("the directory is ours");
    for (more, why) in [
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
        let said = refusal(&["server", &file]);
        assert!(said.contains(why) && !said.contains("secret"), "{said}");
    }
    write("user bob on >p ~a (+get ~b)\n");
    let mut server = crate::harness::steadfast(&["server", &file]).spawn().expect("it was built");
    let mut client = wait_for("it serves", || {
        let mut client = Client::connect(port.parse().ok()?).ok()?;
        (ask(&mut client, "PING") == "+PONG").then_some(client)
    });
    agree(
        &mut client,
        &[
            ("ACL USERS", "[bob default]"),
            ("ACL SETUSER bob -@all +set", "+OK"),
            ("CONFIG REWRITE", "+OK"),
        ],
    );
    let _ = server.kill();
    let _ = server.wait();
    let text = fs::read_to_string(&file).expect("it is there");
    assert!(text.contains("-@all +set \"(~b resetchannels -@all +get)\"\n"), "{text}");
}

/// All nodes have the same users, and one that comes back by a snapshot has them as well.
#[test]
fn nodes_share_users() {
    let mut cluster = Cluster::start(&["--snapshot-log-bytes", "20000"]);
    let leader = cluster.leader();
    let away = (leader + 1) % 3;
    cluster.nodes[away].client();
    cluster.nodes[away].kill();
    let mut client = cluster.nodes[leader].client();
    agree(
        &mut client,
        &[("ACL SETUSER bob on >p ~a* +get", "+OK"), ("ACL SETUSER default -debug", "+OK")],
    );
    let value = "x".repeat(5000);
    for number in 0..100 {
        assert_eq!(said(&mut client, &format!("SET k{number} {value}")), "OK");
    }
    cluster.nodes[away].restart();
    let mut back = cluster.nodes[away].client();
    let listed = ask(&mut client, "ACL LIST");
    assert!(listed.contains("user bob on #") && listed.contains("+@all -debug"), "{listed}");
    wait_for("it has caught up", || (ask(&mut back, "ACL LIST") == listed).then_some(()));
    agree(&mut back, &[("AUTH bob p", "+OK"), ("SET a x", NO_COMMAND), ("GET a", "nil")]);
    cluster.assert_equal();
}

/// A renamed command is there under its new name alone, and one without a name is gone: for clients, in transactions and in scripts.
#[test]
fn commands_are_renamed() {
    let dir = TempDir::new();
    let rename = ["--rename-command", "CONFIG", "b840", "--rename-command", "FLUSHALL", ""];
    let node = Node::start(dir.path(), &rename);
    let mut client = node.client();
    let script = |client: &mut Client, body: &str| {
        show(&client.call(&["EVAL", body, "0"]).expect("the connection holds"))
    };
    agree(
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
    let gone = script(&mut client, "return redis.call('flushall')");
    assert!(gone.starts_with("-ERR Unknown Redis command called from script"), "{gone}");
    assert_eq!(script(&mut client, "return redis.call('get', 'a')"), "1");
}

/// A node that has just started does not know yet who its users are: an old password opens nothing then, and nobody does what
/// administrators do, or sends much, by what the users once were. When they are known everybody has to say who they are.
#[test]
fn who_comes_early_is_a_stranger() {
    let mut cluster = Cluster::start(&[]);
    let mut client = cluster.nodes[0].client();
    agree(&mut client, &[("ACL SETUSER bob on >old", "+OK"), ("SAVE", "+OK")]);
    cluster.nodes[0].pause(); // or it might know already that the new passwords hold
    agree(
        &mut cluster.nodes[1].client(),
        &[("ACL SETUSER bob resetpass", "+OK"), ("ACL SETUSER default resetpass >new", "+OK")],
    );
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[0].restart();
    let port = cluster.nodes[0].port;
    wait_for("it has read its snapshot", || {
        (cluster.nodes[0].info("raft_applied_index")? != "0").then_some(())
    });
    let mut early = Client::connect(port).expect("it listens");
    agree(
        &mut early,
        &[
            ("PING", "-LOADING…"),
            ("CONFIG GET requirepass", "-LOADING…"),
            ("CLIENT LIST", "-LOADING…"),
            ("SHUTDOWN", "-LOADING…"),
            ("CLIENT SETNAME early", "+OK"),
        ],
    );
    let mut large = Client::connect(port).expect("it listens");
    let _ = large.send(&["SET", "a", &"x".repeat(1 << 20)]); // it may be cut off before the end
    assert!(show(&large.receive().expect("it is told why")).starts_with("-LOADING"));
    let mut other = Client::connect(port).expect("it listens");
    agree(&mut other, &[("AUTH bob old", "-LOADING…")]);
    cluster.nodes[1].restart();
    wait_for("it serves", || {
        let mut client = Client::connect(port).ok()?;
        (ask(&mut client, "AUTH new") == "+OK").then_some(())
    });
    agree(&mut early, &[("PING", "-NOAUTH…"), ("AUTH new", "+OK"), ("PING", "+PONG")]);
    agree(&mut other, &[("CLIENT LIST", "-NOAUTH…"), ("AUTH bob old", "-WRONGPASS…")]);
}

test_on_node_and_redis!(
    rules_are_shown_as_redis_shows_them,
    wrong_rules_are_refused,
    users_log_in,
    default_has_the_password_of_the_node,
    connections_end_with_their_users,
);

/// Rules that could never be stored are refused before the node copies them, and the error does not repeat them.
#[test]
fn rules_beyond_the_limit_of_all_users_are_refused_at_once() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let error = node.client().refused(&["ACL", "SETUSER", "big", &"x".repeat(17 << 20)]);
    assert!(error.starts_with("ERR the ACL rules are too long"), "{error:.100}");
}
