//! The clock, file identity and resource usage on Linux.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use rustix::event::PollFlags;
use rustix::fs::{
    AtFlags, CWD, IFlags, StatxFlags, ioctl_getflags, ioctl_setflags, major, minor, statx,
};
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::time::{ClockId, clock_gettime};

use crate::ports::ProcessUsage;

/// Field positions in a `stat` file (proc(5)), counted after the process name.
const USER_TIME: usize = 11;
const SYSTEM_TIME: usize = 12;
const RESIDENT_PAGES: usize = 21;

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

/// Returns the memory sizes and CPU times. `main_cpu` is that of the calling thread.
pub(in crate::os) fn resource_usage() -> ProcessUsage {
    let process = ProcStat::read("/proc/self/stat");
    ProcessUsage {
        resident_bytes: process.number(RESIDENT_PAGES) * page_size() as u64,
        total_bytes: total_memory(),
        cpu: process.times(),
        main_cpu: ProcStat::read("/proc/thread-self/stat").times(),
        ..ProcessUsage::default()
    }
}

/// The fields of a `stat` file after the process name, which may contain any character. All are 0
/// without `/proc`.
struct ProcStat(Vec<u64>);

impl ProcStat {
    fn read(path: &str) -> Self {
        let text = fs::read_to_string(path).unwrap_or_default();
        let fields = text.rsplit_once(") ").map_or("", |(_, fields)| fields);
        Self(fields.split_ascii_whitespace().map(|field| field.parse().unwrap_or(0)).collect())
    }

    fn number(&self, index: usize) -> u64 {
        self.0.get(index).copied().unwrap_or(0)
    }

    fn times(&self) -> (Duration, Duration) {
        let ticks = clock_ticks_per_second().max(1);
        let time = |index| Duration::from_millis(self.number(index) * 1000 / ticks);
        (time(USER_TIME), time(SYSTEM_TIME))
    }
}

fn total_memory() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}
