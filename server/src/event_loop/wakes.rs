//! The notifications that wake the event loop's tasks.

use std::rc::Rc;

use tokio::sync::Notify;

/// What the tasks around the shell wait for.
#[derive(Clone, Default)]
pub(crate) struct Wakes {
    /// A turn has something to hand over.
    pub(crate) flush: Rc<Notify>,
    /// A snapshot has begun.
    pub(crate) snapshot: Rc<Notify>,
    /// It has come further, or to its end.
    pub(crate) snapshot_stepped: Rc<Notify>,
    /// Deadlines are to be looked at often again.
    pub(crate) house: Rc<Notify>,
    /// Something deleted is left to be freed.
    pub(crate) reclaim: Rc<Notify>,
    /// The node has ended.
    pub(crate) stopped: Rc<Notify>,
}
