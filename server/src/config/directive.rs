//! The table of settings, with one row per setting. It drives redis.conf parsing, the command line
//! and its help, CONFIG GET and SET, and docs/configuration.md.

use steadfast_core::base::glob;
use steadfast_core::state::settings::Settings;

use super::accessors::Accessors;
use super::error::ValueError;
use super::secret::Secret;
use super::syntax::ValueSyntax;
use super::{
    Config, console, ignored, listeners, persistence, process, server, server_mode, shard,
};

/// The definition of one setting.
#[derive(Debug, Clone, Copy)]
pub struct Directive {
    /// The name, in lower case.
    pub name: &'static str,
    /// Alternative names.
    pub aliases: &'static [&'static str],
    /// The syntax of the value.
    pub syntax: ValueSyntax,
    /// The help text. For an ignored or unsupported setting, it explains why the setting does not
    /// apply.
    pub description: &'static str,
    /// Where the value is stored and when it can change.
    pub effect: Effect,
}

/// The scope of a setting, and when it can change.
#[derive(Debug, Clone, Copy)]
pub enum Effect {
    /// Local to this node and fixed at startup.
    Startup(Accessors),
    /// Local to this node. CONFIG SET can change it.
    Runtime(Accessors),
    /// Local to this node and fixed at startup. It may appear on several lines, and CONFIG GET does
    /// not report it.
    Repeated(fn(&mut Config, &[String]) -> Result<(), ValueError>),
    /// Part of the replicated state (`core/src/state/settings.rs`), so it applies to all nodes.
    Replicated,
    /// Accepted but ignored. Holds the default value. A value that the user sets is stored only so
    /// that CONFIG GET can report it.
    Ignored(&'static str),
    /// Not supported. Holds the only accepted value, which CONFIG GET reports. Any other value
    /// prevents startup.
    Unsupported(&'static str),
}

/// A group of related settings.
#[derive(Debug, Clone, Copy)]
pub struct Section {
    /// The heading in `--help`.
    pub title: &'static str,
    tables: &'static [&'static [Directive]],
}

/// All settings, grouped by topic.
pub const SECTIONS: &[Section] = &[
    Section { title: "Network", tables: &[server::NETWORK, listeners::SOCKETS] },
    Section { title: "Security", tables: &[server::SECURITY] },
    Section { title: "TLS", tables: &[listeners::TLS] },
    Section { title: "Clients and requests", tables: &[server::CLIENTS] },
    Section { title: "Cluster", tables: &[server::CLUSTER] },
    Section { title: "Shards", tables: &[shard::TABLE] },
    Section { title: "Storage", tables: &[server::STORAGE, persistence::TABLE] },
    Section { title: "Data and eviction (shared by all nodes)", tables: &[server::REPLICATED] },
    Section {
        title: "Logging and monitoring",
        tables: &[process::TABLE, console::TABLE, server::DIAGNOSTICS],
    },
    Section { title: "Redis compatibility", tables: &[server_mode::TABLE, ignored::TABLE] },
];

impl Section {
    /// Returns the settings of this section.
    pub fn directives(&self) -> impl Iterator<Item = &'static Directive> + use<> {
        self.tables.iter().copied().flatten()
    }
}

/// Returns all settings.
pub fn all() -> impl Iterator<Item = &'static Directive> {
    SECTIONS.iter().flat_map(Section::directives)
}

/// Returns the setting name that is closest to the misspelled `name`, if any is close.
pub(super) fn most_similar(name: &str) -> Option<&'static str> {
    const SIMILARITY_MIN: f64 = 0.7;
    let names = all().flat_map(Directive::names);
    let scored = names.map(|known| (strsim::normalized_damerau_levenshtein(name, known), known));
    let (similarity, best) = scored.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (similarity >= SIMILARITY_MIN).then_some(best)
}

/// Returns whether the setting `name` (case-insensitive) holds a secret.
pub(crate) fn is_secret(name: &[u8]) -> bool {
    let matches_name = |candidate: &str| candidate.as_bytes().eq_ignore_ascii_case(name);
    all().any(|directive| directive.syntax.is_secret() && directive.names().any(matches_name))
}

/// Returns the longest prefix of an argument that could be a setting name.
pub(super) fn leading_name(arg: &str) -> &str {
    let end = arg.find(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_');
    &arg[..end.unwrap_or(arg.len())]
}

/// Returns whether CONFIG GET lists the setting `name` for `pattern`. As in Redis, a hidden setting
/// only matches its exact name.
pub(super) fn is_listed(pattern: &[u8], name: &str) -> bool {
    pattern == name.as_bytes()
        || glob::matches(pattern, name.as_bytes()) && !ignored::HIDDEN.contains(&name)
}

/// Looks up a setting by its lower-case name or alias.
pub(super) fn find(name: &str) -> Option<&'static Directive> {
    all().find(|directive| directive.names().any(|candidate| candidate == name))
}

impl Directive {
    /// Returns the name, followed by the aliases.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }

