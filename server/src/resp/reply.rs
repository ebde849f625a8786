//! Parses replies on the client side. [`FrameReader`] reads from a blocking stream and keeps
//! numbers as they were sent. [`read_reply`] parses a buffer that may be incomplete. Both limit
//! nesting depth and memory use, regardless of what the server sends.

use std::io::{self, BufRead, BufReader, Read};

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;

/// The maximum nesting depth.
const DEPTH_MAX: usize = 128;
/// The maximum length of a line: a status, an error, a number or a length.
const LINE_BYTES_MAX: usize = 16 << 20;
/// The maximum memory for one reply. Redis can send strings of 512 MB.
const FRAME_BYTES_MAX: usize = 2 << 30;
/// The memory that an element uses in addition to its text.
const ELEMENT_BYTES: usize = size_of::<Frame>();

/// A RESP2 or RESP3 reply, as the server sent it.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)] // the variants are the types of RESP3
pub enum Frame {
    Status(Vec<u8>),
    Error(Vec<u8>),
    Int(i64),
    /// The digits exactly as the server sent them.
    Double(Vec<u8>),
    BigNumber(Vec<u8>),
    Bool(bool),
    Nil,
    /// The null array of RESP2.
    NilArray,
    Bulk(Vec<u8>),
    /// A format, such as `txt`, and the text.
    Verbatim([u8; 3], Vec<u8>),
    Array(Vec<Self>),
    Set(Vec<Self>),
    Push(Vec<Self>),
    Map(Vec<(Self, Self)>),
}

impl Frame {
    /// The text of strings, statuses and errors.
    pub fn text(&self) -> Option<&[u8]> {
        match self {
            Self::Status(text) | Self::Error(text) | Self::Bulk(text) | Self::Verbatim(_, text) => {
                Some(text)
            }
            _ => None,
        }
    }

    /// Like [`Self::text`], but as a string, which is empty if the reply has no text.
    pub fn lossy_text(&self) -> String {
        String::from_utf8_lossy(self.text().unwrap_or_default()).into_owned()
    }

    /// The elements of an aggregate. The keys and values of a map alternate.
    pub fn into_elements(self) -> Vec<Self> {
        match self {
            Self::Array(all) | Self::Set(all) | Self::Push(all) => all,
            Self::Map(pairs) => pairs.into_iter().flat_map(|(key, value)| [key, value]).collect(),
            _ => Vec::new(),
        }
    }

    /// The elements of an array or a push.
    pub fn list(&self) -> &[Self] {
        match self {
            Self::Array(all) | Self::Push(all) => all,
            _ => &[],
        }
    }

    fn into_reply(self) -> io::Result<Reply<'static>> {
        let each =
            |all: Vec<Self>| all.into_iter().map(Self::into_reply).collect::<io::Result<_>>();
        Ok(match self {
            Self::Status(text) if text == b"OK" => Reply::Ok,
            Self::Status(text) => Reply::Status(text.into()),
            Self::Error(text) => Reply::Error(ReplyError::new(text)),
            Self::Int(number) => Reply::Int(number),
            Self::Double(digits) => {
                let number = str::from_utf8(&digits).ok().and_then(|text| text.parse().ok());
                Reply::Double(number.ok_or_else(|| protocol_error("Bad double value"))?)
            }
            Self::BigNumber(digits) => Reply::BigNumber(digits.into()),
            Self::Bool(value) => Reply::Bool(value),
            Self::Nil => Reply::Nil,
            Self::NilArray => Reply::NilArray,
            Self::Bulk(bytes) => Reply::bulk_owned(bytes),
            Self::Verbatim([b't', b'x', b't'], text) => Reply::Verbatim(text.into()),
            Self::Verbatim(format, text) => Reply::VerbatimAs(format, text.into()),
            Self::Array(all) => Reply::Array(each(all)?),
            Self::Set(all) => Reply::Set(each(all)?),
            Self::Push(all) => Reply::Push(each(all)?),
            Self::Map(pairs) => {
                let pair =
                    |(key, value): (Self, Self)| Ok((key.into_reply()?, value.into_reply()?));
                Reply::Map(pairs.into_iter().map(pair).collect::<io::Result<_>>()?)
            }
        })
    }
}

