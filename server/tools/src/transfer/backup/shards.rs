//! The backup of a sharded cluster: a folder with one RDB file for each shard that has slots.
//!
//! The shards are read one after another. A slot that moves meanwhile can be in two files or in none,
//! so the backup counts only if each slot is in exactly one.

use std::error::Error;
use std::path::Path;

use steadfast_ops::import::report::counted;
use steadfast_server::redis_format::check_coverage;

use super::folder::Folder;
use super::write_file;
use crate::client::args::NodeArgs;
use crate::progress::print_result;
use crate::redis_cli::{Download, is_stream};
use crate::transfer::slots::shard_nodes;

/// Backs up all shards of the cluster of `node` to the new folder `path`.
pub(super) fn back_up(node: &NodeArgs, path: &Path) -> Result<(), Box<dyn Error>> {
    if !path.is_dir() && (is_stream(path) || path.exists()) {
        return Err(format!(
            "the backup of a sharded cluster is a folder, which {} cannot be. No backup was made. \
             Name a new folder, or add --one-shard to write only this node's shard",
            path.display()
        )
        .into());
    }
    let nodes = shard_nodes(node)
        .map_err(|error| format!("cannot list the shards: {error}. No backup was made"))?;
    let folder = Folder::open(path)?;
    folder.begin_shards()?;
    // If the files cannot be deleted, they stay marked as incomplete.
    let (keys, bytes) = write_all(&nodes, path).inspect_err(|_| drop(folder.delete_shards()))?;
    folder.end_shards()?;
    let (keys, shards) = (counted(keys, "key"), counted(nodes.len() as u64, "shard"));
    print_result(format!("wrote {keys} of {shards} to {}, {bytes} bytes", path.display()));
    for node in &nodes {
        let _ = Download::report_stored(node); // the backup is good even if the node has stopped
    }
    Ok(())
}

/// Returns the numbers of keys and bytes.
fn write_all(nodes: &[NodeArgs], path: &Path) -> Result<(u64, u64), Box<dyn Error>> {
    let (mut slots, mut total) = (Vec::new(), (0, 0));
    for node in nodes {
        let mut download = Download::connect(node)?;
        let name = download.shard_name(node)?.ok_or("a listed node is not part of a shard")?;
        let written = write_file(download, node, &path.join(format!("{name}.rdb")), true);
        let (summary, bytes) = written.map_err(|error| format!("shard {name}: {error}"))?;
        total = (total.0 + summary.keys, total.1 + bytes);
        slots.extend(summary.shard.map(|shard| shard.slots));
    }
    check_coverage(&slots).map_err(|error| {
        format!(
            "in the data of the shards, {error}. No backup was made. Try again when `steadfast shard \
             status` shows healthy shards and no move"
        )
    })?;
    Ok(total)
}
