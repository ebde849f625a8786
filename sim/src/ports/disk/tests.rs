//! Tests of the simulated disk: durability, injected faults and triggers.

use super::*;
use ports::{Disk as _, File};
use std::future::Future;
use std::task::{Context, Poll, Waker};

/// Returns the output of a future that must be ready on the first poll.
fn poll_once<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("a sync without a delay was pending"),
    }
}

fn read_file(disk: &SimDisk, name: &str) -> Vec<u8> {
    let file = disk.open(name).expect("the file exists");
    let mut buffer = vec![0; file.len().expect("len succeeds") as usize];
    file.read_at(&mut buffer, 0).expect("read succeeds");
    buffer
}

#[test]
fn kill_keeps_page_cache_and_invalidates_handles() {
    let image = SharedDiskImage::default();
    let disk = image.mount();
    let mut file = disk.create("a").expect("create succeeds");
    file.write_at(b"hello", 0).expect("the disk has space");
    disk.kill();
    assert!(file.write_at(b"x", 0).is_err() && poll_once(file.sync()).is_err());
    assert_eq!(read_file(&image.mount(), "a"), b"hello");
}

/// Synced data and names always survive. Unsynced ones survive fully, partly or not at all.
#[test]
fn power_cut_keeps_synced_data() {
    let (mut kept_whole, mut kept_part, mut name_lost) = (0, 0, 0);
    for seed in 0..200 {
        let image = SharedDiskImage::default();
        let disk = image.mount();
        let mut file = disk.create("a").expect("create succeeds");
        file.write_at(&[1; 4096], 0).expect("the disk has space");
        poll_once(file.sync()).expect("sync succeeds");
        poll_once(disk.sync_directory()).expect("sync succeeds");
        file.write_at(&[2; 4096], 2048).expect("the disk has space");
        disk.create("b").expect("create succeeds");
        image.lock().power_cut(&mut SimRng::new(seed, "cut"));
        let after = read_file(&image.mount(), "a");
        assert!(after.iter().take(2048).all(|byte| *byte == 1), "synced bytes");
        assert!(after.iter().all(|byte| *byte <= 2));
        let new = after.iter().fold(0, |sum, byte| sum + usize::from(*byte == 2));
        kept_whole += usize::from(new == 4096);
        kept_part += usize::from(new > 0 && new < 4096);
        name_lost += usize::from(image.mount().open("b").is_err());
    }
    assert!(kept_whole > 0 && kept_part > 0 && name_lost > 0 && name_lost < 200);
}

#[test]
fn failed_sync_loses_data_despite_successful_retry() {
    let image = SharedDiskImage::default();
    let disk = image.mount();
    let mut file = disk.create("a").expect("create succeeds");
    file.write_at(&[1; 512], 0).expect("the disk has space");
    poll_once(file.sync()).expect("sync succeeds");
    poll_once(disk.sync_directory()).expect("sync succeeds");
    file.write_at(&[2; 512], 0).expect("the disk has space");
    image.lock().faults.sync_fails_once = true;
    assert!(poll_once(file.sync()).is_err());
    poll_once(file.sync()).expect("the second sync reports success");
    assert_eq!(read_file(&disk, "a"), [2; 512]);
    image.lock().power_cut(&mut SimRng::new(1, "cut"));
    assert_eq!(read_file(&image.mount(), "a"), [1; 512]);
}

/// Data written during a sync does not become durable, and earlier data is durable only once the
/// sync ends.
#[test]
fn sync_covers_only_data_written_before_it_began() {
    let image = SharedDiskImage::default();
    let disk = image.mount();
    let mut file = disk.create("a").expect("create succeeds");
    poll_once(disk.sync_directory()).expect("sync succeeds");
    file.write_at(&[1; 1024], 0).expect("the disk has space");
    let inode = image.lock().names["a"];
    let pending = image.lock().inode(inode).begin_sync();
    let early = image.copy();
    file.write_at(&[2; 512], 512).expect("the disk has space");
    image.lock().inode(inode).end_sync(pending);
    early.lock().lose_unsynced();
    assert_eq!(read_file(&early.mount(), "a"), b"");
    let mut kept = BTreeSet::new();
    for seed in 0..50 {
        let copy = image.copy();
        copy.lock().power_cut(&mut SimRng::new(seed, "cut"));
        let after = read_file(&copy.mount(), "a");
        assert_eq!(after.get(..512), Some(&[1; 512][..]));
        kept.insert(after.get(600).copied());
    }
    assert_eq!(kept, BTreeSet::from([Some(1), Some(2)]));
}

