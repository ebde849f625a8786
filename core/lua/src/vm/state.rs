//! The life of a Lua state: it is created, runs once, and is then discarded or frozen.

use std::ffi::{CStr, c_int, c_long};

use std::ptr::null;
use std::rc::Rc;

use smallvec::SmallVec;

use super::ffi::{self, RawState, RawValue};
use super::heap::Heap;
use super::value::{Lua, Table, Value};
use crate::context::Context;

/// The interpreter reports to the meter after this many instructions.
const FUEL: c_long = 4096;

/// An immutable state, whose objects child states can use.
pub(crate) struct Frozen {
    state: RawState,
    _heap: Heap,
    _parent: Option<Rc<Self>>,
}

/// A slot that keeps a value alive between calls. A child state starts with the values of its parent.
#[derive(Clone, Copy)]
pub(crate) enum Root {
    /// The globals that a function of a library sees.
    CallGlobals = 2,
    /// The metatable of a library's environment, whose `__index` selects the globals.
    Environment,
    /// The functions that a library has registered, by lower-case name.
    Functions,
    /// The function to call.
    Callback,
    Keys,
    Arguments,
}

/// The slot of the compiled script. `lua.c` reads it.
const SCRIPT: c_int = 1;
const _: () = assert!((Root::Arguments as c_int) < ffi::ROOTS);

/// An error that a script did not catch.
pub(crate) struct Thrown<'a> {
    /// A table, or the text of any other value.
    pub(crate) value: Value<'a>,
    /// The script's line, counted from 1.
    pub(crate) line: usize,
}

/// What the callbacks need of the running state.
pub(super) struct Running<'a> {
    pub(super) heap: &'a Heap,
    pub(super) context: &'a Context<'a>,
    pub(super) thread: *mut ffi::Thread,
}

impl Running<'_> {
    /// # Safety
    /// A state is running on this thread, and the lifetime ends before it does.
    #[inline]
    pub(super) unsafe fn current<'a>() -> &'a Self {
        // SAFETY: Invariant 1.
        unsafe { &*(*ffi::sf_thread()).running.cast() }
    }

    /// Returns the instructions that the interpreter has run since the last call.
    pub(super) fn take_instructions(&self) -> u64 {
        // SAFETY: The pointer refers to this thread's variable, to which no reference exists.
        let left = unsafe { (&raw mut (*self.thread).fuel).replace(FUEL) };
        (FUEL - left) as u64
    }

    /// Charges the interpreter's instructions, and updates its prices.
    pub(super) fn refuel(&self) {
        self.context.meter.charge(self.take_instructions());
        // SAFETY: As above.
        unsafe { (*self.thread).lookup_cost = self.context.meter.lookup_cost() as c_long };
    }

    /// Tells the interpreter whether the meter wants a collection.
    #[inline]
    pub(super) fn update_collection(&self) {
        // SAFETY: As above.
        unsafe { (*self.thread).collect = self.context.meter.wants_collection().into() };
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.context.meter.count(self.take_instructions());
        // SAFETY: As above.
        unsafe { (*self.thread).running = null() };
    }
}

/// The running state.
pub(crate) struct State<'a> {
    raw: RawState,
    context: &'a Context<'a>,
    /// The slots of frozen tables that [`Self::bind`] has changed, and their values before.
    bound: SmallVec<[(*mut RawValue, RawValue); 2]>,
}

