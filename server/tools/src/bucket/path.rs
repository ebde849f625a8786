//! Lists, reads, writes and deletes objects. No operation holds an object in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest, Md5};
use rusty_s3::S3Action;
use steadfast_server::os::TempFile;
use ureq::SendBody;

use super::http::{Client, text_of, with_retries};
use super::xml::{self, invalid_reply};
use crate::paths::split_bucket_url;
use crate::progress::{Progress, Unit};

/// A larger file is uploaded in parts, so that a failed request repeats only one part.
const PART_BYTES: u64 = 16 << 20;
/// The number of parts that S3 allows.
const PARTS_MAX: u64 = 10_000;
const CHUNK_BYTES: usize = 64 << 10;

/// An object or a folder in a bucket.
#[derive(Clone)]
pub(crate) struct BucketPath {
    client: Arc<Client>,
    /// Has no slash at its end.
    key: String,
}

/// The direct contents of a folder.
#[derive(Default)]
pub(crate) struct Listing {
    /// The size of each object, by name.
    pub(crate) objects: BTreeMap<String, u64>,
    pub(crate) folders: Vec<String>,
}

/// What an upload does to an object of the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfExists {
    Replace,
    /// Fails with `AlreadyExists`, if the server supports conditional writes.
    Fail,
}

impl fmt::Display for BucketPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.client.bucket().name(), self.key)
    }
}

impl BucketPath {
    /// Returns `None` for a local path. Sends no request, and fails only if an `AWS_*` variable is
    /// invalid.
    pub(crate) fn parse(path: &Path) -> io::Result<Option<Self>> {
        let Some((bucket, key)) = split_bucket_url(path) else { return Ok(None) };
        let client = Arc::new(Client::from_environment(bucket)?);
        Ok(Some(Self { client, key: key.trim_end_matches('/').to_owned() }))
    }

    pub(crate) fn join(&self, name: &str) -> Self {
        let key =
            if self.key.is_empty() { name.to_owned() } else { format!("{}/{name}", self.key) };
        Self { client: Arc::clone(&self.client), key }
    }

    pub(crate) fn list(&self) -> io::Result<Listing> {
        self.list_after(None)
    }

    /// Lists the names in this folder that sort after `name`.
    pub(super) fn list_after(&self, name: Option<&str>) -> io::Result<Listing> {
        let mut listing = self.list_prefix(&self.join("").key, name)?;
        listing.objects.remove(""); // web consoles create a folder as an empty object
        Ok(listing)
    }

    /// Returns the size of this object, or `None` if there is no such object.
    pub(crate) fn size(&self) -> io::Result<Option<u64>> {
        // Unlike HEAD, a listing tells a missing object from a missing bucket or permission.
        Ok(self.list_prefix(&self.key, None)?.objects.remove(""))
    }

    fn list_prefix(&self, prefix: &str, after: Option<&str>) -> io::Result<Listing> {
        let mut action = self.client.bucket().list_objects_v2(self.client.credentials());
        action.with_prefix(prefix);
        action.with_delimiter("/");
        if let Some(name) = after {
            action.with_start_after(format!("{prefix}{name}"));
        }
        let name = |key: &str| Some(key.strip_prefix(prefix)?.to_owned());
        let (mut listing, mut next) = (Listing::default(), action.clone());
        loop {
            let page =
                with_retries(|| xml::page(&text_of(self.client.send(next.clone(), &[], ())?)?));
            let page =
                page.map_err(|error| io::Error::other(format!("cannot list {self}: {error}")))?;
            let (objects, folders) = (page.objects.iter(), page.prefixes.iter());
            listing.objects.extend(objects.filter_map(|(key, size)| Some((name(key)?, *size))));
            listing.folders.extend(folders.filter_map(|it| name(it.trim_end_matches('/'))));
            let Some(token) = page.next else { return Ok(listing) };
            next = action.clone();
            next.with_continuation_token(token);
        }
    }

