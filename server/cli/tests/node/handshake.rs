//! Connection commands: HELLO, AUTH, CLIENT, RESET and SELECT, also inside transactions. The
//! expected replies are those of Redis 7.4.

use std::fs;
use std::path::Path;

use steadfast_core::base::reply::Reply;
use steadfast_server::commands::FAMILIES;

use crate::harness::{Client, Node, TempDir};
use crate::reference::{Server, test_on_node_and_redis};

/// A command and its expected reply. A trailing `…` matches any suffix. Commands are split into
/// arguments at spaces, but not at tabs.
pub(crate) type Line = (&'static str, &'static str);

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Formats a reply with type prefixes. Server-specific values (`id` and `version`) are shown as
/// `*`.
pub(crate) fn show(reply: &Reply<'_>) -> String {
    let all = |replies: &[Reply<'_>]| {
        let mut shown: Vec<String> = replies.iter().map(show).collect();
        for index in 1..shown.len() {
            if ["id", "version"].contains(&&*shown[index - 1]) {
                "*".clone_into(&mut shown[index]);
            }
        }
        shown.join(" ")
    };
    match reply {
        Reply::Ok => "+OK".to_owned(),
        Reply::Status(status) => format!("+{}", text(status)),
        Reply::Error(error) => format!("-{}", text(error.text())),
        Reply::Int(number) => format!(":{number}"),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => text(bytes),
        Reply::Nil => "nil".to_owned(),
        Reply::Array(replies) => format!("[{}]", all(replies)),
        Reply::Map(pairs) => {
            let flat: Vec<Reply<'_>> =
                pairs.iter().flat_map(|(k, v)| [k.clone(), v.clone()]).collect();
            format!("{{{}}}", all(&flat))
        }
        other => format!("{other:?}"),
    }
}

pub(crate) fn assert_replies(client: &mut Client, steps: &[Line]) {
    for (line, expected) in steps {
        let argv: Vec<&str> =
            line.split(' ').map(|arg| if arg == "\"\"" { "" } else { arg }).collect();
        let reply = show(&client.call(&argv).expect("connection is open"));
        match expected.strip_suffix('…') {
            Some(start) => assert!(reply.starts_with(start), "{line}: {reply}"),
            None => assert_eq!(&reply, expected, "{line}"),
        }
    }
}

const HELLO_2: &str =
    "[server redis version * proto :2 id * mode standalone role master modules []]";
const HELLO_3: &str =
    "{server redis version * proto :3 id * mode standalone role master modules []}";
const NOAUTH: &str = "-NOAUTH Authentication required.";
const HELLO_NOAUTH: &str =
    "-NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO …";
const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.";
const BAD_NAME: &str = "-ERR Client names cannot contain spaces, newlines or special characters.";
const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range";

/// `HELLO` without a password: protocol versions and options. A rejected `HELLO` changes nothing.
fn hello(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        assert_replies(
            &mut client,
            &[
                ("HELLO", HELLO_2),
                ("HELLO 3", HELLO_3),
                ("HELLO", HELLO_3),
                ("HELLO 2", HELLO_2),
                ("HELLO 4", "-NOPROTO unsupported protocol version"),
                ("HELLO 1", "-NOPROTO unsupported protocol version"),
                ("HELLO x", "-ERR Protocol version is not an integer or out of range"),
                ("HELLO \"\"", "-ERR Protocol version is not an integer or out of range"),
                ("HELLO 2 AUTH default whatever", HELLO_2),
                ("HELLO 3 AUTH nosuch whatever", WRONGPASS),
                ("HELLO", HELLO_2),
                ("HELLO 3 AUTH default", "-ERR Syntax error in HELLO option 'AUTH'"),
                ("HELLO 3 SETNAME", "-ERR Syntax error in HELLO option 'SETNAME'"),
                ("HELLO 3 WHAT", "-ERR Syntax error in HELLO option 'WHAT'"),
                ("HELLO 3 SETNAME a\tb", BAD_NAME),
                ("CLIENT GETNAME", "nil"),
                ("HELLO", HELLO_2),
                ("HELLO 3 SETNAME one", HELLO_3),
                ("CLIENT GETNAME", "one"),
                ("hello 2 setname two setname three", HELLO_2),
                ("CLIENT GETNAME", "three"),
                ("HELLO 3 AUTH default x SETNAME four", HELLO_3),
                ("CLIENT GETNAME", "four"),
            ],
        );
    });
}

