//! Which files of a directory belong together. A backup may have been unpacked where files were before: its own take the places of those
//! that have the same names, and the rest of the old ones stands beside them. Nothing in a segment or a snapshot tells whether it is of
//! that rest, for both may come from one log; so each says when its file was made (`Disk::birth`), which no copy can take over, and the
//! identity does as well. What is as old as it says was written here, before the copy came.
//!
//! `origin` and the identity come with each copy. Where only one of them has come, or files of a copy without both, it was not unpacked to
//! its end: no node begins with that.
//!
//! Once a copy is taken for an original, its files are no longer as old as they say, and belong to the directory all the same. Which they
//! are stands in a file `adopted-<16 hex digits>`, named by its own birth, and headed by that of the `origin` that came with them:
//! `magic "SFADOP\0\1" · birth of that origin u64 · (birth of a file u64)* · crc32 u32 (of all before)`. It says what holds for ever, of
//! files that no other is ever taken for, so it may itself be copied. Of the copy that is being opened it says nothing: a crash may have
//! come before that was through.

use std::collections::BTreeSet;

use super::Origin;
use crate::codec::Reader;
use crate::ports::{Disk, File};
use crate::storage::dir::meta::{self, NodeMeta};
use crate::storage::dir::{birth_of, read_front, read_whole, remove_if_there};
use crate::storage::wal::record::{HEADER_BYTES, SegmentHeader};
use crate::storage::wal::segment::segment_of;
use crate::storage::{Doing, StoreError, backup, snapshot};

const MAGIC: &[u8; 8] = b"SFADOP\0\x01";
const PREFIX: &str = "adopted-";
const PART: &str = "adopted.part";
const REPLACED: &str = "replaced-";
const BYTES_MAX: u64 = 8 << 20;

/// The names in a directory, sorted.
#[derive(Debug, Default)]
pub(in crate::storage) struct Belongings {
    /// Those that belong together.
    pub(in crate::storage) own: Vec<String>,
    /// Segments and snapshots that were here before.
    pub(in crate::storage) replaced: Vec<String>,
}

/// Whether this is a file that was replaced by a copy.
pub(in crate::storage) fn is_replaced(name: &str) -> bool {
    name.starts_with(REPLACED)
}

/// Whether a file was made where it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Made {
    Here,
    Elsewhere,
    /// It does not say, or the system does not.
    Unknown,
}

/// What is written down of copies that were taken for originals.
#[derive(Default)]
struct Adopted {
    /// Births of files that belonged to this directory before the present copy came.
    births: BTreeSet<u64>,
    /// Whether a start that was cut short has begun to use the present copy.
    is_begun: bool,
    /// What was written here and can't be read any more.
    lost: Option<String>,
}

impl Adopted {
    fn read(disk: &impl Disk, names: &[String]) -> Result<Self, StoreError> {
        let mut adopted = Self::default();
        let is_marked = names.iter().any(|name| name == backup::NAME);
        let now = if is_marked { birth_of(disk, backup::NAME)? } else { 0 };
        for name in names.iter().filter(|name| name.starts_with(PREFIX)) {
            match decode(&read_whole(disk, name, BYTES_MAX)?) {
                Some((with, _)) if with == now => adopted.is_begun = true,
                Some((_, births)) => adopted.births.extend(births),
                // Of a copy that was not unpacked to its end it says nothing.
                None if *name == name_of(birth_of(disk, name)?) => {
                    adopted.lost = Some(name.clone());
                }
                None => {}
            }
        }
        Ok(adopted)
    }

    /// Of a file that says that it was made at a time.
    fn made(&self, disk: &impl Disk, name: &str, marked: u64) -> Result<Made, StoreError> {
        let birth = birth_of(disk, name)?;
        Ok(if birth == 0 || marked == 0 {
            Made::Unknown
        } else if birth == marked || self.births.contains(&birth) {
            Made::Here
        } else {
            Made::Elsewhere
        })
    }
}

/// Refuses a directory in which only a part of a copy has come.
pub(in crate::storage) fn check_whole(
    disk: &impl Disk,
    names: &[String],
    origin: Origin,
) -> Result<(), StoreError> {
    let adopted = Adopted::read(disk, names)?;
    for name in names {
        let written = match written_in(disk, name) {
            Err(StoreError::Damaged { .. }) => None, // it may not be needed
            written => written?,
        };
        let Some((_, marked)) = written else { continue };
        let (made, is_identity) = (adopted.made(disk, name, marked)?, name == meta::NAME);
        let is_strange = if origin == Origin::Copy {
            is_identity && made == Made::Here && !adopted.is_begun
        } else {
            made == Made::Elsewhere && (is_identity || adopted.lost.is_none())
        };
        if is_strange {
            return Err(StoreError::Mixed { file: disk.describe(name) });
        }
    }
    Ok(())
}

