//! What is told of commands that have run, for figures and for whoever watches a server (MONITOR, SLOWLOG, INFO). None of it is part of the
//! state, and nothing that makes the state looks here.

use core::cell::Cell;

use super::tracking::Touches;
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::machine::{Run, Sink, StateMachine};
use crate::script::report::ScriptReport;
use crate::spec::CommandSpec;
use crate::txn::{Blocking, Handler};

/// A command of a wanted gateway that has run, by itself or in a transaction. One that may wait is told of when it has first looked.
#[derive(Clone, Copy, Debug)]
pub struct Ran<'a> {
    /// Whose it was.
    pub client: u64,
    /// The database that was selected.
    pub db: usize,
    /// Its entry in the table.
    pub spec: &'static CommandSpec<Handler>,
    /// Its words.
    pub argv: &'a [&'a [u8]],
    /// What it was refused with.
    pub error: Option<&'a ReplyError>,
    /// The calls and log lines of a script. The report is empty for other commands.
    pub script: &'a ScriptReport,
}

/// How often reads have found a key, and have not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lookups {
    /// It was there.
    pub hits: u64,
    /// It was not.
    pub misses: u64,
}

/// What is kept to be told.
#[derive(Debug, Default)]
pub(crate) struct Telling {
    lookups: Cell<Lookups>,
    hears_scripts: bool,
    pub(crate) script: ScriptReport,
    pub(crate) touches: Touches,
}

impl Telling {
    /// A key was looked up.
    pub(crate) fn look_up(&self, is_there: bool) {
        let Lookups { hits, misses } = self.lookups.get();
        let (hit, miss) = (u64::from(is_there), u64::from(!is_there));
        self.lookups.set(Lookups { hits: hits + hit, misses: misses + miss });
    }

    pub(crate) const fn lookups(&self) -> Lookups {
        self.lookups.get()
    }

    /// Nothing has been looked up since: those who did so write, or have to look again.
    pub(crate) fn forget_lookups(&self, before: Lookups) {
        self.lookups.set(before);
    }

    /// A script calls something.
    pub(crate) fn call(&mut self, db: usize, argv: &[&[u8]]) {
        if self.hears_scripts {
            self.script.record_call(db, argv);
        }
    }
}

impl StateMachine {
    /// Whether anybody wants to hear what scripts call. Until it is said again, or another state takes the place of this one.
    pub const fn hear_scripts(&mut self, hears: bool) {
        self.keyspace.telling.hears_scripts = hears;
    }

    /// Whether anybody wants to hear which keys requests read and change ([`Sink::touched`]). It holds as long as the same of scripts.
    pub const fn hear_touched(&mut self, hears: bool) {
        self.keyspace.telling.touches.hear(hears);
    }

    /// How often reads have found a key here, and have not, since this replica was made or restored.
    pub const fn lookups(&self) -> Lookups {
        self.keyspace.telling.lookups()
    }

    /// Tells which keys a request has touched, if anybody wants to hear it.
    pub(crate) fn tell_touched(&mut self, by: Option<u64>, sink: &mut dyn Sink) {
        if !self.keyspace.telling.touches.is_empty() {
            let touched = self.keyspace.telling.touches.take();
            sink.touched(by, &touched, self);
        }
    }

    /// Tells of a command that has run, if its gateway is wanted here. What it has called is forgotten in any case.
    pub(crate) fn tell(
        &mut self,
        run: Run<'_>,
        argv: &[&[u8]],
        outcome: &Blocking,
        sink: Option<&mut dyn Sink>,
    ) {
        let error = match outcome {
            Blocking::Done(Reply::Error(error)) => Some(error),
            _ => None,
        };
        let Run { spec, db, source, .. } = run;
        let script = &mut self.keyspace.telling.script;
        if let Some(sink) = sink {
            sink.ran(&Ran { client: source.client, db, spec, argv, error, script });
        }
        if !script.is_empty() {
            script.clear();
        }
    }
}
