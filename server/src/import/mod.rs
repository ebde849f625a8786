//! Loads Redis data into a node. This happens when a node first starts in a directory with Redis
//! files, and for `steadfast import` and `steadfast restore`. Data is written through a client
//! connection, and the Redis files are never modified.
//!
//! `files` reads a file once to make a `plan`, which is checked against the `status` of the node. A
//! thread then reads the source and sends steps through a `feed`. The `copier` turns them into
//! commands for the `target`, whose `account` counts what happens to each key in a `report`. `past`
//! selects the keys of an undo by the `later_writes`, and `shard` those of one shard. `stale_keys` deletes
//! what a restore lacks. The node's side is `core/src/state/load`.

mod account;
pub mod copier;
mod error;
mod eviction;
mod expiry;
pub mod feed;
pub mod files;
mod keys;
pub mod later_writes;
pub mod metadata;
pub mod past;
pub mod plan;
pub mod report;
pub mod shard;
pub mod stale_keys;
pub mod status;
mod target;

use std::error::Error;
use std::rc::Rc;

use tokio::io::DuplexStream;
use tokio::sync::oneshot;
use tokio::task::spawn_local;

pub use error::ImportError;

use report::ImportStats;

use crate::event_loop::SharedEventLoop;
use crate::event_loop::connection::serve_client;

/// An import that runs before a node serves clients.
pub struct InitialImport {
    /// The node's end of the import's connection.
    pub(crate) stream: DuplexStream,
    /// Resolves when the import has completed or failed.
    pub(crate) done: oneshot::Receiver<Result<ImportStats, Box<dyn Error + Send + Sync>>>,
}

impl InitialImport {
    /// Serves the import's connection. From this call until the import ends, no other client is
    /// served.
    pub(crate) fn serve(self, event_loop: SharedEventLoop) -> impl Future<Output = ()> {
        let client = event_loop.borrow_mut().begin_import();
        async move {
            drop(spawn_local(serve_client(Rc::clone(&event_loop), self.stream, client)));
            let result = self.done.await.unwrap_or_else(|_| Err(ImportError::ThreadEnded.into()));
            let mut event_loop = event_loop.borrow_mut();
            match result {
                Ok(ImportStats { keys, expired_keys, .. }) => {
                    event_loop.end_import(keys, expired_keys);
                }
                Err(error) => event_loop.fail_import(error),
            }
        }
    }
}
