//! Requests: multibulk and inline commands out of a growing buffer. Borrows, never copies, never scans a large bulk twice.

use std::ops::Range;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::quoting;

/// Longest inline command and longest line of a multibulk head.
const LINE_BYTES_MAX: usize = 64 * 1024;
const MULTIBULK_MAX: i64 = i32::MAX as i64;
/// What a word takes besides its bytes, counted against the size of a request: a billion empty words must not slip through.
const WORD_OVERHEAD_BYTES: usize = 24;
/// Words that a decoder keeps room for between commands.
const WORDS_KEPT: usize = 1024;
/// Words of a command that `likely_keys` goes through to find the next one.
const WORDS_SKIPPED_MAX: usize = 16;
/// Words of one request before authentication.
const MULTIBULK_MAX_STRANGER: i64 = 10;
/// Bytes of one argument before authentication.
const BULK_BYTES_MAX_STRANGER: usize = 16 * 1024;

/// A request of more than `Limits::request_bytes_max`.
pub(crate) const TOO_LARGE: ReplyError = ReplyError::fixed(
    "ERR Protocol error: the request is larger than max-request; it was not applied",
);

/// Limits of requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of one argument (`proto-max-bulk-len`).
    pub bulk_bytes_max: usize,
    /// Bytes of one whole request (`max-request`), its words' overhead counted in.
    pub request_bytes_max: usize,
}

/// What the buffer holds.
#[derive(Clone, PartialEq, Debug)]
pub enum Decoded {
    /// No whole command yet.
    NeedMore,
    /// One command of `consumed` bytes; its words are in `Decoder::argv`. It may have no words.
    Command {
        /// Bytes to drop from the buffer.
        consumed: usize,
    },
    /// The stream is broken: answer this and close.
    Error(ReplyError),
}

/// The state of one connection's decoder. `decode` is always called with the same unconsumed bytes, grown or not.
#[derive(Debug)]
pub struct Decoder {
    limits: Limits,
    /// The client must still authenticate: it is given little room.
    stranger: bool,
    words: Vec<Range<usize>>,
    unquoted: Vec<u8>,
    /// How far a multibulk was read before it turned out incomplete.
    resume: Option<Resume>,
    /// Bytes that the incomplete command is known to need.
    wanted: usize,
}

#[derive(Debug, Clone, Copy)]
struct Resume {
    at: usize,
    left: usize,
}

fn error(text: &'static str) -> Decoded {
    Decoded::Error(ReplyError::fixed(text))
}

