//! Runs the same test against a Steadfast node and against a real Redis, which shows that the
//! expected replies are those of Redis.

use std::process::{Child, Command, Stdio};

use crate::handshake::show;
use crate::harness::{Client, Node, TempDir, free_port, wait_for};

/// The kind of server that a test runs against.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Server {
    Node,
    /// The Redis 7.4 executable that `STEADFAST_REDIS` names.
    Redis,
}

impl Server {
    /// Starts the server and calls `test` with a function that opens a connection to it. An empty
    /// `password` disables authentication.
    pub(crate) fn run<T>(self, password: &str, test: impl Fn(&dyn Fn() -> Client) -> T) -> T {
        let dir = TempDir::new();
        let test_at = |port| {
            wait_for("the server replies to PING", || {
                let mut client = Client::connect(port).ok()?;
                if !password.is_empty() {
                    client.call(&["AUTH", password]).ok()?; // NOAUTH would hide LOADING
                }
                (show(&client.call(&["PING"]).ok()?) == "+PONG").then_some(())
            });
            test(&|| Client::connect(port).expect("the server is listening"))
        };
        match self {
            Self::Node => {
                let node = Node::start(dir.path(), &["--requirepass", password]);
                test_at(node.port)
            }
            Self::Redis => {
                let redis = Redis::start("STEADFAST_REDIS", &dir, &["--requirepass", password]);
                test_at(redis.port)
            }
        }
    }
}

/// A Redis process that is killed on drop.
pub(crate) struct Redis {
    child: Child,
    pub(crate) port: u16,
}

impl Redis {
    /// Starts the server that the environment variable `variable` names, in `dir`.
    pub(crate) fn start(variable: &str, dir: &TempDir, flags: &[&str]) -> Self {
        let path = std::env::var_os(variable).unwrap_or_else(|| {
            panic!("{variable} is not set; run this test with .ci/test, which installs the server")
        });
        let port = free_port();
        let child = Command::new(path)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
            .args(flags)
            .current_dir(dir.path())
            .stdout(Stdio::null())
            .spawn();
        Self { child: child.expect("the variable names an executable"), port }
    }

    /// Waits until the server has loaded its data, and returns a client.
    pub(crate) fn client(&self) -> Client {
        wait_for("the server replies to PING", || {
            let mut client = Client::connect(self.port).ok()?;
            (show(&client.call(&["PING"]).ok()?) == "+PONG").then_some(client)
        })
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Defines two tests for each listed `fn(Server)`: `NAME::node`, and the ignored `NAME::redis`.
macro_rules! test_on_node_and_redis {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            #[test]
            fn node() {
                super::$name($crate::reference::Server::Node);
            }

            #[test]
            #[ignore = "needs a real Redis"]
            fn redis() {
                super::$name($crate::reference::Server::Redis);
            }
        }
    )+};
}
pub(crate) use test_on_node_and_redis;
