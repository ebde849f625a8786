//! Presents an archive in a bucket as a `Disk`, so that the code for local archives also reads and
//! writes it.
//!
//! That code treats a failed read as damage, and continues with the rest. A network error must not
//! shorten an archive in this way. A reader therefore works on the result of
//! [`BucketDisk::download`], or calls [`BucketDisk::check_reads`] before it uses what it has read.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{io, thread};

use steadfast_replication::ports::{Disk, File, LocalBoxFuture};
use steadfast_replication::storage::ArchiveFile;
use steadfast_server::os::TempFile;

use super::http::CONNECTIONS_MAX;
use super::path::{BucketPath, IfExists, Listing};

/// The first error of a read from the bucket.
type ReadError = Arc<Mutex<Option<io::Error>>>;

/// Some or all files of an archive in a bucket. A new file is local until it is renamed.
pub(crate) struct BucketDisk {
    folder: BucketPath,
    /// The size of each visible object.
    objects: Mutex<BTreeMap<ArchiveFile, u64>>,
    /// The files that are new or have been downloaded.
    local: Mutex<BTreeMap<String, BucketFile>>,
    read_error: ReadError,
}

#[derive(Clone)]
enum BucketFile {
    Remote { path: BucketPath, size: u64, error: ReadError },
    Downloaded { file: Arc<TempFile>, start: u64, size: u64 },
    New(Arc<TempFile>),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl BucketDisk {
    /// Creates a disk that shows the files of `folder` that are in `listing`.
    pub(crate) fn new(folder: BucketPath, listing: &Listing) -> Self {
        let (objects, local, read_error) = Default::default();
        let disk = Self { folder, objects, local, read_error };
        disk.add(listing);
        disk
    }

    fn add(&self, listing: &Listing) {
        let objects = listing.objects.iter();
        lock(&self.objects)
            .extend(objects.filter_map(|(name, size)| Some((ArchiveFile::parse(name)?, *size))));
    }

    pub(crate) const fn folder(&self) -> &BucketPath {
        &self.folder
    }

    /// Returns the visible files and their sizes.
    pub(crate) fn files(&self) -> BTreeMap<ArchiveFile, u64> {
        lock(&self.objects).clone()
    }

    /// Returns a disk that shows only these files of this disk.
    pub(crate) fn select(&self, files: &[ArchiveFile]) -> Self {
        let (disk, all) =
            (Self::new(self.folder.clone(), &Listing::default()), lock(&self.objects));
        lock(&disk.objects).extend(files.iter().filter_map(|file| all.get_key_value(file)));
        disk
    }

    /// Returns the last segment and the last snapshot, which tell where the archive ends.
    pub(crate) fn newest(&self) -> Vec<ArchiveFile> {
        let (objects, split) = (lock(&self.objects), ArchiveFile::Snapshot(0));
        let newest = [objects.range(..split).next_back(), objects.range(split..).next_back()];
        newest.into_iter().flatten().map(|(file, _)| *file).collect()
    }

    /// Hides all files but the [newest](Self::newest), which are all that a writer needs.
    pub(crate) fn hide_older(&self) {
        let newest = self.newest();
        lock(&self.objects).retain(|file, _| newest.contains(file));
    }

    /// Looks for files that are newer than the visible ones, and shows only the newest.
    pub(crate) fn find_newest(&self) -> io::Result<()> {
        let segment = self.newest().into_iter().find(|it| matches!(it, ArchiveFile::Segment(_)));
        self.add(&self.folder.list_after(segment.map(ArchiveFile::name).as_deref())?);
        self.hide_older();
        Ok(())
    }

    /// Fails if a read from the bucket has failed since the last call.
    pub(crate) fn check_reads(&self) -> io::Result<()> {
        lock(&self.read_error).take().map_or(Ok(()), Err)
    }

    /// Copies all visible files into one temporary file, from which they are read afterwards. Calls
    /// `on_progress` with the number of bytes so far.
    pub(crate) fn download(self, on_progress: &(dyn Fn(u64) + Sync)) -> io::Result<Self> {
        let (file, mut start, mut jobs) = (Arc::new(TempFile::new()?), 0, Vec::new());
        for (object, size) in self.files() {
            let downloaded = BucketFile::Downloaded { file: Arc::clone(&file), start, size };
            lock(&self.local).insert(object.name(), downloaded);
            jobs.push((object, start, size));
            start += size;
        }
        let (next, done) = (AtomicUsize::new(0), AtomicU64::new(0));
        let work = || {
            while let Some((object, start, size)) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                let read = self.folder.join(&object.name()).read(0..*size, &mut |chunk, offset| {
                    on_progress(done.fetch_add(chunk.len() as u64, Ordering::Relaxed));
                    file.write_at(chunk, start + offset)
                });
                if let Err(error) = read {
                    next.store(jobs.len(), Ordering::Relaxed);
                    lock(&self.read_error).get_or_insert(error);
                }
            }
        };
        thread::scope(|scope| {
            let mut threads = 0..CONNECTIONS_MAX.min(jobs.len());
            threads.try_for_each(|_| thread::Builder::new().spawn_scoped(scope, work).map(drop))
        })?;
        self.check_reads().map(|()| self)
    }

