//! One of three nodes loses durable data at a critical moment.
//!
//! In most of these scenarios, a second node has missed the latest entries and the third is about
//! to fail. Acknowledged writes would be lost if the damaged node voted as if it were intact. In
//! the remaining scenarios, either the peers detect the loss, or the damaged node becomes the
//! leader before the damage is detected.

use super::builder::{FORMED_MS, HEAL_MS, PlanBuilder, cut};
use crate::base::rng::SimRng;
use crate::plan::{CutDirection, CutFrom, Fault, FaultClass, FileClass, Plan, Target, Trigger};
use crate::ports::disk::{DiskCorruption, RestoreMode};

/// The age of the backup from which a disk is restored.
const BACKUP_AGE_MS: u64 = 1500;

/// A log segment is corrupted, and the node restarts.
pub(super) fn bit_rot(seed: u64) -> Plan {
    data_loss_plan(seed, "bit-rot", |builder, node, at, _| {
        let kind = builder.rng.pick(&[
            DiskCorruption::BitFlip,
            DiskCorruption::BadSectors,
            DiskCorruption::ZeroedSector,
        ]);
        let bit_rot = Fault::Corruption { node, kind, files: FileClass::Segments };
        let fault_number = builder.add(Trigger::At(at), 0, bit_rot);
        builder.add_after(fault_number, 1, 60, Fault::Kill { node });
    })
}

/// The file with the node's identity is corrupted. The node cannot start again, and the others continue.
pub(super) fn damaged_identity(seed: u64) -> Plan {
    let (mut builder, victim) = builder_with_victim(seed, "damaged-identity");
    builder.header.abandoned = vec![victim];
    let (node, kind) = (Target::Node(victim), DiskCorruption::BitFlip);
    let corruption = Fault::Corruption { node, kind, files: FileClass::Identity };
    let fault_number = builder.add(Trigger::At(2 * FORMED_MS), 0, corruption);
    builder.add_after(fault_number, 1, 60, Fault::Kill { node });
    builder.build()
}

/// The last of several segments is deleted, and the node restarts.
pub(super) fn lost_tail(seed: u64) -> Plan {
    data_loss_plan(seed, "lost-tail", |builder, node, at, _| {
        builder.header.segment_bytes = builder.rng.pick(&[4096, 16 << 10]);
        let deletion = Fault::Corruption {
            node,
            kind: DiskCorruption::LastFileDeleted,
            files: FileClass::Segments,
        };
        let deleted = builder.add(Trigger::At(at), 0, deletion);
        builder.add_after(deleted, 1, 60, Fault::Kill { node });
    })
}

/// The volume is rolled back to a point before the node's last restart. The files look intact, but
/// both peers observed that restart, so they can detect the rollback. A rollback to a later point
/// would not be detected this way.
pub(super) fn volume_rollback(seed: u64) -> Plan {
    data_loss_plan(seed, "back-in-time", |builder, node, at, _| {
        let restore = Fault::RestoreBackup { node, mode: RestoreMode::RolledBack };
        let backup = builder.add(Trigger::At(at - BACKUP_AGE_MS), BACKUP_AGE_MS, restore);
        builder.add_after(backup, 20, 50, Fault::Kill { node });
    })
}

/// The data directory is replaced by a copy that was made after the node's last restart.
pub(super) fn restored_copy(seed: u64) -> Plan {
    data_loss_plan(seed, "copied-back", |builder, node, at, missed_ms| {
        let restore = Fault::RestoreBackup { node, mode: RestoreMode::Copied };
        builder.add(Trigger::At(at - missed_ms), missed_ms, restore);
    })
}

/// The node's disk is replaced with an empty one.
pub(super) fn wiped_disk(seed: u64) -> Plan {
    data_loss_plan(seed, "wiped-disk", |builder, node, at, _| {
        builder.add(Trigger::At(at), 60, Fault::Wipe { node });
    })
}

