//! Pauses and resumes a process, as SIGSTOP or a stalled machine would. A paused process is not
//! polled, but its timers keep running and fire when it resumes. If its gate closes during a poll,
//! the result is discarded and the process is never polled again.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use crate::ports::gate::Gate;

/// Controls whether a process is paused.
#[derive(Debug, Default)]
pub struct PauseSwitch {
    paused: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl PauseSwitch {
    /// Pauses or resumes the process.
    pub fn set(&self, paused: bool) {
        self.paused.set(paused);
        if !paused && let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Returns whether the process is paused.
    pub fn is_paused(&self) -> bool {
        self.paused.get()
    }
}

/// A future that a `PauseSwitch` can pause.
pub struct Pausable<F> {
    inner: Pin<Box<F>>,
    switch: Rc<PauseSwitch>,
    gate: Gate,
}

impl<F> Pausable<F> {
    /// Wraps `inner` so that `switch` can pause it.
    pub fn new(inner: F, switch: Rc<PauseSwitch>) -> Self {
        Self { inner: Box::pin(inner), switch, gate: Gate::default() }
    }

    /// Permanently stops polling the future once `gate` is closed.
    #[must_use]
    pub fn with_gate(self, gate: Gate) -> Self {
        Self { gate, ..self }
    }
}

impl<F: Future> Future for Pausable<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.switch.is_paused() {
            *self.switch.waker.borrow_mut() = Some(context.waker().clone());
            return Poll::Pending;
        }
        if self.gate.is_closed() {
            return Poll::Pending;
        }
        let result = self.inner.as_mut().poll(context);
        if self.gate.is_closed() { Poll::Pending } else { result }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_runs_while_paused() {
        let switch = Rc::new(PauseSwitch::default());
        let ran = Rc::new(Cell::new(0));
        let counted = Rc::clone(&ran);
        let mut future = Pausable::new(async move { counted.set(1) }, Rc::clone(&switch));
        let mut context = Context::from_waker(Waker::noop());
        switch.set(true);
        assert!(Pin::new(&mut future).poll(&mut context).is_pending() && ran.get() == 0);
        switch.set(false);
        assert!(Pin::new(&mut future).poll(&mut context).is_ready() && ran.get() == 1);
    }

    #[test]
    fn process_killed_during_poll_never_completes() {
        let gate = Gate::default();
        let inner_gate = gate.clone();
        let future = async move { inner_gate.close() };
        let mut work = Pausable::new(future, Rc::default()).with_gate(gate);
        let mut context = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut work).poll(&mut context).is_pending());
        assert!(Pin::new(&mut work).poll(&mut context).is_pending());
    }
}
