//! A server that replies OK to every command. Its cost is a lower bound for the cost of any real
//! server.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token};

use crate::Result;
use crate::resp::Connection;

const LISTENER: Token = Token(usize::MAX);
const LOG_BYTES: u64 = 16 << 20;

/// The cheapest possible durable log. It is a preallocated circular file, so a sync writes no
/// metadata.
struct Log {
    file: File,
    offset: u64,
    unwritten: Vec<u8>,
    /// Indexes of the connections whose replies are held until the next sync.
    waiting: Vec<usize>,
}

impl Log {
    fn create(path: &Path) -> Result<Self> {
        let mut file = File::create(path)?;
        std::io::copy(&mut std::io::repeat(0).take(LOG_BYTES), &mut file)?;
        file.sync_all()?;
        Ok(Self { file, offset: 0, unwritten: Vec::new(), waiting: Vec::new() })
    }

    /// Syncs the buffered requests and sends their replies.
    fn commit(&mut self, connections: &mut [Option<Connection>]) -> Result<()> {
        self.file.write_all_at(&self.unwritten, self.offset)?;
        self.file.sync_data()?;
        self.offset = (self.offset + self.unwritten.len() as u64) % LOG_BYTES;
        self.unwritten.clear();
        for index in self.waiting.drain(..) {
            connections[index].as_mut().map_or(Ok(()), Connection::flush)?;
        }
        Ok(())
    }
}

/// Serves until the process is killed. With a log, requests are synced before their replies are
/// sent.
pub(crate) fn serve(port: u16, log: Option<&Path>) -> Result<()> {
    let mut log = log.map(Log::create).transpose()?;
    let mut listener = TcpListener::bind(([127, 0, 0, 1], port).into())?;
    let mut poller = Poll::new()?;
    poller.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let mut connections: Vec<Option<Connection>> = Vec::new();
    let (mut events, mut buffer) = (Events::with_capacity(1024), vec![0; 256 << 10]);
    loop {
        // Group commit: sync only when no more requests are readable.
        let unsynced = log.as_mut().filter(|log| !log.waiting.is_empty());
        poller.poll(&mut events, unsynced.is_some().then_some(Duration::ZERO))?;
        if let Some(log) = unsynced.filter(|_| events.is_empty()) {
            log.commit(&mut connections)?;
        }
        for event in &events {
            if event.token() == LISTENER {
                accept_all(&listener, &poller, &mut connections)?;
                continue;
            }
            let Token(index) = event.token();
            while let Some(connection) = &mut connections[index] {
                let length = match connection.stream.read(&mut buffer) {
                    Ok(length @ 1..) => length,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    _ => {
                        connections[index] = None;
                        break;
                    }
                };
                for _ in 0..connection.count_messages(&buffer[..length])? {
                    connection.unsent.extend(b"+OK\r\n");
                }
                if let Some(log) = &mut log {
                    log.unwritten.extend(&buffer[..length]);
                    log.waiting.push(index);
                } else {
                    connection.flush()?;
                }
                if length < buffer.len() && !event.is_read_closed() {
                    break; // avoids a read that would return no data
                }
            }
        }
    }
}

fn accept_all(
    listener: &TcpListener,
    poller: &Poll,
    connections: &mut Vec<Option<Connection>>,
) -> Result<()> {
    loop {
        let mut stream = match listener.accept() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            accepted => accepted?.0,
        };
        poller.registry().register(&mut stream, Token(connections.len()), Interest::READABLE)?;
        connections.push(Some(Connection::new(stream)?));
    }
}
