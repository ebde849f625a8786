//! Shards that are copied, lost and replaced.

use std::fs;

use steadfast_core::shard::Layout;

use crate::harness::{Node, TempDir, copy_dir, free_port, query, wait_for, wait_for_log};
use crate::shard_tools::{check, create, run, start_shard, start_shard_with};
use crate::shards::{SECRET, Shards, inspect_shards};

/// Returns the command line that replaces these shards.
fn replace(shards: &[(&str, &Node)], flags: &str) -> String {
    create(shards).replace("create", "replace") + flags
}

fn ask(node: &Node, line: &str) -> String {
    query(&mut node.client(), line)
}

fn wait_for_reply(node: &Node, line: &str, start: &str) {
    wait_for(start, || ask(node, line).starts_with(start).then_some(()));
}

/// The redirect for the key `foo`, which belongs to shard `b`.
fn moved_to(node: &Node) -> String {
    format!("-MOVED 12182 127.0.0.1:{}", node.port)
}

fn token(node: &Node, key: &str) -> u64 {
    assert_eq!(ask(node, &format!("SET {key} holder")), "OK");
    ask(node, &format!("FENCE {key} holder")).parse().expect("the key has a token")
}

fn path_of(shards: &Shards) -> String {
    shards.dir.path().display().to_string()
}

fn copy_node_dir(shards: &Shards, from: &str, to: &str) {
    copy_dir(&shards.dir.path().join(from), &shards.dir.path().join(to));
}

/// Recovers a running or stopped node's current state into the directory `to`.
fn recover(shards: &Shards, from: &str, to: &str) {
    let dir = path_of(shards);
    check(None, &format!("archive --dir {dir}/{from} --to {dir}/{to}.archive --once"), 0, "");
    let line = format!("recover --dir {dir}/{to}.archive --output {dir}/{to} --accept-loss");
    check(None, &line, 0, "shard replace");
}

#[test]
fn recovered_shard_serves_only_once_it_has_replaced_the_old_group() {
    let mut shards = Shards::start(2, 1, &[]);
    assert_eq!(query(&mut shards.client(1), "SET foo kept"), "OK");
    recover(&shards, "b1", "new");
    let new = start_shard_with(&shards, "b", "new", &["--maxmemory-policy", "allkeys-lfu"]);
    let [a, mut old] = [0, 1].map(|shard| shards.nodes[shard].remove(0));
    assert!(ask(&new, "GET foo").starts_with("-CLUSTERDOWN this group was recovered"));
    assert_eq!(ask(&new, "CLUSTER SLOTS"), "[]");
    check(None, &create(&[("a", &a), ("b", &new)]), 1, "shard replace");
    check(Some(&a), &replace(&[("b", &new)], " --confirm-stopped"), 1, "shard b is still running");
    assert_eq!(ask(&a, "GET foo"), moved_to(&old));
    assert!(!ask(&a, "CONFIG GET maxmemory-policy").contains("lfu"));

    let last_token = token(&old, "foo");
    old.kill();
    wait_for("shard b is reported", || (run(Some(&a), "shard status").0 == 2).then_some(()));
    check(Some(&a), &replace(&[("b", &new)], ""), 1, "add --confirm-stopped");
    for _ in 0..2 {
        check(Some(&a), &replace(&[("b", &new)], " --confirm-stopped"), 0, "refuses the old ones");
    }
    assert_eq!([ask(&a, "GET foo"), ask(&new, "GET foo")], [&*moved_to(&new), "kept"]);
    assert!(token(&new, "foo") > last_token);
    assert!([&a, &new].iter().all(|it| !ask(it, "CONFIG GET maxmemory-policy").contains("lfu")));

    old.restart();
    wait_for_reply(&old, "GET foo", "-CLUSTERDOWN this group was replaced");
    assert_eq!(ask(&a, "GET foo"), moved_to(&new));
    check(Some(&a), "shard status", 0, "health: healthy");
}

