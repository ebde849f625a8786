//! Generates requests from the command templates on the command line.

use std::io::Write;

use crate::{Options, Result};

const RAND: &str = "__rand__";
const UNIT: &str = "__unit__";

/// A xorshift generator with a given seed, so that all servers in a comparison get the same
/// requests.
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(seed << 1 | 1))
    }

    /// Returns 56 random bits.
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 >> 8
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// Samples the continuous approximation of the Zipf distribution.
    fn zipf_below(&mut self, end: u64) -> u64 {
        let quantile = self.next() as f64 / (1_u64 << 56) as f64;
        ((end as f64).powf(quantile) as u64 - 1).min(end - 1)
    }

    /// Returns a random printable string. Underscores are excluded because they could form a
    /// placeholder.
    pub(crate) fn value(&mut self, length: usize) -> String {
        let value: String = (0..length).map(|_| char::from(b'0' + self.below(75) as u8)).collect();
        value.replace('_', "-")
    }
}

enum TemplatePart {
    Literal(Vec<u8>),
    RandomNumber,
    UnitNumber,
}

/// A unit that is pre-encoded as RESP, with gaps for the generated numbers.
struct Template {
    parts: Vec<TemplatePart>,
    replies: u64,
}

impl Template {
    fn parse(unit: &[String], value: &str, digits: usize) -> Self {
        let (mut parts, mut literal, mut replies) = (Vec::new(), Vec::new(), 0);
        for command in unit.split(|argument| argument == ";") {
            replies += 1;
            literal.extend(format!("*{}\r\n", command.len()).bytes());
            for argument in command {
                let argument = argument.replace("__data__", value);
                let numbers = argument.matches(RAND).count() + argument.matches(UNIT).count();
                let length = argument.len() - numbers * RAND.len() + numbers * digits;
                literal.extend(format!("${length}\r\n").bytes());
                let mut rest = argument.as_str();
                while let Some(at) = rest.find(RAND).into_iter().chain(rest.find(UNIT)).min() {
                    literal.extend(&rest.as_bytes()[..at]);
                    parts.push(TemplatePart::Literal(std::mem::take(&mut literal)));
                    let is_random = rest[at..].starts_with(RAND);
                    parts.push(if is_random {
                        TemplatePart::RandomNumber
                    } else {
                        TemplatePart::UnitNumber
                    });
                    rest = &rest[at + RAND.len()..];
                }
                literal.extend(rest.bytes().chain(*b"\r\n"));
            }
        }
        parts.push(TemplatePart::Literal(literal));
        Self { parts, replies }
    }
}

/// Generates the units for one run.
pub(crate) struct Workload<'a> {
    options: &'a Options,
    templates: Vec<Template>,
    rng: Rng,
}

impl<'a> Workload<'a> {
    pub(crate) fn new(options: &'a Options) -> Result<Self> {
        let mut rng = Rng::new(options.seed);
        let value = rng.value(options.bytes);
        let units = options.commands.split(|argument| argument == "|");
        let templates: Vec<_> =
            units.map(|unit| Template::parse(unit, &value, options.digits)).collect();
        if templates.len() != options.weights.len() || options.weights.iter().all(|it| *it == 0) {
            return Err("--weights needs one number per unit, and at least one above zero".into());
        }
        if (options.keys.get() - 1).to_string().len() > options.digits {
            return Err("--digits is too small for --keys".into());
        }
        Ok(Self { options, templates, rng })
    }

    /// Picks a template at random according to the weights and returns its index.
    fn choose(&mut self) -> usize {
        let weights = &self.options.weights;
        if weights.len() == 1 {
            return 0;
        }
        let (mut index, mut point) = (0, self.rng.below(weights.iter().sum()));
        while point >= weights[index] {
            point -= weights[index];
            index += 1;
        }
        index
    }

    /// Appends the unit with this sequence number to `output`, and returns the number of replies to
    /// expect.
    pub(crate) fn write_unit(&mut self, sequence: u64, output: &mut Vec<u8>) -> Result<u64> {
        let (keys, digits) = (self.options.keys.get(), self.options.digits);
        let index = self.choose();
        let unit_number = if self.options.fill { sequence % keys } else { self.rng.below(keys) };
        for part in &self.templates[index].parts {
            let number = match part {
                TemplatePart::Literal(bytes) => {
                    output.extend(bytes);
                    continue;
                }
                TemplatePart::RandomNumber if self.options.zipf => self.rng.zipf_below(keys),
                TemplatePart::RandomNumber => self.rng.below(keys),
                TemplatePart::UnitNumber => unit_number,
            };
            write!(output, "{number:0digits$}")?;
        }
        Ok(self.templates[index].replies)
    }
}
