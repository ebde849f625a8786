//! Answers as redis-cli prints them, to the letter: scripts read them.

use std::io::{self, Write};

use steadfast_core::base::quoting::quoted;
use steadfast_server::resp::Frame;

use super::Stop;
use super::quote::json;

/// How answers are printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    /// For people.
    Standard,
    /// Nothing but what was answered.
    Raw,
    Csv,
    Json,
    /// JSON of ASCII alone, with strings escaped as for people.
    QuotedJson,
}

/// A form, and what stands between and behind answers in `Raw`.
#[derive(Clone, Debug)]
pub(super) struct Printer {
    pub(super) form: Form,
    pub(crate) between: Vec<u8>,
    pub(super) behind: Vec<u8>,
}

/// Writes to standard output, at once.
///
/// # Errors
/// Nobody reads it any more.
pub(super) fn say(text: impl AsRef<[u8]>) -> Result<(), Stop> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref()).and_then(|()| out.flush()).map_err(|why| Stop::unread(&why))
}

/// Writes a line to standard error. Where nobody reads it, nothing is lost.
pub(super) fn complain(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

impl Printer {
    /// An answer as a whole, with its line end. What is text by itself (INFO) is printed as it is, if `is_text`.
    pub(super) fn shown(&self, answer: &Frame, is_text: bool) -> Vec<u8> {
        let mut out = Vec::new();
        if is_text {
            self.raw(answer, &mut out);
            return out;
        }
        match self.form {
            Form::Standard => standard(answer, "", &mut out),
            Form::Raw => {
                self.raw(answer, &mut out);
                out.extend(&self.behind);
            }
            Form::Csv => {
                csv(answer, &mut out);
                out.push(b'\n');
            }
            Form::Json => {
                as_json(answer, json, &mut out);
                out.push(b'\n');
            }
            Form::QuotedJson => {
                as_json(answer, quoted_twice, &mut out);
                out.push(b'\n');
            }
        }
        out
    }

    fn raw(&self, answer: &Frame, out: &mut Vec<u8>) {
        match answer {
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
            Frame::Array(all) | Frame::Set(all) | Frame::Push(all) => {
                for (at, answer) in all.iter().enumerate() {
                    if at > 0 {
                        out.extend(&self.between);
                    }
                    self.raw(answer, out);
                }
            }
            Frame::Map(pairs) => {
                for (at, (key, value)) in pairs.iter().enumerate() {
                    if at > 0 {
                        out.extend(&self.between);
                    }
                    self.raw(key, out);
                    out.push(b' ');
                    self.raw(value, out);
                }
            }
        }
    }
}

fn standard(answer: &Frame, indent: &str, out: &mut Vec<u8>) {
    let line = match answer {
        Frame::Error(text) => [b"(error) ", &**text].concat(),
        Frame::Status(text) | Frame::Verbatim(_, text) => text.clone(),
        Frame::Int(value) => format!("(integer) {value}").into_bytes(),
        Frame::Double(digits) => [b"(double) ", &**digits].concat(),
        Frame::BigNumber(digits) => [b"(big number) ", &**digits].concat(),
        Frame::Bulk(text) => quoted(text),
        Frame::Nil | Frame::NilArray => b"(nil)".into(),
        Frame::Bool(value) => format!("({value})").into_bytes(),
        Frame::Array(all) if all.is_empty() => b"(empty array)".into(),
        Frame::Set(all) if all.is_empty() => b"(empty set)".into(),
        Frame::Push(all) if all.is_empty() => b"(empty push)".into(),
        Frame::Map(pairs) if pairs.is_empty() => b"(empty hash)".into(),
        Frame::Array(all) | Frame::Push(all) => return numbered(all, ')', indent, out),
        Frame::Set(all) => return numbered(all, '~', indent, out),
        Frame::Map(pairs) => return fields(pairs, indent, out),
    };
    out.extend(line);
    out.push(b'\n');
}

/// Numbers stand right-aligned; what is nested stands behind its number.
fn numbered(all: &[Frame], mark: char, indent: &str, out: &mut Vec<u8>) {
    let width = all.len().to_string().len();
    let inner = format!("{indent}{:1$}", "", width + 2);
    for (at, answer) in all.iter().enumerate() {
        let before = if at == 0 { "" } else { indent };
        out.extend(format!("{before}{:width$}{mark} ", at + 1).into_bytes());
        standard(answer, &inner, out);
    }
}

fn fields(pairs: &[(Frame, Frame)], indent: &str, out: &mut Vec<u8>) {
    let width = pairs.len().to_string().len();
    let inner = format!("{indent}{:1$}", "", width + 2);
    for (at, (key, value)) in pairs.iter().enumerate() {
        let before = if at == 0 { "" } else { indent };
        out.extend(format!("{before}{:width$}# ", at + 1).into_bytes());
        standard(key, &inner, out);
        out.pop(); // the line end
        out.extend(b" => ");
        if has_several_lines(value) {
            out.extend(format!("\n{inner}").into_bytes());
        }
        standard(value, &inner, out);
    }
}

fn has_several_lines(answer: &Frame) -> bool {
    match answer {
        Frame::Array(all) | Frame::Set(all) | Frame::Push(all) => match &**all {
            [] => false,
            [one] => has_several_lines(one),
            _ => true,
        },
        Frame::Map(pairs) => match &**pairs {
            [] => false,
            [(_, one)] => has_several_lines(one),
            _ => true,
        },
        _ => false,
    }
}

fn csv(answer: &Frame, out: &mut Vec<u8>) {
    match answer {
        Frame::Error(text) => {
            out.extend(b"ERROR,");
            out.extend(quoted(text));
        }
        Frame::Status(text) | Frame::Bulk(text) | Frame::Verbatim(_, text) => {
            out.extend(quoted(text));
        }
        Frame::Nil | Frame::NilArray => out.extend(b"NULL"),
        Frame::Int(_) | Frame::Double(_) | Frame::BigNumber(_) | Frame::Bool(_) => {
            plain(answer, out);
        }
        Frame::Array(all) | Frame::Set(all) | Frame::Push(all) => {
            separated(all, out, csv);
        }
        Frame::Map(pairs) => separated(pairs, out, |(key, value), out| {
            csv(key, out);
            out.push(b',');
            csv(value, out);
        }),
    }
}

type Escape = fn(&[u8]) -> Vec<u8>;

fn as_json(answer: &Frame, escape: Escape, out: &mut Vec<u8>) {
    match answer {
        Frame::Error(text) => {
            out.extend(b"error:");
            out.extend(escape(text));
        }
        Frame::Status(text) | Frame::Bulk(text) | Frame::Verbatim(_, text) => {
            out.extend(escape(text));
        }
        Frame::Nil | Frame::NilArray => out.extend(b"null"),
        Frame::Int(_) | Frame::Double(_) | Frame::BigNumber(_) | Frame::Bool(_) => {
            plain(answer, out);
        }
        Frame::Array(all) | Frame::Set(all) | Frame::Push(all) => {
            out.push(b'[');
            separated(all, out, |answer, out| as_json(answer, escape, out));
            out.push(b']');
        }
        Frame::Map(pairs) => {
            out.push(b'{');
            separated(pairs, out, |(key, value), out| {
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

/// Numbers, and `true` and `false`.
fn plain(answer: &Frame, out: &mut Vec<u8>) {
    match answer {
        Frame::Int(value) => out.extend(value.to_string().into_bytes()),
        Frame::Double(digits) | Frame::BigNumber(digits) => out.extend(digits),
        Frame::Bool(value) => out.extend(value.to_string().into_bytes()),
        _ => {}
    }
}

fn separated<T>(all: &[T], out: &mut Vec<u8>, each: impl Fn(&T, &mut Vec<u8>)) {
    for (at, one) in all.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        each(one, out);
    }
}

/// Escaped as for people; the escapes are escaped for JSON.
fn quoted_twice(text: &[u8]) -> Vec<u8> {
    let double = |byte: u8| std::iter::repeat_n(byte, if byte == b'\\' { 2 } else { 1 });
    quoted(text).into_iter().flat_map(double).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(form: Form, answer: &Frame) -> String {
        let printer = Printer { form, between: b"\n".into(), behind: b"\n".into() };
        String::from_utf8(printer.shown(answer, false)).expect("it was text")
    }

    /// Nested answers line up as in redis-cli, in all forms.
    #[test]
    fn as_redis_cli_prints() {
        let text = |text: &str| Frame::Bulk(text.as_bytes().to_vec());
        let inner = Frame::Array(vec![text("a\n"), Frame::Int(2)]);
        let map = Frame::Map(vec![(text("k"), inner.clone()), (Frame::Int(1), Frame::Nil)]);
        let all = Frame::Array(vec![Frame::Status(b"OK".into()), inner, map]);
        let expected = "1) OK\n2) 1) \"a\\n\"\n   2) (integer) 2\n3) 1# \"k\" => \n      1) \"a\\n\"\n      2) (integer) 2\n   \
                        2# (integer) 1 => (nil)\n";
        assert_eq!(shown(Form::Standard, &all), expected);
        assert_eq!(shown(Form::Raw, &all), "OK\na\n\n2\nk a\n\n2\n1 \n");
        assert_eq!(shown(Form::Csv, &all), "\"OK\",\"a\\n\",2,\"k\",\"a\\n\",2,1,NULL\n");
        assert_eq!(
            shown(Form::Json, &all),
            "[\"OK\",[\"a\\n\",2],{\"k\":[\"a\\n\",2],\"1\":null}]\n"
        );
        assert_eq!(shown(Form::QuotedJson, &text("\u{e9}")), "\"\\\\xc3\\\\xa9\"\n");
    }
}
