//! Encodes and decodes JSON documents as the values of the RedisJSON module. Redis Stack and Redis 8
//! can load them. A Redis without that module cannot.

use alloc::vec::Vec;

use super::rdb_type;
use super::read::RdbDecoder;
use super::write::{put_bytes, put_length};
use crate::base::meter::Meter;
use crate::types::json::Json;

/// The name `ReJSON-RL` in the upper 54 bits, with 6 bits per character. The lower 10 bits of a
/// module type's id are the version of its encoding.
const MODULE_TYPE: u64 = 0x45E2_5238_DF91_2C00;
/// In versions 2 and 3, the first part of a value is the text of the document.
const VERSIONS: core::ops::RangeInclusive<u64> = 2..=3;
/// The tags of the parts of a module value.
const PART_STRING: u64 = 5;
const PART_END: u64 = 0;

/// Returns whether RESTORE accepts values of the module type with this id.
pub fn is_json_module_type(id: u64) -> bool {
    id.checked_sub(MODULE_TYPE).is_some_and(|version| VERSIONS.contains(&version))
}

pub(super) fn put_json(out: &mut Vec<u8>, json: &Json) {
    out.push(rdb_type::MODULE);
    put_length(out, MODULE_TYPE + VERSIONS.end());
    put_length(out, PART_STRING);
    put_bytes(out, json.text());
    put_length(out, PART_END);
}

pub(super) fn read_json(decoder: &mut RdbDecoder<'_, '_>) -> Option<Json> {
    (is_json_module_type(decoder.count()?) && decoder.count()? == PART_STRING).then_some(())?;
    let text = decoder.string()?;
    let meter = &Meter::new(decoder.charges.budget, decoder.charges.work);
    Json::from_dump(&text, meter).ok()
}