#[test]
fn recovery_of_a_replaced_group_needs_accept_loss() {
    let mut shards = Shards::start(2, 1, &[]);
    let [mut second, third] = ["second", "third"].map(|dir| {
        recover(&shards, "b1", dir);
        start_shard(&shards, "b", dir)
    });
    shards.nodes[1][0].kill();
    let a = &shards.nodes[0][0];
    check(Some(a), &replace(&[("b", &second)], " --confirm-stopped"), 0, "");
    assert_eq!(ask(&second, "SET foo later"), "OK");
    second.kill();
    wait_for("shard b is reported", || (run(Some(a), "shard status").0 == 2).then_some(()));
    check(Some(a), &replace(&[("b", &third)], " --confirm-stopped"), 1, "add --accept-loss");
    check(Some(a), &replace(&[("b", &third)], " --confirm-stopped --accept-loss"), 0, "");
}

#[test]
fn drill_with_all_shards_is_a_deployment_of_its_own() {
    let shards = Shards::start(2, 1, &[]);
    let (a, b) = (&shards.nodes[0][0], &shards.nodes[1][0]);
    assert_eq!(ask(b, "SET foo backup"), "OK");
    let [drill_a, drill_b] = ["a", "b"].map(|name| {
        recover(&shards, &format!("{name}1"), &format!("drill-{name}"));
        start_shard(&shards, name, &format!("drill-{name}"))
    });
    assert_eq!(ask(b, "SET foo production"), "OK");
    check(None, &replace(&[("a", a), ("b", &drill_b)], ""), 1, "shard b is still running");
    let only_b = replace(&[("b", &drill_b)], " --confirm-stopped");
    check(Some(&drill_a), &only_b, 1, "name all of them");
    check(Some(&drill_a), "shard remove b --accept-loss", 1, "shard b is still running");
    for _ in 0..2 {
        check(Some(a), &replace(&[("a", &drill_a), ("b", &drill_b)], ""), 0, "a new deployment");
    }
    assert_eq!(
        [ask(&drill_b, "GET foo"), ask(&drill_a, "GET foo")],
        ["backup", &moved_to(&drill_b)]
    );
    check(Some(a), &only_b, 1, "name no other shard");
    assert_eq!(ask(&drill_b, "ACL SETUSER tester"), "OK");
    assert_eq!([ask(b, "GET foo"), ask(a, "GET foo")], ["production", &moved_to(b)]);
    assert_eq!(ask(a, "ACL USERS"), "[default]");
    check(Some(a), "shard status", 0, "health: healthy");
}

#[test]
fn plain_copy_changes_neither_addresses_nor_settings() {
    let mut shards = Shards::start(2, 1, &[]);
    for (shard, name) in ["a", "b"].into_iter().enumerate() {
        let (dir, log) = (format!("copy-{name}"), format!("{}/{name}.log", path_of(&shards)));
        copy_node_dir(&shards, &format!("{name}1"), &dir);
        let flags = ["--maxmemory-policy", "allkeys-lfu", "--logfile", &log, "--adopt-copy"];
        let _copy = start_shard_with(&shards, name, &dir, &flags);
        wait_for_log(&log, "this node may be a copy");
        let (own, other) = (&shards.nodes[shard][0], &shards.nodes[1 - shard][0]);
        let redirect = ask(other, &format!("GET {}", shards.key(shard, "k")));
        assert!(redirect.ends_with(&format!(":{}", own.port)), "{redirect}");
        assert!(!ask(other, "CONFIG GET maxmemory-policy").contains("lfu"));
    }
    // The same directory at a new address needs the operator's word.
    shards.nodes[1][0].kill();
    let (a, moved) = (&shards.nodes[0][0], start_shard(&shards, "b", "b1"));
    check(Some(a), &replace(&[("b", &moved)], " --confirm-stopped"), 0, "");
    assert_eq!([ask(a, "GET foo"), ask(&moved, "SET foo 1")], [&*moved_to(&moved), "OK"]);
}

