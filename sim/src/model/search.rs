//! The model of JSON documents and of `FT.SEARCH`. It has no index: it reads every document that the
//! workload can write, and evaluates the few queries that the workload sends.
//!
//! A document has four fields: `a` is a tag, `b` is a number, `c` is a vector of one component, and
//! `d` is text. No two documents have the same number or the same vector.

use super::command::{error, number};
use super::fields::{FIELDS, item_key};
use super::{Item, Model};
use crate::history::value::{Argv, Value};

/// The index of the hashes, and its keys.
pub const HASHES: (&[u8], [&[u8]; 4]) = (b"hashes", [b"hash:0", b"hash:1", b"hash:2", b"hash:3"]);
/// The index of the JSON documents, and its keys.
pub const DOCUMENTS: (&[u8], [&[u8]; 4]) = (b"documents", [b"doc:0", b"doc:1", b"doc:2", b"doc:3"]);

/// The documents with the tag `$word`.
pub const WITH_TAG: &[u8] = b"@b:[$low +inf] @a:{$word}";
/// The documents without the tag `$word`.
pub const WITHOUT_TAG: &[u8] = b"@b:[$low +inf] -@a:{$word}";
/// The documents whose text has `$word`.
pub const WITH_WORD: &[u8] = b"@b:[$low +inf] @d:$word";
/// The two documents whose vectors are nearest to 0.
pub const NEAREST: &[u8] = b"@b:[$low +inf]=>[KNN 2 @c $zero]";

/// Returns a search for the keys that match `query` and whose number is at least `low`, sorted by
/// that number.
pub fn search_call(index: &[u8], query: &[u8], word: &[u8], low: u64) -> Argv {
    let low = low.to_string();
    let parameters: [&[u8]; 8] =
        [b"PARAMS", b"6", b"word", word, b"low", low.as_bytes(), b"zero", &[0; 4]];
    let start: [&[u8]; 6] = [b"FT.SEARCH", index, query, b"NOCONTENT", b"SORTBY", b"b"];
    start.into_iter().chain(parameters).map(Vec::from).collect()
}

/// Returns the names of all items on which a search of `index` depends.
pub(super) fn searched_items(index: &[u8]) -> Vec<Vec<u8>> {
    if index == HASHES.0 {
        HASHES.1.iter().flat_map(|hash| FIELDS.map(|field| item_key(hash, field))).collect()
    } else {
        DOCUMENTS.1.map(Vec::from).into()
    }
}

/// Returns an item by name, at some point in the log.
type Lookup<'m> = &'m dyn Fn(&[u8]) -> Option<&'m Item>;

struct Document {
    key: &'static [u8],
    tag: Option<Vec<u8>>,
    number: i64,
    vector: Option<f64>,
    text: Vec<u8>,
}

impl Document {
    /// Returns `None` if the key is missing or has no number, because no query then matches it.
    fn from_hash(key: &'static [u8], item: Lookup<'_>) -> Option<Self> {
        let [tag, number_text, vector, text] =
            FIELDS.map(|it| item(&item_key(key, it)).map(|it| it.value.clone()));
        let vector =
            vector.and_then(|bytes| bytes.try_into().ok()).map(|it| f32::from_le_bytes(it).into());
        Some(Self {
            key,
            tag,
            number: number(&number_text?)?,
            vector,
            text: text.unwrap_or_default(),
        })
    }

    fn from_json(key: &'static [u8], item: Lookup<'_>) -> Option<Self> {
        let json: serde_json::Value = serde_json::from_slice(&item(key)?.value).ok()?;
        let (tag, text) = (json["a"].as_str().map(Vec::from), json["d"].as_str()?.into());
        Some(Self { key, tag, number: json["b"].as_i64()?, vector: json["c"][0].as_f64(), text })
    }
}

/// Returns the reply to a call of [`search_call`], given the arguments after its name.
pub(super) fn search(args: &[&[u8]], item: Lookup<'_>) -> Value {
    let [index, query, _, _, _, _, _, _, word, _, low, ..] = *args else {
        return error("MODEL does not know this search");
    };
    let mut found: Vec<Document> = if index == HASHES.0 {
        HASHES.1.iter().filter_map(|key| Document::from_hash(key, item)).collect()
    } else {
        DOCUMENTS.1.iter().filter_map(|key| Document::from_json(key, item)).collect()
    };
    found.retain(|document| {
        Some(document.number) >= number(low)
            && match query {
                WITH_TAG => document.tag.as_deref() == Some(word),
                WITHOUT_TAG => document.tag.as_deref() != Some(word),
                WITH_WORD => document.text.split(|byte| *byte == b' ').any(|it| it == word),
                _ => document.vector.is_some(),
            }
    });
    if query == NEAREST {
        found.sort_by_key(|document| document.vector.map(|component| component as u64));
        found.truncate(2);
    }
    found.sort_by_key(|document| document.number);
    let keys = found.iter().map(|document| Value::Bulk(document.key.into()));
    Value::Array(std::iter::once(Value::Int(found.len() as i64)).chain(keys).collect())
}

impl Model {
    /// Executes a `JSON.*` or `FT.*` command.
    pub(super) fn search_command(&mut self, name: &[u8], args: &[&[u8]]) -> Value {
        match (name, args) {
            (b"JSON.SET", [key, b"$", json]) => self.set(key, json, &[b"KEEPTTL"]),
            (b"FT.CREATE", [index, ..]) if self.indexes.insert(index.to_vec()) => Value::ok(),
            (b"FT.CREATE", _) => error("Index already exists"),
            (b"FT.DROPINDEX", [index]) if self.indexes.remove(*index) => Value::ok(),
            (b"FT.DROPINDEX", _) => error("Unknown index name"),
            (b"FT.SEARCH", _) => search(args, &|key| self.items.get(key)),
            _ => error("MODEL does not know this command"),
        }
    }
}
