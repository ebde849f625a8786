//! Streams of random steps that proptest cuts down: first whole stretches go, then single steps, then words. What is left is shown as a
//! golden script.

use std::fmt::Write as _;

use proptest::prelude::Rng as _;
use proptest::strategy::{NewTree, Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use steadfast_core::commands::resolve;
use steadfast_generate::{Call, Dice, Step, step};

/// Streams of this many steps.
#[derive(Debug)]
pub struct Streams {
    pub steps: usize,
    /// Whether Redis 7.0 judges them.
    pub are_judged: bool,
}

/// A stream that fails, and how it is being cut.
#[derive(Debug)]
pub struct Cut {
    steps: Vec<Step>,
    /// The stream before the last cut.
    before: Vec<Step>,
    /// Where the next cut is made, and how many steps it takes; none of them, and it takes a word.
    at: usize,
    length: usize,
}

impl Strategy for Streams {
    type Tree = Cut;
    type Value = Vec<Step>;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let mut source = || runner.rng().next_u64();
        let mut dice =
            if self.are_judged { Dice::new(&mut source) } else { Dice::of_all(&mut source) };
        let steps: Vec<Step> = (0..self.steps).map(|_| step(&mut dice)).collect();
        let length = (steps.len() / 2).max(1);
        Ok(Cut { before: steps.clone(), steps, at: 0, length })
    }
}

impl ValueTree for Cut {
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
            if self.steps.iter().all(is_sound) {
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

impl Cut {
    /// Drops what stands at `at`, counted through all calls of transactions, and words of all calls. Names of commands stay.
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
                let named = 1 + usize::from(call.spec.name.contains('|'));
                let droppable = call.argv.len().saturating_sub(named);
                if at < droppable {
                    call.argv.remove(named + at);
                    return true;
                }
                at -= droppable;
            }
        }
        false
    }
}

/// Whether a transaction is still one that runs.
fn is_sound(step: &Step) -> bool {
    let Step::Exec(_, calls) = step else { return true };
    calls
        .iter()
        .all(|call| resolve(&call.argv.iter().map(Vec::as_slice).collect::<Vec<_>>()).is_ok())
}

fn calls(step: &mut Step) -> &mut [Call] {
    match step {
        Step::Ask(_, call) => std::slice::from_mut(call),
        Step::Exec(_, calls) => calls,
        Step::Advance(_) => &mut [],
    }
}

/// A word as golden scripts have it.
fn quoted(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-_.:*(>".contains(byte);
    if !word.is_empty() && word.iter().all(is_plain) {
        return String::from_utf8_lossy(word).into_owned();
    }
    format!("\"{}\"", word.escape_ascii())
}

/// A call as a line.
pub fn line(argv: &[Vec<u8>]) -> String {
    argv.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ")
}

/// A stream as a golden script, ready to be put into one.
pub fn golden(steps: &[Step]) -> String {
    let (mut text, mut selected) = (String::new(), 0);
    for step in steps {
        if let Step::Ask(db, _) | Step::Exec(db, _) = step
            && selected != *db
        {
            selected = *db;
            let _ = writeln!(text, "> SELECT {db}");
        }
        let _ = match step {
            Step::Ask(_, call) => writeln!(text, "> {}", line(&call.argv)),
            Step::Exec(_, calls) => {
                let lines: String = calls
                    .iter()
                    .fold(String::new(), |all, call| all + "> " + &line(&call.argv) + "\n");
                writeln!(text, "> MULTI\n{lines}> EXEC")
            }
            Step::Advance(millis) => writeln!(text, "advance {millis}"),
        };
    }
    text
}
