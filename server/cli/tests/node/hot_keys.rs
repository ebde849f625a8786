//! `HOTKEYS`, and what the report by prefix shows to a restricted user.

use crate::handshake::assert_replies;
use crate::harness::{Client, Node, TempDir, query, wait_for};

/// Reads the keys. Returns whether sampling is active, and the hottest keys with their reads.
fn hottest(client: &mut Client, keys: &[&str]) -> (bool, String) {
    keys.iter().for_each(|key| _ = query(client, &format!("GET {key}")));
    let reply = query(client, "HOTKEYS GET").replace(['[', ']'], "");
    let (fields, keys) = reply.split_once("by-reads ").expect("the reply lists keys");
    (fields.starts_with("tracking-active 1"), keys.to_owned())
}

#[test]
fn session_begins_and_ends_a_sample() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let client = &mut node.client();
    assert_eq!(hottest(client, &["a", "b", "b"]), (true, "b 2 a 1".into()));
    assert_replies(client, &[("HOTKEYS START METRICS 2 CPU NET COUNT 1", "+OK")]);
    assert_eq!(hottest(client, &["c", "c", "a"]), (true, "c 2".into()));
    assert_replies(client, &[("HOTKEYS STOP", "+OK")]);
    assert_eq!(hottest(client, &["c"]), (false, "c 2".into()));
    assert_replies(client, &[("HOTKEYS START DURATION 1", "+OK")]);
    wait_for("the session stops", || {
        (hottest(client, &[]) == (false, String::new())).then_some(())
    });
    assert_replies(
        client,
        &[("HOTKEYS RESET", "+OK"), ("HOTKEYS HELP", "[+HOTKEYS <subcommand> …")],
    );
    for options in ["COUNT 65", "COUNT", "METRICS 2 CPU", "DURATION -1", "SLOTS 1 5"] {
        let reply = query(client, &format!("HOTKEYS START {options}"));
        assert!(reply.starts_with("-ERR"), "{options}: {reply}");
    }
    assert_eq!(hottest(client, &["d"]), (true, "d 1".into()));
}

#[test]
fn user_sees_only_keys_that_it_may_read() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let client = &mut node.client();
    query(client, "MSET own:1 x own:2 x secret:1 x secret:2 x");
    hottest(client, &["secret:1", "secret:3", "own:1"]);
    assert_replies(
        client,
        &[
            (
                "ACL SETUSER app on >word %R~own:* %W~* +inspect|usage +inspect|allowed +hotkeys +get",
                "+OK",
            ),
            ("AUTH app word", "+OK"),
        ],
    );
    let usage = query(client, "INSPECT USAGE");
    assert!(usage.contains(r#""keys":2"#) && !usage.contains("secret"), "{usage}");
    assert_eq!(hottest(client, &[]).1, "own:1 1");
    assert_replies(
        client,
        &[
            ("INSPECT ALLOWED GET own:1", ":1"),
            ("INSPECT ALLOWED GET secret:1", ":0"),
            ("INSPECT ALLOWED DEL own:1", ":0"),
            ("INSPECT ALLOWED NOPE", ":0"),
        ],
    );
}
