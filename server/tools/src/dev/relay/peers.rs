//! Relays a connection between two nodes, unless one of them is cut off.

use std::collections::BTreeSet;
use std::io;

use prost::Message;
use steadfast_replication::transport::auth::{self, Challenge};
use steadfast_replication::transport::frame;
use tokio::io::{copy, copy_bidirectional, sink};
use tokio::net::TcpStream;
use tokio::sync::watch;

pub(super) async fn relay(
    mut dialer: TcpStream,
    mut listener: TcpStream,
    mut cut_off: watch::Receiver<BTreeSet<u64>>,
) -> io::Result<()> {
    let first = frame::read(&mut dialer, frame::HANDSHAKE_BYTES_MAX, auth::TIMEOUT).await?;
    let Challenge { from, to, .. } = Challenge::decode(&first[..]).map_err(io::Error::other)?;
    let is_cut = |all: &BTreeSet<u64>| all.contains(&from) || all.contains(&to);
    let forward = async {
        frame::write(&mut listener, &first, auth::TIMEOUT).await?;
        copy_bidirectional(&mut dialer, &mut listener).await.map(drop)
    };
    tokio::select! {
        biased;
        () = async { drop(cut_off.wait_for(is_cut).await) } => {}
        result = forward => return result,
    }
    // As in a broken network, nothing arrives, and no one is told. The nodes dial again afterwards.
    let mut lost = sink();
    tokio::select! {
        () = async { drop(cut_off.wait_for(|all| !is_cut(all)).await) } => Ok(()),
        result = copy(&mut dialer, &mut lost) => result.map(drop),
    }
}
