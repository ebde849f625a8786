//! Minimizes a failing plan. It first removes faults by delta debugging (Zeller and Hildebrandt
//! 2002), and then reduces the run time, clients, workloads, fault durations and client steps. A
//! smaller plan is kept if its first violation has the same signature.

use std::time::{Duration, Instant};

use super::ToolError;
use super::outcome::RunOutcome;
use super::sweep::{RunOptions, sweep};
use crate::plan::{Plan, PlannedFault, Trigger, WorkloadKind};

/// The result of minimizing a plan.
#[derive(Debug)]
pub struct Minimized {
    /// The smallest failing plan that was found.
    pub plan: Plan,
    /// The outcome of that plan.
    pub outcome: RunOutcome,
    /// The number of runs that the search used.
    pub runs: u64,
}

/// When to stop looking for a smaller plan.
#[derive(Debug, Clone, Copy)]
pub enum SearchLimit {
    /// After about this much real time.
    Time(Duration),
    /// Stop after about this many runs. This makes the result independent of the machine's speed.
    Runs(u64),
}

/// The step count assumed for a client if the outcome does not report one.
const DEFAULT_STEPS: u64 = 512;

struct Minimizer<'a> {
    options: &'a RunOptions,
    /// Identifies the failure that must be preserved.
    signature: String,
    best: Plan,
    outcome: RunOutcome,
    runs: u64,
    started_at: Instant,
    limit: SearchLimit,
}

/// Minimizes a failing plan until it cannot be made smaller or the limit is reached.
///
/// # Errors
/// Fails if the plan passes or a run cannot be started.
#[allow(clippy::disallowed_methods)] // real time, outside the simulation
pub fn minimize(
    plan: &Plan,
    options: &RunOptions,
    limit: SearchLimit,
) -> Result<Minimized, ToolError> {
    let mut minimizer = Minimizer {
        options,
        signature: String::new(),
        best: plan.clone(),
        outcome: RunOutcome::default(),
        runs: 0,
        started_at: Instant::now(),
        limit,
    };
    let first = minimizer.find_first(vec![plan.clone()], |_| true)?.map(|(_, outcome)| outcome);
    let found = first.and_then(|outcome| Some((signature(&outcome)?, outcome)));
    let (failure_signature, outcome) = found.ok_or(ToolError::NothingToMinimize)?;
    (minimizer.signature, minimizer.outcome) = (failure_signature, outcome);
    minimizer.shrink()?;
    Ok(Minimized { plan: minimizer.best, outcome: minimizer.outcome, runs: minimizer.runs })
}

/// Returns the signature of a failure, which consists of the checker name and the first few words
/// of the first violation. Numbers and names are ignored.
fn signature(outcome: &RunOutcome) -> Option<String> {
    const WORDS: usize = 5;
    let found = outcome.violations.first()?;
    let is_plain = |word: &&str| word.bytes().all(|letter| letter.is_ascii_lowercase());
    let words: Vec<&str> = found.text.split_whitespace().filter(is_plain).take(WORDS).collect();
    Some(format!("{}: {}", found.check, words.join(" ")))
}