/// Checks the exact bytes of a null reply in RESP2 and RESP3.
fn null_encoding_follows_protocol(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        for (version, null) in [("3", "_\r\n"), ("2", "$-1\r\n"), ("3", "_\r\n")] {
            assert_replies(
                &mut client,
                &[(["HELLO 2", "HELLO 3"][usize::from(version == "3")], "…")],
            );
            client.send(&["GET", "missing"]).expect("connection is open");
            let bytes = client.receive_raw(null.len()).expect("connection is open");
            assert_eq!(String::from_utf8_lossy(&bytes), null);
        }
    });
}

/// `AUTH` when no password is set, and with the wrong number of arguments.
fn auth_without_a_password(server: Server) {
    server.run("", |connect| {
        let no_password = "-ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                    configuration is correct?";
        assert_replies(
            &mut connect(),
            &[
                ("AUTH x", no_password),
                ("AUTH default x", "+OK"),
                ("AUTH nosuch x", WRONGPASS),
                ("AUTH", "-ERR wrong number of arguments for 'auth' command"),
                ("AUTH a b c", "-ERR syntax error"),
                ("PING", "+PONG"),
            ],
        );
    });
}

/// With a password set: the commands allowed before authentication, and the credentials that are
/// accepted.
fn auth_with_a_password(server: Server) {
    server.run("secret", |connect| {
        assert_replies(
            &mut connect(),
            &[
                ("PING", NOAUTH),
                ("CLIENT ID", NOAUTH),
                ("MULTI", NOAUTH),
                ("NOSUCH", "-ERR unknown command 'NOSUCH', with args beginning with: "),
                ("GET", "-ERR wrong number of arguments for 'get' command"),
                ("HELLO", HELLO_NOAUTH),
                ("HELLO 3", HELLO_NOAUTH),
                ("HELLO 2 SETNAME x", HELLO_NOAUTH),
                ("AUTH wrong", WRONGPASS),
                ("AUTH secret1", WRONGPASS),
                ("AUTH secre", WRONGPASS),
                ("AUTH \"\"", WRONGPASS),
                ("AUTH default wrong", WRONGPASS),
                ("AUTH nosuch secret", WRONGPASS),
                ("HELLO 3 AUTH default wrong", WRONGPASS),
                ("HELLO 4 AUTH default secret", "-NOPROTO unsupported protocol version"),
                ("HELLO 3 SETNAME a\tb AUTH default secret", BAD_NAME),
                ("PING", NOAUTH),
                ("RESET", "+RESET"),
                ("AUTH secret", "+OK"),
                ("PING", "+PONG"),
                ("AUTH wrong", WRONGPASS),
                ("PING", "+PONG"),
                ("RESET", "+RESET"),
                ("PING", NOAUTH),
                ("AUTH default secret", "+OK"),
                ("PING", "+PONG"),
            ],
        );
        assert_replies(
            &mut connect(),
            &[
                ("HELLO 3 AUTH default secret SETNAME me", HELLO_3),
                ("CLIENT GETNAME", "me"),
                ("HELLO", HELLO_3),
            ],
        );
        let invalid_hello =
            [("HELLO 3 AUTH default secret WHAT", "-ERR Syntax error in HELLO option 'WHAT'")];
        let mut client = connect();
        assert_replies(&mut client, &invalid_hello);
        assert_replies(&mut client, &[("PING", NOAUTH), ("HELLO", HELLO_NOAUTH)]);
        assert_replies(&mut connect(), &[("QUIT", "+OK")]);
    });
}

