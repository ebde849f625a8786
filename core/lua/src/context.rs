//! The Rust side of one run: its budgets, and the settings that a script can change.

use std::cell::{Cell, RefCell};

use steadfast_core::script::ScriptHost;
use steadfast_core::script::functions::Function;

use crate::meter::Meter;

/// Everything outside the Lua state that library functions can read or change. A new context is
/// created for each run.
pub(crate) struct RunContext<'h> {
    pub(crate) meter: Meter<'h>,
    /// Whether the script has called `redis.setresp(3)`.
    pub(crate) resp3: Cell<bool>,
    /// Set while a function call re-runs the top-level code of its library. `redis.log` is a no-op
    /// during that time.
    pub(crate) log_muted: Cell<bool>,
    /// The state of `math.random`, once it has been seeded.
    pub(crate) random: Cell<Option<u64>>,
    /// The settings of the default `cjson` instance and of each instance created by `cjson.new`.
    /// Instances without an entry use the defaults.
    pub(crate) json: RefCell<Vec<JsonSettings>>,
    /// The functions that a library has registered so far. `None` unless the library's top-level
    /// code is running.
    pub(crate) registered: RefCell<Option<Vec<Function>>>,
}

impl<'h> RunContext<'h> {
    pub(crate) fn new(host: &'h mut dyn ScriptHost, instructions_max: u64) -> Self {
        Self {
            meter: Meter::new(host, instructions_max),
            resp3: Cell::new(false),
            log_muted: Cell::new(false),
            random: Cell::new(None),
            json: RefCell::default(),
            registered: RefCell::default(),
        }
    }
}

/// The settings of one `cjson` instance, as described in the Lua CJSON 2.1 manual.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonSettings {
    pub(crate) sparse_to_object: bool,
    pub(crate) sparse_ratio: i32,
    pub(crate) sparse_safe: i32,
    pub(crate) encode_depth_max: i32,
    pub(crate) decode_depth_max: i32,
    pub(crate) precision: i32,
    pub(crate) keep_buffer: bool,
    pub(crate) encode_invalid: InvalidNumbers,
    pub(crate) decode_invalid: bool,
}

/// How `cjson.encode` treats infinities and NaN.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InvalidNumbers {
    Rejected,
    Written,
    Null,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            sparse_to_object: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: 1000,
            decode_depth_max: 1000,
            precision: 14,
            keep_buffer: true,
            encode_invalid: InvalidNumbers::Rejected,
            decode_invalid: true,
        }
    }
}
