//! `min-replicas-to-write` at apply, where it follows from the log alone.

use steadfast_core::entry::{encode_away, encode_register, encode_tick};

use crate::world::{START, World, words};

const REFUSED: &str = "-NOREPLICAS Not enough good replicas to write.";

/// An unreachable node counts for `min-replicas-max-lag` seconds, also on a replica that was restored from a snapshot meanwhile.
#[test]
fn an_unreachable_node_counts_until_its_lag_is_too_large() {
    let mut world = World::new();
    world.entry(&[encode_register(2, 1, ""), encode_register(3, 1, "")]);
    assert_eq!(world.say("CONFIG SET min-replicas-to-write 2 min-replicas-max-lag 5"), "Ok");
    world.stamped(START + 1000, &[encode_away(3, 1, true)]);
    // A new leader reports the absence again, which must not restart the count.
    world.stamped(START + 3000, &[encode_away(3, 1, true)]);
    let mut restored = world.restored(100);
    for world in [&mut world, &mut restored] {
        world.stamped(START + 5900, &[encode_tick()]);
        assert_eq!(world.say("INCR key"), ":1");
        world.stamped(START + 6100, &[encode_tick()]);
        assert_eq!(world.say("INCR key"), REFUSED);
        assert_eq!(world.script("INCR key"), REFUSED);
        let aborted = world.exec(&[], &[(0, words("PING")), (0, words("INCR key"))]);
        assert!(aborted.starts_with("-EXECABORT") && aborted.contains("NOREPLICAS"), "{aborted}");
        assert_eq!(world.say("PUBLISH news hello"), ":0");
        world.entry(&[encode_away(3, 1, false)]);
        assert_eq!(world.say("INCR key"), ":2");
    }
    assert_eq!(world.machine.digest(), restored.machine.digest());
}
