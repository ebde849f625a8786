//! Runs the event loop and replication on one thread, and lets a standby thread take over replication
//! while the event loop is busy with one long step.
//!
//! The Raft driver, its links, and all sockets and timers belong to a current-thread runtime. Whichever
//! thread is inside its `block_on` runs them. The event loop's tasks are local, and are polled between two
//! such calls. During a step of the event loop, the runtime is therefore free for the standby thread.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use steadfast_replication::ports::BoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{LocalSet, yield_now};

use crate::errors::RunError;

/// How often the standby thread looks at the event loop. Replication can stand still for this long.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// The standby thread takes over if a step that it has found is still running after this time.
const LONG_STEP: Duration = Duration::from_millis(5);
/// Long steps often come in a row, so this many checks follow a takeover without a pause.
const QUICK_CHECKS: u32 = 10;

thread_local! {
    static IS_IN_STEP: Cell<bool> = const { Cell::new(false) };
}

/// Holds back the wake-ups of a future that occur during a step. From outside the runtime, each would cost
/// a system call, and an extra return from `epoll_wait`.
#[derive(Default)]
struct Relay {
    is_due: AtomicBool,
    target: Mutex<Option<Waker>>,
}

impl Relay {
    fn register(&self, waker: &Waker) {
        let mut target = self.target.lock().unwrap_or_else(PoisonError::into_inner);
        if target.as_ref().is_none_or(|it| !it.will_wake(waker)) {
            *target = Some(waker.clone());
        }
    }

    fn wake_target(&self) {
        self.target
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .for_each(Waker::wake_by_ref);
    }
}

#[derive(Default)]
struct Shared {
    /// Counts the beginnings and ends of steps, so it is odd during one.
    steps: AtomicU64,
    is_taken_over: AtomicBool,
    event_loop: Relay,
    driver: Relay,
    standby: Relay,
}

impl Shared {
    fn wake_driver_if_due(&self) {
        if self.driver.is_due.swap(false, SeqCst) {
            self.driver.wake_target();
        }
    }
}

struct EventLoopWaker(Arc<Shared>);

impl Wake for EventLoopWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The flag is checked after each step.
        if !self.0.event_loop.is_due.swap(true, SeqCst)
            && self.0.steps.load(SeqCst).is_multiple_of(2)
        {
            self.0.event_loop.wake_target();
        }
    }
}

struct DriverWaker(Arc<Shared>);

impl Wake for DriverWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.driver.is_due.store(true, SeqCst);
        if !IS_IN_STEP.get() || self.0.is_taken_over.load(SeqCst) {
            self.0.wake_driver_if_due();
        }
    }
}

/// The runtime of a node's main thread.
#[derive(Clone)]
pub struct NodeRuntime {
    /// Never dropped, because that would wait for a name lookup in progress.
    runtime: &'static Runtime,
    shared: Arc<Shared>,
}

