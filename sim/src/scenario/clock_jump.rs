//! Wall clocks jump by minutes and hours, under leaders and under those who lead next. Log time must not notice, and wall time must
//! follow a majority only.

use super::sketch::{FORMED_MS, Sketch, cut};
use crate::plan::{Class, Fault, Kind, Plan, Target, Ways, When};

const HOUR_MS: i64 = 3_600_000;
/// The workloads that use TTLs, dates and stream ids.
const TIMED: &[Kind] = &[Kind::Expiry, Kind::Fields, Kind::Locks, Kind::Jobs];

pub(super) fn plan(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "clock-jump", 3);
    sketch.head.class = Class::WildClocks;
    let mut at = FORMED_MS;
    while at + 2000 < sketch.head.heal_ms {
        let node = sketch.draws.pick(&[Target::Leader, Target::Follower]);
        let far = sketch.draws.pick(&[60_000, 3_600_000]);
        let ms = if sketch.draws.chance(60) { far } else { -far };
        let jumps = sketch.add(When::At(at), 0, Fault::ClockJump { node, ms });
        let soon = sketch.draws.between(100, 400);
        // Whoever leads next takes log time over.
        let lasts = sketch.draws.between(1600, 2200);
        sketch.after(jumps, soon, lasts, cut(Target::Leader, Ways::Both));
        at += soon + lasts + sketch.draws.between(300, 800);
    }
    sketch.plan()
}

/// A majority's clocks are set twice. Around the first time the leader may fail; after the second, wall time has time to converge.
pub(super) fn majority_steps(seed: u64) -> Plan {
    let nodes = if seed % 4 == 3 { 1 } else { 3 };
    let mut sketch = Sketch::new(seed, "clock-step", nodes);
    sketch.head.class = Class::WildClocks;
    sketch.head.heal_ms = 10_000;
    sketch.work(TIMED);
    let left_out = Some(sketch.node()).filter(|_| nodes > 1 && sketch.draws.chance(50));
    for at in [FORMED_MS + 500, 6_000] {
        let ms = sketch.draws.pick(&[-2 * HOUR_MS, -60_000, -300, 300, 60_000, 8 * HOUR_MS]);
        for id in (1..=nodes).filter(|id| Some(*id) != left_out) {
            let when = When::At(at + sketch.draws.between(0, 300));
            sketch.add(when, 0, Fault::ClockJump { node: Target::Node(id), ms });
        }
    }
    let fault = match sketch.draws.below(4) {
        0 => Fault::PowerCutAll,
        1 => Fault::Kill { node: Target::Leader },
        2 => cut(Target::Leader, Ways::Both),
        _ => return sketch.plan(),
    };
    let when = When::At(FORMED_MS + sketch.draws.between(400, 2500));
    sketch.add(when, 1200, fault);
    sketch.plan()
}

/// One clock is wrong from the start, and its node gets several chances to lead, also when no node remembers log time.
pub(super) fn one_is_wrong(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "wrong-clock", 3);
    sketch.head.class = Class::WildClocks;
    sketch.work(TIMED);
    let (node, ms) =
        (Target::Node(sketch.node()), sketch.draws.pick(&[-HOUR_MS, HOUR_MS, 9000 * HOUR_MS]));
    sketch.add(When::At(0), 0, Fault::ClockJump { node, ms });
    for at in [FORMED_MS + 500, 5_000] {
        if sketch.draws.chance(70) {
            sketch.add(When::At(at), 200, Fault::PowerCutAll);
        } else {
            sketch.add(When::At(at), 1600, cut(Target::Leader, Ways::Both));
        }
    }
    sketch.plan()
}
