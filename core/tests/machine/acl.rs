//! Tests ACL users in the replicated state: how rules change a user, and the permission checks at
//! apply time.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use steadfast_core::acl::{Denial, User, UserChange, Users, hash_password};
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::commands::TABLE;
use steadfast_core::entry::aliases::RenamedCommands;
use steadfast_core::entry::{
    Principal, UnblockMode, encode_bootstrap, encode_register, push_as, push_command,
    push_transaction, push_unblock, raise_latest,
};
use steadfast_core::machine::Sink;
use steadfast_core::machine::control::{Control, StartConfig, StartValue};
use steadfast_core::state::settings::Settings;
use steadfast_lua::LuaEngine;

use crate::world::{CLIENT, NO_LIMIT, NODE, TestSandbox, World, split_args};

const NO_COMMAND: &str = "-NOPERM User bob has no permissions to run the";
const NO_KEY: &str = "-NOPERM No permissions to access a key";
const NO_CHANNEL: &str = "-NOPERM No permissions to access a channel";

fn as_user(user: &str, encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut batch = Vec::new();
    let principal = Principal { user: user.as_bytes(), renamed: RenamedCommands::default() };
    push_as(&mut batch, principal, None, encode);
    batch
}

fn command(user: &str, argv: &[&[u8]]) -> Vec<u8> {
    as_user(user, |batch| push_command(batch, CLIENT, NO_LIMIT, 0, argv))
}

/// Applies a command as the user bob and returns the reply.
fn query_as_bob(world: &mut World, line: &str) -> String {
    let args = split_args(line);
    let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    let proposal = world.proposal(&command("bob", &argv));
    let recorded = world.entry(&[proposal]);
    recorded.replies().first().expect("every request gets a reply").to_string()
}

fn world(rules: &str) -> World {
    let mut world = World::new();
    let prefix = split_args("ACL SETUSER resetchannels bob");
    // A selector is a single argument, so these tests write its spaces as `_`.
    let rules = split_args(rules).into_iter().map(|rule| match rule.first() {
        Some(b'(') => String::from_utf8_lossy(&rule).replace('_', " ").into_bytes(),
        _ => rule,
    });
    assert_eq!(world.run(0, &[prefix.into_iter().chain(rules).collect()]).replies(), ["Ok"]);
    world
}

