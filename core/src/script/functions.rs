//! Libraries of functions (`FUNCTION LOAD`), which are part of the state: their texts, and which functions each has registered. No value
//! of the interpreter is kept: a library's code runs again for each call (docs/decisions/2026-12-22-libraries-run-anew-for-each-call.md).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::cache::ScriptSha;
use super::source::{ScriptFlags, sha1_hex, split_shebang};
use crate::base::error::{ReplyError, Result};
use crate::base::quoting::words;
use crate::base::reply::Reply;
use crate::base::xxh3::xxh3_128;

/// Bytes of all libraries together.
const BYTES_MAX: usize = 64 << 20;
/// What a library, and each of its functions, takes beside its bytes.
const OVERHEAD_BYTES: usize = 128;

/// A function that a library has registered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Function {
    /// Its name: letters, digits and underscores.
    pub name: String,
    /// What it says that it does.
    pub description: Option<Vec<u8>>,
    /// What it says of itself.
    pub flags: ScriptFlags,
}

/// What the first line of a library, `#!lua name=mylib`, says of the rest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Head<'a> {
    pub(crate) name: String,
    /// What is compiled: without that line, but with its end, so that lines keep their numbers.
    pub(crate) code: &'a [u8],
}

impl<'a> Head<'a> {
    /// Takes the first line off a library's text.
    ///
    /// # Errors
    /// Redis's texts for a line that is not understood.
    pub(crate) fn parse(text: &'a [u8]) -> Result<Self> {
        const INVALID: ReplyError = ReplyError::fixed("ERR Invalid library metadata");
        const TWICE: ReplyError =
            ReplyError::fixed("ERR Invalid metadata value, name argument was given multiple times");
        if !text.starts_with(b"#!") {
            return Err(ReplyError::fixed("ERR Missing library metadata"));
        }
        let (line, code) = split_shebang(text).ok_or(INVALID)?;
        let mut said = words(line).ok_or(INVALID)?.into_iter();
        let engine = said.next().expect("the line begins with #!");
        let mut name = None;
        for word in said {
            let Some((head, value)) = word.split_at_checked(5) else { return Err(unknown(&word)) };
            if !head.eq_ignore_ascii_case(b"name=") {
                return Err(unknown(&word));
            }
            if name.replace(value.to_vec()).is_some() {
                return Err(TWICE);
            }
        }
        let name = name.ok_or(ReplyError::fixed("ERR Library name was not given"))?;
        let name = String::from_utf8(name).ok().filter(|name| is_name(name));
        let name = name.ok_or(ReplyError::fixed(WRONG_NAME))?;
        let engine = &engine[2..];
        if !engine.eq_ignore_ascii_case(b"lua") {
            return Err(ReplyError::made([b"ERR Engine '", engine, b"' not found"].concat()));
        }
        Ok(Self { name, code })
    }
}

/// What Redis says of names of libraries and of functions.
pub const WRONG_NAME: &str = "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

fn unknown(word: &[u8]) -> ReplyError {
    ReplyError::made([b"ERR Invalid metadata value given: ", word].concat())
}

/// Whether a library or a function can have this name.
fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// A library that was loaded.
#[derive(Debug)]
pub(crate) struct Library {
    pub(crate) name: String,
    /// Of its text.
    pub(crate) sha: ScriptSha,
    pub(crate) functions: Vec<Function>,
    /// The library as snapshots have it, which begins with its text.
    record: Arc<[u8]>,
    /// Where in that the text stands, and where the code begins.
    text_end: usize,
    code_start: usize,
}

/// Of the text's length, in front of it.
const LENGTH_BYTES: usize = 4;

impl Library {
    /// # Errors
    /// See [`Head::parse`].
    pub(crate) fn new(text: &[u8], functions: Vec<Function>) -> Result<Self> {
        let head = Head::parse(text)?;
        let mut record = Vec::new();
        put_word(&mut record, text);
        for function in &functions {
            record.push(function.flags.bits());
            put_word(&mut record, function.name.as_bytes());
            record.push(u8::from(function.description.is_some()));
            put_word(&mut record, function.description.as_deref().unwrap_or_default());
        }
        let text_end = LENGTH_BYTES + text.len();
        let code_start = text_end - head.code.len();
        let (name, sha) = (head.name, sha1_hex(text));
        Ok(Self { name, sha, functions, record: record.into(), text_end, code_start })
    }

    /// All of it, with its first line.
    pub(crate) fn text(&self) -> &[u8] {
        &self.record[LENGTH_BYTES..self.text_end]
    }