/// The error must be `StorageFull`, which the log store checks for.
#[test]
fn full_disk_rejects_growth() {
    let image = SharedDiskImage::default();
    let disk = image.mount();
    let mut file = disk.create("a").expect("create succeeds");
    file.write_at(&[1; 10], 0).expect("the disk has space");
    image.lock().faults.full = true;
    let error = file.write_at(&[2; 10], 5).expect_err("the file cannot grow");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    file.write_at(&[2; 5], 5).expect("existing data can be overwritten");
    assert_eq!(disk.free_bytes().expect("the query succeeds"), 0);
}

/// Creates a disk with one durable file, `log-1`, of three sectors.
fn disk_with_synced_file() -> (SharedDiskImage, SimDisk, Box<dyn File>) {
    let image = SharedDiskImage::default();
    let disk = image.mount();
    let mut file = disk.create("log-1").expect("create succeeds");
    file.write_at(&[1; 1536], 0).expect("the disk has space");
    poll_once(file.sync()).expect("sync succeeds");
    poll_once(disk.sync_directory()).expect("sync succeeds");
    (image, disk, file)
}

fn errno_of(result: io::Result<impl Sized>) -> Option<i32> {
    result.err().and_then(|error| error.raw_os_error())
}

/// A failed write leaves a prefix of its data. A failed read or open changes nothing.
#[test]
fn one_shot_faults_fail_one_operation() {
    let (image, disk, mut file) = disk_with_synced_file();
    image.lock().faults.write_fails_once = Some(50);
    assert_eq!(errno_of(file.write_at(&[2; 100], 0)), Some(5));
    assert_eq!(read_file(&disk, "log-1").get(49..51), Some(&[2, 1][..]));
    file.write_at(&[3; 100], 0).expect("the retry succeeds");
    image.lock().faults.read_fails_once = true;
    assert_eq!(errno_of(file.read_at(&mut [0; 10], 0)), Some(5));
    assert_eq!(file.read_at(&mut [0; 10], 0).expect("the retry succeeds"), 10);
    for (failure, errno) in [(OpenFailure::Denied, 13), (OpenFailure::TooManyFiles, 24)] {
        image.lock().faults.open_fails_once = Some(failure);
        assert_eq!(errno_of(disk.open("log-1")), Some(errno));
        image.lock().faults.open_fails_once = Some(failure);
        assert_eq!(errno_of(disk.create("new")), Some(errno));
        assert!(disk.open("log-1").is_ok() && disk.open("new").is_err());
    }
    assert_eq!(image.lock().take_errors().len(), 6);
}

/// A write that does not fit is partially applied, and removing a file frees its space.
#[test]
fn free_space_is_counted_in_bytes() {
    let (image, disk, mut file) = disk_with_synced_file();
    image.lock().faults.free_bytes = Some(10);
    let error = file.write_at(&[2; 20], 1530).expect_err("4 bytes too many");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(file.len().expect("the query succeeds"), 1546);
    assert_eq!(disk.free_bytes().expect("the query succeeds"), 0);
    file.write_at(&[3; 100], 0).expect("the file does not grow");
    assert!(file.set_len(2000).is_err());
    file.set_len(1540).expect("the file shrinks");
    assert_eq!(disk.free_bytes().expect("the query succeeds"), 6);
    let mut other = disk.create("other").expect("an empty file needs no space");
    other.write_at(&[4; 6], 0).expect("the write fits");
    disk.remove("log-1").expect("the file exists");
    assert_eq!(disk.free_bytes().expect("the query succeeds"), 1540);
    image.lock().faults.free_bytes = None;
    other.write_at(&[4; 4000], 0).expect("space is available again");
}

/// A phantom write reports success, and the file grows as if the data had been written.
#[test]
fn phantom_write_only_extends_file() {
    let (image, disk, mut file) = disk_with_synced_file();
    image.lock().faults.phantom_writes = 1;
    file.write_at(&[2; 1000], 1000).expect("the write reports success");
    poll_once(file.sync()).expect("sync succeeds");
    let expected = [&[1; 1536][..], &[0; 464]].concat();
    assert_eq!(read_file(&disk, "log-1"), expected);
    file.write_at(&[2; 1000], 1000).expect("the disk has space");
    assert_eq!(read_file(&disk, "log-1").get(1000), Some(&2));
}

