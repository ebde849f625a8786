//! Connects one HTTP request to a node. Every request gets new connections, so a change to a user,
//! to protected mode or to the node's ports applies to the next request.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use crate::failure::{Failure, Result};
use crate::info::Info;
use crate::key_groups::{Grouping, ScanQuery, ScanResult, Scans};
use crate::ports::{Browser, Connected, Connector, NodeState, Supervisor};
use crate::resp::Connection;
use crate::sessions::{Credentials, Session, Sessions, is_same_secret};
use crate::text::error_code;

/// The most connections that the console has open at once, for all browsers together.
const CONNECTIONS_MAX: usize = 16;
/// How long a request may wait for nodes. The HTTP server closes a connection after five seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// How long one of several local nodes may take to accept a login. A node that hangs must leave
/// time to ask the others.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that all requests share.
pub(crate) struct Console {
    connector: Box<dyn Connector>,
    pub(crate) sessions: Sessions,
    scans: Scans,
    connections: Arc<Semaphore>,
}

impl Console {
    pub(crate) fn new(connector: impl Connector) -> Self {
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self {
            connector: Box::new(connector),
            sessions: Sessions::default(),
            scans: Scans::default(),
            connections,
        }
    }
}

/// A request's access to the nodes, before it has a session.
#[derive(Clone)]
pub(crate) struct NodeAccess {
    pub(crate) console: Arc<Console>,
    pub(crate) browser: Browser,
    deadline: Instant,
    /// The nodes that have exceeded `LOGIN_TIMEOUT` during this request.
    silent: Arc<Mutex<Vec<u64>>>,
}

impl NodeAccess {
    pub(crate) fn new(console: Arc<Console>, browser: Browser) -> Self {
        Self {
            console,
            browser,
            deadline: Instant::now() + REQUEST_TIMEOUT,
            silent: Arc::default(),
        }
    }

    /// Notes whether the browser has presented the console's token.
    pub(crate) fn with_token(mut self, token: &str) -> Self {
        let expected = self.console.connector.token();
        self.browser.has_token = expected.is_some_and(|it| is_same_secret(it, token.trim()));
        self
    }

    fn silent(&self) -> MutexGuard<'_, Vec<u64>> {
        self.silent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn supervisor(&self) -> Option<&dyn Supervisor> {
        self.console.connector.supervisor()
    }

    /// Returns the name of the shard that the console shows, or `None` without shards.
    pub(crate) fn shard(&self) -> Option<&str> {
        self.console.connector.shard()
    }

    /// Returns the nodes to which a connection may succeed, as [`Connector::connect`] names them.
    pub(crate) fn targets(&self) -> Vec<Option<u64>> {
        let Some(supervisor) = self.supervisor() else { return vec![None] };
        let nodes = supervisor.nodes().into_iter();
        nodes.filter(|(_, state)| *state == NodeState::Running).map(|(id, _)| Some(id)).collect()
    }

    /// Checks that a node admits this browser with these credentials.
    pub(crate) async fn check_login(&self, credentials: Option<&Credentials>) -> Result<()> {
        let mut result = Err(no_node());
        for target in self.targets() {
            result = self.connect(target, credentials).await.map(drop);
            if matches!(result, Ok(()) | Err(Failure::Credentials)) {
                break;
            }
        }
        result
    }

    async fn connect(
        &self,
        target: Option<u64>,
        login: Option<&Credentials>,
    ) -> Result<NodeConnection> {
        let Some(id) = target else { return self.log_in(target, login).await };
        if self.silent().contains(&id) {
            return Err(Failure::Timeout);
        }
        timeout(LOGIN_TIMEOUT, self.log_in(target, login)).await.unwrap_or_else(|_| {
            self.silent().push(id);
            Err(Failure::Timeout)
        })
    }

    async fn log_in(
        &self,
        target: Option<u64>,
        login: Option<&Credentials>,
    ) -> Result<NodeConnection> {
        let permit = Arc::clone(&self.console.connections).try_acquire_owned().map_err(|_| {
            Failure::Unreachable("The console is serving too many requests. Try again.".to_owned())
        })?;
        let user = login.map_or("default", |login| &login.user).to_owned();
        let connecting = self.console.connector.connect(target, self.browser, user);
        let Connected { stream, may_write } =
            timeout_at(self.deadline, connecting).await.map_err(|_| Failure::Timeout)??;
        let mut connection = Connection::new(stream, self.deadline);
        // If AUTH fails, the connection may still act as `default`, so it must not be used.
        if let Some(Credentials { user, password }) = login {
            let reply = connection.call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await;
            reply.map_err(classify_login_failure)?;
        }
        let mut reply = connection.call(&[b"CLIENT", b"SETNAME", b"steadfast-console"]).await;
        // The error for a renamed command does not tell whether the node requires a password.
        if reply.as_ref().is_err_and(Failure::is_unknown_command) {
            reply = connection.call(&[b"PING"]).await;
        }
        match reply.map_err(classify_login_failure) {
            // The user may lack this command, which is not needed.
            Ok(_) | Err(Failure::Reply(_)) => {
                let is_shard = self.shard().is_some();
                Ok(NodeConnection { connection, may_write, is_shard, _permit: permit })
            }
            Err(failure) => Err(failure),
        }
    }
}