/// Names and ids of connections.
fn client_names(server: Server) {
    server.run("", |connect| {
        let (mut one, mut other) = (connect(), connect());
        let id = |client: &mut Client| match client.call(&["CLIENT", "ID"]) {
            Ok(Reply::Int(id)) => id,
            reply => panic!("CLIENT ID returned {reply:?}"),
        };
        assert!(id(&mut one) < id(&mut other), "ids increase");
        assert_eq!(id(&mut one), id(&mut one));
        assert_replies(
            &mut one,
            &[
                ("CLIENT GETNAME", "nil"),
                ("CLIENT SETNAME one", "+OK"),
                ("CLIENT GETNAME", "one"),
                ("CLIENT SETNAME a\tb", BAD_NAME),
                ("CLIENT SETNAME é", BAD_NAME),
                ("CLIENT GETNAME", "one"),
                ("CLIENT SETNAME \"\"", "+OK"),
                ("CLIENT GETNAME", "nil"),
                ("CLIENT SETNAME", "-ERR wrong number of arguments for 'client|setname' command"),
                ("CLIENT GETNAME x", "-ERR wrong number of arguments for 'client|getname' command"),
                ("CLIENT ID x", "-ERR wrong number of arguments for 'client|id' command"),
                ("CLIENT", "-ERR wrong number of arguments for 'client' command"),
                ("CLIENT NOSUCH", "-ERR unknown subcommand 'NOSUCH'. Try CLIENT HELP."),
                ("CLIENT|ID", "-ERR unknown command 'CLIENT|ID', with args beginning with: "),
            ],
        );
    });
}

/// Asserts that a line of `CLIENT INFO` or `CLIENT LIST` contains all of `fields`.
fn assert_fields(line: &str, fields: &[&str]) {
    for field in fields {
        assert!(line.trim_end().split(' ').any(|item| item == *field), "{field} is not in {line}");
    }
}

/// `CLIENT INFO` and `CLIENT LIST` select the right connections and have the fields that client
/// libraries read.
fn client_info_and_list(server: Server) {
    server.run("", |connect| {
        let (mut one, mut other) = (connect(), connect());
        assert_replies(
            &mut other,
            &[("CLIENT SETNAME other", "+OK"), ("SELECT 3", "+OK"), ("MULTI", "+OK")],
        );
        assert_replies(&mut other, &[("GET a", "+QUEUED")]);
        assert_replies(&mut one, &[("CLIENT SETNAME one", "+OK"), ("HELLO 3", HELLO_3)]);
        let mut lines = |argv: &[&str]| match one.call(argv) {
            Ok(Reply::Verbatim(text)) => String::from_utf8_lossy(&text).into_owned(),
            reply => panic!("{argv:?} returned {reply:?}"),
        };
        let info = lines(&["CLIENT", "INFO"]);
        assert!(info.ends_with('\n') && info.lines().count() == 1, "{info}");
        assert_fields(
            &info,
            &[
                "name=one",
                "db=0",
                "flags=N",
                "multi=-1",
                "resp=3",
                "user=default",
                "cmd=client|info",
            ],
        );
        let list = lines(&["CLIENT", "LIST"]);
        let line = list
            .lines()
            .find(|line| line.contains("name=other"))
            .expect("the other client is listed");
        assert_fields(
            line,
            &["db=3", "flags=x", "multi=1", "resp=2", "cmd=get", "sub=0", "psub=0", "redir=-1"],
        );
        assert_fields(line, &["idle=0", "qbuf=0", "obl=0", "oll=0", "omem=0", "events=r"]);
        for name in ["qbuf-free", "argv-mem", "multi-mem", "tot-mem"] {
            let value = line.split(' ').find_map(|item| item.strip_prefix(name)?.strip_prefix('='));
            let value = value.and_then(|value| value.parse::<u64>().ok());
            let is_empty = ["qbuf-free", "argv-mem"].contains(&name);
            assert!(value.is_some_and(|value| is_empty || value > 0), "{name} in {line}");
        }
        let id = line
            .split(' ')
            .next()
            .expect("split returns at least one item")
            .strip_prefix("id=")
            .expect("the id is the first field");
        assert_eq!(lines(&["CLIENT", "LIST", "ID", id]).lines().count(), 1);
        assert!(lines(&["CLIENT", "LIST", "ID", id]).contains("name=other"));
        assert_eq!(lines(&["CLIENT", "LIST", "ID", "999999"]), "");
        assert_eq!(
            lines(&["CLIENT", "LIST", "TYPE", "NORMAL"]).lines().count(),
            list.lines().count()
        );
        assert_eq!(lines(&["CLIENT", "LIST", "TYPE", "pubsub"]), "");
        assert_replies(
            &mut one,
            &[
                ("CLIENT LIST WHAT", "-ERR syntax error"),
                ("CLIENT LIST TYPE", "-ERR syntax error"),
                ("CLIENT LIST ID", "-ERR syntax error"),
                ("CLIENT LIST TYPE nosuch", "-ERR Unknown client type 'nosuch'"),
                ("CLIENT LIST ID x", "-ERR Invalid client ID"),
                ("CLIENT INFO x", "-ERR wrong number of arguments for 'client|info' command"),
            ],
        );
    });
}

