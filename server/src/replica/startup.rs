//! The last step of a start: once the node has registered, and so has applied all earlier entries, it applies its flags and files to the
//! replicated settings and users. It serves clients only after that entry has committed. `config/start_values.rs` decides which values to
//! apply.

use steadfast_core::acl::Part;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::start_config::CONFIGURE;
use steadfast_replication::ports::Clock;

use crate::config::start_values::{StartKind, StartRecord, Values, subject, values_of};
use crate::event_loop::Shell;

const NOT_APPLIED: &str = "this node could not apply its settings and ACL users to the cluster, and must not serve with older ones. Nothing \
                           was changed. Start it again; if its ACL users take megabytes, check that all nodes have free memory for them.";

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

impl<C: Clock> Shell<C> {
    /// Takes the next step of the start, or updates the start record. Does nothing while an earlier request is in flight.
    pub(crate) fn advance_startup(&mut self) {
        if self.serving && !self.startup.is_refresh_due {
            return;
        }
        let own = self.machine.gateway(self.origin.node);
        let Some(own) = own.filter(|own| own.incarnation == self.origin.incarnation) else {
            return;
        };
        if own.passed < self.startup.sequence || self.closing {
            return;
        }
        if self.serving {
            return self.refresh_start_record();
        }
        self.observer.serving();
        match self.startup.awaited_record.take() {
            None if self.importer.is_some() => self.prepare_import(),
            None => self.apply_stated(),
            Some(record) if record == self.machine.start_record(self.origin.node) => {
                self.begin_serving();
            }
            Some(_) => self.stop(Err(NOT_APPLIED.to_owned())),
        }
    }

    /// Continues the start after the import of Redis's files has ended.
    pub(crate) fn end_import(&mut self) {
        (self.importer, self.serving) = (None, false);
        self.advance_startup();
    }

    /// Notes that a command has saved or loaded the config file or the ACL file. Otherwise the next start would take a saved file for a
    /// change, and would miss a change that takes the file back to its content at the last start.
    pub(crate) fn note_files_synchronized(&mut self, has_saved: bool) {
        if self.knows_users() && (self.config.file.is_some() || !self.config.aclfile.is_empty()) {
            self.startup.is_refresh_due = true;
            self.startup.has_saved |= has_saved;
            self.advance_startup();
        }
    }

    /// Applies the stated settings, because the import may need them (`databases`), and then serves the importer. An imported file may
    /// bring settings and users, which the flags must override afterwards, so the start record stays as it is until then.
    fn prepare_import(&mut self) {
        let previous = self.start_record_of(self.origin.node);
        let (stated, kind) = (self.config.stated(), self.start_kind(previous.is_some()));
        let mut changes =
            stated.changes(&kind, &previous.unwrap_or_default(), &self.replicated_values());
        changes.retain(|name, _| Part::named(name.as_bytes()).is_none());
        // One request is enough: `databases` still differs after it if a higher database holds keys.
        if changes.is_empty() || self.startup.sequence > 0 {
            self.serving = true;
        } else {
            let record = self.machine.start_record(self.origin.node).to_vec();
            self.propose_start_config(record, changes);
        }
    }

    fn apply_stated(&mut self) {
        let (stated, previous) = (self.config.stated(), self.start_record_of(self.origin.node));
        let kind = self.start_kind(previous.is_some());
        let is_recorded = match &previous {
            Some(previous) => previous == stated.record(),
            None => self.config.members.is_empty() && stated.record().is_empty(),
        };
        let changes =
            stated.changes(&kind, &previous.unwrap_or_default(), &self.replicated_values());
        if changes.is_empty() && is_recorded {
            return self.begin_serving();
        }
        for name in changes.keys() {
            tracing::info!("setting {} as this node's flags and files state", subject(name));
        }
        if changes.contains_key(Part::DefaultPasswords.name())
            && self.config.users.is_default_open()
        {
            tracing::warn!(
                "removing the password of the user `default` on all nodes, because this node's flags and files state none"
            );
        }
        let record = stated.record().encode(self.origin.incarnation);
        self.startup.awaited_record = Some(record.clone());
        self.propose_start_config(record, changes);
    }

    fn start_kind(&self, has_record: bool) -> StartKind {
        if self.config.reapply_config {
            StartKind::Reapply
        } else if self.config.members.is_empty() || self.is_alone() {
            StartKind::Single
        } else if has_record {
            StartKind::Restart
        } else if self.config.join {
            StartKind::Join
        } else {
            let nodes = self.machine.gateways().map(|(node, _)| node);
            StartKind::Initial(nodes.filter_map(|node| self.start_record_of(node)).collect())
        }
    }

    /// A diverged node gets here too: it refuses commands on its data, but must accept the RAFT commands that let its repair go on.
    fn begin_serving(&mut self) {
        self.serving = true;
        self.rdb_saves.start_counting(&self.machine);
        self.greet_early();
        let last_database = self.machine.databases_in_use().last();
        let warnings = self.config.stated().warnings(&self.replicated_values(), last_database);
        warnings.iter().for_each(|text| tracing::warn!("{text}"));
        tracing::info!("Ready to accept connections tcp"); // Redis's words: scripts wait for them
        self.process.report_ready();
    }

    fn refresh_start_record(&mut self) {
        self.startup.is_refresh_due = false;
        let has_saved = std::mem::take(&mut self.startup.has_saved);
        let stated = match self.config.read_stated_again() {
            Ok(stated) => stated,
            Err(why) => {
                return tracing::warn!("this node could not start with its present files: {why}");
            }
        };
        let previous = self.start_record_of(self.origin.node).unwrap_or_default();
        let record = stated.refresh(previous.clone(), &self.replicated_values(), has_saved);
        if record != previous {
            self.propose_start_config(record.encode(self.origin.incarnation), Values::new());
        }
    }

    /// The request has no deadline: the node waits for it as long as it takes, and its next registration cancels it.
    fn propose_start_config(&mut self, record: Vec<u8>, changes: Values) {
        let pairs = changes.into_iter().flat_map(|(name, value)| [name.into(), value]);
        let words: Vec<Vec<u8>> = [CONFIGURE.to_vec(), record].into_iter().chain(pairs).collect();
        self.startup.sequence = self.say_until(UnixMillis(u64::MAX), 0, &words);
    }

    fn start_record_of(&self, node: u64) -> Option<StartRecord> {
        StartRecord::decode(self.machine.start_record(node))
    }

    fn replicated_values(&self) -> Values {
        values_of(self.machine.settings(), self.machine.users())
    }
}
