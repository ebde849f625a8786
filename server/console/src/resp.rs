//! A RESP2 connection with limits on time and memory. It keeps only the beginning of a long string
//! and discards the rest as it arrives, which general Redis clients cannot do.

use std::borrow::Cow;
use std::io;
use std::pin::Pin;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy, sink};
use tokio::time::{Instant, timeout_at};

use crate::failure::{Failure, Result};
use crate::ports::Stream;

/// How much of a string inside an array is kept.
const ELEMENT_BYTES_MAX: usize = 4 << 10;
/// The most memory for one reply.
const REPLY_BYTES_MAX: usize = 8 << 20;
/// The most memory for the reply to a command that the user has typed.
const INLINE_REPLY_BYTES_MAX: usize = 64 << 10;
const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 16;

/// A reply that is not an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Nil,
    Int(i64),
    /// The beginning of a string, and the string's whole length.
    Text(Vec<u8>, usize),
    Array(Vec<Self>),
    /// An error inside an array, such as the reply to `EXEC`.
    Error(String),
    /// Stands for the remaining elements of an array that [`Connection::call_inline`] has cut off.
    Omitted,
}

impl Value {
    pub(crate) fn bytes(&self) -> &[u8] {
        if let Self::Text(bytes, _) = self { bytes } else { &[] }
    }

    /// Returns the length of a string as the node sent it.
    pub(crate) const fn length(&self) -> usize {
        if let Self::Text(_, length) = self { *length } else { 0 }
    }

    pub(crate) fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.bytes())
    }

    /// Returns an integer reply, unless it is negative.
    pub(crate) fn number(&self) -> Option<u64> {
        if let Self::Int(number) = self { u64::try_from(*number).ok() } else { None }
    }

    pub(crate) fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    /// Returns an element of an array, or nil if there is none.
    pub(crate) fn at(&self, index: usize) -> &Self {
        self.items().get(index).unwrap_or(&Self::Nil)
    }

    /// Returns the elements of an array of alternating names and values.
    pub(crate) fn pairs(&self) -> &[[Self; 2]] {
        self.items().as_chunks().0
    }

    /// Returns a value from an array of alternating names and values, or nil if there is none.
    pub(crate) fn field(&self, name: &str) -> &Self {
        let pair = self.pairs().iter().find(|[key, _]| key.bytes() == name.as_bytes());
        pair.map_or(&Self::Nil, |[_, value]| value)
    }
}

/// A connection to a node. Every call fails once the deadline has passed.
pub(crate) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    deadline: Instant,
    /// Set once a reply was read only in part, because later replies can no longer be found.
    broken: Option<Failure>,
    /// The memory that the current reply may still use.
    bytes_left: usize,
    element_bytes_max: usize,
}

impl Connection {
    pub(crate) fn new(stream: Box<dyn Stream>, deadline: Instant) -> Self {
        Self {
            stream: BufReader::new(stream),
            deadline,
            broken: None,
            bytes_left: 0,
            element_bytes_max: ELEMENT_BYTES_MAX,
        }
    }

    /// Keeps all of each string inside the following replies.
    pub(crate) const fn keep_whole_elements(&mut self) {
        self.element_bytes_max = usize::MAX;
    }

    /// Runs one command. An error reply is returned as [`Failure::Reply`].
    pub(crate) async fn call(&mut self, argv: &[&[u8]]) -> Result<Value> {
        self.call_with_limit(argv, REPLY_BYTES_MAX).await
    }

