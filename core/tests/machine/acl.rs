//! ACL users as the state has them: what rules make of a user, and what it may do at apply, whoever let its request into the log.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use steadfast_core::acl::{Changed, Denial, User, Users, hash_of_password};
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::commands::TABLE;
use steadfast_core::entry::aliases::Renamed;
use steadfast_core::entry::{
    By, Unblock, encode_bootstrap, encode_register, push_by, push_command, push_transaction,
    push_unblock, push_with_password, raise_latest,
};
use steadfast_core::machine::start_config::CONFIGURE;
use steadfast_core::machine::{Outcome, Sink};
use steadfast_core::state::settings::Settings;
use steadfast_lua::Engine;

use crate::world::{CLIENT, NO_LIMIT, NODE, Net, World, words};

const NO_COMMAND: &str = "-NOPERM User bob has no permissions to run the";
const NO_KEY: &str = "-NOPERM No permissions to access a key";
const NO_CHANNEL: &str = "-NOPERM No permissions to access a channel";

fn as_user(user: &str, encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut batch = Vec::new();
    push_by(&mut batch, By { user: user.as_bytes(), renamed: Renamed::default() }, encode);
    batch
}

fn command(user: &str, argv: &[&[u8]]) -> Vec<u8> {
    as_user(user, |batch| push_command(batch, CLIENT, NO_LIMIT, 0, argv))
}

/// What bob is answered.
fn bob(world: &mut World, line: &str) -> String {
    let words = words(line);
    let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let parcel = world.parcel(&command("bob", &argv));
    let heard = world.entry(&[parcel]);
    heard.words().first().expect("every request is answered").to_string()
}

fn world(rules: &str) -> World {
    let mut world = World::new();
    let head = words("ACL SETUSER resetchannels bob");
    // A selector is one word to the core: `_` stands for the blanks in it.
    let rules = words(rules).into_iter().map(|rule| match rule.first() {
        Some(b'(') => String::from_utf8_lossy(&rule).replace('_', " ").into_bytes(),
        _ => rule,
    });
    assert_eq!(world.run(0, &[head.into_iter().chain(rules).collect()]).words(), ["Ok"]);
    world
}