#[test]
fn shard_learns_from_a_third_one_that_all_members_of_another_were_replaced() {
    let dir = TempDir::new();
    let file = dir.path().join("secret").display().to_string();
    fs::write(&file, "the secret of this one cluster").expect("write file");
    let mut shards = Shards::start(3, 1, &["--cluster-secret-file", &file]);
    let [a, b, mut c] = [0, 1, 2].map(|shard| shards.nodes[shard].remove(0));
    c.kill();
    let (member, port) = (format!("2=127.0.0.1:{}", free_port()), free_port().to_string());
    let own = ["--shard", "b", "--node-id", "2", "--cluster", &member, "--cluster-port", &port];
    let flags = [&own[..], &["--join", "--cluster-secret-file", &file]].concat();
    let secret = vec![("STEADFAST_SHARD_SECRET", SECRET.into())];
    let new = Node::start_with_env(secret, &shards.dir.path().join("b2"), &flags);
    check(Some(&b), &format!("cluster replace 1 {member}"), 0, "");
    drop(b);
    c.restart();
    wait_for_reply(&c, "GET c", &format!("-MOVED 7365 127.0.0.1:{}", new.port));
    wait_for("all shards are linked", || (run(Some(&a), "shard status").0 == 0).then_some(()));
}

#[test]
fn added_shard_finds_a_first_shard_that_has_moved() {
    let mut shards = Shards::start(1, 1, &[]);
    shards.nodes[0][0].kill();
    let [a, b] = [("a", "a1"), ("b", "b1")].map(|(name, dir)| start_shard(&shards, name, dir));
    let has_address = || {
        let reply = inspect_shards(&mut a.client());
        let layout = Layout::decode(&reply.encoded_layout?)?;
        (layout.shards()[0].nodes == reply.encoded_nodes).then_some(())
    };
    wait_for("the shard has recorded its address", has_address);
    drop(b.client());
    check(Some(&a), &format!("shard add b=127.0.0.1:{}", b.port), 0, "has joined");
}

#[test]
fn lost_shard_is_given_up_and_its_backup_is_loaded() {
    let mut shards = Shards::start(3, 1, &[]);
    let ([a, b, mut c], dir) = ([0, 1, 2].map(|it| shards.nodes[it].remove(0)), path_of(&shards));
    assert_eq!(ask(&c, "FENCEFLOOR 4000000000000000"), "OK");
    let last_token = token(&c, "foo");
    wait_for("shard a follows", || (token(&a, "bar") > last_token / 2).then_some(()));
    check(Some(&a), &format!("backup {dir}/backup"), 0, "");
    check(Some(&a), "shard remove c --accept-loss", 1, "shard c is still running");
    c.kill();
    for reply in [ask(&b, "CLUSTER DROPSHARD c"), ask(&a, "CLUSTER DROPSHARD a")] {
        assert!(reply.contains("only the configuration shard"), "{reply}");
    }
    check(Some(&b), "shard remove c --timeout 1", 1, "give up its keys with --accept-loss");
    check(Some(&b), "shard remove c --accept-loss --dry-run", 0, "slots 10922-16383 are lost");
    for _ in 0..2 {
        check(Some(&b), "shard remove c --accept-loss", 0, "shard a owns slots 0-5460,10922-16383");
    }
    assert!(token(&a, "{foo}lock") > last_token);
    check(Some(&a), &format!("import {dir}/backup/c.rdb --keep"), 0, "");
    assert_eq!([ask(&a, "GET foo"), ask(&b, "ACL SETUSER ann")], ["holder", "OK"]);
    c.restart();
    wait_for_reply(&c, "GET foo", "-CLUSTERDOWN this group was replaced or given up");
    check(Some(&a), "shard status", 0, "health: healthy");
}

