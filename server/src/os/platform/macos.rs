//! The clock, file identity and resource usage on macOS.
#![allow(unsafe_code)] // calls the C library

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io, mem};

use rustix::param::page_size;

use crate::ports::ProcessUsage;

/// Does nothing, because macOS has no such setting.
pub(in crate::os) const fn disable_copy_on_write(_file: &fs::File) {}

/// Reads `CLOCK_MONOTONIC_RAW`, which on macOS counts sleep and ignores changes to the wall clock
/// (`man clock_gettime`). `std::time::Instant` reads a clock that stops during sleep.
pub(in crate::os) fn time_since_boot() -> Duration {
    read_clock(libc::CLOCK_MONOTONIC_RAW)
}

/// Returns a value that changes whenever the machine restarts.
pub(in crate::os) fn boot_id() -> Option<Vec<u8>> {
    let mut id = [0_u8; 64];
    let (name, mut length) = (c"kern.bootsessionuuid".as_ptr(), id.len());
    // SAFETY: the name ends with a NUL, and the call writes at most `length` bytes to `id`.
    let status = unsafe {
        libc::sysctlbyname(name, id.as_mut_ptr().cast(), &raw mut length, std::ptr::null_mut(), 0)
    };
    (status == 0).then(|| id.to_vec())
}

/// The event of a socket whose peer has closed its side.
pub(in crate::os) const PEER_CLOSED: rustix::event::PollFlags = rustix::event::PollFlags::HUP;

/// Nothing shows whether a volume has been mounted again.
pub(in crate::os) const fn mount_id(_path: &Path) -> Option<u64> {
    None
}

fn read_clock(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes one `timespec`.
    let result = unsafe { libc::clock_gettime(clock, &raw mut time) };
    assert_eq!(result, 0, "every macOS release that Rust supports has this clock");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Combines a file's creation time and inode number into 64 bits. The time alone is not enough,
/// because Finder, Time Machine and `clonefile` preserve it. APFS does not reuse inode numbers.
pub(in crate::os) fn creation_id(path: &Path) -> io::Result<Option<u128>> {
    let metadata = fs::metadata(path)?;
    let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    // Reversed, so that small differences in the two numbers cannot cancel each other.
    Ok(created.map(|at| at.as_nanos() ^ u128::from(metadata.ino().reverse_bits())))
}

/// Reads the resource usage of the process.
#[derive(Default)]
pub(in crate::os) struct UsageReader;

impl UsageReader {
    #[allow(clippy::unused_self)] // the signature is the same on all platforms
    pub(in crate::os) fn read(&self) -> ProcessUsage {
        resource_usage()
    }
}

/// Returns the memory sizes and CPU times, with 0 for any that cannot be read. `main_cpu` is that of
/// the calling thread, and all of it counts as user time.
fn resource_usage() -> ProcessUsage {
    // SAFETY: both structures hold only integers, and each call writes at most one structure.
    let (task, usage, pages) = unsafe {
        let (mut task, mut usage) = mem::zeroed::<(libc::proc_taskinfo, libc::rusage)>();
        let bytes = size_of_val(&task) as libc::c_int;
        libc::proc_pidinfo(
            libc::getpid(),
            libc::PROC_PIDTASKINFO,
            0,
            (&raw mut task).cast(),
            bytes,
        );
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        (task, usage, libc::sysconf(libc::_SC_PHYS_PAGES))
    };
    let duration =
        |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    ProcessUsage {
        resident_bytes: task.pti_resident_size,
        total_bytes: u64::try_from(pages).unwrap_or(0) * page_size() as u64,
        cpu: (duration(usage.ru_utime), duration(usage.ru_stime)),
        main_cpu: (read_clock(libc::CLOCK_THREAD_CPUTIME_ID), Duration::ZERO),
        ..ProcessUsage::default()
    }
}