impl Decoder {
    /// A decoder at the start of a stream.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            stranger: false,
            words: Vec::new(),
            unquoted: Vec::new(),
            resume: None,
            wanted: 0,
        }
    }

    /// Sets what holds from here on: settings change, and clients authenticate.
    pub fn limit(&mut self, limits: Limits, stranger: bool) {
        (self.limits, self.stranger) = (limits, stranger);
    }

    /// The words of the last command, as ranges of the buffer it was decoded from (or of `unquoted` for an inline one).
    pub fn argv(&self) -> &[Range<usize>] {
        &self.words
    }

    /// The bytes that the ranges of an inline command point into; none for a multibulk, which points into the buffer.
    pub fn unquoted(&self) -> Option<&[u8]> {
        (!self.unquoted.is_empty()).then_some(&self.unquoted)
    }

    /// How many bytes beyond `filled` the command under way is known to need.
    pub(crate) fn wanted_bytes(&self, filled: usize) -> usize {
        self.resume.map_or(0, |_| self.wanted.saturating_sub(filled))
    }

    /// Between commands: gives back what only huge ones need.
    pub(crate) fn trim(&mut self) {
        self.words.clear();
        self.words.shrink_to(WORDS_KEPT);
    }

    /// Forgets the command that is being decoded.
    pub(crate) fn reset(&mut self) {
        self.resume = None;
        self.trim();
    }

    /// Words that it has room for without allocating.
    #[cfg(test)]
    pub(crate) fn words_capacity(&self) -> usize {
        self.words.capacity()
    }

    /// Decodes the command at the start of `input`.
    pub fn decode(&mut self, input: &[u8]) -> Decoded {
        if let Some(resume) = self.resume.take() {
            return self.multibulk(input, resume);
        }
        self.words.clear();
        self.unquoted.clear();
        self.wanted = 0;
        match input.first() {
            None => Decoded::NeedMore,
            Some(b'*') => {
                let (count, next) = match number_line(input, 1) {
                    Some(found) => found,
                    None if input.len() > LINE_BYTES_MAX => {
                        return error("ERR Protocol error: too big mbulk count string");
                    }
                    None => return Decoded::NeedMore,
                };
                match count {
                    Some(count) if count > MULTIBULK_MAX => {
                        error("ERR Protocol error: invalid multibulk length")
                    }
                    Some(count) if self.stranger && count > MULTIBULK_MAX_STRANGER => {
                        error("ERR Protocol error: unauthenticated multibulk length")
                    }
                    Some(count) if count <= 0 => Decoded::Command { consumed: next },
                    Some(count) => self.multibulk(input, Resume { at: next, left: count as usize }),
                    None => error("ERR Protocol error: invalid multibulk length"),
                }
            }
            Some(_) => self.inline(input),
        }
    }

    fn multibulk(&mut self, input: &[u8], mut resume: Resume) -> Decoded {
        while resume.left > 0 {
            let word = match short_bulk(input, resume.at) {
                Some(word) if word.len() <= self.limits.bulk_bytes_max && self.fits(word.end) => {
                    word
                }
                _ => match self.any_bulk(input, resume) {
                    Ok(word) => word,
                    Err(otherwise) => return otherwise,
                },
            };
            resume = Resume { at: word.end + 2, left: resume.left - 1 };
            self.words.push(word);
        }
        Decoded::Command { consumed: resume.at }
    }

    /// Whether a request may have a further word that ends here.
    fn fits(&self, end: usize) -> bool {
        end + self.words.len() * WORD_OVERHEAD_BYTES <= self.limits.request_bytes_max
    }

    /// The next word of a multibulk, or else what is to be said of the input.
    #[inline(never)]
    fn any_bulk(&mut self, input: &[u8], resume: Resume) -> Result<Range<usize>, Decoded> {
        let Some(mark) = input.get(resume.at) else { return Err(self.suspend(resume, 0)) };
        if *mark != b'$' {
            let text = [b"ERR Protocol error: expected '$', got '", &[*mark][..], b"'"];
            return Err(Decoded::Error(ReplyError::made(text.concat())));
        }
        let Some((length, start)) = number_line(input, resume.at + 1) else {
            if input.len() - resume.at > LINE_BYTES_MAX {
                return Err(error("ERR Protocol error: too big bulk count string"));
            }
            return Err(self.suspend(resume, 0));
        };
        let length = length.and_then(|n| usize::try_from(n).ok());
        let Some(length) = length.filter(|length| *length <= self.limits.bulk_bytes_max) else {
            return Err(error("ERR Protocol error: invalid bulk length"));
        };
        if self.stranger && length > BULK_BYTES_MAX_STRANGER {
            return Err(error("ERR Protocol error: unauthenticated bulk length"));
        }
        let end = start + length;
        if !self.fits(end) {
            return Err(Decoded::Error(TOO_LARGE));
        }
        match input.get(end..end + 2) {
            Some(b"\r\n") => Ok(start..end),
            Some(_) => Err(error("ERR Protocol error: a bulk string does not end where it should")),
            None => Err(self.suspend(resume, end + 2)),
        }
    }

    /// Goes on from here when more has come.
    fn suspend(&mut self, resume: Resume, wanted: usize) -> Decoded {
        self.resume = Some(resume);
        self.wanted = wanted;
        Decoded::NeedMore
    }

    fn inline(&mut self, input: &[u8]) -> Decoded {
        let head = &input[..input.len().min(LINE_BYTES_MAX + 1)];
        let Some(end) = head.iter().position(|byte| *byte == b'\n') else {
            if input.len() > LINE_BYTES_MAX {
                return error("ERR Protocol error: too big inline request");
            }
            return Decoded::NeedMore;
        };
        let line = &head[..end];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if quoting::split(line, &mut self.unquoted, &mut self.words).is_none() {
            return error("ERR Protocol error: unbalanced quotes in request");
        }
        Decoded::Command { consumed: end + 1 }
    }
}