/// Parses the reply at the start of `input`, and returns it with its length. Returns `None` if it
/// is incomplete.
///
/// # Errors
/// Fails if the input is not a valid reply.
pub fn read_reply(input: &[u8]) -> io::Result<Option<(Reply<'static>, usize)>> {
    let mut parser = FrameParser { input, input_bytes: input.len(), bytes_left: FRAME_BYTES_MAX };
    match parser.frame(DEPTH_MAX) {
        Ok(frame) => Ok(Some((frame.into_reply()?, input.len() - parser.input.len()))),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads replies from a blocking stream.
#[derive(Debug)]
pub struct FrameReader<S>(BufReader<S>);

impl<S: Read> FrameReader<S> {
    /// Wraps a stream in a buffer.
    pub fn new(stream: S) -> Self {
        Self(BufReader::with_capacity(64 << 10, stream))
    }

    /// The stream, for writing.
    pub fn stream(&mut self) -> &mut S {
        self.0.get_mut()
    }

    /// Returns the buffered input, for reading raw bytes that are not part of a reply.
    pub fn raw(&mut self) -> &mut BufReader<S> {
        &mut self.0
    }

    /// Returns the stream, and drops buffered input.
    pub fn into_stream(self) -> S {
        self.0.into_inner()
    }

    /// Reads the next reply, and skips its attributes.
    ///
    /// # Errors
    /// Fails if the stream has ended, an I/O error occurs, or the reply is malformed or too large.
    pub fn read(&mut self) -> io::Result<Frame> {
        FrameParser { input: &mut self.0, input_bytes: usize::MAX, bytes_left: FRAME_BYTES_MAX }
            .frame(DEPTH_MAX)
    }
}

/// Parses one reply.
struct FrameParser<R> {
    input: R,
    /// The total length of the input. A string that declares a greater length must be incomplete.
    /// Detecting that early avoids copying the partial string each time the buffer grows.
    input_bytes: usize,
    /// The remaining memory budget for the reply.
    bytes_left: usize,
}

impl<R: BufRead> FrameParser<R> {
    fn charge(&mut self, bytes: usize) -> io::Result<()> {
        let text =
            "the reply does not fit in memory. Request less data at a time, for example with SCAN";
        self.bytes_left =
            self.bytes_left.checked_sub(bytes).ok_or_else(|| io::Error::other(text))?;
        Ok(())
    }

    fn frame(&mut self, depth: usize) -> io::Result<Frame> {
        let depth =
            depth.checked_sub(1).ok_or_else(|| protocol_error("the reply is nested too deeply"))?;
        self.charge(ELEMENT_BYTES)?;
        let line = self.line()?;
        let (prefix, rest) = line.split_first().ok_or_else(|| protocol_error("an empty line"))?;
        let text = || rest.to_vec();
        self.charge(rest.len())?;
        Ok(match prefix {
            b'+' => Frame::Status(text()),
            b'-' => Frame::Error(text()),
            b':' => Frame::Int(number(rest)?),
            b',' => Frame::Double(text()),
            b'(' => Frame::BigNumber(text()),
            b'_' => Frame::Nil,
            b'#' => match rest {
                b"t" => Frame::Bool(true),
                b"f" => Frame::Bool(false),
                _ => return Err(protocol_error("Bad bool value")),
            },
            b'$' => self.bulk(rest)?.map_or(Frame::Nil, Frame::Bulk),
            b'!' => self.bulk(rest)?.map_or(Frame::Nil, Frame::Error),
            b'=' => match self.bulk(rest)? {
                Some(mut text) if text.get(3) == Some(&b':') => {
                    let format = [text[0], text[1], text[2]];
                    text.drain(..4);
                    Frame::Verbatim(format, text)
                }
                _ => {
                    return Err(protocol_error(
                        "Verbatim string 4 bytes of content type are missing",
                    ));
                }
            },
            b'*' => match number(rest)? {
                -1 => Frame::NilArray,
                _ => Frame::Array(self.elements(rest, 1, depth)?),
            },
            b'~' => Frame::Set(self.elements(rest, 1, depth)?),
            b'>' => Frame::Push(self.elements(rest, 1, depth)?),
            b'%' => {
                let mut flat = self.elements(rest, 2, depth)?.into_iter();
                let mut pairs = Vec::with_capacity(flat.len() / 2);
                while let (Some(key), Some(value)) = (flat.next(), flat.next()) {
                    pairs.push((key, value));
                }
                Frame::Map(pairs)
            }
            b'|' => {
                self.elements(rest, 2, depth)?;
                return self.frame(depth);
            }
            other => {
                let shown = other.escape_ascii();
                return Err(protocol_error(&format!("got \"{shown}\" as reply type byte")));
            }
        })
    }

    /// Reads a line and returns it without its CRLF.
    fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        let mut limited = (&mut self.input).take(LINE_BYTES_MAX as u64);
        limited.read_until(b'\n', &mut line)?;
        if line.ends_with(b"\r\n") {
            line.truncate(line.len() - 2);
            return Ok(line);
        }
        Err(match line.last() {
            Some(b'\n') => protocol_error("a line is not terminated by CRLF"),
            _ if line.len() == LINE_BYTES_MAX => protocol_error("a line is too long"),
            _ => io::ErrorKind::UnexpectedEof.into(),
        })
    }

    fn bulk(&mut self, length: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let length = match number(length)? {
            -1 => return Ok(None),
            length => usize::try_from(length)
                .map_err(|_| protocol_error("Bulk string length out of range"))?,
        };
        self.charge(length)?;
        if length > self.input_bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut text = Vec::new();
        (&mut self.input).take(length as u64 + 2).read_to_end(&mut text)?;
        if text.len() < length + 2 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if !text.ends_with(b"\r\n") {
            return Err(protocol_error("a string is longer than its declared length"));
        }
        text.truncate(length);
        Ok(Some(text))
    }

    fn elements(&mut self, count: &[u8], each: usize, depth: usize) -> io::Result<Vec<Frame>> {
        let count = usize::try_from(number(count)?).ok().and_then(|count| count.checked_mul(each));
        let count = count.ok_or_else(|| protocol_error("Multi-bulk length out of range"))?;
        let mut all = Vec::new(); // not preallocated, because the count is untrusted
        for _ in 0..count {
            all.push(self.frame(depth)?);
        }
        Ok(all)
    }
}

fn protocol_error(description: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("Protocol error, {description}"))
}

