//! Reads the fields of a match, from the index where possible and otherwise from its key.

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;

use super::{Access, Searcher};
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::search::index::{Document, DocumentId};
use crate::search::scalar::Scalar;
use crate::search::schema::Field;
use crate::search::source::{FieldLocator, Property, Source};
use crate::search::text::fold_case;
use crate::types::value::{Value, ValueRef};

/// Reads one field of many documents.
pub(crate) struct FieldLoader<'s> {
    locator: FieldLocator<'s>,
    /// Set if the value is wanted as RediSearch sorts it, rather than as the key has it.
    sorted: Option<(usize, &'s Field)>,
    has_all_matches: bool,
}

impl FieldLoader<'_> {
    /// Returns the value if that does not need the key.
    fn read_index(&self, document: &Document, meter: &Meter<'_>) -> Result<Option<Scalar>> {
        let Some((number, field)) = self.sorted else {
            let is_key = matches!(self.locator, FieldLocator::Key);
            return is_key.then(|| Scalar::text(document.key(), meter)).transpose();
        };
        meter.spend(Document::lookup_work(number))?;
        match document.field(number) {
            None => Ok(Some(Scalar::Missing)),
            Some(content) if field.is_numeric() => {
                Ok(Some(content.numbers().next().map_or(Scalar::Missing, Scalar::number)))
            }
            Some(content) => content.first_value().map(|it| Scalar::text(it, meter)).transpose(),
        }
    }

    fn read_key(&self, key: &[u8], source: &Source<'_>, meter: &Meter<'_>) -> Result<Scalar> {
        let value = source.field(key, &self.locator, self.has_all_matches, meter)?;
        match (value.as_text(), self.sorted) {
            (Some(text), Some((_, field))) if field.is_normalized() => {
                meter.spend(32 * text.len()).and_then(|()| meter.reserve(3 * text.len()))?;
                Scalar::text(&fold_case(text), meter)
            }
            (_, Some(_)) if matches!(value.plain(), Scalar::Null) => Ok(Scalar::Missing),
            _ => Ok(value),
        }
    }
}

fn source_of(value: &Value) -> Source<'_> {
    Source::of(ValueRef::External(value)).expect("an index covers only hashes and JSON documents")
}

impl<'s> Searcher<'s> {
    /// Returns a loader for the name of a field, or for a JSON path. With `has_all_matches`, a
    /// client gets all matches of a path.
    pub(crate) fn loader(&self, name: &[u8], has_all_matches: bool) -> Result<FieldLoader<'s>> {
        self.meter.allocate(2 * VISIT)?;
        let locator = FieldLocator::new(self.schema(), name, self.meter)?;
        Ok(FieldLoader { locator, sorted: None, has_all_matches })
    }

    /// Returns a loader for the value by which the field with this number is sorted and grouped.
    pub(crate) fn sort_loader(&self, number: usize) -> Result<FieldLoader<'s>> {
        let field = &self.schema().fields[number];
        Ok(FieldLoader { sorted: Some((number, field)), ..self.loader(&field.alias, false)? })
    }

    /// Returns the first number of a numeric field, or NaN if there is none.
    pub(crate) fn first_number(&self, id: DocumentId, field: usize) -> Result<f64> {
        self.meter.spend(Document::lookup_work(field))?;
        Ok(self
            .reader
            .with_document(id, |it| it.field(field)?.numbers().next())
            .unwrap_or(f64::NAN))
    }

    /// Reads one value per loader, and reserves their memory.
    pub(crate) async fn load(
        &self,
        id: DocumentId,
        loaders: &[FieldLoader<'_>],
        access: Access,
    ) -> Result<Vec<Scalar>> {
        let (document, meter) = (self.document(id), self.meter);
        self.spend(VISIT * (1 + loaders.len())).await?;
        let indexed = loaders.iter().map(|loader| loader.read_index(&document, meter));
        let indexed: Vec<_> = indexed.collect::<Result<_>>()?;
        if access == Access::Examined && indexed.iter().all(Option::is_some) {
            return Ok(indexed.into_iter().flatten().collect());
        }
        let value = self.value(&document, access).await?;
        let values: Vec<_> = meter.temporarily(|| {
            let (source, all) = (source_of(&value), indexed.into_iter().zip(loaders));
            all.map(|(known, it)| {
                known.map_or_else(|| it.read_key(document.key(), &source, meter), Ok)
            })
            .collect::<Result<_>>()
        })?;
        meter.reserve(Scalar::total_bytes(&values)).map(|()| values)
    }

    /// Returns all fields of a key, except for its `SCORE_FIELD`, and reserves their memory.
    pub(crate) async fn load_all(
        &self,
        id: DocumentId,
        has_all_matches: bool,
    ) -> Result<Vec<Property>> {
        let value = self.value(&self.document(id), Access::Returned).await?;
        let mut fields = source_of(&value).all_fields(has_all_matches, self.meter)?;
        fields.retain(|(name, _)| Some(&**name) != self.schema().score_field.as_deref());
        Ok(fields)
    }

    /// Counts a returned key as used, for eviction.
    pub(crate) async fn record_use(&self, id: DocumentId) -> Result<()> {
        self.value(&self.document(id), Access::Returned).await.map(drop)
    }

    /// Converts properties for a reply. Leaves out missing values, and names that came before.
    pub(crate) fn printed(&self, properties: Vec<Property>) -> Result<Vec<Property>> {
        let (mut names, mut printed) = (BTreeSet::new(), Vec::with_capacity(properties.len()));
        for (name, value) in properties {
            self.meter.spend(SEARCH + name.len())?;
            if !matches!(value, Scalar::Missing) && names.insert(Rc::clone(&name)) {
                printed.push((name, value.printed(self.meter)?));
            }
        }
        printed.shrink_to_fit();
        Ok(printed)
    }
}
