//! Generates docs/simulation-reference.md from the tables of scenarios and checkers. The test fails
//! if the page is out of date. `UPDATE_GOLDENFILES=1 cargo test --test sim docs::` regenerates it.

use std::collections::BTreeMap;
use std::fs;

use goldenfile::Mint;
use steadfast_sim::canary::CHECKERS;
use steadfast_sim::scenario;

/// Returns the rows of a table of names and descriptions, sorted by name.
fn rows<'a>(entries: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let sorted = entries.collect::<BTreeMap<_, _>>().into_iter();
    sorted.map(|(name, text)| ["| `", name, "` | ", text, " |\n"].concat()).collect()
}

#[test]
fn generated_page_is_current() {
    let scenarios = rows(scenario::ALL.iter().map(|it| (it.name, it.description)));
    let checkers = rows(CHECKERS.iter().map(|it| (it.check, it.property)));
    let page = format!(
        "# Scenarios and checkers

<!-- Generated from the tables of scenarios and checkers in sim/src by sim/tests/sim/docs.rs. Do not edit. -->

This page lists every scenario and every checker of the [simulator](simulation.md).

## Scenarios

To run a scenario, use `steadfast-sim run --scenario NAME --seeds 0..40`. The *swarm faults* are the random faults of `basic`.

| Scenario | Description |
|---|---|
{scenarios}
## Checkers

[Simulation](simulation.md#checkers) explains how the checkers work, and when they apply.

| Checker | Property |
|---|---|
{checkers}"
    );
    let mut docs = Mint::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs"));
    let path = docs.new_goldenpath("simulation-reference.md").expect("the name is relative");
    fs::write(path, page).expect("the temporary directory is writable");
}
