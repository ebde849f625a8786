//! The options `HIGHLIGHT` and `SUMMARIZE` of FT.SEARCH.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::request::count;
use crate::base::cost::SEARCH;
use crate::base::error::{ReplyError, Result};
use crate::search::aggregate::{NamedField, unknown_property};
use crate::search::execute::Searcher;
use crate::search::execute::highlight::{Summary, Tags};
use crate::search::schema::{Field, Schema};
use crate::search::source::Property;
use crate::spec::args::Args;

/// Options by the name of their field. `None` stands for all fields.
type ByField<'r, T> = BTreeMap<Option<&'r [u8]>, T>;

#[derive(Default)]
pub(super) struct Highlighting<'r> {
    tags: ByField<'r, Tags<'r>>,
    summaries: ByField<'r, Summary<'r>>,
    /// The field behind each name of `RETURN`.
    sources: BTreeMap<&'r [u8], &'r [u8]>,
}

fn parse_fields<'r>(
    args: &mut Args<'r>,
) -> Result<impl Iterator<Item = Option<&'r [u8]>> + use<'r>> {
    let names = if args.consume("FIELDS") { args.counted()? } else { &[] };
    Ok(names.iter().copied().map(Some).chain(names.is_empty().then_some(None)))
}

fn options_of<T: Copy>(all: &ByField<'_, T>, name: &[u8], field: &Field) -> Option<T> {
    [Some(name), Some(&field.alias), None].iter().find_map(|name| all.get(name).copied())
}

impl<'r> Highlighting<'r> {
    pub(super) fn parse_highlight(&mut self, args: &mut Args<'r>) -> Result<()> {
        let fields = parse_fields(args)?;
        let tags: Tags<'_> =
            if args.consume("TAGS") { [args.bytes()?, args.bytes()?] } else { [b"<b>", b"</b>"] };
        self.tags.extend(fields.map(|name| (name, tags)));
        Ok(())
    }

    pub(super) fn parse_summarize(&mut self, args: &mut Args<'r>) -> Result<()> {
        let (fields, mut summary) =
            (parse_fields(args)?, Summary { fragments: 3, context: 20, separator: b"... " });
        loop {
            if args.consume("FRAGS") {
                summary.fragments = count(args)?;
            } else if args.consume("LEN") {
                summary.context = count(args)?;
            } else if args.consume("SEPARATOR") {
                summary.separator = args.bytes()?;
            } else {
                self.summaries.extend(fields.map(|name| (name, summary)));
                return Ok(());
            }
        }
    }

    pub(super) fn set_returned(&mut self, returned: &[NamedField<'r>]) {
        self.sources.extend(returned.iter().map(|field| (field.name, field.source)));
    }

    pub(super) fn is_on(&self) -> bool {
        !(self.tags.is_empty() && self.summaries.is_empty())
    }

    /// Checks that the options can be applied to an index.
    pub(super) fn check(&self, schema: &Schema) -> Result<()> {
        if self.is_on() && schema.is_on_json() && self.sources.is_empty() {
            return Err(ReplyError::from_static(
                "ERR HIGHLIGHT/SUMMARIZE is not supported with JSON indexes, unless RETURN names the fields",
            ));
        }
        let mut names = self.tags.keys().chain(self.summaries.keys()).flatten();
        let unknown =
            names.find(|name| !self.sources.contains_key(*name) && schema.field(name).is_none());
        unknown.map_or(Ok(()), |name| Err(unknown_property(name)))
    }

    /// Changes the text fields of a result, given the words that the query has found in it.
    pub(super) async fn apply(
        &self,
        searcher: &Searcher<'_>,
        properties: &mut [Property],
        words: &BTreeMap<Vec<u8>, f64>,
    ) -> Result<()> {
        let fields = &searcher.schema().fields;
        for (name, value) in properties {
            searcher.spend(SEARCH + 16 * fields.len()).await?;
            let source = self.sources.get(&**name).copied().unwrap_or(name);
            let field = fields
                .iter()
                .find(|it| it.is_text() && (it.alias == source || it.identifier == source));
            let Some((field, text)) = field.zip(value.as_text()) else { continue };
            let (tags, summary) =
                (options_of(&self.tags, name, field), options_of(&self.summaries, name, field));
            if tags.is_some() || summary.is_some() {
                *value = searcher.highlight(text, words, tags, summary).await?;
            }
        }
        Ok(())
    }
}