/// Covers commands, categories, subcommands, first arguments, read and write access to keys, and
/// channels.
#[test]
fn permissions_match_redis() {
    let allowed = "";
    for (rules, line, expected_error) in [
        ("on", "GET a", NO_COMMAND),
        ("+@read", "GET a", NO_KEY),
        ("+@read ~a*", "GET ab", allowed),
        ("+@read ~a*", "SET ab 1", NO_COMMAND),
        ("+@all -@write ~*", "SET ab 1", NO_COMMAND),
        ("+@all -@write +set ~*", "SET ab 1", allowed),
        ("+@all ~a", "MGET a b", NO_KEY),
        ("+@all %R~a %W~b", "COPY a b", allowed),
        ("+@all %R~a %W~b", "COPY b a", NO_KEY),
        ("+@all %R~a %W~b", "SET b 1", allowed),
        ("+@all %R~a %W~b", "SET b 1 GET", NO_KEY),
        ("+@all %R~a %W~b", "SET b GET", allowed),
        ("+@all %R~a %W~b", "INCR b", NO_KEY),
        ("+@all %R~a %W~b", "EXISTS b", allowed),
        ("+@all %R~a %W~b", "SUNIONSTORE b a", allowed),
        ("+@all %R~a %W~b", "SUNIONSTORE a b", NO_KEY),
        ("+@all %R~a %W~b", "RENAME a b", NO_KEY),
        ("+@all %RW~a %W~b", "LMOVE a b LEFT LEFT", allowed),
        ("+@all ~a", "SORT a", allowed),
        ("+@all ~a", "SORT a STORE b", NO_KEY),
        ("+@all ~a ~ASC", "GEORADIUS a 0 0 1 km STORE store ASC", NO_KEY),
        ("+@all ~a ~store", "GEORADIUS a 0 0 1 km STORE store ASC", allowed),
        ("+@all ~a", "SORT a BY nosort", allowed),
        ("+@all ~a", "SORT a BY x_*", "-ERR BY option of SORT denied"),
        ("+@all ~a", "SORT a LIMIT 0 1 GET b", "-ERR GET option of SORT denied"),
        ("+@all ~a %R~*", "SORT a BY x_* GET #", allowed),
        ("+@all ~a", "OBJECT ENCODING b", NO_KEY),
        ("+object|help +object|freq ~*", "OBJECT ENCODING a", NO_COMMAND),
        ("+object|encoding ~*", "OBJECT ENCODING a", allowed),
        ("+object -object|encoding ~*", "object encoding a", NO_COMMAND),
        ("+@all", "PUBLISH news x", NO_CHANNEL),
        ("+@all &new*", "PUBLISH news x", allowed),
        ("+@all &new*", "SUBSCRIBE news old", NO_CHANNEL),
        ("+@all &new*", "PSUBSCRIBE new*", allowed),
        ("+@all &new*", "PSUBSCRIBE news*", NO_CHANNEL),
        ("+@all &new*", "SPUBLISH news x", allowed),
        ("-@all", "UNSUBSCRIBE", allowed),
        ("+set ~a (+get_~b)", "GET b", allowed),
        ("+set ~a (+get_~b)", "GET a", NO_KEY),
        ("+set ~a (+get_~b)", "SET b 1", NO_KEY),
        ("+echo|hello", "ECHO Hello", allowed),
        ("+echo|hello", "ECHO you", NO_COMMAND),
        ("+echo|hello -@fast", "ECHO hello", NO_COMMAND),
        ("+@all ~* off", "GET a", allowed),
        ("+@all -@write ~*", "FUNCTION FLUSH", NO_COMMAND),
        ("+@all -@write ~*", "FUNCTION LIST", allowed),
        ("+function|list", "FUNCTION FLUSH", NO_COMMAND),
        ("+@scripting -fcall ~*", "FCALL f 0", NO_COMMAND),
        ("+@all ~a", "FCALL f 1 b", NO_KEY),
        ("+@all %R~a", "FCALL f 1 a", NO_KEY),
        ("+@all %R~a", "FCALL_RO f 1 a", allowed),
    ] {
        let reply = query_as_bob(&mut world(rules), line);
        let is_refused = reply.starts_with("-NOPERM") || reply.contains("denied");
        assert_eq!(is_refused, !expected_error.is_empty(), "{rules}: {line}: {reply}");
        assert!(reply.starts_with(expected_error) || !is_refused, "{rules}: {line}: {reply}");
    }
}

/// A script has the permissions of its caller, regardless of how it was cached.
#[test]
fn scripts_cannot_bypass_permissions() {
    let mut world = world("+eval +get +evalsha -select ~a");
    let script = |world: &mut World, body: &str| {
        let proposal = world.proposal(&command("bob", &[b"EVAL", body.as_bytes(), b"0"]));
        world.entry(&[proposal]).replies().first().expect("every request gets a reply").to_string()
    };
    assert_eq!(script(&mut world, "GET a"), "Nil");
    for (body, expected_error) in [
        ("GET b", "-ERR ACL failure in script: No permissions to access a key"),
        (
            "SET a 1",
            "-ERR ACL failure in script: User bob has no permissions to run the 'set' command",
        ),
        (
            "SELECT 1",
            "-ERR ACL failure in script: User bob has no permissions to run the 'select' command",
        ),
    ] {
        assert_eq!(script(&mut world, body), expected_error);
        assert!(!world.script(body).starts_with('-'), "`default` has the permission");
    }
    assert_eq!(world.query("GET a"), "1");
}

/// A function has the permissions of its caller, regardless of which user loaded it.
#[test]
fn functions_cannot_bypass_permissions() {
    let mut world = World::with(TestSandbox::new(|| Box::new(LuaEngine::new())));
    for line in ["ACL SETUSER resetchannels bob on +fcall +get ~a", "SET a 1", "SET b 1"] {
        assert_eq!(world.query(line), "Ok");
    }
    let library = "#!lua name=l\nredis.register_function('f', function(_, args) return redis.call(unpack(args)) end)";
    let load = ["FUNCTION", "LOAD", library].map(|arg| arg.as_bytes().to_vec());
    assert_eq!(world.run(0, &[load.to_vec()]).replies(), ["l"]);
    assert_eq!(query_as_bob(&mut world, "FCALL f 0 GET a"), "1");
    let refused = "-ERR ACL failure in script: ";
    assert!(query_as_bob(&mut world, "FCALL f 0 GET b").starts_with(refused));
    assert!(query_as_bob(&mut world, "FCALL f 0 SET a 2").starts_with(refused));
    assert!(query_as_bob(&mut world, "FUNCTION DELETE l").starts_with(NO_COMMAND));
    assert_eq!(world.query("FCALL f 0 SET a 2"), "+OK");
}

