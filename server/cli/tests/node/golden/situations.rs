//! Opens what version 0.2.0 has stored in unusual situations. `tests/golden/README.md` describes
//! each directory. The files are never recorded again.

use std::path::{Path, PathBuf};

use super::keys::{assert_keys, assert_keys_of_shards};
use super::stages::Stage;
use super::{check_replies, copy, golden_dir, recover, start};
use crate::harness::{Node, TempDir, query};
use crate::history::files_with;
use crate::shard_tools::{check, create, start_shard_with};
use crate::shards::Shards;

/// A node would otherwise delete the recorded history as soon as it starts.
const KEEP_HISTORY: [&str; 2] = ["--history-retention", "2000000000"];
/// A move adds its duration to the deadlines of its keys.
const MOVE_SECONDS_MAX: i64 = 3600;

fn release() -> PathBuf {
    golden_dir().join("0.2")
}

fn copy_of(dir: &Path) -> TempDir {
    let target = TempDir::new();
    copy(dir, target.path());
    target
}

/// Starts a single node on `dir`, and upgrades it as far as `stage`.
fn open(dir: &TempDir, stage: Stage) -> Node {
    let mut nodes = start(&[dir.path()], &KEEP_HISTORY);
    stage.reach(&release(), &mut nodes);
    nodes.remove(0)
}

fn check_single_node(name: &str) {
    let fixture = release().join(name);
    for stage in Stage::ALL {
        let dir = copy_of(&fixture.join("1"));
        let node = open(&dir, stage);
        assert_keys(&node, &fixture.join("keys.txt"));
        check_replies(&node, &fixture, "replies.txt", name);
    }
}

#[test]
fn killed_node_replays_its_log_at_the_old_level() {
    check_single_node("killed");
}

#[test]
fn full_node_refuses_the_same_writes_and_evicts_the_same_keys() {
    check_single_node("full");
}

/// One of the cancelled requests is an endless script, so a replay that runs it never ends.
#[test]
fn cancelled_requests_stay_cancelled() {
    check_single_node("cancelled");
}

/// The copies run on other ports than the layout has, so they need `shard replace`. That command
/// returns the batch in flight to its source, and the operator then repeats the move.
fn check_interrupted_move(name: &str) {
    let fixture = release().join(name);
    for stage in Stage::ALL {
        let shards = Shards { nodes: Vec::new(), dir: TempDir::new() };
        let mut nodes = ["a", "b"].map(|shard| {
            copy(&fixture.join(shard), &shards.dir.path().join(shard));
            start_shard_with(&shards, shard, shard, &["--adopt-copy"])
        });
        nodes.chunks_mut(1).for_each(|group| stage.reach(&release(), group));
        let [a, b] = &nodes;
        let replace = create(&[("a", a), ("b", b)]).replace("create", "replace");
        for line in [&format!("{replace} --confirm-stopped"), "shard move 601-5300 --to b"] {
            check(Some(a), line, 0, "");
            assert_keys_of_shards(&[a, b], &fixture.join("keys.txt"), MOVE_SECONDS_MAX);
        }
        check_replies(b, &fixture, "replies.txt", name);
    }
}

#[test]
fn move_with_a_frozen_batch_finishes_with_all_keys() {
    check_interrupted_move("frozen-move");
}

#[test]
fn move_with_a_committed_batch_finishes_with_all_keys() {
    check_interrupted_move("committed-move");
}

/// Returns the index of each earlier point of the fixture `history`, and the file with its keys.
fn earlier_points() -> [(u64, PathBuf); 3] {
    [16, 30, 49].map(|index| (index, release().join(format!("history/points/{index}.txt"))))
}

/// Undoes the flush on `node`, and then restores each earlier point from the history in `source`.
fn check_undo_and_restore(node: &Node, source: &TempDir, flags: &str) {
    let (fixture, source) = (release().join("history"), source.path().display());
    assert_keys(node, &fixture.join("keys.txt"));
    // The release that recorded the fixture dropped the old values of two counters, and did not say so.
    let (undo, mut undone) = (format!("undo --dir {source}{flags}"), fixture.join("undone.txt"));
    let scratch = TempDir::new();
    if node.info("raft_semantics_level").as_deref() == Some("1") {
        check(Some(node), &undo, 3, "not merged: `sealed`, `scores`");
    } else {
        check(Some(node), &undo, 0, "");
        let keys = std::fs::read_to_string(&undone).expect("the fixture is readable");
        let keys = keys.replace("sealed -1 string 4", "sealed -1 string 12");
        let keys = keys.replace("[a=3.4000000000000000e18]", "[a=1.3600000000000000e19]");
        undone = scratch.path().join("undone.txt");
        std::fs::write(&undone, keys).expect("the directory is writable");
    }
    assert_keys(node, &undone);
    for (index, keys) in earlier_points() {
        let line = format!("restore --dir {source}{flags} --to {index} --empty-first");
        check(Some(node), &line, 0, "");
        assert_keys(node, &keys);
    }
}

#[test]
fn history_of_a_node_restores_its_earlier_states() {
    for stage in Stage::ALL {
        let dir = copy_of(&release().join("history/1"));
        check_undo_and_restore(&open(&dir, stage), &dir, "");
    }
}

/// Until the upgrade is final, the previous release must be able to read the log.
#[test]
fn client_names_are_logged_only_after_the_upgrade() {
    for stage in [Stage::Opened, Stage::Finalized] {
        let dir = copy_of(&release().join("history/1"));
        let node = open(&dir, stage);
        let mut client = node.client();
        for line in ["CLIENT SETNAME billing-service", "SET named 1"] {
            assert_eq!(query(&mut client, line), "OK");
        }
        assert_eq!(files_with(dir.path(), "billing-service").is_empty(), stage == Stage::Opened);
    }
}

#[test]
fn archive_is_recovered_and_restores_its_earlier_states() {
    let archive = copy_of(&release().join("history/archive"));
    for stage in Stage::ALL {
        let dir = recover(archive.path());
        check_undo_and_restore(&open(&dir, stage), &archive, " --other-cluster");
    }
}

#[test]
fn archive_exports_its_earlier_states() {
    let archive = copy_of(&release().join("history/archive"));
    for (index, keys) in earlier_points() {
        let dir = TempDir::new();
        let file = dir.path().join("dump.rdb");
        let (output, source) = (file.display(), archive.path().display());
        check(None, &format!("export {output} --dir {source} --to {index}"), 0, "");
        assert_keys(&Node::start(dir.path(), &[]), &keys);
    }
}
