//! Sends Redis commands in a closed or open loop. Uses mio directly so that the load generator is
//! not the bottleneck.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use mio::{Events, Interest, Poll, Registry, Token};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::latency::Recorder;
use crate::resp::Connection;
use crate::workload::Workload;
use crate::{Options, Result};

/// A unit that is waiting for replies.
struct Pending {
    /// The start time for measuring latency: when the unit was sent (closed loop) or was due (open
    /// loop).
    since: Instant,
    replies_left: u64,
}

struct Client {
    connection: Connection,
    pending: VecDeque<Pending>,
}

impl Client {
    fn enqueue(
        &mut self,
        workload: &mut Workload<'_>,
        sequence: u64,
        due: Option<Instant>,
    ) -> Result<()> {
        let replies_left = workload.write_unit(sequence, &mut self.connection.unsent)?;
        self.pending.push_back(Pending { since: due.unwrap_or_else(Instant::now), replies_left });
        Ok(())
    }

    /// Reads the available replies and records each completed unit.
    fn receive(&mut self, buffer: &mut [u8], recorder: &mut Recorder) -> Result<()> {
        loop {
            let length = match self.connection.stream.read(buffer) {
                Ok(0) => return Err("the server closed a connection".into()),
                Ok(length) => length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            let replies = self.connection.count_messages(&buffer[..length])?;
            let now = Instant::now();
            for _ in 0..replies {
                let unit = self.pending.front_mut().ok_or("received an unexpected reply")?;
                unit.replies_left -= 1;
                if unit.replies_left == 0 {
                    recorder.complete(now - unit.since);
                    self.pending.pop_front();
                }
            }
            if self.pending.is_empty() {
                return Ok(()); // avoids a read that would return no data
            }
        }
    }
}

fn connect(options: &Options, registry: &Registry) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for port in options.port.iter().cycle().take(options.connections.get()) {
        let stream = TcpStream::connect(("127.0.0.1", *port))?;
        stream.set_nonblocking(true)?;
        let mut connection = Connection::new(mio::net::TcpStream::from_std(stream))?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        registry.register(&mut connection.stream, Token(clients.len()), interest)?;
        clients.push(Client { connection, pending: VecDeque::new() });
    }
    Ok(clients)
}

/// Runs the load and returns the report.
pub(crate) fn run(options: &Options) -> Result<String> {
    let mut workload = Workload::new(options)?;
    let mut poller = Poll::new()?;
    let mut clients = connect(options, poller.registry())?;
    let (mut events, mut buffer) = (Events::with_capacity(1024), vec![0; 256 << 10]);
    let mut recorder = Recorder::new(options);
    let next_due = |recorder: &Recorder| recorder.next_due(options.rate?.get());
    while !recorder.is_finished() {
        // Open loop: send every unit that is due, round-robin over the connections.
        let now = Instant::now();
        while let Some(due) = next_due(&recorder).filter(|due| *due <= now) {
            let sequence = recorder.start().expect("a unit is due");
            let client = &mut clients[sequence as usize % options.connections];
            client.enqueue(&mut workload, sequence, Some(due))?;
            client.connection.flush()?;
        }
        if let Some(due) = next_due(&recorder) {
            // Wait with ppoll, because epoll_wait rounds its timeout up to a millisecond, which
            // would delay the next unit.
            let timeout = Timespec::try_from(due.saturating_duration_since(Instant::now()))?;
            if poll(&mut [PollFd::new(poller.registry(), PollFlags::IN)], Some(&timeout))? == 0 {
                continue;
            }
        }
        poller.poll(&mut events, next_due(&recorder).map(|_| Duration::ZERO))?;
        for event in &events {
            let client = &mut clients[event.token().0];
            client.receive(&mut buffer, &mut recorder)?;
            // Closed loop: an idle connection sends its next batch. A new connection reports
            // "writable", which triggers its first batch.
            if options.rate.is_none() && client.pending.is_empty() {
                for sequence in (0..options.pipeline.get()).map_while(|_| recorder.start()) {
                    client.enqueue(&mut workload, sequence, None)?;
                }
            }
            client.connection.flush()?;
        }
    }
    Ok(recorder.report())
}