#[test]
fn first_shard_without_any_copy_is_replaced_by_an_empty_group() {
    let mut shards = Shards::start(2, 1, &[]);
    let [mut old, b] = [0, 1].map(|shard| shards.nodes[shard].remove(0));
    assert_eq!(ask(&old, "ACL SETUSER ann"), "OK");
    let last_token = token(&old, "bar");
    old.kill();
    check(Some(&b), "shard remove a --accept-loss", 1, "is the configuration shard");
    let new = start_shard(&shards, "a", "empty");
    check(None, &create(&[("a", &new), ("b", &b)]), 1, "is not the Raft group");
    check(Some(&b), &replace(&[("a", &new)], " --confirm-stopped"), 1, "add --accept-loss");
    check(Some(&b), &replace(&[("a", &new)], " --confirm-stopped --accept-loss"), 0, "");
    assert!(token(&new, "bar") > last_token);
    old.restart();
    wait_for_reply(&old, "GET bar", "-CLUSTERDOWN");
    check(Some(&b), &replace(&[("a", &old)], " --confirm-stopped"), 1, "add --accept-loss");
    assert_eq!([ask(&b, "ACL SETUSER bob"), ask(&new, "ACL USERS")], ["OK", "[ann bob default]"]);
}

#[test]
fn one_command_recovers_all_shards_or_none() {
    let (mut shards, mut others) = (Shards::start(2, 3, &[]), Shards::start(2, 1, &[]));
    assert_eq!(query(&mut shards.client(0), "SET bar first"), "OK");
    assert_eq!(query(&mut shards.client(1), "SET foo second"), "OK");
    shards.nodes.iter_mut().chain(&mut others.nodes).flatten().for_each(Node::kill);
    let [dir, other] = [&shards, &others].map(path_of);
    let recover = |rest: &str, code, expected| {
        let line = format!("recover --output {dir}/new --dir {dir}/a1 {rest} --dir {dir}/a2");
        check(None, &line, code, expected);
    };
    // A failure must remove the directory of shard a, or the next attempt would be refused.
    recover(&format!("--dir {dir}/b1"), 1, "may be lost: in shard b, ");
    recover(&format!("--dir {other}/b1"), 1, "not shards of one deployment");
    recover(&format!("--dir {dir}/b1 --to 5"), 1, "entries of one log");
    recover(&format!("--dir {dir}/b1 --dir {dir}/b3"), 0, "new/b --shard b");
    let line = format!("recover --output {dir}/twice --dir {dir}/a1 --dir {dir}/new/a");
    check(None, &line, 1, "both hold shard a");

    let (a, b) = (start_shard(&shards, "a", "new/a"), start_shard(&shards, "b", "new/b"));
    check(None, &replace(&[("a", &a)], " --confirm-stopped"), 1, "name all of them: a, b");
    check(None, &replace(&[("a", &a), ("b", &b)], ""), 0, "a new deployment");
    assert_eq!([ask(&a, "GET bar"), ask(&b, "GET foo")], ["first", "second"]);
}

/// Returns a deployment whose shard `a` was archived to `old` and copied to `copy` while it was the
/// only one and had the user `revoked`. Since then, `foo` has moved to shard `b`, and `a` has stopped.
fn grown_deployment() -> (Shards, [Node; 2]) {
    let mut shards = Shards::start(1, 1, &[]);
    let (mut a, dir) = (shards.nodes[0].remove(0), path_of(&shards));
    assert_eq!([ask(&a, "SET foo old"), ask(&a, "ACL SETUSER revoked")], ["OK"; 2]);
    check(None, &format!("archive --dir {dir}/a1 --to {dir}/old --once"), 0, "");
    copy_node_dir(&shards, "a1", "copy");
    let b = start_shard(&shards, "b", "b1");
    drop(b.client());
    check(Some(&a), &format!("shard add b=127.0.0.1:{}", b.port), 0, "has joined");
    check(None, &format!("archive --dir {dir}/b1 --to {dir}/old-b --once"), 0, "");
    let library = "#!lua name=late\nredis.register_function('f', function() end)";
    a.client().call(&["FUNCTION", "LOAD", library]).expect("a reply"); // the move must copy it
    check(Some(&a), "shard move 12182 --to b", 0, "");
    assert_eq!([ask(&b, "SET foo new"), ask(&a, "ACL DELUSER revoked")], ["OK", "1"]);
    a.kill();
    (shards, [a, b])
}