    fn upload(&self, from: &str, to: &str, if_exists: IfExists) -> io::Result<()> {
        let Some(BucketFile::New(file)) = lock(&self.local).remove(from) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let object = ArchiveFile::parse(to).ok_or(io::ErrorKind::InvalidFilename)?;
        self.folder.join(to).upload(&file, if_exists)?;
        lock(&self.objects).insert(object, file.size()?);
        Ok(())
    }
}

impl Disk for BucketDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        if let Some(file) = lock(&self.local).get(name) {
            return file.try_clone();
        }
        let size = ArchiveFile::parse(name).and_then(|it| lock(&self.objects).get(&it).copied());
        let (path, error) = (self.folder.join(name), Arc::clone(&self.read_error));
        Ok(Box::new(BucketFile::Remote { path, size: size.ok_or(io::ErrorKind::NotFound)?, error }))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let file = BucketFile::New(Arc::new(TempFile::new()?));
        lock(&self.local).insert(name.to_owned(), file.clone());
        Ok(Box::new(file))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(lock(&self.objects).keys().map(|file| file.name()).collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.upload(from, to, IfExists::Replace)
    }

    fn rename_new(&self, from: &str, to: &str) -> io::Result<()> {
        self.upload(from, to, IfExists::Fail)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        lock(&self.local).remove(name);
        if let Some(object) = ArchiveFile::parse(name) {
            self.folder.join(name).delete()?;
            lock(&self.objects).remove(&object);
        }
        Ok(())
    }

    /// An object is durable as soon as it exists.
    fn sync_directory(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn describe(&self, name: &str) -> String {
        self.folder.join(name).to_string()
    }
}

impl BucketFile {
    fn writable(&self) -> io::Result<&TempFile> {
        let Self::New(file) = self else { return Err(io::ErrorKind::ReadOnlyFilesystem.into()) };
        Ok(file)
    }
}

impl File for BucketFile {
    fn try_clone(&self) -> io::Result<Box<dyn File>> {
        Ok(Box::new(self.clone()))
    }

    fn len(&self) -> io::Result<u64> {
        match self {
            Self::Remote { size, .. } | Self::Downloaded { size, .. } => Ok(*size),
            Self::New(file) => file.size(),
        }
    }

    fn set_len(&mut self, bytes: u64) -> io::Result<()> {
        self.writable()?.file().set_len(bytes)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let length = buffer.len().min(self.len()?.saturating_sub(offset) as usize);
        let mut buffer = &mut buffer[..length];
        match self {
            Self::New(file) => file.file().read_at(buffer, offset),
            Self::Downloaded { file, start, .. } => file.file().read_at(buffer, start + offset),
            Self::Remote { path, error, .. } => {
                // After one failure, further reads would only wait for their own timeouts.
                let mut error = lock(error);
                if error.is_none() {
                    let mut copy = |chunk: &[u8], _| io::Write::write_all(&mut buffer, chunk);
                    *error = path.read(offset..offset + length as u64, &mut copy).err();
                }
                error.as_ref().map_or(Ok(length), |error| Err(io::Error::other(error.to_string())))
            }
        }
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.writable()?.write_at(bytes, offset)
    }

    /// The upload makes a new file durable, together with its name.
    fn sync(&mut self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}