impl NodeRuntime {
    /// Creates the runtime, and starts no thread.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn new() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Self { runtime: Box::leak(Box::new(runtime)), shared: Arc::default() })
    }

    /// Runs `main` and the local tasks that it spawns, in steps.
    ///
    /// # Errors
    /// The scheduler for the steps cannot be built.
    pub fn block_on<T>(&self, main: impl Future<Output = T>) -> io::Result<T> {
        // Only inside a scheduler does `yield_now` last until the end of the step.
        let scheduler = Builder::new_current_thread().build()?;
        let _context = self.runtime.enter();
        let (tasks, shared) = (LocalSet::new(), &*self.shared);
        let mut main = pin!(tasks.run_until(main));
        let waker = Waker::from(Arc::new(EventLoopWaker(Arc::clone(&self.shared))));
        loop {
            IS_IN_STEP.set(true);
            shared.steps.fetch_add(1, SeqCst);
            shared.event_loop.is_due.store(false, SeqCst);
            let step = scheduler.block_on(async {
                let _context = self.runtime.enter();
                main.as_mut().poll(&mut Context::from_waker(&waker))
            });
            shared.steps.fetch_add(1, SeqCst);
            IS_IN_STEP.set(false);
            if shared.is_taken_over.load(SeqCst) {
                shared.standby.wake_target();
            }
            if let Poll::Ready(output) = step {
                return Ok(output);
            }
            self.runtime.block_on(wait_for_step(shared));
        }
    }

    /// Spawns the Raft driver, and starts the standby thread.
    pub(crate) fn spawn_driver(&self, mut driver: BoxFuture<'static, ()>) -> Result<(), RunError> {
        let shared = Arc::clone(&self.shared);
        let waker = Waker::from(Arc::new(DriverWaker(Arc::clone(&shared))));
        drop(self.runtime.spawn(poll_fn(move |context| {
            shared.driver.register(context.waker());
            driver.as_mut().poll(&mut Context::from_waker(&waker))
        })));
        let (name, this) = ("steadfast-stand", self.clone());
        let spawned = thread::Builder::new().name(name.to_owned()).spawn(move || this.stand_by());
        spawned.map(drop).map_err(|source| RunError::Thread { name, source })
    }

    fn stand_by(&self) -> ! {
        let shared = &*self.shared;
        let mut quick_checks = 0_u32;
        loop {
            if quick_checks == 0 {
                thread::sleep(CHECK_EVERY);
            }
            let step = shared.steps.load(SeqCst);
            let (is_in_step, has_ended) = (step % 2 == 1, || shared.steps.load(SeqCst) != step);
            if is_in_step || quick_checks > 0 {
                thread::sleep(LONG_STEP);
            }
            quick_checks = quick_checks.saturating_sub(1);
            if !is_in_step || has_ended() {
                continue;
            }
            quick_checks = QUICK_CHECKS;
            shared.is_taken_over.store(true, SeqCst);
            self.runtime.block_on(poll_fn(|context| {
                shared.standby.register(context.waker());
                shared.wake_driver_if_due();
                if has_ended() { Poll::Ready(()) } else { Poll::Pending }
            }));
            shared.is_taken_over.store(false, SeqCst);
        }
    }
}

/// Runs the runtime's tasks and polls the sockets at least once, until a local task is ready.
async fn wait_for_step(shared: &Shared) {
    shared.wake_driver_if_due();
    if shared.event_loop.is_due.load(SeqCst) {
        return yield_now().await;
    }
    let is_due = |context: &mut Context<'_>| {
        shared.event_loop.register(context.waker());
        if shared.event_loop.is_due.load(SeqCst) { Poll::Ready(()) } else { Poll::Pending }
    };
    poll_fn(is_due).await;
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use tokio::io::AsyncReadExt;
    use tokio::net::UnixStream;
    use tokio::sync::mpsc;
    use tokio::task::spawn_local;

    use super::*;
    use crate::event_loop::turn::yield_to_connections;

    /// Each step blocks until the driver has answered, which needs its channel and its timer.
    #[test]
    fn driver_runs_during_a_step_that_waits_for_it() {
        let runtime = NodeRuntime::new().unwrap();
        let ((requests, mut received), (answer, answers)) =
            (mpsc::channel(1), std::sync::mpsc::channel());
        let driver = async move {
            while let Some(number) = received.recv().await {
                tokio::time::sleep(Duration::from_millis(1)).await;
                answer.send((number, thread::current().id())).unwrap();
            }
        };
        runtime.spawn_driver(Box::pin(driver)).unwrap();
        let main = async {
            for number in 0..6 {
                requests.try_send(number).unwrap();
                let (answered, thread) = answers.recv().unwrap();
                assert!(answered == number && thread != thread::current().id());
                if number % 2 == 1 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
        };
        runtime.block_on(main).unwrap();
    }

    #[test]
    fn turn_that_yields_runs_after_the_sockets_that_are_ready() {
        let main = async {
            let (near, mut far) = UnixStream::pair().unwrap();
            let events = Rc::new(RefCell::new(Vec::new()));
            let seen = Rc::clone(&events);
            spawn_local(async move {
                let byte = far.read_u8().await.unwrap();
                seen.borrow_mut().push(byte);
            });
            near.writable().await.unwrap();
            near.try_write(&[7]).unwrap();
            yield_to_connections().await;
            assert_eq!(*events.borrow(), [7]);
        };
        NodeRuntime::new().unwrap().block_on(main).unwrap();
    }
}
