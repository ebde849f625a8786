//! After a script has exhausted its budget, the scripts that its connection has in flight fail.

use steadfast_core::entry::{encode_register, encode_retire};

use crate::two_gateways::{OTHER_NODE, TwoGateways, code, local, remote};

const ENDLESS: &str = "EVAL repeat\tuntil\tfalse 0";
const COUNT: &str = "EVAL return(redis.call('incr','n')) 0";
const NOT_RUN: &str = "-ERR the script was not run";

fn start() -> TwoGateways {
    let mut cluster = TwoGateways::with_lua();
    assert_eq!(cluster.query("CONFIG SET script-instructions-max 100000"), "Ok");
    cluster
}

#[test]
fn every_kind_of_script_suspends_every_other_kind() {
    let mut cluster = start();
    let code = "repeat\tuntil\tfalse";
    let library = format!("#!lua\tname=l\nredis.register_function('f',function(){code}\tend)");
    assert_eq!(cluster.query(&format!("FUNCTION LOAD {library}")), "l");
    let sha = cluster.query(&format!("SCRIPT LOAD {code}"));
    cluster.query("SET lock me");
    let token = cluster.query("FENCE lock me");
    let lines = [
        ENDLESS.to_owned(),
        format!("EVAL_RO {code} 0"),
        format!("EVALSHA {sha} 0"),
        format!("EVALSHA_RO {sha} 0"),
        "FCALL f 0".to_owned(),
        format!("FUNCTION LOAD #!lua\tname=m\n{code}"),
        format!("FENCED lock {} {ENDLESS}", &token[1..]),
    ];
    for first in &lines {
        assert!(cluster.ask(local(1), first).contains("script-instructions-max"), "{first}");
        for line in &lines {
            assert!(cluster.ask(local(1), line).starts_with(NOT_RUN), "{line} after {first}");
        }
        assert_eq!(cluster.ask(local(1), "SET n 0"), "Ok");
        cluster.send(remote(1), COUNT);
        assert_eq!(cluster.ask(local(2), COUNT), ":2");
        cluster.disconnect(local(1));
        assert!(!cluster.world.machine.has_suspended_clients());
    }
}

#[test]
fn transactions_and_once_requests_are_covered() {
    let mut cluster = start();
    assert_eq!(cluster.ask(local(1).once("a", 1), COUNT), ":1");
    assert!(cluster.exec(local(1).once("b", 1), &[], &[ENDLESS, COUNT]).contains(NOT_RUN));
    assert_eq!(code(&cluster.exec(local(1), &[], &["INCR n", COUNT])), "-EXECABORT");
    assert_eq!(cluster.ask(local(1).once("a", 1), COUNT), ":1");
    for client in [1, 2] {
        assert!(cluster.ask(local(client).once("a", 2), COUNT).starts_with(NOT_RUN));
    }
    assert_eq!(cluster.exec(local(1), &[], &["INCR n"]), "[:2]");
}

#[test]
fn an_ordinary_error_suspends_nothing_and_the_end_of_a_node_ends_a_suspension() {
    for end in [encode_register(OTHER_NODE, 2, ""), encode_retire(OTHER_NODE, 1)] {
        let mut cluster = start();
        cluster.send(remote(1), "EVAL error('x') 0");
        cluster.send(remote(2), ENDLESS);
        cluster.disconnect(local(2));
        cluster.disconnect(remote(3));
        assert_eq!(cluster.world.machine.suspended_clients(OTHER_NODE), [2]);
        cluster.entry(end);
        assert!(!cluster.world.machine.has_suspended_clients());
    }
}

#[test]
fn running_out_of_memory_suspends_scripts_only_after_much_work() {
    let mut cluster = TwoGateways::with_lua();
    cluster.set_capacity(65_536);
    for (rounds, next) in [(1, ":1"), (20_000_000, NOT_RUN)] {
        let line = format!("EVAL for\ti=1,{rounds}\tdo\tend\tredis.call('setrange','k',1e8,'x') 0");
        assert_eq!(code(&cluster.ask(local(1), &line)), "-OOM");
        assert!(cluster.ask(local(1), COUNT).starts_with(next), "{rounds}");
    }
}

#[test]
#[ignore = "long"]
fn long_the_work_limit_of_a_call_suspends_scripts() {
    let mut cluster = TwoGateways::with_lua();
    cluster.query(&format!("JSON.SET j $ [0{}]", ",0".repeat(1000)));
    let line = "EVAL redis.call('json.get','j','$[?($[?($[?(@==1)])])]') 0";
    assert!(cluster.ask(local(1), line).contains("two seconds of work"));
    assert!(cluster.ask(local(1), COUNT).starts_with(NOT_RUN));
}