/// Tells the files of a copy from those that were here before.
pub(in crate::storage) fn tell_apart(
    disk: &impl Disk,
    storage_id: u128,
    names: &[String],
) -> Result<Belongings, StoreError> {
    let adopted = Adopted::read(disk, names)?;
    if let Some(lost) = adopted.lost {
        let why = "nothing else tells files that were here before from those of the copy. Empty the directory before it is unpacked";
        return Err(StoreError::damaged(disk.describe(&lost), 0, why));
    }
    let mut told = Belongings::default();
    for name in names {
        let was_here = match written_in(disk, name)?.filter(|_| name != meta::NAME) {
            None => false,
            Some((id, _)) if id != storage_id => true,
            Some((_, marked)) => adopted.made(disk, name, marked)? == Made::Here,
        };
        if was_here { &mut told.replaced } else { &mut told.own }.push(name.clone());
    }
    Ok(told)
}

/// Whether a file came here from elsewhere, by when it says that it was made.
pub(in crate::storage) fn is_adopted(
    disk: &impl Disk,
    name: &str,
    marked: u64,
) -> Result<bool, StoreError> {
    birth_of(disk, name).map(|birth| birth != marked)
}

/// Whose a segment, a snapshot or an identity is and when it says that it was made; none of any other file, and of one whose beginning
/// can't be read, or is that of another: a disk may have written it to the wrong place.
fn written_in(disk: &impl Disk, name: &str) -> Result<Option<(u128, u64)>, StoreError> {
    if let Some(segment) = segment_of(name) {
        let header = SegmentHeader::decode(&read_front(disk, name, HEADER_BYTES)?);
        let header = header.filter(|header| header.segment == segment);
        return Ok(header.map(|header| (header.storage_id, header.birth)));
    }
    match snapshot::index_of(name) {
        Some(_) => snapshot::written_in(disk, name),
        None if name == meta::NAME => NodeMeta::written_in(disk),
        None => Ok(None),
    }
}

fn name_of(birth: u64) -> String {
    format!("{PREFIX}{birth:016x}")
}

fn encode(origin: u64, births: &[u64]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(origin.to_le_bytes());
    births.iter().for_each(|birth| bytes.extend(birth.to_le_bytes()));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// The birth of the origin that came with the files, and theirs.
fn decode(bytes: &[u8]) -> Option<(u64, Vec<u64>)> {
    let (covered, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    let mut reader = Reader(covered);
    let is_whole = Reader(crc).u32()? == crc32fast::hash(covered) && reader.take(8)? == MAGIC;
    let origin = is_whole.then(|| reader.u64())??;
    Some((origin, std::iter::from_fn(|| reader.u64()).collect()))
}

/// Puts aside what was here before, under names that the next start removes.
pub(in crate::storage) fn put_aside(
    disk: &impl Disk,
    replaced: &[String],
) -> Result<(), StoreError> {
    for name in replaced {
        let renamed = disk.rename(name, &format!("{REPLACED}{name}"));
        renamed.doing(|| format!("rename {}", disk.describe(name)))?;
    }
    Ok(())
}

/// Writes down which files belong to the directory from now on; durable when this returns. Answers where it is written.
pub(in crate::storage) async fn adopt(disk: &impl Disk) -> Result<String, StoreError> {
    let names = disk.list().doing(|| format!("list {}", disk.describe("")))?;
    let is_ours = |name: &&String| segment_of(name).is_some() || snapshot::index_of(name).is_some();
    let births: Result<Vec<u64>, _> =
        names.iter().filter(is_ours).map(|name| birth_of(disk, name)).collect();
    let with = birth_of(disk, backup::NAME)?;
    let doing = || format!("write {}", disk.describe(PART));
    remove_if_there(disk, PART)?;
    let mut file = disk.create(PART).doing(doing)?;
    let name = name_of(birth_of(disk, PART)?);
    file.write_at(&encode(with, &births?), 0).doing(doing)?;
    file.sync().await.doing(doing).map_err(StoreError::made_final)?;
    disk.rename(PART, &name).doing(doing)?;
    disk.sync_directory().await.doing(doing).map_err(StoreError::made_final)?;
    Ok(name)
}

/// Removes what was written down at earlier times: the newest says all.
pub(in crate::storage) fn forget_earlier(
    disk: &impl Disk,
    names: &[String],
    newest: &str,
) -> Result<(), StoreError> {
    let mut earlier = names.iter().filter(|name| name.starts_with(PREFIX) && *name != newest);
    earlier.try_for_each(|name| remove_if_there(disk, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Round trip, and no changed byte passes.
    #[test]
    fn what_is_written_down_is_checked() {
        let bytes = encode(5, &[7, 8]);
        assert_eq!(decode(&bytes), Some((5, vec![7, 8])));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            assert_eq!((decode(&changed), decode(&bytes[..at])), (None, None));
        }
    }
}