/// Commands, categories, subcommands, first arguments, keys by what is done with them, and channels; each is asked as Redis asks it.
#[test]
fn users_do_what_they_may() {
    let may = "";
    for (rules, line, refusal) in [
        ("on", "GET a", NO_COMMAND),
        ("+@read", "GET a", NO_KEY),
        ("+@read ~a*", "GET ab", may),
        ("+@read ~a*", "SET ab 1", NO_COMMAND),
        ("+@all -@write ~*", "SET ab 1", NO_COMMAND),
        ("+@all -@write +set ~*", "SET ab 1", may),
        ("+@all ~a", "MGET a b", NO_KEY),
        ("+@all %R~a %W~b", "COPY a b", may),
        ("+@all %R~a %W~b", "COPY b a", NO_KEY),
        ("+@all %R~a %W~b", "SET b 1", may),
        ("+@all %R~a %W~b", "SET b 1 GET", NO_KEY),
        ("+@all %R~a %W~b", "SET b GET", may),
        ("+@all %R~a %W~b", "INCR b", NO_KEY),
        ("+@all %R~a %W~b", "EXISTS b", may),
        ("+@all %R~a %W~b", "SUNIONSTORE b a", may),
        ("+@all %R~a %W~b", "SUNIONSTORE a b", NO_KEY),
        ("+@all %R~a %W~b", "RENAME a b", NO_KEY),
        ("+@all %RW~a %W~b", "LMOVE a b LEFT LEFT", may),
        ("+@all ~a", "SORT a", may),
        ("+@all ~a", "SORT a STORE b", NO_KEY),
        ("+@all ~a ~ASC", "GEORADIUS a 0 0 1 km STORE store ASC", NO_KEY),
        ("+@all ~a ~store", "GEORADIUS a 0 0 1 km STORE store ASC", may),
        ("+@all ~a", "SORT a BY nosort", may),
        ("+@all ~a", "SORT a BY x_*", "-ERR BY option of SORT denied"),
        ("+@all ~a", "SORT a LIMIT 0 1 GET b", "-ERR GET option of SORT denied"),
        ("+@all ~a %R~*", "SORT a BY x_* GET #", may),
        ("+@all ~a", "OBJECT ENCODING b", NO_KEY),
        ("+object|help +object|freq ~*", "OBJECT ENCODING a", NO_COMMAND),
        ("+object|encoding ~*", "OBJECT ENCODING a", may),
        ("+object -object|encoding ~*", "object encoding a", NO_COMMAND),
        ("+@all", "PUBLISH news x", NO_CHANNEL),
        ("+@all &new*", "PUBLISH news x", may),
        ("+@all &new*", "SUBSCRIBE news old", NO_CHANNEL),
        ("+@all &new*", "PSUBSCRIBE new*", may),
        ("+@all &new*", "PSUBSCRIBE news*", NO_CHANNEL),
        ("+@all &new*", "SPUBLISH news x", may),
        ("-@all", "UNSUBSCRIBE", may),
        ("+set ~a (+get_~b)", "GET b", may),
        ("+set ~a (+get_~b)", "GET a", NO_KEY),
        ("+set ~a (+get_~b)", "SET b 1", NO_KEY),
        ("+echo|hello", "ECHO Hello", may),
        ("+echo|hello", "ECHO you", NO_COMMAND),
        ("+echo|hello -@fast", "ECHO hello", NO_COMMAND),
        ("+@all ~* off", "GET a", may),
        ("+@all -@write ~*", "FUNCTION FLUSH", NO_COMMAND),
        ("+@all -@write ~*", "FUNCTION LIST", may),
        ("+function|list", "FUNCTION FLUSH", NO_COMMAND),
        ("+@scripting -fcall ~*", "FCALL f 0", NO_COMMAND),
        ("+@all ~a", "FCALL f 1 b", NO_KEY),
        ("+@all %R~a", "FCALL f 1 a", NO_KEY),
        ("+@all %R~a", "FCALL_RO f 1 a", may),
    ] {
        let answer = bob(&mut world(rules), line);
        let is_refused = answer.starts_with("-NOPERM") || answer.contains("denied");
        assert_eq!(is_refused, !refusal.is_empty(), "{rules}: {line}: {answer}");
        assert!(answer.starts_with(refusal) || !is_refused, "{rules}: {line}: {answer}");
    }
}

/// A script calls what its user may call, whichever way it got into the cache, and by SELECT it gets nowhere else.
#[test]
fn scripts_are_no_way_round() {
    let mut world = world("+eval +get +evalsha -select ~a");
    let script = |world: &mut World, body: &str| {
        let parcel = world.parcel(&command("bob", &[b"EVAL", body.as_bytes(), b"0"]));
        world.entry(&[parcel]).words().first().expect("it is answered").to_string()
    };
    assert_eq!(script(&mut world, "GET a"), "Nil");
    for (body, refusal) in [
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
        assert_eq!(script(&mut world, body), refusal);
        assert!(!world.script(body).starts_with('-'), "`default` may");
    }
    assert_eq!(world.say("GET a"), "1");
}

/// Nor do functions, whoever has loaded them.
#[test]
fn functions_are_no_way_round() {
    let mut world = World::with(Net::around(|| Box::new(Engine::new())));
    for line in ["ACL SETUSER resetchannels bob on +fcall +get ~a", "SET a 1", "SET b 1"] {
        assert_eq!(world.say(line), "Ok");
    }
    let library = "#!lua name=l\nredis.register_function('f', function(_, args) return redis.call(unpack(args)) end)";
    let load = ["FUNCTION", "LOAD", library].map(|word| word.as_bytes().to_vec());
    assert_eq!(world.run(0, &[load.to_vec()]).words(), ["l"]);
    assert_eq!(bob(&mut world, "FCALL f 0 GET a"), "1");
    let refused = "-ERR ACL failure in script: ";
    assert!(bob(&mut world, "FCALL f 0 GET b").starts_with(refused));
    assert!(bob(&mut world, "FCALL f 0 SET a 2").starts_with(refused));
    assert!(bob(&mut world, "FUNCTION DELETE l").starts_with(NO_COMMAND));
    assert_eq!(world.say("FCALL f 0 SET a 2"), "+OK");
}

