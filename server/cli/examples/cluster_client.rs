//! The activity `write` of `server/tests/end_to_end/apps/shards.py`, on the cluster client of redis-rs
//! with default settings. It takes the same arguments, and appends the same lines to `JOURNAL`.

use std::fs::File;
use std::io::Write;
use std::time::Duration;
use std::{env, thread};

use redis::cluster::{ClusterClient, ClusterConnection};
use redis::{Cmd, cmd};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

/// Longer than a test, so that no lock may expire.
const LOCK_TTL_MS: u64 = 3_600_000;
const INTERVAL: Duration = Duration::from_millis(200);

struct Writer<'a> {
    client: &'a ClusterClient,
    connection: ClusterConnection,
    journal: &'a File,
    name: &'a str,
    tag: &'a str,
}

impl Writer<'_> {
    fn record(&mut self, mut event: Value) {
        for (field, text) in [("client", self.name), ("tag", self.tag), ("activity", "write")] {
            event[field] = text.into();
        }
        self.journal.write_all(format!("{event}\n").as_bytes()).expect("append to the journal");
    }

    /// Repeats an idempotent command until it succeeds. Returns its reply, if that is an integer.
    fn retry(&mut self, command: &Cmd) -> Option<i64> {
        loop {
            match command.query(&mut self.connection) {
                Ok(redis::Value::Int(number)) => return Some(number),
                // FENCED means that an earlier attempt has released the lock.
                Err(error) if error.code() != Some("FENCED") => {
                    self.record(json!({ "error": error.to_string() }));
                    thread::sleep(INTERVAL);
                    // A synchronous connection reads the slots again only after a reply such as MOVED.
                    if error.is_io_error()
                        && let Ok(connection) = self.client.get_connection()
                    {
                        self.connection = connection;
                    }
                }
                _ => return None,
            }
        }
    }

    /// Tries to take the lock, writes, and releases the lock.
    fn write(&mut self, number: u64) {
        let [lock, writes] = ["lock", "writes"].map(|key| format!("{{{}}}:{key}", self.tag));
        let member = format!("{}:write:{number}", self.name);
        self.retry(cmd("SET").arg((&lock, self.name, "NX", "PX", LOCK_TTL_MS)));
        let token = self.retry(cmd("FENCE").arg((&lock, self.name)));
        let start = monotonic_seconds();
        self.retry(cmd("SADD").arg((&writes, &member)));
        let held = [start, monotonic_seconds()];
        if let Some(token) = token {
            self.retry(cmd("FENCED").arg((&lock, token, "DEL", &lock)));
        }
        self.record(json!({ "members": [member], "token": token, "held": held }));
        thread::sleep(INTERVAL);
    }
}

/// Reads the clock that the other applications use.
fn monotonic_seconds() -> f64 {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).expect("it is positive").as_secs_f64()
}

fn main() {
    let arguments: Vec<String> = env::args().collect();
    let [_, name, ports, tags, ..] = &arguments[..] else {
        panic!("expected NAME PORT,... TAG,...")
    };
    let path = env::var("JOURNAL").expect("JOURNAL names a file");
    let journal = &File::options().append(true).open(path).expect("open the journal");
    let urls = ports.split(',').map(|port| format!("redis://127.0.0.1:{port}"));
    let client = &ClusterClient::new(urls).expect("the ports are valid");
    thread::scope(|scope| {
        for tag in tags.split(',') {
            let connection = client.get_connection().expect("connect to the cluster");
            let mut writer = Writer { client, connection, journal, name, tag };
            scope.spawn(move || (0..u64::MAX).for_each(|number| writer.write(number)));
        }
    });
}
