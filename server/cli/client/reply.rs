//! What a server answers, read from a stream. Unlike `steadfast_server::resp` it keeps the text of numbers as it was sent, and reads as the
//! bytes come, each once. Whatever comes, it answers or fails: it never takes more memory than `ANSWER_BYTES_MAX`, and never recurses
//! without end.

use std::io::{self, BufRead, BufReader, Read};

/// Nesting that is followed.
const DEPTH_MAX: usize = 128;
/// A line: a status, an error, a number or a length.
const LINE_BYTES_MAX: usize = 16 << 20;
/// All of one answer in memory. Redis sends strings of 512 MB.
const ANSWER_BYTES_MAX: usize = 2 << 30;
/// What an element takes beside its text.
const ELEMENT_BYTES: usize = size_of::<Answer>();

/// An answer, as it was sent.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Answer {
    Status(Vec<u8>),
    Error(Vec<u8>),
    Int(i64),
    /// In the server's own digits.
    Double(Vec<u8>),
    BigNumber(Vec<u8>),
    Bool(bool),
    Nil,
    Bulk(Vec<u8>),
    /// Text that is to be shown as it is.
    Verbatim(Vec<u8>),
    Array(Vec<Self>),
    Set(Vec<Self>),
    /// What comes without being asked for.
    Push(Vec<Self>),
    Map(Vec<(Self, Self)>),
}

impl Answer {
    /// The text of strings, statuses and errors.
    pub(crate) fn text(&self) -> Option<&[u8]> {
        match self {
            Self::Status(text) | Self::Error(text) | Self::Bulk(text) | Self::Verbatim(text) => {
                Some(text)
            }
            _ => None,
        }
    }

    /// The elements of what has some; of maps, keys and values in turn.
    pub(crate) fn into_elements(self) -> Vec<Self> {
        match self {
            Self::Array(all) | Self::Set(all) | Self::Push(all) => all,
            Self::Map(pairs) => pairs.into_iter().flat_map(|(key, value)| [key, value]).collect(),
            _ => Vec::new(),
        }
    }

    /// The elements, in front of which an answer says what it is: those of arrays and pushes.
    pub(crate) fn list(&self) -> &[Self] {
        match self {
            Self::Array(all) | Self::Push(all) => all,
            _ => &[],
        }
    }
}

/// Reads answers from a stream.
#[derive(Debug)]
pub(crate) struct Reader<S> {
    input: BufReader<S>,
    bytes_max: usize,
}

impl<S: Read> Reader<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { input: BufReader::with_capacity(64 << 10, stream), bytes_max: ANSWER_BYTES_MAX }
    }

    /// The stream, to write to.
    pub(crate) fn stream(&mut self) -> &mut S {
        self.input.get_mut()
    }

    /// What comes next, which need be no answer.
    pub(crate) fn raw(&mut self) -> &mut BufReader<S> {
        &mut self.input
    }

    /// The stream, and nothing that was read ahead.
    pub(crate) fn into_stream(self) -> S {
        self.input.into_inner()
    }

    /// The next answer. Attributes are passed over: they are about what follows, and no command asks for them.
    ///
    /// # Errors
    /// The stream ended or failed, or sends what is no answer, or more than fits.
    pub(crate) fn read(&mut self) -> io::Result<Answer> {
        let mut room = self.bytes_max;
        self.answer(DEPTH_MAX, &mut room)
    }

    fn answer(&mut self, depth: usize, room: &mut usize) -> io::Result<Answer> {
        let depth = depth.checked_sub(1).ok_or_else(|| broken("answers nest too deeply"))?;
        take(room, ELEMENT_BYTES)?;
        let line = self.line()?;
        let (mark, rest) = line.split_first().ok_or_else(|| broken("an empty line"))?;
        let text = rest.to_vec();
        take(room, text.len())?;
        Ok(match mark {
            b'+' => Answer::Status(text),
            b'-' => Answer::Error(text),
            b':' => Answer::Int(number(rest)?),
            b',' => Answer::Double(text),
            b'(' => Answer::BigNumber(text),
            b'_' => Answer::Nil,
            b'#' => match rest {
                b"t" => Answer::Bool(true),
                b"f" => Answer::Bool(false),
                _ => return Err(broken("Bad bool value")),
            },
            b'$' => self.bulk(rest, room)?.map_or(Answer::Nil, Answer::Bulk),
            b'!' => self.bulk(rest, room)?.map_or(Answer::Nil, Answer::Error),
            b'=' => match self.bulk(rest, room)? {
                Some(mut text) if text.get(3) == Some(&b':') => {
                    text.drain(..4); // the format
                    Answer::Verbatim(text)
                }
                _ => return Err(broken("Verbatim string 4 bytes of content type are missing")),
            },
            b'*' => match number(rest)? {
                -1 => Answer::Nil,
                _ => Answer::Array(self.elements(rest, 1, depth, room)?),
            },
            b'~' => Answer::Set(self.elements(rest, 1, depth, room)?),
            b'>' => Answer::Push(self.elements(rest, 1, depth, room)?),
            b'%' => {
                let mut flat = self.elements(rest, 2, depth, room)?.into_iter();
                let mut pairs = Vec::with_capacity(flat.len() / 2);
                while let (Some(key), Some(value)) = (flat.next(), flat.next()) {
                    pairs.push((key, value));
                }
                Answer::Map(pairs)
            }
            b'|' => {
                self.elements(rest, 2, depth, room)?;
                return self.answer(depth, room);
            }
            other => {
                let shown = other.escape_ascii();
                return Err(broken(&format!("got \"{shown}\" as reply type byte")));
            }
        })
    }

    /// A line without its end.
    fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        let mut some = (&mut self.input).take(LINE_BYTES_MAX as u64);
        some.read_until(b'\n', &mut line)?;
        if line.ends_with(b"\r\n") {
            line.truncate(line.len() - 2);
            return Ok(line);
        }
        Err(match line.last() {
            Some(b'\n') => broken("a line that does not end as it should"),
            _ if line.len() == LINE_BYTES_MAX => broken("a line without an end"),
            _ => io::ErrorKind::UnexpectedEof.into(),
        })
    }

    fn bulk(&mut self, length: &[u8], room: &mut usize) -> io::Result<Option<Vec<u8>>> {
        let length = match number(length)? {
            -1 => return Ok(None),
            length => {
                usize::try_from(length).map_err(|_| broken("Bulk string length out of range"))?
            }
        };
        take(room, length)?;
        let mut text = Vec::new();
        (&mut self.input).take(length as u64 + 2).read_to_end(&mut text)?;
        if text.len() < length + 2 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if !text.ends_with(b"\r\n") {
            return Err(broken("a string that is longer than it says"));
        }
        text.truncate(length);
        Ok(Some(text))
    }

    fn elements(
        &mut self,
        count: &[u8],
        each: usize,
        depth: usize,
        room: &mut usize,
    ) -> io::Result<Vec<Answer>> {
        let count = usize::try_from(number(count)?).ok().and_then(|count| count.checked_mul(each));
        let count = count.ok_or_else(|| broken("Multi-bulk length out of range"))?;
        let mut all = Vec::new(); // as they come: the count may lie
        for _ in 0..count {
            all.push(self.answer(depth, room)?);
        }
        Ok(all)
    }
}