/// A follower's volume is rolled back to a point after its last restart, so the follower starts
/// without detecting the rollback. Both peers are up and have the lost entries. The leader has
/// recorded that the follower acknowledged those entries, so the follower must stop when the leader
/// contacts it.
pub(super) fn rollback_detected(seed: u64) -> Plan {
    let (mut builder, victim) = builder_with_victim(seed, "found-out");
    let node = Target::Node(victim);
    builder.header.segment_bytes = 1 << 20;
    builder.header.snapshot_log_bytes = 4 << 20;
    let down_ms = builder.rng.between(1000, 1500); // long enough to elect a new leader
    let killed = builder.add(Trigger::At(FORMED_MS), down_ms, Fault::Kill { node });
    let restore = Fault::RestoreBackup { node, mode: RestoreMode::RolledBack };
    let ms = down_ms + builder.rng.between(500, 1000);
    builder.add_after(killed, ms, BACKUP_AGE_MS, restore);
    builder.build()
}

/// The leader's newest snapshot is corrupted while a follower that will need it is down. Few writes
/// follow the corruption. The two undamaged nodes are killed in an order that makes the damaged
/// node the leader.
pub(super) fn corrupt_snapshot(seed: u64) -> Plan {
    let (mut builder, victim) = builder_with_victim(seed, "rotten-snapshot");
    let (other, lagging) = (Target::Node(victim % 3 + 1), Target::Node((victim + 1) % 3 + 1));
    builder.header.snapshot_log_bytes = builder.rng.between(8, 32) * 1024;
    builder.header.scrub_pause_ms = 3_600_000; // the scrub must not find the corruption
    let down_ms = HEAL_MS - FORMED_MS;
    let killed = builder.add(Trigger::At(FORMED_MS), down_ms, Fault::Kill { node: lagging });
    builder.add_after(killed, 500, 50, Fault::Kill { node: other });
    let kind = builder.rng.pick(&[
        DiskCorruption::BitFlip,
        DiskCorruption::BadSectors,
        DiskCorruption::ZeroedSector,
    ]);
    let corruption =
        Fault::Corruption { node: Target::Node(victim), kind, files: FileClass::Snapshots };
    let before_ms = builder.rng.between(50, 500);
    builder.add_after(killed, down_ms - before_ms, 0, corruption);
    builder.build()
}

/// A node restarts several times, and each time its snapshot is corrupted a few milliseconds into
/// startup. Sometimes the corruption happens after the file is verified but before it is loaded.
pub(super) fn corruption_at_startup(seed: u64) -> Plan {
    const DOWN_MS: u64 = 50;
    let (mut builder, victim) = builder_with_victim(seed, "rot-during-start");
    let node = Target::Node(victim);
    builder.header.snapshot_log_bytes = 8 << 10;
    for at in (FORMED_MS + 1000..HEAL_MS - 1000).step_by(1000) {
        let killed = builder.add(Trigger::At(at), DOWN_MS, Fault::Kill { node });
        let kind = builder.rng.pick(&[
            DiskCorruption::BitFlip,
            DiskCorruption::BadSectors,
            DiskCorruption::ZeroedSector,
        ]);
        let after_ms = DOWN_MS + builder.rng.below(20);
        builder.add_after(
            killed,
            after_ms,
            0,
            Fault::Corruption { node, kind, files: FileClass::Snapshots },
        );
    }
    builder.build()
}

/// The logs and snapshots of a minority are corrupted repeatedly, and the damage is detected on
/// restart. Meanwhile the other nodes are killed, partitioned and paused, so that leadership
/// changes and some entries survive on only one node.
pub(super) fn minority_corruption(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "minority-rot nodes");
    let nodes = rng.pick(&[3, 3, 3, 5]);
    let mut builder = PlanBuilder::new(seed, "minority-rot", nodes);
    builder.header.class = FaultClass::StorageCorruption;
    let first = builder.random_node();
    let corruptible: Vec<u64> = (0..nodes / 2).map(|n| (first + n - 1) % nodes + 1).collect();
    let healthy: Vec<u64> = (1..=nodes).filter(|id| !corruptible.contains(id)).collect();
    builder.header.corruptible.clone_from(&corruptible);
    builder.header.snapshot_log_bytes = builder.rng.pick(&[8 << 10, 64 << 10, 4 << 20]);
    builder.header.segment_bytes = builder.rng.pick(&[4096, 64 << 10]);
    let mut at = FORMED_MS;
    while at < HEAL_MS - 1000 {
        at += builder.rng.between(200, 1500);
        let node = Target::Node(builder.rng.pick(&corruptible));
        let kind = builder.rng.pick(&[
            DiskCorruption::BitFlip,
            DiskCorruption::BadSectors,
            DiskCorruption::ZeroedSector,
        ]);
        let files =
            builder.rng.pick(&[FileClass::Segments, FileClass::Segments, FileClass::Snapshots]);
        let corruption = builder.add(Trigger::At(at), 0, Fault::Corruption { node, kind, files });
        let down_ms = builder.rng.between(20, 400);
        builder.add_after(corruption, 1, down_ms, Fault::Kill { node });
        let other = Target::Node(builder.rng.pick(&healthy));
        let (before_ms, duration_ms) = (builder.rng.below(300), builder.rng.between(100, 1500));
        let fault = match builder.rng.below(4) {
            0 => Fault::Kill { node: other },
            1 => Fault::PowerCut { node: other, silent: false },
            2 => cut(other, CutDirection::Both),
            _ => Fault::Pause { node: other },
        };
        builder.add(Trigger::At(at - before_ms.min(at)), duration_ms, fault);
    }
    builder.build()
}

