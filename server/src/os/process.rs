//! Process statistics and control.

use std::cell::{OnceCell, RefCell};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Signal, getpid, kill_process};
use rustix::system::uname;
use steadfast_status::PeerTrust;

use super::cpu_quota::CpuQuota;
use super::{Credentials, allocator, disk, platform, service, spill, watchdog};
use crate::config::LogSettings;
use crate::ports::{FileReport, Process, ProcessUsage, StopCause};

/// The current OS process.
#[derive(Default)]
pub struct SystemProcess {
    credentials: Option<Credentials>,
    file_report: Arc<Mutex<FileReport>>,
    cpu_quota: RefCell<CpuQuota>,
    usage: platform::UsageReader,
    /// The name of the system, and the path of the program.
    names: OnceCell<(String, String)>,
}

impl SystemProcess {
    /// Returns the process of a node that uses these TLS credentials. Another thread updates
    /// `file_report`.
    pub fn new(credentials: Credentials, file_report: Arc<Mutex<FileReport>>) -> Self {
        Self { credentials: Some(credentials), file_report, ..Self::default() }
    }
}

/// How often a sleep checks for SIGTERM.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Process for SystemProcess {
    fn usage(&self) -> ProcessUsage {
        let (system, executable) = self.names.get_or_init(|| {
            let (system, path) = (uname(), std::env::current_exe().unwrap_or_default());
            let parts = [system.sysname(), system.release(), system.machine()];
            (parts.map(|part| part.to_string_lossy()).join(" "), path.display().to_string())
        });
        ProcessUsage { system: system.clone(), executable: executable.clone(), ..self.usage.read() }
    }

    fn take_longest_sync(&self) -> Duration {
        disk::take_longest_sync()
    }

    fn can_spill(&self) -> bool {
        spill::has_file()
    }

    fn spilled_bytes(&self) -> (u64, u64) {
        spill::spilled_bytes()
    }

    fn pause_for_cpu_quota(&self, weight: u32) -> Duration {
        self.cpu_quota.borrow_mut().pause(weight)
    }

    fn release_memory(&self) {
        allocator::release_memory();
    }

    fn report_ready(&self) {
        service::report_ready();
    }

    fn fill_entropy(&self, bytes: &mut [u8]) -> io::Result<()> {
        super::fill_entropy(bytes)
    }

    fn configure_logging(&self, settings: &LogSettings) {
        super::logging::reload_settings(settings);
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
        watchdog::record_stop_cause(StopCause::ShutdownNosave);
        if let Err(error) = kill_process(getpid(), Signal::TERM) {
            tracing::error!(
                "cannot shut down, because sending SIGTERM to this process failed: {error}"
            );
        }
    }

    fn exit(&self) {
        super::logging::flush();
        std::process::exit(1);
    }

    fn is_stop_requested(&self) -> bool {
        watchdog::has_received_signal()
    }

    fn file_report(&self) -> FileReport {
        let mut report = self.file_report.lock().unwrap_or_else(PoisonError::into_inner).clone();
        report.warnings.extend(self.credentials.iter().flat_map(Credentials::warnings));
        report
    }

    fn peer_trust(&self) -> Option<PeerTrust> {
        self.credentials.as_ref()?.peer_trust()
    }

    fn stop_cause(&self) -> Option<StopCause> {
        watchdog::stop_cause()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_plausible() {
        let usage = SystemProcess::default().usage();
        assert!(usage.resident_bytes > 1 << 20 && usage.resident_bytes < usage.total_bytes);
        let kernel = if cfg!(target_os = "macos") { "Darwin " } else { "Linux " };
        assert!(usage.system.starts_with(kernel) && !usage.executable.is_empty());
        let has_spent =
            |usage: &ProcessUsage| !usage.cpu.0.is_zero() && !usage.main_cpu.0.is_zero();
        while !has_spent(&SystemProcess::default().usage()) {} // spin until some CPU time has been counted
    }
}
