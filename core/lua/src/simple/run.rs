//! How a simple script runs. Wherever Lua would throw an error, or this does not know what it would do, there is no outcome.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use steadfast_core::number::print_double;
use steadfast_core::reply::Reply;
use steadfast_core::script::{Called, ScriptHost};

use super::parse::{Expression, Function, Operator, Program, Statement};
use super::tokens::decimal;
use super::{BYTES_MAX, VALUE_BYTES};
use crate::calls::CALL_INSTRUCTIONS;
use crate::convert::truncate;
use crate::meter::VALUE_INSTRUCTIONS;
use crate::numbers::{is_equal, print_general, print_word};
use crate::sandbox::Script;
use crate::shared::BUDGET;

/// Lists that may lie in each other: fewer than Lua makes a reply of.
const LISTS_DEPTH_MAX: usize = 16;
/// Whole numbers up to here are exact, also a little beyond.
const WHOLE_MAX: f64 = (1_u64 << 52) as f64;

/// A value of Lua's. Lists don't change.
#[derive(Clone, Debug)]
enum Value<'a> {
    Nil,
    Flag(bool),
    Number(f64),
    /// Of the script, or of its arguments.
    Given(&'a [u8]),
    Text(Rc<Vec<u8>>),
    /// A table with the field `ok`.
    Status(Rc<Vec<u8>>),
    /// `KEYS` or `ARGV`.
    Words(&'a [&'a [u8]]),
    List(Rc<List<'a>>),
}

#[derive(Debug)]
struct List<'a> {
    values: Vec<Value<'a>>,
    /// How many lists lie in each other here.
    depth: usize,
}

impl Value<'_> {
    const fn is_true(&self) -> bool {
        !matches!(self, Self::Nil | Self::Flag(false))
    }

    /// None if there are too many lists in each other.
    fn list(values: Vec<Self>) -> Option<Self> {
        let inner =
            values.iter().map(|value| if let Self::List(it) = value { it.depth } else { 0 });
        let depth = 1 + inner.max().unwrap_or(0);
        (depth <= LISTS_DEPTH_MAX).then(|| Self::List(Rc::new(List { values, depth })))
    }

    fn text(bytes: impl Into<Vec<u8>>) -> Self {
        Self::Text(Rc::new(bytes.into()))
    }

    fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Given(bytes) => Some(bytes),
            Self::Text(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// A result of arithmetic. Zero with a sign, and what is no number, are no plain matter: processors differ.
    fn number(number: f64) -> Option<Self> {
        let is_plain = !number.is_nan() && (number != 0.0 || number.is_sign_positive());
        is_plain.then_some(Self::Number(number))
    }

    /// The number that arithmetic takes it for.
    fn to_number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            _ => decimal(std::str::from_utf8(self.bytes()?).ok()?),
        }
    }

    /// Its text among others.
    fn to_text(&self) -> Option<Self> {
        match self {
            Self::Number(number) => Some(Self::text(print_general(*number, DIGITS))),
            _ => self.bytes().map(|_| self.clone()),
        }
    }
}

/// Digits of a number that becomes a part of a text.
const DIGITS: usize = 14;

/// A run of a script.
pub(super) struct Run<'a, 'h> {
    program: &'a Program,
    script: &'a Script<'a>,
    host: &'h mut dyn ScriptHost,
    locals: Vec<Value<'a>>,
    instructions: u64,
    /// Of all values that it has made.
    bytes: usize,
}

impl<'a, 'h> Run<'a, 'h> {
    pub(super) fn new(
        program: &'a Program,
        script: &'a Script<'a>,
        host: &'h mut dyn ScriptHost,
    ) -> Self {
        let locals = vec![Value::Nil; program.locals];
        Self { program, script, host, locals, instructions: 0, bytes: 0 }
    }

