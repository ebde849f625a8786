//! Verifies the checksums of an archive, and that its log has no gap after its first state. The log
//! is not replayed, so the check needs little memory.

use std::error::Error;
use std::ops::RangeInclusive;

use steadfast_ops::history::{HistoryError, format_time};
use steadfast_replication::ports::Disk;
use steadfast_replication::storage::{Archive, HistoryReader, LogRecord};

use crate::bucket::BucketDisk;
use crate::progress::{Progress, Unit, print_result};

/// An archive in a bucket is downloaded in batches of about this size, to limit the disk space.
const BATCH_BYTES: u64 = 64 << 20;

/// What the files that have been read so far contain.
#[derive(Default)]
struct Contents {
    storage_id: Option<u128>,
    /// For each sequence of consecutive entries, the index before it and its last index.
    runs: Vec<(u64, u64)>,
    snapshots: Vec<u64>,
    /// The index and the Unix time in milliseconds of the newest state whose time is known.
    newest: (u64, u64),
    damage: Vec<String>,
}

/// Prints the report for a local archive. Returns whether the archive is intact.
pub(super) fn check_local(disk: &dyn Disk) -> Result<bool, Box<dyn Error>> {
    let mut contents = Contents::default();
    let last = Archive::open(disk)?.end();
    let progress = Progress::start("checking", Unit::Items("entries"), Some(last));
    contents.read(disk, &|index| progress.set_done(index))?;
    drop(progress);
    Ok(contents.report(&disk.describe("")))
}

/// Prints the report for an archive in a bucket. Returns whether the archive is intact.
pub(super) fn check_stored(disk: &BucketDisk) -> Result<bool, Box<dyn Error>> {
    let (mut contents, mut files, mut done) = (Contents::default(), disk.files(), 0);
    let progress = Progress::start("checking", Unit::Bytes, Some(files.values().sum()));
    while !files.is_empty() {
        let (mut batch, start) = (Vec::new(), done);
        while done - start < BATCH_BYTES
            && let Some((file, size)) = files.pop_first()
        {
            batch.push(file);
            done += size;
        }
        let batch = disk.select(&batch).download(&|bytes| progress.set_done(start + bytes))?;
        contents.read(&batch, &|_| ())?;
    }
    drop(progress);
    Ok(contents.report(&disk.describe("")))
}

impl Contents {
    /// Reads some files of the archive. They must be newer than the earlier ones of their kind.
    fn read(&mut self, disk: &dyn Disk, on_entry: &dyn Fn(u64)) -> Result<(), Box<dyn Error>> {
        let reader = HistoryReader::open(disk).map_err(HistoryError::from)?;
        let reader = reader.filter(|it| {
            *self.storage_id.get_or_insert_with(|| it.storage_id()) == it.storage_id()
        });
        let Some(reader) = reader else {
            let names = disk.list()?.join(", ");
            self.damage.push(format!("these files have no header of this archive: {names}"));
            return Ok(());
        };
        self.damage.extend_from_slice(reader.damage());
        for record in reader.records_after(0) {
            match record.map_err(HistoryError::from)? {
                LogRecord::Entry(entry) => {
                    on_entry(entry.index);
                    match self.runs.last_mut() {
                        Some((_, last)) if entry.index <= *last + 1 => {
                            *last = entry.index.max(*last);
                        }
                        _ => self.runs.push((entry.index - 1, entry.index)),
                    }
                    self.newest = entry.wall_ms().map_or(self.newest, |time| (entry.index, time));
                }
                LogRecord::Damage(damage) => self.damage.push(damage),
                LogRecord::Digests(_) | LogRecord::Uncommitted(_) => {}
            }
        }
        for snapshot in reader.snapshots() {
            match reader.verify_snapshot(snapshot.index) {
                Ok(()) => self.snapshots.push(snapshot.index),
                Err(error) => self.damage.push(error.without_advice()),
            }
            self.newest = self.newest.max((snapshot.index, snapshot.saved_ms));
        }
        Ok(())
    }

    /// Returns the ranges of the states that can be rebuilt.
    fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let empty_state = self.runs.first().map(|run| run.0).filter(|first| *first == 0);
        let bases = empty_state.into_iter().chain(self.snapshots.iter().copied());
        let run_at = |base| self.runs.iter().find(|(first, last)| (*first..=*last).contains(&base));
        let mut ranges: Vec<_> =
            bases.map(|base| base..=run_at(base).map_or(base, |run| run.1)).collect();
        ranges.dedup_by_key(|range| *range.end());
        ranges
    }

    fn report(&self, name: &str) -> bool {
        let (ranges, last) = (self.ranges(), self.runs.last().map_or(0, |run| run.1));
        self.damage.iter().for_each(|damage| print_result(format!("DAMAGED: {damage}")));
        let spans: Vec<_> =
            ranges.iter().map(|it| format!("entries {} to {}", it.start(), it.end())).collect();
        let (spans, time) = (spans.join(", and "), format_time(self.newest.1));
        let is_complete = matches!(&ranges[..], [range] if *range.end() >= last);
        let is_intact = is_complete && self.damage.is_empty();
        print_result(if is_intact {
            format!("{name}: an intact archive of {spans}, which ends at {time}")
        } else if ranges.is_empty() {
            format!(
                "{name}: INCOMPLETE: the start of the archive is missing, so it can restore nothing"
            )
        } else {
            format!(
                "{name}: INCOMPLETE: the archive is damaged or has a gap. It can restore only {spans}"
            )
        });
        is_intact
    }
}