/// An ACL change applies to commands, transactions and blocked commands that were admitted before
/// the change but run after it. This holds for the `default` user too.
#[test]
fn permissions_are_checked_at_apply_time() {
    let mut world = world("+@all ~*");
    let blocking_pop = world.proposal(&command("bob", &[b"BLPOP", b"list", b"0"]));
    assert_eq!(world.entry(&[blocking_pop]).blocked.len(), 1);
    assert_eq!(query_as_bob(&mut world, "SET a 1"), "Ok");
    assert_eq!(world.query("ACL SETUSER resetchannels bob -@write"), "Ok");
    let mut restored = world.restored(1000);
    for world in [&mut world, &mut restored] {
        assert!(query_as_bob(world, "SET a 2").starts_with(NO_COMMAND));
        let calls = [(0, split_args("SET a 2")), (0, split_args("GET a"))];
        let exec = as_user("bob", |batch| push_transaction(batch, CLIENT, NO_LIMIT, &[], &calls));
        let proposal = world.proposal(&exec);
        let reply = world.entry(&[proposal]).replies().concat();
        let changed = "[-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no \
                       longer allowed for the following reason: no permission to execute the command or subcommand 1]";
        assert_eq!(reply, changed);
        let recorded = world.run(0, &[split_args("RPUSH list x")]);
        assert!(recorded.served[0].2.starts_with(NO_COMMAND), "{recorded:?}");
        assert_eq!(world.query("LLEN list"), ":1", "the element was not popped");
        assert_eq!(world.query("ACL DELUSER bob"), ":1");
        assert!(query_as_bob(world, "GET a").starts_with(NO_COMMAND), "the user was deleted");
        assert_eq!(world.query("ACL SETUSER resetchannels default -@all +get +subscribe"), "Ok");
        assert!(world.query("SET a 3").starts_with("-NOPERM User default"));
        assert!(world.query("ACL SETUSER resetchannels default +@all").starts_with("-NOPERM"));
        assert!(world.query("CONFIG SET notify-keyspace-events A").starts_with("-NOPERM"));
        assert_eq!(world.query("GET a"), "1");
        assert_eq!(world.query("SUBSCRIBE x"), ">[subscribe x :1]");
        assert_eq!(
            world.query("UNSUBSCRIBE"),
            ">[unsubscribe x :0]",
            "a closed connection must always be able to unsubscribe"
        );
    }
    assert_eq!(world.machine.digest(), restored.machine.digest());
}

/// The user may have lost the permission since the request was admitted. Unblocking a client
/// because it disconnected needs no permission.
#[test]
fn client_unblock_permission_is_checked_at_apply_time() {
    let mut world = world("+@all ~*");
    assert_eq!(world.run_as(9, "BLPOP list 0").blocked.len(), 1);
    assert_eq!(world.query("ACL SETUSER resetchannels bob -client|unblock"), "Ok");
    let unblock = |world: &mut World, user: &str, mode: UnblockMode| {
        let batch = as_user(user, |batch| push_unblock(batch, CLIENT, NO_LIMIT, 9, mode));
        let proposal = world.proposal(&batch);
        world.entry(&[proposal]).replies().concat()
    };
    let exec = |world: &mut World, user: &str| {
        let calls = [(0, split_args("CLIENT UNBLOCK 9 TIMEOUT"))];
        let exec = as_user(user, |batch| push_transaction(batch, CLIENT, NO_LIMIT, &[], &calls));
        let proposal = world.proposal(&exec);
        world.entry(&[proposal]).replies().concat()
    };
    assert_eq!(
        unblock(&mut world, "bob", UnblockMode::Timeout),
        format!("{NO_COMMAND} 'client|unblock' command")
    );
    assert!(exec(&mut world, "bob").starts_with("[-NOPERM ACLs rules changed"));
    assert_eq!(world.machine.waiter_count(), 1);
    assert_eq!(exec(&mut world, "default"), "[:1]");
    assert_eq!(world.run_as(9, "BLPOP list 0").blocked.len(), 1);
    assert_eq!(unblock(&mut world, "bob", UnblockMode::Disconnected), ":1");
    assert_eq!(world.machine.waiter_count(), 0);
}

