//! Serves the import of Redis files, which runs before a node serves its clients.

use std::error::Error;
use std::rc::Rc;

use tokio::io::DuplexStream;
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::SharedEventLoop;
use super::connection::serve_client;

/// An import that runs before a node serves clients.
pub struct InitialImport {
    /// The node's end of the import's connection.
    pub stream: DuplexStream,
    /// Resolves when the import has failed, or with the numbers of loaded and of expired keys.
    pub done: oneshot::Receiver<Result<(u64, u64), Box<dyn Error + Send + Sync>>>,
}

impl InitialImport {
    /// Serves the import's connection. From this call until the import ends, no other client is
    /// served.
    pub(crate) fn serve(self, event_loop: SharedEventLoop) -> impl Future<Output = ()> {
        let client = event_loop.borrow_mut().begin_import();
        async move {
            drop(spawn_local(serve_client(Rc::clone(&event_loop), self.stream, client)));
            let result = self
                .done
                .await
                .unwrap_or_else(|_| Err("the import thread ended unexpectedly".into()));
            let mut event_loop = event_loop.borrow_mut();
            match result {
                Ok((keys, expired_keys)) => event_loop.end_import(keys, expired_keys),
                Err(error) => event_loop.fail_import(error),
            }
        }
    }
}