#[test]
fn recovered_first_shard_learns_of_a_shard_that_it_has_forgotten() {
    let (shards, [mut a, b]) = grown_deployment();
    let dir = path_of(&shards);
    let both = format!("recover --output {dir}/new --dir {dir}/a1 --dir {dir}/old-b");
    check(None, &both, 1, "received the slots 12182");
    fs::remove_dir_all(format!("{dir}/a1")).expect("remove the directory");
    check(None, &format!("recover --dir {dir}/old --output {dir}/a1 --accept-loss"), 0, "");
    a.restart_once_with(&["--maxmemory-policy", "allkeys-lfu"]);
    for line in ["GET foo", "ACL SETUSER late"] {
        assert!(ask(&a, line).starts_with("-CLUSTERDOWN"), "{line}");
    }
    for line in [format!("backup {dir}/backup"), "shard rebalance".to_owned()] {
        check(Some(&a), &line, 1, "shard replace");
    }
    let line = replace(&[("a", &a)], " --confirm-stopped");
    check(Some(&a), &line, 1, "name all of them: a, b");
    check(Some(&b), &line, 0, "shard b owns slots 12182");
    assert_eq!([ask(&a, "GET foo"), ask(&b, "GET foo")], [&*moved_to(&b), "new"]);
    for node in [&a, &b] {
        assert!(!ask(node, "CONFIG GET maxmemory-policy").contains("lfu"));
        assert_eq!(ask(node, "ACL USERS"), "[default]");
    }
}

#[test]
fn first_shard_from_an_old_copy_yields_to_a_later_shard() {
    let (shards, [mut a, b]) = grown_deployment();
    let [dir, copy] = ["a1", "copy"].map(|name| shards.dir.path().join(name));
    fs::remove_dir_all(&dir).and_then(|()| fs::rename(copy, &dir)).expect("replace the directory");
    a.restart_once_with(&["--adopt-copy"]);
    wait_for_reply(&a, "GET foo", &moved_to(&b));
    wait_for_reply(&a, "ACL USERS", "[default]");
}

#[test]
fn old_copy_serves_no_key_while_the_other_shard_is_silent() {
    let mut shards = Shards::start(2, 1, &[]);
    let [a, mut b] = [0, 1].map(|shard| shards.nodes[shard].remove(0));
    copy_node_dir(&shards, "b1", "copy");
    check(Some(&a), "shard move 12182 --to a", 0, "");
    assert_eq!(ask(&a, "SET foo first NX"), "OK");
    b.kill();
    a.pause();
    let [dir, copy] = ["b1", "copy"].map(|name| shards.dir.path().join(name));
    fs::remove_dir_all(&dir).and_then(|()| fs::rename(copy, &dir)).expect("replace the directory");
    b.restart_once_with(&["--adopt-copy"]);
    assert!(ask(&b, "SET foo second NX").starts_with("-CLUSTERDOWN this node runs from a copy"));
    b.kill_and_restart_with(&[]);
    assert!(ask(&b, "GET foo").starts_with("-CLUSTERDOWN this node runs from a copy"));
    a.signal("CONT");
    wait_for_reply(&b, "SET foo second NX", &moved_to(&a));
    // The redirection begins with the repair, before the slots are confirmed.
    wait_for_reply(&b, "SET a own", "OK");
    b.kill_and_restart_with(&[]);
    assert_eq!(ask(&b, "GET foo"), moved_to(&a));
}

#[test]
fn old_copy_continues_above_the_tokens_of_the_original() {
    let mut shards = Shards::start(2, 1, &[]);
    let mut b = shards.nodes[1].remove(0);
    copy_node_dir(&shards, "b1", "copy");
    assert_eq!(ask(&b, &format!("FENCEFLOOR {}", token(&b, "foo") + (1 << 30))), "OK");
    let last = token(&b, "foo");
    b.kill();
    let [dir, copy] = ["b1", "copy"].map(|name| shards.dir.path().join(name));
    fs::remove_dir_all(&dir).and_then(|()| fs::rename(copy, &dir)).expect("replace the directory");
    b.restart_once_with(&["--adopt-copy"]);
    wait_for_reply(&b, "EXISTS foo", "0");
    assert!(token(&b, "foo") > last);
}

