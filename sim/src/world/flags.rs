//! The flags of a node whose operator makes mistakes. At each restart, a flag may be missing, be empty,
//! stay the same, or get a later value, which the cluster may already have left behind.
//! `check/start_values.rs` checks the effect.

use std::cell::Cell;
use std::rc::Rc;

use steadfast_server::config::Config;

use crate::base::rng::SimRng;

/// The name and the password with which the clients log in.
pub(super) const LOGIN: &str = "app secret";

/// A part of the exit message of a node whose credentials may be outdated.
pub(super) const REFUSED_MESSAGE: &str = "the cluster has other credentials than this node had";

/// Each group of flags, where `%` stands for a number, and the group after a variable was not set.
const GROUPS: [(&str, &str); 3] = [
    ("--requirepass password-%", "--requirepass="),
    ("--user app on >secret ~* &* +@all --user user-% on >other", ""),
    ("--maxmemory-policy allkeys-lru --evict-protect-keys queue-%", ""),
];

/// The values that the operator means one node to have.
pub(super) struct OperatorFlags {
    rng: SimRng,
    numbers: [u64; GROUPS.len()],
    /// Set when the node has refused its flags. Its next start has none.
    pub(super) was_refused: Rc<Cell<bool>>,
}

impl OperatorFlags {
    pub(super) fn new(seed: u64, node: u64) -> Self {
        Self {
            rng: SimRng::new(seed, format!("flags of n{node}")),
            numbers: [0; GROUPS.len()],
            was_refused: Rc::default(),
        }
    }

    /// Gives `config` the flags of the next start. They are the same on all nodes until `may_vary` is set.
    pub(super) fn apply(&mut self, config: Config, may_vary: bool) -> Config {
        let mut args = ["--node-id", "1", "--cluster", "1=n1:1"].map(str::to_owned).to_vec();
        let was_refused = self.was_refused.take();
        for ((correct, unset), number) in GROUPS.into_iter().zip(&mut self.numbers) {
            let group = match may_vary.then(|| self.rng.below(5)) {
                _ if was_refused => "",
                Some(0) => "",
                Some(1) => unset,
                Some(2) => {
                    *number += self.rng.between(1, 2);
                    correct
                }
                _ => correct,
            };
            args.extend(group.split_whitespace().map(|arg| arg.replace('%', &number.to_string())));
        }
        let Config { requirepass, user_lines, users, sources, replicated, .. } =
            Config::load(&args, &|_| None).expect("the flags are valid").config;
        Config { requirepass, user_lines, users, sources, replicated, ..config }
    }
}
