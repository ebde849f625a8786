//! What clients do only with shards: an operator assigns the slots, clients send requests at the
//! limits of what a shard may serve, they change the definitions that all shards share, and they
//! search. `check/shard` verifies the outcomes.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use steadfast_status::ShardsReply;
use tokio::time::sleep;

use super::operator::{RETRY_INTERVAL, query};
use super::{SharedClientState, WorkloadClient};
use crate::base::rng::SimRng;
use crate::check::shard::SETTINGS;
use crate::history::Request;
use crate::history::value::{Argv, Value, argv};
use crate::model::scripts;
use crate::plan::{Layout, key_in_slot};

/// The latest start of the assignment. Until then, clients meet shards without slots.
const ASSIGNMENT_MS_MAX: u64 = 1500;

/// The prefix `own:` protects the documents from eviction.
const CREATE_INDEX: &str = "FT.CREATE all ON JSON PREFIX 1 own:document: SCHEMA $.text TEXT NOSTEM";
/// Enough different words for the index entries of a document to be larger than the document.
const DOCUMENT_WORDS: usize = 24;
/// Enough different words for those entries to be larger than all other memory of a batch.
const LARGE_DOCUMENT_WORDS: usize = 400;

/// Assigns the slots as `steadfast shard create` does, and retries for as long as necessary.
pub async fn assign_slots(layout: Layout, seed: u64, shared: Rc<RefCell<SharedClientState>>) {
    let mut rng = SimRng::new(seed, "assignment");
    sleep(Duration::from_millis(rng.below(ASSIGNMENT_MS_MAX))).await;
    let command = loop {
        if let Some(command) = assign_command(&layout, &mut rng).await {
            break command;
        }
        sleep(RETRY_INTERVAL).await;
    };
    // Any shard can be the first to have its slots.
    let mut shards: Vec<usize> = layout.owners().collect();
    shards.rotate_left(seed as usize % layout.owners().len());
    for shard in shards {
        while query(random_node(&layout, shard, &mut rng), &command).await != Some(Value::ok()) {
            sleep(RETRY_INTERVAL).await;
        }
    }
    shared.borrow_mut().awaits_slots = false;
}

/// Returns `CLUSTER ASSIGN`, or `None` if the definitions of the shards differ.
async fn assign_command(layout: &Layout, rng: &mut SimRng) -> Option<Argv> {
    let (mut command, mut digests) = (argv([b"CLUSTER", b"ASSIGN"]), Vec::new());
    for shard in layout.owners() {
        let reply = inspect_shard(layout, shard, rng).await;
        let slots = layout.slots(shard);
        let [first, last] = [slots.start(), slots.end()].map(u16::to_string);
        command.extend(
            [reply.name, reply.cluster_id, first, last, reply.encoded_nodes].map(Vec::from),
        );
        digests.push(reply.definitions_digest);
    }
    digests.windows(2).all(|pair| pair[0] == pair[1]).then_some(command)
}

/// Returns the reply of any node of a shard to `INSPECT SHARDS`.
pub(super) async fn inspect_shard(layout: &Layout, shard: usize, rng: &mut SimRng) -> ShardsReply {
    loop {
        let reply = query(random_node(layout, shard, rng), &argv([b"INSPECT", b"SHARDS"])).await;
        match reply.and_then(|reply| ShardsReply::from_json(reply.bytes())) {
            Some(reply) if reply.encoded_layout.is_some() => return reply,
            _ => sleep(RETRY_INTERVAL).await,
        }
    }
}

pub(super) fn random_node(layout: &Layout, shard: usize, rng: &mut SimRng) -> u64 {
    rng.between(*layout.nodes(shard).start(), *layout.nodes(shard).end())
}

/// Uses the first and the last slot of each shard. Requests with two keys usually span two slots,
/// of one shard or of two.
pub(super) async fn use_slots(client: &mut WorkloadClient) {
    let (layout, value) = (client.connection.layout().clone(), client.unique_value());
    let mut key = |prefix: &[u8]| {
        let slots = layout.slots(client.rng.below(layout.owners().len() as u64) as usize);
        key_in_slot(prefix, client.rng.pick(&[*slots.start(), *slots.end()]))
    };
    let (one, other) = (key(b"register:edge"), key(b"register:edge"));
    // The `linearizable` checker skips the keys of scripts, and cannot see undeclared ones.
    let (declared, undeclared) = (key(b"register:script"), key(b"register:script"));
    let request = match client.rng.below(10) {
        0..3 => Request::command([b"SET", &one, &value]),
        3..5 => Request::command([b"GET", &one]),
        5 => Request::command([b"MSET", &one, &value, &other, &value]),
        6 => Request::command([b"MGET", &one, &other]),
        7 => Request::Transaction(vec![argv([b"SET", &one, &value]), argv([b"GET", &other])]),
        _ => {
            let body = scripts::SET_UNDECLARED.as_bytes();
            Request::command([b"EVAL", body, b"1", &declared, &undeclared, &value])
        }
    };
    client.send(client.make_some_reads_stale(vec![request])).await;
}

