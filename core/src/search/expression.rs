//! The expressions of FT.AGGREGATE's `APPLY` and `FILTER`: numbers, quoted strings, `@properties`,
//! arithmetic, comparisons and logical operators. Functions are not supported.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

use super::scalar::Scalar;
use super::text::is_in_word;
use crate::base::cursor::{Cursor, unescape};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::number::parse_double;
use crate::spec::args::unsupported;

const EXPRESSION_BYTES_MAX: usize = 64 << 10;
/// An upper bound on the memory of a parsed expression and on the work of evaluating it, per byte of
/// its text.
const COST_PER_BYTE: usize = 64;
/// The work of parsing a byte. Each operand passes through all levels of precedence.
const PARSING_WORK_PER_BYTE: usize = 256;
/// The work of `%` or `^`, which the processor does not compute in one step.
const SLOW_OPERATOR_WORK: usize = 1024;

/// The binary operators, from the lowest precedence to the highest. All associate to the left.
const OPERATORS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];

/// Returns the column of a row that holds a property.
pub(crate) type Resolver<'r> = &'r mut dyn FnMut(&[u8]) -> Result<usize>;

/// A parsed expression.
#[derive(Debug)]
pub(crate) enum Expression {
    Number(f64),
    Text(Vec<u8>),
    Column(usize),
    Not(Box<Self>),
    Negated(Box<Self>),
    /// A first operand, followed by operators of one precedence with their right operands.
    Chain(Box<Self>, Vec<(&'static str, Self)>),
}

impl Expression {
    /// Parses an expression.
    ///
    /// # Errors
    /// The expression is invalid, too long or too deep, `meter` is exhausted, or `resolve` fails.
    pub(crate) fn parse(text: &[u8], meter: &Meter<'_>, resolve: Resolver<'_>) -> Result<Self> {
        let mut cursor = Cursor::new(text, "expression", EXPRESSION_BYTES_MAX)?;
        meter.allocate(COST_PER_BYTE * text.len())?;
        meter.spend(PARSING_WORK_PER_BYTE * text.len())?;
        let expression = Self::parse_level(&mut cursor, 0, resolve)?;
        cursor.expect_end().map(|()| expression)
    }

    /// Returns the work of evaluating the expression `text` once, without reading its properties.
    pub(crate) fn work(text: &[u8]) -> usize {
        let of_byte = |byte| if b"%^".contains(byte) { SLOW_OPERATOR_WORK } else { COST_PER_BYTE };
        text.iter().map(of_byte).sum()
    }

    fn parse_level(cursor: &mut Cursor<'_>, level: usize, resolve: Resolver<'_>) -> Result<Self> {
        let Some(operators) = OPERATORS.get(level) else {
            return Self::parse_operand(cursor, resolve);
        };
        let (first, mut rest) = (Self::parse_level(cursor, level + 1, resolve)?, Vec::new());
        while let Some(operator) = operators.iter().find(|operator| cursor.eat_token(operator)) {
            rest.push((*operator, Self::parse_level(cursor, level + 1, resolve)?));
        }
        Ok(if rest.is_empty() { first } else { Self::Chain(Box::new(first), rest) })
    }

    fn parse_operand(cursor: &mut Cursor<'_>, resolve: Resolver<'_>) -> Result<Self> {
        cursor.enter()?;
        let operand = if cursor.eat_token("(") {
            let inner = Self::parse_level(cursor, 0, resolve)?;
            cursor.expect(")").map(|()| inner)?
        } else if cursor.eat("!") {
            Self::Not(Box::new(Self::parse_operand(cursor, resolve)?))
        } else if cursor.eat("-") {
            Self::Negated(Box::new(Self::parse_operand(cursor, resolve)?))
        } else if cursor.eat("@") {
            Self::Column(resolve(cursor.take_while(is_in_word))?)
        } else if let Some(text) = cursor.quoted()? {
            Self::Text(unescape(text))
        } else {
            let mut token = cursor.take_while(|byte| is_in_word(byte) || byte == b'.').to_vec();
            if cursor.peek() == Some(b'(') {
                return Err(unsupported("function", &token));
            }
            if matches!((token.last(), cursor.peek()), (Some(b'e' | b'E'), Some(b'+' | b'-'))) {
                token.extend(cursor.next_byte());
                token.extend(cursor.take_while(|byte| byte.is_ascii_digit()));
            }
            Self::Number(parse_double(&token).ok_or_else(|| cursor.error("expected a value"))?)
        };
        cursor.leave();
        Ok(operand)
    }

    /// Evaluates the expression. Arithmetic on a value that is not a number gives a missing value.
    pub(crate) fn evaluate<'v>(&'v self, row: &'v [Scalar<'_>]) -> Scalar<'v> {
        match self {
            Self::Number(number) => Scalar::Number(*number),
            Self::Text(text) => Scalar::Text(text.into()),
            Self::Column(column) => match &row[*column] {
                Scalar::Text(text) => Scalar::Text(Cow::Borrowed(text)),
                other => other.clone(),
            },
            Self::Not(inner) => truth(!inner.evaluate(row).is_true()),
            Self::Negated(inner) => Scalar::number(-inner.evaluate(row).to_number()),
            Self::Chain(first, rest) => {
                rest.iter().fold(first.evaluate(row), |left, (operator, right)| {
                    apply(&left, operator, &right.evaluate(row))
                })
            }
        }
    }
}

fn truth(value: bool) -> Scalar<'static> {
    Scalar::Number(f64::from(u8::from(value)))
}

fn apply(left: &Scalar<'_>, operator: &str, right: &Scalar<'_>) -> Scalar<'static> {
    let order = || match (left, right) {
        (Scalar::Text(left), Scalar::Text(right)) => Some(left.cmp(right)),
        _ => left.to_number().partial_cmp(&right.to_number()),
    };
    let arithmetic = |operation: fn(f64, f64) -> f64| {
        Scalar::number(operation(left.to_number(), right.to_number()))
    };
    match operator {
        "||" => truth(left.is_true() || right.is_true()),
        "&&" => truth(left.is_true() && right.is_true()),
        "==" => truth(order().is_some_and(core::cmp::Ordering::is_eq)),
        "!=" => truth(order().is_none_or(core::cmp::Ordering::is_ne)),
        "<=" => truth(order().is_some_and(core::cmp::Ordering::is_le)),
        ">=" => truth(order().is_some_and(core::cmp::Ordering::is_ge)),
        "<" => truth(order().is_some_and(core::cmp::Ordering::is_lt)),
        ">" => truth(order().is_some_and(core::cmp::Ordering::is_gt)),
        "+" => arithmetic(|left, right| left + right),
        "-" => arithmetic(|left, right| left - right),
        "*" => arithmetic(|left, right| left * right),
        "/" => arithmetic(|left, right| left / right),
        "%" => arithmetic(libm::fmod),
        _ => arithmetic(libm::pow),
    }
}
