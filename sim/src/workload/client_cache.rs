//! Copies: clients keep what they have read, and drop it when they are told that it is old (CLIENT TRACKING). Others write meanwhile, and
//! keys end. When such a client reads again, it must have been told before of everything that has changed (`Client::keep_copies`).

use std::time::Duration;

use super::Work;

impl Work {
    pub(super) async fn keep_copies(&mut self) {
        let keys: Vec<Vec<u8>> = ["register", "short"].map(|kind| self.key(kind)).into();
        let how: &[&[u8]] = match self.draws.below(4) {
            0 => &[b"BCAST"],
            1 => &[b"OPTOUT", b"NOLOOP"],
            _ => &[],
        };
        let rounds = self.draws.between(2, 6);
        let pauses: Vec<Duration> =
            (0..rounds).map(|_| Duration::from_millis(self.draws.between(1, 300))).collect();
        let (node, resp3) = (self.client.node(), self.client.resp3);
        self.client.move_to(node); // a connection of its own
        self.client.resp3 = true;
        let outcomes = self.client.keep_copies(how, &keys, &pauses).await;
        self.client.move_to(node);
        self.client.resp3 = resp3;
        outcomes.iter().for_each(|outcome| self.tally(outcome));
        if let Some(last) = outcomes.last() {
            self.step_aside(last).await;
        }
    }
}
