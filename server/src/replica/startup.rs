//! The last step of a start: once the node has registered, and so has applied all earlier entries, it applies its flags and files to the
//! replicated settings and users. It serves clients only after that entry has committed. `config/start_values.rs` decides which values to
//! apply.

use steadfast_core::acl::Part;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::start_config::CONFIGURE;

use super::Replica;
use crate::config::start_values::{StartKind, StartRecord, Values, subject, values_of};
use crate::frontend::Frontend;
use crate::lifecycle::FatalError;

/// The progress of a node's CONFIGURE requests.
#[derive(Debug, Default)]
pub(crate) struct Startup {
    /// The sequence number of the last request.
    sequence: u64,
    /// The start record of the request that must commit before the node serves.
    awaited_record: Option<Vec<u8>>,
    /// Whether a command has saved or loaded a file since the start record was last updated.
    is_refresh_due: bool,
    /// Whether one of those commands has saved a file.
    has_saved: bool,
}

impl Startup {
    /// Takes the next step of the start, or updates the start record. Does nothing while an earlier request is in flight. Returns whether
    /// the node has begun to serve all clients. A diverged node does so too: it must accept the RAFT commands that let its repair go on.
    pub(crate) fn advance(&mut self, replica: &mut Replica, front: &mut Frontend) -> bool {
        if front.lifecycle.has_started() && !self.is_refresh_due {
            return false;
        }
        if replica.own_gateway().is_none_or(|own| own.passed < self.sequence)
            || front.lifecycle.is_closing()
        {
            return false;
        }
        if front.lifecycle.has_started() {
            self.refresh_start_record(replica, front);
            return false;
        }
        replica.observer.serving();
        match self.awaited_record.take() {
            None if front.lifecycle.is_importing() => self.prepare_import(replica, front),
            None => self.apply_stated(replica, front),
            Some(record) if record == replica.machine.start_record(replica.node_id()) => {
                front.lifecycle.finish_start();
            }
            Some(_) => replica.stop(front, Err(FatalError::StartConfigNotApplied)),
        }
        front.lifecycle.is_serving()
    }

    /// Logs that the node serves, with warnings about its settings, and reports that to the program that has started it.
    pub(crate) fn announce_ready(replica: &Replica, front: &Frontend) {
        let last_database = replica.machine.databases_in_use().last();
        let warnings =
            front.env.config().stated().warnings(&replicated_values(replica), last_database);
        warnings.iter().for_each(|text| tracing::warn!("{text}"));
        tracing::info!("Ready to accept connections tcp"); // Redis's words: scripts wait for them
        front.env.process().report_ready();
    }

    /// Notes that a command has saved or loaded the config file or the ACL file. Otherwise the next start would take a saved file for a
    /// change, and would miss a change that takes the file back to its content at the last start.
    pub(crate) fn note_files_synchronized(
        &mut self,
        replica: &mut Replica,
        front: &mut Frontend,
        has_saved: bool,
    ) {
        if front.lifecycle.is_serving()
            && (front.env.config().file.is_some() || !front.env.config().aclfile.is_empty())
        {
            self.is_refresh_due = true;
            self.has_saved |= has_saved;
            self.advance(replica, front);
        }
    }

    /// Applies the stated settings, because the import may need them (`databases`), and then serves the importer. An imported file may
    /// bring settings and users, which the flags must override afterwards, so the start record stays as it is until then.
    fn prepare_import(&mut self, replica: &mut Replica, front: &mut Frontend) {
        let previous = start_record_of(replica, replica.node_id());
        let (stated, kind) =
            (front.env.config().stated(), start_kind(replica, front, previous.is_some()));
        let mut changes =
            stated.changes(&kind, &previous.unwrap_or_default(), &replicated_values(replica));
        changes.retain(|name, _| Part::named(name.as_bytes()).is_none());
        // One request is enough: `databases` still differs after it if a higher database holds keys.
        if changes.is_empty() || self.sequence > 0 {
            front.lifecycle.finish_start();
        } else {
            let record = replica.machine.start_record(replica.node_id()).to_vec();
            self.propose_start_config(replica, record, changes);
        }
    }

    fn apply_stated(&mut self, replica: &mut Replica, front: &mut Frontend) {
        let (stated, previous) =
            (front.env.config().stated(), start_record_of(replica, replica.node_id()));
        let kind = start_kind(replica, front, previous.is_some());
        let is_recorded = match &previous {
            Some(previous) => previous == stated.record(),
            None => front.env.config().members.is_empty() && stated.record().is_empty(),
        };
        let changes =
            stated.changes(&kind, &previous.unwrap_or_default(), &replicated_values(replica));
        if changes.is_empty() && is_recorded {
            return front.lifecycle.finish_start();
        }
        for name in changes.keys() {
            tracing::info!("setting {} as this node's flags and files state", subject(name));
        }
        if changes.contains_key(Part::DefaultPasswords.name())
            && front.env.config().users.is_default_open()
        {
            tracing::warn!(
                "removing the password of the user `default` on all nodes, because this node's flags and files state none"
            );
        }
        let record = stated.record().encode(replica.incarnation());
        self.awaited_record = Some(record.clone());
        self.propose_start_config(replica, record, changes);
    }

    fn refresh_start_record(&mut self, replica: &mut Replica, front: &mut Frontend) {
        self.is_refresh_due = false;
        let has_saved = std::mem::take(&mut self.has_saved);
        let stated = match front.env.reread_config_files() {
            Ok(stated) => stated,
            Err(why) => {
                return tracing::warn!("this node could not start with its present files: {why}");
            }
        };
        let previous = start_record_of(replica, replica.node_id()).unwrap_or_default();
        let record = stated.refresh(previous.clone(), &replicated_values(replica), has_saved);
        if record != previous {
            self.propose_start_config(replica, record.encode(replica.incarnation()), Values::new());
        }
    }

    /// The request has no deadline: the node waits for it as long as it takes, and its next registration cancels it.
    fn propose_start_config(&mut self, replica: &mut Replica, record: Vec<u8>, changes: Values) {
        let pairs = changes.into_iter().flat_map(|(name, value)| [name.into(), value]);
        let words: Vec<Vec<u8>> = [CONFIGURE.to_vec(), record].into_iter().chain(pairs).collect();
        self.sequence = replica.propose_internal_until(UnixMillis(u64::MAX), 0, &words);
    }
}

fn start_kind(replica: &Replica, front: &Frontend, has_record: bool) -> StartKind {
    if front.env.config().reapply_config {
        StartKind::Reapply
    } else if front.env.config().members.is_empty() || replica.is_alone() {
        StartKind::Single
    } else if has_record {
        StartKind::Restart
    } else if front.env.config().join {
        StartKind::Join
    } else {
        let nodes = replica.machine.gateways().map(|(node, _)| node);
        StartKind::Initial(nodes.filter_map(|node| start_record_of(replica, node)).collect())
    }
}

fn start_record_of(replica: &Replica, node: u64) -> Option<StartRecord> {
    StartRecord::decode(replica.machine.start_record(node))
}

fn replicated_values(replica: &Replica) -> Values {
    values_of(replica.machine.settings(), replica.machine.users())
}
