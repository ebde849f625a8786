//! Connection storms. Many clients connect to one node at the same time, and most of them
//! misbehave: they disconnect immediately, stop in the middle of a command, or never read their
//! replies. A few of them request very large replies.
//!
//! The regular clients verify that service is not degraded for long. Every complete reply to a
//! storm client must be valid, and if there are no other faults, every request must be answered.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use crate::base::Violation;
use crate::base::rng::SimRng;
use crate::client::{MALFORMED, read_reply};
use crate::history::value::{Value, argv, encode_command};
use crate::plan::GREEDY_CLIENTS;
use crate::ports::net::ClientStream;

/// A client counts as unserved if it still has no reply this long after the storm.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of commands sent by a client that never reads. Their replies overflow a small output
/// buffer.
const UNREAD_COMMANDS: usize = 50;
/// The number of commands sent by a greedy client. Their replies exceed the memory checker's limit
/// if a node buffers all of them (injected bug `output-unbounded`). The node runs every one of
/// these commands, so a larger number would slow down the simulator.
const GREEDY_COMMANDS: usize = 200;
/// The incomplete command that some clients send.
const PARTIAL_COMMAND: &[u8] = b"*2\r\n$3\r\nGET\r\n$100\r\nregist";

/// A burst of connections to one node.
#[derive(Debug, Clone, Copy)]
pub struct Storm {
    /// The target node.
    pub node: u64,
    /// The number of clients that connect.
    pub clients: u64,
    /// The maximum time for which a client stays connected.
    pub duration: Duration,
    /// The fault's number, which selects the random streams.
    pub number: u32,
    /// Whether every request must be answered, which is the case if the cluster has formed and
    /// there are no other faults.
    pub strict: bool,
}

impl Storm {
    /// Runs one client of the storm. Returns its reply, an error if it failed to connect or got no
    /// reply, or `None` if it did not wait for a reply.
    pub(super) async fn run_client(
        self,
        client_index: u64,
        mut rng: SimRng,
    ) -> Option<io::Result<Value>> {
        let Self { node, duration, .. } = self;
        let connect = ClientStream::connect(node);
        let mut stream = match timeout(duration + REPLY_TIMEOUT, connect).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Some(Err(error)),
            Err(_) => return Some(Err(io::ErrorKind::TimedOut.into())),
        };
        let connected_for = Duration::from_millis(rng.between(1, duration.as_millis() as u64));
        let mut bytes = Vec::new();
        match rng.below(5) {
            _ if client_index < GREEDY_CLIENTS => {
                // Each reply is about 200 kB and is produced locally.
                let command = argv([b"COMMAND", b"DOCS"]);
                (0..GREEDY_COMMANDS).for_each(|_| encode_command(&mut bytes, &command));
            }
            0 => return None, // disconnect immediately
            1 => bytes.extend_from_slice(PARTIAL_COMMAND),
            2 => {
                let command = argv([b"GET", b"nobody's"]);
                (0..UNREAD_COMMANDS).for_each(|_| encode_command(&mut bytes, &command));
            }
            _ => {
                encode_command(&mut bytes, &argv([b"PING"]));
                let exchange = async {
                    stream.write_all(&bytes).await?;
                    read_reply(&mut stream, &mut Vec::new(), false).await
                };
                let reply = timeout(connected_for + REPLY_TIMEOUT, exchange).await;
                return Some(reply.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())));
            }
        }
        // This client ignores whether the write succeeds.
        let _ = stream.write_all(&bytes).await;
        sleep(connected_for).await;
        None
    }

    pub(super) fn check_reply(self, reply: &io::Result<Value>) -> Option<Violation> {
        let Self { node, number, .. } = self;
        let subject = format!("a client of storm {number} on n{node}");
        match reply {
            Ok(Value::Simple(text)) if text == "PONG" => None,
            // With other faults an error is allowed, because the node may be starting.
            Ok(Value::Error(text)) if !self.strict && text != MALFORMED => None,
            Ok(Value::Error(text)) if text.starts_with("BUSY ") => None, // a script is not a fault
            Ok(other) => {
                let text = format!("{subject} received the unexpected reply {}", other.readable());
                Some(Violation::new("protocol", text))
            }
            Err(error) if self.strict => Some(Violation::new(
                "availability",
                format!("{subject} received no reply: {error}"),
            )),
            Err(_) => None,
        }
    }
}
