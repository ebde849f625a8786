//! Tests `min-replicas-to-write`, which is enforced at apply time from the log alone.

use steadfast_core::entry::{encode_register, encode_tick, encode_unreachable};

use crate::world::{START, World, split_args};

const REFUSED: &str = "-NOREPLICAS Not enough good replicas to write.";

/// An unreachable node still counts as a good replica for `min-replicas-max-lag` seconds. A replica
/// that is restored from a snapshot during that time behaves the same way.
#[test]
fn an_unreachable_node_counts_until_its_lag_is_too_large() {
    let mut world = World::new();
    world.entry(&[encode_register(2, 1, ""), encode_register(3, 1, "")]);
    assert_eq!(world.query("CONFIG SET min-replicas-to-write 2 min-replicas-max-lag 5"), "Ok");
    world.entry_at(START + 1000, &[encode_unreachable(3, 1, true)]);
    // A new leader reports the node as unreachable again, which must not restart the timer.
    world.entry_at(START + 3000, &[encode_unreachable(3, 1, true)]);
    let mut restored = world.restored(100);
    for world in [&mut world, &mut restored] {
        world.entry_at(START + 5900, &[encode_tick()]);
        assert_eq!(world.query("INCR key"), ":1");
        world.entry_at(START + 6100, &[encode_tick()]);
        assert_eq!(world.query("INCR key"), REFUSED);
        assert_eq!(world.script("INCR key"), REFUSED);
        let aborted = world.exec(&[], &[(0, split_args("PING")), (0, split_args("INCR key"))]);
        assert!(aborted.starts_with("-EXECABORT") && aborted.contains("NOREPLICAS"), "{aborted}");
        assert_eq!(world.query("PUBLISH news hello"), ":0");
        world.entry(&[encode_unreachable(3, 1, false)]);
        assert_eq!(world.query("INCR key"), ":2");
    }
    assert_eq!(world.machine.digest(), restored.machine.digest());
}
