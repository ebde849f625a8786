//! Parses queries in the syntax of RediSearch
//! (<https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/query_syntax/>).
//!
//! ```text
//! query      = operand ["=>" "[KNN" k @field $vector [AS name] "]" [attributes]]
//! operand    = clause (["|"] operand)*
//! clause     = ("-" | "~") operand | atom [attributes]
//! atom       = "(" operand ")" | "*" | word+ | "phrase" | ismissing(@field)
//!            | @field ":" ("{" tags "}" | "[" range "]" | operand) | @field comparison number
//! attributes = "=>" "{" ($name ":" value [";"])* "}"
//! ```
//!
//! `precedence.rs` decides where an operand ends.
//!
//! A part of a query that has only stop words is left out, which `None` stands for.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::precedence::{Operator, Token};
use super::{Filter, Proximity, Query, QueryOptions, QueryVector, Term, TermKind};
use crate::base::cursor::{Cursor, excerpt, unescape};
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::{parse_double, parse_int};
use crate::search::scalar::sortable_bits;
use crate::search::schema::{FieldFlags, Schema, parse_count, parse_weight};
use crate::search::text::{FUZZY_LETTERS_MAX, Pattern, StopWords, is_in_word, lower_case};
use crate::spec::args::{keyword, unsupported};
use crate::types::geo::{Point, meters_per_unit};

const QUERY_BYTES_MAX: usize = 1 << 20;
/// The maximum number of words, ranges and other clauses. A list of exact tags counts as one.
const CLAUSES_MAX: usize = 4096;
/// The estimated memory of a clause or a tag, without its text.
const CLAUSE_BYTES: usize = 512;
/// The work of parsing a byte of a query or a parameter, and of creating and stemming a clause.
const WORK_PER_BYTE: usize = 64;
const WORK_PER_CLAUSE: usize = 4096;

static NO_STOP_WORDS: StopWords = StopWords::Custom(BTreeSet::new());
const NO_EMPTY_VALUES: ReplyError = ReplyError::from_static(
    "ERR the field does not index empty values. Use `INDEXEMPTY` in field creation to search for them",
);

impl<'s> Query<'s> {
    /// Parses a query on an index.
    ///
    /// # Errors
    /// The query is invalid, too long, too deep or too complex, or `meter` is exhausted.
    pub(crate) fn parse(
        text: &[u8],
        schema: &'s Schema,
        options: &QueryOptions<'_>,
        meter: &Meter<'_>,
    ) -> Result<Self> {
        let cursor = Cursor::new(text, "query", QUERY_BYTES_MAX)?;
        meter.spend(WORK_PER_BYTE * text.len())?;
        let mut parser = Parser {
            cursor,
            schema,
            options,
            meter,
            stop_words: if options.keeps_stop_words { &NO_STOP_WORDS } else { &schema.stop_words },
            clauses: 0,
            peeked: None,
            vectors: Vec::new(),
        };
        let is_searched =
            |alias: &[u8]| options.text_fields.is_none_or(|names| names.contains(&alias));
        meter.spend(16 * schema.fields.len() * options.text_fields.map_or(1, <[_]>::len))?;
        let fields = parser.text_fields(is_searched);
        let mut filter = parser.operand(Operator::Group, &fields)?.unwrap_or(Filter::NOTHING);
        filter.expand(schema, options);
        let nearest = parser.cursor.eat_token("=>").then(|| parser.nearest()).transpose()?;
        parser.cursor.expect_end()?;
        let conditions = options.filters.iter().map(|arguments| parser.filter_option(arguments));
        let mut conditions: Vec<_> = conditions.collect::<Result<_>>()?;
        if let Some(keys) = options.keys {
            meter.allocate(keys.iter().map(|key| CLAUSE_BYTES / 4 + key.len()).sum())?;
            conditions.push(Filter::Keys(keys.iter().map(|key| key.to_vec()).collect()));
        }
        let filter = conditions.into_iter().map(Some).fold(Some(filter), intersection);
        Ok(Self { filter: filter.unwrap_or(Filter::NOTHING), vectors: parser.vectors, nearest })
    }
}