/// Runs `work` in a new child state of `parent`, and discards that state.
pub(crate) fn run<T>(
    parent: &Frozen,
    context: &Context<'_>,
    work: impl FnOnce(&mut State<'_>) -> T,
) -> T {
    enter(&Heap::new(&context.meter), Some(parent), context, work)
}

/// Runs `work` in a new state, and freezes that state. Without a parent, it starts with Lua's standard libraries.
pub(crate) fn freeze<E>(
    parent: Option<&Rc<Frozen>>,
    context: &Context<'_>,
    work: impl FnOnce(&mut State<'_>) -> Result<(), E>,
) -> Result<Frozen, E> {
    let heap = Heap::new(&context.meter);
    let state = enter(&heap, parent.map(Rc::as_ref), context, |state| {
        work(state)?;
        // SAFETY: The pointer refers to this thread's variable. `sf_call` sets the line.
        let has_called = unsafe { (*ffi::sf_thread()).line != 0 };
        assert!(state.bound.is_empty() && !has_called, "only setup code can be frozen");
        // SAFETY: No value borrows from the state. No Lua code has run, so no object has state that a later call could change.
        unsafe { ffi::sf_freeze(state.raw) };
        Ok(state.raw)
    })?;
    Ok(Frozen { state, _heap: heap, _parent: parent.cloned() })
}

fn enter<T>(
    heap: &Heap,
    parent: Option<&Frozen>,
    context: &Context<'_>,
    work: impl FnOnce(&mut State<'_>) -> T,
) -> T {
    let thread = ffi::sf_thread();
    // SAFETY: The cast shortens the lifetime of the host inside the context, which is sound because the meter never replaces its host.
    // `running` outlives the state, and resets the thread's pointer when it is dropped.
    unsafe {
        assert!((*thread).running.is_null(), "a script is already running on this thread");
        let context = &*std::ptr::from_ref(context).cast::<Context<'_>>();
        let running = Running { heap, context, thread };
        let pointer = (&raw const running).cast();
        thread.write(ffi::Thread {
            fuel: FUEL,
            lookup_cost: 0,
            running: pointer,
            collect: 0,
            line: 0,
        });
        let state = match parent {
            Some(parent) => ffi::sf_open_child(parent.state),
            None => ffi::sf_open(),
        };
        work(&mut State { raw: state, context, bound: SmallVec::new() })
    }
}

impl State<'_> {
    /// Access to values, until the next call.
    pub(crate) fn lua(&self) -> Lua<'_> {
        // SAFETY: As in `enter`.
        let context = unsafe { &*std::ptr::from_ref(self.context).cast::<Context<'_>>() };
        Lua { state: self.raw, context }
    }

    /// Compiles `text` as the script of this state. Error messages call it `name`.
    ///
    /// # Errors
    /// The compiler's message.
    pub(crate) fn compile(&mut self, text: &[u8], name: &CStr) -> Result<(), Value<'_>> {
        let mut result = Value::Nil.raw();
        // SAFETY: No value borrows from the state. The result is used before the next collection.
        unsafe {
            let (state, name) = (self.raw, name.as_ptr());
            if ffi::sf_compile(state, text.as_ptr(), text.len(), name, &raw mut result) != 0 {
                return Err(Value::from_raw(&result));
            }
            ffi::sf_root(state, SCRIPT).write(result);
        }
        Ok(())
    }

    /// Runs the script that this state or its parent has compiled.
    pub(crate) fn call_script(&mut self) -> (Lua<'_>, Result<Value<'_>, Thrown<'_>>) {
        self.call(&[SCRIPT])
    }

    /// Calls [`Root::Callback`] with [`Root::Keys`] and [`Root::Arguments`].
    pub(crate) fn call_callback(&mut self) -> (Lua<'_>, Result<Value<'_>, Thrown<'_>>) {
        self.call(&[Root::Callback, Root::Keys, Root::Arguments].map(|root| root as c_int))
    }

    /// Calls the value in the first slot with those in the others.
    fn call(&mut self, slots: &[c_int]) -> (Lua<'_>, Result<Value<'_>, Thrown<'_>>) {
        let (lua, mut result) = (self.lua(), Value::Nil.raw());
        // SAFETY: No value borrows from the state, and no library function is running. The error handler reads the compiled script.
        unsafe {
            assert!((*ffi::sf_root(lua.state, SCRIPT)).tag == ffi::FUNCTION, "nothing is compiled");
            for slot in slots {
                lua.push(&[Value::from_raw(&*ffi::sf_root(lua.state, *slot))]);
            }
            let status = ffi::sf_call(lua.state, slots.len() as c_int - 1, &raw mut result);
            let value = Value::from_raw(&result);
            if status == 0 {
                return (lua, Ok(value));
            }
            (lua, Err(Thrown { value, line: (*ffi::sf_thread()).line.max(1) as usize }))
        }
    }

    /// Makes the existing field `name` of a frozen table refer to the table in `root` for the rest of this run. `table` selects the
    /// frozen table.
    pub(crate) fn bind(&mut self, table: fn(Lua<'_>) -> Table<'_>, name: &str, root: Root) {
        let lua = self.lua();
        let slot = table(lua).slot(lua.string(name));
        // SAFETY: A slot that is not nil lies in the table, which is frozen and so cannot move it. The root keeps the new value alive,
        // because `set_root` never overwrites one. `drop` restores the old value before the heap is freed.
        unsafe {
            assert!(table(lua).is_frozen() && (*slot).tag != ffi::NIL, "{name} cannot be bound");
            let old = slot.replace(Value::Table(lua.root_table(root)).raw());
            self.bound.push((slot, old));
        }
    }
}

impl Drop for State<'_> {
    fn drop(&mut self) {
        for (slot, old) in self.bound.iter().rev() {
            // SAFETY: The slot belongs to a parent, which outlives this state.
            unsafe { slot.write(*old) };
        }
    }
}

impl<'a> Lua<'a> {
    /// The table in `root`.
    pub(crate) fn root_table(self, root: Root) -> Table<'a> {
        // SAFETY: The slot is on the stack of the running state.
        match unsafe { Value::from_raw(&*ffi::sf_root(self.state, root as c_int)) } {
            Value::Table(table) => table,
            _ => unreachable!("the root was set to a table"),
        }
    }

    /// Sets a root that is still empty.
    pub(crate) fn set_root(self, root: Root, value: Value<'a>) {
        // SAFETY: As above.
        let old = unsafe { ffi::sf_root(self.state, root as c_int).replace(value.raw()) };
        assert!(old.tag == ffi::NIL, "a root is set only once");
    }

    /// The instructions that this run has used so far.
    pub(crate) fn instructions(self) -> u64 {
        // SAFETY: A `Lua` exists only while its state runs.
        unsafe { Running::current() }.refuel();
        self.meter().instructions()
    }
}
