//! No two requests get the same value from `TIME`.

use steadfast_core::base::stamp::{Stamp, WallOffset};
use steadfast_core::state::time::TimeShare;

use crate::level_2::{before_upgrade, finalize};
use crate::world::{Argv, START, World, split_args};

fn micros(reply: &str) -> u64 {
    let (seconds, micros) = reply.trim_matches(['[', ']']).split_once(' ').expect(reply);
    seconds.parse::<u64>().expect(reply) * 1_000_000 + micros.parse::<u64>().expect(reply)
}

fn eval(body: &str) -> Argv {
    vec![b"EVAL".to_vec(), body.into(), b"0".to_vec()]
}

/// Runs requests that read the time in one entry: on all replicas, or only on the client's node.
fn times(world: &mut World) -> Vec<u64> {
    let script = eval("redis.call('INCR', 'n') return redis.call('TIME')");
    let read_only = split_args("EVAL_RO return(redis.call('TIME')) 0");
    let recorded = world.run(0, &[script.clone(), split_args("TIME"), read_only, script]);
    recorded.replies().into_iter().map(micros).collect()
}

fn upgraded() -> World {
    let mut world = before_upgrade();
    finalize(&mut world);
    world
}

#[test]
fn requests_in_the_log_get_rising_values() {
    let mut world = before_upgrade();
    world.machine.offer_read_time(START * 1000 + 500, TimeShare { rank: 0, members: 1 });
    assert_eq!(micros(&world.read("TIME")), START * 1000);
    assert_eq!(times(&mut world), [START * 1000; 4]);
    finalize(&mut world);
    let mut all = [times(&mut world), times(&mut world)].concat();
    all.extend(times(&mut world.restored(4096)));
    assert!(all.is_sorted_by(|one, next| one < next), "{all:?}");
    assert!(all[0] >= START * 1000 && all[11] - all[0] < 30, "{all:?}");
}

#[test]
fn replica_that_skips_the_reads_stays_equal() {
    let mut local = upgraded();
    let mut remote = World { muted: true, ..local.restored(4096) };
    for world in [&mut local, &mut remote] {
        let quiet = split_args("EVAL_RO return(1) 0");
        world.run(0, &[split_args("TIME"), quiet, eval("return redis.call('TIME')")]);
    }
    assert_eq!(local.machine.digest(), remote.machine.digest());
}

#[test]
fn time_is_constant_within_a_request() {
    let mut world = upgraded();
    let script = eval(
        "local t = redis.call('TIME') redis.call('INCR', 'n') return redis.call('TIME')[2] == t[2] and t",
    );
    let reply = world.exec(&[], &[(0, split_args("TIME")), (0, script)]);
    let (first, second) = reply.split_once("] [").expect("the script has returned its time");
    assert_eq!(micros(first), micros(second));
}

#[test]
fn other_requests_do_not_move_the_time() {
    let mut world = upgraded();
    let before = times(&mut world)[3];
    world.run(0, &vec![eval("return redis.call('INCR', 'n')"); 500]);
    assert_eq!(times(&mut world)[0], before + 2);
}

#[test]
fn time_follows_a_step_of_the_clocks() {
    let mut world = upgraded();
    let before = times(&mut world)[3];
    world.wall_offset = -3_600_000;
    assert_eq!(times(&mut world)[0] / 1000, before / 1000 - 3_600_000);
}

#[test]
fn members_never_share_a_value_with_each_other_or_the_log() {
    let mut leader = upgraded();
    let mut all = times(&mut leader);
    let clock_us = all[0];
    for rank in 0..3 {
        let member = leader.restored(4096);
        let read = |_| {
            member.machine.offer_read_time(clock_us, TimeShare { rank, members: 3 });
            micros(&member.read("TIME"))
        };
        let own: Vec<_> = (0..5).map(read).collect();
        assert!(own[0] > all[3] && own.is_sorted_by(|one, next| one < next), "{own:?}");
        all.extend(own);
    }
    all.extend([times(&mut leader), times(&mut leader)].concat());
    let count = all.len();
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), count);
}

#[test]
fn os_clock_differs_between_scripts() {
    let clocks = |world: &mut World| {
        let recorded = world.run(0, &vec![eval("return string.format('%.7f', os.clock())"); 3]);
        let mut clocks: Vec<String> = recorded.replies().into_iter().map(str::to_owned).collect();
        clocks.dedup();
        clocks.len()
    };
    assert_eq!([clocks(&mut before_upgrade()), clocks(&mut upgraded())], [1, 3]);
}

#[test]
fn stamp_carries_its_microseconds() {
    for random in [0, 999, u64::MAX] {
        let stamp = Stamp::at_micros(1_700_000_000_123_456, random, WallOffset(0));
        assert_eq!((stamp.time.0, stamp.time_us()), (1_700_000_000_123, 1_700_000_000_123_456));
    }
}
