//! `start-values`: no restart changes a password, the users or a policy, unless its flags have a new
//! value. The operator never orders a default, and never takes a node back (`world/flags.rs`). So a value
//! that the cluster has left behind must never return.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::acl::{AclPart, Users};
use steadfast_core::machine::StateMachine;
use steadfast_core::state::settings::Settings;

use crate::base::Violation;

/// The values that the replicated settings and users have had.
#[derive(Debug)]
pub struct StartValuesChecker {
    /// For each name, the default and then all later values.
    values: BTreeMap<&'static str, Vec<Vec<u8>>>,
    /// The nodes that have completed a startup.
    started: BTreeSet<u64>,
}

impl Default for StartValuesChecker {
    fn default() -> Self {
        let defaults = values_of(&Settings::default(), &Users::default()).into_iter();
        Self {
            values: defaults.map(|(name, it)| (name, vec![it])).collect(),
            started: BTreeSet::new(),
        }
    }
}

impl StartValuesChecker {
    /// Returns whether the cluster has recorded the flags of this node.
    pub fn has_started(&self, node: u64) -> bool {
        self.started.contains(&node)
    }

    /// Checks the state after an entry. Call this once for each entry, in the order of the log.
    pub fn observe(&mut self, machine: &StateMachine) -> Vec<Violation> {
        let nodes = machine.gateways().states().map(|(node, _)| node);
        self.started
            .extend(nodes.filter(|node| !machine.gateways().start_record(*node).is_empty()));
        let mut violations = Vec::new();
        for (name, value) in values_of(machine.settings(), machine.users()) {
            let earlier = self.values.entry(name).or_default();
            if earlier.last() == Some(&value) {
                continue;
            }
            if let Some(position) = earlier.iter().position(|it| *it == value) {
                let kind = if position == 0 { "its default" } else { "an earlier value" };
                let text =
                    format!("entry {} sets `{name}` back to {kind}", machine.applied_index());
                violations.push(Violation::new("start-values", text));
            }
            earlier.push(value);
        }
        violations
    }
}

fn values_of(settings: &Settings, users: &Users) -> Vec<(&'static str, Vec<u8>)> {
    let parts = AclPart::ALL.map(|part| (part.name(), users.encode_part(part)));
    settings.all().map(|(name, value)| (name, value.into_bytes())).chain(parts).collect()
}
