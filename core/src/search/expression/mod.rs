//! The expressions of `APPLY` and `FILTER`
//! (<https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/aggregations/>).

mod dates;
mod functions;

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::cmp::Ordering;

use functions::Function;

use super::scalar::Scalar;
use super::text::{is_in_word, unescape};
use crate::base::cost::{SEARCH, VISIT};
use crate::base::cursor::{Cursor, excerpt};
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::parse_double;

const EXPRESSION_BYTES_MAX: usize = 64 << 10;
/// The work of parsing a byte. Each operand passes through all levels of precedence.
const PARSING_WORK_PER_BYTE: usize = 256;
/// The work of comparing a value or of converting it to a number, per byte.
const WORK_PER_BYTE: usize = 8;
/// The property from which the function `matched_terms` reads.
pub(crate) const MATCHED_TERMS: &[u8] = b"matched_terms()";

/// The binary operators that associate to the left, from the lowest precedence to the highest.
const OPERATORS: [&[&str]; 5] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"]];
/// The operand of `!` includes the operators from this level on.
const NOT_LEVEL: usize = 2;

/// Returns the column of a row that holds a property.
pub(crate) type Resolver<'r> = &'r mut dyn FnMut(&[u8]) -> Result<usize>;

/// A parsed expression.
#[derive(Debug)]
pub(crate) struct Expression(Node);

