//! What may stand behind the name of a directive, refused in Redis's words.

use super::error::ValueError;
use super::value::parse_memory;

/// See the file's head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// `yes` or `no`.
    YesNo,
    /// One of these words, in any case.
    OneOf(&'static [&'static str]),
    /// A number within these bounds.
    Number(i64, i64),
    /// Permissions as chmod has them, in octal digits, up to these.
    Octal(u32),
    /// An amount of memory within these bounds, in bytes.
    Memory(u64, u64),
    /// One word, which is this.
    Word(&'static str),
    /// The same, which only those may see who may ask for settings: no log and no message quotes it.
    Secret(&'static str),
    /// Several words, which are these.
    Words(&'static str),
    /// The same, and some of them are secret.
    SecretWords(&'static str),
}

impl Form {
    /// The value that words make, as it is shown.
    ///
    /// # Errors
    /// Redis's words for what is wrong.
    pub(crate) fn read(self, words: &[String]) -> Result<String, ValueError> {
        if self.has_words() {
            return Ok(words.join(" "));
        }
        if let (Self::YesNo, []) = (self, words) {
            return Ok("yes".to_owned()); // a switch that is named alone
        }
        let [word] = words else { return Err(ValueError::ArgumentCount) };
        match self {
            Self::YesNo => one_of(word, &["yes", "no"])
                .ok_or(ValueError::Invalid("argument must be 'yes' or 'no'")),
            Self::OneOf(all) => one_of(word, all).ok_or(ValueError::NotOneOf(all)),
            Self::Number(least, most) => {
                let number: Result<i64, _> = word.parse();
                let number = number.map_err(|_| {
                    ValueError::Invalid("argument couldn't be parsed into an integer")
                })?;
                within(number, least, most)
            }
            Self::Octal(most) => {
                let number = u32::from_str_radix(word, 8);
                let number = number.map_err(|_| {
                    ValueError::Invalid("argument couldn't be parsed as an octal number")
                })?;
                if number > most {
                    return Err(ValueError::OutOfRange {
                        min: "0".to_owned(),
                        max: format!("{most:o}"),
                    });
                }
                Ok(format!("{number:o}"))
            }
            Self::Memory(least, most) => {
                let bytes = parse_memory(word)
                    .ok_or(ValueError::Invalid("argument must be a memory value"))?;
                within(bytes, least, most)
            }
            Self::Word(_) | Self::Secret(_) | Self::Words(_) | Self::SecretWords(_) => {
                Ok(word.clone())
            }
        }
    }

    /// Whether there may be any number of words.
    pub(crate) const fn has_words(self) -> bool {
        matches!(self, Self::Words(_) | Self::SecretWords(_))
    }

    /// Whether only those may see it who may ask for settings.
    pub(crate) const fn is_secret(self) -> bool {
        matches!(self, Self::Secret(_) | Self::SecretWords(_))
    }

    /// What somebody has written there, for people.
    pub(crate) const fn quote(self, words: &str) -> &str {
        if self.is_secret() { "(hidden)" } else { words }
    }

    /// For people: what to write there.
    pub fn readable(self) -> String {
        match self {
            Self::YesNo => "yes | no".to_owned(),
            Self::OneOf(all) => all.join(" | "),
            Self::Number(..) => "number".to_owned(),
            Self::Octal(_) => "permissions".to_owned(),
            Self::Memory(..) => "memory".to_owned(),
            Self::Word(what) | Self::Secret(what) | Self::Words(what) | Self::SecretWords(what) => {
                what.to_owned()
            }
        }
    }
}

fn one_of(word: &str, all: &[&str]) -> Option<String> {
    all.iter().find(|known| known.eq_ignore_ascii_case(word)).map(|known| (*known).to_owned())
}

fn within<T: Copy + PartialOrd + std::fmt::Display>(
    number: T,
    least: T,
    most: T,
) -> Result<String, ValueError> {
    if (least..=most).contains(&number) {
        Ok(number.to_string())
    } else {
        Err(ValueError::OutOfRange { min: least.to_string(), max: most.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values are shown in one way, however they were written, and refused in Redis's words.
    #[test]
    fn values_are_read() {
        let read = |form: Form, text: &str| {
            let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
            form.read(&words).map_err(|error| error.to_string())
        };
        let policy = Form::OneOf(&["noeviction", "allkeys-lru"]);
        for (form, text, value) in [
            (Form::YesNo, "YES", "yes"),
            (policy, "AllKeys-LRU", "allkeys-lru"),
            (Form::Number(-1, 5), "05", "5"),
            (Form::Memory(0, u64::MAX), "2kb", "2048"),
            (Form::Octal(0o777), "0770", "770"),
            (Form::Word("path"), "./data", "./data"),
            (Form::Words("seconds changes"), "900 1", "900 1"),
        ] {
            assert_eq!(read(form, text), Ok(value.to_owned()));
        }
        for (form, text, why) in [
            (Form::YesNo, "maybe", "argument must be 'yes' or 'no'"),
            (policy, "lru", "argument(s) must be one of the following: noeviction, allkeys-lru"),
            (Form::Number(-1, 5), "six", "argument couldn't be parsed into an integer"),
            (Form::Number(-1, 5), "6", "argument must be between -1 and 5 inclusive"),
            (Form::Octal(0o777), "9", "argument couldn't be parsed as an octal number"),
            (Form::Octal(0o777), "1000", "argument must be between 0 and 777 inclusive"),
            (Form::Memory(1024, 4096), "1", "argument must be between 1024 and 4096 inclusive"),
            (Form::Memory(1024, 4096), "1.5kb", "argument must be a memory value"),
            (Form::Word("path"), "two words", "wrong number of arguments"),
        ] {
            assert_eq!(read(form, text), Err(why.to_owned()));
        }
    }
}