    /// What is compiled.
    pub(crate) fn code(&self) -> &[u8] {
        &self.record[self.code_start..self.text_end]
    }

    /// As snapshots have it: `text length u32 · text · (flags u8 · name length u32 · name · has a description u8 · description length u32 ·
    /// description)*`.
    pub(crate) const fn record(&self) -> &Arc<[u8]> {
        &self.record
    }

    /// Reads what `record` has written; none if it is something else.
    pub(crate) fn read(mut record: &[u8]) -> Option<Self> {
        let (rest, mut functions) = (&mut record, Vec::new());
        let text = word(rest)?;
        while let Some((flags, behind)) = rest.split_first() {
            *rest = behind;
            let flags = ScriptFlags::from_bits(*flags)?;
            let name = core::str::from_utf8(word(rest)?).ok().filter(|name| is_name(name))?;
            let (has_description, behind) = rest.split_first()?;
            *rest = behind;
            let description = Some(word(rest)?.to_vec()).filter(|_| *has_description == 1);
            functions.push(Function { name: name.into(), description, flags });
        }
        Self::new(text, functions).ok()
    }

    /// Estimated bytes of the library.
    pub(crate) fn bytes(&self) -> usize {
        self.record.len() + OVERHEAD_BYTES * (1 + self.functions.len())
    }
}

fn put_word(out: &mut Vec<u8>, word: &[u8]) {
    out.extend_from_slice(&(word.len() as u32).to_le_bytes());
    out.extend_from_slice(word);
}

fn word<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    let (word, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(word)
}

/// What becomes of libraries that are there, when others come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Present {
    /// They stay, and none that comes may have the name of one.
    Stay,
    /// Those are replaced that have the name of one that comes.
    Replaced,
    /// They go.
    Flushed,
}

/// What a library was before a change; none if there was none.
#[derive(Debug)]
pub(crate) struct Change(Box<str>, Option<Arc<Library>>);

/// All libraries, in order of their names.
#[derive(Debug, Default)]
pub(crate) struct Libraries {
    all: BTreeMap<Box<str>, Arc<Library>>,
    /// Names of functions, in lower case, with the libraries that they are of, and their places there.
    functions: BTreeMap<String, (Arc<Library>, usize)>,
    /// No function has a longer name. It never shrinks, so replicas may differ in it.
    name_bytes_max: usize,
    bytes: usize,
}

impl Change {
    /// Estimated bytes of the library that the change keeps.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len() + self.1.as_ref().map_or(0, |library| library.bytes())
    }
}

