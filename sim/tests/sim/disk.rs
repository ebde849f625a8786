//! Checks that, without faults, the simulated disk behaves like a real directory.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::{fs, io};

use steadfast_replication::ports::{Disk, File};
use steadfast_server::os::FileDisk;
use steadfast_sim::base::rng::SimRng;
use steadfast_sim::ports::disk::SharedDiskImage;

const SEEDS: u64 = 20;
const OPERATIONS: u64 = 300;
const NAMES: [&str; 4] = ["log-1", "log-2", "meta", "snapshot-1"];
const OPEN_MAX: usize = 6;

fn poll_ready<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("an operation blocked on a disk without delays"),
    }
}

/// Formats a result for comparison. Errors are reduced to their kind, because the texts differ.
fn describe<T: std::fmt::Debug>(result: io::Result<T>) -> String {
    format!("{:?}", result.map_err(|error| error.kind()))
}

/// Runs random operations on a disk.
struct Process {
    disk: Arc<dyn Disk>,
    open: Vec<Box<dyn File>>,
}

impl Process {
    fn keep(&mut self, opened: io::Result<Box<dyn File>>) -> String {
        let result = describe(opened.as_ref().map(drop).map_err(|error| error.kind().into()));
        self.open.extend(opened.ok());
        result
    }

    /// Runs one operation, and returns a description of it and its result.
    fn step(&mut self, rng: &mut SimRng) -> String {
        let (name, other) = (rng.pick(&NAMES), rng.pick(&NAMES));
        let (kind, at) = (rng.below(13), rng.below(OPEN_MAX as u64) as usize);
        let (offset, length) = (rng.below(3000), rng.below(1500) as usize);
        let byte = rng.below(256) as u8;
        let result = match kind {
            0 | 1 => {
                let created = self.disk.create(name);
                self.keep(created)
            }
            2 | 3 => {
                let opened = self.disk.open(name);
                self.keep(opened)
            }
            4 => describe(self.disk.rename(name, other)),
            5 => describe(self.disk.remove(name)),
            6 => describe(poll_ready(self.disk.sync_directory())),
            7 => describe(self.disk.list().map(|mut names| {
                names.sort();
                names
            })),
            _ => self.on_file(kind, at, offset, length, byte),
        };
        if self.open.len() > OPEN_MAX {
            self.open.remove(at);
        }
        format!("{kind} {name} {other} file {at} at {offset} {length}: {result}")
    }

    fn on_file(&mut self, kind: u64, at: usize, offset: u64, length: usize, byte: u8) -> String {
        let Some(file) = self.open.get_mut(at) else { return String::new() };
        match kind {
            8 => describe(file.len()),
            9 => describe(file.set_len(offset)),
            10 => {
                let mut buffer = vec![0; length];
                let read = file.read_at(&mut buffer, offset);
                describe(read.map(|count| buffer[..count].to_vec()))
            }
            11 => describe(file.write_at(&vec![byte; length], offset)),
            _ => describe(poll_ready(file.sync())),
        }
    }
}

/// Compares lengths, contents, names and error kinds, including those of files that were unlinked
/// while open.
#[test]
fn simulated_disk_matches_a_real_directory() {
    let name = format!("steadfast-sim-disk-{}", std::process::id());
    let directory = std::env::temp_dir().join(name);
    let (mut read, mut errors) = (0, 0);
    for seed in 0..SEEDS {
        fs::create_dir_all(&directory).expect("the directory can be created");
        let path = directory.to_str().expect("the path is UTF-8");
        let disk = FileDisk::open(path).expect("the directory can be opened");
        let mut real = Process { disk: Arc::new(disk), open: Vec::new() };
        let mut simulated =
            Process { disk: Arc::new(SharedDiskImage::default().mount()), open: Vec::new() };
        let (mut rng, mut same_rng) = (SimRng::new(seed, "disk"), SimRng::new(seed, "disk"));
        let mut before = Vec::new();
        for _ in 0..OPERATIONS {
            let (expected, found) = (real.step(&mut rng), simulated.step(&mut same_rng));
            assert_eq!(found, expected, "seed {seed}, after {before:#?}");
            read += u64::from(expected.contains("Ok(["));
            errors += u64::from(expected.contains("Err("));
            before.push(expected);
        }
        drop(real);
        fs::remove_dir_all(&directory).expect("the directory can be removed");
    }
    assert!(read > OPERATIONS && errors > OPERATIONS, "{read} reads, {errors} errors");
}
