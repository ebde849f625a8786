//! The list of all checkers.
//!
//! Each checker must be the sole detector of at least one injected bug, or its entry must explain
//! why that is impossible. Otherwise the checker could stop working without anyone noticing.

use super::{COVERAGE, DETERMINISM};

/// An entry in the list of checkers.
#[derive(Debug, Clone, Copy)]
pub struct CheckerSpec {
    /// The name that appears in its violations.
    pub check: &'static str,
    /// What it verifies, in Markdown, for docs/simulation-reference.md.
    pub property: &'static str,
    /// If the checker can never be the sole detector of a bug, the reason why.
    pub never_alone_because: Option<&'static str>,
}

const fn checker(check: &'static str, property: &'static str) -> CheckerSpec {
    CheckerSpec { check, property, never_alone_because: None }
}

const fn never_alone(
    check: &'static str,
    property: &'static str,
    reason: &'static str,
) -> CheckerSpec {
    CheckerSpec { check, property, never_alone_because: Some(reason) }
}

/// All checkers.
pub const CHECKERS: &[CheckerSpec] = &[
    checker("one-log", "All nodes apply the same log."),
    checker(
        "equal-state",
        "All nodes have the same state at each log index, even after restoring a snapshot.",
    ),
    checker("one-leader", "A term has at most one leader."),
    checker(
        "persistence",
        "A node's disk holds every vote that the node cast and every entry that it acknowledged \
         or applied.",
    ),
    checker("incarnations", "A node's incarnation number increases with each restart."),
    checker("durability", "Every acknowledged write is in the log."),
    checker("exactly-once", "No request is applied twice."),
    checker("replies", "Every reply matches the model."),
    checker("not-applied", "A rejected request is never applied."),
    checker(
        "real-time",
        "The order of requests in the log is consistent with their order in real time.",
    ),
    checker(
        "stale-read",
        "Normal reads return up-to-date data. A stale read never returns older data than an \
         earlier read on the same connection.",
    ),
    checker("lease", "No node has a valid lease once a later term has a leader."),
    checker(
        "failover-time",
        "In the `failover` scenario, a new leader commits within 200 ms after a kill, and within \
         500 ms after the leader becomes silent.",
    ),
    checker(
        "rejections",
        "A stale read is never rejected for lack of a quorum, and a delete is never rejected for \
         lack of disk space. A rejected `WATCH` closes its connection.",
    ),
    checker("expiry", "A key is visible to reads until it expires, and never afterwards."),
    checker("watch", "`WATCH` detects changes to the watched keys."),
    never_alone(
        "linearizable",
        "The operations on each object can be arranged in a valid sequential order. This checker \
         does not use the log.",
        "either the log checker rejects the same history, or the disagreement is also reported",
    ),
    never_alone(
        "transactions",
        "There are no dependency cycles between transactions that append values. This checker \
         works like Jepsen's Elle and does not use the log.",
        "either the log checker rejects the same history, or the disagreement is also reported",
    ),
    never_alone(
        "checker-disagreement",
        "`linearizable` and `transactions` accept every history that the log checker accepts.",
        "it always accompanies the violation that the log checker missed",
    ),
    checker("total-balance", "Transfers between accounts preserve the total balance."),
    checker("lock-exclusion", "A lock has at most one holder."),
    checker("lock-token", "A client cannot release a lock that another client holds."),
    checker("lock-retention", "A lock does not disappear before it expires."),
    checker("fence", "The fencing token increases each time the lock is acquired."),
    checker("jobs", "No job is lost."),
    checker(
        "once",
        "All attempts of a `ONCE` request get the same result. Counters are exact, and each list \
         element is popped once.",
    ),
    checker(
        "fair-lock",
        "`BSETNX` grants a lock in order of arrival, to one client at a time, with rising tokens. \
         The lock is never evicted.",
    ),
    checker(
        "reliable-queue",
        "Every pushed job is acknowledged by a worker that received it, or is pending, queued or \
         dead. A closed connection keeps no job.",
    ),
    checker(
        "deliveries",
        "No job of a list without a rule is written to two connections. One that was written to \
         none is in its queue, or was set aside.",
    ),
    checker(
        "feed",
        "The consumers of a feed read every event once and in order, and no event that was \
         rejected or rolled back.",
    ),
    checker("limiter-window", "A rate limiter never admits more requests than its limit allows."),
    checker("unique-time", "`TIME` never gives two requests the same value."),
    checker("limiter-stuck", "A rate limiter never gets stuck rejecting requests."),
    checker(
        "log-time",
        "Log time never goes backward. If clock errors are bounded, it also stays close to real \
         time.",
    ),
    checker(
        "wall-time",
        "Wall time follows the clocks of a majority of the nodes. Incorrect clocks on a minority \
         of the nodes do not affect it.",
    ),
    checker(
        "messages",
        "A subscriber receives every message published after it subscribed, exactly once and in \
         log order. Earlier messages may come first, without a gap. Messages that a single node \
         does not log keep the order of their connection and of real time. A subscriber receives \
         the messages from each gateway of another shard at most once and in order. If neither \
         shard has faults, it receives all of them.",
    ),
    checker(
        "client-cache",
        "A client receives the invalidation for a cached key before it reads the changed value.",
    ),
    checker(
        "sessions",
        "When a node is unreachable, its blocked clients, subscribers and pending jobs are \
         removed after the session timeout.",
    ),
    checker(
        "discovery",
        "Clients that ask for the leader get the address of a live node, with or without a \
         quorum.",
    ),
    checker(
        "divergence",
        "Once a node detects that it has diverged, it serves no data until it is repaired, even \
         if it restarts.",
    ),
    checker(
        "history",
        "A replay of a node's retained history gives the state that the nodes had at every index. \
         The history loses no segment in a power cut, and keeps no diverged snapshot after a \
         repair.",
    ),
    checker(
        "final-state",
        "At the end of the run, every node has the same keys, values and expiry times as the \
         model.",
    ),
    checker(
        "protocol",
        "Each request gets exactly one well-formed reply, and the replies arrive in order.",
    ),
    checker("no-panic", "No task panics."),
    checker(
        "no-unexpected-exit",
        "A node never exits on its own unless it has a disk problem, in which case it reports the \
         reason.",
    ),
    checker(
        "progress",
        "After the faults end, all clients finish and the repaired nodes converge.",
    ),
    checker(
        "availability",
        "Once the cluster has recovered, every node serves requests. If a damaged disk prevents a \
         node from doing so, the node reports the reason.",
    ),
    checker(
        "client-progress",
        "While a majority serves, a client completes a write within five seconds, or soon after \
         `request-timeout` if that is longer. The limit begins again if the client moves to a node \
         that has just failed and is still ready.",
    ),
    checker("readiness", "A node that completes no write for five seconds fails `/readyz`."),
    checker(
        "late-write",
        "A write whose connection a running node has closed does not take effect after the \
         client's next write. Full disks alone do not make a large write late.",
    ),
    checker(
        "outage",
        "If a majority of the nodes is running and only slow, the cluster completes a write \
         within 20 seconds.",
    ),
    checker(
        "departures",
        "A restarted leader gives no job or lock to a client of its earlier process. `replies` \
         covers the departures that an entry records.",
    ),
    checker(
        "backup",
        "A backup from the middle of the run restores to a new node with equal keys, expiry \
         times, settings, queue rules, feeds and indexes. A smaller node lacks exactly the keys \
         that the tool reports, but has an empty stream for each feed among them.",
    ),
    checker(
        "undo",
        "On that node, undoing a flush follows [its rule](guides/undo.md#what-comes-back), and \
         the report counts each key once and names each missing one.",
    ),
    checker(
        "one-owner",
        "No two shards serve a slot at the same time, and a target serves it only after the \
         source has committed the batch. After every entry, a shard holds only keys of the slots \
         that it serves, even if a script or a dead letter has created them. It serves no request \
         for another slot or for several slots. `MOVED` names a shard that has owned the slot.",
    ),
    checker(
        "identity",
        "A copy or a replaced group changes no user or setting of the deployment, and no client \
         is sent to it. A replaced group that reaches another shard stops serving.",
    ),
    checker(
        "definitions",
        "Once a change to a user, a setting or a queue rule is acknowledged, it holds on every \
         shard. A rejected change holds on none. After the faults end, all shards have the same \
         definitions.",
    ),
    checker(
        "conservation",
        "After a batch is activated or aborted, its slots have the keys, values and expiry times \
         that the model had when it was frozen, apart from the difference in log time.",
    ),
    checker(
        "moves-end",
        "A move stops only because the operator has stopped it, or its target is full, slow or \
         removed. No late step brings back a batch. After the faults end, no shard keeps a batch, \
         and all shards have the same map.",
    ),
    checker(
        "complete-search",
        "A search fails, or returns every document once, in a version that was current during the \
         search.",
    ),
    checker(
        "stability",
        "There are no unnecessary elections, snapshot transfers or rejected requests. The leader \
         is replaced if it is the only node with a persistently slow disk.",
    ),
    checker(
        "disk-usage",
        "Disk usage stays below a limit calculated from the settings. During faults, a node whose \
         disk works may exceed it for five seconds, and by the log between its last two \
         snapshots.",
    ),
    checker("memory", "The heap of each node stays bounded, regardless of client behavior."),
    checker(
        "capacity",
        "A node with too little memory does not lower the limit of the cluster while a majority \
         can hold the data. Without `EVICT`, a shard accepts no batch that exceeds its limit. It \
         reserves the memory of a batch's keys and index entries.",
    ),
    checker(
        "eviction",
        "In `large-requests`, no write gets `OOM`, and no backlog or ledger is evicted. Without \
         faults, hot keys stay, and the leader chooses every key to evict.",
    ),
    checker(
        "start-values",
        "A restart never sets a password, the users or a policy back to the default or to an \
         earlier value.",
    ),
    // These two checkers examine sets of runs rather than a single run, but are validated with
    // injected bugs in the same way.
    checker(DETERMINISM, "Two runs of the same plan produce the same events."),
    checker(COVERAGE, "A sweep reaches the coverage marks that are expected for its size."),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::{Path, PathBuf};

    fn sources(directory: &Path, files: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(directory).expect("the source directory exists") {
            let path = entry.expect("the directory entry is readable").path();
            if path.is_dir() {
                sources(&path, files);
            } else if path.extension().is_some_and(|end| end == "rs") {
                files.push(path);
            }
        }
    }

    /// Checker names are unique, and every name that the sources use in a violation is listed.
    #[test]
    fn every_checker_is_listed_once() {
        for (at, checker) in CHECKERS.iter().enumerate() {
            let twice = CHECKERS.iter().skip(at + 1).any(|other| other.check == checker.check);
            assert!(!twice && checker.never_alone_because != Some(""), "{}", checker.check);
        }
        let mut files = Vec::new();
        sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut files);
        let mut named = std::collections::BTreeSet::new();
        for file in files {
            let text = fs::read_to_string(file).expect("the source file is UTF-8");
            let constructors = [concat!("Violation::", "new("), concat!("self.", "violated(")];
            for constructor in constructors {
                for found in text.split(constructor).skip(1) {
                    // The name may be on the next line. Names that are not string literals are
                    // skipped.
                    let Some(rest) = found.trim_start().strip_prefix('"') else { continue };
                    named.extend(rest.split('"').next().map(str::to_owned));
                }
            }
        }
        assert!(named.len() > 20, "{named:?}");
        for name in named {
            assert!(
                CHECKERS.iter().any(|checker| checker.check == name),
                "checker {name} is not listed"
            );
        }
    }
}
