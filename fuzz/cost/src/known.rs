//! The known problems. Each has a row `cost/RESOURCE/NAME` in `docs/known-problems.md`, and an input
//! `known/RESOURCE/NAME`. The lines `// in: FUNCTION` of the input name the code at fault. After the
//! fix, the input moves to `regressions/NAME`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::counters::Resource;
use crate::input::{Step, parse};

pub(crate) struct KnownProblem {
    pub(crate) name: String,
    pub(crate) resource: Resource,
    /// The code whose cost does not count, in the format of [`crate::profile::Profile::remove`].
    pub(crate) paths: Vec<String>,
    pub(crate) steps: Vec<Step>,
}

/// Reads the known problems. Panics unless the rows and the inputs have the same names.
pub(crate) fn load() -> Vec<KnownProblem> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut problems = Vec::new();
    for (resource, directory) in [(Resource::Memory, "memory"), (Resource::Work, "work")] {
        // Git does not keep an empty directory.
        for file in fs::read_dir(package.join("known").join(directory)).into_iter().flatten() {
            let file = file.expect("the directory is readable");
            if file.file_name() == ".DS_Store" {
                continue; // the Finder on macOS creates it
            }
            let name = format!("{directory}/{}", file.file_name().display());
            let text = fs::read_to_string(file.path()).expect("an input is text");
            let paths = text.lines().filter_map(|it| it.strip_prefix("// in: ")).map(Into::into);
            let steps = parse(&text).unwrap_or_else(|| panic!("the input {name} is malformed"));
            problems.push(KnownProblem { name, resource, paths: paths.collect(), steps });
        }
    }
    problems.sort_by(|one, other| one.name.cmp(&other.name));
    let page =
        fs::read_to_string(package.join("../../docs/known-problems.md")).expect("the page exists");
    let listed: BTreeSet<_> =
        page.lines().filter_map(|row| row.strip_prefix("| `cost/")?.split('`').next()).collect();
    let saved = problems.iter().map(|problem| problem.name.as_str()).collect();
    let unmatched: Vec<_> = listed.symmetric_difference(&saved).collect();
    assert!(
        unmatched.is_empty(),
        "{unmatched:?} must have both a row in docs/known-problems.md and an input in fuzz/cost/known"
    );
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_problem_has_an_input_that_names_a_function() {
        for problem in load() {
            assert!(!problem.paths.is_empty() && !problem.steps.is_empty(), "{}", problem.name);
        }
    }

    #[test]
    fn inputs_of_fixed_problems_are_valid() {
        let files =
            fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions")).unwrap();
        for path in files.map(|file| file.unwrap().path()).filter(|it| !it.ends_with(".DS_Store")) {
            let steps = parse(&fs::read_to_string(&path).unwrap());
            assert!(steps.is_some_and(|steps| !steps.is_empty()), "{}", path.display());
        }
    }
}
