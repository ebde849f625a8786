//! A parsed query. Its tree has the shape that RediSearch builds, because scores depend on it.

mod explain;
mod lexer;
mod parser;
mod precedence;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::schema::{Schema, VectorField};
use super::text::{Language, Pattern};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::types::geo::Point;

/// The options of a command that affect how its query is parsed.
#[derive(Debug, Default)]
pub(crate) struct QueryOptions<'a> {
    /// The values of `PARAMS`, by name.
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    /// Whether `DIALECT` is 1 or missing. Operators then have another precedence, single quotes
    /// are punctuation, and an unknown field is not an error.
    pub(crate) is_dialect_1: bool,
    /// `VERBATIM`: words match only themselves.
    pub(crate) is_verbatim: bool,
    /// `NOSTOPWORDS`: stop words stay in the query.
    pub(crate) keeps_stop_words: bool,
    /// `LANGUAGE`. The default is the language of the index.
    pub(crate) language: Option<Language>,
    /// `INFIELDS`: the text fields that words are looked up in.
    pub(crate) text_fields: Option<&'a [&'a [u8]]>,
    /// `SLOP` and `INORDER`.
    pub(crate) proximity: Proximity,
    /// The arguments of each `FILTER` and `GEOFILTER`, starting with the field.
    pub(crate) filters: Vec<&'a [&'a [u8]]>,
    /// `INKEYS`.
    pub(crate) keys: Option<&'a [&'a [u8]]>,
}

/// How close the words of a query must be in a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// How many other words may lie between them in total.
    pub(crate) slop: Option<usize>,
    pub(crate) is_ordered: bool,
}

/// A parsed query.
#[derive(Debug)]
pub(crate) struct Query<'s> {
    pub(super) filter: Filter,
    /// The vectors of `KNN` and of each `VECTOR_RANGE`.
    pub(super) vectors: Vec<QueryVector<'s>>,
    /// For `KNN`, the number of results and the position in `vectors`.
    pub(crate) nearest: Option<(usize, usize)>,
}

/// A vector to which the distances of documents are measured.
#[derive(Debug)]
pub(crate) struct QueryVector<'s> {
    /// The number and the definition of the field.
    pub(super) number: usize,
    pub(crate) field: &'s VectorField,
    /// The name of the parameter, and its prepared value.
    parameter: Vec<u8>,
    pub(super) prepared: Vec<u8>,
    /// The name under which a result has its distance.
    alias: Option<Vec<u8>>,
    /// `EF_RUNTIME`.
    pub(crate) candidates: usize,
}

/// A word or some tags of a query.
#[derive(Clone, Debug)]
pub(super) struct Term {
    /// The sorted numbers of the fields in which the term may occur.
    pub(super) fields: Vec<usize>,
    pub(super) pattern: Pattern,
    pub(super) kind: TermKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TermKind {
    Word,
    /// A word that stemming has added.
    Expansion,
    Tag,
}

/// A condition on a document. A field is identified by its number in the schema.
#[derive(Debug)]
pub(super) enum Filter {
    Everything,
    And(Vec<Self>),
    /// Like `And`, but the words must be close to each other.
    Near(Vec<Self>, Proximity),
    /// Words that follow each other directly. They are not stemmed.
    Phrase(Vec<Self>),
    /// False if the list is empty.
    Or(Vec<Self>),
    Not(Box<Self>),
    /// Always true, but adds to the score if the inner filter is true.
    Optional(Box<Self>),
    Weighted(f64, Box<Self>),
    Term(Term),
    /// The bounds are encoded by `sortable_bits`. `is_open` tells how they were written.
    Range {
        field: usize,
        bounds: RangeInclusive<u64>,
        is_open: [bool; 2],
    },
    Radius {
        field: usize,
        center: Point,
        meters: f64,
    },
    /// The distance to the vector at this position of [`Query::vectors`] is at most `radius`.
    Within {
        vector: usize,
        radius: f64,
    },
    Missing {
        field: usize,
    },
    Keys(BTreeSet<Vec<u8>>),
}

impl Filter {
    const NOTHING: Self = Self::Or(Vec::new());