/// A change that is earlier in the log holds for what was let in before it: commands, transactions, those that wait, and `default`.
#[test]
fn earlier_changes_hold() {
    let mut world = world("+@all ~*");
    let waits = world.parcel(&command("bob", &[b"BLPOP", b"list", b"0"]));
    assert_eq!(world.entry(&[waits]).blocked.len(), 1);
    assert_eq!(bob(&mut world, "SET a 1"), "Ok");
    assert_eq!(world.say("ACL SETUSER resetchannels bob -@write"), "Ok");
    let mut restored = world.restored(1000);
    for world in [&mut world, &mut restored] {
        assert!(bob(world, "SET a 2").starts_with(NO_COMMAND));
        let calls = [(0, words("SET a 2")), (0, words("GET a"))];
        let exec = as_user("bob", |batch| push_transaction(batch, CLIENT, NO_LIMIT, &[], &calls));
        let parcel = world.parcel(&exec);
        let answer = world.entry(&[parcel]).words().concat();
        let changed = "[-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no \
                       longer allowed for the following reason: no permission to execute the command or subcommand 1]";
        assert_eq!(answer, changed);
        let heard = world.run(0, &[words("RPUSH list x")]);
        assert!(heard.served[0].2.starts_with(NO_COMMAND), "{heard:?}");
        assert_eq!(world.say("LLEN list"), ":1", "it was not taken");
        assert_eq!(world.say("ACL DELUSER bob"), ":1");
        assert!(bob(world, "GET a").starts_with(NO_COMMAND), "he is gone");
        assert_eq!(world.say("ACL SETUSER resetchannels default -@all +get +subscribe"), "Ok");
        assert!(world.say("SET a 3").starts_with("-NOPERM User default"));
        assert!(world.say("ACL SETUSER resetchannels default +@all").starts_with("-NOPERM"));
        assert!(world.say("CONFIG SET notify-keyspace-events A").starts_with("-NOPERM"));
        assert_eq!(world.say("GET a"), "1");
        assert_eq!(world.say("SUBSCRIBE x"), ">[subscribe x :1]");
        assert_eq!(
            world.say("UNSUBSCRIBE"),
            ">[unsubscribe x :0]",
            "a connection that is gone has to"
        );
    }
    assert_eq!(world.machine.digest(), restored.machine.digest());
}

/// CLIENT UNBLOCK is asked for again, by itself and in a transaction: its user may have lost it. That a connection is gone needs no
/// permission.
#[test]
fn who_ends_waiting_is_asked_again() {
    let mut world = world("+@all ~*");
    assert_eq!(world.run_as(9, "BLPOP list 0").blocked.len(), 1);
    assert_eq!(world.say("ACL SETUSER resetchannels bob -client|unblock"), "Ok");
    let says = |world: &mut World, user: &str, how: Unblock| {
        let batch = as_user(user, |batch| push_unblock(batch, CLIENT, NO_LIMIT, 9, how));
        let parcel = world.parcel(&batch);
        world.entry(&[parcel]).words().concat()
    };
    let exec = |world: &mut World, user: &str| {
        let calls = [(0, words("CLIENT UNBLOCK 9 TIMEOUT"))];
        let exec = as_user(user, |batch| push_transaction(batch, CLIENT, NO_LIMIT, &[], &calls));
        let parcel = world.parcel(&exec);
        world.entry(&[parcel]).words().concat()
    };
    assert_eq!(
        says(&mut world, "bob", Unblock::Timeout),
        format!("{NO_COMMAND} 'client|unblock' command")
    );
    assert!(exec(&mut world, "bob").starts_with("[-NOPERM ACLs rules changed"));
    assert_eq!(world.machine.waiter_count(), 1);
    assert_eq!(exec(&mut world, "default"), "[:1]");
    assert_eq!(world.run_as(9, "BLPOP list 0").blocked.len(), 1);
    assert_eq!(says(&mut world, "bob", Unblock::Gone), ":1");
    assert_eq!(world.machine.waiter_count(), 0);
}

