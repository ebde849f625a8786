//! Clients publish messages, change keys and let them expire, while feeds record the events. Each
//! client also consumes both feeds, and continues after its last entry when it reconnects.
//! `check/feeds.rs` verifies that the consumers read every event once and in order.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use super::WorkloadClient;
use crate::check::feeds::{
    CHANNEL_PREFIX, EVENT_FEED, KEY_PREFIX, MESSAGE_FEED, READ_COUNT, entries,
};
use crate::history::value::{Argv, argv};
use crate::history::{ConnectionId, Request};
use crate::model::scripts;
use crate::plan::{InjectedBug, WorkloadKind};

/// How far a client has read the feeds.
#[derive(Debug, Default)]
pub(super) struct Consumer {
    has_set_feeds: bool,
    /// For each feed, the id of the last entry and the connection that read it.
    last_read: BTreeMap<&'static [u8], (Vec<u8>, Option<ConnectionId>)>,
}

pub(super) async fn use_feeds(client: &mut WorkloadClient) {
    if !std::mem::replace(&mut client.progress.consumer.has_set_feeds, true) {
        set_feeds(client).await;
    }
    // The other workloads cannot tolerate FLUSHALL. It also hides lost entries from the feed
    // checker, so half of the seeds have none.
    let may_flush = client.mix.kinds == [WorkloadKind::Feeds] && client.seed % 2 == 1;
    let requests = match client.rng.below(100) {
        0..20 => {
            (0..client.rng.between(1, 3)).map(|_| Request::Command(publish_call(client))).collect()
        }
        20..26 => {
            let (first, key) = (publish_call(client), recorded_key(client));
            vec![Request::Transaction(vec![first, set_call(client, &key), publish_call(client)])]
        }
        26..46 => return set_and_delete(client).await,
        46..48 => {
            let (body, key) = (scripts::RUNAWAY_EVENTS.as_bytes(), recorded_key(client));
            vec![Request::command([
                b"EVAL",
                body,
                b"1",
                &key,
                CHANNEL_PREFIX,
                &client.unique_value(),
            ])]
        }
        48..50 => {
            vec![Request::command([b"EVAL", scripts::FLUSH_OTHER.as_bytes(), b"1", b"unused"])]
        }
        50 if may_flush => vec![Request::command([b"FLUSHALL"])],
        _ => {
            let feed = client.rng.pick(&[MESSAGE_FEED, EVENT_FEED]);
            read_feed(client, feed).await;
            return;
        }
    };
    client.send(requests).await;
}

/// Reads both feeds to their end, after all other clients have finished.
pub(super) async fn finish_feeds(client: &mut WorkloadClient) {
    for feed in [MESSAGE_FEED, EVENT_FEED] {
        while read_feed(client, feed).await.is_none_or(|count| count == READ_COUNT) {}
    }
}

async fn set_feeds(client: &mut WorkloadClient) {
    let (channels, keys) = ([CHANNEL_PREFIX, b"*"].concat(), [KEY_PREFIX, b"*"].concat());
    let calls = vec![
        argv([b"FEED", b"SET", MESSAGE_FEED, b"CHANNELS", &channels]),
        argv([b"FEED", b"SET", EVENT_FEED, b"EVENTS", b"g$x", b"MATCH", &keys]),
        // A low instruction limit keeps the runaway script cheap.
        argv([b"CONFIG", b"SET", b"script-instructions-max", b"1000000"]),
    ];
    client.call_until_applied(Request::Transaction(calls)).await;
}

fn publish_call(client: &mut WorkloadClient) -> Argv {
    let channel = if client.rng.chance(90) { client.key("news") } else { b"unrecorded".to_vec() };
    argv([b"PUBLISH", &channel, &client.unique_value()])
}

fn recorded_key(client: &mut WorkloadClient) -> Vec<u8> {
    [KEY_PREFIX, &client.unique_value()].concat()
}

fn set_call(client: &mut WorkloadClient, key: &[u8]) -> Argv {
    argv([b"SET", key, b"1", b"PX", client.rng.between(1, 150).to_string().as_bytes()])
}

/// The reply to DEL tells the checker whether the key has expired.
async fn set_and_delete(client: &mut WorkloadClient) {
    let key = recorded_key(client);
    let set = Request::Command(set_call(client, &key));
    if client.call(set).await.reply().is_some() {
        sleep(Duration::from_millis(client.rng.below(80))).await;
        client.call(Request::command([b"DEL", &key])).await;
    }
}

/// Reads the next entries of a feed. Returns their number, or `None` if the request fails.
async fn read_feed(client: &mut WorkloadClient, feed: &'static [u8]) -> Option<usize> {
    let skips = client.is_injected(InjectedBug::FeedResumedAtEnd);
    let after = match client.progress.consumer.last_read.get(feed) {
        Some((_, connection)) if skips && *connection != client.connection.connection() => {
            b"$".to_vec()
        }
        Some((id, _)) => id.clone(),
        None => b"0".to_vec(),
    };
    let (count, ms) = (READ_COUNT.to_string(), super::queues::block_timeout_ms(client).to_string());
    let (count, ms) = (count.as_bytes(), ms.as_bytes());
    let read =
        Request::command([b"XREAD", b"COUNT", count, b"BLOCK", ms, b"STREAMS", feed, &after]);
    let outcome = client.call(read).await;
    let reply = outcome.reply()?;
    if let Some((id, _)) = entries(reply).last() {
        let last = (id.bytes().to_vec(), client.connection.connection());
        client.progress.consumer.last_read.insert(feed, last);
    }
    Some(entries(reply).count())
}