    /// Runs one command, and fails with [`Failure::TooLarge`] if its reply exceeds `bytes_max`.
    pub(crate) async fn call_with_limit(
        &mut self,
        argv: &[&[u8]],
        bytes_max: usize,
    ) -> Result<Value> {
        let mut request = format!("*{}\r\n", argv.len()).into_bytes();
        for argument in argv {
            request.extend(
                [format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat(),
            );
        }
        let reply = self.exchange(&request, bytes_max).await?;
        self.broken.clone().map_or(Ok(reply), Err)
    }

    /// Runs a line as an inline command. Of a large reply, only the beginning is read, which breaks
    /// the connection.
    pub(crate) async fn call_inline(&mut self, line: &str) -> Result<Value> {
        self.exchange(format!("{line}\r\n").as_bytes(), INLINE_REPLY_BYTES_MAX).await
    }

    /// Runs commands in a transaction. Returns false if a watched key has changed.
    pub(crate) async fn transaction(&mut self, commands: &[Vec<&[u8]>]) -> Result<bool> {
        self.call(&[b"MULTI"]).await?;
        for argv in commands {
            self.call(argv).await?;
        }
        let replies = self.call(&[b"EXEC"]).await?;
        for reply in replies.items() {
            if let Value::Error(text) = reply {
                let failure =
                    if commands.len() == 1 { Failure::Reply } else { Failure::InTransaction };
                return Err(failure(text.clone()));
            }
        }
        Ok(replies != Value::Nil)
    }

    /// Whether all further calls fail without being sent.
    pub(crate) const fn is_broken(&self) -> bool {
        self.broken.is_some()
    }

    async fn exchange(&mut self, request: &[u8], reply_bytes_max: usize) -> Result<Value> {
        if let Some(failure) = &self.broken {
            return Err(failure.clone());
        }
        self.bytes_left = reply_bytes_max;
        let reply = timeout_at(self.deadline, async {
            // A node that rejects a connection closes it, but its reason can still be read.
            let _ = self.stream.write_all(request).await;
            self.read(0).await
        });
        match reply.await.unwrap_or(Err(Failure::Timeout)) {
            Ok(Value::Error(text)) => Err(Failure::Reply(text)),
            Ok(reply) => Ok(reply),
            Err(failure) => Err(self.broken.insert(failure).clone()),
        }
    }

    fn read(&mut self, depth: usize) -> Pin<Box<dyn Future<Output = Result<Value>> + Send + '_>> {
        Box::pin(async move {
            let mut line = Vec::new();
            (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
            let Some([kind, rest @ ..]) = line.strip_suffix(b"\r\n") else { return Err(closed()) };
            self.reserve(size_of::<Value>() + rest.len());
            let number = str::from_utf8(rest).ok().and_then(|text| text.parse::<i64>().ok());
            match (kind, number) {
                (b'+', _) => Ok(Value::Text(rest.to_vec(), rest.len())),
                (b'-', _) => Ok(Value::Error(String::from_utf8_lossy(rest).into())),
                (b':', Some(number)) => Ok(Value::Int(number)),
                (b'$' | b'*', Some(..0)) => Ok(Value::Nil),
                (b'$', Some(length)) => self.read_string(length as usize, depth).await,
                (b'*', Some(count)) if depth < DEPTH_MAX => {
                    let mut items = Vec::new();
                    for _ in 0..count {
                        if self.is_broken() {
                            items.push(Value::Omitted);
                            break;
                        }
                        items.push(self.read(depth + 1).await?);
                    }
                    Ok(Value::Array(items))
                }
                _ => Err(Failure::Unreachable("The node sent an invalid reply.".to_owned())),
            }
        })
    }

    async fn read_string(&mut self, length: usize, depth: usize) -> Result<Value> {
        let kept = if depth == 0 { length } else { length.min(self.element_bytes_max) };
        self.reserve(kept);
        let mut bytes = vec![0; if self.is_broken() { kept.min(ELEMENT_BYTES_MAX) } else { kept }];
        self.stream.read_exact(&mut bytes).await?;
        if self.is_broken() {
            return Ok(Value::Text(bytes, length));
        }
        let rest = (length - kept) as u64 + 2;
        let skipped = copy(&mut (&mut self.stream).take(rest), &mut sink()).await?;
        if skipped == rest { Ok(Value::Text(bytes, length)) } else { Err(closed()) }
    }

    /// Counts memory for the current reply, and breaks the connection if there is too little left.
    fn reserve(&mut self, bytes: usize) {
        match self.bytes_left.checked_sub(bytes) {
            Some(left) => self.bytes_left = left,
            None => self.broken = Some(Failure::TooLarge),
        }
    }
}

fn closed() -> Failure {
    Failure::Unreachable("The node closed the connection.".to_owned())
}

impl From<io::Error> for Failure {
    fn from(_: io::Error) -> Self {
        closed()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;
    use std::time::Duration;

    use super::*;

    /// Returns the results of two calls to a node that sends `replies`.
    async fn call_twice(replies: String) -> [Result<Value>; 2] {
        let stream = tokio::io::join(Cursor::new(replies), sink());
        let mut node = Connection::new(Box::new(stream), Instant::now() + Duration::from_secs(600));
        [node.call(&[b"A"]).await, node.call(&[b"B"]).await]
    }

    #[tokio::test]
    async fn a_long_element_is_shortened_and_the_next_reply_is_found() {
        let replies = format!("*2\r\n$100000\r\n{}\r\n$-1\r\n:7\r\n", "x".repeat(100_000));
        let [first, second] = call_twice(replies).await.map(Result::unwrap);
        let shortened = Value::Text(vec![b'x'; ELEMENT_BYTES_MAX], 100_000);
        assert_eq!((first, second), (Value::Array(vec![shortened, Value::Nil]), Value::Int(7)));
    }

    #[tokio::test]
    async fn only_an_error_reply_leaves_the_connection_usable() {
        let results = call_twice("-NOPERM no\r\n:7\r\n".to_owned()).await;
        assert!(matches!(results, [Err(Failure::Reply(_)), Ok(Value::Int(7))]));
        let results = call_twice(format!("$999999999\r\n{}", ":7\r\n".repeat(2000))).await;
        assert!(matches!(results, [Err(Failure::TooLarge), Err(Failure::TooLarge)]));
        let results = call_twice("*1\r\n".repeat(100)).await;
        assert!(matches!(results, [Err(Failure::Unreachable(_)), Err(Failure::Unreachable(_))]));
    }
}
