//! Verifies an RDB file without loading it.

use std::io::Read;

use steadfast_server::redis_format::{InputReader, RdbEntry, RdbReader, ReadError};

/// Reads an RDB file to its end, verifies its structure and its checksum, and returns the number of
/// keys. Calls `on_progress` with the numbers of keys and bytes so far.
pub(crate) fn verify_rdb(
    file: impl Read,
    on_progress: &dyn Fn(u64, u64),
) -> Result<u64, ReadError> {
    let mut input = InputReader::new(file, 0);
    let mut keys = 0;
    let mut count_and_skip = |entry: &mut RdbEntry| {
        keys += 1;
        on_progress(keys, entry.offset);
        false
    };
    RdbReader::new(&mut input)?.read_selected(&mut count_and_skip, &mut |_| Ok(()))?;
    if input.peek()?.is_some() {
        let reason = "other data follows the end of the RDB file".into();
        return Err(ReadError::Damaged { offset: input.offset(), reason });
    }
    Ok(keys)
}
