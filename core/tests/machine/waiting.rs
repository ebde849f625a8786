//! Tests the wake-up times of blocked requests that can be unblocked just by the passage of time.

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::encode_tick;

use crate::world::{START, World};

/// The wake-up time is the time at which a pending entry becomes claimable, including on a restored
/// replica. Deleted and acknowledged entries are ignored once the request is retried.
#[test]
fn blocked_claim_sets_the_next_deadline() {
    let mut world = World::new();
    for line in ["XADD s 1 n 1", "XADD s 2 n 2", "XGROUP CREATE s g 0", "XADD s 3 n 3"] {
        world.query(line);
    }
    world.query("XREADGROUP GROUP g one COUNT 1 STREAMS s >");
    world.now += 30;
    world.query("XREADGROUP GROUP g one STREAMS s >");
    world.query("XDEL s 1");
    let recorded = world.run_as(9, "XREADGROUP GROUP g two BLOCK 0 CLAIM 100 STREAMS s >");
    assert_eq!(recorded.blocked.len(), 1);
    let due = |world: &World| world.machine.next_deadline().map(|due| due.0 - START);
    assert_eq!(due(&world), Some(100));
    world = world.restored(77);
    assert_eq!(due(&world), Some(100));
    world.now = START + 100;
    world.entry(&[encode_tick()]);
    assert_eq!(due(&world), Some(130), "the first entry was deleted");
    world.query("XACK s g 2 3");
    world.now = START + 130;
    let recorded = world.entry(&[encode_tick()]);
    assert_eq!((recorded.replies().len(), world.machine.next_deadline()), (0, None::<UnixMillis>));
}
