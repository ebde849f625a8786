//! Reads fields from the value of a key, to index them or to return them.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::OnceCell;

use super::limits::UpdateLimits;
use super::scalar::Scalar;
use super::schema::{Field, Schema, parse_path};
use crate::base::cost::{SEARCH, Work};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::number::parse_double;
use crate::types::HashRef;
use crate::types::json::{Json, JsonPath, Node};
use crate::types::value::{CollectionRef, ValueRef};

/// The name under which the key itself can be read like a field.
pub(crate) const KEY: &[u8] = b"__key";
/// The estimated memory of a [`Property`] in a growing list, without its name and its value.
const PROPERTY_BYTES: usize = 96;

/// The name and the value of a returned field.
pub(crate) type Property = (Rc<[u8]>, Scalar);

/// A hash or a JSON document. A document is parsed at most once.
pub(crate) enum Source<'a> {
    Hash(HashRef<'a>),
    Json(&'a Json, OnceCell<Node>),
}

/// How to find a field that a search returns.
pub(crate) enum FieldLocator<'s> {
    Key,
    HashField(Vec<u8>),
    /// A hash field that the schema declares as numeric.
    HashNumber(Vec<u8>),
    SchemaPath(&'s JsonPath),
    Path(JsonPath),
    /// No document has the field.
    Nowhere,
}

impl<'s> FieldLocator<'s> {
    /// Resolves a name in the schema, the name of any hash field, or a path that starts with `$`.
    pub(crate) fn new(schema: &'s Schema, name: &[u8], meter: &Meter<'_>) -> Result<Self> {
        meter.spend(16 * schema.fields.len())?;
        let copy = |name: &[u8]| meter.allocate(name.len()).map(|()| name.to_vec());
        Ok(match schema.field(name) {
            Some((_, Field { path: Some(path), .. })) => Self::SchemaPath(path),
            Some((_, field)) if field.is_numeric() => Self::HashNumber(copy(&field.identifier)?),
            Some((_, field)) => Self::HashField(copy(&field.identifier)?),
            None if name == KEY => Self::Key,
            None if !schema.is_on_json() => Self::HashField(copy(name)?),
            None if name.starts_with(b"$") => Self::Path(parse_path(name, meter)?),
            None => Self::Nowhere,
        })
    }
}

fn to_scalar(node: &Node, meter: &Meter<'_>) -> Result<Scalar> {
    match (node, node.as_f64()) {
        (_, Some(number)) => Ok(Scalar::number(number)),
        (Node::Null, _) => Ok(Scalar::Null),
        (Node::Bool(value), _) => Ok(Scalar::truth(*value)),
        (Node::String(text), _) => Scalar::text(text.as_bytes(), meter),
        _ => Scalar::text(&node.print(meter)?, meter),
    }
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

    /// Returns the prepared vector of a hash. The caller counts the work.
    pub(super) fn hash_vector(&self, field: &Field) -> Option<Vec<u8>> {
        let Self::Hash(hash) = self else { return None };
        field.vector()?.space.prepare(hash.get(&field.identifier)?)
    }

    /// Returns a field of the value of `key`. A path gives its first match. With `has_all_matches`,
    /// a client gets a JSON array of all matches instead.
    pub(crate) fn field(
        &self,
        key: &[u8],
        locator: &FieldLocator<'_>,
        has_all_matches: bool,
        meter: &Meter<'_>,
    ) -> Result<Scalar> {
        let path = match locator {
            FieldLocator::Key => return Scalar::text(key, meter),
            FieldLocator::HashField(name) | FieldLocator::HashNumber(name) => {
                let Some(text) = self.hash_field(name, meter)? else { return Ok(Scalar::Missing) };
                if matches!(locator, FieldLocator::HashNumber(_))
                    && let Some(number) =
                        meter.spend(8 * text.len()).map(|()| parse_double(text))?
                {
                    return Ok(Scalar::number(number));
                }
                return Scalar::text(text, meter);
            }
            FieldLocator::SchemaPath(path) => path,
            FieldLocator::Path(path) => path,
            FieldLocator::Nowhere => return Ok(Scalar::Missing),
        };
        let Some(root) = self.root(meter)? else { return Ok(Scalar::Missing) };
        let matches = path.select(root, meter)?;
        let first = match matches.first().map(|found| found.node) {
            None => return Ok(Scalar::Missing),
            Some(node) if !has_all_matches => return to_scalar(node, meter),
            Some(Node::Array(elements)) => elements.first(),
            first => first,
        };
        let first = first.map_or(Ok(Scalar::Missing), |node| to_scalar(node, meter))?;
        let copies = matches.iter().map(|found| found.node.copy(meter));
        let all = to_scalar(&Node::Array(copies.collect::<Result<_>>()?), meter)?;
        Ok(Scalar::ReturnedAs(Rc::new([first, all])))
    }

    /// Returns all fields of a hash, or the whole JSON document under the name `$`. See
    /// [`Self::field`] for `has_all_matches`.
    pub(crate) fn all_fields(
        &self,
        has_all_matches: bool,
        meter: &Meter<'_>,
    ) -> Result<Vec<Property>> {
        let copy = |(name, value): (&[u8], &[u8])| {
            meter.allocate(PROPERTY_BYTES + name.len())?;
            Ok((name.into(), Scalar::text(value, meter)?))
        };
        match self {
            Self::Hash(hash) => hash.iter().map(copy).collect(),
            Self::Json(json, _) if has_all_matches => {
                Ok([copy((b"$", &json.in_array(meter)?))?].into())
            }
            Self::Json(json, _) => Ok([copy((b"$", json.text()))?].into()),
        }
    }
}
