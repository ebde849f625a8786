//! Turns the steps of an input into entries, and measures each entry.

use std::collections::HashMap;

use steadfast_core::commands::resolve;
use steadfast_core::entry::encode_tick;
use steadfast_generate::Argv;

use crate::counters::{Resource, Sample, Sampler};
use crate::input::{Mode, Step, Template};
use crate::limits::Cost;
use crate::replica::{Replica, Request};

/// No request starts if the work of the input would probably exceed this number of units.
const WORK_MAX: u64 = 100_000_000;
/// The limit on the expanded commands of a step. Runs that do not fit are left out.
pub(crate) const STEP_BYTES_MAX: usize = 8 << 20;
/// An entry cannot be interrupted. A transaction or a script is therefore first sent with few runs,
/// and then with this many times more, until it has all runs or becomes too expensive.
const GROWTH: usize = 4;
/// A request with more work than this stops growing if its charges keep up with its real cost.
const WELL_CHARGED_WORK_MAX: u64 = 200_000;
const TICKS_MAX: usize = 16;
/// A command that exceeds the memory budget at once, which rolls back its request.
const TOO_LARGE: [&str; 4] = ["SETRANGE", "too-large", "500000000", "x"];
/// The number of samples for a cost that equals its limit.
const SAMPLES_PER_LIMIT: u64 = 32;

/// The entry of a step that came closest to the limit of a resource, or exceeded it most.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    pub(crate) step: usize,
    pub(crate) cost: Cost,
    entry: u64,
}

/// One execution of an input.
pub(crate) struct Execution {
    replica: Replica,
    step: usize,
    work: u64,
    measurements: Vec<Measurement>,
    sampled: Option<Measurement>,
    samples: Option<Vec<Sample>>,
}

impl Execution {
    pub(crate) fn of(steps: &[Step]) -> Self {
        Self::run(steps, None)
    }

    /// Runs the input again, and returns samples of the cost of one entry.
    pub(crate) fn sample(steps: &[Step], measurement: Measurement) -> Vec<Sample> {
        let samples = Self::run(&steps[..=measurement.step], Some(measurement)).samples;
        samples.expect("an input always has the same entries")
    }

    pub(crate) fn measurements(&self) -> &[Measurement] {
        &self.measurements
    }

    /// The real work of all entries, plus an estimate of the work of building them.
    pub(crate) const fn work(&self) -> u64 {
        self.work
    }

    fn run(steps: &[Step], sampled: Option<Measurement>) -> Self {
        let (replica, measurements) = (Replica::new(), Vec::new());
        let mut execution =
            Self { replica, step: 0, work: 0, measurements, sampled, samples: None };
        for step in steps {
            match step.mode {
                Mode::Wait => execution.wait(step.times as u64),
                Mode::Alone => execution.send_each(step),
                Mode::Transaction | Mode::Script => execution.send_together(step),
            }
            execution.step += 1;
        }
        execution
    }

    fn wait(&mut self, milliseconds: u64) {
        self.replica.advance(milliseconds);
        for tick in 0..TICKS_MAX {
            if self.replica.is_tick_due() && (tick == 0 || self.work < WORK_MAX) {
                self.apply(&encode_tick());
            }
        }
    }

    fn send_each(&mut self, step: &Step) {
        let template = step.template();
        for run in 0..step.times.min(STEP_BYTES_MAX / template.bytes()) {
            for argv in template.expand(run).into_iter().filter(is_proposed) {
                if self.work >= WORK_MAX {
                    return;
                }
                self.apply(&self.replica.proposal(&Request::Command(argv), run, step.is_once));
            }
        }
    }

    fn send_together(&mut self, step: &Step) {
        let template = step.template();
        let fitting = STEP_BYTES_MAX / template.bytes();
        let is_loop = step.mode == Mode::Script && !template.is_numbered() && fitting > 0;
        let times = if is_loop { step.times } else { step.times.min(fitting) };
        let Some(levels) = times.checked_ilog(GROWTH) else { return };
        let mut last: Option<[Cost; 2]> = None;
        for level in (0..=levels).rev() {
            if self.work + last.map_or(0, |[_, work]| work.real) * GROWTH as u64 >= WORK_MAX {
                return;
            }
            let request = combine(step, &template, times / GROWTH.pow(level));
            let [memory, work] = self.apply(&self.replica.proposal(&request, 0, step.is_once));
            let is_well_charged = last.is_some_and(|[last_memory, last_work]| {
                (memory.real <= memory.charged || memory.grows_slowly_from(&last_memory))
                    && work.grows_slowly_from(&last_work)
            });
            if is_well_charged && work.real > WELL_CHARGED_WORK_MAX {
                return;
            }
            last = Some([memory, work]);
        }
    }

