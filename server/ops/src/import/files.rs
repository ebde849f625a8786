//! Reads RDB and append-only files: once to plan the load, and then to send their steps.

use std::cell::RefCell;
use std::io::{self, Read};
use std::path::Path;

use steadfast_server::redis_format::{
    InputReader, RdbEntry, RdbItem, RdbReader, ReadError, RedisFiles, next_command,
};

use super::ImportError;
use super::feed::ImportStep;
use super::plan::{LoadPlan, PlanDetail, Planner, Selection};
use super::report::ImportStats;

/// Receives the steps. It can end the reading with [`ReadError::Stopped`].
pub type OnStep<'a> = &'a mut dyn FnMut(ImportStep) -> Result<(), ReadError>;

/// Files that may be read several times.
pub struct FileReader<'a> {
    /// The names of the files.
    pub files: &'a RedisFiles,
    /// Starts to read the file at this position in `files.paths`, from its beginning.
    pub open: &'a dyn Fn(usize) -> io::Result<Box<dyn Read + 'a>>,
}

impl FileReader<'_> {
    /// Plans the load of the selected items.
    ///
    /// # Errors
    /// A file is damaged or cannot be read.
    pub fn plan(
        &self,
        selection: Box<dyn Selection>,
        detail: PlanDetail<'_>,
    ) -> Result<LoadPlan, ImportError> {
        let planner = RefCell::new(Planner::new(selection, detail));
        let verifies = matches!(detail, PlanDetail::Sizes(_));
        self.read(verifies, &mut |entry| planner.borrow_mut().select_key(entry), &mut |step| {
            if let ImportStep::Item(item) = &step {
                planner.borrow_mut().add(item);
            }
            Ok(())
        })?;
        Ok(planner.into_inner().finish())
    }

    /// Reads the steps in the order of `plan`. Without a plan, reads each file once.
    ///
    /// # Errors
    /// A file is damaged or cannot be read, or `on_step` fails.
    pub fn steps(&self, plan: Option<&LoadPlan>, on_step: OnStep<'_>) -> Result<(), ImportError> {
        let Some(plan) = plan else { return self.read(true, &mut |_| true, on_step) };
        let mut counted_before = ImportStats::default();
        for (at, (pass, room)) in plan.passes().enumerate() {
            if let Some(room) = room {
                on_step(ImportStep::Room(room)).map_err(failed(&self.files.location))?;
            }
            let select =
                &mut |it: &mut RdbEntry| plan.pass_of(it, &mut counted_before) == Some(pass);
            self.read(at + 1 == plan.passes().len(), select, &mut |mut step| match &mut step {
                ImportStep::Item(RdbItem::Key(entry)) => {
                    plan.add_removals(entry);
                    on_step(step)
                }
                ImportStep::Item(RdbItem::Unsupported { .. } | RdbItem::Skipped(_)) => {
                    on_step(step)
                }
                ImportStep::Item(item) if at > 0 || !plan.selects(item) => Ok(()),
                _ => on_step(step),
            })?;
        }
        Ok(())
    }

    /// Reads the selected keys of the first file, and with `reads_rest` everything after them.
    fn read(
        &self,
        reads_rest: bool,
        select: &mut dyn FnMut(&mut RdbEntry) -> bool,
        on_step: OnStep<'_>,
    ) -> Result<(), ImportError> {
        let RedisFiles { paths, has_commands, .. } = self.files;
        for (at, path) in paths.iter().enumerate() {
            let file = (self.open)(at).map_err(ReadError::Io).map_err(failed(path))?;
            let mut input = InputReader::new(file, 0);
            if !has_commands || matches!(input.peek().map_err(failed(path))?, Some(b'R' | b'V')) {
                let select = &mut |entry: &mut RdbEntry| at > 0 || select(entry);
                RdbReader::new(&mut input)
                    .and_then(|it| {
                        it.read_selected(select, &mut |it| on_step(ImportStep::Item(it)))
                    })
                    .map_err(failed(path))?;
            }
            let (next, offset) = (input.peek().map_err(failed(path))?, input.offset());
            let rest = match next {
                _ if !reads_rest => break,
                _ if *has_commands => {
                    read_commands(&mut input, path, at + 1 == paths.len(), on_step)
                }
                None => Ok(()),
                Some(b'*') => {
                    return Err(ImportError::CommandsAfterRdb { path: path.clone(), at: offset });
                }
                Some(_) => on_step(ImportStep::Notice(format!(
                    "{} has trailing bytes, starting at byte {offset}. Like Redis, this import \
                     ignores them",
                    path.display()
                ))),
            };
            rest.map_err(failed(path))?;
        }
        Ok(())
    }
}

fn failed(path: &Path) -> impl Fn(ReadError) -> ImportError {
    move |source| ImportError::Read { path: path.to_owned(), source }
}

/// Reads the commands of an append-only file. If Redis was killed, the last file may end with a
/// partial command. That command was never acknowledged as durable, so it is skipped, as Redis does
/// with `aof-load-truncated`.
fn read_commands(
    input: &mut InputReader<impl Read>,
    path: &Path,
    is_last: bool,
    on_step: OnStep<'_>,
) -> Result<(), ReadError> {
    loop {
        match next_command(input) {
            Ok(Some(args)) => on_step(ImportStep::Command(args, 0))?,
            Err(ReadError::Truncated { offset }) if is_last => {
                let skipped_bytes = input.offset() - offset;
                return on_step(ImportStep::Notice(format!(
                    "{} ends in the middle of a command, probably because Redis was killed. \
                     Skipping its last {skipped_bytes} bytes, starting at byte {offset}",
                    path.display()
                )));
            }
            end => return end.map(drop),
        }
    }
}
