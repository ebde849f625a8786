//! The text format of an input. It names commands, so a saved input keeps its meaning when the
//! command table or the generator changes.
//!
//! ```text
//! // A comment.
//! alone 100: HSET h# text <500:word%20> ; EXPIRE h# 1
//! script 8 rollback: DEL <100: h# >
//! wait 2000:
//! ```
//!
//! Each line is a [`Step`]. In its commands, `<N:text>` repeats the text, which can be part of an
//! argument or several arguments. `#` is the number of the innermost repetition, or else the number
//! of the step's run. `<-N:text>` counts down. `%20` is an escaped byte, and `%` alone is an empty
//! argument.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use steadfast_generate::Argv;

const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'<').add(b'>').add(b'#').add(b';');
/// Each argument and each `#` counts as this many bytes toward the size of expanded commands.
const OVERHEAD_BYTES: usize = 128;

/// How a step sends its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Each command is an entry, and each run has its own client.
    Alone,
    /// All runs are in one transaction.
    Transaction,
    /// One script makes all calls. The entry holds each distinct argument only once.
    Script,
    /// Log time advances by `times` milliseconds. Ticks then expire keys and continue backfills.
    Wait,
}

/// One line of an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) mode: Mode,
    /// How often the commands run.
    pub(crate) times: usize,
    /// Whether the transaction or the script exceeds its memory budget after the last run.
    pub(crate) rolls_back: bool,
    /// Whether the requests use `ONCE`.
    pub(crate) is_once: bool,
    /// The commands before expansion, split at spaces.
    pub(crate) words: Vec<String>,
}

impl Step {
    pub(crate) fn new(mode: Mode, times: usize, commands: &str) -> Self {
        let words = commands.split_whitespace().map(Into::into).collect();
        Self { mode, times, rolls_back: false, is_once: false, words }
    }

    fn parse(line: &str) -> Option<Self> {
        let (header, commands) = line.split_once(':')?;
        let mut header = header.split(' ');
        let name = header.next()?;
        let mut modes = [Mode::Alone, Mode::Transaction, Mode::Script, Mode::Wait].into_iter();
        let mode = modes.find(|mode| format!("{mode:?}").eq_ignore_ascii_case(name))?;
        let mut step = Self::new(mode, header.next()?.parse::<u32>().ok()? as usize, commands);
        for option in header {
            match option {
                "rollback" => step.rolls_back = true,
                "once" => step.is_once = true,
                _ => return None,
            }
        }
        Template::parse(commands).map(|_| step)
    }

    /// Returns [`Template::bytes`], or the largest number if the commands are malformed.
    pub(crate) fn bytes(&self) -> usize {
        Template::parse(&self.words.join(" ")).map_or(usize::MAX, |template| template.bytes())
    }

    pub(crate) fn template(&self) -> Template {
        Template::parse(&self.words.join(" ")).expect("the step was checked when it was parsed")
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = format!("{:?}", self.mode).to_lowercase();
        let rollback = if self.rolls_back { " rollback" } else { "" };
        let once = if self.is_once { " once" } else { "" };
        write!(f, "{mode} {}{rollback}{once}:", self.times)?;
        self.words.iter().try_for_each(|word| write!(f, " {word}"))
    }
}

/// Returns the steps of an input, or `None` if it is malformed.
pub(crate) fn parse(text: &str) -> Option<Vec<Step>> {
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with("//"))
        .map(Step::parse)
        .collect()
}

pub(crate) fn show(steps: &[Step]) -> String {
    steps.iter().map(|step| step.to_string() + "\n").collect()
}

/// Returns the word that expands to `argument`.
pub(crate) fn escape(argument: &[u8]) -> String {
    if argument.is_empty() { "%".into() } else { percent_encode(argument, ESCAPED).to_string() }
}

/// The parsed commands of a step.
pub(crate) struct Template(Vec<Part>);

enum Part {
    Bytes(Vec<u8>),
    Number,
    EndOfArgument,
    EndOfCommand,
    Repeated(isize, Template),
}