#[derive(Debug)]
enum Node {
    Constant(Scalar),
    /// The position and the name of a property.
    Column(usize, Box<[u8]>),
    Not(Box<Self>),
    /// A first operand, followed by operators of one precedence with their right operands.
    Chain(Box<Self>, Box<[(&'static str, Self)]>),
    Call(&'static Function, Box<[Self]>),
}

impl Expression {
    /// An upper bound on the memory of a parsed expression, per byte of its text.
    pub(crate) const MEMORY_PER_BYTE: usize = 96;

    /// Parses an expression.
    ///
    /// # Errors
    /// The expression is invalid, too long or too deep, `meter` is exhausted, or `resolve` fails.
    pub(crate) fn parse(text: &[u8], meter: &Meter<'_>, resolve: Resolver<'_>) -> Result<Self> {
        let mut parser =
            Parser { cursor: Cursor::new(text, "expression", EXPRESSION_BYTES_MAX)?, resolve };
        meter.allocate(Self::MEMORY_PER_BYTE * text.len())?;
        meter.spend(PARSING_WORK_PER_BYTE * text.len())?;
        let root = parser.level(0)?;
        parser.cursor.expect_end().map(|()| Self(root))
    }

    /// Evaluates the expression, and reserves the memory of all values that it computes.
    ///
    /// # Errors
    /// A property is missing, an operand has the wrong type, or `meter` is exhausted.
    pub(crate) fn evaluate(&self, row: &[Scalar], meter: &Meter<'_>) -> Result<Scalar> {
        self.0.evaluate(row, meter)
    }

    /// Evaluates the `FILTER` of an index. A condition that fails, for example on a missing field, is
    /// false. The caller must check whether `meter` is exhausted.
    pub(crate) fn is_true_for(&self, row: &[Scalar], meter: &Meter<'_>) -> bool {
        self.0.is_true_for(row, meter)
    }
}

struct Parser<'p, 'r> {
    cursor: Cursor<'p>,
    resolve: Resolver<'r>,
}

fn binary(left: Node, operator: &'static str, right: Node) -> Node {
    Node::Chain(Box::new(left), Box::new([(operator, right)]))
}

impl Parser<'_, '_> {
    fn level(&mut self, level: usize) -> Result<Node> {
        let Some(operators) = OPERATORS.get(level) else { return self.power() };
        let (first, mut rest) = (self.level(level + 1)?, Vec::new());
        while let Some(operator) = operators.iter().find(|it| self.cursor.eat_token(it)) {
            rest.push((*operator, self.level(level + 1)?));
        }
        Ok(if rest.is_empty() { first } else { Node::Chain(Box::new(first), rest.into()) })
    }

    /// `^` associates to the right, and a sign belongs to its base.
    fn power(&mut self) -> Result<Node> {
        self.cursor.enter()?;
        let is_negated = !self.cursor.eat_token("+") && self.cursor.eat("-");
        let mut node = self.operand()?;
        if is_negated {
            node = binary(Node::Constant(Scalar::number(0.0)), "-", node);
        }
        if self.cursor.eat_token("^") {
            node = binary(node, "^", self.power()?);
        }
        self.cursor.leave();
        Ok(node)
    }

    fn operand(&mut self) -> Result<Node> {
        let cursor = &mut self.cursor;
        if cursor.eat_token("(") {
            let inner = self.level(0)?;
            return self.cursor.expect(")").map(|()| inner);
        } else if cursor.eat("!") {
            return Ok(Node::Not(Box::new(self.level(NOT_LEVEL)?)));
        } else if cursor.eat("@") {
            let name = unescape(cursor.take_escaped(is_in_word));
            return self.column(&name);
        } else if let Some(text) = cursor.quoted()? {
            return Ok(Node::Constant(Scalar::Text(unescape(text).into())));
        }
        let mut token = cursor.take_while(|byte| is_in_word(byte) || byte == b'.').to_vec();
        if matches!((token.last(), cursor.peek()), (Some(b'e' | b'E'), Some(b'+' | b'-'))) {
            token.extend(cursor.next_byte());
            token.extend(cursor.take_while(|byte| byte.is_ascii_digit()));
        }
        if cursor.eat_token("(") {
            return self.call(Function::named(&token)?);
        }
        let value = if token == b"NULL" {
            Some(Scalar::Null)
        } else {
            parse_double(&token).map(Scalar::number)
        };
        value.map(Node::Constant).ok_or_else(|| cursor.error("expected a value"))
    }

    fn column(&mut self, name: &[u8]) -> Result<Node> {
        Ok(Node::Column((self.resolve)(name)?, name.into()))
    }

    /// Parses the arguments of a function, after its `(`.
    fn call(&mut self, function: &'static Function) -> Result<Node> {
        let mut arguments = Vec::new();
        while !self.cursor.eat_token(")") {
            if !arguments.is_empty() {
                self.cursor.expect(",")?;
            }
            arguments.push(self.level(0)?);
        }
        function.check_arity(arguments.len())?;
        if function.name() == "matched_terms" {
            arguments.insert(0, self.column(MATCHED_TERMS)?);
        }
        Ok(Node::Call(function, arguments.into()))
    }
}

impl Node {
    fn is_true_for(&self, row: &[Scalar], meter: &Meter<'_>) -> bool {
        let is_true = |node: &Self| meter.spend(2 * SEARCH).is_ok() && node.is_true_for(row, meter);
        match self {
            Self::Not(inner) => !is_true(inner),
            Self::Chain(first, rest) if rest[0].0 == "||" => {
                is_true(first) || rest.iter().any(|(_, it)| is_true(it))
            }
            Self::Chain(first, rest) if rest[0].0 == "&&" => {
                is_true(first) && rest.iter().all(|(_, it)| is_true(it))
            }
            _ => self.evaluate(row, meter).is_ok_and(|value| value.is_true()),
        }
    }

    fn evaluate(&self, row: &[Scalar], meter: &Meter<'_>) -> Result<Scalar> {
        let value = match self {
            Self::Constant(value) => value.clone(),
            Self::Column(column, name) if row[*column].is_missing() => {
                return Err(ReplyError::new(format!(
                    "Could not find the value for a parameter name, consider using EXISTS if applicable for {}",
                    excerpt(name)
                )));
            }
            Self::Column(column, _) => row[*column].clone(),
            Self::Not(inner) => Scalar::truth(!inner.evaluate(row, meter)?.is_true()),
            Self::Chain(first, rest) => {
                meter.spend(VISIT * rest.len())?;
                rest.iter().try_fold(
                    first.evaluate(row, meter)?,
                    |left, (operator, right)| match (*operator, left.is_true()) {
                        ("||", result @ true) | ("&&", result @ false) => Ok(Scalar::truth(result)),
                        _ => apply(&left, operator, &right.evaluate(row, meter)?, meter),
                    },
                )?
            }
            // Two functions do not evaluate all of their arguments.
            Self::Call(function, arguments) => match (function.name(), &arguments[..]) {
                ("exists", [Self::Column(column, _)]) => Scalar::truth(!row[*column].is_missing()),
                ("case", [condition, one, other]) => {
                    let chosen =
                        if condition.evaluate(row, meter)?.is_true() { one } else { other };
                    function.call(&[chosen.evaluate(row, meter)?], meter)?
                }
                _ => {
                    let values = arguments.iter().map(|argument| argument.evaluate(row, meter));
                    function.call(&values.collect::<Result<Vec<_>>>()?, meter)?
                }
            },
        };
        meter.spend(WORK_PER_BYTE * value.used_bytes()).map(|()| value)
    }
}

fn to_number(value: &Scalar) -> Result<f64> {
    value.to_number().ok_or_else(|| {
        ReplyError::new(format!(
            "ERR Could not convert value to a number: '{}'",
            excerpt(&value.to_text())
        ))
    })
}

fn compare(left: &Scalar, right: &Scalar) -> Result<Ordering> {
    Ok(match (left.plain(), right.plain()) {
        (Scalar::Null, _) | (_, Scalar::Null) => left.cmp(right),
        (Scalar::Number(_), _) | (_, Scalar::Number(_)) => {
            to_number(left)?.partial_cmp(&to_number(right)?).unwrap_or(Ordering::Equal)
        }
        (Scalar::List(one), Scalar::List(other)) => one.first().cmp(&other.first()),
        _ => left.to_text().cmp(&right.to_text()),
    })
}

fn apply(left: &Scalar, operator: &str, right: &Scalar, meter: &Meter<'_>) -> Result<Scalar> {
    let ordered = |test: fn(Ordering) -> bool| compare(left, right).map(test).map(Scalar::truth);
    let arithmetic = |operation: fn(f64, f64) -> f64| {
        Ok(Scalar::number(operation(to_number(left)?, to_number(right)?)))
    };
    match operator {
        "||" | "&&" => Ok(Scalar::truth(right.is_true())),
        "==" | "!=" => {
            Ok(Scalar::truth(compare(left, right).is_ok_and(Ordering::is_eq) == (operator == "==")))
        }
        "<=" => ordered(Ordering::is_le),
        ">=" => ordered(Ordering::is_ge),
        "<" => ordered(Ordering::is_lt),
        ">" => ordered(Ordering::is_gt),
        "+" => arithmetic(|left, right| left + right),
        "-" => arithmetic(|left, right| left - right),
        "*" => arithmetic(|left, right| left * right),
        "/" => arithmetic(|left, right| left / right),
        _ => meter
            .spend(2 * SEARCH)
            .and_then(|()| arithmetic(if operator == "%" { libm::fmod } else { libm::pow })),
    }
}