impl Libraries {
    /// The reply to `FUNCTION STATS`. `running` describes the running function, or is nil.
    pub(crate) fn stats_reply<'a>(&self, running: Reply<'a>) -> Reply<'a> {
        let (libraries, functions, _) = self.size();
        let lua = Reply::Map(Vec::from([
            (Reply::bulk(b"libraries_count"), Reply::Int(libraries as i64)),
            (Reply::bulk(b"functions_count"), Reply::Int(functions as i64)),
        ]));
        Reply::Map(Vec::from([
            (Reply::bulk(b"running_script"), running),
            (Reply::bulk(b"engines"), Reply::Map(Vec::from([(Reply::bulk(b"LUA"), lua)]))),
        ]))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Library>> {
        self.all.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.all.values()
    }

    /// A function with its library. Case does not matter, as in Redis.
    pub(crate) fn function(&self, name: &[u8]) -> Option<(&Arc<Library>, &Function)> {
        if name.len() > self.name_bytes_max {
            return None; // a client's word may be of any length, and is not worth a copy
        }
        let name = core::str::from_utf8(name).ok()?.to_ascii_lowercase();
        let (library, at) = self.functions.get(&name)?;
        Some((library, library.functions.get(*at)?))
    }

    /// How many libraries and functions there are, and the bytes that they take.
    pub(crate) fn size(&self) -> (usize, usize, usize) {
        (self.all.len(), self.functions.len(), self.bytes)
    }

    /// Puts a library in the place of that name, or takes it out; answers what takes that back. None of its functions may be that of a
    /// library that stays.
    pub(crate) fn put(&mut self, name: &str, library: Option<Arc<Library>>) -> Change {
        let old = self.all.remove(name);
        if let Some(old) = &old {
            self.bytes -= old.bytes();
            for function in &old.functions {
                let name = function.name.to_ascii_lowercase();
                // Where several libraries are replaced, another one may have the function by now.
                if self.functions.get(&name).is_some_and(|(library, _)| Arc::ptr_eq(library, old)) {
                    self.functions.remove(&name);
                }
            }
        }
        if let Some(new) = library {
            self.bytes += new.bytes();
            for (at, function) in new.functions.iter().enumerate() {
                self.name_bytes_max = self.name_bytes_max.max(function.name.len());
                self.functions.insert(function.name.to_ascii_lowercase(), (Arc::clone(&new), at));
            }
            self.all.insert(name.into(), new);
        }
        Change(name.into(), old)
    }

    pub(crate) fn undo(&mut self, change: Change) {
        self.put(&change.0, change.1);
    }

    /// Whether they take no more than they may.
    pub(crate) const fn fit(&self) -> bool {
        self.bytes <= BYTES_MAX
    }

    /// Whether texts of so many bytes could ever fit.
    pub(crate) const fn could_fit(bytes: usize) -> bool {
        bytes <= BYTES_MAX
    }

    /// Shares of the state digest. What a library has registered follows from its text.
    pub(crate) fn digests(&self) -> impl Iterator<Item = u128> {
        self.iter().map(|library| xxh3_128(&library.sha))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn function(name: &str, description: Option<&[u8]>, bits: u8) -> Function {
        let flags = ScriptFlags::from_bits(bits).expect("there are such flags");
        Function { name: name.into(), description: description.map(<[u8]>::to_vec), flags }
    }

    /// What a snapshot holds of a library is read as it was, and nothing else is taken for one.
    #[test]
    fn records_are_read() {
        let functions = vec![function("f", None, 0), function("G_1", Some(b""), 31)];
        let library = Library::new(b"#!lua name='l'\ncode", functions.clone()).expect("it is one");
        assert_eq!(
            (library.text(), library.code()),
            (&b"#!lua name='l'\ncode"[..], &b"\ncode"[..])
        );
        let again = Library::read(library.record()).expect("it was just written");
        assert_eq!((&*again.name, &again.functions), ("l", &functions));
        assert_eq!((again.text(), again.sha), (library.text(), library.sha));
        let record = library.record();
        for cut in 0..record.len() {
            let is_whole = Library::read(&record[..cut]).is_none_or(|it| it.functions.len() < 2);
            assert!(is_whole, "{cut}");
        }
    }

    /// Names of functions come and go with their libraries, whatever their case.
    #[test]
    fn functions_are_found_by_name() {
        let mut libraries = Libraries::default();
        let library = |names: &[&str]| {
            let functions = names.iter().map(|name| function(name, None, 0)).collect();
            Some(Arc::new(Library::new(b"#!lua name=l\n", functions).expect("it is one")))
        };
        let found = |libraries: &Libraries, name: &[u8]| {
            libraries.function(name).map(|(_, function)| function.name.clone())
        };
        drop(libraries.put("l", library(&["One", "two"])));
        assert_eq!(found(&libraries, b"oNE").as_deref(), Some("One"));
        let change = libraries.put("l", library(&["three"]));
        assert_eq!((found(&libraries, b"one"), libraries.size().1), (None, 1));
        libraries.undo(change);
        assert_eq!((found(&libraries, b"three"), libraries.size().1), (None, 2));
        drop(libraries.put("l", None));
        assert_eq!(libraries.size(), (0, 0, 0));
    }

    /// Libraries that are replaced together may hand functions to each other, and take that back.
    #[test]
    fn functions_change_their_libraries() {
        let library = |name: &str, function_name: &str| {
            let text = ["#!lua name=", name, "\n"].concat();
            let functions = vec![function(function_name, None, 0)];
            Some(Arc::new(Library::new(text.as_bytes(), functions).expect("it is one")))
        };
        let owner = |libraries: &Libraries, name: &[u8]| {
            libraries.function(name).map(|(library, _)| library.name.clone())
        };
        let mut libraries = Libraries::default();
        drop((libraries.put("a", library("a", "f")), libraries.put("b", library("b", "g"))));
        let first = libraries.put("a", library("a", "g"));
        let second = libraries.put("b", library("b", "f"));
        assert_eq!(owner(&libraries, b"f").as_deref(), Some("b"));
        assert_eq!(owner(&libraries, b"g").as_deref(), Some("a"));
        libraries.undo(second);
        libraries.undo(first);
        assert_eq!(owner(&libraries, b"f").as_deref(), Some("a"));
        assert_eq!(owner(&libraries, b"g").as_deref(), Some("b"));
    }
}
