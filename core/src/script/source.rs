//! The source text of a script: its first line with the flags, and its SHA-1.

use sha1::{Digest, Sha1};

use crate::base::error::ReplyError;
use crate::base::quoting::words;

bitflags::bitflags! {
    /// The flags that a script or a function declares. Snapshots store these bits. Only the first two have an effect here.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub struct ScriptFlags: u8 {
        /// The script must not write.
        const NO_WRITES = 1;
        /// The script may write when memory is full.
        const ALLOW_OOM = 1 << 1;
        /// `allow-stale`
        const ALLOW_STALE = 1 << 2;
        /// `no-cluster`
        const NO_CLUSTER = 1 << 3;
        /// `allow-cross-slot-keys`
        const ALLOW_CROSS_SLOT_KEYS = 1 << 4;
    }
}

impl ScriptFlags {
    /// The name of each bit.
    const NAMES: [&'static str; 5] =
        ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    /// The flag with this name.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::all()
            .iter()
            .zip(Self::NAMES)
            .find(|(_, own)| own.as_bytes() == name)
            .map(|(flag, _)| flag)
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        self.iter().map(|flag| Self::NAMES[flag.bits().trailing_zeros() as usize])
    }
}

/// What the first line of a script, `#!lua flags=no-writes`, says of the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Script<'a> {
    /// What is compiled: without that line, but with its end, so that lines keep their numbers.
    pub code: &'a [u8],
    /// Its flags.
    pub flags: ScriptFlags,
    /// Whether there is such a line: what it does not say of the script does not hold then.
    pub is_declared: bool,
}

impl<'a> Script<'a> {
    /// The same where the caller wants it not to write, whatever it says (`EVAL_RO`).
    ///
    /// # Errors
    /// It says that it writes.
    pub fn read_only(self) -> Result<Self, ReplyError> {
        if self.is_declared && !self.flags.contains(ScriptFlags::NO_WRITES) {
            return Err(ReplyError::fixed(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        Ok(Self { flags: self.flags | ScriptFlags::NO_WRITES, ..self })
    }

    /// Whether the first line of a script's body has the flag `no-writes`.
    pub(crate) fn declares_no_writes(body: &[u8]) -> bool {
        Script::parse(body).is_ok_and(|script| script.flags.contains(ScriptFlags::NO_WRITES))
    }

    /// Takes the first line off a body, if it is one of those.
    ///
    /// # Errors
    /// Redis's texts for a line that is not understood.
    pub fn parse(body: &'a [u8]) -> Result<Self, ReplyError> {
        let mut script = Self { code: body, flags: ScriptFlags::default(), is_declared: false };
        if !body.starts_with(b"#!") {
            return Ok(script);
        }
        script.is_declared = true;
        let (line, code) =
            split_shebang(body).ok_or(ReplyError::fixed("ERR Invalid script shebang"))?;
        script.code = code;
        let unknown = |text: &[u8], word: &[u8]| ReplyError::made([text, word].concat());
        let invalid = ReplyError::fixed("ERR Invalid engine in script shebang");
        let mut words = words(line).ok_or(invalid)?.into_iter();
        let engine = words.next().expect("the line begins with #!");
        if engine != b"#!lua" {
            return Err(unknown(b"ERR Unexpected engine in script shebang: ", &engine));
        }
        for word in words {
            let Some(flags) = word.strip_prefix(b"flags=") else {
                return Err(unknown(b"ERR Unknown lua shebang option: ", &word));
            };
            let flags = flags.split(|byte| *byte == b',').filter(|_| !flags.is_empty());
            for flag in flags {
                let Some(flag) = ScriptFlags::named(flag) else {
                    return Err(unknown(b"ERR Unexpected flag in script shebang: ", flag));
                };
                script.flags |= flag;
            }
        }
        Ok(script)
    }
}

/// Splits `text` before its first line end. Returns `None` if there is none within 1024 bytes: the line is parsed for every call, and
/// that work is not charged.
pub(crate) fn split_shebang(text: &[u8]) -> Option<(&[u8], &[u8])> {
    text.iter().take(1024).position(|byte| *byte == b'\n').map(|end| text.split_at(end))
}

/// Lower-case hex SHA-1, the name of a script.
pub fn sha1_hex(body: &[u8]) -> [u8; 40] {
    let digest: [u8; 20] = Sha1::digest(body).into();
    let digit = |nibble: u8| if nibble < 10 { b'0' + nibble } else { b'a' + nibble - 10 };
    let mut hex = [0; 40];
    for (pair, byte) in hex.as_chunks_mut::<2>().0.iter_mut().zip(digest) {
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    hex
}