/// Changes a user, a setting or a queue rule on the client's current node.
pub(super) async fn change_definition(client: &mut WorkloadClient) {
    if client.shared.borrow().awaits_slots || uses_added_shard(client) {
        return;
    }
    let client_number: u64 = client.name[1..].parse().expect("a client's name has a number");
    let value = (client.at.0 * 100 + client_number).to_string();
    let (value, number) = (value.as_bytes(), client.rng.below(2));
    let (user, rule) = (format!("user{number}"), format!("rule{number}:*"));
    let (user, rule, keys) = (user.as_bytes(), rule.as_bytes(), [b"~", value].concat());
    let request = match client.rng.below(10) {
        0..3 => Request::command([b"ACL", b"SETUSER", user, b"reset", b"on", &keys]),
        3 => Request::command([b"ACL", b"DELUSER", user]),
        4..6 => Request::command([b"QUEUE", b"SET", rule, b"RETRIES", value]),
        6 => Request::command([b"QUEUE", b"DEL", rule]),
        _ => Request::command([b"CONFIG", b"SET", SETTINGS[number as usize].as_bytes(), value]),
    };
    client.call(request).await;
}

/// Changes a setting after all faults have healed, which all shards must confirm.
pub(super) async fn finish_definitions(client: &mut WorkloadClient) {
    define(client, argv([b"CONFIG", b"SET", SETTINGS[0].as_bytes(), b"1"])).await;
}

/// Applies a definition to all shards. Before the slots are assigned, a shard would change only its
/// own definitions.
pub(super) async fn define(client: &mut WorkloadClient, call: Argv) {
    while client.shared.borrow().awaits_slots {
        sleep(RETRY_INTERVAL).await;
    }
    loop {
        client.leave_abandoned_node();
        if uses_added_shard(client) {
            client.move_to_random_node();
        } else if client.call(Request::Command(call.clone())).await.reply().is_some() {
            return;
        } else {
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Writes one of the client's two documents, each of which has its own slot, or searches.
pub(super) async fn use_documents(client: &mut WorkloadClient) {
    client.leave_abandoned_node();
    let is_member = !client.shared.borrow().awaits_slots && !uses_added_shard(client);
    if is_member && !client.progress.has_created_indexes {
        let outcome = client.call(Request::Command(create_index())).await;
        client.progress.has_created_indexes = outcome.reply().is_some();
    } else if is_member && client.rng.chance(30) {
        client.call(search_request()).await;
    } else {
        let (name, step) = (&client.name, client.at.0);
        let count = if client.mix.large_values { LARGE_DOCUMENT_WORDS } else { DOCUMENT_WORDS };
        let words: Vec<_> = (0..count).map(|it| format!("{name}s{step}w{it}")).collect();
        let key = format!("own:document:{name}:{}", client.rng.below(2));
        let json = format!(r#"{{"text":"{}"}}"#, words.join(" "));
        client.call(Request::command([b"JSON.SET", key.as_bytes(), b"$", json.as_bytes()])).await;
    }
}

/// Searches after all faults have healed, until that succeeds.
pub(super) async fn finish_searches(client: &mut WorkloadClient) {
    loop {
        define(client, create_index()).await;
        if client.call(search_request()).await.reply().is_some_and(|reply| !reply.is_error("")) {
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn create_index() -> Argv {
    CREATE_INDEX.split(' ').map(Vec::from).collect()
}

/// Returns a search for all documents.
pub fn search_request() -> Request {
    Request::command([b"FT.SEARCH", b"all", b"*", b"LIMIT", b"0", b"1000"])
}

/// Returns whether the client's node may be outside the deployment, and have its own definitions.
fn uses_added_shard(client: &WorkloadClient) -> bool {
    let layout = client.connection.layout();
    layout.added_shards().contains(&layout.shard_of(client.connection.node()))
}

/// Sometimes flushes the shard of the client's current node.
pub(super) async fn flush_shard(client: &mut WorkloadClient) {
    if client.rng.chance(15) {
        client.call(Request::command([b"FLUSHALL"])).await;
    }
}

/// Adds an entry to the log of a shard that has no slots.
pub(super) async fn write_without_slots(client: &mut WorkloadClient, shard: usize) {
    loop {
        let node = random_node(client.connection.layout(), shard, &mut client.rng);
        if !client.shared.borrow().abandoned.contains(&node) {
            client.connection.move_to(node);
            if client.call(Request::command([b"SCRIPT", b"FLUSH"])).await.reply().is_some() {
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
