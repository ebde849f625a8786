//! S3-compatible storage. Only the tools use it, so a node never waits for a bucket.
//!
//! `http` sends requests, `xml` reads their replies, `path` works with objects, `disk` presents an archive
//! as a directory, and `archives` finds the archive and the files that a tool needs.

pub(crate) mod archives;
mod disk;
mod http;
mod path;
mod tls;
mod xml;

pub(crate) use disk::BucketDisk;
pub(crate) use path::{BucketPath, IfExists, Listing};