#[test]
fn copy_of_the_only_shard_serves_once_the_operator_has_confirmed_it() {
    let mut shards = Shards::start(1, 1, &[]);
    let mut a = shards.nodes[0].remove(0);
    assert_eq!(ask(&a, "SET foo kept"), "OK");
    a.kill();
    a.restart_once_with(&["--adopt-copy"]);
    assert!(ask(&a, "GET foo").starts_with("-CLUSTERDOWN this node runs from a copy"));
    check(None, &replace(&[("a", &a)], " --confirm-stopped"), 0, "shard a owns slots 0-16383");
    wait_for_reply(&a, "GET foo", "kept");
}

#[test]
fn moved_member_of_a_shard_serves_beside_the_others() {
    let mut shards = Shards::start(1, 3, &[]);
    assert_eq!(query(&mut shards.client(0), "SET foo kept"), "OK");
    let node = &mut shards.nodes[0][2];
    node.kill();
    node.restart_once_with(&["--adopt-copy"]);
    wait_for_reply(node, "EXISTS foo", "1");
}

#[test]
fn copy_from_before_the_cluster_became_a_shard_does_not_serve() {
    let (dir, member) = (TempDir::new(), format!("1=127.0.0.1:{}", free_port()));
    let original = TempDir::new();
    assert_eq!(ask(&Node::start(original.path(), &[]), "SET foo old"), "OK");
    copy_dir(original.path(), dir.path());
    let (path, ports) = (dir.path().display(), [free_port(), free_port()]);
    fs::write(dir.path().join("secret"), SECRET).expect("write file");
    let line = format!(
        "server --dir {path} --port {} --cluster-port {} --node-id 1 --cluster {member} --shard a \
         --shard-secret-file {path}/secret",
        ports[0], ports[1]
    );
    for flag in [" --adopt-copy", ""] {
        check(None, &format!("{line}{flag}"), 1, "from before its cluster became a shard");
    }
}

#[test]
fn shard_that_has_missed_a_change_does_not_overwrite_it_with_its_flags() {
    let mut shards = Shards::start(3, 1, &[]);
    let [a, mut b] = [0, 1].map(|shard| shards.nodes[shard].remove(0));
    b.kill();
    assert_eq!(ask(&a, "CONFIG SET request-timeout 300"), "OK");
    assert!(ask(&a, "CONFIG SET maxmemory-policy allkeys-random").starts_with("-UNKNOWN"));
    b.restart_once_with(&["--maxmemory-policy", "allkeys-lfu"]);
    for node in [&b, &a] {
        wait_for_reply(node, "CONFIG GET maxmemory-policy", "[maxmemory-policy allkeys-random]");
    }
}

#[test]
fn open_shard_is_not_added_to_a_deployment_with_other_users() {
    let shards = Shards::start(1, 1, &[]);
    let (a, b) = (&shards.nodes[0][0], start_shard(&shards, "b", "b1"));
    assert_eq!(ask(&b, "ACL SETUSER guest on nopass ~* &* +@all"), "OK");
    let line = format!("shard add b=127.0.0.1:{}", b.port);
    check(Some(a), &line, 1, "the user guest of the new shard b");
    assert_eq!(ask(&b, "ACL DELUSER guest"), "1");
    check(Some(a), &line, 0, "has joined");
}

#[test]
fn only_shard_serves_after_it_is_attached() {
    let shards = Shards::start(1, 1, &[]);
    assert_eq!(query(&mut shards.client(0), "SET foo kept"), "OK");
    recover(&shards, "a1", "new");
    let a = start_shard(&shards, "a", "new");
    check(None, &replace(&[("a", &a)], ""), 0, "shard a owns slots 0-16383");
    assert_eq!(ask(&a, "GET foo"), "kept");
}
