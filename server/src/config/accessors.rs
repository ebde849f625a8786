//! Converts the fields of [`Config`] to and from the text of their settings.

use std::str::FromStr;
use std::time::Duration;

use super::Config;
use super::error::ValueError;

/// How a node-local setting is read and written. All variants except `Custom` borrow one field.
#[derive(Debug, Clone, Copy)]
pub enum Accessors {
    /// A number or a string.
    Parsed(fn(&Config) -> &dyn ParsedField, fn(&mut Config) -> &mut dyn ParsedField),
    /// `yes` or `no`.
    YesNo(fn(&Config) -> &bool, fn(&mut Config) -> &mut bool),
    /// A whole number of seconds.
    Seconds(fn(&Config) -> &Duration, fn(&mut Config) -> &mut Duration),
    /// A function that formats the value, and a function that sets it from text.
    Custom(fn(&Config) -> String, fn(&mut Config, &str) -> Result<(), ValueError>),
}

impl Accessors {
    /// Returns the value as CONFIG GET reports it.
    pub(super) fn show(self, config: &Config) -> String {
        match self {
            Self::Parsed(field, _) => field(config).to_string(),
            Self::YesNo(field, _) => yes_no(*field(config)),
            Self::Seconds(field, _) => field(config).as_secs().to_string(),
            Self::Custom(show, _) => show(config),
        }
    }

    /// Sets the value from text in the format that `show` returns.
    pub(super) fn set(self, config: &mut Config, text: &str) -> Result<(), ValueError> {
        match self {
            Self::Parsed(_, field) => field(config).set(text)?,
            Self::YesNo(_, field) => *field(config) = text == "yes",
            Self::Seconds(_, field) => *field(config) = Duration::from_secs(parse(text)?),
            Self::Custom(_, set) => set(config, text)?,
        }
        Ok(())
    }
}

/// A field that uses the standard conversions to and from text.
pub trait ParsedField: ToString {
    /// Replaces the value with the one in `text`.
    fn set(&mut self, text: &str) -> Result<(), ValueError>;
}

impl<T: FromStr + ToString> ParsedField for T {
    fn set(&mut self, text: &str) -> Result<(), ValueError> {
        *self = parse(text)?;
        Ok(())
    }
}

/// Parses a value whose syntax was already validated.
pub(super) fn parse<T: FromStr>(text: &str) -> Result<T, ValueError> {
    text.parse().map_err(|_| ValueError::Invalid("argument is out of range"))
}

pub(super) fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

/// Sets `field` to the value in `all` that is named `text`.
pub(super) fn set_named<T: Copy>(
    field: &mut T,
    all: &[(&str, T)],
    text: &str,
) -> Result<(), ValueError> {
    *field = all.iter().find(|(name, _)| *name == text).expect("the syntax lists the same names").1;
    Ok(())
}

pub(super) fn name_of<T: Copy + PartialEq>(all: &[(&'static str, T)], value: T) -> &'static str {
    all.iter().find(|(_, entry)| *entry == value).expect("every value has a name").0
}
