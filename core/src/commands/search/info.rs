//! FT.INFO (<https://redis.io/docs/latest/commands/ft.info/>). Clients read the fields and the
//! attributes by position, so the reply has all those of RediSearch 2.10, in their order.

use alloc::vec;
use alloc::vec::Vec;

use super::results::SearchResults;
use super::scope::SearchScope;
use super::{find_index, with_searcher};
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::SLOTS;
use crate::base::reply::Reply;
use crate::commands::options::definition::fields;
use crate::search::aggregate::Row;
use crate::search::parts::{INVALID_PART, Part, PartWriter};
use crate::search::scalar::{Scalar, print_number};
use crate::search::schema::{Field, FieldKind, Schema, VectorField};
use crate::search::text::{Language, StopWords};
use crate::search::vector::{Element, Metric};
use crate::spec::KeyAccess;
use crate::spec::args::Args;
use crate::txn::View;

/// The memory of one attribute in the reply, and of the statistics, in bytes.
const ATTRIBUTE_BYTES: usize = 3 << 10;
const STATISTICS_BYTES: usize = 8 << 10;
/// The values of the statistics that Steadfast does not have.
const ZERO: Reply<'static> = Reply::Int(0);
const ZERO_DOUBLE: Reply<'static> = Reply::Double(0.0);

/// The documents, the bytes of memory, the failures, the running backfills, the indexed share of the
/// keys and the number of shards. Each is a sum over those shards.
type Counts = [f64; 6];

pub(super) fn run<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    describe(view, args, |counts| counts)
}

/// Returns the reply, or the counts of this shard if `scope` asks for a part.
pub(super) fn run_in_scope(
    view: &View<'_>,
    args: Args<'_>,
    scope: &SearchScope,
) -> Result<SearchResults> {
    let (meter, mut counts) = (&view.meter(), Counts::default());
    let parts = match scope {
        SearchScope::Whole => return Ok(SearchResults::from_reply(run(view, args)?.into_owned())),
        SearchScope::Part => {
            describe(view, args, |own| core::mem::replace(&mut counts, own))?;
            let mut part = PartWriter::default();
            part.push(&Row::new(None, counts.map(Scalar::number).into()), meter)?;
            return Ok(SearchResults::from_part(part.finish(0)));
        }
        SearchScope::Merge(parts) => parts,
    };
    for part in parts.iter() {
        let cells = Part::new(part)?.next_row(meter)?.ok_or(INVALID_PART)?.cells;
        counts.iter_mut().zip(cells).for_each(|(sum, it)| *sum += it.to_number().unwrap_or(0.0));
    }
    Ok(SearchResults::from_reply(describe(view, args, |_| counts)?.into_owned()))
}

/// Builds the reply. `replace` gets the counts of this node, and returns those to report.
fn describe<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    replace: impl FnOnce(Counts) -> Counts,
) -> Result<Reply<'a>> {
    let (name, index) = find_index(view, args.bytes()?).or(Err(ReplyError::UNKNOWN_INDEX))?;
    with_searcher(view, args, (index, KeyAccess::READ), |searcher| {
        let (schema, totals) = (index.schema(), searcher.totals());
        searcher.meter().allocate(STATISTICS_BYTES + ATTRIBUTE_BYTES * schema.fields.len())?;
        let indexed = index.backfill().map_or(1.0, |it| f64::from(it.slot) / SLOTS as f64);
        let is_indexing = u8::from(index.backfill().is_some() && !index.has_failed());
        let counts @ [_, _, failures, ..] = replace([
            totals.documents as f64,
            totals.used_bytes as f64,
            totals.failures as f64,
            is_indexing.into(),
            indexed,
            1.0,
        ]);
        let mut info = vec![
            ("index_name", Reply::bulk_owned(name)),
            ("index_options", Reply::Array(Vec::new())),
            ("index_definition", definition(schema)),
            ("attributes", Reply::Array(schema.fields.iter().map(attribute).collect())),
        ];
        info.extend(statistics(counts));
        if let StopWords::Custom(words) = &schema.stop_words {
            let words = view.budget().collect(words.iter().map(|word| Reply::bulk(word)));
            info.push(("stopwords_list", Reply::Array(words)));
        }
        info.extend([
            ("dialect_stats", zeros(&["dialect_1", "dialect_2", "dialect_3", "dialect_4"], &ZERO)),
            index_errors(failures as i64, index.has_failed()),
            (
                "field statistics",
                Reply::Array(schema.fields.iter().map(field_statistics).collect()),
            ),
        ]);
        Ok(fields(info))
    })
}

