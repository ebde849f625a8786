//! Resources shared by all parts of the event loop: the settings, the clocks, the process, and a
//! way to ask for a turn.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use steadfast_replication::ports::Clock;

use crate::config::start_values::ConfiguredValues;
use crate::config::{Config, ConfigError};
use crate::ports::Process;

/// The environment of the event loop.
pub(crate) struct Env {
    config: Config,
    configured: ConfiguredValues,
    clock: Arc<dyn Clock>,
    process: Rc<dyn Process>,
    is_woken: Cell<bool>,
    /// Set while the turn is waiting.
    turn: Cell<Option<Waker>>,
}

impl Env {
    pub(crate) fn new(config: Config, clock: Arc<dyn Clock>, process: Rc<dyn Process>) -> Self {
        let (is_woken, turn) = Default::default();
        Self { configured: config.configured(), config, clock, process, is_woken, turn }
    }

    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    /// Replaces the settings for CONFIG SET, and returns the old ones.
    pub(crate) const fn replace_config(&mut self, config: Config) -> Config {
        std::mem::replace(&mut self.config, config)
    }

    /// Returns the replicated values of the node's flags and files.
    pub(crate) const fn configured(&self) -> &ConfiguredValues {
        &self.configured
    }

    /// Reads the config file and the ACL file again, and updates [`Self::configured`].
    pub(crate) fn reread_config_files(&mut self) -> Result<(), ConfigError> {
        self.configured = self.config.reload_configured_values()?;
        Ok(())
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// The time on the monotonic clock.
    #[inline]
    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Unix time in milliseconds.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Returns the monotonic time at which a request that arrives now times out.
    pub(crate) fn deadline(&self) -> Duration {
        self.now() + self.config.request_timeout()
    }

    pub(crate) fn process(&self) -> &dyn Process {
        &*self.process
    }

    /// Asks for a turn (`event_loop/turn.rs`), which runs after the other ready tasks.
    #[inline]
    pub(crate) fn wake(&self) {
        self.is_woken.set(true);
        if let Some(turn) = self.turn.take() {
            turn.wake();
        }
    }

    /// Returns whether a turn was asked for since the last call. The next request wakes `waiting`.
    pub(crate) fn take_wake(&self, waiting: Option<&Waker>) -> bool {
        self.turn.set(waiting.cloned());
        self.is_woken.take()
    }
}
