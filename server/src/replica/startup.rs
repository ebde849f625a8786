//! The last step of startup. Once the node has registered, it has applied all earlier entries. It
//! then proposes an entry that applies its flags and config files to the replicated settings and
//! users. It serves clients only after that entry has committed, and if the data fits
//! (`capacity.rs`). `config/start_values.rs` decides which values to apply.

use steadfast_core::acl::{AclPart, hash_password};
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::control::{Control, StartConfig, StartValue};
use steadfast_core::shard::{CONFIGURATION_SHARD, Layout};
use steadfast_replication::api::DriverRequest;

use super::Replica;
use crate::config::start_values::{
    ReplicatedValues, StartKind, StartRecord, describe_value, values_of,
};
use crate::frontend::Frontend;
use crate::lifecycle::FatalError;

/// The progress of a node's [`Control::Configure`] requests.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // the flags belong to different steps
pub(crate) struct Startup {
    /// The sequence number of the last request.
    sequence: u64,
    /// The start record in the request that must commit before the node serves clients, and the values
    /// that the cluster had before.
    awaited_record: Option<(Vec<u8>, ReplicatedValues)>,
    /// Set while startup only waits for the cluster to accept this node's capacity.
    is_configured: bool,
    /// Whether a command has saved or loaded a file since the start record was last updated.
    is_refresh_due: bool,
    /// Whether the steps that follow the replay of the log have run.
    has_replayed: bool,
    /// Whether this node has proposed to make its group a shard.
    has_proposed_shard: bool,
    /// Whether it has logged that the group is not new, and so is not a shard yet.
    has_reported_data: bool,
    shared_changes: SharedChanges,
    /// The values that this shard had when it last sent such changes.
    shared_before: ReplicatedValues,
}

/// The progress of the values that this node must apply through the configuration shard.
#[derive(Debug, Default, PartialEq, Eq)]
enum SharedChanges {
    #[default]
    Unknown,
    /// The [`Control::Configure`] request that the event loop has yet to send.
    Due(StartConfig),
    Sent,
    Applied,
    Rejected,
}

impl Startup {
    /// Runs the next step of startup, or updates the start record. Does nothing while an earlier
    /// request is in flight.
    ///
    /// Returns true if the node has just begun serving all clients. A diverged node also starts
    /// serving, because it must accept the RAFT commands needed for its repair.
    pub(crate) fn advance(&mut self, replica: &mut Replica, front: &mut Frontend) -> bool {
        if front.lifecycle.has_started() && !self.is_refresh_due {
            return false;
        }
        if replica.local_gateway().is_none_or(|gateway| gateway.last_applied < self.sequence)
            || front.lifecycle.is_closing()
            || replica.status().progress().unavailability.is_some()
        {
            return false;
        }
        if front.lifecycle.has_started() {
            self.refresh_start_record(replica, front);
            return false;
        }
        replica.observer.serving();
        if !std::mem::replace(&mut self.has_replayed, true) {
            replica.machine.reset_replayed_statistics();
            replica.report_earlier_pops();
        }
        if matches!(self.shared_changes, SharedChanges::Due(_) | SharedChanges::Sent)
            || !self.is_in_configured_shard(replica, front)
        {
            return false;
        }
        // Other values mean that this shard was behind, so the node decides again.
        if self.shared_changes == SharedChanges::Rejected {
            if self.shared_before == replicated_values(replica) {
                replica.stop(front, Err(FatalError::StartConfigNotApplied));
                return false;
            }
            self.shared_changes = SharedChanges::Unknown;
        }
        match self.awaited_record.take() {
            None if self.is_configured => {}
            None if front.lifecycle.is_importing() => self.prepare_import(replica, front),
            None => self.apply_configured(replica, front),
            Some((record, _))
                if record == replica.machine.gateways().start_record(replica.node_id()) =>
            {
                self.is_configured = true;
            }
            // Another change has come first.
            Some((_, before)) if before != replicated_values(replica) => {
                self.apply_configured(replica, front);
            }
            Some(_) => replica.stop(front, Err(FatalError::StartConfigNotApplied)),
        }
        // The flags come first, because they may lower `maxmemory` so that the data fits.
        if self.is_configured && replica.has_accepted_capacity(front) {
            self.is_configured = false; // startup runs again after an import
            front.lifecycle.finish_start();
            replica.confirm_copy(front);
        }
        front.lifecycle.is_serving()
    }