/// Scripts use the command names that are configured on their client's gateway.
#[test]
fn renamed_commands_are_renamed_in_scripts() {
    let mut world = World::new();
    let mut renamed = Vec::new();
    RenamedCommands::write(&mut renamed, "FLUSHALL", "");
    RenamedCommands::write(&mut renamed, "SET", "put");
    let mut eval = |body: &str| {
        let mut batch = Vec::new();
        let principal = Principal { user: b"default", renamed: RenamedCommands(&renamed) };
        push_as(&mut batch, principal, None, |batch| {
            push_command(batch, CLIENT, NO_LIMIT, 0, &[b"EVAL", body.as_bytes(), b"0"]);
        });
        let proposal = world.proposal(&batch);
        world.entry(&[proposal]).replies().concat()
    };
    let unknown = "-ERR Unknown Redis command called from script";
    assert_eq!(eval("FlushAll"), unknown);
    assert_eq!(eval("SET a 1"), unknown);
    assert_eq!(eval("put a 1"), "Ok");
    assert_eq!(eval("GET a"), "1");
}

/// A request that carries a password runs only if that password is still valid for its user.
#[test]
fn apply_rejects_a_revoked_password() {
    let mut world = world("on >old ~* +@all");
    let increment = |world: &mut World, password: &[u8]| {
        let (mut batch, principal) =
            (Vec::new(), Principal { user: b"bob", renamed: RenamedCommands::default() });
        push_as(&mut batch, principal, Some(&hash_password(password)), |batch| {
            push_command(batch, CLIENT, UnixMillis(0), 0, &[b"INCR", b"n"]);
        });
        raise_latest(&mut batch, NO_LIMIT).expect("the request is well formed");
        let proposal = world.proposal(&batch);
        world.entry(&[proposal]).replies().concat()
    };
    let refused = "-NOAUTH Authentication required.";
    assert_eq!(increment(&mut world, b"old"), ":1");
    assert_eq!(world.query("ACL SETUSER resetchannels bob resetpass >new"), "Ok");
    assert_eq!(increment(&mut world, b"old"), refused);
    assert_eq!(increment(&mut world, b"new"), ":2");
    assert_eq!(world.query("ACL SETUSER resetchannels bob off"), "Ok");
    assert_eq!(increment(&mut world, b"new"), refused);
}

/// A starting node applies its values and its start record atomically. The record survives a snapshot
/// and a restart of the node.
#[test]
fn startup_values_and_record_are_applied_atomically() {
    let mut world = World::new();
    let mut password = Vec::new();
    Users::from_password(b"secret").write(&mut password);
    let configure = |world: &mut World, maxmemory: &[u8]| {
        let values = [("requirepass", &password[..]), ("maxmemory", maxmemory)];
        let values = values.map(|(name, it)| StartValue {
            name: name.into(),
            value: it.into(),
            expected: None,
        });
        let config = StartConfig { record: Some(b"record".into()), values: values.into() };
        world.control(&Control::Configure(config)).replies().concat()
    };
    let state = |world: &World| {
        let machine = &world.machine;
        let record = String::from_utf8_lossy(machine.gateways().start_record(NODE)).into_owned();
        (record, machine.users().is_default_open(), machine.settings().maxmemory())
    };
    assert_eq!(configure(&mut world, b"much"), "-ERR syntax error");
    assert_eq!(state(&world), (String::new(), true, 0));
    assert_eq!(configure(&mut world, b"9000000"), "Ok");
    let incarnation =
        world.machine.gateways().state_of(NODE).expect("the gateway is registered").incarnation;
    world.entry(&[encode_register(NODE, incarnation + 1, "")]);
    let restored = world.restored(100);
    assert_eq!(state(&restored), ("record".to_owned(), false, 9_000_000));
    assert_eq!(restored.machine.digest(), world.machine.digest());
}

/// The initial users exist from the first entry, before any request, and are included in snapshots.
#[test]
fn bootstrap_entry_defines_users() {
    let mut users = Users::default();
    let rules = |line: &str| line.split(' ').map(|arg| arg.as_bytes().to_vec()).collect::<Vec<_>>();
    users.define(b"default", &rules("off -@all"), false, &TABLE).expect("the rules are valid");
    users
        .define(b"ops", &rules("on >secret ~* &* +@all"), false, &TABLE)
        .expect("the rules are valid");
    let mut bytes = Vec::new();
    users.write(&mut bytes);
    let mut settings = Settings::default();
    settings
        .set(b"notify-keyspace-events", b"KEA")
        .expect("the setting exists")
        .expect("the value is valid");
    let mut world = World::empty();
    let first = encode_bootstrap(7, [1, 2], &settings.encode_changed(), &bytes);
    world.entry(&[first, encode_register(NODE, 1, "")]);
    assert_eq!((world.machine.users(), world.machine.settings()), (&users, &settings));
    assert!(!bytes.windows(6).any(|arg| arg == b"secret"));
    assert!(world.query("GET a").starts_with("-NOPERM User default"));
    let restored = world.restored(64);
    assert_eq!(
        (restored.machine.users(), restored.machine.digest()),
        (&users, world.machine.digest())
    );
}

