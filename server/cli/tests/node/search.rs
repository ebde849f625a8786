//! The parts of search that a node keeps outside the state machine: cursors, and searches in steps.

use crate::harness::{Client, Node, TempDir, next_reply, query, wait_for};

#[test]
fn cursor_ends_after_its_rows_when_it_is_deleted_and_when_it_is_idle() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let mut call = |line: &str| query(&mut client, line);
    for line in ["FT.CREATE i SCHEMA n NUMERIC", "HSET a n 1", "HSET b n 2"] {
        call(line);
    }
    let [read, deleted, idle] = [300_000, 300_000, 1].map(|idle| {
        let reply = call(&format!("FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1 MAXIDLE {idle}"));
        reply.strip_prefix("[[2 [n 1]] ").expect("one row").trim_end_matches(']').to_owned()
    });
    assert_eq!(call(&format!("FT.CURSOR READ i {read}")), format!("[[2 [n 2]] {read}]"));
    assert_eq!(call(&format!("FT.CURSOR READ i {read}")), "[[2] 0]");
    assert_eq!(call(&format!("FT.CURSOR DEL i {deleted}")), "OK");
    for id in [read, deleted, idle] {
        // The invalid option keeps an open cursor from being used.
        let line = format!("FT.CURSOR READ i {id} INVALID");
        wait_for("the cursor is closed", || call(&line).contains("Cursor not found").then_some(()));
    }
    assert!(call("FT.CURSOR HELP").contains("READ index cursor"));
}

#[test]
fn search_of_a_closed_connection_ends_only_if_it_delays_others() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    query(&mut node.client(), "FT.CREATE i SCHEMA n NUMERIC");
    query(&mut node.client(), "EVAL for\ti=1,2000\tdo\tredis.call('HSET',i,'n',i)end 0");
    let send = |steps: usize| {
        let steps = "APPLY @n+1+1+1+1+1+1+1+1 AS m ".repeat(steps);
        let (line, mut client) =
            (format!("FT.AGGREGATE i * {steps}GROUPBY 0 REDUCE MAX 1 @m AS m"), node.client());
        client.send(&line.split(' ').collect::<Vec<_>>()).expect("the node is ready");
        client
    };
    let reply_after_closing = |mut client: Client| {
        client.shutdown_write().expect("the connection is open");
        next_reply(&mut client)
    };
    assert_eq!(reply_after_closing(send(100)), "[1 [m 2008]]");
    let _others = [1000; 3].map(send);
    assert!(reply_after_closing(send(500)).contains("the search was stopped"));
}

#[test]
fn missing_index_has_the_error_that_the_library_expects() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    for (library, error) in [("valkey-py", "-Index not found"), ("redis-py", "-Unknown index name")]
    {
        assert_eq!(query(&mut client, &format!("CLIENT SETINFO LIB-NAME {library}")), "OK");
        assert_eq!(query(&mut client, "FT.INFO i"), error);
        assert_eq!(query(&mut client, "FT.DROPINDEX i"), "-Unknown index name");
    }
}