fn number(text: &[u8]) -> io::Result<i64> {
    parse_int(text).ok_or_else(|| protocol_error("Bad integer value"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Protocol, encode};

    fn read(bytes: &[u8]) -> io::Result<Frame> {
        FrameReader::new(bytes).read()
    }

    /// A RESP3 reply round-trips, and each prefix of it is incomplete.
    #[test]
    fn round_trip() {
        let reply = Reply::Array(vec![
            Reply::Ok,
            Reply::status("PONG"),
            Reply::Int(-7),
            Reply::bulk(b"a\r\nb"),
            Reply::Nil,
            Reply::Map(vec![(Reply::bulk(b"k"), Reply::Double(1.5))]),
            Reply::Set(vec![Reply::Bool(true)]),
            Reply::Push(vec![Reply::bulk(b"message"), Reply::bulk(b"c"), Reply::bulk(b"m")]),
            Reply::Verbatim(b"text".to_vec().into()),
            Reply::VerbatimAs(*b"mkd", b"*text*".to_vec().into()),
            Reply::BigNumber(b"-12345678901234567890123".to_vec().into()),
            Reply::Error(ReplyError::SYNTAX),
        ]);
        let mut bytes = Vec::new();
        encode(&reply, Protocol::Resp3, &mut bytes);
        let length = bytes.len();
        bytes.extend(b"*-1\r\n");
        let parse = |bytes: &[u8]| read_reply(bytes).expect("the input is valid RESP");
        assert_eq!(parse(&bytes), Some((reply, length)));
        assert_eq!(parse(&bytes[length..]), Some((Reply::NilArray, 5)));
        for cut in 0..length {
            assert_eq!(parse(&bytes[..cut]), None, "{cut}");
        }
        for garbage in ["!x\r\n", ",x\r\n", "$1\r\nabc"] {
            assert!(read_reply(garbage.as_bytes()).is_err(), "{garbage}");
        }
    }

    /// Attributes are skipped.
    #[test]
    fn reads_all_resp3_types() {
        let bytes = b"*8\r\n+OK\r\n-ERR no\r\n:-7\r\n,3.1410\r\n$-1\r\n|1\r\n+a\r\n+b\r\n=6\r\ntxt:hi\r\n%1\r\n$1\r\nk\r\n~1\r\n#t\r\n(123\r\n";
        let map = (Frame::Bulk(b"k".into()), Frame::Set(vec![Frame::Bool(true)]));
        let expected = vec![
            Frame::Status(b"OK".into()),
            Frame::Error(b"ERR no".into()),
            Frame::Int(-7),
            Frame::Double(b"3.1410".into()),
            Frame::Nil,
            Frame::Verbatim(*b"txt", b"hi".into()),
            Frame::Map(vec![map]),
            Frame::BigNumber(b"123".into()),
        ];
        assert_eq!(read(bytes).expect("the reply is complete"), Frame::Array(expected));
        for cut in 0..bytes.len() {
            let error = read(&bytes[..cut]).expect_err("the reply is truncated");
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{cut}");
        }
    }

    #[test]
    fn malformed_and_unbounded_replies_fail() {
        for garbage in
            ["HTTP/1.1 400\r\n", "\r\n", ":x\r\n", "$-2\r\n", "$2\r\nabcd", "+a\n", "*-5\r\n"]
        {
            let error = read(garbage.as_bytes()).expect_err(garbage);
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{garbage}");
        }
        assert!(read(&b"*1\r\n".repeat(100_000)).is_err(), "unbounded nesting");
        assert!(read(&b"|0\r\n".repeat(100_000)).is_err(), "unbounded attributes");
        assert!(FrameReader::new(io::repeat(b'+')).read().is_err(), "unbounded line");
        let endless = b"*9223372036854775807\r\n".chain(io::repeat(b'x'));
        assert!(FrameReader::new(endless).read().is_err());
        let endless = b"*1000000000\r\n".chain(Repeated(b":1\r\n", 0));
        let input = BufReader::new(endless);
        let mut parser = FrameParser { input, input_bytes: usize::MAX, bytes_left: 1 << 20 };
        assert!(
            parser.frame(DEPTH_MAX).is_err_and(|error| error.to_string().contains("does not fit"))
        );
    }

    /// A reader that repeats the same bytes forever.
    struct Repeated(&'static [u8], usize);

    impl Read for Repeated {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            for byte in buffer.iter_mut() {
                *byte = self.0[self.1 % self.0.len()];
                self.1 += 1;
            }
            Ok(buffer.len())
        }
    }
}
