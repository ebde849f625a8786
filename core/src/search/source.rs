//! Reads fields from the value of a key, to index them or to return them.

use alloc::borrow::Cow;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::cell::OnceCell;

use super::limits::UpdateLimits;
use super::schema::Schema;
use crate::base::budget::REPLY_BYTES;
use crate::base::cost::{SEARCH, Work};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::number::print_double;
use crate::base::reply::Reply;
use crate::types::HashRef;
use crate::types::json::{Json, JsonPath, Node};
use crate::types::value::{CollectionRef, ValueRef};

/// A hash or a JSON document. A document is parsed at most once.
pub(crate) enum Source<'a> {
    Hash(HashRef<'a>),
    Json(&'a Json, OnceCell<Node>),
}

/// How to find a field that a search returns.
pub(crate) enum FieldLocator<'s> {
    HashField(&'s [u8]),
    SchemaPath(&'s JsonPath),
    Path(JsonPath),
    /// No document has the field.
    Nowhere,
}

impl<'s> FieldLocator<'s> {
    /// Resolves a name in the schema, the name of any hash field, or a path that starts with `$`.
    pub(crate) fn new(schema: &'s Schema, name: &'s [u8], meter: &Meter<'_>) -> Result<Self> {
        meter.spend(16 * schema.fields.len())?;
        Ok(match schema.field(name) {
            Some((_, field)) => {
                field.path.as_ref().map_or(Self::HashField(&field.identifier), Self::SchemaPath)
            }
            None if !schema.is_on_json() => Self::HashField(name),
            None if name.starts_with(b"$") => Self::Path(JsonPath::parse(name, meter)?),
            None => Self::Nowhere,
        })
    }
}

/// The value of a returned field.
pub(crate) enum FieldValue<'a> {
    Missing,
    Null,
    Text(Cow<'a, [u8]>),
}

const fn lookup_work(hash: &HashRef<'_>, name: &[u8]) -> usize {
    SEARCH + name.len() + if let HashRef::Small(bytes) = hash { 4 * bytes.len() } else { 0 }
}

impl<'a> Source<'a> {
    /// Returns `None` for a value of another type. Hash fields count even if they have expired.
    pub(crate) fn of(value: ValueRef<'a>) -> Option<Self> {
        match value.as_collection()?.at(0) {
            CollectionRef::Hash(hash) => Some(Self::Hash(hash)),
            CollectionRef::Json(json) => Some(Self::Json(json, OnceCell::new())),
            _ => None,
        }
    }

    /// Returns the tree of a JSON document, or `None` for a hash.
    pub(super) fn root(&self, meter: &Meter<'_>) -> Result<Option<&Node>> {
        let Self::Json(json, root) = self else { return Ok(None) };
        if root.get().is_none() {
            let parsed = json.parse(meter)?;
            root.get_or_init(|| parsed);
        }
        Ok(root.get())
    }

    /// Parses a JSON document for indexing, so that no field is charged for that.
    ///
    /// # Errors
    /// The memory budget is exceeded.
    pub(super) fn prepare(&self, limits: &UpdateLimits<'_>) -> Result<Option<&Node>> {
        self.root(&limits.meter()).or_else(|_| limits.budget.reserve(0).map(|()| None))
    }

    /// Returns whether the value is a hash that lacks a field.
    pub(super) fn lacks_field(&self, name: &[u8], work: &Work) -> bool {
        let Self::Hash(hash) = self else { return false };
        work.add_bytes(lookup_work(hash, name));
        hash.get(name).is_none()
    }

    pub(super) fn hash_field(&self, name: &[u8], meter: &Meter<'_>) -> Result<Option<&'a [u8]>> {
        let Self::Hash(hash) = self else { return Ok(None) };
        meter.spend(lookup_work(hash, name)).map(|()| hash.get(name))
    }

    /// Returns a field as a search returns it. For a path, that is the first match, or with
    /// `has_all_matches`, a JSON array of all matches.
    pub(crate) fn field(
        &self,
        locator: &FieldLocator<'_>,
        has_all_matches: bool,
        meter: &Meter<'_>,
    ) -> Result<FieldValue<'a>> {
        let path = match locator {
            FieldLocator::HashField(name) => {
                let value = self.hash_field(name, meter)?;
                return Ok(value.map_or(FieldValue::Missing, |it| FieldValue::Text(it.into())));
            }
            FieldLocator::SchemaPath(path) => path,
            FieldLocator::Path(path) => path,
            FieldLocator::Nowhere => return Ok(FieldValue::Missing),
        };
        let Some(root) = self.root(meter)? else { return Ok(FieldValue::Missing) };
        let matches = path.select(root, meter)?;
        let text: Vec<u8> = match matches.first().map(|found| found.node) {
            None => return Ok(FieldValue::Missing),
            Some(_) if has_all_matches => {
                let copies = matches.iter().map(|found| found.node.copy(meter));
                Node::Array(copies.collect::<Result<_>>()?).print(meter)?
            }
            Some(Node::Null) => return Ok(FieldValue::Null),
            Some(Node::Bool(value)) => u8::from(*value).to_string().into(),
            Some(Node::String(text)) => {
                meter.allocate(text.len()).map(|()| text.as_bytes().into())?
            }
            // Without `.0`, as RediSearch prints a double.
            Some(node @ Node::Number(number)) if number.is_f64() => {
                print_double(node.as_f64().unwrap_or_default()).into()
            }
            Some(node) => node.print(meter)?,
        };
        Ok(FieldValue::Text(text.into()))
    }

    /// Appends all fields of a hash, or the whole JSON document under the name `$`. See
    /// [`Self::field`] for `has_all_matches`.
    pub(crate) fn append_all_fields(
        &self,
        fields: &mut Vec<(Reply<'a>, Reply<'a>)>,
        has_all_matches: bool,
        meter: &Meter<'_>,
    ) -> Result<()> {
        match self {
            Self::Hash(hash) => {
                meter.allocate(2 * REPLY_BYTES * hash.len())?;
                fields.extend(
                    hash.iter().map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))),
                );
            }
            Self::Json(json, _) if has_all_matches => {
                fields.push((Reply::bulk(b"$"), Reply::bulk_owned(json.in_array(meter)?)));
            }
            Self::Json(json, _) => fields.push((Reply::bulk(b"$"), Reply::bulk(json.text()))),
        }
        Ok(())
    }
}