/// Scripts know commands by the names that the node of their client gives them.
#[test]
fn renamed_commands_are_renamed_in_scripts() {
    let mut world = World::new();
    let mut renamed = Vec::new();
    Renamed::write(&mut renamed, "FLUSHALL", "");
    Renamed::write(&mut renamed, "SET", "put");
    let mut say = |body: &str| {
        let mut batch = Vec::new();
        let by = By { user: b"default", renamed: Renamed(&renamed) };
        push_by(&mut batch, by, |batch| {
            push_command(batch, CLIENT, NO_LIMIT, 0, &[b"EVAL", body.as_bytes(), b"0"]);
        });
        let parcel = world.parcel(&batch);
        world.entry(&[parcel]).words().concat()
    };
    let unknown = "-ERR Unknown Redis command called from script";
    assert_eq!(say("FlushAll"), unknown);
    assert_eq!(say("SET a 1"), unknown);
    assert_eq!(say("put a 1"), "Ok");
    assert_eq!(say("GET a"), "1");
}

/// A request that carries a password runs only while its user accepts that password.
#[test]
fn apply_refuses_a_revoked_password() {
    let mut world = world("on >old ~* +@all");
    let increment = |world: &mut World, password: &[u8]| {
        let (mut batch, by) = (Vec::new(), By { user: b"bob", renamed: Renamed::default() });
        push_with_password(&mut batch, by, &hash_of_password(password), |batch| {
            push_command(batch, CLIENT, UnixMillis(0), 0, &[b"INCR", b"n"]);
        });
        raise_latest(&mut batch, NO_LIMIT).expect("it is a request");
        let parcel = world.parcel(&batch);
        world.entry(&[parcel]).words().concat()
    };
    let refused = "-NOAUTH Authentication required.";
    assert_eq!(increment(&mut world, b"old"), ":1");
    assert_eq!(world.say("ACL SETUSER resetchannels bob resetpass >new"), "Ok");
    assert_eq!(increment(&mut world, b"old"), refused);
    assert_eq!(increment(&mut world, b"new"), ":2");
    assert_eq!(world.say("ACL SETUSER resetchannels bob off"), "Ok");
    assert_eq!(increment(&mut world, b"new"), refused);
}

/// CONFIGURE applies its values together with its record, or nothing. The record survives a snapshot and the node's next start.
#[test]
fn start_values_and_their_record_are_applied_together() {
    let mut world = World::new();
    let mut password = Vec::new();
    Users::of_password(b"secret").write(&mut password);
    let configure = |world: &mut World, maxmemory: &[u8]| {
        let argv = [CONFIGURE, b"record", b"requirepass", &password, b"maxmemory", maxmemory];
        world.run(0, &[argv.map(<[u8]>::to_vec).to_vec()]).words().concat()
    };
    let state = |world: &World| {
        let machine = &world.machine;
        let record = String::from_utf8_lossy(machine.start_record(NODE)).into_owned();
        (record, machine.users().is_default_open(), machine.settings().maxmemory())
    };
    assert_eq!(configure(&mut world, b"much"), "-ERR syntax error");
    assert_eq!(state(&world), (String::new(), true, 0));
    assert_eq!(configure(&mut world, b"9000000"), "Ok");
    let incarnation = world.machine.gateway(NODE).expect("it has registered").incarnation;
    world.entry(&[encode_register(NODE, incarnation + 1, "")]);
    let restored = world.restored(100);
    assert_eq!(state(&restored), ("record".to_owned(), false, 9_000_000));
    assert_eq!(restored.machine.digest(), world.machine.digest());
}

