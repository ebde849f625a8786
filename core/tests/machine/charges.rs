//! The charges that every command pays, whatever its handler does: for its arguments, for scans of
//! small collections, and for ACL checks.

use steadfast_core::commands::TABLE;

use crate::allocations::peak_of;
use crate::work::{eval, lua_world, measure, numbered};
use crate::world::World;

/// Returns whether `setup` and 100 runs of `call` exceed a budget of `instructions`.
fn is_stopped(world: &mut World, setup: &str, call: &str, instructions: u64) -> bool {
    world.query(&format!("CONFIG SET script-instructions-max {instructions}"));
    let recorded = world.run(0, &[eval(&format!("{setup} for i = 1, 100 do {call} end"))]);
    let reply = recorded.replies().concat();
    assert!(reply == "Nil" || reply.contains("budget of instructions"), "{reply}");
    reply != "Nil"
}

#[test]
fn no_command_gets_more_arguments_than_fit_in_memory() {
    let mut world = lua_world();
    world.set_capacity(1_000_000);
    for spec in TABLE.specs() {
        let script = eval(&format!(
            "local long, call = string.rep('x', 50000), {{'{}'}}
            for i = 1, 1000 do call[#call + 1] = long end
            return redis.pcall(unpack(call))",
            spec.name.replace('|', "', '")
        ));
        let (recorded, peak) = peak_of(|| world.run(0, &[script]));
        let reply = recorded.replies().concat();
        assert!(reply.starts_with("-OOM") && peak < 2 << 20, "{}: {reply:.80}, {peak}", spec.name);
    }
}

#[test]
fn a_script_pays_for_parsing_but_not_for_stored_strings() {
    let (mut world, setup) = (lua_world(), "local zeros = string.rep('0', 50000)");
    assert!(is_stopped(&mut world, setup, "redis.call('ZCOUNT', 'z', zeros, 1)", 1_000_000));
    assert!(!is_stopped(&mut world, setup, "redis.call('SET', 'k', zeros)", 1_000_000));
}

#[test]
fn each_scan_of_a_small_collection_is_counted() {
    let mut world = World::new();
    world.query(&format!("HSET h{}", numbered("f", 256)));
    world.query(&format!("SADD s{}", numbered("m", 128)));
    world.query(&format!("ZADD z{}", numbered("1 m", 128)));
    world.query(&format!("PFADD p{}", numbered("m", 128)));
    for command in ["HMGET h", "HDEL h", "SMISMEMBER s", "SREM s", "ZREM z", "GEOPOS z", "PFADD p"]
    {
        let [small, missing] = ["", ":missing"]
            .map(|key| measure(&mut world, &format!("{command}{key}{}", " x".repeat(1000))).1);
        assert!(small > missing + 30_000, "{command}: {small} and {missing} instructions");
    }
}

#[test]
fn a_script_pays_for_acl_checks() {
    let setup = "local long = string.rep('x', 2000)";
    let keys = format!("resetkeys{}", numbered("~*a*", 10));
    for (rules, call) in [
        (&keys, "redis.pcall('GET', long)"),
        (&keys, "redis.acl_check_cmd('GET', long)"),
        (&format!("resetchannels{}", numbered("&*a*", 10)), "redis.pcall('PUBLISH', long, '')"),
        (&format!("-select{}", numbered("+select|", 2000)), "redis.pcall('SELECT', 0)"),
        (&format!("-time{}", " (+get)".repeat(2000)), "redis.pcall('TIME')"),
    ] {
        let mut world = lua_world();
        assert!(!is_stopped(&mut world, setup, call, 300_000), "{call}");
        assert_eq!(world.query(&format!("ACL SETUSER allchannels default {rules}")), "Ok");
        assert!(is_stopped(&mut world, setup, call, 300_000), "{call}");
    }
}