fn statistics(counts: Counts) -> Vec<(&'static str, Reply<'static>)> {
    let [documents, bytes, failures, backfills, indexed, shards] = counts;
    let collection = [
        "bytes_collected",
        "total_ms_run",
        "total_cycles",
        "average_cycle_time_ms",
        "last_run_time_ms",
        "gc_numeric_trees_missed",
        "gc_blocks_denied",
    ];
    vec![
        ("num_docs", Reply::Int(documents as i64)),
        ("max_doc_id", ZERO),
        ("num_terms", ZERO),
        ("num_records", ZERO),
        ("inverted_sz_mb", ZERO_DOUBLE),
        ("vector_index_sz_mb", ZERO_DOUBLE),
        ("total_inverted_index_blocks", ZERO),
        ("offset_vectors_sz_mb", ZERO_DOUBLE),
        ("doc_table_size_mb", ZERO_DOUBLE),
        ("sortable_values_size_mb", ZERO_DOUBLE),
        ("key_table_size_mb", ZERO_DOUBLE),
        ("tag_overhead_sz_mb", ZERO_DOUBLE),
        ("text_overhead_sz_mb", ZERO_DOUBLE),
        ("total_index_memory_sz_mb", Reply::Double(bytes / f64::from(1 << 20))),
        ("geoshapes_sz_mb", ZERO_DOUBLE),
        ("records_per_doc_avg", ZERO_DOUBLE),
        ("bytes_per_record_avg", ZERO_DOUBLE),
        ("offsets_per_term_avg", ZERO_DOUBLE),
        ("offset_bits_per_record_avg", ZERO_DOUBLE),
        ("hash_indexing_failures", Reply::Int(failures as i64)),
        ("total_indexing_time", ZERO_DOUBLE),
        ("indexing", Reply::flag(backfills > 0.0)),
        ("percent_indexed", Reply::Double(indexed / shards)),
        ("number_of_uses", ZERO),
        ("cleaning", ZERO),
        ("gc_stats", zeros(&collection, &ZERO_DOUBLE)),
        (
            "cursor_stats",
            zeros(&["global_idle", "global_total", "index_capacity", "index_total"], &ZERO),
        ),
    ]
}

fn zeros(names: &[&'static str], zero: &Reply<'static>) -> Reply<'static> {
    fields(names.iter().map(|name| (*name, zero.clone())).collect())
}

fn index_errors(failures: i64, has_failed: bool) -> (&'static str, Reply<'static>) {
    let errors = vec![
        ("indexing failures", Reply::Int(failures)),
        ("last indexing error", text(if has_failed { "the backfill has failed" } else { "N/A" })),
        ("last indexing error key", text("N/A")),
    ];
    ("Index Errors", fields(errors))
}

fn field_statistics(field: &Field) -> Reply<'_> {
    let (identifier, alias) = (Reply::bulk(&field.identifier), Reply::bulk(&field.alias));
    fields(vec![("identifier", identifier), ("attribute", alias), index_errors(0, false)])
}

fn number(value: f64) -> Reply<'static> {
    Reply::Decimal(print_number(value).into_bytes().into())
}

fn definition(schema: &Schema) -> Reply<'_> {
    let prefixes = schema.prefixes.iter().map(|prefix| Reply::bulk(prefix));
    let language = Some(&schema.language).filter(|it| **it != Language::ENGLISH);
    let parts = [
        ("key_type", Some(text(if schema.is_on_json() { "JSON" } else { "HASH" }))),
        ("prefixes", Some(Reply::Array(prefixes.collect()))),
        ("filter", schema.filter.as_ref().map(|filter| Reply::bulk(&filter.text))),
        ("default_language", language.map(|it| name_of(&Language::NAMES, it))),
        ("default_score", Some(number(schema.default_score))),
        ("score_field", schema.score_field.as_deref().map(Reply::bulk)),
    ];
    fields(parts.into_iter().filter_map(|(name, part)| Some((name, part?))).collect())
}

fn attribute(field: &Field) -> Reply<'_> {
    let details = match &field.kind {
        FieldKind::Text { weight } => vec![("WEIGHT", number(*weight))],
        FieldKind::Tag { separator } => vec![("SEPARATOR", Reply::bulk(separator.as_slice()))],
        FieldKind::Numeric | FieldKind::Geo => Vec::new(),
        FieldKind::Vector(vector) => vector_details(vector),
    };
    let mut pairs = vec![
        ("identifier", Reply::bulk(&field.identifier)),
        ("attribute", Reply::bulk(&field.alias)),
        ("type", text(field.kind.name())),
    ];
    pairs.extend(details);
    let flags = || field.flags.iter_names().map(|(name, _)| text(name));
    let flat = pairs.iter().flat_map(|(name, value)| [text(name), value.clone()]);
    let resp2 = Reply::Array(flat.chain(flags()).collect());
    pairs.push(("flags", Reply::Array(flags().collect())));
    Reply::by_protocol(resp2, fields(pairs))
}

fn vector_details(
    VectorField { space, hnsw, .. }: &VectorField,
) -> Vec<(&'static str, Reply<'static>)> {
    let mut details = vec![
        ("algorithm", text(if hnsw.is_some() { "HNSW" } else { "FLAT" })),
        ("data_type", name_of(&Element::NAMES, &space.element)),
        ("dim", Reply::Int(space.dimensions as i64)),
        ("distance_metric", name_of(&Metric::NAMES, &space.metric)),
    ];
    if let Some((neighbors, candidates)) = hnsw {
        details
            .extend([("M", Reply::Int(*neighbors)), ("ef_construction", Reply::Int(*candidates))]);
    }
    details
}

const fn text(text: &'static str) -> Reply<'static> {
    Reply::bulk(text.as_bytes())
}

fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: &T) -> Reply<'static> {
    text(names.iter().find(|(_, named)| named == value).expect("every value has a name").0)
}
