//! `steadfast history purge`: erases the past states of one node, and tells the operator where
//! deleted data may remain.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use steadfast_console::Info;
use steadfast_replication::storage::remove_history;
use steadfast_server::config::address;
use steadfast_server::os::{DirectoryError, FileDisk};
use steadfast_server::resp::Frame;

use crate::client::args::{NodeArgs, password};
use crate::client::{Connection, Endpoint, io_error_message, is_no_password_error};
use crate::offline::past::is_data_directory;
use crate::paths::local_text;
use crate::progress::{Progress, Unit};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const OTHER_COPIES: &str = "Deleted data may remain in the node's RDB file (replace it with SAVE, or \
     delete it), on the other nodes of a cluster and of its other shards (purge each of them), in backups and archives, in \
     feeds, in the text of cached scripts (SCRIPT FLUSH), in the key names of ACL LOG, and in the \
     free blocks of the disk";

/// Flags of `steadfast history purge`.
#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// The running node.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Remove the history from the data directory of a stopped node instead.
    #[arg(long, conflicts_with_all = ["host", "port", "uri"], value_parser = local_text())]
    dir: Option<String>,
    /// How long to wait for the node's snapshot.
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    timeout: u64,
}

/// Purges a node and returns the message for the operator.
pub(super) fn run(args: &PurgeArgs) -> Result<String, Box<dyn Error>> {
    if let Some(dir) = &args.dir {
        return purge_directory(dir);
    }
    let node = address(&args.node.host, args.node.port);
    let timeout = Duration::from_secs(args.timeout.max(1));
    let started = connect(&args.node, timeout).and_then(|mut connection| {
        match call(&mut connection, &["RAFT", "PURGE"])? {
            Frame::Int(ticket) => Ok((connection, ticket)),
            other => Err(format!("unexpected reply {other:?}")),
        }
    });
    let (connection, ticket) = started.map_err(|error| format!("cannot purge {node}: {error}"))?;
    let info = wait(connection, ticket, timeout).map_err(|error| {
        format!("the purge of {node} is incomplete: {error}. Check the node's log, and purge again")
    })?;
    let jobs = match info.text("queue_pending_jobs") {
        "0" => String::new(),
        count => format!(" {count} pending job(s) remain until they are acknowledged."),
    };
    let shard = info.get("shard_name").map(|name| {
        format!(
            " This is a node of shard {name}, so purge the nodes of all shards: a shard's history \
             also has the keys of the slots that have left it."
        )
    });
    let shard = shard.unwrap_or_default();
    let upgrade = match info.text("raft_semantics_level") {
        "1" => {
            " The field names of deleted stream entries remain until you run `steadfast cluster \
             finalize-upgrade` and purge again."
        }
        _ => "",
    };
    Ok(format!(
        "purged {node}: it now has one snapshot of the current data, and the log after it. Its slow \
         log and the recorded ONCE replies were erased.{jobs}{upgrade}{shard} {OTHER_COPIES}."
    ))
}

fn purge_directory(dir: &str) -> Result<String, Box<dyn Error>> {
    if !is_data_directory(Path::new(dir)) {
        return Err(format!("{dir} is not a data directory. Nothing was changed").into());
    }
    let disk = FileDisk::open(dir).map_err(|error| match error {
        DirectoryError::Locked(_) => format!(
            "a node is running on {dir}. Nothing was changed. Use -h and -p instead of --dir"
        ),
        other => other.to_string(),
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let files = runtime.block_on(remove_history(&disk))?;
    Ok(format!(
        "removed {files} history files from {dir}. The node's current snapshots and log still hold \
         deleted data: to erase it, start the node and run this command without --dir. \
         {OTHER_COPIES}."
    ))
}

fn connect(node: &NodeArgs, timeout: Duration) -> Result<Connection, String> {
    let endpoint = Endpoint {
        host: node.host.clone(),
        port: node.port,
        socket: None,
        tls: node.tls.clone(),
        connect_timeout: Some(CONNECT_TIMEOUT),
        reply_timeout: Some(timeout),
        prefers_ipv4: None,
    };
    let connection = Connection::open(&endpoint).map_err(std::io::Error::from);
    let mut connection = connection.map_err(|error| io_error_message(&error))?;
    if let Some(password) = password(node.password.as_ref()) {
        let command = [Some("AUTH"), node.user.as_deref(), Some(&password)];
        match call(&mut connection, &command.into_iter().flatten().collect::<Vec<_>>()) {
            // A password from the environment may be meant for a different server.
            Err(error) if node.password.is_none() && is_no_password_error(error.as_bytes()) => {}
            result => drop(result?),
        }
    }
    Ok(connection)
}

/// Sends a command. An error reply is an error.
fn call(connection: &mut Connection, argv: &[&str]) -> Result<Frame, String> {
    match connection.call(argv).map_err(|error| io_error_message(&error))? {
        Frame::Error(text) => Err(String::from_utf8_lossy(&text).into_owned()),
        reply => Ok(reply),
    }
}

/// Waits until the node reports that the purge with this ticket, or a later one, is complete.
/// Returns the last reply to INFO.
fn wait(mut connection: Connection, ticket: i64, timeout: Duration) -> Result<Info, String> {
    let started = Instant::now();
    let _progress = Progress::start("waiting for the node", Unit::Items("snapshots"), Some(1));
    loop {
        let reply = call(&mut connection, &["INFO"])?;
        let info = Info::parse(&String::from_utf8_lossy(reply.text().unwrap_or_default()));
        if info.text("history_purged_ticket").parse().ok() >= Some(ticket) {
            return Ok(info);
        }
        if info.text("aof_last_write_status") == "err" {
            return Err("its disk is full".to_owned());
        }
        if started.elapsed() > timeout {
            return Err(format!("it has not saved a snapshot within {} s", timeout.as_secs()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
