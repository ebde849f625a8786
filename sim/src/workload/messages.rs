//! Channels: clients publish what nobody else does, and others listen for a while, to a channel or by a pattern, on whatever node they
//! are. The log says what each must have heard (`check/messages.rs`), and how many receivers each message had (the witness). Some listen to
//! keys that end, once somebody has switched that on.

use std::time::Duration;

use super::Work;
use crate::history::Request;
use crate::history::value::argv;

impl Work {
    pub(super) async fn use_channels(&mut self) {
        if self.draws.chance(65) {
            let depth = self.depth();
            let mut requests = Vec::new();
            for _ in 0..depth {
                let (channel, payload) = (self.key("channel"), self.sized());
                let publish = argv([b"PUBLISH", &channel, &payload]);
                requests.push(if self.draws.chance(15) {
                    let next = argv([b"PUBLISH", &channel, &self.sized()]);
                    Request::Transaction(vec![publish, next])
                } else {
                    Request::Command(publish)
                });
            }
            self.send(requests).await;
            return;
        }
        if self.draws.chance(15) {
            let words = [&b"CONFIG"[..], b"SET", b"notify-keyspace-events", b"Ex"];
            self.send(vec![Request::Transaction(vec![argv(words)])]).await;
            return;
        }
        let channel = self.key("channel");
        let (words, text): ([&[u8]; 2], &[u8]) = match self.draws.below(10) {
            0..4 => ([b"PSUBSCRIBE", b"PUNSUBSCRIBE"], b"channel:*"),
            4..7 => ([b"SUBSCRIBE", b"UNSUBSCRIBE"], b"__keyevent@0__:expired"),
            _ => ([b"SUBSCRIBE", b"UNSUBSCRIBE"], &channel),
        };
        let [begin, end] = words.map(|word| Request::command([word, text]));
        let end = self.draws.chance(60).then_some(end);
        let time = Duration::from_millis(self.draws.between(20, 600));
        let outcomes = self.client.listen(begin, end, time).await;
        for outcome in &outcomes {
            self.tally(outcome);
        }
        if let Some(last) = outcomes.last() {
            self.step_aside(last).await;
        }
    }
}
