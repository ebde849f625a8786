//! Applies the requests that nodes issue themselves (`control.rs`).

use super::control::{Capacity, Control, StartConfig};
use super::eviction::{evict, make_room, merge_read_reports};
use super::pops::apply_report;
use super::start_config::apply_start_config;
use super::{Executor, Outcome, Sink, shard};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::entry::RequestBody;
use crate::level_1;
use crate::shard::Rejection;
use crate::state::State;

impl Executor<'_> {
    /// Runs a control request from `node`. `evicts_for` is as for [`Self::atomically`].
    ///
    /// # Errors
    /// The request was rolled back.
    #[inline(never)]
    pub(super) fn run_control(
        &mut self,
        body: &RequestBody<'_>,
        node: u64,
        evicts_for: Option<&RequestBody<'_>>,
    ) -> Result<Outcome<'static>, Rejection> {
        let mut change_layout = |change: &dyn Fn(&mut State, &mut dyn Sink) -> Result<()>| {
            self.atomically(evicts_for, |executor| Ok(change(executor.state, executor.sink)))
        };
        let result = match Control::of(body) {
            Some(Control::NameShard(name)) => change_layout(&|state, _| shard::name(state, &name))?,
            Some(Control::SetShardNodes(nodes)) => {
                change_layout(&|state, _| shard::set_nodes(state, &nodes))?
            }
            Some(Control::InstallDefinitions(copy)) => {
                change_layout(&|state, sink| shard::install(state, &copy, sink))?
            }
            Some(Control::MergeLayout(other)) => {
                change_layout(&|state, _| shard::merge(state, &[&other]))?
            }
            Some(Control::RaiseRevision(floor)) => {
                change_layout(&|state, _| shard::follow_revision(state, floor))?
            }
            Some(Control::Move(message)) => match self.move_step(message.step.as_ref()) {
                Err(failure) => return Ok(Outcome::StepFailed(failure)),
                Ok(()) => Ok(()),
            },
            Some(Control::Evict(victims)) if has_database(self.state, victims.db) => {
                let evicted = self.atomically(None, |it| Ok(evict(it.state, &victims, it.sink)));
                return evicted.map(Outcome::Reply);
            }
            Some(Control::ReportReads(keys)) if has_database(self.state, keys.db) => {
                merge_read_reports(self.state, &keys);
                Ok(())
            }
            Some(Control::ReportPops(report)) if !level_1::pops_at_once(self.state.level) => {
                apply_report(self.state, node, &report, self.sink);
                Ok(())
            }
            Some(Control::MakeRoom(bytes)) => {
                make_room(self.state, node, bytes);
                Ok(())
            }
            Some(Control::SetCapacity(capacity)) => {
                set_capacity(self.state, node, &capacity);
                Ok(())
            }
            Some(Control::ClearCapacity(removed)) => {
                self.state.gateways_mut().clear_capacity(removed);
                Ok(())
            }
            Some(Control::Announce(address)) => {
                self.state.gateways_mut().announce(node, address);
                Ok(())
            }
            Some(Control::Configure(config)) => configure(self.state, node, config, self.sink),
            // `check_once` answers every `Settle` that has a session.
            Some(
                Control::Evict(_)
                | Control::ReportReads(_)
                | Control::ReportPops(_)
                | Control::Settle(_),
            )
            | None => Err(ReplyError::SYNTAX),
        };
        Ok(Outcome::Reply(result.map_or_else(Reply::Error, |()| Reply::Ok)))
    }
}

/// A node may have named the database before `databases` was lowered.
fn has_database(state: &State, db: u32) -> bool {
    (db as usize) < state.settings().databases()
}

fn set_capacity(state: &mut State, node: u64, capacity: &Capacity) {
    let (bytes, stored) = (capacity.bytes.min(i64::MAX as u64), state.stored_bytes());
    state.gateways_mut().set_capacity(node, bytes, stored, &capacity.voters);
    state.gateways_mut().set_can_spill(node, capacity.can_spill);
}

fn configure(state: &mut State, node: u64, config: StartConfig, sink: &mut dyn Sink) -> Result<()> {
    if !config.values.is_empty() {
        shard::begin_change_of_flags(state)?;
        state.commit();
    }
    apply_start_config(state, node, config, sink)
}