/// Checks the arguments that `CLIENT NO-EVICT` accepts.
fn client_no_evict(server: Server) {
    server.run("", |connect| {
        assert_replies(
            &mut connect(),
            &[
                ("CLIENT NO-EVICT on", "+OK"),
                ("CLIENT NO-EVICT OFF", "+OK"),
                ("CLIENT NO-EVICT maybe", "-ERR syntax error"),
                ("CLIENT NO-EVICT", "-ERR wrong number of arguments for 'client|no-evict' command"),
            ],
        );
    });
}

/// `CLIENT NO-TOUCH` was added in Redis 7.2, so this test does not run against the reference
/// server.
#[test]
fn client_no_touch() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    assert_replies(
        &mut node.client(),
        &[
            ("CLIENT NO-TOUCH ON", "+OK"),
            ("CLIENT NO-TOUCH off", "+OK"),
            ("CLIENT NO-TOUCH maybe", "-ERR syntax error"),
            ("CLIENT NO-TOUCH", "-ERR wrong number of arguments for 'client|no-touch' command"),
        ],
    );
}

/// `CLIENT SETINFO` was added in Redis 7.2, so it cannot be compared with Redis 7.0.15. redis-py 5
/// sends it on connect.
#[test]
fn client_setinfo() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let bad = "-ERR lib-name and lib-ver cannot contain spaces, newlines or special characters.";
    assert_replies(
        &mut client,
        &[
            ("CLIENT SETINFO LIB-NAME redis-py", "+OK"),
            ("CLIENT SETINFO lib-ver 5.0.1", "+OK"),
            ("CLIENT SETINFO LIB-NAME a\tb", bad),
            ("CLIENT SETINFO LIB-WHAT x", "-ERR Unrecognized option 'LIB-WHAT'"),
            (
                "CLIENT SETINFO LIB-NAME",
                "-ERR wrong number of arguments for 'client|setinfo' command",
            ),
        ],
    );
    let info = show(&client.call(&["CLIENT", "INFO"]).expect("connection is open"));
    assert!(info.contains(" lib-name=redis-py lib-ver=5.0.1"), "{info}");
}

/// Checks the exact bytes sent under `CLIENT REPLY`. Subscription messages are not suppressed, and
/// `RESET` turns replies back on.
fn client_reply(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let requests = "CLIENT REPLY SKIP|PING a|PING b|CLIENT REPLY OFF|PING c|SUBSCRIBE z|CLIENT REPLY SKIP|UNSUBSCRIBE z|SET k v|GET k|\
                    NOSUCH|CLIENT REPLY ON|GET k|CLIENT REPLY SKIP|CLIENT REPLY ON|CLIENT REPLY SKIP|CLIENT REPLY SKIP|PING d|PING e|\
                    CLIENT REPLY OFF|MULTI|INCR n|EXEC|RESET|GET n|CLIENT REPLY SKIP|HELLO 3|GET none|CLIENT REPLY foo|CLIENT REPLY";
        client.send_raw((requests.replace('|', "\r\n") + "\r\n").as_bytes()).expect("connection is open");
        let expected = "$1|b|*3|$9|subscribe|$1|z|:1|*3|$11|unsubscribe|$1|z|:0|+OK|$1|v|+OK|$1|e|+RESET|$1|1|_|-ERR syntax error|\
                     -ERR wrong number of arguments for 'client|reply' command|";
        let expected_bytes = expected.replace('|', "\r\n").replace("client\r\nreply", "client|reply");
        let bytes = client.receive_raw(expected_bytes.len()).expect("connection is open");
        assert_eq!(String::from_utf8_lossy(&bytes), expected_bytes);
    });
}

