//! The definition of an index, which is parsed from the arguments of FT.CREATE
//! (<https://redis.io/docs/latest/commands/ft.create/>).

use alloc::borrow::Cow;
use alloc::format;
use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;

use super::expression::Expression;
use super::quantizer::Quantizer;
use super::text::{Language, StopWords, lower_case};
use super::vector::{Element, Metric, VectorSpace};
use crate::base::cost::SEARCH;
use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::{parse_double, parse_int};
use crate::spec::args::{Args, keyword, unsupported};
use crate::types::json::JsonPath;
use crate::types::value::{ItemRef, TypeName};

/// A posting stores the number of its field in one byte.
const FIELDS_MAX: usize = 256;
/// How many fields may index the same value. This keeps the cost of indexing a key linear in its size.
const ALIASES_MAX: usize = 8;
const PREFIXES_MAX: usize = 64;
const DIMENSIONS_MAX: usize = 32_768;
/// Shorter vectors are always searched exactly, because so few bits say little about a distance.
const QUANTIZED_DIMENSIONS_MIN: usize = 64;
/// The default and the highest value of `TRAINING_THRESHOLD`.
const TRAINING_THRESHOLD: usize = 1024;
/// The maximum total length of the arguments.
const DEFINITION_BYTES_MAX: usize = 64 << 10;
/// The estimated memory of an empty index, of a field, and of an argument without its text.
const INDEX_BYTES: usize = 1024;
const FIELD_BYTES: usize = 256;
const ARGUMENT_BYTES: usize = 64;
/// An upper bound on the memory of a row, without its key and its value.
const ROW_BYTES: usize = 256;

/// Which keys an index covers, and which of their fields it indexes.
#[derive(Debug)]
pub(crate) struct Schema {
    /// A hash or a JSON document.
    pub(crate) key_type: TypeName,
    pub(crate) prefixes: Vec<Rc<[u8]>>,
    /// The factor of every document's score.
    pub(crate) default_score: f64,
    /// The field of a key that replaces `default_score`.
    pub(crate) score_field: Option<Vec<u8>>,
    pub(crate) filter: Option<KeyFilter>,
    pub(crate) language: Language,
    pub(crate) stop_words: StopWords,
    pub(crate) fields: Vec<Field>,
    /// The estimated memory of the schema and of an empty index, in bytes.
    pub(super) used_bytes: usize,
    /// The length of the index's name.
    name_bytes: usize,
}

/// `FILTER`: the condition that a key must meet to be found.
#[derive(Debug)]
pub(crate) struct KeyFilter {
    pub(crate) text: Vec<u8>,
    pub(super) expression: Expression,
    /// The field for each column of `expression`.
    pub(super) names: Vec<Vec<u8>>,
}

/// One attribute of an index.
#[derive(Debug)]
pub(crate) struct Field {
    /// The name of a hash field, or the text of `path`.
    pub(crate) identifier: Vec<u8>,
    /// The name in queries.
    pub(crate) alias: Vec<u8>,
    /// Set in an index of JSON documents.
    pub(super) path: Option<JsonPath>,
    pub(crate) kind: FieldKind,
    pub(crate) flags: FieldFlags,
}

#[derive(Debug)]
pub(crate) enum FieldKind {
    Text {
        weight: f64,
    },
    /// Without a separator, the whole value is one tag.
    Tag {
        separator: Option<u8>,
    },
    Numeric,
    Geo,
    Vector(VectorField),
}

#[derive(Debug)]
pub(crate) struct VectorField {
    pub(crate) space: VectorSpace,
    /// `(M, EF_CONSTRUCTION)` if the algorithm is `HNSW`. Only FT.INFO uses the numbers, because
    /// there is no graph.
    pub(crate) hnsw: Option<(i64, i64)>,
    /// The number of vectors from which the center of a quantized field is computed.
    pub(super) training_threshold: usize,
    /// `EF_RUNTIME`: the least number of exact distances that a search computes.
    pub(super) candidates: usize,
}

bitflags::bitflags! {
    /// The options of a field that have no value. Each is named like its keyword.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub(crate) struct FieldFlags: u8 {
        const CASESENSITIVE = 1;
        /// Every field can be sorted by. With this flag, sorting a hash field ignores case.
        const SORTABLE = 1 << 1;
        /// Sorting does not ignore case.
        const UNF = 1 << 2;
        const NOSTEM = 1 << 3;
        /// Queries do not match the field.
        const NOINDEX = 1 << 4;
        /// Suffix queries work on every field, so this only shows in FT.INFO.
        const WITHSUFFIXTRIE = 1 << 5;
        const INDEXEMPTY = 1 << 6;
        /// `ismissing` works on every field, so this only shows in FT.INFO.
        const INDEXMISSING = 1 << 7;
    }
}