impl Minimizer<'_> {
    fn shrink(&mut self) -> Result<(), ToolError> {
        loop {
            let before = self.best.clone();
            self.remove_faults()?;
            self.compress_time()?;
            self.remove_clients()?;
            self.remove_workloads()?;
            self.shorten_faults()?;
            self.truncate_steps()?;
            self.skip_step_ranges()?;
            if self.best == before || self.is_at_limit() {
                return Ok(());
            }
        }
    }

    #[allow(clippy::disallowed_methods)] // real time, outside the simulation
    fn is_at_limit(&self) -> bool {
        match self.limit {
            SearchLimit::Time(time) => self.started_at.elapsed() >= time,
            SearchLimit::Runs(runs) => self.runs >= runs,
        }
    }

    /// Returns the first plan whose outcome satisfies the predicate, with that outcome.
    fn find_first(
        &mut self,
        plans: Vec<Plan>,
        predicate: impl Fn(&RunOutcome) -> bool,
    ) -> Result<Option<(Plan, RunOutcome)>, ToolError> {
        let mut found = None;
        let runs = &mut self.runs;
        let result = sweep(plans, self.options, |plan, outcome| {
            *runs += 1;
            if predicate(&outcome) {
                found = Some((plan.clone(), outcome));
            }
            found.is_none()
        });
        result?;
        Ok(found)
    }

    /// Adopts the first of `plans` that fails with the same signature. Returns whether a plan was
    /// adopted.
    fn try_candidates(&mut self, plans: Vec<Plan>) -> Result<bool, ToolError> {
        if self.is_at_limit() {
            return Ok(false);
        }
        let failure_signature = self.signature.clone();
        let found = self
            .find_first(plans, |outcome| signature(outcome).as_ref() == Some(&failure_signature))?;
        let Some((plan, outcome)) = found else { return Ok(false) };
        (self.best, self.outcome) = (plan, outcome);
        Ok(true)
    }

    fn with_faults(&self, faults: Vec<PlannedFault>) -> Plan {
        Plan { header: self.best.header.clone(), faults }
    }

    /// Removes groups of faults: halves, then quarters, and so on down to single faults.
    fn remove_faults(&mut self) -> Result<(), ToolError> {
        if !self.best.faults.is_empty() {
            let none = self.with_faults(Vec::new());
            self.try_candidates(vec![none])?;
        }
        let mut size = self.best.faults.len().div_ceil(2);
        while size > 0 && !self.is_at_limit() {
            let count = self.best.faults.len();
            let without = |from: usize| {
                let kept = self.best.faults.iter().enumerate();
                let kept = kept.filter(|(at, _)| !(from..from + size).contains(at));
                self.with_faults(kept.map(|(_, fault)| fault.clone()).collect())
            };
            let plans: Vec<Plan> = (0..count).step_by(size).map(without).collect();
            if plans.is_empty() || !self.try_candidates(plans)? {
                size = if size == 1 { 0 } else { size.div_ceil(2) };
            } else {
                size = size.min(self.best.faults.len());
            }
        }
        Ok(())
    }

    fn remove_workloads(&mut self) -> Result<(), ToolError> {
        loop {
            let kinds = &self.best.header.mix.kinds;
            if kinds.len() < 2 {
                return Ok(());
            }
            let without = |kind: &WorkloadKind| {
                let mut plan = self.best.clone();
                plan.header.mix.kinds.retain(|other| other != kind);
                plan
            };
            let plans = kinds.iter().map(without).collect();
            if !self.try_candidates(plans)? {
                return Ok(());
            }
        }
    }

    fn remove_clients(&mut self) -> Result<(), ToolError> {
        let fewer = (1..self.best.header.clients).map(|clients| {
            let mut plan = self.best.clone();
            plan.header.clients = clients;
            plan
        });
        let plans = fewer.collect();
        self.try_candidates(plans).map(drop)
    }

    fn shorten_faults(&mut self) -> Result<(), ToolError> {
        for at in 0..self.best.faults.len() {
            let shorter = [8, 2].into_iter().filter_map(|divisor| {
                let mut plan = self.best.clone();
                let fault = plan.faults.get_mut(at)?;
                fault.duration_ms /= divisor;
                (fault.duration_ms >= 20).then_some(plan)
            });
            let plans = shorter.collect();
            self.try_candidates(plans)?;
        }
        Ok(())
    }

    /// Moves all faults earlier, or heals the cluster soon after the last fault.
    fn compress_time(&mut self) -> Result<(), ToolError> {
        let compressed = [16, 8, 4, 2].into_iter().map(|divisor| {
            let mut plan = self.best.clone();
            plan.header.heal_ms = (plan.header.heal_ms / divisor).max(1000);
            for planned in &mut plan.faults {
                if let Trigger::At(ms) = &mut planned.when {
                    *ms = (*ms / divisor).max(400);
                }
            }
            plan
        });
        let mut plans: Vec<Plan> = compressed.collect();
        let ends = self.best.faults.iter().filter_map(|planned| match planned.when {
            Trigger::At(ms) => Some(ms + planned.duration_ms + 1000),
            _ => None,
        });
        if let Some(end) = ends.max().filter(|end| *end < self.best.header.heal_ms) {
            let mut plan = self.best.clone();
            plan.header.heal_ms = end;
            plans.push(plan);
        }
        self.try_candidates(plans).map(drop)
    }

    fn clients(&self) -> Vec<String> {
        (1..=self.best.header.clients).map(|number| format!("c{number}")).collect()
    }

    /// Returns the maximum number of steps that `client` takes.
    fn steps_of(&self, client: &str) -> u64 {
        let limit = self.best.header.steps.get(client).or_else(|| self.outcome.steps.get(client));
        limit.copied().unwrap_or(DEFAULT_STEPS)
    }

    /// Lowers the step limit, first for all clients together and then for each client individually.
    fn truncate_steps(&mut self) -> Result<(), ToolError> {
        let clients = self.clients();
        let all = std::iter::once(clients.clone());
        let each = clients.iter().map(|client| vec![client.clone()]);
        for group in all.chain(each) {
            loop {
                let shorter = [16, 4, 2].into_iter().map(|divisor| {
                    let mut plan = self.best.clone();
                    for client in &group {
                        plan.header.steps.insert(client.clone(), self.steps_of(client) / divisor);
                    }
                    plan
                });
                let is_done = group.iter().all(|client| self.steps_of(client) == 0);
                let plans = shorter.collect();
                if is_done || !self.try_candidates(plans)? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Skips ranges of each client's steps.
    fn skip_step_ranges(&mut self) -> Result<(), ToolError> {
        for client in self.clients() {
            let steps = self.steps_of(&client);
            let mut size = steps.div_ceil(2);
            while size > 0 && !self.is_at_limit() {
                for from in (1..=steps).step_by(size as usize) {
                    let block = (from, (from + size - 1).min(steps));
                    let ranges = self.best.header.skipped.get(&client);
                    let is_within = |(a, b): &(u64, u64)| *a <= block.0 && block.1 <= *b;
                    if ranges.is_some_and(|ranges| ranges.iter().any(is_within)) {
                        continue;
                    }
                    let mut plan = self.best.clone();
                    let ranges = plan.header.skipped.entry(client.clone()).or_default();
                    ranges.retain(|(a, b)| !(block.0 <= *a && *b <= block.1));
                    ranges.push(block);
                    ranges.sort_unstable();
                    self.try_candidates(vec![plan])?;
                }
                size = if size > 4 { size / 2 } else { 0 };
            }
        }
        Ok(())
    }
}
