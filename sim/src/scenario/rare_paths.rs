//! Situations that random faults produce in fewer than one of a thousand seeds. Each is designed for
//! one coverage mark.

use super::builder::{FORMED_MS, PlanBuilder, cut, hold};
use crate::plan::{CutDirection, CutFrom, Fault, FileClass, Plan, Target, Trigger};
use crate::ports::disk::{IoKind, IoPhase};

/// A follower needs a snapshot while its disk is full.
pub(super) fn install_without_space(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "install-without-space", 3);
    (builder.header.snapshot_log_bytes, builder.header.mix.kilobytes) = (2048, true);
    for node in 1..=3 {
        let at = FORMED_MS + (node - 1) * 2000;
        builder.add(Trigger::At(at), 1200, cut(Target::Node(node), CutDirection::Both));
        let full = Fault::DiskFull { node: Target::Node(node), free_bytes: 0 };
        builder.add(Trigger::At(at + 1150), 800, full);
    }
    builder.build()
}

/// Nodes lose power while they remove old segments, so that only some of the removals are durable.
pub(super) fn interrupted_compaction(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "interrupted-compaction", 3);
    (builder.header.snapshot_log_bytes, builder.header.mix.kilobytes) = (16 << 10, true);
    for node in [1, 2, 3].repeat(6) {
        let (kind, nth) = (Some(IoKind::Rename), builder.rng.between(2, 5));
        let when =
            Trigger::Io { node, kind, files: FileClass::Segments, nth, moment: IoPhase::After };
        builder.add(when, 50, Fault::PowerCut { node: Target::Cause, silent: false });
    }
    builder.build()
}

/// A leader is cut off while its disk hangs. The next leader replaces the entries that are still queued.
pub(super) fn replaced_before_sync(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "replaced-before-sync", 3);
    builder.header.snapshot_log_bytes = 4 << 20;
    for at in [FORMED_MS, FORMED_MS + 3000] {
        builder.add(Trigger::At(at), 2500, Fault::HungDisk { node: Target::Leader });
        builder.add(Trigger::At(at + 50), 700, hold(Target::Leader));
    }
    builder.build()
}

/// A node restarts while its messages to one peer are delayed. The peer learns of the restart from the
/// log, and then receives the messages of the old process. The delay is shorter than the idle timeout
/// of a link, which would close the old stream first.
pub(super) fn messages_after_restart(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "messages-after-restart", 3);
    for id in 1..=3 {
        let (node, from) = (Target::Node(id), CutFrom::Node(id % 3 + 1));
        let delay = Fault::Cut { node, direction: CutDirection::Both, from, held: true };
        let delay = builder.add(Trigger::At(FORMED_MS + (id - 1) * 2000), 1200, delay);
        builder.add_after(delay, 150, 20, Fault::Kill { node });
    }
    builder.build()
}
