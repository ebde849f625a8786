//! Connection commands: HELLO, AUTH, CLIENT, RESET and SELECT, also inside transactions. The expected replies are those of Redis 7.4.

use std::fs;
use std::path::Path;

use steadfast_core::base::reply::Reply;
use steadfast_server::commands::FAMILIES;

use crate::harness::{Client, Node, TempDir};
use crate::reference::{Server, test_on_node_and_redis};

/// A line of a conversation and its answer; `…` at an answer's end stands for the rest of it. Blanks part words, tabs don't.
pub(crate) type Line = (&'static str, &'static str);

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A reply in words; what differs between any two servers is `*`.
pub(crate) fn show(reply: &Reply<'_>) -> String {
    let all = |replies: &[Reply<'_>]| {
        let mut shown: Vec<String> = replies.iter().map(show).collect();
        for at in 1..shown.len() {
            if ["id", "version"].contains(&&*shown[at - 1]) {
                "*".clone_into(&mut shown[at]);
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

pub(crate) fn hold(client: &mut Client, conversation: &[Line]) {
    for (line, expected) in conversation {
        let words: Vec<&str> =
            line.split(' ').map(|word| if word == "\"\"" { "" } else { word }).collect();
        let reply = show(&client.call(&words).expect("the connection holds"));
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
const NO_INTEGER: &str = "-ERR value is not an integer or out of range";

/// HELLO without a password: versions, options, and what a refused HELLO leaves as it was.
fn hello(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        hold(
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

/// The null of each protocol, byte by byte.
fn protocols_have_their_nulls(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        for (version, null) in [("3", "_\r\n"), ("2", "$-1\r\n"), ("3", "_\r\n")] {
            hold(&mut client, &[(["HELLO 2", "HELLO 3"][usize::from(version == "3")], "…")]);
            client.send(&["GET", "missing"]).expect("the connection holds");
            let bytes = client.receive_raw(null.len()).expect("the connection holds");
            assert_eq!(String::from_utf8_lossy(&bytes), null);
        }
    });
}

/// AUTH where no password is set, and with arguments that do not fit.
fn auth_without_a_password(server: Server) {
    server.run("", |connect| {
        let none = "-ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                    configuration is correct?";
        hold(
            &mut connect(),
            &[
                ("AUTH x", none),
                ("AUTH default x", "+OK"),
                ("AUTH nosuch x", WRONGPASS),
                ("AUTH", "-ERR wrong number of arguments for 'auth' command"),
                ("AUTH a b c", "-ERR syntax error"),
                ("PING", "+PONG"),
            ],
        );
    });
}

/// With a password: what may be said before it, what lets in, and what does not.
fn auth_with_a_password(server: Server) {
    server.run("secret", |connect| {
        hold(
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
        hold(
            &mut connect(),
            &[
                ("HELLO 3 AUTH default secret SETNAME me", HELLO_3),
                ("CLIENT GETNAME", "me"),
                ("HELLO", HELLO_3),
            ],
        );
        let half =
            [("HELLO 3 AUTH default secret WHAT", "-ERR Syntax error in HELLO option 'WHAT'")];
        let mut client = connect();
        hold(&mut client, &half);
        hold(&mut client, &[("PING", NOAUTH), ("HELLO", HELLO_NOAUTH)]);
        hold(&mut connect(), &[("QUIT", "+OK")]);
    });
}

/// Names and ids of connections.
fn client_names(server: Server) {
    server.run("", |connect| {
        let (mut one, mut other) = (connect(), connect());
        let id = |client: &mut Client| match client.call(&["CLIENT", "ID"]) {
            Ok(Reply::Int(id)) => id,
            reply => panic!("CLIENT ID answered {reply:?}"),
        };
        assert!(id(&mut one) < id(&mut other), "ids rise");
        assert_eq!(id(&mut one), id(&mut one));
        hold(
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

/// CLIENT INFO and LIST: the fields that clients read, of the right connections.
fn client_info_and_list(server: Server) {
    server.run("", |connect| {
        let (mut one, mut other) = (connect(), connect());
        hold(&mut other, &[("CLIENT SETNAME other", "+OK"), ("SELECT 3", "+OK"), ("MULTI", "+OK")]);
        hold(&mut other, &[("GET a", "+QUEUED")]);
        hold(&mut one, &[("CLIENT SETNAME one", "+OK"), ("HELLO 3", HELLO_3)]);
        let mut lines = |argv: &[&str]| match one.call(argv) {
            Ok(Reply::Verbatim(text)) => String::from_utf8_lossy(&text).into_owned(),
            reply => panic!("{argv:?} answered {reply:?}"),
        };
        let has = |line: &str, fields: &[&str]| {
            for field in fields {
                assert!(
                    line.trim_end().split(' ').any(|own| own == *field),
                    "{field} is not in {line}"
                );
            }
        };
        let info = lines(&["CLIENT", "INFO"]);
        assert!(info.ends_with('\n') && info.lines().count() == 1, "{info}");
        has(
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
        let line = list.lines().find(|line| line.contains("name=other")).expect("it is connected");
        has(
            line,
            &["db=3", "flags=x", "multi=1", "resp=2", "cmd=get", "sub=0", "psub=0", "redir=-1"],
        );
        has(line, &["idle=0", "qbuf=0", "obl=0", "oll=0", "omem=0", "events=r"]);
        for name in ["qbuf-free", "argv-mem", "multi-mem", "tot-mem"] {
            let value = line.split(' ').find_map(|own| own.strip_prefix(name)?.strip_prefix('='));
            let value = value.and_then(|value| value.parse::<u64>().ok());
            let is_empty = ["qbuf-free", "argv-mem"].contains(&name);
            assert!(value.is_some_and(|value| is_empty || value > 0), "{name} in {line}");
        }
        let id = line
            .split(' ')
            .next()
            .expect("split answers one")
            .strip_prefix("id=")
            .expect("it comes first");
        assert_eq!(lines(&["CLIENT", "LIST", "ID", id]).lines().count(), 1);
        assert!(lines(&["CLIENT", "LIST", "ID", id]).contains("name=other"));
        assert_eq!(lines(&["CLIENT", "LIST", "ID", "999999"]), "");
        assert_eq!(
            lines(&["CLIENT", "LIST", "TYPE", "NORMAL"]).lines().count(),
            list.lines().count()
        );
        assert_eq!(lines(&["CLIENT", "LIST", "TYPE", "pubsub"]), "");
        hold(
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

/// CLIENT NO-EVICT is taken, and has nothing to do here.
fn client_no_evict(server: Server) {
    server.run("", |connect| {
        hold(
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

/// CLIENT NO-TOUCH is of Redis 7.2, as CLIENT SETINFO.
#[test]
fn client_no_touch() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    hold(
        &mut node.client(),
        &[
            ("CLIENT NO-TOUCH ON", "+OK"),
            ("CLIENT NO-TOUCH off", "+OK"),
            ("CLIENT NO-TOUCH maybe", "-ERR syntax error"),
            ("CLIENT NO-TOUCH", "-ERR wrong number of arguments for 'client|no-touch' command"),
        ],
    );
}

/// CLIENT SETINFO is of Redis 7.2, so that no 7.0.15 can judge it; redis-py 5 says it first thing.
#[test]
fn client_setinfo() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let bad = "-ERR lib-name and lib-ver cannot contain spaces, newlines or special characters.";
    hold(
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
    let info = show(&client.call(&["CLIENT", "INFO"]).expect("the connection holds"));
    assert!(info.contains(" lib-name=redis-py lib-ver=5.0.1"), "{info}");
}

/// CLIENT REPLY: what is answered and what is not, byte by byte. What a subscriber is told is no answer, and RESET speaks again.
fn client_reply(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let said = "CLIENT REPLY SKIP|PING a|PING b|CLIENT REPLY OFF|PING c|SUBSCRIBE z|CLIENT REPLY SKIP|UNSUBSCRIBE z|SET k v|GET k|\
                    NOSUCH|CLIENT REPLY ON|GET k|CLIENT REPLY SKIP|CLIENT REPLY ON|CLIENT REPLY SKIP|CLIENT REPLY SKIP|PING d|PING e|\
                    CLIENT REPLY OFF|MULTI|INCR n|EXEC|RESET|GET n|CLIENT REPLY SKIP|HELLO 3|GET none|CLIENT REPLY foo|CLIENT REPLY";
        client.send_raw((said.replace('|', "\r\n") + "\r\n").as_bytes()).expect("it holds");
        let heard = "$1|b|*3|$9|subscribe|$1|z|:1|*3|$11|unsubscribe|$1|z|:0|+OK|$1|v|+OK|$1|e|+RESET|$1|1|_|-ERR syntax error|\
                     -ERR wrong number of arguments for 'client|reply' command|";
        let heard = heard.replace('|', "\r\n").replace("client\r\nreply", "client|reply");
        let bytes = client.receive_raw(heard.len()).expect("the connection holds");
        assert_eq!(String::from_utf8_lossy(&bytes), heard);
    });
}

/// What CLIENT KILL and PAUSE, WAIT and SAVE refuse, and what a server alone answers to WAIT.
fn refusals_about_clients_and_disks(server: Server) {
    server.run("", |connect| {
        let bad_id = "-ERR client-id should be greater than 0";
        let bad_timeout = "-ERR timeout is not an integer or out of range";
        hold(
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
                ("WAIT x 0", NO_INTEGER),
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

/// RESET makes a connection new: database, name, protocol and transaction are gone.
fn reset(server: Server) {
    server.run("", |connect| {
        hold(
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

/// Commands of the connection inside transactions, and databases that there are not.
fn transactions_and_databases(server: Server) {
    server.run("", |connect| {
        let range = "-ERR value is out of range, value must between -2147483648 and 2147483647";
        hold(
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
                ("SELECT x", NO_INTEGER),
                ("SELECT \"\"", NO_INTEGER),
                ("SELECT 01", NO_INTEGER),
                ("SELECT 99999999999999999999", NO_INTEGER),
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

/// COMMAND tells about commands in Redis's shapes.
fn command(server: Server) {
    server.run("", |connect| {
        hold(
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

/// COMMAND DOCS tells of a container's subcommands, by their whole names: redis-cli hints by it.
fn subcommands_are_documented(server: Server) {
    server.run("", |connect| {
        let docs = connect().call(&["COMMAND", "DOCS", "object"]).expect("the connection holds");
        let Reply::Array(docs) = docs else { panic!("it answers an array: {docs:?}") };
        let Some(Reply::Array(about)) = docs.get(1) else { panic!("it knows OBJECT: {docs:?}") };
        let at = about.iter().position(|field| *field == Reply::bulk(b"subcommands"));
        let found = at.and_then(|at| about.get(at + 1));
        let Some(Reply::Array(subcommands)) = found else { panic!("there are some: {about:?}") };
        assert!(subcommands.contains(&Reply::bulk(b"object|encoding")), "{subcommands:?}");
    });
}

/// COMMAND COUNT tells how many COMMAND describes.
fn command_count(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let mut ask = |line: &[&str]| client.call(line).expect("the connection holds");
        let Reply::Array(entries) = ask(&["COMMAND"]) else { panic!("COMMAND answers an array") };
        assert!(entries.len() > 100, "{}", entries.len());
        assert_eq!(ask(&["COMMAND", "COUNT"]), Reply::Int(entries.len() as i64));
    });
}

/// COMMAND INFO: arity, flags, key positions and ACL categories, of the commands where nothing is meant to differ.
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
            let reply = client.call(&["COMMAND", "INFO", name]).expect("the connection holds");
            let Reply::Array(entries) = &reply else { panic!("{name}: {reply:?}") };
            let [Reply::Array(entry)] = &entries[..] else { panic!("{name}: {reply:?}") };
            let words = |at: usize| match &entry[at] {
                Reply::Array(words) => {
                    let mut words: Vec<String> = words.iter().map(show).collect();
                    words.sort();
                    words.join(" ").replace('+', "")
                }
                other => show(other),
            };
            assert_eq!((1..7).map(words).collect::<Vec<_>>().join(" "), expected, "{name}");
            assert_eq!(words(0), name.to_lowercase());
        }
    });
}

/// COMMAND INFO: where keys are, for clients that find a command's node by them, also those of subcommands.
fn command_info_of_keys(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let mut entry = |name: &str| -> Vec<Reply<'static>> {
            let reply = client.call(&["COMMAND", "INFO", name]).expect("the connection holds");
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
        let Some(Reply::Array(inside)) = object.get(9) else { panic!("{object:?}") };
        let mut inside: Vec<String> = inside.iter().map(show).collect();
        inside.sort();
        assert!(inside[0].starts_with("[object|encoding :3 [+readonly] :2 :2 :1 "), "{inside:?}");
        assert_eq!(inside.len(), 5);
    });
}

/// COMMAND LIST, whole and by its filters; subcommands are in it.
fn command_list(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let mut listed = |line: &str| {
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            match client.call(&words).expect("the connection holds") {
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

/// Commands of Redis that are not here say so in the words of Redis for what it has not.
#[test]
fn absent_commands() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    hold(
        &mut node.client(),
        &[
            ("MIGRATE f 0", "-ERR unknown command 'MIGRATE', with args beginning with: 'f' '0' "),
            ("MODULE LIST", "[]"),
            ("MODULE LOAD x", "-ERR unknown subcommand 'LOAD'. Try MODULE HELP."),
        ],
    );
}

/// Containers that Redis does not have, or not alone, tell about themselves; and counters begin anew.
#[test]
fn help_and_counters() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    hold(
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
        ],
    );
}

/// A command of the gateway that no test of this folder says to a node does not land, as none of the core does without a script.
#[test]
fn every_own_command_is_talked_to() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node");
    let files = fs::read_dir(folder).expect("it is part of the repository");
    let texts = files.map(|file| fs::read_to_string(file.expect("it is listed").path()));
    let texts: String = texts.map(|text| text.expect("it is text")).collect();
    let texts = (texts.replace("\", \"", " ") + &texts).to_ascii_uppercase();
    let is_said = |name: &str| {
        let words = format!("\"{}", name.replace('|', " "));
        texts.match_indices(&words).any(|(at, _)| {
            let next = texts.as_bytes().get(at + words.len());
            next.is_some_and(|byte| b" \"|".contains(byte))
        })
    };
    let specs = FAMILIES.iter().flat_map(|family| family.commands);
    let missing: Vec<&str> = specs.map(|spec| spec.name).filter(|name| !is_said(name)).collect();
    assert!(missing.is_empty(), "commands that no conversation has: {missing:?}");
}

test_on_node_and_redis!(
    hello,
    protocols_have_their_nulls,
    auth_without_a_password,
    auth_with_a_password,
    client_names,
    client_info_and_list,
    client_no_evict,
    client_reply,
    refusals_about_clients_and_disks,
    reset,
    transactions_and_databases,
    command,
    subcommands_are_documented,
    command_count,
    command_info,
    command_info_of_keys,
    command_list,
);
