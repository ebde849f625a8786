//! A server that replies OK to every command. Its cost is a lower bound for the cost of any real
//! server.

use std::fs::File;
use std::io::Read;
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

use crate::Result;
use crate::resp::Connection;

const LISTENER: u64 = u64::MAX;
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
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    let epoll = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&epoll, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    let mut connections: Vec<Option<Connection>> = Vec::new();
    let (mut events, mut buffer) = (Vec::with_capacity(1024), vec![0; 256 << 10]);
    loop {
        events.clear();
        // Group commit: sync only when no more requests are readable.
        let unsynced = log.as_mut().filter(|log| !log.waiting.is_empty());
        let timeout = unsynced.is_some().then(Timespec::default);
        epoll::wait(&epoll, spare_capacity(&mut events), timeout.as_ref())?;
        if let Some(log) = unsynced.filter(|_| events.is_empty()) {
            log.commit(&mut connections)?;
        }
        for event in &events {
            if event.data.u64() == LISTENER {
                let connection = Connection::new(listener.accept()?.0)?;
                let index = EventData::new_u64(connections.len() as u64);
                epoll::add(&epoll, &connection.stream, index, EventFlags::IN)?;
                connections.push(Some(connection));
                continue;
            }
            let index = event.data.u64() as usize;
            let Some(connection) = &mut connections[index] else { continue };
            let Ok(length @ 1..) = connection.stream.read(&mut buffer) else {
                connections[index] = None;
                continue;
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
        }
    }
}
