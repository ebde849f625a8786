//! Clients that look for the leader before they do anything, as those do that were made for Sentinel or Redis Cluster. Any node may be
//! asked, at any time. What it says is judged by who lived then (`check/directions.rs`).

use super::{Work, now, operator};
use crate::history::Direction;
use crate::history::value::{Argv, argv};

impl Work {
    pub(super) async fn look_for_the_leader(&mut self) {
        let node = self.draws.between(1, self.nodes);
        let (question, asked) = (self.question(), now());
        if let Some(said) = operator::ask(node, &question).await {
            let direction = Direction { node, question, asked, answered: now(), said };
            self.shared.borrow_mut().directions.push(direction);
        }
    }

    fn question(&mut self) -> Argv {
        match self.draws.below(3) {
            0 => argv([b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"mymaster"]),
            1 => argv([b"CLUSTER", b"SLOTS"]),
            _ => argv([b"ROLE"]),
        }
    }
}
