//! The compressed string that was expanded last. Commands such as `GETBIT` read a small part of a string, and
//! often come in long runs.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};

/// A string is identified by a hash that changes with its content.
#[derive(Debug, Default)]
pub(crate) struct LastExpansion {
    text: RefCell<Option<(u128, Rc<Vec<u8>>)>>,
    /// The last string that the running command or script has paid for. Unlike `text`, this is the same on
    /// every replica.
    charged: Cell<Option<u128>>,
}

impl LastExpansion {
    pub(crate) fn begin_command(&self) {
        self.charged.set(None);
    }

    /// Records that the running command pays for a string, and returns whether it has just done so.
    pub(crate) fn repeats_charge(&self, id: u128) -> bool {
        self.charged.replace(Some(id)) == Some(id)
    }

    /// Returns the string if it is kept. Otherwise frees the one that is.
    pub(crate) fn get(&self, id: u128) -> Option<Rc<Vec<u8>>> {
        let mut text = self.text.borrow_mut();
        text.take_if(|(kept, _)| *kept != id);
        text.as_ref().map(|(_, text)| Rc::clone(text))
    }

    pub(crate) fn keep(&self, id: u128, text: Vec<u8>) -> Rc<Vec<u8>> {
        Rc::clone(&self.text.borrow_mut().insert((id, Rc::new(text))).1)
    }
}
