//! Generates random Lua programs that use the whole language and all libraries. The grammar is in
//! `program/grammar.txt`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::GeneratorRng;

const PRELUDE: &str = include_str!("program/prelude.lua");
/// At this depth, a recursive rule always takes its base case.
const DEPTH_MAX: usize = 4;
const STEPS_MIN: usize = 8;
const STEPS_MAX: usize = 24;

static GRAMMAR: LazyLock<Grammar> =
    LazyLock::new(|| Grammar::parse(include_str!("program/grammar.txt")));

/// Returns a script that expects two keys and two arguments. The script runs a series of steps,
/// each in a `pcall`, and records the resulting values and errors.
///
/// The reply is an array of four elements: the number of steps that succeeded, the number that
/// failed, the array of records, and one more random value. The script also stores a hash of the
/// records in the key `trace`.
///
/// With [`GeneratorRng::new`], the script terminates and its reply is well defined in Redis 7.4.
/// With [`GeneratorRng::unrestricted`], the reply may depend on table iteration order, garbage
/// collection and the string form of objects, and a few scripts run until they exhaust a budget.
pub fn lua_program(rng: &mut GeneratorRng<'_>) -> String {
    let step = "try(function() $block end)\n";
    let mut template = step.repeat(STEPS_MIN + rng.below(STEPS_MAX - STEPS_MIN + 1));
    if !rng.redis_comparable {
        template += "pcall(walk, mixed) pcall(walk, weak) pcall(walk, map)\n";
    }
    template += "out(n1, n2, n3, s1, s2, s3, numbers, strings, map, mixed)\n\
        redis.call('SET', 'trace', redis.sha1hex(table.concat(trace)))\n\
        return {passed, failed, trace, $result}";
    let mut program = PRELUDE.to_owned();
    GRAMMAR.expand(&template, 0, rng, &mut program);
    program
}

#[derive(Default)]
struct Rule {
    /// The alternative that ends the recursion, if the rule is recursive.
    base: Option<&'static str>,
    /// The alternatives whose result is well defined in Redis.
    defined: Vec<&'static str>,
    all: Vec<&'static str>,
}

impl Rule {
    fn add(&mut self, alternative: &'static str) {
        if let Some(base) = alternative.strip_prefix("= ") {
            self.base = Some(base);
        } else if let Some(undefined) = alternative.strip_prefix("? ") {
            self.all.push(undefined);
        } else {
            self.defined.push(alternative);
            self.all.push(alternative);
        }
    }

    fn choose(&self, depth: usize, rng: &mut GeneratorRng<'_>) -> &'static str {
        match self.base {
            Some(base) if rng.below(DEPTH_MAX) < depth => base,
            _ => rng.choose(if rng.redis_comparable { &self.defined } else { &self.all }),
        }
    }
}

struct Grammar(BTreeMap<&'static str, Rule>);

impl Grammar {
    fn parse(text: &'static str) -> Self {
        let (mut rules, mut name) = (BTreeMap::<_, Rule>::new(), "");
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.strip_prefix("  ") {
                Some(alternatives) => {
                    let rule = rules.entry(name).or_default();
                    alternatives.split(" | ").for_each(|alternative| rule.add(alternative));
                }
                None => name = line.strip_suffix(':').expect("a rule starts with its name"),
            }
        }
        Self(rules)
    }

    /// Appends `template` to `program`, replacing each `$name` with a random expansion.
    fn expand(
        &self,
        template: &str,
        depth: usize,
        rng: &mut GeneratorRng<'_>,
        program: &mut String,
    ) {
        let mut segments = template.split('$');
        program.extend(segments.next());
        for segment in segments {
            let rest = segment.trim_start_matches(|letter: char| letter.is_ascii_lowercase());
            let name = &segment[..segment.len() - rest.len()];
            if name.is_empty() {
                program.push('$'); // the anchor of a Lua pattern
            } else {
                let rule = self.0.get(name).unwrap_or_else(|| panic!("no rule is named {name}"));
                let deeper = depth + usize::from(rule.base.is_some());
                self.expand(rule.choose(depth, rng), deeper, rng, program);
            }
            program.push_str(rest);
        }
    }
}
