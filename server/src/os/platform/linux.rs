//! The clock, file identity and resource usage on Linux.

use std::cell::OnceCell;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use rustix::event::PollFlags;
use rustix::fs::{
    AtFlags, CWD, IFlags, StatxFlags, ioctl_getflags, ioctl_setflags, major, minor, statx,
};
use rustix::param::page_size;
use rustix::time::{ClockId, clock_gettime};

use crate::ports::ProcessUsage;

/// The event of a socket whose peer has closed its side.
pub(in crate::os) const PEER_CLOSED: PollFlags = PollFlags::RDHUP;

/// Reads `CLOCK_BOOTTIME`. Unlike `CLOCK_MONOTONIC`, it counts the time in suspend.
#[inline]
pub(in crate::os) fn time_since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns a value that changes whenever the machine restarts.
pub(in crate::os) fn boot_id() -> Option<Vec<u8>> {
    fs::read("/proc/sys/kernel/random/boot_id").ok().filter(|id| !id.is_empty())
}

/// Returns a value that changes whenever the file system of `path` is mounted again, and so may have lost
/// cached pages. Its directory in sysfs lives exactly that long, whereas each start of a container gives
/// the mount a new ID. Only ext4 and XFS name that directory after their device.
pub(in crate::os) fn mount_id(path: &Path) -> Option<u64> {
    let device = fs::metadata(path).ok()?.dev();
    let link = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
    let name = link.file_name()?;
    let directory = |kind| fs::metadata(Path::new("/sys/fs").join(kind).join(name)).ok();
    ["ext4", "xfs"].into_iter().find_map(directory).map(|it| it.ino())
}

/// Returns a file's creation time in nanoseconds, which a copy cannot preserve. Inode numbers are
/// unsuitable, because some virtual file systems reassign them on each mount.
pub(in crate::os) fn creation_id(path: &Path) -> io::Result<Option<u128>> {
    // The standard library does not call `statx` with musl.
    let stat = match statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME) {
        Err(rustix::io::Errno::NOSYS) => return Ok(None),
        metadata => metadata?,
    };
    let is_known = stat.stx_mask & StatxFlags::BTIME.bits() != 0;
    let (seconds, nanos) = (stat.stx_btime.tv_sec, stat.stx_btime.tv_nsec);
    let nanos = u128::try_from(seconds).ok().map(|s| s * 1_000_000_000 + u128::from(nanos));
    Ok(nanos.filter(|_| is_known))
}

/// Makes Btrfs overwrite an empty file in place, so that its allocated space stays usable on a full disk.
pub(in crate::os) fn disable_copy_on_write(file: &fs::File) {
    // Other file systems reject the flag.
    let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
}

/// Reads the resource usage of the process that has first used it. Monitoring asks often, so it keeps
/// what is expensive to find.
#[derive(Default)]
pub(in crate::os) struct UsageReader {
    /// The file `statm` (proc(5)), and the memory of the machine.
    opened: OnceCell<(Option<fs::File>, u64)>,
}

impl UsageReader {
    /// Returns the memory sizes, which are 0 without `/proc`, and the CPU times. `main_cpu` is that of
    /// the calling thread.
    pub(in crate::os) fn read(&self) -> ProcessUsage {
        let open = || (fs::File::open("/proc/self/statm").ok(), total_memory());
        let (statm, total_bytes) = self.opened.get_or_init(open);
        ProcessUsage {
            resident_bytes: statm.as_ref().and_then(resident_pages).unwrap_or(0)
                * page_size() as u64,
            total_bytes: *total_bytes,
            cpu: cpu_times(UsageWho::RUSAGE_SELF),
            main_cpu: cpu_times(UsageWho::RUSAGE_THREAD),
            ..ProcessUsage::default()
        }
    }
}

fn resident_pages(statm: &fs::File) -> Option<u64> {
    let mut text = [0; 128];
    let length = statm.read_at(&mut text, 0).ok()?;
    str::from_utf8(&text[..length]).ok()?.split(' ').nth(1)?.parse().ok()
}

fn cpu_times(who: UsageWho) -> (Duration, Duration) {
    let usage = getrusage(who).expect("the argument is valid");
    [usage.user_time(), usage.system_time()]
        .map(|time| Duration::from_micros(time.num_microseconds() as u64))
        .into()
}

fn total_memory() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}
