//! The interface through which commands read and change the collection types.

use alloc::boxed::Box;

use crate::state::notify::Class;
use crate::types::value::{CollectionRef, Value};
use crate::types::{Hash, HashRef, List, Set, SetRef, Stream, Zset, ZsetRef};

/// A type of value that has elements.
pub(crate) trait Collection: Default + Into<Value> {
    /// What is told of its changes.
    const EVENTS: Class;
    /// Trees that store each element.
    const TREES: usize;
    /// Places in its trees that a command edits for each argument. Edits at the ends of a tree do not count.
    const EDITS: usize;
    /// One to be read, wherever it is.
    type Ref<'a>: Copy;
    /// The collection as this type, if it is one.
    fn of(collection: CollectionRef<'_>) -> Option<Self::Ref<'_>>;
    /// The value as this type, if it is one, to be changed.
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    /// Elements, fields or members.
    fn count(&self) -> usize;
    /// Whether there are none.
    fn is_empty(&self) -> bool {
        self.count() == 0
    }
}

macro_rules! collections {
    ($($kind:ident $to_read:ty, $trees:literal, $edits:literal;)*) => {$(
        impl From<$kind> for Value {
            fn from(value: $kind) -> Self {
                Self::$kind(value)
            }
        }

        impl Collection for $kind {
            const EVENTS: Class = Class::$kind;
            const TREES: usize = $trees;
            const EDITS: usize = $edits;
            type Ref<'a> = $to_read;

            fn of(collection: CollectionRef<'_>) -> Option<Self::Ref<'_>> {
                if let CollectionRef::$kind(own) = collection { Some(own) } else { None }
            }

            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                if let Value::$kind(value) = value { Some(value) } else { None }
            }

            fn count(&self) -> usize {
                self.len()
            }
        }
    )*};
}

collections! { List &'a List, 1, 0; Hash HashRef<'a>, 1, 1; Set SetRef<'a>, 1, 1; Zset ZsetRef<'a>, 2, 2; }

impl From<Stream> for Value {
    fn from(value: Stream) -> Self {
        Self::Stream(Box::new(value))
    }
}

impl Collection for Stream {
    const EVENTS: Class = Class::Stream;
    const TREES: usize = 1;
    const EDITS: usize = 0;
    type Ref<'a> = &'a Self;

    fn of(collection: CollectionRef<'_>) -> Option<&Self> {
        if let CollectionRef::Stream(own) = collection { Some(own) } else { None }
    }

    fn of_mut(value: &mut Value) -> Option<&mut Self> {
        if let Value::Stream(value) = value { Some(value) } else { None }
    }

    fn count(&self) -> usize {
        self.len()
    }

    /// One without entries knows its last id and its groups.
    fn is_empty(&self) -> bool {
        false
    }
}
