//! The results of a search, and their replies.

use alloc::vec;
use alloc::vec::Vec;

use crate::base::reply::Reply;
use crate::commands::options::definition::fields;
use crate::search::parts::Coverage;
use crate::search::rows::ResultRows;

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy, Debug)]
pub struct CursorOptions {
    /// The number of rows in one reply.
    pub count: usize,
    /// How long an unused cursor is kept, in milliseconds.
    pub idle_ms: u64,
}

/// The shape of a reply.
#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    Rows,
    Cursor(CursorOptions),
    Hybrid,
}

/// The results of FT.SEARCH, FT.AGGREGATE or FT.HYBRID. They do not borrow from the state.
#[derive(Debug)]
pub struct SearchResults {
    /// The number of results, including those that `LIMIT` has left out.
    total: usize,
    rows: ResultRows,
    format: Format,
    /// A reply that has no rows: the part of one shard, or the merged FT.INFO.
    plain: Option<Reply<'static>>,
}

impl SearchResults {
    pub(super) const fn new(total: usize, rows: ResultRows, format: Format) -> Self {
        Self { total, rows, format, plain: None }
    }

    pub(super) fn from_reply(reply: Reply<'static>) -> Self {
        Self { plain: Some(reply), ..Self::new(0, ResultRows::default(), Format::Rows) }
    }

    /// Wraps the bytes of `PartWriter::finish`.
    pub(super) fn from_part(part: Vec<u8>) -> Self {
        Self::from_reply(Reply::bulk_owned(part))
    }

    /// Completes the part of one shard.
    pub(super) fn set_coverage(&mut self, coverage: &Coverage) {
        if let Some(Reply::Bulk(part)) = &mut self.plain {
            coverage.append_to(part.to_mut());
        }
    }

    /// Returns the options of `WITHCURSOR`, if the command had it.
    pub const fn cursor(&self) -> Option<CursorOptions> {
        if let Format::Cursor(options) = self.format { Some(options) } else { None }
    }

    /// Returns whether a cursor stays open after a page of `count` rows. As in RediSearch, a full
    /// page is never the last one.
    pub fn continues_after(&self, count: usize) -> bool {
        count <= self.rows.len()
    }

    /// Estimates the memory of the first `count` rows, in bytes.
    pub fn stored_bytes(&self, count: usize) -> usize {
        self.rows.stored_bytes(count)
    }

    /// Estimates the memory of the first `count` rows and of their reply, in bytes.
    pub fn used_bytes(&self, count: usize) -> usize {
        self.rows.stored_bytes(count) + self.rows.reply_bytes(count)
    }

    /// Removes the first `count` rows, or all if there are fewer.
    pub fn remove_rows(&mut self, count: usize) {
        self.rows.remove(count);
    }

    /// Returns the reply with the first `count` rows. With `WITHCURSOR`, it also has the id `cursor`.
    pub fn reply(&self, is_resp3: bool, count: usize, cursor: u64) -> Reply<'_> {
        match &self.plain {
            Some(Reply::Bulk(part)) => return Reply::bulk(part),
            Some(reply) => return reply.clone(),
            None => {}
        }
        let (total, rows) = (Reply::Int(self.total as i64), || self.rows.replies().take(count));
        let empty = || Reply::Array(Vec::new());
        let flat = rows().flatten().map(|(_, part)| part);
        let reply = match self.format {
            Format::Hybrid => fields(vec![
                ("total_results", total),
                ("results", Reply::Array(flat.collect())),
                ("warnings", empty()),
                ("execution_time", Reply::Double(0.0)), // the reply must be equal on all replicas
            ]),
            _ if is_resp3 => {
                let rows = rows().map(|row| fields(row.chain([("values", empty())]).collect()));
                fields(vec![
                    ("attributes", empty()),
                    ("total_results", total),
                    ("format", Reply::status("STRING")),
                    ("results", Reply::Array(rows.collect())),
                    ("warning", empty()),
                ])
            }
            _ => Reply::Array([total].into_iter().chain(flat).collect()),
        };
        if self.cursor().is_some() {
            Reply::Array(vec![reply, Reply::Int(cursor as i64)])
        } else {
            reply
        }
    }
}
