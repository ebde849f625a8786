//! A parsed query, and its evaluation against one document.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::RangeInclusive;

use super::document::{Content, Document, stored_bits, stored_number};
use super::scalar::Scalar;
use super::schema::{Schema, VectorField};
use super::text::Pattern;
use crate::base::cost::VISIT;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::types::geo::Point;

const UNSUPPORTED_PROXIMITY: ReplyError = ReplyError::from_static(
    "ERR SLOP and INORDER are supported only between single words in the same fields. Remove the \
     option, or write a query such as 'a (b | c)' as '(a b) | (a c)'",
);

/// The options of a command that affect how its query is parsed.
#[derive(Debug, Default)]
pub(crate) struct QueryOptions<'a> {
    /// The values of `PARAMS`, by name.
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    /// Whether `DIALECT` is 1 or missing. Operators then have another precedence, and single
    /// quotes are punctuation.
    pub(crate) is_dialect_1: bool,
    /// `VERBATIM`: words match only themselves.
    pub(crate) is_verbatim: bool,
    /// `INFIELDS`: the text fields that words without a field are looked up in.
    pub(crate) text_fields: Option<&'a [&'a [u8]]>,
    /// `SLOP` and `INORDER`.
    pub(crate) proximity: Proximity,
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
    pub(super) schema: &'s Schema,
    pub(super) filter: Filter,
    /// The vectors of `KNN` and of each `VECTOR_RANGE`.
    pub(super) vectors: Vec<QueryVector<'s>>,
    /// For `KNN`, the number of results and the position in `vectors`.
    pub(super) nearest: Option<(usize, usize)>,
}

/// A vector to which the distances of documents are measured.
#[derive(Debug)]
pub(super) struct QueryVector<'s> {
    pub(super) field: &'s VectorField,
    pub(super) components: Vec<f32>,
    /// The name under which a result has its distance.
    pub(super) alias: Option<Vec<u8>>,
}

impl QueryVector<'_> {
    pub(super) fn distance(&self, content: &Content) -> Option<f32> {
        content.vector(self.field).map(|vector| self.field.space.distance(&self.components, vector))
    }

    pub(super) fn work(&self) -> usize {
        VISIT + size_of_val(&self.components[..])
    }
}

/// A word of a query.
#[derive(Debug)]
pub(super) struct Term {
    /// The numbers of the text fields in which the word may occur.
    pub(super) fields: Vec<usize>,
    pub(super) pattern: Pattern,
    /// The inverse document frequency, which is set before documents are scored.
    pub(super) rarity: Cell<f64>,
}

/// A condition on a document. A field is identified by its number in the schema.
#[derive(Debug)]
pub(super) enum Filter {
    /// True if the list is empty.
    And(Vec<Self>),
    /// False if the list is empty.
    Or(Vec<Self>),
    Not(Box<Self>),
    /// Always true, but adds to the score if the inner filter is true.
    Optional(Box<Self>),
    Weighted(f64, Box<Self>),
    Term(Term),
    /// The terms occur close to each other in one value.
    Near(Vec<Term>, Proximity),
    /// A value of the field is one of `exact`, or matches one of `patterns`.
    Tags {
        field: usize,
        exact: BTreeSet<Vec<u8>>,
        patterns: Vec<Pattern>,
    },
    /// The bounds are encoded by `sortable_bits`.
    Range {
        field: usize,
        bounds: RangeInclusive<u64>,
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
}

impl Filter {
    pub(super) const EVERYTHING: Self = Self::And(Vec::new());
    pub(super) const NOTHING: Self = Self::Or(Vec::new());

    /// Appends the words that can add to a score.
    pub(super) fn collect_terms<'f>(&'f self, terms: &mut Vec<&'f Term>) {
        match self {
            Self::And(filters) | Self::Or(filters) => {
                filters.iter().for_each(|it| it.collect_terms(terms));
            }
            Self::Optional(inner) | Self::Weighted(_, inner) => inner.collect_terms(terms),
            Self::Term(term) => terms.push(term),
            Self::Near(near, _) => terms.extend(near),
            _ => {}
        }
    }

