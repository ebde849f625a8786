//! Resources shared by all parts of the event loop: the settings, the clocks, the process, and a
//! way to request a flush.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_replication::ports::Clock;
use tokio::sync::Notify;

use crate::config::start_values::ConfiguredValues;
use crate::config::{Config, ConfigError};
use crate::ports::Process;

/// The environment of the event loop.
pub(crate) struct Env {
    config: Config,
    configured: ConfiguredValues,
    clock: Arc<dyn Clock>,
    process: Rc<dyn Process>,
    flush: Rc<Notify>,
}

impl Env {
    pub(crate) fn new(config: Config, clock: Arc<dyn Clock>, process: Rc<dyn Process>) -> Self {
        Self { configured: config.configured(), config, clock, process, flush: Rc::default() }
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

    /// Makes the event loop hand the queued requests to the Raft driver, once the other ready tasks
    /// have run.
    #[inline]
    pub(crate) fn request_flush(&self) {
        self.flush.notify_one();
    }

    /// Returns the notifier that [`Self::request_flush`] signals.
    pub(crate) fn flush_requested(&self) -> Rc<Notify> {
        Rc::clone(&self.flush)
    }
}