/// The errors of `CLIENT KILL`, `CLIENT PAUSE`, `WAIT` and `SAVE`, and the result of `WAIT` on a
/// standalone server.
fn kill_pause_wait_and_save_errors(server: Server) {
    server.run("", |connect| {
        let bad_id = "-ERR client-id should be greater than 0";
        let bad_timeout = "-ERR timeout is not an integer or out of range";
        assert_replies(
            &mut connect(),
            &[
                ("CLIENT KILL", "-ERR wrong number of arguments for 'client|kill' command"),
                ("CLIENT KILL 1.2.3.4:5", "-ERR No such client"),
                ("CLIENT KILL ID x", bad_id),
                ("CLIENT KILL ID 0", bad_id),
                ("CLIENT KILL ID 99999", ":0"),
                ("CLIENT KILL TYPE foo", "-ERR Unknown client type 'foo'"),
                ("CLIENT KILL TYPE replica", ":0"),
                ("CLIENT KILL USER nobody", "-ERR No such user 'nobody'"),
                ("CLIENT KILL SKIPME maybe", "-ERR syntax error"),
                ("CLIENT KILL ADDR x SKIPME", "-ERR syntax error"),
                ("CLIENT KILL FOO BAR", "-ERR syntax error"),
                ("CLIENT PAUSE x", bad_timeout),
                ("CLIENT PAUSE -1", "-ERR timeout is negative"),
                ("CLIENT PAUSE 1 FOO", "-ERR CLIENT PAUSE mode must be WRITE or ALL"),
                (
                    "CLIENT PAUSE 1 WRITE x",
                    "-ERR unknown subcommand or wrong number of arguments for 'PAUSE'. Try CLIENT HELP.",
                ),
                ("CLIENT UNPAUSE", "+OK"),
                ("CLIENT HELP", "[+CLIENT <subcommand> …"),
                ("CLIENT NOSUCH", "-ERR unknown subcommand 'NOSUCH'. Try CLIENT HELP."),
                ("SET k v", "+OK"),
                ("WAIT 0 0", ":0"),
                ("WAIT 1 10", ":0"),
                ("WAIT -1 0", ":0"),
                ("WAIT x 0", NOT_AN_INTEGER),
                ("WAIT 0 x", bad_timeout),
                ("WAIT 0 -1", "-ERR timeout is negative"),
                ("SAVE", "+OK"),
                ("SAVE x", "-ERR wrong number of arguments for 'save' command"),
                ("BGREWRITEAOF x", "-ERR wrong number of arguments for 'bgrewriteaof' command"),
                ("MULTI", "+OK"),
                ("WAIT 1 0", "+QUEUED"),
                ("SAVE", "-ERR Command not allowed inside a transaction"),
                ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
                ("MULTI", "+OK"),
                ("WAIT 1 0", "+QUEUED"),
                ("EXEC", "[:0]"),
            ],
        );
    });
}

/// `RESET` clears the connection's database, name, protocol and transaction.
fn reset(server: Server) {
    server.run("", |connect| {
        assert_replies(
            &mut connect(),
            &[
                ("SELECT 1", "+OK"),
                ("SET k v", "+OK"),
                ("CLIENT SETNAME r", "+OK"),
                ("HELLO 3", HELLO_3),
                ("WATCH k", "+OK"),
                ("MULTI", "+OK"),
                ("SET k w", "+QUEUED"),
                ("RESET", "+RESET"),
                ("CLIENT GETNAME", "nil"),
                ("HELLO", HELLO_2),
                ("EXISTS k", ":0"),
                ("EXEC", "-ERR EXEC without MULTI"),
                ("SELECT 1", "+OK"),
                ("GET k", "v"),
                ("RESET x", "-ERR wrong number of arguments for 'reset' command"),
            ],
        );
    });
}

/// Connection commands inside transactions, and `SELECT` of databases that do not exist.
fn transactions_and_databases(server: Server) {
    server.run("", |connect| {
        let range = "-ERR value is out of range, value must between -2147483648 and 2147483647";
        assert_replies(
            &mut connect(),
            &[
                ("MULTI", "+OK"),
                ("UNWATCH", "+QUEUED"),
                ("CLIENT GETNAME", "+QUEUED"),
                ("SELECT 2", "+QUEUED"),
                ("SELECT 99", "+QUEUED"),
                ("SET in-two 1", "+QUEUED"),
                ("EXEC", "[+OK nil +OK -ERR DB index is out of range +OK]"),
                ("GET in-two", "1"),
                ("SELECT 0", "+OK"),
                ("EXISTS in-two", ":0"),
                ("SELECT x", NOT_AN_INTEGER),
                ("SELECT \"\"", NOT_AN_INTEGER),
                ("SELECT 01", NOT_AN_INTEGER),
                ("SELECT 99999999999999999999", NOT_AN_INTEGER),
                ("SELECT 4294967296", range),
                ("SELECT 16", "-ERR DB index is out of range"),
                ("SELECT -1", "-ERR DB index is out of range"),
                ("SELECT", "-ERR wrong number of arguments for 'select' command"),
                ("WATCH a", "+OK"),
                ("MULTI", "+OK"),
                ("MULTI", "-ERR MULTI calls can not be nested"),
                ("WATCH b", "-ERR WATCH inside MULTI is not allowed"),
                ("NOSUCH", "-ERR unknown command 'NOSUCH', with args beginning with: "),
                ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
                ("DISCARD", "-ERR DISCARD without MULTI"),
                ("MULTI", "+OK"),
                ("SET b 3", "+QUEUED"),
                (
                    "EXEC now",
                    "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
                ),
                ("EXEC", "-ERR EXEC without MULTI"),
            ],
        );
    });
}