    /// Returns the number of clauses, including this one.
    fn size(&self) -> usize {
        1 + match self {
            Self::And(filters) | Self::Or(filters) => filters.iter().map(Self::size).sum(),
            Self::Not(inner) | Self::Optional(inner) | Self::Weighted(_, inner) => inner.size(),
            Self::Near(terms, _) => terms.len(),
            _ => 0,
        }
    }

    /// Requires the words of each intersection to be close to each other. A phrase, and words that
    /// already have such a requirement, keep their own.
    ///
    /// # Errors
    /// An intersection combines words with unions or phrases, or with words in other fields.
    pub(super) fn require_proximity(
        &mut self,
        proximity: Proximity,
        meter: &Meter<'_>,
    ) -> Result<()> {
        meter.spend(VISIT * self.size())?;
        let has_words = |filter: &Self| {
            let mut terms = Vec::new();
            filter.collect_terms(&mut terms);
            !terms.is_empty()
        };
        match self {
            Self::And(filters) if filters.iter().filter(|it| has_words(it)).count() > 1 => {
                let mut terms: Vec<Term> = Vec::new();
                for filter in filters.extract_if(.., |it| has_words(it)) {
                    match filter {
                        Self::Term(term)
                            if terms.first().is_none_or(|it| it.fields == term.fields) =>
                        {
                            terms.push(term);
                        }
                        _ => return Err(UNSUPPORTED_PROXIMITY),
                    }
                }
                filters.push(Self::Near(terms, proximity));
                self.require_proximity(proximity, meter) // for the negated parts
            }
            Self::And(filters) | Self::Or(filters) => {
                filters.iter_mut().try_for_each(|it| it.require_proximity(proximity, meter))
            }
            Self::Not(inner) | Self::Optional(inner) | Self::Weighted(_, inner) => {
                inner.require_proximity(proximity, meter)
            }
            _ => Ok(()),
        }
    }
}

