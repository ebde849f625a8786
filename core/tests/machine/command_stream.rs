//! A proptest strategy for streams of random steps. Shrinking removes ranges of steps, then single
//! steps, then arguments. The result is printed as a golden script.

use std::fmt::Write as _;

use proptest::prelude::Rng as _;
use proptest::strategy::{NewTree, Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use steadfast_core::commands::resolve;
use steadfast_generate::{Call, GeneratorRng, Step, step};

/// Generates streams of `steps` steps.
#[derive(Debug)]
pub struct StreamStrategy {
    pub steps: usize,
    /// Whether to generate only commands that can be compared with Redis.
    pub is_redis_compatible: bool,
}

/// A failing stream and the state of its shrinking.
#[derive(Debug)]
pub struct StreamShrinker {
    steps: Vec<Step>,
    /// The stream before the last removal.
    before: Vec<Step>,
    /// The position of the next removal. The shrinker removes `length` steps, or one call or
    /// argument if `length` is 0.
    at: usize,
    length: usize,
}

impl Strategy for StreamStrategy {
    type Tree = StreamShrinker;
    type Value = Vec<Step>;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let mut source = || runner.rng().next_u64();
        let mut rng = if self.is_redis_compatible {
            GeneratorRng::new(&mut source)
        } else {
            GeneratorRng::unrestricted(&mut source)
        };
        let steps: Vec<Step> = (0..self.steps).map(|_| step(&mut rng)).collect();
        let length = (steps.len() / 2).max(1);
        Ok(StreamShrinker { before: steps.clone(), steps, at: 0, length })
    }
}

impl ValueTree for StreamShrinker {
    type Value = Vec<Step>;

    fn current(&self) -> Vec<Step> {
        self.steps.clone()
    }

    fn simplify(&mut self) -> bool {
        self.before.clone_from(&self.steps);
        if self.length > 0 && self.at >= self.steps.len() {
            (self.at, self.length) = (0, self.length / 2);
        }
        if self.length > 0 {
            let end = (self.at + self.length).min(self.steps.len());
            self.steps.drain(self.at..end);
            return true;
        }
        while self.drop_part() {
            if self.steps.iter().all(is_valid) {
                return true;
            }
            self.steps.clone_from(&self.before);
            self.at += 1;
        }
        false
    }

    fn complicate(&mut self) -> bool {
        self.steps.clone_from(&self.before);
        self.at += self.length.max(1);
        self.simplify()
    }
}

impl StreamShrinker {
    /// Removes the item at position `at`, counting the calls of all transactions and the arguments
    /// of all calls. Command names are kept.
    fn drop_part(&mut self) -> bool {
        let mut at = self.at;
        for step in &mut self.steps {
            if let Step::Exec(_, calls) = step {
                if at < calls.len() {
                    calls.remove(at);
                    return true;
                }
                at -= calls.len();
            }
            for call in calls(step) {
                let name_len = 1 + usize::from(call.spec.name.contains('|'));
                let droppable = call.argv.len().saturating_sub(name_len);
                if at < droppable {
                    call.argv.remove(name_len + at);
                    return true;
                }
                at -= droppable;
            }
        }
        false
    }
}

/// Returns `false` for a transaction that would be rejected at queue time.
fn is_valid(step: &Step) -> bool {
    let Step::Exec(_, calls) = step else { return true };
    calls
        .iter()
        .all(|call| resolve(&call.argv.iter().map(Vec::as_slice).collect::<Vec<_>>()).is_ok())
}

fn calls(step: &mut Step) -> &mut [Call] {
    match step {
        Step::Command(_, call) => std::slice::from_mut(call),
        Step::Exec(_, calls) => calls,
        Step::Advance(_) => &mut [],
    }
}

/// Quotes an argument for a golden script, if necessary.
fn quote_arg(arg: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-_.:*(>".contains(byte);
    if !arg.is_empty() && arg.iter().all(is_plain) {
        return String::from_utf8_lossy(arg).into_owned();
    }
    format!("\"{}\"", arg.escape_ascii())
}

/// Formats a command as one line.
pub fn format_command(argv: &[Vec<u8>]) -> String {
    argv.iter().map(|arg| quote_arg(arg)).collect::<Vec<_>>().join(" ")
}

/// Formats a stream as a golden script.
pub fn format_golden_script(steps: &[Step]) -> String {
    let (mut text, mut selected) = (String::new(), 0);
    for step in steps {
        if let Step::Command(db, _) | Step::Exec(db, _) = step
            && selected != *db
        {
            selected = *db;
            let _ = writeln!(text, "> SELECT {db}");
        }
        let _ = match step {
            Step::Command(_, call) => writeln!(text, "> {}", format_command(&call.argv)),
            Step::Exec(_, calls) => {
                let lines: String = calls.iter().fold(String::new(), |all, call| {
                    all + "> " + &format_command(&call.argv) + "\n"
                });
                writeln!(text, "> MULTI\n{lines}> EXEC")
            }
            Step::Advance(millis) => writeln!(text, "advance {millis}"),
        };
    }
    text
}
