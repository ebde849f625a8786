//! Keeps background work within the CPU quota of the process, as set by `docker run --cpus`.
//!
//! Once a control group has used up its quota, the kernel stops all its threads for the rest of the
//! period, which is usually 100 ms. Clients would wait that long. Background work therefore pauses
//! while the whole process uses more than a fixed share of the quota.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::cgroups::control_groups;

/// The share of the quota that background work may fill. The rest is for bursts of requests.
const QUOTA_SHARE: f64 = 0.75;
/// The most CPU time that the pause after an ordinary step makes up for. Background work thus
/// continues even if the clients alone use more than the share.
const PAUSE_CPU_MAX: Duration = Duration::from_millis(2);
/// How often the quota is read, because it can change while the process runs.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The quota, and how much of it the process has used recently.
#[derive(Default)]
pub(super) struct CpuQuota {
    /// The quota in cores, if there is one, and when it was read.
    cores: Option<f64>,
    read_at: Option<Instant>,
    /// The time of the last measurement, and the CPU time of the process until then.
    measured: Option<(Instant, Duration)>,
    /// The CPU time above the share that the process has yet to make up for.
    excess: Duration,
}

impl CpuQuota {
    /// Returns how long background work should pause now, if its steps cost `weight` ordinary ones.
    pub(super) fn pause(&mut self, weight: u32) -> Duration {
        let now = Instant::now();
        if self.read_at.is_none_or(|at| now >= at + READ_INTERVAL) {
            (self.cores, self.read_at) = (read_cores(), Some(now));
        }
        let Some(cores) = self.cores else { return Duration::ZERO };
        let cpu = clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default();
        let (then, cpu_then) = self.measured.replace((now, cpu)).unwrap_or((now, cpu));
        self.record(cores, now - then, cpu.saturating_sub(cpu_then), weight)
    }

    /// Records that the process has used `cpu` within `elapsed`, and returns the pause.
    fn record(&mut self, cores: f64, elapsed: Duration, cpu: Duration, weight: u32) -> Duration {
        let allowed_cores = cores * QUOTA_SHARE;
        let excess = (self.excess + cpu).saturating_sub(elapsed.mul_f64(allowed_cores));
        self.excess = excess.min(PAUSE_CPU_MAX * weight);
        self.excess.div_f64(allowed_cores)
    }
}

/// Returns the lowest quota of the process's control groups, in cores.
fn read_cores() -> Option<f64> {
    let read = |group: &Path, name| fs::read_to_string(group.join(name)).unwrap_or_default();
    let v2 = control_groups("/sys/fs/cgroup").into_iter().map(|group| read(&group, "cpu.max"));
    let v1 = control_groups("/sys/fs/cgroup/cpu")
        .into_iter()
        .map(|group| read(&group, "cpu.cfs_quota_us") + &read(&group, "cpu.cfs_period_us"));
    v2.chain(v1).filter_map(|text| parse_cores(&text)).min_by(f64::total_cmp)
}

/// Parses a quota and its period. A group without a quota has `max` or -1 instead.
fn parse_cores(text: &str) -> Option<f64> {
    let mut numbers =
        text.split_whitespace().map(|word| word.parse::<u64>().ok().filter(|it| *it > 0));
    Some(numbers.next()?? as f64 / numbers.next()?? as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_of_both_cgroup_versions_are_parsed() {
        let texts = ["25000 100000\n", "300000\n100000\n", "max 100000\n", "-1\n100000\n", ""];
        assert_eq!(texts.map(parse_cores), [Some(0.25), Some(3.0), None, None, None]);
    }

    /// Returns the shares of a core that background work and the whole process use, on a quarter
    /// of a core and beside clients that use the given share.
    fn shares_beside(clients: f64, step_micros: u64, weight: u32) -> (f64, f64) {
        let (mut quota, step) = (CpuQuota::default(), Duration::from_micros(step_micros));
        let (mut pause, mut total) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..1000 {
            let elapsed = pause + step;
            pause = quota.record(0.25, elapsed, step + elapsed.mul_f64(clients), weight);
            total += elapsed;
        }
        let background = (step * 1000).div_duration_f64(total);
        (background, background + clients)
    }

    #[test]
    fn background_work_uses_what_the_clients_leave_and_never_stops() {
        for (step_micros, weight) in [(300, 1), (2000, 5)] {
            for clients in [0.0, 0.1, 0.15] {
                let (_, process) = shares_beside(clients, step_micros, weight);
                assert!((0.18..0.2).contains(&process), "{clients}, {weight}: {process}");
            }
            assert!(shares_beside(0.25, step_micros, weight).0 > 0.02);
        }
    }
}
