//! The source text of a script: its shebang line with the flags, and its SHA-1.

use sha1::{Digest, Sha1};

use crate::base::error::ReplyError;
use crate::base::quoting::split_args;

bitflags::bitflags! {
    /// The flags that a script or a function declares. Snapshots store these bits. Only the first
    /// two have an effect in Steadfast.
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

    /// Returns the flag with this name.
    pub fn parse_flag(name: &[u8]) -> Option<Self> {
        Self::all()
            .iter()
            .zip(Self::NAMES)
            .find(|(_, flag_name)| flag_name.as_bytes() == name)
            .map(|(flag, _)| flag)
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        self.iter().map(|flag| Self::NAMES[flag.bits().trailing_zeros() as usize])
    }
}

/// A script with its parsed shebang line, such as `#!lua flags=no-writes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Script<'a> {
    /// The code after the shebang. It includes the line break, which preserves line numbers.
    pub code: &'a [u8],
    /// The declared flags.
    pub flags: ScriptFlags,
    /// Whether the script has a shebang line. If it does, any flag not listed on that line is
    /// explicitly off.
    pub has_shebang: bool,
}

impl<'a> Script<'a> {
    /// Marks the script as read-only, for `EVAL_RO`.
    ///
    /// # Errors
    /// The script has a shebang line without `no-writes`.
    pub fn read_only(self) -> Result<Self, ReplyError> {
        if self.has_shebang && !self.flags.contains(ScriptFlags::NO_WRITES) {
            return Err(ReplyError::from_static(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        Ok(Self { flags: self.flags | ScriptFlags::NO_WRITES, ..self })
    }

    /// Whether the first line of a script's body has the flag `no-writes`.
    pub(crate) fn declares_no_writes(body: &[u8]) -> bool {
        Script::parse(body).is_ok_and(|script| script.flags.contains(ScriptFlags::NO_WRITES))
    }

    /// Parses the shebang line of `body`, if there is one.
    ///
    /// # Errors
    /// Returns Redis's error for an invalid line.
    pub fn parse(body: &'a [u8]) -> Result<Self, ReplyError> {
        let mut script = Self { code: body, flags: ScriptFlags::default(), has_shebang: false };
        if !body.starts_with(b"#!") {
            return Ok(script);
        }
        script.has_shebang = true;
        let (line, code) =
            split_shebang(body).ok_or(ReplyError::from_static("ERR Invalid script shebang"))?;
        script.code = code;
        let unknown = |text: &[u8], arg: &[u8]| ReplyError::new([text, arg].concat());
        let invalid = ReplyError::from_static("ERR Invalid engine in script shebang");
        let mut args = split_args(line).ok_or(invalid)?.into_iter();
        let engine = args.next().expect("the line begins with #!");
        if engine != b"#!lua" {
            return Err(unknown(b"ERR Unexpected engine in script shebang: ", &engine));
        }
        for arg in args {
            let Some(flags) = arg.strip_prefix(b"flags=") else {
                return Err(unknown(b"ERR Unknown lua shebang option: ", &arg));
            };
            let flags = flags.split(|byte| *byte == b',').filter(|_| !flags.is_empty());
            for flag in flags {
                let Some(flag) = ScriptFlags::parse_flag(flag) else {
                    return Err(unknown(b"ERR Unexpected flag in script shebang: ", flag));
                };
                script.flags |= flag;
            }
        }
        Ok(script)
    }
}

/// Splits `text` before its first line break. Returns `None` if there is no line break in the first
/// 1024 bytes. The limit exists because the line is parsed on every call, and that work is not
/// metered.
pub(crate) fn split_shebang(text: &[u8]) -> Option<(&[u8], &[u8])> {
    text.iter().take(1024).position(|byte| *byte == b'\n').map(|end| text.split_at(end))
}

/// Returns the lower-case hex SHA-1 that identifies a script.
pub fn sha1_hex(body: &[u8]) -> [u8; 40] {
    let digest: [u8; 20] = Sha1::digest(body).into();
    let digit = |nibble: u8| if nibble < 10 { b'0' + nibble } else { b'a' + nibble - 10 };
    let mut hex = [0; 40];
    for (pair, byte) in hex.as_chunks_mut::<2>().0.iter_mut().zip(digest) {
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    hex
}