/// The `COMMAND` subcommands reply in Redis's format.
fn command(server: Server) {
    server.run("", |connect| {
        assert_replies(
            &mut connect(),
            &[
                ("COMMAND INFO nosuch", "[nil]"),
                ("COMMAND NOSUCH", "-ERR unknown subcommand 'NOSUCH'. Try COMMAND HELP."),
                ("COMMAND GETKEYS MSET a 1 b 2", "[a b]"),
                ("COMMAND GETKEYS EVAL x 2 a b c", "[a b]"),
                ("COMMAND GETKEYS EVAL x 0", "[]"),
                ("COMMAND GETKEYS EVAL x 3 a", "[]"),
                (
                    "COMMAND GETKEYS MSET a",
                    "-ERR Invalid number of arguments specified for command",
                ),
                ("COMMAND GETKEYS NOSUCH a", "-ERR Invalid command specified"),
                ("COMMAND GETKEYS", "-ERR wrong number of arguments for 'command|getkeys' command"),
                ("COMMAND GETKEYS PING", "-ERR The command has no key arguments"),
                ("COMMAND DOCS get", "[get [summary …"),
                ("COMMAND DOCS nosuch", "[]"),
                ("COMMAND HELP", "[+COMMAND <subcommand> …"),
                ("COMMAND COUNT x", "-ERR wrong number of arguments for 'command|count' command"),
                ("COMMAND GETKEYS PING x", "-ERR The command has no key arguments"),
                ("COMMAND GETKEYS CLIENT ID", "-ERR The command has no key arguments"),
            ],
        );
    });
}

/// `COMMAND DOCS` lists a container's subcommands by their full names, which redis-cli uses for
/// hints.
fn subcommands_are_documented(server: Server) {
    server.run("", |connect| {
        let docs = connect().call(&["COMMAND", "DOCS", "object"]).expect("connection is open");
        let Reply::Array(docs) = docs else { panic!("expected an array: {docs:?}") };
        let Some(Reply::Array(fields)) = docs.get(1) else {
            panic!("OBJECT is not documented: {docs:?}")
        };
        let index = fields.iter().position(|field| *field == Reply::bulk(b"subcommands"));
        let value = index.and_then(|index| fields.get(index + 1));
        let Some(Reply::Array(subcommands)) = value else { panic!("no subcommands: {fields:?}") };
        assert!(subcommands.contains(&Reply::bulk(b"object|encoding")), "{subcommands:?}");
    });
}

/// `COMMAND COUNT` equals the number of entries that `COMMAND` returns.
fn command_count(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let mut call = |line: &[&str]| client.call(line).expect("connection is open");
        let Reply::Array(entries) = call(&["COMMAND"]) else {
            panic!("COMMAND did not return an array")
        };
        assert!(entries.len() > 100, "{}", entries.len());
        assert_eq!(call(&["COMMAND", "COUNT"]), Reply::Int(entries.len() as i64));
    });
}