    /// Returns the part of `value` that a message may quote. It ends before a key, and before a setting
    /// with a secret value, as in `--port 1 -requirepass x` or in a file that has lost its line ends.
    pub(super) fn redact(&self, value: &str) -> String {
        if self.syntax.is_secret() {
            return "(hidden)".to_owned();
        }
        let names_secret =
            |part: &str| is_secret(leading_name(part.trim_start_matches('-')).as_bytes());
        let is_safe =
            |arg: &&str| !arg.contains("-----BEGIN") && !arg.split("\\n").any(names_secret);
        value.split_whitespace().take_while(is_safe).collect::<Vec<_>>().join(" ")
    }

    /// Returns the default value as CONFIG GET reports it, or `None` if it is empty.
    pub fn default_value(&self) -> Option<String> {
        self.value(&Config::default(), &Settings::default()).filter(|value| !value.is_empty())
    }

    /// Returns the current local or replicated value, or `None` for repeated settings.
    pub(super) fn value(&self, config: &Config, replicated: &Settings) -> Option<String> {
        self.show(config).or_else(|| Some(replicated.all().find(|(name, _)| *name == self.name)?.1))
    }

    /// Returns the current value, or `None` for replicated and repeated settings.
    pub(super) fn show(&self, config: &Config) -> Option<String> {
        match self.effect {
            Effect::Startup(accessors) | Effect::Runtime(accessors) => Some(accessors.show(config)),
            Effect::Replicated | Effect::Repeated(_) => None,
            Effect::Ignored(default) => {
                let set = config.ignored_values.get(self.name);
                Some(set.map_or(default, Secret::reveal).to_owned())
            }
            Effect::Unsupported(value) => Some(value.to_owned()),
        }
    }

    /// Applies the setting's arguments at startup. Returns a note to log if the value has no
    /// effect.
    ///
    /// # Errors
    /// The value is invalid.
    pub(super) fn apply_at_startup(
        &self,
        config: &mut Config,
        args: &[String],
    ) -> Result<Option<String>, ValueError> {
        let value = self.syntax.normalize(args)?;
        let (name, description) = (self.name, self.description);
        match self.effect {
            Effect::Repeated(apply_line) => apply_line(config, args)?,
            Effect::Startup(entry) | Effect::Runtime(entry) => entry.set(config, &value)?,
            Effect::Replicated => {
                let mut settings = Settings::default();
                let set = settings.set(name.as_bytes(), value.as_bytes());
                if let Some(Err(error)) = set {
                    return Err(ValueError::Replicated(error));
                }
                let shown = settings.all().find(|(entry, _)| *entry == name);
                config.replicated.extend(shown);
            }
            Effect::Ignored(default) => {
                let is_default = value == default;
                config.ignored_values.insert(name, value.clone().into());
                let value = self.redact(&value);
                return Ok(
                    (!is_default).then(|| format!("{name} {value} has no effect: {description}"))
                );
            }
            Effect::Unsupported(_)
                if name == "replicaof" && value.eq_ignore_ascii_case("no one") => {}
            Effect::Unsupported(allowed) if value != allowed => {
                return Err(ValueError::Invalid(description));
            }
            Effect::Unsupported(_) => {}
        }
        Ok(None)
    }

    /// Applies CONFIG SET to a setting that is not replicated.
    ///
    /// # Errors
    /// The value is invalid, or the setting cannot change at runtime.
    pub(super) fn apply_at_runtime(
        &self,
        config: &mut Config,
        value: &str,
    ) -> Result<(), ValueError> {
        let args = [value.to_owned()];
        let value = self.syntax.normalize(&args)?;
        match self.effect {
            Effect::Runtime(current) => current.set(config, &value)?,
            Effect::Ignored(_) => drop(config.ignored_values.insert(self.name, value.into())),
            Effect::Startup(_)
            | Effect::Unsupported(_)
            | Effect::Replicated
            | Effect::Repeated(_) => {
                if self.show(config).is_none_or(|current| current != value) {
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

    /// Names are unique and in lower case. Each row has a description and accepts the value that it
    /// reports.
    #[test]
    fn table_is_consistent() {
        let names: Vec<_> = all().flat_map(Directive::names).collect();
        for (at, name) in names.iter().enumerate() {
            assert!(!names[at + 1..].contains(name), "duplicate name {name}");
            assert!(!name.contains(|c: char| c.is_ascii_uppercase() || c == ' '), "{name}");
        }
        for directive in all() {
            let name = directive.name;
            assert!(
                directive.description.len() > 10 && !directive.description.ends_with('.'),
                "{name}"
            );
            if let ValueSyntax::OneOf(choices) = directive.syntax
                && matches!(directive.effect, Effect::Startup(_) | Effect::Runtime(_))
            {
                for choice in choices.iter().map(ToString::to_string) {
                    let mut config = Config::default();
                    assert_eq!(
                        directive.apply_at_startup(&mut config, std::slice::from_ref(&choice)),
                        Ok(None)
                    );
                    assert_eq!(directive.show(&config), Some(choice), "{name}");
                }
            }
            let mut config = Config::default();
            if let Some(value) = directive.show(&config) {
                let args: Vec<String> = if directive.syntax.is_list() {
                    value.split(' ').map(str::to_owned).collect()
                } else {
                    vec![value.clone()]
                };
                let started = directive.apply_at_startup(&mut config, &args);
                assert_eq!(started, Ok(None), "{name} {value}");
                assert_eq!(directive.show(&config), Some(value), "{name}");
            }
        }
    }
}