impl<'s> QueryVector<'s> {
    /// Decodes the value of `parameter` as a vector of the field `name`.
    ///
    /// # Errors
    /// The field or the parameter is missing, the value does not fit, or `meter` is exhausted.
    pub(crate) fn parse(
        (name, parameter): (&[u8], &[u8]),
        schema: &'s Schema,
        options: &QueryOptions<'_>,
        meter: &Meter<'_>,
    ) -> Result<Self> {
        let bytes = options.parameter(parameter)?;
        let found = schema.field(name).and_then(|(number, it)| Some((number, it.vector()?)));
        let (number, field) = found.ok_or_else(|| {
            ReplyError::new(format!("ERR '{}' is not a vector field of the index", excerpt(name)))
        })?;
        let (actual, expected) = (bytes.len(), field.space.encoded_bytes());
        meter.spend(WORK_PER_BYTE * field.space.dimensions)?;
        meter.allocate(field.space.prepared_bytes() + parameter.len())?;
        let prepared = field.space.prepare(bytes).ok_or_else(|| {
            ReplyError::new(if actual == expected {
                "ERR the query vector has a component that is not a finite number".into()
            } else {
                format!("ERR query vector blob size ({actual}) does not match index's expected size ({expected})")
            })
        })?;
        let (parameter, candidates) = (parameter.into(), field.candidates);
        Ok(Self { number, field, parameter, prepared, alias: None, candidates })
    }
}

impl<'a> QueryOptions<'a> {
    fn parameter(&self, name: &[u8]) -> Result<&'a [u8]> {
        let missing = || ReplyError::new(format!("ERR No such parameter `{}`", excerpt(name)));
        self.parameters.get(name).copied().ok_or_else(missing)
    }
}

/// A bound of a numeric range, and whether the range excludes it.
type Bound = (f64, bool);

fn unknown_field(name: &[u8]) -> ReplyError {
    ReplyError::new(format!("ERR Unknown field `{}`; FT.INFO lists the fields", excerpt(name)))
}

fn word_in(fields: &[usize], pattern: Pattern) -> Filter {
    Filter::Term(Term { fields: fields.into(), pattern, kind: TermKind::Word })
}

struct Parser<'s, 'p> {
    cursor: Cursor<'p>,
    schema: &'s Schema,
    options: &'p QueryOptions<'p>,
    meter: &'p Meter<'p>,
    stop_words: &'s StopWords,
    clauses: usize,
    /// The last result of [`Self::peek`], and the length of the text that was left at that point.
    peeked: Option<(Token, usize)>,
    vectors: Vec<QueryVector<'s>>,
}

fn union(left: Option<Filter>, right: Option<Filter>) -> Option<Filter> {
    match (left, right) {
        (Some(Filter::Or(mut filters)), Some(right)) => {
            filters.push(right);
            Some(Filter::Or(filters))
        }
        (Some(left), Some(right)) => Some(Filter::Or(vec![left, right])),
        (left, right) => left.or(right),
    }
}

/// Merges nested intersections, because parentheses must not separate the words to which SLOP applies.
fn intersection(left: Option<Filter>, right: Option<Filter>) -> Option<Filter> {
    let parts = |filter| if let Filter::And(filters) = filter { filters } else { vec![filter] };
    match (left, right) {
        (Some(left), Some(right)) => {
            let mut filters = parts(left);
            filters.extend(parts(right));
            Some(Filter::And(filters))
        }
        (left, right) => left.or(right),
    }
}