/// A gateway is notified of user changes and of its own clients' denials. The number of denials
/// reported per request is capped.
#[test]
fn sink_receives_denials_and_user_changes() {
    #[derive(Default)]
    struct AclEvents(Vec<Denial>, Vec<UserChange>);
    impl Sink for AclEvents {
        fn is_local_gateway(&self, node: u64, _: u64) -> bool {
            node == NODE
        }
        fn denied(&mut self, denial: &Denial) {
            self.0.push(denial.clone());
        }
        fn user_changed(&mut self, changed: &UserChange, _: UnixMillis) {
            self.1.push(changed.clone());
        }
    }
    let mut world = world("+eval ~a");
    let body = "GET b;".repeat(100);
    let apply = |world: &mut World, batch: &[u8]| {
        let proposal = world.proposal(batch);
        let stamp = steadfast_core::base::stamp::Stamp::new(UnixMillis(world.now), 1);
        let payload = steadfast_core::entry::encode_entry(stamp, [&proposal[..]]);
        let (index, mut events) = (world.machine.applied_index() + 1, AclEvents::default());
        world
            .machine
            .apply(index, &payload, &mut world.sandbox, &mut events)
            .expect("the entry is well formed");
        events
    };
    let denied = apply(&mut world, &command("bob", &[b"EVAL", body.as_bytes(), b"0"])).0;
    assert_eq!(
        (denied.len(), &denied[0].object[..], &denied[0].user[..]),
        (16, &b"get"[..], &b"bob"[..])
    );
    let batch = crate::world::batch(
        0,
        &[split_args("ACL DELUSER bob nobody"), split_args("ACL DELUSER default")],
    );
    let changed = apply(&mut world, &batch).1;
    assert_eq!((changed.len(), &changed[0].name[..], &changed[0].after), (1, &b"bob"[..], &None));
}

/// Generates ACL rules, including conflicting and invalid ones.
fn rule() -> impl Strategy<Value = &'static str> {
    select(vec![
        "on",
        "off",
        "nopass",
        "resetpass",
        "reset",
        ">a",
        ">b",
        "<a",
        "clearselectors",
        "~*",
        "~a",
        "%R~a",
        "%W~a",
        "%RW~*",
        "%R~*",
        "%W~*",
        "resetkeys",
        "&*",
        "&a",
        "&b",
        "resetchannels",
        "+@all",
        "-@all",
        "+get",
        "-get",
        "+select|0",
        "+SELECT|1",
        "-select",
        "+@read",
        "-@read",
        "+@fast",
        "-@dangerous",
        "+config|get",
        "-config|set",
        "+config",
        "-config",
        "+debug",
        "(+get ~a)",
        "(%R~* +@all -set &*)",
        "skip-sanitize-payload",
        "sanitize-payload",
        "(",
        "+config|get|x",
        "+nope",
        "%~a",
        "#00",
    ])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    /// A user can be recreated exactly from its listed rules, so later rules have the same effect
    /// on a restored replica as on the others.
    #[test]
    fn user_rules_round_trip(rules in vec(rule(), 0..12), all_channels in any::<bool>()) {
        let mut user = User::new(all_channels);
        for rule in rules {
            let mut next = user.clone();
            if next.set(rule.as_bytes(), all_channels, &TABLE).is_ok() {
                user = next;
            }
        }
        let mut rebuilt = User::new(false);
        for rule in user.rules() {
            prop_assert_eq!(rebuilt.set(&rule, false, &TABLE), Ok(()), "{}", String::from_utf8_lossy(&rule));
        }
        prop_assert_eq!(&rebuilt, &user);
    }

    #[test]
    fn decoding_arbitrary_users_does_not_panic(bytes in vec(any::<u8>(), 0..200)) {
        drop(Users::read(&bytes, &TABLE));
    }
}
