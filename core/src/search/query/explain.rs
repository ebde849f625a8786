//! Prints a query in the format of FT.EXPLAIN (<https://redis.io/docs/latest/commands/ft.explain/>).

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Filter, Proximity, Query, Term, TermKind};
use crate::base::cost::SEARCH;
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::search::scalar::{from_sortable_bits, print_number};
use crate::search::schema::Schema;
use crate::search::text::Pattern;

/// The work of printing a number in full, which can take hundreds of digits.
const NUMBER_WORK: usize = 32 * SEARCH;

impl Query<'_> {
    /// Returns the lines of the query's tree.
    ///
    /// # Errors
    /// `meter` is exhausted.
    pub(crate) fn explain(&self, schema: &Schema, meter: &Meter<'_>) -> Result<Vec<String>> {
        let mut printer = Printer { query: self, schema, meter, lines: Vec::new() };
        let Some((count, vector)) = self.nearest else {
            return printer.filter(0, &self.filter).map(|()| printer.lines);
        };
        let nearest = format!("{{K={count} nearest vectors to {}}}", printer.vector(vector));
        if matches!(self.filter, Filter::Everything) {
            printer.line(0, &format!("VECTOR {nearest}"))?;
        } else {
            printer.line(0, "VECTOR {")?;
            printer.filter(1, &self.filter)?;
            printer.line(0, &format!("}} => {nearest}"))?;
        }
        Ok(printer.lines)
    }
}

struct Printer<'p> {
    query: &'p Query<'p>,
    schema: &'p Schema,
    meter: &'p Meter<'p>,
    lines: Vec<String>,
}

fn text(bytes: &[u8]) -> Cow<'_, str> {
    if bytes.is_empty() { "\"\"".into() } else { String::from_utf8_lossy(bytes) }
}

fn pattern_lines(pattern: &Pattern) -> Vec<String> {
    let line = match pattern {
        Pattern::OneOf(tags) => return tags.iter().map(|tag| text(tag).into()).collect(),
        Pattern::Exact(word) => text(word).into(),
        Pattern::Stem(stem) => format!("+{}", text(stem)),
        Pattern::Prefix(word) => format!("PREFIX{{{}*}}", text(word)),
        Pattern::Suffix(word) => format!("SUFFIX{{*{}}}", text(word)),
        Pattern::Infix(word) => format!("INFIX{{*{}*}}", text(word)),
        Pattern::Fuzzy(word, _) => format!("FUZZY{{{word}}}"),
    };
    [line].into()
}

fn attributes(weighted: &Filter) -> String {
    let (filter, weight) = weighted.unweighted();
    let weight = matches!(weighted, Filter::Weighted(..)).then(|| print_number(weight));
    let mut parts = Vec::from_iter(weight.map(|it| format!("$weight: {it};")));
    if let Filter::Near(_, Proximity { slop, is_ordered }) = filter {
        parts.extend(slop.map(|slop| format!("$slop: {slop};")));
        parts.push(format!("$inorder: {is_ordered};"));
    }
    match filter {
        _ if parts.is_empty() => String::new(),
        Filter::Term(Term { pattern: Pattern::Exact(_), .. }) => format!(" => {{{}}}", parts[0]),
        _ => format!(" => {{ {} }}", parts.join(" ")),
    }
}

