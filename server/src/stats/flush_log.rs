//! Writes a line to this node's log for each flush, with rate limiting.
//!
//! Each database has its own limit, so that an application which flushes its cache all the time
//! cannot hide the flush of another database.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::acl::DEFAULT;
use steadfast_core::entry::{INTERNAL_CLIENT, Request, SHARD_CLIENT};

use super::line_window::LineWindow;

/// The maximum number of lines per [`WINDOW`] for each database.
const LINES_PER_WINDOW_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_hours(1);
/// A line names at most this many databases.
const SHOWN_DATABASES_MAX: usize = 16;

/// A request that has removed keys with a flush.
pub(crate) struct Flush<'a> {
    /// The index of the entry.
    pub(crate) index: u64,
    /// The gateway of the request.
    pub(crate) node: u64,
    pub(crate) request: &'a Request<'a>,
    /// The client's address, which only its own node knows.
    pub(crate) address: Option<String>,
    pub(crate) keys: u64,
    /// The databases that have lost keys.
    pub(crate) databases: Vec<usize>,
    /// Whether the entry has run FLUSHALL, which is undone without `--db`.
    pub(crate) is_flushall: bool,
    pub(crate) has_history: bool,
}

impl Flush<'_> {
    fn author(&self) -> String {
        let Self { node, request, address, .. } = self;
        let user = request.principal.map_or(DEFAULT, |it| it.user).escape_ascii();
        let name = request.client_name().map_or_default(|it| format!(" \"{}\"", it.escape_ascii()));
        let address = address.as_ref().map_or_default(|it| format!(" at {it}"));
        match request.client {
            INTERNAL_CLIENT => format!("node {node}"),
            SHARD_CLIENT => format!("user {user} (through another shard)"),
            client => format!("user {user} (node {node}, client {client}{name}{address})"),
        }
    }

    fn line(&self) -> String {
        let Self { index, keys, databases, .. } = self;
        let plural = |is_one| if is_one { "" } else { "s" };
        let shown = databases.iter().take(SHOWN_DATABASES_MAX).map(usize::to_string);
        let more = (databases.len() > SHOWN_DATABASES_MAX).then(|| "...".to_owned());
        let undo = match databases[..] {
            _ if !self.has_history => "This node keeps no history to undo that from".to_owned(),
            [db] if !self.is_flushall => {
                format!("To undo that, run `steadfast undo --flush {index} --db {db}`")
            }
            _ => format!("To undo that, run `steadfast undo --flush {index}`"),
        };
        format!(
            "{} flushed {keys} key{} from database{} {} in entry {index}. {undo}",
            self.author(),
            plural(*keys == 1),
            plural(databases.len() == 1),
            shown.chain(more).collect::<Vec<_>>().join(", ")
        )
    }
}

/// Limits the rate at which flushes are logged.
#[derive(Debug, Default)]
pub(crate) struct FlushLog {
    windows: BTreeMap<usize, LineWindow>,
}

impl FlushLog {
    /// Logs a flush, unless all of its databases have reached their limit.
    pub(crate) fn write(&mut self, flush: &Flush<'_>, now: Duration) {
        match self.count(&flush.databases, now) {
            ..LINES_PER_WINDOW_MAX => tracing::info!("{}", flush.line()),
            LINES_PER_WINDOW_MAX => tracing::info!(
                "{}. Further flushes of the same databases are not logged for up to an hour",
                flush.line()
            ),
            _ => {}
        }
    }

    /// Counts a flush, and returns its lowest number in the windows of its databases.
    fn count(&mut self, databases: &[usize], now: Duration) -> u32 {
        let count = |db: &usize| self.windows.entry(*db).or_default().count(now, WINDOW);
        databases.iter().map(count).min().unwrap_or(u32::MAX)
    }
}