    /// Returns whether the node may serve with its `--shard`. Makes a new group a shard, and stops
    /// the node if the state belongs to another shard.
    fn is_in_configured_shard(&mut self, replica: &mut Replica, front: &mut Frontend) -> bool {
        let name = &front.env.config().shard.name;
        let error = match replica.machine.shard().map_or("", Layout::name) {
            current if current == name => return true,
            "" if front.lifecycle.is_importing() => FatalError::ImportIntoShard,
            "" if self.has_proposed_shard && front.lifecycle.is_unconfirmed_copy() => {
                FatalError::CopyFromBeforeSharding
            }
            "" if self.has_proposed_shard => {
                if !std::mem::replace(&mut self.has_reported_data, true) {
                    tracing::info!(
                        "this cluster was founded without --shard, so it serves all keys as before. Once all its nodes \
                         have --shard, `steadfast shard create` makes it the first shard"
                    );
                }
                return true;
            }
            "" => {
                let control = Control::NameShard(name.clone());
                self.sequence = replica.propose_control_until(UnixMillis(u64::MAX), &control);
                self.has_proposed_shard = true;
                return false;
            }
            current => FatalError::OtherShard(current.to_owned()),
        };
        replica.stop(front, Err(error));
        false
    }

    /// Takes the [`Control::Configure`] request that must be sent to the configuration shard, if
    /// there is one.
    /// Startup continues after [`Self::finish_shared_changes`].
    pub(crate) fn take_shared_changes(&mut self) -> Option<StartConfig> {
        let SharedChanges::Due(config) = &mut self.shared_changes else { return None };
        let config = std::mem::take(config);
        self.shared_changes = SharedChanges::Sent;
        Some(config)
    }

    /// Records that this shard has the definitions that follow [`Self::take_shared_changes`].
    pub(crate) fn finish_shared_changes(&mut self, is_applied: bool) {
        self.shared_changes =
            if is_applied { SharedChanges::Applied } else { SharedChanges::Rejected };
    }

    /// Describes the values of the cluster that differ from this node's flags and files.
    pub(crate) fn differences(replica: &Replica, front: &Frontend) -> Vec<String> {
        let record = start_record_of(replica, replica.node_id()).unwrap_or_default();
        let last_database = replica.machine.databases_in_use().last();
        front.env.configured().differences(&record, &replicated_values(replica), last_database)
    }

    /// Logs any configuration warnings and the ready message, and reports readiness to the process
    /// that started the node.
    pub(crate) fn announce_ready(replica: &Replica, front: &Frontend) {
        Self::differences(replica, front).iter().for_each(|text| tracing::warn!("{text}"));
        // scripts wait for this Redis log message
        tracing::info!("Ready to accept connections tcp");
        front.env.process().report_ready();
    }

    /// Records that a command has saved or loaded the config file or the ACL file. Without this,
    /// the next startup would mistake the saved file for a manual edit. It would also miss an edit
    /// that reverts the file to what it contained at the last startup.
    pub(crate) fn record_files_synchronized(
        &mut self,
        replica: &mut Replica,
        front: &mut Frontend,
    ) {
        if front.lifecycle.is_serving()
            && (front.env.config().file.is_some() || !front.env.config().aclfile.is_empty())
        {
            self.is_refresh_due = true;
            self.advance(replica, front);
        }
    }

    /// Applies the configured settings, because the import may need them (`databases`), and then
    /// starts serving the importer. The start record is not updated yet, because the flags must be
    /// applied again after the import to override any settings and users from the imported file.
    fn prepare_import(&mut self, replica: &mut Replica, front: &mut Frontend) {
        let mut changes = due_changes(replica, front);
        changes.retain(|name, _| AclPart::from_name(name.as_bytes()).is_none());
        // Propose at most one request. `databases` keeps its old value if a higher-numbered
        // database holds keys, so retrying would loop forever.
        if changes.is_empty() || self.sequence > 0 {
            self.is_configured = true;
        } else {
            let record = replica.machine.gateways().start_record(replica.node_id()).to_vec();
            self.propose_start_config(replica, record, changes);
        }
    }

