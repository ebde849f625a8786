//! Process statistics and control. The statistics come from `/proc` and are zero on other systems.

use std::fs;
use std::time::{Duration, Instant};

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Signal, getpid, kill_process};
use rustix::system::uname;

use super::{allocator, disk, service, watchdog};
use crate::ports::{Process, ProcessUsage, StopCause};

/// The current OS process.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemProcess;

/// Field positions in a `stat` file (proc(5)), counted after the process name.
const USER_TIME: usize = 11;
const SYSTEM_TIME: usize = 12;
const RESIDENT_PAGES: usize = 21;

/// How often a sleep checks for SIGTERM.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Process for SystemProcess {
    fn usage(&self) -> ProcessUsage {
        let process = ProcStat::read("/proc/self/stat");
        let main = ProcStat::read("/proc/thread-self/stat"); // the caller is the event loop thread
        let path = std::env::current_exe().unwrap_or_default();
        let system = uname();
        let parts = [system.sysname(), system.release(), system.machine()];
        ProcessUsage {
            resident_bytes: process.number(RESIDENT_PAGES) * page_size() as u64,
            total_bytes: total_memory(),
            cpu: process.times(),
            main_cpu: main.times(),
            system: parts.map(|part| part.to_string_lossy().into_owned()).join(" "),
            executable: path.display().to_string(),
        }
    }

    fn take_longest_sync(&self) -> Duration {
        disk::take_longest_sync()
    }

    fn release_memory(&self) {
        allocator::release_memory();
    }

    fn report_ready(&self) {
        service::report_ready();
    }

    fn sleep(&self, duration: Duration) {
        let start = Instant::now();
        while let Some(left) = duration.checked_sub(start.elapsed())
            && !self.is_stop_requested()
        {
            std::thread::sleep(left.min(STOP_CHECK_INTERVAL));
        }
    }

    fn request_stop(&self) {
        watchdog::STOP_CAUSE.get_or_init(|| StopCause::ShutdownNosave);
        if let Err(error) = kill_process(getpid(), Signal::TERM) {
            tracing::error!(
                "cannot shut down, because sending SIGTERM to this process failed: {error}"
            );
        }
    }

    fn is_stop_requested(&self) -> bool {
        watchdog::has_received_signal()
    }

    fn stop_cause(&self) -> Option<StopCause> {
        watchdog::STOP_CAUSE.get().copied()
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn usage_is_plausible() {
        let usage = SystemProcess.usage();
        assert!(usage.resident_bytes > 1 << 20 && usage.resident_bytes < usage.total_bytes);
        assert!(usage.system.starts_with("Linux ") && !usage.executable.is_empty());
        let has_spent =
            |usage: &ProcessUsage| !usage.cpu.0.is_zero() && !usage.main_cpu.0.is_zero();
        while !has_spent(&SystemProcess.usage()) {} // spin until some CPU time has been counted
    }
}