    /// Passes a range of this object to `write`, in consecutive chunks with their offsets. After a
    /// broken connection, the transfer continues where it stopped.
    pub(crate) fn read(
        &self,
        mut range: Range<u64>,
        write: &mut dyn FnMut(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        while !range.is_empty() {
            let start = range.start;
            // An attempt that has got further resets the count of retries.
            let read = with_retries(|| {
                self.read_once(&mut range, write)
                    .or_else(|it| (range.start > start).then_some(()).ok_or(it))
            });
            read.map_err(|error| io::Error::other(format!("cannot download {self}: {error}")))?;
        }
        Ok(())
    }

    /// Removes from `range` what it has passed to `write`.
    fn read_once(
        &self,
        range: &mut Range<u64>,
        write: &mut dyn FnMut(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let action = self.client.bucket().get_object(self.client.credentials(), &self.key);
        let header = ("range", format!("bytes={}-{}", range.start, range.end - 1));
        let response = self.client.send(action, &[header], ())?;
        if range.start > 0 && !response.headers().contains_key("content-range") {
            return Err(invalid_reply("it ignores the requested range"));
        }
        let mut body = response.into_body().into_reader();
        for_each_chunk(&mut body, range.end - range.start, &mut |chunk| {
            write(chunk, range.start).map(|()| range.start += chunk.len() as u64)
        })?;
        // The connection is reused only if the reader has seen the end of the body.
        let _ = body.read(&mut [0]);
        Ok(())
    }

    /// Copies this object, which has `size` bytes, to a temporary file.
    pub(crate) fn download(&self, size: u64) -> io::Result<File> {
        let file = TempFile::new()?;
        let progress = Progress::start("downloading", Unit::Bytes, Some(size));
        self.read(0..size, &mut |chunk, offset| {
            progress.set_done(offset);
            file.write_at(chunk, offset)
        })?;
        Ok(file.into_file())
    }

    pub(crate) fn delete(&self) -> io::Result<()> {
        let action = self.client.bucket().delete_object(self.client.credentials(), &self.key);
        with_retries(|| text_of(self.client.send(action.clone(), &[], ())?).map(drop))
    }

    /// Stores `file` as this object, which appears only once it is complete.
    pub(crate) fn upload(&self, file: &TempFile, if_exists: IfExists) -> io::Result<()> {
        use io::ErrorKind::{AlreadyExists, InvalidInput};
        // If only a reply was lost, the next attempt finds the object, or no longer finds its upload.
        self.store(file, if_exists).or_else(|error| {
            let may_be_stored = matches!(error.kind(), AlreadyExists | InvalidInput);
            if may_be_stored && self.equals(file).unwrap_or(false) { Ok(()) } else { Err(error) }
        })
    }

    /// Downloads this object to compare it, because an ETag need not be a checksum.
    fn equals(&self, file: &TempFile) -> io::Result<bool> {
        let (size, mut own) = (file.size()?, vec![0; CHUNK_BYTES]);
        let mut is_equal = self.size()? == Some(size);
        self.read(0..if is_equal { size } else { 0 }, &mut |chunk, offset| {
            file.file().read_exact_at(&mut own[..chunk.len()], offset)?;
            is_equal &= own.starts_with(chunk);
            Ok(())
        })?;
        Ok(is_equal)
    }

    fn store(&self, file: &TempFile, if_exists: IfExists) -> io::Result<()> {
        let (bucket, credentials) = (self.client.bucket(), self.client.credentials());
        let size = file.size()?;
        if size <= PART_BYTES {
            let action = bucket.put_object(credentials, &self.key);
            return if_exists
                .send(|condition| self.put(&action, condition, file, 0..size).map(drop));
        }
        let id = with_retries(|| {
            let action = bucket.create_multipart_upload(credentials, &self.key);
            xml::upload_id(&text_of(self.client.send(action, &[], "")?)?)
        })?;
        self.upload_parts(&id, file, if_exists).inspect_err(|_| {
            // If this fails too, the parts take up space, but never become an object.
            let abort = bucket.abort_multipart_upload(credentials, &self.key, &id);
            let _ = self.client.send(abort, &[], ());
        })
    }

    fn upload_parts(&self, id: &str, file: &TempFile, if_exists: IfExists) -> io::Result<()> {
        let (bucket, credentials) = (self.client.bucket(), self.client.credentials());
        let (size, mut etags) = (file.size()?, Vec::new());
        let part_bytes = PART_BYTES.max(size.div_ceil(PARTS_MAX));
        let progress = Progress::start("uploading", Unit::Bytes, Some(size));
        for (number, start) in (1..).zip((0..size).step_by(part_bytes as usize)) {
            progress.set_done(start);
            let action = bucket.upload_part(credentials, &self.key, number, id);
            etags.push(self.put(&action, &[], file, start..size.min(start + part_bytes))?);
        }
        let etags = etags.iter().map(String::as_str);
        let action = bucket.complete_multipart_upload(credentials, &self.key, id, etags);
        let parts = action.clone().body().map_err(io::Error::other)?;
        if_exists.send(|condition| {
            with_retries(|| {
                xml::check_completion(&text_of(self.client.send(
                    action.clone(),
                    condition,
                    &parts,
                )?)?)
            })
        })
    }

    /// Sends a range of `file` with a checksum, which the server verifies. Returns the ETag.
    fn put<'a>(
        &self,
        action: &(impl S3Action<'a> + Clone),
        condition: &[(&'static str, String)],
        file: &TempFile,
        range: Range<u64>,
    ) -> io::Result<String> {
        let (length, mut md5) = (range.end - range.start, Md5::new());
        let body =
            || file.file().seek(SeekFrom::Start(range.start)).map(|_| file.file().take(length));
        for_each_chunk(&mut body()?, length, &mut |chunk| {
            md5.update(chunk);
            Ok(())
        })?;
        let mut headers = condition.to_vec();
        headers.push(("content-length", length.to_string()));
        headers.push(("content-md5", BASE64_STANDARD.encode(md5.finalize())));
        with_retries(|| {
            let reply =
                self.client.send(action.clone(), &headers, SendBody::from_reader(&mut body()?))?;
            let etag = reply.headers().get("etag").and_then(|etag| etag.to_str().ok());
            let etag = etag.ok_or_else(|| invalid_reply("it has no ETag"))?.to_owned();
            text_of(reply).map(|_| etag)
        })
    }
}

impl IfExists {
    /// Calls `request` with the headers for this condition.
    fn send(self, request: impl Fn(&[(&'static str, String)]) -> io::Result<()>) -> io::Result<()> {
        if self == Self::Fail {
            match request(&[("if-none-match", "*".to_owned())]) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                result => return result,
            }
        }
        request(&[])
    }
}

/// Passes exactly `length` bytes of `input` to `visit`.
fn for_each_chunk(
    input: &mut dyn Read,
    length: u64,
    visit: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    (0..length).step_by(CHUNK_BYTES).try_for_each(|start| {
        let chunk = &mut buffer[..CHUNK_BYTES.min((length - start) as usize)];
        input.read_exact(chunk).and_then(|()| visit(chunk))
    })
}
