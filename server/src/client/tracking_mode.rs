//! How a connection tracks: what CLIENT TRACKING and CLIENT CACHING have said. Decides which of its reads count; knows no other client.

use std::collections::BTreeSet;

use steadfast_core::base::error::ReplyError;

/// Prefixes of one client, which are compared with each other, and their bytes.
const PREFIXES_MAX: usize = 1000;
const PREFIXES_BYTES_MAX: usize = 64 << 10;
/// The memory of a prefix besides its two copies.
const PREFIX_OVERHEAD_BYTES: usize = 256;

/// Which reads count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Choice {
    /// All.
    #[default]
    All,
    /// Those behind a CLIENT CACHING YES.
    OptIn,
    /// All but those behind a CLIENT CACHING NO.
    OptOut,
}

/// What a client asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Asked {
    /// The connection that is told instead; 0 for its own.
    pub redirect: u64,
    /// Whether it hears of all keys with its prefixes, read or not.
    pub broadcast: bool,
    /// OPTIN and OPTOUT, as they were said.
    pub opts: (bool, bool),
    /// Whether it is not told of what it changes itself.
    pub no_loop: bool,
    /// See `broadcast`.
    pub prefixes: Vec<Vec<u8>>,
}

/// How one client tracks keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools)] // each is a fact of its own
pub struct Mode {
    /// The connection that is told instead; 0 for its own.
    pub redirect: u64,
    /// That connection was gone when it was to be told something.
    pub is_broken: bool,
    /// Whether it hears of all keys with its prefixes, read or not.
    pub broadcast: bool,
    /// Which reads count.
    pub choice: Choice,
    /// Whether it is not told of what it changes itself.
    pub no_loop: bool,
    /// CLIENT CACHING was said, and holds for the next command or transaction.
    pub said_caching: bool,
    /// What the keys begin with of which it hears.
    pub prefixes: BTreeSet<Vec<u8>>,
    /// The memory that the node uses for those prefixes.
    pub prefix_bytes: usize,
}

impl Mode {
    /// Whether the keys that the next command reads are to be remembered.
    pub fn remembers_reads(&self) -> bool {
        !self.broadcast
            && match self.choice {
                Choice::All => true,
                Choice::OptIn => self.said_caching,
                Choice::OptOut => !self.said_caching,
            }
    }

    /// How a client tracks from now on that has tracked like this, or not at all.
    ///
    /// # Errors
    /// Redis's own words for what does not go together.
    pub fn changed(old: Option<&Self>, asked: Asked) -> Result<Self, ReplyError> {
        let fail = |text: &'static str| Err(ReplyError::fixed(text));
        if !asked.broadcast && !asked.prefixes.is_empty() {
            return fail("ERR PREFIX option requires BCAST mode to be enabled");
        }
        if old.is_some_and(|old| old.broadcast != asked.broadcast) {
            return fail(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a \
                 different mode.",
            );
        }
        let choice = match asked.opts {
            (false, false) => Choice::All,
            _ if asked.broadcast => {
                return fail("ERR OPTIN and OPTOUT are not compatible with BCAST");
            }
            (true, true) => return fail("ERR You can't specify both OPTIN mode and OPTOUT mode"),
            (true, false) => Choice::OptIn,
            (false, true) => Choice::OptOut,
        };
        let before = old.map_or(Choice::All, |old| old.choice);
        if choice != Choice::All && before != Choice::All && choice != before {
            return fail(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a \
                 different mode.",
            );
        }
        let mut prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
        if asked.broadcast {
            check_prefixes(&prefixes, &asked.prefixes)?;
            let is_any = asked.prefixes.is_empty();
            prefixes.extend(asked.prefixes);
            prefixes.extend(is_any.then(Vec::new));
        }
        Ok(Self {
            prefix_bytes: prefixes
                .iter()
                .map(|prefix| 2 * prefix.len() + PREFIX_OVERHEAD_BYTES)
                .sum(),
            redirect: asked.redirect,
            is_broken: false,
            broadcast: asked.broadcast,
            choice,
            no_loop: asked.no_loop,
            said_caching: old.is_some_and(|old| old.said_caching),
            prefixes,
        })
    }

    /// CLIENT CACHING.
    ///
    /// # Errors
    /// It is not the word for how this client tracks.
    pub fn say_caching(&mut self, word: &[u8]) -> Result<(), ReplyError> {
        let is_yes = word.eq_ignore_ascii_case(b"YES");
        if !is_yes && !word.eq_ignore_ascii_case(b"NO") {
            return Err(ReplyError::SYNTAX);
        }
        let text = match (is_yes, self.choice) {
            (true, Choice::OptIn) | (false, Choice::OptOut) => {
                self.said_caching = true;
                return Ok(());
            }
            (true, _) => {
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
            }
            (false, _) => {
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
            }
        };
        Err(ReplyError::fixed(text))
    }

    /// What CLIENT TRACKINGINFO calls it.
    pub fn flags(&self) -> Vec<&'static str> {
        let (opts_in, opts_out) = (self.choice == Choice::OptIn, self.choice == Choice::OptOut);
        let all = [
            (true, "on"),
            (self.broadcast, "bcast"),
            (opts_in, "optin"),
            (opts_in && self.said_caching, "caching-yes"),
            (opts_out, "optout"),
            (opts_out && self.said_caching, "caching-no"),
            (self.no_loop, "noloop"),
            (self.is_broken, "broken_redirect"),
        ];
        all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect()
    }
}

