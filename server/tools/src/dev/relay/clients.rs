//! Relays the connection of a client, and closes it in place of the reply to a chosen write.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use steadfast_core::commands::resolve;
use steadfast_core::spec::CommandSpec;
use steadfast_server::resp::{Decoded, Decoder, RequestLimits};
use tokio::io::{
    AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy, copy_buf,
};
use tokio::net::TcpStream;

/// An unknown command. Its error follows the reply to the chosen write, whatever the user may run.
const MARKER: &[u8] = b"steadfast-dev-marker\r\n";
const MARKER_REPLY: &[u8] = b"-ERR unknown command 'steadfast-dev-marker'";
/// After these errors, a client sends its write again in another way.
const REDIRECTIONS: [&[u8]; 3] = [b"-NOSCRIPT ", b"-MOVED ", b"-ASK "];
const READ_BYTES: usize = 64 << 10;

/// The replies that are still to be dropped. Each has an argument that its write must have, or `None`.
#[derive(Debug, Default)]
pub(in crate::dev) struct ReplyDrops(Mutex<Vec<Option<Vec<u8>>>>);

impl ReplyDrops {
    pub(in crate::dev) fn add(&self, argument: Option<Vec<u8>>) {
        self.lock().push(argument);
    }

    pub(in crate::dev) fn count(&self) -> usize {
        self.lock().len()
    }

    /// Removes the first drop that applies to a write with these arguments.
    fn take(&self, arguments: &[Vec<u8>]) -> Option<Choice> {
        let mut drops = self.lock();
        let applies = |wanted: &Vec<u8>| arguments.iter().any(|it| it.eq_ignore_ascii_case(wanted));
        let at = drops.iter().position(|wanted| wanted.as_ref().is_none_or(applies))?;
        Some(Choice(drops.remove(at)))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Option<Vec<u8>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A drop that has found its write.
struct Choice(Option<Vec<u8>>);

fn is_write(argv: &[&[u8]]) -> bool {
    let is_script = ["EVAL", "EVALSHA", "FCALL", "FENCED"].iter().any(|name| is_named(argv, name));
    is_script || resolve(argv).is_ok_and(CommandSpec::writes_data)
}

fn is_named(argv: &[&[u8]], name: &str) -> bool {
    argv.first().is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()))
}

/// The requests of one client.
struct Requests {
    decoder: Decoder,
    /// The bytes that have not been forwarded.
    buffer: Vec<u8>,
    /// Within a transaction, the arguments of its writes.
    queued: Option<Vec<Vec<u8>>>,
    drops: Arc<ReplyDrops>,
}

impl Requests {
    /// Decides whether the request that was just decoded from `buffer[start..]` loses its reply.
    fn choose(&mut self, start: usize) -> Option<Choice> {
        let bytes = self.decoder.unquoted().unwrap_or_else(|| &self.buffer[start..]);
        let argv: Vec<&[u8]> =
            self.decoder.argv().iter().map(|range| &bytes[range.clone()]).collect();
        let argv = if is_named(&argv, "ONCE") { argv.get(3..)? } else { &argv[..] };
        let owned = || argv.iter().map(|it| it.to_vec());
        match &mut self.queued {
            None if is_named(argv, "MULTI") => self.queued = Some(Vec::new()),
            None if self.drops.count() > 0 && is_write(argv) => {
                return self.drops.take(&owned().collect::<Vec<_>>());
            }
            Some(_) if is_named(argv, "DISCARD") || is_named(argv, "RESET") => self.queued = None,
            Some(_) if is_named(argv, "EXEC") => {
                let writes = self.queued.take().filter(|it| !it.is_empty())?;
                return self.drops.take(&[writes, owned().collect()].concat());
            }
            Some(queued) if is_write(argv) => queued.extend(owned()),
            _ => {}
        }
        None
    }

    /// Forwards requests up to a chosen write, and returns those that it has not sent, which end with that
    /// write. After the client's last request, it never returns.
    async fn forward(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
        node: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<(Vec<u8>, Choice)> {
        let mut end = 0;
        loop {
            match self.decoder.decode(&self.buffer[end..]) {
                Decoded::Command { consumed } => {
                    let choice = self.choose(end);
                    end += consumed;
                    if let Some(choice) = choice {
                        return Ok((self.buffer.drain(..end).collect(), choice));
                    }
                }
                Decoded::NeedMore => {
                    node.write_all(&self.buffer[..end]).await?;
                    self.buffer.drain(..std::mem::take(&mut end));
                    self.buffer.reserve(READ_BYTES);
                    if client.read_buf(&mut self.buffer).await? == 0 {
                        break;
                    }
                }
                Decoded::Error(_) => break, // the node reports it
            }
        }
        copy(&mut (&self.buffer[..]).chain(client), node).await?;
        node.shutdown().await?;
        std::future::pending().await
    }
}

/// Reads up to the reply to [`MARKER`], and returns the bytes before it.
async fn replies_before_marker(
    node: &mut BufReader<impl AsyncRead + Unpin>,
) -> io::Result<Vec<u8>> {
    let mut replies = Vec::new();
    loop {
        let line_start = replies.len();
        if node.read_until(b'\n', &mut replies).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if replies[line_start..].starts_with(MARKER_REPLY) {
            replies.truncate(line_start);
            return Ok(replies);
        }
    }
}

pub(super) async fn relay(
    mut client: TcpStream,
    mut node: TcpStream,
    drops: Arc<ReplyDrops>,
) -> io::Result<()> {
    let ((mut from_client, mut to_client), (from_node, mut to_node)) =
        (client.split(), node.split());
    let mut from_node = BufReader::with_capacity(READ_BYTES, from_node);
    let limits =
        RequestLimits { bulk_bytes_max: u32::MAX as usize, request_bytes_max: u32::MAX as usize };
    let mut requests =
        Requests { decoder: Decoder::new(limits), buffer: Vec::new(), queued: None, drops };
    loop {
        let (mut unsent, Choice(wanted)) = tokio::select! {
            result = requests.forward(&mut from_client, &mut to_node) => result?,
            result = copy_buf(&mut from_node, &mut to_client) => return result.map(drop),
        };
        unsent.extend(MARKER);
        let ((), replies) =
            tokio::try_join!(to_node.write_all(&unsent), replies_before_marker(&mut from_node))?;
        let last_line =
            replies.split_inclusive(|byte| *byte == b'\n').next_back().unwrap_or_default();
        if !REDIRECTIONS.iter().any(|error| last_line.starts_with(error)) {
            return Ok(());
        }
        requests.drops.add(wanted);
        to_client.write_all(&replies).await?;
    }
}
