//! Shrinks a failing input. libFuzzer's own minimizer would accept any failure, and would leave
//! inputs that only just exceed the limit.

use crate::input::{Mode, Step, parse, show};

/// Removes steps, options and words for as long as the input `fails`.
pub(crate) fn minimize(mut steps: Vec<Step>, fails: impl Fn(&[Step]) -> bool) -> Vec<Step> {
    for at in (0..steps.len()).rev() {
        let without = [&steps[..at], &steps[at + 1..]].concat();
        if fails(&without) {
            steps = without;
        }
    }
    // Two passes, because one removal can make an earlier one possible.
    for at in (0..steps.len()).cycle().take(2 * steps.len()) {
        let mut tried = 0;
        while let Some(step) = simpler(&steps[at]).into_iter().nth(tried) {
            let text = show(&[&steps[..at], &[step], &steps[at + 1..]].concat());
            match parse(&text).filter(|candidate| *candidate != steps && fails(candidate)) {
                Some(candidate) => steps = candidate,
                None => tried += 1,
            }
        }
    }
    steps
}

fn simpler(step: &Step) -> Vec<Step> {
    let mut steps = vec![
        Step { mode: Mode::Alone, ..step.clone() },
        Step { times: 1, ..step.clone() },
        Step { rolls_back: false, ..step.clone() },
        Step { is_once: false, ..step.clone() },
    ];
    let words = &step.words;
    for start in 1..words.len() {
        for end in [words.len(), start + 3, start + 2, start + 1] {
            let shorter = words.get(end..).map(|rest| [&words[..start], rest].concat());
            steps.extend(shorter.map(|words| Step { words, ..step.clone() }));
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_what_the_failure_needs() {
        let steps = parse("alone 3: GET a\nscript 9 rollback: DEL a <5: b > c d\nwait 1:").unwrap();
        assert_eq!(show(&minimize(steps, |it| show(it).contains(" c"))), "alone 1: DEL c\n");
    }
}