/// A misdirected write is durable and does not extend any file.
#[test]
fn misdirected_write_overwrites_other_data() {
    let (image, disk, mut file) = disk_with_synced_file();
    let mut other = disk.create("log-2").expect("create succeeds");
    other.write_at(&[5; 600], 0).expect("the disk has space");
    poll_once(other.sync()).expect("sync succeeds");
    poll_once(disk.sync_directory()).expect("sync succeeds");
    let misdirect = |misdirection, file: &mut Box<dyn File>| {
        image.lock().faults.misdirect_next = Some(misdirection);
        file.write_at(&[2; 512], 512).expect("the write reports success");
        image.lock().lose_unsynced();
        let disk = image.mount();
        (read_file(&disk, "log-1"), read_file(&disk, "log-2"), image.lock().take_errors().concat())
    };
    let (one, two, description) = misdirect(Misdirection::By(512), &mut file);
    assert_eq!(
        (one.get(1000), one.get(1024), one.len(), two),
        (Some(&1), Some(&2), 1536, vec![5; 600])
    );
    assert!(description.contains("log-1 at 1024"), "{description}");
    let (one, two, description) = misdirect(Misdirection::OtherFile, &mut file);
    assert_eq!(one.get(512..1024), Some(&[1; 512][..]));
    assert_eq!((two.get(511), two.get(512), two.len()), (Some(&5), Some(&2), 600));
    assert!(description.contains("88 bytes"), "{description}");
    let (one, ..) = misdirect(Misdirection::By(-1000), &mut file);
    assert_eq!(
        one.get(..1024),
        Some(&[1; 1024][..]),
        "the write would land before the start of the file"
    );
}

/// Corruption never hits preallocated zeros, and survives a power cut.
#[test]
fn corruption_hits_durable_data_of_matching_files() {
    let mut kinds_seen = BTreeSet::new();
    for seed in 0..100 {
        let (image, disk, mut file) = disk_with_synced_file();
        file.set_len(1 << 16).expect("the disk has space");
        file.write_at(&[7; 512], 512).expect("the disk has space");
        disk.create("snapshot-1").expect("create succeeds");
        let mut rng = SimRng::new(seed, "rot");
        assert_eq!(
            image.lock().corrupt(DiskCorruption::BitFlip, FileFilter::Snapshots, &mut rng),
            None
        );
        let kind = rng.pick(&[
            DiskCorruption::BitFlip,
            DiskCorruption::BadSectors,
            DiskCorruption::ZeroedSector,
        ]);
        let description =
            image.lock().corrupt(kind, FileFilter::Segments, &mut rng).expect("there is data");
        assert!(description.contains("log-1"), "{description}");
        image.lock().lose_unsynced();
        let disk = image.mount();
        let mut file = disk.open("log-1").expect("the file exists");
        let mut buffer = vec![0; 1536];
        let read = file.read_at(&mut buffer, 0);
        if kind == DiskCorruption::BadSectors {
            assert_eq!(errno_of(read), Some(5));
            file.write_at(&[1; 1535], 0).expect("the disk has space");
            file.write_at(&[1; 5120], 1024).expect("the disk has space");
            assert!(file.read_at(&mut buffer, 0).is_ok(), "the sectors were rewritten");
        } else {
            assert_eq!(read.expect("read succeeds"), 1536);
            let corrupted = buffer.iter().filter(|byte| **byte != 1).count();
            assert_eq!(
                corrupted,
                if kind == DiskCorruption::BitFlip { 1 } else { 512 },
                "{description}"
            );
            assert!(buffer.get(512..1024).expect("three sectors").iter().all(|byte| *byte == 1));
        }
        kinds_seen.insert(format!("{kind:?}"));
    }
    assert_eq!(kinds_seen.len(), 3);
}

/// A restored backup has the contents that were visible when it was taken, and is durable.
#[test]
fn disks_are_wiped_and_restored() {
    let (image, disk, mut file) = disk_with_synced_file();
    file.write_at(&[2; 512], 0).expect("the disk has space");
    let backup = image.copy();
    file.write_at(&[3; 512], 0).expect("the disk has space");
    disk.create("later").expect("create succeeds");
    image.lock().wipe();
    assert_eq!(image.mount().list().expect("the query succeeds"), Vec::<String>::new());
    image.restore_from(&backup, RestoreMode::Copied);
    image.lock().lose_unsynced();
    assert_eq!(image.mount().list().expect("the query succeeds"), ["log-1"]);
    assert_eq!(read_file(&image.mount(), "log-1").get(511..513), Some(&[2, 1][..]));
}

/// A rename that survives a power cut must apply to its original file. This holds even if earlier
/// operations were lost and the old name now refers to another file. Found by swarm seed 11639 at
/// commit 712606a.
#[test]
fn surviving_rename_refers_to_original_inode() {
    let mut renamed = 0;
    for seed in 0..200 {
        let (image, disk, _file) = disk_with_synced_file();
        disk.remove("log-1").expect("the file exists");
        let mut file = disk.create("log-1").expect("the name is free");
        file.write_at(&[7; 512], 0).expect("the disk has space");
        poll_once(file.sync()).expect("sync succeeds");
        disk.rename("log-1", "log-2").expect("the file exists");
        image.lock().power_cut(&mut SimRng::new(seed, "power"));
        let disk = image.mount();
        if disk.open("log-2").is_ok() {
            assert_eq!(read_file(&disk, "log-2"), [7; 512], "seed {seed}");
            renamed += 1;
        }
    }
    assert!(renamed > 50, "{renamed}");
}

