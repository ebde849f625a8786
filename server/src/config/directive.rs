//! What there is to be set: one row each. redis.conf, the command line with its help, CONFIG GET and SET and docs/configuration.md go by
//! them.

use steadfast_core::base::glob;
use steadfast_core::state::settings::Settings;

use super::error::ValueError;
use super::secret::Secret;
use super::syntax::Form;
use super::{Config, ignored, listeners, persistence, process, server, server_mode};

/// See the file's head.
#[derive(Debug, Clone, Copy)]
pub struct Directive {
    /// Its name, in lower case.
    pub name: &'static str,
    /// Other names, which mean the same.
    pub others: &'static [&'static str],
    /// What stands behind the name.
    pub form: Form,
    /// What it does. Of one that does nothing here: what takes its place. Of one that is refused: why.
    pub about: &'static str,
    /// Who goes by it.
    pub effect: Effect,
}

/// Who goes by a directive.
#[derive(Debug, Clone, Copy)]
pub enum Effect {
    /// This node, for as long as it runs.
    Start(Own),
    /// This node; CONFIG SET changes it.
    Live(Own),
    /// This node, for as long as it runs, line by line: there may be several, and CONFIG tells none of them.
    Lines(fn(&mut Config, &[String]) -> Result<(), ValueError>),
    /// All nodes: it is a part of the state (`core/src/state/settings.rs`).
    Shared,
    /// Nobody; it is this until another value is set, which is kept for whoever asks.
    Idle(&'static str),
    /// Nobody, and a node that is to do it does not start. What it says of itself is this, which may be set.
    Refused(&'static str),
}

/// How a setting of this node is shown and set.
#[derive(Debug, Clone, Copy)]
pub struct Own {
    /// As CONFIG GET tells it.
    pub show: fn(&Config) -> String,
    /// Takes a value in the form in which it is shown; says what is wrong otherwise.
    pub set: fn(&mut Config, &str) -> Result<(), ValueError>,
}

/// All of them.
pub fn all() -> impl Iterator<Item = &'static Directive> {
    server::TABLE
        .iter()
        .chain(listeners::TABLE)
        .chain(persistence::TABLE)
        .chain(process::TABLE)
        .chain(server_mode::TABLE)
        .chain(ignored::TABLE)
}

/// Whether the setting of this name, in any case, holds a secret.
pub(crate) fn is_secret(name: &[u8]) -> bool {
    let is_meant = |own: &str| own.as_bytes().eq_ignore_ascii_case(name);
    all().any(|directive| directive.form.is_secret() && directive.names().any(is_meant))
}

/// Whether CONFIG GET returns the setting `name` for `pattern`. As in Redis, a hidden setting needs its exact name.
pub(super) fn is_listed(pattern: &[u8], name: &str) -> bool {
    pattern == name.as_bytes()
        || glob::matches(pattern, name.as_bytes()) && !ignored::HIDDEN.contains(&name)
}

/// The one of that name, in lower case.
pub(super) fn named(name: &str) -> Option<&'static Directive> {
    all().find(|directive| directive.names().any(|own| own == name))
}

impl Directive {
    /// Its own name and all others.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.others.iter().copied())
    }

    /// Its value, but for what all nodes share.
    pub(super) fn show(&self, config: &Config) -> Option<String> {
        match self.effect {
            Effect::Start(own) | Effect::Live(own) => Some((own.show)(config)),
            Effect::Shared | Effect::Lines(_) => None,
            Effect::Idle(default) => {
                let set = config.idle.get(self.name);
                Some(set.map_or(default, Secret::reveal).to_owned())
            }
            Effect::Refused(value) => Some(value.to_owned()),
        }
    }

    /// Takes what stands behind its name when the node starts. Answers what there is to be said of it to whoever reads the log.
    ///
    /// # Errors
    /// The value is invalid.
    pub(super) fn start(
        &self,
        config: &mut Config,
        words: &[String],
    ) -> Result<Option<String>, ValueError> {
        let value = self.form.read(words)?;
        let (name, about) = (self.name, self.about);
        match self.effect {
            Effect::Lines(take) => take(config, words)?,
            Effect::Start(own) | Effect::Live(own) => (own.set)(config, &value)?,
            Effect::Shared => {
                let mut settings = Settings::default();
                let set = settings.set(name.as_bytes(), value.as_bytes());
                if let Some(Err(error)) = set {
                    return Err(ValueError::Replicated(error));
                }
                let shown = settings.all().find(|(own, _)| *own == name);
                config.shared.extend(shown);
            }
            Effect::Idle(default) => {
                let is_default = value == default;
                config.idle.insert(name, value.clone().into());
                let value = self.form.quote(&value);
                return Ok((!is_default).then(|| format!("{name} {value} has no effect: {about}")));
            }
            Effect::Refused(_) if name == "replicaof" && value.eq_ignore_ascii_case("no one") => {}
            Effect::Refused(allowed) if value != allowed => return Err(ValueError::Invalid(about)),
            Effect::Refused(_) => {}
        }
        Ok(None)
    }

    /// CONFIG SET, but of what all nodes share.
    ///
    /// # Errors
    /// Redis's words for what is wrong.
    pub(super) fn change(&self, config: &mut Config, value: &str) -> Result<(), ValueError> {
        let words = [value.to_owned()];
        let value = self.form.read(&words)?;
        match self.effect {
            Effect::Live(own) => (own.set)(config, &value)?,
            Effect::Idle(_) => drop(config.idle.insert(self.name, value.into())),
            Effect::Start(_) | Effect::Refused(_) | Effect::Shared | Effect::Lines(_) => {
                if self.show(config).is_none_or(|own| own != value) {
                    return Err(ValueError::Immutable);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No name is there twice, each in lower case; each row says something, and takes the value that it shows.
    #[test]
    fn the_table_is_sound() {
        let names: Vec<_> = all().flat_map(Directive::names).collect();
        for (at, name) in names.iter().enumerate() {
            assert!(!names[at + 1..].contains(name), "{name} is there twice");
            assert!(!name.contains(|c: char| c.is_ascii_uppercase() || c == ' '), "{name}");
        }
        for directive in all() {
            let name = directive.name;
            assert!(directive.about.len() > 10 && !directive.about.ends_with('.'), "{name}");
            if let Form::OneOf(choices) = directive.form
                && matches!(directive.effect, Effect::Start(_) | Effect::Live(_))
            {
                for choice in choices.iter().map(ToString::to_string) {
                    let mut config = Config::default();
                    assert_eq!(
                        directive.start(&mut config, std::slice::from_ref(&choice)),
                        Ok(None)
                    );
                    assert_eq!(directive.show(&config), Some(choice), "{name}");
                }
            }
            let mut config = Config::default();
            if let Some(value) = directive.show(&config) {
                let words: Vec<String> = if directive.form.has_words() {
                    value.split(' ').map(str::to_owned).collect()
                } else {
                    vec![value.clone()]
                };
                let started = directive.start(&mut config, &words);
                assert_eq!(started, Ok(None), "{name} {value}");
                assert_eq!(directive.show(&config), Some(value), "{name}");
            }
        }
    }
}