fn broken(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("Protocol error, {what}"))
}

fn number(text: &[u8]) -> io::Result<i64> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| broken("Bad integer value"))
}

fn take(room: &mut usize, bytes: usize) -> io::Result<()> {
    let left = room.checked_sub(bytes);
    *room = left.ok_or_else(|| {
        io::Error::other(
            "the answer does not fit into memory. Ask for less at a time, such as by SCAN",
        )
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> io::Result<Answer> {
        Reader::new(bytes).read()
    }

    /// Each type of RESP3 is read; attributes are passed over.
    #[test]
    fn all_types_are_read() {
        let bytes = b"*8\r\n+OK\r\n-ERR no\r\n:-7\r\n,3.1410\r\n$-1\r\n|1\r\n+a\r\n+b\r\n=6\r\ntxt:hi\r\n%1\r\n$1\r\nk\r\n~1\r\n#t\r\n(123\r\n";
        let map = (Answer::Bulk(b"k".into()), Answer::Set(vec![Answer::Bool(true)]));
        let expected = vec![
            Answer::Status(b"OK".into()),
            Answer::Error(b"ERR no".into()),
            Answer::Int(-7),
            Answer::Double(b"3.1410".into()),
            Answer::Nil,
            Answer::Verbatim(b"hi".into()),
            Answer::Map(vec![map]),
            Answer::BigNumber(b"123".into()),
        ];
        assert_eq!(read(bytes).expect("it is whole"), Answer::Array(expected));
        for cut in 0..bytes.len() {
            let ended = read(&bytes[..cut]).expect_err("it is cut short");
            assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof, "{cut}");
        }
    }

    /// What is no answer, or one without an end, fails: it takes neither time nor memory for ever.
    #[test]
    fn garbage_fails() {
        for garbage in
            ["HTTP/1.1 400\r\n", "\r\n", ":x\r\n", "$-2\r\n", "$2\r\nabcd", "+a\n", "*-5\r\n"]
        {
            let ended = read(garbage.as_bytes()).expect_err(garbage);
            assert_eq!(ended.kind(), io::ErrorKind::InvalidData, "{garbage}");
        }
        assert!(read(&b"*1\r\n".repeat(100_000)).is_err(), "nested without end");
        assert!(read(&b"|0\r\n".repeat(100_000)).is_err(), "attributes without end");
        assert!(Reader::new(io::repeat(b'+')).read().is_err(), "a line without end");
        let endless = b"*9223372036854775807\r\n".chain(io::repeat(b'x'));
        assert!(Reader::new(endless).read().is_err());
        let endless = b"*1000000000\r\n".chain(Repeated(b":1\r\n", 0));
        let mut reader = Reader::new(endless);
        reader.bytes_max = 1 << 20;
        assert!(reader.read().is_err_and(|why| why.to_string().contains("does not fit")));
    }

    /// The same bytes again and again.
    struct Repeated(&'static [u8], usize);

    impl Read for Repeated {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            for place in buffer.iter_mut() {
                *place = self.0[self.1 % self.0.len()];
                self.1 += 1;
            }
            Ok(buffer.len())
        }
    }
}