/// No key may begin with two prefixes of one client: it would be told twice.
fn check_prefixes(own: &BTreeSet<Vec<u8>>, new: &[Vec<u8>]) -> Result<(), ReplyError> {
    let bytes: usize = own.iter().chain(new).map(Vec::len).sum();
    if own.len() + new.len() > PREFIXES_MAX || bytes > PREFIXES_BYTES_MAX {
        return Err(ReplyError::fixed(
            "ERR a client can have 1000 prefixes, of 64 KiB together; nothing was changed",
        ));
    }
    let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
    let fail = |one: &[u8], what: &str, other: &[u8]| {
        let end = b"'. Prefixes for a single client must not overlap.";
        let text =
            [b"ERR Prefix '", one, b"' overlaps with ", what.as_bytes(), b" prefix '", other, end];
        Err(ReplyError::made(text.concat()))
    };
    for (place, prefix) in new.iter().enumerate() {
        if let Some(known) = own.iter().find(|known| overlap(known, prefix)) {
            return fail(prefix, "an existing", known);
        }
        if let Some(other) = new.iter().skip(place + 1).find(|other| overlap(other, prefix)) {
            return fail(prefix, "another provided", other);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(words: &str) -> Asked {
        let has = |word: &str| words.split(' ').any(|said| said == word);
        let prefixes = words.split(' ').filter_map(|word| word.strip_prefix("PREFIX="));
        Asked {
            redirect: 0,
            broadcast: has("BCAST"),
            opts: (has("OPTIN"), has("OPTOUT")),
            no_loop: has("NOLOOP"),
            prefixes: prefixes.map(|prefix| prefix.as_bytes().to_vec()).collect(),
        }
    }

    /// What a client may say after what it has said before, and how it then tracks.
    #[test]
    fn modes_follow_each_other() {
        for (before, now, expected) in [
            ("", "OPTIN", Ok("on optin")),
            ("OPTIN", "", Ok("on")),
            ("", "OPTOUT NOLOOP", Ok("on optout noloop")),
            ("BCAST PREFIX=a", "BCAST PREFIX=b", Ok("on bcast")),
            ("OPTIN", "OPTOUT", Err("switch OPTIN/OPTOUT")),
            ("", "BCAST", Err("switch BCAST")),
            ("BCAST", "", Err("switch BCAST")),
            ("", "OPTIN OPTOUT", Err("both")),
            ("BCAST PREFIX=a", "BCAST OPTIN", Err("not compatible")),
            ("", "PREFIX=a", Err("requires BCAST")),
            (
                "BCAST PREFIX=ab",
                "BCAST PREFIX=a",
                Err("Prefix 'a' overlaps with an existing prefix 'ab'."),
            ),
            (
                "BCAST PREFIX=x",
                "BCAST PREFIX=a PREFIX=ab",
                Err("Prefix 'a' overlaps with another provided prefix 'ab'."),
            ),
        ] {
            let old = Mode::changed(None, asked(before)).expect("it is what was said before");
            let new = Mode::changed(Some(&old), asked(now));
            let told = new.as_ref().map(|mode| mode.flags().join(" "));
            match (told, expected) {
                (Ok(told), Ok(expected)) => assert_eq!(told, expected),
                (Err(error), Err(part)) => {
                    let text = String::from_utf8_lossy(error.text()).into_owned();
                    assert!(text.contains(part), "{text}");
                }
                other => panic!("{before} and then {now}: {other:?}"),
            }
        }
    }

    /// Prefixes are bounded.
    #[test]
    fn prefixes_have_a_limit() {
        let long = format!("BCAST PREFIX={}", "a".repeat(PREFIXES_BYTES_MAX));
        let mode = Mode::changed(None, asked(&long)).expect("it is just short enough");
        assert!(Mode::changed(Some(&mode), asked("BCAST PREFIX=b")).is_err());
        let many: Vec<String> = (0..=PREFIXES_MAX).map(|at| format!("PREFIX={at:04}")).collect();
        let ask = |count: usize| asked(&format!("BCAST {}", many[..count].join(" ")));
        assert!(Mode::changed(None, ask(PREFIXES_MAX)).is_ok());
        assert!(Mode::changed(None, ask(PREFIXES_MAX + 1)).is_err());
    }

    /// CACHING turns round what the mode does of itself.
    #[test]
    fn caching_is_said_to_who_has_a_choice() {
        for (words, word, before, after) in
            [("OPTIN", "yes", false, true), ("OPTOUT", "NO", true, false)]
        {
            let mut mode = Mode::changed(None, asked(words)).expect("it is a mode");
            assert_eq!(mode.remembers_reads(), before);
            assert!(mode.say_caching(b"perhaps").is_err());
            mode.say_caching(word.as_bytes()).expect("it is the word for it");
            assert_eq!(mode.remembers_reads(), after);
        }
        let mut all = Mode::default();
        assert!(all.remembers_reads() && all.say_caching(b"yes").is_err());
    }
}