    /// What it answers.
    pub(super) fn outcome(mut self) -> Option<Reply<'static>> {
        match self.block(&self.program.block)? {
            Break(returned) => self.reply(returned),
            Continue(()) => Some(Reply::Nil),
        }
    }

    /// Breaks off with what it returned, if it did.
    fn block(&mut self, block: &'a [Statement]) -> Option<ControlFlow<Value<'a>>> {
        for statement in block {
            match statement {
                Statement::Set(place, value) => self.locals[*place] = self.value(value)?,
                Statement::Do(call) => drop(self.value(call)?),
                Statement::Return(value) => return self.value(value).map(Break),
                Statement::If(blocks, otherwise) => {
                    let mut chosen = otherwise;
                    for (condition, block) in blocks {
                        if self.value(condition)?.is_true() {
                            chosen = block;
                            break;
                        }
                    }
                    if let Break(returned) = self.block(chosen)? {
                        return Some(Break(returned));
                    }
                }
            }
        }
        Some(Continue(()))
    }

    /// Counts a value of so many bytes. None if that is no longer little: what is within the budgets then is for Lua to say.
    fn count(&mut self, bytes: usize) -> Option<()> {
        self.bytes += VALUE_BYTES + bytes;
        self.spend(2 * VALUE_INSTRUCTIONS + bytes as u64 / 8)?;
        (self.bytes <= BYTES_MAX).then_some(())
    }

    fn spend(&mut self, instructions: u64) -> Option<()> {
        self.instructions = self.instructions.saturating_add(instructions);
        (self.instructions <= BUDGET.instructions_max).then_some(())
    }

    fn value(&mut self, expression: &'a Expression) -> Option<Value<'a>> {
        Some(match expression {
            Expression::Nil => Value::Nil,
            Expression::Flag(flag) => Value::Flag(*flag),
            Expression::Number(number) => Value::Number(*number),
            Expression::Text(text) => Value::Given(text),
            Expression::Keys => Value::Words(self.script.keys),
            Expression::Argv => Value::Words(self.script.argv),
            Expression::Local(place) => self.locals[*place].clone(),
            Expression::Index(list, at) => {
                let (list, at) = (self.value(list)?, self.value(at)?);
                element(&list, &at)?
            }
            Expression::List(values) => {
                self.count(0)?;
                Value::list(self.values(values)?)?
            }
            Expression::Call(words) => self.call(words)?,
            Expression::Function(function, arguments) => {
                let arguments = self.values(arguments)?;
                apply(*function, &arguments)?
            }
            Expression::Not(value) => Value::Flag(!self.value(value)?.is_true()),
            Expression::Negative(value) => Value::number(-self.value(value)?.to_number()?)?,
            Expression::Length(value) => Value::Number(length(&self.value(value)?)? as f64),
            Expression::And(one, other) => {
                let one = self.value(one)?;
                if one.is_true() { self.value(other)? } else { one }
            }
            Expression::Or(one, other) => {
                let one = self.value(one)?;
                if one.is_true() { one } else { self.value(other)? }
            }
            Expression::Two(operator, one, other) => {
                let (one, other) = (self.value(one)?, self.value(other)?);
                if matches!(operator, Operator::Joined) {
                    self.joined(&one, &other)?
                } else {
                    two(*operator, &one, &other)?
                }
            }
        })
    }

    fn values(&mut self, expressions: &'a [Expression]) -> Option<Vec<Value<'a>>> {
        all(expressions.iter().map(|expression| self.value(expression)))
    }

    fn joined(&mut self, one: &Value<'a>, other: &Value<'a>) -> Option<Value<'a>> {
        let (one, other) = (one.to_text()?, other.to_text()?);
        let (one, other) = (one.bytes()?, other.bytes()?);
        self.count(one.len() + other.len())?;
        Some(Value::text([one, other].concat()))
    }

    fn call(&mut self, words: &'a [Expression]) -> Option<Value<'a>> {
        let mut texts = self.values(words)?;
        for text in &mut texts {
            if let Value::Number(number) = text {
                *text = Value::text(print_word(*number));
            }
        }
        let argv = all(texts.iter().map(Value::bytes))?;
        let bytes: usize = argv.iter().map(|word| word.len()).sum();
        self.count(bytes)?;
        argv.first()?; // there is to be a command
        let Called { reply, instructions } = self.host.call(&argv).ok()?;
        self.spend(CALL_INSTRUCTIONS + instructions)?;
        self.seen(reply)
    }

    /// A reply as the script sees it, by the rules of RESP2.
    fn seen(&mut self, reply: Reply<'static>) -> Option<Value<'a>> {
        let text = |bytes: std::borrow::Cow<'static, [u8]>| Rc::new(bytes.into_owned());
        self.count(0)?;
        Some(match reply {
            Reply::Ok => Value::Status(Rc::new(b"OK".to_vec())),
            Reply::Status(status) => Value::Status(text(status)),
            Reply::Int(number) => Value::Number(number as f64),
            Reply::Bulk(bytes) | Reply::Decimal(bytes) => {
                self.count(bytes.len())?;
                Value::Text(text(bytes))
            }
            Reply::Nil | Reply::NilArray => Value::Flag(false),
            Reply::Double(number) => Value::text(print_double(number).as_bytes()),
            Reply::Array(replies) | Reply::Set(replies) => {
                let values = replies.into_iter().map(|reply| self.seen(reply));
                Value::list(values.collect::<Option<_>>()?)?
            }
            Reply::Sections(pairs) => {
                let pairs =
                    pairs.into_iter().map(|(key, value)| [self.seen(key), self.seen(value)]);
                let values = pairs.map(|[key, value]| Value::list([key?, value?].into()));
                Value::list(values.collect::<Option<_>>()?)?
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) => {
                let replies = pairs.into_iter().flat_map(|(key, value)| [key, value]);
                let values = replies.map(|reply| self.seen(reply));
                Value::list(values.collect::<Option<_>>()?)?
            }
            _ => return None,
        })
    }

    /// What the client gets for a value.
    fn reply(&mut self, value: Value<'a>) -> Option<Reply<'static>> {
        let bytes = if let Value::Status(text) = &value { Some(&***text) } else { value.bytes() };
        self.count(bytes.map_or(0, <[u8]>::len))?;
        let own = |bytes: Rc<Vec<u8>>| Rc::try_unwrap(bytes).unwrap_or_else(|it| it.to_vec());
        Some(match value {
            Value::Nil | Value::Flag(false) => Reply::Nil,
            Value::Flag(true) => Reply::Int(1),
            Value::Number(number) => Reply::Int(truncate(number)),
            Value::Given(bytes) => Reply::bulk_owned(bytes),
            Value::Text(bytes) => Reply::bulk_owned(own(bytes)),
            Value::Status(text) if text.iter().any(|byte| matches!(byte, b'\r' | b'\n')) => {
                return None; // they become blanks
            }
            Value::Status(text) => Reply::Status(own(text).into()),
            Value::Words(words) => {
                let bytes: usize = words.iter().map(|word| VALUE_BYTES + word.len()).sum();
                self.count(bytes)?;
                Reply::Array(words.iter().map(|word| Reply::bulk_owned(*word)).collect())
            }
            Value::List(list) => {
                let values = list.values.iter().take_while(|value| !matches!(value, Value::Nil));
                let replies = values.map(|value| self.reply(value.clone()));
                Reply::Array(replies.collect::<Option<_>>()?)
            }
        })
    }
}

/// As `collect`, which does not know how many there are if one may be missing, and is slow for it.
#[inline]
fn all<T>(items: impl ExactSizeIterator<Item = Option<T>>) -> Option<Vec<T>> {
    let mut all = Vec::with_capacity(items.len());
    for item in items {
        all.push(item?);
    }
    Some(all)
}

/// An element of a list. A number that is no place in it has none.
fn element<'a>(list: &Value<'a>, at: &Value<'a>) -> Option<Value<'a>> {
    let Value::Number(number) = at else { return None };
    let place = (*number >= 1.0 && number.fract() == 0.0).then(|| *number as usize - 1);
    match list {
        Value::Words(words) => {
            let word = place.and_then(|place| words.get(place));
            Some(word.map_or(Value::Nil, |word| Value::Given(word)))
        }
        Value::List(list) => {
            let value = place.and_then(|place| list.values.get(place));
            Some(value.cloned().unwrap_or(Value::Nil))
        }
        _ => None,
    }
}

/// The length of a list is not certain where something in it is missing.
fn length(value: &Value<'_>) -> Option<usize> {
    match value {
        Value::Words(words) => Some(words.len()),
        Value::List(list) => {
            let is_whole = !list.values.iter().any(|value| matches!(value, Value::Nil));
            is_whole.then_some(list.values.len())
        }
        _ => value.bytes().map(<[u8]>::len),
    }
}

fn apply<'a>(function: Function, arguments: &[Value<'a>]) -> Option<Value<'a>> {
    if let (Function::ToNumber, [value]) = (function, arguments)
        && !matches!(value, Value::Number(_))
        && value.bytes().is_none()
    {
        return Some(Value::Nil); // no number, and no error either
    }
    let number = |at: usize| arguments.get(at)?.to_number();
    let (one, other) = (number(0)?, number(1));
    Value::number(match function {
        Function::ToNumber => one,
        Function::Floor => one.floor(),
        Function::Ceil => one.ceil(),
        // Of two that don't compare, the first one.
        Function::Max => {
            if other? > one {
                other?
            } else {
                one
            }
        }
        Function::Min => {
            if other? < one {
                other?
            } else {
                one
            }
        }
    })
}

fn two<'a>(operator: Operator, one: &Value<'a>, other: &Value<'a>) -> Option<Value<'a>> {
    let compared = |holds: fn(&f64, &f64) -> bool| match (one, other) {
        (Value::Number(one), Value::Number(other)) => Some(Value::Flag(holds(one, other))),
        _ => None,
    };
    let (left, right) = match operator {
        Operator::Equal => return is_same(one, other).map(Value::Flag),
        Operator::NotEqual => return is_same(one, other).map(|is_same| Value::Flag(!is_same)),
        Operator::Less => return compared(f64::lt),
        Operator::LessOrEqual => return compared(f64::le),
        Operator::More => return compared(f64::gt),
        Operator::MoreOrEqual => return compared(f64::ge),
        _ => (one.to_number()?, other.to_number()?),
    };
    Value::number(match operator {
        Operator::Plus => left + right,
        Operator::Minus => left - right,
        Operator::Times => left * right,
        Operator::Over => left / right,
        // With fractions it depends on whether the processor rounds once or twice.
        Operator::Modulo if is_whole(left) && is_whole(right) => {
            left - (left / right).floor() * right
        }
        _ => return None,
    })
}

fn is_whole(number: f64) -> bool {
    number.fract() == 0.0 && number.abs() < WHOLE_MAX
}

/// Whether Lua finds two values equal; none for two tables, which are compared by where they are.
fn is_same(one: &Value<'_>, other: &Value<'_>) -> Option<bool> {
    let is_table =
        |value: &Value<'_>| matches!(value, Value::Status(_) | Value::Words(_) | Value::List(_));
    Some(match (one, other) {
        (Value::Nil, Value::Nil) => true,
        (Value::Flag(one), Value::Flag(other)) => one == other,
        (Value::Number(one), Value::Number(other)) => is_equal(*one, *other),
        _ if is_table(one) && is_table(other) => return None,
        _ => one.bytes().is_some_and(|bytes| other.bytes() == Some(bytes)),
    })
}
