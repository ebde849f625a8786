//! A safe interface to the patched Lua interpreter (`lua.c`). This is the only module of the crate that uses `unsafe`.
//!
//! Each run has a new [`State`] with its own heap. It shares the objects of a [`Frozen`] parent, which are immutable. Nothing that a run
//! changes survives it, so its result and its cost cannot depend on earlier runs.
//!
//! # Invariants
//!
//! 1. **One state per thread.** C code runs only inside [`run`] or [`freeze`], which do not nest. Meanwhile the thread's `running` pointer
//!    refers to the `Running` on that function's stack.
//! 2. **Values stay alive.** Garbage is collected only in methods that take `&mut State`, and after a Rust library function has returned.
//!    A [`Value`] borrows from the state or from one call of such a function, so its object cannot be freed while it exists.
//! 3. **`longjmp` skips no Rust frame.** Rust calls Lua code only through `lua_pcall`, and library functions cannot call Lua code. An
//!    error that Lua raises directly below a Rust frame finds no recovery point, and stops the script.
//! 4. **Unwinding discards the state.** The meter stops a script by unwinding from any point, where the state may be inconsistent. Nothing
//!    reads it afterwards: the heap frees its blocks from its own list. All foreign functions are `C-unwind`.
//! 5. **Frozen objects do not change**, and do not refer to younger ones. The exception is [`State::bind`], which is undone when the run
//!    ends. A child keeps its parent alive.
#![allow(unsafe_code)]

mod callbacks;
mod ffi;
mod heap;
mod state;
mod value;

pub(crate) use state::{Frozen, Root, State, Thrown, freeze, run};
pub(crate) use value::{Arguments, Error, Lua, Native, Results, Str, Table, Value};
