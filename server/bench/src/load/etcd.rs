//! Sends `etcdserverpb.KV/Put` requests (gRPC over HTTP/2) in a closed loop.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use h2::client::SendRequest;
use prost::Message;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};

use crate::latency::Recorder;
use crate::workload::Rng;
use crate::{Options, Result};

/// The fields of a plain put: <https://etcd.io/docs/v3.4/dev-guide/api_reference_v3/>.
#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

/// The state that all streams share.
struct Puts {
    recorder: Recorder,
    rng: Rng,
    keys: u64,
    digits: usize,
    value: String,
}

impl Puts {
    /// Returns the next request as a gRPC message, or `None` at the end of the run.
    fn next_message(&mut self) -> Option<Bytes> {
        self.recorder.start()?;
        let key = format!("key:{:01$}", self.rng.below(self.keys), self.digits);
        let put = PutRequest { key, value: self.value.clone() }.encode_to_vec();
        let (uncompressed, length) = ([0], (put.len() as u32).to_be_bytes());
        Some([&uncompressed[..], &length, &put].concat().into())
    }
}

/// Runs the load and returns the report.
pub(crate) fn run(options: &Options) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    LocalSet::new().block_on(&runtime, async {
        let mut senders = Vec::new();
        for &port in options.port.iter().cycle().take(options.connections.get()) {
            let stream = TcpStream::connect(("127.0.0.1", port)).await?;
            stream.set_nodelay(true)?;
            let (sender, connection) = h2::client::handshake(stream).await?;
            tokio::task::spawn_local(connection);
            senders.extend(std::iter::repeat_n((sender, port), options.pipeline.get()));
        }
        let (mut rng, keys, digits) = (Rng::new(options.seed), options.keys.get(), options.digits);
        let (value, recorder) = (rng.value(options.bytes), Recorder::new(options));
        let puts = Rc::new(RefCell::new(Puts { recorder, rng, keys, digits, value }));
        let mut streams = JoinSet::new();
        for (sender, port) in senders {
            streams.spawn_local(send_puts(puts.clone(), sender, port));
        }
        while let Some(result) = streams.join_next().await {
            result??;
        }
        Ok(puts.borrow_mut().recorder.report())
    })
}

/// Sends one put at a time until the run ends.
async fn send_puts(
    puts: Rc<RefCell<Puts>>,
    mut sender: SendRequest<Bytes>,
    port: u16,
) -> Result<()> {
    let uri = format!("http://127.0.0.1:{port}/etcdserverpb.KV/Put");
    loop {
        let Some(message) = puts.borrow_mut().next_message() else { return Ok(()) };
        let request = http::Request::post(&uri)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let sent = Instant::now();
        sender = sender.ready().await?;
        let (response, mut stream) = sender.send_request(request, false)?;
        stream.send_data(message, true)?;
        let (head, mut body) = response.await?.into_parts();
        while let Some(chunk) = body.data().await {
            body.flow_control().release_capacity(chunk?.len())?;
        }
        // An error response without a body has its status in the headers.
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        if trailers.get("grpc-status").is_none_or(|status| status != "0") {
            return Err(format!("etcd rejected a put: {trailers:?}").into());
        }
        puts.borrow_mut().recorder.complete(sent.elapsed());
    }
}
