//! JSON values, which the `JSON.*` commands use.
//!
//! A key stores its document as compact text. A command that needs a part of the document parses it
//! into a tree (`node.rs`), selects nodes with a path (`path.rs`, `select.rs`), and prints the tree
//! again if it has changed. The cost of such a command is linear in the size of the document.

mod edit;
mod node;
mod path;
mod regex;
mod select;

use alloc::rc::Rc;
use alloc::vec::Vec;

pub(crate) use edit::Pointer;
pub(crate) use node::{Indentation, Node, parsed_bytes};
pub(crate) use path::JsonPath;

use super::collection::{Collection, Encoding, Layout};
use super::value::{Content, tag};
use super::{FreeQueue, Tree};
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;

/// The maximum length of a document's text.
const DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// The maximum number of values and names. With this limit, one command can parse and print any
/// document within its work limit.
const NODES_MAX: usize = 8_000_000;
/// The maximum nesting of arrays and objects. `serde_json` does not parse deeper documents.
const DEPTH_MAX: usize = 127;

const TOO_LARGE: ReplyError = ReplyError::from_static(
    "ERR the JSON document would be larger than 64 MB, or have more than 8 million values and \
     names; it was not changed. Split it into several keys",
);
const TOO_DEEP: ReplyError = ReplyError::from_static(
    "ERR the JSON document would have more than 127 levels of nesting; it was not changed",
);

/// Checks the size of a JSON text, and returns an upper bound on the number of its values and names.
fn check_size(text: &[u8], meter: &Meter<'_>) -> Result<usize> {
    if text.len() > DOCUMENT_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    meter.spend(2 * text.len())?;
    Some(count_nodes(text)).filter(|nodes| *nodes <= NODES_MAX).ok_or(TOO_LARGE)
}

fn count_nodes(text: &[u8]) -> usize {
    let (mut nodes, mut is_in_string, mut bytes) = (1, false, text.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => drop(bytes.next()),
            // Each name, and each value except the root, follows one of these bytes.
            b',' | b':' | b'[' | b'{' => nodes += usize::from(!is_in_string),
            _ => {}
        }
    }
    nodes
}

/// A JSON document, as valid text. The text is compact unless a dump had it in another form.
#[derive(Clone, Debug)]
pub(crate) struct Json(Rc<[u8]>);

impl Default for Json {
    fn default() -> Self {
        Self(Rc::from(&b"null"[..]))
    }
}

impl Json {
    /// Returns a copy in a new allocation, unless the text is already shared.
    pub(super) fn deep_copy(&self) -> Self {
        if Rc::strong_count(&self.0) > 1 { self.clone() } else { Self(Rc::from(&*self.0)) }
    }

    /// Prints a tree.
    ///
    /// # Errors
    /// The document is too large or too deep, or `meter` is exhausted.
    pub(crate) fn new(root: &Node, meter: &Meter<'_>) -> Result<Self> {
        if root.depth() > DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        let text = root.print(meter)?;
        check_size(&text, meter)?;
        meter.allocate(text.len())?;
        Ok(Self(text.into()))
    }

    /// Validates the text of a dumped document, and stores it unchanged.
    ///
    /// # Errors
    /// The same as for [`Node::parse`].
    pub(crate) fn from_dump(text: &[u8], meter: &Meter<'_>) -> Result<Self> {
        Node::validate(text, meter)?;
        meter.allocate(text.len()).map(|()| Self(text.into()))
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.0
    }

    /// Returns the text of an array whose only element is the document.
    pub(crate) fn in_array(&self, meter: &Meter<'_>) -> Result<Vec<u8>> {
        meter.allocate(self.0.len()).map(|()| [b"[", self.text(), b"]"].concat())
    }

    /// Parses the document. See [`Node::parse`].
    pub(crate) fn parse(&self, meter: &Meter<'_>) -> Result<Node> {
        Node::parse(&self.0, meter)
    }
}

impl Collection for Json {
    const NAME: &'static str = "ReJSON-RL";
    const ENCODINGS: &'static [Encoding] = &[Encoding::new(tag::JSON, "raw", Layout::Bytes)];
    const IS_QUEUE: bool = false;
    const TREES: usize = 0;
    const EDITS: usize = 0;

    fn view(&self) -> &Self {
        self
    }

    fn count(&self) -> usize {
        1
    }

    fn tag(&self) -> u8 {
        tag::JSON
    }

    fn content(&self) -> Content<'_> {
        Content::Bytes(&self.0)
    }

    fn all_trees(&self) -> [Option<&Tree>; 3] {
        [None; 3]
    }

    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        [None, None, None]
    }

    fn free_later(self, _: &mut FreeQueue) {}

    /// The text is not validated. The snapshot's digest covers it, and [`Json::parse`] returns an
    /// error for invalid text.
    fn decode_bytes(_: u8, bytes: &[u8]) -> Option<Self> {
        Some(Self(bytes.into()))
    }

    fn begin_decoding(_: u8, _: i64) -> Self {
        unreachable!("a JSON document has no entries")
    }

    fn decode_entry(&mut self, _: &[u8], _: bool) -> bool {
        false
    }
}
