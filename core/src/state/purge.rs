//! `RAFT PURGE`: erases the deleted data that the state itself still holds. A node then replaces its
//! files with a new snapshot.

use super::State;
use super::databases::visit_keys;
use super::tables::sessions::purge_replies;
use super::tables::set_aside::forget_deleted_lists;
use crate::keyspace::Location;
use crate::level_1;
use crate::types::Stream;
use crate::types::value::CollectionVariant;

/// Purges the state between two requests.
pub(crate) fn purge(state: &mut State) {
    purge_replies(state);
    forget_deleted_lists(state);
    state.commit();
    if !level_1::keeps_stream_names(state.level) {
        visit_keys(state, purge_field_names);
    }
}

/// Erases the field names of the deleted entries of a key, if it is a stream.
fn purge_field_names(state: &mut State, location: Location) {
    let value = state.keyspace.item(location).record.value;
    let Some(stream) = value.as_collection().and_then(Stream::of) else { return };
    // One edit for each list, so that the undo list stays small.
    for number in stream.unused_names() {
        state.change_with_visibility(location, false, |value| {
            (Stream::of_mut(value).expect("the key is a stream").remove_names(number), true)
        });
        state.commit();
    }
}
