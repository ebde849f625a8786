//! Which commands an ACL rule may name: those of the core's table, those that gateways answer, and those of Redis that are not here. Files
//! that were written for Redis name them (`-debug`), and what a rule says of them holds once they are here.

use crate::commands::{is_container, lookup};

/// Commands without subcommands that are not in the core's table.
const PLAIN: &str = "\
    ASKING AUTH BGREWRITEAOF BGSAVE DEBUG DISCARD EXEC FAILOVER FENCEFLOOR HELLO \
    INFO LASTSAVE LOLWUT MIGRATE MONITOR MULTI PSYNC QUIT READONLY READWRITE REPLCONF \
    REPLICAOF RESET RESTORE-ASKING ROLE SAVE SELECT SHUTDOWN SLAVEOF SYNC UNWATCH WAIT WAITAOF WATCH XACK XADD XAUTOCLAIM \
    XCLAIM XDEL XLEN XPENDING XRANGE XREAD XREADGROUP XREVRANGE XSETID XTRIM";

/// Containers that are not in the core's table, with their subcommands.
const CONTAINERS: [(&str, &str); 13] = [
    ("ACL", "CAT DELUSER DRYRUN GENPASS GETUSER HELP LIST LOAD LOG SAVE SETUSER USERS WHOAMI"),
    (
        "CLIENT",
        "CACHING CONSISTENCY GETNAME GETREDIR HELP ID INFO KILL LIST NO-EVICT NO-TOUCH PAUSE REPLY SETINFO SETNAME TRACKING \
         TRACKINGINFO UNBLOCK UNPAUSE",
    ),
    (
        "CLUSTER",
        "ADDSLOTS ADDSLOTSRANGE BUMPEPOCH COUNT-FAILURE-REPORTS COUNTKEYSINSLOT DELSLOTS DELSLOTSRANGE FAILOVER FLUSHSLOTS \
         FORGET GETKEYSINSLOT HELP INFO KEYSLOT LINKS MEET MYID MYSHARDID NODES REPLICAS REPLICATE RESET SAVECONFIG \
         SET-CONFIG-EPOCH SETSLOT SHARDS SLAVES SLOTS",
    ),
    ("COMMAND", "COUNT DOCS GETKEYS GETKEYSANDFLAGS HELP INFO LIST"),
    ("CONFIG", "GET HELP RESETSTAT REWRITE SET"),
    ("LATENCY", "DOCTOR GRAPH HELP HISTOGRAM HISTORY LATEST RESET"),
    ("MEMORY", "DOCTOR HELP MALLOC-STATS PURGE STATS USAGE"),
    ("MODULE", "HELP LIST LOAD LOADEX UNLOAD"),
    ("RAFT", "ADD HELP NODES PROMOTE REMOVE STEPDOWN TRANSFER"),
    (
        "SENTINEL",
        "CKQUORUM GET-MASTER-ADDR-BY-NAME HELP MASTER MASTERS MYID REPLICAS SENTINELS SLAVES",
    ),
    ("SLOWLOG", "GET HELP LEN RESET"),
    ("XGROUP", "CREATE CREATECONSUMER DELCONSUMER DESTROY HELP SETID"),
    ("XINFO", "CONSUMERS GROUPS HELP STREAM"),
];

/// What a rule can name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Named {
    /// A command without subcommands.
    Plain,
    /// A command whose subcommands are commands of their own.
    Container,
    /// One of these.
    Subcommand,
}

/// Whether a rule can name this command, or `container|subcommand`.
pub fn is_known(name: &str) -> bool {
    named(name).is_some()
}

/// What stands behind a name, which is that of a command or `container|subcommand`, in any case.
pub(crate) fn named(name: &str) -> Option<Named> {
    let has = |words: &str, word: &str| words.split(' ').any(|own| own.eq_ignore_ascii_case(word));
    let is_own = lookup(name.as_bytes()).is_some();
    if let Some((container, sub)) = name.split_once('|') {
        let subs = CONTAINERS.iter().find(|(own, _)| own.eq_ignore_ascii_case(container));
        let is_known = is_own || subs.is_some_and(|(_, subs)| has(subs, sub));
        return is_known.then_some(Named::Subcommand);
    }
    if is_own || has(PLAIN, name) {
        return Some(Named::Plain);
    }
    let is_known = is_container(name.as_bytes())
        || CONTAINERS.iter().any(|(own, _)| own.eq_ignore_ascii_case(name));
    is_known.then_some(Named::Container)
}

/// Whether a rule that names a command, in lower case, speaks of this one: a container's speaks of its subcommands.
pub(crate) fn speaks_of(rule: &str, name: &str) -> bool {
    let head = name.get(..rule.len()).is_some_and(|head| head.eq_ignore_ascii_case(rule));
    head && (name.len() == rule.len() || name.as_bytes().get(rule.len()) == Some(&b'|'))
}