fn invalid(problem: &str) -> ReplyError {
    ReplyError::new(format!("ERR {problem}; the command was not applied"))
}

/// Parses a JSON path of a schema or a search. Unlike in the JSON commands, `$name` means `$.name`.
pub(super) fn parse_path(text: &[u8], meter: &Meter<'_>) -> Result<JsonPath> {
    match text {
        [b'$', first, ..] if !b".[".contains(first) => {
            meter.allocate(text.len())?;
            JsonPath::parse(&[b"$.", &text[1..]].concat(), meter)
        }
        _ => JsonPath::parse(text, meter),
    }
}

/// Parses an offset or a number of items.
pub(crate) fn parse_count(text: &[u8]) -> Result<usize> {
    parse_int(text).and_then(|it| it.try_into().ok()).ok_or(ReplyError::NOT_AN_INTEGER)
}

impl Schema {
    /// Parses a definition: the name of the index, followed by the other arguments of FT.CREATE.
    pub(crate) fn parse(definition: &[&[u8]], meter: &Meter<'_>) -> Result<Self> {
        let length: usize = definition.iter().map(|arg| 1 + arg.len()).sum();
        if length > DEFINITION_BYTES_MAX {
            return Err(invalid("the definition is longer than 64 KB"));
        }
        meter.spend(32 * length + 2 * SEARCH * definition.len())?;
        let mut args = Args::new(definition);
        let mut schema = Self {
            key_type: TypeName::Hash,
            prefixes: Vec::new(),
            default_score: 1.0,
            score_field: None,
            filter: None,
            language: Language::ENGLISH,
            stop_words: StopWords::Default,
            fields: Vec::new(),
            // An identifier is stored again as the default alias.
            used_bytes: INDEX_BYTES + ARGUMENT_BYTES * definition.len() + 2 * length,
            name_bytes: definition[0].len(),
        };
        while !args.consume("SCHEMA") {
            schema.parse_option(&mut args, meter)?;
        }
        if schema.prefixes.is_empty() {
            schema.prefixes = vec![Rc::default()];
        }
        while args.has_more() {
            let field = schema.parse_field(&mut args, meter)?;
            if schema.field(&field.alias).is_some() {
                return Err(ReplyError::new(format!(
                    "Duplicate field in schema - {}",
                    excerpt(&field.alias)
                )));
            }
            if schema.fields.len() == FIELDS_MAX {
                return Err(invalid(&format!("the schema has more than {FIELDS_MAX} fields")));
            }
            let aliases = schema.fields.iter().filter(|it| it.identifier == field.identifier);
            if aliases.count() == ALIASES_MAX {
                return Err(invalid(&format!(
                    "more than {ALIASES_MAX} fields have one identifier"
                )));
            }
            let path_length = if field.path.is_some() { field.identifier.len() } else { 0 };
            schema.used_bytes += FIELD_BYTES + JsonPath::MEMORY_PER_BYTE * path_length;
            let quantized = field.vector().filter(|it| it.is_quantized());
            // A center is computed between requests, so it and its row are charged in advance.
            schema.used_bytes +=
                quantized.map_or(0, |it| it.center_bytes() + schema.center_row_bytes(it));
            schema.fields.push(field);
        }
        if schema.fields.is_empty() {
            Err(ReplyError::from_static("Fields arguments are missing"))
        } else {
            Ok(schema)
        }
    }

    fn parse_option(&mut self, args: &mut Args<'_>, meter: &Meter<'_>) -> Result<()> {
        let option = args.next_arg().ok_or(ReplyError::from_static("No schema found"))?;
        match keyword(option).as_slice() {
            b"ON" => {
                let types = [("HASH", TypeName::Hash), ("JSON", TypeName::Json)];
                self.key_type = args.choice("key type", &types)?;
            }
            b"PREFIX" => {
                self.prefixes = args.counted()?.iter().map(|prefix| Rc::from(*prefix)).collect();
                if self.prefixes.len() > PREFIXES_MAX {
                    return Err(invalid(&format!("there are more than {PREFIXES_MAX} prefixes")));
                }
            }
            b"SCORE" => {
                self.default_score = args.double()?;
                if !(0.0..=1.0).contains(&self.default_score) {
                    return Err(invalid("SCORE must be between 0 and 1"));
                }
            }
            b"STOPWORDS" => {
                let words = args.counted()?.iter().map(|word| lower_case(word).into_owned());
                self.stop_words = StopWords::Custom(words.collect());
            }
            b"LANGUAGE" => self.language = args.choice("language", &Language::NAMES)?,
            b"SCORE_FIELD" => self.score_field = Some(args.bytes()?.into()),
            b"FILTER" => {
                let (text, mut names) = (args.bytes()?, Vec::new());
                let expression = Expression::parse(text, meter, &mut |name| {
                    names.push(name.to_vec());
                    Ok(names.len() - 1)
                })?;
                self.used_bytes += Expression::MEMORY_PER_BYTE * text.len();
                self.filter = Some(KeyFilter { text: text.into(), expression, names });
            }
            b"MAXTEXTFIELDS" => {} // FT.ALTER can always add text fields
            _ => return Err(unsupported("option", option)),
        }
        Ok(())
    }

