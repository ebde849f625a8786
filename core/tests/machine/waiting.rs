//! Requests that wait for time to bring them something: when the leader has to tell them the time.

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::encode_tick;

use crate::world::{START, World};

/// What others have left pending is due when it can be claimed, on a restored replica as well. What was deleted never can; and what was
/// acknowledged is forgotten once somebody has looked.
#[test]
fn who_waits_to_claim_is_told_the_time() {
    let mut world = World::new();
    for line in ["XADD s 1 n 1", "XADD s 2 n 2", "XGROUP CREATE s g 0", "XADD s 3 n 3"] {
        world.say(line);
    }
    world.say("XREADGROUP GROUP g one COUNT 1 STREAMS s >");
    world.now += 30;
    world.say("XREADGROUP GROUP g one STREAMS s >");
    world.say("XDEL s 1");
    let heard = world.run_as(9, "XREADGROUP GROUP g two BLOCK 0 CLAIM 100 STREAMS s >");
    assert_eq!(heard.blocked.len(), 1);
    let due = |world: &World| world.machine.next_deadline().map(|due| due.0 - START);
    assert_eq!(due(&world), Some(100));
    world = world.restored(77);
    assert_eq!(due(&world), Some(100));
    world.now = START + 100;
    world.entry(&[encode_tick()]);
    assert_eq!(due(&world), Some(130), "the first one was deleted");
    world.say("XACK s g 2 3");
    world.now = START + 130;
    let heard = world.entry(&[encode_tick()]);
    assert_eq!((heard.words().len(), world.machine.next_deadline()), (0, None::<UnixMillis>));
}