/// The word behind the name of each whole multibulk that `input` begins with: the key of nearly all commands. A guess that is good for
/// prefetching alone, and ends where it would not be cheap.
pub(crate) fn likely_keys(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_name_and_key(&mut input).map(|[_, key]| key))
}

/// The same guess for one multibulk, which is taken off the front: its first two words, empty where there are none.
#[inline]
pub(crate) fn take_name_and_key<'a>(input: &mut &'a [u8]) -> Option<[&'a [u8]; 2]> {
    let (count, mut at) = number_line(input, 1).filter(|_| input.starts_with(b"*"))?;
    let count = usize::try_from(count?).ok().filter(|count| *count <= WORDS_SKIPPED_MAX)?;
    let mut words: [&[u8]; 2] = [&[]; 2];
    for position in 0..count {
        let word = short_bulk(input, at)?;
        at = word.end + 2;
        if let Some(own) = words.get_mut(position) {
            *own = input.get(word)?;
        }
    }
    *input = input.get(at..)?;
    Some(words)
}

/// Where the bytes of the bulk string stand that begins `at`, if it is whole and has fewer than a thousand: anybody may send so many.
#[inline(always)]
#[allow(clippy::inline_always)] // measured: docs/performance.md
fn short_bulk(input: &[u8], at: usize) -> Option<Range<usize>> {
    let digit = |byte: u8| usize::from(byte - b'0');
    let (length, start) = match *input.get(at..)?.first_chunk::<6>()? {
        [b'$', ones @ b'0'..=b'9', b'\r', ..] => (digit(ones), at + 4),
        [b'$', tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', ..] => {
            (digit(tens) * 10 + digit(ones), at + 5)
        }
        [b'$', hundreds @ b'1'..=b'9', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', _] => {
            (digit(hundreds) * 100 + digit(tens) * 10 + digit(ones), at + 6)
        }
        _ => return None,
    };
    let end = start + length;
    (input.get(end..)?.first_chunk() == Some(b"\r\n")).then_some(start..end)
}

/// The number in the line from `at` to its CR, if it is one, and where the next line begins: behind one more byte, whatever it is, as in
/// Redis. None while the line is not whole.
#[inline]
pub(super) fn number_line(input: &[u8], at: usize) -> Option<(Option<i64>, usize)> {
    match *input.get(at..)? {
        [ones @ b'0'..=b'9', b'\r', _, ..] => Some((Some(i64::from(ones - b'0')), at + 3)),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            Some((Some(i64::from((tens - b'0') * 10 + (ones - b'0'))), at + 4))
        }
        _ => any_number_line(input, at),
    }
}

