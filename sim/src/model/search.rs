//! The model of JSON documents and of `FT.SEARCH`. It has no index: it reads every document that the
//! workload can write, and evaluates the random queries that the workload sends.
//!
//! A document has four fields: `a` is a tag, `b` is a number, `c` is a vector with one nonzero component, and
//! `d` is text. No two documents have the same number or the same vector.

use super::command::{error, number};
use super::fields::{FIELDS, item_key};
use super::{Item, Model};
use crate::base::rng::SimRng;
use crate::history::value::{Argv, Value};

/// The index of the hashes, and its keys.
pub const HASHES: (&[u8], [&[u8]; 4]) = (b"hashes", [b"hash:0", b"hash:1", b"hash:2", b"hash:3"]);
/// The index of the JSON documents, and its keys.
pub const DOCUMENTS: (&[u8], [&[u8]; 4]) = (b"documents", [b"doc:0", b"doc:1", b"doc:2", b"doc:3"]);

/// The words of texts and tags. None of them has a stem.
pub const WORDS: [&str; 4] = ["red", "green", "grey", "blue"];
/// Numbers and vectors are drawn below this, so that no two are equal, and an `f32` holds them.
pub const NUMBER_MAX: u64 = 1 << 24;
/// The vector of a hash is padded with zeros to this many components, so that it is quantized.
pub const HASH_DIMENSIONS: usize = 64;

/// The text of a query, and what it means.
type Condition = (String, Box<dyn Fn(&Document) -> bool>);

fn random_condition(rng: &mut SimRng, depth: u32) -> Condition {
    let (word, other, bound) = (rng.pick(&WORDS), rng.pick(&WORDS), rng.below(NUMBER_MAX) as i64);
    let (start, end) = word.split_at(2);
    let has = |it: &Document, test: &dyn Fn(&str) -> bool| {
        it.text.iter().flat_map(|it| it.split(' ')).any(test)
    };
    match rng.below(if depth == 0 { 8 } else { 16 }) {
        0 => (
            format!("@a:{{{word}|{other}}}"),
            Box::new(move |it| [Some(word), Some(other)].contains(&it.tag.as_deref())),
        ),
        1 => (format!("@b:[({bound} +inf]"), Box::new(move |it| it.number > bound)),
        2 => (word.into(), Box::new(move |it| has(it, &|it| it == word))),
        3 => (format!("@d:{start}*"), Box::new(move |it| has(it, &|it| it.starts_with(start)))),
        4 => (format!("*{end}"), Box::new(move |it| has(it, &|it| it.ends_with(end)))),
        5 => (format!("%{word}x%"), Box::new(move |it| has(it, &|it| it == word))),
        6 => (
            format!("\"{word} {other}\""),
            Box::new(move |it| it.text == Some(format!("{word} {other}"))),
        ),
        7 => ("ismissing(@a)".into(), Box::new(|it| it.tag.is_none())),
        kind => {
            let [(left, one), (right, two)] = [(); 2].map(|()| random_condition(rng, depth - 1));
            match kind {
                8..10 => (format!("-({left})"), Box::new(move |it| !one(it))),
                10 => (format!("({left}) ~({right})"), one),
                11..13 => (format!("({left}) ({right})"), Box::new(move |it| one(it) && two(it))),
                _ => (format!("({left})|({right})"), Box::new(move |it| one(it) || two(it))),
            }
        }
    }
}

/// Returns the condition of a search, and whether it wants only the two vectors nearest to 0.
fn random_query(seed: u64) -> (Condition, bool) {
    let mut rng = SimRng::new(seed, "query");
    (random_condition(&mut rng, 2), rng.chance(25))
}

/// Returns a random search, which sorts keys by their number and returns their text. An unused
/// parameter tells the model the seed, so that it needs no parser.
pub fn search_call(index: &[u8], seed: u64) -> Argv {
    let ((condition, _), is_nearest) = random_query(seed);
    let query = format!(
        "(@b:[0 +inf] ({condition})){}",
        if is_nearest { "=>[KNN 2 @c $zero]" } else { "" }
    );
    let zero = vec![0; 4 * if index == HASHES.0 { HASH_DIMENSIONS } else { 1 }];
    let start: [&[u8]; 7] =
        [b"FT.SEARCH", index, query.as_bytes(), b"PARAMS", b"4", b"zero", &zero];
    let end = format!("seed {seed} RETURN 1 d SORTBY b DIALECT 2");
    start.into_iter().chain(end.split(' ').map(str::as_bytes)).map(Vec::from).collect()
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
    tag: Option<String>,
    number: i64,
    vector: Option<f64>,
    text: Option<String>,
}

impl Document {
    /// Returns `None` if the key is missing or has no number, because no query then matches it.
    fn from_hash(key: &'static [u8], item: Lookup<'_>) -> Option<Self> {
        let [tag, number_text, vector, text] =
            FIELDS.map(|it| item(&item_key(key, it)).map(|it| it.value.clone()));
        let vector = vector
            .and_then(|bytes| bytes.first_chunk().copied())
            .map(|it| f32::from_le_bytes(it).into());
        let [tag, text] = [tag, text].map(|it| String::from_utf8(it?).ok());
        Some(Self { key, tag, number: number(&number_text?)?, vector, text })
    }

    fn from_json(key: &'static [u8], item: Lookup<'_>) -> Option<Self> {
        let json: serde_json::Value = serde_json::from_slice(&item(key)?.value).ok()?;
        let [tag, text] = ["a", "d"].map(|name| json[name].as_str().map(String::from));
        Some(Self { key, tag, number: json["b"].as_i64()?, vector: json["c"][0].as_f64(), text })
    }
}

/// Returns the reply to a call of [`search_call`], given the arguments after its name.
pub(super) fn search(args: &[&[u8]], item: Lookup<'_>) -> Value {
    let [index, _, _, _, _, _, b"seed", seed, ..] = *args else {
        return error("MODEL does not know this search");
    };
    let mut found: Vec<Document> = if index == HASHES.0 {
        HASHES.1.iter().filter_map(|key| Document::from_hash(key, item)).collect()
    } else {
        DOCUMENTS.1.iter().filter_map(|key| Document::from_json(key, item)).collect()
    };
    let ((_, matches), is_nearest) = random_query(number(seed).unwrap_or(0) as u64);
    found.retain(matches);
    if is_nearest {
        found.retain(|document| document.vector.is_some());
        found.sort_by_key(|document| document.vector.map(|component| component as u64));
        found.truncate(2);
    }
    found.sort_by_key(|document| document.number);
    let keys = found.iter().flat_map(|document| {
        let fields =
            document.text.iter().flat_map(|text| ["d", text]).map(|it| Value::Bulk(it.into()));
        [Value::Bulk(document.key.into()), Value::Array(fields.collect())]
    });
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
            // The workload adds an alias only to an index that it has just created.
            (b"FT.ALIASADD", _) => Value::ok(),
            (b"FT.SEARCH", _) => search(args, &|key| self.items.get(key)),
            _ => error("MODEL does not know this command"),
        }
    }
}
