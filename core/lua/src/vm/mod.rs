//! A safe interface to the patched Lua interpreter (`lua.c`). This is the only module of the crate
//! that uses `unsafe`.
//!
//! Each run gets a new [`State`] with its own heap. The state shares the immutable objects of a
//! [`Frozen`] parent. No change outlives the run that made it, so a run's result and cost cannot
//! depend on earlier runs.
//!
//! # Invariants
//!
//! 1. **One state per thread.** C code runs only inside [`run`] or [`freeze`], and calls to them do
//!    not nest. During such a call, the thread's `running` pointer refers to the `Running` on that
//!    function's stack.
//! 2. **Values stay alive.** Garbage collection happens at only two points: in methods that take
//!    `&mut State`, and after a Rust library function has returned. A [`Value`] borrows either from
//!    the state or from a single library function call, so its object cannot be freed while the
//!    `Value` exists.
//! 3. **`longjmp` never skips a Rust frame.** Rust calls Lua code only through `lua_pcall`, and
//!    library functions cannot call Lua code. If Lua raises an error in a C function called
//!    directly from Rust, there is no recovery point, so the script is stopped.
//! 4. **Unwinding discards the state.** The meter can stop a script by unwinding at any point,
//!    which may leave the state inconsistent. The state is never read again, because the heap frees
//!    its blocks using its own list. All foreign functions are `C-unwind`.
//! 5. **Frozen objects do not change**, and do not refer to newer objects. The exception is
//!    [`State::bind`], which is undone when the run ends. A child keeps its parent alive.
#![allow(unsafe_code)]

mod callbacks;
mod ffi;
mod heap;
mod state;
mod value;

pub(crate) use state::{Frozen, Root, State, Thrown, freeze, run};
pub(crate) use value::{Arguments, Error, Lua, Native, Results, Str, Table, Value};
