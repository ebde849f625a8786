//! Formats replies exactly as redis-cli does, because scripts parse the output.

use std::io::{self, Write};

use steadfast_core::base::quoting::quoted;
use steadfast_server::resp::Frame;

use super::CliError;
use super::quote::json;

/// The output format for replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OutputFormat {
    /// Human-readable, with types and quotes.
    Standard,
    /// Only the contents of the reply.
    Raw,
    Csv,
    Json,
    /// ASCII-only JSON, with strings escaped as in `Standard`.
    QuotedJson,
}

/// An output format, and the delimiters for `Raw`.
#[derive(Clone, Debug)]
pub(super) struct Printer {
    pub(super) format: OutputFormat,
    pub(crate) element_delimiter: Vec<u8>,
    pub(super) reply_delimiter: Vec<u8>,
}

/// Writes to standard output and flushes it.
///
/// # Errors
/// Fails if the write fails, for example because the pipe was closed.
pub(crate) fn write_stdout(text: impl AsRef<[u8]>) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref())
        .and_then(|()| out.flush())
        .map_err(|error| CliError::stdout_failed(&error))
}

/// Writes a line to standard error, ignoring failures.
pub(super) fn print_error(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

impl Printer {
    /// Formats a reply, including its terminator. If `is_text` is set (for example, for `INFO`),
    /// the text is returned unchanged.
    pub(super) fn render(&self, reply: &Frame, is_text: bool) -> Vec<u8> {
        let mut out = Vec::new();
        if is_text {
            self.raw(reply, &mut out);
            return out;
        }
        match self.format {
            OutputFormat::Standard => standard(reply, "", &mut out),
            OutputFormat::Raw => {
                self.raw(reply, &mut out);
                out.extend(&self.reply_delimiter);
            }
            OutputFormat::Csv => {
                csv(reply, &mut out);
                out.push(b'\n');
            }
            OutputFormat::Json => {
                as_json(reply, json, &mut out);
                out.push(b'\n');
            }
            OutputFormat::QuotedJson => {
                as_json(reply, quoted_twice, &mut out);
                out.push(b'\n');
            }
        }
        out
    }

    fn raw(&self, reply: &Frame, out: &mut Vec<u8>) {
        match reply {
            Frame::Nil | Frame::NilArray => {}
            Frame::Error(text) => {
                out.extend(text);
                out.push(b'\n');
            }
            Frame::Status(text)
            | Frame::Bulk(text)
            | Frame::Verbatim(_, text)
            | Frame::Double(text)
            | Frame::BigNumber(text) => out.extend(text),
            Frame::Bool(value) => out.extend(format!("({value})").into_bytes()),
            Frame::Int(value) => out.extend(value.to_string().into_bytes()),
            Frame::Array(elements) | Frame::Set(elements) | Frame::Push(elements) => {
                separated(elements, &self.element_delimiter, out, |it, out| self.raw(it, out));
            }
            Frame::Map(pairs) => {
                separated(pairs, &self.element_delimiter, out, |(key, value), out| {
                    self.raw(key, out);
                    out.push(b' ');
                    self.raw(value, out);
                });
            }
        }
    }
}

fn standard(reply: &Frame, indent: &str, out: &mut Vec<u8>) {
    let line = match reply {
        Frame::Error(text) => [b"(error) ", &**text].concat(),
        Frame::Status(text) | Frame::Verbatim(_, text) => text.clone(),
        Frame::Int(value) => format!("(integer) {value}").into_bytes(),
        Frame::Double(digits) => [b"(double) ", &**digits].concat(),
        Frame::BigNumber(digits) => [b"(big number) ", &**digits].concat(),
        Frame::Bulk(text) => quoted(text),
        Frame::Nil | Frame::NilArray => b"(nil)".into(),
        Frame::Bool(value) => format!("({value})").into_bytes(),
        Frame::Array(elements) if elements.is_empty() => b"(empty array)".into(),
        Frame::Set(all) if all.is_empty() => b"(empty set)".into(),
        Frame::Push(all) if all.is_empty() => b"(empty push)".into(),
        Frame::Map(pairs) if pairs.is_empty() => b"(empty hash)".into(),
        Frame::Array(all) | Frame::Push(all) => return numbered(all, ')', indent, out, standard),
        Frame::Set(all) => return numbered(all, '~', indent, out, standard),
        Frame::Map(pairs) => return numbered(pairs, '#', indent, out, field),
    };
    out.extend(line);
    out.push(b'\n');
}

/// Prints elements with right-aligned numbers. Nested elements are indented past their parent's
/// number.
fn numbered<T>(
    elements: &[T],
    mark: char,
    indent: &str,
    out: &mut Vec<u8>,
    print: fn(&T, &str, &mut Vec<u8>),
) {
    let width = elements.len().to_string().len();
    let inner = format!("{indent}{:1$}", "", width + 2);
    for (at, element) in elements.iter().enumerate() {
        let before = if at == 0 { "" } else { indent };
        out.extend(format!("{before}{:width$}{mark} ", at + 1).into_bytes());
        print(element, &inner, out);
    }
}

fn field((key, value): &(Frame, Frame), indent: &str, out: &mut Vec<u8>) {
    standard(key, indent, out);
    out.pop(); // remove the newline
    out.extend(b" => ");
    if has_several_lines(value) {
        out.extend(format!("\n{indent}").into_bytes());
    }
    standard(value, indent, out);
}

fn has_several_lines(reply: &Frame) -> bool {
    match reply {
        Frame::Array(all) | Frame::Set(all) | Frame::Push(all) => {
            all.len() > 1 || all.iter().any(has_several_lines)
        }
        Frame::Map(pairs) => pairs.len() > 1 || pairs.iter().any(|(_, it)| has_several_lines(it)),
        _ => false,
    }
}

fn csv(reply: &Frame, out: &mut Vec<u8>) {
    match reply {
        Frame::Error(text) => {
            out.extend(b"ERROR,");
            out.extend(quoted(text));
        }
        Frame::Status(text) | Frame::Bulk(text) | Frame::Verbatim(_, text) => {
            out.extend(quoted(text));
        }
        Frame::Nil | Frame::NilArray => out.extend(b"NULL"),
        Frame::Int(_) | Frame::Double(_) | Frame::BigNumber(_) | Frame::Bool(_) => {
            scalar(reply, out);
        }
        Frame::Array(elements) | Frame::Set(elements) | Frame::Push(elements) => {
            separated(elements, b",", out, csv);
        }
        Frame::Map(pairs) => separated(pairs, b",", out, |(key, value), out| {
            csv(key, out);
            out.push(b',');
            csv(value, out);
        }),
    }
}

type Escape = fn(&[u8]) -> Vec<u8>;

fn as_json(reply: &Frame, escape: Escape, out: &mut Vec<u8>) {
    match reply {
        Frame::Error(text) => {
            out.extend(b"error:");
            out.extend(escape(text));
        }
        Frame::Status(text) | Frame::Bulk(text) | Frame::Verbatim(_, text) => {
            out.extend(escape(text));
        }
        Frame::Nil | Frame::NilArray => out.extend(b"null"),
        Frame::Int(_) | Frame::Double(_) | Frame::BigNumber(_) | Frame::Bool(_) => {
            scalar(reply, out);
        }
        Frame::Array(elements) | Frame::Set(elements) | Frame::Push(elements) => {
            out.push(b'[');
            separated(elements, b",", out, |reply, out| as_json(reply, escape, out));
            out.push(b']');
        }
        Frame::Map(pairs) => {
            out.push(b'{');
            separated(pairs, b",", out, |(key, value), out| {
                let mut name = Vec::new();
                as_json(key, escape, &mut name);
                let is_string = key.text().is_some() || name.starts_with(b"\"");
                let mark: &[u8] = if is_string { b"" } else { b"\"" };
                out.extend([mark, &name, mark, b":"].concat());
                as_json(value, escape, out);
            });
            out.push(b'}');
        }
    }
}

/// Prints a number or a boolean.
fn scalar(reply: &Frame, out: &mut Vec<u8>) {
    match reply {
        Frame::Int(value) => out.extend(value.to_string().into_bytes()),
        Frame::Double(digits) | Frame::BigNumber(digits) => out.extend(digits),
        Frame::Bool(value) => out.extend(value.to_string().into_bytes()),
        _ => {}
    }
}

fn separated<T>(
    elements: &[T],
    delimiter: &[u8],
    out: &mut Vec<u8>,
    each: impl Fn(&T, &mut Vec<u8>),
) {
    for (at, item) in elements.iter().enumerate() {
        if at > 0 {
            out.extend(delimiter);
        }
        each(item, out);
    }
}

/// Quotes `text` as in the standard format, then doubles the backslashes for JSON.
fn quoted_twice(text: &[u8]) -> Vec<u8> {
    let double = |byte: u8| std::iter::repeat_n(byte, if byte == b'\\' { 2 } else { 1 });
    quoted(text).into_iter().flat_map(double).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(format: OutputFormat, reply: &Frame) -> String {
        let printer =
            Printer { format, element_delimiter: b"\n".into(), reply_delimiter: b"\n".into() };
        String::from_utf8(printer.render(reply, false)).expect("the output is UTF-8")
    }

    #[test]
    fn nested_replies_are_formatted_like_redis_cli() {
        let text = |text: &str| Frame::Bulk(text.as_bytes().to_vec());
        let inner = Frame::Array(vec![text("a\n"), Frame::Int(2)]);
        let map = Frame::Map(vec![(text("k"), inner.clone()), (Frame::Int(1), Frame::Nil)]);
        let elements = Frame::Array(vec![Frame::Status(b"OK".into()), inner, map]);
        let expected = "1) OK\n2) 1) \"a\\n\"\n   2) (integer) 2\n3) 1# \"k\" => \n      1) \"a\\n\"\n      2) (integer) 2\n   \
                        2# (integer) 1 => (nil)\n";
        assert_eq!(render(OutputFormat::Standard, &elements), expected);
        assert_eq!(render(OutputFormat::Raw, &elements), "OK\na\n\n2\nk a\n\n2\n1 \n");
        assert_eq!(
            render(OutputFormat::Csv, &elements),
            "\"OK\",\"a\\n\",2,\"k\",\"a\\n\",2,1,NULL\n"
        );
        assert_eq!(
            render(OutputFormat::Json, &elements),
            "[\"OK\",[\"a\\n\",2],{\"k\":[\"a\\n\",2],\"1\":null}]\n"
        );
        assert_eq!(render(OutputFormat::QuotedJson, &text("\u{e9}")), "\"\\\\xc3\\\\xa9\"\n");
    }
}