#[test]
fn removed_file_is_kept_while_open() {
    let (image, disk, file) = disk_with_synced_file();
    disk.remove("log-1").expect("the file exists");
    poll_once(disk.sync_directory()).expect("sync succeeds");
    assert_eq!(file.read_at(&mut [0; 10], 0).expect("read succeeds"), 10);
    assert_eq!(image.lock().inodes.len(), 1);
    drop(file);
    assert_eq!(image.lock().inodes.len(), 0);
}

/// All handles stop working immediately, and the disk is left in the state before or after the
/// operation.
#[test]
fn trigger_kills_process_at_each_operation() {
    use IoKind::{Create, Open, Read, Remove, Rename, SetLen, Sync, SyncDirectory, Write};
    let run = |kind, moment, nth| {
        let (image, _, _) = disk_with_synced_file();
        let disk = image.mount();
        image.lock().arm(Some(IoTrigger { kind, filter: FileFilter::Any, nth, moment }));
        let work = || -> io::Result<()> {
            let mut file = disk.open("log-1")?;
            file.read_at(&mut [0; 1], 0)?;
            file.write_at(&[2; 512], 0)?;
            file.set_len(2048)?;
            poll_once(file.sync())?;
            disk.create("a")?;
            disk.rename("a", "b")?;
            disk.remove("b")?;
            poll_once(disk.sync_directory())
        };
        let died = work().is_err();
        assert_eq!(died, disk.gate().is_closed() && disk.list().is_err());
        let fired = image.lock().take_fired().map(|event| event.to_string());
        assert_eq!(died, fired.is_some() && !image.lock().is_armed());
        (image, fired.unwrap_or_default())
    };
    let expected_events = [
        (Create, "Create a"),
        (Open, "Open log-1"),
        (Read, "Read log-1 1 at 0"),
        (Write, "Write log-1 512 at 0"),
        (SetLen, "SetLen log-1 to 2048"),
        (Sync, "Sync log-1"),
        (SyncDirectory, "SyncDirectory "),
        (Rename, "Rename a"),
        (Remove, "Remove b"),
    ];
    for (kind, text) in expected_events {
        for moment in [IoPhase::Before, IoPhase::During, IoPhase::After] {
            assert_eq!(run(Some(kind), moment, 1).1, text);
        }
    }
    let seen = |kind, moment| {
        let (image, _) = run(Some(kind), moment, 1);
        let cached = read_file(&image.mount(), "log-1");
        image.lock().lose_unsynced();
        (cached, read_file(&image.mount(), "log-1").first().copied())
    };
    assert_eq!(seen(Write, IoPhase::Before), (vec![1; 1536], Some(1)));
    assert_eq!(seen(Write, IoPhase::After).0.first(), Some(&2));
    assert_eq!(seen(SetLen, IoPhase::Before).0.len(), 1536);
    assert_eq!(seen(SetLen, IoPhase::After).0.len(), 2048);
    assert_eq!(seen(Sync, IoPhase::Before).1, Some(1));
    assert_eq!(seen(Sync, IoPhase::During).1, Some(1));
    assert_eq!(seen(Sync, IoPhase::After).1, Some(2));
    assert_eq!(run(None, IoPhase::Before, 3).1, "Sync log-1", "opens and reads do not count");
    assert_eq!(run(None, IoPhase::Before, 8).1, "", "there are only seven operations");
}

/// A trigger counts only matching files, and operations are recorded only when recording is on.
#[test]
fn operations_are_recorded_and_counted() {
    let (image, disk, mut file) = disk_with_synced_file();
    assert!(image.lock().take_events().is_empty(), "recording is off");
    image.lock().record_events(true);
    let filter = FileFilter::Named("snap");
    let trigger = IoTrigger { kind: Some(IoKind::Write), filter, nth: 1, moment: IoPhase::After };
    image.lock().arm(Some(trigger));
    file.write_at(&[2; 10], 20).expect("the trigger does not match this file");
    let mut snapshot = disk.create("snapshot-1").expect("create succeeds");
    assert!(snapshot.write_at(&[3; 5], 0).is_err());
    let events: Vec<_> = image.lock().take_events().iter().map(IoEvent::to_string).collect();
    assert_eq!(events, ["Write log-1 10 at 20", "Create snapshot-1", "Write snapshot-1 5 at 0"]);
    assert_eq!(image.lock().count_of(IoKind::Write), 3);
    let copy = image.copy();
    read_file(&copy.mount(), "log-1");
    assert!(copy.lock().take_events().is_empty() && image.lock().take_events().is_empty());
}
