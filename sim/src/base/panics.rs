//! Records the panics in a run. A panic in a node's task ends only that task and would otherwise go
//! unnoticed, so a hook records every panic on the simulation thread. This includes panics that the
//! server catches, because no workload should ever trigger a panic.

use std::cell::RefCell;
use std::panic;
use std::sync::Once;

use crate::base::heap;

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Starts recording panics on this thread, and discards earlier records.
pub fn start_recording() {
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            // A backtrace loads the symbols of the whole binary. Do not charge that memory to the
            // node.
            let _owner = heap::untracked();
            // If the thread-local is gone, the thread is exiting and its run is over.
            let _ = PANICS.try_with(|seen| seen.borrow_mut().push(info.to_string()));
            previous_hook(info);
        }));
    });
    drop(take_recorded());
}

/// Returns the messages of all panics since the last call, oldest first.
pub fn take_recorded() -> Vec<String> {
    PANICS.with(RefCell::take)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caught_panic_is_recorded_once_on_its_own_thread() {
        start_recording();
        let caught = panic::catch_unwind(|| panic!("injected panic"));
        assert!(caught.is_err());
        assert!(
            std::thread::spawn(take_recorded).join().expect("the thread does not panic").is_empty()
        );
        let seen = take_recorded();
        assert!(seen.len() == 1 && seen.iter().all(|text| text.contains("injected panic")));
        assert!(take_recorded().is_empty());
    }
}