/// `COMMAND INFO` returns Redis's arity, flags, key positions and ACL categories, for commands that
/// have no intended differences.
fn command_info(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        for (name, expected) in [
            ("get", ":2 fast readonly :1 :1 :1 @fast @read @string"),
            ("SET", ":-3 denyoom write :1 :1 :1 @slow @string @write"),
            ("mset", ":-3 denyoom write :1 :-1 :2 @slow @string @write"),
            ("del", ":-2 write :1 :-1 :1 @keyspace @slow @write"),
            ("rename", ":3 write :1 :2 :1 @keyspace @slow @write"),
            ("keys", ":2 readonly :0 :0 :0 @dangerous @keyspace @read @slow"),
            ("flushall", ":-1 write :0 :0 :0 @dangerous @keyspace @slow @write"),
            ("swapdb", ":3 fast write :0 :0 :0 @dangerous @fast @keyspace @write"),
            ("dbsize", ":1 fast readonly :0 :0 :0 @fast @keyspace @read"),
            ("ping", ":-1 fast :0 :0 :0 @connection @fast"),
            ("script|exists", ":-3 noscript :0 :0 :0 @scripting @slow"),
            ("client|id", ":2 loading noscript stale :0 :0 :0 @connection @slow"),
            ("config|get", ":-3 admin loading noscript stale :0 :0 :0 @admin @dangerous @slow"),
            ("client", ":-2  :0 :0 :0 @slow"),
            ("time", ":1 fast loading stale :0 :0 :0 @fast"),
            ("select", ":2 fast loading stale :0 :0 :0 @connection @fast"),
            ("blpop", ":-3 blocking write :1 :-2 :1 @blocking @list @slow @write"),
            (
                "sort",
                ":-2 denyoom movablekeys write :1 :1 :1 @dangerous @list @set @slow @sortedset @write",
            ),
            (
                "sort_ro",
                ":-2 movablekeys readonly :1 :1 :1 @dangerous @list @read @set @slow @sortedset",
            ),
            ("publish", ":3 fast loading pubsub stale :0 :0 :0 @fast @pubsub"),
            ("subscribe", ":-2 loading noscript pubsub stale :0 :0 :0 @pubsub @slow"),
            ("pubsub|channels", ":-2 loading pubsub stale :0 :0 :0 @pubsub @slow"),
            ("pubsub|help", ":2 loading stale :0 :0 :0 @slow"),
        ] {
            let reply = client.call(&["COMMAND", "INFO", name]).expect("connection is open");
            let Reply::Array(entries) = &reply else { panic!("{name}: {reply:?}") };
            let [Reply::Array(entry)] = &entries[..] else { panic!("{name}: {reply:?}") };
            let field = |index: usize| match &entry[index] {
                Reply::Array(items) => {
                    let mut sorted: Vec<String> = items.iter().map(show).collect();
                    sorted.sort();
                    sorted.join(" ").replace('+', "")
                }
                other => show(other),
            };
            assert_eq!((1..7).map(field).collect::<Vec<_>>().join(" "), expected, "{name}");
            assert_eq!(field(0), name.to_lowercase());
        }
    });
}

/// `COMMAND INFO` returns key specifications, including those of subcommands. Cluster clients route
/// commands by them.
fn command_info_of_keys(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let mut entry = |name: &str| -> Vec<Reply<'static>> {
            let reply = client.call(&["COMMAND", "INFO", name]).expect("connection is open");
            match reply {
                Reply::Array(mut entries) => match entries.pop() {
                    Some(Reply::Array(entry)) => entry,
                    other => panic!("{name}: {other:?}"),
                },
                other => panic!("{name}: {other:?}"),
            }
        };
        let spec = |flags: &str, first: u8, find: &str| {
            format!(
                "[flags [{flags}] begin_search [type index spec [index :{first}]] find_keys [type {find}]]"
            )
        };
        let range = |last| format!("range spec [lastkey :{last} keystep :1 limit :0]");
        let counted = "keynum spec [keynumidx :0 firstkey :1 keystep :1]";
        for (name, expected) in [
            ("get", vec![spec("+RO +access", 1, &range(0))]),
            ("mget", vec![spec("+RO +access", 1, &range(-1))]),
            ("ping", vec![]),
            (
                "zunionstore",
                vec![spec("+OW +update", 1, &range(0)), spec("+RO +access", 2, counted)],
            ),
        ] {
            assert_eq!(show(&entry(name)[8]), format!("[{}]", expected.join(" ")), "{name}");
        }
        let object = entry("object");
        let Some(Reply::Array(subcommands)) = object.get(9) else { panic!("{object:?}") };
        let mut formatted: Vec<String> = subcommands.iter().map(show).collect();
        formatted.sort();
        assert!(formatted[0].starts_with("[object|encoding :3 [+readonly] :2 :2 :1 "), "{formatted:?}");
        assert_eq!(formatted.len(), 5);
    });
}