#[derive(Default)]
struct Expansion {
    commands: Vec<Argv>,
    command: Argv,
    argument: Option<Vec<u8>>,
}

impl Template {
    fn parse(text: &str) -> Option<Self> {
        let text = text.replace(';', " ;") + " ;";
        let (mut rest, mut parts, mut enclosing) = (text.as_str(), Vec::new(), Vec::new());
        while let Some(at) = rest.find([' ', ';', '#', '<', '>']) {
            match &rest[..at] {
                "" => {}
                "%" => parts.push(Part::Bytes(Vec::new())),
                literal => parts.push(Part::Bytes(percent_decode_str(literal).collect())),
            }
            let symbol = &rest[at..=at];
            rest = &rest[at + 1..];
            match symbol {
                " " => parts.push(Part::EndOfArgument),
                ";" => parts.push(Part::EndOfCommand),
                "#" => parts.push(Part::Number),
                "<" => {
                    let (times, body) = rest.split_once(':')?;
                    enclosing.push((times.parse().ok()?, std::mem::take(&mut parts)));
                    rest = body;
                }
                _ => {
                    let (times, outer) = enclosing.pop()?;
                    let inner = std::mem::replace(&mut parts, outer);
                    parts.push(Part::Repeated(times, Self(inner)));
                }
            }
        }
        enclosing.is_empty().then_some(Self(parts))
    }

    /// Returns an upper bound on the size of one run's commands.
    pub(crate) fn bytes(&self) -> usize {
        let sizes = self.0.iter().map(|part| match part {
            Part::Bytes(bytes) => bytes.len(),
            Part::Repeated(times, inner) => {
                times.unsigned_abs().saturating_mul(inner.bytes().max(1))
            }
            _ => OVERHEAD_BYTES,
        });
        sizes.fold(0, usize::saturating_add)
    }

    /// Returns whether the commands differ between runs.
    pub(crate) fn is_numbered(&self) -> bool {
        self.0.iter().any(|part| matches!(part, Part::Number))
    }

    /// Returns the commands of one run.
    pub(crate) fn expand(&self, run: usize) -> Vec<Argv> {
        let mut expansion = Expansion::default();
        self.expand_into(run, &mut expansion);
        expansion.commands
    }

    fn expand_into(&self, number: usize, out: &mut Expansion) {
        for part in &self.0 {
            match part {
                Part::Bytes(bytes) => out.argument.get_or_insert_default().extend(bytes),
                Part::Number => {
                    out.argument.get_or_insert_default().extend(number.to_string().bytes());
                }
                Part::EndOfArgument => out.command.extend(out.argument.take()),
                Part::EndOfCommand if out.command.is_empty() => {}
                Part::EndOfCommand => out.commands.push(std::mem::take(&mut out.command)),
                Part::Repeated(times, inner) => match &inner.0[..] {
                    [Part::Bytes(bytes)] => out
                        .argument
                        .get_or_insert_default()
                        .extend(bytes.repeat(times.unsigned_abs())),
                    _ if *times < 0 => (0..times.unsigned_abs())
                        .rev()
                        .for_each(|number| inner.expand_into(number, out)),
                    _ => {
                        (0..times.unsigned_abs()).for_each(|number| inner.expand_into(number, out));
                    }
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_numbers_and_escapes_expand() {
        let text = "script 9 rollback once: A k# <2: <3:x># > ; B % a%20b <-3:#>\n";
        let steps = parse(text).unwrap();
        assert_eq!(show(&steps), text);
        let commands = steps[0].template().expand(7);
        let joined: Vec<_> = commands.iter().map(|argv| argv.join(&b',')).collect();
        assert_eq!(joined, [&b"A,k7,xxx0,xxx1"[..], b"B,,a b,210"]);
    }

    #[test]
    fn every_byte_can_be_escaped() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(Step::new(Mode::Alone, 1, &escape(&bytes)).template().expand(0), [[bytes]]);
    }

    #[test]
    fn malformed_lines_are_rejected() {
        for line in ["alone 1: <2:a", "alone 1: a>", "alone 1: <a>", "alone: a", "alone 1 twice: a"]
        {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