/// A founder's users are there with the first entry, before any request, and a snapshot holds them.
#[test]
fn founders_bring_users() {
    let mut users = Users::default();
    let rules =
        |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
    users.define(b"default", &rules("off -@all"), false, &TABLE).expect("these are rules");
    users.define(b"ops", &rules("on >secret ~* &* +@all"), false, &TABLE).expect("these are rules");
    let mut bytes = Vec::new();
    users.write(&mut bytes);
    let mut settings = Settings::default();
    settings.set(b"notify-keyspace-events", b"KEA").expect("it is one").expect("it can be");
    let mut world = World::empty();
    let first = encode_bootstrap(7, [1, 2], &settings.encode_changed(), &bytes);
    world.entry(&[first, encode_register(NODE, 1, "")]);
    assert_eq!((world.machine.users(), world.machine.settings()), (&users, &settings));
    assert!(!bytes.windows(6).any(|word| word == b"secret"));
    assert!(world.say("GET a").starts_with("-NOPERM User default"));
    let restored = world.restored(64);
    assert_eq!(
        (restored.machine.users(), restored.machine.digest()),
        (&users, world.machine.digest())
    );
}

/// What gateways are told: denials of their own clients, at most so many a request, and changed users.
#[test]
fn gateways_are_told() {
    #[derive(Default)]
    struct News(Vec<Denial>, Vec<Changed>);
    impl Sink for News {
        fn wants(&self, node: u64, _: u64) -> bool {
            node == NODE
        }
        fn reply(&mut self, _: u64, _: u32, _: Outcome<'_>) {}
        fn passed(&mut self, _: u64) {}
        fn denied(&mut self, denial: &Denial) {
            self.0.push(denial.clone());
        }
        fn user_changed(&mut self, changed: &Changed, _: UnixMillis) {
            self.1.push(changed.clone());
        }
    }
    let mut world = world("+eval ~a");
    let body = "GET b;".repeat(100);
    let tell = |world: &mut World, batch: &[u8]| {
        let parcel = world.parcel(batch);
        let stamp = steadfast_core::base::stamp::Stamp::new(UnixMillis(world.now), 1);
        let payload = steadfast_core::entry::encode_entry(stamp, [&parcel[..]]);
        let (index, mut news) = (world.machine.applied_index() + 1, News::default());
        world.machine.apply(index, &payload, &mut world.net, &mut news).expect("it is well formed");
        news
    };
    let denied = tell(&mut world, &command("bob", &[b"EVAL", body.as_bytes(), b"0"])).0;
    assert_eq!(
        (denied.len(), &denied[0].object[..], &denied[0].user[..]),
        (16, &b"get"[..], &b"bob"[..])
    );
    let batch =
        crate::world::batch(0, &[words("ACL DELUSER bob nobody"), words("ACL DELUSER default")]);
    let changed = tell(&mut world, &batch).1;
    assert_eq!((changed.len(), &changed[0].name[..], &changed[0].now), (1, &b"bob"[..], &None));
}

/// Rules, some of them in contradiction.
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

    /// The rules by which a user is shown make the same user again: a restored replica follows further rules as the others do.
    #[test]
    fn users_are_what_they_are_shown_as(rules in vec(rule(), 0..12), all_channels in any::<bool>()) {
        let mut user = User::new(all_channels);
        for rule in rules {
            let mut next = user.clone();
            if next.set(rule.as_bytes(), all_channels, &TABLE).is_ok() {
                user = next;
            }
        }
        let mut again = User::new(false);
        for rule in user.rules() {
            prop_assert_eq!(again.set(&rule, false, &TABLE), Ok(()), "{}", String::from_utf8_lossy(&rule));
        }
        prop_assert_eq!(&again, &user);
    }

    /// Bytes that are no users are refused, and nothing panics.
    #[test]
    fn users_are_read_with_care(bytes in vec(any::<u8>(), 0..200)) {
        drop(Users::read(&bytes, &TABLE));
    }
}