impl Query<'_> {
    /// Returns whether the query has `KNN`.
    pub(crate) const fn has_nearest(&self) -> bool {
        self.nearest.is_some()
    }

    /// Returns the names under which results have their distances.
    pub(crate) fn distance_names(&self) -> impl Iterator<Item = &[u8]> {
        self.vectors.iter().filter_map(|vector| vector.alias.as_deref())
    }

    /// Returns the number that [`Self::distance`] needs for one of [`Self::distance_names`].
    pub(crate) fn distance_named(&self, name: &[u8], meter: &Meter<'_>) -> Result<Option<usize>> {
        meter.spend(self.vectors.len() * (16 + name.len()))?;
        Ok(self.vectors.iter().position(|vector| vector.alias.as_deref() == Some(name)))
    }

    /// Returns the distance of a document, which is missing if the document has no vector.
    pub(crate) fn distance(
        &self,
        number: usize,
        document: &Document,
        meter: &Meter<'_>,
    ) -> Result<Scalar<'static>> {
        meter.spend(self.vectors[number].work())?;
        let distance = document.valid_content().and_then(|it| self.vectors[number].distance(it));
        Ok(distance.map_or(Scalar::Missing, |distance| Scalar::number(distance.into())))
    }

    pub(super) fn matches(
        &self,
        filter: &Filter,
        content: &Content,
        meter: &Meter<'_>,
    ) -> Result<bool> {
        meter.spend(VISIT)?;
        let any_is = |filters: &[Filter], wanted: bool| {
            any(filters, |filter| Ok(self.matches(filter, content, meter)? == wanted))
        };
        let values =
            |field| meter.spend(Content::lookup_work(field)).map(|()| content.values(field));
        // Testing an empty value also takes time.
        let any_value = |field: usize, work_per_byte: usize, test: &dyn Fn(&[u8]) -> bool| {
            any(values(field)?, |it| {
                meter.spend(VISIT + work_per_byte * (2 + it.len())).map(|()| test(it))
            })
        };
        match filter {
            Filter::And(filters) => any_is(filters, false).map(|is_false| !is_false),
            Filter::Or(filters) => any_is(filters, true),
            Filter::Not(inner) => self.matches(inner, content, meter).map(|is_true| !is_true),
            Filter::Optional(_) => Ok(true),
            Filter::Weighted(_, inner) => self.matches(inner, content, meter),
            Filter::Term(term) => any(&term.fields, |field| {
                let is_stemmed = self.schema.fields[*field].is_stemmed();
                any_value(*field, term.pattern.work_per_byte(), &|text| {
                    self.schema
                        .stop_words
                        .words(text)
                        .any(|it| term.pattern.matches(&it, is_stemmed))
                })
            }),
            Filter::Near(terms, proximity) => any(&terms[0].fields, |field| {
                any(values(*field)?, |text| self.are_near(terms, *proximity, (*field, text), meter))
            }),
            Filter::Tags { field, exact, patterns } => {
                any_value(*field, 16 + 32 * patterns.len(), &|tag| {
                    let tag = self.schema.fields[*field].comparable(tag);
                    exact.contains(&*tag) || patterns.iter().any(|it| it.matches(&tag, false))
                })
            }
            Filter::Range { field, bounds } => {
                any_value(*field, 0, &|value| bounds.contains(&stored_bits(value)))
            }
            Filter::Radius { field, center, meters } => any_value(*field, 32, &|value| {
                let point = Point::new(stored_number(value), stored_number(&value[8..]));
                point.is_some_and(|point| point.distance(*center) <= *meters)
            }),
            Filter::Within { vector, radius } => {
                let vector = &self.vectors[*vector];
                meter.spend(vector.work())?;
                Ok(vector.distance(content).is_some_and(|distance| distance <= *radius as f32))
            }
            Filter::Missing { field } => Ok(values(*field)?.next().is_none()),
        }
    }

    /// Returns whether all terms occur in a text of `field` as closely as `proximity` demands.
    fn are_near(
        &self,
        terms: &[Term],
        Proximity { slop, is_ordered }: Proximity,
        (field, text): (usize, &[u8]),
        meter: &Meter<'_>,
    ) -> Result<bool> {
        let work_per_byte: usize = terms.iter().map(|it| 2 * it.pattern.work_per_byte()).sum();
        meter.spend(VISIT + (1 + text.len()) * work_per_byte)?;
        let is_stemmed = self.schema.fields[field].is_stemmed();
        // In order, entry `n` is the latest start of a sequence of the terms up to `n`. Otherwise it
        // is the latest position of term `n`.
        let mut starts: Vec<Option<usize>> = alloc::vec![None; terms.len()];
        let completes_match = |(position, word): (usize, Cow<'_, [u8]>)| {
            let mut is_complete = false;
            for (number, term) in terms.iter().enumerate().rev() {
                if term.pattern.matches(&word, is_stemmed) {
                    starts[number] =
                        if is_ordered && number > 0 { starts[number - 1] } else { Some(position) };
                    is_complete |= !is_ordered || number + 1 == terms.len();
                }
            }
            let start = if is_ordered { starts.last() } else { starts.iter().min() };
            let span = start.copied().flatten().map(|start| position + 1 - start);
            is_complete
                && span.is_some_and(|span| {
                    slop.is_none_or(|it| span.saturating_sub(terms.len()) <= it)
                })
        };
        Ok(self.schema.stop_words.words(text).enumerate().any(completes_match))
    }
}

/// Like [`Iterator::any`], but stops at the first error.
fn any<T>(
    items: impl IntoIterator<Item = T>,
    mut test: impl FnMut(T) -> Result<bool>,
) -> Result<bool> {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}