impl<'p> Parser<'_, 'p> {
    fn text_fields(&self, includes: impl Fn(&[u8]) -> bool) -> Vec<usize> {
        let fields = self.schema.fields.iter().enumerate().filter(|(_, field)| {
            field.is_text() && field.is_searchable() && includes(&field.alias)
        });
        fields.map(|(number, _)| number).collect()
    }

    fn count_clause(&mut self) -> Result<()> {
        self.clauses += 1;
        if self.clauses > CLAUSES_MAX {
            return Err(self.cursor.error(&format!("more than {CLAUSES_MAX} clauses")));
        }
        self.meter.spend(WORK_PER_CLAUSE + 32 * self.schema.fields.len())?;
        self.meter.allocate(CLAUSE_BYTES + 24 * self.schema.fields.len())
    }

    /// Parses the operand that follows `operator`.
    fn operand(&mut self, operator: Operator, fields: &[usize]) -> Result<Option<Filter>> {
        let is_empty = matches!(operator, Operator::Group | Operator::Or)
            && matches!(self.peek(), Token::End | Token::Or);
        let mut filter = if is_empty { None } else { self.clause(fields)? };
        while operator.includes(self.peek(), self.options.is_dialect_1) {
            filter = if self.cursor.eat("|") {
                union(filter, self.operand(Operator::Or, fields)?)
            } else {
                intersection(filter, self.operand(Operator::And, fields)?)
            };
        }
        Ok(filter)
    }

    /// Skips separators, and returns the kind of the next token. Every enclosing operator asks for
    /// the same token, which may be long, so the result is cached.
    fn peek(&mut self) -> Token {
        if let Some((token, _)) = self.peeked.filter(|(_, left)| *left == self.cursor.rest().len())
        {
            return token;
        }
        self.skip_separators();
        let mut ahead = self.cursor.clone();
        let token = match (ahead.take_escaped(is_in_word), ahead.peek()) {
            (b"", None | Some(b')' | b'=')) => Token::End,
            (b"", Some(b'|')) => Token::Or,
            (b"", Some(b'-')) => Token::Not,
            (b"", Some(b'~')) => Token::Optional,
            (b"", Some(b'"' | b'\'')) => Token::Phrase,
            (b"", Some(b'$')) => Token::Parameter,
            (b"", Some(b'%')) | (_, Some(b'*')) | (b"w", Some(b'\'')) => Token::Pattern,
            (b"", _) | (b"ismissing", Some(b'(')) => Token::Other,
            (word, _) if word.iter().all(u8::is_ascii_digit) => Token::Number,
            (word, _) if self.stop_words.contains(&lower_case(word)) => Token::StopWord,
            _ => Token::Word,
        };
        self.peeked = Some((token, self.cursor.rest().len()));
        token
    }

    /// Skips punctuation without a meaning, which separates words as it does in a document.
    fn skip_separators(&mut self) {
        loop {
            self.cursor
                .take_while(|byte| !is_in_word(byte) && !b"()[]{}|@:'\"$%*-~=\\".contains(&byte));
            if self.is_at_single_quotes() || !self.cursor.eat("'") {
                break;
            }
        }
    }

    /// Returns whether text in single quotes comes next. An apostrophe inside a word neither starts
    /// nor ends such a text.
    fn is_at_single_quotes(&self) -> bool {
        let mut ahead = self.cursor.clone();
        !self.options.is_dialect_1
            && ahead.peek() == Some(b'\'')
            && !ahead.previous().is_some_and(is_in_word)
            && ahead.quoted().is_ok()
            && !ahead.peek().is_some_and(is_in_word)
    }

    /// Parses one word, or in dialect 1 a sequence of plain words.
    fn words(&mut self, fields: &[usize]) -> Result<Option<Filter>> {
        let is_sequence = self.options.is_dialect_1 && self.peek().continues_words(0);
        let (mut filter, mut length) = (self.word(fields)?, 1);
        while is_sequence && self.peek().continues_words(length) {
            self.count_clause()?;
            (filter, length) = (intersection(filter, self.word(fields)?), length + 1);
        }
        Ok(filter)
    }

    fn clause(&mut self, fields: &[usize]) -> Result<Option<Filter>> {
        self.cursor.enter()?;
        self.count_clause()?;
        let filter = if self.cursor.eat_token("-") {
            self.operand(Operator::Not, fields)?.map(|inner| Filter::Not(Box::new(inner)))
        } else if self.cursor.eat("~") {
            self.operand(Operator::Optional, fields)?.map(|inner| Filter::Optional(Box::new(inner)))
        } else {
            let atom = self.atom(fields)?;
            self.attributes(atom)?
        };
        self.cursor.leave();
        Ok(filter)
    }

    fn atom(&mut self, fields: &[usize]) -> Result<Option<Filter>> {
        if self.cursor.eat("(") {
            let inner = self.operand(Operator::Group, fields)?;
            return self.cursor.expect(")").map(|()| inner);
        }
        if self.cursor.eat("ismissing(") {
            let name = self.field_name()?;
            self.cursor.expect(")")?;
            let (field, _) = self.schema.field(&name).ok_or_else(|| unknown_field(&name))?;
            return Ok(Some(Filter::Missing { field }));
        }
        match self.cursor.rest() {
            [b'@', ..] => self.field_clause(fields),
            [b'w', b'\'', ..] => {
                Err(self.cursor.error("the wildcard syntax w'...' is not supported"))
            }
            [b'"' | b'\'', ..] => self.phrase(fields),
            _ => self.words(fields),
        }
    }

    fn phrase(&mut self, fields: &[usize]) -> Result<Option<Filter>> {
        let text = self.cursor.quoted()?.unwrap_or_default();
        if text.is_empty() {
            self.check_empty_values(fields)?;
            return Ok(Some(word_in(fields, Pattern::Exact(Vec::new()))));
        }
        self.meter.allocate(2 * text.len())?;
        let mut terms = Vec::new();
        for (_, word) in self.stop_words.words(text) {
            self.count_clause()?;
            terms.push(word_in(fields, Pattern::Exact(word.into())));
        }
        Ok((!terms.is_empty()).then_some(Filter::Phrase(terms)))
    }

    /// Checks that a search for an empty value in these fields can find anything.
    fn check_empty_values(&self, fields: &[usize]) -> Result<()> {
        let has_them = |it: &usize| self.schema.fields[*it].flags.contains(FieldFlags::INDEXEMPTY);
        if fields.is_empty() || fields.iter().any(has_them) { Ok(()) } else { Err(NO_EMPTY_VALUES) }
    }

    fn word(&mut self, fields: &[usize]) -> Result<Option<Filter>> {
        let distance = self.cursor.take_while(|byte| byte == b'%').len();
        let has_star_before = self.cursor.eat("*");
        let (text, is_parameter) = match self.parameter()? {
            Some(value) => (value, true),
            None => (self.cursor.take_escaped(is_in_word), false),
        };
        if text.is_empty() && !is_parameter {
            return if has_star_before {
                Ok(Some(Filter::Everything))
            } else {
                Err(self.cursor.error("expected a word"))
            };
        }
        self.meter.allocate(3 * text.len())?;
        let word = if is_parameter {
            lower_case(text).into_owned()
        } else {
            lower_case(&unescape(text)).into_owned()
        };
        let has_star_after = self.cursor.eat("*");
        let pattern = if distance > 0 {
            if distance > 3
                || String::from_utf8_lossy(&word).chars().count() > FUZZY_LETTERS_MAX
                || !(0..distance).all(|_| self.cursor.eat("%"))
            {
                let problem = format!(
                    "a fuzzy word needs 1 to 3 '%' on each side, and at most {FUZZY_LETTERS_MAX} letters"
                );
                return Err(self.cursor.error(&problem));
            }
            Pattern::Fuzzy(String::from_utf8_lossy(&word).into(), distance)
        } else if has_star_before || has_star_after {
            Pattern::with_stars(has_star_before, word, has_star_after)
        } else if self.stop_words.contains(&word) {
            return Ok(None);
        } else {
            Pattern::Exact(word)
        };
        Ok(Some(word_in(fields, pattern)))
    }

    /// If `$name` comes next, returns the value of that parameter.
    fn parameter(&mut self) -> Result<Option<&'p [u8]>> {
        if !self.cursor.eat("$") {
            return Ok(None);
        }
        let name = self.cursor.take_while(is_in_word);
        let value = self.options.parameter(name)?;
        // A query can use a long parameter many times.
        self.meter.spend(WORK_PER_BYTE * value.len()).map(|()| Some(value))
    }

    /// Parses a parameter, or the text up to the next space or delimiter.
    fn value(&mut self) -> Result<&'p [u8]> {
        self.cursor.skip_spaces();
        let is_in_value = |byte: u8| !byte.is_ascii_whitespace() && !b"()[]{},;|=".contains(&byte);
        Ok(self.parameter()?.unwrap_or_else(|| self.cursor.take_while(is_in_value)))
    }

    fn number(&mut self) -> Result<f64> {
        self.cursor.eat_token(",");
        self.cursor.skip_spaces();
        let is_negated = self.cursor.rest().starts_with(b"-$") && self.cursor.eat("-");
        let number =
            parse_double(self.value()?).ok_or_else(|| self.cursor.error("expected a number"))?;
        Ok(if is_negated { -number } else { number })
    }

    fn field_name(&mut self) -> Result<Vec<u8>> {
        self.cursor.expect("@")?;
        Ok(self.name())
    }

    fn name(&mut self) -> Vec<u8> {
        let is_in_name = |byte: u8| !byte.is_ascii_whitespace() && !b":|=!<>)".contains(&byte);
        unescape(self.cursor.take_escaped(is_in_name))
    }

    /// Returns the number of the field `name`, or `None` if a condition on it is always false.
    ///
    /// # Errors
    /// From dialect 2 on, the field is unknown or does not have the type `wanted`.
    fn searchable(&self, name: &[u8], wanted: &str) -> Result<Option<usize>> {
        match self.schema.field(name) {
            Some((number, it)) if it.kind.name() == wanted => {
                Ok(it.is_searchable().then_some(number))
            }
            _ if self.options.is_dialect_1 => Ok(None),
            Some((_, it)) => Err(ReplyError::new(format!(
                "ERR Expected a {wanted} field, but `{}` is a {} field",
                excerpt(name),
                it.kind.name()
            ))),
            None => Err(unknown_field(name)),
        }
    }

    /// Parses a clause that starts with `@`. Its words are searched only in those of its fields that
    /// are also among the `enclosing` ones.
    fn field_clause(&mut self, enclosing: &[usize]) -> Result<Option<Filter>> {
        let name = self.field_name()?;
        let mut fields = BTreeSet::new();
        let has_several = self.cursor.peek() == Some(b'|');
        while self.cursor.eat("|") {
            self.count_clause()?;
            let other = self.name();
            fields.extend(self.searchable(&other, "TEXT")?);
        }
        let has_colon = self.cursor.eat_token(":");
        self.cursor.skip_spaces();
        if has_several && (!has_colon || matches!(self.cursor.peek(), Some(b'{' | b'['))) {
            Err(self.cursor.error("only words can be searched in several fields at once"))
        } else if !has_colon {
            self.comparison(&name).map(Some)
        } else if self.cursor.eat_token("{") {
            self.tags(&name).map(Some)
        } else if self.cursor.eat("[") {
            let filter = self.bracket(&name)?;
            self.cursor.expect("]").map(|()| Some(filter))
        } else {
            fields.extend(self.searchable(&name, "TEXT")?);
            fields.retain(|field| enclosing.binary_search(field).is_ok());
            self.operand(Operator::Field, &Vec::from_iter(fields))
        }
    }

    fn range(&self, name: &[u8], low: Bound, high: Bound) -> Result<Filter> {
        let bounds =
            sortable_bits(low.0) + u64::from(low.1)..=sortable_bits(high.0) - u64::from(high.1);
        let (field, is_open) = (self.searchable(name, "NUMERIC")?, [low.1, high.1]);
        Ok(field.map_or(Filter::NOTHING, |field| Filter::Range { field, bounds, is_open }))
    }

    fn circle(&self, name: &[u8], [x, y, radius]: [f64; 3], unit: &[u8]) -> Result<Filter> {
        let (Some(center), Some(unit), true) =
            (Point::new(x, y), meters_per_unit(unit), radius >= 0.0)
        else {
            return Err(ReplyError::from_static(
                "ERR a circle needs a valid longitude, latitude, radius and unit (m, km, mi or ft)",
            ));
        };
        let (field, meters) = (self.searchable(name, "GEO")?, radius * unit);
        Ok(field.map_or(Filter::NOTHING, |field| Filter::Radius { field, center, meters }))
    }

    /// Parses the arguments of `FILTER` or `GEOFILTER`.
    fn filter_option(&mut self, arguments: &[&[u8]]) -> Result<Filter> {
        self.count_clause()?;
        let number = |text: &[u8]| {
            let invalid = || format!("ERR '{}' in a filter is not a number", excerpt(text));
            parse_double(text).ok_or_else(|| ReplyError::new(invalid()))
        };
        let bound = |text: &[u8]| {
            number(text.strip_prefix(b"(").unwrap_or(text)).map(|it| (it, text.starts_with(b"(")))
        };
        match arguments {
            [name, low, high] => self.range(name, bound(low)?, bound(high)?),
            [name, x, y, radius, unit] => {
                self.circle(name, [number(x)?, number(y)?, number(radius)?], unit)
            }
            _ => Err(ReplyError::SYNTAX),
        }
    }

    fn comparison(&mut self, name: &[u8]) -> Result<Filter> {
        let operator = self.cursor.take_while(|byte| b"=!<>".contains(&byte));
        if !matches!(operator, b"==" | b"!=" | b"<" | b"<=" | b">" | b">=") {
            return Err(self.cursor.error("expected ':' after the name of a field"));
        }
        let bound = (self.number()?, operator.len() == 1);
        match operator[0] {
            b'=' => self.range(name, bound, bound),
            b'!' => self.range(name, bound, bound).map(|equal| Filter::Not(Box::new(equal))),
            b'<' => self.range(name, (f64::NEG_INFINITY, false), bound),
            _ => self.range(name, bound, (f64::INFINITY, false)),
        }
    }

    /// Parses a numeric range, a circle or a vector range, after its `[`.
    fn bracket(&mut self, name: &[u8]) -> Result<Filter> {
        if self.eat_keyword("VECTOR_RANGE") {
            let radius = self.number()?;
            if radius < 0.0 {
                return Err(self.cursor.error("the radius must not be negative"));
            }
            return self.vector(name).map(|vector| Filter::Within { vector, radius });
        }
        let (is_low_open, low) = (self.cursor.eat_token("("), self.number()?);
        self.cursor.eat_token(",");
        self.cursor.skip_spaces();
        let (is_high_open, high) = match self.cursor.peek() {
            Some(b']') => (is_low_open, low),
            _ => (self.cursor.eat("("), self.number()?),
        };
        self.cursor.skip_spaces();
        if self.cursor.peek() == Some(b']') {
            return self.range(name, (low, is_low_open), (high, is_high_open));
        }
        let (radius, unit) = (self.number()?, self.value()?);
        self.circle(name, [low, high, radius], unit)
    }

    /// Parses a list of tags, after its `{`.
    fn tags(&mut self, name: &[u8]) -> Result<Filter> {
        let field = self.searchable(name, "TAG")?;
        let (mut exact, mut patterns) = (BTreeSet::new(), Vec::new());
        loop {
            let (has_star_before, tag, has_star_after) = self.tag()?;
            self.meter.allocate(CLAUSE_BYTES / 4 + tag.len())?;
            let tag = field.map(|field| self.schema.fields[field].comparable(&tag).into_owned());
            match Pattern::with_stars(has_star_before, tag.unwrap_or_default(), has_star_after) {
                Pattern::Exact(tag) => drop(exact.insert(tag)),
                pattern => self.count_clause().map(|()| patterns.push(pattern))?,
            }
            if !self.cursor.eat_token("|") {
                break;
            }
        }
        self.cursor.expect("}")?;
        let Some(field) = field else { return Ok(Filter::NOTHING) };
        if exact.contains(&Vec::new()) {
            self.check_empty_values(&[field])?;
        }
        let patterns =
            (!exact.is_empty()).then_some(Pattern::OneOf(exact)).into_iter().chain(patterns);
        let term =
            |pattern| Filter::Term(Term { fields: vec![field], pattern, kind: TermKind::Tag });
        Ok(patterns.map(term).map(Some).fold(None, union).unwrap_or(Filter::NOTHING))
    }

    /// Parses one tag, and returns whether there is a `*` before it and after it.
    fn tag(&mut self) -> Result<(bool, Cow<'p, [u8]>, bool)> {
        let has_star_before = self.cursor.eat_token("*");
        let tag = match self.cursor.rest() {
            [first, ..] if *first == b'"' || self.is_at_single_quotes() => {
                unescape(self.cursor.quoted()?.unwrap_or_default()).into()
            }
            [b'w', b'\'', ..] => {
                return Err(self.cursor.error("the wildcard syntax w'...' is not supported"));
            }
            [b'$', ..] => self.parameter()?.unwrap_or_default().into(),
            _ => {
                let text = unescape(self.cursor.take_escaped(|byte| !b"|}*".contains(&byte)));
                if text.trim_ascii().is_empty() && !has_star_before {
                    return Err(self.cursor.error("expected a tag"));
                }
                // A stored tag never ends with a space, but the part before a `*` may.
                if self.cursor.peek() == Some(b'*') {
                    text.into()
                } else {
                    text.trim_ascii().to_vec().into()
                }
            }
        };
        Ok((has_star_before, tag, self.cursor.eat("*")))
    }

    fn eat_keyword(&mut self, word: &str) -> bool {
        self.cursor.skip_spaces();
        let next = self.cursor.rest().split(|byte| !is_in_word(*byte)).next().unwrap_or_default();
        next.eq_ignore_ascii_case(word.as_bytes()) && !self.cursor.take_while(is_in_word).is_empty()
    }

    /// Parses the parameter that holds a vector for the field `name`. Returns the position of the
    /// vector in `self.vectors`.
    fn vector(&mut self, name: &[u8]) -> Result<usize> {
        self.cursor.expect("$")?;
        let names = (name, self.cursor.take_while(is_in_word));
        self.vectors.push(QueryVector::parse(names, self.schema, self.options, self.meter)?);
        Ok(self.vectors.len() - 1)
    }

    /// Parses `[KNN ...]` and its attributes.
    fn nearest(&mut self) -> Result<(usize, usize)> {
        self.cursor.expect("[")?;
        if !self.eat_keyword("KNN") {
            return Err(self.cursor.error("expected KNN"));
        }
        let count = parse_int(self.value()?).and_then(|count| usize::try_from(count).ok());
        let count = count.ok_or_else(|| self.cursor.error("expected the number of results"))?;
        let name = self.field_name()?;
        let vector = self.vector(&name)?;
        self.vectors[vector].alias = Some([b"__", &name[..], b"_score"].concat());
        while !self.cursor.eat_token("]") {
            let (option, value) = (self.value()?, self.value()?);
            if value.is_empty() {
                return Err(self.cursor.error("expected ']'"));
            }
            self.set_vector_attribute(vector, option, value)?;
        }
        self.attributes(Some(Filter::Within { vector, radius: 0.0 }))?;
        Ok((count, vector))
    }

    fn set_vector_attribute(&mut self, vector: usize, name: &[u8], value: &[u8]) -> Result<()> {
        match keyword(name).as_slice() {
            b"AS" | b"YIELD_DISTANCE_AS" => {
                self.meter.allocate(value.len())?;
                self.vectors[vector].alias = Some(value.into());
            }
            b"EF_RUNTIME" => self.vectors[vector].candidates = parse_count(value)?,
            // These tune the search in a graph.
            b"EPSILON" | b"HYBRID_POLICY" | b"BATCH_SIZE" => {}
            _ => return Err(unsupported("attribute", name)),
        }
        Ok(())
    }

    /// Applies `=>{...}` to a filter, if it comes next.
    fn attributes(&mut self, mut filter: Option<Filter>) -> Result<Option<Filter>> {
        let after_arrow = self.cursor.rest().trim_ascii_start().strip_prefix(b"=>");
        if !after_arrow.is_some_and(|rest| rest.trim_ascii_start().starts_with(b"{")) {
            return Ok(filter);
        }
        self.cursor.expect("=>").and_then(|()| self.cursor.expect("{"))?;
        let (mut weight, mut proximity) = (None, Proximity::default());
        while !self.cursor.eat_token("}") {
            self.cursor.expect("$")?;
            let name = self.cursor.take_while(is_in_word);
            let value = self.cursor.expect(":").and_then(|()| self.value())?;
            self.cursor.eat_token(";");
            match (keyword(name).as_slice(), &filter) {
                (b"WEIGHT", _) => weight = Some(parse_weight(value)?),
                (b"SLOP", _) => {
                    proximity.slop =
                        usize::try_from(parse_int(value).ok_or(ReplyError::NOT_AN_INTEGER)?).ok();
                }
                (b"INORDER", _) => {
                    proximity.is_ordered = match keyword(value).as_slice() {
                        b"TRUE" | b"1" => true,
                        b"FALSE" | b"0" => false,
                        _ => return Err(self.cursor.error("$inorder must be true or false")),
                    };
                }
                (_, Some(Filter::Within { vector, .. })) => {
                    self.set_vector_attribute(*vector, name, value)?;
                }
                _ => return Err(unsupported("attribute", name)),
            }
        }
        filter.iter_mut().for_each(|filter| filter.require_proximity(proximity));
        Ok(filter.map(|inner| match (weight, inner) {
            // As in RediSearch, a second weight of the same clause replaces the first.
            (Some(weight), Filter::Weighted(_, inner)) => Filter::Weighted(weight, inner),
            (Some(weight), inner) => Filter::Weighted(weight, Box::new(inner)),
            (None, inner) => inner,
        }))
    }
}