    fn parse_field(&self, args: &mut Args<'_>, meter: &Meter<'_>) -> Result<Field> {
        let identifier = args.bytes()?;
        let alias = if args.consume("AS") { args.bytes()? } else { identifier };
        let is_json = self.is_on_json();
        let path = is_json.then(|| parse_path(identifier, meter)).transpose()?;
        // An unknown option of the previous field looks like the start of a field.
        let unknown = |type_name: &[u8]| {
            let (name, type_name) = (excerpt(identifier), excerpt(type_name));
            invalid(&format!("'{name} {type_name}' is not a supported option or type of a field"))
        };
        let type_name = args.next_arg().unwrap_or_default();
        let mut kind = match keyword(type_name).as_slice() {
            b"TEXT" => FieldKind::Text { weight: 1.0 },
            b"TAG" => FieldKind::Tag { separator: (!is_json).then_some(b',') },
            b"NUMERIC" => FieldKind::Numeric,
            b"GEO" => FieldKind::Geo,
            b"VECTOR" => FieldKind::Vector(VectorField::parse(args)?),
            _ => return Err(unknown(type_name)),
        };
        let flags = kind.parse_options(args)?;
        Ok(Field { identifier: identifier.into(), alias: alias.into(), path, kind, flags })
    }

    /// Returns the number and the definition of the field with this name in queries.
    pub(crate) fn field(&self, alias: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.alias == alias)
    }

    /// Returns an upper bound on the memory of the row that stores the center of a field.
    pub(super) const fn center_row_bytes(&self, field: &VectorField) -> usize {
        ROW_BYTES + self.name_bytes + field.center_bytes()
    }

    pub(crate) fn is_on_json(&self) -> bool {
        self.key_type == TypeName::Json
    }

    /// Returns whether an item has the type and one of the prefixes of the index.
    pub(super) fn covers(&self, item: &ItemRef<'_>) -> bool {
        item.record.value.type_name() == self.key_type && self.has_prefix_of(item.key)
    }

    pub(crate) fn has_prefix_of(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns the number and the definition of each vector field that has codes.
    pub(crate) fn quantized_fields(&self) -> impl Iterator<Item = (usize, &VectorField)> {
        let fields = self.fields.iter().enumerate();
        fields
            .filter_map(|(number, it)| Some((number, it.vector().filter(|it| it.is_quantized())?)))
    }
}

impl Field {
    pub(super) const fn vector(&self) -> Option<&VectorField> {
        if let FieldKind::Vector(vector) = &self.kind { Some(vector) } else { None }
    }

    pub(crate) const fn is_text(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. })
    }

    pub(crate) const fn is_numeric(&self) -> bool {
        matches!(self.kind, FieldKind::Numeric)
    }

    /// Returns whether the field is a text or a tag field.
    pub(super) const fn has_words(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. } | FieldKind::Tag { .. })
    }

    pub(super) const fn is_searchable(&self) -> bool {
        !self.flags.contains(FieldFlags::NOINDEX)
    }

    pub(super) const fn is_sortable(&self) -> bool {
        self.flags.contains(FieldFlags::SORTABLE)
    }

    /// Returns whether sorting and grouping ignore case.
    pub(super) fn is_normalized(&self) -> bool {
        let keeps_case = self.flags.intersects(FieldFlags::UNF | FieldFlags::CASESENSITIVE);
        self.has_words() && self.is_sortable() && self.path.is_none() && !keeps_case
    }

    pub(super) const fn is_stemmed(&self) -> bool {
        self.is_text() && !self.flags.contains(FieldFlags::NOSTEM)
    }

    /// Returns how much one occurrence adds to the frequency of a word or of its stem. RediSearch
    /// counts in integers, and gives a stem a fifth of the weight.
    pub(super) fn frequency_weight(&self, is_stem: bool) -> u32 {
        let FieldKind::Text { weight } = self.kind else { return 1 };
        1.max(if is_stem { weight / 5.0 } else { weight } as u32)
    }

    /// Returns the form in which a tag is compared.
    pub(super) fn comparable<'t>(&self, tag: &'t [u8]) -> Cow<'t, [u8]> {
        if self.flags.contains(FieldFlags::CASESENSITIVE) { tag.into() } else { lower_case(tag) }
    }
}

