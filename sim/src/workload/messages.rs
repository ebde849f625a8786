//! Publish and subscribe. Clients publish unique messages, and others subscribe for a while to a
//! channel or a pattern on any node. The log determines which messages each subscriber must receive
//! (`check/messages.rs`) and how many receivers each message had (the log checker). Some clients
//! enable or subscribe to expiry notifications.

use std::time::Duration;

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::argv;

pub(super) async fn use_channels(client: &mut WorkloadClient) {
    if client.rng.chance(65) {
        let depth = client.pipeline_depth();
        let mut requests = Vec::new();
        for _ in 0..depth {
            let (channel, payload) = (client.key("channel"), client.padded_value());
            let publish = argv([b"PUBLISH", &channel, &payload]);
            requests.push(if client.rng.chance(15) {
                let next = argv([b"PUBLISH", &channel, &client.padded_value()]);
                Request::Transaction(vec![publish, next])
            } else {
                Request::Command(publish)
            });
        }
        client.send(requests).await;
        return;
    }
    // Shards change no setting in a transaction.
    if client.rng.chance(15) && !client.is_sharded() {
        let names = [&b"CONFIG"[..], b"SET", b"notify-keyspace-events", b"Ex"];
        client.send(vec![Request::Transaction(vec![argv(names)])]).await;
        return;
    }
    let channel = client.key("channel");
    let (names, text): ([&[u8]; 2], &[u8]) = match client.rng.below(10) {
        0..4 => ([b"PSUBSCRIBE", b"PUNSUBSCRIBE"], b"channel:*"),
        4..7 => ([b"SUBSCRIBE", b"UNSUBSCRIBE"], b"__keyevent@0__:expired"),
        _ => ([b"SUBSCRIBE", b"UNSUBSCRIBE"], &channel),
    };
    let [begin, end] = names.map(|name| Request::command([name, text]));
    let end = client.rng.chance(60).then_some(end);
    let time = Duration::from_millis(client.rng.between(20, 600));
    let outcomes = client.connection.listen(begin, end, time).await;
    for outcome in &outcomes {
        client.record_outcome(outcome);
    }
    if let Some(last) = outcomes.last() {
        client.back_off(last).await;
    }
}