    pub(super) fn children(&self) -> &[Self] {
        match self {
            Self::And(all) | Self::Near(all, _) | Self::Phrase(all) | Self::Or(all) => all,
            Self::Not(inner) | Self::Optional(inner) | Self::Weighted(_, inner) => {
                core::slice::from_ref(inner)
            }
            _ => &[],
        }
    }

    /// Returns whether the filter looks for a word in a text.
    fn has_word(&self) -> bool {
        matches!(self, Self::Term(Term { kind: TermKind::Word, .. }))
            || self.children().iter().any(Self::has_word)
    }

    /// Returns whether only keys with certain words match.
    fn requires_word(&self) -> bool {
        match self {
            Self::Term(term) => term.kind == TermKind::Word,
            Self::Not(_) | Self::Optional(_) => false,
            Self::Or(all) => all.iter().all(Self::requires_word),
            _ => self.children().iter().any(Self::requires_word),
        }
    }

    /// Returns the filter without its weight, and that weight.
    pub(super) fn unweighted(&self) -> (&Self, f64) {
        if let Self::Weighted(weight, inner) = self { (inner, *weight) } else { (self, 1.0) }
    }

    pub(super) const fn proximity(&self) -> Option<Proximity> {
        match self {
            Self::Near(_, proximity) => Some(*proximity),
            Self::Phrase(_) => Some(Proximity { slop: Some(0), is_ordered: true }),
            _ => None,
        }
    }

    /// Applies `SLOP` and `INORDER` to each intersection, and turns each word into a union of
    /// itself, the words with its stem, and that stem. The word itself therefore scores higher.
    fn expand(&mut self, schema: &Schema, options: &QueryOptions<'_>) {
        if let Self::Term(Term { fields, pattern: Pattern::Exact(word), .. }) = self.unweighted().0
        {
            let fields: Vec<_> =
                fields.iter().copied().filter(|it| schema.fields[*it].is_stemmed()).collect();
            if options.is_verbatim || fields.is_empty() || word.is_empty() {
                return;
            }
            let stem = options.language.unwrap_or(schema.language).stem(word);
            let bare = (stem != *word).then(|| Pattern::Exact(stem.clone()));
            let mut union = vec![core::mem::replace(self, Self::NOTHING)];
            union.extend([Pattern::Stem(stem)].into_iter().chain(bare).map(|pattern| {
                Self::Term(Term { fields: fields.clone(), pattern, kind: TermKind::Expansion })
            }));
            *self = Self::Or(union);
            return;
        }
        self.require_proximity(options.proximity);
        match self {
            Self::And(all) | Self::Near(all, _) | Self::Or(all) => {
                all.iter_mut().for_each(|it| it.expand(schema, options));
            }
            Self::Not(inner) | Self::Optional(inner) | Self::Weighted(_, inner) => {
                inner.expand(schema, options);
            }
            _ => {}
        }
    }

    /// Adds a requirement to an intersection. A slop that it already has stays.
    fn require_proximity(&mut self, added: Proximity) {
        match self {
            Self::And(all) if added != Proximity::default() => {
                *self = Self::Near(core::mem::take(all), added);
            }
            Self::Near(_, own) => {
                own.slop = own.slop.or(added.slop);
                own.is_ordered |= added.is_ordered;
            }
            Self::Weighted(_, inner) => inner.require_proximity(added),
            _ => {}
        }
    }
}

impl<'s> Query<'s> {
    /// Returns whether the query has `KNN` or `VECTOR_RANGE`.
    pub(crate) const fn has_vectors(&self) -> bool {
        !self.vectors.is_empty()
    }

    /// Returns the vectors whose distances a result has, each with the name of the distance.
    pub(crate) fn distances(&self) -> impl Iterator<Item = (&[u8], &QueryVector<'s>)> {
        self.vectors.iter().filter_map(|vector| Some((vector.alias.as_deref()?, vector)))
    }

    /// Returns the vector for the name of a distance.
    pub(crate) fn distance_named(
        &self,
        name: &[u8],
        meter: &Meter<'_>,
    ) -> Result<Option<&QueryVector<'s>>> {
        meter.spend(self.vectors.len() * (16 + name.len()))?;
        Ok(self.distances().find(|(alias, _)| *alias == name).map(|(_, vector)| vector))
    }
}