    fn apply_configured(&mut self, replica: &mut Replica, front: &mut Frontend) {
        let (configured, previous) =
            (front.env.configured(), start_record_of(replica, replica.node_id()));
        let kind = start_kind(front, previous.is_some());
        let record = configured.record_after(&kind, &previous.clone().unwrap_or_default());
        let is_recorded = match &previous {
            Some(previous) => *previous == record,
            None => front.env.config().members.is_empty() && record.is_empty(),
        };
        let mut changes = due_changes(replica, front);
        if self.shared_changes == SharedChanges::Applied {
            changes.clear(); // any difference comes from a later change
        }
        let current = replicated_values(replica);
        if let (StartKind::Restart, Some(previous)) = (&kind, &previous) {
            let outdated = changes.extract_if(.., |name, _| !previous.is_current(name, &current));
            let credentials =
                outdated.filter(|(name, _)| AclPart::from_name(name.as_bytes()).is_some());
            let names: Vec<_> = credentials.map(|(name, _)| describe_value(name)).collect();
            if !names.is_empty() {
                return replica
                    .stop(front, Err(FatalError::OutdatedCredentials(names.join(" and "))));
            }
        }
        if changes.is_empty() && is_recorded {
            self.is_configured = true;
            return;
        }
        for name in changes.keys() {
            tracing::info!(
                "setting {} from this node's flags and config files",
                describe_value(name)
            );
        }
        if changes.contains_key(AclPart::DefaultPasswords.name())
            && front.env.config().users.is_default_open()
        {
            tracing::warn!(
                "removing the password of the user `default`, because this node's flags and config \
                 files do not specify one"
            );
        }
        // A recovered configuration shard must not change old definitions, which would then spread.
        let is_shared = |layout: &Layout| {
            !layout.is_serving() || layout.local_index().is_some_and(|it| it != CONFIGURATION_SHARD)
        };
        if !changes.is_empty() && replica.machine.shard().is_some_and(is_shared) {
            self.shared_changes = SharedChanges::Due(start_config(None, changes, &current));
            self.shared_before = current;
            return;
        }
        let record = record.encode(replica.incarnation());
        self.awaited_record = Some((record.clone(), current));
        self.propose_start_config(replica, record, changes);
    }

    fn refresh_start_record(&mut self, replica: &mut Replica, front: &mut Frontend) {
        self.is_refresh_due = false;
        if front.env.reread_config_files().is_err() {
            return; // `start/monitor.rs` reports the error
        }
        let previous = start_record_of(replica, replica.node_id()).unwrap_or_default();
        let record = front.env.configured().refresh(previous.clone(), &replicated_values(replica));
        if record != previous {
            self.propose_start_config(
                replica,
                record.encode(replica.incarnation()),
                ReplicatedValues::new(),
            );
        }
    }

    /// Proposes a [`Control::Configure`] request. It has no deadline: the node waits for it
    /// indefinitely, and its next registration cancels it.
    fn propose_start_config(
        &mut self,
        replica: &mut Replica,
        record: Vec<u8>,
        changes: ReplicatedValues,
    ) {
        let control =
            Control::Configure(start_config(Some(record), changes, &replicated_values(replica)));
        self.sequence = replica.propose_control_until(UnixMillis(u64::MAX), &control);
    }
}

impl Replica {
    /// Spares the next start the checks of a copy, unless this one still waits for them.
    pub(crate) fn confirm_copy(&mut self, front: &Frontend) {
        if !front.lifecycle.is_unconfirmed_copy() {
            self.raft.send(DriverRequest::ConfirmCopy);
        }
    }
}

/// The changes apply only if the cluster still has those of its values that are in `current`.
fn start_config(
    record: Option<Vec<u8>>,
    changes: ReplicatedValues,
    current: &ReplicatedValues,
) -> StartConfig {
    let values = changes.into_iter().map(|(name, value)| {
        let expected = current.get(name).map(|it| hash_password(it).to_vec());
        StartValue { name: name.into(), value, expected }
    });
    StartConfig { record, values: values.collect() }
}

fn start_kind(front: &Frontend, has_record: bool) -> StartKind {
    if front.env.config().reapply_config {
        StartKind::Reapply
    } else if front.env.config().members.is_empty() {
        StartKind::Single
    } else if has_record {
        StartKind::Restart
    } else if front.env.config().join {
        StartKind::Join
    } else {
        StartKind::Initial
    }
}

/// Returns the values of the flags and files that this start applies.
fn due_changes(replica: &Replica, front: &Frontend) -> ReplicatedValues {
    let previous = start_record_of(replica, replica.node_id());
    let kind = start_kind(front, previous.is_some());
    let others = replica.status().members().into_iter().filter(|it| it.id != replica.node_id());
    let others: Vec<_> = others.filter_map(|member| start_record_of(replica, member.id)).collect();
    let current = replicated_values(replica);
    let mut changes =
        front.env.configured().changes(&kind, &previous.unwrap_or_default(), &others, &current);
    // The flag of a new setting may be there before the upgrade is finalized.
    let (settings, level) = (replica.machine.settings(), replica.machine.level());
    for (name, _) in settings.all().filter(|it| !settings.all_at(level).any(|known| known == *it)) {
        changes.remove(name);
    }
    changes
}

fn start_record_of(replica: &Replica, node: u64) -> Option<StartRecord> {
    StartRecord::decode(replica.machine.gateways().start_record(node))
}

fn replicated_values(replica: &Replica) -> ReplicatedValues {
    values_of(replica.machine.settings(), replica.machine.users())
}
