//! Opens the files of an import, and runs the thread that reads its source.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;
use std::sync::Arc;

use steadfast_server::os::TempFile;
use steadfast_server::redis_format::{ReadError, RedisFiles, ShardSlots, cluster_of, shard_of};

use crate::import::ImportError;
use crate::import::feed::{Batches, Feed, FeedError};
use crate::import::files::FileReader;
use crate::import::plan::{LoadPlan, PlanDetail, Selection};

/// Runs `work` on a new thread, and returns the batches that it produces.
///
/// # Errors
/// The thread cannot be started.
pub fn spawn_feed(
    work: impl FnOnce(&mut Feed) -> Result<(), FeedError> + Send + 'static,
) -> Result<Batches, ImportError> {
    let (mut feed, batches) = Feed::new();
    let started = std::thread::Builder::new().name("steadfast-read".to_owned()).spawn(move || {
        let result = work(&mut feed);
        feed.finish(result);
    });
    started.map(|_| batches).map_err(ImportError::Thread)
}

/// The files of an import. They stay open, because a node may replace its `dump.rdb` between two
/// passes. Clones share their positions, so only one may be read at a time.
#[derive(Clone)]
pub struct OpenFiles {
    files: RedisFiles,
    /// Each file, with its size unless it is a pipe.
    handles: Vec<(Arc<File>, Option<u64>)>,
}

struct CountedFile<'a>(&'a File, &'a dyn Fn(u64));

impl Read for CountedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| self.1(*bytes as u64))
    }
}

fn with_size(file: File) -> (Arc<File>, Option<u64>) {
    let size = file.metadata().ok().filter(std::fs::Metadata::is_file).map(|it| it.len());
    (Arc::new(file), size)
}

impl OpenFiles {
    /// Opens the files.
    ///
    /// # Errors
    /// A file cannot be opened.
    pub fn open(files: RedisFiles) -> Result<Self, ImportError> {
        let handles = files.paths.iter().map(|path| {
            let failed =
                |error| ImportError::Read { path: path.clone(), source: ReadError::Io(error) };
            File::open(path).map(with_size).map_err(failed)
        });
        Ok(Self { handles: handles.collect::<Result<_, _>>()?, files })
    }

    /// Uses an RDB file that is already open. Messages call it `name`.
    pub fn rdb(name: &str, file: File) -> Self {
        Self { files: RedisFiles::rdb(Path::new(name)), handles: vec![with_size(file)] }
    }

    /// Returns whether the files may contain commands.
    pub const fn has_commands(&self) -> bool {
        self.files.has_commands
    }

    /// Returns the shard that has written the files, if any. Does not read a pipe.
    pub fn shard(&self) -> Option<ShardSlots> {
        self.bytes(None)?;
        self.with_reader(&|_| (), |reader| shard_of((reader.open)(0).ok()?))
    }

    /// Returns the ID of the cluster that has written the files, if any. Does not read a pipe.
    pub fn cluster_id(&self) -> Option<u128> {
        self.bytes(None)?;
        self.with_reader(&|_| (), |reader| cluster_of((reader.open)(0).ok()?))
    }

    /// Returns about how many bytes are read to make a plan, or to carry out `plan`. Returns `None`
    /// if a file is a pipe, which cannot be planned.
    pub fn bytes(&self, plan: Option<&LoadPlan>) -> Option<u64> {
        let repeats = plan.map_or(0, |plan| plan.passes().len() as u64 - 1);
        Some(
            self.handles.iter().map(|(_, size)| *size).sum::<Option<u64>>()?
                + repeats * self.handles[0].1?,
        )
    }

    /// Replaces each pipe with a copy in a temporary file.
    ///
    /// # Errors
    /// Reading or writing fails.
    pub fn store_pipes(&mut self, on_read: &dyn Fn(u64)) -> io::Result<()> {
        for handle in self.handles.iter_mut().filter(|(_, size)| size.is_none()) {
            let mut copy = TempFile::new()?;
            io::copy(&mut CountedFile(&handle.0, on_read), &mut copy)?;
            *handle = with_size(copy.into_file());
        }
        Ok(())
    }

    fn with_reader<T>(&self, on_read: &dyn Fn(u64), work: impl FnOnce(FileReader<'_>) -> T) -> T {
        let open = |at: usize| -> io::Result<Box<dyn Read>> {
            let (mut file, size) = (&*self.handles[at].0, self.handles[at].1);
            size.map_or(Ok(()), |_| file.rewind())?;
            Ok(Box::new(CountedFile(file, on_read)))
        };
        work(FileReader { files: &self.files, open: &open })
    }

    /// Calls [`FileReader::plan`]. `on_read` gets the number of bytes of each read.
    ///
    /// # Errors
    /// A file is damaged or cannot be read.
    pub fn plan(
        &self,
        selection: Box<dyn Selection>,
        detail: PlanDetail<'_>,
        on_read: &dyn Fn(u64),
    ) -> Result<LoadPlan, ImportError> {
        self.with_reader(on_read, |reader| reader.plan(selection, detail))
    }

    /// Starts to read the steps, in the order of `plan` if there is one.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn read(self, plan: Option<LoadPlan>) -> Result<Batches, ImportError> {
        spawn_feed(move |feed| {
            let on_read = feed.byte_counter();
            let push = &mut |step| feed.push(step).map_err(|_| ReadError::Stopped);
            self.with_reader(&on_read, |it| it.steps(plan.as_ref(), push))
                .map_err(FeedError::Failed)
        })
    }
}