impl Printer<'_> {
    fn line(&mut self, depth: usize, text: &str) -> Result<()> {
        self.meter.spend(SEARCH + 8 * text.len())?;
        self.meter.allocate(128 + 2 * (2 * depth + text.len()))?;
        self.lines.push("  ".repeat(depth) + text);
        Ok(())
    }

    fn name(&self, field: usize) -> Cow<'_, str> {
        text(&self.schema.fields[field].alias)
    }

    fn vector(&self, position: usize) -> String {
        let vector = &self.query.vectors[position];
        let (parameter, field) = (text(&vector.parameter), self.name(vector.number));
        let alias = vector.alias.as_ref().map(|it| format!(", yields distance as `{}`", text(it)));
        let alias = alias.unwrap_or_default();
        format!("`${parameter}` in vector index associated with field @{field}{alias}")
    }

    /// Returns the fields of a filter that has only words, if they all have the same fields.
    fn common_fields<'f>(&self, filter: &'f Filter) -> Option<&'f [usize]> {
        self.meter.spend(128 + self.schema.fields.len()).ok()?;
        if let Filter::Term(term) = filter {
            return (term.kind != TermKind::Tag).then_some(&term.fields);
        }
        let mut all = filter.children().iter().map(|child| self.common_fields(child));
        all.next()?.filter(|first| all.all(|other| other == Some(first)))
    }

    fn field_prefix(&self, filter: &Filter) -> String {
        let all = self.schema.fields.iter().filter(|it| it.is_text() && it.is_searchable()).count();
        let fields = self.common_fields(filter).filter(|fields| fields.len() < all);
        match fields.filter(|_| !matches!(filter, Filter::Not(_) | Filter::Optional(_))) {
            None => String::new(),
            Some([]) => "@NULL:".into(),
            Some(fields) => {
                format!(
                    "@{}:",
                    fields.iter().map(|it| self.name(*it)).collect::<Vec<_>>().join("|")
                )
            }
        }
    }

    fn filter(&mut self, depth: usize, weighted: &Filter) -> Result<()> {
        let (filter, attributes) = (weighted.unweighted().0, attributes(weighted));
        let start = self.field_prefix(filter) + &self.first_line(filter)?;
        let tags = match filter {
            Filter::Term(Term { kind: TermKind::Tag, pattern, .. }) => pattern_lines(pattern),
            _ if filter.children().is_empty() => return self.line(depth, &(start + &attributes)),
            _ => Vec::new(),
        };
        self.line(depth, &start)?;
        tags.iter().try_for_each(|tag| self.line(depth + 1, tag))?;
        filter.children().iter().try_for_each(|child| self.filter(depth + 1, child))?;
        self.line(depth, &format!("}}{attributes}"))
    }

    fn first_line(&self, filter: &Filter) -> Result<String> {
        Ok(match filter {
            Filter::Everything => "<WILDCARD>".into(),
            Filter::And(_) | Filter::Near(..) => "INTERSECT {".into(),
            Filter::Phrase(_) => "EXACT {".into(),
            Filter::Or(all) => if all.is_empty() { "<empty>" } else { "UNION {" }.into(),
            Filter::Not(_) => "NOT{".into(),
            Filter::Optional(_) => "OPTIONAL{".into(),
            Filter::Weighted(_, inner) => self.first_line(inner)?,
            Filter::Term(Term { fields, pattern, kind }) => match kind {
                TermKind::Word => pattern_lines(pattern).concat(),
                TermKind::Expansion => pattern_lines(pattern).concat() + "(expanded)",
                TermKind::Tag => format!("TAG:@{} {{", self.name(fields[0])),
            },
            Filter::Range { field, bounds, is_open } => {
                self.meter.spend(2 * NUMBER_WORK)?;
                let low = from_sortable_bits(bounds.start() - u64::from(is_open[0]));
                let high = from_sortable_bits(bounds.end() + u64::from(is_open[1]));
                let [above, below] = is_open.map(|is_open| if is_open { "<" } else { "<=" });
                format!("NUMERIC {{{low:.6} {above} @{} {below} {high:.6}}}", self.name(*field))
            }
            Filter::Radius { field, center, meters } => {
                self.meter.spend(NUMBER_WORK)?;
                let (name, x, y) = (self.name(*field), center.longitude, center.latitude);
                format!("GEO {name}:{{{x:.6},{y:.6} --> {:.6} km}}", meters / 1000.0)
            }
            Filter::Within { vector, radius } => {
                let (radius, vector) = (print_number(*radius), self.vector(*vector));
                format!("VECTOR {{Vectors that are within {radius} distance radius from {vector}}}")
            }
            Filter::Missing { field } => format!("ISMISSING{{{}}}", self.name(*field)),
            Filter::Keys(keys) => format!("IDS {{{} keys}}", keys.len()),
        })
    }
}