/// A node helps to elect a replacement for a paused leader, and then its log is corrupted. After a
/// restart, the node can reach only the old leader, which is unaware of the new term. If the node
/// followed the old leader, the logs would diverge.
pub(super) fn forgotten_term(seed: u64) -> Plan {
    let (mut builder, victim) = builder_with_victim(seed, "forgotten-term");
    builder.header.segment_bytes = 1 << 20;
    builder.header.snapshot_log_bytes = 4 << 20;
    let (old, new) = (victim % 3 + 1, (victim + 1) % 3 + 1);
    let (node, paused_ms) = (Target::Node(victim), builder.rng.between(2100, 2600));
    let at = FORMED_MS + builder.rng.between(200, 700);
    let from = |id| Fault::Cut {
        node: Target::Node(new),
        direction: CutDirection::Both,
        from: CutFrom::Node(id),
        held: false,
    };
    builder.add(Trigger::At(at), 5000, from(old));
    builder.add(Trigger::At(at), paused_ms, Fault::Pause { node: Target::Node(old) });
    // The node must have been idle for a while, because corruption of a recent write looks like a
    // torn write.
    builder.add(Trigger::At(at + 1600), 4400, from(victim));
    let corruption =
        Fault::Corruption { node, kind: DiskCorruption::BitFlip, files: FileClass::Segments };
    let damage = builder.add(Trigger::At(at + 2000), 0, corruption);
    builder.add_after(damage, 1, 30, Fault::Kill { node });
    builder.build()
}

/// Returns a builder for three nodes, and the id of the node to damage.
fn builder_with_victim(seed: u64, rng_stream: &str) -> (PlanBuilder, u64) {
    let mut builder = PlanBuilder::new(seed, rng_stream, 3);
    builder.header.class = FaultClass::StorageCorruption;
    let victim = builder.random_node();
    builder.header.corruptible = vec![victim];
    (builder, victim)
}

/// Builds a plan in which one node loses data while the second lags and the third loses power.
/// `add_damage` is called with the builder, the victim, the time of the damage, and how long the
/// lagging node has been partitioned by then, in milliseconds.
fn data_loss_plan(
    seed: u64,
    rng_stream: &str,
    add_damage: fn(&mut PlanBuilder, Target, u64, u64),
) -> Plan {
    let (mut builder, victim) = builder_with_victim(seed, rng_stream);
    let (lagging, up_to_date) = (victim % 3 + 1, (victim + 1) % 3 + 1);
    // without snapshots, corruption always hits entries that are needed
    builder.header.segment_bytes = 1 << 20;
    builder.header.snapshot_log_bytes = 4 << 20;
    let at = FORMED_MS + builder.rng.between(BACKUP_AGE_MS, 2 * BACKUP_AGE_MS);
    let missed_ms = builder.rng.between(300, 600);
    let partition = cut(Target::Node(lagging), CutDirection::Both);
    builder.add(Trigger::At(at - missed_ms), missed_ms + 30, partition);
    add_damage(&mut builder, Target::Node(victim), at, missed_ms);
    let down_ms = builder.rng.between(2500, 4000);
    let (node, silent) = (Target::Node(up_to_date), builder.rng.chance(50));
    builder.add(Trigger::At(at), down_ms, Fault::PowerCut { node, silent });
    builder.build()
}