fn classify_login_failure(failure: Failure) -> Failure {
    const AUTH_RENAMED: &str = "ERR unknown command 'AUTH'";
    match failure {
        _ if matches!(failure.code(), Some("NOAUTH" | "WRONGPASS")) => Failure::Credentials,
        Failure::Reply(text) if error_code(&text) == "DENIED" => Failure::Refused(text),
        Failure::Reply(text) if text.starts_with("ERR max number") => Failure::Unreachable(text),
        // The rest of this error repeats the password.
        Failure::Reply(text) if text.starts_with(AUTH_RENAMED) => {
            Failure::Reply(AUTH_RENAMED.to_owned())
        }
        other => other,
    }
}

/// The failure when the supervisor has no running node.
pub(crate) fn no_node() -> Failure {
    Failure::Unreachable(
        "No node is running. Type `restart 1` in the terminal of `steadfast dev`.".to_owned(),
    )
}

/// A connection that is logged in as the session's user.
pub(crate) struct NodeConnection {
    connection: Connection,
    may_write: bool,
    /// Whether the node is part of a shard.
    pub(crate) is_shard: bool,
    _permit: OwnedSemaphorePermit,
}

impl Deref for NodeConnection {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl DerefMut for NodeConnection {
    fn deref_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }
}

impl NodeConnection {
    /// Returns false if the console is read-only for this user.
    pub(crate) const fn may_write(&self) -> bool {
        self.may_write
    }

    /// Fails if the console is read-only for this user.
    pub(crate) const fn check_may_write(&self) -> Result<()> {
        if self.may_write { Ok(()) } else { Err(Failure::ReadOnly) }
    }

    /// Returns whether the user may run a command. That is assumed if `INSPECT` is renamed or disabled.
    pub(crate) async fn allows(&mut self, command: &[&[u8]]) -> Result<bool> {
        match self.call(&[&[&b"INSPECT"[..], b"ALLOWED"], command].concat()).await {
            Err(failure) if failure.is_unknown_command() => Ok(true),
            reply => Ok(reply?.number() == Some(1)),
        }
    }

    /// Keeps the following reads from protecting their keys against eviction.
    pub(crate) async fn avoid_touching_keys(&mut self) {
        // The user may lack this command, and pages work without it.
        let _ = self.call(&[b"CLIENT", b"NO-TOUCH", b"ON"]).await;
    }

    pub(crate) async fn info(&mut self) -> Result<Info> {
        Ok(Info::parse(&self.call(&[b"INFO"]).await?.text()))
    }
}

/// A connection for a page that shows data, with the status of its node.
pub(crate) struct DataConnection {
    pub(crate) node: NodeConnection,
    /// Fails if the user may not run `INFO`.
    pub(crate) info: Result<Info>,
    /// Whether the connection reads the node's own copy, because there is no leader.
    pub(crate) is_stale: bool,
}

/// A request with a valid session.
#[derive(Clone)]
pub(crate) struct PageRequest {
    pub(crate) access: NodeAccess,
    pub(crate) session: Arc<Session>,
    /// The page to return to after a login.
    pub(crate) page: String,
}

impl PageRequest {
    pub(crate) async fn connect(&self, target: Option<u64>) -> Result<NodeConnection> {
        self.access.connect(target, self.session.credentials.as_ref()).await
    }

    /// Counts the keys of the database `db`, which `node` has selected.
    pub(crate) async fn scan(
        &self,
        node: &mut NodeConnection,
        db: u16,
        grouping: Grouping,
    ) -> Result<ScanResult> {
        let query = ScanQuery { session: self.session.id.clone(), db, grouping };
        self.access.console.scans.run(node, query).await
    }

    /// Connects to the node `preferred` if it is running, or else to the first node that has loaded
    /// its data, and selects the database `db`.
    pub(crate) async fn open(&self, preferred: Option<u64>, db: u16) -> Result<DataConnection> {
        let mut targets = self.access.targets();
        targets.sort_by_key(|target| *target != preferred);
        let mut result = Err(no_node());
        for target in targets {
            result = self.open_at(target, db).await;
            let is_loading =
                |it: &DataConnection| it.info.as_ref().is_ok_and(|it| it.number("loading") > 0);
            if result.as_ref().is_ok_and(|reader| !is_loading(reader)) {
                break;
            }
        }
        result
    }

    async fn open_at(&self, target: Option<u64>, db: u16) -> Result<DataConnection> {
        let mut node = self.connect(target).await?;
        let info = node.info().await;
        let has_no_leader = info.as_ref().is_ok_and(|info| info.number("raft_leader_id") == 0);
        let is_stale =
            has_no_leader && node.call(&[b"CLIENT", b"CONSISTENCY", b"STALE"]).await.is_ok();
        if db != 0 {
            node.call(&[b"SELECT", db.to_string().as_bytes()]).await?;
        }
        Ok(DataConnection { node, info, is_stale })
    }
}