    /// Applies and measures an entry, and returns its memory and its work.
    fn apply(&mut self, op: &[u8]) -> [Cost; 2] {
        let entry = self.replica.machine().applied_index() + 1;
        let sampled = self.sampled.filter(|it| it.entry == entry).map(|it| it.cost);
        let sampler =
            sampled.map(|it| Sampler::new(it.resource, it.limit() / SAMPLES_PER_LIMIT, it.real));
        let (charge, usage) = self.replica.apply(op, sampler);
        let costs = [
            charge.compare(Resource::Memory, usage.peak_bytes),
            charge.compare(Resource::Work, usage.work),
        ];
        for cost in costs {
            self.record(Measurement { step: self.step, cost, entry });
        }
        if sampled.is_some() {
            self.samples = Some(usage.samples);
        }
        self.work += usage.work + op.len() as u64 / 4;
        costs
    }

    fn record(&mut self, new: Measurement) {
        let key = |it: &Measurement| (it.step, it.cost.resource);
        match self.measurements.iter_mut().rfind(|old| key(old) == key(&new)) {
            Some(old) if old.cost.percent() <= new.cost.percent() => *old = new,
            Some(_) => {}
            None => self.measurements.push(new),
        }
    }
}

/// Returns whether a gateway would propose a command instead of rejecting it.
fn is_proposed(argv: &Argv) -> bool {
    let argv: Vec<_> = argv.iter().map(Vec::as_slice).collect();
    matches!(argv[..], [b"ACL", b"SETUSER", _, _, ..] | [b"CONFIG", b"SET", _, _, ..])
        || resolve(&argv).is_ok()
}

/// Returns a transaction or a script with the first `runs` runs of a step.
fn combine(step: &Step, template: &Template, runs: usize) -> Request {
    let commands = (0..runs).flat_map(|run| template.expand(run));
    if step.mode == Mode::Transaction {
        let last = step.rolls_back.then(|| TOO_LARGE.map(Into::into).to_vec());
        Request::Transaction(commands.filter(is_proposed).chain(last).collect())
    } else if template.is_numbered() {
        script(&commands.collect::<Vec<_>>(), 1, step.rolls_back)
    } else {
        script(&template.expand(0), runs, step.rolls_back)
    }
}

/// Returns a script that calls `commands` in a loop.
fn script(commands: &[Argv], iterations: usize, rolls_back: bool) -> Request {
    let (mut arguments, mut positions) = (Argv::new(), HashMap::new());
    let mut reference = |argument| {
        let position = positions.entry(argument).or_insert_with(|| {
            arguments.push(Vec::clone(argument));
            arguments.len()
        });
        format!("a[{position}],")
    };
    let calls: Vec<String> =
        commands.iter().map(|argv| argv.iter().map(&mut reference).collect()).collect();
    let calls = calls.join("},{");
    let last =
        if rolls_back { format!("redis.call('{}')", TOO_LARGE.join("','")) } else { String::new() };
    let body = format!(
        "local a = ARGV local calls = {{{{{calls}}}}} \
         for _ = 1, {iterations} do for i = 1, #calls do redis.pcall(unpack(calls[i])) end end {last}"
    );
    Request::Command(["EVAL", &body, "0"].map(Into::into).into_iter().chain(arguments).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::parse;

    fn execute(text: &str) -> Execution {
        Execution::of(&parse(text).unwrap())
    }

    fn last_cost(text: &str, resource: Resource) -> Cost {
        execute(text).measurements.iter().rfind(|it| it.cost.resource == resource).unwrap().cost
    }

    #[test]
    fn every_mode_has_its_effect() {
        for (text, keys) in [
            ("alone 20: SET k# v", 20),
            ("alone 20 once: SET k# v", 20),
            ("transaction 20: SET k# v", 20),
            ("script 20: SET k# v ; SET other v", 21),
            ("alone 1: RPUSH l a b c\nscript 3: LPOP l", 0),
            ("transaction 20 rollback: SET k# v", 0),
            ("script 20 rollback: SET k# v", 0),
            ("alone 1500: SET k# v PX 5\nwait 5:", 0),
        ] {
            assert_eq!(execute(text).replica.machine().key_count(0), keys, "{text}");
        }
    }

    #[test]
    fn charge_survives_a_served_waiter_but_not_the_next_entry() {
        let text = "alone 2: BLPOP l 1\nscript 1: SETRANGE k 3000000 x ; DEL k ; RPUSH l a";
        let cost = last_cost(text, Resource::Memory);
        assert!(cost.real > 3_000_000 && cost.charged > 3_000_000, "{cost}");
        assert!(last_cost(&format!("{text}\nwait 2000:"), Resource::Memory).charged < 1000);
    }

    #[test]
    fn work_of_a_rollback_is_not_a_charge() {
        let state = "alone 1: FT.CREATE i SCHEMA t TEXT ; HSET h t <1000:w#%20>";
        let charged = |mode| last_cost(&format!("{state}\n{mode}: DEL h"), Resource::Work).charged;
        assert!(charged("transaction 1 rollback") < charged("transaction 1") + 1000);
    }
}