/// The same, however long it is.
#[inline(never)]
fn any_number_line(input: &[u8], at: usize) -> Option<(Option<i64>, usize)> {
    let rest = input.get(at..)?;
    let rest = rest.get(..rest.len().min(LINE_BYTES_MAX))?;
    let end = rest.iter().position(|byte| *byte == b'\r')?;
    rest.get(end + 1)?;
    Some((parse_int(rest.get(..end)?), at + end + 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { bulk_bytes_max: 1000, request_bytes_max: 2000 };

    /// Feeds a stream in pieces; answers the commands.
    fn commands(stream: &[u8], piece: usize) -> Vec<Vec<Vec<u8>>> {
        let mut decoder = Decoder::new(LIMITS);
        let (mut buffer, mut found) = (Vec::new(), Vec::new());
        for part in stream.chunks(piece) {
            buffer.extend_from_slice(part);
            while let Decoded::Command { consumed } = decoder.decode(&buffer) {
                let source = decoder.unquoted().unwrap_or(&buffer);
                found.push(
                    decoder.argv().iter().map(|word| source[word.clone()].to_vec()).collect(),
                );
                buffer.drain(..consumed);
            }
        }
        found
    }

    /// However a stream is cut, it holds the same commands.
    #[test]
    fn any_split_gives_the_same_commands() {
        let stream = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n*0\r\n*3\r\n$3\r\nSET\r\n$2\r\n\r\n\r\n$0\r\n\r\nset k \"a b\"\r\n";
        let whole = commands(stream, stream.len());
        assert_eq!(whole.len(), 5);
        assert_eq!(whole[0], [b"GET".to_vec(), b"k".to_vec()]);
        assert_eq!(whole[3], [b"SET".to_vec(), b"\r\n".to_vec(), b"".to_vec()]);
        assert_eq!(whole[4], [b"set".to_vec(), b"k".to_vec(), b"a b".to_vec()]);
        for piece in 1..stream.len() {
            assert_eq!(commands(stream, piece), whole, "pieces of {piece}");
        }
    }

    /// Redis's own words for broken streams.
    #[test]
    fn broken_streams() {
        for (stream, text) in [
            (&b"*1\r\n+x\r\n"[..], "ERR Protocol error: expected '$', got '+'"),
            (b"*x\r\n", "ERR Protocol error: invalid multibulk length"),
            (b"*1\r\n\r\n", "ERR Protocol error: expected '$', got ' '"),
            (b"*2147483648\r\n", "ERR Protocol error: invalid multibulk length"),
            (b"*1\r\n$-1\r\n", "ERR Protocol error: invalid bulk length"),
            (b"*1\r\n$1001\r\n", "ERR Protocol error: invalid bulk length"),
            (b"a 'b\r\n", "ERR Protocol error: unbalanced quotes in request"),
        ] {
            let decoded = Decoder::new(LIMITS).decode(stream);
            assert_eq!(decoded, Decoded::Error(ReplyError::made(text)));
        }
    }

    /// A promise of many words takes no memory, and words that are nothing but overhead count as bytes of the request.
    #[test]
    fn words_are_bounded_by_what_they_take() {
        let mut decoder = Decoder::new(LIMITS);
        let mut stream = b"*2147483647\r\n".to_vec();
        assert_eq!(decoder.decode(&stream), Decoded::NeedMore);
        assert_eq!((decoder.words.capacity(), decoder.wanted_bytes(stream.len())), (0, 0));
        stream.extend_from_slice(&b"$0\r\n\r\n".repeat(100));
        assert_eq!(decoder.decode(&stream), Decoded::Error(TOO_LARGE));
        assert!(stream.len() < LIMITS.request_bytes_max);
    }

    /// Strangers have little room, until they have authenticated.
    #[test]
    fn strangers_have_little_room() {
        let limits = Limits { bulk_bytes_max: 1 << 20, request_bytes_max: 1 << 21 };
        let decode = |stream: &str, stranger| {
            let mut decoder = Decoder::new(limits);
            decoder.limit(limits, stranger);
            decoder.decode(stream.as_bytes())
        };
        for (stream, text) in [
            ("*11\r\n", "ERR Protocol error: unauthenticated multibulk length"),
            ("*1\r\n$16385\r\n", "ERR Protocol error: unauthenticated bulk length"),
        ] {
            assert_eq!(decode(stream, true), Decoded::Error(ReplyError::fixed(text)));
            assert_eq!(decode(stream, false), Decoded::NeedMore);
        }
        for stream in ["*10\r\n", "*1\r\n$16384\r\n"] {
            assert_eq!(decode(stream, true), Decoded::NeedMore);
        }
    }

    /// The way that short numbers take leads where that of all numbers does.
    #[test]
    fn short_numbers_are_read_as_any() {
        let bytes = b"019/:-\r\n";
        for choice in 0..8_usize.pow(4) {
            let line = [0, 3, 6, 9].map(|shift| bytes[(choice >> shift) % 8]);
            for line in (0..=4).map(|length| &line[..length]) {
                assert_eq!(number_line(line, 0), any_number_line(line, 0), "{line:?}");
            }
        }
    }

    /// Keys are guessed of whole commands, up to whatever is none.
    #[test]
    fn keys_are_guessed_ahead() {
        let whole = "*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n*3\r\n$4\r\nHGET\r\n$2\r\n\r\n\r\n$1\r\nf\r\n";
        let keys = [&b"a"[..], b"", b"\r\n"];
        for rest in ["", "GET b\r\n", "*-1\r\n", "*2\r\n$9223372036854775807\r\n", "*1\r\n$-1\r\n"]
        {
            assert!(likely_keys([whole, rest].concat().as_bytes()).eq(keys), "{rest}");
        }
        for length in 0..whole.len() {
            let found: Vec<_> = likely_keys(&whole.as_bytes()[..length]).collect();
            assert!(keys[..2].starts_with(&found), "{length}");
        }
    }
}
