//! The Rust functions that `lua.c` calls. They are called only while a state is running, and their
//! pointer arguments are valid for the duration of the call.

use std::ffi::{c_int, c_uint, c_void};
use std::ptr::{copy_nonoverlapping, null_mut};
use std::slice::from_raw_parts;

use steadfast_core::base::error::ReplyError;
use twox_hash::XxHash3_64;

use super::ffi::{self, RawState, RawValue};
use super::state::Running;
use super::value::{Arguments, Error, Lua, Native, Value};
use crate::meter::Meter;
use crate::numbers;

/// The cost of calling a Rust function, in instructions.
const CALL_INSTRUCTIONS: u64 = 6;

/// # Safety
/// Same requirements as [`Running::current`].
unsafe fn meter<'a>() -> &'a Meter<'a> {
    // SAFETY: Guaranteed by the caller.
    &unsafe { Running::current() }.context.meter
}

/// Implements `lua_Alloc`. If memory runs out, it stops the script instead of returning null.
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_allocate(
    _: *mut c_void,
    old: *mut u8,
    old_size: usize,
    new_size: usize,
) -> *mut u8 {
    // SAFETY: `old` is null or a block of the running state's heap, because the collector never
    // frees a frozen object.
    unsafe {
        let running = Running::current();
        let (meter, mut new) = (&running.context.meter, null_mut());
        if new_size > 0 {
            new = running.heap.allocate(new_size, meter);
            running.update_collection();
        }
        if !old.is_null() {
            if !new.is_null() {
                copy_nonoverlapping(old, new, old_size.min(new_size));
            }
            running.heap.free(old, meter);
        }
        new
    }
}

#[cold]
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_refuel() {
    // SAFETY: A state is running.
    unsafe { Running::current() }.refuel();
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_collected() {
    // SAFETY: A state is running.
    let running = unsafe { Running::current() };
    running.context.meter.finish_collection();
    running.update_collection();
}

/// Lua's panic function. Rust code validates keys before setting them, so this is reached only when
/// a table exceeds 2^26 entries.
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_fail(_: RawState) -> c_int {
    Meter::stop(ReplyError::from_static(
        "ERR the script was stopped: a table has too many entries; nothing that it wrote was kept",
    ))
}

/// Calls a [`Native`]. On success, pushes its results and returns their count. On failure, pushes
/// the error and returns a `RAISE_*` code.
#[allow(improper_ctypes_definitions)] // C only stores the function pointer
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_dispatch(
    state: RawState,
    native: Native,
    upvalue: *const RawValue,
    arguments: *const RawValue,
    count: usize,
    bad_argument: *mut c_int,
) -> c_int {
    // SAFETY: The stack is not reallocated until `push`, which comes after the last use of the
    // arguments.
    unsafe {
        let running = Running::current();
        let lua = Lua { state, context: running.context };
        lua.meter().charge(CALL_INSTRUCTIONS);
        let values = from_raw_parts(arguments, count);
        let outcome = native(Arguments { lua, values, upvalue: &*upvalue });
        running.update_collection();
        let (raise_mode, error) = match outcome {
            Ok(results) => return lua.push(&results),
            Err(Error::Message(text)) => (ffi::RAISE_MESSAGE, lua.string(text)),
            Err(Error::Argument(position, text)) => {
                bad_argument.write(position as c_int);
                (ffi::RAISE_ARGUMENT, lua.string(text))
            }
            Err(Error::Plain(text)) => (ffi::RAISE_VALUE, lua.string(text)),
            Err(Error::Reply(error)) => {
                (ffi::RAISE_VALUE, Value::Table(lua.table_with("err", lua.string(error.text()))))
            }
        };
        lua.push(&[error]);
        raise_mode
    }
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_hash(bytes: *const u8, length: usize) -> c_uint {
    // SAFETY: The caller passes a string with its length.
    XxHash3_64::oneshot(unsafe { from_raw_parts(bytes, length) }) as c_uint
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_print_number(buffer: *mut u8, number: f64) {
    // SAFETY: A state is running, and the buffer is `NUMBER_TEXT_BYTES` long.
    unsafe {
        let text = numbers::print_general(number, numbers::DIGITS, meter());
        assert!(text.len() < ffi::NUMBER_TEXT_BYTES);
        copy_nonoverlapping(text.as_ptr(), buffer, text.len());
        buffer.add(text.len()).write(0);
    }
}

/// Replaces `strtod`. Returns the number of bytes consumed, or 0 if there is no number.
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_read_number(
    text: *const u8,
    length: usize,
    number: *mut f64,
) -> usize {
    // SAFETY: A state is running, and the caller passes a string with its length.
    unsafe {
        let Some((value, read)) = numbers::read_number(from_raw_parts(text, length), meter())
        else {
            return 0;
        };
        number.write(value);
        read
    }
}

#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn steadfast_lua_pow(base: f64, exponent: f64) -> f64 {
    // SAFETY: A state is running.
    unsafe { meter() }.charge(numbers::MATH_INSTRUCTIONS);
    libm::pow(base, exponent)
}
