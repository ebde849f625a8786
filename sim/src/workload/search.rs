//! Clients write hashes and JSON documents, let them expire, roll writes back, rebuild the indexes,
//! and search. The log checker compares every search with `model/search.rs`.

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::{Argv, argv};
use crate::model::fields::FIELDS;
use crate::model::scripts;
use crate::model::search::{DOCUMENTS, HASH_DIMENSIONS, HASHES, NUMBER_MAX, WORDS, search_call};

/// Searches reach the hashes through an alias.
const DEFINITIONS: [&str; 3] = [
    "FT.CREATE hash-index PREFIX 1 hash: SCHEMA a TAG b NUMERIC d TEXT \
     c VECTOR HNSW 8 TYPE FLOAT32 DIM 64 DISTANCE_METRIC L2 TRAINING_THRESHOLD 2",
    "FT.ALIASADD hashes hash-index",
    "FT.CREATE documents ON JSON PREFIX 1 doc: SCHEMA $.a AS a TAG $.b AS b NUMERIC $.d AS d TEXT \
     $.c AS c VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
];

pub(super) async fn use_indexes(client: &mut WorkloadClient) {
    if !std::mem::replace(&mut client.progress.has_created_indexes, true) {
        client.call_until_applied(recreate_indexes()).await;
    }
    let requests = (0..client.rng.between(1, 3)).map(|_| index_request(client)).collect();
    client.send(requests).await;
}

fn index_request(client: &mut WorkloadClient) -> Request {
    let (hash, document) = (client.rng.pick(&HASHES.1), client.rng.pick(&DOCUMENTS.1));
    let (field, ms) = (client.rng.pick(&FIELDS), client.rng.between(1, 200).to_string());
    match client.rng.below(100) {
        0..24 => Request::Command(write_call(client)),
        24..28 => Request::Transaction(vec![write_call(client), random_search(client)]),
        28..36 => Request::command([b"HPEXPIRE", hash, ms.as_bytes(), b"FIELDS", b"1", field]),
        36..41 => Request::command([b"PEXPIRE", document, ms.as_bytes()]),
        41..43 => Request::command([b"HDEL", hash, field]),
        43..45 => Request::command([b"DEL", client.rng.pick(&[hash, document])]),
        45..48 => Request::command([b"RENAME", document, client.rng.pick(&DOCUMENTS.1)]),
        48..52 => {
            let script = argv([b"EVAL", scripts::RUNAWAY_CALL.as_bytes(), b"1", b"unused"]);
            Request::Command([script, write_call(client)].concat())
        }
        52 => recreate_indexes(),
        53 => start_long_backfill(client),
        _ => Request::Command(random_search(client)),
    }
}

/// Indexes one document with so many fields that the backfill takes several entries. No client
/// searches this index, but its progress and its memory must be equal on all nodes.
fn start_long_backfill(client: &mut WorkloadClient) -> Request {
    let json = format!(r#"["{}"]"#, "x ".repeat(client.rng.between(400, 800) as usize));
    let fields = (1..=32).map(|number| format!(" $[0:{number}] AS f{number} TEXT"));
    let start = "FT.CREATE long ON JSON PREFIX 1 long: SCHEMA".to_owned();
    let create: String = std::iter::once(start).chain(fields).collect();
    Request::Transaction(vec![
        argv([b"FT.DROPINDEX", b"long"]),
        argv([b"JSON.SET", b"long:0", b"$", json.as_bytes()]),
        create.split(' ').map(Vec::from).collect(),
    ])
}

fn write_call(client: &mut WorkloadClient) -> Argv {
    let [tag, first, second] = [(); 3].map(|()| client.rng.pick(&WORDS));
    let [number, component] = [(); 2].map(|()| client.rng.below(NUMBER_MAX));
    if client.rng.chance(50) {
        let json =
            format!(r#"{{"a":"{tag}","b":{number},"c":[{component}],"d":"{first} {second}"}}"#);
        return argv([b"JSON.SET", client.rng.pick(&DOCUMENTS.1), b"$", json.as_bytes()]);
    }
    let mut vector = (component as f32).to_le_bytes().to_vec();
    vector.resize(4 * HASH_DIMENSIONS, 0);
    let values =
        [tag.into(), number.to_string().into(), vector, format!("{first} {second}").into()];
    let pairs = FIELDS.into_iter().zip(values).flat_map(|(field, value)| [field.into(), value]);
    argv([b"HSET", client.rng.pick(&HASHES.1)]).into_iter().chain(pairs).collect()
}

fn random_search(client: &mut WorkloadClient) -> Argv {
    let index = client.rng.pick(&[HASHES.0, DOCUMENTS.0]);
    search_call(index, client.rng.below(NUMBER_MAX))
}

/// Drops and creates both indexes atomically, so that no search finds an index missing.
fn recreate_indexes() -> Request {
    let drops = [b"hash-index", DOCUMENTS.0].map(|index| argv([b"FT.DROPINDEX", index]));
    let creates = DEFINITIONS.map(|line| line.split(' ').map(Vec::from).collect());
    // A low instruction limit keeps the runaway script cheap.
    let limit = argv([b"CONFIG", b"SET", b"script-instructions-max", b"1000000"]);
    Request::Transaction(drops.into_iter().chain(creates).chain([limit]).collect())
}