impl FieldKind {
    /// Returns the keyword of the type.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Text { .. } => "TEXT",
            Self::Tag { .. } => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Vector(_) => "VECTOR",
        }
    }

    /// Parses the options that follow the type of a field.
    fn parse_options(&mut self, args: &mut Args<'_>) -> Result<FieldFlags> {
        let mut flags = FieldFlags::empty();
        loop {
            match self {
                Self::Text { weight } if args.consume("WEIGHT") => {
                    *weight = parse_weight(args.bytes()?)?;
                }
                Self::Tag { separator } if args.consume("SEPARATOR") => {
                    let [byte] = args.bytes()? else {
                        return Err(invalid("SEPARATOR must be a single character"));
                    };
                    *separator = Some(*byte);
                }
                _ => match FieldFlags::all().iter_names().find(|(name, _)| args.consume(name)) {
                    Some((_, flag)) => flags |= flag,
                    None => break,
                },
            }
        }
        // RediSearch reports this flag, and RedisVL compares it.
        if matches!(self, Self::Numeric) && flags.contains(FieldFlags::SORTABLE) {
            flags |= FieldFlags::UNF;
        }
        Ok(flags)
    }
}

/// Parses the weight of a field or of a part of a query. The limit keeps scores finite.
pub(super) fn parse_weight(text: &[u8]) -> Result<f64> {
    let weight = parse_double(text).filter(|it| (0.0..=10_000.0).contains(it));
    // `abs` removes -0, because the maximum of 0 and -0 depends on the processor.
    weight
        .map(f64::abs)
        .ok_or(ReplyError::from_static("ERR a weight must be a number from 0 to 10000"))
}

impl VectorField {
    /// Returns whether searches estimate distances from codes (`quantizer.rs`).
    pub(super) const fn is_quantized(&self) -> bool {
        self.hnsw.is_some() && self.space.dimensions >= QUANTIZED_DIMENSIONS_MIN
    }

    const fn center_bytes(&self) -> usize {
        size_of::<f32>() * self.space.dimensions
    }

    pub(super) const fn code_bytes(&self) -> usize {
        if self.is_quantized() { Quantizer::code_bytes(&self.space) } else { 0 }
    }

    fn parse(args: &mut Args<'_>) -> Result<Self> {
        let is_hnsw = args.choice("vector algorithm", &[("FLAT", false), ("HNSW", true)])?;
        let (pairs, []) = args.counted()?.as_chunks::<2>() else {
            return Err(invalid("the attributes of a vector field must come in pairs"));
        };
        let (mut element, mut dimensions, mut metric, mut hnsw) = (None, None, None, (16, 200));
        let (mut training_threshold, mut candidates) = (TRAINING_THRESHOLD, 0);
        for pair in pairs {
            let value = &mut Args::new(pair);
            match keyword(pair[0]).as_slice() {
                b"TYPE" => element = Some(value.choice("vector type", &Element::NAMES)?),
                b"DIM" => dimensions = parse_count(pair[1]).ok(),
                b"DISTANCE_METRIC" => metric = Some(value.choice("metric", &Metric::NAMES)?),
                b"M" if is_hnsw => hnsw.0 = value.int()?,
                b"EF_CONSTRUCTION" if is_hnsw => hnsw.1 = value.int()?,
                b"EF_RUNTIME" => candidates = parse_count(pair[1])?,
                b"TRAINING_THRESHOLD" if is_hnsw => {
                    training_threshold = parse_count(pair[1])?;
                    if !(1..=TRAINING_THRESHOLD).contains(&training_threshold) {
                        return Err(invalid("TRAINING_THRESHOLD must be from 1 to 1024"));
                    }
                }
                // These tune data structures that Steadfast does not have.
                b"EPSILON" | b"INITIAL_CAP" | b"BLOCK_SIZE" => {
                    value.double()?;
                }
                _ => return Err(unsupported("vector attribute", pair[0])),
            }
        }
        let (Some(element), Some(dimensions @ 1..=DIMENSIONS_MAX), Some(metric)) =
            (element, dimensions, metric)
        else {
            return Err(invalid(&format!(
                "a vector field needs TYPE, DISTANCE_METRIC, and a DIM from 1 to {DIMENSIONS_MAX}"
            )));
        };
        let space = VectorSpace { element, dimensions, metric };
        Ok(Self { space, hnsw: is_hnsw.then_some(hnsw), training_threshold, candidates })
    }
}
