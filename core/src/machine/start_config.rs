//! CONFIGURE, the request with which a starting node applies its flags and files to the replicated settings and users
//! (`server/src/replica/startup.rs`). The same request stores the node's start record, from which its next start learns what has changed.
//! So no crash can separate the two.
//!
//! The request runs outside the memory budget: a full cluster must still let its operator replace a password.

use alloc::vec::Vec;

use super::{Sink, StateMachine};
use crate::acl::{Part, Users};
use crate::base::canary::{Canary, is_planted};
use crate::commands::TABLE;
use crate::state::settings::Settings;

/// `CONFIGURE record (name value)*`. A name is that of a setting or of a [`Part`], whose value is written by [`Users::write`].
pub const CONFIGURE: &[u8] = b"CONFIGURE";

/// A parsed CONFIGURE request.
#[derive(Debug)]
pub(super) struct StartConfig {
    record: Vec<u8>,
    settings: Settings,
    users: Users,
}

impl StateMachine {
    /// The start record that a node stored last. It is empty if the node has stored none. Only the server interprets the bytes.
    pub fn start_record(&self, node: u64) -> &[u8] {
        self.state.gateways.get(node).map_or(&[], |gateway| &gateway.start_record)
    }

    /// Parses the arguments of CONFIGURE. Returns `None` if any of them is invalid.
    pub(super) fn parse_start_config(&self, arguments: &[&[u8]]) -> Option<StartConfig> {
        let (record, pairs) = arguments.split_first()?;
        let (pairs, []) = pairs.as_chunks::<2>() else { return None };
        let (mut settings, mut users) = (self.settings().clone(), self.users().clone());
        for [name, value] in pairs {
            match Part::named(name) {
                Some(part) => users = users.with(part, &Users::read(value, &TABLE)?),
                None => settings.set(name, value)?.ok()?,
            }
        }
        Some(StartConfig { record: record.to_vec(), settings, users })
    }

    /// Applies a CONFIGURE request of `node`.
    pub(super) fn apply_start_config(
        &mut self,
        node: u64,
        config: StartConfig,
        sink: &mut dyn Sink,
    ) {
        let StartConfig { record, settings, users } = config;

        let is_ignored =
            is_planted(Canary::StartValuesOfOneNode) && !self.is_local_node(node, sink);
        if settings != *self.settings() && !is_ignored {
            self.state.configure(settings);
        }
        for changed in users.changes_since(self.users()) {
            self.state.put_user(&changed.name, changed.now);
        }
        self.state.commit();
        self.report_users(sink);
        let is_stored = self.state.gateways_mut().set_start_record(node, record);
        assert!(is_stored, "only a registered node makes requests");
    }
}
