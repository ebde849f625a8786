//! Declarations of the types and functions in `lua.c`.

use std::ffi::{c_char, c_int, c_long, c_void};

/// `lua_State`.
pub(super) type RawState = *mut c_void;
/// A pointer to a string, a table, a function or a coroutine.
pub(super) type Object = *mut c_void;

pub(super) const NIL: c_int = 0;
pub(super) const BOOLEAN: c_int = 1;
pub(super) const LIGHT_USERDATA: c_int = 2;
pub(super) const NUMBER: c_int = 3;
pub(super) const STRING: c_int = 4;
pub(super) const TABLE: c_int = 5;
pub(super) const FUNCTION: c_int = 6;
pub(super) const THREAD: c_int = 8;

pub(super) const RAISE_VALUE: c_int = -1;
pub(super) const RAISE_MESSAGE: c_int = -2;
pub(super) const RAISE_ARGUMENT: c_int = -3;

/// `SF_ROOTS`.
pub(super) const ROOTS: c_int = 8;
/// `LUAI_MAXNUMBER2STR`.
pub(super) const NUMBER_TEXT_BYTES: usize = 32;

/// `TValue`.
#[derive(Clone, Copy)]
#[repr(C)]
pub(super) struct RawValue {
    pub(super) payload: Payload,
    pub(super) tag: c_int,
}

#[derive(Clone, Copy)]
#[repr(C)]
pub(super) union Payload {
    pub(super) object: Object,
    pub(super) number: f64,
    pub(super) boolean: c_int,
}

/// `TString`. The bytes follow it.
#[repr(C)]
pub(super) struct StringHeader {
    _unused: [usize; 2],
    pub(super) length: usize,
}

/// `struct sf_thread`.
#[repr(C)]
pub(super) struct Thread {
    pub(super) fuel: c_long,
    pub(super) lookup_cost: c_long,
    pub(super) running: *const c_void,
    pub(super) collect: c_int,
    pub(super) line: c_int,
}

unsafe extern "C" {
    pub(super) safe fn sf_thread() -> *mut Thread;
    pub(super) fn sf_root(state: RawState, index: c_int) -> *mut RawValue;
    pub(super) fn sf_globals(state: RawState) -> *mut RawValue;
    pub(super) fn sf_is_frozen(table: Object) -> c_int;
    pub(super) fn sf_has_hash_part(table: Object) -> c_int;
}

unsafe extern "C-unwind" {
    pub(super) fn sf_open() -> RawState;
    pub(super) fn sf_open_child(parent: RawState) -> RawState;
    pub(super) fn sf_compile(
        state: RawState,
        text: *const u8,
        length: usize,
        name: *const c_char,
        result: *mut RawValue,
    ) -> c_int;
    pub(super) fn sf_call(state: RawState, arguments: c_int, result: *mut RawValue) -> c_int;
    pub(super) fn sf_freeze(state: RawState);
    pub(super) fn sf_push(state: RawState, count: c_int) -> *mut RawValue;
    pub(super) fn sf_string(state: RawState, bytes: *const u8, length: usize) -> Object;
    pub(super) fn sf_function(
        state: RawState,
        function: *const c_void,
        upvalue: *const RawValue,
    ) -> Object;
    pub(super) fn sf_table(state: RawState, array_length: c_int) -> Object;
    pub(super) fn sf_get(table: Object, key: *const RawValue) -> *mut RawValue;
    pub(super) fn sf_set(
        state: RawState,
        table: Object,
        key: *const RawValue,
        value: *const RawValue,
    );
    pub(super) fn sf_set_metatable(state: RawState, table: Object, metatable: Object);
    pub(super) fn sf_next(table: Object, position: c_int, entry: *mut [RawValue; 2]) -> c_int;
}