/// `COMMAND LIST`, with and without filters. It includes subcommands.
fn command_list(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let mut listed = |line: &str| {
            let argv: Vec<&str> = line.split_ascii_whitespace().collect();
            match client.call(&argv).expect("connection is open") {
                Reply::Array(names) => {
                    let mut names: Vec<String> = names.iter().map(show).collect();
                    names.sort();
                    names.join(" ")
                }
                other => show(&other),
            }
        };
        assert!(listed("COMMAND LIST").contains(" object object|encoding "));
        for (filter, expected) in [
            ("PATTERN GETDE?", "getdel"),
            ("pattern script*load", "script|load"),
            ("ACLCAT transaction", "discard exec multi unwatch watch"),
            ("ACLCAT nosuch", ""),
            ("MODULE nosuch", ""),
            ("NOSUCH x", "-ERR syntax error"),
            ("PATTERN", "-ERR syntax error"),
            ("PATTERN x y", "-ERR syntax error"),
        ] {
            assert_eq!(listed(&format!("COMMAND LIST FILTERBY {filter}")), expected, "{filter}");
        }
        assert_eq!(listed("COMMAND LIST x"), "-ERR syntax error");
    });
}

/// Redis commands that Steadfast does not implement get Redis's error for an unknown command.
#[test]
fn missing_commands_are_unknown() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    assert_replies(
        &mut node.client(),
        &[
            ("MIGRATE f 0", "-ERR unknown command 'MIGRATE', with args beginning with: 'f' '0' "),
            (
                "MODULE LIST",
                "[[name ReJSON ver :20803 path  args []] [name search ver :21005 path  args []]]",
            ),
            ("MODULE LOAD x", "-ERR unknown subcommand 'LOAD'. Try MODULE HELP."),
        ],
    );
}

/// Covers `HELP` for container commands that are specific to Steadfast or need a special Redis
/// mode, `CONFIG RESETSTAT`, and the errors of `RAFT`.
#[test]
fn help_resetstat_and_raft_errors() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    assert_replies(
        &mut node.client(),
        &[
            ("CONFIG HELP", "[+CONFIG <subcommand> …"),
            ("MODULE HELP", "[+MODULE <subcommand> …"),
            ("RAFT HELP", "[+RAFT <subcommand> …"),
            ("SENTINEL HELP", "[+SENTINEL <subcommand> …"),
            ("CONFIG RESETSTAT", "+OK"),
            ("RAFT TRANSFER x", "-ERR no node has that id…"),
            ("RAFT ADD 2 nowhere", "-ERR …"),
            ("RAFT PROMOTE 2", "-ERR no node has that id…"),
            ("RAFT REMOVE 1", "-ERR …"),
            ("RAFT PURGE now", "-ERR wrong number of arguments…"),
        ],
    );
}

/// Every node-local command must appear in a test in this directory, just as every core command
/// needs a test script.
#[test]
fn every_local_command_is_tested() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node");
    let files = fs::read_dir(dir).expect("list test directory");
    let paths = files.map(|file| file.expect("read directory entry").path());
    let texts = paths.filter(|path| path.is_file()).map(fs::read_to_string);
    let texts: String = texts.map(|text| text.expect("read test file")).collect();
    let texts = (texts.replace("\", \"", " ") + &texts).to_ascii_uppercase();
    let is_tested = |name: &str| {
        let needle = format!("\"{}", name.replace('|', " "));
        texts.match_indices(&needle).any(|(index, _)| {
            let next = texts.as_bytes().get(index + needle.len());
            next.is_some_and(|byte| b" \"|".contains(byte))
        })
    };
    let specs = FAMILIES.iter().flat_map(|family| family.commands);
    let missing: Vec<&str> = specs.map(|spec| spec.name).filter(|name| !is_tested(name)).collect();
    assert!(missing.is_empty(), "commands without a test: {missing:?}");
}

test_on_node_and_redis!(
    hello,
    null_encoding_follows_protocol,
    auth_without_a_password,
    auth_with_a_password,
    client_names,
    client_info_and_list,
    client_no_evict,
    client_reply,
    kill_pause_wait_and_save_errors,
    reset,
    transactions_and_databases,
    command,
    subcommands_are_documented,
    command_count,
    command_info,
    command_info_of_keys,
    command_list,
);
