//! The syntax of setting values. Error messages match Redis's.

use super::error::ValueError;
use super::value::parse_memory;

/// The syntax of a setting's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueSyntax {
    /// `yes` or `no`.
    YesNo,
    /// One of these keywords, case-insensitive.
    OneOf(&'static [&'static str]),
    /// An integer within these inclusive bounds.
    Number(i64, i64),
    /// Octal file permissions, up to this value.
    Octal(u32),
    /// An amount of memory within these inclusive bounds, in bytes.
    Memory(u64, u64),
    /// One argument. Holds its placeholder for help texts.
    Text(&'static str),
    /// One secret argument, which never appears in logs or error messages. Holds its placeholder.
    Secret(&'static str),
    /// Any number of arguments. Holds their placeholder.
    List(&'static str),
    /// Any number of arguments, some of which are secret. Holds their placeholder.
    SecretList(&'static str),
}

impl ValueSyntax {
    /// Validates the arguments and returns the value in its canonical form.
    ///
    /// # Errors
    /// The arguments do not match this syntax.
    pub(crate) fn normalize(self, args: &[String]) -> Result<String, ValueError> {
        if self.is_list() {
            return Ok(args.join(" "));
        }
        if let (Self::YesNo, []) = (self, args) {
            return Ok("yes".to_owned()); // a boolean flag without a value
        }
        let [arg] = args else { return Err(ValueError::ArgumentCount) };
        match self {
            Self::YesNo => one_of(arg, &["yes", "no"])
                .ok_or(ValueError::Invalid("argument must be 'yes' or 'no'")),
            Self::OneOf(all) => one_of(arg, all).ok_or(ValueError::NotOneOf(all)),
            Self::Number(min, max) => {
                let number: Result<i64, _> = arg.parse();
                let number = number.map_err(|_| {
                    ValueError::Invalid("argument couldn't be parsed into an integer")
                })?;
                check_range(number, min, max)
            }
            Self::Octal(max) => {
                let number = u32::from_str_radix(arg, 8);
                let number = number.map_err(|_| {
                    ValueError::Invalid("argument couldn't be parsed as an octal number")
                })?;
                if number > max {
                    return Err(ValueError::OutOfRange {
                        min: "0".to_owned(),
                        max: format!("{max:o}"),
                    });
                }
                Ok(format!("{number:o}"))
            }
            Self::Memory(min, max) => {
                let bytes = parse_memory(arg)
                    .ok_or(ValueError::Invalid("argument must be a memory value"))?;
                check_range(bytes, min, max)
            }
            Self::Text(_) | Self::Secret(_) | Self::List(_) | Self::SecretList(_) => {
                Ok(arg.clone())
            }
        }
    }

    /// Returns whether the setting takes any number of arguments.
    pub(crate) const fn is_list(self) -> bool {
        matches!(self, Self::List(_) | Self::SecretList(_))
    }

    /// Returns whether the value must be kept out of logs and error messages.
    pub(crate) const fn is_secret(self) -> bool {
        matches!(self, Self::Secret(_) | Self::SecretList(_))
    }

    /// Returns the placeholder that stands for the value in help texts.
    pub fn placeholder(self) -> String {
        match self {
            Self::YesNo => "yes | no".to_owned(),
            Self::OneOf(all) => all.join(" | "),
            Self::Number(..) => "number".to_owned(),
            Self::Octal(_) => "permissions".to_owned(),
            Self::Memory(..) => "memory".to_owned(),
            Self::Text(name) | Self::Secret(name) | Self::List(name) | Self::SecretList(name) => {
                name.to_owned()
            }
        }
    }
}

fn one_of(arg: &str, all: &[&str]) -> Option<String> {
    all.iter().find(|known| known.eq_ignore_ascii_case(arg)).map(|known| (*known).to_owned())
}

fn check_range<T: Copy + PartialOrd + std::fmt::Display>(
    number: T,
    min: T,
    max: T,
) -> Result<String, ValueError> {
    if (min..=max).contains(&number) {
        Ok(number.to_string())
    } else {
        Err(ValueError::OutOfRange { min: min.to_string(), max: max.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_normalized_or_rejected() {
        let normalize = |syntax: ValueSyntax, text: &str| {
            let args: Vec<String> = text.split(' ').map(str::to_owned).collect();
            syntax.normalize(&args).map_err(|error| error.to_string())
        };
        let policy = ValueSyntax::OneOf(&["noeviction", "allkeys-lru"]);
        for (syntax, text, value) in [
            (ValueSyntax::YesNo, "YES", "yes"),
            (policy, "AllKeys-LRU", "allkeys-lru"),
            (ValueSyntax::Number(-1, 5), "05", "5"),
            (ValueSyntax::Memory(0, u64::MAX), "2kb", "2048"),
            (ValueSyntax::Octal(0o777), "0770", "770"),
            (ValueSyntax::Text("path"), "./data", "./data"),
            (ValueSyntax::List("seconds changes"), "900 1", "900 1"),
        ] {
            assert_eq!(normalize(syntax, text), Ok(value.to_owned()));
        }
        for (syntax, text, expected) in [
            (ValueSyntax::YesNo, "maybe", "argument must be 'yes' or 'no'"),
            (policy, "lru", "argument(s) must be one of the following: noeviction, allkeys-lru"),
            (ValueSyntax::Number(-1, 5), "six", "argument couldn't be parsed into an integer"),
            (ValueSyntax::Number(-1, 5), "6", "argument must be between -1 and 5 inclusive"),
            (ValueSyntax::Octal(0o777), "9", "argument couldn't be parsed as an octal number"),
            (ValueSyntax::Octal(0o777), "1000", "argument must be between 0 and 777 inclusive"),
            (
                ValueSyntax::Memory(1024, 4096),
                "1",
                "argument must be between 1024 and 4096 inclusive",
            ),
            (ValueSyntax::Memory(1024, 4096), "1.5kb", "argument must be a memory value"),
            (ValueSyntax::Text("path"), "two words", "wrong number of arguments"),
        ] {
            assert_eq!(normalize(syntax, text), Err(expected.to_owned()));
        }
    }
}
